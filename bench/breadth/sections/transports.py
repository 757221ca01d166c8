"""Calls of `kv` with mutual TLS between all processes, and with direct ports, beside plain gRPC."""

from contextlib import AsyncExitStack
from functools import partial
from typing import Final

from bench.breadth.loads import in_tasks
from bench.breadth.meter import Meter, perform
from bench.harness.cluster import RaftlogNodes, issue_certificates
from bench.harness.raftlog_target import RaftlogTarget
from bench.harness.workload import KEYS, VALUE

_LARGE: Final = bytes(100_000)
_LOADS: Final[tuple[tuple[str, bytes | None, int, int], ...]] = (
    ("1 writer", VALUE, 1, 40),
    ("64 writers", VALUE, 64, 1280),
    ("1 reader", None, 1, 100),
    ("64 readers", None, 64, 2560),
    ("4 writers of 100 kB", _LARGE, 4, 16),
)
"""The title, the value to write, the callers and the calls."""


async def measure(meter: Meter) -> None:
    async with AsyncExitStack() as stack:
        targets, pids = dict[str, RaftlogTarget](), list[int]()
        for name in "gRPC", "TLS", "direct":
            (home := meter.home / name).mkdir()
            nodes = RaftlogNodes(home, flags=("--direct-port", "0") if name == "direct" else ())
            nodes.tls = issue_certificates(home) if name == "TLS" else None
            await stack.enter_async_context(nodes)
            targets[name] = await stack.enter_async_context(RaftlogTarget(nodes.addresses, tls=nodes.tls))
            pids += nodes.processes.values()
            for value in VALUE, None:
                await perform(in_tasks(partial(_call, targets[name], value), 100, 4))
        await stack.enter_async_context(meter.include(*pids))
        for title, value, callers, calls in _LOADS:
            loads = {
                name: in_tasks(partial(_call, target, value), meter.scaled(calls), callers)
                for name, target in targets.items()
            }
            await meter.compare(title, loads)


async def _call(target: RaftlogTarget, value: bytes | None, number: int) -> None:
    key = KEYS[number % 100]
    await (target.get(key) if value is None else target.put(key, value))
