"""`raftlog init`: which nodes it accepts for a new cluster, and how it continues after an interruption."""

from collections.abc import Mapping, Sequence
from typing import cast

import pytest

from raftlog.admin import Operator, StatusReply, Unreachable
from raftlog.admin.bootstrap import (
    BootstrapPlan,
    CannotInitialise,
    InitialCluster,
    NotReady,
    initialise,
    plan_bootstrap,
    until_serving,
)
from raftlog.core.ids import ClusterId
from raftlog.core.membership import Member as CoreMember
from raftlog.testing.loop import run
from tests.raftlog.cli.commands.init_statuses import OLD, initialised, nodes, waiting

NEW = ClusterId(0xAAAA)


def restored(node: int, *, index: int = 40, snapshot: int = 0x51) -> StatusReply:
    reply = waiting(node)
    reply.restored.cluster_id = 0xDD
    group = reply.restored.groups.add(group=0)
    group.snapshot.id, group.snapshot.index, group.snapshot.term = snapshot, index, 3
    return reply


def test_waiting_nodes_get_one_bootstrap_record() -> None:
    made = plan_bootstrap(nodes(waiting(3), waiting(1), waiting(2)), NEW)
    assert made.cluster == NEW
    assert made.membership.voters == (1, 2, 3)
    assert made.membership.members[0] == CoreMember(1, "n1", "h1:1", "h1:1")
    assert (made.waiting, made.done) == (("h3:1", "h1:1", "h2:1"), ())


def test_a_node_of_too_old_a_release_is_rejected() -> None:
    old = waiting(2)
    old.can.level = 10
    with pytest.raises(CannotInitialise, match="n2 runs too old a release"):
        plan_bootstrap(nodes(waiting(1), old), NEW)


def test_an_interrupted_initialisation_continues_with_the_same_record() -> None:
    went_on = plan_bootstrap(nodes(waiting(1), initialised(2), waiting(3)), NEW)
    assert went_on.cluster == OLD
    assert went_on.membership == plan_bootstrap(nodes(waiting(1), waiting(2), waiting(3)), NEW).membership
    assert (went_on.waiting, went_on.done) == (("h1:1", "h3:1"), ("h2:1",))


def test_nodes_with_different_releases_are_refused_where_the_machine_needs_the_same() -> None:
    one, other = waiting(1), waiting(2)
    for node, release in ((one, "3.40.1"), (other, "3.46.0")):
        node.runtime.update({"SQLite": release, "Python": release})
    assert len(plan_bootstrap(nodes(one, other), NEW).waiting) == 2
    one.same_releases.append("SQLite")
    with pytest.raises(
        CannotInitialise, match=r"different releases of SQLite.*3\.40\.1 at h1:1, 3\.46\.0 at h2:1"
    ):
        plan_bootstrap(nodes(one, other), NEW)


def test_nodes_restored_from_one_backup_make_a_cluster() -> None:
    made = plan_bootstrap(nodes(restored(1), restored(2), restored(3)), NEW)
    assert (made.cluster, len(made.waiting)) == (NEW, 3)
    went_on = plan_bootstrap(nodes(restored(1), initialised(2), restored(3)), NEW)
    assert (went_on.cluster, went_on.waiting) == (OLD, ("h1:1", "h3:1"))


def test_a_complete_cluster_needs_nothing_also_after_it_has_grown() -> None:
    assert plan_bootstrap(nodes(initialised(1), initialised(2), initialised(3)), NEW).waiting == ()
    assert plan_bootstrap(nodes(initialised(2)), NEW).waiting == ()
    grown = plan_bootstrap(nodes(initialised(1, changed_at=7), initialised(2, changed_at=7)), NEW)
    assert (grown.cluster, grown.waiting) == (OLD, ())


@pytest.mark.parametrize(
    "found, expected",
    [
        (
            nodes(initialised(1), waiting(9)),
            r"h1:1 belongs to cluster .*bbbb already, which does not name h9:1",
        ),
        (
            nodes(initialised(1), initialised(2, cluster=5)),
            r"belong to different clusters already: h1:1 to .*bbbb, h2:1 to",
        ),
        (nodes(initialised(1, changed_at=7), waiting(2)), r"has changed its members since it began"),
        ({"a:1": waiting(1), "b:1": waiting(1)}, r"a:1 and b:1 are the same node"),
        ({"a:1": waiting(1), "b:1": StatusReply(node_id=1, boot=5)}, r"run copies of one data directory"),
        ({"a:1": waiting(1), "b:1": StatusReply(node_id=2, name="n1")}, r"are both called 'n1'"),
        (
            nodes(restored(1), waiting(2)),
            r"h1:1 was restored from a backup of cluster 0+dd with group 0 at 40@3 .*, and h2:1 is empty: run",
        ),
        (nodes(waiting(1), restored(2)), r"h1:1 is empty, and h2:1 was restored from"),
        (nodes(restored(1), restored(2, snapshot=0x52)), r"\(0+51\), and h2:1 was restored .*\(0+52\)"),
        (nodes(StatusReply(node_id=1, cluster_id=OLD, client_address="h1:1")), r"not running yet"),
    ],
    ids=[
        "a wiped node",
        "two clusters",
        "a grown cluster",
        "one node twice",
        "a copied directory",
        "one name twice",
        "one restored and one empty",
        "one empty and one restored",
        "restored from two backups",
        "still starting",
    ],
)
def test_nodes_that_make_no_cluster_are_refused(found: dict[str, StatusReply], expected: str) -> None:
    with pytest.raises(CannotInitialise, match=expected):
        plan_bootstrap(found, NEW)


class FakeOperator:
    """Stands in the place of an operator: answers the nth question with the nth of these, and then with the last."""

    def __init__(self, *answers: Mapping[str, StatusReply | Unreachable], lost: int = 0) -> None:
        self._answers = list(answers)
        self._lost = lost
        self.asked = 0
        self.written: list[tuple[str, int]] = []

    async def statuses(self, addresses: Sequence[str]) -> Mapping[str, StatusReply | Unreachable]:
        self.asked += 1
        return self._answers.pop(0) if len(self._answers) > 1 else self._answers[0]

    async def initialise(self, address, cluster, membership):
        if self._lost:
            self._lost -= 1
            raise Unreachable(address, "lost")
        self.written.append((address, cluster))


SILENT: Mapping[str, StatusReply | Unreachable] = {"h1:1": Unreachable("h1:1", "refused"), "h2:1": waiting(2)}


def run_initialise(operator: FakeOperator, wait: float) -> tuple[BootstrapPlan, list[str]]:
    remarks: list[str] = []
    made = initialise(cast(Operator, operator), ["h1:1", "h2:1"], NEW, wait=wait, on_wait=remarks.append)
    return run(made), remarks


def test_init_waits_for_late_nodes_and_reports_each_reason_once() -> None:
    operator = FakeOperator(SILENT, SILENT, SILENT, nodes(waiting(1), waiting(2)))
    made, remarks = run_initialise(operator, 60)
    assert made.waiting == ("h1:1", "h2:1")
    assert operator.written == [("h1:1", NEW), ("h2:1", NEW)]
    assert len(remarks) == 1
    assert remarks[0].startswith("no node responds at h1:1: refused.")


def test_init_continues_with_the_record_after_losing_a_node() -> None:
    half = nodes(initialised(1, voters=(1, 2)), waiting(2))
    operator = FakeOperator(nodes(waiting(1), waiting(2)), half, lost=1)
    made, remarks = run_initialise(operator, 60)
    assert (made.cluster, operator.written) == (OLD, [("h2:1", OLD)])
    assert "repeat the same command" in remarks[0]


def test_init_retries_only_errors_that_may_pass() -> None:
    with pytest.raises(NotReady, match="no node responds at h1:1"):
        run_initialise(FakeOperator(SILENT), 60)
    with pytest.raises(NotReady):
        run_initialise(once := FakeOperator(SILENT), 0)
    stranger = FakeOperator(nodes(initialised(1), waiting(9)))
    with pytest.raises(CannotInitialise, match="is not a member of that cluster"):
        run_initialise(stranger, 60)
    assert (once.asked, stranger.asked) == (1, 1)


def test_a_repeated_address_is_refused() -> None:
    operator = FakeOperator(nodes(waiting(1), waiting(2)))
    with pytest.raises(CannotInitialise, match="h2:1 is named twice"):
        run(initialise(cast(Operator, operator), ["h1:1", "h2:1", "h2:1"], NEW, wait=60))
    assert operator.asked == 0
    with pytest.raises(CannotInitialise, match="h2:1 is named twice"):
        run(InitialCluster(("h1:1", "h2:1", "h2:1"), 3).resolve())


def test_until_serving_returns_the_nodes_that_are_late() -> None:
    slow, serving = (nodes(initialised(1), initialised(2)), nodes(initialised(1), initialised(2)))
    for each in (slow["h1:1"], *serving.values()):
        each.serving = True
    operator = FakeOperator(SILENT, slow, slow, serving)
    assert run(until_serving(cast(Operator, operator), list(serving), 10)) == ()
    assert operator.asked == 5, "the nodes serve in two polls in a row"
    assert run(until_serving(cast(Operator, FakeOperator(slow)), list(slow), 10)) == ("h2:1",)
