"""The last minutes of a cluster as series for the console's plots: rates and latencies, from counters of the nodes."""

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

import msgspec

SECONDS = 600.0
"""How long a sample is kept."""

Series = dict[str, dict[str, list[tuple[float, float | None]]]]
"""Points of (Unix time, value) by line, by plot."""


class NodeLoad(msgspec.Struct, frozen=True, kw_only=True):
    """What one node has counted since it started. Latencies are counts by bucket, of commands or of writes."""

    applied: int = 0
    """Commands that it has applied."""
    bounds: Sequence[float] = ()
    """Seconds: the upper ends of the buckets; one more bucket holds the rest."""
    commits: Sequence[int] = ()
    """By the time from the leader's log to the commit; counted by the leader of each group."""
    syncs: Sequence[int] = ()
    behind: int = 0
    """Entries of all groups that are committed and this node has not applied."""


class Sample(msgspec.Struct, frozen=True):
    """The load of all nodes that answered at one time, by name."""

    time: float
    nodes: Mapping[str, NodeLoad]


class History:
    """Keeps samples, and gives what happened between them."""

    def __init__(self) -> None:
        self._samples: deque[Sample] = deque()

    def add(self, sample: Sample) -> None:
        """Keep one more; old ones go."""
        self._samples.append(sample)
        while self._samples[0].time < sample.time - SECONDS:
            self._samples.popleft()

    def series(self) -> Series:
        """A value for each line of each plot and each interval; None where it cannot be known."""
        made: Series = {"commands": {}, "commit": {}, "sync": {}, "behind": {}}
        names = sorted({name for sample in self._samples for name in sample.nodes})
        for before, now in pairwise(self._samples):
            pairs = {name: (before.nodes.get(name), now.nodes.get(name)) for name in names}
            for plot, line, value in _interval(pairs, now.time - before.time):
                made[plot].setdefault(line, []).append((now.time, value))
        return made


_Pairs = Mapping[str, tuple[NodeLoad | None, NodeLoad | None]]
"""The load of each node at the beginning and at the end of an interval."""


def _interval(pairs: _Pairs, seconds: float) -> Iterator[tuple[str, str, float | None]]:
    """Plot, line and value."""
    both = {name: (old, new) for name, (old, new) in pairs.items() if old and new}
    rates = [
        (new.applied - old.applied) / seconds for old, new in both.values() if new.applied >= old.applied
    ]
    yield "commands", "applied", max(rates, default=None)
    counted = [_counted_since(old, new, "commits") for old, new in both.values()]
    commits = [sum(bucket) for bucket in zip(*filter(None, counted), strict=False)]
    bounds = next((new.bounds for _, new in both.values() if new.bounds), ())
    for name, share in (("p50", 0.5), ("p99", 0.99)):
        yield "commit", name, quantile(bounds, commits, share)
    for name, (_, new) in pairs.items():
        yield "sync", f"{name} p99", _interval_quantile(both.get(name), "syncs", 0.99)
        yield "behind", name, new.behind if new else None


def _interval_quantile(pair: tuple[NodeLoad, NodeLoad] | None, what: str, share: float) -> float | None:
    return quantile(pair[1].bounds, _counted_since(*pair, what), share) if pair else None


def _counted_since(old: NodeLoad, new: NodeLoad, what: str) -> list[int]:
    """What was counted between two samples; nothing if the node was started anew between them."""
    was, now = getattr(old, what), getattr(new, what)
    changes = [b - a for a, b in zip(was, now, strict=False)]
    return changes if min(changes, default=0) >= 0 else []


def quantile(bounds: Sequence[float], counts: Sequence[int], share: float) -> float | None:
    """The time within which this share was done, interpolated within its bucket; None of nothing."""
    left = share * sum(counts)
    if not left:
        return None
    lower = 0.0
    for bound, count in zip(bounds, counts, strict=False):
        if count >= left:
            return lower + (bound - lower) * left / count
        left -= count
        lower = bound
    return lower
