"""The clients of `bench.watches`, and the process in which its watchers run.

Each key holds a *stamp*: the monotonic time at which its write began, in nanoseconds. All processes of a host share
that clock.
"""

import asyncio
import pathlib
import runpy
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any, Final, Literal, Protocol

import grpc
import msgspec
from google.protobuf import descriptor_pb2, message_factory

from bench.harness.processes import START_SECONDS, run_tuned
from raftlog import Client

MODULE: Final = """
from dataclasses import dataclass
from itertools import islice

from raftlog import Machine, Table, command, query

@dataclass
class Row:
    note: str
    stamp: int

class Rows(Machine):
    rows: Table[str, Row]

    def __init__(self) -> None:
        self.rows = {{}}

    @command
    def put(self, first: int, count: int, stamp: int) -> None:
        for number in range(first, first + min(count, {limit})):
            self.rows[f"row-{{number:010}}"] = Row(f"{{number:0100}}", stamp)

    @query
    def get(self, number: int) -> int:
        return self.rows[f"row-{{number:010}}"].stamp

    @query
    def latest(self, count: int, variant: int) -> int:
        return max(row.stamp for _, row in islice(self.rows.range(""), count))
"""


class Endpoint(msgspec.Struct, frozen=True):
    """A running cluster. `module` is the file of raftlog's state machine."""

    system: Literal["raftlog", "etcd"]
    addresses: tuple[str, ...]
    module: str = ""


class Plan(msgspec.Struct, frozen=True):
    """What the watchers watch: a key each, or with `scanned_rows` a scan."""

    endpoint: Endpoint
    watchers: int
    scanned_rows: int = 0
    is_distinct: bool = True


class Arrival(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A result that a watcher has received, with the monotonic time of its arrival in nanoseconds."""

    stamp: int
    at: int


class Store(Protocol):
    """A connected client."""

    async def put(self, number: int, stamp: int) -> None: ...

    async def get(self, number: int) -> None:
        """Read a key linearizably."""

    async def watch(self, plan: Plan, on_start: Callable[[], None], on_stamp: Callable[[int], None]) -> None:
        """Watch until cancelled. Each watcher calls `on_start` when it is set up, and `on_stamp` for each result."""


@asynccontextmanager
async def connect(endpoint: Endpoint) -> AsyncIterator[Store]:
    if endpoint.system == "etcd":
        async with grpc.aio.insecure_channel(
            endpoint.addresses[0], options=[("grpc.enable_http_proxy", 0)]
        ) as channel:
            yield EtcdStore(channel)
    else:
        async with Client(endpoint.addresses, deadline=START_SECONDS) as client:
            yield RaftlogStore(client, runpy.run_path(endpoint.module, run_name="rows")["Rows"])


class RaftlogStore:
    """A default `Client` of the class in `MODULE`."""

    def __init__(self, client: Client, rows: Any) -> None:
        self._client, self._rows = client, rows

    async def put(self, number: int, stamp: int) -> None:
        await self._client.call(self._rows.put, number, 1, stamp)

    async def get(self, number: int) -> None:
        await self._client.call(self._rows.get, number)

    async def watch(self, plan: Plan, on_start: Callable[[], None], on_stamp: Callable[[int], None]) -> None:
        async def follow(*call: Any) -> None:
            async with self._client.watch(*call) as stamps:
                on_stamp(await anext(stamps))
                on_start()
                async for stamp in stamps:
                    on_stamp(stamp)

        async with asyncio.TaskGroup() as tasks:
            for watcher in range(plan.watchers):
                number = watcher if plan.is_distinct else 0
                call = (self._rows.latest, plan.scanned_rows) if plan.scanned_rows else (self._rows.get,)
                tasks.create_task(follow(*call, number))


class EtcdStore:
    """A minimal client of etcd's gRPC API. All watchers share one stream, as in etcd's own client."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._messages = _etcd_messages()
        self._put: Any = channel.unary_unary("/etcdserverpb.KV/Put")
        self._range: Any = channel.unary_unary("/etcdserverpb.KV/Range")
        self._watch: Any = channel.stream_stream("/etcdserverpb.Watch/Watch")

    async def put(self, number: int, stamp: int) -> None:
        await self._put(self._encode("Request", key=b"row-%010d" % number, value=b"%0108d" % stamp))

    async def get(self, number: int) -> None:
        await self._range(self._encode("Request", key=b"row-%010d" % number))

    async def watch(self, plan: Plan, on_start: Callable[[], None], on_stamp: Callable[[int], None]) -> None:
        keys = (b"row-%010d" % number for number in range(plan.watchers))
        async for data in self._watch(self._encode("WatchRequest", create={"key": key}) for key in keys):
            response = self._messages["WatchResponse"].FromString(data)
            if response.created:
                on_start()
            for event in response.events:
                on_stamp(int(event.kv.value))

    def _encode(self, message: str, **fields: object) -> bytes:
        return bytes(self._messages[message](**fields).SerializeToString())


def _etcd_messages() -> dict[str, Any]:
    """Return classes for the few fields that the benchmark uses. Requests of all kinds have their key in field 1."""
    field = descriptor_pb2.FieldDescriptorProto
    messages: dict[str, list[dict[str, Any]]] = {
        "Request": [
            {"name": "key", "number": 1, "type": field.TYPE_BYTES},
            {"name": "value", "number": 2, "type": field.TYPE_BYTES},
        ],
        "KeyValue": [{"name": "value", "number": 5, "type": field.TYPE_BYTES}],
        "Event": [{"name": "kv", "number": 2, "type_name": "KeyValue"}],
        "WatchRequest": [{"name": "create", "number": 1, "type_name": "Request"}],
        "WatchResponse": [
            {"name": "created", "number": 3, "type": field.TYPE_BOOL},
            {"name": "events", "number": 11, "type_name": "Event", "label": field.LABEL_REPEATED},
        ],
    }
    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", syntax="proto3")
    for name, fields in messages.items():
        file.message_type.add(name=name, field=[field(**each) for each in fields])
    return dict(message_factory.GetMessages([file]))


async def _watch_until_stopped(plan: Plan) -> list[Arrival]:
    arrivals: list[Arrival] = []
    starts = asyncio.Semaphore(0)

    def on_stamp(stamp: int) -> None:
        arrivals.append(Arrival(stamp, time.monotonic_ns()))

    async with connect(plan.endpoint) as store, asyncio.TaskGroup() as tasks:
        watching = tasks.create_task(store.watch(plan, starts.release, on_stamp))
        # The first results of many different scans take minutes, so only the first of them is awaited.
        for _ in range(1 if plan.scanned_rows and plan.is_distinct else plan.watchers):
            await starts.acquire()
        print("watching", flush=True)
        await asyncio.to_thread(sys.stdin.readline)
        watching.cancel()
    return arrivals


async def _serve(results: pathlib.Path) -> None:
    """Start the watchers of each `Plan` on standard input. At the next line, stop them and write their arrivals."""
    while line := await asyncio.to_thread(sys.stdin.readline):
        arrivals = await _watch_until_stopped(msgspec.json.decode(line, type=Plan))
        await asyncio.to_thread(results.write_bytes, msgspec.msgpack.encode(arrivals))
        print("stopped", flush=True)


if __name__ == "__main__":
    run_tuned(_serve(pathlib.Path(sys.argv[1])))
