"""`ConsistentCut`: the states of all state machines at one moment, such that none has data that its source lacks.

Log times come from the clocks of different leaders, so states at the same time may be inconsistent. The classes of
linked state machines say whether two states match (`Machine.consistency_check`), and the state that is ahead is
moved back until they do. Attached groups are moved to match their home (`attached_cut`).

During a split, group 0's list decides whether a parent or its children have the keys
(`raftlog.recovery.backup.splits`).
"""

import pkgutil
from collections.abc import Callable, Container, Iterator, Mapping
from functools import cached_property, partial
from typing import Any, TypeVar

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.core.topology import machine_name_in, shard_name
from raftlog.machine.event import Position
from raftlog.machine.optional.protocols import HasAttachedGroups
from raftlog.recovery.archive.errors import ArchiveError, NotArchived
from raftlog.recovery.archive.moments import LATEST, Moment, time_text
from raftlog.recovery.archive.reading.attached_cut import AttachedState, locate_attached, locate_home
from raftlog.recovery.archive.reading.bisection import Bisection
from raftlog.recovery.archive.reading.history import MAX_SKEW, History, MachineHistory
from raftlog.recovery.archive.reading.past import Past
from raftlog.recovery.backup.checkpoints import uncut_warning
from raftlog.recovery.backup.splits import required_entry

T = TypeVar("T")

MAX_LATEST_REWIND: Micros = 2_000_000
"""How far a cut at the latest moment may move back for consistency. Beyond that, acknowledged writes matter more."""


class ConsistentCut:
    """Mutually consistent states of all state machines at one moment.

    The states stay open from `open` until `close`. But the shards of a state machine may not fit into one host's
    memory together, so shards that no check reads are only located. The methods raise ArchiveError.
    """

    def __init__(
        self,
        history: History,
        moment: Moment,
        open_at: Callable[[MachineHistory, Position], Past[Any]],
        *,
        accept_torn: bool = False,
    ) -> None:
        self._accepts_torn = accept_torn
        self._history = history
        self._moment = moment
        self.open_at = open_at
        self._anchor = None if moment.command is None else history.choose(moment).group
        """The group whose command defines the moment, or None if the moment is a time."""
        self._fixed = {self._anchor}
        """The groups that must not be moved back."""
        self.pasts: dict[GroupId, Past[Any]] = {}
        self.unopened: dict[GroupId, tuple[MachineHistory, Position]] = {}
        """The shards that are part of the cut, and not in `pasts`. A child without a snapshot has an ancestor here."""
        self.replaced: list[ListedGroup] = []
        """The parents whose children have the keys, and whose own states are not needed."""
        self.empty: list[ListedGroup] = []
        """The cluster's state machines that are not in the archive, and therefore start empty."""
        self._starts: dict[GroupId, Position] = {}
        """The position of each group at the moment, before any move."""
        self._attached: dict[GroupId, list[AttachedState]] = {}
        """The states of each home's attached groups."""
        self._missing: dict[GroupId, set[str]] = {}
        """What the attached groups of each home lack before any command is taken out."""

    def open(self) -> None:
        """Rebuild each state machine at the moment, and adjust the states until they are consistent."""
        if META_GROUP not in self._history.machines:
            raise NotArchived(f"{self._history.files.store.place} has no snapshot yet")
        self._open(first := self._history.machines[META_GROUP])
        if self._moment.time is not None and self.pasts[META_GROUP].position == Position(1):
            start = time_text(first.catalog.spans()[0].start, up=True)
            raise NotArchived(
                f"the cluster had no entry yet at {self._moment}: the archive begins at {start}"
            )
        self._follow_list()
        self._match_homes()
        # Resolve one inconsistent pair at a time: move the state that is ahead back or, if that state is fixed,
        # move the other forward. A pair that cannot be resolved gets a warning.
        unresolved: set[tuple[str, str]] = set()
        while (
            pair := next(
                (candidate for candidate in self._inconsistent_pairs() if candidate not in unresolved),
                None,
            )
        ) is not None:
            ahead, behind = (_States(self)[name] for name in pair)
            if ahead.history.group in self._fixed:
                is_resolved = self._advance(behind, pair)
            else:
                is_resolved = self._rewind(ahead, pair)
            if not is_resolved:
                unresolved.add(pair)
                self._history.warn_once(
                    f"{pair[0]} is ahead of {pair[1]}; `raftlog docs connectors#backups` says how "
                    "connectors handle that"
                )
            self._follow_list()
            self._match_homes()
        self._report_mismatches()
        if self._anchor not in (None, *self.pasts, *self._replaced_anchor()):
            raise NotArchived(
                f"by the first state machine's clock, the state machine of {self._moment} did not exist: "
                "name a time"
            )

    @property
    def listed(self) -> GroupList:
        return self.pasts[META_GROUP].applier.group_list

    def name_of(self, machine: MachineHistory) -> str:
        """Return the name that a group had at the cut. A later split may have changed that name."""
        return (
            (self.listed.name_of(machine.group) or machine.machine_name)
            if machine.place.is_split
            else machine.name
        )

    def state_of(self, group: GroupId) -> Past[Any]:
        """Return a group's state, which then stays open."""
        if group in self.unopened:
            if self.unopened[group][0].group != group:
                raise NotArchived(f"the archive has no snapshot of {self.listed.name_of(group)}")
            self.pasts[group] = self.open_at(*self.unopened.pop(group)).__enter__()
        return self.pasts[group]

    def replay(self, past: Past[Any], run: Callable[[Past[Any]], T]) -> T:
        """Replace the state of one state machine by `past`, which is opened and then advanced by `run`.

        Taking out an `add` or a `remove` changes the list in group 0, and the cut follows the new list.
        """
        before = self.pasts[META_GROUP].applier.group_list
        self.pasts.pop(past.history.group).close()
        self.pasts[past.history.group] = past.__enter__()
        result = run(past)
        if (after := self.pasts[META_GROUP].applier.group_list) != before:
            self._check_changed_list(before, after)
            self._follow_list()
        return result

    def check_undo(self, groups: Container[GroupId]) -> None:
        """Report if commands were taken out of a home or its attached groups, and reject an undo that loses their data.

        Each log is replayed alone, so an attached group still follows a decision that was taken out of its home.
        """
        for group, states in self._attached.items():
            attached = self.listed.topology.attached_to(group)
            if group not in self.pasts or not any(each in groups for each in (group, *attached.values())):
                continue
            home, name = self.pasts[group], self.listed.name_of(group)
            for state in states:
                if state.is_listed and state.number not in attached:
                    current = AttachedState(state.number)
                elif state.is_listed and (past := self.pasts.get(attached[state.number])):
                    current = AttachedState.of(home, past)
                else:
                    current = state
                if lost := current.match(home).missing - self._missing[group]:
                    raise ArchiveError(
                        f"without these commands, {min(lost)} would be empty, because {shard_name(name, state.number)} "
                        "has its own log, which cannot follow the change: restore a moment before the commands"
                    )
            self._report_torn(f"commands are undone in one log of {name}, and not in its others")

    def announce_undo(self, groups: Container[GroupId]) -> None:
        """Tell the state machines that commands were taken out of these groups (`Machine.after_undo`)."""
        undone = {self.name_of(past.history) for group, past in self.pasts.items() if group in groups}
        # A link keeps the name that its source had before any split.
        for split in self.listed.splits:
            if any(machine_name_in(name) == split.name for name in undone):
                undone |= {split.name, *(shard_name(split.name, shard) for shard in range(split.old_shards))}
        for name, past in self._by_name.items():
            if undone and (hook := getattr(type(past.state), "after_undo", "")):
                pkgutil.resolve_name(hook)(name, past.state, undone)

    def close(self) -> None:
        """Close all states and remove their temporary files."""
        while self.pasts:
            self.pasts.popitem()[1].close()

    def _open(self, machine: MachineHistory) -> None:
        moment = self._moment if machine.group == self._anchor else self._history.as_time(self._moment)
        if machine.group != self._anchor and machine.has_ended_by(moment):
            # Its removal was taken out, or no archiver saw the last moments before the removal.
            mark = machine.catalog.mark
            if mark.ended_at != mark.complete_until:
                self._history.warn_once(
                    f"{machine.name} is restored as of {time_text(machine.catalog.spans()[-1].end)}: the archive may "
                    "lack later writes before its removal"
                )
            moment = LATEST
        # The clock of a parent's leader may differ from that of group 0's, and so may their progress in the archive.
        if moment.time is not None and moment.time < machine.catalog.born_at:
            moment = Moment(machine.catalog.born_at)
        position = machine.locate(moment)
        if machine.group != META_GROUP and machine.end is not None:
            position = min(position, machine.end)
        self._starts[machine.group] = position
        past = self.open_at(machine, position)
        if machine.place.is_numbered and machine.group != self._anchor and not _has_hooks(past.machine_class):
            self.unopened[machine.group] = machine, position
        else:
            self.pasts[machine.group] = past.__enter__()

    def _check_changed_list(self, before: GroupList, after: GroupList) -> None:
        """Reject a replay that gives a group id to another state machine, and warn of any that it never adds.

        Group ids are assigned in order, so skipping an `add` shifts the ids of all later state machines.
        """
        seals = {split.first_child: split.seals for split in after.splits}
        for split in before.splits:
            if seals.get(split.first_child, ()) != split.seals:
                raise ArchiveError(
                    f"the split of {split.name} depends on these commands: restore a moment before that split"
                )
        for group in after.groups:
            known = before.find(group.id) or self._history.machines.get(group.id)
            if known is not None and machine_name_in(known.name) != machine_name_in(group.name):
                raise ArchiveError(
                    f"without these commands, {group.name} would get the log of {known.name}: restore a moment "
                    "before them, or restore with them and use `raftlog machine add` or `remove` afterwards"
                )
        for group in before.groups:
            if after.find(group.id) is None:
                self._history.warn_once(
                    f"without these commands, {group.name} (group {group.id}) is never added: the backup lacks it"
                )

    def _follow_list(self) -> None:
        """Open the state machines that group 0 currently lists, and close all others."""
        listed = self.pasts[META_GROUP].applier.group_list
        self.replaced = [group for group in listed.groups if listed.topology.is_parent(group.id)]
        serving = {META_GROUP, *(group.id for group in listed.groups)} - {group.id for group in self.replaced}
        for group in [group for group in self.pasts if group not in serving]:
            self.pasts.pop(group).close()
        self.unopened = {group: shard for group, shard in self.unopened.items() if group in serving}
        self.empty, known = [], {*self.pasts, *self.unopened, *(group.id for group in self.replaced)}
        for listed_group in (group for group in listed.groups if group.id not in known):
            machine = self._history.machines.get(listed_group.id)
            is_new = machine is None or not (machine.catalog.snapshots or machine.catalog.mark.snapshot)
            ancestor = self._archived_ancestor(listed_group) if is_new else None
            is_left_out = any(
                each.is_left_out_at(self._moment) for each in (machine, ancestor) if each is not None
            )
            if machine is not None and machine.catalog.snapshots and not is_left_out:
                self._open(machine)
            elif ancestor is not None and not is_left_out and self._moment == LATEST:
                self._history.warn_once(
                    f"{listed_group.name} has no archived snapshot yet, so it is built from {ancestor.name}: any "
                    "writes after the split are missing"
                )
                end = Position(required_entry(listed, ancestor.group).index + 1)
                self.unopened[listed_group.id] = ancestor, min(ancestor.locate(LATEST), end)
            elif is_left_out or (is_new and self._moment == LATEST):
                if listed_group.shards and not is_left_out:
                    self._history.warn_once(
                        f"{machine_name_in(listed_group.name)} is incomplete: shards that have no archived snapshot "
                        "begin empty"
                    )
                self.empty.append(listed_group)
            elif is_new and listed_group.birth is None and self._latest_list.was_removed(listed_group.id):
                self._history.warn_once(
                    f"{listed_group.name} was added and removed before an archiver copied it, so it begins empty"
                )
                self.empty.append(listed_group)
            else:
                raise NotArchived(
                    f"the cluster had the state machine {listed_group.name} then, and the archive has no "
                    "snapshot of it"
                )

    def _match_homes(self) -> None:
        """Match each home with its attached groups. Group 0 comes first, because moving it may change the list."""
        self._attached = {}
        for group in sorted(self.pasts):
            if group in self.pasts and isinstance(self.pasts[group].state, HasAttachedGroups):
                if states := self._match_home(group):
                    self._attached[group] = states
                if self._anchor in self.listed.topology.attached_to(group).values():
                    self._fixed.add(group)

    def _match_home(self, group: GroupId) -> list[AttachedState]:
        """Move the attached groups to their home, and the home to those groups that cannot get there."""
        visited, time = {self.pasts[group].position}, self.pasts[group].log_time
        while True:
            home = self.pasts[group]
            states = list(self._locate_attached(home))
            for state in () if group in self._fixed else sorted(states, key=lambda state: not state.is_fixed):
                position = locate_home(home, state, self.open_at)
                if position is None or position in visited:
                    continue
                # Beyond this distance, the writes in all other groups matter more than one group's transactions.
                moved_to = (
                    home.history.entry(position.index).log_time
                    if position < home.position
                    else home.history.time_at(position)
                )
                if state.is_fixed or abs(time - moved_to) <= MAX_SKEW:
                    if not state.is_fixed:
                        self._history.warn_once(
                            f"{home.history.name} and its groups are moved to {time_text(moved_to)}, to match what the "
                            f"archive has of {shard_name(home.history.name, state.number)}"
                        )
                    visited.add(position)
                    self._move(home.history, position)
                    self._follow_list()
                    break
            else:
                return states

    def _locate_attached(self, home: Past[Any]) -> Iterator[AttachedState]:
        attached = self.listed.topology.attached_to(home.history.group)
        for number in sorted({*attached, *home.state.attached_numbers()}):
            if (group := attached.get(number)) is None:
                yield AttachedState(number, is_listed=False)
            elif group in self.pasts:
                yield AttachedState.of(home, self.pasts[group])._replace(is_fixed=True)
            elif group in self.unopened:
                history = self._history.machines[group]
                state = locate_attached(home, history, self._starts[group], self.open_at)
                self.unopened[group] = history, state.position
                yield state
            else:
                yield AttachedState(number)

    def _report_mismatches(self) -> None:
        """Warn of each attached group that does not match its home in the end."""
        warn = self._history.warn_once
        for group, states in self._attached.items():
            home = self.pasts[group]
            self._missing[group] = {part for state in states for part in state.match(home).missing}
            for state in states:
                name, dangling = shard_name(home.history.name, state.number), state.match(home).dangling
                if not state.is_listed:
                    self._report_torn(
                        f"{name} is in use, but was not added yet by the first state machine's log"
                    )
                elif not state.is_consistent(home):
                    self._report_torn(f"the archive has no state of {name} that matches {home.history.name}")
                elif dangling:
                    more = f", and {len(dangling) - 1:,} more" if len(dangling) > 1 else ""
                    warn(
                        f"the restored cluster lowers what exceeds the data in {name}: {min(dangling)}{more}"
                    )
        for listed in self.empty:
            if any(group.id in self._starts for group in self.listed.attached_to(listed.name)):
                warn(
                    f"{listed.name} begins empty, so the restored cluster discards the data of its attached groups"
                )

    def _report_torn(self, cause: str) -> None:
        if not self._accepts_torn:
            raise ArchiveError(f"{uncut_warning(cause)}. Restore an earlier moment, or add --accept-torn")
        self._history.warn_once(uncut_warning(cause))

    def _replaced_anchor(self) -> list[GroupId]:
        """Return the group of the moment's command if it is a parent that was sealed before that command."""
        entry = 0 if self._moment.command is None else self._moment.command.entry
        return [
            group.id
            for group in self.replaced
            if group.id == self._anchor and entry >= required_entry(self.listed, group.id).index
        ]

    def _archived_ancestor(self, child: ListedGroup) -> MachineHistory | None:
        # Group 0's entries may be ahead of the splits in the archive's mark.
        ancestors = map(self._history.machines.get, self.listed.topology.ancestors(child.id))
        return next(
            (machine for machine in ancestors if machine is not None and machine.catalog.snapshots), None
        )

    @cached_property
    def _latest_list(self) -> GroupList:
        first = self._history.machines[META_GROUP]
        with self.open_at(first, first.locate(LATEST)) as past:
            return past.applier.group_list

    @property
    def _by_name(self) -> dict[str, Past[Any]]:
        return {self.name_of(past.history): past for past in self.pasts.values()}

    def _rewind(self, ahead: Past[Any], pair: tuple[str, str]) -> bool:
        """Move a state back to just before the command that put it ahead. Return whether that was possible."""
        machine, end = ahead.history, ahead.position

        def is_ahead(past: Past[Any]) -> bool:
            return pair in self._inconsistent_pairs(past)

        change = Bisection(machine, partial(self.open_at, machine), is_ahead).find_change(
            machine.earliest_before(end), end
        )
        if change is None:
            return False
        if (
            self._moment == LATEST
            and ahead.log_time - machine.entry(change.index).log_time > MAX_LATEST_REWIND
        ):
            return False
        self._move(machine, change)
        return True

    def _move(self, machine: MachineHistory, position: Position) -> None:
        self.pasts.pop(machine.group).close()
        self.pasts[machine.group] = self.open_at(machine, position).__enter__()

    def _advance(self, behind: Past[Any], pair: tuple[str, str]) -> bool:
        """Replay a state forward until it has everything that its linked partner received from it.

        Return whether that was possible.
        """
        if (group := behind.history.group) == self._anchor:
            return False
        self._fixed.add(group)
        last = behind.history.catalog.last_contiguous(behind.position.index - 1)
        while pair in self._inconsistent_pairs():
            if behind.position.index > last:
                return False
            behind.go_to(Position(behind.position.index + 1))
        return True

    def _inconsistent_pairs(self, *replacements: Past[Any]) -> Iterator[tuple[str, str]]:
        opened = self._by_name | {self.name_of(past.history): past for past in replacements}
        for name, past in opened.items():
            if check := getattr(type(past.state), "consistency_check", ""):
                yield from pkgutil.resolve_name(check)(name, _States(self, *replacements))


class _States(Mapping[str, Past[Any]]):
    """The states of a cut by name, with optional replacements. A shard is opened when it is first read."""

    def __init__(self, cut: ConsistentCut, *replacements: Past[Any]) -> None:
        self._cut = cut
        self._replacements = {cut.name_of(past.history): past for past in replacements}
        self._groups = {cut.name_of(past.history): group for group, past in cut.pasts.items()}
        self._groups |= {
            cut.name_of(history): group
            for group, (history, _) in cut.unopened.items()
            if history.group == group
        }

    def __getitem__(self, name: str) -> Past[Any]:
        return self._replacements.get(name) or self._cut.state_of(self._groups[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._groups)

    def __len__(self) -> int:
        return len(self._groups)


def _has_hooks(machine: type) -> bool:
    return any(getattr(machine, hook, "") for hook in ("consistency_check", "after_undo"))
