"""The gRPC port of a server.

- `port`: builds the gRPC server, and registers the services for peers, operators, clients and health checks.
- `log_service`: adapts the client services in `raftlog.server.services` to gRPC.
- `stream_generators`: lets instrumentation iterate over the streaming handlers.
"""
