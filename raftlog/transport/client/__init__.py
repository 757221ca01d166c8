"""The client-to-node protocol.

- `link`: the `Link` and `Dialer` interfaces.
- `frames`: the wire format of calls and event subscriptions.
- `pieces`: large frames in pieces, which show a slow transfer's progress.
- `consistency`: the consistency levels of reads.
- `watching`: the digests and limits of watched queries.
- `grpc_link`: links over gRPC.
- `socket_link`: direct connections for threads without an event loop.
- `local_link`: links to a node in the same process.
- `relay`, `relay_process`: links through a subprocess, for processes that cannot run gRPC.
"""
