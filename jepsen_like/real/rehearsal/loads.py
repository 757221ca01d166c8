"""The checked workloads of a rehearsal. To add a workload, add a `Load` to `LOADS`."""

import asyncio
import heapq
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from functools import partial
from random import Random
from time import monotonic_ns
from typing import Any, TypeAlias

import msgspec

from jepsen_like.check import Event, EventType, History, Value
from jepsen_like.real.rehearsal.cells import Cells
from jepsen_like.real.rehearsal.configuration import CELLS, STORE
from jepsen_like.real.rehearsal.deployment import Deployment, until
from jepsen_like.real.rehearsal.program import TIME_LIMIT
from jepsen_like.real.rehearsal.report import LoadResult, Violation
from jepsen_like.real.runs.clients import FIRST_AND_LAST_CLIENT, Clients, Connect
from jepsen_like.workloads.http_client import HttpClient
from jepsen_like.workloads.kafka_client import KafkaClient, TransactionalClient
from jepsen_like.workloads.register import Registers
from jepsen_like.workloads.rest_register import RestRegisters
from jepsen_like.workloads.sql_append import SqlAppends, SqlDriver
from jepsen_like.workloads.topic_log import TopicLog
from jepsen_like.workloads.topic_transactions import TOPICS, TopicTransactions
from jepsen_like.workloads.workload import Request, Workload
from raftlog import CallFailed, CallUnknown, Client

Entrance: TypeAlias = Callable[[Deployment, Random], AbstractAsyncContextManager[Any]]
"""A factory for the kind of client that the workload's `perform` takes."""
CLIENTS_PER_ENTRANCE = 2
_CALL_SECONDS = 20.0


@dataclass(frozen=True, kw_only=True)
class Load:
    """A workload whose clients connect through several entrances, and record one history."""

    workload: Callable[[], Workload]
    entrances: Mapping[str, Entrance]
    """The first entrance also makes the setup calls and the final reads."""
    is_write: Callable[[Event], bool]
    """Whether a successful completion shows that the log accepts commands."""
    rate: float
    """Operations per client and second."""


class CellRegisters(Registers):
    """The register workload on a user's class, with keys for every shard."""

    machine = f"{Cells.__module__}:Cells"

    def __init__(self) -> None:
        super().__init__(keys=12)

    def call(self, request: Request) -> tuple[Any, ...]:
        match request.f:
            case "read":
                return Cells.get, request.key
            case "write":
                return Cells.put, request.key, request.value
            case _:
                return Cells.swap, request.key, *request.value

    def result(self, request: Request, answer: Any) -> Value:
        return answer


def _python(deployment: Deployment, random: Random, machine: str = STORE) -> Client:
    tls = deployment.tls_files("app")
    return Client(deployment.addresses(), tls=tls, machine=machine, deadline=_CALL_SECONDS, random=random)


def _through_proxy(machine: str, *, idempotency_keys: bool) -> Entrance:
    return lambda deployment, random: HttpClient(
        [f"{deployment.proxy_url}/machines/{machine}"],
        random,
        idempotency_keys=idempotency_keys,
        tls=deployment.ssl_context(),
        token=deployment.tokens["app"],
        attempt_seconds=_CALL_SECONDS,
        behind_proxy=True,
    )


def _driver(deployment: Deployment, random: Random) -> SqlDriver:
    tls = deployment.tls_files("app")
    return SqlDriver(deployment.addresses(), tls=tls, machine="sql", timeout=_CALL_SECONDS)


def _kafka(deployment: Deployment, random: Random) -> KafkaClient:
    tls = deployment.ssl_context("app")
    return KafkaClient(deployment.addresses("kafka"), "numbers", random, tls=tls, timeout=_CALL_SECONDS)


def _transactional(deployment: Deployment, random: Random) -> TransactionalClient:
    tls = deployment.ssl_context("app")
    return TransactionalClient(deployment.addresses("kafka"), TOPICS, random, tls=tls, timeout=_CALL_SECONDS)


LOADS: Mapping[str, Load] = {
    "store": Load(
        workload=RestRegisters,
        entrances={"python": _python, "nginx": _through_proxy(STORE, idempotency_keys=True)},
        is_write=lambda event: event.f == "write",
        rate=3,
    ),
    "cells": Load(
        workload=CellRegisters,
        entrances={"python": partial(_python, machine=CELLS)},
        is_write=lambda event: event.f == "write",
        rate=3,
    ),
    "sql": Load(
        workload=SqlAppends,
        entrances={"driver": _driver, "rqlite": _through_proxy("sql", idempotency_keys=False)},
        is_write=lambda event: any(kind == "append" for kind, _, _ in event.value),
        rate=1,
    ),
    "topics": Load(
        workload=TopicLog, entrances={"kafka": _kafka}, is_write=lambda event: event.f == "append", rate=2
    ),
    "transactions": Load(
        workload=TopicTransactions,
        entrances={"kafka": _transactional},
        is_write=lambda event: event.f == "commit",
        rate=2,
    ),
}


class RunningLoad:
    """The clients of one `Load` during a rehearsal."""

    def __init__(self, name: str, load: Load, deployment: Deployment, random: Random) -> None:
        def connector(entrance: Entrance) -> Connect:
            return lambda _, client_random: entrance(deployment, client_random)

        self.name = name
        self._load = load
        self._workload = load.workload()
        self._connect_first = partial(next(iter(load.entrances.values())), deployment, random)
        self._clients = {
            name: Clients(
                self._workload,
                (),
                rate=load.rate,
                random=Random(random.random()),
                connect=connector(entrance),
            )
            for name, entrance in load.entrances.items()
        }
        self._began = 0
        self._counted: dict[str, int] = dict.fromkeys(self._clients, 0)
        """How many events of each entrance's history `_count_new_writes` has read."""
        self._writes = 0
        self._last_write: dict[str, int] = {}
        """When the latest write through each entrance succeeded, in nanoseconds on the monotonic clock."""

    @property
    def writes(self) -> int:
        """The number of successful writes so far."""
        self._count_new_writes()
        return self._writes

    @property
    def successes(self) -> int:
        return sum(clients.counts["ok"] for clients in self._clients.values())

    async def set_up(self) -> None:
        """Make the workload's setup calls, which must be idempotent. Raises Violation."""

        async def succeeds(requests: Sequence[Request]) -> bool:
            try:
                async with self._connect_first() as client:
                    for request in requests:
                        await self._workload.perform(client, request, FIRST_AND_LAST_CLIENT)
            except CallFailed, CallUnknown:
                return False
            return True

        if requests := list(self._workload.first()):
            await until(f"{self.name} is set up", lambda: succeeds(requests))

    async def run(self) -> None:
        """Run the clients until `finish`. Raises Violation if the writes through an entrance stall."""
        self._began = monotonic_ns()
        async with asyncio.TaskGroup() as tasks:
            running = [tasks.create_task(each.run(CLIENTS_PER_ENTRANCE)) for each in self._clients.values()]
            while (await asyncio.wait(running, timeout=1))[1]:
                if stalled := self._without_write_since(monotonic_ns() - int(TIME_LIMIT * 1e9)):
                    raise Violation(
                        f"{self.name}: no write through {stalled[0]} succeeded for {TIME_LIMIT:g} s; "
                        f"the last error was: {self._last_error(stalled[0])}"
                    )

    async def finish(self) -> None:
        """Wait for one more write through each entrance, and then stop the clients."""
        now = monotonic_ns()
        while self._without_write_since(now):  # noqa: ASYNC110 - `run` enforces the time limit
            await asyncio.sleep(0.2)
        for clients in self._clients.values():
            clients.stop()

    async def read_all(self) -> None:
        """Make the workload's final reads. Raises Violation if the reads stall."""
        clients = next(iter(self._clients.values()))
        async with asyncio.TaskGroup() as tasks:
            reading, successes = tasks.create_task(clients.read_all()), self.successes
            while (await asyncio.wait([reading], timeout=TIME_LIMIT))[1]:
                if successes == self.successes:
                    raise Violation(f"{self.name}: no final read succeeded for {TIME_LIMIT:g} s")
                successes = self.successes

    def history(self) -> History:
        """Merge the entrances' histories, which were recorded on one clock."""
        recordings = (
            [msgspec.structs.replace(event, process=f"{name} {event.process}") for event in clients.history]
            for name, clients in self._clients.items()
        )
        # At equal times an invocation comes first, which makes operations concurrent instead of ordered.
        merged = heapq.merge(*recordings, key=lambda event: (event.time, event.type is not EventType.INVOKE))
        return History(msgspec.structs.replace(event, index=index) for index, event in enumerate(merged))

    def check(self, history: History) -> LoadResult:
        """Run the workload's checkers on the merged history."""
        operations = {name: dict(clients.counts) for name, clients in self._clients.items()}
        verdicts = self._workload.judge(history) if history else ()
        return LoadResult(operations=operations, verdicts=tuple(verdicts))

    def _without_write_since(self, time: int) -> list[str]:
        self._count_new_writes()
        return [name for name in self._clients if self._last_write.get(name, self._began) < time]

    def _count_new_writes(self) -> None:
        for name, clients in self._clients.items():
            for event in clients.history.events[self._counted[name] :]:
                if event.type is EventType.OK and self._load.is_write(event):
                    self._writes += 1
                    self._last_write[name] = event.time or 0
            self._counted[name] = len(clients.history)

    def _last_error(self, entrance: str) -> str:
        events = reversed(self._clients[entrance].history.events)
        return next((str(event.error) for event in events if event.error), "none")
