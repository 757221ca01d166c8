"""`HandlerCalls`, which runs the commands and queries that a handler sends through its `Delivery`."""

import asyncio
import hashlib
from collections import Counter
from typing import Any

import msgspec

from raftlog.core.entry import HANDLER
from raftlog.core.group_list import without_shard
from raftlog.core.ids import GroupId
from raftlog.machine.calls import CallFailed, decode_result, is_query, version_of
from raftlog.machine.handler import Handler
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Refusal, Result, UnknownCallRefusal
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import without_unset_fields
from raftlog.server.services.dispatcher import Dispatcher, Request
from raftlog.server.services.routing import RunningMachine, find_machine, match_any, name_of
from raftlog.transport.backoff import Backoff
from raftlog.transport.client.consistency import Level


class HandlerCalls:
    """The calls of all attempts at one event.

    A command's idempotency key consists of the event's key, the command, and how often the attempt has sent that
    command before. So a repeated attempt repeats no command, even if it sends its commands in another order.
    """

    def __init__(self, dispatcher: Dispatcher, group: GroupId, handler: Handler, key: str) -> None:
        self._dispatcher = dispatcher
        self._group = group
        self._handler = handler
        self.key = key
        self._sent = Counter[str]()
        self._rejected = set[str]()
        """The keys of commands that had no effect. Such a key would return the same error for ever."""
        self.last_rejection = ""
        """Why a call of the current attempt is being retried; empty if none is."""

    def begin_attempt(self) -> None:
        self._sent.clear()
        self.last_rejection = ""

    async def run(self, machine_name: str, method: Method[..., ..., Any], body: bytes) -> Any:
        """Run an encoded call until it has a result. An empty name stands for the handler's own state machine."""
        machine = self._machine(machine_name, method)
        key = "" if is_query(method) else self._next_key(machine.name, body)
        request = Request(
            machine=machine,
            body=body,
            level=Level.LINEARIZABLE if is_query(method) else None,
            permit=None,
            version=version_of(method),
            key=key,
            caller=HANDLER,
        )
        backoff = Backoff()
        while reason := _why_retry(result := (await self._dispatcher.run(request)).result):
            self.last_rejection = f"{method.call.where}: {reason}"
            await asyncio.sleep(backoff.next())
        self.last_rejection = ""
        if result.kind in (Kind.ERROR, Kind.BAD_COMMAND, Kind.SKIPPED):
            self._rejected.add(key)
        return decode_result(method, result)

    def _machine(self, name: str, method: Method[..., ..., Any]) -> RunningMachine:
        node, own_class = self._dispatcher.node, self._handler.machine
        machine = find_machine(node, name or without_shard(name_of(node, self._group)), match_any, "")
        if not name and not issubclass(machine.kind, Machine):  # simulations run the class in a wrapper
            machine = machine._replace(kind=own_class)
        if not any(vars(base).get(method.name) is method for base in machine.kind.__mro__):
            reason = f"{machine.name} has no such method: name its state machine with delivery.machine(...)"
            raise CallFailed(method.call.where, Refusal(reason))
        return machine

    def _next_key(self, machine: str, body: bytes) -> str:
        command = f"{self.key} {machine} {hashlib.sha256(without_unset_fields(body)).hexdigest()}"
        while True:
            self._sent[command] += 1
            if (key := f"{command} {self._sent[command]}") not in self._rejected:
                return key


def _why_retry(result: Result) -> str:
    """Return the reason for a result that may be different on a retry, or an empty string."""
    if result.kind not in (Kind.FAILED, Kind.UNKNOWN, Kind.BAD_COMMAND):
        return ""
    refusal = msgspec.msgpack.decode(result.body, type=UnknownCallRefusal)
    return refusal.reason if result.kind is Kind.UNKNOWN or refusal.retry_after else ""
