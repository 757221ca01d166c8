"""Generates requests for the gRPC service `Log`: streams of calls, subscriptions and unary calls."""

import asyncio
import json
import math
from contextlib import suppress
from functools import partial

import grpc
import msgspec
from msgspec import inspect as types

from raftlog.machine.builtin.groups import Groups
from raftlog.machine.builtin.idempotency import FIRST_KEY_ID
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import GROUPS, MACHINE, SESSIONS, TIMERS
from raftlog.node.remote_view import REPLICA_VIEW, ViewRequest
from raftlog.pb import client_pb2 as pb
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import count_rows, decode_node_frame, decode_runs
from tests.raftlog.server.fuzz.harness import Request, Target
from tests.raftlog.server.fuzz.kafka import KafkaRequests
from tests.raftlog.server.fuzz.machines import CLASSES
from tests.raftlog.server.fuzz.values import Values

_TABLES = {SESSIONS: Sessions, GROUPS: Groups, TIMERS: Timers}
_VIEW_REQUEST = types.type_info(ViewRequest)
_LEVELS = ["linearizable", "local", "lease", "at-least:", "bounded:"]
_EVENTS = ["Changed", "Ordered", "BulkDeleted", "a"]
_encode = msgspec.msgpack.encode


class FrameRequests:
    """Generates the requests of the binary protocols for clients."""

    def __init__(self, target: Target, values: Values) -> None:
        self._target = target
        self._values = values
        self._kafka = KafkaRequests(target, values)
        self._groups = {row.group: row.name for row in target.server.node.machines.directory.machines}
        self._sessions = {group: [0] for group in self._groups}
        """The ids of the sessions that may be open, by group."""
        self._may_wait = False
        """Whether the current stream may have queries that wait for news. Other streams are answered in full."""

    def __call__(self) -> Request:
        return self._values.pick(
            self._stream, self._stream, self._call, self._subscribe, self._kafka, self._kafka
        )()

    # -- Log.Stream

    def _stream(self) -> Request:
        values = self._values
        self._may_wait = values.chance(0.1)
        frames = [frame.SerializeToString() for frame in values.some(self._frame, 12)]
        if frames and values.chance(0.3):  # a malformed frame ends the stream, so it comes last
            frames[-1] = self._damage(frames[-1])
        token = self._target.token(values)
        return Request(("Stream", token, frames), partial(self._send_stream, token, frames))

    def _damage(self, encoded: bytes) -> bytes:
        values, frame = self._values, pb.ClientFrame.FromString(encoded)
        match values.pick("commands", "queries", "protocol_version", "first_call", "all"):
            case "commands" | "queries" as field:
                setattr(frame, field, values.mutate(getattr(frame, field)))
            case "protocol_version":
                frame.protocol_version = values.unsigned(32)
            case "first_call":
                frame.first_call = (1 << 64) - values.random.randint(1, 12)
            case _:
                return values.mutate(encoded)
        return frame.SerializeToString()

    def _frame(self) -> pb.ClientFrame:
        values, group = self._values, self._values.pick(*self._groups)
        commands = values.some(partial(self._command, group), 8)
        if commands and values.chance(0.3):  # consecutive commands of one session take a faster path
            first = commands[0]
            commands = [
                [
                    first[0],
                    min(first[1] + step, (1 << 64) - 1),
                    *first[2:5],
                    self._body(group, first[3], is_query=False),
                ]
                for step in range(len(commands))
            ]
        return pb.ClientFrame(
            protocol_version=1,
            group=values.mostly(group, group, values.unsigned()),
            cluster_id=values.mostly(0, self._target.server.node.cluster_id, values.unsigned()),
            commands=_encode(commands),
            queries=_encode(values.some(partial(self._query, group))),
            first_call=values.unsigned(63),
            routing=values.mostly(values.pick(0, 2), values.unsigned(32)),
        )

    def _command(self, group: int) -> list[object]:
        values = self._values
        table = values.pick(
            MACHINE, MACHINE, MACHINE, MACHINE, SESSIONS, values.pick(GROUPS, TIMERS, values.integer())
        )
        client = values.pick(0, 0, values.pick(*self._sessions[group]), FIRST_KEY_ID + values.unsigned(2))
        row = [values.mostly(client, values.integer()), values.integer(), values.pick(0, values.integer())]
        row += [table, values.mostly(1, values.integer()), self._body(group, table, is_query=False)]
        if values.chance(0.1):  # the sender, and the alias of its idempotency key
            alias = [values.integer(), FIRST_KEY_ID + values.unsigned(2), values.integer()]
            row += [values.integer(), values.chance(0.5), values.pick(None, alias)]
        return row

    def _query(self, group: int) -> list[object]:
        values = self._values
        table = values.pick(
            MACHINE, MACHINE, MACHINE, values.pick(*_TABLES, REPLICA_VIEW, REPLICA_VIEW, values.integer())
        )
        level = values.mostly(values.pick(0, 1, 1, 2, 3, 4), values.integer())
        body = self._body(group, table, is_query=True)
        bound = values.integer() if self._may_wait or level != LevelKind.AT_LEAST else 0
        return [level, table, values.mostly(1, values.integer()), body, bound]

    def _body(self, group: int, table: int, *, is_query: bool) -> bytes:
        values = self._values
        if table == REPLICA_VIEW:
            request = values.of_type(_VIEW_REQUEST)
            if isinstance(request, dict) and not self._may_wait:
                request["wait"] = values.pick(0.0, 0.001, -1.0, -math.inf)
            return values.maybe_mutate(_encode(request))
        if values.chance(0.02):
            return values.pick(values.binary(), _encode(values.junk()), b"\xc0")
        return values.call_body(_TABLES.get(table) or self._class_of(group), is_query=is_query)

    def _class_of(self, group: int) -> type:
        return CLASSES[self._groups[group].partition(".")[0]]

    async def _send_stream(self, token: str, frames: list[bytes]) -> None:
        call = self._target.channel.stream_stream("/raftlog.pb.Log/Stream")(
            iter(frames), metadata=_bearer(token)
        )
        answered = 0
        try:
            async for encoded in call:
                frame = decode_node_frame(encoded)
                for _, results in decode_runs(frame.replies):
                    answered += len(results)
                    for result in results:
                        self._remember(frame.group, result)
        except grpc.aio.AioRpcError as error:
            check_status(error)
        else:
            sent = [pb.ClientFrame.FromString(frame) for frame in frames]
            assert answered == sum(count_rows(frame.commands) + count_rows(frame.queries) for frame in sent)
        finally:
            call.cancel()

    def _remember(self, group: int, result) -> None:
        if result.kind is Kind.OK:
            with suppress(ValueError):
                self._values.remember(value := msgspec.msgpack.decode(result.body))
                if type(value) is int and value >= 1 << 16:  # the size of a session's id
                    self._sessions[group] = [*self._sessions[group][-3:], value]

    # -- Log.Subscribe

    def _subscribe(self) -> Request:
        values = self._values
        frame = pb.SubscribeFrame(
            protocol_version=values.mostly(1, values.unsigned(32)),
            group=values.mostly(values.pick(*self._groups), values.unsigned()),
            cluster_id=values.mostly(0, values.unsigned()),
            index=values.unsigned(),
            ordinal=values.unsigned(),
            n=values.unsigned(),
            prefix=values.pick("", values.text()),
            kinds=values.mostly(
                b"", _encode(values.some(lambda: values.pick(*_EVENTS))), _encode(values.junk())
            ),
            silence_ms=values.unsigned(32),
            machine=values.pick("", self._name()),
            emitter_of=values.mostly([], [values.pick(*_EVENTS)], [values.text()]),
        )
        encoded, token = values.maybe_mutate(frame.SerializeToString()), self._target.token(values)
        return Request(("Subscribe", token, encoded), partial(self._send_subscription, token, encoded))

    async def _send_subscription(self, token: str, frame: bytes) -> None:
        call = self._target.channel.stream_stream("/raftlog.pb.Log/Subscribe")(metadata=_bearer(token))
        try:
            await call.write(frame)
            await call.read()
        except grpc.aio.AioRpcError as error:
            check_status(error)
        except asyncio.InvalidStateError:
            pass  # the node ended the stream before the frame was sent
        finally:
            call.cancel()

    # -- Log.Call

    def _call(self) -> Request:
        values, group = self._values, self._values.pick(*self._groups)
        is_query = values.chance(0.4)
        method, arguments = values.call(self._class_of(group), is_query=is_query, as_json=True)
        name = self._groups[group]
        request = pb.CallRequest(
            group=values.mostly(0, group, values.unsigned()),
            machine=values.mostly(values.pick(name, name.partition(".")[0]), "", self._name()),
            list_methods=values.chance(0.02),
        )
        if is_query and values.chance(0.5):
            request.level = values.pick(*_LEVELS) + values.pick("", values.numeral() + values.pick("", "s"))
        if values.chance(0.2):
            request.client_id = values.pick(values.pick(*self._sessions[group]), values.unsigned())
            request.sequence, request.answered_below = values.unsigned(), values.unsigned()
        match values.pick("body", "object", "words"):
            case "body":
                request.query, request.body = is_query, self._body(group, MACHINE, is_query=is_query)
            case form:
                request.json.method = values.mostly(method, values.text())
                request.json.idempotency_key = values.mostly("", values.text())
                request.json.all_shards = values.chance(0.1)
                if form == "object":
                    request.json.arguments = self._json(arguments)
                else:
                    request.json.words.extend(self._word(*argument) for argument in arguments.items())
        encoded, token = values.maybe_mutate(request.SerializeToString()), self._target.token(values)
        return Request(
            ("Call", token, encoded), partial(call_unary, self._target, "Log/Call", encoded, token)
        )

    def _word(self, name: str, value: object) -> bytes:
        text = value if isinstance(value, str) else json.dumps(value)
        return (self._values.mostly("", f"{name}=") + text).encode(errors="surrogatepass")

    def _json(self, value: object) -> str:
        return self._values.json(value).decode(errors="replace")

    def _name(self) -> str:
        values = self._values
        return values.pick(*CLASSES, *self._groups.values(), values.text(), f"carts.{values.numeral()}")


async def call_unary(target: Target, method: str, request: bytes, token: str) -> bytes | None:
    """Send a unary request, and return the response, or None after a proper rejection."""
    try:
        return await target.channel.unary_unary(f"/raftlog.pb.{method}")(request, metadata=_bearer(token))
    except grpc.aio.AioRpcError as error:
        check_status(error)
        return None


def check_status(error: grpc.aio.AioRpcError) -> None:
    """Fail if gRPC had to answer for a handler that raised. Internal errors are found by their log events."""
    assert error.code() is not grpc.StatusCode.UNKNOWN, error


def _bearer(token: str) -> list[tuple[str, str]]:
    return [("authorization", f"Bearer {token}")]
