"""`UserSimulation`, a node-tier run of a user's state machine, which may be sharded."""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec.structs import replace

from jepsen_like.injection.unseen_exceptions import unseen_exception_in
from jepsen_like.sim.node import Simulation
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.trace import Watch
from jepsen_like.sim.verdict import Violation
from jepsen_like.user.user_workload import UserWorkload
from raftlog.core.ids import Micros
from raftlog.core.placement import DEFAULT_REPLICAS
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallError
from raftlog.shards.extension import Shards
from raftlog.shards.splitting.driver import is_indivisible
from raftlog.testing.network import NetworkConditions

_SPEC = "user"
"""The key of the user's class in `World.classes`."""
_SETUP_TIMEOUT: Micros = 120_000_000
_SPLIT_POLL: Micros = 100_000


class UserSimulation(Simulation):
    """A simulation that adds the shards, if there are any, before clients and faults begin, and splits them."""

    def __init__(self, plan: Plan, workload: UserWorkload, watch: Watch | None = None) -> None:
        super().__init__(plan, watch=watch, workload=workload)
        self.user_workload = workload
        self.given_plan = plan
        """The plan that repeats the run. In `plan`, the faults are postponed by the time it took to add the shards."""
        self.world.on_event = self._on_event
        self._is_adding = False
        self._split_requested_at: ObservedNode | None = None
        """The node that is handling a request to begin the split."""

    def _on_event(self, text: str, fields: Mapping[str, object]) -> None:
        exception = unseen_exception_in(text, fields)
        if exception is not None and (exception.is_of_handler or not self.user_workload.code.machine_faults):
            self.user_workload.unseen.add(exception)

    async def _start(self) -> None:
        await super()._start()
        if not self.user_workload.code.shards:
            return
        world, plan = self.world, self.plan
        world.classes[_SPEC] = (self.user_workload.monitored,)
        world.network.conditions = NetworkConditions(delay=plan.weather.delay)
        if not await world.wait_until(_SETUP_TIMEOUT, self._poll_shards):
            raise Violation("liveness", f"the shards have no leaders after {_SETUP_TIMEOUT / 1e6:g} s")
        world.network.conditions, now = plan.weather, self.loop.micros
        faults = tuple(replace(fault, at=now + fault.at) for fault in plan.faults)
        self.plan = world.plan = replace(plan, span=now + plan.span, faults=faults)
        if shards := self.user_workload.code.split_to:
            delay = world.random_for("split").randint(plan.span // 10, plan.span // 2)
            world.call_later(delay, partial(self.begin_split, shards))

    def begin_split(self, shards: int) -> None:
        """Split the state machine in the background. The run fails if its state cannot be divided."""
        workload = self.user_workload
        workload.shards = self.world.wanted_shards[workload.code.sharded_name] = shards
        for client in workload.clients:
            client.shards = shards
        self._poll_split(shards)

    def is_split_into(self, shards: int) -> bool:
        return any(split.shards == shards and split.finished_at for split in self.world.listed.splits)

    def _poll_split(self, shards: int) -> None:
        world, listed = self.world, self.world.listed
        if self.is_split_into(shards) or world.problem is not None or world.trace.closed:
            return
        for problem in (*dict(listed.cancelled_splits).values(), *(split.problem for split in listed.splits)):
            if is_indivisible(problem):
                world.fail_run(Violation("split", problem))
                return
        host = world.leader()
        if not listed.is_splitting and host and host.node and host.node is not self._split_requested_at:
            self._split_requested_at = host.node
            host.run_in_background(partial(self._request_split, host.node, shards))
        world.call_later(_SPLIT_POLL, partial(self._poll_split, shards))

    async def _request_split(self, node: ObservedNode, shards: int) -> None:
        with suppress(CallError, MachineNotChanged):  # a fault may leave too few nodes for a while
            await node.extension(Shards).splits.begin(self.user_workload.code.sharded_name, shards)
        self._split_requested_at = None

    def _poll_shards(self) -> bool:
        """Request the shards if necessary, and return whether all of them have a leader."""
        world = self.world
        if world.listed.groups:
            return all(world.leader(group.id) for group in world.live_groups)
        if not self._is_adding and (host := world.leader()) is not None and host.node is not None:
            self._is_adding = True
            host.run_in_background(partial(self._add_shards, host.node))
        return False

    async def _add_shards(self, node: ObservedNode) -> None:
        code, replicas = self.user_workload.code, min(DEFAULT_REPLICAS, self.plan.voters)
        self.world.claim_replicas(code.sharded_name, replicas)
        with suppress(CallError):
            await node.extension(Shards).placer.add(
                code.sharded_name, _SPEC, type(code.machine()), shards=code.shards, replicas=replicas
            )
        self._is_adding = False
