"""Generated row classes and calls: each change is stored, lasts for the call, or is rejected, at any table size.

The model is the same call on a dict of ordinary objects.
"""

import dataclasses
import types
from collections import Counter, OrderedDict, defaultdict, deque
from functools import cached_property
from random import Random
from typing import NamedTuple

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from raftlog import Machine, Table, command, query
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.atomic import transaction
from raftlog.machine.state_kinds import manage
from tests.support.seeds import few

STORED, FOR_THE_CALL, REJECTED = "stored", "for the call", "rejected"
KINDS = ("dataclass", "attrs", "struct", "model", "pydantic dataclass", "named tuple", "typed dict")
PLACES = ("command", "query", "migration", "attribute")
each_level = pytest.mark.parametrize("level", [COMMANDS_ARE_ATOMIC - 1, LEVEL])


@pytest.fixture
def _small_buffers():
    """Keep the real sizes."""


class Tags(list):
    pass


@dataclasses.dataclass
class Line:
    count: int = 0
    shipped = False


class SpecialLine(Line):
    pass


class Change(NamedTuple):
    """A change of the attribute `name`. `make` gets its value in this row and in a neighbour, and returns a value."""

    name: str
    fate: str
    make: object


def in_place(action):
    return lambda value, other: (action(value), value)[1]


def increment(value, other):
    return (value or 0) + 1


APPEND = in_place(lambda items: items.append(len(items)))
IN_PLACE = [
    Change("tags", STORED, APPEND),
    Change("sums", STORED, in_place(lambda sums: sums.update(b=2))),
    Change("line", STORED, in_place(lambda line: setattr(line, "count", line.count + 1))),
    Change("line", REJECTED, in_place(lambda line: setattr(line, "shipped", True))),
]
ASSIGNMENTS = [
    Change("number", STORED, increment),
    Change("tags", STORED, lambda tags, other: Tags(tags)),
    Change("tags", STORED, lambda tags, other: other),
    Change("sums", STORED, lambda sums, other: other),
    Change("sums", STORED, lambda sums, other: Counter(sums)),
    Change("sums", STORED, lambda sums, other: defaultdict(int, sums)),
    Change("sums", STORED, lambda sums, other: OrderedDict(sums)),
    Change("line", REJECTED, lambda line, other: SpecialLine()),
]


def read(row, name):
    return row[name] if isinstance(row, dict) else getattr(row, name, None)


def write(row, name, value):
    if isinstance(row, dict):
        row[name] = value
    elif isinstance(row, msgspec.Struct) or (
        isinstance(row, pydantic.BaseModel) and name not in ("paid", "slot")
    ):
        setattr(row, name, value)
    else:
        object.__setattr__(row, name, value)  # the class may be frozen


def set_scratch(row, context=None):
    write(row, "_due", 0)
    write(row, "_queue", deque())


def generate_class(kind, rng, level):
    """Return a row class, a function that creates a row, and the changes that are possible."""
    hints = {"number": int, "tags": list[int], "sums": dict[str, int], "line": Line}
    changes, body, mixin = IN_PLACE + ASSIGNMENTS * (kind != "named tuple"), {}, {}
    has_set, has_hook, has_slots, is_frozen = (rng.random() < 0.5 for _ in range(4))
    if has_set:  # msgspec alone encodes no sets, and no deques
        hints["seen"] = set[int]
        changes.append(Change("seen", STORED, in_place(lambda seen: seen.add(2))))
        changes += [Change("tags", STORED, lambda tags, other: deque(tags))] * (kind != "named tuple")
    if kind != "typed dict":
        rng.choice((body, mixin)).update(paid=False) if kind != "model" else mixin.update(paid=False)
        mixin["cache"] = cached_property(lambda row: [])
        changes += [Change("paid", REJECTED, increment), Change("cache", FOR_THE_CALL, APPEND)]
    if has_hook and kind not in ("named tuple", "typed dict"):
        hook = {"attrs": "__attrs_post_init__", "model": "model_post_init"}.get(kind, "__post_init__")
        (body if kind == "model" else rng.choice((body, mixin)))[hook] = set_scratch
        fate = STORED if kind == "model" else FOR_THE_CALL if level < COMMANDS_ARE_ATOMIC else REJECTED
        changes += [Change("_due", fate, increment), Change("_queue", fate, APPEND)] * 2
    if kind in ("dataclass", "attrs") and rng.random() < 0.5:
        mixin["__slots__"] = "slot", "_due", "__dict__"
        changes.append(Change("slot", REJECTED, increment))
    if kind == "struct":
        mixin["__slots__"] = ()
    if hidden := {
        "dataclass": dataclasses.field(default=0, init=False, compare=False, repr=False),
        "attrs": attrs.field(default=0, init=False, eq=False),
        "model": pydantic.Field(0, exclude=True),
    }.get(kind):
        hints["hidden"], body["hidden"] = int, hidden
        changes.append(Change("hidden", STORED, increment))

    def define(*bases, **options):
        members = {"__annotations__": hints, "__module__": __name__, **body}
        return types.new_class(
            "Row", (*bases, type("Mixin", (), mixin)), options, lambda space: space.update(members)
        )

    match kind:
        case "dataclass":
            cls = dataclasses.dataclass(define(), slots=has_slots, frozen=is_frozen)
        case "attrs":
            cls = attrs.define(define(), slots=has_slots, frozen=is_frozen and has_slots)
        case "struct":
            cls = define(msgspec.Struct, dict=True, array_like=has_slots)
        case "model":
            hints |= {"_queue": list[int], "_due": int}
            cls = define(pydantic.BaseModel, extra="allow")
            changes.append(Change("extra", STORED, increment))
        case "pydantic dataclass":
            cls = pydantic.dataclasses.dataclass(define(), frozen=is_frozen)
        case "named tuple":
            cls = define(NamedTuple("Fields", hints.items()))
        case _:
            cls = TypedDict("Row", hints)

    def create():
        row = cls(number=0, tags=[], sums={"a": 1}, line=Line(), **({"seen": {1}} if has_set else {}))
        if kind == "model":
            row._queue = []
        return row

    return cls, create, changes


def content(value):
    """Return a value without the types of its containers."""
    if isinstance(value, set):
        return sorted(value)
    return (
        dict(value) if isinstance(value, dict) else list(value) if isinstance(value, list | deque) else value
    )


class Scenario:
    """A row type, and a call that passes over the rows several times. All even rows fare alike, and all odd rows."""

    def __init__(self, seed, level):
        rng, self.level = Random(seed), level
        # Live attributes have no sweeps, and `write` would bypass their write barrier.
        places = PLACES if level < COMMANDS_ARE_ATOMIC else PLACES[:-1]
        self.place = places[seed % len(places)]
        cls, create, changes = generate_class(KINDS[seed % len(KINDS)], rng, level)
        self.hint, self.create, self.unwrap = rng.choice(
            [
                *[(cls, create, lambda row: row)] * 3,
                (cls | None, create, lambda row: row),
                (list[cls], lambda: [create()], lambda row: row[0]),
                (dict[str, tuple[int, cls]], lambda: {"a": (1, create())}, lambda row: row["a"][1]),
            ]
        )
        if rng.random() < 0.6:
            changes = [change for change in changes if change.fate != REJECTED]
        self.passes = [
            (rng.choice(changes), rng.choice(("fetch", "fetch", "hold", "assign")), rng.choice((1, 2)))
            for _ in range(rng.randint(1, 4))
        ]
        self.fates = {change.name: change.fate for change, _, _ in self.passes}
        self.is_rejected = self.place != "query" and any(each.fate == REJECTED for each, _, _ in self.passes)

    def fill(self, rows, count):
        rows.update((key, self.create()) for key in range(count))

    def play(self, rows):
        """Change the rows, and return what the call sees after each pass."""
        seen = []
        for change, way, step in self.passes:
            held = list(rows.values()) if way == "hold" else rows
            for key in range(0, len(rows), step):
                row = self.unwrap(whole := held[key])
                old = read(row, change.name)
                if (new := change.make(old, read(self.unwrap(held[key ^ 1]), change.name))) is not old:
                    write(row, change.name, new)
                if way == "assign":
                    rows[key] = whole
            del held
            seen += self.view(
                rows,
                change.name,
                lambda value: sorted(value) if isinstance(value, set) else (type(value), value),
            )
        return seen

    def view(self, rows, name, show=content):
        return sorted({f"{key % 2} {show(read(self.unwrap(row), name))}" for key, row in rows.items()})

    def expected(self):
        self.fill(rows := {}, 2)
        self.fill(initial := {}, 2)
        seen, stores = self.play(rows), self.place != "query" and not self.is_rejected
        after = {
            name: self.view(rows if stores and fate == STORED else initial, name)
            for name, fate in self.fates.items()
        }
        return seen, self.is_rejected, after

    def run(self, count):
        """Return what the call sees, whether it fails, and what the next call sees."""
        scenario, seen = self, []
        mapping = dict if self.place == "attribute" else Table

        class Old(Machine, atomic=True):
            rows: mapping[int, self.hint]

            @command
            def fill(self) -> None:
                self.rows = {}
                scenario.fill(self.rows, count)

            @(query if self.place == "query" else command)
            def play(self) -> None:
                seen.extend(scenario.play(self.rows))

        class New(Old):
            def migrate(self, old):
                self.rows.update(old.rows.items() if len(scenario.passes) % 2 else ())
                self.play()

        manage(machine := Old(), self.level)
        machine.fill()
        is_rejected = False
        try:
            if self.place == "migration":
                manage(new := New(), self.level)
                machine.migrate_in_transaction(lambda: new._succeed(machine))
                machine = new
            else:
                machine.play()
        except TypeError as error:
            if not any(text in str(error) for text in ("is no field", "SpecialLine would come back")):
                raise
            is_rejected = True
        assert len(machine.rows) == count
        return seen, is_rejected, {name: self.view(machine.rows, name) for name in self.fates}


@each_level
@pytest.mark.parametrize("batch", few(range(100), 2, sample=8))
def test_frequent_sweeps_change_no_outcome(batch, level, monkeypatch):
    monkeypatch.setattr(transaction, "SWEEP_BYTES", 700)
    for seed in range(28 * batch, 28 * (batch + 1)):
        scenario = Scenario(seed, level)
        assert scenario.run(20) == scenario.expected(), f"Scenario({seed}, {level})"


@each_level
@pytest.mark.parametrize("seed", few(range(112), 0, sample=2))
def test_the_outcome_is_the_same_for_10_rows_and_for_20_000(seed, level):
    scenario = Scenario(seed, level)
    assert scenario.run(10) == scenario.run(20_000) == scenario.expected()
