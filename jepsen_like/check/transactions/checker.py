"""The list-append checker, which tests transactions against a consistency model such as strict serializability.

This module finds the anomalies that individual reads reveal, and calls `Cycles` for the anomalies that are
dependency cycles.

Source: Kingsbury and Alvaro, "Elle: inferring isolation anomalies from experimental observations" (2020). The
anomalies have Adya's names (1999).
"""

from collections.abc import Iterable, Mapping, Sequence

from jepsen_like.check.history import Event, EventType, pair_events
from jepsen_like.check.transactions.cycles import Cycles
from jepsen_like.check.transactions.dependencies import Dependencies, Versions, states_read, versions
from jepsen_like.check.transactions.transaction import Element, Key, Transaction, transactions
from jepsen_like.check.verdict import Anomaly, Finding

_ALWAYS = {"internal", "phantom", "duplicate", "incompatible-order", "G1a", "G1b", "G0", "G1c"}
_SNAPSHOT = {*_ALWAYS, "G-single", "lost-update"}
_SERIALIZABLE = {*_SNAPSHOT, "G2"}


def _suffixed(suffix: str, *, of: Iterable[str] = ("G0", "G1c", "G-single", "G2")) -> set[str]:
    return {f"{kind}-{suffix}" for kind in of}


CONSISTENCY: Mapping[str, frozenset[str]] = {
    "read-committed": frozenset(_ALWAYS),
    "snapshot-isolation": frozenset(_SNAPSHOT),
    "serializable": frozenset(_SERIALIZABLE),
    "strong-session-serializable": frozenset(_SERIALIZABLE | _suffixed("process")),
    "strict-serializable": frozenset(_SERIALIZABLE | _suffixed("process") | _suffixed("realtime")),
}
"""The anomalies that each consistency model forbids. Other anomalies are reported as warnings."""


def check_list_append(history: Iterable[Event], *, consistency: str = "strict-serializable") -> Finding:
    """Check a history of list-append transactions against a consistency model from `CONSISTENCY`.

    A transaction is a list of the micro-operations `[append, k, v]` and `[r, k, list]`. Dependency cycles are named
    after their edges (see `Edge`):

    - `G0`: only ww edges.
    - `G1c`: ww and wr edges.
    - `G-single`: exactly one rw edge.
    - `G2`: two or more rw edges.
    - The suffix `-process` or `-realtime` means that the cycle needs an edge of process order or real-time order.

    The anomalies without a cycle are `internal`, `phantom`, `duplicate`, `incompatible-order`, `G1a` (aborted
    read), `G1b` (intermediate read) and `lost-update`.

    An indeterminate transaction counts to the extent that its appends were read. Without a successful read the
    verdict is at best UNKNOWN.

    Example:
        finding = check_list_append(history, consistency="snapshot-isolation")
        assert finding.verdict is Verdict.VALID, finding.kinds()

    Raises:
        UnsupportedHistory: a value is not a list of micro-operations, or an element is appended to the same list twice.
    """
    forbidden = CONSISTENCY[consistency]
    parsed = transactions(pair_events(list(history)))
    version_order = versions(parsed)
    anomalies = [
        anomaly
        for transaction in parsed
        if transaction.is_committed
        for anomaly in internal_anomalies(transaction)
    ]
    anomalies += direct_anomalies(parsed, version_order)
    anomalies += lost_updates(parsed)
    anomalies += Cycles(parsed, Dependencies(parsed, version_order)).anomalies()
    violations = [anomaly for anomaly in anomalies if anomaly.kind in forbidden]
    warnings = [anomaly for anomaly in anomalies if anomaly.kind not in forbidden]
    has_read = any(
        transaction.is_committed and any(kind == "r" for kind, _, _ in transaction.actions)
        for transaction in parsed
    )
    if not has_read:
        warnings.append(Anomaly("no-reads", "no read succeeded, so the lists were not checked"))
    return Finding.of(violations, warnings, undecided=not has_read)


def internal_anomalies(transaction: Transaction) -> Iterable[Anomaly]:
    """Yield an `internal` anomaly for each read that contradicts the reads or appends of its own transaction."""
    pending_appends = {key: set(elements) for key, elements in transaction.appends.items()}
    known: dict[Key, tuple[Element, ...]] = {}  # the whole list, once it was read
    own: dict[Key, list[Element]] = {}  # appended before the list was read
    for kind, key, value in transaction.actions:
        if kind == "append":
            pending_appends[key].discard(value)
            if key in known:
                known[key] = (*known[key], value)
            else:
                own.setdefault(key, []).append(value)
            continue
        # A read must equal the known list. If the list is not known yet, the read must end with our own appends.
        tail = tuple(own.get(key, ()))
        differs = known[key] != value if key in known else value[len(value) - len(tail) :] != tail
        if differs:
            expected = known.get(key, ("...", *tail))
            sentence = f"{transaction} read {list(value)} of {key!r} where it had left {list(expected)}"
            yield Anomaly("internal", sentence, transaction.operation.returned)
        elif pending_appends.get(key) and not pending_appends[key].isdisjoint(value):
            sentence = f"{transaction} read {list(value)} of {key!r} before it appended all of that"
            yield Anomaly("internal", sentence, transaction.operation.returned)
        known[key] = value


def direct_anomalies(all_transactions: Sequence[Transaction], version_order: Versions) -> Iterable[Anomaly]:
    """Yield an anomaly for each read that is wrong in every order of the transactions.

    - `phantom`: the read contains an element that was never appended.
    - `duplicate`: the read contains an element twice.
    - `G1a` (aborted read): the read contains an element of a failed transaction.
    - `G1b` (intermediate read): the read shows a state between two appends of another transaction.
    - `incompatible-order`: neither of two reads of a list is a prefix of the other, or a read shows one
      transaction's appends out of order or with gaps.
    """
    for transaction in all_transactions:
        for key, state in states_read(transaction):
            for kind, sentence in _read_anomalies(transaction, key, state, version_order):
                yield Anomaly(kind, f"{transaction}: {sentence}", transaction.operation.returned)
    for key in sorted(version_order.order, key=repr):
        reader = version_order.reader[key]
        for writer, elements in _elements_by_writer(key, version_order).items():
            if elements != all_transactions[writer].appends[key][: len(elements)]:
                sentence = f"{reader} shows {elements} of what {all_transactions[writer]} appended to {key!r}"
                yield Anomaly("incompatible-order", sentence, reader.operation.returned)


def _elements_by_writer(key: Key, version_order: Versions) -> dict[int, list[Element]]:
    """Return the elements in the longest read of a list, grouped by the number of their writer."""
    elements: dict[int, list[Element]] = {}
    for element in version_order.order[key]:
        writer = version_order.writer.get((key, element))
        if writer is not None:
            elements.setdefault(writer.number, []).append(element)
    return elements


def _read_anomalies(
    transaction: Transaction, key: Key, state: tuple[Element, ...], version_order: Versions
) -> Iterable[tuple[str, str]]:
    """Yield the kind and the description of each anomaly in one read of a list."""
    if len(set(state)) < len(state):
        twice = next(candidate for index, candidate in enumerate(state) if candidate in state[:index])
        yield "duplicate", f"{twice!r} appears twice in {key!r}"
    if state and version_order.order[key][: len(state)] != state:
        yield (
            "incompatible-order",
            f"{key!r} was {list(state)}, but {list(version_order.order[key])} in another read",
        )
    for element in state:
        writer = version_order.writer.get((key, element))
        if writer is None:
            yield "phantom", f"{element!r} in {key!r} was never appended"
        elif writer.operation.outcome is EventType.FAIL:
            yield "G1a", f"{element!r} in {key!r} was appended by {writer}, which failed"
    if state:
        writer = version_order.writer.get((key, state[-1]))
        if writer is not None and writer is not transaction and writer.appends[key][-1] != state[-1]:
            yield (
                "G1b",
                f"{key!r} ended with {state[-1]!r}, which {writer} appended on the way to {writer.appends[key][-1]!r}",
            )


def lost_updates(all_transactions: Sequence[Transaction]) -> Iterable[Anomaly]:
    """Yield a `lost-update` anomaly when two transactions read the same version of a list and append to it."""
    readers: dict[tuple[Key, tuple[Element, ...]], Transaction] = {}
    for transaction in all_transactions:
        for key, state in sorted(transaction.reads.items(), key=lambda pair: repr(pair[0])):
            if key not in transaction.appends or not transaction.is_committed:
                continue
            first_reader = readers.setdefault((key, state), transaction)
            if first_reader is not transaction:
                sentence = (
                    f"{first_reader} and {transaction} both appended to the state {list(state)} of {key!r}"
                )
                yield Anomaly("lost-update", sentence, transaction.operation.returned)
