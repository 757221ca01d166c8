"""Generates Kafka requests from the schemas of the front end."""

import re
import struct
from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any

from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import Malformed, read_message, write_message
from tests.raftlog.server.fuzz.harness import Request, Target
from tests.raftlog.server.fuzz.values import FLOATS, SETTINGS, Values

_KEYS = {api.name: key for key, api in APIS.items()}
_FREQUENT = ["Produce", "Produce", "Fetch", "CreateTopics", "JoinGroup", "InitProducerId", "ListOffsets"]
_USUAL = {
    "timeout_ms": 1000, "session_ms": 6000, "rebalance_ms": 10, "max_wait_ms": 0, "max_bytes": 1000, "acks": -1,
    "partition": 0, "replicas": 1, "replication": 1, "leader_epoch": -1, "kind": 2, "session": 0, "session_epoch": -1,
}  # fmt: skip
"""Values with which a request gets past the first checks, by field name."""


class KafkaRequests:
    """Generates connections with a few pipelined requests each."""

    def __init__(self, target: Target, values: Values) -> None:
        self._target = target
        self._values = values
        self._members = deque([""], maxlen=4)
        """The ids that the node has given to members of consumer groups."""

    def __call__(self) -> Request:
        values = self._values
        requests = values.some(self._request, 8)
        if self._target.tls is not None and values.chance(0.95):
            message = f"\0user\0{self._target.token(values)}".encode()
            requests[:0] = [
                self._encode(_KEYS["SaslHandshake"], 1, {"mechanism": "PLAIN"}),
                self._encode(_KEYS["SaslAuthenticate"], 1, {"message": message}),
            ]
        data = values.maybe_mutate(
            b"".join(struct.pack(">i", len(request)) + request for request in requests), 0.02
        )
        return Request(("Kafka", data), partial(self._send, data, len(requests)))

    def _request(self) -> bytes:
        values = self._values
        key = values.pick(values.pick(*APIS), _KEYS[values.pick(*_FREQUENT)], values.pick(*APIS))
        tokens = deque(re.findall(r"\[|\]\??|\w+:|(?<=[:\[])\w+\??", APIS[key].request))
        version = values.random.randint(APIS[key].first, APIS[key].last)
        return values.maybe_mutate(self._encode(key, version, self._generate(_parse_fields(tokens))))

    @staticmethod
    def _encode(key: int, version: int, message: dict[str, Any]) -> bytes:
        """Encode a request, whose correlation id names the API and the version for the reader of the response."""
        is_flexible = version >= APIS[key].flexible
        request = bytearray(struct.pack(">hhhhh", key, version, key, version, 1) + b"c" + b"\0" * is_flexible)
        write_message(APIS[key].request, version, request, message, flexible=is_flexible)
        return bytes(request)

    def _generate(self, shape: Any, field: str = "") -> Any:
        values = self._values
        if isinstance(shape, dict):
            message = {name: self._generate(inner, name) for name, inner in shape.items()}
            if field == "settings" and "name" in message:
                message.update(
                    name=values.pick(*SETTINGS), value=values.pick("compact", values.numeral(), None)
                )
            return message
        if isinstance(shape, tuple):
            item, is_nullable = shape
            if values.chance(0.7 if field == "assignments" else 0.1):
                return None if is_nullable else []
            return values.some(lambda: self._generate(item, field), 2)
        if shape.endswith("?") and values.chance(0.4 if shape == "string?" else 0.05):
            return None
        match shape.rstrip("?"):
            case "string":
                return values.pick(*self._members) if field == "member" else values.text()
            case "bytes":
                return values.binary(field)
            case "uuid":
                return values.unsigned().to_bytes(16)
            case "bool":
                return values.chance(0.3)
            case "float64":
                return values.pick(*FLOATS)
            case integer:
                limit = 1 << int(integer.removeprefix("int")) - 1
                number = values.integer(-limit, limit - 1)
                return _USUAL[field] if field in _USUAL and values.chance(0.7) else number

    async def _send(self, data: bytes, count: int) -> None:
        async with self._target.connect(self._target.front_end_address) as (reader, writer):
            writer.write(data)
            for _ in range(count):
                response = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                self._remember(response)

    def _remember(self, response: bytes) -> None:
        key, version = int.from_bytes(response[:2]), int.from_bytes(response[2:4])
        if key not in (_KEYS["JoinGroup"], _KEYS["InitProducerId"]):
            return
        is_flexible = version >= APIS[key].flexible
        with suppress(Malformed):  # a mutated correlation id names the wrong schema
            message = read_message(
                APIS[key].response, version, response, 4 + is_flexible, flexible=is_flexible
            )
            self._members.extend(filter(None, [message.get("member")]))
            self._values.remember(message.get("producer"))


def _parse_fields(tokens: deque[str]) -> dict[str, Any]:
    """Return the shape of each field: the name of a primitive type, a dict, or an array's item and nullability."""
    fields = {}
    while tokens and not tokens[0].startswith("]"):
        name = tokens.popleft().removesuffix(":")
        fields[name] = _parse_type(tokens)
    return fields


def _parse_type(tokens: deque[str]) -> Any:
    if (token := tokens.popleft()) != "[":
        return token
    item = _parse_fields(tokens) if tokens[0].endswith(":") else _parse_type(tokens)
    return item, tokens.popleft() == "]?"
