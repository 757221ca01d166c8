"""The environment of a blocking client in virtual time: threads, sockets, and nodes that mishandle requests.

`SimThread` runs blocking code in a greenlet, so one seed decides how callers interleave. `UnreliableNodes` is a dialer
whose blocking links are real `SocketLink`s over `SimSocket`s. The nodes use the real session table.
`SimBlockingDialer` opens blocking links to the real nodes of a simulated cluster instead.
"""

import asyncio
import errno
import math
import select
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from unittest.mock import patch

import greenlet

from raftlog.machine.result import Kind, refusal
from raftlog.machine.state_machine import SESSIONS
from raftlog.testing.client_link import SimDialer
from raftlog.transport.client import socket_link
from raftlog.transport.client.frames import (
    NodeFrame,
    decode_client_frame,
    decode_commands,
    decode_queries,
    encode_node_frame,
    encode_rows,
)
from raftlog.transport.client.link import LinkBroken, Purpose
from raftlog.transport.direct import LENGTH
from tests.raftlog.client.fake_cluster import Log

ADDRESSES = ("a", "b")
LATE = (0.3, 1.0, 2.5)
"""The delays of late requests and responses, in seconds."""
RECOVERABLE = ("twice", "cut before", "cut after", "busy", "not leader", "unknown", "unknown, applied later")
"""The faults after which a call with enough time must still succeed."""
FAULTS = (
    *RECOVERABLE,
    "late request",
    "late response",
    "no response",
    "silent node",
    "rejected",
    "sessions lost",
)


class SimThread(greenlet.greenlet):
    """A caller's thread. The thread runs until it waits, and the event loop runs meanwhile."""

    interrupt_after_lines = None
    """The number of the client's source lines after which KeyboardInterrupt is raised, as by a signal handler."""
    interrupt_at = None
    """The time at which a waiting thread gets KeyboardInterrupt."""

    async def join(self):
        """Run the thread to its end."""
        awaitable = self.switch()
        while not self.dead:
            try:
                async with asyncio.timeout_at(self.interrupt_at) as interrupt:
                    value = await awaitable
            except Exception as error:  # noqa: BLE001 - the thread raises it
                awaitable = self.throw(KeyboardInterrupt() if interrupt.expired() else error)
            else:
                awaitable = self.switch(value)

    def wait(self, awaitable):
        """Block this thread until the event loop has run `awaitable`, and return the result."""
        tracer = sys.gettrace()
        is_ours = tracer == self._trace
        if is_ours:
            sys.settrace(None)  # greenlets share the trace function
        try:
            return self.parent.switch(awaitable)
        finally:
            if is_ours:
                sys.settrace(tracer)

    @contextmanager
    def interrupted(self, *, at=None, after_lines=None):
        """Raise KeyboardInterrupt in the block, at a time or after a number of lines, unless the block ends first."""
        self.interrupt_at, self.interrupt_after_lines, tracer = at, after_lines, sys.gettrace()
        if after_lines is not None:
            sys.settrace(self._trace)
        try:
            yield
        finally:
            self.interrupt_at = None
            if after_lines is not None:
                sys.settrace(tracer)

    def _trace(self, frame, event, argument):
        if not frame.f_globals["__name__"].startswith(("raftlog.client.", socket_link.__name__)):
            return None
        if event == "line":
            self.interrupt_after_lines -= 1
            if self.interrupt_after_lines == 0:
                raise KeyboardInterrupt
        return self._trace


def block_on(awaitable):
    """Block the calling `SimThread` until `awaitable` has a result."""
    return greenlet.getcurrent().wait(awaitable)


class SimBlockingLink:
    """A `BlockingLink` over a `SimLink`, for a `SimThread`."""

    def __init__(self, link):
        self._link = link
        self.shut_down = link.drain

    def send(self, frame):
        with suppress(LinkBroken):  # `receive` reports a broken link
            block_on(self._link.send(frame))

    def receive(self, timeout):
        return block_on(self._receive(timeout))

    async def _receive(self, timeout):
        try:
            async with asyncio.timeout(math.ceil(timeout * 1_000) / 1_000):  # as `poll` rounds
                await self._link.wait_readable()
        except TimeoutError:
            return None
        if (frame := await self._link.receive()) is None:
            raise LinkBroken("the link has ended")
        return frame


class SimBlockingDialer(SimDialer):
    """A dialer on a simulated network that also opens blocking links."""

    def reaches_directly(self, address):
        return True

    async def dial_blocking(self, address):
        link = await self.dial(address)
        return SimBlockingLink(link), link


class SimStream:
    """The client's end of a connection to a node, as an asynchronous `Link`."""

    def __init__(self, nodes):
        self.nodes = nodes
        self.is_silent = False
        self.is_broken = False
        self.owes_session = False
        self._frames = []
        self._changed = asyncio.Event()

    async def send(self, frame):
        if self.is_broken:
            raise LinkBroken("the connection broke")
        self.nodes.handle(self, frame)

    async def receive(self):
        while not self._frames:
            if self.is_broken:
                raise LinkBroken("the connection broke")
            self._changed.clear()
            await self._changed.wait()
        return self._frames.pop(0)

    async def close(self):
        self.cut()

    def deliver(self, frame):
        if not (self.is_broken or self.is_silent):
            self._frames.append(frame)
            self._changed.set()

    def cut(self, last_frame=b""):
        """Break the connection in the middle of `last_frame`."""
        self.is_broken = True
        self._changed.set()


class SimSocket(SimStream):
    """A connection as a non-blocking socket, which transfers bytes in pieces of any size."""

    def __init__(self, nodes):
        super().__init__(nodes)
        self._outgoing, self._incoming = bytearray(), bytearray()

    def setblocking(self, flag):
        pass

    def close(self):
        pass  # called by the garbage collector, possibly after the simulation

    def send(self, data):
        if self.is_broken:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        accepted = self._piece(len(data))
        outgoing = self._outgoing
        outgoing += data[:accepted]
        while len(outgoing) >= LENGTH.size and (end := self._frame_end()) <= len(outgoing):
            self.nodes.handle(self, bytes(outgoing[LENGTH.size : end]))
            del outgoing[:end]
        return accepted

    def recv(self, size):
        if not self._incoming:
            if not self.is_broken:
                raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
            if self.nodes.random.random() < 0.5:
                raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")
        data = bytes(self._incoming[: self._piece(min(size, len(self._incoming)))])
        del self._incoming[: len(data)]
        return data

    def deliver(self, frame):
        if not (self.is_broken or self.is_silent):
            self._incoming += LENGTH.pack(len(frame)) + frame
            self._changed.set()

    def cut(self, last_frame=b""):
        if last_frame and not self.is_broken:
            data = LENGTH.pack(len(last_frame)) + last_frame
            self._incoming += data[: self.nodes.random.randrange(len(data))]
        super().cut()

    async def wait_until_readable(self, timeout):
        self._changed.clear()
        timer = asyncio.get_running_loop().call_later(timeout, self._changed.set)
        try:
            if not self.is_readable:
                await self._changed.wait()
        finally:
            timer.cancel()

    @property
    def is_readable(self):
        return bool(self._incoming) or self.is_broken

    def _frame_end(self):
        return LENGTH.size + LENGTH.unpack_from(self._outgoing)[0]

    def _piece(self, size):
        return self.nodes.random.randint(1, size) if size and self.nodes.random.random() < 0.3 else size


class SimPoll:
    """`select.poll` for one `SimSocket`, which is always writable."""

    def register(self, socket, events):
        self._socket, self._events = socket, events

    def poll(self, milliseconds):
        if self._events & select.POLLOUT:
            return True
        block_on(self._socket.wait_until_readable(math.ceil(milliseconds) / 1_000))
        return self._socket.is_readable


def simulated_sockets():
    """Return a context manager in which `SocketLink` uses `SimSocket`s and the event loop's time."""
    return patch.multiple(
        socket_link,
        monotonic_seconds=asyncio.get_running_loop().time,
        select=SimpleNamespace(poll=SimPoll, POLLIN=select.POLLIN, POLLOUT=select.POLLOUT),
        socket=SimpleNamespace(socket=SimpleNamespace(shutdown=lambda socket, how: socket.cut()), SHUT_RD=0),
    )


class UnreliableNodes:
    """A dialer to nodes that share one log, and that meet some of the requests with one of `faults`."""

    def __init__(self, random, machine):
        self.random = random
        self.log = Log(machine=machine)
        self.faults = ()
        self.fault_rate = 0.0
        self.on_sockets = Counter()
        """How often each fault, or "none", has met a request on a blocking link."""
        self._loop = asyncio.get_running_loop()
        self._connections = []

    async def dial(self, address, purpose=Purpose.CALLS):
        await asyncio.sleep(0.001)
        self._connections.append(stream := SimStream(self))
        return stream

    def reaches_directly(self, address):
        return True

    async def dial_blocking(self, address):
        await asyncio.sleep(0.001)
        self._connections.append(socket := SimSocket(self))
        return socket_link.SocketLink(socket, 1 << 20), SimStream(self)

    async def close(self):
        pass

    def heal(self):
        """Inject no more faults, and break the connections on which the client would wait for ever.

        Opening a session has no deadline: the client relies on a node that answers pings to respond in the end.
        """
        self.fault_rate = 0.0
        for connection in self._connections:
            if connection.is_silent or connection.owes_session:
                connection.cut()

    def handle(self, connection, encoded):
        """Schedule what follows a client's frame."""
        frame, random, later = decode_client_frame(encoded), self.random, self._loop.call_later
        commands, queries = decode_commands(frame.commands), decode_queries(frame.queries)
        if connection.is_silent:
            return
        if not (commands or queries):
            later(0.001, connection.deliver, encode_node_frame(NodeFrame(cluster_id=77)))
            return

        def execute():
            return [*self.log.apply(commands), *(self.log.machine.query(query.body) for query in queries)]

        def response(results):
            replies = encode_rows([(frame.first_call, results)])
            return encode_node_frame(NodeFrame(cluster_id=77, applied=self.log.index, replies=replies))

        def respond(*delays):
            result_frame = response(execute())
            for delay in delays:
                later(delay, connection.deliver, result_frame)

        def reject(kind, **hints):
            results = [refusal(kind, fault, **hints)] * (len(commands) + len(queries))
            later(0.001, connection.deliver, response(results))

        # Most faults close a blocking link for the next ten calls, so these links need a higher rate.
        is_socket = isinstance(connection, SimSocket)
        is_faulty = random.random() < self.fault_rate * (4 if is_socket else 1)
        fault = random.choice(self.faults) if is_faulty else "none"
        if is_socket:
            self.on_sockets[fault] += 1
        soon, late = random.choice((0.001, 0.002, 0.01)), random.choice(LATE)
        match fault:
            case "none":
                later(0.001, respond, soon)
            case "twice":
                later(0.001, respond, soon, soon + random.choice((0.0, 0.003, 0.05)))
            case "cut before":
                later(soon, connection.cut)
            case "cut after":
                later(soon, lambda: connection.cut(response(execute())))
            case "busy":
                reject(Kind.FAILED, retry_after=10_000)
            case "not leader":
                reject(Kind.FAILED, leader=random.choice(ADDRESSES), retry_after=10_000)
            case "unknown":
                reject(Kind.UNKNOWN)
            case "unknown, applied later":
                reject(Kind.UNKNOWN)
                later(random.choice((0.0, late)), execute)
            case "late request":
                later(late, respond, soon)
            case "late response":
                later(0.001, respond, late)
            case "no response":
                connection.owes_session |= any(command.machine == SESSIONS for command in commands)
                later(0.001, execute)
            case "silent node":
                connection.is_silent = True
                later(0.001, execute)
            case "rejected":
                reject(Kind.FAILED)
            case "sessions lost":
                later(0.001, self.log.forget_sessions)
                later(0.002, respond, soon)
