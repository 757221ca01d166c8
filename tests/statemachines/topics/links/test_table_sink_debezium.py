"""Records as Debezium writes them through Kafka Connect's `JsonConverter`, with and without schemas."""

import base64
import json

import pytest

from statemachines.sql import Blob
from statemachines.sql.link_commands import UNAVAILABLE
from statemachines.topics import Topics
from statemachines.topics.link_state import FillLink
from tests.statemachines.topics.links.in_process_cluster import FakeLinkCluster

pytestmark = pytest.mark.virtual_time
TEXT, BYTES = {"type": "string"}, {"type": "bytes"}
PRICE = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
VARIABLE = {"type": "struct", "name": "io.debezium.data.VariableScaleDecimal"}
LONG = base64.b64encode((10**32 + 1).to_bytes(14)).decode()
LONG_TEXT = "1" + "0" * 30 + ".01"


class Refused(str):
    """A part of the reason."""


def time(name):
    return {"type": "int64", "name": f"io.debezium.time.{name}"}


def struct(**fields):
    return {"type": "struct", "fields": [each | {"field": name} for name, each in fields.items()]}


def record(op, row, fields=None, table="items"):
    """Without `fields`, the record has no schemas."""
    key = row and {"id": row["id"]}
    value = {"before": None, "after": None, "source": {"connector": "postgresql", "table": table}, "op": op}
    value |= {"before" if op == "d" else "after": row, "ts_ms": 1}
    if fields is None:
        return key, value
    fields = {"id": {"type": "int32"}} | fields
    envelope = struct(before=struct(**fields), after=struct(**fields))
    return key and {"schema": struct(id=fields["id"]), "payload": key}, {"schema": envelope, "payload": value}


CASES = [
    ("numeric(10, 2)", PRICE, "BM4=", 12.3),
    ("numeric", PRICE, "+zI=", -12.3),
    ("text", PRICE, "BM4=", "12.30"),
    ("integer", PRICE, "ZA==", 1),
    ("integer", PRICE, "BM4=", Refused("cannot take 12.3")),
    ("", PRICE, LONG, LONG_TEXT),
    ("numeric", PRICE, LONG, Refused("would round")),
    ("numeric", TEXT, LONG_TEXT, Refused("would round")),
    ("real", PRICE, 12.3, 12.3),
    ("", PRICE, "no base64", Refused("cannot be decoded as org.apache.kafka.connect.data.Decimal")),
    ("", PRICE | {"parameters": {"scale": "-999999999"}}, "BM4=", Refused("out of range")),
    ("", PRICE | {"parameters": None}, "BM4=", Refused("cannot be decoded")),
    ("", PRICE, None, None),
    ("", VARIABLE, {"scale": 3, "value": "BM4="}, 1.23),
    ("date", time("Date"), 20455, "2026-01-02"),
    ("text", {"type": "int32", "name": "org.apache.kafka.connect.data.Date"}, -1, "1969-12-31"),
    ("integer", time("Date"), 20455, 20455),
    ("", time("Date"), 2**31 - 1, Refused("cannot be decoded")),
    ("time", time("MicroTime"), 45_296_000_007, "12:34:56.000007"),
    ("time", time("Time"), -90_000_000, "-25:00:00"),
    ("datetime", time("Timestamp"), -1, "1969-12-31 23:59:59.999000"),
    ("timestamp", time("MicroTimestamp"), 1529507596945104, "2018-06-20 15:13:16.945104"),
    ("", time("NanoTimestamp"), 1, "1970-01-01 00:00:00.000000001"),
    ("", time("MicroTimestamp"), 9223372036825200000, "infinity"),
    ("", time("ZonedTimestamp") | TEXT, "2026-01-02T03:04:05Z", "2026-01-02T03:04:05Z"),
    ("", time("Fortnights"), 1, Refused("not supported")),
    ("", BYTES, "/wA=", Blob(b"\xff\0")),
    ("text", BYTES, "/wA=", Refused("cannot take bytes")),
    ("real", {"type": "double"}, "-Infinity", float("-inf")),
    ("", {"type": "double"}, "NaN", Refused("no NaN")),
    ("text", {"type": "array", "items": PRICE}, ["BM4=", None], '["12.30",null]'),
    ("", struct(day=time("Date")), {"day": 0}, '{"day":"1970-01-01"}'),
    ("numeric(10, 2)", None, "BM4=", Refused("the scale of this decimal")),
    ("decimal", None, "12.30", 12.3),
    ("", None, {"scale": 3, "value": "BM4="}, 1.23),
    ("date", None, 20455, "2026-01-02"),
    ("datetime", None, 1529507596945104, Refused("the unit of this time")),
    ("blob", None, "/wA=", Blob(b"\xff\0")),
]


async def test_each_value_is_decoded_or_refused_with_the_reason():
    world = FakeLinkCluster()
    columns = ", ".join(f"c{at} {case[0]}" for at, case in enumerate(CASES))
    world.sql(f"create table t (id integer primary key, {columns})", db="copy")
    world.fill()
    for at, (_, schema, value, _) in enumerate(CASES):
        world.produce(record("c", {"id": at, f"c{at}": value}, schema and {f"c{at}": schema}))
    await world.settle()
    refusals = dict(world.refusals())
    for at, case in enumerate(CASES):
        rows = world.rows(f"select c{at} from t where id = {at}", "copy")
        if isinstance(case[3], Refused):
            assert (rows, case[3] in refusals.get(at, "")) == ([], True), (case, refusals.get(at))
        else:
            assert repr(rows) == repr([[case[3]]]), (case, refusals.get(at))
    assert "have no schemas" in world.status("in").warning


async def test_a_decimal_that_is_a_json_number_keeps_its_digits():
    world = FakeLinkCluster()
    world.fill(create=True)
    key, value = record(
        "c", {"id": 1, "price": "?", "weight": 0.5}, {"price": PRICE, "weight": {"type": "double"}}
    )
    world.produce((key, json.dumps(value).replace('"?"', LONG_TEXT).encode()))
    await world.settle()
    assert world.rows("select * from t", "copy") == [[1, LONG_TEXT, 0.5]]
    assert not world.status("in").warning


@pytest.mark.parametrize("has_schemas", [True, False])
async def test_an_update_keeps_unchanged_large_values(has_schemas):
    world = FakeLinkCluster()
    world.sql("create table t (id integer primary key, n, body text, photo blob, tags, sizes)", db="copy")
    world.fill()
    arrays = {
        "tags": {"type": "array", "items": TEXT},
        "sizes": {"type": "array", "items": {"type": "int32"}},
    }
    fields = {"body": TEXT, "photo": BYTES} | arrays if has_schemas else None
    unchanged = {
        "body": UNAVAILABLE,
        "photo": base64.b64encode(UNAVAILABLE.encode()).decode(),
        "tags": [UNAVAILABLE],
        "sizes": list(UNAVAILABLE.encode()),
    }
    world.produce(
        record("c", {"id": 1, "n": 0, "body": "long", "photo": "/w==", "tags": ["a"], "sizes": [1]}, fields),
        *(record("u", {"id": id, "n": 1} | unchanged, fields) for id in (1, 2)),
    )
    await world.settle()
    assert world.rows("select * from t", "copy") == [[1, 1, "long", Blob(b"\xff"), '["a"]', "[1]"]]
    assert [at for at, _ in world.refusals()] == [2]
    assert "unchanged value" in world.refusals()[0][1]


async def test_deletions_and_tombstones_decode_their_keys():
    world = FakeLinkCluster()
    world.fill(create=True)
    fields = {"id": time("Date"), "price": PRICE}
    created = [record("c", {"id": day, "price": "BM4="}, fields) for day in range(4)]
    deleted = record("d", {"id": 0, "price": "?"}, fields)
    world.produce(
        *created, deleted, (created[1][0], None), (created[2][0], {"schema": None, "payload": None})
    )
    await world.settle()
    assert (world.rows("select * from t", "copy"), world.refusals()) == ([["1970-01-04", 12.3]], [])


@pytest.mark.parametrize("obstacle", ["", "other partitions", "several source tables", "another link"])
async def test_a_truncation_empties_the_table_only_if_that_is_exact(obstacle):
    world = FakeLinkCluster()
    world.topics.run(Topics.create, "t", 1 + (obstacle == "other partitions"), {})
    world.fill(create=True)
    if obstacle == "another link":
        world.topics.run(Topics.create, "u", 1, {})
        world.topics.run(
            Topics.add_link,
            FillLink(name="u", topic="u", machine="copy", table="T", refused="r", create=True),
        )
    world.produce(record("c", {"id": 1}, {}, "shard" if obstacle == "several source tables" else "items"))
    await world.settle()
    world.produce(record("t", None, {}), record("c", {"id": 2}, {}))
    await world.settle()
    assert world.rows("select id from t order by id", "copy") == ([[1], [2]] if obstacle else [[2]])
    assert [obstacle in reason for _, reason in world.refusals()] == [True] * bool(obstacle)
