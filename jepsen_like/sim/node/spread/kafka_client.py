"""A simulated Kafka client's connections, which delay and lose messages, and its routing by Metadata."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Literal, TypeAlias

from jepsen_like.sim.node.kafka_brokers import SimBroker
from jepsen_like.sim.node.world import World
from raftlog.machine.call_errors import CallError
from raftlog.testing.network import SimNetwork
from raftlog.util.picklable_error import Portable
from statemachines.topics.errors import Code
from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.schema import Message, read_message, write_message
from statemachines.topics.transactions import TopicPartition

Target: TypeAlias = TopicPartition | Literal["coordinator", "any"]
_APIS = {api.name: api for api in APIS.values()}
_RETRIABLE = (
    Code.LEADER_NOT_AVAILABLE,
    Code.NOT_LEADER_OR_FOLLOWER,
    Code.REQUEST_TIMED_OUT,
    Code.COORDINATOR_LOAD_IN_PROGRESS,
    Code.COORDINATOR_NOT_AVAILABLE,
    Code.NOT_COORDINATOR,
    Code.NOT_ENOUGH_REPLICAS,
)
_TIMEOUT, _MAX_BACKOFF = 0.5, 0.2
_LATE, _LOST = 0.06, 0.03
"""The share of requests that arrive after the client has given up their connection, and that lose their response."""
_LATE_END = 0.3
"""The share of EndTxn requests that arrive after about the first batch of the next transaction."""


class Rejected(Portable, Exception):
    """A request has ended with an error that Kafka's clients do not retry."""

    def __init__(self, api: str, code: int) -> None:
        super().__init__(f"{api} gets {Code(code).name}")
        self.code = code


class KafkaClient:
    """Sends one request at a time. After a request without a response, it uses a new connection, as real clients do."""

    def __init__(
        self,
        world: World,
        name: str,
        network: SimNetwork,
        hosts: Sequence[str],
        on_metadata: Callable[[Message], None] = lambda _: None,
    ) -> None:
        self.name = name
        self.random = world.random_for(f"Kafka client {name}")
        self._world = world
        self._network = network
        self._hosts = hosts
        self._on_metadata = on_metadata
        self._routes: dict[Target, str] = {}
        self._connections: dict[str, _Connection] = {}
        self._sent = 0
        self._late: dict[int, list[Callable[[], None]]] = {}
        """The delayed requests, by the number of the later request that they just precede."""

    async def request(self, target: Target, api: str, version: int, **fields: Any) -> Message:
        """Send a request until it succeeds, and return the response. Raises `Rejected`."""
        backoff = 0.01
        while True:
            if host := await self._locate(target):
                response = await self._exchange(host, api, version, fields)
                if response is not None and (code := _error_in(response)) not in _RETRIABLE:
                    if code:
                        raise Rejected(api, code)
                    return response
            self._routes.pop(target, None)
            await asyncio.sleep(backoff)
            backoff = min(3 * backoff, _MAX_BACKOFF)

    async def abandon(self, target: Target, api: str, version: int, **fields: Any) -> None:
        """Send a request that arrives late, and do not retry it."""
        if host := await self._locate(target):
            await self._exchange(host, api, version, fields, is_late=True)

    async def _locate(self, target: Target) -> str | None:
        if target in self._routes:
            return self._routes[target]
        host = self.random.choice(self._hosts)
        if target == "any":
            return host
        if target == "coordinator":
            if (found := await self._exchange(host, "FindCoordinator", 3, {"key": self.name})) and found[
                "host"
            ]:
                self._routes[target] = found["host"]
        elif found := await self._exchange(host, "Metadata", 8, {"topics": [target[0]], "create": False}):
            self._on_metadata(found)
            hosts, (topic,) = {broker["id"]: broker["host"] for broker in found["brokers"]}, found["topics"]
            if topic["error"] not in _RETRIABLE and target[1] >= len(topic["partitions"]):
                raise Rejected("Metadata", Code.UNKNOWN_TOPIC_OR_PARTITION)
            for part in topic["partitions"]:
                if part["leader"] in hosts:
                    self._routes[target[0], part["partition"]] = hosts[part["leader"]]
        return self._routes.get(target)

    async def _exchange(
        self, host: str, api: str, version: int, fields: Message, *, is_late: bool = False
    ) -> Message | None:
        """Send a request once, and return its response unless the connection fails."""
        world, connection = self._world, self._connections.pop(host, None)
        if connection is None or not connection.is_open:
            if (broker := SimBroker.at(self._network, host)) is None:
                return None
            connection = _Connection(self._network, self.name, host, broker)
        self._sent += 1
        for send_late in self._late.pop(self._sent, ()):
            world.effects.count("late-kafka-request")
            send_late()
        flight, arrival = world.trace.serial(), world.loop.create_future()
        world.trace.note(self.name, "invoke", f"{api} at {host}: {_text(fields)}", flight=flight)
        send = partial(connection.send, api, version, fields, arrival.set_result)
        fate = self.random.random() if world.call_faults.on_step is not None else 1.0
        if api == "EndTxn" and fate < _LATE_END:
            self._late.setdefault(self._sent + self.random.randint(5, 6), []).append(send)
        elif is_late or fate < _LATE:
            self._late.setdefault(self._sent + self.random.randint(2, 8), []).append(send)
        else:
            send()
            if not _LATE_END <= fate < _LATE_END + _LOST:
                await asyncio.wait([arrival], timeout=_TIMEOUT)
        response: Message | None = arrival.result() if arrival.done() else None
        if response is None:
            world.outcomes["unknown"] += 1
            world.trace.note(self.name, "unknown", api, flight=flight)
            return None
        self._connections[host] = connection
        code = Code(_error_in(response))
        world.outcomes["failed" if code else "acknowledged"] += 1
        world.trace.note(self.name, "fail" if code else "ok", f"{api}: {code.name}", flight=flight)
        return response


class _Connection:
    """The handlers of one connection, behind the network's delays."""

    def __init__(self, network: SimNetwork, client: str, host: str, broker: SimBroker) -> None:
        self._to_broker = partial(network.carry, client, host)
        self._to_client = partial(network.carry, host, client)
        self._broker = broker
        self._is_closed = False
        self._handlers = broker.front_end.handlers(self._close)

    @property
    def is_open(self) -> bool:
        return self._broker.is_up and not self._is_closed

    def send(
        self, name: str, version: int, fields: Message, respond: Callable[[Message | None], None]
    ) -> None:
        async def handle() -> None:
            api, response = _APIS[name], None
            request = {**_recoded(api.request, version, fields), "version": version}
            try:
                if self.is_open:
                    response = _recoded(api.response, version, await self._handlers[name](request))
            except ConnectionError, CallError:
                self._close()
            self._to_client(partial(respond, response if self.is_open else None))

        self._to_broker(partial(self._broker.start, handle))

    def _close(self) -> None:
        self._is_closed = True


def in_partition(place: TopicPartition, **fields: object) -> list[Message]:
    """Return the `topics` of a request about one partition."""
    return [{"name": place[0], "partitions": [{"partition": place[1], **fields}]}]


def partitions_in(response: Message) -> Iterator[Message]:
    for topic in response.get("topics", ()):
        if isinstance(partitions := topic.get("partitions"), list):
            yield from partitions


def _error_in(response: Message) -> int:
    codes = (
        part.get("error", 0) for part in (response, *response.get("topics", ()), *partitions_in(response))
    )
    return next((code for code in codes if code not in (Code.NONE, Code.OPERATION_NOT_ATTEMPTED)), Code.NONE)


def _recoded(schema: str, version: int, message: Message) -> Message:
    """Return a copy of a message with exactly the fields that its receiver would decode."""
    encoded = bytearray()
    write_message(schema, version, encoded, message)
    return read_message(schema, version, bytes(encoded), 0)


def _text(value: object) -> str:
    if isinstance(value, dict):
        return " ".join(f"{name}={_text(field)}" for name, field in value.items() if name != "records")
    return f"[{', '.join(map(_text, value))}]" if isinstance(value, list) else str(value)
