"""Declared errors of a machine reach the client with the class, text and fields that they were raised with."""

import copy
import pickle  # noqa: TID251 - as process pools do
from dataclasses import KW_ONLY, InitVar, dataclass, field
from typing import Any, ClassVar

import msgspec
import pytest

from raftlog import Context, Machine, MachineError, command, encode_call
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.as_json.json_calls import error_fields
from raftlog.machine.calls import decode_result
from raftlog.machine.errors import sent_values
from raftlog.machine.result import Kind
from raftlog.machine.values.serialization import MachineRefused
from raftlog.past.levels import RELEASE_0_2
from tests.support.logs import Log, sessionless


class Plain(MachineError):
    left: int
    notes: list[str] = field(default_factory=list)


class Bare(MachineError):
    """Out of stock."""


class OwnInit(MachineError):
    def __init__(self, missing: int) -> None:
        super().__init__()
        self.missing = missing


class Sentence(MachineError):
    def __init__(self, have: int, *, want: int = 0) -> None:
        super().__init__(f"{want} wanted, {have} there")
        self.lacks = want - have


class Always(MachineError):
    def __init__(self):
        super().__init__("always the same")


class Guessed(MachineError):
    def __init__(self, why="no money"):
        self.why = why


class Fields(MachineError):
    balance: int
    lacks: int

    def __init__(self, lacks, balance: int) -> None:
        self.balance, self.lacks = balance, lacks


class Told(MachineError):
    item: str
    template: ClassVar[str] = "no {} left"

    def __str__(self) -> str:
        return self.template.format(self.item)


class Named(MachineError):
    first: int = 1
    _: KW_ONLY
    second: int
    _third: int = 3


class After(MachineError):
    amount: int
    twice: int = field(init=False)
    scale: InitVar[int] = 2

    def __post_init__(self, scale: int) -> None:
        self.twice = self.amount * scale


class Counted(MachineError):
    cents: int

    def __post_init__(self) -> None:
        self.cents *= 100
        super().__init__(f"{self.cents} cents")


class Heir(OwnInit):
    pass


class Missing(KeyError, MachineError):
    pass


class Later(Plain):
    more: str = ""


@dataclass(kw_only=True)
class Decorated(MachineError):
    a: int


RAISED: list[MachineError] = [
    Plain(3, ["a"]), Bare(), Bare("no more tea"), OwnInit(3), Sentence(2, want=5), Always(), Guessed(), Guessed("x"),
    Fields(1, balance=2), Told("tea"), Named(second=2, _third=4), After(3, 5), Counted(5), Heir(7), Later(3, [], "x"),
    Decorated(a=3), Missing("tea"),
]  # fmt: skip


def visible_parts(error: MachineError) -> tuple[Any, ...]:
    data = {name: value for name, value in vars(error).items() if name != "_given"}
    return type(error), str(error), repr(error), error._fields, sent_values(error), data


def machine_that_raises(error: MachineError, *declared: type[MachineError]) -> type[Machine]:
    def work(self: Any) -> None:
        raise error from KeyError("cause")

    work.__annotations__["return"] = None
    return type("Shop", (Machine,), {"work": command(errors=declared or [type(error)])(work)})


def call_result(shop: Any, level: int = RELEASE_0_2) -> Any:
    applier = Applier(shop, versions=Versions(level, 1))
    return applier.apply(Log().entry(sessionless(encode_call(shop.work))))[0]


@pytest.mark.parametrize("level", range(RELEASE_0_2, LEVEL + 1))
@pytest.mark.parametrize("error", RAISED, ids=str)
def test_the_client_receives_an_error_equal_to_the_raised_one(error: MachineError, level: int) -> None:
    shop: Any = machine_that_raises(error)
    with pytest.raises(type(error)) as caught:
        decode_result(shop.work, call_result(shop, level))
    assert visible_parts(caught.value) == visible_parts(error)
    for copied in (pickle.loads(pickle.dumps(error)), copy.copy(error)):  # noqa: S301
        assert visible_parts(copied) == visible_parts(error)
    assert error_fields(caught.value) == error_fields(error)


def test_an_undeclared_subclass_of_a_declared_error_keeps_its_class() -> None:
    shop: Any = machine_that_raises(Later(3, [], "x"), Plain)
    with pytest.raises(Later, match="more='x'"):
        decode_result(shop.work, call_result(shop))
    anything: Any = machine_that_raises(Told("tea"), MachineError)
    with pytest.raises(Told, match="no tea left"):
        decode_result(anything.work, call_result(anything))


@pytest.mark.parametrize(
    "error, declared, body",
    [
        (OwnInit(3), OwnInit, b"\x91\xa7OwnInit"),
        (Fields(1, 2), Fields, b"\x93\xa6Fields\x02\x01"),
        (Bare(), Bare, b"\x91\xa4Bare"),
        (Bare("no more tea"), Bare, None),
        (Later(3), Plain, None),
    ],
)
def test_errors_are_encoded_as_before_at_earlier_feature_levels(error, declared, body):
    result = call_result(machine_that_raises(error, declared), level=3)
    assert (result.kind, result.body) == ((Kind.ERROR, body) if body else (Kind.FAULT, b""))


def test_errors_that_cannot_be_encoded_are_refused_when_the_machine_is_defined() -> None:
    class Vague(MachineError):
        def __init__(self, what) -> None: ...

    class Many(MachineError):
        def __init__(self, *what: str) -> None: ...

    for error, why in (
        (Vague(1), "field 'what' of error Vague has no concrete type"),
        (Many(), "field 'what' of error Many"),
    ):
        with pytest.raises(MachineRefused, match=f"Shop.work: {why}"):
            machine_that_raises(error)
    with pytest.raises(TypeError, match="Bare takes one sentence: annotate its fields"):
        Bare("tea", 3)


@pytest.mark.parametrize("field, before", [("values", None), ("cls", None), ("args", ["t", "e", "a"])])
def test_a_field_that_collided_with_a_member_of_exceptions_replays_as_it_ran(field, before):
    wrong = type("Wrong", (MachineError,), {"__annotations__": {field: str}})

    class Shop(Machine):
        @command(errors=[wrong])
        def fail(self) -> None:
            raise wrong(**{field: "tea"})

    def sent_at(level):
        return msgspec.msgpack.decode(Shop().apply(encode_call(Shop.fail), Context(level=level)).body)[1]

    assert sent_at(12) == "tea"
    if before is None:
        with pytest.raises(TypeError, match="after the cluster's upgrade"):
            sent_at(11)
    else:
        assert sent_at(11) == before
