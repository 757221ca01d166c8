"""`HandlerCalls`, which runs the commands and queries that a handler sends through its `Delivery`."""

import asyncio
import hashlib
from collections import defaultdict
from itertools import count, filterfalse
from typing import Any, Final

import msgspec

from raftlog.core.entry import HANDLER
from raftlog.core.ids import GroupId
from raftlog.core.topology import machine_name_in
from raftlog.machine.builtin.handler_commands import origin_of
from raftlog.machine.builtin.idempotency import REJECTED, key_fields
from raftlog.machine.call_errors import CallFailed
from raftlog.machine.calls import decode_result, is_query, version_of
from raftlog.machine.handler import Handler
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Refusal, Result, UnknownCallRefusal
from raftlog.machine.routing.sharding import NoShardKey
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import without_unset_fields
from raftlog.server.services.dispatcher import Dispatcher, Request
from raftlog.server.services.routing import RunningMachine, find_machine, name_of
from raftlog.transport.backoff import Backoff
from raftlog.transport.client.consistency import Level

_ROUND_BITS: Final = 32


class HandlerCalls:
    """The calls of one leader's attempts at one event.

    A command's idempotency key consists of the event's key, the command, and a number that tells equal commands of one
    attempt apart. So a repeated attempt repeats no command, even if it sends its commands in another order.

    A command that was rejected or given up frees its number, so a retry has the same key, whichever attempt or leader
    sends the retry. With a new key, the next leader would get the old key's error for a command that has since
    succeeded. The retry has a higher round instead: see `raftlog.machine.builtin.idempotency`.
    """

    def __init__(self, dispatcher: Dispatcher, group: GroupId, handler: Handler, key: str) -> None:
        self._dispatcher = dispatcher
        self._group = group
        self._handler = handler
        self.key = key
        self._used = defaultdict[str, set[int]](set)
        """For each command, the numbers that have taken effect in the current attempt, or are in flight."""
        self._round = dispatcher.node.term(group) << _ROUND_BITS
        """The term, followed by the number of rejected commands."""
        self.last_rejection = ""
        """Why a call of the current attempt is being retried; empty if none is."""

    def begin_attempt(self) -> None:
        self._used.clear()
        self.last_rejection = ""

    async def run(self, machine_name: str, method: Method[..., ..., Any], body: bytes) -> Any:
        """Run an encoded call until it has a result. An empty name stands for the handler's own state machine."""
        machine = self._machine(machine_name, method)
        request = Request(
            machine=machine,
            body=body,
            level=Level.LINEARIZABLE if is_query(method) else None,
            permit=None,
            version=version_of(method),
            method=method.call,
            caller=HANDLER,
            client=f"the handler {self._handler.name}",
        )
        send = self._send if is_query(method) else self._send_command
        return decode_result(method, await send(method, request))

    async def _send_command(self, method: Method[..., ..., Any], request: Request) -> Result:
        """Send a command with its idempotency key and the current round."""
        command = f"{request.machine.name} {hashlib.sha256(without_unset_fields(request.body)).hexdigest()}"
        used = self._used[command]
        used.add(number := next(filterfalse(used.__contains__, count(1))))
        client_id, sequence, _ = key_fields(f"{self.key} {command} {number}", b"")
        origin = origin_of(f"{self._group} {self._handler.name}", self.key, method.call, number)
        session = client_id, sequence, self._round % (1 << 64)
        request = msgspec.structs.replace(request, session=session, key_alias=origin)
        try:
            result = await self._send(method, request)
        except BaseException:
            used.remove(number)
            raise
        if result.kind is Kind.FAILED or result.kind in REJECTED:
            used.remove(number)
            self._round += 1
        return result

    async def _send(self, method: Method[..., ..., Any], request: Request) -> Result:
        """Repeat a request until its result is final."""
        backoff = Backoff()
        while reason := _why_retry(result := await self._dispatch(request)):
            self.last_rejection = f"{method.call.where}: {reason}"
            await asyncio.sleep(backoff.next())
        self.last_rejection = ""
        return result

    async def _dispatch(self, request: Request) -> Result:
        """Run a request once. In the handler's own state machine, a call without a key goes to the event's shard."""
        try:
            return (await self._dispatcher.run(request)).result
        except NoShardKey:
            if request.machine.name != machine_name_in(name_of(self._dispatcher.node, self._group)):
                raise
        shard = request.machine._replace(group=self._group, shards=0)
        return (await self._dispatcher.run(msgspec.structs.replace(request, machine=shard))).result

    def _machine(self, name: str, method: Method[..., ..., Any]) -> RunningMachine:
        node, own_class = self._dispatcher.node, self._handler.machine
        machine = find_machine(node, name or machine_name_in(name_of(node, self._group)))
        if not name and not issubclass(machine.kind, Machine):  # simulations run the class in a wrapper
            machine = machine._replace(kind=own_class)
        if not any(vars(base).get(method.name) is method for base in machine.kind.__mro__):
            reason = f"{machine.name} has no such method: name its state machine with delivery.machine(...)"
            raise CallFailed(method.call.where, Refusal(reason))
        return machine


def _why_retry(result: Result) -> str:
    """Return the reason for a result that may be different on a retry, or an empty string."""
    if result.kind not in (Kind.FAILED, Kind.UNKNOWN, Kind.BAD_COMMAND):
        return ""
    refusal = msgspec.msgpack.decode(result.body, type=UnknownCallRefusal)
    return refusal.reason if result.kind is Kind.UNKNOWN or refusal.retry_after else ""
