"""What operators are told about the code in force, and about nodes with other code."""

import pytest

from raftlog.admin.reports.deployments import describe_codes, known_codes, why_not_in_force, why_rejected
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import cluster_problem, cluster_warnings
from raftlog.cli.commands.status import as_document
from raftlog.node.reporting.conditions import Problem
from raftlog.pb.admin_pb2 import CodeStatus, Condition
from raftlog.util.timestamps import time_text
from tests.raftlog.admin.statuses import answers_of

OLD, NEW = "shop:Shop (0a)", "shop:Shop (0b)"


def deploying(stages, *, groups=1, in_force=OLD, waits_for="", voters=(1, 2, 3)):
    """Return the statuses of a cluster that n1 leads, in which the nodes in `stages` have other code."""
    answers = answers_of([([1, 2, 3], []), *[(voters, [])] * (groups - 1)])
    for node in answers.values():
        for machine in node.machines[1:]:
            machine.name = f"carts.{machine.group}"
        for group in node.groups:
            stage = stages.get(node.name, "runs")
            group.code, group.digest = (1, 1) if stage == "runs" else (1 << 63, node.node_id)
            group.deployment.CopyFrom(
                CodeStatus(
                    in_force=in_force,
                    since=5,
                    since_time=(group.group + 1) * 1_000_000,
                    own=in_force if stage == "runs" else NEW,
                    stage=stage,
                    waits_for=waits_for if node.name == "n1" else "",
                )
            )
    return answers


def described(answers):
    views = group_views(answers.values())
    return list(describe_codes(known_codes(views), len(views)))


def test_a_ready_made_class_is_not_mentioned():
    answers = deploying({}, in_force="statemachines.kv:KeyValue")
    assert (described(answers), list(cluster_warnings(answers))) == ([], [])
    assert "code" not in as_document(answers)


def test_many_shards_take_one_line_with_the_last_switch():
    answers = deploying({}, groups=13)
    answers["host:1"].groups[0].deployment.MergeFrom(CodeStatus(in_force="kv:KeyValue", since=6))
    assert described(answers) == [
        f"code in force: {OLD} since {time_text(13_000_000)} (state machine carts, in 12 shards)"
    ]
    assert why_not_in_force(answers.values()) == ""


def test_the_name_of_a_release_comes_from_a_node_that_runs_it():
    answers = deploying({"n1": "ready", "n3": "ready"})
    answers["host:2"].groups[0].deployment.in_force += " of release shop 1.2"
    assert f"{OLD} of release shop 1.2 since" in described(answers)[0]


@pytest.mark.parametrize("obstacle", ["", "unapplied", "failed", "pending", "standby"])
def test_a_migration_has_succeeded_once_every_replica_has_run_it(obstacle):
    answers = deploying({"n3": "ready"} if obstacle == "standby" else {})
    for node in answers.values():
        node.can.vocabulary = node.groups[0].does.vocabulary = 2
    last = answers["host:3"]
    last.groups[0].membership_index += obstacle == "unapplied"
    last.can.vocabulary += obstacle == "pending"
    last.conditions.extend([Condition(name=Problem.MIGRATION_FAILED)] * (obstacle == "failed"))
    has_succeeded = described(answers)[0].endswith("version 2, and every migration has succeeded")
    assert has_succeeded is (not obstacle)


def test_a_migration_has_not_succeeded_while_one_shard_awaits_it():
    answers = deploying({}, groups=3)
    for node in answers.values():
        node.can.vocabulary = 2
        for group in node.groups:
            group.can.vocabulary = group.does.vocabulary = 2
    assert described(answers)[0].endswith("every migration has succeeded")
    answers["host:3"].groups[2].does.vocabulary = 1
    assert "succeeded" not in described(answers)[0]


def test_a_standby_says_how_much_it_has_converted():
    answers = deploying({"n3": "preparing"})
    answers["host:3"].groups[0].deployment.progress = "30% of the table orders"
    assert list(cluster_warnings(answers)) == [
        f"n3 rehearses taking over the state with {NEW}, and has converted 30% of the table orders"
    ]


def test_standbys_are_named_once_and_are_no_divergence():
    answers = deploying({"n2": "ready", "n3": "preparing"}, groups=9, waits_for="n3 to rehearse")
    assert cluster_problem(answers) is None
    assert list(cluster_warnings(answers)) == [
        f"n2 is ready to switch to {NEW} (all state machines)",
        f"n3 rehearses taking over the state with {NEW} (all state machines)",
        "the deployment waits for n3 to rehearse (all state machines)",
    ]


def test_the_json_document_has_each_group():
    assert as_document(deploying({"n3": "outdated"}, waits_for="n3"))["code"] == [
        {
            "machine": "g0",
            "in_force": OLD,
            "since_index": 5,
            "since_time": time_text(1_000_000),
            "per_host": (),
            "standbys": ({"node": "n3", "code": NEW, "stage": "outdated"},),
            "waits_for": "n3",
        }
    ]


def test_other_code_is_still_reported_while_the_log_names_none():
    answers = deploying({}, in_force="")
    answers["host:2"].groups[0].code = 2
    (warning,) = cluster_warnings(answers)
    assert "n2 and the leader n1 run different code" in warning


def test_the_cause_of_a_rejection_is_found_among_the_impairments():
    answers = deploying({"n2": "failed"})
    cause = "its code cannot take over the state: `total` is lost (`raftlog docs class-upgrades`)"
    answers["host:2"].impairments.extend(["its disk is slow", cause])
    assert [why_rejected(node) for node in answers.values()] == ["", cause, ""]
    assert "n2 has code that cannot take over the state" in Redundancy(answers).may_stop("n3").reason


@pytest.mark.parametrize("stage", ["ready", "outdated"])
def test_the_last_voter_with_the_code_in_force_must_not_stop(stage):
    assert Redundancy(deploying({"n2": stage})).may_stop().may_stop
    redundancy = Redundancy(deploying({"n2": stage, "n3": stage}))
    assert redundancy.verdicts_by_name() == {"n1": False, "n2": True, "n3": True}
    for verdict in redundancy.may_stop("n1"), redundancy.may_stop():
        assert str(verdict).startswith("do not stop n1 now: no other voter runs the code in force")
        assert not verdict.is_permanent


def test_a_deployment_to_two_voters_does_not_wait_for_a_verdict():
    assert Redundancy(deploying({"n2": "ready"}, groups=2, voters=(1, 2))).may_stop("n1").is_permanent
