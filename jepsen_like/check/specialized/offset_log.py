"""Checks a log whose records have offsets, such as a partition of a topic."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from jepsen_like.check.history import Event, EventType, Operation, Value
from jepsen_like.check.specialized.per_key import each_object
from jepsen_like.check.verdict import Anomaly, Finding

_OPERATIONS = ("append", "read")


class _Seen(NamedTuple):
    """An operation that shows how far the log goes."""

    invoked: int
    returned: int
    end: int
    """The offset after the last record that it knows of."""
    reached: int
    """An offset that the log had only reached with this operation: the record's own for an append."""


def check_offset_log(history: Iterable[Event]) -> Finding:
    """`append [v, ...]` returns the offset of `v`; `read first` returns `[end, [[offset, v], ...]]`. Values are unique.

    A producer may append the same values again until it has an answer; they are one append then.

    - `lost`: the log is shorter than an operation that was over by then has shown it, or an append got an offset below.
    - `gap`: a read passes over an offset.
    - `changed`: an offset has two values.
    - `duplicate`: a value has two offsets.
    - `unexpected`: a value was never appended, or all its appends failed.

    Each `key` is a log of its own. Without an answered append that a read could show, the verdict is UNKNOWN.
    """
    return each_object(history, _OPERATIONS, _check)


def _check(operations: list[Operation]) -> Finding:
    operations = [each for each in operations if each.f in _OPERATIONS]
    answered = [each for each in operations if each.outcome is EventType.OK]
    anomalies = [*_gaps(answered), *_misplaced(answered), *_unexpected(operations), *_lost(operations)]
    known = {"append", "read"} <= {each.f for each in answered}
    remarks = [] if known else [Anomaly("no-reads", "no append and read were answered, so nothing is known")]
    return Finding.of(anomalies, remarks, undecided=not known)


def _records(operation: Operation) -> list[tuple[int, Value]]:
    """The records that an answered operation shows, with their offsets."""
    if operation.f == "read":
        return [(offset, value) for offset, value in operation.result[1]]
    return list(enumerate(operation.argument, operation.result))


def _gaps(answered: Iterable[Operation]) -> Iterator[Anomaly]:
    for each in answered:
        offsets = [offset for offset, _ in _records(each)]
        due = list(range(each.argument, each.argument + len(offsets))) if each.f == "read" else offsets
        if offsets != due:
            yield Anomaly("gap", f"a read from {each.argument} on has the offsets {offsets}", each.returned)


def _misplaced(answered: Iterable[Operation]) -> Iterator[Anomaly]:
    values: dict[int, Value] = {}
    offsets: dict[Value, int] = {}
    for each in answered:
        for offset, value in _records(each):
            if (known := values.setdefault(offset, value)) != value:
                yield Anomaly("changed", f"offset {offset} has {known!r} and {value!r}", each.returned)
            elif (first := offsets.setdefault(value, offset)) != offset:
                yield Anomaly("duplicate", f"{value!r} is at the offsets {first} and {offset}", each.returned)


def _unexpected(operations: Iterable[Operation]) -> Iterator[Anomaly]:
    appends = [each for each in operations if each.f == "append" and each.outcome is not EventType.FAIL]
    possible = {value for each in appends for value in each.argument}
    for each in operations:
        if each.f == "read" and each.outcome is EventType.OK:
            for offset, value in _records(each):
                if value not in possible:
                    yield Anomaly("unexpected", f"{value!r} at {offset} was never appended", each.returned)


def _lost(operations: Iterable[Operation]) -> Iterator[Anomaly]:
    """What was over before an operation began must be in the log that this one shows."""
    shown = list(_shown(operations))
    ended, longest = sorted(shown, key=lambda each: each.returned), 0
    for each in sorted(shown, key=lambda each: each.invoked):
        while ended and ended[0].returned < each.invoked:
            longest = max(longest, ended.pop(0).end)
        if each.reached < longest:
            yield Anomaly(
                "lost", f"the log ends at {each.reached}, and had {longest} records before", each.returned
            )


def _shown(operations: Iterable[Operation]) -> Iterator[_Seen]:
    first: dict[Value, int] = {}
    for each in operations:
        if each.f == "append":
            begun = first.setdefault(each.argument[0], each.invoked)
            if each.outcome is EventType.OK and each.returned is not None:
                yield _Seen(begun, each.returned, each.result + len(each.argument), each.result)
        elif each.outcome is EventType.OK and each.returned is not None:
            yield _Seen(each.invoked, each.returned, each.result[0], each.result[0])
