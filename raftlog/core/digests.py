"""Running digests of a state machine by index, kept so that two replicas can compare theirs at the same one.

Each core keeps those of its own state. Leader and followers exchange them with heartbeats.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from raftlog.core.ids import Index, NodeId

KEPT_EVERY = 64
"""The digest at every multiple of this index is kept longer, at the same indexes on all nodes."""
MAX_ALIGNED = 128
"""Digests at such multiples that are kept: 8,192 entries back."""
MAX_RECENT = 128
"""Digests of the latest indexes that are kept besides: a quiet group may not reach the next multiple for days."""

_MAX_NAMED_PARTS = 5


class Checkpoint(msgspec.Struct, frozen=True, array_like=True):
    """The running digest (u64) of a state machine that has applied everything up to `index`."""

    index: Index
    digest: int


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """Which code made a state. Only digests of states of the same origin are comparable: others may rightly differ."""

    code: int = 0
    """Fingerprint (u64) of the state machine's code that runs here; 0: unknown."""
    lineage: int = 0
    """Over every change of the code since the first entry, and the index at which it happened; 0: there was none."""


UNKNOWN_ORIGIN = Origin()


def may_compare(one: Origin, other: Origin) -> bool:
    """Whether the same code made both states, as far as is known."""
    return one == other or UNKNOWN_ORIGIN in (one, other)


class PartDigest(NamedTuple):
    """The digest (u64) of one part of a state, such as an attribute or a table."""

    name: str
    digest: int


class StateDigest(msgspec.Struct, frozen=True, array_like=True):
    """The digest of a replica's whole state right after one entry."""

    index: Index
    digest: int
    """u64."""
    parts: tuple[PartDigest, ...] = ()
    """In the order of their names, where they were asked for."""


class StateVerdict(msgspec.Struct, frozen=True, array_like=True):
    """A leader's answer to a follower whose whole state is wrong: it takes the leader's."""

    first: Index
    """The first entry that may have made it differ."""
    last: Index
    """After this entry it differs."""
    parts: tuple[str, ...]
    """What differs."""
    by_quorum: bool
    """A quorum has another state; False: no two voters have the same, and the leader's counts."""

    def about(self, node: NodeId) -> "Finding":
        """The same, with the follower that it is meant for."""
        return Finding(Difference(node, self.first, self.last, self.parts), self.by_quorum)


class Difference(msgspec.Struct, frozen=True):
    """The state here and that of another node are not the same."""

    node: NodeId
    first: Index
    """The first entry that may have made them differ; up to the one before it they were equal, as far as is known."""
    last: Index
    """After this entry they differ."""
    parts: tuple[str, ...] = ()
    """What differs, if the whole states were compared."""

    @property
    def where(self) -> str:
        """For a sentence that says who differs."""
        named = f"in {named_parts(self.parts)} " if self.parts else ""
        return f"{named}since some entry of {self.first} to {self.last}"


class Finding(msgspec.Struct, frozen=True):
    """The state of a node was found to be wrong. A `Difference` alone does not say which of two is."""

    difference: Difference
    """Names that node."""
    by_quorum: bool
    """As in `StateVerdict`."""


def named_parts(parts: Sequence[str]) -> str:
    """The first names of what differs, in a sentence."""
    more = len(parts) - _MAX_NAMED_PARTS
    return ", ".join(map(repr, parts[:_MAX_NAMED_PARTS])) + (f" and {more} more" if more > 0 else "")


class Digests:
    """The digests of one state by index. They are dropped when the state is replaced.

    Two running digests that differ once differ for ever, and two that are equal were equal all along. So it is enough
    to compare now and then, at any index that both have.

    Invariants: at most `RECENT + LONG` are kept; indexes only grow.
    """

    __slots__ = ("_long", "_recent", "latest")

    def __init__(self) -> None:
        self.latest: Checkpoint | None = None
        """The newest one."""
        self._recent: dict[Index, int] = {}
        self._long: dict[Index, int] = {}

    def note(self, index: Index, digest: int) -> None:
        """Keep the digest of the state machine at `index`."""
        if index == 0 or (self.latest is not None and index <= self.latest.index):
            return
        self.latest = Checkpoint(index, digest)
        self._keep(self._recent, MAX_RECENT)
        if index % KEPT_EVERY == 0:
            self._keep(self._long, MAX_ALIGNED)

    def _keep(self, where: dict[Index, int], most: int) -> None:
        assert self.latest is not None, "nothing was noted"
        where[self.latest.index] = self.latest.digest
        if len(where) > most:
            del where[next(iter(where))]

    def at(self, index: Index) -> int | None:
        """The digest there, if it is still known."""
        found = self._recent.get(index)
        return self._long.get(index) if found is None else found

    def checkpoint(self, index: Index) -> Checkpoint | None:
        """The same, with its index."""
        digest = self.at(index)
        return None if digest is None else Checkpoint(index, digest)

    def aligned_before(self, limit: Index) -> Checkpoint | None:
        """The newest one at or before `limit` that every node keeps for long."""
        return self.checkpoint(limit // KEPT_EVERY * KEPT_EVERY)

    def clear(self) -> None:
        """Forget all: the state has been replaced."""
        self.latest = None
        self._recent.clear()
        self._long.clear()

    def copy(self) -> "Digests":
        """An independent copy."""
        twin = Digests()
        twin.latest, twin._recent, twin._long = self.latest, dict(self._recent), dict(self._long)
        return twin
