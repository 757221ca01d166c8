"""The HTTP port of a node. `raftlog.server.http_app` assembles these modules into one application.

- `port`: the aiohttp server, with connection limits. `request_body` decodes compressed bodies, and
  `error_responses` answers whatever a handler raises.
- `routing`: route definitions, and the lookup of a request's state machine. `route_table` finds a request's route.
- `access_guard`: checks of role, origin and host name.
- `call_runner`: passes a request's call to the dispatcher, with its deadline, level and idempotency key.
  `waiting_queries` cancels the queries of clients that have disconnected.
- `calls`, `watches`, `events`, `metrics`, `openapi`: the built-in routes.
- `stream_memory`: keeps the routes that stream within the node's memory.
- `openapi_v1`: the description of `/v1` and of the routes of front ends.
- `front_end`: routes that state machines define themselves.

The folder `monitoring` has a dashboard and alert rules for the metrics.
"""
