"""`CallStreamFilter`: loses single requests and responses on a stream of raftlog's own protocol.

The stream stays open, and pings are answered. A broken stream would only make the client retry within its session,
so the application would notice nothing.

A client also repeats its pending calls when it moves to the leader. Within a session, such a retry is recognized and
lost too. A query or a command with an idempotency key would look like the application's own retry, which must pass.
So such a call is lost only on a stream that the client is not leaving: a client that knows of another leader is
redirected first, and a client that does not learns of none.
"""

import reprlib
from collections.abc import Mapping
from itertools import groupby
from typing import Any

import msgspec
from msgspec.structs import replace

from jepsen_like.injection.traffic import ApplicationTraffic, Request
from raftlog.core.entry import Command
from raftlog.core.ids import GroupId
from raftlog.machine.builtin.idempotency import FIRST_KEY_ID
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import MACHINE, SESSIONS
from raftlog.transport.client import frames
from raftlog.transport.client.frames import Query
from raftlog.transport.struct_codec import BadFrame
from statemachines.sql.transactions.write_admission import Commit, decode_call, may_conflict

_HAS_RUN = (Kind.OK, Kind.ERROR, Kind.FAULT)
_NO_RESPONSE = refusal(Kind.UNKNOWN, "no response has arrived")


class CallStreamFilter:
    """Filters both directions of one stream between an application and a node."""

    def __init__(self, traffic: ApplicationTraffic, node: str, routes: Mapping[str, str]) -> None:
        """`routes` maps each node's address to the address that the application must learn instead."""
        self._traffic = traffic
        self._node = node
        self._routes = routes
        self._pending: dict[tuple[GroupId, int], Request] = {}
        self._opening: dict[tuple[GroupId, int], float] = {}
        """The TTL that each pending request for a session has asked for."""
        self._lost: dict[tuple[GroupId, int], Request | None] = {}
        """The calls for which the client still expects a result. None stands for a session's renewal."""
        self._leaders: dict[GroupId, str] = {}
        """The other node that this stream has last named as the leader of each group, or ""."""
        self._redirects: dict[GroupId, dict[int, Result]] = {}
        """The redirects for the client's next frame, by call number."""
        self._redirected = set[tuple[GroupId, bytes]]()
        """The calls that were redirected. If a call comes back, its client stays on this stream."""

    def to_node(self, encoded: bytes) -> list[bytes]:
        """Return the frames that the node receives in place of a client's frame."""
        try:
            frame = frames.decode_client_frame(encoded)
            calls: list[Command | Query] = [
                *frames.decode_commands(frame.commands),
                *frames.decode_queries(frame.queries),
            ]
        except BadFrame:  # the node reports that
            return [encoded]
        passes = [
            self._passes(frame.group, number, call) for number, call in enumerate(calls, frame.first_call)
        ]
        if all(passes):
            return [encoded]
        # A frame numbers its calls consecutively, so each gap begins a new frame.
        parts = [replace(frame, commands=b"", queries=b"")]
        for is_kept, run in groupby(range(len(calls)), passes.__getitem__):
            positions = list(run)
            if is_kept:
                kept = [calls[at] for at in positions]
                commands = frames.encode_rows([call for call in kept if isinstance(call, Command)])
                queries = frames.encode_rows([call for call in kept if isinstance(call, Query)])
                first = frame.first_call + positions[0]
                parts.append(
                    replace(frame, first_call=first, commands=commands, queries=queries, cancelled=())
                )
        return list(map(frames.encode_client_frame, parts))

    def to_client(self, encoded: bytes) -> bytes:
        """Return the frame that the client receives in place of a node's frame."""
        frame = frames.decode_node_frame(encoded)
        results = {
            number: passed
            for first, run in frames.decode_runs(frame.replies)
            for number, result in enumerate(run, first)
            if (passed := self._filter_result(frame.group, number, result)) is not None
        }
        results |= self._redirects.pop(frame.group, {})
        # A client leaves a node that rejects its calls only when no call is in flight.
        if any(result.kind in (Kind.FAILED, Kind.UNKNOWN) for result in results.values()):
            for group, number in list(self._lost):
                if group == frame.group:
                    del self._lost[group, number]
                    results[number] = _NO_RESPONSE
        leader = ""
        if not self._must_stay():
            leader = self._leaders[frame.group] = self._routes.get(frame.leader, frame.leader)
        return frames.encode_node_frame(
            replace(
                frame,
                replies=frames.encode_rows([(number, [result]) for number, result in results.items()]),
                leader=leader,
                members=tuple(self._routes.get(member, member) for member in frame.members),
                machines=_rerouted_message(frame.machines, self._routes),
            )
        )

    def _must_stay(self) -> bool:
        """Return whether a call without a session is lost, or may be, so that the client must not move."""
        at_risk = [*self._lost.values(), *filter(self._traffic.may_lose, self._pending.values())]
        return any(request and request.session is None for request in at_risk)

    def _passes(self, group: GroupId, number: int, call: Command | Query) -> bool:
        request = None
        if call.machine == MACHINE:
            request = _request_of(group, call)
            if self._redirect(group, number, call, request):
                return False
            if self._traffic.passes_request(self._node, request):
                self._pending[group, number] = request
                return True
        elif call.machine != SESSIONS or self._passes_session_call(group, number, call.body):
            return True
        self._lost[group, number] = request
        return False

    def _redirect(self, group: GroupId, number: int, call: Command | Query, request: Request) -> bool:
        """Redirect a call that must not be lost on this stream, and return whether that was necessary.

        The frame that replaces the call is a ping, whose response carries the redirect.
        """
        if (group, call.body) in self._redirected:
            self._redirected.remove((group, call.body))
            return False
        leader = self._leaders.get(group)
        if (
            not leader
            or request.session is not None
            or not self._traffic.may_lose(request)
            or self._must_stay()
        ):
            return False
        self._redirected.add((group, call.body))
        redirect = refusal(
            Kind.FAILED, f"this node is not the leader; ask {leader}", leader=leader, retry_after=1
        )
        self._redirects.setdefault(group, {})[number] = redirect
        return True

    def _passes_session_call(self, group: GroupId, number: int, body: bytes) -> bool:
        match _decoded(body):
            case ["open", _, int(ttl)]:
                self._opening[group, number] = ttl / 1000
            case ["close", int(id)]:
                self._traffic.sessions.pop((group, id), None)
            case ["renew", int(id)]:
                return (group, id) not in self._traffic.expiring
            case _:
                pass
        return True

    def _filter_result(self, group: GroupId, number: int, result: Result) -> Result | None:
        if (ttl := self._opening.pop((group, number), None)) and result.kind is Kind.OK:
            self._traffic.sessions[group, _decoded(result.body)] = ttl
        if (request := self._pending.pop((group, number), None)) is not None:
            if not self._traffic.passes_response(request, _outcome(result), has_run=result.kind in _HAS_RUN):
                self._lost[group, number] = request
                return None
            if result.kind in (Kind.OK, Kind.ERROR):  # the user's data, which may contain an address too
                return result
        return Result(result.kind, _rerouted_message(result.body, self._routes))


def rerouted_events(encoded: bytes, routes: Mapping[str, str]) -> bytes:
    """Return an `EventsFrame` with the addresses that the application must use."""
    frame = frames.decode_events_frame(encoded)
    return frames.encode_events_frame(
        replace(frame, members=tuple(routes.get(each, each) for each in frame.members))
    )


def _request_of(group: GroupId, call: Command | Query) -> Request:
    request = Request(("command" if isinstance(call, Command) else "query",), is_write=False)
    match _decoded(call.body):
        case [str(name), *arguments]:
            request.names, request.arguments = (name,), f"({', '.join(map(reprlib.repr, arguments))})"
        case _:  # a state machine that takes raw bytes
            pass
    if isinstance(call, Command):
        request.is_write = True
        # An SQL driver also sends commits without statements, for example to ask for the write lock.
        if isinstance(commit := decode_call(call.body), Commit):
            request.is_write = may_conflict(commit)
            request.names = ("commit", "transact") if request.is_write else ("write lock",)
            request.arguments = f"({'; '.join(step.sql for step in commit.steps[:3])})"
        if 0 < call.client_id < FIRST_KEY_ID:
            request.session, request.sequence = (group, call.client_id), call.sequence
    return request


def _outcome(result: Result) -> str:
    kind = result.kind.name.lower().replace("_", " ")
    match None if result.kind is Kind.OK else _decoded(result.body):
        case [str(reason), *_]:
            return f"{kind}, {reason}"
        case _:
            return kind


def _decoded(body: bytes) -> Any:
    try:
        return msgspec.msgpack.decode(body)
    except ValueError, TypeError, RecursionError:
        return None


def _rerouted_message(body: bytes, routes: Mapping[str, str]) -> bytes:
    if not any(address.encode() in body for address in routes):
        return body
    return msgspec.msgpack.encode(_rerouted(_decoded(body), routes))


def _rerouted(value: object, routes: Mapping[str, str]) -> object:
    match value:
        case str():
            return " ".join(routes.get(word, word) for word in value.split(" "))
        case list():
            return [_rerouted(item, routes) for item in value]
        case dict():
            return {key: _rerouted(item, routes) for key, item in value.items()}
        case _:
            return value
