"""Checks at startup that a changed state machine class behaves like the class that last ran in this data directory.

The check replays recorded commands through both classes before the node takes part in the cluster, and again for
the entries that the node missed while it was down. For a sharded class it also compares where calls go. The node
serves, and stores the class's sources, only after both checks. `Deploy` drives them; `raftlog.deploy.comparing`
compares.

Once a log names its code, no data depends on the comparison, which then only asks for approval of a change. A member
of a larger group may have missed a deployment, so it is rejected only after it has learned which code is in force.
"""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple, TypeVar

from raftlog.core.deployment import Code
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId
from raftlog.core.membership import Membership
from raftlog.core.versions import Versions
from raftlog.deploy.comparing.code_era import CodeEra, has_sources_of, last_era, why_environment_differs
from raftlog.deploy.old_code.source_store import (
    CodeUnusable,
    SourceStore,
    read_stored_class,
    remove_ended_code,
)
from raftlog.deploy.old_code.stored_codes import ACCEPT_RESULTS
from raftlog.machine.code.dependencies import environment_of
from raftlog.machine.code.sources import code_of
from raftlog.machine.routing.key_routes import why_routes_differ
from raftlog.machine.routing.sharding import shard_rules
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import method_name_in
from raftlog.node.replay import spec_of
from raftlog.node.replay.file_readers import UnusableFile
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.node.results import REPLAY_DIFFERS_TEXT
from raftlog.node.results.expected_results import class_identity, describe_changes
from raftlog.server.errors import CannotServe
from raftlog.server.machine_loader import BadMachine, RejectedClass
from raftlog.server.options import ServeOptions
from raftlog.server.runtime.build_info import surroundings
from raftlog.server.startup.startup_progress import StartupProgress
from raftlog.storage import Wal
from raftlog.storage.result_log import Header
from raftlog.util.process.resource_errors import one_thread_executor
from raftlog.util.units import to_seconds
from raftlog.util.worker import NotImportable

# Lazy, because few starts need these modules and importing them is slow.
lazy from raftlog.deploy.comparing.process_comparison import (
    ClassUnusable,
    GroupHistory,
    LaterSnapshot,
    NotCompared,
    ProcessComparison,
)
lazy from raftlog.deploy.comparing.recorded_commands import (
    MAX_COMMANDS,
    first_compared,
    first_misplaced,
    has_readable_key,
    recorded_commands,
)
lazy from raftlog.deploy.comparing.recorded_results import RecordedResults
lazy from raftlog.deploy.comparing.replay import RecordedCommand

T = TypeVar("T")

_ABORT_FACTOR = 30
"""The multiple of `check_seconds` after which a check is aborted, with or without a result."""
_MIN_ABORT_SECONDS = 300.0
"""The time that the short checks of all shards may take, however small `check_seconds` is."""
_SHORT_CHECK_ENTRIES = 500
"""The number of entries that are read of a shard whose check begins after the time is up."""
_ROUTED_ENTRIES = 40_000
"""The number of entries whose routes are compared, of all shards together."""

_MAX_ATTEMPTS = 3
"""How often a running node starts a comparison whose files it has meanwhile compacted."""

_CLASS, _ROUTES, _REPLAY = STARTUP_CHECKS = "class_upgrade", "shard_routes", "replay"
"""The checks that have only one chance to run. `raftlog dismiss` ends their warnings."""
_SOURCES = "class_sources"

_MAX_CHANGES = 10
"""Max changed lines that an error message lists. With more, the class was rewritten and none are listed."""
_NOT_CHECKED = "its class has changed since it last ran here: start the node again, to have it compared"
_NOT_COMPARED = "the changed class was not compared with the one before"


class UpgradeChecks:
    """The upgrade checks of one startup, one for each state machine that the node starts with."""

    def __init__(
        self,
        options: ServeOptions,
        directory: Path,
        node: NodeId,
        start: StartupProgress,
        log: Callable[..., None],
        skipped_checks: SkippedChecks,
    ) -> None:
        self._options = options
        self._directory = directory
        self._make_machine_check = partial(MachineCheck, options, directory, start)
        self._make_check = partial(UpgradeCheck, options, log, skipped_checks)
        self._node = node
        sources = SourceStore(directory, options.machine)
        self._checks = {META_GROUP: self._make_check(sources)}
        self._running = dict(self._checks)
        """The checks of all replicas that have been loaded, including those that arrived after the start."""
        self._machines = {META_GROUP: self._make_machine_check(options.machine)}
        """The checks of the state machines, by first group."""
        self._machines[META_GROUP].groups.append(self._checks[META_GROUP])
        self._classes: dict[GroupId, tuple[type[StateMachine], SourceStore]] = {
            META_GROUP: (options.machine, sources)
        }
        """The loaded classes, by first group. When a replica arrives, the files may already have the next version."""
        self._since_at_start: dict[GroupId, int | None] = {}
        """The `Holder.since` of the replicas that the node started with. Later replicas have no past to compare."""
        self._wal: Wal | None = None

    async def compare(self, wal: Wal) -> None:
        """Check every changed class. A class that fails to load is skipped; the node runs without it.

        Raises:
            CannotServe: a class would lose state, behaves differently from its predecessor, or is older than its
                group requires.
        """
        self._wal = wal
        for listed in wal.listed.groups:
            try:
                if listed.id in wal.groups():
                    self._since_at_start[listed.id] = wal.listed.stored_since(listed.id, self._node)
                    self._add_replica(listed, wal)
                elif listed.shards and not listed.shard:
                    self._machine_check(listed, *self._class_of(listed))
            except RejectedClass as error:
                # A node that ran without the class would let the feature level rise, and then no release could serve.
                raise CannotServe(
                    f"node {self._options.display_name} was not started, because of the state machine "
                    f"{listed.machine_name}: {error}"
                ) from error
            except BadMachine:
                continue
        for group, group_check in self._checks.items():
            group_check.names_code = wal.results.records_of(group).header.first_code is not None
        for check in self._machines.values():
            await check.compare(wal)
            await check.check_recorded_routes(wal)
            await check.report_unchecked_replays(wal)

    def _class_of(self, listed: ListedGroup) -> tuple[type[StateMachine], SourceStore]:
        first = listed.first_group
        if (loaded := self._classes.get(first)) is None:
            machine = self._options.class_of(listed)
            # The children of a split run the class that their parents have imported, perhaps long ago.
            inherited = (pair for pair in list(self._classes.values()) if listed.birth and pair[0] is machine)
            loaded = self._classes[first] = next(inherited, None) or (
                machine,
                SourceStore(self._directory, machine),
            )
        return loaded[0], loaded[1].for_group(listed.id)

    def _add_replica(self, listed: ListedGroup, wal: Wal) -> None:
        (machine, sources), needs = self._class_of(listed), wal.recovered(listed.id).versions
        if reason := Versions(self._options.level, machine.version).why_unsupported(needs):
            raise CannotServe(
                f"node {self._options.display_name} was not started, because of the state machine "
                f"{listed.name}: {reason}"
            )
        self._checks[listed.id] = self._make_check(sources, listed.id, listed.name)
        self._machine_check(listed, machine, sources).groups.append(self._checks[listed.id])

    def _machine_check(
        self, listed: ListedGroup, machine: type[StateMachine], sources: SourceStore
    ) -> MachineCheck:
        first = listed.first_group
        if first not in self._machines:
            routing = self._routing_check(listed, sources)
            self._machines[first] = self._make_machine_check(machine, routing, listed.shards)
        return self._machines[first]

    def _routing_check(self, listed: ListedGroup, sources: SourceStore) -> UpgradeCheck | None:
        """Return the check of the class by which the node routes calls, or None if there is only one group."""
        if listed.shards < 2:
            return None
        first = listed.first_group
        return self._make_check(sources.for_routing(first), first, listed.machine_name)

    @property
    def pending(self) -> list[MachineCheck]:
        """The checks that have yet to compare a changed class on the entries that the node missed."""
        return [check for check in self._machines.values() if check.pending]

    def store_sources(self) -> None:
        """Store the sources of group 0's class. The sources of other classes are stored by `load`."""
        self._checks[META_GROUP].store_sources()

    def mark_in_force(self, group: GroupId) -> None:
        """Make the class of a group the one with which its next change is compared. May run in another thread."""
        if (check := self._running.get(group)) is not None:
            check.mark_as_run()

    def load(self, listed: ListedGroup) -> type[StateMachine]:
        """Load the class of an additional group, and store its sources if the group is about to run here.

        Raises:
            BadMachine: the class cannot be loaded, has changed and was not checked at startup, or does not fit a split.
        """
        machine, sources = self._class_of(listed)
        self._compare_with_split(listed, machine, sources)
        if not listed.shard and (routing := self._routing_check(listed, sources)) is not None:
            if listed.id not in self._machines and routing.is_needed:
                raise BadMachine(_NOT_CHECKED)
            routing.store_sources()
        is_new = False
        if listed.placement is not None:
            if (since := listed.placement.since(self._node)) is None:
                return machine
            is_new = since != self._since_at_start.get(listed.id)
        check = self._checks.get(listed.id) or self._make_check(sources, listed.id, listed.name)
        if not is_new and listed.id not in self._checks and check.is_needed:
            raise BadMachine(_NOT_CHECKED)
        self._running[listed.id] = check
        check.store_sources()
        # Both are cached, and take seconds for a large application. The replica asks for them on the event loop.
        environment_of(machine)
        surroundings(machine)
        return machine

    def _compare_with_split(
        self, listed: ListedGroup, machine: type[StateMachine], sources: SourceStore
    ) -> None:
        """Check the first class by which this node routes to a split's children. Raises BadMachine.

        The node has no earlier class to compare with, and may have been down while the others compared theirs.
        """
        if listed.birth is None or self._wal is None or not self._options.check_seconds:
            return
        first = listed.first_group
        routing = self._routing_check(listed, sources)
        if routing is None or routing.is_accepted or not sources.for_routing(first).is_first:
            return
        for split in self._wal.listed.splits:
            if split.first_child == first and (difference := why_routes_differ(machine, split)):
                raise BadMachine(
                    f"{difference}, so calls could miss their data: start this node with the class of the other "
                    f"nodes. If they already run this class, start it with --accept-code {routing.codes}"
                )

    def remove_ended(self, listed: GroupList) -> None:
        """Delete the stored sources of removed state machines, and of replicas that have moved away."""
        remove_ended_code(self._directory, listed, self._node)


class UpgradeCheck:
    """The stored classes of one group, and how far its check has come. An unchanged class costs one file lookup."""

    def __init__(
        self,
        options: ServeOptions,
        log: Callable[..., None],
        skipped_checks: SkippedChecks,
        sources: SourceStore,
        group: GroupId = META_GROUP,
        name: str = "",
    ) -> None:
        """Prepare the check. `name` identifies an additional state machine in messages; it is empty for group 0."""
        self._options = options
        self.group = group
        self.name = name
        self._sources = sources
        self._skipped_checks = skipped_checks
        self.log = partial(log, machine=name) if name else log
        self.before = sources.previous_class() if options.check_seconds else None
        """The folder of the class that ran last; None if the current class has run here, or checks are disabled."""
        self.compared_to: Index | None = None
        """The last index that the first check has covered; None unless the second check is pending."""
        self._storing = threading.Lock()
        self.names_code = False
        """Whether the group's log names its code. A changed class then replays nothing, and starts as a standby."""
        self.era = CodeEra()
        """The code in force, as far as the node knows. Read only for a changed class."""

    @property
    def _accepted(self) -> list[str]:
        return self._options.accepted_codes

    @property
    def compares_results(self) -> bool:
        """Whether a change of what commands do needs approval."""
        return not (self.names_code and ACCEPT_RESULTS in self._accepted)

    @property
    def is_before_in_force(self) -> bool:
        """Whether the class that ran last on this node still runs the group's commands, as far as the node knows."""
        code = self.era.code
        if code is None or self.before is None or code.id == self.before.name:
            return True
        with suppress(CodeUnusable):
            if offered := read_stored_class(self.before).offered:
                return any(has_sources_of(each, code) for each in offered)
        return True

    @property
    def is_accepted(self) -> bool:
        """Whether the operator starts this class whatever the checks find."""
        return self._sources.name in self._accepted

    @property
    def codes(self) -> str:
        """The value of `--accept-code` that accepts this class too."""
        return ",".join([*self._accepted, self._sources.name])

    @property
    def is_needed(self) -> bool:
        """Whether the class must be compared before it runs."""
        return self.before is not None and not self.is_accepted

    def has_recorded(self, header: Header) -> bool:
        """Return whether the previous class has recorded the results under this header."""
        return self.before is not None and header.sources == self.before.name and not self.names_code

    def announce(self) -> None:
        """Log what will happen to a changed class."""
        code = self._sources.name
        if self.is_needed:
            self.log("compares the changed class with the one before", before=str(self.before), code=code)
        elif self.before is not None:
            self.log("runs a changed class because of --accept-code", code=code)

    def report_skipped(self, name: str, cause: str) -> None:
        """Show in the node's status that a check of this group could not run."""
        self._skipped_checks.report(name, cause, self.group)

    def rejection(
        self, difference: str, name: str, remedy: str = "", *, is_behavior: bool = False, approval: str = ""
    ) -> CannotServe:
        """Return the error that stops the node because of a difference in the state machine or shard `name`.

        `approval` is the further value of `--accept-code` that the losses in `difference` need.
        """
        assert self.before is not None, "only a changed class is rejected"
        outcome = (
            "The node has stopped before it became ready"
            if self.compared_to is not None
            else "The node was not started, and nothing was changed"
        )
        machine_label = f"the state machine {name}: " if name else ""
        changes = [] if remedy else self._sources.changes_since(self.before)
        changed = f"Changed since: {', '.join(changes)}. " if 0 < len(changes) <= _MAX_CHANGES else ""
        remedy = (
            remedy
            or f"start it with the class as it was (its sources are in {self.before}), or correct the new one"
        )
        if self.names_code and is_behavior:
            return CannotServe(
                f"{machine_label}{difference}. {changed}{outcome}: {remedy}. If the change is intended, "
                f"--accept-code {self.codes} starts it, and the new code runs only new commands. To approve every "
                f"change of results, use --accept-code {ACCEPT_RESULTS}"
            )
        return CannotServe(
            f"{machine_label}{difference}. {changed}{outcome}: {remedy}. In an emergency --accept-code "
            f"{self.codes}{approval and ','}{approval} starts it all the same"
        )

    def store_sources(self) -> None:
        """Store the class's sources, so that its next change can be checked.

        The class does not count as run while it awaits a switch or the second check, so a restart compares it again.
        """
        self._store(
            self._sources.store if self.compared_to is None and not self.names_code else self._sources.offer
        )

    def mark_as_run(self) -> None:
        """Note that the class is in force, and needs no further comparison."""
        self._store(self._sources.store)

    def _store(self, write: Callable[[], None]) -> None:
        try:
            with self._storing:
                write()
        except OSError as error:
            self.report_skipped(
                _SOURCES,
                f"cannot keep the sources of the class, so its next change needs another node's state: {error}",
            )
        else:
            self._skipped_checks.clear(_SOURCES, self.group)


class _Objection(NamedTuple):
    """A difference for which a changed class is rejected."""

    check: UpgradeCheck
    difference: str
    name: str
    remedy: str = ""
    is_behavior: bool = False
    moves_keys: bool = False
    approval: str = ""

    def error(self) -> CannotServe:
        return self.check.rejection(
            self.difference, self.name, self.remedy, is_behavior=self.is_behavior, approval=self.approval
        )


class MachineCheck:
    """The upgrade check of one state machine, on all of its groups that the node stores.

    The groups share `check_seconds`, longest log first. After that time each remaining group gets a short check.
    """

    def __init__(
        self,
        options: ServeOptions,
        directory: Path,
        start: StartupProgress,
        machine: type[StateMachine],
        routing: UpgradeCheck | None = None,
        shards: int = 0,
    ) -> None:
        """Prepare the check. `routing` has the stored classes by which the node has routed calls to the `shards`."""
        self._seconds = to_seconds(options.check_seconds)
        self._directory = directory
        self._start = start
        self._machine = machine
        self._routing = routing
        self._shards = shards
        self.groups: list[UpgradeCheck] = []
        self._objection: _Objection | None = None
        """What the first check has found, while the node has yet to learn which code is in force."""

    @property
    def pending(self) -> list[GroupId]:
        """The groups that have yet to be checked on the entries that the node missed."""
        return [check.group for check in self.groups if check.compared_to is not None]

    async def compare(self, wal: Wal) -> None:
        """Compare the old and the new class on what the node has stored, unless the new class has run here before.

        Raises:
            CannotServe: the classes behave differently. Nothing was changed.
        """
        changed = [check for check in self.groups if check.is_needed]
        changed.sort(key=lambda check: -wal.recovered(check.group).last)
        routing = [] if self._routing is None else [self._routing]
        for check in (changed or self.groups or routing)[:1]:
            check.announce()
        await self._read_eras(wal, changed)
        if self._is_deployed():
            return
        # Prefer a replica's previous class, which has passed both checks and has put the keys where they are.
        rejecting = next((check for check in (*changed, *routing) if check.is_needed), None)
        compared = [check for check in changed if check.compares_results]
        if rejecting is None or not (compared or routing):
            return
        self._start.compared_entries = 0
        try:
            async with self._comparison(rejecting) as session:
                if session is None:
                    return
                objection = await self._compare_routes(session, wal, rejecting)
                if objection is None:
                    await self._compare_results(session, wal, compared)
                    objection = await self._compare_groups(session, wal, compared, may_check_alone=True)
        finally:
            self._start.compared_entries = None
        if objection is not None and not self._may_have_missed_deployment(wal, objection.check):
            raise objection.error()
        if objection is not None:
            self._objection = objection
            objection.check.log(
                "rejects the changed class, unless the other nodes have deployed it",
                difference=objection.difference,
            )
        for check in changed:
            # The only member of a group cannot have missed anything.
            if len(_membership(wal, check.group).ids) > 1 and (
                check.compares_results or objection is not None
            ):
                check.compared_to = wal.recovered(check.group).last

    async def _read_eras(self, wal: Wal, checks: Sequence[UpgradeCheck]) -> None:
        for check in checks:
            if not check.names_code or check.group not in wal.groups():
                continue
            if not check.compares_results and self._routing is None:
                continue
            recovered, snapshots = wal.recovered(check.group), wal.snapshots.all(check.group)
            base = recovered.base.last.index
            after_snapshot = max([base, *(snapshot.meta.last.index for snapshot in snapshots)]) + 1
            first = min(first_compared(base, recovered.last), after_snapshot)
            stretches = wal.stretches(check.group, first, recovered.last) if first <= recovered.last else ()
            with suppress(UnusableFile, SnapshotRefused, OSError):  # the comparison reports that
                check.era = await asyncio.to_thread(
                    last_era, self._directory, check.group, snapshots, stretches
                )

    def _is_deployed(self) -> bool:
        """Return whether a group has switched to the changed class, which an operator has thus approved."""
        own = code_of(self._machine)
        return any(
            (code.id == own.id and code.spec == own.spec)
            or (has_sources_of(own, code) and not check.is_before_in_force)
            for check in self.groups
            if (code := check.era.code) is not None
        )

    def _may_have_missed_deployment(self, wal: Wal, check: UpgradeCheck) -> bool:
        """Return whether the changed class starts as a standby among other nodes, which may have deployed it."""
        code = check.era.code
        is_standby = code is not None and not has_sources_of(code_of(self._machine), code)
        return is_standby and len(_membership(wal, check.group).ids) > 1

    def _why_incomparable(self, check: UpgradeCheck) -> str:
        """Return why the stored class would not show what the group's commands do, or ""."""
        if not check.is_before_in_force:
            return "other code has been deployed since that class ran here"
        return "" if check.era.code is None else why_environment_differs(check.era.code, self._machine)

    async def check_recorded_routes(self, wal: Wal) -> None:
        """Check that the class keeps its recorded commands in their shards, if a library or file has changed.

        Raises:
            CannotServe: a `shard_by` function now returns other keys. Nothing was changed.
        """
        if self._routing is None or "a function" not in shard_rules(self._machine).values():
            return
        current = surroundings(self._machine)
        for check in self.groups:
            before = wal.results.records_of(check.group).header.surroundings
            if check.is_accepted or not before or before == current:
                continue
            history = self._history(wal, check.group, 0, _SHORT_CHECK_ENTRIES)
            try:
                moved = await asyncio.to_thread(self._find_misplaced, history)
            except (UnusableFile, OSError) as error:
                check.report_skipped(_ROUTES, f"the recorded commands cannot be read: {error}")
                continue
            if moved:
                raise CannotServe(
                    f"the state machine {check.name}: {moved}, so calls would miss the existing data. "
                    f"{describe_changes(before, current)}. The node was not started, and nothing was changed: undo "
                    f"that change. In an emergency --accept-code {check.codes} starts it all the same"
                )

    def _find_misplaced(self, history: GroupHistory) -> str:
        command = first_misplaced(self._machine, self._commands(history), history.shard, self._shards)
        if command is None:
            return ""
        name = method_name_in(command.body)
        return f"command {command.index}.{command.ordinal} ({name}) now belongs to another shard"

    def _commands(self, history: GroupHistory) -> list[RecordedCommand]:
        return recorded_commands(
            self._directory, history.group, history.stretches, history.in_force, self._machine.version
        )[1:]

    async def report_unchecked_replays(self, wal: Wal) -> None:
        """Report the groups that will replay commands of another class, with which this class was not compared."""
        for check in self.groups if self._seconds else ():
            header = wal.results.records_of(check.group).header
            if (
                check.names_code
                or not header.epoch
                or (header.sources, header.variant) == class_identity(self._machine)
            ):
                continue
            recorded = _recorded_range(wal, check.group)
            if not recorded or check.is_accepted or check.has_recorded(header):
                continue
            history = self._history(wal, check.group, recorded.start - 1, _SHORT_CHECK_ENTRIES)
            with suppress(UnusableFile, OSError):  # an unreadable log may have commands
                if not await asyncio.to_thread(self._commands, history):
                    continue
            check.report_skipped(
                _REPLAY,
                f"other code has acknowledged the entries {recorded[0]} to {recorded[-1]}, and their outcome may "
                "have changed. Check your data, then run `raftlog dismiss`",
            )

    def may_finish(self, groups: Sequence[GroupId], in_force: Mapping[GroupId, Code]) -> bool:
        """Note the code of each group, and return whether the check of some `pending` groups can end now.

        A rejection waits for all groups, because any of them may have deployed the class.
        """
        for check in self.groups:
            if check.group in in_force:
                check.era = check.era._replace(code=in_force[check.group])
        return self._objection is None or len(groups) == len(self.pending) or self._is_deployed()

    async def compare_received(
        self, wal: Wal, groups: Sequence[GroupId], decided: Collection[GroupId] = ()
    ) -> None:
        """Compare the classes on the entries that some `pending` groups have received since startup.

        The groups that have `decided` on the class already are not compared.

        Raises:
            CannotServe: the classes behave differently. The next start repeats the check.
        """
        checks = [check for check in self.groups if check.group in groups]
        compared = [check for check in checks if check.group not in decided]
        objection, self._objection = self._objection, None
        if compared and not self._is_deployed():
            if objection is not None and not (objection.moves_keys or objection.check.is_before_in_force):
                objection = None
            if objection is None:
                async with self._comparison(compared[0]) as session:
                    objection = session and await self._compare_missed(session, wal, compared)
            if objection is not None:
                raise objection.error()
        for check in checks:
            check.compared_to = None
            if check.group in wal.groups():
                await asyncio.to_thread(check.store_sources)

    async def _compare_missed(
        self, session: _Session, wal: Wal, checks: Sequence[UpgradeCheck]
    ) -> _Objection | None:
        def stored() -> list[object]:
            groups = (check.group for check in self.groups if check.group in wal.groups())
            return [(wal.recovered(group).base.last, wal.snapshots.newest(group)) for group in groups]

        for _ in range(_MAX_ATTEMPTS):
            session.skipped.clear()
            before = stored()
            if missed := [check for check in checks if await self._has_missed(session, wal, check)]:
                await self._read_eras(wal, [check for check in missed if check.is_before_in_force])
                if objection := await self._compare_routes(session, wal, missed[0]):
                    return objection
                compared = [check for check in missed if check.compares_results]
                if objection := await self._compare_groups(session, wal, compared):
                    return objection
            if not session.skipped or stored() == before:
                break
        return None

    async def _has_missed(self, session: _Session, wal: Wal, check: UpgradeCheck) -> bool:
        """Return whether a group has received commands or a snapshot since the first check."""
        if check.group not in wal.groups():
            return False
        if wal.recovered(check.group).base.last.index > (check.compared_to or 0):
            return True
        history = self._history(wal, check.group, check.compared_to or 0)
        return bool(await session.run(check, _CLASS, session.comparison.has_commands, history))

    async def _compare_routes(
        self, session: _Session, wal: Wal, rejecting: UpgradeCheck
    ) -> _Objection | None:
        """Check that the new class finds the keys of all shards where the old class of `rejecting` has put them."""
        if self._routing is None:
            return None
        stored = [check.group for check in self.groups if check.group in wal.groups()]
        max_entries = max(_SHORT_CHECK_ENTRIES, _ROUTED_ENTRIES // max(len(stored), 1))
        histories = [self._history(wal, group, 0, max_entries) for group in stored]
        moved = await session.run(
            self._routing,
            _ROUTES,
            session.comparison.find_moved_key,
            rejecting.before,
            histories,
            self._shards,
        )
        if isinstance(session.skipped.get(skipped := (self._routing, _ROUTES)), ClassUnusable):
            # A release may have removed what the old class needs. The recorded commands still show its routes.
            with suppress(UnusableFile, OSError):
                commands = chain.from_iterable(map(self._commands, histories))
                if await asyncio.to_thread(has_readable_key, self._machine, commands):
                    found = await asyncio.to_thread(
                        next, filter(None, map(self._find_misplaced, histories)), ""
                    )
                    moved = found and f"{found}, so calls would miss the existing data"
                    del session.skipped[skipped]
        if moved and not wal.listed.was_removed(self._routing.group):
            return _Objection(rejecting, moved, self._routing.name, moves_keys=True)
        return None

    async def _compare_results(self, session: _Session, wal: Wal, changed: Sequence[UpgradeCheck]) -> None:
        """Check that nothing but the class has changed: the old class must still give the acknowledged results."""
        now = asyncio.get_running_loop().time
        deadline = now() + self._seconds / 2
        for check in changed:
            if (recorded := _recorded_results(wal, check, deadline - now())) is None:
                continue
            header, recovered = recorded.records.header, wal.recovered(check.group)
            step = session.comparison.find_unreproduced
            if text := await session.run(check, _REPLAY, step, check.before, recorded, recovered.versions):
                changes = describe_changes(header.surroundings, surroundings(self._machine))
                problem = f"{REPLAY_DIFFERS_TEXT}, even with the class as it was"
                raise check.rejection(f"{problem}: {text}. {changes}", check.name, "undo that change")

    async def _compare_groups(
        self, session: _Session, wal: Wal, checks: Sequence[UpgradeCheck], *, may_check_alone: bool = False
    ) -> _Objection | None:
        for check in checks:
            if reason := self._why_incomparable(check):
                check.log(f"{_NOT_COMPARED}: {reason}")
                continue
            if objection := await self._compare_group(session, wal, check):
                return objection
            if may_check_alone and (objection := await self._check_alone(session, wal, check)):
                return objection
        return None

    async def _compare_group(self, session: _Session, wal: Wal, check: UpgradeCheck) -> _Objection | None:
        if check.group not in wal.groups():
            return None
        max_entries = _SHORT_CHECK_ENTRIES if session.comparison.is_late else None
        history = self._history(wal, check.group, check.compared_to or 0, max_entries, check.era.since)
        if self._start.compared_entries is not None and history.stretches:
            self._start.compared_entries += wal.recovered(check.group).last - history.stretches[0].first + 1
        outcome = await session.run(check, _CLASS, session.comparison.compare, check.before, history)
        if outcome is None or check.group not in wal.groups():
            return None
        if outcome.difference:
            return _Objection(
                check,
                outcome.difference,
                check.name,
                is_behavior=outcome.is_behavior,
                approval=outcome.approval,
            )
        check.log("the changed class behaves like the previous class", commands=outcome.commands)
        return None

    async def _check_alone(self, session: _Session, wal: Wal, check: UpgradeCheck) -> _Objection | None:
        """If the old class cannot run, check the new class against the snapshot and the recorded results."""
        if not isinstance(reason := session.skipped.get((check, _CLASS)), ClassUnusable):
            return None
        history = self._history(wal, check.group, 0, since=check.era.since)
        recorded = _recorded_results(wal, check, self._seconds / len(self.groups))
        if loss := await session.run(
            check, _CLASS, session.comparison.find_loss, check.before, history, recorded
        ):
            difference = f"{loss.difference} ({_NOT_COMPARED}: {reason})"
            remedy = "start it with the class as it was, or correct the new one"
            return _Objection(check, difference, check.name, remedy, approval=loss.approval)
        return None

    def _history(
        self, wal: Wal, group: GroupId, after: Index, max_entries: int | None = None, since: Index = 0
    ) -> GroupHistory:
        """Locate a group's newest entries after the index `after`, and its snapshots. Both begin at `since`."""
        recovered = wal.recovered(group)
        snapshots = [each for each in wal.snapshots.all(group) if each.meta.last.index >= since]
        snapshots.sort(key=lambda each: each.meta.last.index)
        after = max(after, since, recovered.base.last.index)
        first = first_compared(after, recovered.last, min(max_entries or MAX_COMMANDS, MAX_COMMANDS))
        return GroupHistory(
            group,
            snapshot=snapshots[-1] if snapshots else None,
            stretches=wal.stretches(group, first, recovered.last) if first <= recovered.last else (),
            in_force=_membership(wal, group),
            shard=0 if self._routing is None else group - self._routing.group,
            older=tuple(snapshots[:-1]),
            lacks_state=since > 0 and not snapshots,
        )

    @asynccontextmanager
    async def _comparison(self, check: UpgradeCheck) -> AsyncIterator[_Session | None]:
        """Provide the processes and the time limits for some comparisons, or None if the class cannot be compared."""
        try:
            comparison = ProcessComparison(self._directory, spec_of(self._machine))
        except NotImportable as reason:
            check.report_skipped(_CLASS, f"{_NOT_COMPARED}: {reason}")
            yield None
            return
        loop, thread = asyncio.get_running_loop(), one_thread_executor("class-check")
        timers = (
            loop.call_later(self._seconds, comparison.finish),
            loop.call_later(max(_ABORT_FACTOR * self._seconds, _MIN_ABORT_SECONDS), comparison.stop),
        )
        try:
            session = _Session(comparison, thread, {})
            yield session
            for (skipped, name), cause in session.skipped.items():
                skipped.report_skipped(name, f"{_NOT_COMPARED}: {cause}")
        except asyncio.CancelledError:
            comparison.stop()
            raise
        finally:
            for timer in timers:
                timer.cancel()
            closed = loop.run_in_executor(thread, comparison.close)
            thread.shutdown(wait=False)
            await asyncio.shield(closed)


class _Session(NamedTuple):
    """A `ProcessComparison` with the thread in which it runs."""

    comparison: "ProcessComparison"
    thread: Executor
    skipped: "dict[tuple[UpgradeCheck, str], NotCompared]"
    """The first reason for each skipped check, by group and name."""

    async def run(
        self, check: UpgradeCheck, name: str, step: Callable[..., T], *arguments: object
    ) -> T | None:
        """Call a method of `comparison` for the check `name`. If that gives no verdict, note why and return None."""
        try:
            return await asyncio.get_running_loop().run_in_executor(self.thread, step, *arguments)
        except LaterSnapshot as reason:  # usual on the last node of an upgrade
            check.log(f"{_NOT_COMPARED}: {reason}")
        except NotCompared as reason:
            self.skipped.setdefault((check, name), reason)
        return None


def _recorded_range(wal: Wal, group: GroupId) -> range:
    """Return the indexes that a start replays, and whose results are recorded."""
    records, recovered = wal.results.records_of(group), wal.recovered(group)
    header, start = records.header, (recovered.snapshot or recovered.base.last).index
    if recovered.fenced or header.is_fetching or header.fault or start < header.since:
        return range(0)
    return range(start + 1, min(records.last.index, recovered.last) + 1)


def _recorded_results(wal: Wal, check: UpgradeCheck, seconds: float) -> RecordedResults | None:
    """Return the results that the previous class has recorded since the snapshot, if there are any."""
    records, indexes = wal.results.records_of(check.group), _recorded_range(wal, check.group)
    if not indexes or not check.has_recorded(records.header):
        return None
    return RecordedResults(
        records,
        wal.snapshots.newest(check.group),
        wal.stretches(check.group, indexes[0], indexes[-1]),
        wal.recovered(check.group).base.membership.membership.versions,
        seconds,
    )


def _membership(wal: Wal, group: GroupId) -> Membership:
    recovered = wal.recovered(group)
    return (recovered.memberships[-1] if recovered.memberships else recovered.base.membership).membership
