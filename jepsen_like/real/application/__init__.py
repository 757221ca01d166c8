"""The proxies between an application under test and real nodes.

Each connection passes a TCP proxy, which cuts, delays and resets it, and then a relay for its protocol. The relay
loses single calls, and replaces the nodes' addresses in responses, so that no redirect leads around the proxies.

- `proxies`: all ports of one application.
- `relay`: the base of the relays on plain TCP.
- `grpc_relay`, `http_relay`, `kafka_relay`: one relay for each protocol.
"""
