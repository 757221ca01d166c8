"""What operators see of a cluster with several machines, and how long their changes wait."""

import asyncio

import pytest

from raftlog.admin.members import CannotJoin, ChangeUnknown, Members, commands
from raftlog.admin.members import join as ask_to_join
from raftlog.admin.reports.status import cluster_problem, cluster_warnings, machine_values
from raftlog.admin.state_comparison import ComparisonResult, compare
from raftlog.core.membership import Member
from raftlog.core.membership_change import Remove
from raftlog.core.versions import LEVEL, Versions
from raftlog.node.membership_sync import MembershipFollower
from tests.integration.groups.machines import (
    Notes,
    add_machine,
    assert_kept,
    join,
    leader_in,
    leaders,
    remove_machine,
    with_two_machines,
)
from tests.raftlog.server.http.support import sample_values
from tests.support.cluster import SimulatedCluster, client_of, cluster_test, leader_of, node_of
from tests.support.polling import until
from tests.support.tally import Tally


def members_of(world: SimulatedCluster) -> Members:
    return Members(world.operator(), [f"{host.name}:2" for host in world.founders])


async def answers_of(world: SimulatedCluster):
    members = members_of(world)
    return await members.operator.statuses(members.known)


@pytest.mark.medium
@cluster_test(non_members=1)
async def test_old_node_may_be_stopped_as_soon_as_its_replacement_returns(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    old, new = leader_in(world, 1), world.hosts[3]
    await join(world, new, replaces=old.id)
    await members_of(world).until_voter(new.id, patience=30)
    other, last = (host for host in world.founders if host is not old)
    await old.crash()
    await other.crash()
    await assert_kept(world, [last, new])


@cluster_test()
async def test_repeated_removal_waits_for_machines_that_have_not_followed(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    members, old = members_of(world), next(host for host in world.hosts if host is not leader_of(world))
    pending = f"{old.name} is still a member"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MembershipFollower, "follow", lambda self, now: None)
        view = await members.change([Remove(old.id)], all_groups=False)  # the command was interrupted here
        assert await members.lagging(view) == {"notes": pending, "more": pending}
        assert any(
            f"{pending} (state machines notes, more)" in each
            for each in cluster_warnings(await answers_of(world))
        )
        with pytest.raises(
            ChangeUnknown,
            match=rf"{pending} \(state machines notes, more\). The change continues in the background",
        ):
            await commands.remove(members, [old.name], force=False, timeout=1)
    await commands.remove(members, [old.name], force=False, timeout=30)
    for group in (1, 2):
        assert leader_in(world, group) is not old
        assert leader_in(world, group).node.status(group).membership.member(old.id) is None


@pytest.mark.medium
@cluster_test()
async def test_node_that_cannot_run_a_machine_is_not_added(world: SimulatedCluster) -> None:
    async def load(listed):
        if listed.name == "more":
            raise ValueError("no module of that name")
        return Notes

    await with_two_machines(world)
    members, new = members_of(world), Member(99, "new", "new:1", "new:2")
    view = await members.view()
    with pytest.raises(
        CannotJoin, match=r"has the state machine more \(tests.integration.groups.machines:Notes\).*no module"
    ):
        await ask_to_join(
            members, new, machine=view.machine, can=Versions(LEVEL), runtime={}, load_class=load
        )
    assert (await members.view()).membership == view.membership


@pytest.mark.medium
@cluster_test()
async def test_terms_leaders_and_states_are_those_of_each_machine(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    members, preferred = members_of(world), leader_in(world, 1)
    other = next(host for host in world.hosts if host is not preferred)
    assert (await commands.transfer(members, other.name, 1))[1] == other.name
    await asyncio.sleep(0.2)
    answers = await answers_of(world)
    assert (cluster_problem(answers), list(cluster_warnings(answers))) == (None, [])
    notes = machine_values(answers)[1]
    assert (notes["name"], notes["leader"], notes["preferred"]) == ("notes", other.name, preferred.name)

    await until(lambda: leader_in(world, 1) is preferred)
    other.node.replicas[1].applier.machine.lines.append("flipped")
    assert (await compare(members, timeout=30, group=2)).differences == ()
    assert [each.node for each in (await compare(members, timeout=30, group=1)).differences] == [other.id]


@pytest.mark.medium
@cluster_test()
async def test_status_names_the_machine_that_is_in_trouble(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    await asyncio.sleep(1)
    answers = await answers_of(world)
    one, two, three = answers.values()
    one.groups[1].digest += 1
    assert cluster_problem(answers).endswith("different versions (state machine notes)")
    one.groups[1].digest -= 1
    del one.groups[2], two.groups[2]
    assert (
        cluster_problem(answers)
        == "no leader is followed by a majority of the nodes that respond (state machine more)"
    )
    assert (
        f"{one.name} has not started all of the cluster's state machines yet (state machine more)"
        in cluster_warnings(answers)
    )
    assert machine_values(answers)[2]["absent"] == [one.name, two.name]
    del one.machines[2], two.machines[2]  # it was removed, and the third node has yet to hear of that
    three.groups[0].applied -= 1
    assert (cluster_problem(answers), list(cluster_warnings(answers))) == (None, [])


@pytest.mark.medium
@cluster_test()
async def test_metrics_name_each_machine_until_it_is_removed(world: SimulatedCluster) -> None:
    await with_two_machines(world)
    node = node_of(leader_of(world))
    assert {("machine_info", "2", "more", "Notes"), ("term", "2")} <= set(sample_values(node))
    await remove_machine(world, "more")
    assert [key for key in sample_values(node) if "2" in key] == []


@pytest.mark.medium
@cluster_test()
async def test_node_that_stops_hands_over_all_its_groups_without_an_election_timeout(
    world: SimulatedCluster,
) -> None:
    await with_two_machines(world)
    await add_machine(world, "last", Notes)
    await until(lambda: sorted(leaders(world).values()) == [1, 1, 2])
    old, longest = leader_in(world, 0), 0.0
    assert leaders(world)[old.name] == 2
    election_timeout = old.node.settings.election_timeout / 1e6

    async def write(client, *call) -> None:
        nonlocal longest
        for _ in range(100):
            began = world.loop.time()
            await client.call(*call)
            longest = max(longest, world.loop.time() - began)
            await asyncio.sleep(0.005)

    async with client_of(world, "e") as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(write(client, Tally.add, "a", 1))
        for name in ("notes", "more", "last"):
            tasks.create_task(write(client.machine(name), Notes.note, "line"))
        await asyncio.sleep(0.2)
        await old.node.drain(5)
        assert old.name not in leaders(world)
        await old.stop()
    assert longest < election_timeout / 2


def test_a_missing_digest_is_explained_by_the_release() -> None:
    result = ComparisonResult(
        index=9,
        names={1: "n1", 2: "n2"},
        same=(1,),
        differences=(),
        missing=(2,),
        fenced=(),
        other_releases={2: "raftlog 0.2.0, build ab"},
    )
    assert result.lines()[-1].startswith("n2 runs another release than the leader (raftlog 0.2.0, build ab)")
