"""Runs the same calls against `sqlite3` and the DB-API module, and compares values, types and errors."""

import array
import collections
import ctypes
import datetime as dt
import decimal
import enum
import math
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from random import Random
from typing import Any

import pytest

from statemachines.sql import dbapi
from statemachines.sql.dbapi import connection as connection_module
from statemachines.sql.dbapi.connection import LIMITS
from tests.statemachines.sql.in_process_client import LocalClient, connect


class Status(str, enum.Enum):  # noqa: UP042 - `str()` of this kind of enum is not its value
    PAID = "paid"


class Safe(str):
    """Like Django's `SafeString`."""

    __slots__ = ()

    def __str__(self) -> str:
        return self


class OddInt(int):
    def __int__(self) -> int:
        return 99


class OddFloat(float):
    def __float__(self) -> float:
        return 99.0


class AdaptedBytes(bytes):
    pass


class Conforming:
    def __init__(self, value: object) -> None:
        self.value = value

    def __conform__(self, protocol: object) -> object:
        return self.value


class Indexable:
    def __len__(self) -> int:
        return 2

    def __getitem__(self, at: int) -> int:
        return at


class NamedRow(sqlite3.Row):
    pass


VALUES = (
    *(None, True, 0, -1, 2**63 - 1, -(2**63), 2**63, -(2**70), OddInt(3)),
    *(0.1 + 0.2, -0.0, 2.0, 1e20, 1e-7, math.nan, math.inf, OddFloat(1.5)),
    *("", "text", "12", "a\0b", "é😀", "\ud800", Safe("safe"), Status.PAID),
    *(
        enum.IntEnum("Size", "S").S,
        enum.IntFlag("Flag", "A").A,
        enum.StrEnum("Word", "W").W,
        enum.Enum("E", "A").A,
    ),
    *(b"", b"\0\xff", bytearray(b"ab"), memoryview(b"abc"), AdaptedBytes(b"x")),
    *(array.array("f", [0.5]), ctypes.c_int64(7), (ctypes.c_uint8 * 2 * 2)()),
    *(Conforming("conformed"), Conforming(Status.PAID), Conforming(None), Conforming([]), Conforming(b"b")),
    *(dt.date(2020, 1, 2), decimal.Decimal("1.5"), 1j, [1], object()),
)
STATEMENTS = (
    "select {0} as a, typeof({1}) as b",
    'select {0} as "a [tagged]", {1} as "b [unknown]"',
    Safe("select {0} as a, ':c' as b, {1} as d -- :e"),
    "insert into t (a, b) values ({0}, {1})",
    "insert into t (id, a, b) values (1, {0}, {1}) on conflict do update set a = excluded.a",
    "update t set a = {0} where b is not {1}",
    "insert into required values (coalesce({0}, {1}))",
)
PLAIN_STATEMENTS = (
    'select id, a, b as "b [unknown]" from t order by id',
    "select * from missing",
    "delete from t where id > 3",
    "create table if not exists u (x)",
    "SELECT Changes()",
    "select total_changes() as n",
    "select sqlite_version()",
    "select Last_Insert_Rowid ( ), changes() + 1, total_changes(), sqlite_version(), 'changes()' -- changes()",
    "select id from t where id = last_insert_rowid() order by changes()",
    "insert into t (a, b) values (last_insert_rowid(), changes()), (last_insert_rowid(), total_changes())",
    "with v (x) as (values (1), (2)) insert into t (a) select x from v",
    "with v as (select 2) /* ) select */ delete from t where id in v",
    "with v as (select 'a' as x) select replace(x, 'a', last_insert_rowid()) from v",
    "select 1; select 2",
    "select '\0'",
    "select '\ud800'",
    b"select 1",
    *("begin", "commit", "rollback"),
    *("pragma user_version", "pragma user_version = 3", "PRAGMA main.USER_VERSION(-7)"),
    *("pragma application_id", "pragma application_id = 0x0f05", "pragma application_id = 0"),
    "select * from pragma_user_version",
    "pragma main.table_info(t)",
)
ROW_FACTORIES = (None, sqlite3.Row, NamedRow, lambda cursor, row: (cursor.description[0][0], row))
TEXT_FACTORIES = (str, bytes, bytearray, lambda raw: raw.decode().upper())
SCHEMA = "create table t (id integer primary key, a, b tagged(3)); create table required (x not null);"
ARGUMENTS = ("timeout", "detect_types", "isolation_level", "check_same_thread")

Call = Callable[[Any, Any], object]


@pytest.fixture(autouse=True)
def adapters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sqlite3.adapters, (AdaptedBytes, sqlite3.PrepareProtocol), bytes.hex)
    monkeypatch.setitem(sqlite3.adapters, (dt.date, sqlite3.PrepareProtocol), dt.date.isoformat)
    monkeypatch.delitem(sqlite3.adapters, (decimal.Decimal, sqlite3.PrepareProtocol), raising=False)
    monkeypatch.setitem(sqlite3.converters, "TAGGED", lambda raw: f"<{raw!r}>")


def shown(value: object) -> str:
    """Return a text that differs whenever the value or its type does."""
    if isinstance(value, list):
        return repr([shown(each) for each in value])
    if isinstance(value, sqlite3.Row):
        return f"{type(value).__name__} {value.keys()} {tuple(value)}"
    return "cursor" if isinstance(value, sqlite3.Cursor | dbapi.Cursor) else repr(value)


def outcome(call: Call, connection: Any, cursor: Any) -> object:
    try:
        result = shown(call(connection, cursor))
    except Exception as error:  # noqa: BLE001 - the error is the outcome
        code = getattr(error, "sqlite_errorname", None)
        # Python words its own errors differently from release to release. SQLite's errors have a code.
        return type(error), code, code and str(error), connection.in_transaction
    return result, connection.in_transaction, connection.total_changes, connection.isolation_level


def execute(sql: Any, parameters: Any = ()) -> Call:
    def call(_: Any, cursor: Any) -> object:
        cursor.execute(sql, parameters)
        return cursor.description, cursor.rowcount

    return call


def generate_call(random: Random) -> tuple[object, Call]:
    """Return a description and a call."""
    a, b, c = (random.choice(VALUES) for _ in range(3))
    template = random.choice(STATEMENTS)
    marks, parameters = random.choice(
        [
            (("?", "?"), (a, b)),
            (("?", "?"), [a, b]),
            (("?2", "?1"), collections.deque([a, b])),
            (("?", "?"), random.choice([Indexable(), "ab", (1,), (1, 2, 3), {1, 2}, None, 5, {"a": 1}])),
            ((":a", "@é"), {"a": a, "é": b, "c": c, "e": object()}),
            (("$a", ":b"), collections.defaultdict(lambda: b, a=a)),
            ((":a", ":a"), {"a": a}),
            ((":a", ":b"), {"a": 1}),
        ]
    )
    sql = type(template)(template.format(*marks))
    plain = random.choice(PLAIN_STATEMENTS)
    size, rows = random.randint(1, 3), [(a, 1), (b, 2), (c, 3)][: random.randrange(4)]
    name, value = random.choice(
        [
            ("text_factory", random.choice(TEXT_FACTORIES)),
            ("isolation_level", random.choice([None, "", "immediate", "Exclusive", "wrong", 1])),
        ]
    )
    factory = random.choice(ROW_FACTORIES)
    many = random.choice(
        [
            "update t set a = ? where id = ?",
            "insert into t (a, b) values (?, ?)",
            "delete from t where a = ? and id = ?",
        ]
    )
    script = "\ufeffinsert into t (a) values (1); pragma user_version = 5; " + random.choice(
        ["", "begin", "selec"]
    )
    calls: list[tuple[object, Call]] = [
        *[((sql, parameters), lambda db, cursor: [execute(sql, parameters)(db, cursor), cursor.fetchall()])]
        * 8,
        *[(plain, lambda db, cursor: [execute(plain)(db, cursor), cursor.fetchone()])] * 6,
        (
            "fetchmany",
            lambda db, cursor: [
                execute(PLAIN_STATEMENTS[0])(db, cursor),
                cursor.fetchmany(size),
                list(cursor),
            ],
        ),
        ("lastrowid", lambda db, _: db.execute("select 1").lastrowid),
        ((many, rows), lambda db, _: db.executemany(many, iter(rows)).rowcount),
        (script, lambda db, _: db.executescript(script)),
        ((name, value), lambda db, _: setattr(db, name, value)),
        (("row_factory", factory), lambda _, cursor: setattr(cursor, "row_factory", factory)),
        ("commit()", lambda db, _: db.commit()),
        ("rollback()", lambda db, _: db.rollback()),
    ]
    return random.choice(calls)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(20))
def test_random_calls_have_the_results_of_sqlite3(seed: int) -> None:
    random = Random(seed)
    arguments = (5.0, random.randrange(4), random.choice(["", None, "IMMEDIATE"]), random.random() < 0.5)
    options = {"autocommit": random.choice([True, False, -1, -1])}
    with (
        closing(dbapi.connect(LocalClient(replicas=1), *arguments, **options)) as ours,
        closing(
            sqlite3.connect(":memory:", **dict(zip(ARGUMENTS, arguments, strict=True)), **options)
        ) as theirs,
    ):
        cursors = [each.executescript(SCHEMA) for each in (ours, theirs)]
        ours.commit()
        theirs.commit()
        history = []
        for _ in range(150):
            description, call = generate_call(random)
            if options.get("autocommit") is False and description in ("commit", "rollback"):
                continue  # a listed difference: after these statements, `sqlite3` begins no new transaction
            history.append(ascii(description))
            theirs.execute("select 1")  # or `sqlite3` reports its previous error when it cannot bind a value
            assert outcome(call, ours, cursors[0]) == outcome(call, theirs, cursors[1]), "\n".join(
                history[-8:]
            )
        query = "select * from t order by id"
        assert repr(ours.execute(query).fetchall()) == repr(theirs.execute(query).fetchall())


@pytest.fixture
def both(tmp_path: Path) -> Iterator[tuple[Any, Any]]:
    with (
        closing(connect(LocalClient(), timeout=5)) as ours,
        closing(sqlite3.connect(tmp_path / "plain.db")) as theirs,
    ):
        theirs.executescript("pragma journal_mode = wal; pragma foreign_keys = on")
        yield ours, theirs


def test_pragmas_without_effect_return_their_rows(both: tuple[Any, Any]) -> None:
    settings = {
        "busy_timeout": "100", "cache_size": "-4000", "synchronous": "NORMAL", "temp_store": "memory",
        "mmap_size": "4096", "wal_autocheckpoint": "10", "journal_size_limit": "1000", "secure_delete": "on",
        "recursive_triggers": "off", "trusted_schema": "off", "encoding": "'UTF-8'", "page_size": "4096",
        "journal_mode": "DELETE", "locking_mode": "exclusive", "case_sensitive_like": "off", "no_such_pragma": "1",
        "reverse_unordered_selects": "0", "writable_schema": "off",
    }  # fmt: skip
    statements = ["pragma wal_checkpoint(truncate)", "pragma optimize", "pragma cache_size = = 1", "vacuum"]
    statements += ["pragma locking_mode = normal", "pragma collation_list", "pragma compile_options"]
    for name, value in settings.items():
        statements += [f"pragma {name}", f"PRAGMA {name} = {value};", f"pragma main.{name}"]
    for sql in statements:
        ours, theirs = (
            outcome(
                lambda _, cursor, sql=sql: [execute(sql)(_, cursor), cursor.fetchall()], each, each.cursor()
            )
            for each in both
        )
        assert ours == theirs, sql


@pytest.mark.parametrize("isolation_level", ["", None])
def test_converters_apply_to_returned_columns(isolation_level: str | None) -> None:
    statements = (
        "insert into t (a, b) values (1, 2.5) returning *, b, t.b as c, b + 1, -b, max(b, 1), b notnull, 'b'",
        'insert or ignore into main."T" (b) select b from t returning [B] x, a;',
        "with v as (select 1 from required) update or abort t set a = 'returning' returning a, /* , */ b",
        "delete from t where id in (select id from t) returning id, b",
        "create table Заказы (Цена tagged)",
        "insert into Заказы values (1) returning Цена",
    )
    options: dict[str, Any] = {"detect_types": sqlite3.PARSE_DECLTYPES, "isolation_level": isolation_level}
    ours = connect(LocalClient(replicas=1), **options)
    with closing(sqlite3.connect(":memory:", **options)) as theirs:
        for each in (ours, theirs):
            each.executescript(SCHEMA)
        for sql in statements:
            assert ours.execute(sql).fetchall() == theirs.execute(sql).fetchall(), sql
    ours.commit()


@pytest.mark.parametrize("resolution", ["abort", "fail"])
def test_a_failed_executemany_in_autocommit_mode_keeps_the_last_id(
    both: tuple[Any, Any], resolution: str
) -> None:
    for each in both:
        each.isolation_level = None
        each.executescript("create table t (x unique); insert into t values (0)")
        with pytest.raises(sqlite3.IntegrityError):
            each.executemany(f"insert or {resolution} into t values (?)", [(1,), (2,), (1,)])
    query = "select x, last_insert_rowid(), changes() from t"
    ours, theirs = (each.execute(query).fetchall() for each in both)
    assert ours == theirs


def test_copies_have_uncommitted_rows_and_the_header(both: tuple[Any, Any]) -> None:
    for each in both:
        each.executescript(
            "create table t (id integer primary key autoincrement, x); create index i on t (x);"
            "create view v as select x from t; pragma user_version = 4"
        )
        each.executemany("insert into t (x) values (?)", [("it's",), (b"\1",), (0.1,), (None,)])
    ours, theirs = both
    assert list(ours.iterdump()) == list(theirs.iterdump())
    ours.commit()
    with closing(sqlite3.connect(":memory:")) as target, closing(sqlite3.connect(":memory:")) as loaded:
        ours.backup(target)
        loaded.deserialize(ours.serialize())
        for copy in (target, loaded):
            assert list(copy.iterdump()) == list(theirs.iterdump())
            assert copy.execute("pragma user_version").fetchone() == (4,)
    assert not ours.in_transaction
    with pytest.raises(sqlite3.NotSupportedError, match="backup"):
        ours.execute("vacuum into 'copy.db'")


def test_a_deferred_foreign_key_fails_the_commit_with_its_code(both: tuple[Any, Any]) -> None:
    for each in both:
        each.execute("create table t (id integer primary key, up references t deferrable initially deferred)")
        each.execute("insert into t values (1, 2)")
        with pytest.raises(each.IntegrityError) as raised:
            each.commit()
        assert raised.value.sqlite_errorcode == dbapi.SQLITE_CONSTRAINT_FOREIGNKEY


def test_the_reported_limits_are_those_of_the_nodes() -> None:
    client = LocalClient()
    connection = connect(client)
    node = client.machine.db._connection.raw
    for category in LIMITS.keys() - {sqlite3.SQLITE_LIMIT_LENGTH, sqlite3.SQLITE_LIMIT_SQL_LENGTH}:
        assert connection.getlimit(category) == node.getlimit(category)
    connection.execute("create table t (x)")
    connection.execute("insert into t values (?)", [bytes(connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH))])
    connection.commit()
    with pytest.raises(sqlite3.ProgrammingError):
        connection.getlimit(99)


def test_threads_share_a_connection_unless_it_checks_the_thread() -> None:
    shared, bound = (connect(LocalClient(), check_same_thread=check) for check in (False, True))
    shared.execute("create table t (x)")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda x: shared.execute("insert into t values (?)", (x,)), range(100)))
        with pytest.raises(sqlite3.ProgrammingError, match="same thread"):
            pool.submit(bound.cursor).result()
    shared.commit()
    assert shared.execute("select count(distinct x) from t").fetchone() == (100,)


def test_connect_takes_a_factory_and_a_uri(monkeypatch: pytest.MonkeyPatch) -> None:
    class Custom(dbapi.Connection):
        pass

    targets = []
    monkeypatch.setattr(
        connection_module.CLIENTS, "acquire", lambda target, *_: (targets.append(target), LocalClient())
    )
    assert type(dbapi.connect("file:a%20b?mode=rw", 1, 0, None, False, Custom, 10, True)) is Custom
    assert type(dbapi.connect(b"demo", factory=Custom, cached_statements=0)) is Custom
    assert targets == [Path("a b"), "demo"]
    with pytest.raises(sqlite3.NotSupportedError, match="mode=ro"):
        dbapi.connect("file:demo?mode=ro", uri=True)


@pytest.mark.parametrize("autocommit, rows", [(True, 1), (False, 0)])
def test_autocommit_decides_what_a_rollback_undoes(autocommit: bool, rows: int) -> None:
    connection = connect(LocalClient(), autocommit=autocommit)
    connection.executescript("create table t (x)")
    connection.rollback()
    assert connection.in_transaction is not autocommit
    assert connection.execute("select count(*) from sqlite_schema").fetchone() == (rows,)


def test_the_trace_callback_sees_each_statement() -> None:
    connection, seen = connect(LocalClient()), []
    connection.set_trace_callback(seen.append)
    connection.executescript("select 1; select 2")
    assert seen == ["select 1;", "select 2"]
