"""The recovery phase allows for changes that were requested during the faults and take effect afterwards."""

import asyncio
from types import SimpleNamespace as Stub
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from jepsen_like.faults import MemberChange
from jepsen_like.sim.node import recovery
from jepsen_like.sim.notation import membership
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import MembershipAt
from tests.jepsen_like.sim.node.hosts.worlds import running
from tests.jepsen_like.sim.node.plan_builders import plan

pytestmark = pytest.mark.virtual_time


async def test_a_removed_group_needs_no_leader() -> None:
    async def remove_group_and_check(timeout, condition) -> bool:
        assert not condition()
        world.live_groups.pop()
        return condition()

    groups = [Stub(id=META_GROUP), Stub(id=GroupId(1))]
    world = Stub(plan=plan(), live_groups=groups, wait_until=remove_group_and_check)
    with patch.object(recovery, "_follow_one_leader", return_value=False):
        await recovery._check_leader(world, [], GroupId(1))


async def test_groups_have_not_converged_while_a_request_is_open() -> None:
    node = Stub(
        applier=Stub(applied=Stub(index=5)),
        core=Stub(status=lambda: Stub(last=5)),
        groups=lambda: (META_GROUP,),
        group_requests=0,
    )
    host = Stub(id=1, name="n1", node=node)
    world = Stub(leader=lambda: host, live_groups=[Stub(id=META_GROUP)], listed=Stub(is_on=lambda *_: True))
    assert not list(recovery._convergence_problems(world, [host]))
    node.group_requests = 1
    assert list(recovery._convergence_problems(world, [host]))


async def test_membership_is_not_stable_while_a_learner_awaits_promotion() -> None:
    """The promotion removes a voter, which must not be probed."""
    before, after = membership(["voters=n1", "learners=n2"]), membership(["voters=n2"])
    voter, learner = before.members
    before = replace(before, members=(voter, replace(learner, promote_when_ready=True, replaces=voter.id)))
    state, log = Stub(membership=before), Stub(membership=MembershipAt(1, before))
    hosts = [Stub(id=each, node=Stub(core=Stub(state=state))) for each in before.ids]
    world = Stub(
        plan=plan(MemberChange(at=0, how="replace-later", nodes=("n1", "n2"))),
        loop=asyncio.get_running_loop(),
        checker=Stub(log=log),
        members=lambda among: [host for host in among if host.id in state.membership.ids],
    )

    def promote() -> None:
        state.membership, log.membership = after, MembershipAt(2, after)

    world.loop.call_later(10 * world.plan.settings.election_timeout / 1e6, promote)
    with patch.object(recovery, "_transfer_timeout", return_value=0):
        assert await recovery._complete_changes(world, hosts) == hosts[1:]


async def test_the_audit_gets_more_time_than_the_probe_calls() -> None:
    async def probe(*, calls: float, audit: float) -> None:
        workload = Stub(try_node=lambda *_: asyncio.sleep(calls), audit=lambda _: asyncio.sleep(audit))
        await recovery._check_calls(world, workload, world.hosts)

    async with running(plan(voters=1)) as world:
        limit = recovery.RECOVERY_TIMEOUTS * world.plan.settings.election_timeout / 1e6
        await probe(calls=0, audit=limit + 1)
        with pytest.raises(Violation, match="calls took more than"):
            await probe(calls=limit + 1, audit=0)


async def test_a_node_that_has_lost_its_log_is_awaited_until_it_has_a_snapshot() -> None:
    async with running(plan(voters=1)) as world:
        (host,) = world.hosts
        assert not recovery._needs_state(host, META_GROUP)
        with patch.object(type(host.node.core.state), "lost_whole_log", new=True):
            assert recovery._needs_state(host, META_GROUP)
