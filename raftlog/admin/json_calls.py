"""A client of the unary `Log.Call` in its JSON form, which calls a state machine without importing its class."""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Any, Literal, NamedTuple

import grpc
from google.protobuf.message import DecodeError

from raftlog.machine.typed_machine import method_name_in
from raftlog.pb import client_pb2 as pb
from raftlog.transport.client.grpc_link import GrpcDialer, UnaryCallFailed
from raftlog.transport.client.watching import NOTHING, POLL_SECONDS, REPEAT_SECONDS, UNCHANGED, digest_of
from raftlog.transport.grpc_errors import DENIED
from raftlog.transport.tls import TlsFiles

_CALL = "/raftlog.pb.Log/Call"
_PROBE_SECONDS = 3.0
_RETRY_SECONDS = 0.2


class Reply(NamedTuple):
    """The end of a call."""

    outcome: Literal["ok", "error", "fault", "unknown", "failed", "invalid", "unreachable"]
    """The last three had no effect. `error` is a declared error, and `fault` a command's undeclared exception."""
    value: Any = None
    """The result as a JSON value; for a declared error, its `type` and `fields`."""
    reason: str = ""
    applied: str = "no"
    """Whether a command without a value took effect: `no`, `yes` or `unknown`."""
    digest: int = 0
    """The digest of a poll's result."""


async def list_methods(
    addresses: Sequence[str], *, tls: TlsFiles | None, machine: str, timeout: float
) -> Reply:
    """Return the methods of the named state machine, or of all, as dicts with the fields of `pb.MethodInfo`."""
    dialer = GrpcDialer(tls=tls)
    found = await _find_node(dialer, addresses, machine, timeout)
    if isinstance(found, Reply):
        return found
    names = ("machine", "name", "kind", "signature", "summary")
    return Reply("ok", [{name: getattr(method, name) for name in names} for method in found[1]])


async def call_method(
    addresses: Sequence[str],
    method: str,
    words: Sequence[bytes],
    *,
    key: str,
    level: str,
    tls: TlsFiles | None,
    machine: str,
    timeout: float,
    all_shards: bool = False,
    seen: int | None = None,
) -> Reply:
    """Call a method with the words of a command line, and retry for `timeout` seconds as long as that is safe.

    After an unknown outcome, only a query or a command with an idempotency `key` is sent again. With `seen`, the
    call is a poll.
    """
    call = pb.JsonCall(method=method, words=words, idempotency_key=key, all_shards=all_shards, seen=seen)
    dialer, loop, nodes = GrpcDialer(tls=tls), asyncio.get_running_loop(), list(addresses)
    deadline, unknown = loop.time() + timeout, None
    while True:
        # Find a node that responds first: a command that fails on a dead connection would have an unknown outcome.
        found = await _find_node(dialer, nodes, machine, deadline - loop.time())
        if isinstance(found, Reply):
            return unknown or found
        address, methods = found
        kinds = {info.kind for info in methods if info.name == method}
        request = pb.CallRequest(machine=machine, level=level, json=call).SerializeToString()
        remaining = deadline - loop.time()
        if seen is not None:
            if kinds == {"command"}:
                return Reply("invalid", reason=f"{method} is a command: only a query can be watched")
            # A silent node must leave time for another. The retry does not wait again.
            if call.seen != NOTHING:
                remaining, call.seen = min(remaining, POLL_SECONDS + _PROBE_SECONDS), NOTHING
        reply = await _send(dialer, address, request, remaining, is_query=kinds == {"query"})
        if reply.outcome == "unknown" and key:
            unknown = reply
        elif reply.outcome != "unreachable":
            return unknown if unknown and reply.outcome in ("failed", "invalid") else reply
        if loop.time() + 2 * _RETRY_SECONDS >= deadline:
            return unknown or reply
        nodes.append(nodes.pop(nodes.index(address)))
        await asyncio.sleep(_RETRY_SECONDS)


async def watch_method(
    addresses: Sequence[str],
    method: str,
    words: Sequence[bytes],
    *,
    tls: TlsFiles | None,
    machine: str,
    timeout: float,
) -> AsyncIterator[Reply]:
    """Yield a query's current result and each different one, which may be a declared error, and at last a failure."""
    call = partial(call_method, addresses, method, words, key="", level="", tls=tls, machine=machine)
    seen = NOTHING
    while True:
        reply = await call(timeout=timeout + POLL_SECONDS, seen=seen)
        if reply.outcome not in ("ok", "error"):
            yield reply
            return
        if not reply.digest:
            yield Reply("failed", reason="the node runs an unsupported release: upgrade the node")
            return
        if reply.digest not in (seen, digest_of(UNCHANGED)):
            seen = reply.digest
            yield reply
        elif reply.digest == seen:
            await asyncio.sleep(REPEAT_SECONDS)


def method_in_request(encoded: bytes) -> str:
    """Return the method that an encoded `CallRequest` calls, or "" if there is none."""
    try:
        request = pb.CallRequest.FromString(encoded)
    except DecodeError:
        return ""
    return request.json.method or method_name_in(request.body)


def outcome_in_reply(encoded: bytes) -> str:
    """Return the outcome of an encoded `CallReply`, spelled as in `Reply`."""
    return pb.Outcome.Name(pb.CallReply.FromString(encoded).outcome).removeprefix("OUTCOME_").lower()


async def _find_node(
    dialer: GrpcDialer, addresses: Sequence[str], machine: str, timeout: float
) -> tuple[str, Sequence[pb.MethodInfo]] | Reply:
    """Return the first node that responds with its methods, or why none does."""
    request, reasons = pb.CallRequest(machine=machine, list_methods=True).SerializeToString(), []
    for address in addresses:
        try:
            encoded = await dialer.call(
                address, _CALL, request, timeout=min(timeout / len(addresses), _PROBE_SECONDS)
            )
        except UnaryCallFailed as error:
            if error.code in DENIED or error.code is grpc.StatusCode.INVALID_ARGUMENT:
                return Reply("failed", reason=error.details)
            reasons.append(f"no node answers at {address}: {error.details}")
        else:
            return address, pb.CallReply.FromString(encoded).methods
    return Reply("unreachable", reason=f"{'; '.join(reasons)}; nothing was done")


async def _send(dialer: GrpcDialer, address: str, request: bytes, timeout: float, *, is_query: bool) -> Reply:
    """Make one attempt. The outcome `unreachable` means that another attempt is safe and may succeed."""
    try:
        reply = pb.CallReply.FromString(await dialer.call(address, _CALL, request, timeout=timeout))
    except UnaryCallFailed as error:
        if error.code is grpc.StatusCode.INVALID_ARGUMENT:
            return Reply("invalid", reason=error.details)
        if error.code in DENIED:
            return Reply("failed", reason=error.details)
        if is_query or error.code is grpc.StatusCode.FAILED_PRECONDITION:
            return Reply("unreachable", reason=f"{address}: {error.details}")
        return Reply(
            "unknown",
            reason=f"{address}: {error.details}; the command may have been applied",
            applied="unknown",
        )
    match reply.outcome:
        case pb.OUTCOME_OK if reply.unchanged:
            return Reply("ok", digest=digest_of(UNCHANGED))
        case pb.OUTCOME_OK:
            return Reply("ok", json.loads(reply.result_json), digest=reply.digest)
        case pb.OUTCOME_ERROR:
            reason = f"the machine refused: {reply.reason}"
            return Reply("error", json.loads(reply.result_json), reason, digest=reply.digest)
        case pb.OUTCOME_FAULT if is_query:
            return Reply("failed", reason=reply.reason)
        case pb.OUTCOME_FAULT:
            return Reply("fault", reason=reply.reason, applied=reply.applied or "unknown")
        case pb.OUTCOME_FAILED:
            return Reply("unreachable" if reply.may_retry else "failed", reason=reply.reason)
        case _:
            return Reply("unknown", reason=reply.reason, applied="unknown")
