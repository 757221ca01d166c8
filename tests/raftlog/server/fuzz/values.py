"""`Values`: generates data that is mostly plausible, so that requests get past the first checks, and often extreme."""

import base64
import datetime as dt
import json
import re
from collections import deque
from functools import cache
from random import Random
from typing import Any

import msgspec
from msgspec import inspect as types

from raftlog.machine.typed_machine import machine_methods
from statemachines.topics.partitions.batch import Batch, with_records
from statemachines.topics.partitions.compression import compress
from statemachines.topics.partitions.records import encode_varint

EDGES = sorted(
    {
        sign * (1 << bits) + step
        for bits in (7, 15, 16, 31, 32, 53, 62, 63, 64)
        for sign in (1, -1)
        for step in (-2, -1, 0)
    }
    | {-2, -1, 0, 255, 1000, 60_000, 10**18, 253_402_300_800_000_000}
)
FLOATS = [0.0, -0.0, 0.5, -1.0, 1e-320, 1e18, 1e308, -1e308, float("inf"), float("-inf"), float("nan")]
WORDS = ["a", "b", "c", "a/b", "{a}x"]
ODD_TEXTS = [
    "",
    " ",
    "\0",
    "a\r\nb: c",
    "Zoë 茶 🙂",
    "\U0010ffff",
    "..",
    "*",
    "{",
    "{}",
    "%s%",
    '"\\',
    "²",
    "-1",
    "x" * 300,
]
NUMERALS = [
    "nan",
    "inf",
    "-0",
    "1e999",
    "sNaN",
    "1E+999999999999999999",
    "9" * 5000,
    "0x10",
    "1_0",
    "٣",
    "1.5",
    "0.5",
]
MOMENTS = [
    "2024-02-29T12:00:00Z", "2024-02-29T12:00:00", "0001-01-01T00:00:00+23:59", "9999-12-31T23:59:59.9999999-23:59",
    "2024-02-30T25:00:00",
]  # fmt: skip
SQL = [
    "create table if not exists a (id integer primary key, b)", "create table b (id references a, at datetime)",
    "insert into a (b) values (?)", "insert into a (b) values (random()) returning *", "insert into b values (1, ?)",
    "select * from a", "select * from b", "select ?, :a", "select 1e999, x'ff', cast(x'ff' as text), 1 << 63",
    "update a set b = 1e999", "delete from a", "drop table b", "alter table a add c", "select * from sqlite_master",
    "begin", "commit", "savepoint a", "rollback to a", "pragma foreign_keys = off", "pragma table_info(a)", "vacuum",
    "explain select 1", "select 1; select 2", "select '", "-- a", "select datetime('now'), 'a' regexp '('",
    "create view c as select * from a", "create trigger t after insert on a begin select raise(abort, 'no'); end",
]  # fmt: skip
SETTINGS = ["cleanup.policy", "retention.ms", "retention.bytes", "segment.ms", "min.cleanable.dirty.ratio"]
_JSON_NUMBERS = [
    "1e999",
    "1e999999999",
    "1e-999999999",
    "1e" + "9" * 30,
    "9" * 5000,
    "0." + "9" * 5000,
    "-0.0",
    "1.0",
]
_TEXTS_BY_FIELD = {"sql": SQL, "script": SQL, "settings": [*SETTINGS, "compact", "1"]}


class Values:
    """Generates values from one random sequence, and reuses the numbers that the node has returned, such as ids."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.seen: deque[int] = deque([1], maxlen=16)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def pick(self, *choices: Any) -> Any:
        return self.random.choice(choices)

    def mostly(self, usual: Any, *others: Any) -> Any:
        return usual if self.chance(0.9) else self.pick(*others)

    def some(self, generate: Any, max_count: int = 3) -> list[Any]:
        return [generate() for _ in range(self.mostly(self.random.randint(1, max_count), 0))]

    def remember(self, result: Any) -> None:
        """Keep the integers of a decoded result for later requests."""
        if type(result) is int and result > 3 and result not in self.seen:
            self.seen.append(result)
        elif isinstance(result, list | dict):
            for item in list(result.values() if isinstance(result, dict) else result)[:4]:
                self.remember(item)

    def integer(self, low: int = -(1 << 63), high: int = (1 << 64) - 1) -> int:
        """Return an integer from `low` to `high`. The default range is that of MessagePack."""
        pool = self.pick(range(4), range(2), range(2), self.seen, EDGES)
        return min(max(self.random.choice(pool), low), high)

    def unsigned(self, bits: int = 64) -> int:
        return self.integer(0, (1 << bits) - 1)

    def text(self, field: str = "") -> str:
        if self.chance(0.85):
            return self.random.choice(_TEXTS_BY_FIELD.get(field, WORDS))
        return self.pick(*ODD_TEXTS, *NUMERALS, "é" * 9000)

    def numeral(self) -> str:
        return str(self.integer(-(1 << 70), 1 << 70)) if self.chance(0.8) else self.pick(*NUMERALS)

    def binary(self, field: str = "") -> bytes:
        if field in ("batch", "batches", "records") and self.chance(0.9):
            return self.record_batch()
        if self.chance(0.002):  # around the limits of a command and of an HTTP body
            return b"x" * (self.pick(1 << 20, 2 << 20) + self.pick(-100, 1))
        return self.pick(b"", b"a", b"\xff\0", self.random.randbytes(self.pick(1, 16, 300)))

    def junk(self, depth: int = 2) -> Any:
        """Return a value of any type that both JSON and MessagePack have."""
        match self.random.randrange(7 if depth else 5):
            case 0:
                return self.pick(None, True, False)
            case 1 | 2:
                return self.integer()
            case 3:
                return self.pick(*FLOATS)
            case 4:
                return self.text()
            case 5:
                return self.some(lambda: self.junk(depth - 1))
            case _:
                return dict(self.some(lambda: (self.text(), self.junk(depth - 1))))

    def mutate(self, data: bytes) -> bytes:
        """Return `data` with a few bytes replaced, inserted, repeated or removed."""
        mutant = bytearray(data)
        for _ in range(self.pick(1, 1, 2, 5)):
            start = self.random.randint(0, len(mutant))
            end = start + self.pick(0, 1, 1, 1, 4, len(mutant))
            mutant[start:end] = self.pick(
                b"", b"\0", b"\xff", b"\x7f\xff\xff\xff", self.random.randbytes(1), mutant[start:end] * 2
            )
        return bytes(mutant)

    def maybe_mutate(self, data: bytes, probability: float = 0.05) -> bytes:
        return self.mutate(data) if self.chance(probability) else data

    def json(self, value: Any) -> bytes:
        """Return the JSON of a value, which may be damaged, or have a number that Python cannot hold."""
        if self.chance(0.03):
            return self.pick(
                json.dumps(self.junk()), "[" * 5000, '{"a":' * 900 + "1" + "}" * 900, ""
            ).encode()
        text = json.dumps(value)
        if self.chance(0.1):
            text = re.sub(r"(?<=[ \[])\d+(?=[,\]}])", self.pick(*_JSON_NUMBERS), text, count=1)
        return self.maybe_mutate(text.encode())

    def call(
        self, machine: type, *, is_query: bool | None = None, as_json: bool = False
    ) -> tuple[str, dict[str, Any]]:
        """Return the name of one of a class's methods, and arguments by name. `is_query` is only a preference."""
        methods = _methods(machine)
        fitting = [method for method in methods if method[1] is is_query]
        name, _, fields = self.random.choice(self.mostly(fitting, methods) or methods)
        count = self.pick(len(fields), max(sum(field.required for field in fields), 0))
        return name, {field.name: self.of_type(field.type, field.name, as_json) for field in fields[:count]}

    def call_body(self, machine: type, *, is_query: bool) -> bytes:
        name, arguments = self.call(machine, is_query=is_query)
        return self.maybe_mutate(msgspec.msgpack.encode([name, *arguments.values()]))

    def of_type(self, node: types.Type, field: str = "", as_json: bool = False) -> Any:
        """Return the wire form of a value of a type. No class is instantiated, so values may break its rules."""
        if self.chance(0.015):
            return self.junk() if as_json else self.pick(self.junk(), self._raw_value())

        def nested(inner: types.Type, name: str = field) -> Any:
            return self.of_type(inner, name, as_json)

        match node:
            case types.Metadata(type=inner):
                return nested(inner)
            case types.UnionType(types=alternatives):
                return nested(self.pick(*alternatives))
            case types.TupleType(item_types=items):
                return [nested(item) for item in items]
            case types.DictType(key_type=key, value_type=value):
                pairs = self.some(lambda: (nested(key), nested(value)))
                return {_as_key(name, as_json): item for name, item in pairs}
            case types.CollectionType(item_type=item):
                return self.some(lambda: nested(item))
            case types.StructType() | types.DataclassType() | types.TypedDictType() | types.NamedTupleType():
                tag = {node.tag_field: node.tag} if getattr(node, "tag", None) is not None else {}
                members = tag | {
                    member.encode_name: nested(member.type, member.name) for member in node.fields
                }
                if isinstance(node, types.NamedTupleType) or getattr(node, "array_like", False):
                    return list(members.values())
                return self.mostly(
                    members, {**members, "unknown": self.junk() if as_json else self._raw_value()}
                )
            case _:
                return self._scalar(node, field, as_json)

    def _scalar(self, node: types.Type, field: str, as_json: bool) -> Any:
        match node:
            case types.NoneType():
                return None
            case types.BoolType():
                return self.chance(0.5)
            case types.IntType():
                number = self.integer(-(1 << 70), 1 << 70) if as_json else self.integer()
                return self.mostly(max(number, node.ge), number) if node.ge else number
            case types.FloatType():
                return self.pick(*FLOATS)
            case types.StrType():
                return self.mostly(self.text(field), "\ud800") if as_json else self.text(field)
            case types.BytesType() | types.ByteArrayType():
                data = self.binary(field)
                return (
                    self.pick(self.text(), {"base64": base64.b64encode(data).decode()}) if as_json else data
                )
            case types.EnumType(cls=members):
                return self.mostly(self.pick(*members).value, "c", self.integer())
            case types.LiteralType(values=choices):
                return self.pick(*choices)
            case types.DecimalType():
                return self.numeral()
            case types.UUIDType():
                return f"{self.unsigned():032x}"
            case types.DateTimeType():
                return self.pick(*MOMENTS, *(() if as_json else (dt.datetime.max.replace(tzinfo=dt.UTC),)))
            case types.DateType():
                return self.pick(*MOMENTS)[:10]
            case types.TimeType():
                return self.pick(*MOMENTS)[11:]
            case types.TimeDeltaType():
                return self.pick("PT0.01S", "PT0S", "-P1D", "P999999999D", "P99999999999D")
            case _:
                return self.junk()

    def _raw_value(self) -> msgspec.Raw:
        """Return MessagePack that no encoder would write."""
        return msgspec.Raw(
            self.pick(
                b"\x91" * self.pick(100, 700, 950, 5000) + b"\xc0",  # deep nesting
                b"\xdd\xff\xff\xff\xff",  # an array that claims four billion items
                b"\x81\x80\x01",  # a map as a key
                b"\x81\x91\x90\x01",
                b"\xa2\xff\xfe",  # invalid UTF-8
                b"\xd4\x05\x00",  # an extension
                b"\xc7\x0c\xff"
                + bytes(4)
                + self.pick(b"\x7f", b"\x80")
                + b"\xff" * 7,  # a timestamp out of range
                b"\xc7\x0c\xff\x3b\x9a\xc9\xff\x00\x00\x00\x3a\xff\xf4\x41\x7f",  # rounds up to the year 10000
            )
        )

    def record_batch(self) -> bytes:
        """Return a Kafka record batch with a correct checksum around doubtful contents."""

        def signed(bits: int) -> int:
            return self.integer(-(1 << bits - 1), (1 << bits - 1) - 1)

        def sized(data: bytes) -> bytes:
            return encode_varint(len(data)) + data

        count, codec = self.pick(1, 1, 3), self.pick(0, 0, 0, 1, 2, 3, 4)
        content = b"".join(
            sized(b"\0" + encode_varint(signed(64)) + encode_varint(delta) + sized(self.binary()) * 2 + b"\0")
            for delta in range(count)
        )
        content = self.maybe_mutate(compress(codec, self.maybe_mutate(content, 0.15)) if codec else content)
        count = self.mostly(count, (1 << 31) - 1, 2)
        attributes = self.mostly(codec | self.pick(0, 0, 0x10), self.unsigned(7))
        producer = self.pick((-1, -1, -1), (signed(64), signed(16), signed(32)))
        header = Batch(signed(64), 0, attributes, count - 1, signed(64), signed(64), *producer, count)
        return with_records(header, content, horizon=self.chance(0.05))


@cache
def _methods(machine: type) -> list[tuple[str, bool, tuple[types.Field, ...]]]:
    """Return the name, whether it is a query, and the parameters of each method of a class."""
    return [
        (name, method.call.is_query, types.type_info(method.call.shapes[0]).fields)
        for name, method in machine_methods(machine).items()
    ]


def _as_key(value: Any, as_json: bool) -> Any:
    if isinstance(value, list) and not as_json:
        return tuple(_as_key(item, as_json) for item in value)
    return str(value) if as_json or isinstance(value, dict | msgspec.Raw) else value
