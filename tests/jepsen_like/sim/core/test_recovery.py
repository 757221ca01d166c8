"""The core tier's liveness checks allow for the work that faults leave behind, but not for a cluster that is stuck."""

from types import SimpleNamespace as Stub
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from jepsen_like.faults import MemberChange
from jepsen_like.sim.core.recovery import heal
from jepsen_like.sim.plan import Snapshotting, Workload
from jepsen_like.sim.verdict import Violation
from tests.jepsen_like.sim.core.clusters import started
from tests.jepsen_like.sim.node.plan_builders import SECOND, plan

IDLE = replace(plan(), workload=Workload(clients=0, deadline=SECOND))


def test_a_membership_change_gets_more_time_while_a_log_grows() -> None:
    def catch_up_in_three_seconds(entries_per_second: int) -> None:
        change = MemberChange(at=0, how="reshape", nodes=("n1",))
        context, cluster, recovery = started(replace(IDLE, voters=1, faults=(change,)))
        view = Stub(state=Stub(log=Stub(durable=0)), membership=None)
        recovery._healed = [Stub(id=1, running=Stub(view=view))]
        for second in (1, 2, 3):
            context.timeline.at(
                second * SECOND, setattr, view.state.log, "durable", second * entries_per_second
            )
        context.timeline.at(3 * SECOND, lambda: setattr(view, "membership", cluster.committed_membership))
        with patch.object(recovery, "_wait_for_leader"):
            recovery._wait_for_membership_changes(2 * SECOND)

    catch_up_in_three_seconds(entries_per_second=1)
    with pytest.raises(Violation, match="change never completes"):
        catch_up_in_three_seconds(entries_per_second=0)


def test_snapshot_transfers_are_fast_after_healing() -> None:
    policy = Snapshotting(entries=2, most=2, takes=(1_000,), slow=100_000 * SECOND)
    context, cluster, _ = started(plan(snapshot=policy))
    *_, lagging = context.hosts.values()
    cluster.crash(lagging, power=False)
    context.timeline.run_until(3 * SECOND)
    assert not context.counts["event/snapshot-installed"]

    assert lagging in heal(context, cluster)
    context.timeline.run_until(5 * SECOND)
    assert context.counts["event/snapshot-installed"]


def test_convergence_waits_for_a_slow_transfer_that_is_under_way() -> None:
    def converge_after(seconds: int) -> None:
        context, _, recovery = started(replace(IDLE, voters=1, snapshot=Snapshotting(slow=3 * SECOND)))
        recovery._convergence_problem = lambda: "n1 lags" if context.timeline.now < seconds * SECOND else ""
        recovery._wait_for_convergence(2 * SECOND)

    converge_after(4)
    with pytest.raises(Violation, match="n1 lags"):
        converge_after(6)


def test_only_healed_nodes_must_be_idle() -> None:
    context, _, recovery = started(IDLE)
    context.timeline.run_until(3 * SECOND)
    recovery._healed = list(context.hosts.values())
    leader, term = recovery._wait_for_leader(0)
    noisy = next(host for host in recovery._healed if host is not leader)

    def check_with_backlog() -> None:
        context.timeline.at(context.timeline.now + 1, setattr, noisy, "sent", noisy.sent + 1_000)
        recovery._check_idle(leader, term)

    with pytest.raises(Violation, match="of an idle cluster"):
        check_with_backlog()
    recovery._healed.remove(noisy)
    check_with_backlog()
