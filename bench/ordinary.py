"""The ordinary classes of `bench.rollback`. As a script, it times them in one process and prints the figures as JSON.

The script also runs with the previous release, so it uses only what both releases have.
"""

import gc
import json
import sys
import time
import tracemalloc
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any

from raftlog import Context, Machine, MachineError, command, encode_call, query
from raftlog.core.entry import Command, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_machine import MACHINE

_BATCH = 500


class Values(Machine):
    """A dict that takes the calls of the key-value store's `put`, so that the usual writers can drive it."""

    name = "KeyValue"
    values: dict[str, bytes]
    writes: int = 0

    def __init__(self) -> None:
        self.values = {}

    @command
    def put(self, context: Context, key: str, value: bytes) -> int:
        self.values[key] = value
        self.writes += 1
        return self.writes


@dataclass
class Order:
    amount: int
    tags: list[str]


class Cancelled(MachineError):
    pass


class Orders(Machine):
    orders: dict[str, Order]

    def __init__(self) -> None:
        self.orders = {}

    @command
    def place(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.orders[f"order {number}"] = Order(number, ["new", f"tag {number}"])

    @command
    def pay(self, key: str) -> None:
        self.orders[key].amount += 1

    @command
    def pay_all(self) -> None:
        for order in self.orders.values():
            order.amount += 1

    @command(errors=[Cancelled])
    def fail_to_remove(self, key: str) -> None:
        del self.orders[key]
        raise Cancelled

    @query
    def total(self) -> int:
        return sum(order.amount + len(order.tags) for order in self.orders.values())


class _Replica:
    def __init__(self, entries: int) -> None:
        self.applier = Applier(Orders)
        for first in range(0, entries, 1000):
            self.apply([encode_call(Orders.place, first, min(1000, entries - first))])

    def apply(self, bodies: list[bytes]) -> None:
        index = self.applier.applied.index + 1
        commands = [Command(0, 0, 0, MACHINE, 1, body) for body in bodies]
        payload = encode_commands(commands)
        entry = create_entry(
            group=META_GROUP, at=EntryId(1, index), kind=EntryKind.COMMANDS, log_time=index, payload=payload
        )
        self.applier.apply(entry, commands)


def _seconds(work: Callable[[], object], rounds: int) -> float:
    """Return the shortest processor time of several runs."""
    times = []
    for _ in range(rounds):
        start = time.process_time()
        work()
        times.append(time.process_time() - start)
    return min(times)


def _small_command(replica: _Replica, entries: int) -> float:
    batches = ([f"order {(start + step) * 7919 % entries}" for step in range(_BATCH)] for start in count(0, _BATCH))
    calls = [[encode_call(Orders.pay, key) for key in next(batches)] for _ in range(30)]
    return _seconds(lambda: replica.apply(calls.pop()), len(calls)) / _BATCH


def _restored_bytes(chunks: list[bytes]) -> int:
    applier = Applier(Orders)
    tracemalloc.start()
    applier.restore(chunks)
    size = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    return size


def measure(entries: int) -> dict[str, float]:
    """Return the figures for a state of this many objects, in seconds or bytes."""
    gc.disable()  # a node freezes its state, so that collections skip it
    small, large = _Replica(1000), _Replica(entries)
    figures: dict[str, Any] = {"small command, 1,000 objects": _small_command(small, 1000)}
    chunks = list(large.applier.write(large.applier.capture()))
    restored: list[object] = []
    figures["restore"] = _seconds(lambda: restored.append(large.applier.rebuild(chunks)), 3)
    restored.clear()
    large.applier.restore(chunks)
    figures["small command"] = _small_command(large, entries)
    figures["scan in a query"] = _seconds(partial(large.applier.query, encode_call(Orders.total)), 9)
    numbers = count(entries)
    inserts = [[encode_call(Orders.place, next(numbers), 1) for _ in range(_BATCH)] for _ in range(9)]
    figures["insert an object"] = _seconds(lambda: large.apply(inserts.pop()), len(inserts)) / _BATCH
    figures["full garbage collection"] = _seconds(gc.collect, 3)
    figures["change every object"] = _seconds(partial(large.apply, [encode_call(Orders.pay_all)]), 1)
    figures["fail after removing a key"] = _seconds(
        lambda: large.apply([encode_call(Orders.fail_to_remove, f"order {next(numbers) - entries}")]), 3
    )
    del large
    figures["bytes for each object"] = _restored_bytes(chunks) / entries
    return figures


if __name__ == "__main__":
    json.dump(measure(int(sys.argv[1])), sys.stdout)
