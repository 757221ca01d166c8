"""Quorum arithmetic: the majority of one voter set, and of two sets during joint consensus.

The core uses quorums to count votes, acknowledged entries and matching digests.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from functools import cached_property, lru_cache

import msgspec

from raftlog.core.ids import Index, NodeId


class VoteResult(Enum):
    """The outcome of a vote, given the ballots received so far."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


class Majority(msgspec.Struct, frozen=True):
    """More than half of a set of voters. An empty set agrees to everything: it is the absent half of a `Quorum`."""

    voters: tuple[NodeId, ...]

    @property
    def size(self) -> int:
        """The number of voters that form a majority."""
        return len(self.voters) // 2 + 1

    def committed(self, match: Callable[[NodeId], Index]) -> Index:
        """Return the highest index that a majority has reached, or 0 without voters.

        For match indexes 9, 7 and 4 the result is 7.
        """
        if not self.voters:
            return 0
        return sorted(map(match, self.voters), reverse=True)[self.size - 1]

    def vote(self, granted: Callable[[NodeId], bool | None]) -> VoteResult:
        """Count ballots. `granted` returns a voter's ballot, or None if that voter has not responded."""
        if not self.voters:
            return VoteResult.WON
        ballots = list(map(granted, self.voters))
        if ballots.count(True) >= self.size:
            return VoteResult.WON
        # The vote is open as long as the missing ballots could still complete a majority.
        if ballots.count(True) + ballots.count(None) >= self.size:
            return VoteResult.PENDING
        return VoteResult.LOST


class Quorum(msgspec.Struct, frozen=True, dict=True):
    """The agreement that a group needs: a majority of `incoming` and, while joint, also one of `outgoing`.

    Never a majority of the union. With incoming {1} and outgoing {1, 2, 3}, nodes 2 and 3 are a majority of the union,
    so 1 alone and {2, 3} could both commit.
    """

    incoming: Majority
    outgoing: Majority

    @staticmethod
    def of(incoming: Iterable[NodeId], outgoing: Iterable[NodeId] = ()) -> Quorum:
        """Return the quorum of these voter ids, which may be in any order."""
        return _quorum_of(tuple(incoming), tuple(outgoing))

    @cached_property
    def voters(self) -> tuple[NodeId, ...]:
        """All incoming and outgoing voters, sorted."""
        return tuple(sorted({*self.incoming.voters, *self.outgoing.voters}))

    def committed(self, match: Callable[[NodeId], Index]) -> Index:
        """Return the highest index that every required majority has reached, or 0 without voters."""
        reached = self.incoming.committed(match)
        return min(reached, self.outgoing.committed(match)) if self.outgoing.voters else reached

    def vote(self, granted: Callable[[NodeId], bool | None]) -> VoteResult:
        """Count ballots: the vote is won when both majorities are won, and lost when either is lost.

        A quorum without voters loses every vote.
        """
        if not self.outgoing.voters:
            return self.incoming.vote(granted) if self.incoming.voters else VoteResult.LOST
        halves = (self.incoming.vote(granted), self.outgoing.vote(granted))
        if VoteResult.LOST in halves:
            return VoteResult.LOST
        return VoteResult.PENDING if VoteResult.PENDING in halves else VoteResult.WON

    def agrees(self, predicate: Callable[[NodeId], bool]) -> bool:
        """Return whether the voters for which `predicate` is true form a quorum."""
        return self.vote(predicate) is VoteResult.WON


@lru_cache
def _quorum_of(incoming: tuple[NodeId, ...], outgoing: tuple[NodeId, ...]) -> Quorum:
    """Build a quorum. Cached, because a leader needs the same quorum for every acknowledgement."""
    return Quorum(Majority(tuple(sorted(incoming))), Majority(tuple(sorted(outgoing))))
