"""pydantic's rules run once where a value enters, are checked before the log, and never run on replay."""

import abc
import datetime as dt
import enum
from collections import Counter, deque
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, BaseModel, BeforeValidator, Field, PositiveInt
from pydantic.alias_generators import to_camel

from raftlog import Context, InvalidArgument, Kind, Machine, MachineRefused, command, encode_call
from raftlog.checks.generate.calls import CallGenerator
from raftlog.extend import decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import live_difference
from raftlog.machine.as_json.json_calls import read_arguments
from raftlog.machine.as_json.json_form import BadJson, form_of
from raftlog.machine.builtin.idempotency import key_fields
from raftlog.machine.values.serialization import approximate_size
from tests.raftlog.machine.values.support import machine_for
from tests.support.logs import snapshot

T = TypeVar("T")
Role = enum.Enum("Role", {"USER": "user", "ADMIN": "admin"})


class Line(BaseModel):
    count: int = Field(gt=0)


class Order(BaseModel, alias_generator=to_camel):
    id: UUID = Field(default_factory=uuid4)
    user_name: Annotated[str, AfterValidator(lambda name: name + "!")] = "ann"
    tags: Annotated[set[str], BeforeValidator(lambda text: text.split(","))] = set()
    lines: list[Line] = []
    note: str = None

    @pydantic.model_validator(mode="after")
    def limit_lines(self):
        if len(self.lines) > 2:
            raise ValueError("too many lines")
        return self


@pydantic.dataclasses.dataclass
class Deposit:
    cents: int = Field(gt=0, alias="amount")
    notes: list[str] = Field(default_factory=list)


class Holder(msgspec.Struct):
    line: Line


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"
    age: PositiveInt = 1


Pet = Annotated[Cat | Dog, Field(discriminator="kind")]


class Page(BaseModel, Generic[T]):
    items: list[T]


class Unusual(BaseModel, extra="allow", use_enum_values=True, validate_assignment=True):
    role: Role = Role.USER
    other_role: Role
    price: float = 0
    secret: pydantic.SecretStr
    blob: pydantic.Base64Bytes
    parsed: pydantic.Json[list[int]]
    data: pydantic.JsonValue
    bare: dict
    at: pydantic.AwareDatetime
    host: pydantic.IPvAnyAddress
    pets: Page[Pet]
    root: pydantic.RootModel[list[int]]
    type: pydantic.StrictInt = 1
    _visits: int = 0

    def model_post_init(self, _: Any) -> None:
        self._visits += 1


@pytest.mark.parametrize(
    "annotation,value,json,path",
    [
        (PositiveInt, -500, "-500", "value"),
        (list[PositiveInt | None], [None, 0], "[null, 0]", "value[1]"),
        (Annotated[list[Holder], Field(min_length=1)], [], "[]", "value"),
        (
            Order,
            Order(lines=[Line.model_construct(count=0)]),
            '{"lines": [{"count": 0}]}',
            "value.lines[0].count",
        ),
        (Holder, Holder(Line.model_construct(count=0)), '{"line": {"count": 0}}', "value.line.count"),
        (Deposit, {"cents": 0}, '{"amount": 0}', "value."),
        (Pet, Dog.model_construct(age=0), '{"kind": "dog", "age": 0}', "value."),
    ],
)
def test_every_entrance_rejects_a_broken_rule_and_replay_does_not(annotation, value, json, path):
    kind, content = machine_for(annotation), b'{"value": %b}' % json.encode()
    with pytest.raises(InvalidArgument) as in_python:
        encode_call(kind.add, value)
    with pytest.raises(BadJson) as in_json:
        read_arguments(kind.add, content)
    assert in_python.value.path.startswith(path)
    assert in_json.value.path.startswith(path)

    unvalidated, box = kind.add.call.encode(value), kind()
    assert kind.checked_from == 0
    assert box.check(unvalidated).startswith(f"invalid argument {path}")
    assert box.query(kind.reject.call.encode(value)).kind is Kind.BAD_COMMAND
    assert box.apply(unvalidated, Context()).kind is Kind.OK
    kind().restore(snapshot(box), 1)


def test_validators_and_defaults_take_effect_once():
    kind, content = machine_for(Order), b'{"value": {"userName": "bob", "tags": "b,a"}}'
    body, repeated = (kind.add.call.encode(*read_arguments(kind.add, content)) for _ in range(2))
    assert kind().check(body) is None
    first, second = (decode_result(kind.add, kind().apply(body, Context())) for _ in range(2))
    assert first == second
    assert first.model_dump(mode="json", exclude_unset=True) == {"user_name": "bob!", "tags": ["a", "b"]}
    assert key_fields("key", body) == key_fields("key", repeated)
    assert key_fields("key", body) != key_fields("key", encode_call(kind.add, Order()))


def test_a_parameter_may_have_a_field_as_its_default():
    class Wallet(Machine):
        @command
        def add(self, cents: int = Field(gt=0), id: UUID = Field(default_factory=uuid4)) -> UUID:  # noqa: B008
            return id

    body = encode_call(Wallet.add, 1)
    assert Wallet().apply(body, Context()) == Wallet().apply(body, Context())
    assert "may differ between nodes" in Wallet().check(msgspec.msgpack.encode(["add", 1]))
    with pytest.raises(InvalidArgument):
        encode_call(Wallet.add, 0)


def test_a_model_with_special_types_arrives_whole():
    value = Unusual(
        other_role="admin", secret="s", blob="AP8=", parsed="[1]", data={"a": [1]}, bare={"b": 1}, more=2,
        at="2030-01-31T12:00:00+02:00", host="::1", pets={"items": [{"kind": "dog"}]}, root=[1],
    )  # fmt: skip
    kind = machine_for(Unusual)
    box, restored = kind(), kind()
    arrived = decode_result(kind.add, box.apply(encode_call(kind.add, value), Context()))
    assert (arrived, arrived.model_fields_set, arrived.at.hour) == (value, value.model_fields_set, 12)
    arrived.price = "2"
    assert "price" in arrived.model_copy(deep=True).model_fields_set
    box.values.append(value)
    restored.restore(snapshot(box), 1)
    assert kind._attributes.difference(box, restored) is None


@pytest.mark.parametrize("factory", [dt.date.today, lambda: dt.datetime.now(dt.UTC).date()])
def test_no_replica_runs_a_default_factory_that_may_differ(factory):
    old = machine_for(Line)()
    old.values.append(Line(count=1))
    new = machine_for(
        pydantic.create_model("Line", __base__=Line, day=(dt.date, Field(default_factory=factory)))
    )
    with pytest.raises(ValueError, match="`day`, whose default factory may differ"):
        new().restore(snapshot(old), 1)


def test_a_subclass_does_not_lose_its_fields():
    with pytest.raises(TypeError, match="without `price`"):
        encode_call(
            machine_for(Line).add, pydantic.create_model("Sale", __base__=Line, price=(int, 1))(count=1)
        )


def test_an_unsupported_field_is_named():
    with pytest.raises(MachineRefused, match=r"field Signal\.phase, which \(complex\) is not a type"):
        machine_for(pydantic.create_model("Signal", phase=(complex, ...)))


class Signup(BaseModel):
    id: pydantic.UUID4
    code: str | None = Field(pattern=r"^[A-Z]{3}-\d+$", min_length=9)
    share: float = Field(gt=0, lt=0.01)
    price: Decimal = Field(gt=5000, decimal_places=2)
    until: pydantic.FutureDate
    password: str = Field(min_length=8)
    repeated: str

    @pydantic.model_validator(mode="after")
    def check_password(self):
        assert self.password == self.repeated
        return self


@pytest.mark.parametrize("annotation", [Signup, Order, Unusual, Deposit, Pet])
def test_generated_values_are_valid_and_repeat(annotation):
    kind = machine_for(annotation)
    first, second = CallGenerator(kind, Random(1)), CallGenerator(kind, Random(1))
    for _ in range(10):
        assert (body := first.generate()) == second.generate()
        assert kind().check(body) is None


class Visit(BaseModel, defer_build=True, url_preserve_empty_path=True):
    at: dt.datetime
    site: pydantic.HttpUrl
    token: bytes


@pytest.mark.parametrize("fold", [0, 1])
def test_zones_urls_and_binary_data_arrive_unchanged(fold):
    kind, at = (
        machine_for(Visit),
        dt.datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Paris"), fold=fold),
    )
    value = Visit(at=at, site="https://example.org", token=b"\xff")
    assert repr(decode_result(kind.add, kind().apply(encode_call(kind.add, value), Context()))) == repr(value)
    assert form_of(Visit).write(value)["token"] == {"base64": "/w=="}
    assert approximate_size(value) > 20


def test_a_node_notices_that_a_small_snapshot_would_change_the_state():
    applier = Applier(machine_for(Line))
    applier.machine.values.append(Line(count=1))
    assert live_difference(applier, applier.capture()) is None
    applier.machine.values *= 2
    assert "comes back as two objects" in live_difference(applier, applier.capture())


def test_an_abstract_model_is_rejected():
    class Shape(BaseModel, abc.ABC):
        @abc.abstractmethod
        def area(self): ...

    class Drawing(BaseModel):
        shape: Shape

    with pytest.raises(MachineRefused, match=r"Drawing\.shape.* is abstract.* union of its subclasses"):
        machine_for(Drawing)


class Slug(str):
    __slots__ = ()


@pytest.mark.parametrize(
    "annotation, remedy", [(Slug, "str, a NewType"), (deque[int], "a list"), (Counter[str], "a dict")]
)
def test_a_rejection_names_the_nearest_supported_type(annotation, remedy):
    class Page(BaseModel, arbitrary_types_allowed=True):
        part: annotation

    with pytest.raises(MachineRefused, match=rf"Page\.part.* Here, use {remedy}"):
        machine_for(Page)


def test_a_generic_model_with_an_unknown_bound_is_told_to_take_arguments():
    Item = TypeVar("Item", bound="Unknown")  # noqa: F821

    class Listing(BaseModel, Generic[Item]):
        items: list[Item]

    with pytest.raises(MachineRefused, match="Give Listing its type arguments"):
        machine_for(Listing)
    machine_for(Listing[int])


@pytest.mark.parametrize("given", [{"slug": "a"}, {"views": 1 << 64}])
def test_a_valid_value_without_an_encoding_names_its_field(given):
    class Page(BaseModel):
        slug: Annotated[str, AfterValidator(Slug)] = ""
        views: int = 0

    with pytest.raises(TypeError, match=rf"\.{min(given)}"):
        encode_call(machine_for(Page).add, Page(**given))


def test_a_field_with_an_alias_path_can_be_given_by_name_and_generated():
    class Person(BaseModel, extra="forbid"):
        first: str = Field(validation_alias=pydantic.AliasPath("names", 0))
        last: str = Field(validation_alias=pydantic.AliasPath("names", 1))

    kind, raw = machine_for(Person), {"names": ["Ada", "King"]}
    bodies = {
        encode_call(kind.add, value) for value in (Person(**raw), raw, {"first": "Ada", "last": "King"})
    }
    assert len(bodies) == 1
    assert kind().check(CallGenerator(kind, Random(1)).generate()) is None
