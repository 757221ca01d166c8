"""The client's engine, which queues encoded calls, sends them to a group's leader in batches, and retries them.

- `engine`: `Engine`, of which a client has one per group.
- `ordered_engine`: `OrderedEngine`, the engine of a pipeline.
- `blocking_attempts`: the first attempt of a blocking call, in the caller's own thread.
- `connection`: the choice of the node, for both kinds of client. It owns `dials`, `watchdog` and `leader_search`.
- `frame_builder`: batching and flow control.
- `witnessed_reads`: linearizable reads in one round trip.
- `session`: opening, renewing and closing the session, and its sequence numbers.
- `pending_calls`, `queues`: unresolved calls, and the queues that hold them.
- `retries`, `expiry`: the retry policy, and call deadlines.
"""

from raftlog.client.engine.engine import Engine
from raftlog.client.engine.ordered_engine import OrderedEngine
from raftlog.client.options import ANY_CLUSTER, SESSION_TTL, EngineOptions

__all__ = ["ANY_CLUSTER", "SESSION_TTL", "Engine", "EngineOptions", "OrderedEngine"]
