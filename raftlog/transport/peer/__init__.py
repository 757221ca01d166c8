"""The node-to-node protocol.

- `port`: the `Transport` interface, which carries Raft messages and forwarded commands.
- `bulk`: the `Bulk` interface, which transfers snapshots.
- `codec`: the protobuf wire format.
- `handshake`: the rules for which nodes may connect.
- `grpc_transport`, `grpc_receiver`, `grpc_bulk`: the gRPC implementations.
- `loss_detector`: decides when a peer counts as lost.
- `connection_log`: deduplicated logging of connection changes.
"""
