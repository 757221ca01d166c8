"""Request handling for clients, independent of gRPC: decode a request, call the node, encode the response.

- `dispatcher`: limits, authorizes, routes and runs the calls of every entrance; `failures` classifies their errors.
- `service`: the entry point for the commands and queries of gRPC clients.
- `client_stream`: serves a stream of batched calls; `responses` packs its results into frames.
- `unary`: serves single calls with JSON arguments; `json_arguments` reads those during deployments.
- `subscriptions`: serves event streams; `withheld_events` hides erased values in them.
- `event_check`: finds the events of other releases that a subscriber would misread.
- `routing`: finds the state machine that a request is for.
- `gateway`: forwards requests for placed groups to the nodes that have them.
- `limits`: bounds the memory that one client can use.
"""

from raftlog.server.services.limits import ServiceLimits
from raftlog.server.services.service import Service
from raftlog.server.services.subscriptions import EventService
from raftlog.server.services.unary import CallRefused, Code

__all__ = ["CallRefused", "Code", "EventService", "Service", "ServiceLimits"]
