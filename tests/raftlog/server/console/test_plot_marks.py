"""The plots mark each election and each deployment once."""

from raftlog.admin import GroupStatus, StatusReply
from raftlog.admin.reports.group_view import group_views
from raftlog.server.console.plot_marks import PlotMarks


def node(name, role, term, since=3):
    deployment = {"in_force": f"shop:Shop ({since})", "since": since, "since_time": since * 1_000_000}
    return StatusReply(
        name=name, groups=[GroupStatus(machine="Shop", role=role, term=term, deployment=deployment)]
    )


def test_only_a_leader_of_a_new_term_and_a_later_switch_are_marked():
    marks = PlotMarks()
    polls = {
        10: [node("n1", "leader", 1)],
        11: [node("n2", "candidate", 2)],
        12: [],
        13: [node("n2", "leader", 3), node("n1", "leader", 1)],
        14: [node("n1", "leader", 1)],
        15: [node("n2", "leader", 3)],
        21: [node("n2", "leader", 3, since=20)],
        22: [node("n1", "follower", 3, since=3)],
        23: [node("n2", "leader", 4, since=20)],
    }
    for now, replies in polls.items():
        marks.add(now, group_views(replies))
    assert [(mark.kind, mark.time, mark.subject, mark.is_baseline) for mark in marks.since(0)] == [
        ("election", 10, "n1", True),
        ("deployment", 3, "shop:Shop (3)", False),
        ("election", 13, "n2", False),
        ("deployment", 20, "shop:Shop (20)", False),
        ("election", 23, "n2", False),
    ]
    assert {(mark.kind, mark.number) for mark in marks.since(100)} == {("election", 4), ("deployment", 20)}
