"""Commands that a later release adds to a state machine are refused until all nodes of a rolling upgrade know them."""

import asyncio

import msgspec

from raftlog import command, encode_call
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.machine.result import Kind, Result
from raftlog.past.levels import RELEASE_0_5
from tests.support.cluster import (
    TIMEOUT,
    SimulatedCluster,
    additions,
    cluster_test,
    kinds,
    node_of,
    submit,
    wait_for_equal_counters,
    wait_for_leader,
)
from tests.support.polling import until
from tests.support.tally import Tally


class Later(Tally):
    """The next release of the machine."""

    name = Tally.name
    version = 2

    @command
    def drop(self, name: str) -> int:
        return self.counts.pop(name, 0)


NEW = Command(0, 0, 0, 1, 2, encode_call(Later.drop, "x"))
OLD = msgspec.structs.replace(additions()[0], machine_version=2)
"""What a client with the later class makes of a command that both have."""


def refusal_of_new_command(world: SimulatedCluster, at: int) -> Result | None:
    """Why a node would not let a command of the later version into the log."""
    return node_of(world.hosts[at]).rejections(META_GROUP, [NEW]).get(0)


@cluster_test(level=RELEASE_0_5 - 1)  # a log that names no code
async def test_a_new_command_is_refused_until_every_node_has_it(world: SimulatedCluster) -> None:
    world.machine = Later
    for host in world.hosts[:2]:
        await host.stop()
        await host.start()
        await wait_for_leader(world)
    for at in (0, 1):
        refused = refusal_of_new_command(world, at)
        assert refused.kind is Kind.FAILED
        assert b"'drop' speaks version 2 of the state machine, the cluster 1" in refused.body
        assert kinds(await submit(node_of(world.hosts[at]), [*additions(), OLD]).wait()) == {Kind.OK}
    await asyncio.sleep(3)
    assert refusal_of_new_command(world, 0) is not None, "one node does not know it"

    await world.hosts[2].stop()
    await world.hosts[2].start()
    leader = await wait_for_leader(world)
    await until(lambda: not any(refusal_of_new_command(world, at) for at in range(3)), TIMEOUT, interval=0.02)
    assert kinds(await submit(node_of(leader), [NEW]).wait()) == {Kind.OK}
    await wait_for_equal_counters(world, 0)


class Renumbered(Tally):
    """A later release with the same commands: only what they do is new."""

    name = Tally.name
    version = 2


@cluster_test()
async def test_during_an_upgrade_later_clients_can_call_old_commands(world: SimulatedCluster) -> None:
    world.machine = Renumbered
    for host in world.hosts[:2]:
        await host.stop()
        await host.start()
        await wait_for_leader(world)
    assert [node_of(host).rejections(META_GROUP, [OLD]) for host in world.hosts] == [{}] * 3


@cluster_test(machine=Later)
async def test_a_new_cluster_allows_its_machines_version_at_once(world: SimulatedCluster) -> None:
    await wait_for_leader(world)
    await asyncio.sleep(0.2)
    assert [refusal_of_new_command(world, at) for at in range(3)] == [None] * 3


@cluster_test()
async def test_a_command_accepted_under_an_undone_raise_is_refused(world: SimulatedCluster) -> None:
    """It waits at a leader that steps down, and the raise is lost: the next leader's log has neither."""

    leader = node_of(await wait_for_leader(world))
    replica = leader.replicas[META_GROUP]
    replica.command_versions._membership = None  # as it was before the entry was overwritten
    answers = submit(leader, [NEW])
    assert kinds(await answers.wait()) == {Kind.FAILED}
    assert kinds(await submit(leader, additions()).wait()) == {Kind.OK}


@cluster_test()
async def test_a_command_that_no_class_has_yet_is_marked_in_the_log(world: SimulatedCluster):
    leader = node_of(await wait_for_leader(world))
    unversioned = msgspec.structs.replace(NEW, machine_version=1)
    results = await submit(leader, [*additions(), unversioned, *additions()]).wait()
    assert [result.kind for result in results] == [Kind.OK, Kind.BAD_COMMAND, Kind.OK]
    world.machine = Later
    for host in world.hosts:
        await host.stop()
        await host.start()
        await wait_for_leader(world)
    await until(lambda: sum("its code is in force" in line for line in world.log) >= len(world.hosts))
    await wait_for_equal_counters(world, 2)
