"""Decides whose replay may hand the state to new code when no node runs the code in force.

A replay in another environment can give another state, and does so on all nodes alike. So replays are never counted.
What decides is what each node knows at first hand: its snapshots, and its records of the results that it has applied.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from raftlog.core.deployment import CodeReport, Evidence, Stage
from raftlog.core.ids import Index, NodeId

Reports = Mapping[NodeId, CodeReport]


class Verdict(NamedTuple):
    """What the reports say about the leader's replay. With all fields empty, that replay may cross."""

    successors: Collection[NodeId] = ()
    """The nodes whose replays are better verified, and which should therefore lead."""
    objectors: Collection[NodeId] = ()
    """The nodes that know outcomes which the leader has not verified, and whose own replays have failed."""
    confirmers: Collection[NodeId] = ()
    """The other nodes that know such outcomes. Their replays must give the leader's digests."""
    absent: Collection[NodeId] = ()
    """The silent nodes that may have acknowledged entries which the leader has not verified."""


def judge_replay(leader: NodeId, reports: Reports, voters: Collection[NodeId], applied: Index) -> Verdict:
    """Judge the replay of a leader that stands by, whose helper has reached the index `applied`.

    `voters` are the nodes that have voted at any time since the last entry that the helper has verified.
    """
    own, known_to = evidence_in(reports[leader]), acknowledged_to(reports)
    successors, objectors, confirmers = [], [], []
    for node, report in sorted(reports.items()):
        other = evidence_in(report)
        knows_results = other.results_known_to > own.results_verified_to
        if node == leader or not (knows_results or other.state_known_to > own.state_verified_to):
            continue
        if not report.has_state:
            # A node that merely lacks the code contradicts nothing, and an exact helper needs no proof.
            if not report.lacks_code or (knows_results and not own.is_exact):
                objectors.append(node)
        elif node in voters and (
            other.results_known_to > max(own.results_verified_to, own.results_known_to)
            or (other.results_verified_to >= known_to and other.state_verified_to > own.state_verified_to)
        ):
            successors.append(node)
        else:
            confirmers.append(node)
    is_proved = own.is_exact or own.results_verified_to >= applied
    return Verdict(successors, objectors, confirmers, [] if is_proved else sorted({*voters} - {*reports}))


def can_do_without_helper(objectors: Collection[CodeReport]) -> bool:
    """Return whether objectors that merely lack the old code can cross, from a snapshot that covers the others."""
    able = [each for each in objectors if each.lacks_code and each.stage is not Stage.FAILED]
    snapshot = max((evidence_in(each).state_verified_to for each in able), default=0)
    known = (evidence_in(each) for each in objectors if each not in able)
    return bool(able) and all(max(each.results_known_to, each.state_known_to) <= snapshot for each in known)


def acknowledged_to(reports: Reports) -> Index:
    """Return the last entry whose outcome any of these nodes is known to have seen."""
    return max(evidence_in(report).results_known_to for report in reports.values())


def best_witness(reports: Reports, voters: Collection[NodeId]) -> NodeId:
    """Return the voter that knows most of what was acknowledged, and can best reproduce it with the old release.

    A learner may know more, but cannot lead to pass on its state.
    """
    return max(
        sorted(reports), key=lambda node: (node in voters, evidence_in(reports[node]).results_known_to)
    )


def is_complete(reports: Reports, voters: Collection[NodeId]) -> bool:
    """Return whether no voter can have acknowledged an entry after `acknowledged_to`."""
    return all(node in reports and evidence_in(reports[node]).is_complete for node in voters)


def evidence_in(report: CodeReport) -> Evidence:
    return report.evidence or Evidence()
