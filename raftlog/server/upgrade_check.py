"""Checks at startup that a changed state machine class behaves like the class that last ran in this data directory.

The check replays recorded commands through both classes before the node takes part in the cluster, and again for
the entries that the node missed while it was down. `NodeRunner` drives it; `raftlog.upgrade` does the comparison.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING

from raftlog.core.group_list import GroupList, ListedGroup, without_shard
from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId
from raftlog.core.versions import Versions
from raftlog.machine.state_machine import StateMachine
from raftlog.node.replay import spec_of
from raftlog.server.errors import CannotServe
from raftlog.server.machine_loader import BadMachine
from raftlog.server.options import ServeOptions
from raftlog.server.startup_progress import StartupProgress
from raftlog.storage import Wal
from raftlog.upgrade.source_store import SourceStore, remove_ended_code
from raftlog.util.resource_errors import one_thread_executor
from raftlog.util.worker import NotImportable

if TYPE_CHECKING:
    from raftlog.upgrade.process_comparison import CheckOutcome, ProcessComparison

_ABORT_FACTOR = 30
"""The multiple of `check_seconds` after which a check is aborted, with or without a result."""

_MAX_CHANGES = 10
"""Max changed lines that an error message lists. With more, the class was rewritten and none are listed."""


class UpgradeChecks:
    """The upgrade checks of one startup, one for each replica that the node starts with."""

    def __init__(
        self,
        options: ServeOptions,
        directory: Path,
        node: NodeId,
        start: StartupProgress,
        log: Callable[..., None],
    ) -> None:
        self._options = options
        self._directory = directory
        self._make_check = partial(UpgradeCheck, options, directory, start, log)
        self._node = node
        self._log = log
        self._checks = {
            META_GROUP: self._make_check(options.machine, SourceStore(directory, options.machine))
        }
        self._classes: dict[GroupId, tuple[type[StateMachine], SourceStore]] = {}
        """The placed classes, by first group. When a replica arrives, the files may already have the next version."""
        self._since_at_start: dict[GroupId, int | None] = {}
        """The `Holder.since` of the replicas that the node started with. Later replicas have no past to compare."""

    async def compare(self, wal: Wal) -> None:
        """Check every changed class. A class that fails to load is skipped; the node runs without it.

        Raises:
            CannotServe: a class behaves differently from its predecessor, or is older than its group requires.
        """
        for listed in wal.listed.groups:
            if listed.id in wal.groups():
                self._since_at_start[listed.id] = wal.listed.stored_since(listed.id, self._node)
                with suppress(BadMachine):
                    self._checks[listed.id] = self._check_of(listed, wal)
        for _, checks in groupby(self._checks.values(), key=lambda check: check.machine_name):
            await self._compare_machine(wal, list(checks))

    async def _compare_machine(self, wal: Wal, checks: list["UpgradeCheck"]) -> None:
        """Check the groups of one state machine, longest log first. All shards together get `check_seconds`."""
        needed = [check for check in checks if check.is_needed] or checks[:1]
        needed.sort(key=lambda check: -wal.recovered(check.group).last)
        now = asyncio.get_running_loop().time
        deadline = now() + self._options.check_seconds
        for done, check in enumerate(needed):
            if done and now() >= deadline:
                text = f"had time to compare the changed class on {done} of {len(needed)} shards"
                self._log(text, machine=check.machine_name)
                return
            await check.compare(wal)

    def _class_of(self, listed: ListedGroup) -> tuple[type[StateMachine], SourceStore]:
        first = GroupId(listed.id - listed.shard)
        if (loaded := self._classes.get(first)) is None:
            machine = self._options.class_of(listed)
            loaded = machine, SourceStore(self._directory, machine)
            if listed.placement is not None:
                self._classes[first] = loaded
        return loaded[0], loaded[1].for_group(listed.id)

    def _check_of(self, listed: ListedGroup, wal: Wal) -> "UpgradeCheck":
        (machine, sources), needs = self._class_of(listed), wal.recovered(listed.id).versions
        if reason := Versions(self._options.level, machine.version).why_unsupported(needs):
            raise CannotServe(
                f"node {self._options.display_name} was not started, because of the state machine "
                f"{listed.name}: {reason}"
            )
        return self._make_check(machine, sources, listed.id, listed.name)

    @property
    def changed(self) -> list["UpgradeCheck"]:
        """The checks that found a changed class and compared it during this startup."""
        return [check for check in self._checks.values() if check.has_changed]

    def store_sources(self) -> None:
        """Store the sources of group 0's class. The sources of other classes are stored by `load`."""
        self._checks[META_GROUP].store_sources()

    def load(self, listed: ListedGroup) -> type[StateMachine]:
        """Load the class of an additional group, and store its sources if the group is about to run here.

        Raises:
            BadMachine: the class cannot be loaded, or it has changed and was not checked at startup.
        """
        machine, sources = self._class_of(listed)
        is_new = False
        if listed.placement is not None:
            if (since := listed.placement.since(self._node)) is None:
                return machine
            is_new = since != self._since_at_start.get(listed.id)
        check = self._checks.get(listed.id) or self._make_check(machine, sources, listed.id, listed.name)
        if not is_new and listed.id not in self._checks and check.is_needed:
            raise BadMachine(
                "its class has changed since it last ran here: start the node again, to have it compared"
            )
        check.store_sources()
        return machine

    def remove_ended(self, listed: GroupList) -> None:
        """Delete the stored sources of removed state machines, and of replicas that have moved away."""
        remove_ended_code(self._directory, listed, self._node)


class UpgradeCheck:
    """The upgrade check of one state machine or shard. For an unchanged class it costs one file name lookup."""

    def __init__(
        self,
        options: ServeOptions,
        directory: Path,
        start: StartupProgress,
        log: Callable[..., None],
        machine: type[StateMachine],
        sources: SourceStore,
        group: GroupId = META_GROUP,
        name: str = "",
    ) -> None:
        """Prepare the check. `name` identifies an additional state machine in messages; it is empty for group 0."""
        self._options = options
        self._directory = directory
        self._machine = machine
        self.group = group
        self._name = name
        self.machine_name = without_shard(name)
        self._sources = sources
        self._start = start
        self._log = partial(log, machine=name) if name else log
        self._compared: tuple[Path, Index] | None = None
        """The previous class's sources and the last index compared; None if no comparison has run."""

    @property
    def _accepted(self) -> list[str]:
        return [code for item in self._options.accept_code.split(",") if (code := item.strip())]

    @property
    def is_needed(self) -> bool:
        """Whether the class must be compared before it runs."""
        is_checked = self._options.check_seconds > 0 and self._sources.name not in self._accepted
        return is_checked and self._sources.previous_class() is not None

    async def compare(self, wal: Wal) -> None:
        """Replay recorded commands through the old and the new class, unless the new class has run here before.

        Raises:
            CannotServe: the classes behave differently. Nothing was changed.
        """
        old_sources, code = self._sources.previous_class(), self._sources.name
        if old_sources is None or not self._options.check_seconds:
            return
        if code in self._accepted:
            self._log("runs a changed class because of --accept-code", code=code)
            return
        self._log("compares the changed class with the one before", before=str(old_sources), code=code)
        last = wal.recovered(self.group).last
        try:
            await self._compare(wal, old_sources, after=0)
        finally:
            self._start.compared_entries = None
        self._compared = old_sources, last

    @property
    def has_changed(self) -> bool:
        """Whether the class was compared with a predecessor during this startup."""
        return self._compared is not None

    async def compare_received(self, wal: Wal) -> None:
        """Compare the classes on the entries received since startup; the node may have been down for long.

        Raises:
            CannotServe: the classes behave differently. The next start repeats the check.
        """
        assert self._compared is not None, "`compare` must have found a changed class"
        old_sources, last = self._compared
        if self.group not in wal.groups() or wal.recovered(self.group).last == last:
            return
        try:
            await self._compare(wal, old_sources, after=last)
        except CannotServe:
            self._sources.forget()
            raise

    async def _compare(self, wal: Wal, old_sources: Path, *, after: Index) -> None:
        if (difference := await self._difference(wal, old_sources, after)) and self.group in wal.groups():
            outcome = (
                "The node has stopped, after it served queries with the changed class for a moment"
                if after
                else "The node was not started, and nothing was changed"
            )
            machine_label = f"the state machine {self._name}: " if self._name else ""
            codes = ",".join([*self._accepted, self._sources.name])
            raise CannotServe(
                f"{machine_label}{difference}. {self._changes(old_sources)}{outcome}: "
                "start it with the class as it was (its"
                f" sources are in {old_sources}), or correct the new one. In an "
                f"emergency --accept-code {codes} starts it"
                " all the same"
            )

    def _changes(self, old_sources: Path) -> str:
        """Return a sentence that lists the changed source lines, or "" if there are none or too many."""
        changes = self._sources.changes_since(old_sources)
        return f"Changed since: {', '.join(changes)}. " if 0 < len(changes) <= _MAX_CHANGES else ""

    def store_sources(self) -> None:
        """Store the sources of the class that is about to run, so that its next change can be checked."""
        try:
            self._sources.store()
        except OSError as error:
            self._log(
                f"cannot keep the sources of the class, so its next change will not be checked: {error}"
            )

    async def _difference(self, wal: Wal, old_sources: Path, after: Index) -> str:
        """Describe how the changed class behaves differently; "" if it does not, or cannot be compared."""
        # Imported late, because few starts need the module and importing it is slow.
        from raftlog.upgrade.process_comparison import NotCompared

        try:
            compared = await self._run(self._prepare_comparison(wal, old_sources, after))
        except (NotCompared, NotImportable) as reason:
            self._log(f"the changed class was not compared with the one before: {reason}")
            return ""
        if not compared.difference:
            self._log("the changed class behaves like the previous class", commands=compared.commands)
        return compared.difference

    def _prepare_comparison(self, wal: Wal, old_sources: Path, after: Index) -> "ProcessComparison":
        """Prepare a comparison on the entries after index `after`.

        Raises:
            NotImportable: a subprocess could not import the class.
        """
        from raftlog.upgrade.process_comparison import ProcessComparison
        from raftlog.upgrade.recorded_commands import first_compared

        recovered = wal.recovered(self.group)
        newest = recovered.memberships[-1] if recovered.memberships else recovered.base.membership
        first = first_compared(max(after, recovered.base.last.index), recovered.last)
        if self._compared is None:
            self._start.compared_entries = recovered.last - first + 1
        return ProcessComparison(
            self._directory,
            before=old_sources,
            machine=spec_of(self._machine),
            snapshot=wal.snapshots.newest(self.group),
            stretches=wal.stretches(self.group, first, recovered.last) if first <= recovered.last else (),
            in_force=newest.membership,
            group=self.group,
        )

    async def _run(self, comparison: "ProcessComparison") -> "CheckOutcome":
        """Run a comparison in a worker thread, within the time limit `check_seconds`."""
        thread = one_thread_executor("class-check")
        loop = asyncio.get_running_loop()
        seconds = self._options.check_seconds
        timers = (
            loop.call_later(seconds, comparison.finish),
            loop.call_later(_ABORT_FACTOR * seconds, comparison.stop),
        )
        running = loop.run_in_executor(thread, comparison.compare)
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            comparison.stop()
            await asyncio.wait([running])
            running.exception()  # a stopped comparison raises, which asyncio would log
            raise
        finally:
            for timer in timers:
                timer.cancel()
            thread.shutdown(wait=False)
