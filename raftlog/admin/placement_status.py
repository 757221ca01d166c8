"""`PlacementStatus`: the nodes and moves as the leader of group 0 reports them, for operators and metrics."""

from collections.abc import Iterator, Sequence

import msgspec

from raftlog.core.ids import NodeId
from raftlog.util.units import format_size

_MAX_LISTED = 5

HELD = "waits for an archive"
"""The `MoveStatus.reason` of a move whose old replica stays until an archive has its log."""


class PlacedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A member, and its share of the placed groups."""

    id: NodeId
    name: str
    zone: str
    health: str
    """A `NodeHealth` value."""
    silent_seconds: float
    draining: bool
    replicas: int
    leaders: int
    """The number of placed groups that this node leads; 0 while the node does not respond."""
    size: int
    """The sum of `ReplicaReport.size`."""
    free_bytes: int | None = None


class MoveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A running or planned move. `source` and `target` are node names, and may be empty."""

    name: str
    """The name of the state machine or shard."""
    source: str
    target: str
    size: int
    """The approximate number of bytes to copy."""
    copied: int = 0
    reason: str = ""
    """The `Reason` of a planned move, or `HELD`."""
    waits: str = ""
    """Why a planned move does not start, or why a running move makes no progress."""
    stalled_seconds: float = 0.0
    """How long a running move has made no progress; 0 until that is reported."""

    @property
    def is_held(self) -> bool:
        """Whether the move waits for an archive."""
        return self.reason == HELD

    @property
    def percent(self) -> int:
        """The estimated progress. A move is never complete while it is listed."""
        return min(100 * self.copied // self.size, 99) if self.size else 0

    def __str__(self) -> str:
        if not (self.source or self.target):
            return f"{self.name} is undoing a cancelled move"
        if not self.target:
            return f"{self.name} is leaving {self.source}"
        verb = f"moving from {self.source}" if self.source else "being copied"
        return f"{self.name} is {verb} to {self.target}: {self.percent} % of {format_size(self.size)}"


class ShortGroup(msgspec.Struct, frozen=True):
    """A group with fewer running replicas than it should have."""

    name: str
    available: int
    replicas: int
    reasons: tuple[str, ...] = ()
    """A sentence about each replica that is missing, such as "n3 has a full disk"."""


class PlacementStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of placement in a cluster."""

    list_changes: int
    """The `GroupList.changes` that this status reflects."""
    paused: bool
    repair_after_seconds: float
    nodes: tuple[PlacedNode, ...]
    moving: tuple[MoveStatus, ...]
    planned: tuple[MoveStatus, ...]
    short: tuple[ShortGroup, ...]
    warnings: tuple[str, ...]
    """Obstacles to moves, and risks to availability, one sentence each."""
    outdated: bool = False
    """Whether the groups or members have changed since the plan was made."""
    moves_per_minute: int = 0
    bytes_per_second: int = 0
    pinned: tuple[str, ...] = ()
    """The state machines and shards that balancing leaves alone."""

    @property
    def is_settled(self) -> bool:
        """Whether no replica is missing, moving, planned to move or left on a draining node."""
        return not (
            self.outdated
            or self.moving
            or self.planned
            or self.short
            or any(node.draining and node.replicas for node in self.nodes)
        )

    def problems(self) -> Iterator[str]:
        """Yield the warnings, after a sentence about the groups that are short of replicas."""
        if short := sorted(self.short, key=lambda group: group.available):
            counts = [f"{group.name} ({group.available} of {group.replicas})" for group in short]
            yield f"short of replicas: {abbreviated(counts)}"
        yield from self.warnings

    def progress(self) -> Iterator[str]:
        """Yield a sentence for each of the first running moves, and count the other moves."""
        yield from map(str, self.moving[:_MAX_LISTED])
        if others := len(self.moving[_MAX_LISTED:]) + len(self.planned):
            waits = f" ({self.planned[0].waits})" if not self.moving and self.planned[0].waits else ""
            yield f"further moves: {others:,}{waits}; `raftlog placement` lists them"

    def summary(self) -> str:
        """Return the problems and the running moves in one line, which explains a wait."""
        return "; ".join([*self.problems(), *self.progress()])

    def as_json(self) -> dict[str, object]:
        nodes = [{**msgspec.structs.asdict(node), "id": f"{node.id:016x}"} for node in self.nodes]
        return {"settled": self.is_settled, **msgspec.to_builtins(self), "nodes": nodes}


def abbreviated(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_LISTED:,} more" if len(names) > _MAX_LISTED else ""
    return ", ".join(names[:_MAX_LISTED]) + more
