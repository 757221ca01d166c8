"""A checker that compares the nodes' Raft logs with each other and with the clients' history after a run.

A history can be linearizable even though a response was wrong: a command reported as failed may have been applied
without any read observing it, or an acknowledged command may have been lost at the very end. The log reveals both.
Jepsen's etcd tests compare against the log in the same way.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

from jepsen_like.check import EventType, History, Verdict
from jepsen_like.check.history import pair_events
from jepsen_like.workloads.workload import CheckerVerdict, Request
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import META_GROUP, GroupId, Index
from raftlog.storage.local_disk import LocalDisk
from raftlog.storage.segments.records import EntryRecord
from raftlog.storage.wal.inspection import BatchRow, DumpPosition, dump

USER_MACHINE = 1
MAX_MESSAGES = 20


async def read_log(directory: Path, group: GroupId = META_GROUP) -> Mapping[Index, Entry]:
    """Read a group's log entries by index from the directory of a stopped node, as a restart would recover them."""
    return (await read_logs(directory)).get(group, {})


async def read_logs(directory: Path) -> Mapping[GroupId, Mapping[Index, Entry]]:
    """Read the logs of all replicas of a stopped node, like `read_log`."""
    logs: dict[GroupId, dict[Index, Entry]] = {}
    position = DumpPosition()
    disk = LocalDisk(directory)
    try:
        async for row in dump(disk):
            position.advance(row)
            for record in row.records if isinstance(row, BatchRow) else ():
                position.advance(record)
                # A deleted replica may have left uncommitted entries, which no leader will overwrite.
                if isinstance(record, EntryRecord) and not position.is_obsolete(record.entry.group):
                    _append(logs.setdefault(record.entry.group, {}), record.entry)
    finally:
        await disk.close()
    return logs


def _append(log: dict[Index, Entry], entry: Entry) -> None:
    """Add an entry to the log. A term conflict at the entry's index first truncates all later entries."""
    if entry.index in log and log[entry.index].term != entry.term:
        for index in [index for index in log if index > entry.index]:
            del log[index]
    log[entry.index] = entry


def check_logs(
    logs: Mapping[str, Mapping[Index, Entry]],
    committed: Index,
    first: Iterable[Request],
    history: History,
    command: Callable[[Request], bytes | None],
) -> CheckerVerdict:
    """Compare the nodes' logs with each other and with the history.

    Args:
        logs: the log of each node by name, from `read_log`.
        committed: the commit index at the end of the run.
        first: the successful setup calls that were made before the history began.
        history: the calls of the clients. Clients must use sessions, so that retries can be recognized in the log.
        command: returns the bytes that a request has in the log, or None for a query.
    """
    sentences = list(differences(logs, committed))
    # Commands can be counted only in a log that has not been compacted.
    complete_logs = [log for log in logs.values() if all(index in log for index in range(1, committed + 1))]
    if not complete_logs:
        missing = f"no node's log reaches from 1 to {committed}: what was compacted cannot be compared"
        return CheckerVerdict("log", Verdict.INVALID if sentences else Verdict.UNKNOWN, (*sentences, missing))
    sentences += _contradictions(_count_commands(complete_logs[0], committed), first, history, command)
    verdict = Verdict.INVALID if sentences else Verdict.VALID
    return CheckerVerdict("log", verdict, tuple(sentences[:MAX_MESSAGES]))


def differences(logs: Mapping[str, Mapping[Index, Entry]], committed: Index) -> Iterator[str]:
    """Yield a message for each committed index at which two logs differ. Missing entries are ignored."""
    seen: dict[Index, tuple[str, Entry]] = {}
    for name, log in logs.items():
        for index, entry in log.items():
            if index > committed:
                continue
            first_name, first_entry = seen.setdefault(index, (name, entry))
            if first_entry != entry:
                yield f"{name} holds {entry.id} at {index}, and {first_name} holds {first_entry.id} with other bytes"


def _count_commands(log: Mapping[Index, Entry], committed: Index) -> Counter[bytes]:
    """Count how often each user command was committed. Retries within a session count as one command."""
    counts: Counter[bytes] = Counter()
    seen_ids: set[tuple[int, int]] = set()
    for index in range(1, committed + 1):
        if log[index].kind is not EntryKind.COMMANDS:
            continue
        for command in decode_commands(log[index].payload):
            command_id = (command.client_id, command.sequence)
            if command.machine == USER_MACHINE and (not command.client_id or command_id not in seen_ids):
                seen_ids.add(command_id)
                counts[command.body] += 1
    return counts


def _contradictions(
    committed: Counter[bytes],
    setup_requests: Iterable[Request],
    history: History,
    command: Callable[[Request], bytes | None],
) -> Iterator[str]:
    """Yield a message for each command whose count in the log contradicts the outcomes that clients saw."""
    # A command must appear at least once per acknowledged call, and at most once per call that did not definitely
    # fail.
    min_counts: Counter[bytes] = Counter(
        body for setup_request in setup_requests if (body := command(setup_request)) is not None
    )
    max_counts = Counter(min_counts)
    texts: dict[bytes, str] = {}
    for operation in pair_events(list(history)):
        request = Request(operation.f, operation.argument, operation.key)
        if (body := command(request)) is None:
            continue
        texts[body] = f"{operation.f} of {operation.argument!r}"
        min_counts[body] += operation.outcome is EventType.OK
        max_counts[body] += operation.outcome is not EventType.FAIL
    for body in sorted(set(committed) | set(min_counts)):
        if not min_counts[body] <= committed[body] <= max_counts[body]:
            outcomes = (
                f"{min_counts[body]} that happened and {max_counts[body] - min_counts[body]} that may have"
            )
            text = texts.get(body, repr(body))
            yield f"{text}: {committed[body]} times in the log, and clients were told of {outcomes}"
