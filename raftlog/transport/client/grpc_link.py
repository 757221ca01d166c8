"""The gRPC implementation of `Link` and `Dialer`: streams of calls, streams of events, and unary calls.

A `Client` creates its own `GrpcDialer` unless it is given a dialer. A stream of calls moves to a direct
connection if the node offers one (`raftlog.transport.direct`).
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import suppress
from typing import Any

import grpc
import grpc.aio

from raftlog.transport import direct
from raftlog.transport.address import check_ports
from raftlog.transport.client.link import BlockingLink, Link, LinkBroken, LinkDenied, LinkFull, Purpose
from raftlog.transport.client.socket_link import SocketLink
from raftlog.transport.grpc_errors import (
    DENIED,
    GRPC_FAILURES,
    end_reason,
    raise_if_cancelled,
    simplify_details,
)
from raftlog.transport.grpc_options import open_channel
from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_reload import OutgoingTls, outgoing_tls
from raftlog.util.clock import grpc_timeout
from raftlog.util.picklable_error import Portable
from raftlog.util.process.fork_safety import check_grpc

SERVICE = "/raftlog.pb.Log/"
STREAM = SERVICE + Purpose.CALLS.value
_CLOSE_TIMEOUT = 1.0
_STRAGGLER_SECONDS = 0.02
"""Seconds to wait for gRPC to report the end of a cancelled call."""


class UnaryCallFailed(Portable, Exception):
    """A unary gRPC call failed. After a timeout or a lost connection, the call may still have taken effect."""

    def __init__(self, code: grpc.StatusCode, details: str) -> None:
        super().__init__(f"{code.name}: {details}")
        self.code = code
        self.details = details


class GrpcDialer:
    """A `Dialer` that connects to nodes over gRPC.

    `timeout` is the connect timeout in seconds. `TransportLimits.message_bytes` limits the size of every frame and
    call.
    """

    def __init__(
        self,
        *,
        tls: TlsFiles | OutgoingTls | None = None,
        limits: TransportLimits | None = None,
        timeout: float = 3.0,
    ) -> None:
        self._tls = outgoing_tls(tls)
        self._limits = limits or TransportLimits()
        self._timeout = timeout
        self._links: list[DialedLink] = []

    def check(self, addresses: Sequence[str]) -> None:
        """Validate addresses without connecting to them.

        Raises:
            BadAddress: an address is not `host:port`, or has port 0.
            RuntimeError: gRPC is not usable in this process, for example after a fork.
        """
        check_grpc()
        check_ports(addresses)

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        """Open a stream to the node at `address`, on a new connection.

        Raises:
            LinkBroken: the address is unreachable, or the server there is not a node.
            LinkDenied: the node grants this client no role.
            LinkFull: the node has too many clients.
            BadTlsFiles: a TLS file is missing or invalid.
        """
        link, offer = await self._open_stream(address, purpose)
        if offer:
            link.move_to(direct.connect(address, offer, self._tls, self._limits))
        return link

    def reaches_directly(self, address: str) -> bool:
        """Return whether a link of this dialer has a direct connection to `address`. Thread-safe."""
        return any(link.address == address and link.is_direct for link in self._links)

    async def dial_blocking(self, address: str) -> tuple[BlockingLink, Link]:
        """Return a new blocking link, and the stream that admitted the link (see `BlockingDialer`)."""
        stream, offer = await self._open_stream(address, Purpose.CALLS)
        try:
            link = await asyncio.to_thread(SocketLink.connect, address, offer, self._tls, self._limits)
            await stream.hand_over()
        except (LinkBroken, RuntimeError) as error:  # RuntimeError: no thread can be started
            await stream.abandon()
            raise LinkBroken(str(error)) from None
        except asyncio.CancelledError:
            await stream.abandon()
            raise
        return link, stream

    async def _open_stream(self, address: str, purpose: Purpose) -> tuple[DialedLink, str]:
        """Open a gRPC stream, and return the stream with the node's offer of a direct connection, if any."""
        channel = open_channel(address, self._tls, self._limits, is_watched=True)
        method = SERVICE + purpose.value
        # gRPC does not expose the task that waits for the end of a call, but `abandon` must await it. That task is
        # created in the call's first step, and callbacks run in FIFO order, so the recorder catches it.
        recorder = _TaskRecorder(asyncio.get_running_loop())
        call: grpc.aio.StreamStreamCall[bytes, bytes] = channel.stream_stream(method)(
            metadata=direct.REQUEST_OFFER
        )
        recorder.end_soon()
        link = DialedLink(channel, call, recorder.tasks, address)
        try:
            async with asyncio.timeout(self._timeout):
                # The node sends its metadata at once, which confirms the connection before any frame is sent.
                offer = direct.offer_in(await call.initial_metadata())
            raise_if_cancelled()
            if call.done():
                raise _link_error(
                    await call.code(), f"no connection to {address}: {simplify_details(await call.details())}"
                )
        except TimeoutError:
            await link.abandon()
            raise LinkBroken(f"no connection to {address}: no response in {self._timeout} s") from None
        except GRPC_FAILURES as error:
            await link.abandon()
            raise _link_error(
                await call.code(), f"no connection to {address}: {await end_reason(error, call)}"
            ) from None
        except LinkBroken, asyncio.CancelledError:
            await link.abandon()
            raise
        self._forget_ended_links()
        self._links.append(link)
        link.on_closed = self._forget_ended_links
        return link, offer

    def _forget_ended_links(self) -> None:
        """Release ended streams. gRPC keeps even a closed channel's connection open while any of its calls exists."""
        self._links = [link for link in self._links if not link.has_ended]

    async def call(self, address: str, method: str, request: bytes, *, timeout: float) -> bytes:
        """Make a unary call to `method`, such as "/raftlog.pb.Admin/Status", and return the encoded response.

        Raises:
            UnaryCallFailed: the call failed, or no response arrived within `timeout` seconds.
            BadTlsFiles: a TLS file is missing or invalid.
        """
        channel = open_channel(address, self._tls, self._limits)
        try:
            rpc: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(method)
            return await rpc(request, timeout=grpc_timeout(timeout))
        except grpc.aio.AioRpcError as error:
            raise UnaryCallFailed(
                error.code(), simplify_details(error.details()) or "no details were given"
            ) from None
        except GRPC_FAILURES:
            raise_if_cancelled()
            raise UnaryCallFailed(grpc.StatusCode.CANCELLED, "the connection was closed") from None
        finally:
            await channel.close()

    async def close(self) -> None:
        """Close all connections, which breaks any links that are still open."""
        for link in self._links:
            await link.abandon()
        self._links.clear()


class DialedLink:
    """The client's end of a gRPC stream, with its own connection.

    `receive` returns None only if the node ended the stream with status OK. Cancelling `send` or `receive` breaks
    the link, because gRPC cannot undo a partial operation.
    """

    def __init__(
        self,
        channel: grpc.aio.Channel,
        call: grpc.aio.StreamStreamCall[bytes, bytes],
        waiting: Collection[asyncio.Task[Any]] = (),
        address: str = "",
    ) -> None:
        """Wrap an open gRPC call. `waiting` holds gRPC's internal task that waits for the call to end."""
        self.address = address
        self.on_closed: Callable[[], None] = lambda: None
        self._channel = channel
        self._call = call
        self._waiting = waiting
        self._writing = asyncio.Lock()
        self._reading = False
        self._closed = self._handed_over = False
        self._connecting: asyncio.Task[direct.DirectConnection] | None = None
        self._direct: direct.DirectConnection | None = None
        self._direct_out: direct.DirectConnection | None = None
        """The direct connection, once this side has switched to it."""
        self._direct_in: direct.DirectConnection | None = None
        """The direct connection, between the node's switch to it and the node's last frame."""

    def move_to(self, connecting: Coroutine[Any, Any, direct.DirectConnection]) -> None:
        """Open a direct connection in the background, and use it once it is open. If that fails, stay on gRPC."""
        self._connecting = asyncio.create_task(connecting, name="direct connection")
        self._connecting.add_done_callback(self._on_connected)

    async def hand_over(self) -> None:
        """Tell the node that all frames travel on a `BlockingLink`. This stream then only needs to be closed."""
        await self.send(direct.SWITCH)
        self._handed_over = True

    @property
    def is_direct(self) -> bool:
        """Whether the link has an open direct connection."""
        return self._direct is not None and not self._direct.close_reason

    def _on_connected(self, connecting: asyncio.Task[direct.DirectConnection]) -> None:
        with suppress(ConnectionError, asyncio.CancelledError):
            connection = self._direct = connecting.result()
            if self._closed or self._call.done():
                connection.abort()
            else:  # the node's last frames may arrive after the stream's status
                self._call.add_done_callback(lambda _: connection.abort_after(_CLOSE_TIMEOUT))

    async def send(self, frame: bytes) -> None:
        if self._closed:
            raise LinkBroken("the connection was closed")
        try:
            if self._direct_out is None:
                async with self._writing:
                    if self._direct is None or self._direct.close_reason:
                        return await self._call.write(frame)
                    await self._call.write(direct.SWITCH)
                    self._direct_out = self._direct
            await self._direct_out.send(frame)
        except ConnectionError as error:
            raise LinkBroken(str(error)) from None
        except GRPC_FAILURES as error:
            raise LinkBroken(await end_reason(error, self._call)) from None

    async def receive(self) -> bytes | None:
        self._reading = True
        try:
            frame: object = None
            if self._direct_in is None:
                frame = await self._call.read()
                if frame == direct.SWITCH:
                    self._direct_in = self._direct
            if self._direct_in is not None and (frame := await self._direct_in.receive()) is None:
                # The node has sent its last frame. The gRPC stream's status says why.
                self._direct_in.abort()
                self._direct_in = None
                # Read only after the status, or the read could outlive this event loop, and gRPC would log that.
                await self._call.code()
                frame = await self._call.read()
        except ConnectionError as error:
            raise LinkBroken(str(error)) from None
        except GRPC_FAILURES as error:
            if self._direct_in is not None:  # cancelled: break the link, as gRPC does
                self._direct_in.abort()
            raise LinkBroken(await end_reason(error, self._call)) from None
        finally:
            self._reading = False
        return frame if isinstance(frame, bytes) else None

    async def close(self) -> None:
        """Half-close the stream, wait up to a second for the node's status, and close the connection."""
        if self._closed:
            return
        self._closed = True
        try:
            if self._handed_over:  # the node no longer reads this stream
                return
            async with asyncio.timeout(_CLOSE_TIMEOUT):
                async with self._writing:
                    if self._direct_out is not None:
                        self._direct_out.end()
                    await self._call.done_writing()
                # gRPC delivers the status only after the last frame has been read.
                while not self._reading and await self.receive() is not None:
                    pass
                await self._call.code()
                if self._direct_out is not None:
                    await self._direct_out.wait_closed()
        except (TimeoutError, LinkBroken, *GRPC_FAILURES):
            raise_if_cancelled()
        finally:
            await self.abandon()

    async def abandon(self) -> None:
        """Cancel the stream and close the connection without a graceful shutdown."""
        self._closed = True
        if self._connecting is not None:
            self._connecting.cancel()
        if self._direct is not None:
            self._direct.abort()
        self._call.cancel()
        await self._channel.close()
        self.on_closed()
        if self._waiting:
            # Wait for gRPC's task. If its result arrived after this loop has closed, gRPC would log a traceback
            # from another event loop.
            await asyncio.wait(self._waiting, timeout=_CLOSE_TIMEOUT)
            if any(task.cancelled() for task in self._waiting):  # the loop is shutting down
                await asyncio.sleep(_STRAGGLER_SECONDS)

    @property
    def has_ended(self) -> bool:
        """Whether the stream has ended, normally or with an error."""
        return self._call.done()


def _link_error(code: grpc.StatusCode, text: str) -> LinkBroken:
    if code is grpc.StatusCode.RESOURCE_EXHAUSTED:
        return LinkFull(text)
    return LinkDenied(text) if code in DENIED else LinkBroken(text)


class _TaskRecorder:
    """Records the tasks that an event loop creates between the recorder's construction and `end_soon`.

    Recording starts and stops in loop callbacks, by swapping the task factory. Comparing `asyncio.all_tasks()`
    before and after would get slower with every client in the process.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.tasks: list[asyncio.Task[Any]] = []
        self._loop = loop
        self._factory: Callable[..., Any] | None = None
        loop.call_soon(self._begin)

    def end_soon(self) -> None:
        self._loop.call_soon(lambda: self._loop.set_task_factory(self._factory))

    def _begin(self) -> None:
        self._factory = self._loop.get_task_factory()
        self._loop.set_task_factory(self._make)

    def _make(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        make = self._factory or _make_task
        self.tasks.append(task := make(loop, coroutine, **options))
        return task


def _make_task(loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
    return asyncio.Task(coroutine, loop=loop, **options)
