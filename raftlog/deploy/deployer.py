"""`Deployer`: one replica's part in deployments. Decides when the replica stands by, and what it reports."""

import asyncio
from collections.abc import Iterator

import msgspec
import xxhash

from raftlog.core.deployment import (
    RELEASE,
    Code,
    CodeNotice,
    CodeReport,
    CodeStatus,
    Crossing,
    Deployment,
    Stage,
    StoredNames,
    Switch,
    common_code,
    encode_record,
    format_names,
)
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import META_GROUP, Index, Micros, NodeId, Term
from raftlog.core.versions import NAMES_DETAILS
from raftlog.deploy.code_exchange import LIFETIME_TIMEOUTS, Followers, LeaderLink
from raftlog.deploy.migration_retry import MigrationRetry
from raftlog.deploy.node_deployments import NodeDeployments
from raftlog.deploy.restore_check import RestoreCheck
from raftlog.deploy.standby import Standby
from raftlog.deploy.switching import Switching
from raftlog.deploy.takeover_check import MANUAL
from raftlog.machine.applying.faults import OtherCode
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.code.release_name import release_name
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.releases.call_history import call_history
from raftlog.machine.releases.pending_messages import approved_timers
from raftlog.node.extension import CodeKeeper
from raftlog.node.replica import Replica
from raftlog.node.reporting.conditions import Condition, Notice, Problem
from raftlog.node.results.expected_results import describe_changes
from raftlog.node.state.standing import Standing
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6
from raftlog.storage.snapshots import Manifest


class Deployer(CodeKeeper):
    """Connects a replica with its `Standby`, its `Marks` and, while it leads, its `Switching`.

    A follower that runs a user's class introduces itself to each leader. If it then waits for nothing, it is silent.
    """

    def __init__(self, owner: Replica, node: NodeDeployments) -> None:
        super().__init__(replica := owner.state)
        recovered, on_event = replica.context.wal.recovered(replica.group), owner.on_event
        self._table_space = owner.table_space
        self._node = node
        self._context = replica.context
        self._raft, self._state = replica.raft, replica.raft.state
        self._applier = replica.applier
        self._on_event = on_event
        self._codes = node.codes
        self._health = owner.health
        self._on_stand_by = owner.proposals.abandon_proposals
        self._is_empty_at_start = recovered.last + 1 in (1, self._state.membership.new_history_at)
        """Whether the log has no entry of its history: the node is new, or was just restored."""
        self._inherited: Deployment | None = None
        """The deployment in the backup that the history has begun with, if the node has seen that."""
        self.marks = replica.marks
        self.standby: Standby | None = None
        self._last_standby: Standby | None = None
        """The standby from before a fetched snapshot, whose findings the next one keeps."""
        self._task: asyncio.Task[object] | None = None
        own = self._applier.gate.code
        self._package = release_name(self._applier.class_versions.newest) if own.id else ""
        self._accepts_replay = self._codes.is_accepted(own)
        self._approved = self._codes.approved_losses(own)
        self._surroundings = xxhash.xxh3_64_intdigest(
            msgspec.msgpack.encode((self.marks.surroundings, own.modules, own.environment))
        )
        is_restored = self._is_empty_at_start and recovered.last > 0 and self._applier.gate.checks_code
        self._restore_check = RestoreCheck(replica, on_event, node.codes) if is_restored and own.id else None
        self._has_served = False
        """Whether the node has been ready in this group, as a standby or with its own code."""
        self._announced: Deployment | None = None
        """The last deployment under which the node's own class has run in this process."""
        self._settled_term: Term = 0
        self._is_prepared = self._has_known_leader = False
        self._own_turn_after: Index = 0
        """The last switch to other code that the node's own class has run into."""
        self._is_unchecked = False
        # On a follower.
        self._leader = LeaderLink(replica)
        self._introduction: tuple[object, Micros] = None, 0
        """The occasion of the last introduction, and when that introduction ends."""
        # On the leader.
        self.switching: Switching | None = None
        self._migration_retry = MigrationRetry(replica)
        self._followers = Followers(replica)
        self._first_entry_follows = self._state.log.last
        self._prepare_first_switch()

    def _prepare_first_switch(self) -> None:
        """Let the first entry of a new history name its leader's code, so that no state is ever without one."""
        if self._is_empty_at_start and self._logs_code:
            per_host = () if self._inherited is None else self._inherited.code.per_host
            code = common_code([self._own_code], self._own_code.parts.intersection(per_host))
            self._raft.constrain(prepared_switch=(self._first_entry_follows, self._switch_to(code, None)))

    @property
    def _own_code(self) -> Code:
        """The node's code, as far as the group's log can name it.

        A new shard has the feature level of its parent's seal, but the deployment of a later switch.
        """
        code, deployment = self._applier.gate.code, self.deployment
        level = self._state.membership.versions.level
        if deployment is not None and deployment.code.environment is not None:
            level = max(level, NAMES_DETAILS if deployment.code.details else RELEASE_0_6)
        return code.at_level(level)

    def _switch_to(self, code: Code, crossing: Crossing | None) -> bytes:
        """Return the payload of a switch to a code that the node's own class may run."""
        marked = None if crossing is None else crossing.marked
        replayed = None
        if crossing is not None and marked is None and self.standby is not None:
            marked, replayed = self.standby.crossed_results, self.standby.replayed
        newest, catalog = self._applier.class_versions.newest, self._state.membership.calls
        before = self.deployment or self._inherited
        names: StoredNames = ()
        if code.id:
            timers = approved_timers(newest, self._approved)
            running = min(self._state.membership.versions.command_version, self._applier.machine.version)
            history = call_history(
                newest, code, before, catalog, running_version=running, approved_timers=timers
            )
            names = (*stored_names(newest), *history)
        return encode_record(Switch(marked, self.marks.surroundings, code, names, replayed))

    # -- standing by

    def foreign_code(self, deployment: Deployment | None) -> Code | None:
        """Return the code of a state with this deployment, unless the node's own class may run that code.

        A state from before the log's first switch belongs to the code of that switch.
        """
        code = self._replica.replay.first_code if deployment is None else deployment.code
        return None if self._applier.gate.may_run(code) else code

    def on_snapshot_read(self, deployment: Deployment | None) -> None:
        """Note the deployment in a snapshot. A restored cluster keeps the settings modules of its backup."""
        if deployment is not None and deployment.since < self._state.membership.new_history_at:
            self._inherited = deployment
            self._prepare_first_switch()
        if self._restore_check is not None:
            self._restore_check.begin(deployment, self._approved)

    @property
    def _switches_in_history(self) -> int:
        deployment = self.deployment
        return (
            0
            if deployment is None
            else deployment.number - (self._inherited.number if self._inherited else 0)
        )

    def stand_by(
        self, base: Manifest | None, code: Code | None, deployment: Deployment | None = None
    ) -> None:
        """Become a standby at the snapshot `base`, with a helper for `code` unless that is None."""
        earlier = self._last_standby
        self.stop_standing_by()
        standby = self.standby = Standby(
            self._replica,
            self._on_event,
            self._take_over,
            self._codes,
            accepts_replay=self._accepts_replay,
            approved=self._approved,
        )
        standby.learn(deployment)
        if earlier is None:
            self._on_event(
                "stands by, because its code is not in force", {"code": str(self._applier.gate.code)}
            )
        else:
            standby.continue_from(earlier)
        self._last_standby = standby
        self._on_stand_by()
        self._replica.stand_by(0 if base is None else base.meta.last.index)
        self._task = self._context.start_background(standby.run(base, code, self._own_turn_after))
        self._context.schedule_full_run()

    def stop_standing_by(self) -> None:
        """End the standby's work, because the state is about to be replaced."""
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()
        self.standby = self._task = None

    def _take_over(self, base: Manifest, state: RestoredState | None) -> None:
        self._last_standby = None
        self._replica.take_over(base, state)

    def on_superseded(self, deployment: Deployment, refusal: OtherCode, base: Manifest | None) -> None:
        """Stand by, because the node's class has run into a switch from its `deployment` to other code."""
        known = Deployment(refusal.needed, refusal.index, self._state.log_time, (), deployment.number + 1)
        # A node that was serving has peers with the new state. Otherwise a helper may know the code.
        self._has_served = self._health.has_caught_up and self._raft.leader != self._state.node
        self._own_turn_after = refusal.index
        self.stand_by(base, None if self._has_served else deployment.code, known)

    def on_run(self) -> None:
        """Let a standby look for new entries."""
        if self.standby is not None:
            self.standby.wake()

    def accept(self) -> list[str]:
        """Let the node's code take over in spite of the problem that the status shows, and return that problem."""
        standby, switching = self.standby, self.switching
        if self._restore_check is not None and (problem := self._restore_check.problem):
            self._approved |= self._restore_check.named
            self._restore_check.begin(None, self._approved)
            return [problem.partition(". ")[0]]
        if standby is not None and standby.stage is Stage.FAILED:
            self._accepts_replay |= standby.has_unproved_replay
            accepted = standby.problem.partition(". ")[0]
            standby.accept()
            self._approved |= standby.approved
            return [accepted]
        if switching is not None and switching.doubt:
            switching.accepts_doubt = True
            return [switching.doubt]
        return []

    # -- what the replica may do

    @property
    def deployment(self) -> Deployment | None:
        """The newest deployment that this node knows of."""
        standby = self._reported_standby
        return self._applier.gate.deployment if standby is None else standby.deployment

    @property
    def _reported_standby(self) -> Standby | None:
        """The standby, also while a fetched snapshot interrupts it: the node's code has not changed meanwhile."""
        return self.standby or (self._last_standby if self._last_standby and self._is_restoring else None)

    @property
    def is_in_force(self) -> bool:
        """Whether the log names the node's code, as far as the node knows."""
        return self.deployment is not None and self._applier.gate.may_run(self.deployment.code)

    @property
    def has_whole_log(self) -> bool:
        """Whether a standby has stored what its leader has applied, and knows which code is in force."""
        state, standby = self._state, self.standby
        has_heard = self._leader.notice is not None or (self._raft.leads and self.deployment is not None)
        is_following = standby is not None and not standby.why_no_state and self._raft.leads
        index = self._replica.applied if is_following else min(state.committed, state.log.durable)
        # A notice can overtake the entries that a follower has missed within the same term.
        is_complete = self._raft.leads or self._health.reaches_leader(index)
        return has_heard and is_complete and state.log.term_at(index) == state.term

    @property
    def knows_cluster_to(self) -> Index:
        """The index up to which a follower that stands by in group 0 knows the members and the group list.

        The node's other groups depend on those, and read group 0 before they change.
        """
        if self.standby is None or self._leader.notice is None or self._state.group != META_GROUP:
            return 0
        index, changes = self._leader.notice.listed
        has_list = max(self._applier.group_list.changes, self._context.wal.listed.changes) >= changes
        return max(self._replica.applied, min(index, self._state.committed) if has_list else 0)

    @property
    def stage(self) -> Stage:
        if self._restore_check is not None and self._restore_check.problem:
            return Stage.FAILED
        if (standby := self._reported_standby) is None:
            return Stage.RUNS
        return Stage.OUTDATED if self._is_outdated else standby.stage

    @property
    def _is_outdated(self) -> bool:
        """Whether a switch to other code came after this node's start. A move of replicas must not undo that switch."""
        deployment = self.deployment
        if deployment is None or self._applier.gate.may_run(deployment.code):
            return False
        if deployment.number == 1 or deployment.since <= self._state.membership.new_history_at:
            return False
        return (
            not self._leader.is_unserved
            and not self._raft.leads
            and self._context.started_at < deployment.log_time
        )

    @property
    def is_serving_by_proxy(self) -> bool:
        """Whether a standby has done its part, and its leader serves the group."""
        notice, stage = self._leader.notice, self.stage
        if self.standby is None or self._raft.leader is None or stage is Stage.FAILED:
            return False
        if notice is not None and notice.is_served and notice.crossing is None:
            self._has_served |= notice.stage is stage and stage in (Stage.READY, Stage.OUTDATED)
        return self._has_served and not (self.switching is not None and self.switching.is_stuck)

    @property
    def why_not_ready(self) -> str:
        """Why this replica keeps its node from being ready, or ""."""
        if self.stage is Stage.FAILED:
            return "the node's code cannot take over the state: see `raftlog status`"
        if self.standby is None:
            return "the node has yet to verify its state against the log" if self.obstacle else ""
        return "" if self.is_serving_by_proxy else "the node prepares to switch to its new code"

    @property
    def obstacle(self) -> str | None:
        """Why a deployment keeps this replica from answering calls, if it does."""
        if self.standby is not None:
            return self.problem or "its code is not in force yet"
        is_unverified = Standing.UNVERIFIED in self._replica.standings
        return "it has yet to verify its state against the log" if is_unverified else None

    @property
    def lacks_helper(self) -> bool:
        """Whether the replica stands by, and nothing applies its entries."""
        return self.standby is not None and bool(self.standby.why_no_state)

    @property
    def holds_commands(self) -> bool:
        """Whether this leader must not append commands yet.

        An entry that the leader has yet to apply may be a switch, after which its class no longer fits the commands.
        """
        if self._state.constraints.holds_log or not self._replica.may.lead or self._is_settling:
            return True
        # Any switch retries a failed migration.
        is_switching = self.switching is not None and self._replica.applied < self.switching.switch_index
        return is_switching and self._applier.machine.version < self._applier.class_versions.version

    @property
    def _is_settling(self) -> bool:
        """Whether this leader has yet to apply an entry that may be a switch to other code."""
        if self._settled_term == self._state.term:
            return False
        deployment, applied = self.deployment, self._replica.applied
        if deployment is None or not (deployment.code.id or self._applier.gate.code.id):
            return bool(self._applier.gate.code.id) and self._is_restoring
        if self._is_restoring or self._state.log.term_at(applied + 1) not in (None, self._state.term):
            return True
        self._settled_term = self._state.term
        return False

    @property
    def why_stuck(self) -> str:
        """Why this leader rejects commands instead of holding them, or ""."""
        if self.switching is None or not self.switching.is_stuck or self.standby is None:
            return ""
        return f"no node runs the code in force, and the switch waits for {self.switching.waits_for or 'a majority'}"

    @property
    def problem(self) -> str:
        """A sentence about what needs an operator, or ""."""
        if self._restore_check is not None and self._restore_check.problem:
            return self._restore_check.problem
        if self.standby is not None:
            return "" if self._is_outdated else self.standby.problem or self.why_stuck
        if self.deployment is None and self.switching is not None and self.switching.waits_for:
            return f"new code would still replay old commands; the protection waits for {self.switching.waits_for}"
        return ""

    def conditions(self) -> Iterator[Condition]:
        if self.stage is Stage.FAILED:
            yield Condition(Problem.CODE_REJECTED, self.problem or "its code cannot take over the state")
        elif problem := self.problem:
            yield Condition(Notice.DEPLOYMENT_WAITS, problem)
        if self.standby is not None:
            converted = (progress := self.standby.progress) and f"; it has converted {progress}"
            yield Condition(
                Problem.CODE_NOT_IN_FORCE,
                f"its code is not in force, so it only votes and stores entries{converted}",
            )
        elif changes := self._cause_of_divergence:
            yield Condition(
                Notice.HOST_DIFFERS,
                f"its results differ from the leader's, and so do its surroundings. {changes}. Undo that, and "
                f"deploy the change with a new --release ({MANUAL})",
            )
        elif differences := self._unnamed_differences:
            yield Condition(
                Notice.HOST_DIFFERS,
                f"it differs from other nodes in {format_names(differences)}, so a change of that is no deployment, "
                "and no result may depend on it. Install the same on all hosts, or confirm that with --per-host",
            )

    @property
    def _cause_of_divergence(self) -> str:
        """How the surroundings of a diverged replica differ from those in the log, or ""."""
        deployment = self.deployment
        if deployment is None or not deployment.code.id or not self._replica.has_diverged:
            return ""
        logged, own = dict(deployment.surroundings), dict(self.marks.surroundings)
        for module in self._applier.gate.code.differing_modules(deployment.code):
            own[f"the module {module}"] = "#"
        return describe_changes(logged, own) if logged and logged != own else ""

    @property
    def _unnamed_differences(self) -> set[str]:
        """The libraries and files in which a node runs other than the code in force, without its operator's word."""
        own, deployment = self._applier.gate.code, self.deployment
        if deployment is None or not self.is_in_force:
            return set()
        return own.differing_environment(deployment.code) - set(own.per_host)

    @property
    def status(self) -> CodeStatus | None:
        """The code in force and the node's own, for operators; None if the node names no code."""
        if not self._applier.gate.checks_code:
            return None
        deployment, own = self.deployment, self._applier.gate.code
        # The same sources have the same fingerprint, which alone would not show why the node stands by.
        differences = (
            set() if deployment is None or self.is_in_force else own.differing_environment(deployment.code)
        )
        changed = format_names(differences - {RELEASE}) if deployment and own.id == deployment.code.id else ""
        name, package_in_force = own.describe(self._package), self._package if self.is_in_force else ""
        return CodeStatus(
            in_force="" if deployment is None else deployment.code.describe(package_in_force),
            since=0 if deployment is None else deployment.since,
            since_time=0 if deployment is None else deployment.log_time,
            per_host=() if deployment is None else deployment.code.per_host,
            own=f"{name} with changes in {changed}" if changed else name,
            stage=self.stage.name.lower(),
            waits_for="" if self.switching is None else self.switching.waits_for,
            progress=self.standby.progress if self.standby and self.stage is Stage.PREPARING else "",
        )

    # -- inputs

    def on_applied(self, entry: Entry) -> None:
        """Note an entry that the node's own class has applied."""
        if entry.kind is not EntryKind.COMMANDS:
            self._note_deployment()

    def _note_deployment(self) -> None:
        deployment, earlier = self._applier.gate.deployment, self._announced
        if deployment is None or (earlier is not None and earlier.since == deployment.since):
            return
        if self._replica.may.validate:
            self._announced = deployment
            self._replica.replay.on_code_named(deployment.code)
            self._context.start_background(self._codes.on_in_force(self._replica.group))
            if deployment.number > 1 and deployment.since == self._applier.applied.index:
                self._on_event(
                    "its code is in force", {"code": str(deployment.code), "index": deployment.since}
                )
            self._context.schedule_full_run()

    def receive(self, sender: NodeId, frame: CodeReport | CodeNotice) -> None:
        """Take a follower's report or the leader's notice."""
        if frame.term != self._state.term:
            return
        now = self._context.clock.monotonic()
        if isinstance(frame, CodeReport):
            self._followers.receive(sender, frame, now)
        elif not self._raft.leads:
            self._leader.receive(frame, now)
        self._context.schedule_full_run()

    # -- runs

    def run(self, now: Micros) -> None:
        """Do whatever is due, in a full run of the replica."""
        state = self._state
        self._has_known_leader |= self._raft.leader is not None
        # After a migration the previous release does not start any more, and another group may yet need that release.
        may_migrate = self._applier.class_versions.newest.version > state.membership.versions.command_version
        if awaits_others := may_migrate and self._node.has_unserved_group():
            self._context.schedule_full_run_at(now + state.settings.heartbeat, now)
        self._raft.constrain(
            campaigns_undeferred=self.standby is not None and not self._has_known_leader,
            holds_version=awaits_others
            or self._is_unchecked
            or self._replica.level_gate.is_closed
            or self.standby is not None
            or self._is_taking_over,
        )
        if self._restore_check is not None and state.log.last != self._first_entry_follows:
            self._restore_check.end()
        if not self._logs_code:
            return
        # A crossing, and the reports that it relies on, belong to one leadership.
        if self.switching is not None and (not self._raft.leads or self.switching.term != state.term):
            self.switching.end()
            self.switching = None
            self._followers.end_leadership()
        if self.standby is None and not self._is_restoring:
            self._last_standby = None  # the fetched snapshot was of the node's own code
            self._note_deployment()
            self.marks.note_progress(has_caught_up=self._health.has_caught_up)
        if self._raft.leads:
            self._leader.notice = None
            crossing = self._lead(now)
        else:
            crossing = self._follow(now)
        if (standby := self.standby) is not None:
            deployment = standby.deployment
            is_behind = deployment is not None and self._applier.gate.may_run(deployment.code)
            standby.crossing = crossing
            standby.has_heard_leader = self._raft.leads or self._leader.notice is not None
            standby.may_prepare = not (self._is_outdated or self._is_unchecked or is_behind)
            standby.wake()
            # A leader that stands by takes no snapshots.
            if self._leader.is_unserved and not standby.why_no_state:
                self._raft.cancel_snapshot_request()
            elif index := standby.wanted_snapshot:
                self._raft.request_snapshot(index, at_once=crossing is not None and crossing.has_snapshot)
        else:
            self._replica.request_repair(
                None if self._leader.notice is None else self._leader.notice.deployment
            )
        self._prepare_switch(crossing)

    def set_unchecked(self, is_unchecked: bool) -> None:
        """Say whether the node's changed class has yet to pass its comparison with the old class."""
        self._is_unchecked = is_unchecked
        if is_unchecked:  # a heartbeat may come before the next run
            self._raft.constrain(holds_version=True)

    @property
    def _logs_code(self) -> bool:
        """Whether the log may name code. Behind the level gate, only a switch can give a standby its state."""
        return self._applier.gate.checks_code and self._state.membership.versions.level >= RELEASE_0_5

    @property
    def _is_restoring(self) -> bool:
        return Standing.RESTORING in self._replica.standings

    @property
    def _is_taking_over(self) -> bool:
        return bool(
            self._applier.gate.code.id
            and self._replica.standings & {Standing.RESTORING, Standing.TAKING_OVER}
        )

    @property
    def holds_log(self) -> bool:
        """Whether this leader holds all commands for a crossing."""
        return self._state.constraints.holds_log

    @property
    def is_unserved(self) -> bool:
        """Whether the replica's class awaits its state, and no leader is known to run the code in force."""
        is_waiting = self.standby is not None or self._is_taking_over
        return is_waiting and not (self._leader.notice is not None and self._leader.notice.is_served)

    def _prepare_switch(self, crossing: Crossing | None) -> None:
        """Have this node begin its term with the switch, should it be elected after crossing."""
        standby = self.standby
        if crossing is not None and standby is not None and standby.crossed == crossing.at:
            self._raft.constrain(prepared_switch=(crossing.at, self._switch_to(crossing.code, crossing)))
            self._is_prepared = True
        elif self._is_prepared and self._raft.leader is not None:
            self._raft.constrain(prepared_switch=None)
            self._is_prepared = False

    def _own_report(self) -> CodeReport:
        state, standby = self._state, self._reported_standby
        if standby is None:
            return self._report_of_runner()
        is_founder = self._is_founder
        return CodeReport(
            state.group,
            state.term,
            self._own_code,
            self.stage,
            has_state=not standby.why_no_state,
            may_differ=self._codes.hosts_differ or is_founder,
            marked=None if standby.why_no_state else standby.marked,
            crossed=None if self.standby is None else standby.crossed,
            cannot_cross=None if self.standby is None else standby.cannot_cross,
            crossing_time=standby.crossing_time,
            lacks_code=bool(standby.why_no_state) and not standby.has_differed,
            is_founder=is_founder,
            is_new=self._is_new,
            evidence=standby.evidence,
        )

    def _report_of_runner(self) -> CodeReport:
        state, replica, deployment = self._state, self._replica, self.deployment
        may = replica.may
        # Without a log, no switch stops the node's class, whatever code is in force. A leader that stands by would
        # try for ever to hand over to this node, which waits for a snapshot that only a crossing creates.
        awaits_snapshot = replica.is_to_be_replaced or state.lost_whole_log
        is_usable = may.inspect and not awaits_snapshot
        introduces = self._introduces(is_usable=is_usable)
        return CodeReport(
            state.group,
            state.term,
            code=self._own_code if is_usable and (introduces or deployment is None) else None,
            has_state=may.apply and not (awaits_snapshot or replica.why_fenced),
            stage=Stage.RUNS if may.apply else Stage.FAILED,
            is_verified=not self.marks.wants_record,
            marked=self.marks.own,
            lacks_code=Standing.STOPPED in replica.standings,
            surroundings=self._surroundings if introduces else None,
            evidence=None if may.apply else replica.evidence(state.snapshot.index),
            table_limit=self._table_space.own_limit,
        )

    def _introduces(self, *, is_usable: bool) -> bool:
        """Return whether to tell the leader what the node's class runs on: for a while, or while it waits for that."""
        state, deployment, now = self._state, self.deployment, self._context.clock.monotonic()
        if not self._applier.gate.code.id:
            return False
        level = state.membership.versions.level
        occasion = state.term, self._raft.leader, deployment and deployment.since, level, is_usable
        if occasion != self._introduction[0]:
            self._introduction = occasion, now + LIFETIME_TIMEOUTS * state.settings.election_timeout
        is_awaited = self._lacks_environment or state.membership.joint
        return self._raft.leads or now < self._introduction[1] or is_awaited

    @property
    def _lacks_environment(self) -> bool:
        """Whether the log has yet to name the environment of a user's code."""
        code = None if self.deployment is None else self.deployment.code
        return code is not None and bool(code.id) and code.environment is None

    @property
    def _is_new(self) -> bool:
        """Whether the node has never run this group. A node that awaits its class in another group is in a rollout."""
        deployment = self.deployment
        if deployment is None or self._announced is not None or not self._is_empty_at_start:
            return False
        is_early = self._switches_in_history <= len(self._state.membership.ids)
        return is_early and not self._node.awaits_deployment(self._applier.gate.code)

    @property
    def _is_founder(self) -> bool:
        return self.marks.is_founder and self._is_new

    def stands_by_for_deployment(self, code: Code) -> bool:
        """Return whether this replica has `code`, and stands by although it has a past."""
        has_past = self._announced is not None or not self._is_empty_at_start
        return self.standby is not None and has_past and self._applier.gate.code == code

    def _follow(self, now: Micros) -> Crossing | None:
        """Report to the leader if this node waits for something, and return the crossing that the leader asks for."""
        notice = self._leader.current_notice(now)
        if self.standby is not None and notice is not None:
            self.standby.learn(notice.deployment)
            if notice.is_served or notice.has_helper:
                self.standby.on_leader_has_state()
        self._leader.report(self._own_report(), now)
        return None if notice is None else notice.crossing

    def _lead(self, now: Micros) -> Crossing | None:
        state, standby = self._state, self.standby
        if self.switching is None:
            self.switching = Switching(
                self._replica, self._switch_to, self._on_event, self._node.count_crossings
            )
        switching, reports = self.switching, self._followers.recent_reports(now)
        if standby is None and self.marks.has_no_past:  # the group is still being formed
            reports |= {
                node: msgspec.structs.replace(each, is_founder=True)
                for node, each in reports.items()
                if each.is_new
            }
        reports[state.node] = self._own_report()
        codes = self._followers.rank(
            reports, self._surroundings, self.deployment, is_standby=standby is not None
        )
        # The leader decides only once it knows the code in force at the end of its log.
        applied = self._replica.applied if standby is None else standby.known_to
        is_current = state.log.term_at(applied) == state.term and applied >= switching.switch_index
        if switching.crossing is not None or (is_current and not self._is_restoring):
            if state.committed >= switching.switch_index and (standby is None or self.deployment is not None):
                switching.run(self.deployment, reports, codes, now)
            if switching.is_outranked and standby is not None:
                standby.drop_helper()
            if switching.crossing is None and standby is None and applied >= switching.switch_index:
                self._log_acceptance(switching, now)
                if (deployment := self.deployment) is not None and self._migration_retry.is_due(now):
                    switching.append_switch(deployment.code, now)
                if not state.is_behind_gate:
                    self.marks.lead(reports, now)
                    self._table_space.lead(reports, now)
        # A standby that is not current cannot decide, but a node that runs the code in force can.
        elif standby is not None and (
            runners := [node for node, each in reports.items() if each.stage is Stage.RUNS and each.has_state]
        ):
            switching.hand_over(runners, now)
        self._notify(switching, reports, now)
        return switching.crossing

    def _log_acceptance(self, switching: Switching, now: Micros) -> None:
        """Append a switch to the same code after `raftlog accept`. Replicas that differ before it fetch a state."""
        deployment = self._applier.gate.deployment
        if deployment is not None and deployment.since <= self._applier.gate.checks_digests_after:
            switching.append_switch(deployment.code, now)
            self._replica.snapshot_schedule.request()

    @property
    def _has_begun_with_switch(self) -> bool:
        """Whether this standby was elected right after crossing, so that its own class is about to take over."""
        at, state = None if self.standby is None else self.standby.crossed, self._state
        return at is not None and at.term < state.term == state.log.term_at(at.index + 1)

    def _notify(self, switching: Switching, reports: dict[NodeId, CodeReport], now: Micros) -> None:
        is_standby = self.standby is not None and not self._has_begun_with_switch
        notice = CodeNotice(
            self._state.group,
            self._state.term,
            self.deployment,
            switching.crossing,
            is_served=not is_standby,
            has_helper=is_standby and not self.lacks_helper,
        )
        is_undecided = self.deployment is None or self._lacks_environment
        self._followers.notify(notice, reports, now, has_state=not self.lacks_helper, runs_again=is_undecided)


def deployer_of(replica: Replica) -> Deployer:
    """Return the deployer of a replica whose node has loaded this add-on."""
    keeper = replica.state.keeper
    assert isinstance(keeper, Deployer), "the node has no deployments"
    return keeper
