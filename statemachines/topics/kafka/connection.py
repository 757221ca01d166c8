"""`Connection`, which reads one Kafka client's requests, dispatches them, and sends the responses in order.

ApiVersions is also handled here. Its response advertises the supported versions and the feature flags from which
clients choose a transaction protocol.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from struct import Struct
from typing import Any, NamedTuple

from statemachines.topics.errors import Code
from statemachines.topics.kafka.apis import API_VERSIONS, APIS
from statemachines.topics.kafka.group_requests import Caller
from statemachines.topics.kafka.routing import NoLeader, Routing
from statemachines.topics.kafka.sasl import Login
from statemachines.topics.kafka.schema import Malformed, Message, write_message

_TRANSACTIONS = "transaction.version"
"""A Kafka feature. At level 2, producers add partitions implicitly and EndTxn bumps the epoch (KIP-890)."""
_FEATURE_FIELDS: tuple[tuple[str, Message], ...] = (
    (
        "supported:[name:string first:int16 last:int16]",
        {"supported": [{"name": _TRANSACTIONS, "first": 1, "last": 2}]},
    ),
    ("epoch:int64", {"epoch": 1}),
    (
        "in_force:[name:string last:int16 first:int16]",
        {"in_force": [{"name": _TRANSACTIONS, "first": 2, "last": 2}]},
    ),
)
"""The schema and value of each tagged field of the ApiVersions response, in tag order."""
MAX_BYTES = 16 << 20
"""The maximum size of one request, and of all pending pipelined requests of one connection together."""
_MAX_PENDING = 64
"""The maximum number of pipelined requests per connection that await their responses."""
_SIZE, _HEAD, _NAME_SIZE = Struct(">i"), Struct(">hhi"), Struct(">h")
_PRODUCE, _LIST_OFFSETS = 0, 2
_PIPELINED = (_PRODUCE, _LIST_OFFSETS)
"""librdkafka sends these requests once for each partition. Run concurrently, they share disk syncs and read indexes."""
_IDLE_SECONDS = 600.0
_LOGIN_SECONDS, _LOGIN_BYTES = 30.0, 64 << 10
"""How long a client without a role may take to log in, and how large its requests may be."""
_SERVED_WHILE_CUT_OFF = ("Metadata", "DescribeCluster")
"""The requests that a node still serves without a leader, so that clients can find other brokers."""
_TO_EVERY_BROKER = ("ListGroups", "ListTransactions")
Handler = Callable[[Message], Awaitable[Message]]
"""A function from a request to its response. The request also has the keys `version` and `caller`."""


class InvalidRequest(Exception):
    """A request is malformed or unsupported, so no valid response exists and the connection must be closed."""


class _Pending(NamedTuple):
    """A pipelined request whose response has not been sent."""

    response: asyncio.Task[Message]
    send: Callable[[Message], Awaitable[None]]
    size: int
    """Bytes of the request."""


class Connection:
    """Serves one client. Consecutive Produce or ListOffsets requests run concurrently, and all others in sequence.

    This bounds memory: for a client that stops reading, the node holds at most one Fetch response, or the responses
    to `MAX_BYTES` of requests.
    """

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        handlers: Mapping[str, Handler],
        host: str,
        routing: Routing,
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._routing = routing
        self._departures = routing.departures
        self._login = Login(routing.node)
        self._handlers = {**handlers, **self._login.handlers}
        self._host = host
        self._last_key: int | None = None
        self._pending: deque[_Pending] = deque()
        self._sender: asyncio.Task[None] | None = None
        """Sends the pending responses in order, and ends when none is left."""
        self._sent = asyncio.Event()
        """Set when the sender has sent a response, or has failed."""

    async def serve(self) -> None:
        """Serve requests until the client closes the connection."""
        with suppress(asyncio.IncompleteReadError):
            async with asyncio.timeout(_LOGIN_SECONDS):
                while not self._login.has_role:
                    await self._serve_next(_LOGIN_BYTES)
            while True:
                await self._serve_next(MAX_BYTES)
        # Finish the pending requests: a producer with `acks=0` disconnects right after its last batch.
        await self._wait_for_room(MAX_BYTES)

    def end(self) -> None:
        """Close the socket, which makes `serve` return."""
        self._writer.close()

    async def close(self) -> None:
        """Cancel the pending requests, and wait for their tasks to finish."""
        if self._sender is None:
            return
        tasks: list[asyncio.Task[Any]] = [self._sender, *(pending.response for pending in self._pending)]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve_next(self, max_bytes: int) -> None:
        """Read one frame of up to `max_bytes` bytes, and handle it."""
        (size,) = _SIZE.unpack(await self._read(_SIZE.size))
        if not (0 if self._login.awaits_bare_message else _HEAD.size) <= size <= max_bytes:
            raise InvalidRequest(f"invalid request size of {size:,} bytes: is this a Kafka client?")
        await self._wait_for_room(size)
        frame = await self._read(size)
        if self._login.awaits_bare_message:
            self._login.log_in(frame)
            self._login.raise_if_failed()
            await self._send(b"")
        else:
            await self._handle_request(frame)
            self._login.raise_if_failed()

    async def _read(self, size: int) -> bytes:
        """Read exactly `size` bytes.

        Raises:
            TimeoutError: the connection was idle for too long. A client that is still alive reconnects.
        """
        async with asyncio.timeout(_IDLE_SECONDS):
            return await self._reader.readexactly(size)

    async def _handle_request(self, frame: bytes) -> None:
        key, version, number = _HEAD.unpack_from(frame)
        client, at = _client_name(frame)
        api = APIS.get(key)
        # ApiVersions needs no login, and gets a response even in an unsupported version.
        if key == API_VERSIONS:
            await self._wait_for_room(MAX_BYTES)
            await self._send(_SIZE.pack(number) + _api_versions(version))
            return
        if api is None or not api.first <= version <= api.last:
            known = "" if api is None else f"{api.name} is supported in versions {api.first} to {api.last}"
            raise InvalidRequest(
                f"{client or 'a client'} sent request {key} in version {version}, which {known or 'is not answered'}"
            )
        self._admit(api.name)
        caller = Caller(client, self._host, lambda: self._reader.at_eof() or self._writer.is_closing())
        try:
            request = {**api.read_request(version, frame, at), "version": version, "caller": caller}
        except Malformed as error:
            reason = f"{client or 'a client'} sent {api.name} in version {version}: {error}"
            raise InvalidRequest(reason) from None

        async def send(answer: Message) -> None:
            into = bytearray(_SIZE.pack(number))
            api.write_response(version, into, answer)
            await self._send(into)

        handler = self._handlers[api.name]
        # A request sees the effects of all earlier requests of another kind, and of no later ones.
        if key != self._last_key:
            await self._wait_for_room(MAX_BYTES)
        self._last_key = key
        if key in _PIPELINED:
            has_response = key != _PRODUCE or request["acks"]
            self._pipeline(
                partial(handler, request), send if has_response else self._end_on_error, len(frame)
            )
        else:
            await send(await handler(request))
        if api.name in _TO_EVERY_BROKER and self._departures != self._routing.departures:
            self.end()  # librdkafka waits for a broker that is gone, and asks for Metadata only when it connects

    def _admit(self, name: str) -> None:
        """Raise `ConnectionError` if the client has no role, or if the request needs a leader and there is none."""
        if name in self._login.handlers:
            return
        self._login.require_role()
        if name not in _SERVED_WHILE_CUT_OFF and self._routing.is_cut_off:
            raise NoLeader

    async def _end_on_error(self, answer: Message) -> None:
        """Close the connection if a Produce with `acks=0` has failed.

        Such a producer gets no response, so only a closed connection makes it look for the leader.
        """
        if any(part.get("error") for topic in answer["topics"] for part in topic["partitions"]):
            self.end()

    def _pipeline(
        self, handle: Callable[[], Awaitable[Message]], send: Callable[[Message], Awaitable[None]], size: int
    ) -> None:
        """Start a pipelined request, and queue its response behind those of earlier requests."""

        async def respond() -> Message:
            return await handle()  # called here, because the task may be cancelled before it starts

        if not self._pending:
            self._sender = asyncio.create_task(self._send_pending())
        self._pending.append(_Pending(asyncio.create_task(respond()), send, size))

    async def _send_pending(self) -> None:
        # All responses that are ready leave in one pass of the event loop. The requests that take their places then
        # start together, and share a disk sync or a read index.
        try:
            while self._pending:
                first = self._pending[0]
                await first.send(await first.response)
                self._pending.popleft()
                self._sent.set()
        except Exception:
            self.end()  # else the client waits for ever, and `serve` never gets to raise the error
            raise
        finally:
            self._sent.set()

    async def _wait_for_room(self, size: int) -> None:
        """Wait until the pipeline has room for a request of `size` bytes. Passing `MAX_BYTES` drains the pipeline."""
        while self._pending:
            if self._sender is not None and self._sender.done():
                self._sender.result()  # raises the error that ended the sender
            held = sum(pending.size for pending in self._pending)
            if len(self._pending) < _MAX_PENDING and held + size <= MAX_BYTES:
                return
            self._sent.clear()
            await self._sent.wait()

    async def _send(self, answer: bytes | bytearray) -> None:
        if self._writer.is_closing():
            raise ConnectionResetError
        self._writer.writelines((_SIZE.pack(len(answer)), answer))
        await self._writer.drain()


def _client_name(frame: bytes) -> tuple[str, int]:
    """Return the client id from a request header, and the position after it."""
    start = _HEAD.size + _NAME_SIZE.size
    if len(frame) < start:
        raise InvalidRequest("truncated request header: is this a Kafka client?")
    (size,) = _NAME_SIZE.unpack_from(frame, _HEAD.size)
    end = start + max(size, 0)
    return frame[start:end].decode(errors="replace"), end


def _api_versions(version: int) -> bytearray:
    """Encode the ApiVersions response. An unsupported request version gets an error in the format of version 0."""
    api, into = APIS[API_VERSIONS], bytearray()
    is_known = api.first <= version <= api.last
    rows = [
        {
            "key": key,
            "first": supported.first if supported.advertised_from is None else supported.advertised_from,
            "last": supported.last,
        }
        for key, supported in APIS.items()
    ]
    answer = {"error": Code.NONE if is_known else Code.UNSUPPORTED_VERSION, "apis": rows}
    api.write_response(version if is_known else 0, into, {**answer, "tagged": tagged_features()})
    return into


@cache
def tagged_features() -> bytes:
    """Encode the tagged fields of the ApiVersions response, which advertise the feature levels."""
    tagged = bytearray([len(_FEATURE_FIELDS)])
    for tag, (description, value) in enumerate(_FEATURE_FIELDS):
        field = bytearray()
        write_message(description, 0, field, {**value, "tagged": b""}, flexible=True)
        tagged += bytes([tag, len(field)]) + field  # both are varints of one byte
    return bytes(tagged)
