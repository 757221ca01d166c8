"""Checks logs that are written in transactions and read as far as that is committed, such as Kafka's partitions."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from jepsen_like.check.errors import Misused
from jepsen_like.check.history import Event, EventType, Operation, Value, pair_events
from jepsen_like.check.verdict import Anomaly, Finding

_OPERATIONS = ("append", "commit", "abort", "read")


class _Record(NamedTuple):
    log: Value
    offset: int
    value: Value


class _Read(NamedTuple):
    """An answered read, which has passed the offsets from `first` up to `end`."""

    log: Value
    first: int
    end: int
    records: list[_Record]
    returned: int


def check_transactional_log(history: Iterable[Event]) -> Finding:
    """`append v` returns its offset; `commit [v, ...]` and `abort [v, ...]` end the transaction of these values.

    `read first` returns `[next, [[offset, v], ...]]`: the committed records before `next`. The `key` of an append or a
    read names its log. Values are unique, and a commit names only values whose appends were answered.

    - `aborted-read`: a value was read although no commit of it had begun, or all failed.
    - `lost`: a read passes over a value whose commit was acknowledged.
    - `torn`: a read passes over a value of a transaction of which something else was read.
    - `changed`: an offset has two values. `duplicate`: a value has two offsets.
    - `disorder`: a read goes backwards, or an append got a lower offset than one that was over before it began.

    The verdict is UNKNOWN unless reads have reached every committed value: end the history with reads of everything.
    """
    operations = pair_events(list(history))
    if other := next((each for each in operations if each.f not in _OPERATIONS), None):
        raise Misused(f"{other.f} is none of {', '.join(_OPERATIONS)}: leave it out, or name another --model")
    answered = [each for each in operations if each.outcome is EventType.OK]
    appends = [each for each in answered if each.f == "append"]
    reads = [_read(each) for each in answered if each.f == "read"]
    commits = [each for each in operations if each.f == "commit" and each.outcome is not EventType.FAIL]
    seen = {record.value for read in reads for record in read.records}
    due = _due(appends, commits, seen)
    anomalies = [
        *_misplaced(appends, reads),
        *_aborted(reads, commits),
        *_missed(reads, due),
        *_disorder(appends, reads),
    ]
    remarks = []
    if unread := [record for record in due if record.value not in seen]:
        remarks.append(
            Anomaly("never-read", f"{len(unread)} committed values were not read, such as {unread[0]}")
        )
    elif not due:
        remarks.append(Anomaly("no-reads", "nothing was committed and read, so nothing is known"))
    return Finding.of(anomalies, remarks, undecided=bool(remarks))


def _read(operation: Operation) -> _Read:
    end, found = operation.result
    records = [_Record(operation.key, offset, value) for offset, value in found]
    return _Read(operation.key, operation.argument, end, records, operation.returned or 0)


def _due(appends: Iterable[Operation], commits: Iterable[Operation], seen: set[Value]) -> dict[_Record, str]:
    """The records that are committed, with the name of the anomaly if a read passes over them."""
    kinds = {
        value: "lost" if each.outcome is EventType.OK else "torn"
        for each in sorted(commits, key=lambda each: each.outcome is EventType.OK)
        if each.outcome is EventType.OK or seen.intersection(each.argument)
        for value in each.argument
    }
    return {
        _Record(each.key, each.result, each.argument): kinds[each.argument]
        for each in appends
        if each.argument in kinds
    }


def _misplaced(appends: Iterable[Operation], reads: Iterable[_Read]) -> Iterator[Anomaly]:
    shown = [(_Record(each.key, each.result, each.argument), each.returned) for each in appends]
    shown += [(record, read.returned) for read in reads for record in read.records]
    values, places = dict[tuple[Value, int], Value](), dict[Value, tuple[Value, int]]()
    for (log, offset, value), event in shown:
        if (known := values.setdefault((log, offset), value)) != value:
            yield Anomaly("changed", f"offset {offset} of {log!r} has {known!r} and {value!r}", event)
        elif (first := places.setdefault(value, (log, offset))) != (log, offset):
            yield Anomaly("duplicate", f"{value!r} is at {first} and at {(log, offset)}", event)


def _aborted(reads: Iterable[_Read], commits: list[Operation]) -> Iterator[Anomaly]:
    begun = {value: each.invoked for each in reversed(commits) for value in each.argument}
    for read in reads:
        for record in read.records:
            if begun.get(record.value, read.returned) >= read.returned:
                yield Anomaly("aborted-read", f"{record.value!r} was read, and not committed", read.returned)


def _missed(reads: Iterable[_Read], due: dict[_Record, str]) -> Iterator[Anomaly]:
    logs: dict[Value, list[_Record]] = {}
    for record in sorted(due, key=_offset):
        logs.setdefault(record.log, []).append(record)
    for read in reads:
        records, shown = logs.get(read.log, []), set(read.records)
        first, end = (bisect_left(records, offset, key=_offset) for offset in (read.first, read.end))
        for record in records[first:end]:
            if record not in shown:
                sentence = f"a read of {read.log!r} passes over {record.value!r} at {record.offset}"
                yield Anomaly(due[record], sentence, read.returned)


def _disorder(appends: Iterable[Operation], reads: Iterable[_Read]) -> Iterator[Anomaly]:
    for read in reads:
        offsets = [read.first - 1, *map(_offset, read.records), read.end]
        if offsets != sorted(set(offsets)):
            sentence = (
                f"a read of {read.log!r} from {read.first} to {read.end} has the offsets {offsets[1:-1]}"
            )
            yield Anomaly("disorder", sentence, read.returned)
    latest: dict[Value, int] = {}
    """By log, the event at which the last of those with lower offsets began."""
    for each in sorted(appends, key=lambda each: each.result):
        if (each.returned or 0) < latest.get(each.key, -1):
            sentence = (
                f"{each.argument!r} has offset {each.result} of {each.key!r}, and a later append a lower one"
            )
            yield Anomaly("disorder", sentence, latest[each.key])
        latest[each.key] = max(latest.get(each.key, -1), each.invoked)


def _offset(record: _Record) -> int:
    return record.offset
