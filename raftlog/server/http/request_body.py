"""Receives request bodies for every route: decodes their `Content-Encoding`, and gives up on those that stall.

aiohttp can decode too, but takes a gzip stream that lacks its end for a whole one. A handler would then run the first
half of an SQL dump.
"""

import asyncio
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager

import cramjam
import zstandard
from aiohttp import StreamReader, web
from aiohttp.base_protocol import BaseProtocol

MAX_BODY_BYTES = 2 << 20
"""Max size of a request body: enough for a command of 1 MiB written as JSON."""
_PIECE_BYTES = 64 << 10
_ZSTD_INPUT_BYTES = 64
"""zstandard cannot limit its output. This much input expands to about 2 MiB at most."""
_MAX_ZSTD_WINDOW = 1 << 27


@asynccontextmanager
async def receiving_body(request: web.Request, patience: float) -> AsyncIterator[None]:
    """Decode a request's body while its handler runs. Fail the body once no byte has come for `patience` seconds."""
    body = request.content
    tasks = [asyncio.create_task(_fail_if_stalled(request, patience), name="request body's timeout")]
    if isinstance(body, DecodedBody):
        tasks.append(asyncio.create_task(body.decode(), name="request body"))
    try:
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)  # aiohttp goes on to read the rest of the encoded body


async def _fail_if_stalled(request: web.Request, patience: float) -> None:
    # aiohttp has no such timeout, and also waits for ever after a malformed chunk that arrives late.
    body = request.content
    sent = body.encoded if isinstance(body, DecodedBody) else body
    while True:
        received = sent.total_bytes
        await asyncio.sleep(patience)
        if sent.is_eof() or request.transport is None:
            return None
        if (
            sent.total_bytes == received and request.transport.is_reading()
        ):  # else the handler is the slow one
            return body.set_exception(web.RequestPayloadError("the body has stalled"))


class DecodedBody(StreamReader):
    """The decoded body of a request. Reading it raises `RequestPayloadError` if the body is damaged or incomplete."""

    def __init__(self, encoded: StreamReader, encoding: str) -> None:
        loop = asyncio.get_running_loop()
        self._flow = _FlowControl(loop)
        super().__init__(self._flow, _PIECE_BYTES, loop=loop)
        self.encoded = encoded
        self._encoding = encoding

    @classmethod
    def if_encoded(cls, body: StreamReader, content_encoding: str) -> StreamReader:
        """Return the decoded body, or `body` itself if it is empty or has no encoding that we know."""
        encoding = content_encoding.strip().lower()
        return cls(body, encoding) if encoding in _DECODERS and not body.at_eof() else body

    async def decode(self) -> None:
        """Fill the stream as fast as the handler reads it. Run this as a task while the handler runs."""
        try:
            async with aclosing(_DECODERS[self._encoding](self.encoded)) as pieces:
                async for piece in pieces:
                    self.feed_data(piece)
                    await self._flow.has_room.wait()
        except (EOFError, zlib.error, zstandard.ZstdError, cramjam.DecompressionError) as error:
            self.set_exception(web.RequestPayloadError(str(error)))
        except Exception as error:  # noqa: BLE001 - the handler gets it, as it would without an encoding
            self.set_exception(error)
        else:
            self.feed_eof()


class _FlowControl(BaseProtocol):
    """Takes the place of the connection, which a `StreamReader` pauses while its buffer is full."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self.has_room = asyncio.Event()
        self.has_room.set()

    @property
    def connected(self) -> bool:
        return True  # a lost connection arrives as an error of the encoded body

    def pause_reading(self) -> None:
        self.has_room.clear()

    def resume_reading(self, resume_parser: bool = True) -> None:
        self.has_room.set()


def _inflate(is_gzip: bool) -> Callable[[StreamReader], AsyncGenerator[bytes]]:
    async def pieces(body: StreamReader) -> AsyncGenerator[bytes]:
        stream = None
        async for data in body.iter_chunked(_PIECE_BYTES):
            piece = b""
            while data or piece:
                if stream is None or stream.eof:  # a file may have several members, and be padded with zeros
                    if not (data := data if stream is None else data.lstrip(b"\0")):
                        break
                    # Some clients send "deflate" without the header of RFC 1950.
                    has_header = data[0] & 0xF == 8
                    stream = zlib.decompressobj(31 if is_gzip else 15 if has_header else -15)
                yield (piece := stream.decompress(data, _PIECE_BYTES))
                data = stream.unused_data if stream.eof else stream.unconsumed_tail
            await asyncio.sleep(0)  # thousands of empty members must not hold up the node
        if stream is not None and not stream.eof:
            raise EOFError("the stream has no end")

    return pieces


async def _zstd(body: StreamReader) -> AsyncGenerator[bytes]:
    decompressor, frame = zstandard.ZstdDecompressor(max_window_size=_MAX_ZSTD_WINDOW), None
    async for data in body.iter_chunked(_ZSTD_INPUT_BYTES):
        while data:
            if frame is None or frame.eof:
                frame = decompressor.decompressobj()
            yield frame.decompress(data)
            data = frame.unused_data if frame.eof else b""
    if frame is not None and not frame.eof:
        raise EOFError("the stream has no end")


async def _brotli(body: StreamReader) -> AsyncGenerator[bytes]:
    encoded, decoded = bytearray(), bytearray(MAX_BODY_BYTES)
    async for data in body.iter_any():
        encoded += data
        if len(encoded) > MAX_BODY_BYTES:
            raise web.HTTPRequestEntityTooLarge(MAX_BODY_BYTES, len(encoded))
    yield bytes(decoded[: cramjam.brotli.decompress_into(encoded, decoded)])


_DECODERS = {"gzip": _inflate(is_gzip=True), "deflate": _inflate(is_gzip=False), "zstd": _zstd, "br": _brotli}
