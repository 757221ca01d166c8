"""The columns and cells of an export, and the writing of its file."""

import json
import math
import sqlite3
import stat
import tracemalloc
from contextlib import closing
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, Flag
from typing import Any, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import attrs
import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, Field, PrivateAttr, SecretStr

from raftlog import Machine, Table
from raftlog.machine.values.object_fields import MASK
from raftlog.recovery.backup.table_columns import unique_names
from raftlog.recovery.backup.table_export import CannotExport, Source, TableExport, new_database
from raftlog.recovery.backup.writer import CannotWrite

NOON = datetime(2030, 1, 2, 12, 0, 0, 5, timezone(timedelta(hours=2)))


class Color(Enum):
    RED = "red"


class Rights(Flag):
    READ = 1
    WRITE = 2


class Seat(NamedTuple):
    row: str
    number: int


@dataclass
class Cat:
    name: str
    lives: int = 9


@dataclass
class Dog:
    name: str

    @property
    def lives(self):
        return 1


class Names(msgspec.Struct, rename="camel"):
    select: int
    key: int
    id: int
    ID: int
    unit_price: int


class Partial(TypedDict):
    a: int
    b: NotRequired[str]


def export(tmp_path, *machines, **options):
    with new_database(tmp_path / "out.db", replace=True) as database:
        done = TableExport(database, has_shards=len(machines) > 1, **options)
        for number, machine in enumerate(machines):
            done.add(machine, Source(f"shop.{number}", 7, NOON))
    return done


def select(tmp_path, sql):
    with closing(sqlite3.connect(tmp_path / "out.db")) as database:
        cursor = database.execute(sql)
        return [dict(zip((each[0] for each in cursor.description), row, strict=True)) for row in cursor]


def with_rows(key, value, rows):
    machine = type(
        "Shop", (Machine,), {"__annotations__": {"t": Table[key, value]}, "__module__": __name__}
    )()
    machine.t.update(rows)
    return machine


@pytest.mark.parametrize(
    "hint, value, cell",
    [
        (bool, True, 1),
        (int, -(2**63), -(2**63)),
        (int, 2**64 - 1, str(2**64 - 1)),
        (int | None, None, None),
        (int | str, "007", "007"),
        (float, 0.1, 0.1),
        (float, math.inf, math.inf),
        (float, math.nan, "NaN"),
        (str, "1e3\0é", "1e3\0é"),
        (bytes, b"\xff", b"\xff"),
        (Decimal, Decimal("12345678901234567890.10"), "12345678901234567890.10"),
        (datetime, NOON, "2030-01-02T12:00:00.000005+02:00"),
        (date, NOON.date(), "2030-01-02"),
        (timedelta, timedelta(seconds=-1, microseconds=1), -999_999),
        (UUID, UUID(int=1), str(UUID(int=1))),
        (Color, Color.RED, "red"),
        (Rights, Rights.READ | Rights.WRITE, 3),
        (Any, 2**64 - 1, str(2**64 - 1)),
        (str | list[str], "[]", '"[]"'),
        (set[int], {2, 1}, "[1,2]"),
        (list[float], [math.nan], '["NaN"]'),
        (list[bytes], [b"a"], '[{"base64":"YQ=="}]'),
        (dict[date, Decimal], {NOON.date(): Decimal("1.0")}, '{"2030-01-02":"1.0"}'),
        (dict[tuple[int, int], Color], {(1, 2): Color.RED}, '[{"key":[1,2],"value":"red"}]'),
        (list[Seat], [Seat("a", 1)], '[{"row":"a","number":1}]'),
        (list[Cat | Dog], [Dog("rex")], '[{"$type":"Dog","name":"rex"}]'),
    ],
)
def test_a_value_is_exact(tmp_path, hint, value, cell):
    export(tmp_path, with_rows(int, hint, {1: value}))
    ((_, found),) = (row.values() for row in select(tmp_path, "select * from t"))
    assert (type(found), found) == (type(cell), cell)


@pytest.mark.parametrize(
    "key, value, rows, expected",
    [
        (
            tuple[str, tuple[int, bool]],
            None,
            {("a", (1, True)): None},
            [{"key_1": "a", "key_2_1": 1, "key_2_2": 1}],
        ),
        (Seat, None, {Seat("a", 1): None}, [{"key_row": "a", "key_number": 1}]),
        (tuple[int, ...], None, {(1, 2): None}, [{"key": "[1,2]"}]),
        (str, None, {"\ud800": None}, [{"key": b"\xed\xa0\x80"}]),
        (
            int,
            None,
            {1: None, 10**30: None, 10**30 + 1: None},
            [{"key": k} for k in (1, str(10**30), str(10**30 + 1))],
        ),
        (int, Partial, {1: {"a": 2}}, [{"key": 1, "a": 2, "b": None}]),
        (
            int,
            Names,
            {0: Names(1, 2, 3, 4, 5)},
            [{"key_": 0, "select": 1, "key": 2, "id": 3, "ID_": 4, "unit_price": 5}],
        ),
        (
            int,
            Cat | Dog | None,
            {1: Cat("tom"), 2: Dog("rex"), 3: None},
            [
                {"key": 1, "type": "Cat", "name": "tom", "lives": 9},
                {"key": 2, "type": "Dog", "name": "rex", "lives": None},
                {"key": 3, "type": None, "name": None, "lives": None},
            ],
        ),
    ],
)
def test_keys_and_fields_get_columns(tmp_path, key, value, rows, expected):
    export(tmp_path, with_rows(key, value, rows))
    assert select(tmp_path, "select * from t") == expected


def test_sqlite_can_compute_with_the_cells(tmp_path):
    export(tmp_path, with_rows(datetime, list[Cat], {NOON: [Cat("tom")]}))
    found = select(tmp_path, "select datetime(key) as at, value ->> '$[0].lives' as lives from t")
    assert found == [{"at": "2030-01-02 10:00:00", "lives": 9}]


def test_every_table_gets_a_name_of_its_own(tmp_path):
    class Odd(Machine):
        order: Table[int, Cat]
        Order: Table[int, int]
        sqlite_master: Table[int, int]
        raftlog_export: Table[int, int]
        count: int = 0

    names = [table.name for table in export(tmp_path, Odd()).tables]
    assert names == ["order", "Order_", "_sqlite_master", "raftlog_export_"]
    assert [row["name"] for row in select(tmp_path, "pragma table_info('order')")] == ["key", "name", "lives"]
    assert unique_names(["a", "A", "a_"], [True] * 3) == ["a", "A__", "a_"]
    with pytest.raises(CannotExport, match="has no table 'count'; it has: order, Order"):
        export(tmp_path, Odd(), wanted=["count"])


def test_shards_may_have_the_same_key(tmp_path):
    shard = with_rows(int, int, {1: 2})
    assert [table.rows for table in export(tmp_path, shard, shard).tables] == [2]
    assert select(tmp_path, "select * from t") == [
        {"key": 1, "shard": f"shop.{n}", "value": 2} for n in (0, 1)
    ]
    assert len(select(tmp_path, "select * from raftlog_export")) == 2
    with pytest.raises(CannotExport, match="after the deployment"):
        export(tmp_path, shard, with_rows(int, str, {}))


@pytest.mark.medium
def test_memory_does_not_grow_with_the_rows(tmp_path):
    def peak(count):
        machine = with_rows(int, Cat, {key: Cat("x" * 500) for key in range(count)})
        machine.capture()  # stores the rows
        tracemalloc.start()
        try:
            export(tmp_path, machine)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak(20_000) < peak(5_000) + 1_000_000


@attrs.define
class Card:
    brand: str
    number: str = attrs.field(repr=False)


@dataclass
class Pin:
    digits: str

    def __repr__(self):
        return "Pin(...)"


class Login(BaseModel):
    model_config = ConfigDict(extra="allow")
    name: str
    password: SecretStr
    keys: dict[str, list[SecretStr]]
    answer: str = Field(repr=False)
    pin: Pin
    _salt: str = PrivateAttr("")


@dataclass
class Session:
    token: str = field(repr=False)
    login: Login
    card: Card
    _nonce: str


class Accounts(Machine):
    logins: Table[int, Login]
    sessions: Table[int, Session]
    _tokens: Table[str, None]


def test_secrets_need_a_flag(tmp_path):
    def login():
        keys = {"ssh": ["hush2"]}
        made = Login(name="ann", password="hush1", keys=keys, answer="hush4", pin=Pin("hush5"), age=3)
        made._salt = "hush6"
        return made

    accounts = Accounts()
    accounts.logins[1], accounts.sessions[1] = (
        login(),
        Session("hush7", login(), Card("visa", "hush3"), "hush8"),
    )
    accounts._tokens["hush9"] = None
    done = export(tmp_path, accounts)
    assert b"hush" not in (tmp_path / "out.db").read_bytes()
    (row,) = select(tmp_path, "select * from logins")
    assert (row["name"], row["password"], row["extra"]) == ("ann", MASK, '{"age":3}')
    assert json.loads(select(tmp_path, "select * from sessions")[0]["card"]) == {
        "brand": "visa",
        "number": MASK,
    }
    assert [table.columns.hidden for table in done.tables] == [
        ["password", "keys", "answer", "pin", "_salt"],
        ["token", "login", "card", "_nonce"],
    ]
    assert done.left_out == ["_tokens"]
    with pytest.raises(CannotExport, match="--with-secrets"):
        export(tmp_path, accounts, wanted=["_tokens"])
    export(tmp_path, accounts, with_secrets=True)
    content = (tmp_path / "out.db").read_bytes()
    assert [n for n in range(1, 10) if b"hush%d" % n not in content] == []
    assert MASK.encode() not in content


def test_the_file_is_private_and_appears_at_once(tmp_path):
    file = tmp_path / "out.db"
    with new_database(file):
        (temporary,) = tmp_path.iterdir()
        assert (temporary != file, stat.S_IMODE(temporary.stat().st_mode)) == (True, 0o600)
    assert (list(tmp_path.iterdir()), stat.S_IMODE(file.stat().st_mode)) == ([file], 0o600)


def test_a_failure_keeps_the_former_file(tmp_path):
    file = tmp_path / "out.db"
    with pytest.raises(CannotWrite, match="--replace"), new_database(file):
        file.write_text("former")
    with pytest.raises(KeyboardInterrupt), new_database(file, replace=True):
        raise KeyboardInterrupt
    with pytest.raises(CannotWrite, match="full"), new_database(file, replace=True) as database:
        database.executescript("pragma max_page_count = 2; create table t as select zeroblob(100000)")
    assert (list(tmp_path.iterdir()), file.read_text()) == ([file], "former")
    (tmp_path / "out.db-wal").touch()
    with pytest.raises(CannotWrite, match="close the program"), new_database(file, replace=True):
        pass
    with pytest.raises(CannotWrite, match="No such file"), new_database(tmp_path / "missing" / "out.db"):
        pass
