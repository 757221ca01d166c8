"""`ClientRequests`: passes the commands, reads and queries of clients to a node's replicas, or rejects them."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from operator import attrgetter, itemgetter
from typing import cast

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.core.topology import machine_name_in
from raftlog.core.witnesses import Witnesses
from raftlog.machine.event import BEGINNING, Position
from raftlog.machine.optional.leader_view import PATIENT_CALLER, QueryCaller
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.sharding import why_wrong_shard
from raftlog.machine.seal import SEALED
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import GROUPS, MACHINE
from raftlog.node.applying.queries import ASK_AGAIN, Answer, Answers, LateResult, deliver_answer
from raftlog.node.calls.batches import Done
from raftlog.node.calls.read_queue import ReadDone
from raftlog.node.calls.signature_check import without_stamp
from raftlog.node.calls.watches import Poll, Watches, deliver_replies, size_of_polls
from raftlog.node.context import NodeContext
from raftlog.node.drain import Drain
from raftlog.node.group_manager import GroupManager
from raftlog.node.remote_view import REPLICA_VIEW, answer_view
from raftlog.node.replica import NoSuchGroup, Replica, Replicas
from raftlog.node.reporting.method_counts import MethodCounter
from raftlog.node.reporting.metrics import NodeCounts
from raftlog.transport.client import watching
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import (
    MISROUTED,
    POSITION_ONLY,
    SEALED_POSITION,
    LeaderReport,
    NodeFrame,
    Query,
    Routing,
)
from raftlog.util.event_loop import future_of_callback

_NOT_FOR_CLIENTS = refusal(
    Kind.BAD_COMMAND, "only operators can change the list of state machines: see `raftlog machine`"
)
_CANNOT_FOLLOW_SPLITS = refusal(
    Kind.FAILED,
    "the cluster has split a state machine, and this client cannot follow splits: upgrade the client",
)
_WATCH_MEMORY_FULL = refusal(
    Kind.FAILED,
    "this node's memory for watches is full: close some, give them smaller arguments, "
    "or spread them over the nodes with follow=False",
)
_machine_number, _watches, _first = attrgetter("machine"), attrgetter("counts.watches"), itemgetter(0)
_seen = attrgetter("seen")


class ClientRequests:
    """Decides whether a request belongs on this node, in this group and in this shard.

    Each method returns immediately. Callbacks run on the event loop, possibly at once.
    """

    def __init__(
        self,
        context: NodeContext,
        replicas: Replicas,
        shards: Mapping[GroupId, tuple[int, int]],
        machines: GroupManager,
        drain: Drain,
        counts: NodeCounts,
    ) -> None:
        """`shards` has, for each replica of a shard, its number and the number of all shards."""
        self._context = context
        self._clock, self._scheduler, self._cluster_id = context.clock, context.scheduler, context.cluster_id
        self._replicas = replicas
        self._shards = shards
        self._machines = machines
        self._drain = drain
        self._counts = counts
        self._method_counters: dict[GroupId, MethodCounter] = {}
        core = replicas[META_GROUP].raft.state
        self._id, self._settings = core.node, core.settings

    def stamp(self, group: GroupId, commands: Sequence[Command], signatures: bytes) -> Sequence[Command]:
        """Return a frame's commands with what `rejections` must know about the `signatures` that the frame declares."""
        return self._replicas[group].signatures.stamp(commands, signatures)

    def check_queries(
        self, group: GroupId, queries: Sequence[Query], signatures: bytes
    ) -> tuple[Sequence[Query], Mapping[int, Result]]:
        """Return the queries to run now, and error replies by position for those whose signature differs."""
        replica = self._replicas.get(group)
        if replica is None or not replica.state.may.query:  # `query` has a better reason
            return queries, {}
        return replica.signatures.checked_queries(queries, signatures)

    def rejections(self, group: GroupId, commands: Sequence[Command]) -> Mapping[int, Result]:
        """Return error replies for the commands that must not enter the log, keyed by position."""
        replica = self._replicas[group]
        # A standby's class is not the one that will run the commands, so only the leader validates them.
        error_replies = replica.command_versions.rejections(commands) if replica.state.may.take_calls else {}
        if group == META_GROUP and GROUPS in map(_machine_number, commands):
            error_replies = {
                **error_replies,
                **{
                    position: _NOT_FOR_CLIENTS
                    for position, command in enumerate(commands)
                    if command.machine == GROUPS
                },
            }
        if group in self._shards:
            checked = (self._wrong_shard(group, command.machine, command.body) for command in commands)
            error_replies = {
                **{position: wrong for position, wrong in enumerate(checked) if wrong},
                **error_replies,
            }
        if self._is_sealed(self._replicas[group]):
            error_replies = {**dict.fromkeys(range(len(commands)), SEALED), **error_replies}
        if error_replies:
            rejected = [commands[position] for position in error_replies]
            self._count_commands(group, rejected, tuple(error_replies.values()), self._clock.monotonic())
        return error_replies

    def check(self, group: GroupId, command: Command) -> Result | None:
        """Return the error reply for a command that can never succeed, or None. Too slow to call for every command."""
        if group in self._shards and (wrong := self._wrong_shard(group, command.machine, command.body)):
            return wrong
        replica = self._replicas.get(group)
        return (
            None
            if replica is None or not replica.state.may.take_calls
            else replica.applier.checks.explain_rejection(without_stamp(command))
        )

    def is_sealed(self, group: GroupId) -> bool:
        """Return whether this node has a replica of the group, and the replica rejects calls because of a split."""
        return group in self._replicas and self._is_sealed(self._replicas[group])

    def up_to_seal(self, group: GroupId, index: Index) -> Index:
        """Limit an index for a client to the group's seal. A read in a child would wait in vain for a later index."""
        seal = self._replicas[group].applier.seal if group in self._replicas else None
        if seal is None:
            return index
        # This replica may lag at a seal that was lifted, and have relayed the results of later commands.
        if (final := self._machines.listed.topology.seal_of(group)) is None:
            return min(index, max(seal.at.index, self.forwarded_index(group)))
        return min(index, final.index)

    def _is_sealed(self, replica: Replica) -> bool:
        """Return whether a split has frozen a replica's state, or has given its keys to other groups."""
        listed = self._machines.listed
        return replica.applier.seal is not None or bool(
            listed.splits and listed.topology.is_parent(replica.group)
        )

    def _wrong_shard(self, group: GroupId, machine: int, body: bytes) -> Result | None:
        """Return the error reply for a call that must not run in this shard, or None."""
        newest = self._replicas[group].applier.class_versions.newest
        reason = why_wrong_shard(newest, body, *self._shards[group]) if machine == MACHINE else None
        return None if reason is None else refusal(Kind.FAILED, reason)

    def submit(self, group: GroupId, commands: Sequence[Command], done: Done) -> None:
        """Propose or forward commands as one batch, and call `done` once, with one result per command."""
        batch, began = tuple(commands), self._clock.monotonic()  # copied, since the caller may reuse its list

        def answered(results: Sequence[Result]) -> None:
            self._count_commands(group, batch, results, began)
            done(results)

        replica = self._replicas.get(group)
        if replica is None or self._drain.has_begun:
            answered([self.no_group_reply(group) if replica is None else replica.closing()] * len(commands))
            return
        replica.proposals.submit(batch, answered)
        self._scheduler.schedule(group)

    def read(self, group: GroupId, level: Level, done: ReadDone) -> None:
        """Call `done` with None once local state may answer queries at this level, or with an error reply."""
        done = self._counts.queries.with_counting_refusals(done)
        if (replica := self._replicas.get(group)) is None:
            done(self.no_group_reply(group))
        elif (
            not replica.raft.leads and not replica.state.may.take_calls and replica.leader_address is not None
        ):
            done(replica.reads.refusal())
        elif level == Level.LOCAL:
            done(None)
        elif self._drain.has_begun:
            done(replica.closing())
        elif replica.reads.read(level, done):
            self._scheduler.schedule(group)

    def read_witnessed(self, group: GroupId, witnesses: Witnesses, done: ReadDone) -> bool:
        """Like a linearizable `read`, for a client that probes `witnesses`. Return False if `read` must be used."""
        replica = self._replica_for_witnesses(group)
        done = self._counts.queries.with_counting_refusals(done)
        return replica is not None and replica.reads.read_witnessed(witnesses, done)

    def offer_witnesses(self, group: GroupId) -> Witnesses | None:
        """Return the voters from which a client may choose its witnesses, if this node leads the group."""
        replica = self._replica_for_witnesses(group)
        return None if replica is None else replica.raft.role.offer_witnesses()

    def report_leader(self, group: GroupId) -> LeaderReport:
        """Return the response to a client's probe of a group."""
        if (replica := self._replicas.get(group)) is None:
            return LeaderReport(self._cluster_id)
        raft = replica.raft
        leader = None if raft.leader is None else replica.membership.member(raft.leader)
        confirmation = None if self._replica_for_witnesses(group) is None else raft.role.confirmation()
        address = "" if leader is None else leader.client_address
        return LeaderReport(self._cluster_id, raft.state.term, address, confirmation)

    def _replica_for_witnesses(self, group: GroupId) -> Replica | None:
        """Return a group's replica, unless it is about to stop serving and so takes no part in witnessed reads."""
        replica = self._replicas.get(group)
        is_ending = replica is None or self._drain.has_begun or replica.has_ended or self._is_sealed(replica)
        return None if is_ending else replica

    def query(
        self, group: GroupId, machine: int, body: bytes, caller: QueryCaller = PATIENT_CALLER
    ) -> Result | asyncio.Future[Result]:
        """Run one query against local state. Return the result, or a future if the query must wait or is slow."""
        if (replica := self._replicas.get(group)) is None:
            return self.no_group_reply(group)
        if machine == GROUPS:
            if body != POSITION_ONLY:
                return self._directory_reply()
            return SEALED_POSITION if self._is_sealed(replica) else Result(Kind.OK)
        if machine == REPLICA_VIEW:
            return self._view_reply(replica, body)
        if group in self._shards and (wrong := self._wrong_shard(group, machine, body)):
            return wrong
        ask_again = partial(self._query_again, group, caller)
        if replica.apply_queue.running and not replica.apply_queue.seems_stuck(self._clock.monotonic()):
            return replica.reads.query_later(partial(ask_again, machine, body))
        # The read index is applied by now, and with it the seal if the children may have newer data.
        if self._is_sealed(replica):
            return SEALED
        count = partial(self._count_query, group, (machine, body), self._clock.monotonic())
        return replica.reads.query(machine, body, ask_again, caller, count)

    def hold_polls(self, group: GroupId, polls: Sequence[Poll]) -> Sequence[Poll]:
        """Hold polls until their results differ. Return the polls that must run as ordinary queries instead."""
        if (replica := self._replicas.get(group)) is None:
            return polls
        held: list[Poll] = []
        others: list[Poll] = []
        is_shard = group in self._shards
        for poll in polls:
            query = poll.query
            is_other = query.machine != MACHINE or (
                is_shard and self._wrong_shard(group, MACHINE, query.body)
            )
            (others if is_other else held).append(poll)
        if not held:
            return polls
        if replica.watches is None or not replica.watches.refresh():
            may_serve = partial(self._may_serve_watches, replica)
            if not (replica.state.may.query and may_serve()):
                return polls
            on_end = partial(setattr, replica, "watches", None)
            replica.watches = Watches(
                replica.state,
                replica.counts,
                replica.watch_budget,
                partial(self._run_batch, group),
                may_serve,
                on_end,
            )
        self._admit_polls(replica.watches, held)
        return others

    def _admit_polls(self, watches: Watches, polls: Sequence[Poll]) -> None:
        """Add the polls for which this node has room, and reject the others."""
        if (rejection := self._watch_rejection(polls)) is None:
            watches.add_polls(polls)
        elif len(polls) > 1:
            for poll in polls:
                self._admit_polls(watches, [poll])
        else:
            for each in filter(None, [replica.watches for replica in self._replicas.values()]):
                each.drop_departed(frees_memory=rejection is _WATCH_MEMORY_FULL)
            if (rejection := self._watch_rejection(polls)) is None:
                watches.add_polls(polls)
            else:
                watches.wake()
                deliver_replies([(polls[0], rejection)])

    def _watch_rejection(self, polls: Sequence[Poll]) -> Result | None:
        """Return why this node has no room for all of the polls, or None if it has."""
        # A first poll may get its result at once, and never count. So later polls have a limit too, a little higher.
        limit, is_new = watching.MAX_WATCHES, watching.NOTHING in map(_seen, polls)
        if sum(map(_watches, self._replicas.values())) + len(polls) > (
            limit if is_new else limit + limit // 20
        ):
            return watching.too_many_watches(limit)
        if not self._context.watch_memory.admits(size_of_polls(polls), is_new=is_new):
            return _WATCH_MEMORY_FULL
        return None

    def _may_serve_watches(self, replica: Replica) -> bool:
        # A stuck call hides whatever has been committed after it.
        is_stuck = replica.apply_queue.running and replica.apply_queue.seems_stuck(self._clock.monotonic())
        return not (is_stuck or self._drain.has_begun or replica.has_ended or self._is_sealed(replica))

    def on_caller_left(self, group: GroupId) -> None:
        """Let a group's state machine free what it holds for a `QueryCaller` whose connection has closed."""
        if (replica := self._replicas.get(group)) is not None and replica.applier.leader_view.on_change:
            replica.proposals.feed.notify_soon()

    def _view_reply(self, replica: Replica, body: bytes) -> asyncio.Future[Result]:
        return future_of_callback(
            lambda done: self._context.start_background(answer_view(replica, body, done))
        )

    def _query_again(self, group: GroupId, caller: QueryCaller, machine: int, body: bytes) -> Answer:
        """Run a postponed query. The state may have advanced meanwhile, so the result carries its position."""
        if not caller.is_waiting():
            return ASK_AGAIN
        position = self.position(group)

        def located(result: Result) -> Result:
            return LateResult(result.kind, result.body, position) if type(result) is Result else result

        answer = self.query(group, machine, body, caller)
        if isinstance(answer, Result):
            return located(answer)
        return future_of_callback(lambda done: deliver_answer(answer, lambda result: done(located(result))))

    def query_many(
        self, group: GroupId, calls: Sequence[tuple[int, bytes]], caller: QueryCaller = PATIENT_CALLER
    ) -> Answers | None:
        """Run as many of the (machine number, body) queries as fit in one time slice, and return their results.

        Return None if the queries cannot be batched now; the caller must then pass each to `query`.
        """
        replica = self._replicas.get(group)
        if replica is None or not replica.state.may.vouch:
            return None
        return self._run_batch(group, calls, caller)

    def _run_batch(
        self, group: GroupId, calls: Sequence[tuple[int, bytes]], caller: QueryCaller
    ) -> Answers | None:
        """Do what `query_many` does, also on an unconfirmed state, whose results the caller must withhold."""
        replica = self._replicas.get(group)
        if replica is None or not replica.reads.can_run_at_once or GROUPS in map(_first, calls):
            return None
        if self._is_sealed(replica):
            return None
        if group in self._shards and any(self._wrong_shard(group, *call) for call in calls):
            return None
        count = partial(self._count_answers, group, calls, self._clock.monotonic())
        answers = replica.apply_queue.queries.ask_many(
            calls, partial(self._query_again, group, caller), caller
        )
        if isinstance(answers, list):
            count(answers)
        else:
            answers.add_done_callback(lambda late: count(late.result()))
        return answers

    def _count_commands(
        self, group: GroupId, commands: Sequence[Command], results: Sequence[Result], began: Micros
    ) -> None:
        all_ok = self._counts.commands.add(results)
        if not all_ok:
            results = [
                result for each, result in zip(commands, results, strict=True) if each.machine == MACHINE
            ]
        bodies = [command.body for command in commands if command.machine == MACHINE]
        self._count_methods(group, bodies, results, began, all_ok=all_ok)

    def _count_answers(
        self, group: GroupId, calls: Sequence[tuple[int, bytes]], began: Micros, answers: Sequence[Answer]
    ) -> None:
        """Count the answers to the first queries of a batch. Only the last answer may be a future."""
        results = cast(Sequence[Result], answers)
        if not isinstance(last := answers[-1], Result):
            results = results[:-1]
            deliver_answer(last, partial(self._count_query, group, calls[len(results)], began))
        self._count_queries(group, calls[: len(results)], results, began)

    def _count_query(self, group: GroupId, call: tuple[int, bytes], began: Micros, result: Result) -> None:
        if isinstance(
            result, LateResult
        ):  # `query` has run the postponed query again, and has counted its method
            self._counts.queries.add_one(result)
        else:
            self._count_queries(group, (call,), (result,), began)

    def _count_queries(
        self, group: GroupId, calls: Sequence[tuple[int, bytes]], results: Sequence[Result], began: Micros
    ) -> None:
        all_ok = self._counts.queries.add(results)
        if not all_ok:
            results = [
                result for (machine, _), result in zip(calls, results, strict=True) if machine == MACHINE
            ]
        bodies = [body for machine, body in calls if machine == MACHINE]
        self._count_methods(group, bodies, results, began, all_ok=all_ok)

    def _count_methods(
        self,
        group: GroupId,
        bodies: Sequence[bytes],
        results: Sequence[Result],
        began: Micros,
        *,
        all_ok: bool,
    ) -> None:
        if not bodies:
            return
        if (counter := self._method_counters.get(group)) is None:
            if (replica := self._replicas.get(group)) is None:
                return
            machine = unwrapped_class(replica.applier.class_versions.newest)
            name = self._machines.listed.name_of(group) or self._machines.first_machine.name
            methods = self._counts.methods.setdefault(machine_name_in(name), {})
            counter = self._method_counters[group] = MethodCounter(machine, methods)
        counter.add(bodies, results, (self._clock.monotonic() - began) / 1e6, all_ok=all_ok)

    def no_group_reply(self, group: GroupId, *, expected: bool = False) -> Result:
        """Return the error reply to a request for a group that this node does not run.

        `expected` means that another node has reported the group, so a retry may succeed.
        """
        listed = self._machines.listed
        if listed.was_removed(group):
            return refusal(Kind.FAILED, f"the state machine of group {group} was removed from the cluster")
        if (redirect := self.redirect(group)) is not None:
            return redirect
        may_appear = expected or group < listed.next_id  # a listed group, or a future child of a split
        return refusal(
            Kind.FAILED, str(NoSuchGroup(group)), retry_after=self._settings.heartbeat * may_appear
        )

    def redirect(self, group: GroupId) -> Result | None:
        """Return a reply that names another node of a placed group, or None if clients may use this node.

        Clients must not wait for a replica that is missing, still catching up, or already removed from its group.
        """
        if (replica := self._replicas.get(group)) is not None:
            state = replica.raft.state
            if state.is_voter and replica.applied >= state.floor.index:
                return None
        if (placement := self._machines.listed.placement_of(group)) is None:
            return None
        cluster = self._replicas[META_GROUP].membership
        others = [
            member
            for holder in placement.holders
            if holder.node != self._id and (member := cluster.member(holder.node))
        ]
        # Choose at random: any one node may be dead, or may have an older list and send the client back.
        address = others[self._clock.entropy() % len(others)].client_address if others else None
        name = self._machines.listed.name_of(group)
        reason = f"this node has no current replica of {name}; ask {address or 'again'}"
        return refusal(Kind.FAILED, reason, leader=address, retry_after=self._settings.heartbeat)

    def routing_rejection(self, group: GroupId, routing: int) -> Result | None:
        """Return an error reply if the client chose the group from outdated knowledge, or else None."""
        machines = self._machines
        if routing == Routing.IGNORING_SPLITS and machines.listed.splits:
            # Such a client would repeat a command for all shards when one shard's call is routed again.
            return _CANNOT_FOLLOW_SPLITS
        if routing != Routing.ASSUMED:
            return MISROUTED if machines.listed.was_removed(group) else None
        if machines.awaited:
            return self._directory_reply()
        return MISROUTED if machines.listed.changes else None

    def _directory_reply(self) -> Result:
        """Return the encoded directory of state machines, without touching group 0's state, which may be busy."""
        if awaited := self._machines.awaited:
            reason = f"the cluster is still adding the state machines {', '.join(awaited)}"
            return refusal(Kind.FAILED, reason, retry_after=self._settings.heartbeat)
        return Result(Kind.OK, self._machines.directory.encode())

    def forwarded_index(self, group: GroupId) -> Index:
        """Return an index that covers the group's commands which this node has forwarded and got results for."""
        replica = self._replicas.get(group)
        return 0 if replica is None else replica.proposals.reflected

    def position(self, group: GroupId) -> Position:
        """Return the event stream position of the state that the group's queries see now."""
        replica = self._replicas.get(group)
        return BEGINNING if replica is None else replica.apply_queue.position

    def status_frame(self, group: GroupId) -> NodeFrame:
        """Build a client frame that has no results, only the group's members, leader and applied position."""
        replica = self._replicas[group]
        position = replica.apply_queue.position
        return NodeFrame(
            group=group,
            members=replica.client_addresses,
            applied=position.index - 1,
            begun=position.ordinal,
            reflected=replica.reflected_at(position),
            leader=replica.leader_address or "",
            cluster_id=self._cluster_id,
            held_up_by=replica.for_callers(replica.apply_queue.problem),
            term=replica.raft.state.term,
        )
