"""Replays archived commands with another class or without some commands, and reports what differs.

`compare` advances the changed replay in step with a `Reference`, which reproduces the original results. Two
versions of a class have the same module names, so a reference that uses archived sources runs in a worker process
(`archived_run`, `main`). Otherwise it runs in this process (`LocalRun`).
"""

import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Protocol

import msgspec

from raftlog.checks.flatten import typed_dicts_of
from raftlog.core.entry import CommandId
from raftlog.core.ids import GroupId
from raftlog.deploy import Answer, Differ, Schema, answer_of, schema_of
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.event import Emitted, Position
from raftlog.machine.optional.undo import CommandIds, OriginalRun, UndoneRun
from raftlog.machine.result import Kind, Result
from raftlog.machine.typed_machine import method_name_in
from raftlog.recovery.archive.errors import ArchiveError, ReplayFailed
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.encryption import Keys
from raftlog.recovery.archive.files.store import open_store
from raftlog.recovery.archive.reading.class_loader import ClassLoader
from raftlog.recovery.archive.reading.commands import PastCommand, describe
from raftlog.recovery.archive.reading.history import History
from raftlog.recovery.archive.reading.past import Past, ReplayedEntry
from raftlog.util.process import hash_seed
from raftlog.util.process.process_exit import exit_despite_threads
from raftlog.util.worker import ParentProcess, Worker, WorkerEnded
from raftlog.util.worker.calls import Call, Response, serve

MAX_LISTED = 1000
_BOOKKEEPING = ("client sessions", "time")
"""The parts of a state that are not reported, because they differ whenever any result does."""
_ENTRIES_PER_MESSAGE = 64
"""The number of entries whose outcomes are sent in one message."""


class Changed(msgspec.Struct, frozen=True, kw_only=True):
    """A command whose result or events differ between the original run and the replay."""

    command: PastCommand
    """The command, with its result in the replay."""
    place: str
    """The path of the first difference in the result, such as `[0].changes`. Empty if the whole result differs."""
    was: str
    now: str
    approved: bool = False
    """Whether the method has a new `revision`, which declares the change as intended."""


class Differences(msgspec.Struct, kw_only=True):
    """The differences between the original run of some commands and a replay."""

    machine: str
    commands: int = 0
    """The number of commands that were compared."""
    count: int = 0
    """The number of commands whose result or events differ."""
    unapproved: int = 0
    failing: int = 0
    """The number of commands that had succeeded, and that fail in the replay."""
    changed: list[Changed] = []
    """The first `MAX_LISTED` commands that differ."""
    parts: list[str] = []
    """The attributes or tables that differ at the end."""

    def add(self, changed: Changed) -> None:
        """Count a command that differs, and list it unless the list is full."""
        self.count += 1
        self.unapproved += not changed.approved
        if len(self.changed) < MAX_LISTED:
            self.changed.append(changed)

    def include(self, shard: Differences) -> None:
        """Add one shard's differences to the totals of the state machine."""
        self.commands += shard.commands
        self.count += shard.count
        self.unapproved += shard.unapproved
        self.failing += shard.failing
        self.changed = sorted(self.changed + shard.changed, key=lambda change: change.command.time)[
            :MAX_LISTED
        ]
        self.parts = sorted({*self.parts, *shard.parts})


class EntryOutcome(msgspec.Struct, frozen=True, array_like=True):
    """The results and emitted events of the commands in one entry."""

    results: list[Result]
    events: list[Emitted]
    ids: list[CommandIds] = []
    """The ids that the commands gave out, after `Reference.record_ids`."""


class CommandOutcome(msgspec.Struct, frozen=True):
    """An encoded command with its encoded result and events, to be decoded by the class that produced them."""

    body: bytes
    result: Result
    events: list[Emitted]


class Reference(Protocol):
    """A replay of the original history, which another replay is compared with. Its methods raise ArchiveError."""

    def declared(self) -> Schema:
        """Return the schema of the reference's state machine class."""
        ...

    def record_ids(self) -> None:
        """Include the commands' ids in all further outcomes."""
        ...

    def outcomes(self) -> list[EntryOutcome]:
        """Replay the next few entries and return their outcomes. Return an empty list at the end."""
        ...

    def explain(self, question: CommandOutcome) -> Answer:
        """Decode a command's result and events into named values."""
        ...

    def parts(self) -> dict[str, int]:
        """Return a digest of each attribute or table of the final state. Call this after the last outcome."""
        ...


def compare(
    reference: Reference, past: Past[Any], end: Position, without: Sequence[CommandId] = ()
) -> Differences:
    """Replay `past` and `reference` from the same position up to `end`, and return their differences.

    `past` skips the commands in `without`, and its other commands keep their original ids. Raises ArchiveError.
    """
    start, replay, differences = past.position, LocalRun(past, end), Differences(machine=past.history.name)
    schemas = reference.declared(), replay.declared()
    differ, outcomes = Differ(*schemas), chain.from_iterable(iter(reference.outcomes, []))
    undo, steps = UndoneRun(), past.steps(end)
    if without:
        reference.record_ids()
        past.take_out(without)
        past.begin_undo(undo)
    for was in outcomes:
        undo.add_ids(was.ids)
        step = next(steps)
        first = start.ordinal if step.entry.index == start.index else 0
        differences.commands += len(step.results) - first
        now = EntryOutcome(list(step.results), list(step.emitted))
        # Compare bytes first, which is cheap. Decode only what differs: two encodings may still mean the same.
        for ordinal, old, new in _differing_outcomes(step, first, was, now):
            method = method_name_in(old.body)
            if difference := differ.first_difference(method, reference.explain(old), replay.explain(new)):
                calls = filter(None, (schema.calls.get(method) for schema in schemas))
                changed = Changed(
                    command=describe(
                        differences.machine,
                        step.entry,
                        ordinal,
                        step.commands[ordinal],
                        new.result,
                        past.decoder,
                    ),
                    place=difference.path,
                    was=difference.old,
                    now=difference.new or "nothing",
                    approved=len({call.revision for call in calls}) > 1,
                )
                differences.add(changed)
                differences.failing += old.result.kind is Kind.OK and new.result.kind is not Kind.OK
    before, after = reference.parts(), replay.parts()
    differences.parts = [
        part for part in sorted({*before, *after} - {*_BOOKKEEPING}) if before.get(part) != after.get(part)
    ]
    return differences


class LocalRun:
    """A `Reference` that replays in this process."""

    def __init__(self, past: Past[Any], end: Position) -> None:
        self._past = past
        self._steps = past.steps(end)
        self._declared = schema_of(past.newest_class)
        self._typed_dicts = typed_dicts_of(past.newest_class)
        self._original = OriginalRun()

    def record_ids(self) -> None:
        self._past.begin_undo(self._original)

    def declared(self) -> Schema:
        return self._declared

    def outcomes(self) -> list[EntryOutcome]:
        return [
            EntryOutcome(list(step.results), list(step.emitted), self._original.pop_ids())
            for step in islice(self._steps, _ENTRIES_PER_MESSAGE)
        ]

    def explain(self, question: CommandOutcome) -> Answer:
        return answer_of(
            self._past.decoder, question.body, question.result, question.events, self._typed_dicts
        )

    def parts(self) -> dict[str, int]:
        for _ in self._steps:  # exhaust the generator, which verifies digests after its last step
            pass
        self._past.cut_short()
        return dict(state_digest(self._past.applier, in_parts=True)().parts)


class _Job(msgspec.Struct, frozen=True):
    place: str
    secrets: tuple[str, ...]
    group: GroupId
    start: Position
    end: Position
    checked: bool
    scratch: str


class _RemoteRun:
    """A `Reference` that forwards each call to a worker process."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker

    def declared(self) -> Schema:
        return self._call(Call(LocalRun.declared))

    def record_ids(self) -> None:
        self._call(Call(LocalRun.record_ids))

    def outcomes(self) -> list[EntryOutcome]:
        return self._call(Call(LocalRun.outcomes))

    def explain(self, question: CommandOutcome) -> Answer:
        return self._call(Call(LocalRun.explain, question))

    def parts(self) -> dict[str, int]:
        return self._call(Call(LocalRun.parts))

    def _call[T](self, call: Call[T]) -> T:
        try:
            return call.ask(self._worker, ArchiveError)
        except WorkerEnded as error:
            raise ReplayFailed(f"the process that runs the archived class {error}") from error
        except ArchiveError as error:
            raise ReplayFailed(f"with the archived class: {error}") from None


@contextmanager
def archived_run(
    files: ArchiveFiles,
    group: GroupId,
    start: Position,
    end: Position,
    *,
    checked: bool,
    scratch: Path | None,
) -> Iterator[Reference]:
    """Start a worker process that replays from `start` to `end` with the archived sources of each code."""
    command = sys.executable, "-c", f"from {__name__} import main; main()"
    with (
        tempfile.TemporaryDirectory(prefix="raftlog-", dir=scratch) as folder,
        Worker(command, hash_seed=hash_seed.current() or 1) as worker,
    ):
        worker.send(_Job(files.store.place, files.keys.secrets, group, start, end, checked, folder))
        yield _RemoteRun(worker)


def main() -> None:
    """Run the worker process of `archived_run`: serve the parent's requests until the pipe is closed."""
    parent = ParentProcess()
    if (job := parent.receive(_Job)) is None:
        return
    try:
        files = ArchiveFiles.open(open_store(job.place), Keys(secrets=job.secrets))
        history = History(files).machines[job.group]
        classes = ClassLoader(files, archived=True)
        machine_class = classes.find(history.info_at(job.end), partial(history.last_switch, job.end))
        with Past[Any](
            history,
            job.start,
            lambda info: machine_class,
            checked=job.checked,
            scratch=Path(job.scratch),
            old_codes=classes.old_codes,
        ) as past:
            serve(parent, LocalRun(past, job.end), ArchiveError, unexpected=())
    except ArchiveError as error:
        parent.send(Response.of(error=str(error)))
    exit_despite_threads(0)


def _differing_outcomes(
    step: ReplayedEntry, first: int, was: EntryOutcome, now: EntryOutcome
) -> Iterator[tuple[int, CommandOutcome, CommandOutcome]]:
    """Yield the commands of an entry whose encoded outcomes differ, except for commands that the replay skipped."""
    if was.results == now.results and was.events == now.events:
        return
    old_events, new_events = _by_ordinal(was.events), _by_ordinal(now.events)
    for ordinal in range(first, len(now.results)):
        body = step.commands[ordinal].body
        old = CommandOutcome(body, was.results[ordinal], old_events.get(ordinal, []))
        new = CommandOutcome(body, now.results[ordinal], new_events.get(ordinal, []))
        if old != new and new.result.kind is not Kind.SKIPPED:
            yield ordinal, old, new


def _by_ordinal(events: list[Emitted]) -> dict[int, list[Emitted]]:
    by_ordinal: dict[int, list[Emitted]] = {}
    for event in events:
        by_ordinal.setdefault(event.ordinal, []).append(event)
    return by_ordinal
