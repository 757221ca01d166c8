"""The digests by which replicas detect that their state machines have diverged.

A *running digest* is updated with every applied entry and covers the results and writes of commands. Each core
keeps recent running digests in `Digests`, and heartbeats carry them as `Checkpoint`s. A `StateDigest` covers the whole
state, and is computed only when the leader asks for it.
"""

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from raftlog.core.ids import Index, NodeId

ALIGNED_INTERVAL = 64
"""Digests at multiples of this index are *aligned*: all nodes keep them longer, so they can be compared."""
MAX_ALIGNED = 128
"""The number of digests to keep at multiples of `ALIGNED_INTERVAL`. They reach 8,192 entries back."""
MAX_RECENT = 128
"""The number of latest digests to keep as well: a quiet group may not reach an aligned index for days."""

RESULT_BITS = 0xFFFF_FFFF
"""The half of a running digest that does not depend on writes. Other code may give the same results by other writes."""

_MAX_NAMED_PARTS = 5


def have_same_results(first: int, second: int) -> bool:
    """Return whether two running digests stand for the same results, events and timers, whatever was written."""
    return not (first ^ second) & RESULT_BITS


class Checkpoint(msgspec.Struct, frozen=True, array_like=True):
    """The running digest (u64) of a state machine that has applied up to `index`. Not a backup's checkpoint."""

    index: Index
    digest: int


class Unreproduced(msgspec.Struct, frozen=True):
    """A digest (u64) that a node has recorded at `index`, and that its replay after a restart has not reproduced."""

    index: Index
    digest: int
    is_state: bool = False
    """Whether the digest is that of the state machine's attributes, instead of the running digest."""


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """The history of the code that produced a state machine's state.

    States of different origins may legitimately differ, so their digests are not compared.
    """

    code: int = 0
    """The fingerprint (u64) of the state machine code that the node runs, or 0 if unknown."""
    lineage: int = 0
    """A hash of every code change since the first entry and of its index, or 0 if the code never changed."""


UNKNOWN_ORIGIN = Origin()
STANDBY_CODE = 1 << 63
"""The `Origin.code` of a node whose code is not in force, and which may therefore apply nothing."""


def may_compare(first: Origin, second: Origin) -> bool:
    """Return whether two states may be compared: their code histories (`Origin`) are equal, or one is unknown."""
    return first == second or UNKNOWN_ORIGIN in (first, second)


class PartDigest(NamedTuple):
    """The digest (u64) of one part of a state, such as an attribute or a table."""

    name: str
    digest: int


class StateDigest(msgspec.Struct, frozen=True, array_like=True):
    """The digest (u64) of a replica's whole state right after the entry at `index`."""

    index: Index
    digest: int
    parts: tuple[PartDigest, ...] = ()
    """The digest of each part, sorted by name. Empty unless the leader asked for parts."""


class StateVerdict(msgspec.Struct, frozen=True, array_like=True):
    """A leader's notice to a follower that the follower's state has diverged and must be replaced."""

    first: Index
    """The first entry that may have caused the divergence."""
    last: Index
    """The entry after which the states were found to differ."""
    parts: tuple[str, ...]
    """The names of the parts that differ."""
    by_quorum: bool
    """True if a quorum shares the leader's state. False if no quorum agrees on any state, so the leader's wins."""

    def to_finding(self, node: NodeId) -> WrongStateRecord:
        """Return this verdict as a record that the state of the follower `node` was wrong."""
        return WrongStateRecord(Difference(node, self.first, self.last, self.parts), self.by_quorum)


class Difference(msgspec.Struct, frozen=True):
    """A divergence between the local state and the state of `node`."""

    node: NodeId
    first: Index
    """The first entry that may have caused the divergence. The states were equal before it, as far as is known."""
    last: Index
    """The entry after which the states were found to differ."""
    parts: tuple[str, ...] = ()
    """The names of the parts that differ. Empty unless whole states were compared."""

    @property
    def where(self) -> str:
        """The differing parts and the range of entries, as a phrase for messages."""
        in_parts = f"in {format_parts(self.parts)} " if self.parts else ""
        return f"{in_parts}since some entry of {self.first} to {self.last}"


class WrongStateRecord(msgspec.Struct, frozen=True):
    """A record that a node's state was wrong. A `Difference` alone does not say which side is wrong."""

    difference: Difference
    """The divergence; its `node` is the node with the wrong state."""
    by_quorum: bool
    """True if a quorum had another state. False if no quorum agreed on any state, so the leader's won."""


def format_parts(parts: Sequence[str]) -> str:
    """Format the names of differing parts for a message, as in `'a', 'b' and 3 more`."""
    omitted = len(parts) - _MAX_NAMED_PARTS
    return ", ".join(map(repr, parts[:_MAX_NAMED_PARTS])) + (f" and {omitted} more" if omitted > 0 else "")


class Digests:
    """The running digests of one state machine, by log index.

    Two running digests that differ once differ forever, and two that are equal were equal all along. So an
    occasional comparison at any index that both replicas have is enough.

    Invariants: at most `MAX_RECENT + MAX_ALIGNED` digests are kept; recorded indexes only increase.
    """

    __slots__ = ("_aligned", "_recent", "latest")

    def __init__(self) -> None:
        self.latest: Checkpoint | None = None
        self._recent: dict[Index, int] = {}
        self._aligned: dict[Index, int] = {}

    def record(self, index: Index, digest: int) -> None:
        """Record the state machine's digest at `index`, unless that index or a later one is already recorded."""
        if index == 0 or (self.latest is not None and index <= self.latest.index):
            return
        self.latest = Checkpoint(index, digest)
        self._store_latest(self._recent, MAX_RECENT)
        if index % ALIGNED_INTERVAL == 0:
            self._store_latest(self._aligned, MAX_ALIGNED)

    def _store_latest(self, table: dict[Index, int], max_size: int) -> None:
        assert self.latest is not None, "no digest was recorded"
        table[self.latest.index] = self.latest.digest
        if len(table) > max_size:
            del table[next(iter(table))]

    def at(self, index: Index) -> int | None:
        """Return the digest at `index`, or None if it is not kept."""
        digest = self._recent.get(index)
        return self._aligned.get(index) if digest is None else digest

    def checkpoint(self, index: Index) -> Checkpoint | None:
        """Return the digest at `index` as a `Checkpoint`, or None if it is not kept."""
        digest = self.at(index)
        return None if digest is None else Checkpoint(index, digest)

    def aligned_before(self, limit: Index) -> Checkpoint | None:
        """Return the checkpoint at the last multiple of `ALIGNED_INTERVAL` up to `limit`, or None if it is not kept."""
        return self.checkpoint(limit // ALIGNED_INTERVAL * ALIGNED_INTERVAL)

    def clear(self) -> None:
        """Drop all digests. Called when the state machine's state is replaced."""
        self.latest = None
        self._recent.clear()
        self._aligned.clear()

    def copy(self) -> Digests:
        duplicate = Digests()
        duplicate.latest, duplicate._recent, duplicate._aligned = (
            self.latest,
            dict(self._recent),
            dict(self._aligned),
        )
        return duplicate
