"""What the leader has seen of transactional producers in its term: chiefly, which of their connections are outdated.

A request to end a transaction does not say which. If one is held up in the network, its producer sends it again over a
new connection and goes on; then the first arrives, and would end the next transaction halfway (KAFKA-17754).
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Literal, NamedTuple, TypeAlias

from statemachines.topics.transactions import MOST_IDS, Claim

Purpose: TypeAlias = Literal["coordinator", "offsets"]
"""A producer may have a connection for each."""


class Opened(NamedTuple):
    """When a connection was opened; a later one is greater."""

    term: int
    number: int


class OutdatedConnection(ConnectionError):
    """The connection ends without an answer. A client that still waits for one asks again over a new one."""


@dataclass(slots=True)
class _Note:
    newest: dict[Purpose, Opened] = field(default_factory=dict)
    added: int = -1
    """`Transaction.count` when the producer last added something."""


class ProducerNotes:
    """Nothing here outlasts a term. What is forgotten costs a producer a connection, or makes an abort fail."""

    def __init__(self, term: Callable[[], int]) -> None:
        self._term = term
        self._numbers = count(1)
        self._notes: dict[Claim, _Note] = {}
        """The one that was used last comes last."""
        self._first = Opened(0, 0)
        """Of an earlier connection, a producer may have used a later one of which no note tells."""

    def open(self) -> Opened:
        """A connection was opened."""
        return Opened(self._term(), next(self._numbers))

    def note_added(self, claim: Claim, opened: Opened, count: int) -> None:
        """The producer has added a partition or a group, after so many transactions."""
        note = self._note(claim)
        note.added = count
        note.newest["coordinator"] = max(opened, note.newest.get("coordinator", opened))

    def has_added(self, claim: Claim, count: int) -> bool:
        """Whether the producer is known to have begun a transaction after so many."""
        return self._note(claim).added == count

    def check_connection(self, claim: Claim, opened: Opened, purpose: Purpose) -> None:
        """Raises OutdatedConnection if the producer may have used a later one."""
        newest = self._note(claim).newest
        if opened < newest.get(purpose, self._first):
            raise OutdatedConnection
        newest[purpose] = opened

    def _note(self, claim: Claim) -> _Note:
        if self._first.term != (term := self._term()):
            self._notes, self._first = {}, Opened(term, 0)
        note = self._notes[claim] = self._notes.pop(claim, _Note())
        if len(self._notes) > MOST_IDS:
            forgotten = self._notes.pop(next(iter(self._notes)))
            self._first = max([self._first, *forgotten.newest.values()])
        return note
