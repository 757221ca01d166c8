"""An outline matches only rows that `compare` would let a sweep forget, and makes long loops decode each row once."""

import datetime as dt
from dataclasses import dataclass, field
from decimal import Decimal
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import msgspec
import pydantic
import pytest

from raftlog import Machine, Table, command, query
from raftlog.core.versions import LEVEL
from raftlog.machine.atomic import limits, sweeping, transaction
from raftlog.machine.atomic.comparison import compare
from raftlog.machine.atomic.outline import Outline
from raftlog.machine.atomic.records import rows
from raftlog.machine.atomic.value_codec import ValueCodec
from raftlog.machine.state_kinds import manage
from tests.raftlog.machine.values.support import Types


class Sums(dict):
    pass


class Line(msgspec.Struct):
    count: int = 0


class Pair(NamedTuple):
    items: list[int]


class Model(pydantic.BaseModel):
    count: int = 0
    secret: pydantic.SecretStr = pydantic.SecretStr("a")


@dataclass
class Row:
    zero: float = 0.0
    price: Decimal = Decimal("1.0")
    time: dt.time = dt.time(1)
    point: tuple[int, int] = (1, 2)
    first: list[int] = field(default_factory=lambda: [1])
    second: list[int] = field(default_factory=list)
    sums: dict[str, int] = field(default_factory=lambda: {"a": 1, "b": 1})
    ids: set[int] = field(default_factory=lambda: {1})
    buffer: bytearray = field(default_factory=bytearray)
    lines: list[Line | None] = field(default_factory=lambda: [Line(), None])
    pair: Pair = field(default_factory=lambda: Pair([]))
    model: Model = field(default_factory=Model)
    note: str | None = None


def matches_after(statement, at):
    codec, kept = ValueCodec("rows", Row), []
    values = [codec.decode(codec.encode(Row())) for _ in range(3)]
    outline = Outline(values)
    exec(statement, globals(), {"row": values[at], "other": values[1], "keep": kept.append})  # noqa: S102
    return outline.matches(iter(values))


@pytest.mark.parametrize("statement", ["pass", "keep(row.point)", "keep(row.price)", "row.first = [1]"])
def test_an_untouched_row_matches(statement):
    assert matches_after(statement, 0)


@pytest.mark.parametrize("at", [0, 2])
@pytest.mark.parametrize(
    "statement",
    [
        *("row.zero = -0.0", "row.zero = 0", "row.price = Decimal('1.00')", "row.time = dt.time(1, fold=1)"),
        *("row.first, row.second = row.second, row.first", "other.first.append(row.first.pop())", "row.first = (1,)"),
        *("del row.note", "row.more = None", "del row.note; row.more = None", "row.sums = Sums(row.sums)"),
        *("row.sums['c'] = row.sums.pop('b')", "row.sums['a'] = row.sums.pop('a')", "row.sums['a'] = True"),
        *("row.ids.add(2)", "row.buffer.append(1)", "row.lines.reverse()", "row.lines[0].count = 1"),
        *("row.pair.items.append(1)", "row.model.count = 0", "row.second = other.second", "row.note = row"),
        *("keep(row)", "keep(vars(row))", "keep(row.first)", "keep(row.ids)", "keep(row.buffer)", "keep(row.pair)"),
        *("keep(row.lines[0])", "keep(row.model)", "keep(row.model.model_fields_set)", "keep(vars(row.model))"),
    ],
)  # fmt: skip
def test_no_change_or_reference_matches(statement, at):
    assert not matches_after(statement, at)


@pytest.mark.parametrize("seed", range(60))
def test_a_match_of_any_type_agrees_with_a_comparison(seed):
    hint, make = Types(seed).any(3)
    codec, rng = ValueCodec("rows", hint), Random(seed)
    stored = [codec.to_store(make(rng)) for _ in range(4)]
    holders = [SimpleNamespace(value=codec.decode(data)) for data in stored]
    outline = Outline(holder.value for holder in holders)
    assert outline.matches(holder.value for holder in holders)
    holders[-1].value = codec.decode(codec.to_store(make(rng)))
    if outline.matches(holder.value for holder in holders):
        assert compare(holders, list(map(codec.decode, stored))) == (set(), set())


@dataclass
class Item:
    count: int
    tags: list[int]


def machine_for(work, level=LEVEL):
    class Items(Machine):
        items: Table[int, Item]

        @query
        def read(self) -> None:
            work(self.items)

        @command
        def change(self) -> None:
            work(self.items)

    manage(machine := Items(), level)
    machine.items.update((key, Item(key, [])) for key in range(1500))
    machine.capture()
    return machine


@pytest.mark.parametrize("call", ["read", "change"])
@pytest.mark.parametrize("order", [iter, reversed])
def test_a_long_loop_decodes_most_rows_once_and_holds_few(call, order, monkeypatch):
    monkeypatch.setattr(transaction, "SWEEP_BYTES", 50_000)
    open_rows, decoded = [], []

    def work(items):
        opened = items._transaction()._open(items._parts[1])
        open_rows.extend(len(opened.slots) + len(opened.held) for _ in order(items.values()))

    machine = machine_for(work)
    codec = machine.items._parts[1].type.values
    monkeypatch.setattr(codec, "decode", lambda data, decode=codec.decode: decoded.append(1) or decode(data))
    getattr(machine, call)()
    assert len(open_rows) == 1500 <= len(decoded) < 1650
    assert max(open_rows) < 260


def play(items, seed):
    """Loop over a table or a dict with rare changes, references and lookups. Return all that the call sees."""
    rng, kept, seen = Random(seed), [], []
    for _ in range(3):
        reverse = rng.random() < 0.5
        pairs = (
            items.range(reverse=reverse)
            if isinstance(items, Table)
            else ((key, items[key]) for key in sorted(items, reverse=reverse) if key in items)
        )
        for key, item in pairs:
            seen.append((key, item.count, len(item.tags)))
            near = key + rng.randrange(-30, 30)
            match rng.randrange(400):
                case 0:
                    item.count += 1
                case 1:
                    kept.append(item.tags)
                case 2 if kept:
                    rng.choice(kept).append(key)
                case 3 if near in items:
                    items[near].tags.append(key)
                case 4 if near in items:
                    items[near] = Item(-key, [])
                case 5:
                    items.pop(near, None)
                case 6:
                    items[2000 + len(seen)] = Item(0, [])
                case 7:
                    assert items.get(key, item) is item
    return seen


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("call", ["read", "change"])
def test_a_long_loop_sees_and_stores_what_a_dict_would(call, seed, monkeypatch):
    monkeypatch.setattr(transaction, "SWEEP_BYTES", 50_000)
    model, seen = {key: Item(key, []) for key in range(1500)}, []
    machine = machine_for(lambda items: seen.extend(play(items, seed)))
    getattr(machine, call)()
    assert seen == play(model, seed)
    assert (dict(machine.items) == model) == (call == "change")


@pytest.mark.parametrize("level", [11, LEVEL])
def test_the_sweeps_of_a_command_do_not_depend_on_the_records(level, monkeypatch):
    monkeypatch.setattr(transaction, "SWEEP_BYTES", 50_000)
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 100_000)
    sweep, traces = sweeping.SweepingTransaction._sweep, []

    def traced(self):
        before = self._room
        sweep(self)
        traces[-1].append((before, self._room, [sorted(each.slots) for each in self._tables.values()]))

    for size in 100, 700, 1_000_000:  # the last is too large for any run
        monkeypatch.setattr(rows, "RECORD_BYTES", size)
        machine = machine_for(lambda items: play(items, 0), level)
        with monkeypatch.context() as patch:
            patch.setattr(sweeping.SweepingTransaction, "_sweep", traced)
            traces.append([])
            machine.change()
    assert traces[0] == traces[1] == traces[2] != []
