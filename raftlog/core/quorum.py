"""Majorities of one voter set, and of two at once while a membership change is joint.

The core counts votes, acknowledged entries and equal digests with them.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from functools import lru_cache

import msgspec

from raftlog.core.ids import Index, NodeId


class VoteResult(Enum):
    """The result of the ballots so far; `PENDING` means that it is still open."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


class Majority(msgspec.Struct, frozen=True):
    """More than half of a set of voters. An empty set agrees to everything: it is the absent half of a `Quorum`."""

    voters: tuple[NodeId, ...]

    @property
    def size(self) -> int:
        """How many voters make a majority."""
        return len(self.voters) // 2 + 1

    def committed(self, match: Callable[[NodeId], Index]) -> Index:
        """The highest index that a majority has reached; 0 without voters."""
        if not self.voters:
            return 0
        return sorted(map(match, self.voters), reverse=True)[self.size - 1]

    def vote(self, granted: Callable[[NodeId], bool | None]) -> VoteResult:
        """Count ballots; None is a voter that has not answered. Each voter is asked once, so none counts twice."""
        if not self.voters:
            return VoteResult.WON
        ballots = list(map(granted, self.voters))
        if ballots.count(True) >= self.size:
            return VoteResult.WON
        if ballots.count(True) + ballots.count(None) >= self.size:
            return VoteResult.PENDING
        return VoteResult.LOST


class Quorum(msgspec.Struct, frozen=True):
    """The agreement that a group needs: a majority of `incoming` and, while joint, also one of `outgoing`.

    Never a majority of the union. With incoming {1} and outgoing {1, 2, 3}, nodes 2 and 3 are a majority of the union,
    so 1 alone and {2, 3} could both commit.
    """

    incoming: Majority
    outgoing: Majority

    @staticmethod
    def of(incoming: Iterable[NodeId], outgoing: Iterable[NodeId] = ()) -> "Quorum":
        """A quorum over voter ids in any order."""
        return _quorum_of(tuple(incoming), tuple(outgoing))

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """All voters of both halves, sorted."""
        return tuple(sorted({*self.incoming.voters, *self.outgoing.voters}))

    def committed(self, match: Callable[[NodeId], Index]) -> Index:
        """The highest index that every needed majority has reached; 0 without voters."""
        reached = self.incoming.committed(match)
        return min(reached, self.outgoing.committed(match)) if self.outgoing.voters else reached

    def vote(self, granted: Callable[[NodeId], bool | None]) -> VoteResult:
        """Won when every half is won, lost as soon as one is lost. Without voters it is lost."""
        if not self.outgoing.voters:
            return self.incoming.vote(granted) if self.incoming.voters else VoteResult.LOST
        halves = (self.incoming.vote(granted), self.outgoing.vote(granted))
        if VoteResult.LOST in halves:
            return VoteResult.LOST
        return VoteResult.PENDING if VoteResult.PENDING in halves else VoteResult.WON

    def agrees(self, yes: Callable[[NodeId], bool]) -> bool:
        """Whether the voters that say yes are enough; silence is a no."""
        return self.vote(yes) is VoteResult.WON


@lru_cache
def _quorum_of(incoming: tuple[NodeId, ...], outgoing: tuple[NodeId, ...]) -> Quorum:
    """A leader asks for the same one at each acknowledgement."""
    return Quorum(Majority(tuple(sorted(incoming))), Majority(tuple(sorted(outgoing))))
