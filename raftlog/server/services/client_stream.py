"""Serves one client's stream: reads frames of calls, passes them to the node, and sends the results in batches.

`ClientStream` runs a reader and a writer task. `CallChecks` rejects frames for a wrong cluster or group, and asks the
dispatcher about each call. `StreamQueries` holds queries until their consistency level is met, and runs them in slices.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import groupby, takewhile
from operator import attrgetter
from typing import Protocol, cast

import msgspec

from raftlog.core.entry import MAX_COMMANDS, Command
from raftlog.core.ids import META_GROUP, GroupId, Term
from raftlog.core.split import replacing_split
from raftlog.core.witnesses import Witnesses
from raftlog.machine.event import Position
from raftlog.machine.optional.leader_view import QueryCaller
from raftlog.machine.releases.call_signatures import check_declarations
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.split_risks import GROUP_NUMBERS
from raftlog.machine.routing.split_routing import WAS_SPLIT
from raftlog.machine.state_machine import GROUPS, MACHINE
from raftlog.node import Node
from raftlog.node.applying.queries import SLICE_BYTES, Answer, Answers, LateResult
from raftlog.node.applying.watch_memory import Outbox
from raftlog.node.calls.watches import Poll, Poller, Reply
from raftlog.node.remote_view import REPLICA_VIEW
from raftlog.server.access import AccessRole, Permit
from raftlog.server.services.dispatcher import Dispatcher, Forwarder
from raftlog.server.services.limits import ServiceLimits
from raftlog.server.services.responses import pack_frames, too_large
from raftlog.server.services.routing import is_placed, name_of
from raftlog.transport.client.consistency import Level, LevelKind
from raftlog.transport.client.frames import (
    MISROUTED,
    PROTOCOL_VERSION,
    ClientFrame,
    NodeFrame,
    Probe,
    Query,
    ReplyRun,
    Report,
    Routing,
    count_rows,
    decode_client_frame,
    decode_commands,
    decode_probe,
    decode_queries,
    decode_witnesses,
    encode_report_frame,
    encode_witnesses,
)
from raftlog.transport.client.link import Link, LinkBroken
from raftlog.transport.client.local_link import LocalLink
from raftlog.transport.client.pieces import node_end
from raftlog.transport.client.watching import NO_ROOM, NOTHING, RESULT_KINDS, UNCHANGED
from raftlog.transport.struct_codec import BadFrame
from raftlog.util.event_loop import Wakeup

_SLICE_QUERIES = 128
"""Max queries to run in a row before yielding to other tasks."""
_level, _machine_and_body = attrgetter("level", "bound"), attrgetter("machine", "body")
_MAX_LIMIT_FACTOR = 8
"""A stream's in-flight limits are multiplied by its number of groups, up to this factor.

This keeps the calls of one stalled group from blocking the others.
"""
_RETURN_SECONDS = 15.0
"""How long a client counts as connected after it has announced its return."""
_MAX_CANCELLED = 1024
"""How many cancelled queries a stream remembers."""
_RESULT_COPIES = 3
"""A result that is being sent is also in the encoded replies, and in the frame."""
_FRAME_OVERHEAD = 1024
"""The bytes of a frame that a query's result may not use."""
_MAX_HOLD_BYTES = 16 << 10
"""The size up to which results of polls get their memory together."""
_kind, _needed_round = attrgetter("kind"), attrgetter("needed_round")


class ClientStream:
    """The node's side of one client's stream: reads frames, passes calls to the node, and writes the results.

    Invariants:
    - Each call that is read is passed on once and, while the link lasts, answered once.
    - `_call_metrics` counts unanswered calls, and `_bytes` the size of their frames. While either exceeds its limit, no
      frames are read, which applies backpressure to the client.
    - `_outbox` is charged for each result of a poll until it is sent. Only `_holds` says which results those are.
    - A command allocates no Python object beyond its decoded fields and its result. All bookkeeping is per frame.
    """

    def __init__(self, dispatcher: Dispatcher, link: Link, permit: Permit | None, client: str = "") -> None:
        node = self._node = dispatcher.node
        self._outbox = Outbox(node.watch_memory, self._end_stalled)
        self._holds: deque[tuple[Sequence[Result], int]] = deque()
        """The charges for the results of polls, each with the last results in `_answers` that it is for."""
        self._lifetime = asyncio.timeout(None)
        self._link = node_end(link, self._outbox.record_progress)
        limits = self._limits = dispatcher.limits
        self._permit = permit
        self._calls = 0
        self._bytes = 0
        self._answers: deque[tuple[ReceivedFrame, int, Sequence[Result], Position | None]] = deque()
        """Unsent results: (frame, first call number, results, log position that queries read)."""
        self._unexplained: deque[tuple[ReceivedFrame, Sequence[int], Sequence[Command], Sequence[Result]]] = (
            deque()
        )
        self._pings: dict[GroupId, None] = {}
        self._probes: deque[Probe] = deque()
        """The unanswered probes. Each counts as one call, and one more for each group."""
        self._accepts_probes = dispatcher.accepts_probes
        self._members: dict[GroupId, tuple[str, ...]] = {}
        """The member addresses last sent to the client, by group."""
        self._sessions: dict[GroupId, int] = {}
        """The session that the client has asked about, by group."""
        self._cluster: object = None
        """The cluster's membership when a placed group's members were last sent."""
        self._client_done = False
        """Whether the client has finished sending. Pending results are still delivered."""
        self._presence = _Presence(dispatcher.open_streams)
        self._has_work = Wakeup()
        self._has_room = Wakeup()
        self._checks = CallChecks(dispatcher, permit, client)
        self._queries = StreamQueries(
            node, limits, self._checks, self._answer, self._answer_polls, self._has_work.set, self._presence
        )

    async def run(self) -> None:
        """Serve until the client has closed its side and received all results, or until the link breaks.

        Raises:
            BadFrame: the client violates the protocol. The link stays open, so that the caller can send the message.
            LinkBroken: the client has stopped reading the results of its watches, and their memory is needed.
        """
        protocol_error = ""
        try:
            async with self._lifetime, asyncio.TaskGroup() as tasks:
                tasks.create_task(self._write())
                try:
                    await self._read()
                    # A local link closes in both directions, so nobody waits for the queries that still run.
                    self._presence.has_ended |= isinstance(self._link, LocalLink)
                except LinkBroken:
                    self._presence.has_ended = True
                except BadFrame as error:
                    protocol_error, self._presence.has_ended = str(error), True
                self._client_done = True
                self._has_work.set()
        except TimeoutError:
            raise LinkBroken("the client has stopped reading the results of its watches") from None
        finally:
            self._presence.has_ended = True
            self._outbox.close()
            # A poll that is still held refers to the stream.
            self._answers.clear()
            self._holds.clear()
            # The queries refer back to the stream, and a cycle that `GcTuner` has frozen is never freed.
            del self._queries
            if self._presence.may_return:
                asyncio.get_running_loop().call_later(_RETURN_SECONDS, self._presence.leave)
            else:
                self._presence.leave()
            for group in self._presence.groups:
                self._node.on_caller_left(group)
        if protocol_error:
            raise BadFrame(protocol_error)
        await self._link.close()

    # Reading.

    async def _read(self) -> None:
        limits = self._limits
        while not self._presence.has_ended:
            limit_factor = min(len(self._members) or 1, _MAX_LIMIT_FACTOR)
            if (
                self._calls > limit_factor * limits.inflight_calls
                or self._bytes > limit_factor * limits.inflight_bytes
            ):
                self._has_room.clear()
                await self._has_room.wait()
                continue
            frame = await self._link.receive()
            if frame is None:
                return
            self._handle_frame(decode_client_frame(frame))

    def _handle_frame(self, frame: ClientFrame) -> None:
        if frame.protocol_version != PROTOCOL_VERSION:
            raise BadFrame(
                f"the client speaks protocol version {frame.protocol_version}, this node {PROTOCOL_VERSION}:"
                " use a client of the node's release"
            )
        if frame.probe and not (frame.commands or frame.queries) and self._accepts_probes():
            if (probe := decode_probe(frame.probe)) is not None:
                self._calls += 1 + len(probe.groups)
                self._probes.append(probe)
                self._has_work.set()
                return
        # Decoding multiplies the size of tiny calls, so count them first.
        if (calls := count_rows(frame.commands) + count_rows(frame.queries)) > MAX_COMMANDS:
            raise BadFrame(f"{calls} calls in one frame are over the limit of {self._limits.frame_calls}")
        if frame.first_call + calls > 1 << 64:
            raise BadFrame(f"the numbers of {calls} calls from {frame.first_call} on do not fit into 64 bits")
        commands, queries = decode_commands(frame.commands), decode_queries(frame.queries)
        received = ReceivedFrame(frame.group, frame.routing, calls, len(frame.commands) + len(frame.queries))
        if frame.signatures:
            try:
                check_declarations(frame.signatures)
            except (ValueError, RecursionError) as error:
                raise BadFrame(f"malformed signatures: {error}") from None
            received.signatures = frame.signatures
        self._presence.may_return = frame.may_return
        if frame.cancelled:
            self._presence.cancel(frame.group, frame.cancelled)
        # A frame without calls is a ping, which asks for the group's status.
        if not calls:
            self._pings[frame.group] = None
            self._has_work.set()
            return
        self._calls += calls
        self._bytes += received.size
        if (rejection := self._checks.frame_refusal(frame, calls)) is not None:
            self._answer(received, frame.first_call, [rejection] * calls)
            return
        self._presence.record(frame)
        if frame.session:
            self._sessions[frame.group] = frame.session
        if commands:
            self._submit_commands(received, frame.first_call, commands)
        if queries:
            witnesses = decode_witnesses(frame.witnesses)
            self._queries.submit(received, frame.first_call + len(commands), queries, witnesses)

    # Commands.

    def _submit_commands(self, received: ReceivedFrame, first: int, commands: Sequence[Command]) -> None:
        commands = self._node.stamp(received.group, commands, received.signatures)
        if self._permit is not None:  # before the checks, which trust a command that claims to be a handler's
            commands = self._permit.authenticate(commands, may_be_forwarded=True)
        rejections = self._checks.command_refusals(received, commands)
        calls: Sequence[int] = range(first, first + len(commands))
        if rejections:
            for position, result in rejections.items():
                self._answer(received, first + position, [result])
            accepted = [position for position in range(len(commands)) if position not in rejections]
            calls, commands = (
                [first + position for position in accepted],
                [commands[position] for position in accepted],
            )
        if commands:
            self._checks.record_calls(received, commands)
            self._node.submit(
                received.group, commands, partial(self._answer_commands, received, calls, commands)
            )

    def _answer_commands(
        self,
        received: ReceivedFrame,
        calls: Sequence[int],
        commands: Sequence[Command],
        results: Sequence[Result],
    ) -> None:
        assert len(calls) == len(results), f"{len(calls)} commands got {len(results)} results"
        if not self._presence.has_ended and Kind.BAD_COMMAND in map(_kind, results):
            # This callback runs in the node's main loop, which must not depend on what a client has sent.
            self._unexplained.append((received, calls, commands, results))
            self._has_work.set()
        else:
            self._answer_numbered(received, calls, results)

    def _explain_bad_commands(self) -> None:
        """Answer a batch that has a BAD_COMMAND. The replicated result has no reason, so work it out locally."""
        received, calls, commands, results = self._unexplained.popleft()
        explained = [
            (result.kind is Kind.BAD_COMMAND and self._node.check(received.group, command)) or result
            for command, result in zip(commands, results, strict=True)
        ]
        self._answer_numbered(received, calls, explained)

    def _answer_numbered(
        self, received: ReceivedFrame, calls: Sequence[int], results: Sequence[Result]
    ) -> None:
        if isinstance(calls, range):
            return self._answer(received, calls.start, results)
        # Rejected commands left gaps in the call numbers, so answer each consecutive run separately.
        rows = list(enumerate(zip(calls, results, strict=True)))
        for _, run in groupby(rows, key=lambda row: row[1][0] - row[0]):  # equal while calls are consecutive
            pairs = [pair for _, pair in run]
            self._answer(received, pairs[0][0], [result for _, result in pairs])
        return None

    def _answer(
        self,
        received: ReceivedFrame,
        first: int,
        results: Sequence[Result],
        read_position: Position | None = None,
    ) -> None:
        listed = self._node.machines.listed
        if listed.splits and received.routing and listed.topology.is_parent(received.group):
            if any(result.kind is not Kind.OK for result in results):
                self._checks.misrouted.add(received.group)
        if not self._presence.has_ended:
            self._answers.append((received, first, results, read_position))
            self._has_work.set()

    def _answer_polls(
        self, received: ReceivedFrame, replies: Sequence[Reply], read_position: Position | None
    ) -> None:
        """Queue results of polls, which come whether or not the client reads. Without room, the client asks again."""
        size = sum([len(result.body) for _, result in replies])
        if size > _MAX_HOLD_BYTES and len(replies) > 1:
            self._answer_polls(received, replies[: len(replies) // 2], read_position)
            self._answer_polls(received, replies[len(replies) // 2 :], read_position)
        elif not self._presence.has_ended:
            has_room = self._outbox.hold(size := _RESULT_COPIES * size)
            first, results = replies[0][0].number, list[Result]()
            for poll, result in replies:
                if poll.number != first + len(results):
                    self._answer(received, first, results, read_position)
                    first, results = poll.number, []
                results.append(result if has_room else NO_ROOM)
            self._answer(received, first, results, read_position)
            if has_room:
                self._holds.append((results, size))

    def _end_stalled(self) -> None:
        self._presence.has_ended = True
        self._lifetime.reschedule(0)

    # Writing.

    async def _write(self) -> None:
        try:
            while not self._presence.has_ended:
                while self._probes:
                    await self._send_report(self._probes.popleft())
                while self._unexplained:
                    self._explain_bad_commands()
                if self._queries.ready:
                    self._queries.run_slice()
                if self._answers or self._pings:
                    await self._send()
                    if self._queries.ready:
                        await asyncio.sleep(0)
                elif self._queries.ready:  # a slow query is running; do not make the rest wait for it
                    await asyncio.sleep(0)
                elif self._client_done and not self._calls:
                    return
                else:
                    await self._has_work.wait()
                    self._has_work.clear()
        except LinkBroken:
            self._presence.has_ended = True
            self._has_room.set()

    async def _send_report(self, probe: Probe) -> None:
        report = Report(probe.number, list(map(self._node.report_leader, probe.groups)))
        await self._link.send(encode_report_frame(report))
        self._calls -= 1 + len(probe.groups)
        self._has_room.set()

    def _with_offer(self, status: NodeFrame) -> NodeFrame:
        """Add the leader's offer of witnesses. A client in this process would save no round trip."""
        if isinstance(self._link, LocalLink) or not self._accepts_probes():
            return status
        offer = self._node.offer_witnesses(status.group)
        return status if offer is None else msgspec.structs.replace(status, offer=encode_witnesses(offer))

    def _status_frame(self, group: GroupId) -> NodeFrame:
        """Build a response header for a group. Member addresses are left out if the client has them."""
        node = self._node
        if is_placed(node, group):
            status = self._placed_status_frame(group)
        elif not node.serves(group):  # send the members, since another node may serve it
            members = node.status_frame(META_GROUP).members
            status = NodeFrame(group=group, cluster_id=node.cluster_id, members=members)
        elif (status := node.status_frame(group)).members == self._members.get(group):
            status = msgspec.structs.replace(status, members=())
        else:
            self._members[group] = status.members
        if group in self._checks.misrouted:
            self._checks.misrouted.remove(group)
            return msgspec.structs.replace(status, machines=node.machines.directory.encode())
        return status

    def _placed_status_frame(self, group: GroupId) -> NodeFrame:
        """Build the header for a placed group. All nodes follow its members, because any node can redirect a client."""
        node = self._node
        status = (
            node.status_frame(group)
            if node.serves(group)
            else NodeFrame(group=group, cluster_id=node.cluster_id)
        )
        if (cluster := node.replica(META_GROUP).membership) is not self._cluster:
            self._cluster = cluster
            self._members.clear()
        session = self._sessions.get(group, 0) if node.serves(group) else 0
        if session and not node.replica(group).applier.sessions.is_unbound(session):
            session = 0
        is_known, self._members[group] = status.members == self._members.get(group), status.members
        return msgspec.structs.replace(
            status,
            members=() if is_known else tuple(dict.fromkeys((*status.members, *node.members(META_GROUP)))),
            reflected=max(status.reflected, node.reflected_before_move.get(group, 0)),
            unbound_session=session,
        )

    async def _send(self) -> None:
        """Send the queued results, up to the first one that belongs to another group or log position."""
        group = self._answers[0][0].group if self._answers else next(iter(self._pings))
        status = self._status_frame(group)
        # A frame reports one position. For queries that must be the state that they read, not the current one.
        current_position = Position(status.applied + 1, status.begun)
        read_position = (self._answers[0][3] if self._answers else None) or current_position
        if read_position != current_position:
            status = msgspec.structs.replace(
                status,
                applied=read_position.index - 1,
                begun=read_position.ordinal,
                reflected=max(status.reflected, read_position.index - (not read_position.ordinal)),
            )
        if (
            self._node.machines.listed.splits
            and (seal := self._node.up_to_seal(group, status.reflected)) < status.reflected
        ):
            begun = status.begun if status.applied < seal else 0
            status = msgspec.structs.replace(
                status, applied=min(status.applied, seal), begun=begun, reflected=seal
            )
        self._pings.pop(group, None)
        answered_frames: list[ReceivedFrame] = []
        runs: list[ReplyRun] = []
        held_bytes = 0
        while (
            self._answers
            and self._answers[0][0].group == group
            and (self._answers[0][3] or current_position) == read_position
        ):
            received, first, results, _ = self._answers.popleft()
            received.unanswered -= len(results)
            assert received.unanswered >= 0, f"{-received.unanswered} answers too many for one frame"
            self._calls -= len(results)
            answered_frames.append(received)
            runs.append((first, results))
            if self._holds and self._holds[0][0] is results:
                held_bytes += self._holds.popleft()[1]
        if any(map(_needed_round, answered_frames)):
            status = self._with_offer(status)
        for frame in pack_frames(status, runs, self._limits.frame_bytes):
            await self._link.send(frame)
        self._outbox.release(held_bytes)
        # Release a request frame's bytes only after its last result has been sent.
        for received in answered_frames:
            if not received.unanswered:
                self._bytes -= received.size
                received.size = 0
        self._has_room.set()


class _Presence:
    """Whether a stream's client is still there. State machines keep this object, so it must not refer to the stream."""

    def __init__(self, open_streams: Counter[int]) -> None:
        self._open_streams = open_streams
        self._client = 0
        self.may_return = False
        self.has_ended = False
        """Whether the link has ended, so that further results are dropped."""
        self.cancelled: dict[tuple[GroupId, int], None] = {}
        """The queries that the client has given up last. Each group has its own call numbers."""
        self.groups: dict[GroupId, None] = {}

    @property
    def is_connected(self) -> bool:
        """Whether this stream or another stream of the same client is open."""
        return not self.has_ended or self._client in self._open_streams

    def waits_for(self, group: GroupId, number: int | None) -> bool:
        """Return whether the client still wants the result of a query."""
        return not self.has_ended and (group, number) not in self.cancelled

    def record(self, frame: ClientFrame) -> None:
        self.groups[frame.group] = None
        if frame.client and not self._client:
            self._client = frame.client
            self._open_streams[frame.client] += 1

    def leave(self) -> None:
        if self._open_streams[self._client] > 1:
            self._open_streams[self._client] -= 1
        else:
            self._open_streams.pop(self._client, None)

    def cancel(self, group: GroupId, numbers: Sequence[int]) -> None:
        self.cancelled.update({(group, number): None for number in numbers[-_MAX_CANCELLED:]})
        while len(self.cancelled) > _MAX_CANCELLED:
            del self.cancelled[next(iter(self.cancelled))]


class _StreamCaller(QueryCaller):
    """The caller of one slice of queries. Only the slice's last query can be slow or postponed."""

    __slots__ = ("_checks", "_presence", "_received", "number")

    def __init__(
        self, presence: _Presence, checks: CallChecks, received: ReceivedFrame, number: int | None
    ) -> None:
        self._checks = checks
        self._received = received
        self._presence = presence
        self.number = number
        """The call number of the last query, once it is known."""

    def is_connected(self) -> bool:
        return self._presence.is_connected

    def may_write(self) -> bool:
        return self._checks.may_write(self._received.group)

    def may_have_read_stale(self) -> bool:
        term = self._received.witnessed_term
        return bool(term) and self._checks.led_term(self._received.group) != term

    def is_waiting(self) -> bool:
        return self._presence.waits_for(self._received.group, self.number)


class _StreamPoller(Poller):
    """The sender of polls that came in one frame."""

    __slots__ = ("_end_polls", "_presence", "_received")

    def __init__(
        self,
        presence: _Presence,
        received: ReceivedFrame,
        end_polls: Callable[[ReceivedFrame, Sequence[Reply]], None],
    ) -> None:
        self._presence = presence
        self._received = received
        self._end_polls = end_polls

    def is_waiting(self, number: int) -> bool:
        return self._presence.waits_for(self._received.group, number)

    def on_replies(self, replies: Sequence[Reply]) -> None:
        self._end_polls(self._received, replies)


class ReceivedFrame:
    """The bookkeeping for a request frame, which counts against the stream's limits until it is fully answered."""

    __slots__ = ("group", "needed_round", "routing", "signatures", "size", "unanswered", "witnessed_term")

    def __init__(self, group: GroupId, routing: int, calls: int, size: int) -> None:
        self.group = group
        self.routing = routing
        self.signatures = b""
        self.unanswered = calls
        self.size = size
        self.needed_round = False
        """Whether the frame has linearizable queries that the leader has to confirm by itself."""
        self.witnessed_term: Term = 0
        """The term that the client's witnesses have to confirm instead, or 0."""


class CallChecks:
    """Validates a stream's frames and calls, and produces the error results for those that must not run."""

    def __init__(self, dispatcher: Dispatcher, permit: Permit | None, client: str = "") -> None:
        self._client = client
        self._dispatcher = dispatcher
        self.internal_error = dispatcher.internal_error
        self.gateway = dispatcher.gateway
        self._node = dispatcher.node
        self._limits = dispatcher.limits
        self._permit = permit
        self.misrouted: set[GroupId] = set()
        """Groups for which the client's routing is stale. Their next response carries the state machine directory."""

    def frame_refusal(self, frame: ClientFrame, calls: int) -> Result | None:
        """Return the error result for all calls of an invalid frame, or None if the frame is acceptable."""
        cluster = self._node.cluster_id
        if not cluster:
            return refusal(
                Kind.FAILED,
                "this node has not been initialised: run `raftlog init`, or ask a node of the cluster",
                retry_after=1_000_000,
            )
        if frame.cluster_id not in (0, cluster):
            return refusal(
                Kind.FAILED,
                f"this node belongs to cluster {cluster:016x}, not to {frame.cluster_id:016x}:"
                " check the client's addresses",
            )
        if frame.routing and (refused := self.routing_refusal(frame.group, frame.routing)) is not None:
            return refused
        if not self._node.serves(frame.group):
            return self._node.no_group_reply(frame.group, expected=bool(frame.routing))
        if (redirect := self.redirect(frame.group)) is not None:
            return redirect
        if calls > self._limits.frame_calls:
            return refusal(
                Kind.FAILED, f"{calls} calls in one frame are over the limit of {self._limits.frame_calls}"
            )
        return None

    def record_calls(self, received: ReceivedFrame, calls: Sequence[Command | Query]) -> None:
        """Pass admitted calls to the replica's `CallObserver`."""
        if (observer := self._dispatcher.observer_of(received.group)) is not None:
            observer.on_calls(calls, self._client)
            # Other nodes also name the group when they forward the calls of a placed group.
            if (
                not received.routing
                and not is_placed(self._node, received.group)
                and calls[0].machine == MACHINE
            ):
                observer.on_feature(GROUP_NUMBERS, self._client)

    def may_write(self, group: GroupId) -> bool:
        """Return whether the client has a role for any command of a group."""
        permit = self._permit
        return (
            permit is None or permit.why_denied_within(AccessRole.WRITE, name_of(self._node, group)) is None
        )

    def led_term(self, group: GroupId) -> Term | None:
        return self._node.led_term(group)

    def redirect(self, group: GroupId) -> Result | None:
        """Return a redirect if this node has no current replica of a placed group."""
        return self._node.redirect(group) if group and self._node.machines.listed.cluster else None

    def routing_refusal(self, group: GroupId, routing: int) -> Result | None:
        """Return an error result unless the node accepts the client's routing; record stale routing."""
        if (refused := self._node.routing_rejection(group, routing)) is MISROUTED:
            self.misrouted.add(group)
        return refused

    def command_refusals(self, received: ReceivedFrame, commands: Sequence[Command]) -> dict[int, Result]:
        """Return error results for the commands that must not enter the log, by position."""
        try:
            return self._command_refusals(received, commands)
        except Exception as error:  # noqa: BLE001 - reported
            if len(commands) == 1:
                return {0: self.internal_error(error)}
        # The stream may carry the calls of many callers, so find the one that causes the error.
        alone = (self.command_refusals(received, [command]) for command in commands)
        return {position: refused[0] for position, refused in enumerate(alone) if refused}

    def _command_refusals(self, received: ReceivedFrame, commands: Sequence[Command]) -> dict[int, Result]:
        refused = self.call_refusals(received, AccessRole.WRITE, commands)
        positions: Sequence[int] = range(len(commands))
        if refused:  # the node's checks decode bodies, so they get only the admitted commands
            positions = [position for position in positions if position not in refused]
            commands = [commands[position] for position in positions]
        for number, rejection in self._node.rejections(received.group, commands).items():
            # FAILED: this attempt was not proposed, but an earlier one may have happened.
            refused[positions[number]] = Result(Kind.FAILED, rejection.body)
        return refused

    def call_refusals(
        self, received: ReceivedFrame, role: AccessRole, calls: Sequence[Command | Query]
    ) -> dict[int, Result]:
        """Return error results for the calls that are too large, are not allowed, or cannot follow a split."""
        refused = self._dispatcher.rejections(received.group, role, calls, self._permit, received.size)
        splits, group = self._node.machines.listed.splits, received.group
        # A client that has named the group cannot find its children, so its calls must not wait for them.
        is_bound = splits and received.routing == Routing.GIVEN and self._node.is_sealed(group)
        if is_bound and replacing_split(splits, group) is not None:
            positions = (at for at, call in enumerate(calls) if call.machine not in (GROUPS, REPLICA_VIEW))
            return dict.fromkeys(positions, WAS_SPLIT) | refused
        return refused


class OnResults(Protocol):
    """A callback for the results of consecutive calls, numbered from `first`.

    For queries, `read_position` is the log position of the state that they read.
    """

    def __call__(
        self,
        received: ReceivedFrame,
        first: int,
        results: Sequence[Result],
        read_position: Position | None = None,
    ) -> None: ...


class StreamQueries:
    """Holds a stream's queries until their consistency level is met, and runs them in slices.

    Invariant: each query is answered exactly once, provided that `run_slice` is called while `ready` is not empty.
    """

    def __init__(
        self,
        node: Node,
        limits: ServiceLimits,
        checks: CallChecks,
        answer: OnResults,
        answer_polls: Callable[[ReceivedFrame, Sequence[Reply], Position | None], None],
        wake: Callable[[], None],
        presence: _Presence,
    ) -> None:
        """Create the queue. The `answer` callbacks receive results. `wake` is called when queries become `ready`."""
        self._node = node
        self._limits = limits
        self._checks = checks
        self._answer = answer
        self._answer_polls = answer_polls
        self._wake = wake
        self._presence = presence
        self.ready: deque[tuple[ReceivedFrame, int, Sequence[Query]]] = deque()
        """Batches of queries that may run on the current state, each with the call number of its first query."""

    def submit(
        self,
        received: ReceivedFrame,
        first: int,
        queries: Sequence[Query],
        witnesses: Witnesses | None = None,
    ) -> None:
        """Queue queries, numbered from `first`, until the local state meets their consistency levels."""
        if (gateway := self._checks.gateway) is not None and self._node.stands_by(received.group):
            if leader := self._node.leader(received.group):
                gateway.start(partial(self._forward, gateway, leader, received, first, queries))
                return
        for (number, bound), run in groupby(queries, key=_level):
            same_level = list(run)
            try:
                level = Level(LevelKind(number), bound)
            except ValueError:
                refused = refusal(Kind.FAILED, f"level {number} is not one that this node knows")
                self._answer(received, first, [refused] * len(same_level))
            else:
                done = partial(self._queue_queries, received, first, same_level)
                is_linearizable = number == LevelKind.LINEARIZABLE
                if (
                    is_linearizable
                    and witnesses
                    and self._node.read_witnessed(received.group, witnesses, done)
                ):
                    received.witnessed_term = witnesses.term
                else:
                    received.needed_round |= is_linearizable
                    self._node.read(received.group, level, done)
            first += len(same_level)

    async def _forward(
        self, gateway: Forwarder, leader: str, received: ReceivedFrame, first: int, queries: Sequence[Query]
    ) -> None:
        """Have the leader answer in place of a standby. That cannot loop: each further leader has a later term."""

        async def ask(position: int, query: Query) -> None:
            result, status = await gateway.exchange(leader, received.group, query, received.signatures)
            read_position = None if status is None else Position(status.applied + 1, status.begun)
            if query.seen is None:
                self._answer(received, first + position, [result], read_position)
            else:
                poll = Poll(poller, first + position, query, query.seen)
                self._end_polls(received, [(poll, result)], read_position)

        poller = _StreamPoller(self._presence, received, self._end_polls)
        refused = self._checks.call_refusals(received, AccessRole.READ, queries)
        for position, result in refused.items():
            self._answer(received, first + position, [result])
        await asyncio.gather(*(ask(*pair) for pair in enumerate(queries) if pair[0] not in refused))

    def _queue_queries(
        self, received: ReceivedFrame, first: int, queries: Sequence[Query], refused: Result | None
    ) -> None:
        if refused is not None:
            self._answer(received, first, [refused] * len(queries))
            return
        self.ready.append((received, first, queries))
        self._wake()

    def run_slice(self) -> None:
        """Run one slice of the ready queries.

        Call this only when results can be sent, so that a slow client delays its own queries instead of filling the
        node's memory.
        """
        received, first, queries = self.ready.popleft()
        if received.routing and (refused := self._checks.routing_refusal(received.group, received.routing)):
            # The list of state machines changed while the queries waited for the read index.
            self._answer(received, first, [refused] * len(queries))
            return
        if (redirect := self._checks.redirect(received.group)) is not None:
            # The replica that confirmed the read may have been replaced by an empty replica.
            self._answer(received, first, [redirect] * len(queries))
            return
        if queries[0].seen is not None:
            self._hold_polls(received, first, queries)
            return
        caller = _StreamCaller(self._presence, self._checks, received, first if len(queries) == 1 else None)
        deliver = partial(
            self._deliver_results, caller, received, first, queries, self._node.position(received.group)
        )
        if isinstance(answers := self._run_guarded(received, queries[:_SLICE_QUERIES], caller), list):
            deliver(answers)
        else:
            answers.add_done_callback(lambda future: deliver(future.result()))

    def _hold_polls(self, received: ReceivedFrame, first: int, queries: Sequence[Query]) -> None:
        """Pass a slice of polls to the replica. Those that it does not hold become ordinary queries."""
        queries, rest = queries[:_SLICE_QUERIES], queries[_SLICE_QUERIES:]
        if rest:
            self.ready.appendleft((received, first + len(queries), rest))
        try:
            checked, mismatched = self._node.check_queries(received.group, queries, received.signatures)
            refused = {*mismatched, *self._checks.call_refusals(received, AccessRole.READ, checked)}
        except Exception:  # noqa: BLE001 - `_run_guarded` finds the cause, and reports it
            checked, refused = queries, {*range(len(queries))}
        poller = _StreamPoller(self._presence, received, self._end_polls)
        polls = [
            Poll(poller, first + position, checked[position], query.seen)
            for position, query in enumerate(queries)
            if query.seen is not None and position not in refused
        ]
        held = {poll.number: poll for poll in polls}
        for poll in self._node.hold_polls(received.group, polls):
            del held[poll.number]
        for number, query in enumerate(queries, first):
            if number not in held:
                self.ready.append((received, number, [msgspec.structs.replace(query, seen=None)]))
            elif query.seen == NOTHING:
                self._checks.record_calls(received, [held[number].query])

    def _end_polls(
        self, received: ReceivedFrame, replies: Sequence[Reply], read_position: Position | None = None
    ) -> None:
        """Send the replies to polls. A caller that has lost its role during the wait gets a rejection instead."""
        changed: list[Reply] = []
        refused = self._checks.call_refusals(received, AccessRole.READ, [poll.query for poll, _ in replies])
        limit = self._limits.frame_bytes - _FRAME_OVERHEAD
        for position, (poll, result) in enumerate(replies):
            if result is UNCHANGED or result.kind not in RESULT_KINDS:
                self._answer(received, poll.number, [result], read_position)
            elif position in refused or len(result.body) > limit:
                rejection = refused.get(position) or too_large(len(result.body), limit)
                self._answer(received, poll.number, [rejection], read_position)
            else:
                changed.append((poll, result))
        if changed:
            self._answer_polls(received, changed, read_position)

    def _run_guarded(self, received: ReceivedFrame, queries: Sequence[Query], caller: QueryCaller) -> Answers:
        """Run a prefix of `queries`. An unexpected error fails only the query that causes it."""
        try:
            return self._run_queries(received, queries, caller)
        except Exception as error:  # noqa: BLE001 - reported
            if len(queries) == 1:
                return [self._checks.internal_error(error)]
        return self._run_guarded(received, queries[:1], caller)

    def _run_queries(self, received: ReceivedFrame, queries: Sequence[Query], caller: QueryCaller) -> Answers:
        """Run a prefix of `queries`, stopping at the first deferred result or after `SLICE_BYTES` of results."""
        group = received.group
        queries, mismatched = self._node.check_queries(group, queries, received.signatures)
        refused = self._checks.call_refusals(received, AccessRole.READ, queries)
        if mismatched:
            refused = {**mismatched, **refused}
        if 0 in refused:
            return [refused[position] for position in takewhile(refused.__contains__, range(len(queries)))]
        queries = queries[: min(refused)] if refused else queries
        if len(queries) > 1:
            if (
                batch_results := self._node.query_many(group, list(map(_machine_and_body, queries)), caller)
            ) is not None:
                return batch_results
        answers: list[Answer] = []
        size = 0
        for query in queries:
            answer = self._node.query(group, query.machine, query.body, caller)
            answers.append(answer)
            if not isinstance(answer, Result) or (size := size + len(answer.body)) > SLICE_BYTES:
                break
        return answers

    def _deliver_results(
        self,
        caller: _StreamCaller,
        received: ReceivedFrame,
        first: int,
        queries: Sequence[Query],
        read_position: Position,
        answers: Sequence[Answer],
    ) -> None:
        """Deliver the results of a prefix of `queries`, and put the rest back at the front of `ready`."""
        # A slice has either only denied queries or none.
        if not isinstance(answers[0], Result) or answers[0].kind is not Kind.FAILED:
            self._checks.record_calls(received, queries[: len(answers)])
        results, last = cast(list[Result], answers[:-1]), answers[-1]
        if isinstance(last, Result):
            results.append(last)
        else:
            caller.number = first + len(results)
            last.add_done_callback(partial(self._answer_late, received, first + len(results), read_position))
        if results:
            self._answer(received, first, self._within_limit(results), read_position)
        if rest := queries[len(answers) :]:
            self.ready.appendleft((received, first + len(answers), rest))
            self._wake()

    def _answer_late(
        self, received: ReceivedFrame, number: int, read_position: Position, future: asyncio.Future[Result]
    ) -> None:
        if isinstance(result := future.result(), LateResult):
            read_position, result = result.position, Result(result.kind, result.body)
        self._answer(received, number, self._within_limit([result]), read_position)

    def _within_limit(self, results: Sequence[Result]) -> list[Result]:
        limit = self._limits.frame_bytes - _FRAME_OVERHEAD
        return [
            result if len(result.body) <= limit else too_large(len(result.body), limit) for result in results
        ]
