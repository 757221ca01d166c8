"""`KafkaConversation`: forwards a connection of a Kafka client, and replaces the brokers' addresses."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from struct import Struct
from typing import Any

from jepsen_like.injection.timeline import OK
from jepsen_like.injection.traffic import ApplicationTraffic, Request
from jepsen_like.real.application.relay import MessageLost, Socket
from raftlog.transport.address import Address
from statemachines.topics.errors import Code
from statemachines.topics.kafka.apis import API_VERSIONS, APIS, Api
from statemachines.topics.kafka.connection import MAX_BYTES
from statemachines.topics.kafka.schema import Malformed, read_message

_NUMBER = Struct(">I")
_HEAD = Struct(">hhIh")
"""The API key, the version, the correlation id, and the length of the client id."""
_WRITES = ("Produce", "OffsetCommit", "TxnOffsetCommit", "EndTxn")
_WITH_ADDRESSES = ("Metadata", "FindCoordinator", "DescribeCluster")


class KafkaConversation:
    """One connection to a broker. A request that the broker does not support passes unparsed."""

    def __init__(self, traffic: ApplicationTraffic, node: str, routes: Mapping[str, str]) -> None:
        self._traffic = traffic
        self._node = node
        self._routes = routes
        self._pending: dict[bytes, tuple[Api, int, Request]] = {}
        """The API, the version and the record of each request, by its encoded correlation id."""

    async def requests(self, client: Socket, node: Socket) -> None:
        while True:
            (size,) = _NUMBER.unpack(await client.reader.readexactly(_NUMBER.size))
            if size > MAX_BYTES:  # the broker closes the connection too
                raise ConnectionResetError
            frame = await client.reader.readexactly(size)
            if size >= _HEAD.size:
                with suppress(Malformed):
                    self._on_request(frame)
            await node.send(_NUMBER.pack(size) + frame)

    async def responses(self, client: Socket, node: Socket) -> None:
        while True:
            (size,) = _NUMBER.unpack(await node.reader.readexactly(_NUMBER.size))
            frame = await node.reader.readexactly(size)
            if (pending := self._pending.pop(frame[: _NUMBER.size], None)) is not None:
                frame = self._on_response(frame, *pending)
            await client.send(_NUMBER.pack(len(frame)) + frame)

    def _on_request(self, frame: bytes) -> None:
        key, version, number, name_bytes = _HEAD.unpack_from(frame)
        if key == API_VERSIONS or (api := APIS.get(key)) is None or not api.first <= version <= api.last:
            return
        message = api.read_request(version, frame, _HEAD.size + max(name_bytes, 0))
        topics = ", ".join(part["name"] for part in _structs(message.get("topics")) if part.get("name"))
        names = (f"{api.name} without a response", api.name) if message.get("acks") == 0 else (api.name,)
        request = Request(names, is_write=api.name in _WRITES, arguments=f"({topics})")
        if not self._traffic.passes_request(self._node, request):
            raise MessageLost
        if message.get("acks") != 0:
            self._pending[_NUMBER.pack(number)] = api, version, request

    def _on_response(self, frame: bytes, api: Api, version: int, request: Request) -> bytes:
        start = _NUMBER.size + api.has_tagged_response_header(version)
        message = read_message(api.response, version, frame, start, flexible=version >= api.flexible)
        error = next((part["error"] for part in _structs(message) if part.get("error")), 0)
        if not self._traffic.passes_response(request, Code(error).name if error else OK, has_run=not error):
            raise MessageLost
        if api.name not in _WITH_ADDRESSES:
            return frame
        for part in _structs(message):
            if route := self._routes.get(f"{part.get('host')}:{part.get('port')}"):
                part["port"] = Address.parse(route).port
        rewritten = bytearray(frame[: _NUMBER.size])
        api.write_response(version, rewritten, message)
        return bytes(rewritten)


def _structs(value: object) -> Iterator[dict[str, Any]]:
    """Yield all structs of a message, at any depth."""
    if isinstance(value, dict):
        yield value
        yield from _structs(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from _structs(item)
