"""Networking between nodes, and between clients and nodes: interfaces, wire formats and gRPC implementations.

- `peer`: the node-to-node protocol (Raft messages and snapshot transfer).
- `client`: the client-to-node protocol (calls and event subscriptions).
- `address`, `backoff`, `limits`: address parsing, reconnect delays, queue sizes and timeouts.
- `direct`: TCP connections that take over the frames of gRPC streams.
- `struct_codec`: conversion between structs and protobuf messages.
- `tls`, `tls_credentials`, `tls_reload`, `tls_grpc`: TLS credentials, and reloading them without a restart.
- `grpc_options`, `grpc_errors`: gRPC's channel options and errors.

`raftlog.testing` has in-memory implementations that run over a simulated network.
"""
