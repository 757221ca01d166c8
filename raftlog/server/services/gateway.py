"""Forwards requests for placed groups, by making this node a client of the nodes that have the replicas.

The node that receives a request authorizes it, and writes the caller into each command. The node then connects with its
own credentials, and the holder keeps the caller that an administrator names (`Permit.authenticate`). So sessions and
idempotency keys have the same owner through every node. A holder never forwards a stream's calls, so no call can loop.
A standby forwards in the same way, and also passes a stream's queries and subscriptions to its leader.

`Gateway` forwards single calls unchanged, for unary gRPC and front ends. The HTTP port has a whole `Client`, with
sessions and subscriptions, and only needs an `OwnNodeDialer`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count

import msgspec

from raftlog.core.entry import OWN_NODE, AuthenticatedCommand, Command
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.call_errors import is_not_in_force
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.routing.split_routing import is_rejected_by_split
from raftlog.node import Node
from raftlog.server.services.client_stream import ClientStream
from raftlog.server.services.dispatcher import Dispatcher, Response
from raftlog.server.services.routing import name_of
from raftlog.transport.client.frames import (
    ClientFrame,
    NodeFrame,
    Query,
    decode_client_frame,
    decode_commands,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.client.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.client.local_link import LocalLink
from raftlog.transport.struct_codec import BadFrame

SILENCE_SECONDS = 2.0
"""How long a holder may take to accept a connection, or to respond to a ping."""
_PING_SECONDS = 0.5
_IDLE_SECONDS = 30.0
_RETRY_SECONDS = 0.1
_PATIENCE_SECONDS = 5.0
"""How long a call is offered to the holders again while all of them reject it, as they do during an election."""
_CHILD_PATIENCE_SECONDS = 60.0
"""The patience with a new child of a split, whose nodes must first load its state."""


class Gateway:
    """Runs calls of placed groups on a node that has a replica, which may be this node.

    Invariant: a command goes to the next holder only after it has certainly had no effect.
    """

    def __init__(
        self, node: Node, dialer: Dialer, on_error: Callable[[Exception], None] | None = None
    ) -> None:
        """Create the gateway, whose tasks end with the node. The caller closes `dialer`.

        `on_error` receives the unexpected errors of those tasks. Without it, they stop the node.
        """
        self._on_error = on_error
        self._node = node
        self._dialer = dialer
        self._streams: dict[str, _HolderStream] = {}
        self._leaders: dict[GroupId, str] = {}

    def holders(self, group: GroupId) -> list[str]:
        """Return the addresses of a group's nodes: the last known leader first, and unreachable nodes last."""
        machine, leader = self._node.machines.directory.of_group(group), self._leaders.get(group)

        def rank(address: str) -> tuple[bool, bool]:
            return address in self._streams and self._streams[address].has_failed, address != leader

        addresses = machine.addresses if machine else ()
        if self._node.serves(group) and not addresses:  # this node is a standby, or just was
            addresses = self._node.members(group)
        if self._node.stands_by(group):
            leader = self._node.leader(group) or leader
        return sorted(addresses, key=rank)

    async def run(self, group: GroupId, call: Command | Query, signatures: bytes = b"") -> Response:
        """Run an authorized call on the first holder that accepts it. `signatures` is for `ClientFrame`."""
        clock = asyncio.get_running_loop().time
        deadline = clock() + (_CHILD_PATIENCE_SECONDS if self._may_be_starting(group) else _PATIENCE_SECONDS)
        while holders := self.holders(group):
            rejections = []
            for address in holders:
                if (
                    response := await self.run_at(address, group, call, signatures)
                ).result.kind is not Kind.FAILED:
                    return response
                if is_rejected_by_split(response.result):  # the dispatcher follows the split
                    return response
                rejections.append(msgspec.msgpack.decode(response.result.body, type=Refusal))
                if is_not_in_force(rejections[-1].reason):
                    return response
            if not any(rejection.retry_after for rejection in rejections):
                return Response(refusal(Kind.FAILED, rejections[0].reason))
            if clock() >= deadline:
                reasons = "; ".join(
                    f"{at}: {why.reason}" for at, why in zip(holders, rejections, strict=True)
                )
                return _failed(f"no node serves {name_of(self._node, group)} now ({reasons})")
            await asyncio.sleep(_RETRY_SECONDS)
        return Response(self._node.no_group_reply(group))

    def _may_be_starting(self, group: GroupId) -> bool:
        """Return whether a group is a child in a running or recent split, and has served no call of this gateway."""
        return group not in self._leaders and any(
            not split.finished_at
            or self._node.clock.wall() < split.finished_at + _CHILD_PATIENCE_SECONDS * 1e6
            for split in self._node.machines.listed.splits
            if split.parent_of(group) is not None
        )

    async def run_at(
        self, address: str, group: GroupId, call: Command | Query, signatures: bytes = b""
    ) -> Response:
        """Offer a call to one holder, once."""
        result, status = await self.exchange(address, group, call, signatures)
        return Response(result, 0 if status is None else status.reflected)

    async def exchange(
        self, address: str, group: GroupId, call: Command | Query, signatures: bytes = b""
    ) -> tuple[Result, NodeFrame | None]:
        """Offer a call to one holder, once. Return the result, and the holder's status if it has responded."""
        if (stream := self._streams.get(address)) is None or stream.end_reason:
            stream = self._streams[address] = _HolderStream()
            self.start(partial(self._serve, stream, address))
        await stream.dialed.wait()
        if stream.end_reason:
            return _failed(stream.end_reason).result, None
        rows, is_query = encode_rows([call]), isinstance(call, Query)
        frame = ClientFrame(
            group=group,
            cluster_id=self._node.cluster_id,
            commands=b"" if is_query else rows,
            queries=rows if is_query else b"",
            signatures=signatures,
        )
        if (response := await stream.exchange(frame)) is None:
            reason = f"the command was forwarded to {address}, and may have happened: {stream.end_reason}"
            return _failed(stream.end_reason).result if is_query else refusal(Kind.UNKNOWN, reason), None
        result, status = response
        if result.kind is not Kind.FAILED:
            self._leaders[group] = status.leader or address
        return response

    async def open_events(self, address: str) -> Link:
        """Open a link for a subscription at another node. Raises LinkBroken."""
        return await self._dialer.dial(address, Purpose.EVENTS)

    def start(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run forwarding work in the background until the node ends."""
        self._node.start_background(self._report_errors(work))

    async def _report_errors(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Exception as error:
            if self._on_error is None:
                raise
            self._on_error(error)

    async def _serve(self, stream: _HolderStream, address: str) -> None:
        try:
            await stream.run(await self._dial(address))
        except* (LinkBroken, BadFrame, TimeoutError) as errors:
            stream.has_failed = True
            stream.end(str(errors.exceptions[0]) or "the node does not respond")
        finally:
            stream.end("the forwarding node is shutting down")

    async def _dial(self, address: str) -> Link:
        state = self._node.replica(META_GROUP).raft.state
        if (own := state.membership.member(state.node)) is None or own.client_address != address:
            return await self._dialer.dial(address)
        near, far = LocalLink.pair()
        self.start(partial(self._serve_own, far))
        return near

    async def _serve_own(self, link: Link) -> None:
        try:
            with suppress(LinkBroken):
                await ClientStream(Dispatcher(self._node, on_error=self._on_error), link, None).run()
        finally:
            await link.close()


class _HolderStream:
    """The stream to one node, which all forwarded calls share. The stream ends when it is idle, broken or silent."""

    def __init__(self) -> None:
        self.dialed = asyncio.Event()
        self.end_reason = ""
        self.has_failed = False
        self._numbers = count(1)
        self._unsent: dict[int, ClientFrame] = {}
        """The frames of the callers that still wait, by call number, so a stalled holder cannot fill the memory."""
        self._cancelled: dict[GroupId, list[int]] = {}
        """The numbers of each group's sent queries that were given up since the last ping."""
        self._has_unsent = asyncio.Event()
        self._waiting: dict[int, asyncio.Future[tuple[Result, NodeFrame] | None]] = {}

    async def exchange(self, frame: ClientFrame) -> tuple[Result, NodeFrame] | None:
        """Send a frame with one call. Return its result and the group's status, or None if the stream ends first."""
        number = next(self._numbers)
        self._waiting[number] = asyncio.get_running_loop().create_future()
        self._unsent[number] = msgspec.structs.replace(frame, first_call=number)
        self._has_unsent.set()
        try:
            return await self._waiting[number]
        finally:
            is_given_up = self._waiting.pop(number).cancelled()
            if self._unsent.pop(number, None) is None and is_given_up and frame.queries:
                self._cancelled.setdefault(frame.group, []).append(number)

    def end(self, reason: str) -> None:
        self.end_reason = self.end_reason or reason
        self.dialed.set()
        for waiter in self._waiting.values():
            if not waiter.done():
                waiter.set_result(None)

    async def run(self, link: Link) -> None:
        self.dialed.set()
        try:
            async with asyncio.TaskGroup() as tasks:
                reader = tasks.create_task(self._read(link))
                await self._write(link)
                self.end("the connection was idle")
                reader.cancel()
        finally:
            self.end("the connection was lost")  # before closing, which may take a second
            await link.close()

    async def _write(self, link: Link) -> None:
        idle_pings = 0
        while self._waiting or idle_pings < _IDLE_SECONDS / _PING_SECONDS:
            # The response to a ping tells a slow call from a dead node, so pings continue between calls.
            cancelled, self._cancelled = self._cancelled or {META_GROUP: []}, {}
            for group, numbers in cancelled.items():
                await link.send(encode_client_frame(ClientFrame(group=group, cancelled=tuple(numbers))))
            idle_pings += 1
            loop = asyncio.get_running_loop()
            ping_at = loop.time() + _PING_SECONDS
            with suppress(TimeoutError):
                while loop.time() < ping_at:
                    if self._unsent:
                        idle_pings = 0
                        await link.send(encode_client_frame(self._unsent.pop(next(iter(self._unsent)))))
                        continue
                    self._has_unsent.clear()
                    async with asyncio.timeout_at(ping_at):
                        await self._has_unsent.wait()

    async def _read(self, link: Link) -> None:
        while True:
            async with asyncio.timeout(SILENCE_SECONDS):
                if (encoded := await link.receive()) is None:
                    raise LinkBroken("the node ended the stream")
            frame = decode_node_frame(encoded)
            for first, results in decode_runs(frame.replies):
                for number, result in enumerate(results, first):
                    if (waiter := self._waiting.get(number)) is not None and not waiter.done():
                        waiter.set_result((result, frame))


class OwnNodeDialer:
    """A `Dialer` whose commands have the sender `OWN_NODE` at other nodes, as they have at this node."""

    def __init__(self, dialer: Dialer) -> None:
        self._dialer = dialer

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        link = await self._dialer.dial(address, purpose)
        return _OwnNodeLink(link) if purpose is Purpose.CALLS else link

    async def close(self) -> None:
        await self._dialer.close()


class _OwnNodeLink:
    def __init__(self, link: Link) -> None:
        self._link = link

    async def send(self, frame: bytes) -> None:
        calls = decode_client_frame(frame)
        commands = [
            AuthenticatedCommand.of(command, OWN_NODE, True) for command in decode_commands(calls.commands)
        ]
        await self._link.send(
            encode_client_frame(msgspec.structs.replace(calls, commands=encode_rows(commands)))
        )

    async def receive(self) -> bytes | None:
        return await self._link.receive()

    async def close(self) -> None:
        await self._link.close()


def _failed(reason: str) -> Response:
    return Response(refusal(Kind.FAILED, reason, retry_after=round(_RETRY_SECONDS * 1e6)))
