"""Validates the shards and replicas in a node's configuration."""

from collections.abc import Mapping

from raftlog.core.group_list import MAX_SHARDS
from raftlog.machine.routing.sharding import why_not_shardable
from raftlog.machine.state_machine import StateMachine

_MAX_REPLICAS = 99


def why_invalid_layouts(
    classes: Mapping[str, type[StateMachine]], shards: Mapping[str, int], replicas: Mapping[str, int]
) -> str:
    """Return why the numbers do not fit a node's state machines, which begin with group 0's, or ""."""
    for flag, counts, limit in ("--shards", shards, MAX_SHARDS), ("--replicas", replicas, _MAX_REPLICAS):
        for name, count in counts.items():
            if name not in classes:
                return f"{flag} names {name!r}, which no --machine declares: name one of {', '.join(classes)}"
            if not 1 <= count <= limit:
                return f"{flag} {name}={count} is out of range: give a number from 1 to {limit:,}"
    if (first := next(iter(classes))) in {*shards, *replicas} and shards.get(first, 0) < 2:
        return (
            f"{first} is the cluster's first state machine, which stays on all nodes unless it has 2 shards or more: "
            "declare those, or put another --machine first"
        )
    return next(filter(None, (why_not_shardable(classes[name]) for name in shards)), "")
