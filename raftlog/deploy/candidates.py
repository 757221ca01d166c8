"""Chooses the code that a switch names, and the parts in which the hosts may differ.

A part belongs to the hosts only if it differed when the group was formed, when the log first named such parts, or on
the operator's word. Every other difference is a deployment.
"""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from raftlog.core.deployment import FILE_PREFIX, RELEASE, Code, CodeReport, Stage, common_code
from raftlog.core.ids import NodeId
from raftlog.core.quorum import Quorum
from raftlog.deploy.evidence import Reports


class Candidate(NamedTuple):
    """A code that some voters offer, and those voters."""

    code: Code
    voters: Collection[NodeId]


def choose_code(in_force: Code, reports: Reports, quorum: Quorum) -> Candidate | None:
    """Return the code that most voters are prepared to run instead of `in_force`, if any voter is."""
    offers = _offers(reports, quorum)
    candidates = (candidate_of(node, in_force, reports, quorum) for node in offers)
    return max(candidates, key=lambda candidate: len(candidate.voters), default=None)


def candidate_of(node: NodeId, in_force: Code, reports: Reports, quorum: Quorum) -> Candidate:
    """Return a prepared voter's code, with the voters that differ only in parts which belong to their hosts."""
    offers = _offers(reports, quorum)
    own = offers[node]
    alike = {each: code for each, code in offers.items() if _differs_by_host(reports[each], own, in_force)}
    removed = {name for name, _ in in_force.modules} - own.parts
    return Candidate(common_code([own, *alike.values()], set(in_force.per_host) - removed), list(alike))


def with_admitted_hosts(in_force: Code, reports: Reports) -> Code:
    """Return the code in force, so that it also admits the standbys whose differences belong to their hosts."""
    admitted = [
        report.code
        for report in reports.values()
        if report.code is not None and _differs_by_host(report, in_force, in_force)
    ]
    return common_code([in_force, *admitted], in_force.per_host)


def named_anew(in_force: Code | None, codes: Mapping[NodeId, Code], leader: NodeId) -> Code:
    """Return the code that members run already, with the parts that differ. They have one logic and one release."""
    kept = () if in_force is None else set(in_force.per_host) - _equal_libraries(codes.values())
    # A build that some members lack must not count: its rebuild would leave a minority that stands by for ever.
    partial = {name for code in codes.values() for name in codes[leader].details - code.details}
    return common_code([codes[leader].without(partial), *codes.values()], kept)


def is_same_release(first: Code, second: Code) -> bool:
    """Return whether two codes could be one code on two hosts."""
    return first.logic == second.logic and RELEASE not in first.differences(second)


def _equal_libraries(codes: Collection[Code]) -> set[str]:
    """Return the libraries that no longer differ, so that their next change is a deployment again."""
    shared = set.intersection(*(set(code.environment or ()) for code in codes))
    named = {name for code in codes for name in code.per_host}
    return {name for name, _ in shared if not name.startswith(FILE_PREFIX)} - named


def _offers(reports: Reports, quorum: Quorum) -> dict[NodeId, Code]:
    return {
        node: report.code
        for node in quorum.voters
        if (report := reports.get(node)) and report.code and report.stage in (Stage.READY, Stage.OUTDATED)
    }


def _differs_by_host(report: CodeReport, code: Code, in_force: Code) -> bool:
    """Return whether a node's code is `code`, apart from parts that are known to belong to the node's host."""
    if report.code is None or not is_same_release(report.code, code):
        return False
    differing = report.code.differences(code) - set(in_force.per_host)
    if in_force.environment is None:  # the hosts of an earlier release may always have differed
        differing -= report.code.differing_environment(code)
    if not in_force.details:  # likewise
        differing -= code.details
    if report.may_differ:
        differing -= report.code.differing_modules(code)
    return report.is_founder or differing <= set(report.code.per_host)
