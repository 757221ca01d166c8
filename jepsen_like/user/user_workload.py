"""The adapter between the node simulator and a user's workload and checks.

The simulator drives `UserWorkload` as a `ClientWorkload` in three phases: `run_client` under faults, `try_node` and
`audit` after the recovery, and `check_run` at the end.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from jepsen_like.check import Finding, Model, Verdict, check_linearizable
from jepsen_like.check.linearizable.checker import Impossible
from jepsen_like.injection.traffic import ApplicationTraffic
from jepsen_like.injection.unseen_exceptions import UnseenExceptions
from jepsen_like.sim.node.clients.callers import Caller, addresses, run_client_process
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.verdict import Violation
from jepsen_like.user.client import NoSingleShard, Recording, SimulatedClient
from jepsen_like.user.monitored_machine import MonitoredMachine, monitored_machines, monitored_successor
from jepsen_like.user.probe import Probe
from jepsen_like.user.user_code import UserCode
from raftlog.checks.detectors.tracing import describe
from raftlog.checks.diagnosis.failure_trace import SeenCall
from raftlog.checks.replay import encoded_state
from raftlog.checks.state_access import at_log_time
from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.core.topology import shard_name
from raftlog.machine.call_errors import CallFailed, CallUnknown, MachineFault
from raftlog.machine.errors import MachineError
from raftlog.machine.optional.protocols import LogClock
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.testing.determinism_guard import Unsealed

if TYPE_CHECKING:
    from jepsen_like.sim.node.hosts.host import Host
    from jepsen_like.sim.node.world import World

INVARIANT_PERIOD: Micros = 500_000
"""Virtual time between two checks of the invariant on the machines of all nodes."""
SEARCH_BUDGET = 5_000_000
"""The max steps of the linearizability checker."""


class _FirstMachine(Probe):
    """The state machine of group 0 in a run with shards."""

    name = "LabCoordinator"


class UserWorkload:
    """A `ClientWorkload` that runs the user's code for a single run.

    `monitored` creates monitored state machines, whose violations fail this run. They run in group 0 (`machine`),
    or else in the shards, and group 0 then answers only probes.
    """

    machine: Callable[[], StateMachine]
    later: Sequence[Callable[[], StateMachine]] = ()

    def __init__(self, code: UserCode) -> None:
        self.code = code
        allow_faults = code.machine_faults and not code.generates_calls
        self.monitored = monitored_machines(code.machine, self._report, allow_faults=allow_faults)
        self.machine = _FirstMachine if code.shards else self.monitored
        self.shards = code.shards
        """The number of shards, or the number that the latest split has asked for."""
        self.recording = Recording(code.records)
        self.shared: dict[str, Any] = {}
        self.clients: list[SimulatedClient] = []
        self.applications: list[ApplicationTraffic] = []
        self.entries_of_first_class: dict[GroupId, int] = {}
        """After an upgrade, the number of each group's entries that were committed before it."""
        self.stopped_early: list[str] = []
        """A description of each time limit that cut the run or its checks short."""
        self.unseen = UnseenExceptions()
        self.output = ""
        """What the state machine printed during the run, unless that was shown at once."""
        self.is_conclusive = True
        """False if the history checker ran out of steps or could not decide."""
        self._undoes_faults = traits_of(type(code.machine())).undoes_faults
        self.has_faulted = False
        """Whether a generated call raised an undeclared exception, and was not rolled back.

        The invariant is no longer checked afterwards, because the call may have left a state that real clients
        cannot produce.
        """
        self.calls_before_failure: list[SeenCall] = []
        """The calls just before the run's failure, such as the last calls of a client whose workload raised."""
        self._world: World | None = None

    @property
    def acknowledged(self) -> int:
        """The number of acknowledged calls made by the user's code."""
        of_applications = sum(traffic.executed_calls for traffic in self.applications)
        return sum(client.acknowledged for client in self.clients) + of_applications

    def add_class(self, world: "World", machine: type[StateMachine]) -> int:
        """Make a new version of the user's class available to the nodes, and return its index."""
        self._undoes_faults &= traits_of(machine).undoes_faults
        monitored = monitored_successor(machine, self._report, allow_faults=self.code.machine_faults)
        for group in world.live_groups[1:] if self.code.shards else [world.first]:
            self.entries_of_first_class.setdefault(group.id, len(group.checker.log))
            group.machines.add(monitored)
        # A host has one index for all its groups.
        return world.machines.add(self.machine) if self.code.shards else len(world.machines.classes) - 1

    def _report(self, violation: Violation) -> None:
        if violation.oracle == "fault" and self.code.generates_calls:
            self.has_faulted = not self._undoes_faults
        elif self._world is not None:
            self._world.fail_run(violation)

    def client(self, name: str, connected: Callable[[], Any]) -> SimulatedClient:
        """Create and register a client for this run."""
        client = SimulatedClient(name, connected, self.recording, self.shared, self.shards)
        self.clients.append(client)
        return client

    def routed(self, caller: Caller) -> Caller:
        """Return a caller whose calls go to the user's state machine."""
        return _calling(caller, self.code.sharded_name) if self.code.shards else caller

    def groups(self, world: "World") -> list[SimGroup]:
        """Return the shards by id, or else group 0. The parents of started children are left out."""
        if splits := world.listed.splits:
            return [world.groups[id] for id in world.listed.topology.heirs(*splits[-1].parents)]
        return world.live_groups[1:] if self.code.shards else [world.first]

    def begin(self, world: "World") -> None:
        """Attach the workload to the simulated world, and start checking the invariant periodically. Idempotent."""
        if self._world is None:
            self._world = world
            if self.code.invariant is not None:
                world.call_later(INVARIANT_PERIOD, self._check_periodically)

    # -- under faults

    async def run_client(self, caller: Caller, until: float) -> None:
        """Repeat the user's workload at random intervals until the virtual time `until`."""
        self.begin(caller.world)
        client, loop = self.client(caller.name, _connected(self.routed(caller))), caller.world.loop
        while True:
            await asyncio.sleep(caller.random.expovariate(self.code.rate))
            if loop.time() >= until:
                return
            task = loop.create_task(self.run_action(client, caller.random))
            try:
                # After `until`, let a pending call finish, but cancel an action that only sleeps or loops.
                while not task.done() and (loop.time() < until or client.pending_calls):
                    await asyncio.wait((task,), timeout=min(max(until - loop.time(), 0.05), 1.0))
            finally:
                await _cancel(task)

    async def run_action(self, client: SimulatedClient, random: Random) -> None:
        """Call the user's workload once.

        Raises:
            Violation: the workload raised an exception that calls under faults are not expected to raise.
        """
        assert self.code.workload is not None, "the user gave no workload"
        try:
            await self.code.workload(client, random)
        except BaseException as error:
            if isinstance(error, asyncio.CancelledError) or self._is_expected_error(error):
                return
            self.calls_before_failure = self.calls_before_failure or self.recording.last_calls(client.name)
            raise violation_from(error, client.name, "workload") from error

    def _is_expected_error(self, error: BaseException) -> bool:
        """Return whether an exception is an expected outcome of a call under faults."""
        if isinstance(error, BaseExceptionGroup):
            return all(self._is_expected_error(inner) for inner in error.exceptions)
        if isinstance(error, NoSingleShard):
            return False
        allowed = (CallFailed, CallUnknown, MachineError)
        return isinstance(error, (*allowed, MachineFault) if self.code.machine_faults else allowed)

    def _check_periodically(self) -> None:
        world = self._world
        assert world is not None, "the run has not begun"
        if world.problem is not None or world.trace.closed:
            return
        self.check_invariant(world)
        world.call_later(INVARIANT_PERIOD, self._check_periodically)

    def check_invariant(self, world: "World") -> None:
        """Check the user's invariant on the running replicas of each group, and fail the run on a violation."""
        if self.code.invariant is None or self.has_faulted:
            return
        try:
            for group in self.groups(world):
                if not (machines := [*machines_of(world, group.id).values()]):
                    continue
                check = partial(self.code.broken_invariant, *machines)
                if (problem := at_log_time(machines[0], _latest_clock(world, group.id), check)) is not None:
                    world.fail_run(Violation("invariant", with_shard(group, problem)))
        except Unsealed as error:
            world.fail_run(Violation("sealed", str(error)))

    # -- after the faults

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Check that a node serves requests, using probe calls that do not affect the user's state machine."""
        for number in range(calls):
            await caller.call(Probe.jepsen_like_read if number % 3 == 2 else Probe.jepsen_like_write)

    async def audit(self, caller: Caller) -> None:
        """Check that all shards serve requests, and call the user's `afterwards` function, if there is one."""
        if not self.code.shards:
            await self._audit(caller)
            return
        # `caller` stays at one node, which need not have every shard.
        world = caller.world
        await run_client_process(
            world, f"{caller.name}-shards", addresses(world.hosts), self._audit, deadline=caller.deadline
        )

    async def _audit(self, caller: Caller) -> None:
        for shard in range(self.shards):
            await _calling(caller, shard_name(self.code.sharded_name, shard)).call(Probe.jepsen_like_write)
        if self.code.afterwards is not None:
            await self.run_afterwards(caller.name, _connected(self.routed(caller)))

    async def run_afterwards(self, name: str, connected: Callable[[], Any]) -> None:
        """Call the user's `afterwards` function with a new client named `name`."""
        assert self.code.afterwards is not None, "the user gave no `afterwards` function"
        try:
            await self.code.afterwards(self.client(name, connected))
        except Violation:
            raise
        except Exception as error:
            self.calls_before_failure = self.calls_before_failure or self.recording.last_calls(name)
            raise violation_from(error, name, "afterwards") from error

    def check_run(self, world: "World") -> None:
        """Run the final checks: the invariant, the equality of the replicas' states, and the history."""
        self.check_invariant(world)
        for group in self.groups(world):
            self._check_states(world, group)
        self.check_history()

    def check_history(self) -> None:
        """Check the history with the user's check function or model.

        Raises:
            Violation: the check found an anomaly, or the history is not linearizable.
        """
        if self.code.check is not None:
            self._use_finding(self.code.check(self.recording.history))
        if self.code.model is not None:
            self._check_model(self.code.model)

    def _use_finding(self, finding: Finding) -> None:
        self.is_conclusive = finding.verdict is not Verdict.UNKNOWN
        if finding.anomalies:
            more_text = f" ({len(finding.anomalies) - 1} more)" if len(finding.anomalies) > 1 else ""
            raise Violation("check", f"{finding.anomalies[0]}{more_text}")

    def _check_model(self, model: Model) -> None:
        result = check_linearizable(self.recording.history, model, budget=SEARCH_BUDGET)
        self.is_conclusive = result.verdict is not Verdict.UNKNOWN
        if result.impossible is not None:
            raise Violation("linearizable", _explain(result.impossible))

    def _check_states(self, world: "World", group: SimGroup) -> None:
        """Check that nodes with the same applied index have the same state."""
        first_by_index: dict[int, tuple[str, bytes]] = {}
        for name, (applied, machine) in sorted(_states(world, group.id).items()):
            state = encoded_state(machine)
            first_name, first_state = first_by_index.setdefault(applied, (name, state))
            if first_state != state:
                problem = f"have applied the same {applied} entries and are in different states"
                raise Violation("state", with_shard(group, f"{first_name} and {name} {problem}"))


def with_shard(group: SimGroup, problem: str) -> str:
    """Return a failure message with the name of its shard, if the group is a shard."""
    return problem if group.listed is None else f"in shard {group.listed.name}: {problem}"


def machines_of(world: "World", group: GroupId = META_GROUP) -> dict[str, StateMachine]:
    """Return the user's state machine on each running node, by node name."""
    return {name: machine for name, (_, machine) in sorted(_states(world, group).items())}


def _states(world: "World", group: GroupId) -> dict[str, tuple[int, StateMachine]]:
    """Return the applied index and the user's state machine of each running node, by node name."""
    states = {}
    for host in world.hosts:
        if (state := _state_of(host, group)) is not None:
            states[host.name] = state
    return states


def _latest_clock(world: "World", group: GroupId) -> LogClock:
    """Return the clock of the replica that has applied the latest entry."""
    nodes = (host.node for host in world.hosts if host.node is not None and group in host.node.replicas)
    return max(
        (node.replica(group).state.applier.log_clock for node in nodes), key=lambda clock: clock.log_time
    )


def _state_of(host: "Host", group: GroupId) -> tuple[int, StateMachine] | None:
    if host.node is None or group not in host.node.replicas:
        return None
    state = host.node.replica(group).state
    machine = state.applier.machine
    assert isinstance(machine, MonitoredMachine), f"{host.name} runs {machine}"
    return (state.applier.applied.index, machine.inner) if state.may.inspect else None


def violation_from(error: BaseException, client: str, check_name: str) -> Violation:
    """Convert an exception from the user's code into a violation. `check_name` names the part of the code that
    raised."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, Violation):
        return error
    if isinstance(error, Unsealed):
        return Violation("sealed", str(error))
    return Violation(check_name, f"{client}: {describe(error)}")


def _explain(impossible: Impossible) -> str:
    """Explain why a history is not linearizable."""
    if not impossible.is_certain:
        return f"no order of the calls up to {impossible.operation} explains their results"
    longest = max(impossible.prefixes, key=lambda prefix: len(prefix.order), default=None)
    if longest is None:
        return f"nothing explains {impossible.operation}"
    after_text = f" after {longest.order[-1]}" if longest.order else ""
    return (
        f"no order of the calls explains {impossible.operation}: the model is in"
        f" {longest.state!r} by then{after_text}"
    )


def _calling(caller: Caller, name: str) -> Caller:
    return Caller(caller.world, caller.name, caller.client.machine(name), caller.random, caller.deadline)


def _connected(caller: Caller) -> Callable[[], Any]:
    async def connected() -> Caller:
        return caller

    return connected


async def _cancel(task: asyncio.Task[None]) -> None:
    """Cancel a workload task, and re-raise any exception other than the cancellation."""
    task.cancel()
    await asyncio.wait((task,))
    if not task.cancelled():
        task.result()
