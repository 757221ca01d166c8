"""The checks of the simulator's node tier report planted bugs, each by its name, and faults without effect."""

import asyncio
from collections.abc import Callable, Sequence
from random import Random

import msgspec
import pytest

from jepsen_like.faults import LEADER, Crash, Hang, Kill, Partition, Pause
from jepsen_like.sim.node import Simulation, recovery
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.node.clients.registers import Registers
from jepsen_like.sim.node.clients.workloads import Workloads
from jepsen_like.sim.node.hosts.hardware import Drive
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Run
from raftlog import Context, command, query
from raftlog.client import Calls
from raftlog.node import Node
from raftlog.testing.disk_contents import DiskContents
from raftlog.testing.loop import SimLoop
from raftlog.testing.network import SimNetwork
from statemachines.kv import KeyValue, Versioned
from tests.jepsen_like.sim.node.plan_builders import SECOND, START, plan
from tests.support.polling import until

pytestmark = pytest.mark.slow

NAMES = ("n1", "n2", "n3")


def run_plan(made: Plan, machine: Callable[[], KeyValue] = KeyValue) -> Run:
    workload = Workloads(made)
    workload.machine = machine
    return Simulation(made, workload=workload).run()


def test_a_disk_that_does_not_sync_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    apply_faults = Drive.apply_faults

    def lie(drive: Drive) -> None:
        apply_faults(drive)
        drive.disk.ignores_sync = lambda name: True

    monkeypatch.setattr(Drive, "apply_faults", lie)
    crashes = [Crash(at=START + step * SECOND, nodes=NAMES, down=300_000) for step in range(3)]
    run = run_plan(plan(*crashes, span=8 * SECOND))
    assert (run.outcome, run.oracle) in [("failed", "I11"), ("failed", "I2"), ("failed", "recovery")], (
        run.problem
    )


def test_synced_data_lost_in_recovery_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    """What was called durable is gone after the crash, and the log is whole: only who remembers promises can tell."""
    after_crash = DiskContents.after_crash
    older: list[dict[str, bytes]] = []

    def back_in_time(platter: DiskContents, random: Random) -> DiskContents:
        older.append(after_crash(platter, random).contents())
        return DiskContents(older[0])

    monkeypatch.setattr(DiskContents, "after_crash", back_in_time)
    crashes = [Crash(at=START + step * SECOND, nodes=("n1",), down=300_000) for step in range(2)]
    assert run_plan(plan(*crashes)).oracle in ("I11", "I2")


class Divergent(KeyValue):
    """Each replica has a number of its own, and writes depend on it."""

    made = 0
    _own: int

    def __init__(self) -> None:
        super().__init__()
        Divergent.made += 1
        self._own = Divergent.made

    @command
    def put(self, context: Context, key: str, value: bytes) -> int:
        self._version += self._own
        return super()._write(context, key, value)


def test_diverging_replicas_are_a_violation() -> None:
    assert run_plan(plan(), Divergent).oracle == "I5"


class Stale(KeyValue):
    """Reads show the value before the last one."""

    _before: dict[str, Versioned]

    def __init__(self) -> None:
        super().__init__()
        self._before = {}

    @command
    def put(self, context: Context, key: str, value: bytes) -> int:
        if key in self._items:
            self._before[key] = self._items[key]
        return super()._write(context, key, value)

    @query
    def get(self, key: str) -> Versioned | None:
        return self._before.get(key)


def test_stale_reads_are_a_violation() -> None:
    assert run_plan(plan(), Stale).oracle in ("client", "linearizable")


class Forgetful(KeyValue):
    """Acknowledges every tenth write and does nothing."""

    _calls: int = 0

    @command
    def put(self, context: Context, key: str, value: bytes) -> int:
        self._calls += 1
        if self._calls % 10 == 0:
            self._version += 1
            return self._version
        return super()._write(context, key, value)


def test_a_lost_write_is_a_violation() -> None:
    assert run_plan(plan(), Forgetful).oracle in ("client", "linearizable")


def test_a_client_that_never_ends_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    async def never(workload: Registers, caller: Caller, key: str) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(Registers, "_read", never)
    run = run_plan(plan())
    assert (run.oracle, "have not finished" in run.problem) == ("client", True), run.problem


def test_a_call_without_an_outcome_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    async def never(calls: Calls, *call: object) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr(Calls, "call", never)
    run = run_plan(plan())
    assert (run.oracle, "has no outcome" in run.problem) == ("client", True), run.problem


def test_a_cluster_that_does_not_recover_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimNetwork, "restore", lambda network, origin, target: None)
    split = Partition(at=START, sides=(("n1",), ("n2",), ("n3",)), span=SECOND)
    assert run_plan(plan(split)).oracle == "liveness"


def test_an_exception_in_a_node_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(node: Node, now: int) -> None:
        raise KeyError("a defect")

    monkeypatch.setattr(Node, "_maintain", broken)
    run = run_plan(plan())
    assert (run.oracle, "KeyError" in run.problem) == ("assertion", True)


# -- a nemesis that does nothing


def test_a_partition_that_leaks_makes_the_run_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimNetwork, "cut", lambda network, origin, target: None)
    run = run_plan(plan(Partition(at=START, sides=((LEADER,), NAMES), span=SECOND)))
    assert (run.outcome, "is cut, and a frame arrives" in run.problem) == ("invalid", True)


def test_a_hung_host_that_reads_makes_the_run_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimNetwork, "hang", lambda network, host: None)
    run = run_plan(plan(Hang(at=START, nodes=(LEADER,), span=SECOND)))
    assert (run.outcome, "is hung, but receives a frame" in run.problem) == ("invalid", True)


def test_a_paused_host_that_goes_on_makes_the_run_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimLoop, "pause", lambda loop, host: None)
    run = run_plan(plan(Pause(at=START, nodes=(LEADER,), span=SECOND)))
    assert (run.outcome, "is paused, but sends a frame" in run.problem) == ("invalid", True)


def test_a_kill_without_effect_misses_the_gate_of_restarts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Host, "kill", lambda host: None)
    monkeypatch.setattr("jepsen_like.sim.node.world.World.end", _end)
    run = run_plan(plan(Kill(at=START, nodes=NAMES, down=SECOND)))
    assert run.faults == {"kill": 1}
    assert "event/restart" not in run.coverage, "the gate of restarts would pass"


async def _end(world: object) -> None:
    """Without killing: by losing power."""
    hosts: list[Host] = world.hosts  # type: ignore[attr-defined]
    world.trace.close()  # type: ignore[attr-defined]
    for host in hosts:
        host.lose_power()
    for host in hosts:
        await host.wait_unwound()


# -- no false alarm


def test_a_transfer_by_priority_may_be_under_way_when_the_quiet_time_begins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    equal, moving = recovery._check_equal_states, []

    async def equal_and_moving(world: World, hosts: Sequence[Host], group: int) -> None:
        await equal(world, hosts, group)
        core = hosts[0].core_of(group)
        await until(lambda: moving or core.role.leader is None, timeout=None, interval=0.0001)
        moving.append(world.statuses(hosts)[0].term)

    monkeypatch.setattr(recovery, "_check_equal_states", equal_and_moving)
    away = Kill(at=START, nodes=("n3",), down=2 * SECOND)
    preferred = msgspec.structs.replace(plan(away, span=6 * SECOND), priorities=(0, 0, 1))
    run = run_plan(preferred)
    assert (run.outcome, run.problem) == ("passed", "")
    assert moving, "no transfer was under way"
