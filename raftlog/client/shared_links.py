"""`SharedLinks`: lets the engines of a client's groups share one stream to each node."""

import asyncio
from collections import deque
from contextlib import suppress

from raftlog.core.ids import GroupId
from raftlog.transport.clients.client_frames import decode_node_frame
from raftlog.transport.clients.link import Dialer, Link, LinkBroken, Purpose
from raftlog.transport.protobuf import BadFrame


class SharedLinks:
    """The streams of one client, by address. Each lasts while an engine uses it."""

    def __init__(self, dialer: Dialer, tasks: asyncio.TaskGroup, silence_timeout: float) -> None:
        self._dialer = dialer
        self._tasks = tasks
        self._silence_timeout = silence_timeout
        self._streams: dict[str, _Stream] = {}
        self._dialing: dict[str, asyncio.Lock] = {}

    def dialer_of(self, group: GroupId) -> Dialer:
        """A dialer whose links carry the frames of one group."""
        return _GroupDialer(self, group)

    async def join(self, address: str, group: GroupId) -> Link:
        """A group's share of the stream to a node, which is opened if there is none. Raises as `Dialer.dial` does."""
        async with self._dialing.setdefault(address, asyncio.Lock()):
            stream = self._streams.get(address)
            if stream is None or stream.end is not None:
                stream = self._streams[address] = _Stream(
                    await self._dialer.dial(address), self._silence_timeout
                )
                self._tasks.create_task(stream.run(), name=f"share {address}")
        return stream.share(group)


class _GroupDialer:
    def __init__(self, links: SharedLinks, group: GroupId) -> None:
        self._links = links
        self._group = group

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        assert purpose is Purpose.CALLS, "subscriptions have streams of their own"
        return await self._links.join(address, self._group)

    async def close(self) -> None:
        """The client closes the dialer below."""


class _Stream:
    """One link, with a task that writes what the groups send, and one that hands each its frames.

    Engines bound what they have under way, and so these queues. An engine that is cancelled harms no other.
    """

    def __init__(self, link: Link, silence_timeout: float) -> None:
        self._link = link
        self._silence_timeout = silence_timeout
        self._shares: dict[GroupId, _Share] = {}
        self._outbox: asyncio.Queue[bytes] = asyncio.Queue()
        self._ended = asyncio.Event()
        self._time = asyncio.get_running_loop().time
        self._unanswered_since: float | None = None
        """When the first frame was sent after the last one came."""
        self.end: str | None = None
        """Why it has ended."""

    def share(self, group: GroupId) -> "_Share":
        share = self._shares[group] = _Share(self, group)
        return share

    def send(self, frame: bytes) -> None:
        if self.end is not None:
            raise LinkBroken(self.end)
        if self._unanswered_since is None:
            self._unanswered_since = self._time()
        self._outbox.put_nowait(frame)

    def leave(self, group: GroupId) -> None:
        """A group gives up its share. If the node was silent to all, the next to come must not get the same stream."""
        del self._shares[group]
        since = self._unanswered_since
        if not self._shares:
            self._stop("it is not needed any more")
        elif since is not None and self._time() - since >= self._silence_timeout / 2:
            self._stop("nothing was heard from it")

    def _stop(self, why: str) -> None:
        self.end = self.end or why
        self._ended.set()
        for share in self._shares.values():
            share.has_news.set()

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                writer, reader = tasks.create_task(self._write()), tasks.create_task(self._read())
                await self._ended.wait()
                writer.cancel()
                with suppress(LinkBroken):
                    await (
                        self._link.close()
                    )  # which ends the reader; cancelled, it would leave gRPC with half a read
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
                if (share := self._shares.get(decode_node_frame(frame).group)) is not None:
                    share.frames.append(frame)
                    share.has_news.set()
        except (LinkBroken, BadFrame) as error:
            self._stop(str(error))
        finally:
            self._stop("the node ended the stream")


class _Share:
    """The `Link` of one group. Answers to calls on an earlier share may come: engines pass over them."""

    def __init__(self, stream: _Stream, group: GroupId) -> None:
        self._stream = stream
        self._group = group
        self._closed = False
        self.frames: deque[bytes] = deque()
        self.has_news = asyncio.Event()

    async def send(self, frame: bytes) -> None:
        self._stream.send(frame)

    async def receive(self) -> bytes | None:
        while not self.frames:
            if self._closed:
                return None
            if self._stream.end is not None:
                raise LinkBroken(self._stream.end)
            self.has_news.clear()
            await self.has_news.wait()
        return self.frames.popleft()

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.has_news.set()
            self._stream.leave(self._group)
