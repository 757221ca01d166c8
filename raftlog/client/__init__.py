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

from typing import TYPE_CHECKING

from raftlog.util.lazy_import import lazy_getattr

if TYPE_CHECKING:
    from raftlog.client.blocking import BlockingCalls, BlockingClient
    from raftlog.client.client import Client
    from raftlog.client.methods import Calls, Proxy
    from raftlog.client.options import ClientLimits, Limits
    from raftlog.client.outcome import BatchError, Failed, Ok, Outcome, Unknown
    from raftlog.client.pipeline import Pipeline
    from raftlog.client.subscription import Batch, Subscription, disconnected
    from raftlog.client.subscription_errors import (
        Compacted,
        HistoryChanged,
        SubscriptionRefused,
        TooManySubscribers,
    )
    from raftlog.transport.client.consistency import Level
else:  # nodes and `raftlog cluster` need only a few of the modules
    __getattr__ = lazy_getattr(
        __name__,
        {
            "Batch": "raftlog.client.subscription",
            "BatchError": "raftlog.client.outcome",
            "BlockingCalls": "raftlog.client.blocking",
            "BlockingClient": "raftlog.client.blocking",
            "Calls": "raftlog.client.methods",
            "Client": "raftlog.client.client",
            "ClientLimits": "raftlog.client.options",
            "Compacted": "raftlog.client.subscription_errors",
            "Failed": "raftlog.client.outcome",
            "HistoryChanged": "raftlog.client.subscription_errors",
            "Level": "raftlog.transport.client.consistency",
            "Limits": "raftlog.client.options",
            "Ok": "raftlog.client.outcome",
            "Outcome": "raftlog.client.outcome",
            "Pipeline": "raftlog.client.pipeline",
            "Proxy": "raftlog.client.methods",
            "Subscription": "raftlog.client.subscription",
            "SubscriptionRefused": "raftlog.client.subscription_errors",
            "TooManySubscribers": "raftlog.client.subscription_errors",
            "Unknown": "raftlog.client.outcome",
            "disconnected": "raftlog.client.subscription",
        },
    )

__all__ = [
    "Batch",
    "BatchError",
    "BlockingCalls",
    "BlockingClient",
    "Calls",
    "Client",
    "ClientLimits",
    "Compacted",
    "Failed",
    "HistoryChanged",
    "Level",
    "Limits",
    "Ok",
    "Outcome",
    "Pipeline",
    "Proxy",
    "Subscription",
    "SubscriptionRefused",
    "TooManySubscribers",
    "Unknown",
    "disconnected",
]
