"""Random commands and lookups give what `sqlite3` gives, through rollbacks, restarts, deployments and a split."""

import json
import sqlite3
from collections import Counter
from contextlib import closing, suppress
from dataclasses import astuple, dataclass
from functools import cache
from itertools import islice
from random import Random
from typing import Annotated

import pytest

from raftlog import ByKey, Context, Index, Machine, MachineError, Owns, Table, UniqueViolation, command, query
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.atomic.indexes import stored_index, upkeep
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.routing.division import keep_keys, skip_foreign_rows
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_kinds import Preparation
from raftlog.past.levels import RELEASE_0_6
from tests.support.logs import Log, sessionless, snapshot

VALUES = {
    "tenant": list("abcdef"),
    "id": list(range(-3, 22)),
    "owner": [None, "", "an", "ann", "ann\0", "ann\0\1", "anna", "é"],
    "score": [-300, -1, 0, 1, 2, 3, 256],
    "email": [None, None, None, *(f"m{number}" for number in range(40))],
}
FIELDS = ("owner", "score", "email")
INDEXES = {
    "by_owner": ("owner",),
    "by_score": ("score",),
    "by_both": ("score", "owner"),
    "by_tenant": ("tenant", "owner", "score"),
    "by_email": ("tenant", "email"),
}
UNIQUE = "by_email"


@dataclass
class Ticket:
    owner: str | None
    score: int
    email: str | None


class Rejected(MachineError):
    seen: str


class Undone(Exception):
    pass


class Tickets(Machine):
    tickets: Annotated[Table[tuple[str, int], Ticket], ByKey]

    @command(errors=[Rejected])
    def run(self, context: Context, steps: str, fails: bool) -> str:
        seen = []
        self._run(context, json.loads(steps), seen, {})
        if fails:
            raise Rejected(json.dumps(seen))
        return json.dumps(seen)

    @query
    def read(self, steps: str) -> str:
        seen = []
        self._run(None, json.loads(steps), seen, {})
        return json.dumps(seen)

    def _run(self, context, steps, seen, kept):
        for step in steps:
            match step:
                case "put", key, values:
                    self.tickets[*key] = Ticket(*values)
                case "remove", key:
                    self.tickets.pop((*key,), None)
                case "edit", key, field, value if (*key,) in self.tickets:
                    setattr(self.tickets[*key], field, value)
                case "keep", key if (*key,) in self.tickets:
                    kept[*key] = self.tickets[*key]
                case "edit kept", field, value:
                    for row in kept.values():
                        setattr(row, field, value)
                case "block", inner, undoes:
                    with suppress(Undone), context.savepoint():
                        self._run(context, inner, seen, kept)
                        if undoes:
                            raise Undone
                case "raise", search:
                    for _, row in self._rows(search):
                        row.score += 1
                        seen.append(getattr(self, search["index"]).count_range())
                case "rows", search:
                    seen.append([[*key, *astuple(row)] for key, row in self._rows(search)])
                case "count", search:
                    index, bounds = getattr(self, search["index"]), bounds_of(search)
                    has_value = "value" in bounds
                    seen.append(index.count(bounds["value"]) if has_value else index.count_range(**bounds))

    def _rows(self, search):
        index, bounds = getattr(self, search["index"]), bounds_of(search)
        if (after := search.get("after")) is not None:
            key = tuple(after[-2:])
            bounds["after"] = key if "value" in bounds else (as_value(search, after[:-2]), key)
        if "value" in bounds:
            rows = index.find(bounds.pop("value"), **bounds, reverse=search["reverse"])
        else:
            rows = index.range(**bounds, reverse=search["reverse"])
        return islice(rows, search["limit"])


def as_value(search, parts):
    return parts[0] if len(INDEXES[search["index"]]) == 1 else tuple(parts)


def bounds_of(search):
    return {
        name: as_value(search, search[name])
        for name in ("value", "start", "stop", "prefix")
        if name in search
    }


@cache
def class_with(names):
    indexes = {
        name: Index(
            "tickets", *(0 if each == "tenant" else each for each in INDEXES[name]), unique=name == UNIQUE
        )
        for name in names
    }
    return type("Tickets", (Tickets,), indexes)


class Model:
    """The same steps in SQL. Rows are found by a scan, so the model shares no idea with an index."""

    def __init__(self):
        self.db = sqlite3.connect(":memory:", autocommit=True)
        self.db.execute("create table t (tenant, id, owner, score, email, kept, primary key (tenant, id))")

    def run(self, steps, seen):
        execute = self.db.execute
        for step in steps:
            match step:
                case "put", key, values:
                    execute("replace into t values (?, ?, ?, ?, ?, 0)", (*key, *values))
                case "remove", key:
                    execute("delete from t where (tenant, id) = (?, ?)", key)
                case "edit", key, field, value:
                    execute(f"update t set {field} = ? where (tenant, id) = (?, ?)", (value, *key))
                case "keep", key:
                    execute("update t set kept = 1 where (tenant, id) = (?, ?)", key)
                case "edit kept", field, value:
                    execute(f"update t set {field} = ? where kept", (value,))
                case "block", inner, undoes:
                    execute("savepoint block")
                    self.run(inner, seen)
                    self.db.executescript("rollback to block;" * undoes + "release block")
                case "raise", search:
                    for row in self.rows(search):
                        execute("update t set score = score + 1 where (tenant, id) = (?, ?)", row[:2])
                        seen.append(execute("select count(*) from t").fetchone()[0])
                case "rows", search:
                    seen.append(self.rows(search))
                case "count", search:
                    seen.append(len(self.rows({**search, "limit": -1, "after": None})))

    def rows(self, search):
        fields, conditions, arguments = INDEXES[search["index"]], ["1"], []
        for name, operator in {"value": "is", "prefix": "is", "start": ">=", "stop": "<"}.items():
            if (parts := search.get(name)) is None:
                continue
            if name == "prefix" and len(fields) == 1:
                conditions.append(f"{fields[0]} is not null and instr(hex({fields[0]}), hex(?)) = 1")
            else:
                conditions.append(
                    f"({', '.join(fields[: len(parts)])}) {operator} ({', '.join('?' * len(parts))})"
                )
            arguments += parts
        order = [*fields, "tenant", "id"]
        if (after := search.get("after")) is not None:  # a page continues behind None too, which sorts first
            columns = ", ".join(f"coalesce({each}, -1e9)" for each in order)
            marks = ", ".join(["coalesce(?, -1e9)"] * len(order))
            conditions.append(f"({columns}) {'<' if search['reverse'] else '>'} ({marks})")
            arguments += after
        ordering = ", ".join(each + " desc" * search["reverse"] for each in order)
        statement = f"select tenant, id, owner, score, email from t where {' and '.join(conditions)}"
        found = self.db.execute(f"{statement} order by {ordering} limit ?", (*arguments, search["limit"]))
        return list(map(list, found))

    def has_duplicates(self):
        groups = "select 1 from t where email is not null group by tenant, email having count(*) > 1"
        return bool(self.db.execute(groups).fetchone())


class Run:
    def __init__(self, seed, level, folder):
        self.random, self.level, self.folder = Random(seed), level, folder
        self.model, self.log, self.counts = Model(), Log(), Counter()
        self.tenants, self.names = VALUES["tenant"], frozenset(("by_owner", UNIQUE))
        self.applier = self.new_applier(self.names)

    def new_applier(self, names):
        return Applier(class_with(names), versions=Versions(self.level), folder=self.folder)

    # -- generating

    def value(self, field):
        return self.random.choice(self.tenants if field == "tenant" else VALUES[field])

    def search(self):
        random, name = self.random, self.random.choice(sorted(self.names))
        fields = INDEXES[name]
        search = {"index": name, "reverse": random.random() < 0.5, "limit": random.choice((1, 3, 8, 500))}
        whole = [self.value(field) for field in fields]
        if random.random() < 0.4:
            search["value"] = whole
        for bound in (
            () if "value" in search else random.sample(("start", "stop", "prefix"), random.randrange(3))
        ):
            parts = [self.value(field) for field in fields[: random.randint(1, len(fields))]]
            if fields != ("score",) if bound == "prefix" and parts != [None] else None not in parts:
                search[bound] = parts
        if random.random() < 0.3:
            search["after"] = [*whole, self.value("tenant"), self.value("id")]
        return search

    def steps(self, depth):
        return [self.step(depth) for _ in range(self.random.randint(1, 9))]

    def step(self, depth):
        random, key, field = self.random, [self.value("tenant"), self.value("id")], self.random.choice(FIELDS)
        match random.choices(range(9), (6, 2, 4, 2, 1, 2, 1, 5, 3))[0]:
            case 0:
                return "put", key, [self.value(each) for each in FIELDS]
            case 1:
                return "remove", key
            case 2:
                return "edit", key, field, self.value(field)
            case 3 if not depth:  # a rollback would not undo the local variable
                return "keep", key
            case 4:
                return "edit kept", field, self.value(field)
            case 5 if depth is not None and depth < 2 and self.level >= RELEASE_0_6:
                return "block", self.steps(depth + 1), random.random() < 0.6
            case 6:
                return "raise", {**self.search(), "limit": 5}
            case 7:
                return "rows", self.search()
            case _:
                return "count", self.search()

    # -- calls

    def call(self):
        is_query, fails = self.random.random() < 0.4, self.random.random() < 0.15
        steps, expected = self.steps(None if is_query else 0), []
        if is_query and self.level < LEVEL:
            steps = [step for step in steps if step[0] in ("rows", "count")]
        self.model.db.execute("begin")
        self.model.run(steps, expected)
        is_duplicate = UNIQUE in self.names and self.model.has_duplicates()
        is_undone = is_query or fails or is_duplicate
        self.model.db.executescript("rollback" if is_undone else "update t set kept = 0 where kept; commit")
        try:
            if is_query:
                result = self.applier.machine.query(encode_call(Tickets.read, json.dumps(steps)))
            else:
                body = encode_call(Tickets.run, json.dumps(steps), fails)
                [result] = self.applier.apply(self.log.entry(sessionless(body)))
            seen = decode_result(Tickets.read if is_query else Tickets.run, result)
            assert is_query or not is_undone, steps
        except Rejected as rejected:
            seen = rejected.seen
        except UniqueViolation:
            assert (is_duplicate, fails) == (True, False), steps
            self.counts["violation"] += 1
            return
        assert json.loads(seen) == expected, steps

    def calls(self, count):
        for _ in range(count):
            self.call()

    def check_all(self):
        for name in sorted(self.names):
            search = {"index": name, "reverse": False, "limit": 10_000}
            assert json.loads(
                self.applier.machine.read(json.dumps([["rows", search], ["count", search]]))
            ) == [
                rows := self.model.rows(search),
                len(rows),
            ]

    # -- operations

    def saved(self):
        write = self.random.choice((self.applier.write, self.applier.write_shared))
        return list(write(self.applier.capture()))

    def restart(self, count):
        self.calls(count)
        before, saved = snapshot(self.applier), self.saved()
        self.applier = self.new_applier(self.names)
        self.applier.restore(saved)
        assert snapshot(self.applier) == before

    def deploy(self, count):
        """Rehearse between calls, and correct the duplicates for which a unique index is rejected."""
        names = frozenset(self.random.sample(sorted(INDEXES), self.random.randint(1, len(INDEXES))))
        takeover = Takeover(applier := self.new_applier(names))
        for attempt in (takeover.rehearse, takeover.rehearse, takeover.restore):
            self.calls(count // 3)
            if UNIQUE in names and self.model.has_duplicates():
                with pytest.raises(SnapshotRefused, match="by_email is unique, but"):
                    attempt(self.saved())
                self.model.db.execute("update t set email = null")
                for row in self.applier.machine.tickets.values():
                    row.email = None
            taken = attempt(self.saved())
        assert not taken.dropped
        applier.install(taken.state)
        self.applier, self.names = applier, names

    def split(self, count):
        """Prepare a child in rounds, and go on with that child."""
        owns = Owns([self.random.randrange(2)], [0, 1], 2)
        preparation = Preparation(self.folder, lambda table, share: None)
        kind = class_with(self.names)

        def make():
            skip_foreign_rows(owns, machine := kind(), preparation)
            return machine

        for _ in range(3):
            self.calls(count // 3)
            child = Applier(make, versions=Versions(self.level), folder=self.folder)
            child.restore(self.saved())
            keep_keys(child.machine, owns)
        self.applier, self.tenants = child, list(filter(owns, self.tenants))
        self.model.db.execute("delete from t where instr(?, tenant) = 0", ("".join(self.tenants),))
        assert preparation.tables


def run(seed, level, folder, calls):
    one = Run(seed, level, folder)
    with closing(one.model.db):
        for operation in (
            one.restart,
            one.deploy,
            one.deploy,
            one.restart,
            one.deploy,
            one.split,
            one.deploy,
        ):
            operation(calls // 7 + 3)
            one.check_all()
    return one.counts


@pytest.fixture(autouse=True)
def _small_runs(monkeypatch):
    monkeypatch.setattr(stored_index, "RUN_BYTES", 2000)
    monkeypatch.setattr(upkeep, "MIN_EXPOSED", 0)


@pytest.mark.parametrize("seed, level", [(1, LEVEL), (2, RELEASE_0_6), (3, RELEASE_0_6 - 1)])
def test_a_short_run(seed, level, tmp_path):
    run(seed, level, tmp_path, 200)


@pytest.mark.accept
@pytest.mark.parametrize("seed", range(100, 125))
def test_100000_calls(seed, tmp_path):
    assert run(seed, LEVEL, tmp_path, 4000)["violation"]
