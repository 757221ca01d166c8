"""Clients that find the leader, batch and retry calls: `Client` for asyncio, `BlockingClient` for threads.

- `client`, `methods`, `outcome`, `options`: `Client`, its call methods, their outcomes and its limits.
- `blocking`, `loop_thread`: `BlockingClient`, and the event loop thread behind it.
- `pipeline`: commands that are sent concurrently but applied in order.
- `subscription`, `merged_shards`, `subscription_errors`: event streams, those of all shards, and why they end.
- `query_watch`: the changing result of a query.
- `dial_queue`: limits how many subscriptions connect at a time.
- `router`: finds the Raft group of each call.
- `engine`: sends one group's calls, with sessions, retries and deadlines.
- `lineage`: how event positions continue across splits.
- `discovery`, `cluster_file`, `address_picker`: which cluster to use, the addresses of a local one, and which to dial.
- `health`, `tracing`: the health check, and the spans of calls for OpenTelemetry.
"""

from raftlog.util.lazy_import import exported_names as _exported_names

# Lazy, because nodes and `raftlog cluster` need only a few of the modules.
lazy from raftlog.client.blocking import BlockingCalls as BlockingCalls
lazy from raftlog.client.blocking import BlockingClient as BlockingClient
lazy from raftlog.client.client import Client as Client
lazy from raftlog.client.methods import Calls as Calls
lazy from raftlog.client.methods import Proxy as Proxy
lazy from raftlog.client.options import ClientLimits as ClientLimits
lazy from raftlog.client.outcome import BatchError as BatchError
lazy from raftlog.client.outcome import Failed as Failed
lazy from raftlog.client.outcome import Ok as Ok
lazy from raftlog.client.outcome import Outcome as Outcome
lazy from raftlog.client.outcome import Unknown as Unknown
lazy from raftlog.client.pipeline import Pipeline as Pipeline
lazy from raftlog.client.subscription import Batch as Batch
lazy from raftlog.client.subscription import Subscription as Subscription
lazy from raftlog.client.subscription import disconnected as disconnected
lazy from raftlog.client.subscription_errors import Compacted as Compacted
lazy from raftlog.client.subscription_errors import HistoryChanged as HistoryChanged
lazy from raftlog.client.subscription_errors import SubscriptionRefused as SubscriptionRefused
lazy from raftlog.client.subscription_errors import TooManySubscribers as TooManySubscribers
lazy from raftlog.transport.client.consistency import Level as Level

__all__ = list(_exported_names(globals()))
