"""`Switching`: a leader chooses the next code of its group, and conducts the crossing to it."""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

import msgspec

from raftlog.core.deployment import (
    RELEASE,
    Code,
    CodeReport,
    Crossing,
    Deployment,
    Marked,
    Stage,
    format_names,
    short_name,
)
from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.ready import Proposed, TransferBegun
from raftlog.deploy.candidates import (
    Candidate,
    candidate_of,
    choose_code,
    is_same_release,
    named_anew,
    with_admitted_hosts,
)
from raftlog.deploy.evidence import (
    Reports,
    Verdict,
    acknowledged_to,
    best_witness,
    can_do_without_helper,
    evidence_in,
    is_complete,
    judge_replay,
)
from raftlog.deploy.takeover_check import MANUAL, advise_return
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


class Switching:
    """The deployments of one leadership.

    Invariants: while `crossing` is set, the leader appends nothing after its mark; a switch to code that the leader's
    own class does not run is appended only by a node that has crossed; no node stores a helper's state at the mark
    before the leader has published its digests in `crossing`.
    """

    def __init__(
        self,
        replica: ReplicaState,
        encode_switch: Callable[[Code, Crossing | None], bytes],
        on_event: OnEvent,
        count_crossings: Callable[[], int],
    ) -> None:
        self._count_crossings = count_crossings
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
        self._needs_agreement = False
        """Whether the leader's replay is unproved, so that a quorum of replays must give its digests."""
        self._dissenters: set[NodeId] = set()
        """The nodes whose digests were needed to confirm the leader's replay, and have differed."""
        self.doubt = ""
        """Why the leader's replay may not cross without an operator, or ""."""
        self.accepts_doubt = False
        self.is_outranked = False
        """Whether the leader must give up its helper, so that a node without one can cross from a better snapshot."""
        self._deadline: Micros = 0
        self._is_handing_over = False
        self._transfers = Counter[NodeId]()
        self._transfer_at: Micros = 0
        self._retry_at: Micros = 0
        self._standby_retry_at: Micros = 0
        """A standby retries sooner than `_retry_at`, because nothing is served meanwhile."""
        self._failures = self._timeouts = 0
        self.switch_index: Index = 0
        """The index of the last switch that this leader has appended."""
        self.waits_for = ""
        self.is_stuck = False
        """Whether this leader cannot run commands, and expects no node to do so soon."""

    def run(
        self, deployment: Deployment | None, reports: Reports, introduced: Mapping[NodeId, Code], now: Micros
    ) -> None:
        """Take the next step.

        Args:
            deployment: the last deployment in the leader's log.
            reports: the recent reports, including the leader's own.
            introduced: the codes of the members that run the code in force, as far as they have told this leader.
        """
        self.is_stuck, self.is_outranked, self.doubt = False, False, ""
        if self._raft.role.transfer_target is not None:
            return
        if self.crossing is not None:
            self._conduct(self.crossing, self._without_fetches(reports), now)
        elif deployment is None:
            codes = {node: report.code for node, report in reports.items() if report.code is not None}
            self.waits_for = self._name_code(None, codes, (), now)
        elif not _runs(reports[self._state.node]):
            self._lead_as_standby(deployment.code, reports, now)
        else:
            appended = self.switch_index
            wait = self._record_hosts(deployment.code, reports, introduced, now)
            if self.switch_index == appended:
                self._begin_if_due(deployment.code, reports, now)
                self.waits_for = self.waits_for or wait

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

    def _record_hosts(
        self, in_force: Code, reports: Reports, introduced: Mapping[NodeId, Code], now: Micros
    ) -> str:
        """Record in the log how the hosts differ, if that has changed. Return what this waits for, if anything."""
        standbys = {node: report for node, report in reports.items() if not _runs(report)}
        if (admitting := with_admitted_hosts(in_force, standbys)).per_host != in_force.per_host:
            self.append_switch(admitting, now)
        elif in_force.id:
            codes = {node: code for node, code in introduced.items() if code.environment is not None}
            return self._name_code(in_force, codes, standbys, now)
        return ""

    def _name_code(
        self, in_force: Code | None, codes: Mapping[NodeId, Code], standbys: Collection[NodeId], now: Micros
    ) -> str:
        """Name the code that the members run, if the log says less about it. Return what this waits for.

        The log of an earlier release names no code, no environment or no details. Any log may excuse a library that is
        now equal, or name other builds than those that all members have.
        """
        state = self._state
        if (own := codes.get(state.node)) is None or state.is_behind_gate:
            return ""
        if others := {node: code for node, code in codes.items() if not is_same_release(code, own)}:
            return f"all nodes to run the same code: {self._describe_differences(own, others)}"
        members = set(state.membership.ids)
        if in_force is None or in_force.environment is None:
            is_late = now >= self._elected_at + _FIRST_SWITCH_TIMEOUTS * state.settings.election_timeout
            if members <= {*codes, *standbys} or (
                is_late and state.membership.quorum.agrees(codes.__contains__)
            ):
                self.append_switch(named_anew(in_force, codes, state.node), now)
        elif members <= codes.keys():
            details = [each.details for each in codes.values()]
            # An introduction from before the feature level rose has no details.
            has_other_details = all(details) and set.intersection(*details) != in_force.details
            if has_other_details or in_force.per_host:
                code = named_anew(in_force, codes, state.node)
                is_current = all(each.may_run(in_force) for each in codes.values())
                if is_current and (has_other_details or {*code.per_host} < {*in_force.per_host}):
                    self.append_switch(code, now)
        return ""

    # -- crossings

    def _begin_if_due(self, in_force: Code, reports: Reports, now: Micros) -> None:
        """Begin a crossing from the leader's own state, if a quorum is ready for other code."""
        # A standby with the code in force is only behind.
        offers = {
            node: each for node, each in reports.items() if not (each.code and each.code.may_run(in_force))
        }
        candidate = choose_code(in_force, offers, self._state.membership.quorum)
        if (
            candidate
            and self._has_quorum(candidate)
            and _is_wanted(candidate, reports)
            and now >= self._retry_at
        ):
            self._begin(candidate, reports, now, is_orphaned=False)
        else:
            self.waits_for = self._describe_wait(in_force, candidate, reports, now)

    def _lead_as_standby(self, in_force: Code, reports: Reports, now: Micros) -> None:
        """Pass the leadership to a node with a better state, or else begin a crossing from a replay."""
        membership = self._state.membership
        own, quorum = reports[self._state.node], membership.quorum
        runners = [node for node in quorum.voters if node in reports and _runs(reports[node])]
        holders = self._holders(reports)
        # The leader has asked all peers, and needs their responses before it concludes anything.
        awaited = [peer.id for peer in self._raft.role.peers if not peer.silent and peer.id not in reports]
        is_patient = any(map(membership.may_vote, awaited))
        is_orphaned = not own.has_state and not holders and not is_patient
        offers = (
            _unrehearsed(reports)
            if is_orphaned
            else reports
            if is_patient
            else self._without_fetches(reports)
        )
        candidate = choose_code(in_force, offers, quorum)
        self.waits_for = self._describe_wait(in_force, candidate, offers if is_orphaned else reports, now)

        verdict = self._judge(reports) if own.has_state else Verdict()
        if successors := runners or (verdict.successors if own.has_state else holders):
            self.hand_over(list(successors), now)
            return
        if is_patient:
            return
        objectors = [reports[node] for node in verdict.objectors]
        if can_do_without_helper(objectors):
            self.is_outranked = True
            return

        has_quorum = candidate is not None and self._has_quorum(candidate)
        if is_alone := not has_quorum and self._may_serve_alone(in_force, offers):
            candidate = candidate_of(self._state.node, in_force, offers, quorum)
        # Equal replays can stand in for an absent node only if they come from different environments.
        self._needs_agreement = bool(verdict.absent) and is_alone and quorum.agrees(holders.__contains__)
        is_behind = own.has_state and own.code is not None and own.code.may_run(in_force)
        if (
            candidate is None
            or not (has_quorum or is_alone)
            or not _is_wanted(candidate, offers)
            or is_behind
        ):
            self.is_stuck = not any(report.stage is Stage.PREPARING for report in offers.values())
        elif objectors or (verdict.absent and not self._needs_agreement):
            self.is_stuck, self.doubt = True, self._describe_doubt(verdict)
            self.waits_for = self._describe_remedy(
                verdict, best_witness(reports, membership.voters), in_force
            )
        elif now >= self._standby_retry_at:
            self._begin(candidate, reports, now, is_orphaned=is_orphaned)

    def _holders(self, reports: Reports) -> list[NodeId]:
        """Return the voters that follow the log with the code in force. A learner cannot lead to pass on its state."""
        return [
            node
            for node in self._state.membership.quorum.voters
            if node in reports and reports[node].has_state
        ]

    def _has_quorum(self, candidate: Candidate) -> bool:
        return self._state.membership.quorum.agrees({*candidate.voters, *self._leaving}.__contains__)

    @property
    def _leaving(self) -> set[NodeId]:
        """The outgoing voters, if no other voter runs the code in force. They support the code of the next voters."""
        membership, heirs = self._state.membership, self._state.constraints.heirs
        is_last = heirs is not None and heirs.isdisjoint(membership.voters)
        return set(membership.outgoing) - set(membership.voters) if is_last else set()

    def _judge(self, reports: Reports) -> Verdict:
        """Judge the replay of this leader's helper."""
        if self.accepts_doubt:
            return Verdict()
        verified_to = evidence_in(reports[self._state.node]).results_verified_to
        verdict = judge_replay(
            self._state.node, reports, self._voters_since(verified_to), self._replica.applied
        )
        successors = [node for node in verdict.successors if self._state.membership.may_vote(node)]
        confirmers = [node for node in (*verdict.confirmers, *verdict.successors) if node not in successors]
        dissenters = self._dissenters.intersection(reports if verdict.absent else confirmers)
        return Verdict(successors, sorted({*verdict.objectors, *dissenters}), confirmers, verdict.absent)

    def _voters_since(self, index: Index) -> set[NodeId]:
        """Return the nodes that may have acknowledged an entry after `index`."""
        memberships = self._state.memberships
        first = max((at.index for at in memberships if at.index <= index), default=0)
        return {node for at in memberships if at.index >= first for node in at.membership.quorum.voters}

    def _may_serve_alone(self, in_force: Code, reports: Reports) -> bool:
        """Return whether the leader's code may run although no quorum shares it, since nothing would serve otherwise.

        That needs a quorum with the leader's logic. A new logic also waits until all voters have reported.
        """
        own, quorum = reports[self._state.node], self._state.membership.quorum
        if (
            own.code is None
            or own.stage is not Stage.READY
            or not own.has_state
            or self._state.node not in quorum.voters
        ):
            return False
        if any(report.stage is Stage.PREPARING for report in reports.values()):
            return False
        has_heard_enough = own.code.logic == in_force.logic or reports.keys() >= set(quorum.voters)
        return has_heard_enough and quorum.agrees(_with_logic_of(own.code, reports).__contains__)

    def _without_fetches(self, reports: Reports) -> Reports:
        """If only helpers run the code in force, count the nodes without a state as outdated.

        No node takes the snapshot for which they would wait, so they get the state after the switch.
        """
        if not reports[self._state.node].has_state or any(map(_runs, reports.values())):
            return reports
        return {
            node: msgspec.structs.replace(report, stage=Stage.OUTDATED)
            if report.code is not None and not report.has_state and report.stage is not Stage.FAILED
            else report
            for node, report in reports.items()
        }

    def _begin(self, candidate: Candidate, reports: Reports, now: Micros, *, is_orphaned: bool) -> None:
        if self._count_crossings() >= _MAX_CROSSINGS:
            self.waits_for = "its turn, because other groups are switching"
            self._replica.context.schedule_full_run_at(now + self._state.settings.heartbeat // 4, now)
            return
        if (self._state.membership.joint and not self._leaving) or (
            at := self._marks.append_mark(now)
        ) is None:
            return
        self.crossing = Crossing(at, candidate.code, is_orphaned=is_orphaned)
        if not _runs(reports[self._state.node]):
            known_to = acknowledged_to(reports)
            self.crossing = msgspec.structs.replace(
                self.crossing,
                acknowledged_to=known_to,
                witness=best_witness(reports, self._state.membership.voters),
                is_complete=is_complete(reports, self._voters_since(known_to)),
            )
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
        if marked is not None and crossing.marked is None and not _runs(own) and not crossing.is_orphaned:
            if (is_confirmed := self._is_confirmed(marked, reports)) is False:
                self._abandon("other nodes do not confirm the leader's replay", now)
                return
            marked = marked if is_confirmed else None
        crossing = self.crossing = msgspec.structs.replace(
            crossing, marked=marked, has_snapshot=state.snapshot == at
        )
        # Outdated nodes take the state afterwards, and so does a node that cannot verify a replay with new code.
        present = {node: reports[node] for node in self._candidates if node in reports}
        crossed = [node for node, report in present.items() if report.crossed == at]
        passive = [
            node for node, each in present.items() if each.stage is Stage.OUTDATED or crossing.is_orphaned
        ]
        if self._leaving:
            passive += self._leaving
        elif not state.membership.quorum.agrees(self._candidates.__contains__):  # the leader serves alone
            passive += _with_logic_of(crossing.code, reports) - {*self._candidates}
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
        elif own.has_state is crossing.is_orphaned or (crossing.is_orphaned and self._holders(reports)):
            self._abandon("the nodes that run the old code have changed", now)
        elif now >= self._deadline and (
            own.stage is Stage.RUNS or any(_runs(each) for each in reports.values())
        ):
            self._timeouts += 1
            self._abandon("the nodes did not take over the state in time", now)

    def _is_confirmed(self, marked: Marked, reports: Reports) -> bool | None:
        """Return whether the other replays confirm the digests of the leader's helper, or None to wait for them."""
        verdict, agrees = self._judge(reports), self._state.membership.quorum.agrees
        found = {
            node: not marked.difference(report.marked)
            for node, report in reports.items()
            if report.marked is not None and report.marked.index == marked.index
        }
        needed = {*verdict.confirmers, *verdict.successors}
        asked = reports.keys() if self._needs_agreement else needed
        self._dissenters.update(node for node in asked if found.get(node) is False)
        is_possible = agrees(lambda node: node in reports and reports[node].has_state)
        if verdict.objectors or self._dissenters & asked or (self._needs_agreement and not is_possible):
            return False
        if any(_runs(reports[node]) for node in self._state.membership.voters if node in reports):
            return False  # a node that runs the code in force outranks every replay
        return (needed <= found.keys() and (not self._needs_agreement or agrees(found.__contains__))) or None

    def _abandon(self, reason: str, now: Micros) -> None:
        delay = min(_FIRST_RETRY << min(self._failures, 10), _MAX_RETRY)
        self._failures, self._retry_at = self._failures + 1, now + delay
        self._standby_retry_at = now + self._state.settings.heartbeat
        self.waits_for = f"another attempt, since {reason}"
        self._on_event(f"the old code stays in force for now, because {reason}", WARNING)
        self.end()
        self._replica.context.schedule_full_run()

    # -- messages

    def _describe_doubt(self, verdict: Verdict) -> str:
        if verdict.objectors:
            return f"{self._names(verdict.objectors)} cannot confirm the state that a replay in this release gives"
        absent = self._names(verdict.absent) or "a removed node"
        return f"{absent} may have acknowledged commands whose replay in this release nobody has verified"

    def _describe_remedy(self, verdict: Verdict, witness: NodeId, in_force: Code) -> str:
        node = self._names([witness])
        absent = "" if verdict.objectors else self._names(verdict.absent)
        return (
            f"a state that is known to be right: {self.doubt}. To keep what was acknowledged, "
            f"{f'bring {absent} back, or ' if absent else ''}{advise_return(node, in_force)}. Or serve the "
            f"replay's outcome with `raftlog accept` ({MANUAL})"
        )

    def _describe_wait(
        self, in_force: Code, candidate: Candidate | None, reports: Reports, now: Micros
    ) -> str:
        if now < self._retry_at:
            return self.waits_for
        voters = self._state.membership.voters
        offered = {
            node: each
            for node, each in reports.items()
            if each.code and not _runs(each) and not each.code.may_run(in_force)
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
        rivals = {
            node: each.code
            for node, each in offered.items()
            if each.code and not each.code.may_run(candidate.code)
        }
        if candidate.code.logic == in_force.logic:
            differing = candidate.code.differences(in_force) - set(in_force.per_host)
            wait += f", which differs only in {format_names(differing)}" if differing else ""
        else:
            alike = (code for code in rivals.values() if code.logic == candidate.code.logic)
            differing = {name for code in alike for name in code.differences(candidate.code)}
        if rivals:
            wait += f": {self._describe_differences(candidate.code, rivals)}"
        if differing and RELEASE not in differing:
            names = ",".join(sorted({short_name(name) for name in differing}))
            wait += f"; if that belongs to the hosts, start {self._names(offered)} with --per-host {names}"
        return wait

    def _describe_differences(self, own: Code, others: Mapping[NodeId, Code]) -> str:
        return "; ".join(
            f"{self._names([node])} differs in {format_names(code.differences(own)) or 'its class'}"
            for node, code in sorted(others.items())
        )

    def _names(self, nodes: Collection[NodeId]) -> str:
        members = map(self._state.membership.member, nodes)
        return ", ".join(sorted(member.name or f"{member.id:016x}" for member in members if member))


def _is_wanted(candidate: Candidate, reports: Reports) -> bool:
    """Return whether some voter asks for the switch. An outdated node only supports it."""
    return any(reports[node].stage is Stage.READY for node in candidate.voters)


def _unrehearsed(reports: Reports) -> Reports:
    """Count every node as ready that has not failed, because there may be no state to rehearse on."""
    return {
        node: report if report.stage is Stage.FAILED else msgspec.structs.replace(report, stage=Stage.READY)
        for node, report in reports.items()
    }


def _with_logic_of(code: Code, reports: Reports) -> set[NodeId]:
    """Return the standbys that have the logic of a code, and have not failed to take over the state."""
    return {
        node
        for node, report in reports.items()
        if report.code is not None and report.code.logic == code.logic and report.stage is not Stage.FAILED
    }


def _runs(report: CodeReport) -> bool:
    return report.stage is Stage.RUNS and report.has_state
