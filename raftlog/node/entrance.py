"""`NodeEntrance`: the part of `Node` that takes the calls of clients, and hands each to its group."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from operator import attrgetter, itemgetter
from typing import cast

import msgspec

from raftlog.clock import Clock
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.settings import Settings
from raftlog.machine.contract import GROUPS
from raftlog.machine.result import Kind, Result, refusal
from raftlog.node.answer import future_of_callback
from raftlog.node.applying.queries import Answer, Answers, LateResult, deliver_answer
from raftlog.node.calls.batches import Done
from raftlog.node.calls.read_queue import ReadDone
from raftlog.node.replicas import NoSuchGroup
from raftlog.node.turns import Turns
from raftlog.node.view import NodeView
from raftlog.transport.clients.client_frames import MISROUTED, Routing
from raftlog.transport.clients.levels import Level

_NOT_FOR_CLIENTS = refusal(Kind.BAD_COMMAND, "operators change the list of machines: see `raftlog machine`")
_machine_number, _first = attrgetter("machine"), itemgetter(0)


class NodeEntrance(NodeView):
    """Every method returns at once, and callbacks run on the event loop, perhaps at once. `Node` sets the fields."""

    clock: Clock
    settings: Settings
    turns: Turns
    _draining: bool

    def refusals(self, group: GroupId, commands: Sequence[Command]) -> Mapping[int, Result]:
        """The error replies to those commands that must not enter the log, by position."""
        refused = self._replicas[group].command_versions.refusals(commands)
        if group == META_GROUP and GROUPS in map(_machine_number, commands):
            refused = {
                **refused,
                **{at: _NOT_FOR_CLIENTS for at, each in enumerate(commands) if each.machine == GROUPS},
            }
        if refused:
            self.counts.commands.add(tuple(refused.values()))
        return refused

    def check(self, group: GroupId, command: Command) -> Result | None:
        """Why a command can never succeed, or None. Too slow to be called for every command."""
        replica = self._replicas.get(group)
        return None if replica is None else replica.applier.checks.why_refused(command)

    def submit(self, group: GroupId, commands: Sequence[Command], done: Done) -> None:
        """Propose or forward the commands as one batch; `done` gets one result per command, once."""
        done = self.counts.commands.with_counting(done)
        replica = self._replicas.get(group)
        if replica is None or self._draining:
            done([self.no_group(group) if replica is None else replica.closing()] * len(commands))
            return
        replica.proposals.submit(tuple(commands), done)  # theirs to change again once this returns
        self.turns.schedule(group)

    def read(self, group: GroupId, level: Level, done: ReadDone) -> None:
        """Call `done` once local state may answer queries of this level, or with the error reply."""
        done = self.counts.queries.with_counting_refusals(done)
        if (replica := self._replicas.get(group)) is None:
            done(self.no_group(group))
        elif level == Level.LOCAL:
            done(None)
        elif self._draining:
            done(replica.closing())
        else:
            replica.read(level, done)
            self.turns.schedule(group)

    def query(self, group: GroupId, machine: int, body: bytes) -> "Result | asyncio.Future[Result]":
        """Answer one query from local state; a long one beside the event loop."""
        if (replica := self._replicas.get(group)) is None:
            return self.no_group(group)
        if machine == GROUPS:
            return self._directory_reply()
        ask_again = partial(self._query_again, group)
        if replica.apply_queue.running and not replica.apply_queue.overruns(self.clock.monotonic()):
            return replica.query_later(partial(ask_again, machine, body))
        answer = replica.query(machine, body, ask_again)
        deliver_answer(answer, self.counts.queries.add_one)
        return replica.answer_when_certain(answer) if replica.in_doubt else answer

    def _query_again(self, group: GroupId, machine: int, body: bytes) -> Answer:
        """The state may have gone on since the query came: a result says where it stood."""
        position = self.position(group)

        def located(result: Result) -> Result:
            return LateResult(result.kind, result.body, position) if type(result) is Result else result

        answer = self.query(group, machine, body)
        if isinstance(answer, Result):
            return located(answer)
        return future_of_callback(lambda done: deliver_answer(answer, lambda result: done(located(result))))

    def query_many(self, group: GroupId, calls: Sequence[tuple[int, bytes]]) -> "Answers | None":
        """Answer the first of these queries, by machine and body, together. None: each needs a `query` now."""
        replica = self._replicas.get(group)
        if replica is None or replica.in_doubt or replica.query_refusal() or GROUPS in map(_first, calls):
            return None
        answers = replica.apply_queue.queries.ask_many(calls, partial(self._query_again, group))
        if isinstance(answers, list):
            self._count_answers(answers)
        else:
            answers.add_done_callback(lambda late: self._count_answers(late.result()))
        return answers

    def _count_answers(self, answers: Sequence[Answer]) -> None:
        self.counts.queries.add(cast(Sequence[Result], answers[:-1]))
        deliver_answer(answers[-1], self.counts.queries.add_one)

    def no_group(self, group: GroupId, *, expected: bool = False) -> Result:
        """The error reply to a call for a group that this node does not have. `expected`: another node has named it."""
        listed = self.machines.listed
        if listed.has_ended(group):
            return refusal(Kind.FAILED, f"the machine of group {group} was removed from the cluster")
        may_come = expected or listed.find(group) is not None
        return refusal(Kind.FAILED, str(NoSuchGroup(group)), retry_after=self.settings.heartbeat * may_come)

    def routing_refusal(self, group: GroupId, routing: int) -> Result | None:
        """The error reply to calls for which a client has chosen the group by what it knew; None: it was right."""
        machines = self.machines
        if routing != Routing.ASSUMED:
            return MISROUTED if machines.listed.has_ended(group) else None
        if machines.awaited:
            return self._directory_reply()
        return MISROUTED if machines.listed.changes else None

    def _directory_reply(self) -> Result:
        """The answer to a query of machine 2. It needs no state of group 0, which may be busy."""
        if awaited := self.machines.awaited:
            reason = f"the cluster is just adding the machines {', '.join(awaited)}"
            return refusal(Kind.FAILED, reason, retry_after=self.settings.heartbeat)
        return Result(Kind.OK, msgspec.msgpack.encode(self.machines.directory))
