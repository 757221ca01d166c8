"""The HTTP API of rqlite: its requests, results and errors on a real node, as its clients write and read them."""

import json
import sqlite3
from contextlib import closing
from urllib.parse import quote
from urllib.request import Request, urlopen

import pytest
from aiohttp.test_utils import make_mocked_request

from raftlog import Level
from statemachines.sql import Blob, Rows, Statement, rqlite
from statemachines.sql.rqlite import BadRequest, _leader_url, _script, as_result, read_statements
from tests.raftlog.server.http.support import fetch
from tests.support.processes import initialise_cluster, running_node


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    directory = tmp_path_factory.mktemp("rqlite") / "n1"
    with running_node(directory, "--http", "127.0.0.1:0", "--machine", "statemachines.sql:Sql") as server:
        initialise_cluster(server)
        yield server.event("serves HTTP requests")["url"]


@pytest.mark.medium
@pytest.mark.real
def test_a_node_answers_as_rqlite_does(url):
    def call(route, *statements):
        status, answer = fetch(f"{url}/db/{route}", list(statements))
        return json.loads(answer)["results"] if status == 200 else (status, answer.decode())

    made = call("execute", "create table t (id integer primary key, x text unique); create index i on t (x)")
    assert made == [{}]
    one, two = ["insert into t (x) values (?)", "é"], ["insert into t (x) values (:x)", {"x": "b"}]
    again = {"error": "UNIQUE constraint failed: t.x"}
    assert call("execute", one, one, two) == [
        {"last_insert_id": 1, "rows_affected": 1}, again, {"last_insert_id": 2, "rows_affected": 1},
    ]  # fmt: skip
    assert call("execute?transaction", ["insert into t (x) values ('c')"], one) == [{}, again]

    table = {"columns": ["id", "x"], "types": ["integer", "text"], "values": [[1, "é"], [2, "b"]]}
    status, answer = fetch(f"{url}/db/query?level=none&q={quote('select * from t')}")
    assert (status, json.loads(answer)) == (200, {"results": [table]})
    assert call("query", "select * from t where id = 3; delete from t") == [
        {"error": "a query must not change anything"}
    ]
    assert call("request", "select * from t", "delete from t where id = 3") == [table, {}]
    status, answer = fetch(f"{url}/db/execute?queue&wait", ["delete from t where id = 3"])
    assert json.loads(answer) == {"results": [], "sequence_number": json.loads(answer)["sequence_number"]}
    assert call("query?level=some", "select 1")[0] == 400
    status, reason = call("query?timeout=2", "select 1")
    assert (status, reason.partition(": write a number with ms")[0]) == (
        400, "timeout is not a valid duration: '2' is not a duration",
    )  # fmt: skip

    (node,) = json.loads(fetch(f"{url}/nodes")[1]).values()
    assert (node["api_addr"], node["leader"], node["reachable"]) == (url, True, True)
    assert call("query?redirect", "select 1") == call("query", "select 1")

    _, file = fetch(f"{url}/db/backup")
    copy = sqlite3.connect(":memory:")
    copy.deserialize(file)
    assert copy.execute("select * from t").fetchall() == [(1, "é"), (2, "b")]
    copy.close()


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.parametrize(
    "option, kept", [("", 1), ("foreign_keys=on", 0), ("foreign_keys=off&transaction", 1)]
)
def test_a_drop_obeys_the_request(url, option, kept):
    def call(*statements, option=""):
        return json.loads(fetch(f"{url}/db/execute?{option}", list(statements))[1])

    call(
        "create table poll (id integer primary key); create table vote (poll references poll on delete cascade)"
    )
    call("insert into poll values (1); insert into vote values (1)")
    assert fetch(f"{url}/db/execute?foreign_keys=of", ["drop table poll"])[0] == 400
    response = call("drop table poll", option=option)
    assert response["results"] == [{}] if option else "foreign_keys = on" in response["results"][0]["error"]
    results = call("select count(*) from vote", "drop table vote", "drop table if exists poll")["results"]
    assert results[0]["values"] == [[kept]]


def test_a_redirect_leads_to_the_leader():
    """Only where the leader has an HTTP port, and this node, the first, is not it."""
    here, there = {"role": "follower", "http": "h", "term": 2}, {"role": "leader", "http": "l", "term": 2}
    late = {"role": "leader", "http": "x", "term": 1}
    assert _leader_url([here, late, there]) == "l"
    assert _leader_url([there, here, late]) is None
    assert _leader_url([here, {"role": "unreachable"}]) is None


def test_statements_are_read_in_every_form_of_the_clients():
    values = b"""1, true, null, 1e3, 18446744073709551616, "x'00fF'", "x'0'", [0, 255]"""
    body = b'["a", "", ["b"], ["c", %b], ["d", {"n": 1}]]' % values
    numbers = [1, 1, None, 1000.0, 2.0**64]
    assert read_statements(body) == [
        Statement("a"), Statement("b"), Statement("c", [*numbers, Blob(b"\0\xff"), "x'0'", Blob(b"\0\xff")]),
        Statement("d", {"n": 1}),
    ]  # fmt: skip
    for wrong in (
        b"",
        b"{}",
        b"[]",
        b"[1]",
        b"[[]]",
        b'[["a", [256]]]',
        b'[["a", {"n": 1}, 2]]',
        b"[" * 9999,
    ):
        with pytest.raises(BadRequest):
            read_statements(wrong)


def test_results_have_the_types_that_clients_expect():
    blob = Blob(b"\0\xff")
    row = [1, "2020-02-03 04:05", "2020-02-03 04:05:06.070+02:00", "soon", blob, None]
    rows = Rows(list("abcdef"), [row], 0, 0, ["BOOLEAN", "datetime", "timestamp", "date", "", "NUM"])
    assert as_result(rows) == {
        "columns": list("abcdef"),
        "types": ["boolean", "datetime", "timestamp", "date", "blob", ""],
        "values": [[True, "2020-02-03T04:05:00Z", "2020-02-03T04:05:06.07+02:00", "soon", "AP8=", None]],
    }
    assert as_result(rows, associative=True, blob_array=True)["rows"][0]["e"] == [0, 255]
    assert as_result(Rows([], [], 1, 0), associative=True) == {"rows_affected": 1, "rows": None}


def test_a_file_in_wal_mode_can_be_loaded(tmp_path):
    """Most programs use that mode; SQLite cannot open such a file in memory."""
    file = tmp_path / "wal.db"
    database = sqlite3.connect(file)
    database.execute("pragma journal_mode = wal")
    database.execute("create table t (x)")
    database.close()
    assert "CREATE TABLE t (x);" in _script(file.read_bytes())


@pytest.mark.real
def test_dumps_and_files_are_loaded(url, tmp_path):
    """The second takes the place of everything."""
    file = tmp_path / "texts.db"
    with closing(sqlite3.connect(file)) as database, database:
        database.execute("create virtual table texts using fts5(x)")
        database.execute("insert into texts values ('some words')")

    def post(route, data):
        with urlopen(Request(f"{url}/db/{route}", data=data), timeout=30) as answer:
            return answer.read()

    dump = "drop table if exists t; create table t (x);\r\ninsert into t values ('é');"
    for encoding in ("utf-8-sig", "utf-16"):
        assert b"error" not in post("load", dump.encode(encoding))
    assert "é".encode() in post("query?level=STRONG", b'["select * from t"]')
    for _ in range(2):
        assert b"error" not in post("load", file.read_bytes())
    assert b"some words" in post("query", b"""["select * from texts('words')"]""")
    assert b"no such table: t" in post("query", b'["select * from t"]')
    assert b"fts5" in post("backup?fmt=sql", None)


@pytest.mark.parametrize("missing", [1, 1000, 4096])
def test_a_file_without_its_end_is_not_loaded(missing):
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("create table t(a)")
        database.executemany("insert into t values (?)", [["x" * 100]] * 200)
        content = database.serialize()
    assert _script(content + b"\n") == _script(content)
    with pytest.raises(sqlite3.DatabaseError):
        _script(content[:-missing])


@pytest.mark.parametrize("query, level", [("", Level.LINEARIZABLE), ("?level=weak", Level.LEASE)])
def test_a_read_is_linearizable_unless_the_request_asks_for_less(query, level):
    assert rqlite._level(make_mocked_request("GET", f"/db/query{query}")) == level
