"""Runs one plan in the node tier: real nodes and clients under faults, from the first start to the verdict.

A run starts the cluster, runs clients while the nemesis injects faults, checks that the cluster recovers, and then
checks disks, states and client histories.
"""

import asyncio
import gc
import os
import sys
from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from jepsen_like.faults import AddGroup, NewCluster
from jepsen_like.sim.node.archiving.checks import check_archive
from jepsen_like.sim.node.clients.callers import (
    OUTCOME_GRACE,
    Caller,
    ClientWorkload,
    addresses,
    run_client_process,
    run_on_hosts,
)
from jepsen_like.sim.node.clients.combined import CombinedWorkload
from jepsen_like.sim.node.clients.journals.journal_writers import JournalWriters
from jepsen_like.sim.node.clients.workloads import Workloads
from jepsen_like.sim.node.disks.images import content_of, synced_content
from jepsen_like.sim.node.disks.table_files import small_buffers
from jepsen_like.sim.node.fault_effects import FaultLeak
from jepsen_like.sim.node.nemesis.nemesis import Nemesis
from jepsen_like.sim.node.old_release import OldRelease
from jepsen_like.sim.node.recovery import recover
from jepsen_like.sim.node.restored_cluster import (
    backup_from_archive,
    check_new_cluster,
    check_restored_split,
    check_restored_topics,
)
from jepsen_like.sim.node.roles import READER, probe_roles
from jepsen_like.sim.node.spread.workload import KafkaWorkload
from jepsen_like.sim.node.topic_cleanup import simulated_cleanup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.swarm.features import idle_features, pairs_of
from jepsen_like.sim.trace import Watch
from jepsen_like.sim.verdict import Outcome, Run, Violation
from raftlog.core.ids import Micros
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.storage import LogDamaged, StorageRefused
from raftlog.testing.loop import SimDeadlock, SimLeak, SimLoop
from raftlog.testing.loop import run as run_loop

MIN_ACKNOWLEDGED = 10
"""The minimum number of acknowledged operations in a valid run."""
_TRANSACTION_CALLS = 20
"""The maximum number of calls in an interactive transaction.

A transaction that starts before the fault phase ends runs to completion, with a separate deadline for each call.
"""
_RAM_DIRECTORY = Path("/dev/shm")
"""The RAM-backed directory for state machine files, where no query has to wait for a disk.

Only Linux has this directory. Other systems use the default temporary directory.
"""


def run(plan: Plan, *, watch: Watch | None = None, workload: ClientWorkload | None = None) -> Run:
    """Simulate a plan and return the result. The same plan on the same build always gives the same run.

    `watch` receives each trace event and does not affect the run. `workload` supplies the state machine and its
    clients, and defaults to the workload that the plan names.

    Example:
        result = run(swarm.draw(7, "node"))
        assert result.outcome == "passed", result.problem
    """
    _garbage.collect_if_grown()  # otherwise this run would freeze and keep earlier runs' reference cycles
    return Simulation(plan, watch=watch, workload=workload).run()


class _Garbage:
    """Spaces out full garbage collections. In a large process, such as pytest's, each takes longer than a short run."""

    def __init__(self) -> None:
        self._max_blocks = 0

    def collect_if_grown(self) -> None:
        """Collect if the heap has grown by a quarter since the last collection."""
        if sys.getallocatedblocks() >= self._max_blocks:
            gc.collect()
            self._max_blocks = sys.getallocatedblocks() * 5 // 4


_garbage = _Garbage()


class Simulation:
    """One node-tier run, whose `world` can be inspected afterwards.

    Example:
        simulation = Simulation(swarm.draw(7, "node"))
        result = simulation.run()
        entries = simulation.world.committed_log()
    """

    def __init__(
        self, plan: Plan, *, watch: Watch | None = None, workload: ClientWorkload | None = None
    ) -> None:
        self.plan = plan
        self._own_workload = workload is None
        self.workload = workload or _built_in_workload(plan)
        self._new_cluster = next((fault for fault in plan.faults if isinstance(fault, NewCluster)), None)
        self.loop = SimLoop(Random(f"{plan.seed}/node/order"))
        self.world = World(plan, (self.workload.machine, *self.workload.later), self.loop, watch)
        self.nemesis = Nemesis(self.world)

    def run(self) -> Run:
        """Simulate the plan and return the result, using a temporary folder if the run needs real files."""
        has_files = self.plan.archive or any(
            isinstance(fault, NewCluster | AddGroup) for fault in self.plan.faults
        )
        if not self._own_workload or (self.plan.machine == "key-value" and not has_files):
            return self._run()
        memory = _RAM_DIRECTORY if os.access(_RAM_DIRECTORY, os.W_OK) else None
        with TemporaryDirectory(prefix="jepsen-like-", dir=memory) as folder:
            self.world.files = Path(folder)
            with small_buffers(self.world.trace.counts) if self.plan.has_feature("tables") else nullcontext():
                return self._run()

    def _run(self) -> Run:
        try:
            with simulated_cleanup() if self.plan.is_combined else nullcontext():
                run_loop(self._main(), seed=self.plan.seed, loop=self.loop)
            if self.nemesis.archivers is not None:  # readers use real files and threads
                check_archive(self.world, self.nemesis.archivers.record)
        except SimDeadlock as problem:
            return self._failed_result("deadlock", problem)
        except SimLeak as problem:
            return self._failed_result("leak", problem)
        except FaultLeak as leak:
            return self._result("invalid", problem=str(leak))
        except Violation as problem:
            return self._failed_result(problem.oracle, problem)
        except Exception as problem:  # noqa: BLE001 - whatever a node or a client raises is a finding
            return self._failed_result("assertion", problem)
        if self.world.outcomes["acknowledged"] < MIN_ACKNOWLEDGED:
            return self._result(
                "invalid", problem=f"{self.world.outcomes['acknowledged']} operations were acknowledged"
            )
        counts = self.world.trace.counts
        if idle := idle_features(self.plan, counts):
            return self._result("invalid", problem=f"these features had no effect: {', '.join(idle)}")
        counts.update(pair.counter for pair in pairs_of(self.plan))
        return self._result("passed")

    async def _main(self) -> None:
        world = self.world
        try:
            await self._run_phases()
        except asyncio.CancelledError:
            if world.problem is None:
                raise
        except BaseException as problem:  # noqa: BLE001 - kept, and raised once everything has ended
            world.record_problem(_first_problem(problem))
        finally:
            _clear_cancellation()
            if self.nemesis.archivers is not None:
                await self.nemesis.archivers.end()
            await world.end()
        if world.problem is not None:
            world.problem.add_note("\n".join(world.trace.last_lines))
            raise world.problem

    async def _start(self) -> None:
        """Start the cluster. A subclass may prepare the cluster further, and replace `plan`."""
        await self.world.start()

    async def _run_phases(self) -> None:
        world = self.world
        if self._own_workload:
            world.trace.count(f"machine/{self.plan.machine}")
        # Phase 1: start the cluster and schedule the faults.
        self.nemesis.before_start()
        await self._start()
        plan = self.plan
        if self._own_workload:  # comparisons would change the runs of users' existing seeds
            self.world.operator.start_comparisons()
        table, archivers = self.nemesis.linked_table, self.nemesis.archivers
        if not plan.old_level:
            self._begin_faults()
        # Phase 2: run the clients under faults. Calls that start just before the end may use their full deadline.
        until = plan.span / 1e6
        clients = plan.workload.clients + plan.workload.watchers
        names = [f"c{number}" for number in range(1, clients + 1)]
        calls = _TRANSACTION_CALLS if plan.workload.open or plan.workload.connections else 1
        latest = until + calls * plan.workload.deadline / 1e6 + 2 * OUTCOME_GRACE
        works = {name: self._run_client(name, self.workload.run_client, until) for name in names}
        if table is not None:
            works["linked-table"] = self._run_client("linked-table", table.run_client, until)
        if plan.access_list:
            works[READER] = probe_roles(world, until)
        try:
            async with asyncio.timeout(latest), asyncio.TaskGroup() as tasks:
                if plan.old_level:
                    tasks.create_task(self._leave_old_release(until))
                await run_on_hosts(world, works)
        except TimeoutError:
            raise Violation("client", f"the clients have not finished after {latest} s") from None
        await asyncio.sleep(max(0.0, until - world.loop.time()))
        # Phase 3: end the faults, and check liveness.
        self.nemesis.stop()
        await self.nemesis.wait()
        if isinstance(self.workload, CombinedWorkload):
            await self.workload.wait_for_versions(world)
        await recover(world, self.workload)
        if table is not None:
            await table.check()
        if archivers is not None:
            await archivers.finish()
        # Phase 4: check the safety of disks, states and client histories.
        self._check_disks()
        world.states.compare_with_log()
        self._count_sessions()
        if plan.placement is not None:
            world.trace.count(
                f"event/run-{'with' if world.trace.counts['event/replica-moved'] else 'without'}-moves"
            )
        if self._new_cluster is not None and self._own_workload and not plan.is_combined:
            await check_new_cluster(world, self.workload, self._new_cluster)
        self.workload.check_run(world)
        if isinstance(self.workload, JournalWriters):
            check = partial(check_restored_split, world, self.workload)
            await self._check_restores("split", self.nemesis.splits.restore_points, check)
        elif isinstance(self.workload, KafkaWorkload):
            check = partial(check_restored_topics, world, self.workload)
            await self._check_restores("spread", self.nemesis.spread.restore_points, check)
        elif self._new_cluster is not None and isinstance(self.workload, CombinedWorkload):
            await check_new_cluster(world, self.workload, self._new_cluster)

    def _begin_faults(self) -> None:
        self.nemesis.begin()
        if self.nemesis.archivers is not None:
            self.nemesis.archivers.start()

    async def _leave_old_release(self, until: float) -> None:
        """Upgrade the founders. The faults that have come due by then strike at once, behind the closed gate."""
        release = OldRelease(self.world)
        await release.upgrade()
        self._begin_faults()
        await release.crash_at_steps(until)

    async def _check_restores(
        self, feature: str, restore_points: list[Micros], check: Callable[[Path, Micros], Awaitable[None]]
    ) -> None:
        world, archivers = self.world, self.nemesis.archivers
        for file, began in self.nemesis.backups.taken.items():
            await check(file, began)
            world.effects.count(f"{feature}-restored-from-backup")
        for moment in restore_points:
            if archivers is not None and (written := backup_from_archive(world, archivers.record, moment)):
                await check(written, moment)
                world.effects.count(f"{feature}-restored-from-archive")

    async def _run_client(
        self, name: str, client: Callable[[Caller, float], Awaitable[None]], until: float
    ) -> None:
        async def use(caller: Caller) -> None:
            await client(caller, until)

        await run_client_process(
            self.world,
            name,
            addresses(self.world.hosts),
            use,
            deadline=self.plan.workload.deadline / 1e6,
        )

    def _check_disks(self) -> None:
        """Check that a quorum of disks would keep every committed entry if all hosts lost all unsynced data now."""
        world = self.world
        for host in world.hosts:
            if host.lost_reason or host.integrity.damaged or host.integrity.expected is None:
                continue  # a host without expected content is not a member yet
            try:
                content = content_of(synced_content(host.drive.disk.platter))
            except (LogDamaged, StorageRefused) as refused:
                raise Violation("recovery", f"{host.name}: its log would be refused: {refused}") from refused
            host.integrity.check_after_crash(content)

    def _count_sessions(self) -> None:
        """Count the commands by which leaders expire sessions."""
        expire = encode_call(Sessions.expire)
        for entry in self.world.committed_log():
            if expire in entry.payload:
                self.world.trace.count("event/session-expired")

    # -- the outcome

    def _failed_result(self, oracle: str, problem: BaseException) -> Run:
        while isinstance(problem, BaseExceptionGroup):
            problem = problem.exceptions[0]
        text = problem.problem if isinstance(problem, Violation) else f"{type(problem).__name__}: {problem}"
        return self._result("failed", oracle=oracle, problem=text)

    def _result(self, outcome: Outcome, *, oracle: str = "", problem: str = "") -> Run:
        world = self.world
        return Run(
            seed=self.plan.seed,
            tier=self.plan.tier,
            outcome=outcome,
            oracle=oracle,
            problem=problem,
            trace=world.trace.digest,
            span=self.loop.micros,
            events=self.loop.events,
            acknowledged=world.outcomes["acknowledged"],
            failed=world.outcomes["failed"],
            unknown=world.outcomes["unknown"],
            leader_changes=world.trace.counts["event/leader-change"],
            restarts=world.trace.counts["event/restart"],
            quiet=self.plan.fault_free_time(self.plan.faults),
            faults=dict(sorted(self.nemesis.injected.items())),
            skipped=dict(sorted(self.nemesis.skipped.items())),
            coverage=dict(sorted(world.trace.counts.items())),
        )


def _built_in_workload(plan: Plan) -> ClientWorkload:
    if plan.is_combined:
        return CombinedWorkload(plan)
    if plan.has_spread_topics:
        return KafkaWorkload(plan)
    return JournalWriters(plan) if plan.has_journals else Workloads(plan)


def _first_problem(problem: BaseException) -> BaseException:
    while isinstance(problem, BaseExceptionGroup):
        problem = problem.exceptions[0]
    return problem


def _clear_cancellation() -> None:
    """Clear the cancellation with which `fail_run` stopped the main task, so that the task can clean up."""
    task = asyncio.current_task()
    while task is not None and task.cancelling():
        task.uncancel()
