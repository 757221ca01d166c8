"""A fault that cannot fire is an error, and a fault that has not fired causes a warning."""

import warnings

import pytest

from jepsen_like import AsyncRaftCluster, FaultMissed, FaultMissedWarning, faults, simulate
from jepsen_like.real.raft_cluster import check_options, raft_cluster
from statemachines.counter import Counter
from tests.jepsen_like.injection.machines import Tally
from tests.jepsen_like.user.pytest_subprocess import run_pytest

SIMULATED = """
import pytest
from raftlog import CallUnknown
from tests.jepsen_like.injection.machines import NewTally, Tally

pytestmark = pytest.mark.simulate(machine=Tally, seeds=2, another_process=False, slow=None, limit="100s")


async def call(cluster, fault, method=Tally.bind):
    async with cluster.application().client() as client:
        fault(cluster.application())
        await client.outcome(method)


async def test_slip(cluster):
    await call(cluster, lambda app: app.lose_response("bnid"))


async def test_unknown(cluster):
    await call(cluster, lambda app: app.lose_response("unbind"))


async def test_missed(cluster):
    await call(cluster, lambda app: app.lose_request("add"))


async def test_unused(cluster):
    await call(cluster, lambda app: cluster.application("idle").cut_off())


async def test_one_side(cluster):
    cluster.partition(cluster.nodes)


async def test_endless(cluster):
    await cluster.sleep(101)


async def test_fired_under_one_seed(cluster):
    await call(cluster, lambda app: app.lose_response("bind"), Tally.time if cluster.seed else Tally.bind)


async def test_added_later(cluster):
    async with cluster.application().client() as client:
        cluster.application().lose_response("total_at_migration")
        await cluster.leader()
        await cluster.rolling_upgrade(NewTally)
        with pytest.raises(CallUnknown):
            await client.call(NewTally.total_at_migration)
"""


@pytest.mark.slow
def test_in_simulations(tmp_path):
    (tmp_path / "test_it.py").write_text(SIMULATED)
    output = run_pytest(tmp_path, "--tb=line")
    assert "6 failed, 2 passed" in output, output
    for text in (
        "'bnid' is no method of Tally (did you mean 'bind'?)",
        "never fired: 'unbind' is no method of Tally",
        "never fired: no such call was sent; its calls were bind",
        "never fired: the application has no client",
        "a partition needs a node on each of two sides",
        "raise the mark's option `limit`",
    ):
        assert text in output


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.asyncio
async def test_on_real_nodes(tmp_path):
    with (
        warnings.catch_warnings(record=True, action="always") as caught,
        raft_cluster(tmp_path, machine=Tally, nodes=1) as cluster,
    ):
        app = cluster.application()
        with pytest.raises(FaultMissed, match="did you mean 'bind'"):
            app.lose_response("bnid")
        with pytest.raises(ValueError, match="two sides"):
            cluster.partition()
        AsyncRaftCluster(cluster).kill("n9")
        app.lose_request("unbind")
        async with AsyncRaftCluster(cluster).application().client(deadline=60) as client:
            await client.call(Tally.bind)
        with pytest.raises(FaultMissed, match="'unbind' is no method of Tally"):
            cluster.check()
        cluster.heal()
        app.lose_response(Tally.add)
    assert [warning.category for warning in caught] == [FaultMissedWarning] * 2
    assert "nothing awaited it, and it has failed: there is no node 'n9'" in str(caught[0].message)
    assert "next add" in str(caught[1].message)


def test_mistyped_options_fail_before_a_node_starts(tmp_path):
    with pytest.raises(ValueError, match="did you mean 'volatile'"), raft_cluster(tmp_path, disk="volatil"):
        pass
    with pytest.raises(ValueError, match="at least 1"), raft_cluster(tmp_path, nodes=0):
        pass
    with pytest.raises(TypeError, match="did you mean 'scope'"):
        check_options({"scop": "module"}, "scope")
    assert not list(tmp_path.iterdir())


async def add(client, random):
    await client.call(Counter.add, 1)


def test_a_scheduled_fault_that_cannot_fire_is_rejected():
    with pytest.raises(ValueError, match="did you mean 'leader'"):
        simulate(Counter, add, faults=[faults.Kill(at=0, nodes=("laeder",), down="1us")])
    with pytest.raises(ValueError, match="two sides"):
        simulate(Counter, add, faults=[faults.Partition(at=0, sides=(("n1",),), span="1us")])


@pytest.mark.medium
def test_a_scheduled_fault_that_was_always_skipped_is_reported():
    early = faults.Kill(at=0, nodes=("leader",), down="1us")
    with pytest.warns(FaultMissedWarning, match='"kill leader" at 0 s never fired'):
        simulate(Counter, add, seeds=1, span="2s", faults=[early], another_process=False, slow=None)
