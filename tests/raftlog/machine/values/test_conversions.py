"""`ConvertedFrom` converts each value of the former type exactly once, or the value is rejected."""

import asyncio
import itertools
import re
import signal
import time
from dataclasses import dataclass
from decimal import Decimal
from enum import IntEnum
from typing import Annotated, Any, Literal, NewType

import msgspec
import pydantic
import pytest

from raftlog import (
    Context,
    ConvertedFrom,
    Event,
    Machine,
    MachineError,
    RenamedFrom,
    Table,
    check_upgrade,
    command,
    encode_call,
    query,
)
from raftlog.core.deployment import Deployment
from raftlog.core.versions import LEVEL
from raftlog.deploy.checks.release.old_clients import check_old_subscribers
from raftlog.deploy.taking_over.takeover import StateLost
from raftlog.machine.as_json.json_calls import read_arguments, result_form
from raftlog.machine.call_layout import compare, outline_of, why_misread
from raftlog.machine.errors import encode_error
from raftlog.machine.local_failure import CallInterrupted, LocalFailure
from raftlog.machine.releases.call_history import call_history
from raftlog.machine.releases.call_signatures import why_outputs_differ
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_kinds import unwrapped_machine
from raftlog.machine.values.codec import RESULTS, STATE, decoder, own_encoder
from raftlog.machine.values.serialization import MachineRefused
from raftlog.machine.values.type_tree import type_tree
from tests.raftlog.deploy.taking_over.support import NarrowerRow, Row, deployed, shop, take_over
from tests.support.codes import code_named
from tests.support.logs import Log


def to_cents(euros: int) -> int:
    return euros * 100


def to_decimal(cents: int) -> Decimal:
    return Decimal(cents) / 100


def to_text(value: Any) -> str:
    return str(value)


def to_item(row: NarrowerRow) -> str:
    return row.item


def to_pairs(values: dict[str, int]) -> list[tuple[str, int]]:
    return list(values.items())


def to_inverse(number: int) -> float:
    return 1 / number


def to_wrong_type(number: int) -> int:
    return str(number)


def to_sum(first: int, second: int) -> int:
    return first + second


_serials = itertools.count()


def to_next_serial(number: int) -> int:
    return next(_serials)


Cents = Annotated[int, ConvertedFrom(to_cents)]
Money = Annotated[Decimal, ConvertedFrom(to_cents, to_decimal)]
type CentsAlias = Cents


def to_label(cents: Cents) -> str:
    return f"{cents} ct"


def to_count(count: int | None) -> int:
    return count or 0


def converted(old: Any, value: Any, new: Any, *later: Any) -> Any:
    """Return what an attribute holds after releases with these annotations."""
    log = Log()
    applier = deployed(shop(value=(old, lambda: value)), log)
    for annotation in new, *later:
        machine = shop(value=(annotation, Table if isinstance(value, Table) else lambda: None))
        result = unwrapped_machine(take_over(applier, machine).state.machine).value
        result = Table(result.items()) if isinstance(result, Table) else result
        applier = deployed(shop(value=(annotation, lambda: result)), Log())  # noqa: B023
    return result


@pytest.mark.parametrize(
    "old, value, new, expected",
    [
        (int, 25, Cents, 2500),
        (int, 25, CentsAlias, 2500),
        (int, 25, NewType("Price", Cents), 2500),
        (int, 25, Money, Decimal(25)),
        (Cents, 2550, Money, Decimal("25.5")),
        (int | None, 25, Cents | None, 2500),
        (list[int | None], [None, 1], list[Annotated[int | None, ConvertedFrom(to_cents)]], [None, 100]),
        (list[int | None], [None], list[Annotated[int, ConvertedFrom(to_count)]], [0]),
        (int, 25, Annotated[str, ConvertedFrom(to_label)], "2500 ct"),
        (list[int | None], [None, 1], list[Cents | None], [None, 100]),
        (dict[str, int], {"a": 1, "b": 2}, dict[str, Cents], {"a": 100, "b": 200}),
        (dict[str, int], {"a": 1}, Annotated[list[tuple[str, int]], ConvertedFrom(to_pairs)], [("a", 1)]),
        (Any, {"a": 1}, Annotated[str, ConvertedFrom(to_text)], "{'a': 1}"),
    ],
)
def test_an_attribute_is_converted_once(old, value, new, expected) -> None:
    assert converted(old, value, new) == expected
    assert converted(old, value, new, new) == expected


def or_seven(number: int | None) -> int:
    return 7 if number is None else number


def test_an_attribute_that_no_longer_allows_none_converts_it() -> None:
    assert converted(int | None, None, Annotated[int, ConvertedFrom(or_seven)]) == 7


def test_a_restart_does_not_convert_a_default_of_none() -> None:
    class Shop(Machine):
        value: Annotated[int, ConvertedFrom(or_seven)] = None

    first, second = Shop(), Shop()
    second.value = 1
    second.restore(first.write(first.capture()), 1)
    assert second.value is None


def test_the_rows_of_a_table_are_converted_once() -> None:
    table = Table[str, Cents]
    assert dict(converted(Table[str, int], Table({"a": 1}), table, table).items()) == {"a": 100}


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


Renumbered = IntEnum("Size", {"LARGE": 1, "SMALL": 2})


def to_size(name: str):
    return Size[name]


@pytest.mark.parametrize(
    "old, value, new, problem",
    [
        (
            int,
            0,
            Annotated[float, ConvertedFrom(to_inverse)],
            "to_inverse() cannot convert the value: ZeroDiv",
        ),
        (int, 1, Annotated[int, ConvertedFrom(to_wrong_type)], "to_wrong_type() cannot convert the value"),
        (
            int,
            1,
            Annotated[int, ConvertedFrom(to_next_serial)],
            "because two calls give different values: let the function of",
        ),
        (int, -1, Annotated[Cents, msgspec.Meta(ge=0)], "Expected `int` >= 0"),
        (int, 1, Decimal, "would change from 1 to '1' (a new type needs ConvertedFrom)"),
        (str, "1", Cents, "Let each function of ConvertedFrom take all stored values"),
        (Cents, 1, int, "converted by to_cents(), and nothing converts back"),
        (Cents, 1, Any, "result of to_cents() would be read as another type"),
        (
            Cents,
            1,
            Annotated[str, ConvertedFrom(to_text)],
            "converted by to_cents(), which ConvertedFrom must",
        ),
        (
            Annotated[Size, ConvertedFrom(to_size)],
            1,
            Annotated[Renumbered, ConvertedFrom(to_size)],
            "Size.SMALL would turn into Size.LARGE",
        ),
    ],
)
def test_a_release_that_would_falsify_a_value_is_rejected(old, value, new, problem) -> None:
    with pytest.raises((StateLost, SnapshotRefused), match=re.escape(problem)):
        converted(old, value, new)


def test_a_field_that_the_former_type_omits_counts_as_dropped() -> None:
    applier = deployed(shop(value=(Row, lambda: Row("tea", 2))), Log())
    new = shop(value=(Annotated[str, ConvertedFrom(to_item)], str))
    assert take_over(applier, new).dropped == ["Shop.value.count"]


@dataclass
class Reading:
    value: int
    since: float = time.time()


def to_reading(value: int) -> Reading:
    return Reading(value, 0.0)


def test_none_is_not_decoded_as_the_former_type_where_a_default_varies() -> None:
    assert converted(int | None, None, Annotated[Reading | None, ConvertedFrom(to_reading)]) is None


def test_a_class_that_gains_a_set_keeps_its_literals() -> None:
    @dataclass
    class Old:
        mode: Literal["auto"] | str = "auto"

    @dataclass
    class New(Old):
        tags: frozenset[str] = frozenset()

    assert converted(Old, Old("manual"), New) == New("manual")


@pytest.mark.parametrize(
    "annotation, problem",
    [
        (dict[Cents, int], "ConvertedFrom in its keys"),
        (set[tuple[Cents, int]], "ConvertedFrom in its keys"),
        (Table[Cents, int], "ConvertedFrom in its keys"),
        (Annotated[Table[str, int], ConvertedFrom(to_cents)], "belongs on the type of the rows"),
        (Cents | str, "annotate the whole union"),
        (Annotated[int, ConvertedFrom(to_sum)], "exactly one parameter"),
    ],
)
def test_a_misplaced_conversion_is_rejected_with_its_class(annotation, problem) -> None:
    with pytest.raises(MachineRefused, match=problem):
        shop(value=(annotation, dict))


@pytest.mark.parametrize("functions", [(Decimal,), (lambda value: value,), (to_cents, to_cents)])
def test_a_conversion_needs_functions_with_distinct_names(functions) -> None:
    with pytest.raises(TypeError, match="ConvertedFrom"):
        ConvertedFrom(*functions)


def test_a_shard_key_cannot_be_converted() -> None:
    with pytest.raises(MachineRefused, match="a shard key must keep its type"):

        class Bank(Machine):
            @command(shard_by="account")
            def close(self, account: Cents) -> None: ...


def paid_event(price: Any) -> type:
    return msgspec.defstruct("Paid", [("price", price)], bases=(Event,))


OldPaid, Paid = paid_event(int), paid_event(Cents)


class OldTill(Machine, emits=[OldPaid]):
    name = "Till"
    total: int = 0

    @command
    def pay(self, context: Context, price: int) -> int:
        context.emit(OldPaid(price))
        self.total += price
        return self.total

    @query
    def get(self) -> int:
        return self.total


class Line(pydantic.BaseModel):
    cents: Annotated[Cents, RenamedFrom("euros")] = 0


class Till(Machine, emits=[Paid]):
    total: Cents = 0

    @command
    def pay(self, context: Context, price: Cents) -> Cents:
        context.emit(Paid(price))
        self.total += price
        return self.total

    @command
    def share(self, among: Annotated[float, ConvertedFrom(to_inverse)]) -> None:
        self.total = int(self.total * among)

    @query
    def get(self) -> Cents:
        return self.total

    @query
    def echo(self, line: Line) -> Line:
        return line


def test_a_call_is_converted_only_if_it_has_the_former_type() -> None:
    assert Till.pay.call.decode(encode_call(OldTill.pay, 2)).price == 200
    assert Till.pay.call.decode(encode_call(Till.pay, 2)).price == 2
    assert Till.pay.call.decode_result(OldTill.pay.call.encode_result(2)) == 200
    assert Till.pay.call.decode_result(Till.pay.call.encode_result(2)) == 2


def short_with_field(kind: Any) -> type[MachineError]:
    class Short(MachineError):
        missing: Annotated[kind, RenamedFrom("lacking")]

    return Short


def short_with_parameter(kind: Any) -> type[MachineError]:
    class Short(MachineError):
        def __init__(self, missing: kind) -> None:
            self.missing = missing

    return Short


def short_with_both(kind: Any) -> type[MachineError]:
    class Short(MachineError):
        missing: kind

        def __init__(self, missing: int) -> None:
            self.missing = missing

    return Short


@pytest.mark.parametrize("short", [short_with_field, short_with_parameter, short_with_both])
def test_the_field_of_an_error_is_converted_once_and_never_back(short) -> None:
    def withdrawal(error: type[MachineError]) -> Any:
        class Account(Machine):
            @command(errors=[error])
            def withdraw(self) -> None: ...

        return Account.withdraw.call

    old_error, new_error = short(int), short(Cents)
    old, new = withdrawal(old_error), withdrawal(new_error)
    assert new.decode_error(encode_error(old_error(2), LEVEL)).missing == 200
    assert new.decode_error(encode_error(new_error(2), LEVEL)).missing == 2
    assert "nothing converts back" in why_outputs_differ(new.outputs, old, "withdraw")


def test_a_call_that_the_function_rejects_is_malformed() -> None:
    assert "ZeroDivisionError" in Till().check(msgspec.msgpack.encode(["share", 0]))


def raising(error: type[BaseException]) -> Any:
    def to_error(number: int) -> int:
        raise error

    return Annotated[int, ConvertedFrom(to_error)]


@pytest.mark.parametrize("error", [KeyboardInterrupt, asyncio.CancelledError, SystemExit, GeneratorExit])
def test_any_exception_of_the_function_rejects_the_call_or_the_release(error) -> None:
    annotation, problem = raising(error), f"cannot convert the value: {error.__name__}"

    class Meter(Machine):
        @command
        def add(self, number: annotation) -> None: ...

    assert problem in Meter().check(msgspec.msgpack.encode(["add", 1]))
    with pytest.raises(SnapshotRefused, match=problem):
        converted(int, 1, annotation)


@pytest.mark.parametrize("error", [CallInterrupted, LocalFailure, MemoryError, OSError, RecursionError])
def test_a_failure_of_one_node_does_not_reject_the_value(error) -> None:
    with pytest.raises(error):
        decoder(raising(error), STATE)(msgspec.msgpack.encode(1))


def test_a_signal_during_a_conversion_does_not_reject_the_value() -> None:
    def to_signal(number: int) -> None:
        signal.default_int_handler(signal.SIGINT, None)

    with pytest.raises(KeyboardInterrupt):
        decoder(Annotated[None, ConvertedFrom(to_signal)], STATE)(msgspec.msgpack.encode(1))


def test_json_has_only_the_new_type_and_name() -> None:
    assert read_arguments(Till.pay, b'{"price": {"$type": "#to_cents", "value": 2}}') == (2,)
    assert result_form(Till.echo).write(Line(cents=2)) == {"cents": 2}
    with pytest.raises(ValueError, match="may be a former name of cents"):
        read_arguments(Till.echo, b'{"line": {"euros": 2}}')


@pytest.mark.filterwarnings("ignore:Till.share is new")
def test_check_upgrade_does_not_compare_converted_values() -> None:
    check_upgrade(OldTill, Till)


def store(kind: Any, factor: int, *, changed: str = "") -> type[Machine]:
    """Return a class with prices of a type in many places. The plain integer at `changed` has another value."""

    @dataclass
    class Item:
        price: kind

    @dataclass
    class Fee:
        price: int

    class Sold(Event):
        price: kind
        count: int

    class Charged(Event):
        price: int

    def plain(place: str) -> int:
        return 1 + (place == changed)

    class TooDear(MachineError):
        item: Item
        limit: kind
        fee: Fee

    class Store(Machine, emits=[Sold, Charged]):
        items: dict[str, list[Item | None]]
        pair: tuple[kind, int] = (0, 0)
        fee: Fee | None = None

        def __init__(self) -> None:
            self.items = {}

        @command
        def sell(self, context: Context) -> kind:
            self.items["a]'"] = [Item(factor)] * plain("length")
            self.pair, self.fee = (factor, plain("tuple")), Fee(plain("attribute"))
            context.emit(Sold(factor, plain("event")))
            context.emit(Charged(plain("other event")))
            return factor

        @command
        def buy(self) -> Item:
            return Item(factor)

        @command
        def charge(self) -> Fee:
            return Fee(plain("result"))

        @command(errors=[TooDear])
        def haggle(self) -> Item:
            raise TooDear(Item(factor), factor, Fee(plain("error")))

        @query
        def get(self) -> tuple[Item, Fee]:
            return Item(factor), Fee(plain("query"))

    return Store


@pytest.mark.parametrize(
    "changed", ["attribute", "length", "tuple", "event", "other event", "result", "error", "query"]
)
def test_check_upgrade_skips_only_the_converted_values(changed) -> None:
    old = store(int, 1)
    commands = [encode_call(method) for method in (old.sell, old.buy, old.charge, old.haggle)]
    check_upgrade(old, store(Cents, 100), commands)
    with pytest.raises(AssertionError, match=r"\b2\b"):
        check_upgrade(old, store(Cents, 100, changed=changed), commands)


def test_check_release_names_the_subscribers_of_a_converted_event() -> None:
    def switch(machine, before):
        code = code_named(machine.__name__)
        return Deployment(code, 1, 0, names=call_history(machine, code, before, b""))

    before = switch(OldTill, None)
    [finding] = check_old_subscribers(Till, before, switch(Till, before))
    assert "stop at the first new event Paid: `Paid.price` has a new type" in finding.text
    assert list(check_old_subscribers(OldTill, before, switch(OldTill, before))) == []


def test_a_reader_of_any_value_does_not_get_a_wrapper() -> None:
    new = Annotated[str, ConvertedFrom(to_text)]
    old_outline, new_outline = (outline_of(type_tree(each), "result") for each in (Any, new))
    reasons = [(each, compare(each, old_outline, "").reason) for each in (old_outline, new_outline)]
    assert why_misread(own_encoder(new, RESULTS)("text"), reasons) == reasons[1][1] != ""
    assert why_misread(msgspec.msgpack.encode({"a": 1}), reasons) == ""


def test_a_reader_needs_the_last_conversion_of_a_chain() -> None:
    cents, money = (outline_of(type_tree(each), "result") for each in (Cents, Money))
    assert "nothing converts back" in compare(money, cents, "").reason
    assert compare(cents, money, "").reason == ""


def test_the_encoding_of_a_converted_value_is_stable() -> None:
    data = msgspec.msgpack.encode({"$type": "#to_decimal", "value": ["2.5"]})
    assert own_encoder(Money, STATE)(Decimal("2.5")) == data
    assert decoder(Money, STATE)(data) == Decimal("2.5")
