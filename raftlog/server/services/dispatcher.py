"""`Dispatcher`, the one path of a call from any entrance to a state machine.

An entrance parses its protocol, finds the state machine with `routing`, and builds a `Request`. The dispatcher limits,
authorizes and routes the request, runs it in each of its groups, and merges the results. The entrance renders the
result, or the failure that `failures.classify` returns.

HTTP runs a call through the node's own client, which may retry in its session. Unary gRPC and front ends have no
session, and use `run_once`.

The stream and `OwnNode` serve one known group at high rates. They build no `Request`, and call the same steps.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import NamedTuple, Protocol

import msgspec

from raftlog.core.entry import AuthenticatedCommand, Command, KeyId
from raftlog.core.ids import GroupId, Index
from raftlog.core.versions import KEEPS_VALUES
from raftlog.machine.builtin.idempotency import key_fields
from raftlog.machine.builtin.sessions import NOT_RUN, PROBE
from raftlog.machine.call_errors import CallFailed, CallForbidden, CallTooLarge
from raftlog.machine.method import Call
from raftlog.machine.optional.leader_view import QueryCaller
from raftlog.machine.releases.call_signatures import Adaptation, accepted_in, declare
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.routing.sharding import MalformedCall, call_in, merge_results
from raftlog.machine.routing.split_routing import group_with_result, is_rejected_by_split
from raftlog.machine.seal import SEALED
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import MACHINE, SESSIONS
from raftlog.node import Node
from raftlog.node.applying.queries import Answer
from raftlog.node.calls.watches import LonePoller, Poll
from raftlog.node.extension import CallObserver
from raftlog.server.access import AccessRole, Permit
from raftlog.server.access.access_control import is_only_for_nodes, reveals_stored_data
from raftlog.server.runtime.internal_errors import INTERNAL_ERROR
from raftlog.server.services.failures import CallFailure, FailureKind, user_code
from raftlog.server.services.limits import ServiceLimits
from raftlog.server.services.routing import (
    RunningMachine,
    groups_after_split,
    groups_of_all_shards,
    groups_of_call,
    is_forwarded,
    is_placed,
    name_of,
)
from raftlog.transport.client.consistency import Level, LevelKind
from raftlog.transport.client.frames import NodeFrame, Query
from raftlog.transport.client.link import Link
from raftlog.transport.client.watching import NOTHING, UNCHANGED, digest_of
from raftlog.util.event_loop import future_of_callback

_MAX_JSON_FACTOR = 8
"""How many times larger than its encoded call the JSON of arguments may be. An escaped byte takes six characters."""
_SEAL_POLL_SECONDS = 0.1
_MAX_SEAL_POLLS = 600
"""Limits how long a call waits for a sealed group, if its caller does not give up first."""
_MAX_ADAPTATIONS = 4
"""How often a call is rewritten: for an alias, for its arguments, and again if the code changes meanwhile."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """An encoded command or query, with its state machine, caller and options."""

    machine: RunningMachine
    body: bytes
    level: Level | None
    """The consistency level of a query; None for a command."""
    permit: Permit | None
    """Authorizes the call. None allows every call."""
    version: int = 1
    """The version of the class that encoded `body`."""
    method: Call | None = None
    """The method that has encoded `body`, if that is known. The call then keeps its meaning under another class."""
    key: str = ""
    """The idempotency key of a command; empty if there is none."""
    session: tuple[int, int, int] = (0, 0, 0)
    """The `client_id`, `sequence` and `answered_below` of a command without a key."""
    caller: int = 0
    """The `Command.caller` of a command without a `permit`."""
    key_alias: KeyId | None = None
    """The `Command.key_alias` of a command without a `permit`."""
    client: str = ""
    """Describes the sender, for the findings of a split's trial."""
    is_probe: bool = False
    """Whether the command must not run, and only gets the stored result of its `key`, or `NOT_RUN`."""
    seen: int | None = None
    """The `Query.seen` of a poll in each group."""


class Response(NamedTuple):
    """The result of a call, and an index beyond which the result reflects no entry; 0 if there is no such index."""

    result: Result
    reflected: Index = 0


Executor = Callable[[GroupId, Request], Awaitable[Response]]
"""Runs an admitted request in one group. Only an executor with a session may retry a command that may have run."""


class Forwarder(Protocol):
    """Reaches the nodes that serve a group which this node does not. `Gateway` documents the methods."""

    async def run(self, group: GroupId, call: Command | Query, signatures: bytes = b"") -> Response: ...

    async def exchange(
        self, address: str, group: GroupId, call: Command | Query, signatures: bytes = b""
    ) -> tuple[Result, NodeFrame | None]: ...

    async def open_events(self, address: str) -> Link: ...

    def start(self, work: Callable[[], Awaitable[None]]) -> None: ...


class Dispatcher:
    """Admits and runs the calls of one node's clients.

    Invariant: a call's size is checked before anything decodes its body, and its role before it has any effect.
    """

    def __init__(
        self,
        node: Node,
        limits: ServiceLimits | None = None,
        gateway: Forwarder | None = None,
        on_error: Callable[[Exception], None] | None = None,
        accepts_probes: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the dispatcher. Without a `gateway`, `run_once` reaches only this node's replicas.

        `on_error` receives the errors that `internal_error` answers. Without it, as in the simulator, they propagate.
        While `accepts_probes` returns false, streams neither offer witnesses nor respond to probes.
        """
        self._on_error = on_error
        self.accepts_probes = accepts_probes
        self.node = node
        self.limits = limits or ServiceLimits()
        self.gateway = gateway
        self.open_streams = Counter[int]()
        """The number of streams of each client that names itself (`ClientFrame.client`)."""
        self.front_end_writes: dict[GroupId, Index] = {}
        """For each group, an index that covers the commands which front ends have had applied on other nodes."""

    # -- whole requests

    async def run(self, request: Request, execute: Executor | None = None) -> Response:
        """Run a call in its group. A query that merges runs in all shards. The default executor is `run_once`.

        Raises:
            One of the `CALL_FAILURES`: the call was rejected, or the shards' results cannot be merged.
        """
        machine, body, execute = request.machine, request.body, execute or self.run_once
        self.admit(request)
        is_routed = is_placed(self.node, machine.group)
        try:
            groups = groups_of_call(self.node, machine, body, request.level) if is_routed else [machine.group]
            responses = await self._run_in_each(groups, request, execute, all_shards=False)
        except NotShardable as error:
            may_be_retry = request.key and request.level is None and not isinstance(error, MalformedCall)
            if may_be_retry and (stored := await self._result_before_split(request, execute)):
                return stored
            raise
        if len(responses) == 1:
            return responses[0][1]
        with user_code(FailureKind.FAULT, "the shards' results cannot be merged"):
            results = [response.result for _, response in responses]
            return Response(merge_results(call_in(machine.kind, body), body, results))

    async def poll(self, request: Request, seen: int) -> Response:
        """Run a linearizable query once its result has another digest than `seen`, or return `UNCHANGED` after a while.

        The response may have the same result again. Raises like `run`.
        """
        parts: dict[GroupId, int] = {}

        async def read_part(group: GroupId, request: Request) -> Response:
            while (response := await self.run_once(group, request)).result == UNCHANGED:
                pass
            parts[group] = digest_of(response.result)
            return response

        if request.method is None or request.method.merge is None:
            response = await self.run(msgspec.structs.replace(request, seen=seen))
        else:
            # The digest is of a merged result, so it says nothing to a shard.
            read = partial(self.run, msgspec.structs.replace(request, seen=NOTHING), read_part)
            if digest_of((response := await read()).result) == seen:
                del response  # nothing is charged for it during the wait
                is_changed = await self._wait_for_change(request, parts)
                response = await read() if is_changed else Response(UNCHANGED)
        self.admit(request)  # the caller may have lost its role during the wait
        return response

    async def _wait_for_change(self, request: Request, parts: dict[GroupId, int]) -> bool:
        """Poll each group, and return whether the first response is more than the end of its wait."""
        polls = [
            asyncio.create_task(self.run_once(group, msgspec.structs.replace(request, seen=seen)))
            for group, seen in parts.items()
        ]
        try:
            done, _ = await asyncio.wait(polls, return_when=asyncio.FIRST_COMPLETED)
            errors = [poll.exception() for poll in done]
            return any(errors) or any(poll.result().result != UNCHANGED for poll in done)
        finally:
            for poll in polls:
                poll.cancel()

    async def _result_before_split(self, request: Request, execute: Executor) -> Response | None:
        """Look up the idempotency key of a command that fits no single shard. Return None if the command never ran."""
        machine, probe = request.machine, msgspec.structs.replace(request, is_probe=True)
        call = call_in(machine.kind, request.body)
        for _ in range(_MAX_SEAL_POLLS):
            topology = self.node.machines.listed.topology
            if (
                group := group_with_result(topology, machine.group, machine.shards, call, request.body)
            ) is None:
                return None
            if not is_rejected_by_split((response := await execute(group, probe)).result):
                return None if response.result == NOT_RUN else response
            await asyncio.sleep(_SEAL_POLL_SECONDS)
        return Response(SEALED)

    async def run_in_all_shards(self, request: Request, execute: Executor | None = None) -> list[Response]:
        """Run a call without a shard key in every shard, and return the responses in the order of the shards.

        Raises:
            One of the `CALL_FAILURES`: the call was rejected.
        """
        self.admit(request)
        groups = groups_of_all_shards(request.machine, request.body, request.level)
        responses = await self._run_in_each(groups, request, execute or self.run_once, all_shards=True)
        return [response for _, response in responses]

    async def _run_in_each(
        self, groups: Sequence[GroupId], request: Request, execute: Executor, *, all_shards: bool
    ) -> list[tuple[GroupId, Response]]:
        """Run a request in each group, or in its children after a split. Return the responses in group order."""
        if len(groups) > 1:
            runs = (self._run_in_each([group], request, execute, all_shards=all_shards) for group in groups)
            return sorted(chain.from_iterable(await asyncio.gather(*runs)), key=itemgetter(0))
        (group,), machines = groups, self.node.machines
        for _ in range(_MAX_SEAL_POLLS):
            if machines.listed.splits and (topology := machines.listed.topology).is_parent(group):
                children = (
                    topology.heirs(group)
                    if all_shards
                    else groups_after_split(topology, group, request.machine, request.body, request.level)
                )
                return await self._run_in_each(children, request, execute, all_shards=all_shards)
            if (observer := self.observer_of(group)) is not None:
                observer.on_sender(request.body, request.client)
            response = await execute(group, request)
            if not is_rejected_by_split(response.result):
                return [(group, response)]
            await asyncio.sleep(_SEAL_POLL_SECONDS)
        return [(group, Response(SEALED))]

    async def run_once(self, group: GroupId, request: Request) -> Response:
        """Run an admitted request here or on a holder. A command that may have run is never retried."""
        node, level, body = self.node, request.level, request.body
        gateway = self.gateway if is_forwarded(node, group) else None
        if gateway is None and not node.serves(group):
            raise CallFailure(FailureKind.INVALID, f"this node has no group {group}")
        if gateway is None and (observer := self.observer_of(group)) is not None:
            observer.on_calls([Query(0, MACHINE, 1, body)], request.client)
        if level is not None:
            query = Query(level.promise, MACHINE, 1, body, level.bound or 0, request.seen)
            return await run_adapted(
                partial(gateway.run if gateway else self._query_here, group), query, request.method
            )
        body = self.for_level(request.method, body)
        identity = key_fields(request.key, body, request.method) if request.key else request.session
        command = (
            Command(*identity, SESSIONS, 1, PROBE)
            if request.is_probe
            else Command(*identity, MACHINE, request.version, body)
        )
        if request.permit is not None:
            [command] = request.permit.authenticate([command])
        elif request.caller:
            command = AuthenticatedCommand.of(command, request.caller, False)
            command = msgspec.structs.replace(command, key_alias=request.key_alias)
        send = partial(gateway.run if gateway else self._submit_here, group)
        return await run_adapted(send, command, None if request.is_probe else request.method)

    def for_level(self, method: Call | None, body: bytes) -> bytes:
        """Return a call in UTC while the cluster's level is such that a restart would drop offsets from the state."""
        if method is None or not method.has_datetimes:
            return body
        return body if self.node.status().membership.versions.level >= KEEPS_VALUES else method.in_utc(body)

    async def _query_here(self, group: GroupId, query: Query, signatures: bytes) -> Response:
        level = Level(LevelKind(query.level), query.bound)
        return self._local_response(group, await self.query(group, level, query.body, signatures, query.seen))

    async def _submit_here(self, group: GroupId, command: Command, signatures: bytes) -> Response:
        node = self.node
        if not node.serves(group):
            return Response(node.no_group_reply(group))
        if node.is_sealed(group):
            return Response(SEALED)
        [stamped] = node.stamp(group, [command], signatures)
        # A command that is malformed only for the class in force gets a reply that says so from `submit`.
        is_stamped = stamped.machine_version != command.machine_version
        if not is_stamped and (malformed := node.check(group, stamped)) is not None:
            return self._local_response(group, Result(Kind.FAILED, malformed.body))
        return self._local_response(group, await future_of_callback(partial(self.submit, group, stamped)))

    def _local_response(self, group: GroupId, result: Result) -> Response:
        is_running = self.node.serves(group)  # the group may have been removed during the call
        reflected = self.node.status_frame(group).reflected if is_running else 0
        return Response(result, self.node.up_to_seal(group, reflected))

    # -- admission

    def admit(self, request: Request) -> None:
        """Raise `CallTooLarge` or `CallForbidden` unless the request may run."""
        role = AccessRole.WRITE if request.level is None else AccessRole.READ
        if (error := self.rejection(request.machine.group, role, request.body, request.permit)) is not None:
            try:
                raise error
            finally:
                del error  # else this frame and the error, with the request, form a cycle

    def admit_size(self, size: int) -> None:
        """Raise `CallTooLarge` if a message of `size` bytes cannot hold a valid call. Call this before parsing it."""
        if size > _MAX_JSON_FACTOR * self.limits.command_bytes:
            raise CallTooLarge("", size, self.limits.command_bytes)

    def admit_json(self, text: bytes) -> None:
        """Raise `CallTooLarge` if JSON arguments have too many values. Parsing can take 30 times the text's size."""
        limit = self.limits.command_bytes
        # Each comma and each opening bracket stands for at least one byte of the encoded call.
        if len(text) > limit and sum(map(text.count, b",[{")) > limit:
            raise CallTooLarge("", len(text), limit)

    def rejection(
        self,
        group: GroupId,
        role: AccessRole,
        body: bytes,
        permit: Permit | None,
        *,
        target: int = MACHINE,
        limit: int = 0,
        method: str = "",
    ) -> CallFailed | None:
        """Return the error for a call that is too large or not allowed, or None.

        Args:
            role: WRITE for a command, READ for a query.
            target: the user's state machine, or a built-in table of the group.
            limit: the max size of `body`; by default that for clients.
            method: the name of the call in the error's message.
        """
        if len(body) > (limit := limit or self.limits.command_bytes):
            return CallTooLarge(method, len(body), limit)
        if permit is None or permit.is_admin:
            return None
        name, kind = name_of(self.node, group), self.node.machines.class_of(group)
        reason = permit.why_call_denied(role, name, kind, body, target)
        return None if reason is None else CallForbidden(method, Refusal(reason))

    def rejections(
        self,
        group: GroupId,
        role: AccessRole,
        calls: Sequence[Command | Query],
        permit: Permit | None,
        size: int,
    ) -> dict[int, Result]:
        """Return error results for a batch's oversized or forbidden calls, by position. No body exceeds `size`."""
        if permit is not None and permit.why_denied(role) is None:
            if role is AccessRole.READ:
                needs_admin = any(reveals_stored_data(call.machine, call.body) for call in calls)
            else:
                needs_admin = is_only_for_nodes(
                    self.node.machines.class_of(group), (call.body for call in calls)
                )
            if not needs_admin:
                permit = None  # a cluster-wide role allows every other call
        if permit is None and size <= self.limits.command_bytes:
            return {}
        errors = (self.rejection(group, role, call.body, permit, target=call.machine) for call in calls)
        return {
            position: refusal(Kind.FAILED, error.refusal.reason)
            for position, error in enumerate(errors)
            if error is not None
        }

    def internal_error(self, error: Exception) -> Result:
        """Report an unexpected error of a call that has had no effect, and return the call's result."""
        if self._on_error is None:
            raise error
        self._on_error(error)
        return refusal(Kind.FAILED, INTERNAL_ERROR)

    # -- admitted calls of this node's replicas

    def observer_of(self, group: GroupId) -> CallObserver | None:
        """Return the observer of a group's calls; None if this node has no replica, or nothing observes the replica."""
        return self.node.replica(group).call_observer if self.node.serves(group) else None

    def submit(self, group: GroupId, command: Command, done: Callable[[Result], None]) -> None:
        """Submit a command before returning, unless some member could not apply it. `done` gets the result."""
        if rejections := self.node.rejections(group, [command]):
            done(rejections[0])
        else:
            self.node.submit(group, [command], lambda results: done(results[0]))

    async def query(
        self, group: GroupId, level: Level, body: bytes, signatures: bytes = b"", seen: int | None = None
    ) -> Result:
        """Run a query once the local state meets its consistency level. With `seen`, the query is a poll."""
        rejection: Result | None = await future_of_callback(partial(self.node.read, group, level))
        caller = _AwaitingTask()
        [query], mismatched = self.node.check_queries(group, [Query(0, MACHINE, 1, body)], signatures)
        answer: Answer | None = rejection or mismatched.get(0)
        if answer is None and seen is not None:
            changed = asyncio.get_running_loop().create_future()
            poll = Poll(LonePoller(caller, partial(_resolve, changed)), 0, query, seen)
            if not self.node.hold_polls(group, [poll]):
                answer = changed
        if answer is None:
            answer = self.node.query(group, MACHINE, query.body, caller)
        try:
            return answer if isinstance(answer, Result) else await answer
        finally:
            caller.has_left = True


async def run_adapted[C: (Command, Query)](
    send: Callable[[C, bytes], Awaitable[Response]], call: C, method: Call | None
) -> Response:
    """Send a call with the signature of its `method`, and rewrite the call if the class in force has another."""
    response = await send(call, declare([method]))
    for _ in range(_MAX_ADAPTATIONS):
        if method is None or (accepted := accepted_in(response.result)) is None:
            break
        adaptation = Adaptation(method, accepted)
        if isinstance(body := adaptation.rewrite(call.body), Result):
            return Response(body, response.reflected)
        response = await send(msgspec.structs.replace(call, body=body), declare([adaptation.method]))
    return response


def _resolve(future: asyncio.Future[Result], result: Result) -> None:
    if not future.done():
        future.set_result(result)


class _AwaitingTask(QueryCaller):
    """A caller without a lasting connection, who waits until its task is cancelled."""

    has_left = False

    def is_waiting(self) -> bool:
        return not self.has_left
