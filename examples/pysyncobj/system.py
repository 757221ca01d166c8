"""PySyncObj as a system under test: its nodes, its clients, its workloads."""

import asyncio
import itertools
import sys
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from examples.pysyncobj.setting import NodeSetting
from jepsen_like.adapter import (
    DEADLINE,
    CheckerVerdict,
    Host,
    Index,
    Network,
    NodeCluster,
    Refusal,
    Request,
    Trial,
    Workload,
    reserve_ports,
)
from jepsen_like.check import History, Value
from jepsen_like.faults import AnyFault, Transfer
from raftlog import CallFailed, CallUnknown

COMMAND = (sys.executable, "-m", "examples.pysyncobj.node")
_POLL = 0.1


class SyncObjClient:
    """A client that moves to the next node after a connection error or timeout. `node` describes the protocol."""

    def __init__(self, addresses: Sequence[str], deadline: float = DEADLINE) -> None:
        self._addresses = itertools.cycle(addresses)
        self._deadline = deadline
        self._numbers = itertools.count(1)
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def __aenter__(self) -> SyncObjClient:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._disconnect()

    async def call(self, f: str, value: Value = None, key: Value = None) -> Any:
        """Send an operation to a node, and return the result.

        Raises:
            CallFailed: the operation certainly did not take effect.
            CallUnknown: the operation may have taken effect.
        """
        try:
            async with asyncio.timeout(self._deadline):
                reader, writer = await self._connected(f)
                number = next(self._numbers)
                request = {"id": number, "f": f, "key": key, "value": value}
                writer.write(msgspec.json.encode(request) + b"\n")
                while line := await reader.readline():
                    answer = msgspec.json.decode(line)
                    if answer["id"] == number:
                        return _result(f, answer)
        except (OSError, TimeoutError) as error:
            await self._disconnect()
            raise CallUnknown(f, Refusal(str(error) or f"no answer within {self._deadline:g} s")) from None
        await self._disconnect()
        raise CallUnknown(f, Refusal("the node closed the connection"))

    async def _connected(self, f: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        if self._streams is None:
            host, port = next(self._addresses).rsplit(":", 1)
            try:
                self._streams = await asyncio.open_connection(host, int(port))
            except OSError as error:
                await asyncio.sleep(_POLL)
                raise CallFailed(f, Refusal(str(error))) from None
        return self._streams

    async def _disconnect(self) -> None:
        if self._streams is not None:
            _, writer = self._streams
            self._streams = None
            writer.close()
            with suppress(OSError):
                await writer.wait_closed()


def _result(f: str, answer: Mapping[str, Any]) -> Any:
    if "failed" in answer:
        raise CallFailed(f, Refusal(answer["failed"]))
    if "unknown" in answer:
        raise CallUnknown(f, Refusal(answer["unknown"]))
    return answer["ok"]


class OnSyncObj:
    """Adapts a `jepsen_like` workload so that its operations run on PySyncObj."""

    machine = "registers and a counter"

    def __init__(self, workload: Workload) -> None:
        self._workload = workload
        self.first, self.next, self.last = workload.first, workload.next, workload.last

    async def perform(self, client: Any, request: Request, number: int) -> Value:
        return await client.call(request.f, request.value, request.key)

    def command(self, request: Request) -> bytes | None:
        """Return None, because operations are not matched against PySyncObj's log."""
        return None

    def judge(self, history: History) -> Sequence[CheckerVerdict]:
        return self._workload.judge(history)


class SyncObjNodes(NodeCluster[Host]):
    """A cluster of PySyncObj processes that implements the `Nodes` protocol of `jepsen_like`."""

    def __init__(self, trial: Trial, directory: Path, random: Random) -> None:
        names = [f"n{number}" for number in range(1, trial.nodes + 1)]
        addresses = [f"127.0.0.1:{port}" for port in reserve_ports(2 * trial.nodes)]
        raft = addresses[: trial.nodes]
        self.network = Network(dict(zip(names, raft, strict=True)), random)
        self.hosts = {
            name: Host(
                NodeSetting(
                    directory=str(directory / name),
                    name=name,
                    listen=listen,
                    machine=OnSyncObj.machine,
                    disk=trial.disk,
                    raft=address,
                    peers=tuple(each for each in raft if each != address),
                ),
                COMMAND,
            )
            for name, listen, address in zip(names, addresses[trial.nodes :], raft, strict=True)
        }
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> SyncObjNodes:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.network)
            stack.push_async_callback(self._end)
            for host in self.hosts.values():
                host.setting = msgspec.structs.replace(host.setting, routes=self.network.routes(host.name))
                await host.start()
            await self.until("a leader is known", self._all_ready)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def _end(self) -> None:
        for host in self.hosts.values():
            await host.kill()

    async def leader(self) -> str | None:
        """Return the name of the node that claims leadership in the highest term, or None."""
        leading = [(each["term"], name) for name, each in (await self._statuses()).items() if each["leads"]]
        return max(leading)[1] if leading else None

    async def hand_over(self, to: str | None) -> None:
        """Raise `NotImplementedError`, because PySyncObj has no leadership transfer."""
        raise NotImplementedError

    async def whole(self, names: Sequence[str]) -> bool:
        """Return whether all the named nodes respond. PySyncObj does not report missing data."""
        return set(names) <= set(await self._statuses())

    async def settled(self) -> Index:
        """Wait until all nodes have the same state, and stop them. Return index 0, because the journals are not
        read.
        """
        await self.until("all nodes have applied the same", self._equal)
        for host in self.hosts.values():
            await host.stop()
        return Index(0)

    async def _statuses(self) -> dict[str, dict[str, Any]]:
        found: dict[str, dict[str, Any]] = {}
        for host in self.hosts.values():
            if host.runs and not host.paused:
                try:
                    async with SyncObjClient([host.address], deadline=1.0) as client:
                        found[host.name] = await client.call("status")
                except CallFailed, CallUnknown:
                    continue
        return found

    async def _all_ready(self) -> bool:
        statuses = await self._statuses()
        return len(statuses) == len(self.hosts) and all(each["ready"] for each in statuses.values())

    async def _equal(self) -> bool:
        statuses = await self._statuses()
        found = {
            msgspec.json.encode((each["applied"], each["values"], each["sum"])) for each in statuses.values()
        }
        return len(statuses) == len(self.hosts) and len(found) == 1


class PySyncObj:
    """The `System` implementation that creates PySyncObj nodes and clients."""

    def nodes(self, trial: Trial, machine: str, directory: Path, random: Random) -> SyncObjNodes:
        return SyncObjNodes(trial, directory, random)

    def client(self, trial: Trial, addresses: Sequence[str], random: Random) -> SyncObjClient:
        return SyncObjClient(addresses)

    def can(self, fault: AnyFault) -> bool:
        """Return whether the fault may be scheduled. Disk and clock faults are allowed but have no effect."""
        return not isinstance(fault, Transfer)
