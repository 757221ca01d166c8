"""The running digest covers what commands write: every difference of a value or a place, and nothing else."""

import bisect
from collections import Counter, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from ipaddress import IPv6Address, IPv6Interface, IPv6Network
from itertools import count
from pathlib import PurePosixPath
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from sortedcontainers import SortedList
from xxhash import xxh3_64_intdigest

from raftlog import Machine, Table, command, encode_call
from raftlog.core.deployment import Marked
from raftlog.core.digests import have_same_results
from raftlog.core.versions import DIGESTS_WRITES, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_kinds import digest_writes
from raftlog.machine.tracking.write_digest import canonical
from raftlog.node.results.expected_results import ExpectedResults, record_of
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from tests.raftlog.machine.tracking.support import Node, machine_with, then_reject
from tests.support.logs import Log, sessionless


@dataclass
class Order:
    amount: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass
class Ticket:
    id: UUID
    notes: list[str]
    is_open: bool = True


@attrs.define
class Attrs:
    amount: int = 0


class Model(pydantic.BaseModel):
    amount: int = 0
    _hidden: int = 0


class Struct(msgspec.Struct):
    amount: int = 0


class Color(Enum):
    RED = "red"


Shop = machine_with(
    number=(int, int),
    other=(int, int),
    price=(float, float),
    counts=(dict[str, int], lambda: Counter(a=1, b=1)),
    items=(list[int], lambda: [0, 0, 5, 7]),
    queue=(list[int], lambda: deque([3, 4], maxlen=2)),
    ranks=(list[int], lambda: SortedList([1, 2])),
    tags=(set[int], lambda: {1, 2}),
    orders=(dict[str, Order], lambda: {"a": Order(), "b": Order()}),
    line=(list[Order], lambda: [Order() for _ in range(200)]),
    tickets=(list[Ticket], lambda: [Ticket(UUID(int=1), ["x"]), Ticket(UUID(int=2), [])]),
    by_price=(dict[float, Order], lambda: {1.0: Order()}),
    grid=(tuple[list[int], list[int]], lambda: ([], [])),
    objects=(tuple[Attrs, Model, Struct], lambda: (Attrs(), Model(), Struct())),
    rows=(Table[int, int], Table),
)


def digest_after(*steps, cls=Shop, level=DIGESTS_WRITES):
    node = Node(cls, level)
    for step in steps:
        node.restart() if step == "restart" else node.commit(step)
    return node.applier.digest


WRITES = {
    "attribute": lambda shop, x: setattr(shop, "number", x + 1),
    "float": lambda shop, x: setattr(shop, "price", x + 0.5),
    "which attribute": lambda shop, x: setattr(shop, ("number", "other")[x], 1),
    "entry": lambda shop, x: shop.counts.update(c=x),
    "which key": lambda shop, x: shop.counts.update("ab"[x]),
    "which key is removed": lambda shop, x: shop.counts.pop("ab"[x]),
    "appended": lambda shop, x: shop.items.append(x),
    "order of appends": lambda shop, x: shop.items.extend([x, 1 - x]),
    "inserted": lambda shop, x: shop.items.insert(0, x),
    "which index": lambda shop, x: shop.items.__setitem__(x, 9),
    "which item is removed": lambda shop, x: shop.items.pop(2 + x),
    "sorted": lambda shop, x: shop.items.sort(reverse=bool(x)),
    "deque": lambda shop, x: shop.queue.append(x),
    "sorted list": lambda shop, x: shop.ranks.add(x),
    "set": lambda shop, x: shop.tags.add(x + 5),
    "which member is removed": lambda shop, x: shop.tags.remove(x + 1),
    "new object": lambda shop, x: shop.orders.update(c=Order(0, [str(x)])),
    "dataclass": lambda shop, x: setattr(shop.orders["a"], "amount", x + 1),
    "attrs": lambda shop, x: setattr(shop.objects[0], "amount", x + 1),
    "model": lambda shop, x: setattr(shop.objects[1], "amount", x + 1),
    "private attribute": lambda shop, x: setattr(shop.objects[1], "_hidden", x + 1),
    "struct": lambda shop, x: setattr(shop.objects[2], "amount", x + 1),
    "which object": lambda shop, x: setattr(shop.tickets[x], "is_open", False),
    "which inner list": lambda shop, x: shop.tickets[x].notes.append("new"),
    "list in a tuple": lambda shop, x: shop.grid[0].append(x),
    "moved object": lambda shop, x: (
        shop.line.append(shop.orders.pop("a")),
        shop.line[-1].tags.append(str(x)),
    ),
    "row": lambda shop, x: shop.rows.update({1: x}),
    "which row": lambda shop, x: shop.rows.update({x: 1}),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=list(WRITES))
def test_another_value_or_place_gives_another_digest(write):
    first, second = (digest_after(lambda shop, *, x=x: write(shop, x)) for x in (0, 1))
    assert first != second
    assert have_same_results(first, second)
    assert first == digest_after("restart", lambda shop: write(shop, 0))


def test_an_earlier_level_covers_no_writes():
    steps = (lambda shop, *, x=x: setattr(shop, "number", x) for x in (1, 2))
    cls = machine_with(number=(int, int))
    assert len({digest_after(step, cls=cls, level=DIGESTS_WRITES - 1) for step in steps}) == 1


LOOPS = {
    "counts": lambda shop, x: shop.counts.update([str(x)]),
    "a new dict": lambda shop, x: setattr(shop, "counts", Counter({**shop.counts, str(x): x})),
    "sum": lambda shop, x: setattr(shop, "number", shop.number + x),
    "maximum": lambda shop, x: x > shop.counts["a"] and shop.counts.__setitem__("a", x),
    "set": lambda shop, x: shop.tags.add(x),
    "removals": lambda shop, x: shop.items.remove(x),
    "insertions": lambda shop, x: bisect.insort(shop.items, x),
    "items": lambda shop, x: shop.items.__setitem__(x % 4, x),
    "fields": lambda shop, x: setattr(shop.line[x], "amount", x),
    "rows": lambda shop, x: shop.rows.update({x: x}),
}


@pytest.mark.parametrize("write", LOOPS.values(), ids=list(LOOPS))
def test_the_order_of_writes_does_not_count(write):
    steps = (lambda shop, *, xs=xs: [write(shop, x) for x in xs] for xs in ([0, 5, 7], [7, 0, 5]))
    assert len(set(map(digest_after, steps))) == 1


def scribble(shop):
    shop.number = int("0")
    shop.price = float("0")
    shop.counts["a"] = shop.counts.pop("a")
    shop.items.append(object())
    shop.items[0] = 0
    shop.tags.add(9)
    shop.tags.remove(9)
    shop.orders["a"] = shop.orders["a"]
    shop.items.pop()


def test_only_net_changes_count():
    def shift(shop):
        shop.items.append(1)
        shop.items.pop()

    assert digest_after(scribble) == digest_after(shift)


def test_queries_failures_and_removed_objects_do_not_count():
    def remove(shop, value):
        order = shop.line.pop()
        order.amount = value
        order.tags.append(1j)

    first, second = Node(Shop), Node(Shop)
    first.look(lambda shop: shop.line.reverse())
    for node in (first, second):
        node.run(then_reject(lambda shop, *, node=node: shop.items.append(id(node))))
        node.commit(lambda shop, *, node=node: remove(shop, id(node)))
        node.commit(lambda shop: shop.line[0].tags.append("first"))
    assert first.applier.digest == second.applier.digest


@pytest.mark.parametrize(
    "move, write",
    [
        (lambda shop: shop.line.pop(0), lambda shop: shop.line[100].tags.append("x")),
        (lambda shop: shop.line.__delitem__(slice(50)), lambda shop: shop.line[70].tags.append("x")),
        (lambda shop: shop.by_price.update({1: Order()}), lambda shop: shop.by_price[1].tags.append("x")),
        (
            lambda shop: shop.by_price.update({1: shop.by_price.pop(1)}),
            lambda shop: shop.by_price[1].tags.append("x"),
        ),
    ],
    ids=["near", "far", "an equal key", "a replaced key"],
)
def test_a_label_is_what_a_restore_would_give(move, write):
    assert digest_after(move, write) == digest_after(move, "restart", write)


class Flags(Machine):
    flag: int = 0

    def __init__(self):
        self.flag = 0

    @command
    def put(self) -> None:
        self.flag = FLAGS.pop()


FLAGS: list[int] = []


def test_slices_do_not_count_but_the_order_of_commands_does():
    entry, digests = Log().entry(*[sessionless(encode_call(Flags.put))] * 3), []
    for flags, until in [([3, 2, 1], 0), ([3, 2, 1], 2), ([3, 1, 2], 0)]:
        applier = Applier(Flags)
        FLAGS[:] = flags
        applier.begin(entry)
        applier.advance_to(until)
        applier.advance()
        digests.append(applier.digest)
    assert digests[0] == digests[1] != digests[2]


def test_a_migration_counts_with_its_whole_result():
    class Migrated(Machine, predecessor=Flags):
        name, version = "Flags", 2
        flags: list[int]

        def __init__(self):
            self.flags = []

        def migrate(self, old: Flags) -> None:
            self.flags = [FLAGS.pop()]

    digests = []
    for flag in (1, 1, 2):
        applier = Applier(Migrated, versions=Versions(DIGESTS_WRITES, 1))
        FLAGS[:] = [flag]
        applier.apply(Log().rise(version=2))
        digests.append(applier.digest)
    assert digests[0] == digests[1] != digests[2]
    assert have_same_results(digests[0], digests[2])


@pytest.mark.parametrize("base", [KeyValue, Locks])
def test_a_subclass_is_covered_without_the_layout_of_its_ready_made_base(base):
    cls = machine_with(base, number=(int, int))
    assert digest_writes(Node(cls).state, of_all=True) == hash_of([0, "number", 0])
    assert len({digest_after(lambda shop, *, x=x: setattr(shop, "number", x), cls=cls) for x in (1, 2)}) == 2


def test_a_value_that_a_subclass_puts_into_the_key_value_store_is_covered_by_its_event():
    cls = machine_with(KeyValue)
    steps = (lambda shop, context, *, x=x: shop.put(context, "key", x) for x in (b"1", b"2"))
    assert len({digest_after(step, cls=cls) for step in steps}) == 2


def test_a_replay_names_the_write_unless_other_code_stands_in():
    log, FLAGS[:] = Log(), [1, 2]
    entry = log.entry(sessionless(encode_call(Flags.put)))
    original, replay = Applier(Flags), Applier(Flags)
    results = original.apply(entry)
    replay.apply(entry)

    class Records:
        states, header = (), type("Header", (), {"queries_write": False})

        def pop_entries(self):
            yield record_of(entry, results, original.digest, is_ready_made=False)

    expected = ExpectedResults(replay, Records(), 0)
    mismatch = expected.compare(entry, results, replay.digest, None, {})
    assert mismatch.text == "command 1.0 (Flags.put) now writes another value"
    expected.compares_writes = False
    assert expected.compare(entry, results, replay.digest, None, {}) is None
    assert not Marked(1, original.digest).difference(Marked(1, replay.digest))


# -- the stored format: no release may change these expectations


def hash_of(*added, subtracted=()):
    added, subtracted = (
        sum(xxh3_64_intdigest(msgspec.msgpack.encode(each)) for each in arrays)
        for arrays in (added, subtracted)
    )
    return (added - subtracted) % (1 << 64)


def test_the_arrays_that_are_hashed():
    def change(shop):
        shop.number = 7
        del shop.counts["a"]
        shop.orders["b"].amount = 2
        shop.line[3].tags.append("new")
        shop.orders["c"] = Order(1, ["x"])
        shop.items[1] = 9
        shop.queue.append(5)
        shop.tags.add(3)

    node = Node(Shop)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftlog.machine.applying.applier.digest_writes", lambda machine, of_all: 0)
        node.commit(change)
    assert digest_writes(node.state) == hash_of(
        [0, "number", 7],
        [[0, "counts", "a"]],
        [0, [2, None], "amount", 2],
        [[0, 1], 1, ["new"]],
        [0, "orders", "c", ["Order", {"amount": 1, "tags": ["x"]}]],
        [0, "items", 1, 9],
        [[0, "queue"], 2, []],
        [[0, "queue"], 5],
        [[0, "tags"], 3],
        subtracted=[[[0, "queue"], 3]],
    )


@pytest.mark.parametrize(
    "value, expected",
    [
        (-float("nan"), "nan"),
        ({"b": 1.5, "a": None}, [b"\x92\xa1a\xc0", b"\x92\xa1b\xcb?\xf8\0\0\0\0\0\0"]),
        (frozenset({"a", 1}), [b"\x01", b"\xa1a"]),
        (Color.RED, "red"),
        (Decimal("1.50"), "1.50"),
        (UUID(int=1), "00000000-0000-0000-0000-000000000001"),
        (datetime(2030, 1, 2, tzinfo=UTC), ("2030-01-02T00:00:00+00:00", None)),
        (
            datetime(2030, 1, 2, tzinfo=ZoneInfo("Europe/Paris")),
            ("2030-01-02T00:00:00+01:00", "Europe/Paris"),
        ),
        ((date(2030, 1, 2), time(3), timedelta(1, 2, 3)), ["2030-01-02", ("03:00:00", None), (1, 2, 3)]),
        (PurePosixPath("a/b"), "a/b"),
        (IPv6Address("::ffff:1.2.3.4"), (bytes(10) + b"\xff\xff\1\2\3\4", None)),
        ([IPv6Network("::/8"), IPv6Interface("::1/9")], [(bytes(16), 8), (bytes(15) + b"\1", 9)]),
        (pydantic.SecretStr("word"), "word"),
        (
            Model(),
            (
                "Model",
                {"amount": 0, "__pydantic_private__": [b"\x92\xa7_hidden\0"], "__pydantic_extra__": None},
            ),
        ),
        (object(), None),
    ],
    ids=count(),
)
def test_the_canonical_forms(value, expected):
    assert canonical(value) == expected


def test_the_running_digest():
    steps = (lambda shop, *, write=write: write(shop, 1) for write in WRITES.values())
    assert f"{digest_after(*steps):016x}" == "3bf194a2e0e7b082"
