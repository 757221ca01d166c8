"""Checks at startup that a changed state machine class behaves like the class that last ran in this data directory.

The check replays recorded commands through both classes before the node takes part in the cluster, and again for
the entries that the node missed while it was down. `NodeRunner` drives it; `raftlog.upgrade` does the comparison.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import META_GROUP, GroupId, Index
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
    """The upgrade checks of one startup, one for each of the cluster's state machines."""

    def __init__(
        self, options: ServeOptions, directory: Path, start: StartupProgress, log: Callable[..., None]
    ) -> None:
        self._options = options
        self._directory = directory
        self._make_check = partial(UpgradeCheck, options, directory, start, log)
        self._checks = {META_GROUP: self._make_check(options.machine)}

    async def compare(self, wal: Wal) -> None:
        """Check every changed class. A class that fails to load is skipped; the node runs without it.

        Raises:
            CannotServe: a class behaves differently from its predecessor, or is older than its group requires.
        """
        for listed in wal.listed.groups:
            if listed.id in wal.groups():
                with suppress(BadMachine):
                    self._checks[listed.id] = self._check_of(listed, wal)
        for check in self._checks.values():
            await check.compare(wal)

    def _check_of(self, listed: ListedGroup, wal: Wal) -> "UpgradeCheck":
        machine, needs = self._options.class_of(listed), wal.recovered(listed.id).versions
        if reason := Versions(self._options.level, machine.version).why_unsupported(needs):
            raise CannotServe(
                f"node {self._options.display_name} was not started, because of the state machine "
                f"{listed.name}: {reason}"
            )
        return self._make_check(machine, listed.id, listed.name)

    @property
    def changed(self) -> list["UpgradeCheck"]:
        """The checks that found a changed class and compared it during this startup."""
        return [check for check in self._checks.values() if check.has_changed]

    def store_sources(self) -> None:
        """Store the sources of group 0's class. The sources of other classes are stored by `load`."""
        self._checks[META_GROUP].store_sources()

    def load(self, listed: ListedGroup) -> type[StateMachine]:
        """Load the class of an additional group that is about to run, and store its sources.

        Raises:
            BadMachine: the class cannot be loaded, or it has changed and was not checked at startup.
        """
        machine, check = self._options.class_of(listed), self._checks.get(listed.id)
        if check is None and (check := self._make_check(machine, listed.id, listed.name)).is_needed:
            raise BadMachine(
                "its class has changed since it last ran here: start the node again, to have it compared"
            )
        check.store_sources()
        return machine

    def remove_ended(self, listed: GroupList) -> None:
        """Delete the stored sources of state machines that were removed from the cluster."""
        remove_ended_code(self._directory, listed)


class UpgradeCheck:
    """The upgrade check of one state machine. For an unchanged class it costs one file name lookup."""

    def __init__(
        self,
        options: ServeOptions,
        directory: Path,
        start: StartupProgress,
        log: Callable[..., None],
        machine: type[StateMachine],
        group: GroupId = META_GROUP,
        name: str = "",
    ) -> None:
        """Prepare the check. `name` identifies an additional state machine in messages; it is empty for group 0."""
        self._options = options
        self._directory = directory
        self._machine = machine
        self.group = group
        self._name = name
        self._sources = SourceStore(directory, machine, group)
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
            raise
        finally:
            for timer in timers:
                timer.cancel()
            thread.shutdown(wait=False)
