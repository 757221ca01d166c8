"""The route `GET /v1/watch/QUERY`, which streams the changing result of a query as server-sent events."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NoReturn

import msgspec
from aiohttp import web

from raftlog.machine.calls import is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.json_calls import read_words, result_form
from raftlog.machine.json_form import BadJson
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.server.access import AccessRole
from raftlog.server.http.call_runner import (
    CallOptions,
    declared_error,
    encode_form,
    failure_of,
    request_of,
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
from raftlog.server.services.failures import CALL_FAILURES, FailureKind, user_code
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.watching import (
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


class WatchStreams:
    """The routes that watch a query, whose arguments are URL parameters in the form of `raftlog call`.

    A result is an unnamed event with the body of `POST /v1/QUERY`, which is `{"result": ...}` or a declared error. The
    event `failed` has any other error, and ends the stream.
    """

    def __init__(self, machines: HttpMachines) -> None:
        self._machines = machines
        self._lifetimes: set[asyncio.Timeout] = set()
        self._is_closed = False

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
            with suppress(ConnectionResetError):
                await response.write(b"event: failed\ndata: %b\n\n" % msgspec.json.encode(refused.body))
        except ConnectionResetError:
            pass
        return response

    async def _stream(self, request: web.Request, response: web.StreamResponse) -> NoReturn:
        seen, known, arguments = NOTHING, None, tuple[Any, ...]()
        while True:
            # A deployment or a split may have changed the state machine.
            machine, method = find_method(request, self._machines)
            if method is not known:
                if not is_query(method):
                    raise HttpRefused(400, f"{method.call.where} is a command: only a query can be watched")
                known, arguments = method, _read_arguments(request, method)
            result = await _next_result(request, machine, method, arguments, seen)
            chunk = b":\n\n"  # shows that the node is in contact, and finds a reader who has left
            if result != UNCHANGED and digest_of(result) != seen:
                chunk, seen = (
                    b"data: %b\n\n" % await _render(request, machine, method, result),
                    digest_of(result),
                )
            elif result != UNCHANGED:
                await asyncio.sleep(REPEAT_SECONDS)
            await response.prepare(request)  # only now, so that a first failure sets the status
            await response.write(chunk)


def _read_arguments(request: web.Request, method: Method[..., ..., Any]) -> tuple[Any, ...]:
    names = method.call.names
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
        return (await encode_form(result_form(method), value_of(method, result), "result")).rstrip()
    except MachineError as error:
        return msgspec.json.encode(declared_error(error, machine).body)
    except CALL_FAILURES as error:
        raise HttpRefused.of(failure_of(request, machine, method, error)) from None
