"""An operator who adds record groups, and the faults that wait for a step between the home and those groups."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from jepsen_like import faults
from jepsen_like.faults import AnyFault, AtSpreadStep, Skipped, SpreadStep, SpreadTopics
from jepsen_like.sim.machines.registry import RECORD_GROUP
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.node.nemesis.split_actions import aimed_faults
from jepsen_like.sim.node.world import World
from raftlog.core.ids import Micros
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallError
from raftlog.shards.extension import Shards
from statemachines.topics.record_group import RecordGroup

_REQUEST_POLL: Micros = 200_000


class SpreadOperator:
    """Asks for record groups until they are listed, and strikes when a front end reports a step."""

    def __init__(self, world: World, inject: Callable[[AnyFault], None]) -> None:
        self._world = world
        self._inject = inject
        self._random = world.random_for("steps of spread topics")
        self._waiting: list[AtSpreadStep] = []
        self.restore_points: list[Micros] = []
        """The virtual times to which the archive is restored after the run."""
        world.call_faults.on_step = self._on_step

    def request(self, fault: SpreadTopics) -> str:
        if self._world.files is None:
            raise Skipped("the run has no topics")
        self._send(fault)
        return f"{fault.name} over {fault.shards} record groups"

    def arm(self, fault: AtSpreadStep) -> str:
        self._waiting.append(fault)
        return f"{fault.step}: {fault.how}"

    def disarm(self) -> None:
        """Stop all requests, and all faults of front ends and Kafka clients."""
        self._world.call_faults.on_step = None

    def _send(self, fault: SpreadTopics) -> None:
        async def attach(node: ObservedNode) -> None:
            node.group_requests += 1
            with suppress(CallError, MachineNotChanged):
                await node.extension(Shards).placer.attach(
                    fault.name, RECORD_GROUP, RecordGroup, fault.shards
                )
            node.group_requests -= 1

        world = self._world
        if world.call_faults.on_step is None or len(world.listed.attached_to(fault.name)) >= fault.shards:
            return
        world.call_later(_REQUEST_POLL, partial(self._send, fault))
        if (host := world.leader()) and host.node is not None and not world.loop.is_paused(host.name):
            host.run_in_background(partial(attach, host.node))

    def _on_step(self, step: SpreadStep, caller: str, log: int) -> None:
        world = self._world
        for fault in [fault for fault in self._waiting if fault.step == step]:
            self._waiting.remove(fault)
            world.effects.count(f"fault-when-{step}")
            world.effects.count(f"spread-meets-{fault.how}")
            if fault.how == "slow-delivery":
                world.call_faults.deliveries_resume_at = world.loop.time() + fault.span / 1e6
            else:  # outside the caller's process, which the fault may pause or end
                world.loop.call_soon(self._strike, fault, caller, log, context=world.loop.context_of(""))

    def _strike(self, fault: AtSpreadStep, caller: str, log: int) -> None:
        world = self._world
        attached = [group for group in world.listed.groups if group.is_attached]
        record_group = attached[log - 1] if log else self._random.choice(attached)
        home = world.listed.topology[record_group.id].root
        group = home if fault.victims == "home-leader" else record_group.id
        leader = world.leader(group) or world.host(caller)
        match fault.how:
            case "backup":
                self._inject(faults.NewCluster(at=0, source="backup"))
            case "restore-point":
                self.restore_points.append(world.loop.micros)
            case "transfer":
                if leader.node and leader.node.serves(group) and not world.loop.is_paused(leader.name):
                    leader.node.transfer_leadership(None, group)
            case _:
                names = {"caller": (caller,), "all": world.plan.names}.get(fault.victims, (leader.name,))
                for aimed in aimed_faults(world, self._random, fault.how, names, fault.span):
                    self._inject(aimed)
