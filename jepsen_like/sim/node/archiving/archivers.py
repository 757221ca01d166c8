"""Runs real archivers as simulated processes, restarts them, and injects archive faults.

`Archivers` supervises the `ArchiverProcess` objects of a run and takes copies of their store, which `check_archive`
validates after the run.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Coroutine, Sequence
from functools import partial
from typing import Any

from jepsen_like import faults
from jepsen_like.faults import ArchiveFault, Skipped
from jepsen_like.sim.node.archiving.clone import Clone
from jepsen_like.sim.node.archiving.faulty_store import FaultyStore
from jepsen_like.sim.node.archiving.record import ArchiveCopy, ArchiveRecord
from jepsen_like.sim.node.blocking import run_blocking
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Archiving
from jepsen_like.sim.verdict import Violation
from raftlog.admin import Operator
from raftlog.admin.values import ArchiveReport, ArchiveResponse, ArchiveStatus
from raftlog.core.ids import META_GROUP, Micros
from raftlog.recovery.archive.errors import ArchiveError
from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.encryption import Keys, new_key
from raftlog.recovery.archive.files.format import GroupMark, folder
from raftlog.recovery.archive.files.store import Store
from raftlog.recovery.archive.writing.active_archiver import DAMAGED_SNAPSHOTS, MARK_SECONDS
from raftlog.recovery.archive.writing.archiver import run_archiver
from raftlog.recovery.archive.writing.context import ArchiverOptions, HistoryRewritten
from raftlog.recovery.archive.writing.integrity import SCRUB_FILES
from raftlog.recovery.archive.writing.retention import KeepRule, Removal
from raftlog.recovery.archive_registry import ARCHIVER_TIMEOUT
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.clock import SimClock

_POLL: Micros = 100_000
_RESTART_SECONDS = 1.0
_CHECK_EVERY: Micros = 2_000_000
_CATCH_UP_TIMEOUT: Micros = 120_000_000
"""The time after the faults within which `raftlog status` must show a complete, confirmed archive."""
_CLONE_ARCHIVER = "archiver of the clone"
_CLONE_SECONDS = 2 * MARK_SECONDS
"""How long the clone's archiver runs.

A new archiver waits for the archive's next progress mark before its first write.
"""
_EndLater = Callable[[int, Micros, Callable[[], None]], None]
"""A callback that schedules the end of a fault, given its serial number, duration and undo function."""


class ArchiverProcess:
    """One `raftlog archive` process, which can be killed at any request to its store.

    Any exception other than `ArchiveError` fails the simulation.
    """

    def __init__(
        self,
        context: NodeTierContext,
        name: str,
        *,
        nodes: Operator,
        addresses: Sequence[str],
        store: Store,
        keys: Keys,
        options: ArchiverOptions,
    ) -> None:
        self._context = context
        self._name = name
        self._threads: dict[asyncio.Task[Any], None] = {}
        self.error: ArchiveError | None = None
        """The error that ended the process."""
        clock = SimClock(
            context.loop, context.random_for(f"{name} at {context.loop.micros}"), wall=context.true_time
        )
        work = partial(
            run_archiver,
            nodes,
            addresses,
            store,
            clock=clock,
            keys=keys,
            options=options,
            on_event=self._log,
            on_removed=self._log_removal,
            offload=self._offload,
        )
        self.task = context.loop.create_task(
            self._run(work), name=name, context=context.loop.context_of(name)
        )

    def kill(self) -> None:
        """Cancel the process and its simulated threads immediately."""
        for task in (self.task, *self._threads):
            task.cancel()

    async def wait(self) -> None:
        """Wait until the process and its threads have ended."""
        await asyncio.wait((self.task,))
        if self._threads:
            await asyncio.wait(self._threads)

    async def _run(self, work: Callable[[], Any]) -> None:
        try:
            await work()
            self._log("ends")
        except ArchiveError as error:
            self.error = error
            self._log(f"fails: {error}")
        except Exception as error:  # noqa: BLE001 - a crash of the archiver is a finding
            self._context.fail_run(error)
        finally:
            for thread in self._threads:
                thread.cancel()

    async def _offload(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Run blocking work in a simulated thread that, as with `asyncio.to_thread`, outlives a cancelled caller."""
        thread = self._context.loop.create_task(run_blocking(partial(work, *arguments)), name=self._name)
        self._threads[thread] = None
        thread.add_done_callback(self._thread_ended)
        return await asyncio.shield(thread)

    def _thread_ended(self, thread: asyncio.Task[Any]) -> None:
        del self._threads[thread]
        if not thread.cancelled():
            thread.exception()  # nobody may be waiting for the result any more

    def _log(self, text: str) -> None:
        self._context.trace.note(self._name, "event", text)

    def _log_removal(self, removal: Removal) -> None:
        if removal.files:
            self._log(f"removes {removal.files} files")


class _ObservedOperator(Operator):
    """The archivers' admin client, which passes on each report that a node has accepted."""

    def __init__(self, world: World, on_report: Callable[[ArchiveReport], None]) -> None:
        super().__init__(port=SimAdminPort(world.network, "operator"))
        self._on_report = on_report

    async def report_archive(self, address: str, report: ArchiveReport, timeout: float) -> ArchiveResponse:
        response = await super().report_archive(address, report, timeout)
        self._on_report(report)
        return response


class Archivers:
    """The supervisor of all archivers in a run. Fills `record` for `check_archive`."""

    def __init__(self, world: World, options: Archiving, end_later: _EndLater) -> None:
        self._world = world
        self._options = options
        self._end_later = end_later
        self._random = world.random_for("archivers")
        self.record = ArchiveRecord()
        self._store = FaultyStore(world, self._store_changed)
        self._calls = _ObservedOperator(world, self._on_report)
        self._keys = Keys()
        self._running: dict[int, ArchiverProcess] = {}
        """The continuous archivers, by number."""
        self._down_until: dict[int, float] = {}
        self._processes: list[ArchiverProcess] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._changes: Counter[str] = Counter()
        self._losses = 0
        self._moves = 0
        self._is_over = False

    def start(self) -> None:
        """Start the continuous archivers."""
        if self._options.encrypted:
            self._change_key()
        for number in range(1, self._options.archivers + 1):
            self._start_task(self._supervise(number))
        self._poll()

    def inject(self, fault: ArchiveFault, serial: int) -> str:
        """Inject an archive fault and return a description for the trace.

        Raises:
            Skipped: the fault cannot be injected in the current state.
        """
        match fault:
            case faults.StoreTrouble():
                self._store.begin_fault(serial, fault.how)
                self._end_later(serial, fault.span, partial(self._store.end_fault, serial))
                return fault.how
            case faults.LoseArchive():
                lost = self._store.lose(fault)
                self._losses += 1
                return f"{fault.how}: {lost}"
            case faults.RestartArchiver():
                return self._restart(fault)
            case faults.ArchiveOnce():
                self._start_process(f"archiver once {serial}", once=True)
                return "starts"
            case faults.CloneCluster():
                self._start_task(self._run_clone(Clone(self._world)))
                return "from the disks of all members"

    async def finish(self) -> None:
        """Let the archive catch up after the faults, then prune it with a final `--once` run.

        Raises:
            Violation: the archive does not catch up, or the final run fails or hangs.
        """
        world, record = self._world, self.record
        self._is_over = True
        if self._options.archivers:
            if self._store.has_damaged_file:  # a check reads only a few files
                await asyncio.sleep((len(self._store.files) / SCRUB_FILES + 1) * (_CHECK_EVERY / 1e6 + 1))
            began = world.true_time
            await world.wait_until(_CATCH_UP_TIMEOUT, lambda: self._has_caught_up(began), every=_POLL)
            if not self._has_caught_up(began):
                raise Violation(
                    "archive",
                    f"{_CATCH_UP_TIMEOUT / 1e6:g} s after the faults, the archive still lags: {self._statuses()}",
                )
            record.settled = self._copy_store()
        await self.end()
        # A `--once` run prunes snapshot parts only if no other archiver seems to run.
        await asyncio.sleep(ARCHIVER_TIMEOUT / 1e6)
        record.pruned_from = world.true_time
        final_run = self._start_process("archiver once at the end", once=True)
        if (
            not await world.wait_until(_CATCH_UP_TIMEOUT, final_run.task.done, every=_POLL)
            or final_run.error is not None
        ):
            raise Violation(
                "archive", f"without faults, `--once` does not succeed: {final_run.error or 'it hangs'}"
            )
        record.pruned = self._copy_store()

    async def end(self) -> None:
        """Kill all archivers and the clone."""
        for task in self._tasks:
            task.cancel()
        for process in self._processes:
            process.kill()
        if self._tasks:
            await asyncio.wait(self._tasks)
        for process in self._processes:
            await process.wait()

    # -- processes

    def _start_task(self, work: Coroutine[object, object, None]) -> None:
        def check(task: asyncio.Task[None]) -> None:
            if not task.cancelled() and (error := task.exception()) is not None:
                self._world.fail_run(error)

        loop = self._world.loop
        self._tasks.append(loop.create_task(work, context=loop.context_of("operator")))
        self._tasks[-1].add_done_callback(check)

    def _start_process(self, name: str, *, once: bool = False, clone: Clone | None = None) -> ArchiverProcess:
        world = self._world
        options = ArchiverOptions(
            snapshot_every=self._options.snapshot_every,
            keep=tuple(KeepRule(*rule) for rule in self._options.keep),
            # The end of a `--once` run would interrupt a periodic check.
            check_every=_CATCH_UP_TIMEOUT if once else _CHECK_EVERY,
            once=once,
        )
        process = ArchiverProcess(
            world,
            name,
            nodes=self._calls if clone is None else clone.operator,
            addresses=[host.client_address for host in world.hosts] if clone is None else clone.addresses,
            store=self._store,
            keys=self._keys,
            options=options,
        )
        if clone is None:
            process.task.add_done_callback(lambda task: self._check_end(process, once=once))
        self._processes.append(process)
        return process

    def _check_end(self, process: ArchiverProcess, *, once: bool) -> None:
        if isinstance(process.error, HistoryRewritten):
            self._world.fail_run(
                Violation("archive", f"an archiver rejects its own cluster: {process.error}")
            )
        elif once and process.error is None and not process.task.cancelled():
            self._world.effects.count("archived-once")

    async def _supervise(self, number: int) -> None:
        """Restart an archiver whenever it exits, as a service manager would."""
        loop = self._world.loop
        while True:
            process = self._running[number] = self._start_process(f"archiver {number}")
            await process.wait()
            await asyncio.sleep(self._down_until.pop(number, loop.time() + _RESTART_SECONDS) - loop.time())

    def _restart(self, fault: faults.RestartArchiver) -> str:
        if fault.new_key and self._options.encrypted:
            self._change_key()
            self._world.effects.count("archive-key-changed")
            killed = self._processes
        elif fault.number in self._running:
            killed = [self._running[fault.number]]
        else:
            raise Skipped("there is no such archiver")
        for number, process in self._running.items():
            if process in killed and not process.task.done():
                self._down_until[number] = self._world.loop.time() + fault.down / 1e6
        for process in killed:
            process.kill()
        return "all" if killed is self._processes else str(fault.number)

    def _change_key(self) -> None:
        secret, public = new_key()
        self.record.secret_keys.append(secret)
        self._keys = Keys([public])

    # -- the clone

    async def _run_clone(self, clone: Clone) -> None:
        """Run a cloned cluster, and start its archiver once the archive has entries that the clone cannot have.

        Until then, nothing distinguishes the clone from the original cluster.
        """
        world, losses = self._world, self._losses

        def has_diverged() -> bool:
            return clone.applied >= self._last_archived_index() > clone.forked_at + 10

        async with asyncio.TaskGroup() as tasks:
            nodes = tasks.create_task(clone.run(compacts=self._random.random() < 0.7))
            await world.wait_until(world.plan.span, has_diverged, every=_POLL)
            if has_diverged() and self._losses == losses:
                world.effects.count("clone-archives")
                process = self._start_process(_CLONE_ARCHIVER, clone=clone)
                await world.wait_until(round(_CLONE_SECONDS * 1e6), lambda: self._losses != losses)
                process.kill()
            nodes.cancel()

    def _last_archived_index(self) -> int:
        """Return the index of the last archived entry of group 0."""
        names = [name for name in self._store.files if name.startswith(folder(META_GROUP))]
        return max((file.last for file in GroupCatalog(META_GROUP, GroupMark(), names).entries), default=0)

    # -- the record

    def _poll(self) -> None:
        world = self._world
        for group in world.groups.values():
            self.record.record_commit(group.id, world.true_time, len(group.checker.log))
        if self._moves != world.moves:  # the operator gives the archivers the new addresses
            self._moves = world.moves
            for process in self._processes:
                process.kill()
        world.call_later(_POLL, self._poll)

    def _on_report(self, report: ArchiveReport) -> None:
        if self.record.complete_at is None and report.lag_seconds is not None:
            self.record.complete_at = self._world.true_time

    def _store_changed(self, change: str) -> None:
        """Sample one copy of the store for each kind of change (`create`, `remove`), by reservoir sampling.

        A change made by the clone's archiver fails the run.
        """
        if (task := asyncio.current_task()) is not None and task.get_name() == _CLONE_ARCHIVER:
            self._world.fail_run(Violation("archive", f"the archiver of a clone may {change} a file"))
        self._changes[change] += 1
        if not self._is_over and self._random.randrange(self._changes[change]) == 0:
            self.record.during_faults[change] = self._copy_store()

    def _copy_store(self) -> ArchiveCopy:
        files = dict(self._store.files)
        return ArchiveCopy(self._world.true_time, files, bool(self._losses), tuple(self._statuses()))

    def _statuses(self) -> Sequence[ArchiveStatus]:
        """Return each archive's status as `raftlog status` shows it: from the node with the most recent report."""
        hosts = (host for host in self._world.members(self._world.hosts) if not host.abandoned)
        known = [status for host in hosts if host.archives is not None for status in host.archives.statuses()]
        # Later items overwrite earlier ones, so each archive keeps the status with the smallest lag.
        oldest_first = sorted(known, key=lambda status: -status.lag_seconds)
        return list({status.archive: status for status in oldest_first}.values())

    def _has_caught_up(self, since: Micros) -> bool:
        """Return whether every archive was reported complete and confirmed well after the time `since`."""
        limit, statuses = (self._world.true_time - since) / 1e6 - MARK_SECONDS - 1, self._statuses()
        return bool(statuses) and all(
            status.host
            and (not status.trouble or (status.trouble == DAMAGED_SNAPSHOTS and self._store.has_damaged_file))
            and status.confirmed_seconds is not None
            and max(status.lag_seconds, status.confirmed_seconds) < limit
            for status in statuses
        )
