"""`Archive`: the public API for inspecting, searching, replaying and restoring a cluster's history."""

import heapq
import os
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, nullcontext
from datetime import datetime
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any, TypeAlias, TypeVar, overload

import msgspec

from raftlog.core.entry import CommandId
from raftlog.core.topology import machine_name_in
from raftlog.machine.code.fingerprint import fingerprint
from raftlog.machine.code.sources import code_of
from raftlog.machine.event import Position
from raftlog.machine.routing.naming import spec_of_class
from raftlog.machine.seal import SEAL
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.errors import ArchiveError, NotArchived
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.encryption import Keys
from raftlog.recovery.archive.files.format import SnapshotInfo
from raftlog.recovery.archive.files.store import Store, open_store
from raftlog.recovery.archive.moments import (
    LATEST,
    CommandRef,
    Moment,
    as_datetime,
    moment_of,
    moment_or_day,
    time_text,
)
from raftlog.recovery.archive.reading.bisection import Bisection
from raftlog.recovery.archive.reading.class_loader import ClassLoader
from raftlog.recovery.archive.reading.commands import CommandFilter, PastCommand, describe, list_commands
from raftlog.recovery.archive.reading.comparison import Differences, LocalRun, archived_run, compare
from raftlog.recovery.archive.reading.consistent_cut import ConsistentCut
from raftlog.recovery.archive.reading.history import History, MachineHistory, name_one_shard, with_ancestors
from raftlog.recovery.archive.reading.past import Past
from raftlog.recovery.archive.reading.restore import write_cut
from raftlog.recovery.archive.reading.sharded_past import ShardedPast
from raftlog.util.timestamps import Day

M = TypeVar("M", bound=StateMachine)
When: TypeAlias = datetime | str | Moment
"""A moment: a datetime, or text such as `yesterday 14:04`, `10min ago`, `before sql:1234.0` or `latest`."""
MachineRef: TypeAlias = type[StateMachine] | str
"""A state machine, given by its name or by the class to replay it with. An empty name means the only one.

A name such as `carts.3` selects one shard or attached group.
"""


class RestoredMachine(msgspec.Struct, frozen=True, kw_only=True):
    """One state machine in a backup that was written from an archive."""

    name: str
    spec: str
    """The state machine's class, as `module:Class`."""
    before: str
    """The id of the first command that the state lacks. Empty if the state machine is not archived and starts empty."""
    time: datetime | None
    """The log time of the last entry in the state."""
    differences: Differences | None = None
    """The effects of leaving out commands, or None if no command was left out."""


class Archive:
    """A read-only view of an archive that `raftlog archive` has written. No running cluster is needed.

    The view has the files that existed when it was created. Its methods block. They raise ArchiveError, or
    ValueError for text that is not a valid moment.

    Example:
        with Archive("/backups/shop").at("yesterday 14:04", Shop) as past:
            print(past.state.stock)
    """

    def __init__(
        self,
        place: str | os.PathLike[str] | Store,
        *,
        key: str | os.PathLike[str] | None = None,
        classes: Iterable[type[StateMachine]] = (),
        archived_code: bool = False,
        checked: bool = True,
        scratch: Path | None = None,
        on_note: Callable[[str], None] = lambda text: warnings.warn(text, stacklevel=2),
        on_progress: Callable[[str, int, int], None] = lambda what, done, total: None,
    ) -> None:
        """Open an archive and list its files.

        Args:
            place: a directory, a URL such as `s3://bucket/shop`, or a `Store`.
            key: the file with the secret key, if the archive is encrypted.
            classes: classes that stand in for archived classes of the same name. Others are imported as on the
                nodes. Of several versions of a class, each runs the commands that it ran in the cluster.
            archived_code: run the commands of those other classes with their sources in the archive.
            checked: fail if a replay produces different results than the cluster did.
            scratch: the directory for the state machines' temporary files. None uses the system's default.
            on_note: called with each warning, such as when a moment is only partly available.
            on_progress: called with a description of the current work, the amount done and the total.
        """
        files = ArchiveFiles.open(open_store(place), Keys() if key is None else Keys.of_file(Path(key)))
        self.history = History(files, on_note, on_progress)
        self._given_classes = tuple(classes)
        self._classes = ClassLoader(files, self._given_classes, archived=archived_code)
        self._checked = checked
        self._scratch = scratch

    @overload
    def at(self, moment: When, machine: type[M], *, name: str = "") -> Past[M]: ...
    @overload
    def at(self, moment: When, machine: str = "") -> Past[Any]: ...
    def at(self, moment: When, machine: MachineRef = "", *, name: str = "") -> Past[Any]:
        """Return a state machine as it was at a moment, as a context manager.

        Pass `name` if several state machines have the same class. For a sharded state machine, `call` routes each
        query by its key, and `state` needs the name of one shard, such as `carts.3`.

        Example:
            with archive.at("10min ago", KeyValue) as past:
                print(past.call(KeyValue.get, "color"))
        """
        moment = moment_of(moment)
        history, *others = shards = self._choose(moment, machine, name)
        if others:
            if all(_begins_after(shard, moment) for shard in shards):
                raise NotArchived(f"{history.machine_name} had no entry yet at {moment}")
            return ShardedPast(shards, moment, partial(self.open, machine=machine))
        position = history.locate(moment)
        if position.index == 1 and moment.time is not None:
            raise NotArchived(f"{history.name} had no entry yet at {moment}")
        return self.open(history, position, machine)

    def commands(
        self,
        start: When | None = None,
        until: When = LATEST,
        machine: MachineRef = "",
        *,
        name: str = "",
        method: str = "",
        session: int | None = None,
        text: str = "",
        answers: bool = True,
        internal: bool = False,
    ) -> Iterator[PastCommand]:
        """Yield the commands between two moments in time order, of one state machine or of all.

        The commands of a state machine include those of its attached groups.

        Args:
            start: the first moment. None starts as early as the entries lead to `until` without a gap.
            method: yield only commands of this method.
            session: yield only commands of this client session.
            text: yield only commands whose arguments contain this text.
            answers: replay the commands to get their results, which needs a snapshot and the class.
            internal: include the commands that keep sessions alive or move replicas.

        Example:
            for command in archive.commands("1h ago", method="sell"):
                print(command.id, command.arguments, command.answer)
        """
        command_filter = CommandFilter(method=method, session=session, text=text, internal=internal)
        end = self.last_moment(until)
        is_single_machine = bool(machine or name)
        chosen = self._choose(end, machine, name, start) if is_single_machine else self.history.at(end)
        chosen += [group for history in chosen for group in history.attached if group.catalog.snapshots]
        with ExitStack() as stack:
            lists: list[Iterator[PastCommand]] = []
            for history in (
                history
                for history in with_ancestors(chosen)
                if is_single_machine or history.catalog.snapshots
            ):
                first, last = self._range(history, start, end, clamp=True)
                if first < last:
                    past = (
                        stack.enter_context(self.open(history, first, machine, code_at=last))
                        if answers
                        else None
                    )
                    lists.append(list_commands(history, first, last, command_filter, past))
            for history in self._predecessors(chosen, machine):
                listed = self._commands_of_removed(history, start, end, command_filter, answers=answers)
                lists.append(stack.enter_context(closing(listed)))
            yield from heapq.merge(*lists, key=lambda command: command.time)

    def find(
        self,
        machine: MachineRef,
        holds: Callable[[Past[Any]], object],
        start: When | None = None,
        until: When = LATEST,
        *,
        name: str = "",
    ) -> PastCommand | None:
        """Find the command that made a condition true, by binary search. The condition must hold at `until`.

        If the condition changed several times, one of the later changes is found. Returns None if the condition
        holds at every moment that was probed. In a sharded state machine, the condition must read a single shard.

        Example:
            culprit = archive.find(Shop, lambda past: past.state.stock["tea"] < 0)
        """
        until = self.last_moment(until)
        history, *others = shards = self._choose(until, machine, name, start)
        if others:
            with ShardedPast(shards, until, partial(self.open, machine=machine)) as whole:
                holds(whole)
                if len(whole.opened) != 1:
                    raise ArchiveError(
                        name_one_shard(shards, "a search needs a query with one key, or a shard")
                    )
                history = shards[min(whole.opened)]
        # If the condition held from a shard's beginning, the search continues in the shard's parent.
        for searched in reversed(with_ancestors([history])):
            first, last = self._range(searched, start, until, clamp=True, to_seal=True)
            if start is None:
                first = Position(searched.catalog.spans()[0].first + 1)
            if searched is not history and first >= last:
                break
            open_at = partial(self.open, searched, machine=machine)
            with open_at(last) as past:
                if not holds(past):
                    raise ArchiveError(
                        f"the condition does not hold at {moment_of(until)}: name a moment at which it does"
                        if searched is history
                        else f"the condition became true when {searched.name} was split, or in a gap after that"
                    )
            if (
                first < last
                and (change := Bisection(searched, open_at, holds).find_change(first, last)) is not None
            ):
                return self._command_at(searched, change, machine)
        return None

    def _command_at(self, history: MachineHistory, change: Position, machine: MachineRef) -> PastCommand:
        """Replay one command, to report its result too."""
        with self.open(history, change, machine) as past:
            entry = history.entry(change.index)
            if not history.commands(entry):
                return describe(history.name, entry, 0, None, None, None)
            after = Position(change.index, change.ordinal + 1)
            return next(list_commands(history, change, after, CommandFilter(internal=True), past))

    def replay(
        self,
        machine: MachineRef = "",
        start: When | None = None,
        until: When = LATEST,
        *,
        name: str = "",
        without: Iterable[str] = (),
    ) -> Differences:
        """Replay a range of commands with the current class, or `without` some, and return what differs.

        The original results are recomputed from the sources in the archive, which run in a separate process.

        Example:
            for change in archive.replay(Shop, "1h ago").changed:
                print(change.command.id, change.was, change.now)
        """
        commands, end = (
            [self.history.resolve(CommandRef.parse(text)) for text in without],
            self.last_moment(until),
        )
        names = [command.machine for command in commands]
        if names and not name:
            name = names[0] if len(set(names)) == 1 else machine_name_in(names[0])
        shards = self._choose(end, machine, name, start)
        if len(shards) > 1 or not commands:
            shards = with_ancestors(shards)
        if len(shards) == 1:
            return self._replay(shards[0], machine, start, end, commands)
        for command in commands:
            if not any(command.machine == shard.name for shard in shards):
                raise ArchiveError(name_one_shard(shards, f"{command} is in none of them"))
        differences = Differences(machine=shards[0].machine_name)
        for shard in shards:
            if shard.name in names or not commands:
                own = [command for command in commands if command.machine == shard.name]
                differences.include(self._replay(shard, machine, start, end, own))
        return differences

    def _replay(
        self,
        history: MachineHistory,
        machine: MachineRef,
        start: When | None,
        end: Moment,
        commands: Sequence[CommandRef],
    ) -> Differences:
        first, last = self._range(history, start, end, clamp=history.place.is_split, to_seal=True)
        if commands and history.end is not None and last >= history.end:
            raise _undo_across_split(history, commands[0])
        taken_out = self._resolve_skipped(history, commands, last)
        if taken_out:
            earliest = Position(taken_out[0].entry.index)
            first = earliest if start is None else min(first, earliest)
        # Only the preview of an undo asks for the original code: any other replay tests the current class.
        is_undo = bool(commands) and isinstance(machine, str)
        with self.open(history, first, machine, code_at=last, checked=False, follows_code=is_undo) as past:
            return self._compare(past, first, last, taken_out, use_archived=True)

    def write_backup(
        self,
        file: str | os.PathLike[str],
        moment: When = LATEST,
        *,
        without: Iterable[str] = (),
        replace: bool = False,
        accept_torn: bool = False,
    ) -> list[RestoredMachine]:
        """Write all state machines as of a moment to a backup for `raftlog restore`.

        The commands whose ids are in `without` are skipped, as if they had never been sent, but later commands keep
        their versions, tokens and claims. If later results change, `on_note` gets a warning. If the groups of spread
        topics do not match, so that transactions may be torn, the call raises ArchiveError unless `accept_torn`.

        Example:
            archive.write_backup("shop.backup", "before sql:1234.0")
        """
        commands = [self.history.resolve(CommandRef.parse(text)) for text in without]
        with closing(
            ConsistentCut(self.history, moment_of(moment), self.open, accept_torn=accept_torn)
        ) as cut:
            cut.open()
            # Replay each state machine that has commands to skip, from the first such command up to the cut.
            differences = {}
            chosen = {self.history.choose(Moment(command=command)) for command in commands}
            for history in sorted(
                chosen, key=lambda history: history.group
            ):  # group 0 decides which others exist
                own = [command for command in commands if history.has_command(command)]
                seal = cut.listed.topology.seal_of(history.group)
                if seal and (inherited := [command for command in own if command.entry <= seal.index]):
                    raise _undo_across_split(history, inherited[0])
                if history.group not in {*cut.pasts, *cut.unopened}:
                    raise NotArchived(f"the cluster had no state machine {history.name} at that moment")
                last = cut.state_of(history.group).position
                taken_out = self._resolve_skipped(history, own, last)
                first = Position(taken_out[0].entry.index)
                differences[history.group] = cut.replay(
                    self.open(history, first, code_at=last),
                    partial(self._compare, first=first, last=last, without=taken_out, use_archived=False),
                )
            restored = {
                group: _restored(
                    cut.name_of(past.history),
                    past.history,
                    past.position,
                    past.log_time,
                    past.newest_class,
                    differences.get(group),
                )
                for group, past in cut.pasts.items()
            }
            classes = [
                *self._given_classes,
                *(past.newest_class for past in cut.pasts.values()),
            ]
            for group, (history, position) in cut.unopened.items():
                machine_class = self.open(history, position).machine_class
                restored[group] = _restored(
                    cut.name_of(history) if group == history.group else cut.listed.name_of(group),
                    history,
                    position,
                    history.time_at(position),
                    machine_class,
                )
                classes.append(machine_class)
            cut.check_undo(differences)
            cut.announce_undo(differences)
            write_cut(cut, Path(file), classes if cut.replaced else self._given_classes, replace=replace)
            restored |= {
                listed.id: RestoredMachine(name=listed.name, spec=listed.spec, before="", time=None)
                for listed in cut.empty
            }
        for changes in differences.values():
            if changes.count:
                self.history.warn_once(
                    f"the undo changes the results or events of {changes.count:,} of the later commands of "
                    f"{changes.machine}, and makes {changes.failing:,} fail that had succeeded: check the listed "
                    "differences, and repeat the writes that you need"
                )
        return [restored[group] for group in sorted(restored)]

    # -- for the command line

    def last_moment(self, until: When | Day) -> Moment:
        """Return the end of a range. A date means the end of that day, or `latest` if the archive ends on that day."""
        if not isinstance(parsed := moment_or_day(until), Day):
            return parsed
        ends = (span.end for history in self.history.machines.values() for span in history.catalog.spans())
        return LATEST if parsed.start <= max(ends, default=0) <= parsed.end else Moment(parsed.end)

    def open(
        self,
        history: MachineHistory,
        position: Position,
        machine: MachineRef = "",
        *,
        code_at: Position | None = None,
        checked: bool = True,
        follows_code: bool = True,
    ) -> Past[Any]:
        """Return a state machine as it was at a log position.

        If the replay will continue up to the position `code_at`, the class that ran at that position is used. Without
        `follows_code`, that class runs all commands.
        """

        def find_class(info: SnapshotInfo) -> type[StateMachine]:
            if not isinstance(machine, str) and machine.name == info.machine:
                return machine
            later_code = partial(history.last_switch, code_at or position)
            return self._classes.find(info if code_at is None else history.info_at(code_at), later_code)

        return Past(
            history,
            position,
            find_class,
            checked=checked and self._checked,
            scratch=self._scratch,
            classes=self._given_classes if follows_code else (),
            old_codes=self._classes.old_codes if follows_code else lambda info: None,
            scope=self._classes.replaying,
        )

    def _choose(
        self, moment: Moment, machine: MachineRef, name: str, start: When | None = None
    ) -> list[MachineHistory]:
        """Return the shards that the arguments select. `start` is the other end of a range that ends at `moment`."""
        name, kind = (name or machine, "") if isinstance(machine, str) else (name, machine.name)
        shards = self.history.choose_shards(moment, name, kind)
        for command in (moment.command, moment_of(start or LATEST).command) if len(shards) > 1 else ():
            if command is not None and self.history.resolve(command).machine in ("", shards[0].machine_name):
                raise ArchiveError(name_one_shard(shards, f"each may have a command {command}"))
        return shards

    def _predecessors(
        self, chosen: Sequence[MachineHistory], machine: MachineRef
    ) -> Iterator[MachineHistory]:
        """Yield the removed state machines whose names were reused by the chosen state machines."""
        is_one_shard = len(chosen) == 1 and (chosen[0].place.shards > 1 or chosen[0].place.is_attached)
        name_of = attrgetter("name" if is_one_shard else "machine_name")
        later = {name_of(history): history.place.root for history in chosen}
        for history in self.history.machines.values():
            if history.group < later.get(name_of(history), 0) and (
                isinstance(machine, str) or machine.name in history.served.classes
            ):
                yield history

    def _commands_of_removed(
        self,
        history: MachineHistory,
        start: When | None,
        end: Moment,
        command_filter: CommandFilter,
        *,
        answers: bool,
    ) -> Generator[PastCommand]:
        """Yield the commands of a removed state machine whose name was reused, or warn that they cannot be listed."""
        description = f"an earlier state machine named {history.name} (group {history.group})"
        try:
            # A command id means the last state machine of that name, so only its time applies here.
            since = None if start is None else self.history.as_time(moment_of(start))
            first, last = self._range(history, since, self.history.as_time(end), clamp=True)
            if first >= last:
                return
            with self.open(history, first, code_at=last) if answers else nullcontext() as past:
                for command in list_commands(history, first, last, command_filter, past):
                    self.history.warn_once(
                        f"the list includes {description}. Other commands take an id to mean the last {history.name}: "
                        "use times for the earlier one"
                    )
                    yield command
        except ArchiveError as error:
            self.history.warn_once(f"the list may lack commands of {description}: {error}")

    def _range(
        self, history: MachineHistory, start: When | None, until: When, *, clamp: bool, to_seal: bool = False
    ) -> tuple[Position, Position]:
        """Return the log positions of two moments.

        With `clamp`, a time outside the archived range is moved to the nearest end of that range. With `to_seal`, the
        range of a split's parent ends where its children begin.
        """
        spans = history.catalog.spans()

        def locate(given: When) -> Position:
            moment = moment_of(given)
            is_own = moment.command is not None and history.has_command(moment.command)
            time = None if is_own or not (clamp and spans) else self.history.as_time(moment).time
            if time is not None and not spans[0].start <= time <= spans[-1].end:
                if time > spans[-1].end:
                    history.warn_if_behind(spans[-1].end)
                return Position(spans[0].first + 1 if time < spans[0].start else spans[-1].last + 1)
            return history.locate(moment)

        last = locate(until)
        first = history.earliest_before(last) if start is None else locate(start)
        if first > last:
            raise ArchiveError(f"{moment_of(start or '')} is later than {moment_of(until)}")
        if to_seal and history.end is not None:
            end = max(history.end, Position(spans[0].first + 1)) if spans else history.end
            return min(first, end), min(last, end)
        return first, last

    @staticmethod
    def _resolve_skipped(
        history: MachineHistory, commands: Sequence[CommandRef], last: Position
    ) -> list[CommandId]:
        """Resolve the commands to leave out into sorted command ids, and check that each precedes `last`."""
        command_ids = []
        for command in sorted(commands, key=lambda command: command[1:]):
            if command.machine not in ("", history.name):
                raise ArchiveError(
                    f"{command} is not a command of {history.name}: replay one state machine at a time"
                )
            entry = history.command_entry(command)
            if not history.commands(entry) or Position(command.entry, command.ordinal) >= last:
                raise ArchiveError(
                    f"{command} is not a command from before that moment; its entry is from {time_text(entry.log_time)}"
                )
            if history.commands(entry)[command.ordinal].machine == SEAL:
                raise ArchiveError(
                    f"{command} is a step of a split, and cannot be undone: restore an earlier moment"
                )
            command_ids.append(CommandId(entry.id, command.ordinal))
        return command_ids

    def _compare(
        self,
        past: Past[Any],
        first: Position,
        last: Position,
        without: Sequence[CommandId],
        *,
        use_archived: bool,
    ) -> Differences:
        """Replay `past` up to `last` without some commands, and compare it with a replay of all commands."""
        history, info = past.history, past.history.info_at(last)
        with ExitStack() as stack:
            if use_archived and info.sources and not _has_run_all(past.newest_class, history, first, last):
                run = archived_run(
                    history.files, history.group, first, last, checked=self._checked, scratch=self._scratch
                )
                return compare(stack.enter_context(run), past, last, without)
            # A ready-made state machine has no archived sources, but is installed with raftlog.
            is_ready_made = use_archived and info.spec.startswith("statemachines.")
            machine_class = ClassLoader(history.files).find(info) if is_ready_made else past.newest_class
            return compare(
                LocalRun(stack.enter_context(self.open(history, first, machine_class)), last),
                past,
                last,
                without,
            )


def _has_run_all(
    machine: type[StateMachine], history: MachineHistory, first: Position, last: Position
) -> bool:
    """Return whether a class is the code that the cluster ran between two positions."""
    info = history.info_at(last)
    if not info.code:
        return fingerprint(machine) == info.origin.code
    own, switched = code_of(machine), history.last_switch(last)
    is_one_code = history.info_at(first).switched_at == info.switched_at and (
        switched is None or own.may_run(switched)
    )
    return is_one_code and own.id == info.code


def _restored(
    name: str,
    history: MachineHistory,
    position: Position,
    log_time: int,
    machine_class: type[StateMachine],
    differences: Differences | None = None,
) -> RestoredMachine:
    return RestoredMachine(
        name=name,
        spec=spec_of_class(machine_class),
        before=str(CommandRef(history.name, position.index, position.ordinal)),
        time=as_datetime(log_time) if log_time else None,
        differences=differences,
    )


def _undo_across_split(parent: MachineHistory, command: CommandRef) -> ArchiveError:
    return ArchiveError(
        f"{command} cannot be undone at that moment, because a split has since copied the state of {parent.name} to "
        "new shards: choose a moment before the split, which `raftlog history list --method seal` shows"
    )


def _begins_after(history: MachineHistory, moment: Moment) -> bool:
    first = history.catalog.file_with(1)
    return first is not None and moment.time is not None and moment.time < first.first_time
