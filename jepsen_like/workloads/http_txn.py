"""The workload `http-txn`: transactions and increments on the key-value store, sent over HTTP with retries."""

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any

import msgspec

from jepsen_like.check import EventType, History, Value, Verdict, check_unique_ids
from jepsen_like.workloads.http_client import Attempts, HttpClient
from jepsen_like.workloads.list_append import Appends
from jepsen_like.workloads.workload import CheckerVerdict, Request, check_history, verdict_of
from raftlog import encode_call
from statemachines.kv import Get, IfVersion, KeyValue, Put

_COUNTER = "counter"


class HttpTransactions:
    """Elle's list-append transactions, mixed with increments and reads of a counter. `perform` takes an `HttpClient`.

    A list is one key, whose value has the elements with spaces between them. A transaction that only reads is one
    `get_many`. Any other reads its lists first, and then sends a `txn` on the condition that the lists it appends to
    are unchanged. If the condition fails, the history records the result False.

    A run is invalid unless a command was retried after an unknown outcome.
    """

    machine = "statemachines.kv:KeyValue"

    def __init__(self) -> None:
        self._appends = Appends(keys=8)
        self._attempts = Attempts()
        self._commands: dict[int, bytes] = {}
        """The encoded `txn` of each transaction, by the first element that the transaction appends."""

    def first(self) -> Iterable[Request]:
        return ()

    def next(self, random: Random, number: int) -> Request:
        if random.random() < 0.5:
            return self._appends.next(random, number)
        return Request("read") if random.random() < 0.2 else Request("increment")

    async def perform(self, client: Any, request: Request, number: int) -> Value:
        match request.f:
            case "increment":
                return await client.call("increment", {"key": _COUNTER}, self._attempts, is_command=True)
            case "read":
                text, _ = (await self._read(client, [_COUNTER]))[_COUNTER]
                return int(text or 0)
            case _:
                return await self._transact(client, request.value)

    async def _read(self, client: HttpClient, keys: Sequence[str]) -> dict[str, tuple[str, int]]:
        """Return the value and the version of each key."""
        found = await client.call("get_many", {"keys": keys}, self._attempts)
        return {
            key: (stored["value"], stored["version"]) if stored else ("", 0)
            for key, stored in zip(keys, found, strict=True)
        }

    async def _transact(self, client: HttpClient, actions: Sequence[Value]) -> Value:
        stored = await self._read(client, sorted({key for _, key, _ in actions}))
        if (first := _first_element(actions)) is None:
            return [["r", key, _elements(stored[key][0])] for _, key, _ in actions]

        texts = {key: stored[key][0] for kind, key, _ in actions if kind == "append"}
        conditions = [IfVersion(key, "==", stored[key][1]) for key in texts]
        then: list[Get | Put] = []
        for kind, key, element in actions:
            if kind == "append":
                texts[key] += f" {element}"
            then.append(Put(key, texts[key].encode()) if kind == "append" else Get(key))
        self._commands[first] = encode_call(KeyValue.txn, conditions, then)

        arguments = {"conditions": list(map(_as_json, conditions)), "then": list(map(_as_json, then))}
        outcome = await client.call("txn", arguments, self._attempts, is_command=True)
        return outcome["succeeded"] and [
            ["r", result["key"], _elements(result["value"])] if result["type"] == "get" else action
            for action, result in zip(actions, outcome["results"], strict=True)
        ]

    def command(self, request: Request) -> bytes | None:
        if request.f == "txn":
            return self._commands.get(_first_element(request.value) or 0)
        return encode_call(KeyValue.increment, _COUNTER) if request.f == "increment" else None

    def last(self) -> Iterable[Request]:
        return [*self._appends.last(), Request("read")]

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        transactions = History(
            msgspec.structs.replace(event, type=EventType.FAIL, value=None) if event.value is False else event
            for event in history
            if event.f == "txn"
        )
        counter = History(event for event in history if event.f != "txn")
        increments = History(event for event in history if event.f == "increment")
        return [
            check_history("list-append", transactions),
            check_history("counter-bounds", counter),
            verdict_of("unique-sums", check_unique_ids(increments, f="increment")),
            self._check_attempts(),
        ]

    def _check_attempts(self) -> CheckerVerdict:
        if unexpected := self._attempts.unexpected:
            return CheckerVerdict("http-retries", Verdict.INVALID, tuple(unexpected[:20]))
        if not (retried := self._attempts.retried):
            sentence = (
                "no command was retried after an unknown outcome, so the run proves nothing about retries"
            )
            return CheckerVerdict("http-retries", Verdict.UNKNOWN, (sentence,))
        causes = ", ".join(f"{count} after {cause}" for cause, count in sorted(retried.items()))
        return CheckerVerdict("http-retries", Verdict.VALID, (f"commands that were retried: {causes}",))


def _first_element(actions: Sequence[Value]) -> int | None:
    return next((element for kind, _, element in actions if kind == "append"), None)


def _elements(text: str | None) -> list[int]:
    return [int(word) for word in (text or "").split()]


def _as_json(part: IfVersion | Get | Put) -> dict[str, Any]:
    match part:
        case IfVersion():
            return {"type": "version", "key": part.key, "op": part.op, "version": part.version}
        case Get():
            return {"type": "get", "key": part.key}
        case Put():
            return {"type": "put", "key": part.key, "value": part.value.decode()}
