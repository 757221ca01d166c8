"""`SqlMachine`: commands, equal replicas, refused statements, migrations, and queries beside commands."""

import gc
import re
import resource
import sqlite3
import subprocess
import sys
from pathlib import Path
from threading import Thread

import pytest

from raftlog import Context, Event, Kind, MachineError, SqlMachine, check_machine, command, encode_call, query
from raftlog.core.versions import LEVEL, Versions
from raftlog.extend import LocalFailure, decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import StateView
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS, AnswerBeside
from raftlog.sql import transactions
from raftlog.sql.errors import NotReplicable, TooManySteps
from tests.support.logs import Log, feed, numbered, opening, sessionless


class SoldOut(MachineError):
    left: int


class Sold(Event):
    item: str


class Shop(SqlMachine, emits=[Sold]):
    migrations = (
        """create table stock (item text primary key, count integer not null check (count >= 0));
        create table sales (id integer primary key, item text references stock deferrable initially deferred,
            at text default (datetime('now')), luck integer default (random()))""",
        "alter table stock add column price real",
    )

    @command
    def add(self, item: str, count: int) -> None:
        self.db.execute(
            "insert into stock (item, count) values (?, ?) on conflict do update set count = count + excluded.count",
            (item, count),
        )

    @command(errors=[SoldOut])
    def take(self, context: Context, item: str, count: int) -> int:
        self.db.execute("insert into sales (item) values (?)", (item,))
        context.emit(Sold(item))
        (left,) = self.db.execute("select count from stock where item = ?", (item,)).fetchone() or (0,)
        if left < count:
            raise SoldOut(left)
        self.db.execute("update stock set count = count - ? where item = ?", (count, item))
        return left - count

    @command
    def run(self, sql: str) -> int:
        return len(self.db.execute(sql).fetchall())

    @command
    def run_and_go_on(self, sql: str) -> str:
        """Swallows what the statement raises."""
        try:
            self.db.execute(sql).fetchall()
        except sqlite3.Error as error:
            self.db.execute("insert into stock (item, count) values ('after', 1)")
            return type(error).__name__
        return ""

    @query
    def stock(self) -> list[tuple[str, int]]:
        return self.db.execute("select item, count from stock order by item").fetchall()

    @query
    def clear(self) -> int:
        return self.db.execute("delete from stock").rowcount


def encode_calls(*made: tuple) -> list[bytes]:
    return [encode_call(method, *arguments) for method, *arguments in made]


def test_a_direct_call_that_raises_changes_nothing() -> None:
    shop = Shop()
    shop.add("tea", 3)
    assert shop.take(Context(), "tea", 2) == 1
    with pytest.raises(SoldOut):
        shop.take(Context(), "tea", 2)
    assert shop.stock() == [("tea", 1)]
    assert shop.run("select * from sales") == 1


@pytest.mark.medium
def test_sql_commands_are_deterministic_even_when_they_fail() -> None:
    check_machine(
        Shop,
        encode_calls(
            (Shop.add, "tea", 9),
            (Shop.take, "tea", 2),
            (Shop.take, "tea", 20),
            (Shop.add, "milk", 1),
            (Shop.run, "insert into stock select 'x' || last_insert_rowid() || ':' || changes(), 1, null"),
            (Shop.run, "insert into sales (item) values ('no such item')"),
            (Shop.run, "select * from sales, sales, stock group by luck"),
            (Shop.run, "create table more (x default (current_timestamp || hex(randomblob(3))))"),
            (Shop.run, "insert into more default values"),
            (Shop.run, "insert or rollback into stock values ('tea', 1, null)"),
            (Shop.run_and_go_on, "insert or rollback into stock values ('tea', 1, null)"),
            (Shop.run, "select * from more"),
            (Shop.take, "tea", 1),
        ),
        queries=encode_calls((Shop.stock,)),
        faults=True,
    )


@pytest.mark.medium
@pytest.mark.parametrize(
    "sql, why",
    [
        ("attach 'x.db' as x", "ATTACH reaches files"),
        ("pragma journal_mode = delete", "PRAGMA journal_mode"),
        ("commit", "each command is a transaction already"),
        ("savepoint mine", "each command is a transaction already"),
        ("create temp table t (x)", "temporary tables are not part"),
        ("select load_extension('x')", "load_extension() differs"),
        ("select sqlite_version()", "sqlite_version() differs"),
        ("select datetime('now', 'localtime')", "time zone of each node"),
        ("select * from sqlite_stmt", "shows something of one process"),
    ],
)
def test_statements_that_could_differ_or_leave_the_database_are_refused(sql: str, why: str) -> None:
    shop = Shop()
    with pytest.raises(NotReplicable, match=re.escape(why)):
        shop.run(sql)
    assert shop.stock() == []


ENDLESS = "with recursive n (x) as (select 1 union all select x + 1 from n) "


@pytest.mark.medium
def test_endless_statements_end_after_the_same_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Shop, "max_steps", 1_000_000)
    shop = Shop()
    for number in range(5):
        shop.add("tea", number)
    for endless in (
        ENDLESS + "select max(x) from n",
        f"insert into stock {ENDLESS} select x, 1, null from n",
    ):
        with pytest.raises(TooManySteps):
            shop.run(endless)
        assert shop.run_and_go_on(endless) == "TooManySteps"
        assert shop.stock() == [("after", 1), ("tea", 10)], "the commands before it stand"
        shop.run("delete from stock where item = 'after'")


def test_a_query_cannot_write() -> None:
    shop = Shop()
    shop.add("tea", 1)
    with pytest.raises(sqlite3.OperationalError):
        shop.clear()
    assert shop.stock() == [("tea", 1)]


@pytest.mark.medium
def test_scratch_files_last_as_long_as_their_views(tmp_path: Path) -> None:
    log, applier = Log(), Applier(Shop, folder=tmp_path)
    for number in range(400):
        applier.apply(
            log.entry(*(sessionless(encode_call(Shop.add, f"{number}.{n}", n), version=2) for n in range(3)))
        )
    view = applier.capture()
    applier.apply(log.entry(sessionless(encode_call(Shop.run, "delete from stock"), version=2)))
    applier.reset()
    restored = Applier(Shop, folder=tmp_path)
    restored.restore(applier.write(view))
    assert len(restored.machine.stock()) == 1200
    assert restored.machine.db.time == log.entries[399].log_time
    del applier, restored, view
    gc.unfreeze()  # the first applier of a process is frozen when it installs the sandbox
    gc.collect()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.medium
def test_an_interrupted_write_undoes_no_earlier_command(tmp_path: Path) -> None:
    """SQLite rolls the whole transaction back, which they share."""
    log, applier = Log(), Applier(Plain, folder=tmp_path)
    bodies = [
        encode_call(Plain.add, "a"),
        encode_call(Plain.add, "b"),
        encode_call(Plain.flood),
        encode_call(Plain.add, "c"),
    ]
    results = applier.apply(log.entry(*map(sessionless, bodies)))
    assert [result.kind for result in results] == [Kind.OK, Kind.OK, Kind.FAULT, Kind.OK]
    assert applier.machine.rows() == ["a", "b", "c"]


class Plain(SqlMachine):
    """Without deferred constraints, so that commands share a transaction."""

    migrations = ("create table rows (id integer primary key, name text, luck default (random()))",)

    @command
    def add(self, name: str) -> int:
        return self.db.execute("insert into rows (name) values (?)", (name,)).lastrowid or 0

    @command
    def flood(self) -> None:
        self.db.execute(f"insert into rows (name) {ENDLESS} select x from n")

    @query
    def rows(self) -> list[str]:
        return [name for (name,) in self.db.execute("select name from rows order by id")]


def test_a_migration_changes_the_schema_at_one_log_entry() -> None:
    class Before(SqlMachine):
        name = "Shelf"
        migrations = ("create table books (title text)",)

        @command
        def put(self, title: str) -> None:
            self.db.execute("insert into books values (?)", (title,))

    class After(SqlMachine, predecessor=Before):
        name = "Shelf"
        migrations = (*Before.migrations, "alter table books add column pages integer not null default 1")

        @command
        def put(self, title: str, pages: int = 2) -> None:
            self.db.execute("insert into books values (?, ?)", (title, pages))

        @query
        def pages(self) -> list[tuple[str, int]]:
            return self.db.execute("select * from books order by 1").fetchall()

    log, applier = Log(), Applier(After, versions=Versions(LEVEL, 1))
    old = encode_call(Before.put, "first")
    results = feed(
        applier, [log.entry(sessionless(old)), log.rise(version=2), log.entry(sessionless(old, version=2))]
    )
    assert results[0][0].kind is results[2][0].kind is Kind.OK
    assert applier.machine.pages() == [("first", 1), ("first", 2)]


@pytest.mark.medium
def test_after_a_failed_migration_commands_have_their_limit_again() -> None:
    class Unique(Plain):
        name = "Plain"
        migrations = (*Plain.migrations, "create unique index by_name on rows (name)")

    log, applier = Log(), Applier(Unique, versions=Versions(LEVEL, 1))
    applier.apply(log.entry(*(sessionless(encode_call(Unique.add, "twice")) for _ in range(2))))
    applier.apply(log.rise(version=2))
    [flooded] = applier.apply(log.entry(sessionless(encode_call(Unique.flood))))
    assert flooded.kind is Kind.FAULT
    assert applier.machine.rows() == ["twice", "twice"]


@pytest.mark.parametrize("fails_in", ["migrate", "script"])
def test_migrate_and_the_scripts_are_one_transaction(fails_in: str) -> None:
    class Emptied(Plain, predecessor=Plain):
        name = "Plain"
        migrations = (
            *Plain.migrations,
            "create table more (x);" + "drop table missing" * (fails_in == "script"),
        )

        def migrate(self, old: Plain) -> None:
            self.db.execute("delete from rows")
            if fails_in == "migrate":
                raise ValueError("after deleting")

    log, applier = Log(), Applier(Emptied, versions=Versions(LEVEL, 1))
    feed(applier, [log.entry(sessionless(encode_call(Plain.add, "kept"))), log.rise(version=2)])
    assert applier.migrations.failed is not None
    assert applier.machine.rows() == ["kept"]
    assert not applier.machine.db.execute("select 1 from sqlite_master where name = 'more'").fetchall()


class Long(Plain):
    name = "Long"

    @query
    def lucks(self) -> list[int]:
        return [luck for (luck,) in self.db.execute("select luck from rows order by id")]

    @query
    def slow(self) -> int:
        (pairs,) = self.db.execute(
            f"select count(*) from rows, ({ENDLESS.replace('from n', 'from n limit 400000')} select x from n)"
        ).fetchone()
        return pairs


READ_FILE = (
    "import sqlite3, sys; db = sqlite3.connect(sys.argv[1]); db.execute('select * from rows'); db.close()"
)


@pytest.mark.medium
def test_another_program_may_read_the_database_file(tmp_path: Path) -> None:
    """SQLite's log must stay when it closes the database, which takes the locks of this process."""
    log, applier = Log(), Applier(Long, folder=tmp_path)
    applier.apply(log.entry(sessionless(encode_call(Long.add, "before"))))
    assert any(applier.write(applier.capture()))
    [file] = tmp_path.glob("*.db")
    subprocess.run([sys.executable, "-c", READ_FILE, file], check=True)
    applier.apply(log.entry(sessionless(encode_call(Long.add, "later"))))
    with pytest.raises(AnswerBeside) as long:
        applier.query(encode_call(Long.slow))
    assert decode_result(Long.slow, long.value.work()) == 2 * 400_000


def test_each_query_draws_other_random_numbers(tmp_path: Path) -> None:
    """People make keys of what they draw. Nodes draw apart from each other, and simulated ones the same each time."""
    real = [Applier(Drawing, folder=tmp_path) for _ in range(2)]
    drawn = [decode_result(Drawing.draw, node.query(encode_call(Drawing.draw))) for node in real * 2]
    assert len(set(drawn)) == 4
    first, again = ([machine.draw() for _ in range(2)] for machine in (Drawing(), Drawing()))
    assert first == again
    assert first[0] != first[1]


class Drawing(SqlMachine):
    @query
    def draw(self) -> str:
        return self.db.execute("select hex(randomblob(16)) || random()").fetchone()[0]


@pytest.mark.medium
def test_a_query_with_slow_disk_reads_runs_beside_commands(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may take few steps meanwhile."""
    monkeypatch.setattr(transactions, "_MAX_INLINE_TIME", 0)
    log, applier = Log(), Applier(Plain, folder=tmp_path)
    names = [str(n) for n in range(1000)]
    applier.apply(log.entry(*(sessionless(encode_call(Plain.add, name)) for name in names)))
    with pytest.raises(AnswerBeside) as long:
        applier.query(encode_call(Plain.rows))
    assert decode_result(Plain.rows, long.value.work()) == names


@pytest.mark.medium
def test_a_snapshot_waits_for_no_long_query(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Patient(sqlite3.Connection):
        def __init__(self, *args, **options) -> None:
            super().__init__(*args, **options, timeout=3600)

    monkeypatch.setattr(sqlite3, "Connection", Patient)
    log, applier = Log(), Applier(Long, folder=tmp_path)
    applier.apply(log.entry(sessionless(encode_call(Long.add, "before"))))
    with pytest.raises(AnswerBeside) as long:
        applier.query(encode_call(Long.slow))
    applier.apply(log.entry(sessionless(encode_call(Long.add, "later"))))
    views = list[StateView]()
    taking = Thread(target=lambda: views.append(applier.capture()), daemon=True)
    taking.start()
    taking.join(timeout=60)
    restored = Applier(Long, folder=tmp_path)
    restored.restore(applier.write(views[0]))
    assert decode_result(Long.rows, restored.query(encode_call(Long.rows))) == ["before", "later"]
    assert decode_result(Long.slow, long.value.work()) == 400_000


class HalfRead(SqlMachine):
    """Its statements are not read to their end."""

    migrations = ("create table rows (id integer primary key)",)

    @command
    def insert_and_fail(self) -> None:
        rows = self.db.execute("insert into rows values (1), (2) returning id")
        raise ValueError(next(rows))

    @command
    def drop_what_it_reads(self) -> None:
        rows = self.db.execute("select 1 union all select id from rows")
        next(rows)
        self.db.execute("drop table rows")


@pytest.mark.medium
def test_a_cursor_that_is_not_read_to_its_end_causes_no_fault() -> None:
    check_machine(
        HalfRead, encode_calls((HalfRead.insert_and_fail,), (HalfRead.drop_what_it_reads,)) * 2, faults=True
    )


@pytest.mark.medium
def test_a_disk_error_in_a_query_undoes_no_command(tmp_path: Path) -> None:
    """The query ends the transaction of the commands before it, and SQLite undoes all of that where it cannot."""
    log, applier = Log(), Applier(Long, folder=tmp_path)
    applier.apply(
        log.entry(*(sessionless(encode_call(Plain.add, f"{number:1000}")) for number in range(100)))
    )
    machine = applier.machine
    restored, state = Applier(Long, folder=tmp_path), list(applier.write(applier.capture()))
    applier.apply(
        log.entry(*(sessionless(encode_call(Plain.add, f"{number:1000}")) for number in range(100)))
    )
    most = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (60_000, most[1]))
    try:
        assert applier.query(encode_call(Long.slow)).kind is Kind.FAULT
        with pytest.raises(LocalFailure, match="scratch file"):
            machine.rows()
        with pytest.raises(LocalFailure, match="scratch file"):
            restored.restore(state)
        assert len(list(tmp_path.glob("*.db"))) == 2, "a file that could not be filled stays"
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, most)
    assert len(machine.rows()) == 200
    applier.apply(log.entry(sessionless(encode_call(Plain.add, "after"))))
    assert len(machine.rows()) == 201
    restored.restore(state)


@pytest.mark.medium
def test_commands_that_are_redone_twice_get_the_same_random_numbers(tmp_path: Path) -> None:
    entry = Log().entry(*(sessionless(encode_call(Plain.add, f"{number:1000}")) for number in range(100)))
    healthy, failing = Applier(Long, folder=tmp_path), Applier(Long, folder=tmp_path)
    healthy.apply(entry)
    failing.apply(entry)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (60_000, limits[1]))
    try:
        assert failing.query(encode_call(Long.slow)).kind is Kind.FAULT
        with pytest.raises(LocalFailure):
            failing.machine.rows()
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert failing.machine.lucks() == healthy.machine.lucks()


def test_a_dry_run_after_a_disk_error_undoes_no_command(tmp_path: Path) -> None:
    log, applier = Log(), Applier(Long, folder=tmp_path)
    applier.apply(
        log.entry(*(sessionless(encode_call(Plain.add, f"{number:1000}")) for number in range(100)))
    )
    machine, limits = applier.machine, resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (60_000, limits[1]))
    try:
        assert applier.query(encode_call(Long.slow)).kind is Kind.FAULT
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    machine.db.begin_trial(machine.db.context)
    assert len(machine.rows()) == 100


class Guests(SqlMachine):
    migrations = ("create table guests (session integer, came text, token blob, left text)",)

    @command
    def come(self, context: Context) -> None:
        insert = "insert into guests values (?, datetime('now'), randomblob(8), null)"
        self.db.execute(insert, (context.session,))

    def session_ended(self, session: int, context: Context) -> None:
        self.db.execute("update guests set left = datetime('now') where session = ?", (session,))


def test_the_end_of_a_session_has_the_time_of_the_log() -> None:
    log, applier = Log(), Applier(Guests)
    [opened] = applier.apply(log.entry(opening()))
    session = decode_result(Sessions.open, opened)
    applier.apply(log.entry(numbered(session, 1, encode_call(Guests.come))))
    applier.apply(
        log.entry(sessionless(encode_call(Sessions.close, session), machine=SESSIONS), step=60_000_000)
    )
    [(came, left)] = applier.machine.db.execute("select came, left from guests").fetchall()
    assert (came, left) == ("1970-01-01 00:00:01", "1970-01-01 00:01:01")


def test_a_later_cluster_draws_other_random_numbers() -> None:
    def drawn(time: int, level: int) -> float:
        return Context(index=9, log_time=time, level=level).random.random()

    assert drawn(1, LEVEL) != drawn(2, LEVEL)
    assert drawn(1, 3) == drawn(2, 3), "as earlier releases draw"
