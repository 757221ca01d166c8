"""The route `GET /v1/watch/QUERY`, which streams the changing result of a query as server-sent events."""

import asyncio
from collections.abc import Sequence
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, NoReturn
from weakref import WeakValueDictionary

import msgspec
from aiohttp import web

from raftlog.machine.as_json.json_calls import read_words
from raftlog.machine.as_json.json_form import BadJson
from raftlog.machine.calls import is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.values.renames import json_names
from raftlog.node.applying.watch_memory import Outbox
from raftlog.server.access import AccessRole
from raftlog.server.http.call_runner import (
    CallOptions,
    declared_error,
    failure_of,
    request_of,
    result_json,
    value_of,
)
from raftlog.server.http.calls import find_method
from raftlog.server.http.routing import (
    OWNS_PARAMETERS,
    HttpMachines,
    HttpRefused,
    Route,
    TargetMachine,
    check_query,
    with_named_variant,
)
from raftlog.server.http.stream_memory import (
    PIECE_BYTES,
    buffered_bytes,
    limit_buffers,
    outbox_of,
    write_in_pieces,
)
from raftlog.server.services.failures import CALL_FAILURES, FailureKind, user_code
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.watching import (
    NO_ROOM,
    NOTHING,
    POLL_SECONDS,
    REPEAT_SECONDS,
    RESULT_KINDS,
    UNCHANGED,
    digest_of,
)

WATCH = "/v1/watch/"
_HEADERS = {"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
_RETRY_SECONDS = 0.05
_DEADLINE_SECONDS = 10.0
"""How long a stream waits for its node to reach a quorum again."""
_NO_ROOM_SECONDS = 10.0
"""How long a stream tries again while its node has no room for its result."""


@dataclass
class _Event:
    """A result, with the text that all streams with this result share."""

    method: Method[..., ..., Any]
    result: Result
    text: bytes = b""
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class WatchStreams:
    """The routes that watch a query, whose arguments are URL parameters in the form of `raftlog call`.

    A result is an unnamed event with the body of `POST /v1/QUERY`, which is `{"result": ...}` or a declared error. The
    event `failed` has any other error, and ends the stream.

    Invariant: a stream holds at most one result, and the node's `WatchMemory` is charged for that result.
    """

    def __init__(self, machines: HttpMachines) -> None:
        self._machines = machines
        self._lifetimes: set[asyncio.Timeout] = set()
        self._is_closed = False
        self._events: WeakValueDictionary[tuple[int, Kind, bytes], _Event] = WeakValueDictionary()
        self._decoding = asyncio.Lock()

    def routes(self) -> Sequence[Route]:
        route = Route("GET", WATCH + "{name}", AccessRole.READ, self._serve, takes_limited_roles=True)
        return with_named_variant(route)

    def close(self) -> None:
        """End all streams, for which a shutdown would otherwise wait."""
        self._is_closed = True
        for lifetime in self._lifetimes:
            lifetime.reschedule(0)

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        request[OWNS_PARAMETERS] = True
        response = web.StreamResponse(headers=_HEADERS)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(0 if self._is_closed else None) as lifetime:
                    self._lifetimes.add(lifetime)
                    try:
                        await self._stream(request, response)
                    finally:
                        self._lifetimes.remove(lifetime)
            raise HttpRefused(503, "this node is shutting down")
        except HttpRefused as refused:
            if not response.prepared:
                raise
            refused.__traceback__ = None  # its frames hold the last result
            with suppress(ConnectionResetError):
                await response.write(b"event: failed\ndata: %b\n\n" % msgspec.json.encode(refused.body))
        except ConnectionResetError:
            pass
        return response

    async def _stream(self, request: web.Request, response: web.StreamResponse) -> NoReturn:
        seen, known, arguments = NOTHING, None, tuple[Any, ...]()
        clock, dropped_since = asyncio.get_running_loop().time, None
        limit_buffers(request)
        while True:
            # A deployment or a split may have changed the state machine.
            machine, method = find_method(request, self._machines)
            if method is not known:
                if not is_query(method):
                    raise HttpRefused(400, f"{method.call.where} is a command: only a query can be watched")
                known, arguments = method, _read_arguments(request, method)
            result = await _next_result(request, machine, method, arguments, seen)
            is_unchanged, digest = result == UNCHANGED, digest_of(result)
            event = None if is_unchanged or digest == seen else self._event_of(method, result)
            del result  # a stream must hold no result beyond what its outbox is charged for
            if event is not None:
                is_sent = await self._send(request, response, machine, event)
                del event
                if is_sent:
                    seen, dropped_since = digest, None
                    continue
                dropped_since = dropped_since or clock()
                if clock() - dropped_since >= _NO_ROOM_SECONDS:
                    raise HttpRefused(503, msgspec.msgpack.decode(NO_ROOM.body, type=Refusal).reason)
            else:
                dropped_since = None
            if not is_unchanged:
                await asyncio.sleep(REPEAT_SECONDS)
            if response.prepared:  # shows that the node is in contact, and finds a reader who has left
                await response.write(b":\n\n")

    def _event_of(self, method: Method[..., ..., Any], result: Result) -> _Event:
        return self._events.setdefault((id(method), result.kind, result.body), _Event(method, result))

    async def _send(
        self, request: web.Request, response: web.StreamResponse, machine: TargetMachine, event: _Event
    ) -> bool:
        """Send an event, or return False if the node has no room for it.

        Raises:
            ConnectionResetError: the reader has left, or has stalled while its memory was needed.
        """
        body, memory = event.result.body, machine.dispatcher.node.watch_memory
        with closing(Outbox(memory)) as waiting:
            if not waiting.hold(0, body):
                return False
            await asyncio.sleep(0)  # lets the other streams with this result find the event
            async with event.lock:
                if not event.text:
                    # Decoding multiplies a result's size, so large results are decoded one at a time.
                    async with self._decoding if len(body) > PIECE_BYTES else nullcontext():
                        event.text = b"data: %b\n\n" % await _render(
                            request, machine, event.method, event.result
                        )
        async with outbox_of(request, memory) as outbox:
            if not outbox.hold(buffered_bytes(request, event.text), body, event.text):
                return False
            await response.prepare(request)  # only now, so that a first failure sets the status
            await write_in_pieces(request, response, event.text, outbox)
        return True


def _read_arguments(request: web.Request, method: Method[..., ..., Any]) -> tuple[Any, ...]:
    names = [name for field in method.call.parameters for name in json_names(field)]
    check_query(request, [*names, *(f"{name}:" for name in names)])
    words = [f"{name}={value}".encode() for name, value in request.query.items()]
    try:
        with user_code(FailureKind.INVALID, method.call.where, passes=(BadJson,)):
            return read_words(method, words)
    except BadJson as error:
        raise HttpRefused(400, f"{method.call.where}: {error}", fields={"path": error.path}) from None


async def _next_result(
    request: web.Request,
    machine: TargetMachine,
    method: Method[..., ..., Any],
    arguments: Sequence[object],
    seen: int,
) -> Result:
    """Poll, and retry while another attempt may succeed. Raises HttpRefused if there is no result."""
    dispatcher, result = machine.dispatcher, refusal(Kind.FAILED, "this node does not reach a quorum")
    try:
        call = request_of(
            request, machine, CallOptions(_DEADLINE_SECONDS, Level.LINEARIZABLE), method, arguments
        )
        call = msgspec.structs.replace(call, method=method.call)
        with suppress(TimeoutError):
            async with asyncio.timeout(POLL_SECONDS + _DEADLINE_SECONDS):
                while (result := (await dispatcher.poll(call, seen)).result).kind not in RESULT_KINDS:
                    if not _may_retry(result):
                        break
                    await asyncio.sleep(_RETRY_SECONDS)
                    seen = NOTHING  # so that the retry does not wait again
        if result.kind not in (Kind.OK, Kind.ERROR):
            value_of(method, result)
    except CALL_FAILURES as error:
        raise HttpRefused.of(failure_of(request, machine, method, error)) from None
    return result


def _may_retry(result: Result) -> bool:
    if result.kind is not Kind.FAILED:
        return False
    reason = msgspec.msgpack.decode(result.body, type=Refusal)
    return bool(reason.retry_after or reason.leader)


async def _render(
    request: web.Request, machine: TargetMachine, method: Method[..., ..., Any], result: Result
) -> bytes:
    try:
        return b'{"result":%b}' % await result_json(method, result)
    except MachineError as error:
        return msgspec.json.encode(declared_error(error, machine).body)
    except CALL_FAILURES as error:
        raise HttpRefused.of(failure_of(request, machine, method, error)) from None
