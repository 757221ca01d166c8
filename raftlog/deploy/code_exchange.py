"""The two ends of a group's exchange about code: followers send `CodeReport`s, and the leader sends `CodeNotice`s."""

from typing import Final

from msgspec.structs import replace

from raftlog.core.deployment import Code, CodeNotice, CodeReport, Deployment, Stage
from raftlog.core.ids import META_GROUP, Index, Micros, NodeId, Term
from raftlog.node.state.replica_state import ReplicaState

_REPEATS_PER_TIMEOUT: Final = 4
"""How often a report or a notice is repeated within an election timeout."""
LIFETIME_TIMEOUTS: Final = 2
"""Election timeouts after which a report or a notice that was not repeated is forgotten."""


class LeaderLink:
    """The follower's end: keeps the leader's last notice, and repeats the node's report while the node waits."""

    def __init__(self, replica: ReplicaState) -> None:
        self._context, self._raft, self._state = replica.context, replica.raft, replica.raft.state
        self.notice: CodeNotice | None = None
        self._notice_at: Micros = 0
        self._sent: tuple[NodeId | None, CodeReport | None] = None, None
        self._send_at: Micros = 0

    @property
    def is_unserved(self) -> bool:
        """Whether the leader has said that it stands by."""
        return self.notice is not None and not self.notice.is_served

    def receive(self, notice: CodeNotice, now: Micros) -> None:
        if not notice.is_served and not self.is_unserved:  # a leader that stands by needs every node's report
            self._send_at = now
        self.notice, self._notice_at = notice, now

    def current_notice(self, now: Micros) -> CodeNotice | None:
        """Forget a notice that has expired or is of an earlier term, and return the notice that remains."""
        expires_at = self._notice_at + LIFETIME_TIMEOUTS * self._state.settings.election_timeout
        if self.notice is not None and (self.notice.term != self._state.term or now > expires_at):
            self.notice = None
        return self.notice

    def report(self, report: CodeReport, now: Micros) -> None:
        """Send the report if it is new or due. A node that no longer waits says so once, and is then silent."""
        state, leader = self._state, self._raft.leader
        is_waiting = report != CodeReport(state.group, state.term) or self.is_unserved
        if leader is not None and (is_waiting or self._sent[1] is not None):
            if (leader, report) != self._sent or now >= self._send_at:
                self._context.send(report, leader)
                self._send_at = now + state.settings.election_timeout // _REPEATS_PER_TIMEOUT
            self._sent = leader, report if is_waiting else None
            self._context.schedule_full_run_at(self._send_at, now)


class Followers:
    """The leader's end: keeps the followers' reports, derives the constraints on Raft, and repeats the notices."""

    def __init__(self, replica: ReplicaState) -> None:
        self._replica = replica
        self._context, self._raft, self._state = replica.context, replica.raft, replica.raft.state
        self._reports: dict[NodeId, tuple[CodeReport, Micros]] = {}
        self._introductions: dict[NodeId, CodeReport] = {}
        self._marked_for: tuple[Term, set[NodeId]] = 0, set()
        """The term and the followers in other surroundings for which the leader has last asked for a mark."""
        self._notified: dict[NodeId, CodeNotice] = {}
        self._notify_at: Micros = 0
        self._listed: tuple[Index, int] = 0, 0

    def receive(self, sender: NodeId, report: CodeReport, now: Micros) -> None:
        self._reports[sender] = report, now
        if report.surroundings is not None:
            self._introductions[sender] = report
        elif report.stage is not Stage.RUNS:
            self._introductions.pop(sender, None)

    def end_leadership(self) -> None:
        self._reports, self._notified = {}, {}
        self._raft.constrain(other_surroundings=frozenset(), is_state_confirmed=False, heirs=None)

    def recent_reports(self, now: Micros) -> dict[NodeId, CodeReport]:
        """Forget the reports that have expired, or are not from a member in this term, and return the others."""
        state = self._state
        lifetime = LIFETIME_TIMEOUTS * state.settings.election_timeout
        self._reports = {
            node: (report, at)
            for node, (report, at) in self._reports.items()
            if report.term == state.term and now < at + lifetime and state.membership.member(node)
        }
        return {node: report for node, (report, _) in self._reports.items()}

    def rank(
        self,
        reports: dict[NodeId, CodeReport],
        surroundings: int,
        deployment: Deployment | None,
        *,
        is_standby: bool,
    ) -> dict[NodeId, Code]:
        """Tell Raft who may outvote or replace whom, and return the codes that the members have introduced.

        `reports` include the leader's own, and `surroundings` are the leader's.
        """
        state = self._state
        introductions = {
            node: report
            for node, report in (*self._introductions.items(), (state.node, reports[state.node]))
            if report.term == state.term and report.surroundings is not None and state.membership.member(node)
        }
        codes = {node: each.code for node, each in introductions.items() if each.code is not None}
        elsewhere = {node for node, each in introductions.items() if each.surroundings != surroundings}
        self._outrank(elsewhere, is_standby=is_standby)
        # The heirs could serve without this leader. Until there are some, the leader stays in a joint membership, so
        # that the state can cross to the code of the next voters.
        heirs, promotable = None, frozenset[NodeId]()
        if not is_standby and deployment is not None and deployment.code.environment is not None:
            heirs = frozenset(node for node, code in codes.items() if code.may_run(deployment.code))
        if len(reports) > 1:
            promotable = self._promotable_standbys(reports, needs_heir=heirs is not None)
        self._raft.constrain(promotable_standbys=promotable, heirs=heirs)
        return codes

    def notify(
        self,
        notice: CodeNotice,
        reports: dict[NodeId, CodeReport],
        now: Micros,
        *,
        has_state: bool,
        runs_again: bool,
    ) -> None:
        """Send the notice to the followers that wait, or to all if the leader stands by, when it is new or due.

        With `runs_again`, the replica gets another run even if nobody waits.
        """
        state, groups = self._state, self._replica.applier.group_list
        if is_due := now >= self._notify_at:
            self._notify_at = now + state.settings.election_timeout // _REPEATS_PER_TIMEOUT
            if state.group == META_GROUP and has_state:
                self._listed = self._replica.applied, groups.changes
        waiting = [
            node for node, each in reports.items() if each.stage is not Stage.RUNS and node != state.node
        ]
        for peer in waiting if notice.is_served else state.peers:
            own = replace(
                notice, stage=reports[peer].stage if peer in reports else Stage.RUNS, listed=self._listed
            )
            if is_due or own != self._notified.get(peer):
                self._context.send(own, peer)
                self._notified[peer] = own
            # Without a state, a standby would not learn of new groups.
            lacks_state = peer in reports and not reports[peer].has_state
            if is_due and state.group == META_GROUP and lacks_state and groups.changes:
                self._context.send(groups, peer)
        if runs_again or waiting or not notice.is_served or notice.crossing is not None:
            self._context.schedule_full_run_at(self._notify_at, now)

    def _outrank(self, elsewhere: set[NodeId], *, is_standby: bool) -> None:
        """Keep the followers in other surroundings from outvoting this leader, once a quorum has confirmed its state.

        Until then the leader may itself have computed something else than the node that acknowledged the commands.
        """
        confirmed = self._replica.marks.confirmed
        if confirmed is None and elsewhere and (self._state.term, elsewhere) != self._marked_for:
            self._marked_for = self._state.term, elsewhere
            self._replica.marks.request()
        outranks = confirmed is not None and not is_standby and self._replica.may.vouch
        self._raft.constrain(
            other_surroundings=frozenset(elsewhere if outranks else ()),
            is_state_confirmed=confirmed is not None and confirmed.state is not None,
        )

    def _promotable_standbys(
        self, reports: dict[NodeId, CodeReport], *, needs_heir: bool
    ) -> frozenset[NodeId]:
        """Return the prepared standbys that would not replace the last voter that can run the code in force.

        A leader that is being drained may be replaced all the same, since it hands over the state first.
        """
        membership = self._state.membership
        silent = {peer.id for peer in self._raft.role.peers if peer.silent}
        holders = {node for node in membership.ids if node not in reports or reports[node].has_state} - silent
        is_leaving = needs_heir and self._state.node in self._context.wal.listed.policy.draining
        return frozenset(
            member.id
            for member in membership.members
            if member.id in reports
            and reports[member.id].stage in (Stage.READY, Stage.OUTDATED)
            and (
                not holders
                or holders & {member.id, *membership.voters} - {member.replaces}
                or (is_leaving and reports[member.id].stage is Stage.READY)
            )
        )
