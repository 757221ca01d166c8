"""The dependency graph of list-append transactions: which transaction must precede which, and why.

`versions` infers each list's version order from the reads, and `Dependencies` derives the edges from those orders.
"""

from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum

from jepsen_like.check.errors import UnsupportedHistory
from jepsen_like.check.history import EventType
from jepsen_like.check.transactions.transaction import Element, Key, Transaction


@dataclass(slots=True)
class Versions:
    """The version order of every list, as inferred from the reads.

    - `writer[k, element]` is the transaction, possibly failed, that appended the element to list k.
    - `order[k]` is the longest read of list k. Every other read of k must be a prefix of this one.
    - `reader[k]` is the transaction that read `order[k]`.
    - `unseen[k]` are the committed transactions whose appends to k are missing from `order[k]`, and so came later.
    """

    writer: dict[tuple[Key, Element], Transaction] = field(default_factory=dict)
    order: dict[Key, tuple[Element, ...]] = field(default_factory=dict)
    reader: dict[Key, Transaction] = field(default_factory=dict)
    unseen: dict[Key, list[Transaction]] = field(default_factory=dict)


def versions(all_transactions: Sequence[Transaction]) -> Versions:
    """Infer the version order of every list from the transactions.

    Raises:
        UnsupportedHistory: an element is appended to the same list twice.
    """
    inferred = Versions()
    for transaction in all_transactions:
        for key, elements in transaction.appends.items():
            for element in elements:
                if (key, element) in inferred.writer:
                    raise UnsupportedHistory(
                        f"{element!r} is appended to {key!r} twice: elements must be unique to be traced"
                    )
                inferred.writer[(key, element)] = transaction
    for transaction in all_transactions:
        for key, state in states_read(transaction):
            if len(state) > len(inferred.order.get(key, ())):
                inferred.order[key], inferred.reader[key] = state, transaction
    seen = {key: frozenset(state) for key, state in inferred.order.items()}
    for transaction in all_transactions:
        if transaction.is_committed:
            for key, elements in transaction.appends.items():
                if elements[-1] not in seen.get(key, ()):
                    inferred.unseen.setdefault(key, []).append(transaction)
    return inferred


def states_read(transaction: Transaction) -> Iterable[tuple[Key, tuple[Element, ...]]]:
    """Yield the key and the result of each read in a committed transaction."""
    if transaction.is_committed:
        for kind, key, value in transaction.actions:
            if kind == "r":
                yield key, value


class Edge(Enum):
    """The kind of dependency that orders transaction A before transaction B.

    - WW (write-write): in some list, an element of B follows an element of A.
    - WR (write-read): B read a list whose last element A appended.
    - RW (read-write, an anti-dependency): A read a list to which B then appended the next element.
    - PROCESS: the same process ran A before B.
    - REALTIME: A completed before B was invoked.
    """

    WW = "ww"
    WR = "wr"
    RW = "rw"
    PROCESS = "process"
    REALTIME = "realtime"


class Dependencies:
    """The dependency graph. `edges[kind][a][b]` is the sentence that explains why transaction a precedes b."""

    def __init__(self, transactions: Sequence[Transaction], versions: Versions) -> None:
        self.edges: dict[Edge, dict[int, dict[int, str]]] = {kind: {} for kind in Edge}
        self._versions = versions
        for key in sorted({*versions.order, *versions.unseen}, key=repr):
            self._add_write_edges(key)
        for transaction in transactions:
            if transaction.operation.outcome is not EventType.FAIL:
                self._add_read_edges(transaction)
        self._add_process_edges(transactions)
        self._add_realtime_edges(transactions)

    def _add(self, kind: Edge, before: Transaction, after: Transaction, reason: str) -> None:
        if before is not after and EventType.FAIL not in (before.operation.outcome, after.operation.outcome):
            self.edges[kind].setdefault(before.number, {}).setdefault(after.number, reason)

    def _add_write_edges(self, key: Hashable) -> None:
        """Add ww edges between consecutive appends to a list. Appends that no read shows come after all others."""
        order = self._versions.order.get(key, ())
        previous: Transaction | None = None
        for element in order:
            writer = self._versions.writer.get((key, element))
            if writer is not None and previous is not None:
                self._add(Edge.WW, previous, writer, f"appended to {key!r} before {element!r}")
            previous = writer if writer is not None else previous
        for writer in self._versions.unseen.get(key, ()):
            if previous is not None:
                self._add(
                    Edge.WW, previous, writer, f"appended to {key!r} before {writer.appends[key][-1]!r}"
                )

    def _add_read_edges(self, reader: Transaction) -> None:
        """Add the wr edges into a transaction and the rw edges out of it."""
        for key, state in reader.reads.items():
            order = self._versions.order.get(key, ())
            if order[: len(state)] != state:
                continue  # already reported as incompatible-order; its place in the order is not known
            if state:
                writer = self._versions.writer.get((key, state[-1]))
                if writer is not None:
                    self._add(Edge.WR, writer, reader, f"appended {state[-1]!r} to {key!r}, which was read")
            next_writers = self._next_writers(key, order[len(state) :])
            for writer in next_writers:
                self._add(
                    Edge.RW, reader, writer, f"read {list(state)[-3:]} of {key!r} before it was appended to"
                )

    def _next_writers(self, key: Hashable, rest: Sequence[Hashable]) -> Sequence[Transaction]:
        """Return the writer of the next element in `rest`, or else all writers whose appends were never read."""
        for element in rest:
            writer = self._versions.writer.get((key, element))
            if writer is not None:
                return (writer,)  # later appends follow by ww edges
        return self._versions.unseen.get(key, ())

    def _add_process_edges(self, transactions: Sequence[Transaction]) -> None:
        last: dict[Hashable, Transaction] = {}
        for transaction in transactions:
            before = last.get(transaction.operation.process)
            if before is not None:
                self._add(Edge.PROCESS, before, transaction, "ran before in the same process")
            if transaction.is_committed:
                last[transaction.operation.process] = transaction

    def _add_realtime_edges(self, transactions: Sequence[Transaction]) -> None:
        """Add an edge from each committed transaction to those invoked after it completed.

        Transitive edges are omitted. `latest` is the frontier: the completed transactions that no other completed
        transaction follows in real time.
        """
        moments = [(transaction.operation.invoked, True, transaction) for transaction in transactions]
        moments += [
            (transaction.operation.returned, False, transaction)
            for transaction in transactions
            if transaction.is_committed and transaction.operation.returned is not None
        ]
        moments.sort(key=lambda moment: moment[0])
        latest: list[Transaction] = []
        for _, begins, transaction in moments:
            if begins:
                for before in latest:
                    self._add(Edge.REALTIME, before, transaction, "completed before the other began")
            else:
                began = transaction.operation.invoked
                latest = [earlier for earlier in latest if (earlier.operation.returned or 0) >= began]
                latest.append(transaction)
