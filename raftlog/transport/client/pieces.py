"""Sends a large frame in pieces, so that a client can tell a slow transfer from a dead link.

gRPC delivers only whole messages, and the buffers on the way hide how much of a message has left. So each side splits
its large frames, and a node acknowledges the pieces that it receives.

Every message stays valid protobuf, with two fields that all frames reserve. An empty field 15 at the start of a side's
first frame says that this side accepts pieces. Later, field 15 holds a piece, and field 16 a frame's last piece. An
empty piece is an acknowledgement.

A piece costs as much as a call, so a side that is receiving data quickly says so, with an empty field 16 at the start
of its next frame. For a moment, the other side then uses only pieces of the max size, and sends smaller frames whole.

At 50 kbit/s or more, only the deadline ends a transfer. A client may repeat a transfer if a fast link suddenly drops
below 350 kbit/s, and a tunnel must not buffer more than two minutes of data. A client's small calls wait behind its
large ones.
"""

import asyncio
from collections.abc import Callable, Iterator
from typing import Final

from raftlog.transport.client.frames import ClientFrame, decode_client_frame, encode_client_frame
from raftlog.transport.client.link import BlockingLink, Link, Purpose
from raftlog.transport.client.local_link import LocalLink
from raftlog.transport.limits import MIN_BYTES_PER_SECOND, TransportLimits
from raftlog.transport.struct_codec import BadFrame

MAX_WHOLE_BYTES: Final = 16 << 10
"""The size up to which a frame is not split."""
_FIRST_PIECE_BYTES: Final = 8 << 10
_MAX_PIECE_BYTES: Final = 128 << 10
"""Pieces double up to this size."""
_FAST_BYTES: Final = 2 * _MAX_PIECE_BYTES
_FAST_SECONDS: Final = 0.25
"""A link is fast if it delivers `_FAST_BYTES` within this time, and counts as fast for as long again."""
_PATIENCE_FACTOR: Final = 4
"""The multiple of the last piece's time that the next piece may take: twice the size, at half the speed."""
_MAX_FRAME_BYTES: Final = TransportLimits().message_bytes
"""A larger frame is sent whole, so that the transport's own limit applies."""
_ACKNOWLEDGE_SECONDS: Final = 0.1
"""The min interval between acknowledgements."""

_MORE, _LAST = b"\x7a", b"\x82\x01"
_EMPTY: Final = _MORE + b"\x00"
_FAST: Final = _LAST + b"\x00"
_LENGTH_BYTES: Final = 3


class Progress:
    """The event loop times at which data last arrived on a link, for telling a slow link from a dead one."""

    __slots__ = ("at", "patience", "piece_at")

    def __init__(self) -> None:
        self.at = float("-inf")
        """When the last frame, piece or acknowledgement arrived."""
        self.piece_at = float("-inf")
        """When the last piece or acknowledgement arrived."""
        self.patience = 0.0
        """The seconds that the next piece may need at the link's speed; 0 unless a transfer is under way."""

    def is_transferring(self, now: float, min_patience: float) -> bool:
        return now - self.piece_at < max(min_patience, self.patience)


def max_silence(sent_bytes: int) -> float:
    """Return for how long the slowest supported link may show no life, after calls of this size were sent."""
    return min(sent_bytes, _MAX_PIECE_BYTES) / MIN_BYTES_PER_SECOND


class _End:
    """The state of one end of a link, without any I/O."""

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._pieces: list[memoryview] = []
        self._size = 0
        self._is_transferring = False
        """Whether the last message was an acknowledgement, or a piece after which another follows."""
        self._prefix = _EMPTY
        """The marker that precedes the next frame: `_EMPTY` on a new link, `_FAST`, or nothing."""
        self._counted_since, self._counted_bytes = float("-inf"), 0
        self._fast_until = float("-inf")
        """Until when the other end is known to receive quickly."""
        self._is_accepted: bool | None = None
        """Whether the other end accepts pieces; None until its first message."""
        self.progress = Progress()

    def _messages(self, frame: bytes) -> Iterator[bytes]:
        """Yield the messages that carry a frame."""
        prefix, self._prefix, now = self._prefix, b"", self._time()
        if prefix == _FAST and now > self._counted_since + _FAST_SECONDS:
            prefix = b""
        size = _MAX_PIECE_BYTES if now < self._fast_until else _FIRST_PIECE_BYTES
        if not (self._is_accepted and max(size, MAX_WHOLE_BYTES) < len(frame) <= _MAX_FRAME_BYTES):
            yield prefix + frame
            return
        content, start = memoryview(frame), 0
        while piece := content[start : start + size]:
            start, size, length = start + size, min(2 * size, _MAX_PIECE_BYTES), len(piece)
            varint = bytes((length & 0x7F | 0x80, length >> 7 & 0x7F | 0x80, length >> 14))
            yield b"".join((prefix, _MORE if start < len(frame) else _LAST, varint, piece))
            prefix = b""

    def _frame_in(self, message: bytes) -> bytes | None:
        """Return the frame that a message completes, if any. Raises BadFrame."""
        progress, now = self.progress, self._time()
        if self._is_accepted is None:
            self._is_accepted = message.startswith(_EMPTY)
            message = message.removeprefix(_EMPTY)
        if self._is_accepted:
            if message.startswith(_FAST):
                message, self._fast_until = message.removeprefix(_FAST), now + _FAST_SECONDS
            if len(message) > _FIRST_PIECE_BYTES:
                self._count(len(message), now)
        if not (self._is_accepted and message.startswith((_MORE, _LAST))):
            progress.at, progress.patience, self._is_transferring = now, 0.0, False
            return message
        if self._is_transferring:
            progress.patience = _PATIENCE_FACTOR * (now - progress.piece_at)
        progress.at = progress.piece_at = now
        self._is_transferring = True
        if message == _EMPTY:
            return None
        is_last = message.startswith(_LAST)
        self._pieces.append(memoryview(message)[len(_LAST if is_last else _MORE) + _LENGTH_BYTES :])
        self._size += max(len(self._pieces[-1]), _FIRST_PIECE_BYTES)
        if self._size > _MAX_FRAME_BYTES + _FIRST_PIECE_BYTES:
            raise BadFrame(f"the pieces of a frame are over the limit of {_MAX_FRAME_BYTES} bytes")
        if not is_last:
            return None
        frame, self._pieces, self._size = b"".join(self._pieces), [], 0
        progress.patience, self._is_transferring = 0.0, False
        return frame

    def _count(self, size: int, now: float) -> None:
        if now > self._counted_since + _FAST_SECONDS:
            self._counted_since, self._counted_bytes = now, 0  # nobody knows how long this message took
        elif self._counted_bytes + size < _FAST_BYTES:
            self._counted_bytes += size
        else:
            self._counted_since, self._counted_bytes = now, 0
            self._prefix = self._prefix or _FAST


class ClientEnd(_End):
    """A client's `Link` that sends and receives large frames in pieces, if the node can."""

    def __init__(self, link: Link, purpose: Purpose = Purpose.CALLS) -> None:
        super().__init__(asyncio.get_running_loop().time)
        self._link = link
        self._purpose = purpose
        self.close = link.close
        self._has_received = asyncio.Event()
        """Set once the first frame has arrived, or the link has ended."""

    async def send(self, frame: bytes) -> None:
        if len(frame) <= MAX_WHOLE_BYTES and not self._prefix:
            return await self._link.send(frame)
        if self._is_accepted is None and len(frame) > MAX_WHOLE_BYTES and self._purpose is Purpose.CALLS:
            # Only a response says whether the node accepts pieces, so ping it. The watchdog ends this wait.
            # Sent whole, the frame could fill a tunnel's buffer, and make each following link look dead too.
            await self.send(encode_client_frame(ClientFrame(group=decode_client_frame(frame).group)))
            await self._has_received.wait()
        for message in self._messages(frame):
            await self._link.send(message)
        return None

    async def receive(self) -> bytes | None:
        try:
            while (message := await self._link.receive()) is not None:
                if (frame := self._frame_in(message)) is not None:
                    return frame
            return None
        finally:
            self._has_received.set()

    async def receive_within(self, seconds: float) -> bytes | None:
        """Like `receive`, but raise TimeoutError if nothing at all arrives for `seconds`."""
        while True:
            async with asyncio.timeout(max(seconds, self.progress.patience)):
                if (message := await self._link.receive()) is None:
                    return None
            if (frame := self._frame_in(message)) is not None:
                return frame


class BlockingEnd(_End):
    """A `BlockingLink` that sends and receives large frames in pieces, if the node can."""

    def __init__(self, link: BlockingLink, time: Callable[[], float]) -> None:
        super().__init__(time)
        self._link = link
        self.shut_down = link.shut_down

    @property
    def has_response(self) -> bool:
        """Whether the node has said if it accepts pieces. Until then, a large frame is sent whole."""
        return self._is_accepted is not None

    def send(self, frame: bytes) -> None:
        for message in self._messages(frame):
            self._link.send(message)

    def receive(self, timeout: float) -> bytes | None:
        """Return the next frame, or None after `timeout` seconds or after a mere piece."""
        message = self._link.receive(timeout)
        return None if message is None else self._frame_in(message)


class NodeEnd(_End):
    """A node's `Link` that sends and receives large frames in pieces, if the client can."""

    def __init__(self, link: Link, on_piece_sent: Callable[[], None] = lambda: None) -> None:
        super().__init__(asyncio.get_running_loop().time)
        self._on_piece_sent = on_piece_sent
        self._link = link
        self.close = link.close
        self._is_sending = False
        self._acknowledging: asyncio.Event | None = None
        self._acknowledged_at = float("-inf")

    async def send(self, frame: bytes) -> None:
        self._is_sending = True
        try:
            if self._acknowledging is not None:
                await self._acknowledging.wait()
            if len(frame) <= MAX_WHOLE_BYTES and not self._prefix:
                await self._link.send(frame)
            else:
                for message in self._messages(frame):
                    await self._link.send(message)
                    self._on_piece_sent()
        finally:
            self._is_sending = False

    async def receive(self) -> bytes | None:
        while (message := await self._link.receive()) is not None:
            frame = self._frame_in(message)
            if not self._is_accepted:
                self._prefix = b""
            if frame is not None:
                return frame
            # What the node is sending shows the client just as well that the link works.
            if not self._is_sending and self.progress.at >= self._acknowledged_at + _ACKNOWLEDGE_SECONDS:
                await self._acknowledge()
        return None

    async def _acknowledge(self) -> None:
        self._acknowledged_at = self.progress.at
        done = self._acknowledging = asyncio.Event()
        try:
            await self._link.send(_EMPTY)
        finally:
            self._acknowledging = None
            done.set()


def node_end(link: Link, on_piece_sent: Callable[[], None] = lambda: None) -> Link:
    """Return the link with which a node serves a stream. A client in the node's process needs no pieces."""
    return link if isinstance(link, LocalLink) else NodeEnd(link, on_piece_sent)
