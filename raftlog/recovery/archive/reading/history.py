"""`History` and `MachineHistory`: find an archive's state machines, map moments to log positions, and read entries."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache, cached_property, partial
from itertools import groupby
from operator import attrgetter

from msgspec.structs import replace

from raftlog.core.deployment import Code, Switch, record_in
from raftlog.core.entry import Command, Entry, EntryKind, decode_commands
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.core.topology import Group, GroupName, GroupRole, Topology, machine_name_in
from raftlog.machine.event import Position
from raftlog.machine.routing.directory import MachineDirectory, NoSuchMachine, ServedMachine
from raftlog.machine.routing.naming import default_name
from raftlog.recovery.archive.errors import ArchiveDamaged, ArchiveError, FileMissing, NotArchived
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.format import (
    FOREVER,
    MARKS,
    PLACED_FORMAT,
    Batch,
    Gap,
    GroupMark,
    Mark,
    SnapshotFile,
    SnapshotInfo,
    folder,
)
from raftlog.recovery.archive.moments import LATEST, CommandRef, Moment, time_text

_SHOWN_SPANS = 3
MAX_SKEW: Micros = 10_000_000
"""How far a group's archived log may trail the other groups without a warning."""


class History:
    """The state machines in an archive, from one listing of its files. The methods raise ArchiveError."""

    def __init__(
        self,
        files: ArchiveFiles,
        on_note: Callable[[str], None] = lambda text: None,
        on_progress: Callable[[str, int, int], None] = lambda what, done, total: None,
    ) -> None:
        """List the archive's files.

        `on_note` receives warnings. `on_progress` receives a description of the work, the amount done and the total.
        """
        self.files = files
        self._on_note = on_note
        self.on_progress = on_progress
        self._noted: set[str] = set()
        self._times: dict[Moment, Moment] = {}
        self._commands: dict[CommandRef, CommandRef] = {}
        number = None
        try:
            number, self.mark = files.newest_mark()
        except ArchiveDamaged as error:
            on_note(f"{error}; the end of the archive is taken from its entries alone")
            self.mark = Mark()
        self.forgotten = files.forgotten()
        serving = [group.id for group in Topology.of_archive(self.mark.splits).groups if group.serves]
        names: dict[GroupId, list[str]] = {group: [] for group in (*self.mark.groups, *serving)}
        for name in files.names("groups/"):
            if len(parts := name.split("/")) == 4 and parts[1].isdecimal():
                names.setdefault(GroupId(int(parts[1])), []).append(name)
        self.missing_mark = ""
        """A warning if the archive has files of state machines but no mark."""
        if number == 0 and names:
            self.missing_mark = (
                f"{files.store.place}/{MARKS} is missing or empty, so the newest entries may be missing too: "
                "copy the whole archive, or run an archiver on it"
            )
        self.machines = {
            group: MachineHistory(
                self,
                GroupCatalog(
                    group, self.mark.groups.get(group, GroupMark()), names[group], self.mark.damaged
                ),
            )
            for group in sorted(names)
        }
        self.topology = Topology.of_archive(
            self.mark.splits,
            {group: machine.recorded_name for group, machine in self.machines.items()},
            lambda group: self.machines[group].recorded_shards,
        )
        # A listing that races with a merge may miss both the old files and the new file, so list again.
        for machine in self.machines.values():
            if not all(machine.hole_reason(*hole) for hole in machine.catalog.holes()):
                machine.catalog = GroupCatalog.load(
                    files, machine.group, machine.catalog.mark, self.mark.damaged
                )
        # A shard that no file names gets an empty history, so that the other shards are not taken for all.
        for place in self.topology.groups:
            if place.serves and place.id not in self.machines:
                self.machines[place.id] = MachineHistory(self, GroupCatalog(place.id, GroupMark(), []))
        self.machines = dict(sorted(self.machines.items()))

    def warn_once(self, text: str) -> None:
        """Report a warning, unless the same warning was reported before."""
        if text not in self._noted:
            self._noted.add(text)
            self._on_note(text)

    def at(self, moment: Moment) -> list[MachineHistory]:
        """Return one state machine per name, with its attached groups, and all its present and former shards.

        For a name that was reused, return the state machine that had the name at the moment, or else the last one.
        """
        return [shard for shards in self._shards_by_name(moment).values() for shard in shards]

    def _shards_by_name(self, moment: Moment) -> dict[str, list[MachineHistory]]:
        by_name: dict[str, list[MachineHistory]] = {}
        root = attrgetter("place.root")
        for _, members in groupby(sorted(self.machines.values(), key=root), key=root):
            shards = list(members)
            earlier = by_name.get(shards[0].machine_name, ())
            if moment.time is None or all(
                moment.time > shard.catalog.mark.complete_until for shard in earlier
            ):
                by_name[shards[0].machine_name] = shards
        return by_name

    def choose(self, moment: Moment, name: str = "", kind: str = "") -> MachineHistory:
        """Select one log like `choose_shards`, and reject a name that stands for several shards."""
        if len(shards := self.choose_shards(moment, name, kind)) > 1:
            raise NotArchived(name_one_shard(shards, "each has its own log"))
        return shards[0]

    def choose_name(self, moment: Moment, name: str = "", kind: str = "") -> str:
        """Return the name of the state machine that `choose_shards` selects, or of the shard if `name` is a shard."""
        first = self.choose_shards(moment, name, kind)[0]
        if GroupName.parse(name).is_whole:
            return first.machine_name
        return name.strip().lower() if first.place.is_split else first.name

    def choose_shards(self, moment: Moment, name: str = "", kind: str = "") -> list[MachineHistory]:
        """Select a state machine by name, by class name (`kind`), or by the moment's command, and return its shards.

        Without any of these, the archive must have exactly one state machine. The list has one element for a name
        such as `carts.3`, and for a state machine that is not sharded. After a split, the result has the groups that
        had the keys at the moment, unless the name has a layout, as in `carts~4.3`.

        An attached group has another class than its home, so only its own name selects it.
        """
        if not (name or kind) and moment.command is not None:
            name = self.resolve(moment.command).machine
        by_name, parts = self._shards_by_name(moment), GroupName.parse(name.strip().lower())
        attached = [shard for shard in by_name.get(parts.machine_name, ()) if shard.place.is_attached]
        if attached and not parts.is_whole:
            return [_choose_attached(attached, name, kind)]
        by_name = {
            key: [shard for shard in shards if not shard.place.is_attached] for key, shards in by_name.items()
        }
        # Only a shard with a snapshot knows the class.
        machines = [
            max(shards, key=lambda shard: (bool(shard.catalog.snapshots), shard.end is None))
            for shards in by_name.values()
        ]
        shards = by_name[self._choose_among(machines, moment, machine_name_in(name), kind).machine_name]
        if parts.is_whole:
            return self._serving(shards, moment)
        if named := [shard for shard in shards if shard.has_name(name.strip().lower())]:
            return named if parts.layout_suffix else self._serving(named, moment) or named
        shards = [shard for shard in shards if shard.end is None]
        known = " to ".join(dict.fromkeys((shards[0].name, shards[-1].name)))
        raise NotArchived(f"the archive has no shard {name!r}; it has {known}")

    def _serving(self, shards: list[MachineHistory], moment: Moment) -> list[MachineHistory]:
        """Return the groups that had the keys of these shards at a moment."""
        is_replaced = cache(partial(self._is_replaced, moment=moment))
        serving = {
            next((parent for parent in reversed(shard.ancestors) if not is_replaced(parent)), shard)
            for shard in shards
            if shard.end is None and shard.place.role is not GroupRole.FUTURE_CHILD
        }
        return sorted(serving, key=attrgetter("shard"))

    def _is_replaced(self, parent: MachineHistory, moment: Moment) -> bool:
        """Return whether a parent had been sealed for its children by a moment."""
        seal = parent.sealed_at
        heirs = [machine for machine in self.machines.values() if parent in machine.ancestors]
        if (command := moment.command) is not None and (
            command.machine == parent.machine_name
            or any(machine.has_command(command) for machine in (parent, *heirs))
        ):
            return command.entry > seal
        if (time := self.as_time(moment).time) is None:
            return True
        # Retention may have removed the files of either side.
        if any(snapshot.time <= time for heir in heirs for snapshot in heir.catalog.snapshots[:1]):
            return True
        if (bounds := parent.catalog.bounds(time)) is None:
            return parent.has_ended_by(Moment(time))
        return bounds[1] >= seal and parent.locate(Moment(time)).index > seal

    def resolve(self, command: CommandRef) -> CommandRef:
        """Return a command id with the newest name of its group. Ids that were noted before a split stay valid."""
        name = command.machine
        if not (name and self.topology.splits):
            return command
        if command not in self._commands:
            self._commands[command] = command
            for machine in self._shards_by_name(LATEST).get(machine_name_in(name), ()):
                # A child continues the indexes of its parent.
                if machine.has_name(name):
                    owners = (each for each in machine.ancestors[::-1] if command.entry <= each.sealed_at)
                    self._commands[command] = command._replace(machine=next(owners, machine).name)
                elif (
                    name == machine.machine_name
                    and not machine.place.is_numbered
                    and command.entry <= machine.sealed_at
                ):
                    self._commands[command] = command._replace(machine=machine.name)
        return self._commands[command]

    def _choose_among(
        self, machines: list[MachineHistory], moment: Moment, name: str, kind: str
    ) -> MachineHistory:
        # Prefer the state machines of the requested class that still existed at the moment.
        if not name:
            if not (machines := [machine for machine in machines if machine.catalog.snapshots]):
                raise NotArchived(f"{self.files.store.place} has no snapshot yet")
            machines = [
                machine for machine in machines if not kind or kind in machine.served.classes
            ] or machines
            machines = [machine for machine in machines if not machine.has_ended_by(moment)] or machines
        if not (name or kind):
            if len(machines) > 1:
                names = ", ".join(machine.machine_name for machine in machines)
                raise NotArchived(f"name a state machine: the archive has {names}")
            return machines[0]
        directory = MachineDirectory(tuple(machine.served for machine in machines), changes=1)
        try:
            served = directory.named(name) if name else directory.of_class(kind)
        except NoSuchMachine as error:
            raise NotArchived(
                str(error).replace("the cluster", "the archive").partition(". `raftlog")[0]
            ) from None
        if kind and self.machines[served.group].catalog.snapshots and kind not in served.classes:
            raise NotArchived(f"the state machine {served.name} ran {served.classes[0]}, not {kind}")
        return self.machines[served.group]

    def as_time(self, moment: Moment) -> Moment:
        """Convert a moment that refers to a command into a time, which also applies to other state machines."""
        if moment.command is None:
            return moment
        if moment not in self._times:  # every shard asks
            time = self.choose(moment).entry(moment.command.entry).log_time
            self._times[moment] = Moment(time - (not moment.after))
        return self._times[moment]


def _choose_attached(attached: Sequence[MachineHistory], name: str, kind: str) -> MachineHistory:
    if (group := next((each for each in attached if each.has_name(name.strip().lower())), None)) is None:
        known = " to ".join(dict.fromkeys((attached[0].name, attached[-1].name)))
        raise NotArchived(f"the archive has no group {name!r}; it has {known}")
    if kind and group.catalog.snapshots and kind not in group.served.classes:
        raise NotArchived(f"{group.name} ran {group.served.classes[0]}, not {kind}")
    return group


def name_one_shard(shards: Sequence[MachineHistory], reason: str) -> str:
    """Return the error message for a request that needs a single shard."""
    return (
        f"{shards[0].machine_name} has {len(shards):,} shards, and {reason}: "
        f"name one of {shards[0].name} to {shards[-1].name}"
    )


def with_ancestors(shards: Sequence[MachineHistory]) -> list[MachineHistory]:
    """Return shards after the groups that had their keys before splits, as far as the archive has those."""
    ancestors = {parent for shard in shards for parent in shard.ancestors if parent.catalog.snapshots}
    return sorted({*ancestors, *shards}, key=attrgetter("group"))


class MachineHistory:
    """The archived snapshots and entries of one state machine or shard.

    A `Position` means the state just before its command.
    """

    def __init__(self, archive: History, catalog: GroupCatalog) -> None:
        self.archive = archive
        self.files = archive.files
        self.catalog = catalog
        self.group = catalog.group

    @property
    def recorded_name(self) -> str:
        """The name in the archive's files, which a split may have changed since, or `group-N` if there is none."""
        return self.catalog.mark.name or (self._newest.name if self._newest else f"group-{self.group}")

    @property
    def recorded_shards(self) -> int:
        """The number of shards according to the group's newest snapshot; 0 without a snapshot."""
        return 0 if self._newest is None else self._newest.shards

    @cached_property
    def place(self) -> Group:
        """The group's role in its state machine."""
        return self.archive.topology[self.group]

    @property
    def name(self) -> str:
        return self.place.name

    @property
    def machine_name(self) -> str:
        return self.place.machine_name

    @property
    def attached(self) -> list[MachineHistory]:
        """The groups that were ever attached to this state machine."""
        return [self.archive.machines[id] for id in self.archive.topology.attached_to(self.group).values()]

    @property
    def sealed_at(self) -> Index:
        """The last index at which a parent had its keys; 0 for any other group."""
        return 0 if self.place.seal is None else self.place.seal.index

    @property
    def end(self) -> Position | None:
        """The position after the seal, if a split has passed the group's keys to children."""
        return None if self.place.seal is None else Position(self.sealed_at + 1)

    @cached_property
    def ancestors(self) -> list[MachineHistory]:
        """The archived groups that had this group's keys before splits, nearest first."""
        machines = self.archive.machines
        return [machines[group] for group in self.archive.topology.ancestors(self.group) if group in machines]

    def has_name(self, name: str) -> bool:
        return name == self.name or (self.place.is_split and name == self.place.stable_name)

    def has_command(self, command: CommandRef) -> bool:
        """Return whether a command id names this group, or no group. An id without a name means the home."""
        if self.place.is_attached and not command.machine:
            return False
        return self.archive.resolve(command).machine in ("", self.name)

    @property
    def shard(self) -> int:
        return self.place.shard

    @property
    def served(self) -> ServedMachine:
        """The whole state machine as an entry of a `MachineDirectory`."""
        classes = ("?",) if self._newest is None else self._newest.classes
        is_default = self.machine_name == default_name(classes[0])
        return ServedMachine(
            group=self.group, name=self.machine_name, classes=classes, has_default_name=is_default
        )

    @cached_property
    def _newest(self) -> SnapshotInfo | None:
        for snapshot in reversed(self.catalog.snapshots):
            with suppress(ArchiveDamaged):
                return self.info(snapshot)
        return None

    def has_ended_by(self, moment: Moment) -> bool:
        """Return whether the state machine had been removed from the cluster by a moment."""
        return self.catalog.mark.ended and (
            moment.time is None or moment.time > self.catalog.mark.complete_until
        )

    def is_left_out_at(self, moment: Moment) -> bool:
        """Return whether the state machine is deliberately excluded from the archive at a moment.

        An operator excludes it with `--leave-out`, or by forgetting it with no end time.
        """
        time = self.archive.as_time(moment).time or FOREVER
        if any(
            forgotten.leaves_out(self.name) and forgotten.start <= time
            for forgotten in self.archive.forgotten
        ):
            return True
        return self.catalog.mark.left_out and (
            time > self.catalog.mark.complete_until or not self.catalog.snapshots
        )

    def info(self, snapshot: SnapshotFile) -> SnapshotInfo:
        """Read the description of a snapshot."""
        return self.files.read_json(self.files.snapshot_name(self.group, snapshot), SnapshotInfo)

    def info_at(self, position: Position) -> SnapshotInfo:
        """Read the description of the nearest snapshot from which a position can be reached."""
        return self.info(self.base_snapshots(position)[0])

    def last_switch(self, position: Position) -> Code | None:
        """Return the code of the last switch between a position and its nearest snapshot, if there is one."""
        return next(reversed([*self.switches(self.base_snapshots(position)[0].last, position)]), None)

    def switches(self, after: Index, position: Position) -> Iterator[Code]:
        """Yield the codes of the switches between an index and a position."""
        for batch in self.batches(after + 1, position.index - 1):
            for entry in batch.entries:
                if entry.index < position.index and isinstance(record := record_in(entry), Switch):
                    yield record.code

    # -- moments

    def locate(self, moment: Moment) -> Position:
        """Return the state machine's log position at a moment."""
        if (command := moment.command) is not None and self.has_command(command):
            count = len(self.commands(self.command_entry(command)))
            ordinal = command.ordinal + moment.after
            return (
                Position(command.entry, ordinal) if ordinal < max(count, 1) else Position(command.entry + 1)
            )
        if (time := self.archive.as_time(moment).time) is None:
            return self._latest()
        if (bounds := self.catalog.bounds(time)) is None:
            raise self._unavailable_error(time_text(time), self._hole_at(time))
        low, high = bounds
        later = (
            entry.index
            for batch in self.batches(low + 1, high)
            for entry in batch.entries
            if entry.log_time > time
        )
        return Position(next(later, high + 1))

    def _latest(self) -> Position:
        if not (spans := self.catalog.spans()):
            raise self._unavailable_error("any moment", None)
        if self.archive.missing_mark:
            self.archive.warn_once(self.archive.missing_mark)
        if hole := next((hole for hole in self.catalog.holes() if hole[0].last > spans[-1].last), None):
            if not self.hole_reason(*hole):
                raise self._unavailable_error("the latest moment", hole)
            self.archive.warn_once(
                f"{self.name} can only be restored up to {time_text(spans[-1].end)}: {self.hole_reason(*hole)}"
            )
        elif self.catalog.mark.left_out:
            self.archive.warn_once(
                f"{self.name} is left out of the archive: its latest moment is {time_text(spans[-1].end)}"
            )
        else:
            self.warn_if_behind(spans[-1].end)
        return Position(spans[-1].last + 1)

    def warn_if_behind(self, end: Micros) -> None:
        """Warn if the group's history ends well before the archive does, as when only this group's nodes were down."""
        mark, own = self.archive.mark, self.catalog.mark
        if mark.identity is None or mark.identity.format < PLACED_FORMAT or own.ended or own.left_out:
            return
        if self.end is not None and own.index + 1 >= self.end.index:  # a parent has no writes after its seal
            return
        newest = max((group.complete_until for group in mark.groups.values()), default=0)
        if newest - end > MAX_SKEW:
            self.archive.warn_once(
                f"{self.name} is archived only up to {time_text(end)}, although the archive reaches "
                f"{time_text(newest)}: any later writes to {self.name} are missing"
            )

    def time_at(self, position: Position) -> Micros:
        """Return the log time of the state at a position, without a replay."""
        index = position.index - (not position.ordinal)
        nearest = self.base_snapshots(position)[0]
        return nearest.time if nearest.last == index else self.entry(index).log_time

    def earliest_before(self, position: Position) -> Position:
        """Return the earliest position from which the archived entries lead to `position` without a gap."""
        return Position(self.base_snapshots(position)[-1].last + 1)

    def base_snapshots(self, position: Position) -> list[SnapshotFile]:
        """Return the snapshots from which a replay can reach a position, nearest first.

        Raises ArchiveError if there is none.
        """
        if snapshots := list(self.catalog.base_snapshots(position.index - 1)):
            return snapshots
        holes = [hole for hole in self.catalog.holes() if hole[0].first < position.index]
        raise self._unavailable_error(
            f"the state before entry {position.index}", holes[-1] if holes else None
        )

    # -- entries

    def entry(self, index: Index) -> Entry:
        """Read the entry at an index."""
        return next(self.batches(index, index)).entries[0]

    def command_entry(self, command: CommandRef) -> Entry:
        """Read the entry that contains a command. Raises NotArchived if there is no such command."""
        entry = self.entry(command.entry)
        if command.ordinal >= max(count := len(self.commands(entry)), 1):
            raise NotArchived(f"there is no command {command}: that entry has {count}, counted from 0")
        return entry

    @staticmethod
    def commands(entry: Entry) -> tuple[Command, ...]:
        """Decode the commands in an entry. Other kinds of entries have none."""
        return decode_commands(entry.payload) if entry.kind is EntryKind.COMMANDS else ()

    def batches(self, first: Index, last: Index) -> Iterator[Batch]:
        """Yield the batches with the entries from `first` to `last`. The final batch may extend beyond `last`."""
        while first <= last:
            if (file := self.catalog.file_with(first)) is None:
                hole = next(
                    (hole for hole in self.catalog.holes() if hole[0].first <= first <= hole[0].last), None
                )
                raise self._unavailable_error(f"entry {first}", hole)
            try:
                for batch in self.files.batches(self.group, file):
                    if (skipped := first - batch.entries[0].index) < len(batch.entries):
                        yield replace(batch, entries=batch.entries[skipped:]) if skipped else batch
                        first = batch.entries[-1].index + 1
                    if first > last:
                        return
            except FileMissing:  # the file was merged or removed
                self.catalog = GroupCatalog.load(
                    self.files, self.group, self.catalog.mark, self.archive.mark.damaged
                )
                if self.catalog.file_with(first) == file:
                    raise

    # -- missing entries

    def hole_reason(self, hole: Gap, start: Micros, end: Micros) -> str:
        """Return the known reason for a hole in the entries, or an empty string if the entries should exist."""
        if any(gap.first <= hole.last and hole.first <= gap.last for gap in self.catalog.gaps):
            return f"no archiver got the entries {hole.first} to {hole.last} before the nodes dropped them"
        if any(forgotten.overlaps(self.name, start, end) for forgotten in self.archive.forgotten):
            return f"the entries {hole.first} to {hole.last} were forgotten"
        if start < self.archive.mark.thinned_until:
            return f"retention has removed the moments before {time_text(self.archive.mark.thinned_until)}"
        return ""

    def describe_missing(self, hole: Gap, start: Micros, end: Micros) -> str:
        """Return an error message that says which files are missing, for a hole without a known reason."""
        return (
            f"the files with the entries {hole.first} to {hole.last} of {self.name} are missing from "
            f"{self.files.store.place}/{folder(self.group, 'entries')}, before {time_text(end)}"
        )

    def _hole_at(self, time: Micros) -> tuple[Gap, Micros, Micros] | None:
        return next((hole for hole in self.catalog.holes() if hole[1] <= time <= hole[2]), None)

    def _unavailable_error(self, what: str, hole: tuple[Gap, Micros, Micros] | None) -> ArchiveError:
        """Return the error for something that cannot be restored, with the reason and the ranges that are available."""
        spans = [
            f"{time_text(span.start, up=True)} to {time_text(span.end)}" for span in self.catalog.spans()
        ]
        more = ", and earlier ones (`raftlog archive show`)" if len(spans) > _SHOWN_SPANS else ""
        available = (
            f"It has {'; '.join(spans[-_SHOWN_SPANS:])}{more}" if spans else "It has no snapshot of it"
        )
        if hole is not None and not self.hole_reason(*hole):
            return ArchiveDamaged(f"{self.describe_missing(*hole)}. {available}")
        if self.catalog.mark.left_out:
            reason = ": the state machine is left out"
        else:
            reason = f": {self.hole_reason(*hole)}" if hole else ""
        return NotArchived(f"the archive does not have {what} of {self.name}{reason}. {available}")
