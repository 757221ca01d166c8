"""Asks all replicas of a group to compare their whole states, and waits for the result (`raftlog compare`)."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

from raftlog.admin import Forbidden, Refused, StatusReply, Unreachable
from raftlog.admin.bootstrap import awaits_restart, wait_for_restarts
from raftlog.admin.codec import read_finding
from raftlog.admin.members import Members, MembersView, Unled
from raftlog.admin.reports.deployments import is_standby
from raftlog.admin.reports.status import release_of
from raftlog.admin.values import ComparisonProgress
from raftlog.core.digests import Difference, WrongStateRecord
from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId
from raftlog.node.reporting.conditions import Problem

_POLL_SECONDS = 0.1
_FIRST_POLL_SHARE = 1 / 8
"""The first poll follows after this share of `_POLL_SECONDS`, because small states are digested at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparisonResult:
    """The result of comparing the states of a group's replicas."""

    index: Index
    """The index of the entry after which the states were compared."""
    names: Mapping[NodeId, str]
    same: tuple[NodeId, ...]
    """The nodes that have the leader's state, including the leader."""
    differences: tuple[Difference, ...]
    """The nodes whose state was wrong, whether or not it was repaired.

    This includes nodes that differ from the leader when neither side has a majority.
    """
    missing: tuple[NodeId, ...]
    """The members that did not compute their digest in time."""
    fenced: tuple[str, ...]
    """A message for each node, possibly the leader, that was fenced during the comparison because its state differs."""
    outvoted: tuple[NodeId, ...] = ()
    """The nodes in `differences` that a majority disagreed with."""
    other_releases: Mapping[NodeId, str] = field(default_factory=dict)
    """The release of each member that runs another release than the leader."""
    standbys: tuple[NodeId, ...] = ()
    """The members in `missing` whose code is not in force, so that they have no state to compare."""
    failures: Mapping[NodeId, str] = field(default_factory=dict)
    """The reason of each member in `missing` that has failed to compute its digest."""

    def lines(self) -> list[str]:
        """Return the result as lines of text, one fact per line."""
        same = ", ".join(self.names[node] for node in self.same)
        lines = [f"after entry {self.index} the same state is on: {same}"]
        for difference in self.differences:
            reference = "a majority" if difference.node in self.outvoted else "the leader"
            repaired = "; it has the leader's state now" if difference.node in self.same else ""
            lines.append(
                f"{self.names[difference.node]} differed from {reference} {difference.where}{repaired}"
            )
        if silent := [self.names[node] for node in self.missing if node not in self.standbys]:
            lines.append(f"no digest came from: {', '.join(silent)}")
        lines += [f"on {self.names[node]}, {reason}" for node, reason in self.failures.items()]
        lines += [
            f"{self.names[node]} was not compared, because its code is not in force: compare again after the "
            "deployment"
            for node in self.standbys
        ]
        lines += [
            f"{self.names[node]} runs another release than the leader ({self.other_releases[node]}): compare again "
            "once all nodes run the same release"
            for node in self.missing
            if node in self.other_releases
        ]
        return lines


async def compare(
    members: Members,
    *,
    timeout: float,
    group: GroupId = META_GROUP,
    on_progress: Callable[[int, int], None] = lambda done, of: None,
    includes_earlier: bool = False,
) -> ComparisonResult:
    """Compare the states of all members at one index, and wait until wrong states have been replaced.

    Each response shows only one moment, and the responding leader may itself be the wrong replica, so only the last
    response counts. States that were wrong earlier are known from the findings that the nodes keep.

    Args:
        members: the cluster.
        timeout: seconds after which nodes without a digest are reported as missing.
        group: the group whose replicas are compared.
        on_progress: called with the number of nodes that have a digest, and the number of all nodes.
        includes_earlier: whether to report the wrong states that were replaced before this comparison too, as far as
            the nodes remember them.

    Raises:
        Unreachable, Unled, Refused: there is no leader to compare with, or a member's release is too old.
    """
    deadline = asyncio.get_running_loop().time() + timeout
    view, begin = await members.wait_for_leader(group), True
    statuses = await _statuses(members)
    if any(map(awaits_restart, statuses)):
        await wait_for_restarts(members.operator, view.membership.members, timeout)
        deadline = asyncio.get_running_loop().time() + timeout
        view, statuses = await members.wait_for_leader(group), await _statuses(members)
    other_releases, earlier_failures = _check_releases(statuses, view), _failures(statuses, group)
    since = 0 if includes_earlier else view.last + 1
    pause = _FIRST_POLL_SHARE * _POLL_SECONDS
    findings: list[WrongStateRecord] = []
    while True:
        timed_out = asyncio.get_running_loop().time() >= deadline
        try:
            reply = await members.operator.compare_states(view.address, group, begin=begin)
        except (Unreachable, Refused) as error:
            if timed_out or isinstance(error, Forbidden):
                raise
            findings += _findings(await _statuses(members), group)  # a node forgets them if it restarts
            begin = True
        else:
            begin = False
            since = min(since, reply.compared.index)  # a comparison may have been under way
            digested = len(reply.compared.digested)
            on_progress(digested, digested + len(reply.missing))
            statuses = await _statuses(members)
            standbys, failures = _standbys(statuses, group), _failures(statuses, group)
            # A failure from an earlier comparison may not happen again, so its node gets the whole timeout.
            hopeless = standbys | (failures.keys() - earlier_failures.keys())
            is_rest_done = (
                bool(reply.missing) and hopeless.issuperset(reply.missing) and not reply.compared.differences
            )
            if timed_out or is_rest_done or not reply.compared.unfinished:
                findings += _findings(statuses, group)
                return replace(
                    _result(view, reply, _first_of_each_node(findings, since)),
                    other_releases=other_releases,
                    standbys=tuple(node for node in reply.missing if node in standbys),
                    failures={node: failures[node] for node in reply.missing if node in failures},
                )
        await asyncio.sleep(pause)
        pause = min(2 * pause, _POLL_SECONDS)
        if begin:
            with suppress(Unreachable, Unled):
                view = await members.view(group)


async def _statuses(members: Members) -> list[StatusReply]:
    answers = (await members.operator.statuses(members.known)).values()
    return [answer for answer in answers if isinstance(answer, StatusReply)]


def _check_releases(statuses: Sequence[StatusReply], view: MembersView) -> dict[NodeId, str]:
    """Return the release of each member that runs another release than the leader."""
    ids = {member.id for member in view.membership.members}
    nodes = {status.node_id: status for status in statuses if status.node_id in ids}
    leader = release_of(nodes[view.leader]) if view.leader in nodes else None
    return {
        NodeId(node): release_of(status)
        for node, status in nodes.items()
        if leader not in (None, release_of(status))
    }


def _standbys(statuses: Sequence[StatusReply], group: GroupId) -> set[int]:
    """Return the nodes whose code is not in force in a group."""
    return {
        node.node_id
        for node in statuses
        if any(status.group == group and is_standby(status) for status in node.groups)
    }


def _failures(statuses: Sequence[StatusReply], group: GroupId) -> dict[int, str]:
    """Return the reason of each node whose last attempt to digest its state of a group has failed."""
    return {
        node.node_id: condition.sentence
        for node in statuses
        for condition in node.conditions
        if condition.name == Problem.CHECK_SKIPPED
        and condition.group == group
        and condition.sentence.startswith("the check state_comparison ")
    }


def _findings(statuses: Sequence[StatusReply], of_group: GroupId) -> list[WrongStateRecord]:
    """Return the state differences that the nodes have recorded for a group."""
    groups = (group for node in statuses for group in node.groups)
    return [
        read_finding(finding) for group in groups if group.group == of_group for finding in group.findings
    ]


def _first_of_each_node(findings: Iterable[WrongStateRecord], since: Index) -> list[WrongStateRecord]:
    """Return each node's earliest finding from the index `since` on, since a later leader may repeat a finding.

    A finding that names the differing parts of the state is preferred.
    """
    first: dict[NodeId, WrongStateRecord] = {}
    for finding in sorted(
        findings, key=lambda finding: (not finding.difference.parts, finding.difference.last)
    ):
        if finding.difference.last >= since:
            first.setdefault(finding.difference.node, finding)
    return [first[node] for node in sorted(first)]


def _result(
    view: MembersView, reply: ComparisonProgress, findings: Sequence[WrongStateRecord]
) -> ComparisonResult:
    compared = reply.compared
    differing_now = {difference.node: difference for difference in compared.differences}
    differences = differing_now | {finding.difference.node: finding.difference for finding in findings}
    names = {node: f"{node:016x}" for node in (*compared.digested, *reply.missing, *differences)}
    names |= {member.id: member.name for member in view.membership.members}
    outvoted = tuple(finding.difference.node for finding in findings if finding.by_quorum)
    return ComparisonResult(
        index=compared.index,
        names=names,
        same=tuple(node for node in compared.digested if node not in differing_now),
        differences=tuple(differences.values()),
        missing=reply.missing,
        fenced=tuple(f"{names[node]} was fenced because of its state" for node in outvoted),
        outvoted=outvoted,
    )
