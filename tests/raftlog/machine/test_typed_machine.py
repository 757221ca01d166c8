"""Definitions of typed machines: signatures, state and inheritance, and the errors for unusable ones."""

import copy
import dataclasses
import pickle  # noqa: TID251 - as process pools do
from collections.abc import Callable, Iterator
from threading import Lock
from typing import Annotated, Any, ClassVar, Final, NamedTuple, TypeVar

import msgspec
import pytest
from sortedcontainers import SortedDict

from raftlog.core.ids import META_GROUP
from raftlog.machine.calls import decode_result, encode_call, is_query
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Event
from raftlog.machine.method import command, query
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import NO_MATCHING_METHOD, Machine, machine_methods
from raftlog.machine.values.serialization import MachineRefused

T = TypeVar("T")


class Loose(msgspec.Struct):
    x: int


class Tree(msgspec.Struct):
    children: "list[Tree]"


class Pair(NamedTuple):
    left: int
    right: complex


@dataclasses.dataclass
class Point:
    x: int
    y: int = 0


class Late(MachineError):
    by: float
    where: Point


def run(machine: Machine, body: bytes) -> Result:
    return machine.apply(body, Context(group=META_GROUP))


@pytest.mark.parametrize(
    "annotation,sentence",
    [
        (set[list[int]], "not hashable"),
        (Pair, "has the field Pair.right"),
        (object, "has no concrete type"),
        (list, "has no concrete type"),
        (T, "has no concrete type"),
        (msgspec.Raw, "has no concrete type"),
        (complex, "is not a type that can be encoded"),
        (Callable[[], int], "is not a type that can be encoded"),
        (Annotated[int, msgspec.Meta(lt=2**63)], "has a limit that no signed integer of 64 bits holds"),
        (memoryview, "would point into"),
        (Tree, "contains itself"),
        ("Missing", "cannot be resolved"),
    ],
)
def test_a_type_that_may_not_cross_the_log_is_refused_with_class_method_and_parameter(
    annotation: Any, sentence: str
) -> None:
    def method(self: object, item: Any) -> None: ...

    method.__annotations__["item"] = annotation
    where = "Shop.method" if "resolved" in sentence else "parameter 'item' of Shop.method"
    with pytest.raises(MachineRefused, match=f"{where}.*{sentence}"):
        type("Shop", (Machine,), {"method": command(method)})

    def answer(self: object) -> None: ...

    answer.__annotations__["return"] = annotation
    with pytest.raises(MachineRefused, match=f"Shop.answer.*{sentence}"):
        type("Shop", (Machine,), {"answer": query(answer)})

    with pytest.raises(MachineRefused, match=f"Shop.*{sentence}"):
        type("Shop", (Machine,), {"__annotations__": {"stock": annotation}})


def test_signatures_that_have_no_encoding_are_refused() -> None:
    def unannotated(self, item) -> None: ...
    def unanswered(self, item: int): ...
    def many(self: object, *items: int) -> None: ...
    def named(self: object, **items: int) -> None: ...
    def mutable(self: object, items: list[int] = []) -> None: ...  # noqa: B006
    def loose(self: object, at: Loose = Loose(1)) -> None: ...  # noqa: B008
    def lonely() -> None: ...
    def late(self: object, item: int, context: Context) -> None: ...
    async def waiting(self: object) -> None: ...
    def yielding(self: object) -> Iterator[int]:
        yield 1

    cases: list[tuple[Callable[..., Any], str]] = [
        (unannotated, "parameter 'item' of Shop.unannotated has no annotation"),
        (unanswered, "the result of Shop.unanswered has no annotation"),
        (many, "parameter 'items' of Shop.many takes any number"),
        (named, "parameter 'items' of Shop.named takes any number"),
        (mutable, "parameter 'items' of Shop.mutable has a mutable default"),
        (loose, "parameter 'at' of Shop.loose has a mutable default"),
        (lonely, "Shop.lonely has no parameters: add `self` as the first one"),
        (late, "parameter 'context' of Shop.late is the context, which must be the first"),
        (waiting, "Shop.waiting is a coroutine"),
        (yielding, "Shop.yielding is a coroutine or generator"),
    ]
    for function, sentence in cases:
        with pytest.raises(MachineRefused, match=sentence):
            type("Shop", (Machine,), {function.__name__: command(function)})


def refuse(sentence: str, **members: Any) -> None:
    """A class with these members is refused, and told so."""
    with pytest.raises(MachineRefused, match=sentence):
        type("Shop", (Machine,), members)


def test_a_command_may_have_the_name_of_what_only_classes_do() -> None:
    class Members(Machine):
        @command
        def register(self, name: str) -> str:
            return name

    assert Members().register("ann") == "ann"


def test_methods_that_would_be_confused_or_could_not_run_are_refused() -> None:
    def read(self: object, context: Context) -> int: ...
    def check(self: object) -> None: ...

    class Vague(MachineError):
        tags: set

    refuse(r"Shop\.read is a query and takes a context", read=query(read))
    refuse(r"'one' names both Shop\.one and Shop\.two", one=command(one), two=command(aliases=["one"])(two))
    refuse(r"Shop\.two has the same name or alias twice: two, two", two=command(aliases=["two"])(two))
    refuse("another name than its own", one=command(two))
    refuse(r"Shop\.check is part of every state machine", check=command(check))
    refuse(r"Shop\.two: field 'tags' of error Vague has no concrete type", two=command(errors=[Vague])(two))
    refuse("is not a subclass of MachineError", two=command(errors=[ValueError])(two))
    refuse("Shop overrides capture only", capture=two)


def one(self: object) -> None: ...
def two(self: object) -> None: ...


def test_a_state_that_a_snapshot_would_lose_is_refused() -> None:
    def keeping(value: object) -> Machine:
        def make(self: Any) -> None:
            self.kept = value

        return type("Shop", (Machine,), {"__init__": make})()

    for value, sentence in (
        ({"a": 1}, r"Shop\.kept is set but not annotated"),
        (Lock(), "a machine holds data alone"),
    ):
        with pytest.raises(MachineRefused, match=sentence):
            keeping(value).capture()
    empty = type("Empty", (Machine,), {"__annotations__": {"stock": int}})()
    with pytest.raises(MachineRefused, match=r"Empty\.stock is annotated but never set"):
        empty.capture()
    refuse(
        r"is a SortedDict: annotate it as dict\[..., ...\], and make", __annotations__={"stock": SortedDict}
    )
    refuse("attribute 'stock' of Shop has a mutable default", __annotations__={"stock": list[int]}, stock=[])


class Every(Machine):
    """Values of many types, to and fro."""

    name = "every"
    last: str = ""

    @command(errors=[Late], aliases=["old_echo", "older_echo"])
    def echo(
        self, a: int, b: tuple[Point, ...], *, c: dict[str, bytes | None], d: float = 0.5
    ) -> list[Point]:
        self.last = f"{a} {len(b)} {sorted(c)} {d}"
        if d < 0:
            raise Late(d, Point(a))
        return [*b, Point(a)]

    @query
    def read(self) -> str:
        return self.last


def test_arguments_results_and_errors_are_decoded_as_they_were_encoded() -> None:
    every = Every()
    body = encode_call(Every.echo, 1, (Point(2, 3),), c={"x": b"y", "z": None})
    assert decode_result(Every.echo, run(every, body)) == [Point(2, 3), Point(1)]
    assert every.last == "1 1 ['x', 'z'] 0.5"
    with pytest.raises(Late) as raised:
        decode_result(Every.echo, run(every, encode_call(Every.echo, 7, (), c={}, d=-2.0)))
    assert (raised.value.by, raised.value.where) == (-2.0, Point(7))
    assert str(raised.value) == "Late(by=-2.0, where=Point(x=7, y=0))"


def test_an_alias_means_the_method() -> None:
    every = Every()
    body = encode_call(Every.echo, 1, (), c={})
    for alias in ("old_echo", "older_echo"):
        parts = msgspec.msgpack.decode(body)
        old = msgspec.msgpack.encode([alias, *parts[1:]])
        assert every.check(old) is None
        assert run(every, old) == run(every, body)


def test_a_trailing_parameter_with_a_default_may_be_missing_from_old_logs() -> None:
    every = Every()
    parts = msgspec.msgpack.decode(encode_call(Every.echo, 1, (), c={}, d=9.0))
    assert run(every, msgspec.msgpack.encode(parts[:-1])).kind is Kind.OK
    assert every.last.endswith("0.5")


def test_a_command_is_no_query() -> None:
    every = Every()
    assert run(every, encode_call(Every.read)) == NO_MATCHING_METHOD
    assert every.query(encode_call(Every.echo, 1, (), c={})) == NO_MATCHING_METHOD
    assert is_query(Every.read)
    assert not is_query(Every.echo)


def test_check_names_the_method_and_the_argument() -> None:
    every = Every()
    echo = ["echo", 1, [], {}, 0.5]

    def why(*parts: object, query: bool = False) -> str | None:
        return every.check(msgspec.msgpack.encode(parts), query=query)

    assert why(*echo) is None
    assert why("echo", "x", *echo[2:]) == "Every.echo(a, b, c, d): Expected `int`, got `str` - at `a`"
    assert why("echo", 1, [[1, 2], {"x": 1}], {}) is not None
    assert (why("echo", 1, [{"x": "?"}], {}) or "").endswith("Expected `int`, got `str` - at `b[0].x`")
    assert why("echo") == "Every.echo(a, b, c, d) got 0 arguments"
    assert why("sing") == "every has no command 'sing'; it has: echo, old_echo, older_echo"
    assert why("echo", query=True) == "every has no query 'echo'; it has: read"
    assert why() == "every has no command None; it has: echo, old_echo, older_echo"
    assert every.check(b"\xff\xff") == "every has no command None; it has: echo, old_echo, older_echo"


def test_nesting_that_could_overflow_one_stack_and_not_another_is_kept_out_of_the_log() -> None:
    every = Every()
    for depth in (950, 5_000, 100_000):
        deep = b"\x95\xa4echo\x01\x91\x81\xa1q" + b"\x91" * depth + b"\xc0" + b"\x80\x00"
        assert every.check(deep) == "every: the arguments are nested too deep"
    shallow = b"\x95\xa4echo\x01\x91\x82\xa1q" + b"\x91" * 50 + b"\xc0" + b"\xa1x\x01\x80\x00"
    assert every.check(shallow) is None
    assert run(every, shallow).kind is Kind.OK


def test_wrong_arguments_are_a_type_error_where_they_are_made() -> None:
    with pytest.raises(TypeError, match=r"Every.echo: "):
        encode_call(Every.echo, 1)
    with pytest.raises(TypeError, match=r"Every.echo: "):
        encode_call(Every.echo, 1 << 70, (), c={})
    with pytest.raises(TypeError, match="two is no command or query: write @command or @query above it"):
        encode_call(two)
    with pytest.raises(TypeError, match=r"Every.echo is no command or query: .* name it on the class"):
        encode_call(Every().echo)
    with pytest.raises(MachineRefused, match="does not belong to a subclass of Machine"):
        encode_call(command(two))


def test_one_alias_error_or_event_needs_no_list():
    class Full(MachineError):
        pass

    class Sold(Event):
        pass

    class Shop(Machine, emits=Sold):
        @command(aliases="old", errors=Full)
        def take(self) -> None:
            raise Full

    assert Shop.emits == (Sold,)
    assert Shop.take.call.ids == ("take", "old")
    assert Shop().apply(encode_call(Shop.take), Context()).kind is Kind.ERROR


class Base(Machine):
    total: int = 0

    @command
    def add(self, n: int) -> int:
        self.total += n
        return self.total

    @query
    def read(self) -> int:
        return self.total


class Double(Base):
    read = None

    @command
    def add(self, n: int) -> int:
        return super().add(2 * n)


def test_methods_are_inherited_and_overridden() -> None:
    double = Double()
    assert decode_result(Base.add, run(double, encode_call(Base.add, 4))) == 8
    assert list(machine_methods(Double)) == ["add"]
    assert double.query(encode_call(Base.read)) == NO_MATCHING_METHOD
    assert decode_result(Base.add, run(Base(), encode_call(Double.add, 4))) == 4


def test_a_method_is_called_on_a_machine_and_named_on_the_class():
    assert Double().add(2) == 4
    with pytest.raises(
        TypeError,
        match=r"Base.add is called without a state machine instance: write `client.call\(Base.add, ...\)`",
    ):
        Base.add(3)
    with pytest.raises(TypeError, match=r"write `client.call\(Base.read\)`"):
        Base.read()


def test_a_method_can_be_pickled_and_copied():
    for method in (Base.add, Double.add, Base.read):
        assert pickle.loads(pickle.dumps(method)) is method  # noqa: S301
        assert copy.deepcopy(method) is method


def test_a_constant_is_no_state():
    class Capped(Machine):
        FIRST: ClassVar[int] = 3
        LIMIT: Final = 10
        NAMES: Final[list[str]] = ["a"]
        size: Final[int]
        value: int = 0

        def __init__(self) -> None:
            self.size = 3

    assert msgspec.msgpack.decode(b"".join(Capped().write(Capped().capture()))) == {"size": 3, "value": 0}


def test_a_class_emits_what_any_of_its_bases_emits():
    class Sold(Event):
        pass

    class Bought(Event):
        pass

    class Shop(Machine, emits=Sold):
        pass

    class Store(Machine, emits=[Bought, Sold]):
        pass

    class Both(Shop, Store):
        pass

    assert set(Both.emits) == {Sold, Bought}


def test_a_result_that_cannot_be_encoded_names_its_method_and_line() -> None:
    class Names(Machine):
        @command
        def names(self) -> list[str]:
            return {"ann": 1}.keys()

    with pytest.raises(
        TypeError, match=r"Names.names \(.*test_typed_machine.py, line \d+\) has run.* list\("
    ):
        Names().apply(encode_call(Names.names), Context())


def test_a_property_is_no_query() -> None:
    with pytest.raises(MachineRefused, match="cannot be a property"):
        query(property(len))
