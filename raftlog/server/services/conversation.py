"""Serves one client's stream: reads frames of calls, has the node carry them out, and sends the answers in batches."""

import asyncio
from collections import deque
from collections.abc import Sequence
from functools import partial
from itertools import groupby
from operator import attrgetter

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.event import Position
from raftlog.machine.result import Kind, Result
from raftlog.node import Node
from raftlog.server.access import Permit
from raftlog.server.services.answers import pack
from raftlog.server.services.call_checks import CallChecks, Received
from raftlog.server.services.limits import ServiceLimits
from raftlog.server.services.stream_queries import StreamQueries
from raftlog.transport.clients.client_frames import (
    PROTOCOL_VERSION,
    ClientFrame,
    NodeFrame,
    ReplyRun,
    decode_client_frame,
    decode_commands,
    decode_queries,
)
from raftlog.transport.clients.link import Link, LinkBroken
from raftlog.transport.protobuf import BadFrame

_MOST_SHARES = 8
"""A stream has its limits once for each of so many groups: calls of one that stands still hold up no others."""


_kind = attrgetter("kind")


class Conversation:
    """Reads a client's frames, passes the calls to the node, and writes the answers.

    Invariants: each call that was read is passed on once and, while the link lasts, answered once; `calls` and `bytes`
    are the sums over the frames not wholly answered; beyond the limits no more frames are read, which holds up the
    client. A command costs no Python object beyond its decoded fields and its result: the rest is per frame.
    """

    def __init__(
        self,
        node: Node,
        link: Link,
        limits: ServiceLimits,
        permit: Permit | None,
    ) -> None:
        self._node = node
        self._link = link
        self._limits = limits
        self._calls = 0
        self._bytes = 0
        self._answers: deque[tuple[Received, int, Sequence[Result], Position | None]] = deque()
        """With the first call's number, and for queries where the state stood that they have seen."""
        self._pings: dict[GroupId, None] = {}
        self._members: dict[GroupId, tuple[str, ...]] = {}
        """The members' addresses that the client was sent last."""
        self._client_done = False
        """Whether the client sends no more calls; it still gets its answers."""
        self._link_ended = False
        """Whether the link has ended: answers are dropped."""
        self._has_work = asyncio.Event()
        self._has_room = asyncio.Event()
        self._checks = CallChecks(node, limits, permit)
        self._queries = StreamQueries(node, limits, self._checks, self._answer, self._has_work.set)

    async def run(self) -> None:
        """Serve until the client leaves and has its answers, or the link breaks.

        Raises:
            BadFrame: the client does not speak the protocol. The link stays open; the caller ends it with that message.
        """
        bad: BadFrame | None = None
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._write())
                try:
                    await self._read()
                except LinkBroken:
                    self._link_ended = True
                except BadFrame as error:
                    bad, self._link_ended = error, True
                self._client_done = True
                self._has_work.set()
        finally:
            self._link_ended = True
        if bad is not None:
            raise bad
        await self._link.close()

    # Reading.

    async def _read(self) -> None:
        limits = self._limits
        while not self._link_ended:
            shares = min(len(self._members) or 1, _MOST_SHARES)
            if self._calls > shares * limits.inflight_calls or self._bytes > shares * limits.inflight_bytes:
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
        commands, queries = decode_commands(frame.commands), decode_queries(frame.queries)
        calls = len(commands) + len(queries)
        received = Received(frame.group, frame.routing, calls, len(frame.commands) + len(frame.queries))
        if not calls:
            self._pings[frame.group] = None
            self._has_work.set()
            return
        self._calls += calls
        self._bytes += received.size
        if (refused := self._checks.frame_refusal(frame, calls)) is not None:
            self._answer(received, frame.first_call, [refused] * calls)
            return
        if commands:
            self._submit_commands(received, frame.first_call, commands)
        if queries:
            self._queries.submit(received, frame.first_call + len(commands), queries)

    # Commands.

    def _submit_commands(self, received: Received, first: int, commands: Sequence[Command]) -> None:
        refused = self._checks.command_refusals(received, commands)
        calls: Sequence[int] = range(first, first + len(commands))
        if refused:
            for position, result in refused.items():
                self._answer(received, first + position, [result])
            passed = [position for position in range(len(commands)) if position not in refused]
            calls, commands = [first + position for position in passed], [commands[at] for at in passed]
        if commands:
            self._node.submit(
                received.group, commands, partial(self._answer_commands, received, calls, commands)
            )

    def _answer_commands(
        self,
        received: Received,
        calls: Sequence[int],
        commands: Sequence[Command],
        results: Sequence[Result],
    ) -> None:
        assert len(calls) == len(results), f"{len(calls)} commands got {len(results)} results"
        if not self._link_ended and Kind.BAD_COMMAND in map(_kind, results):
            check = self._node.check  # the log does not say what is wrong with it
            results = [
                (result.kind is Kind.BAD_COMMAND and check(received.group, command)) or result
                for command, result in zip(commands, results, strict=True)
            ]
        if isinstance(calls, range):
            return self._answer(received, calls.start, results)
        rows = list(enumerate(zip(calls, results, strict=True)))
        for _, run in groupby(rows, key=lambda row: row[1][0] - row[0]):  # equal while calls are consecutive
            pairs = [pair for _, pair in run]
            self._answer(received, pairs[0][0], [result for _, result in pairs])
        return None

    def _answer(
        self, received: Received, first: int, results: Sequence[Result], seen: Position | None = None
    ) -> None:
        if not self._link_ended:
            self._answers.append((received, first, results, seen))
            self._has_work.set()

    # Writing.

    async def _write(self) -> None:
        try:
            while not self._link_ended:
                if self._queries.ready:
                    self._queries.answer_some()
                if self._answers or self._pings:
                    await self._send()
                    if self._queries.ready:
                        await asyncio.sleep(0)
                elif self._queries.ready:  # the last one takes long, and these need not wait for it
                    await asyncio.sleep(0)
                elif self._client_done and not self._calls:
                    return
                else:
                    await self._has_work.wait()
                    self._has_work.clear()
        except LinkBroken:
            self._link_ended = True
            self._has_room.set()

    def _status_frame(self, group: GroupId) -> NodeFrame:
        node = self._node
        if not node.serves(group):  # another member may
            members = node.status_frame(META_GROUP).members
            status = NodeFrame(group=group, cluster_id=node.cluster_id, members=members)
        elif (status := node.status_frame(group)).members == self._members.get(group):
            status = msgspec.structs.replace(status, members=())
        else:
            self._members[group] = status.members
        if group in self._checks.misrouted:
            self._checks.misrouted.remove(group)
            return msgspec.structs.replace(status, machines=msgspec.msgpack.encode(node.machines.directory))
        return status

    async def _send(self) -> None:
        """Send all answers that are ready, up to the first one of another group, or of another state."""
        group = self._answers[0][0].group if self._answers else next(iter(self._pings))
        status = self._status_frame(group)
        now = Position(status.applied + 1, status.begun)
        seen = (self._answers[0][3] if self._answers else None) or now
        if seen != now:
            status = msgspec.structs.replace(status, applied=seen.index - 1, begun=seen.ordinal)
        self._pings.pop(group, None)
        taken: list[Received] = []
        runs: list[ReplyRun] = []
        while self._answers and self._answers[0][0].group == group and (self._answers[0][3] or now) == seen:
            received, first, results, _ = self._answers.popleft()
            received.left -= len(results)
            assert received.left >= 0, f"{-received.left} answers too many for one frame"
            self._calls -= len(results)
            taken.append(received)
            runs.append((first, results))
        for frame in pack(status, runs, self._limits.frame_bytes):
            await self._link.send(frame)
        for received in taken:
            if not received.left:
                self._bytes -= received.size
                received.size = 0
        self._has_room.set()
