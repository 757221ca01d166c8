"""A partial update leaves values of the declared types, or fails its command and leaves the object as it was."""

import dataclasses
import json
import traceback
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime
from enum import Enum
from itertools import product
from typing import Annotated, Any, NamedTuple

import attrs
import msgspec
import pytest
from pydantic import BaseModel

from raftlog import Machine, command, encode_call, query
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import verify_snapshot
from raftlog.machine.as_json.json_calls import read_arguments, result_form
from raftlog.machine.calls import decode_result
from raftlog.machine.result import Kind
from raftlog.machine.values.codec import Mismatch
from raftlog.machine.values.field_values import FieldType
from raftlog.machine.values.type_tree import type_tree
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6
from tests.support.logs import Log, sessionless


class Plan(Enum):
    FREE = "free"
    PAID = "paid"


class Address(BaseModel):
    city: str
    street: str
    floor: int = 0


class User(BaseModel):
    name: str = "ann"
    address: Address = Address(city="Oslo", street="A")
    earlier: list[Address] = []
    born: date | None = None
    plan: Plan = Plan.FREE


class AddressPatch(BaseModel):
    city: str | None = None
    street: str | None = None


class Patch(BaseModel):
    name: str | None = None
    address: AddressPatch | None = None


@dataclass(frozen=True)
class Place:
    city: str
    street: str


@dataclass
class Row:
    address: Place = Place("Oslo", "A")
    born: date | None = None
    age: Annotated[int, msgspec.Meta(ge=0)] = 0


@dataclass
class Converting:
    address: Place

    def __post_init__(self) -> None:
        if isinstance(self.address, str):
            self.address = Place(*self.address.split())


class Record(msgspec.Struct):
    address: Place = Place("Oslo", "A")


class Pair(NamedTuple):
    address: Place = Place("Oslo", "A")


@attrs.define
class Item:
    address: Place = Place("Oslo", "A")


class Users(Machine):
    user: User
    row: Row
    record: Record
    pair: Pair = Pair()
    item: Item
    converting: Converting | None = None
    address: Place = Place("Oslo", "A")

    def __init__(self) -> None:
        self.user, self.row, self.record, self.item = User(), Row(), Record(), Item()

    @command
    def update(self, way: str, changes: dict[str, Any]) -> None:
        match way.split():
            case ["model_copy"]:
                self.user = self.user.model_copy(update=changes)
            case ["model_construct"]:
                self.user = User.model_construct(**changes)
            case ["statement"]:
                self.user.address = changes["address"]
            case ["replace"]:
                self.row = replace(self.row, **changes)
            case ["dataclasses"]:
                self.row = dataclasses.replace(self.row, **changes)
            case ["structs"]:
                self.record = msgspec.structs.replace(self.record, **changes)
            case ["_replace"]:
                self.pair = self.pair._replace(**changes)
            case ["evolve"]:
                self.item = attrs.evolve(self.item, **changes)
            case ["setattr", target]:
                for name, value in changes.items():
                    setattr(getattr(self, target, self), name, value)

    @command
    def convert(self, text: str) -> str:
        self.converting = replace(Converting("Oslo A"), address=text)
        return self.converting.address.city

    @command
    def patch(self, patch: Patch) -> User:
        self.user = self.user.model_copy(update=patch.model_dump(exclude_unset=True))
        return self.user

    @command
    def patch_by_fields(self, patch: Patch) -> User:
        for name in patch.model_fields_set:
            setattr(self.user, name, getattr(patch, name))
        return self.user

    @query
    def read(self) -> User:
        return self.user


WAYS = {
    "model_copy": "user", "model_construct": "user", "statement": "user", "replace": "row", "dataclasses": "row",
    "structs": "record", "_replace": "pair", "evolve": "item",
    **{f"setattr {target}": target for target in ("user", "row", "record", "item", "self")},
}  # fmt: skip
BERGEN = {"city": "Bergen", "street": "B"}


class Node:
    def __init__(self, level=LEVEL):
        self.log, self.faults = Log(), []
        self.applier = Applier(Users, on_fault=self.faults.append, versions=Versions(level))
        self.state = self.applier.machine

    def apply(self, body):
        [result] = self.applier.apply(self.log.entry(sessionless(body)))
        return result

    def snapshot(self):
        """Return the state's bytes, after checking that a restore gives the same values and types."""
        written = list(self.applier.write(self.applier.capture()))
        verify_snapshot(self.applier.rebuild, lambda: written, self.state)
        return b"".join(self.state.write(self.state.capture()))


each_level = pytest.mark.parametrize("level", [RELEASE_0_6, LEVEL])


@each_level
@pytest.mark.parametrize("way", WAYS)
def test_a_dict_becomes_the_declared_class(way, level):
    node = Node(level)
    assert node.apply(encode_call(Users.update, way, {"address": BERGEN})).kind is Kind.OK
    assert getattr(node.state, WAYS[way], node.state).address.city == "Bergen"
    node.snapshot()


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("level", [RELEASE_0_5, RELEASE_0_6, LEVEL])
def test_an_incomplete_dict_fails_with_its_line_or_place_and_changes_nothing(way, level):
    node = Node(level)
    before = node.snapshot()
    assert node.apply(encode_call(Users.update, way, {"address": {"city": "Bergen"}})).kind is Kind.FAULT
    [fault] = node.faults
    place = "Users" if WAYS[way] == "self" else f"Users.{WAYS[way]}"
    words = f"{place}.address cannot hold {{'city'" if level == LEVEL else ".address cannot hold this value"
    assert words in str(fault.cause)
    assert "missing required field `street`" in str(fault.cause)
    if level == RELEASE_0_5:
        assert "update" in [frame.name for frame in traceback.extract_tb(fault.cause.__traceback__)]
    elif level == RELEASE_0_6:
        assert "test_partial_updates.py line" in str(fault.cause)
    assert node.snapshot() == before


def test_a_datetime_is_no_date():
    [field] = [each for each in type_tree(User).fields if each.name == "born"]
    with pytest.raises(Mismatch):
        FieldType(field, is_in_model=True, takes_none=True).convert(datetime(2000, 1, 31, 12, tzinfo=UTC))


@each_level
def test_json_values_become_the_declared_types(level):
    node = Node(level)
    changes = {"born": "2000-01-31", "plan": "paid", "earlier": [BERGEN]}
    node.apply(encode_call(Users.update, "model_copy", changes))
    assert node.state.user == User(born=date(2000, 1, 31), plan=Plan.PAID, earlier=[Address(**BERGEN)])
    node.snapshot()


@each_level
@pytest.mark.parametrize(
    "way, changes, old_words, words",
    [
        ("model_copy", {"nmae": "bob"}, "User has no field 'nmae'", "Users.user.nmae is no field"),
        ("setattr row", {"nmae": "bob"}, "Row has no field 'nmae'", "Users.row.nmae is no field"),
        ("setattr self", {"nmae": "bob"}, "Users has no field 'nmae'", "Users.nmae is set but not annotated"),
        ("model_copy", {"name": 5}, "User.name cannot hold", "Users.user.name cannot hold"),
        ("model_copy", {"address": {**BERGEN, "flor": 1}}, *["`Address` has no field 'flor'"] * 2),
        (
            "model_copy",
            {"earlier": [BERGEN, {**BERGEN, "floor": "x"}]},
            "User.earlier[1].floor cannot hold",
            "Users.user.earlier[1] cannot hold",
        ),
        ("replace", {"address": None}, "Row.address cannot hold", "Users.row.address cannot hold"),
        ("replace", {"age": -1}, *["Expected `int` >= 0"] * 2),
        ("setattr row", {"born": "yesterday"}, "Row.born cannot hold", "Users.row.born cannot hold"),
    ],
)
def test_a_value_that_no_snapshot_could_save_is_rejected(way, changes, old_words, words, level):
    node = Node(level)
    before = node.snapshot()
    node.apply(encode_call(Users.update, way, changes))
    assert (words if level == LEVEL else old_words) in str(node.faults[0].cause)
    assert node.snapshot() == before


@each_level
def test_a_class_converts_its_own_values_first(level):
    assert decode_result(Users.convert, Node(level).apply(encode_call(Users.convert, "Bergen B"))) == "Bergen"


@pytest.mark.parametrize("method", [Users.patch, Users.patch_by_fields])
@pytest.mark.parametrize(
    "given, level",
    [
        *product([{"name": "bob"}, {"address": BERGEN}], [RELEASE_0_6, LEVEL]),
        ({"name": None}, RELEASE_0_6),
    ],
)
def test_a_patch_changes_only_the_given_fields(method, given, level):
    text = json.dumps({"patch": given}).encode()
    bodies = [
        encode_call(method, Patch(**given)),
        encode_call(method, given),
        method.call.encode(*read_arguments(method, text)),
    ]
    for body in bodies:
        node = Node(level)
        node.apply(body)
        user = result_form(Users.read).write(
            decode_result(Users.read, node.applier.query(encode_call(Users.read)))
        )
        assert user["name"] == given.get("name", "ann")
        assert user["address"]["city"] == given.get("address", {"city": "Oslo"})["city"]
        node.snapshot()


@pytest.mark.parametrize("method", [Users.patch, Users.patch_by_fields])
def test_a_patch_cannot_store_none_against_an_annotation(method):
    before = (node := Node()).snapshot()
    assert node.apply(encode_call(method, Patch(name=None))).kind is Kind.FAULT
    assert "Users.user.name cannot hold None" in str(node.faults[0].cause)
    assert node.snapshot() == before


def test_commands_of_earlier_levels_and_other_code_are_not_checked():
    node = Node(RELEASE_0_5 - 1)
    assert (
        node.apply(encode_call(Users.update, "model_copy", {"address": {"city": "Bergen"}})).kind is Kind.OK
    )
    assert node.state.user.address == {"city": "Bergen"}
    assert replace(Row(), address=BERGEN).address == BERGEN
