"""`Switching`: a leader chooses the next code of its group, and conducts the crossing to it."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from raftlog.core.deployment import (
    Code,
    CodeReport,
    Crossing,
    Deployment,
    Stage,
    common_code,
    format_modules,
)
from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.quorum import Quorum
from raftlog.core.ready import Proposed, TransferBegun
from raftlog.node.state.replica_state import ReplicaState
from raftlog.transport.peer.connection_log import WARNING, OnEvent

MIN_CROSSING_TIME: Final[Micros] = 10_000_000
"""How long commands wait for a crossing, on top of three times the longest rehearsal."""
_MAX_DOUBLINGS: Final = 4
"""How often timeouts double the rehearsal's share. A crossing also stores a snapshot, and may fetch it first."""
_MAX_CROSSINGS: Final = 2
"""The number of a node's groups that cross at once. They share a helper, so more would only prolong each pause."""
_FIRST_RETRY: Final[Micros] = 2_000_000
_MAX_RETRY: Final[Micros] = 300_000_000
_FIRST_SWITCH_TIMEOUTS: Final = 10
"""Election timeouts for which a log's first switch waits for members that do not respond."""

Reports = Mapping[NodeId, CodeReport]


class Candidate(NamedTuple):
    """A code that some voters offer, and those voters."""

    code: Code
    voters: Collection[NodeId]


def choose_code(in_force: Code, reports: Reports, quorum: Quorum) -> Candidate | None:
    """Return the code that most voters are prepared to run instead of `in_force`, if any voter is.

    Voters count together if they differ only in constants that belong to their hosts. That is so for the modules that
    are known to, for new modules, and on the operator's word. It is also assumed if each voter has other constants and
    none runs the code in force, because no such group could serve otherwise.
    """
    offers = {
        node: (report, report.code)
        for node in quorum.voters
        if (report := reports.get(node)) and report.code and report.stage in (Stage.READY, Stage.OUTDATED)
    }
    all_differ = len({code.modules for _, code in offers.values()}) == len(quorum.voters)
    shared = {name for name, _ in in_force.modules} - set(in_force.per_host)
    candidates = []
    for _, own in offers.values():
        alike = {
            node: code
            for node, (report, code) in offers.items()
            if code.logic == own.logic
            and (all_differ or report.may_differ or shared.isdisjoint(code.differing_modules(own)))
        }
        kept = set(in_force.per_host).intersection(name for name, _ in own.modules)
        candidates.append(Candidate(common_code([own, *alike.values()], kept), list(alike)))
    return max(candidates, key=lambda candidate: len(candidate.voters), default=None)


class Switching:
    """The deployments of one leadership.

    Invariants: while `crossing` is set, the leader appends nothing after its mark; a switch to code that the leader's
    own class does not run is appended only by a node that has crossed.
    """

    def __init__(
        self,
        replica: ReplicaState,
        encode_switch: Callable[[Code, Crossing | None], bytes],
        on_event: OnEvent,
    ) -> None:
        self._replica = replica
        self._raft = replica.raft
        self._state = replica.raft.state
        self._marks = replica.marks
        self._encode_switch = encode_switch
        self._on_event = on_event
        self.term = self._state.term
        self._elected_at = replica.context.clock.monotonic()
        self.crossing: Crossing | None = None
        self._candidates: Collection[NodeId] = ()
        self._deadline: Micros = 0
        self._is_handing_over = False
        self._transfers = Counter[NodeId]()
        self._transfer_at: Micros = 0
        self._retry_at: Micros = 0
        self._failures = self._timeouts = 0
        self.switch_index: Index = 0
        """The index of the last switch that this leader has appended."""
        self.waits_for = ""
        self.is_stuck = False
        """Whether this leader cannot run commands, and expects no node to do so soon."""

    def run(self, deployment: Deployment | None, reports: Reports, now: Micros) -> None:
        """Take the next step. `reports` includes the leader's own, and `deployment` is the last in its log."""
        self.is_stuck = False
        if self._raft.role.transfer_target is not None:
            return
        if self.crossing is not None:
            self._conduct(self.crossing, self._without_fetches(reports), now)
        elif deployment is None:
            self._name_first_code(reports, now)
        elif not self._admit_hosts(deployment, reports, now):
            self._begin_if_due(deployment, reports, now)

    def hand_over(self, successors: Sequence[NodeId], now: Micros) -> bool:
        """Begin a transfer of leadership, to another successor than last time: that one's disk may hang."""
        if self._raft.role.transfer_target is not None or now < self._transfer_at:
            return False
        self._transfer_at = now + self._state.settings.heartbeat
        successor = min(successors, key=self._transfers.__getitem__)
        self._transfers[successor] += 1
        return isinstance(self._raft.transfer(successor, now, even_if_unfit=True), TransferBegun)

    def end(self) -> None:
        """Let the log go on."""
        self.crossing = None
        self._raft.constrain(holds_log=False)

    def append_switch(self, code: Code, now: Micros) -> None:
        """Append a switch. Without a crossing, the leader's own class must be able to run the code before and after."""
        outcome = self._raft.propose_no_op(self._encode_switch(code, self.crossing), now)
        if isinstance(outcome, Proposed):
            self.switch_index, self.waits_for, self._marks.pending = outcome.id.index, "", None
            self.end()

    # -- switches without a crossing

    def _name_first_code(self, reports: Reports, now: Micros) -> None:
        """Name the code of a log from an earlier release, once the members agree on it."""
        state = self._state
        codes = {node: report.code for node, report in reports.items() if report.code is not None}
        own = codes.get(state.node)
        if own is None:
            return
        is_late = now >= self._elected_at + _FIRST_SWITCH_TIMEOUTS * state.settings.election_timeout
        if others := {node: code for node, code in codes.items() if code.logic != own.logic}:
            self.waits_for = f"all nodes to run the same code: {self._describe_differences(own, others)}"
        elif codes.keys() >= set(state.membership.ids) or (
            is_late and state.membership.quorum.agrees(codes.__contains__)
        ):
            self.append_switch(common_code([own, *codes.values()]), now)

    def _admit_hosts(self, deployment: Deployment, reports: Reports, now: Micros) -> bool:
        """Let nodes run the code in force although their constants differ, if those belong to their hosts."""
        in_force = deployment.code
        alike = [
            report.code
            for report in reports.values()
            if report.may_differ and report.code is not None and report.code.logic == in_force.logic
        ]
        if reports[self._state.node].stage is not Stage.RUNS or all(code.may_run(in_force) for code in alike):
            return False
        self.append_switch(common_code([in_force, *alike], in_force.per_host), now)
        return True

    # -- crossings

    def _begin_if_due(self, deployment: Deployment, reports: Reports, now: Micros) -> None:
        state, quorum = self._state, self._state.membership.quorum
        own = reports[state.node]
        runners = [node for node in quorum.voters if node in reports and reports[node].stage is Stage.RUNS]
        holders = [node for node in quorum.voters if node in reports and reports[node].has_state]
        # A standby that leads has asked all peers, and needs their responses before it concludes anything.
        awaited = [peer.id for peer in self._raft.role.peers if not peer.silent and peer.id not in reports]
        is_patient = own.stage is not Stage.RUNS and any(map(state.membership.may_vote, awaited))
        is_orphaned = not own.has_state and not holders and not is_patient
        if is_orphaned:  # nothing is rehearsed, because there may be no state to rehearse on
            reports = {
                node: msgspec.structs.replace(report, stage=Stage.READY)
                for node, report in reports.items()
                if report.stage is not Stage.FAILED
            }
        offers = reports if is_patient or is_orphaned else self._without_fetches(reports)
        candidate = choose_code(deployment.code, offers, quorum)
        is_served = own.stage is Stage.RUNS or bool(runners) or is_patient
        if (
            candidate is not None
            and quorum.agrees(candidate.voters.__contains__)
            and (own.has_state or is_orphaned)
            and any(offers[node].stage is Stage.READY for node in candidate.voters)
            and (is_orphaned or not own.code or not own.code.may_run(deployment.code))
            and (now >= self._retry_at or not is_served)
        ):
            self._begin(candidate, reports, now, is_orphaned=is_orphaned)
            return
        self.waits_for = self._describe_wait(deployment.code, candidate, reports, now)
        if own.stage is not Stage.RUNS and (successors := runners if own.has_state else runners + holders):
            self.hand_over(successors, now)
        elif own.stage is not Stage.RUNS:
            is_preparing = any(report.stage is Stage.PREPARING for report in reports.values())
            self.is_stuck = not is_patient and not is_preparing

    def _without_fetches(self, reports: Reports) -> Reports:
        """If only helpers run the code in force, count the nodes that lack this code as outdated.

        No node takes the snapshot for which they would wait, so they get the state after the switch.
        """
        if not reports[self._state.node].has_state or any(map(_runs, reports.values())):
            return reports
        return {
            node: msgspec.structs.replace(report, stage=Stage.OUTDATED)
            if report.lacks_code and report.stage is not Stage.FAILED
            else report
            for node, report in reports.items()
        }

    def _begin(self, candidate: Candidate, reports: Reports, now: Micros, *, is_orphaned: bool) -> None:
        if self._replica.context.count_crossings() >= _MAX_CROSSINGS:
            self.waits_for = "its turn, because other groups are switching"
            self._replica.context.schedule_full_run_at(now + self._state.settings.heartbeat // 4, now)
            return
        if self._state.membership.joint or (at := self._marks.append_mark(now)) is None:
            return
        self.crossing = Crossing(at, candidate.code, is_orphaned=is_orphaned)
        self._raft.constrain(holds_log=True)
        self._candidates, self._is_handing_over = candidate.voters, False
        longest = max(reports[node].crossing_time for node in candidate.voters)
        self._deadline = now + MIN_CROSSING_TIME + (3 * longest << min(self._timeouts, _MAX_DOUBLINGS))
        self.waits_for = f"the state to cross to {candidate.code}"
        self._on_event("holds commands while the state crosses to new code", {"code": str(candidate.code)})

    def _conduct(self, crossing: Crossing, reports: Reports, now: Micros) -> None:
        state, at = self._state, crossing.at
        own = reports[state.node]
        marked = own.marked if own.marked is not None and own.marked.index == at.index else None
        crossing = self.crossing = msgspec.structs.replace(
            crossing, marked=marked, has_snapshot=state.snapshot == at
        )
        # Outdated nodes take the state afterwards, and so does a node that cannot verify a replay with new code.
        present = {node: reports[node] for node in self._candidates if node in reports}
        crossed = [node for node, report in present.items() if report.crossed == at]
        passive = [
            node for node, each in present.items() if each.stage is Stage.OUTDATED or crossing.is_orphaned
        ]
        trying = [
            node
            for node, report in present.items()
            if report.cannot_cross != at
            and report.code is not None
            and report.code.may_run(crossing.code)
            and report.stage is not Stage.FAILED
            and (report.stage is not Stage.OUTDATED or crossing.is_orphaned)
        ]
        if own.stage is Stage.RUNS and not all(present[node].has_state for node in trying):
            self._replica.snapshot_for_crossing(at)
        agrees = state.membership.quorum.agrees
        if self._is_handing_over:
            self._abandon("no node with the new code has taken over the leadership", now)
        elif crossed and agrees(lambda node: node in crossed or node in passive):
            if state.node in crossed:
                self.append_switch(crossing.code, now)
            else:
                self._is_handing_over = self.hand_over(crossed, now)
        elif not trying or not agrees(lambda node: node in trying or node in passive):
            self._abandon("too few nodes could take over the state", now)
        elif own.has_state is crossing.is_orphaned or (
            crossing.is_orphaned and any(report.has_state for report in reports.values())
        ):
            self._abandon("the nodes that run the old code have changed", now)
        elif now >= self._deadline and (
            own.stage is Stage.RUNS or any(_runs(each) for each in reports.values())
        ):
            self._timeouts += 1
            self._abandon("the nodes did not take over the state in time", now)

    def _abandon(self, reason: str, now: Micros) -> None:
        delay = min(_FIRST_RETRY << min(self._failures, 10), _MAX_RETRY)
        self._failures, self._retry_at = self._failures + 1, now + delay
        self.waits_for = f"another attempt, since {reason}"
        self._on_event(f"the old code stays in force for now, because {reason}", WARNING)
        self.end()
        self._replica.context.schedule_full_run()

    # -- messages

    def _describe_wait(
        self, in_force: Code, candidate: Candidate | None, reports: Reports, now: Micros
    ) -> str:
        if now < self._retry_at:
            return self.waits_for
        voters = self._state.membership.voters
        offered = {
            node: each for node, each in reports.items() if each.code and not each.code.may_run(in_force)
        }
        if failed := [node for node, report in offered.items() if report.stage is Stage.FAILED]:
            return f"code that can take over the state, which that of {self._names(failed)} cannot"
        if preparing := [node for node, report in offered.items() if report.stage is Stage.PREPARING]:
            return f"{self._names(preparing)} to rehearse taking over the state"
        if outdated := [node for node, report in offered.items() if report.stage is Stage.OUTDATED]:
            if len(outdated) == len(offered):
                return f"{self._names(outdated)} to restart with the code in force"
        if candidate is None:
            return ""
        missing = len(voters) // 2 + 1 - len(candidate.voters)
        others = [node for node in voters if node not in candidate.voters]
        wait = f"{max(missing, 1)} more of {self._names(others)} to start with {candidate.code}"
        if candidate.code.logic == in_force.logic:
            modules = format_modules(candidate.code.differing_modules(in_force) - set(in_force.per_host))
            advice = f"if those belong to the host, start {self._names(candidate.voters)} with --accept-code settings"
            return f"{wait}, which differs only in constants of {modules}; {advice}"
        rivals = {
            node: each.code
            for node, each in offered.items()
            if each.code and not each.code.may_run(candidate.code)
        }
        return f"{wait}: {self._describe_differences(candidate.code, rivals)}" if rivals else wait

    def _describe_differences(self, own: Code, others: Mapping[NodeId, Code]) -> str:
        return "; ".join(
            f"{self._names([node])} differs in {format_modules(code.differing_modules(own)) or 'its class'}"
            for node, code in sorted(others.items())
        )

    def _names(self, nodes: Collection[NodeId]) -> str:
        members = map(self._state.membership.member, nodes)
        return ", ".join(sorted(member.name or f"{member.id:016x}" for member in members if member))


def _runs(report: CodeReport) -> bool:
    return report.stage is Stage.RUNS
