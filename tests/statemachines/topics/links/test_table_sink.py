"""A topic's records as rows of a table."""

import gzip
import json
from itertools import pairwise

import pytest

from statemachines.topics import Topics
from statemachines.topics.links.messages import Message, encode_batch
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, with_records
from statemachines.topics.transactions import Claim
from tests.statemachines.topics.links.in_process_cluster import FakeLinkCluster

pytestmark = pytest.mark.virtual_time


def batch(value, **header):
    plain = encode_batch([Message(None, json.dumps(value).encode(), 1)])
    content = (
        gzip.compress(plain[HEADER_BYTES:], mtime=0)
        if header.get("attributes") == 1
        else plain[HEADER_BYTES:]
    )
    return with_records(Batch.read(plain)._replace(**header), content, horizon=False)


async def test_what_does_not_fit_is_refused_with_its_reason_and_the_rest_goes_on():
    world = FakeLinkCluster()
    world.sql(
        """create table parents (id integer primary key);
        create table t (id integer primary key, name text unique, n integer default 7 check (n < 100), tags text,
            parent references parents deferrable initially deferred, twice as (n * 2));
        create trigger never before insert on t when new.name = 'never' begin select raise(rollback, 'not so'); end""",
        db="copy",
    )
    world.fill(schema=json.dumps({"properties": {"n": {"minimum": 0}}}))
    records = [
        (b"1", {"name": "a", "n": 1}, ""),
        (None, {"ID": 2, "name": "b", "tags": ["x"], "twice": 0}, ""),
        ({"id": 3}, {"schema": {}, "payload": {"name": "c", "n": True}}, ""),
        (b"4", b"{", "no JSON"),
        (b"4", b"[" * 100_000, "no JSON"),
        (b"4", [1], "no JSON object"),
        (b"x", {"n": 1}, "key is no integer"),
        (b"4", {"n": "many"}, "n is of the type INTEGER, and cannot take 'many'"),
        (b"4", {"n": 1.5}, "cannot take 1.5"),
        (b"4", {"n": 2**63}, "64 bits"),
        (b"4", {"n": -1}, "$.n: -1 is less than the minimum of 0"),
        (b"4", {"n": 100}, "CHECK constraint failed"),
        (b"4", {"name": "a"}, "UNIQUE constraint failed"),
        (b"4", {"parent": 1}, "FOREIGN KEY constraint failed"),
        (b"4", {"name": "never"}, "not so"),
        (b"4", {"colour": "red"}, "no column 'colour'"),
        (None, None, "does not say which"),
        (None, {"op": "t", "source": {}, "ts_ms": 1}, "of the kind 't'"),
        (b"3", None, ""),
        (b"1", {"name": "z"}, ""),
    ]
    world.produce(*(each[:2] for each in records))
    await world.settle()
    assert world.rows("select id, name, n, tags from t", "copy") == [[1, "z", 7, None], [2, "b", 7, '["x"]']]
    assert [at for at, _ in world.refusals()] == [at for at, each in enumerate(records) if each[2]]
    for at, reason in world.refusals():
        assert records[at][2] in reason
    assert world.records("refused")[0][:2] == (b"4", b"{")
    assert (world.status("in").delivered, world.status("in").refused) == (20, 15)


async def test_only_committed_records_arrive():
    world = FakeLinkCluster()
    world.fill(create=True)
    run = world.topics.run
    for number, commit in enumerate([False, True, None]):
        producer = run(Topics.init_transactions, Claim(f"p{number}", -1, -1), 60_000)
        claim = Claim(f"p{number}", producer.producer, producer.epoch)
        run(Topics.add_to_transaction, claim, [("t", 0)], None)
        header = {"attributes": 0x10, "producer": claim.producer, "epoch": claim.epoch, "sequence": 0}
        run(Topics.append, "t", 0, batch({"n": number}, **header))
        if commit is not None:
            run(Topics.end_transaction, claim, run(Topics.check_producer, claim, [])[0], commit=commit)
    world.produce((None, {"n": 3}))
    await world.settle()
    assert world.rows("select n from t", "copy") == [[1]]
    run(Topics.end_transaction, claim, run(Topics.check_producer, claim, [])[0], commit=True)
    await world.settle()
    assert world.rows("select n from t", "copy") == [[1], [2], [3]]


@pytest.mark.medium
async def test_batches_that_are_compressed_broken_or_too_large():
    world = FakeLinkCluster()
    world.fill(create=True)
    world.topics.run(Topics.append, "t", 0, batch({"n": 1}, attributes=1))
    world.topics.run(Topics.append, "t", 0, batch({"n": 2}, attributes=4))
    world.topics.run(Topics.append, "t", 0, batch({"n": "x" * 2_000_000}, attributes=1))
    world.produce((None, {"n": 5}))
    await world.settle()
    assert world.rows("select n from t", "copy") == [[1], [5]]
    (_, broken), (_, large) = world.refusals()
    assert broken.startswith("its batch cannot be read")
    assert large.startswith("its row has 2,000,0")


async def test_a_fault_of_the_table_or_the_schema_refuses_no_record():
    world = FakeLinkCluster()
    world.fill()
    world.produce((None, {"n": 1}))
    await world.settle(failing=["in"])
    assert "has no table t" in world.status("in").error
    world.sql("create table t (n); create trigger g after insert on t begin delete from u; end", db="copy")
    await world.settle(failing=["in"])
    assert "no such table: main.u" in world.status("in").error
    world.sql("drop trigger g", db="copy")
    await world.settle()
    assert (world.rows("select n from t", "copy"), world.refusals()) == ([[1]], [])
    world.topics.run(Topics.remove_link, "in")
    world.fill(schema='{"$ref": "other.json"}')
    await world.settle(failing=["in"])
    assert "refers to other.json" in world.status("in").error


async def test_numbers_keep_their_digits_or_are_refused():
    world, long = FakeLinkCluster(), "1.123456789012345678"
    world.sql(
        "create table t (id integer primary key, d decimal(38,18), n bigint, r real, s text, x)", db="copy"
    )
    world.fill()
    cases = [
        ("d", f'"{long}"', None),
        ("d", "12345678901234567.89", None),
        ("d", '"12.50"', 12.5),
        ("d", '"n/a"', "n/a"),
        ("n", "9007199254740993.0", 9007199254740993),
        ("n", "1.2345678901234568e18", 1234567890123456800),
        ("n", "1.0000000000000000001", None),
        ("r", "3.14159265358979323846", 3.141592653589793),
        ("r", "0.10000000000000001", 0.1),
        ("s", f'{{"x":[{long}]}}', f'{{"x":[{long}]}}'),
        ("x", long, long),
        ("x", "1e18", 1e18),
    ]
    world.produce(
        *((None, f'{{"id":{at},"{name}":{text}}}'.encode()) for at, (name, text, _) in enumerate(cases))
    )
    await world.settle()
    stored = [[at, value] for at, (_, _, value) in enumerate(cases) if value is not None]
    assert repr(world.rows("select id, coalesce(d, n, r, s, x) from t", "copy")) == repr(stored)
    assert ["would round" in reason for _, reason in world.refusals()] == [True] * (len(cases) - len(stored))


@pytest.mark.parametrize(
    "declared, gone, kept",
    [
        ("text", (b'"ada"', "ada"), (b'"\\"ada\\""', '"ada"')),
        ("text", (b'"ada"', '"ada"'), (b"ada", "ada")),
        ("text", (b'"\\u00fc"', "ü"), (b"bob", "bob")),
        ("text", (b'"ada"', None), (b"ada", "ada")),
        ("", (b"1", 1), (b'"1"', "1")),
        ("", ({"schema": {"type": "int32"}, "payload": 1}, 1), (b"2", 2)),
        ("numeric", (b'"1.5"', 1.5), (b"2", 2)),
    ],
)
async def test_a_tombstone_deletes_the_row_that_its_key_wrote(declared, gone, kept):
    world = FakeLinkCluster()
    world.sql(f"create table t (id {declared} primary key, n)", db="copy")
    world.fill()
    world.produce(*((key, {"n": 1} if id is None else {"id": id}) for key, id in (gone, kept)))
    await world.settle()
    world.produce((gone[0], None), (gone[0], None))
    await world.settle()
    assert (world.rows("select id from t", "copy"), world.refusals()) == ([[kept[1]]], [])


async def test_a_tombstone_is_rejected_if_keys_do_not_name_rows():
    world = FakeLinkCluster()
    world.sql("create table t (id text primary key)", db="copy")
    world.fill()
    world.produce((b"bob", {"id": "ada"}), (b"eve", {"id": "bob"}), (b"bob", None))
    await world.settle()
    assert [(at, "which row it deletes" in reason) for at, reason in world.refusals()] == [(2, True)]
    assert world.rows("select id from t order by id", "copy") == [["ada"], ["bob"]]


async def test_a_delete_with_its_old_row_applies_although_keys_do_not_name_rows():
    world = FakeLinkCluster()
    world.sql("create table t (id text primary key)", db="copy")
    world.fill()
    delete = {"op": "d", "before": {"id": "ada"}, "after": None, "source": {"table": "t"}}
    world.produce((b"bob", {"id": "ada"}), (b"eve", {"id": "bob"}), (b"bob", delete))
    await world.settle()
    assert (world.rows("select id from t", "copy"), world.refusals()) == ([["bob"]], [])


@pytest.mark.parametrize("key", [b'{"id": 1}', b'{"id": 2}', b"1", b'{"v": "a"}'])
async def test_an_update_of_the_primary_key_is_rejected_under_any_key(key):
    world = FakeLinkCluster()
    world.sql("create table t (id integer primary key, v text)", db="copy")
    world.fill()
    rows = [{"id": 1, "v": "a"}, {"id": 1, "v": "b"}, {"id": 2, "v": "b"}]
    updates = [{"op": "u", "before": a, "after": b, "source": {"table": "t"}} for a, b in pairwise(rows)]
    world.produce(*((key, value) for value in (rows[0], *updates)))
    await world.settle()
    assert [(at, "changes the table's primary key" in why) for at, why in world.refusals()] == [(2, True)]
    assert world.rows("select * from t", "copy") == [[1, "b"]]


@pytest.mark.parametrize(
    "before, is_rejected",
    [
        ({"shop": 7, "id": 2}, True),
        ({"shop": None, "id": None}, False),
        ({"shop": 7, "id": "__debezium_unavailable_value"}, False),
    ],
)
async def test_an_update_is_rejected_only_if_a_known_part_of_its_old_key_differs(before, is_rejected):
    world = FakeLinkCluster()
    world.sql("create table t (shop, id, v, primary key (shop, id))", db="copy")
    world.fill()
    key = {"shop": 7, "id": 1}
    world.produce((key, {"op": "u", "before": before, "after": key | {"v": "b"}, "source": {"table": "t"}}))
    await world.settle()
    assert ["send a delete and an insert" in why for _, why in world.refusals()] == [True] * is_rejected
    assert world.rows("select * from t", "copy") == ([] if is_rejected else [[7, 1, "b"]])


async def test_a_row_of_the_columns_schema_and_payload_is_not_unwrapped():
    world = FakeLinkCluster()
    world.sql("create table t (schema text primary key, payload text)", db="copy")
    world.fill()
    world.produce((b"a", {"schema": "a", "payload": {"n": 1}}), (b"b", {"schema": "b", "payload": None}))
    await world.settle()
    assert world.rows("select * from t", "copy") == [["a", '{"n":1}'], ["b", None]]
