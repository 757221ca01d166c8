"""Injects each fault of a plan at its scheduled time, and ends all faults before the recovery phase.

A plan holds all inputs of one simulated run, such as its seed, settings and faults. The recovery phase follows the
faults, and checks that the cluster makes progress again.

`Nemesis`, Jepsen's term for a fault injector, dispatches each fault by type in a simulation of whole nodes. A fault
that cannot be injected when it comes due is counted as skipped.
"""

from collections import Counter
from contextlib import suppress
from functools import partial

from jepsen_like import faults
from jepsen_like.faults import AnyFault, Skipped, name
from jepsen_like.sim.node.archiving.archivers import Archivers
from jepsen_like.sim.node.clients.linked_table import LinkedTable
from jepsen_like.sim.node.nemesis.active_faults import ActiveFaults
from jepsen_like.sim.node.nemesis.deploy_actions import DeployOperator
from jepsen_like.sim.node.nemesis.hosts import HostFaults
from jepsen_like.sim.node.nemesis.links import LinkFaults
from jepsen_like.sim.node.nemesis.maintenance import TrustingOperator
from jepsen_like.sim.node.nemesis.move_scenarios import Scenario
from jepsen_like.sim.node.nemesis.operator_actions import Backups, GroupChanges, OperatorRequests
from jepsen_like.sim.node.nemesis.placement_actions import PlacementOperator
from jepsen_like.sim.node.nemesis.split_actions import SplitOperator
from jepsen_like.sim.node.nemesis.spread_actions import SpreadOperator
from jepsen_like.sim.node.world import World
from jepsen_like.sim.swarm.features import idle_features
from raftlog.core.settings import MAX_VOTE_SPAN


class Nemesis:
    """The fault injector of a node-tier run.

    Invariants:
    - Each fault that comes due is counted as either injected or skipped.
    - After `stop`, no fault is active and no further fault is injected, except to let a feature take effect.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        self.injected: Counter[str] = Counter()
        self.skipped: Counter[str] = Counter()
        self.active_faults = ActiveFaults(world)
        self._hosts = HostFaults(world, self.active_faults)
        self._links = LinkFaults(world, self.active_faults)
        self._operator = OperatorRequests(world)
        self.backups = Backups(world)
        self._groups = GroupChanges(world)
        self._placement = PlacementOperator(world, self.active_faults)
        self._maintenance = TrustingOperator(world, self.active_faults)
        self._deployments = DeployOperator(world, self._hosts)
        self.splits = SplitOperator(world, self.inject)
        self.spread = SpreadOperator(world, self.inject)
        links, archive = world.plan.links, world.plan.archive
        self.linked_table = None if links is None else LinkedTable(world, links)
        self.archivers = None if archive is None else Archivers(world, archive, self.active_faults.add)
        self._serial = 0
        self._stopped = False

    def before_start(self) -> None:
        """Arm the failpoints scheduled for time 0, which can fire while the disks are being initialised."""
        for fault in self.world.plan.faults:
            if _precedes_start(fault):
                self.inject(fault)

    def begin(self) -> None:
        """Schedule all faults that `before_start` did not inject."""
        if self.world.plan.placement is not None:
            self._placement.poll()
        for fault in self.world.plan.faults:
            if not _precedes_start(fault):
                self.world.call_later(max(0, fault.at - self.world.loop.micros), partial(self.inject, fault))

    def stop(self) -> None:
        """End all active faults, and ignore all later faults."""
        self._stopped = True
        self.active_faults.undo_all()
        self.backups.cancel()
        self._groups.cancel()
        self._placement.cancel()
        self.splits.disarm()
        self.spread.disarm()
        for host in self.world.hosts:
            host.drive.disk.clear_failures()
            host.local_errors.clear()
            host.division_errors.clear()
            host.disarm()

    async def wait(self) -> None:
        """Wait until all graceful stops and deployments have finished, and a cluster under maintenance has healed."""
        await self._hosts.wait_for_stops()
        await self._deployments.finish()
        await self._maintenance.finish()
        await self.world.wait_until(4 * MAX_VOTE_SPAN, self._repeat_missed, every=MAX_VOTE_SPAN)

    def _repeat_missed(self) -> bool:
        """Repeat an action that a feature needs, if restarts had left no leader for it. Return True if none is left."""
        world, plan = self.world, self.world.plan
        change = next((fault for fault in plan.faults if isinstance(fault, faults.MemberChange)), None)
        with suppress(Skipped):
            if change and plan.has_feature("members") and world.first.membership.ids == world.membership.ids:
                self._operator.change(change)
            elif "resets" in idle_features(plan, world.trace.counts):
                self._hosts.end_processes(
                    faults.Kill(at=0, nodes=(faults.LEADER,), down=plan.settings.heartbeat)
                )
            else:
                return True
        return False

    def inject(self, fault: AnyFault) -> None:
        """Inject a fault now, and record in the trace whether it was injected or skipped."""
        if self._stopped or self.world.problem is not None:
            return
        kind = name(fault)
        self._serial += 1
        try:
            done = self._dispatch(fault, self._serial)
        except Skipped:
            self.skipped[kind] += 1
            self.world.trace.note("net", "note", f"skipped: {kind}")
            if (
                self.world.plan.is_combined and faults.LEADER in fault.named_nodes()
            ):  # a feature may depend on it
                self.world.call_later(self.world.plan.settings.heartbeat, partial(self.inject, fault))
            return
        self.injected[kind] += 1
        self.world.trace.count(f"fault/{kind}")
        self.world.trace.note("net", "fault", f"{kind} {done}", flight=-self._serial)

    def _inject_step(self, fault: AnyFault) -> int:
        self.inject(fault)
        return self._serial

    def _dispatch(self, fault: AnyFault, serial: int) -> str:
        """Dispatch a fault by type and return its description, or raise `Skipped` if it cannot be injected now."""
        match fault:
            case faults.Crash() | faults.Kill() | faults.Stop():
                return self._hosts.end_processes(fault)
            case faults.Pause() | faults.Hang():
                return self._hosts.pause_or_hang(fault, serial)
            case faults.Upgrade():
                return self._hosts.upgrade(fault)
            case faults.Readdress():
                return self._hosts.readdress(fault)
            case faults.NewCluster():
                return self.backups.start(fault)
            case faults.AddGroup() | faults.RemoveGroup():
                return self._groups.request(fault)
            case faults.Drain() | faults.PauseMoves() | faults.SteerMoves() | faults.SetReplicas():
                return self._placement.inject(fault, serial)
            case faults.MoveScenario():
                scenario = Scenario(self.world, self._placement, self.active_faults, self._inject_step)
                return scenario.start(fault, serial)
            case faults.SplitMachine():
                return self.splits.request(fault)
            case faults.AtSplitStep():
                return self.splits.arm(fault)
            case faults.SpreadTopics():
                return self.spread.request(fault)
            case faults.AtSpreadStep():
                return self.spread.arm(fault)
            case faults.Maintenance():
                return self._maintenance.start(fault, serial)
            case faults.ChangeClass():
                return self._hosts.change_class(fault)
            case faults.Deploy():
                return self._deployments.start(fault)
            case faults.FailAlone():
                return self._hosts.fail_alone(fault)
            case faults.DamageTables():
                return self._hosts.damage_tables(fault, serial)
            case faults.SlowCommands():
                return self._hosts.slow_commands(fault, serial)
            case faults.Failpoint():
                return self._hosts.failpoint(fault)
            case faults.Campaign():
                return self._hosts.campaign(fault)
            case faults.Partition() | faults.OneWay() | faults.Ring():
                return self._links.cut(fault, serial)
            case faults.Squall():
                return self._links.change_conditions(fault, serial)
            case faults.SlowLink():
                return self._links.slow(fault, serial)
            case faults.Drift():
                return self._hosts.drift(fault, serial)
            case faults.WallJump():
                return self._hosts.jump(fault)
            case faults.DiskStall() | faults.DiskSlow() | faults.DiskFull():
                return self._hosts.degrade_disk(fault, serial)
            case faults.DiskFails():
                return self._hosts.fail_once(fault)
            case faults.Wipe():
                return self._hosts.wipe(fault)
            case faults.Damage() | faults.DamageSnapshot():
                return self._hosts.damage(fault)
            case faults.MemberChange():
                return self._operator.change(fault)
            case faults.Transfer():
                return self._operator.transfer(fault)
            case faults.CorrectClocks():
                for host in self.world.hosts:
                    host.clock.skew_wall(self.world.true_time - host.clock.wall())
                return "of all nodes"
            case faults.ChangeTable():
                if self.linked_table is None:
                    raise Skipped("the run has no links")
                return self.linked_table.request(fault)
            case (
                faults.StoreTrouble()
                | faults.LoseArchive()
                | faults.RestartArchiver()
                | faults.ArchiveOnce()
                | faults.CloneCluster()
            ):
                if self.archivers is None:
                    raise Skipped("the run has no archive")
                return self.archivers.inject(fault, serial)
            case faults.Poison():
                self.world.groups[self.world.any_group()].poison += 1
                return "the next client"
            case faults.IsolatedLeader():
                raise Skipped("this fault must react within an election: run it on the core tier")


def _precedes_start(fault: AnyFault) -> bool:
    return isinstance(fault, faults.Failpoint) and fault.at == 0
