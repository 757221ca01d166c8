"""Routing of a client's calls to the Raft group of their state machine.

`Router` keeps the cluster's directory of state machines and one `Engine` per group. `SharedLinks` multiplexes the
engines' frames over one stream per node.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Protocol

import msgspec

from raftlog.client.engine import Engine, EngineOptions
from raftlog.client.engine.blocking_attempts import BlockingAttempts
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.machine.directory import MachineDirectory, NoSuchMachine
from raftlog.machine.event import Position
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import GROUPS
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import MISROUTED, Routing, decode_node_frame
from raftlog.transport.client.link import BlockingDialer, Dialer, Link, LinkBroken, Purpose
from raftlog.transport.struct_codec import BadFrame

_read_directory = msgspec.msgpack.Decoder(MachineDirectory).decode
_NO_NAMES = refusal(Kind.FAILED, "the cluster's release supports only one state machine: omit the name")


class Routes(Protocol):
    """Finds the engine for a call, by the state machine's `name` or the method's class `owner`. Either may be empty."""

    def engine(self, name: str, owner: str) -> Engine | None:
        """Return the engine for a call if it is already known, or None if the caller must await `find`."""
        ...

    async def find(self, name: str, owner: str, timeout: float) -> Engine | Result:
        """Look up the engine for a call. Return a failed result if there is no such engine."""
        ...


class Router:
    """Owns a client's engines, one per group, and its copy of the cluster's directory of state machines.

    The router starts with one engine and assumes that the cluster has one state machine, so that case needs no
    lookup. In a cluster with several state machines, the node rejects those calls as `MISROUTED` and sends its
    directory. From then on, the engines share one stream per node.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        dialer: Dialer,
        random: Random,
        options: EngineOptions,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._addresses = addresses
        self._random = random
        self._options = options
        self.tasks = tasks
        """The client's task group, which ends with the client's `async with` block."""
        self._links = SharedLinks(dialer, tasks, options.limits.silence_timeout)
        self._engines: dict[GroupId, tuple[Engine, asyncio.Task[None]]] = {}
        self._routes: dict[tuple[str, str], Engine] = {}
        self._blocking_dialer = dialer if isinstance(dialer, BlockingDialer) else None
        self.blocking_attempts: dict[Engine, BlockingAttempts] = {}
        """The blocking links of each engine. Empty if the dialer has no blocking links."""
        self._closed = False
        self.directory: MachineDirectory | None = None
        self.first = self._start(options, dialer, random)
        """The engine of group 0, or of the group that the client was configured with."""
        self._default_engine: Engine | None = self.first
        """The engine for all calls that name no state machine, or None once the cluster is known to have several."""

    def engine(self, name: str, owner: str) -> Engine | None:
        return (
            self._routes.get((name, owner)) if name or self._default_engine is None else self._default_engine
        )

    async def find(self, name: str, owner: str, timeout: float) -> Engine | Result:
        if isinstance(group := await self._find_group(lambda: self.group_of(name, owner), timeout), Result):
            return group
        engine = self._routes[name, owner] = self._engine_of(group)
        return engine

    async def end_of_events(
        self, name: str, kinds: Sequence[str], timeout: float
    ) -> tuple[ClusterId, GroupId, Position] | Result:
        """Return the current end of a state machine's event stream, or a failed result.

        The state machine is selected by `name`, or else by the event `kinds` that it emits.

        The end is the position of a linearizable read, so it follows every earlier commit and precedes every later
        proposal. The read asks for the directory, which every role may query in every group. Releases without a
        directory respond with `BAD_COMMAND`, but only after the same wait, so their position is valid too.
        """
        deadline = self.first.time + timeout
        while True:
            group = await self._find_group(
                lambda: self._emitting_group(name, kinds), deadline - self.first.time
            )
            if isinstance(group, Result):
                return group
            engine = self._engine_of(group)
            result, position = await engine.query_with_position(
                b"", Level.LINEARIZABLE, deadline - engine.time, GROUPS, 1
            )
            if result.kind in (Kind.OK, Kind.BAD_COMMAND):
                return engine.cluster_id, group, position
            if result != MISROUTED:
                return result

    def _emitting_group(self, name: str, kinds: Sequence[str]) -> GroupId:
        if name or self._default_engine is not None or self.directory is None:
            return self.group_of(name, "")
        return self.directory.emitting(kinds).group

    async def _find_group(self, choose: Callable[[], GroupId], timeout: float) -> GroupId | Result:
        """Return the group that `choose` picks from the directory, or a failed result.

        A missing state machine may be new. The lookup therefore tries the cached directory, then the connected
        node's directory, then a linearizable read.
        """
        deadline, reason = self.first.time + timeout, ""
        for level in (None, Level.LOCAL, Level.LINEARIZABLE):
            if (
                level is not None
                and (failed := await self.refresh(level, deadline - self.first.time)) is not None
            ):
                return failed
            try:
                return choose()
            except NoSuchMachine as error:
                reason = str(error)
        return refusal(Kind.FAILED, reason)

    def _engine_of(self, group: GroupId) -> Engine:
        if self._closed:
            return self.first  # a closed engine fails every call
        if group not in self._engines:
            options = replace(self.options, group=group, routing=Routing.BY_DIRECTORY)
            self._start(options, self._links.dialer_of(group), Random(self._random.getrandbits(64)))
        return self._engines[group][0]

    def started_engine(self, name: str) -> Engine | None:
        """Return the engine of the named state machine, by default the first, or None if it has not started."""
        try:
            started = self._engines.get(self.group_of(name, ""))
        except NoSuchMachine:
            return None
        return None if started is None else started[0]

    def group_of(self, name: str, owner: str) -> GroupId:
        """Return the group for a call according to the cached directory.

        Raises:
            NoSuchMachine: the directory is unknown, or has no matching state machine.
        """
        if not name and (self._default_engine is not None or not owner):
            return self._options.group
        if self.directory is None:
            raise NoSuchMachine("no node has sent the cluster's list of state machines yet")
        return (self.directory.named(name) if name else self.directory.of_class(owner)).group

    @property
    def options(self) -> EngineOptions:
        """The options for creating an additional engine."""
        routing = self._options.routing if self._default_engine is not None else Routing.BY_DIRECTORY
        return replace(self._options, routing=routing, cluster_id=self.first.cluster_id)

    async def refresh(self, level: Level, timeout: float) -> Result | None:
        """Fetch the directory of state machines. Return None on success, or else the failed result."""
        result = await self.first.run_call(b"", level, max(timeout, 0.0), GROUPS, 1)
        if result.kind is Kind.OK:
            self.update_directory(result.body)
        elif result != MISROUTED:  # a MISROUTED result comes with the directory
            return _NO_NAMES if result.kind is Kind.BAD_COMMAND else result
        return None

    def update_directory(self, encoded: bytes) -> MachineDirectory:
        """Adopt a directory that a node sent, unless the cached directory is newer. Return the directory now in use."""
        directory, cached = _read_directory(encoded), self.directory
        if cached is not None and directory.changes < cached.changes:
            return cached
        self.directory = directory
        self._routes.clear()
        # The assumption of a single state machine was wrong: reroute pending calls, and switch to shared streams.
        if directory.changes and self._default_engine is not None and self._options.routing:
            self._default_engine = None
            self.first.route_by_directory(self._is_first)
            self.first.use_dialer(self._links.dialer_of(META_GROUP))
        # Notify the engines whose state machine has been removed.
        for group, (engine, _) in self._engines.items():
            if cached is not None and cached.of_group(group) and not directory.of_group(group):
                engine.on_group_removed()
        return directory

    def _is_first(self, owner: str) -> bool:
        """Return whether the methods of the class `owner` are routed to group 0."""
        try:
            return self.group_of("", owner) == META_GROUP
        except NoSuchMachine:
            return False

    def _start(self, options: EngineOptions, dialer: Dialer, random: Random) -> Engine:
        engine = Engine(self._addresses, dialer, random, options, self.update_directory)
        self._engines[options.group] = engine, self.tasks.create_task(engine.run(), name="raftlog client")
        if self._blocking_dialer is not None:
            self.blocking_attempts[engine] = BlockingAttempts(
                engine, self._blocking_dialer, options.limits, self.tasks
            )
        return engine

    async def close(self) -> None:
        """Resolve all pending calls, close the sessions and stop the engines."""
        self._closed = True
        running = dict(self._engines.values())
        try:
            for session_closed in [engine.start_closing() for engine in running]:
                if session_closed is not None:
                    await session_closed
            running = {engine: runner for engine, runner in running.items() if not engine.finish()}
        finally:
            for runner in running.values():
                runner.cancel()


class SharedLinks:
    """One stream per node, shared by the engines of a client's groups. A stream stays open while an engine uses it."""

    def __init__(self, dialer: Dialer, tasks: asyncio.TaskGroup, silence_timeout: float) -> None:
        self._dialer = dialer
        self._tasks = tasks
        self._silence_timeout = silence_timeout
        self._streams: dict[str, _SharedStream] = {}
        self._dialing: dict[str, asyncio.Lock] = {}

    def dialer_of(self, group: GroupId) -> Dialer:
        """Return a dialer whose links carry one group's frames over the shared streams."""
        return _GroupDialer(self, group)

    async def join(self, address: str, group: GroupId) -> Link:
        """Return a group's link over the stream to `address`, dialing if necessary.

        The errors are those of `Dialer.dial`.
        """
        async with self._dialing.setdefault(address, asyncio.Lock()):
            stream = self._streams.get(address)
            if stream is None or stream.end_reason is not None:
                stream = self._streams[address] = _SharedStream(
                    await self._dialer.dial(address), self._silence_timeout
                )
                self._tasks.create_task(stream.run(), name=f"share {address}")
        return stream.attach(group)


class _GroupDialer:
    def __init__(self, links: SharedLinks, group: GroupId) -> None:
        self._links = links
        self._group = group

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        assert purpose is Purpose.CALLS, "subscriptions have streams of their own"
        return await self._links.join(address, self._group)

    async def close(self) -> None:
        """Do nothing: the client closes the underlying dialer."""


class _SharedStream:
    """A link to one node that several groups share. One task writes, and one task dispatches received frames.

    The queues need no limits, because each engine limits its calls in flight. Cancelling one engine does not affect
    the other engines.
    """

    def __init__(self, link: Link, silence_timeout: float) -> None:
        self._link = link
        self._silence_timeout = silence_timeout
        self._group_links: dict[GroupId, _GroupLink] = {}
        self._outbox: asyncio.Queue[bytes] = asyncio.Queue()
        self._ended = asyncio.Event()
        self._time = asyncio.get_running_loop().time
        self._unanswered_since: float | None = None
        """When the first frame was sent since the last received frame, or None if none was sent since."""
        self.end_reason: str | None = None
        """The reason why the stream ended, or None while it is open."""

    def attach(self, group: GroupId) -> "_GroupLink":
        group_link = self._group_links[group] = _GroupLink(self, group)
        return group_link

    def send(self, frame: bytes) -> None:
        if self.end_reason is not None:
            raise LinkBroken(self.end_reason)
        if self._unanswered_since is None:
            self._unanswered_since = self._time()
        self._outbox.put_nowait(frame)

    def detach(self, group: GroupId) -> None:
        """Detach a group, and close the stream if it is now unused or the node has stopped responding.

        An engine that reconnects after a timeout must not get the same dead stream again.
        """
        del self._group_links[group]
        since = self._unanswered_since
        if not self._group_links:
            self._stop("no group uses the stream any more")
        elif since is not None and self._time() - since >= self._silence_timeout / 2:
            self._stop("the node stopped responding")

    def _stop(self, reason: str) -> None:
        self.end_reason = self.end_reason or reason
        self._ended.set()
        for group_link in self._group_links.values():
            group_link.changed.set()

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                writer, reader = tasks.create_task(self._write()), tasks.create_task(self._read())
                await self._ended.wait()
                writer.cancel()
                # Closing ends the reader. Cancelling the reader first would leave gRPC with an unfinished read.
                with suppress(LinkBroken):
                    await self._link.close()
                reader.cancel()
        finally:
            self._stop("the client was closed")

    async def _write(self) -> None:
        try:
            while True:
                await self._link.send(await self._outbox.get())
        except LinkBroken as error:
            self._stop(str(error))

    async def _read(self) -> None:
        try:
            while (frame := await self._link.receive()) is not None:
                self._unanswered_since = None
                if (group_link := self._group_links.get(decode_node_frame(frame).group)) is not None:
                    group_link.frames.append(frame)
                    group_link.changed.set()
        except (LinkBroken, BadFrame) as error:
            self._stop(str(error))
        finally:
            self._stop("the node ended the stream")


class _GroupLink:
    """One group's `Link` over a shared stream.

    Results of calls on an earlier link may arrive, and engines ignore them.
    """

    def __init__(self, stream: _SharedStream, group: GroupId) -> None:
        self._stream = stream
        self._group = group
        self._closed = False
        self.frames: deque[bytes] = deque()
        self.changed = asyncio.Event()

    async def send(self, frame: bytes) -> None:
        self._stream.send(frame)

    async def receive(self) -> bytes | None:
        while not self.frames:
            if self._closed:
                return None
            if self._stream.end_reason is not None:
                raise LinkBroken(self._stream.end_reason)
            self.changed.clear()
            await self.changed.wait()
        return self.frames.popleft()

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.changed.set()
            self._stream.detach(self._group)
