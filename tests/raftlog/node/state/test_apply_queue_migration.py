"""A long migration of a state machine to its next class does not block the node's event loop."""

import asyncio
import threading

import msgspec
import pytest

from raftlog import Context, Machine, command
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import SESSIONS
from raftlog.node.applying.machine_thread import ThreadRunner
from raftlog.node.state import apply_queue as applying_module
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.util.clock import SystemClock
from tests.support.cluster import (
    SimulatedCluster,
    client_of,
    cluster_test,
    current_leader,
    node_of,
    submit,
    wait_for_leader,
)
from tests.support.logs import Log, opening

BEGUN, MAY_END = threading.Event(), threading.Event()


class Small(Machine):
    name = "Grown"
    count: int = 1


class Large(Machine, predecessor=Small):
    name = "Grown"
    version = 2
    count: int = 0

    def migrate(self, old: Small) -> None:
        BEGUN.set()
        MAY_END.wait()
        self.count = old.count + 1


async def test_long_migration_does_not_block_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(applying_module, "OVERRUN_TIMEOUT", 0)
    late = asyncio.Event()
    applying = ApplyQueue(
        Large,
        META_GROUP,
        SystemClock(),
        lambda text, fields: None,
        ThreadRunner(),
        versions=Versions(LEVEL, 1),
    )
    applying.on_late = late.set
    rise = Log().rise(version=2)
    applying.restart_from_empty()
    applying.target_index = rise.index
    applying.add_entries([rise])
    assert not applying.step(0, lambda entry: None)
    BEGUN.wait()
    assert applying.running
    assert not applying.busy
    assert not applying.stopped, "the leader would step down"
    assert applying.problem == "the migration of Grown is still running, and everything waits for it"
    MAY_END.set()
    await late.wait()
    assert [(each.entry, each.results) for each in applying.step(0, lambda entry: None)] == [(rise, [])]
    assert isinstance(applying.applier.machine, Large)
    assert applying.applier.machine.count == 2


class Before(Machine):
    name = "Guests"
    open: int = 0

    @command
    def enter(self) -> int:
        self.open += 1
        return self.open

    def session_ended(self, session: int, context: Context) -> None:
        raise KeyError(session)


class After(Before, predecessor=Before):
    name = "Guests"
    version = 2

    def migrate(self, old: Before) -> None:
        raise ValueError("two guests of one name")


@cluster_test(machine=After)
async def test_failures_without_a_caller_are_reported_to_operators(world: SimulatedCluster) -> None:
    """Also after a restart."""
    leader = await wait_for_leader(world)
    [opened] = await submit(node_of(leader), [opening()]).wait()
    session = msgspec.msgpack.decode(opened.body)
    closing = Command(0, 0, 0, SESSIONS, 1, encode_call(Sessions.close, session))
    await submit(node_of(leader), [closing]).wait()
    await asyncio.sleep(1)
    await leader.crash()
    await leader.start()
    await wait_for_leader(world)
    await asyncio.sleep(0.2)  # until the one that was restarted has applied its log
    for host in world.hosts:
        node = node_of(host)
        said = "\n".join(node.impairments)
        assert "the migration to version 2 of the machine has failed at entry" in said
        assert "ValueError: two guests of one name; version 1 of the class serves" in said
        assert "Guests.session_ended raised KeyError" in said
        assert node.measures().problems["migration_failed"]
        assert node.serving
    assert any("'level': 'error'" in line and "Guests.migrate raised" in line for line in world.log)


class Plain(Machine):
    name = "Growing"


class Extended(Machine, predecessor=Plain):
    name = "Growing"
    version = 2

    def migrate(self, old: Plain) -> None:
        pass

    @command
    def greet(self) -> str:
        return "hello"


@cluster_test(machine=Plain)
async def test_a_new_command_is_not_malformed_before_the_new_class_runs(world: SimulatedCluster) -> None:
    world.machine = Extended
    greeting = [Command(0, 0, 0, 1, 2, encode_call(Extended.greet))]
    for host in world.hosts:
        await host.stop()
        await host.start()
    # Poll more often than an entry takes to commit, so that a command arrives between the append and the apply.
    while True:
        if (leader := current_leader(world)) is not None:
            node = node_of(leader)
            if node.status().membership.versions.command_version == 2:
                break
        await asyncio.sleep(0.00005)
    assert isinstance(node.replica(META_GROUP).applier.machine, Plain)
    assert node.rejections(META_GROUP, greeting)[0].kind is Kind.FAILED, "the client must retry"
    async with client_of(world, "app") as client:
        assert await client.call(Extended.greet) == "hello"
