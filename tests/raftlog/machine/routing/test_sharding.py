"""The shard of keys and calls, and the classes that can be sharded."""

import json
import re
from dataclasses import dataclass
from enum import Enum, IntEnum
from uuid import UUID

import pytest
from msgspec.msgpack import encode

from raftlog import Machine, MachineRefused, command, encode_call, shard_of_key
from raftlog.extend import NotShardable, has_shard_tag
from raftlog.machine.routing.sharding import (
    MalformedCall,
    NoShardKey,
    shard_of_call,
    why_keys_move,
    why_not_shardable,
)
from statemachines.kv import KeyValue
from statemachines.sql import Sql

SHARDS = 1021
Name, Number = Enum("Name", {"ANSWER": "42"}, type=str), IntEnum("Number", {"ANSWER": 42})


@dataclass
class Order:
    user: int


class Shop(Machine):
    @command(shard_by="user", aliases=["put"])
    def add(self, item: str, *, user: str = "42") -> None: ...
    @command(shard_by="order.user")
    def order(self, order: Order) -> None: ...
    @command(shard_by=("source", "target"))
    def move(self, source: Name, target: Number | bytes) -> None: ...
    @command(shard_by="id")
    def touch(self, id: UUID) -> None: ...
    @command(shard_by=lambda call: [1 // part for part in call.parts])
    def divide(self, parts: list[int]) -> None: ...


def test_the_hash_matches_the_vectors_in_its_docstring():
    vectors = re.findall(r"(\S+) +([0-9a-f]{16}) +(\d+)", shard_of_key.__doc__)
    assert len(vectors) == 7
    for key, digest, shard in vectors:
        assert shard_of_key(json.loads(key), 1 << 64) == int(digest, 16)
        assert shard_of_key(json.loads(key), 12) == int(shard)


@pytest.mark.parametrize("prefix", ["", "{", "{a", "{a}", "{}", "{}{a}", "}{a}", "{{a}", "a}"])
def test_only_a_whole_tag_fixes_the_shard_of_a_prefix(prefix):
    assert has_shard_tag(prefix) == (
        len({shard_of_key(prefix + rest, SHARDS) for rest in ("", "x}", "{y}")}) == 1
    )


def test_a_key_has_one_shard_however_it_is_written():
    bodies = [
        encode_call(Shop.add, "tea"),
        encode_call(Shop.add, user=Name.ANSWER, item="milk"),
        encode(["put", "tea"]),
        encode_call(Shop.order, Order(42)),
        encode_call(Shop.move, Name.ANSWER, 42),
        encode_call(Shop.move, "42", b"a{42}"),
    ]
    assert {shard_of_call(Shop, body, SHARDS) for body in bodies} == {shard_of_key(42, SHARDS)}
    id = UUID(int=0xABC)
    for form in (id, id.hex.upper(), id.bytes):
        assert shard_of_call(Shop, encode(["touch", form]), SHARDS) == shard_of_key(str(id), SHARDS)


@pytest.mark.parametrize(
    "call,error",
    [
        (["order", {"user": True}], MalformedCall),
        (["order", {"user": 1.0}], MalformedCall),
        (["missing"], MalformedCall),
        (7, MalformedCall),
        (["divide", []], NoShardKey),
        (["divide", [0]], NotShardable),
        (["move", "42", b"43"], NotShardable),
    ],
)
def test_calls_without_a_single_shard_are_rejected(call, error):
    with pytest.raises(NotShardable) as raised:
        shard_of_call(Shop, encode(call), SHARDS)
    assert raised.type is error


@pytest.mark.parametrize(
    "shard_by", ["missing", "price", "flag", "maybe", "unset", "order", "order.x", "price.x", (), 1]
)
def test_a_bad_key_is_rejected_when_the_class_is_defined(shard_by):
    with pytest.raises(MachineRefused, match="shard_by"):

        class Bad(Machine):
            @command(shard_by=shard_by)
            def add(
                self,
                price: float,
                flag: bool,
                maybe: str | None,
                order: Order,
                unset: str = None,  # noqa: RUF013
            ) -> None: ...


def test_classes_that_would_misplace_keys_cannot_be_sharded():
    class Forgotten(Shop):
        @command
        def remove(self, user: str) -> None: ...

    class Overridden(Shop):
        @command
        def divide(self, parts: list[int]) -> None: ...

    class Tables(Sql):
        @command(shard_by="user")
        def add(self, user: str) -> None: ...

    class Next(Machine, predecessor=Shop):
        version = 2

        @command(shard_by="item", aliases=["add"])
        def insert(self, item: str, user: str) -> None: ...

    assert why_not_shardable(Shop) is why_not_shardable(KeyValue) is None
    assert "no method names its key" in why_not_shardable(Sql)
    assert "add shard_by='user'" in why_not_shardable(Forgotten)
    assert "add shard_by=Shop.divide.shard_by" in why_not_shardable(Overridden)
    assert "knows no shards" in why_not_shardable(Tables)
    assert "was sharded by argument 2" in why_not_shardable(Next)


@pytest.mark.parametrize(
    "recorded, shard_by, passes",
    [
        ("argument 1", lambda call: [call.user], True),
        ("argument 1 and argument 2", lambda call: (call.item, call.user), True),
        ("argument 1", lambda call: [call.item], False),
        ("argument 1", lambda call: [call.user.lower()], False),
        ("argument 1", lambda call: [call.user or call.item], False),
        ("a function", "user", True),
        ("a function", None, False),
    ],
    ids=["same key", "same keys", "other key", "computed", "conditional", "from a function", "removed"],
)
def test_a_declaration_may_change_its_form(recorded, shard_by, passes) -> None:
    class Carts(Machine):
        @command(shard_by=shard_by)
        def add(self, user: str, item: str) -> None: ...

    assert (why_keys_move(Carts, {"add": recorded}) is None) == passes
