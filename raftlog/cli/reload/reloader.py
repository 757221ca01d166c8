"""`Reloader`: deploys the user's files to a local cluster when they are saved, and goes back if that fails."""

import ast
import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress

from raftlog.admin.local_cluster import LocalCluster
from raftlog.admin.reports.deployments import why_not_in_force
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.status import waiting_versions
from raftlog.cli.node_output import NodeOutput
from raftlog.cli.reload.project import Project
from raftlog.cli.reload.spare import Load, LoadedCode
from raftlog.cli.reload.spares import Spares
from raftlog.cli.terminal import print_error, print_note
from raftlog.client.cluster_file import ClusterFailed
from raftlog.machine.code.sources import BUNDLED
from raftlog.machine.routing.directory import ServedMachine
from raftlog.machine.routing.naming import MachineFlag, default_name
from raftlog.machine.state_kinds import is_about_indexed_rows
from raftlog.node.reporting.conditions import Problem
from raftlog.util.tracebacks import traceback_lines
from raftlog.util.waiting import WaitReporter

_POLL_SECONDS = 0.05
_DEPLOY_SECONDS = 3600.0
"""The limit for each step of a deployment, which may wait for a large state or for a debugger."""


class Reloader:
    """Gives a cluster's nodes their code, from before the cluster's start until its end.

    Invariant: between two reloads, all nodes run with the same code, which is the last one that could take over.
    """

    def __init__(self, cluster: LocalCluster, output: NodeOutput) -> None:
        self._cluster = cluster
        self._output = output
        self._spares = Spares(cluster.variables)
        self._project = Project()
        self._started_at = time.time()
        self._given = 0
        """The number of state machines that the command line names."""
        self._has_failed = False
        self.is_reloading = False

    @asynccontextmanager
    async def launching(self) -> AsyncIterator[None]:
        """Read the code, and start the cluster's nodes with that code during the block. Raises ClusterFailed."""
        try:
            self._spares.fill(self._cluster.first_size, for_reload=False)
            machines = self._cluster.first_machines
            self._given = len(machines)
            loaded = await self._spares.inspect(Load(LoadedCode(machines)))
            if loaded.code is None:
                raise ClusterFailed(loaded.error[-1])
            self._spares.use_inspected(loaded.code)
            self._project.follow(loaded.code.sources)
            self._cluster.launch = self._spares.launch
            yield
        finally:
            self._spares.close()

    async def run(self, further_machines: Callable[[], Awaitable[Sequence[ServedMachine]]]) -> None:
        """Reload after each save. `further_machines` returns the cluster's state machines after the first."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._project.watch(), name="watcher")
            while True:
                await self._project.saved.wait()
                self._project.saved.clear()
                self.is_reloading = True
                await self._reload(self._with_added(await further_machines()))
                self.is_reloading = False
                self.prepare()

    def prepare(self) -> None:
        """Start the processes for the next reload. Call this once the nodes no longer need the processors."""
        if not self.is_reloading:
            self._spares.fill(len(self._cluster.members), for_reload=True)

    def _with_added(self, further: Sequence[ServedMachine]) -> LoadedCode:
        """Return the classes to import: those of the command line, and those of `raftlog machine add`."""
        code = self._spares.code
        flags = zip(map(MachineFlag.parse, code.machines), code.names, strict=True)
        known = {flag.name or default_name(name): (flag, name) for flag, name in flags}
        wanted = dict(list(known.items())[: self._given])
        for each in further:
            if each.spec.partition(".")[0] not in BUNDLED:
                name = each.machine_name
                wanted.setdefault(name, known.get(name) or (MachineFlag(name, each.spec), each.classes[0]))
        return LoadedCode([str(flag) for flag, _ in wanted.values()], [name for _, name in wanted.values()])

    async def _reload(self, wanted: LoadedCode) -> None:
        began, old = time.monotonic(), self._spares.code
        if (new := await self._inspect(wanted)) is None:
            return
        if new.codes == old.codes:
            if self._has_failed:
                print_note("the files have the running code again")
            self._has_failed = False
            return
        changed = [source for source in new.sources if source not in old.sources]
        try:  # a module that a command imports would otherwise fail only in that command
            for source in changed:
                ast.parse(source.text, source.file)
        except (SyntaxError, ValueError) as error:
            self._report_failure(traceback_lines(error.with_traceback(None)), "save the correction")
            return
        files = ", ".join(self._project.short_name(source.file) for source in changed)
        print_note(f"reloading {files or ', '.join(new.machines)}")
        for before, now in zip(wanted.machines, new.machines, strict=True):
            if before != now:
                print_note(f"{before} is now {now}")
        self._output.close_debugger()
        self._spares.use_inspected(new)
        is_old_in_force = not why_not_in_force(await self._cluster.statuses())
        self._spares.flags = (
            ["--check-seconds=0"] if is_old_in_force and not new.needs_comparison(old) else []
        )
        self._cluster.machines = new.machines
        try:
            await self._cluster.deploy(seconds=_DEPLOY_SECONDS)
        except ClusterFailed as error:
            self._report_failure([str(error)], _remedy_for(error))
            await self._go_back(old)
            return
        self._has_failed = False
        self._project.follow(new.sources)
        problems = await self._until_migrated()
        self._output.flush()
        if problems:
            print_error(*problems, "not reloaded completely: the migration has failed")
            return
        print_note(f"reloaded in {time.monotonic() - began:.1f} s")

    async def _until_migrated(self) -> list[str]:
        """Wait until every group runs the `version` of its new class, and describe the migrations that have failed."""
        waiting = WaitReporter(print_note)
        while True:
            statuses = list(filter(None, await self._cluster.statuses()))
            conditions = (condition for status in statuses for condition in status.conditions)
            failed = (each.sentence for each in conditions if each.name == Problem.MIGRATION_FAILED)
            pending = [text for view in group_views(statuses) for text in waiting_versions(view)]
            # A version is in force once its entry is appended, but migrates only when that entry is applied.
            replicas = [group for status in statuses for group in status.groups]
            if not replicas or any(group.applied < group.membership_index for group in replicas):
                pending.append("a node has yet to apply the new version of the class")
            if (problems := list(dict.fromkeys(failed))) or not pending or self._project.saved.is_set():
                return problems
            waiting.report(pending[0])
            await asyncio.sleep(_POLL_SECONDS)

    async def _inspect(self, wanted: LoadedCode) -> LoadedCode | None:
        """Import the files. Return None if that has failed, or if a file was saved again meanwhile."""
        request = Load(wanted, self._project.roots, self._started_at, shows_output=True)
        waiting = WaitReporter(print_note)
        async with asyncio.TaskGroup() as tasks:
            importing = tasks.create_task(self._spares.inspect(request))
            saved = tasks.create_task(self._project.saved.wait())
            while not (
                await asyncio.wait([importing, saved], timeout=1, return_when=asyncio.FIRST_COMPLETED)
            )[0]:
                waiting.report(f"the import of {', '.join(wanted.machines)} has not finished")
            importing.cancel()
            saved.cancel()
        if self._project.saved.is_set():
            return None
        if (loaded := importing.result()).code is None:
            self._report_failure(loaded.error, "save the correction")
        return loaded.code

    def _report_failure(self, cause: Sequence[str], remedy: str) -> None:
        self._has_failed = True
        self._output.flush()
        print_error(*cause, f"not reloaded, and the old code stays in force: {remedy}")

    async def _go_back(self, old: LoadedCode) -> None:
        cluster, spares = self._cluster, self._spares
        spares.go_back_to(old)
        cluster.machines = old.machines
        with suppress(ClusterFailed):  # the supervisor reports and restarts a node that exits
            await cluster.restart_together(
                [n for n in cluster.members if spares.running[cluster.log_of(n)] is not old]
            )
            await cluster.until_serving()


def _remedy_for(error: ClusterFailed) -> str:
    if is_about_indexed_rows(str(error)):
        return "correct those rows, and save the file again"
    return "correct the class, or start again with --fresh"
