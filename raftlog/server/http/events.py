"""The route `GET /v1/events`, which streams a state machine's events as server-sent events."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from functools import partial

import msgspec
from aiohttp import web

from raftlog.client import Compacted, SubscriptionRefused, TooManySubscribers
from raftlog.client.dial_queue import no_dial, wait_to_dial
from raftlog.client.merged_shards import UNAVAILABLE_SECONDS
from raftlog.client.subscription import Batch
from raftlog.core.topology import machine_name_in
from raftlog.machine.as_json.json_form import class_form
from raftlog.machine.call_errors import CallFailed
from raftlog.machine.event import BEGINNING, NOW, AnyEvent, Now, Position, parse_start
from raftlog.machine.values.serialization import approximate_size
from raftlog.server.access import AccessRole
from raftlog.server.http.routing import (
    PERMIT,
    HttpMachines,
    HttpRefused,
    Route,
    TargetMachine,
    check_query,
    raise_if_denied,
    with_named_variant,
)
from raftlog.server.http.stream_memory import (
    AWAITS_ROOM,
    buffered_bytes,
    limit_buffers,
    outbox_of,
    write_in_pieces,
)
from raftlog.server.services.failures import CallFailure, FailureKind, user_code
from raftlog.server.services.routing import match_events
from raftlog.server.services.subscriptions import ISOLATED_SECONDS
from raftlog.util.event_loop import thread_if_large

_FIRST_CHUNK_SECONDS = 15.0
_START_SECONDS = 5.0
"""How long a starting stream of all shards holds up the streams that wait behind it."""
_STREAM_ENDS = (StopAsyncIteration, Compacted, CallFailed, SubscriptionRefused)


def event_routes(machines: HttpMachines) -> Sequence[Route]:
    """Return the routes that stream a state machine's events, each exactly once and in log order.

    An event's id is the position after that event. A client that sends the last id as `Last-Event-ID`, as a
    browser's EventSource does, can resume at any node.

    Query parameters: `from` (a position, or `now`, which includes the events of every command called after the
    response begins), `prefix` (of keys), and `kind` (repeatable).

    Events are in the form of `raftlog.machine.as_json.json_form`.
    """

    async def stream(request: web.Request) -> web.StreamResponse:
        names = request.query.getall("kind", [])
        machine = machines.find(
            request,
            partial(match_events, names),
            f"the events {', '.join(names)}" if names else "events",
        )
        check_query(request, ("from", "prefix"), repeatable=("kind",))
        prefix = request.query.get("prefix", "")
        return await stream_events(request, machine, prefix, chunks(request, machine, prefix))

    async def chunks(request: web.Request, machine: TargetMachine, prefix: str) -> AsyncGenerator[bytes]:
        event_classes = _kinds(request, {kind.__name__: kind for kind in machine.kind.emits})
        start = event_start(request) or BEGINNING
        if await is_beyond_log(machine, start):
            reason = f"the log of {machine.name} ends before {start}: give an event's id, or now"
            raise HttpRefused(400, reason, fields={"path": "from"})
        async with machine.client.subscribe(*event_classes, start=start, prefix=prefix) as events:
            try:
                while not events.unavailable_shards:
                    with user_code(
                        FailureKind.FAULT, "an event does not match its class", passes=_STREAM_ENDS
                    ):
                        batch = await events.batch()
                        chunk = await thread_if_large(approximate_size(batch.events), partial(_format, batch))
                    yield chunk
                    del batch, chunk  # a stream that waits holds no events
            except StopAsyncIteration:
                return
            except Compacted as gone:
                first = {"first": str(gone.first)}
                data = HttpRefused(410, str(gone), type="events_gone", fields=first).body
                yield b"event: gone\ndata: %b\n\n" % msgspec.json.encode(data)

    return with_named_variant(Route("GET", "/v1/events", AccessRole.READ, stream, takes_limited_roles=True))


async def stream_events(
    request: web.Request, machine: TargetMachine, prefix: str, chunks: AsyncGenerator[bytes]
) -> web.StreamResponse:
    """Respond with chunks of server-sent events, as long as the caller may read the events with this key prefix.

    Raises:
        HttpRefused: the caller lacks the role, or the first chunk is not available.
    """

    def check_role() -> None:
        raise_if_denied(request[PERMIT].why_events_denied(machine_name_in(machine.name), prefix))

    async def next_chunk(seconds: float) -> bytes:
        # A subscription waits for ever for a placed group that has no leader, and sends no keepalives then.
        limit = asyncio.timeout(seconds if machine.is_placed else None)
        timer: asyncio.TimerHandle

        def check_replicas() -> None:
            nonlocal timer
            if _has_left_node(machine):
                limit.reschedule(loop.time())
            else:
                if request.get(AWAITS_ROOM) and machine.is_placed and not limit.expired():
                    limit.reschedule(loop.time() + seconds)  # ending would restart an initial load
                timer = loop.call_later(ISOLATED_SECONDS, check_replicas)

        timer = loop.call_later(ISOLATED_SECONDS, check_replicas)
        try:
            async with limit:
                return await anext(chunks, b"")
        except TimeoutError:
            raise HttpRefused(
                503, f"no node with a replica of {machine.name} responds and has a leader"
            ) from None
        finally:
            timer.cancel()

    loop = asyncio.get_running_loop()
    async with aclosing(chunks):
        check_role()
        # A new stream often begins with a read of every shard. Hundreds of those at once would stall the node.
        on_response = no_dial
        if machine.shards and "Last-Event-ID" not in request.headers:
            on_response = await wait_to_dial(f"shards of {machine.name}", hold_seconds=_START_SECONDS)
        # Read the first chunk before sending headers, so that a failure can still set the HTTP status.
        try:
            text = await next_chunk(_FIRST_CHUNK_SECONDS)
        except TooManySubscribers as full:
            raise _no_room(full) from None
        except SubscriptionRefused as refused:
            raise HttpRefused(400, str(refused)) from None
        finally:
            on_response()
        response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
        response.headers["X-Accel-Buffering"] = "no"  # else nginx holds events back
        await response.prepare(request)
        limit_buffers(request)
        # On a later error just end the stream: the client reconnects, and then gets the reason.
        clock = loop.time
        serving_at = clock()
        with suppress(SubscriptionRefused, HttpRefused, CallFailed, CallFailure, ConnectionResetError):
            while text:
                check_role()
                # A node that is cut off misses events.
                if machine.is_serving() and not _has_left_node(machine):
                    serving_at = clock()
                elif clock() - serving_at > ISOLATED_SECONDS:
                    break
                async with outbox_of(request, machine.dispatcher.node.watch_memory) as outbox:
                    # The generator holds the values from which it has made the text.
                    outbox.charge(2 * len(text) + buffered_bytes(request, text))
                    await write_in_pieces(request, response, text, outbox)
                del text
                try:
                    text = await next_chunk(UNAVAILABLE_SECONDS)
                except (
                    TooManySubscribers
                ) as full:  # a browser never sees the reason for a failed reconnection
                    await response.write(
                        b"event: rejected\ndata: %b\n\n" % msgspec.json.encode(_no_room(full).body)
                    )
                    break
    return response


def _has_left_node(machine: TargetMachine) -> bool:
    """Return whether a state machine was placed or split after its stream began, and is now partly on other nodes.

    The stream's client reaches only this node. So the stream must end, and the caller resumes with `Last-Event-ID`.
    """
    node = machine.dispatcher.node
    return not machine.is_placed and any(
        map(node.redirect, node.machines.listed.topology.heirs(machine.running.group))
    )


def _no_room(full: TooManySubscribers) -> HttpRefused:
    return HttpRefused(503, str(full), type="too_many_subscribers")


def _format(batch: Batch[AnyEvent]) -> bytes:
    rows = [
        b"event: %b\nid: %b\ndata: %b\n\n"
        % (
            type(event).__name__.encode(),
            str(_after(position, batch.position)).encode(),
            msgspec.json.encode(class_form(type(event)).write(event)),
        )
        for event, position in zip(batch.events, batch.places, strict=True)
    ]
    return b"".join((*rows, b"id: %b\n\n" % str(batch.position).encode()))


def _after(position: Position, batch_end: Position) -> Position:
    """Return the position after an event. A batch has events of one shard, so the others are as at the batch's end."""
    after = Position(position.index, position.ordinal, position.n + 1).in_history(position.history)
    shards = [after if shard.history == after.history else shard for shard in batch_end.shards]
    return Position.of_shards(shards) if shards else after


def _kinds(request: web.Request, kinds: dict[str, type[AnyEvent]]) -> Sequence[type[AnyEvent]]:
    if not kinds:
        raise HttpRefused(404, "the machine emits nothing: its class declares no events with emits=")
    names = request.query.getall("kind", list(kinds))
    if unknown := [name for name in names if name not in kinds]:
        raise HttpRefused(400, f"there is no event {unknown[0]}; there are: {', '.join(kinds)}")
    return [kinds[name] for name in names]


def event_start(request: web.Request) -> Position | Now | None:
    """Return where a request wants its stream to start, or None. Raises `HttpRefused` if that is no position."""
    text = request.headers.get("Last-Event-ID") or request.query.get("from")
    try:
        start = parse_start(text) if text else None
    except ValueError as error:
        raise HttpRefused(400, str(error)) from None
    if isinstance(start, Position) and max(start.index, start.ordinal, start.n) >= 1 << 64:
        raise HttpRefused(400, f"{text!r} is no position: its numbers must fit into 64 bits")
    return start


async def is_beyond_log(machine: TargetMachine, start: Position | Now | None) -> bool:
    """Return whether a start lies after the log's end, so that a stream would silently skip the next events.

    Raises CallFailed if no leader can tell.
    """
    if not isinstance(start, Position) or start.history or start <= BEGINNING or machine.shards:
        return False
    if start <= machine.dispatcher.node.position(machine.running.group):
        return False
    async with machine.client.subscribe(*machine.kind.emits, start=NOW) as from_now:
        # An entry whose commands have their results may be only partly applied.
        return start.index > from_now.position.index + bool(from_now.position.ordinal)
