"""What transactions cost a class with a dict of dataclasses, beside the same work in plain Python.

The class runs in a node's applier, so its costs include decoding, the sandbox and the digest of the writes.
"""

import gc
import tracemalloc
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import batched, count
from typing import Any, Final

import msgspec

from bench.breadth.loads import in_sequence
from bench.breadth.meter import Load, Meter, Series
from raftlog import Machine, MachineError, command, encode_call, query
from raftlog.core.entry import Command, EntryKind, create_entry, encode_commands
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_machine import MACHINE

_BATCH: Final = 500
"""The commands of one log entry."""


@dataclass
class Order:
    amount: int
    tags: list[str]


class Cancelled(MachineError):
    pass


class PlainOrders:
    def __init__(self) -> None:
        self.orders: dict[str, Order] = {}

    def place(self, first: int, count: int) -> None:
        for number in range(first, first + count):
            self.orders[f"order {number}"] = Order(number, ["new", f"tag {number}"])

    def pay(self, key: str) -> None:
        self.orders[key].amount += 1

    def pay_all(self) -> None:
        for order in self.orders.values():
            order.amount += 1

    def total(self) -> int:
        return sum(order.amount + len(order.tags) for order in self.orders.values())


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

    def apply(self, bodies: Iterable[bytes]) -> None:
        index = self.applier.applied.index + 1
        commands = [Command(0, 0, 0, MACHINE, 1, body) for body in bodies]
        payload = encode_commands(commands)
        entry = create_entry(
            group=META_GROUP, at=EntryId(1, index), kind=EntryKind.COMMANDS, log_time=index, payload=payload
        )
        self.applier.apply(entry, commands)


async def measure(meter: Meter) -> None:
    gc.disable()  # a node freezes its state, so that collections skip it
    entries, calls = meter.scaled(100_000, 1000), meter.scaled(2000)
    replica, plain = _Replica(entries), PlainOrders()
    chunks = list(replica.applier.write(replica.applier.capture()))
    replica.applier.restore(chunks)
    await meter.compare(
        "full garbage collection, per object", {"raftlog": in_sequence(_collect_all, 1, each=entries)}
    )
    plain.place(0, entries)

    async def compare(title: str, method: str, arguments: Iterable[tuple[Any, ...]], each: int = 1) -> None:
        """Time a command on both sides, with a new part of `arguments` in each round."""
        listed, function = list(arguments), getattr(plain, method)
        size, unused = len(listed) // meter.size.rounds, iter(listed)
        encoded = batched([encode_call(getattr(Orders, method), *call) for call in listed], size, strict=True)

        def apply() -> int:
            for bodies in batched(next(encoded), _BATCH, strict=False):
                replica.apply(bodies)
            return size * each

        direct = in_sequence(lambda _: function(*next(unused)), size, each=each)
        await meter.compare(title, {"plain Python": direct, "raftlog": apply})

    def per_object(work: Callable[[], object]) -> Load:
        return in_sequence(lambda _: work(), 1, each=entries)

    numbers, restored, data = (
        range(calls * meter.size.rounds),
        list[object](),
        msgspec.msgpack.encode(plain.orders),
    )
    await compare("change a field", "pay", ((f"order {number * 7919 % entries}",) for number in numbers))
    total = encode_call(Orders.total)
    scans = {
        "plain Python": per_object(plain.total),
        "raftlog": per_object(lambda: replica.applier.query(total)),
    }
    await meter.compare("scan in a query, per object", scans)
    restores: dict[str, Callable[[], object]] = {
        "msgspec": lambda: restored.append(msgspec.msgpack.decode(data, type=dict[str, Order])),
        "raftlog": lambda: restored.append(replica.applier.rebuild(chunks)),
    }
    await meter.compare(
        "restore, per object", {name: per_object(each) for name, each in restores.items()}, rounds=1
    )
    for name, restore in restores.items():
        baseline = None if name == "msgspec" else "memory per object: msgspec"
        meter.report(Series(f"memory per object: {name}", "bytes", [_allocated(restore) / entries], baseline))
    restored.clear()
    await compare("change every object, per object", "pay_all", [()] * meter.size.rounds, each=entries)
    removed = count()
    removals = {
        "copy of a plain dict": per_object(plain.orders.copy),
        "raftlog": per_object(
            lambda: replica.apply([encode_call(Orders.fail_to_remove, f"order {next(removed)}")])
        ),
    }
    await meter.compare("fail after removing a key, per object", removals)
    await compare("insert an object", "place", ((entries + number, 1) for number in numbers))


def _collect_all(_: int) -> None:
    gc.unfreeze()
    gc.collect()


def _allocated(work: Callable[[], object]) -> int:
    """Return the bytes that `work` allocates and keeps."""
    tracemalloc.start()
    work()
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return size
