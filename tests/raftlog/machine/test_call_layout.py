"""A call that is rewritten for another class decodes to what its caller sent, or is rejected."""

import datetime as dt
from dataclasses import field, make_dataclass
from typing import Any, NamedTuple, NotRequired, TypedDict
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from raftlog import Machine, command
from raftlog.machine.call_layout import (
    Layout,
    Part,
    UnknownPart,
    compare,
    compare_calls,
    ignored_fields,
    outline_of,
    paths_in,
    why_undecodable,
)
from raftlog.machine.method import Call
from raftlog.machine.values.type_tree import type_tree


def call_of(annotation: Any) -> Call:
    class Till(Machine):
        @command
        def pay(self, value: annotation) -> None: ...

    return Till.pay.call


def fit_call(body: bytes, own: Layout, accepted: Layout, removed: Any) -> bytes:
    return compare_calls(own, accepted, removed).convert(body)


def arrived(own: Any, accepted: Any, value: Any, removed: Any = ()) -> Any:
    """Return what a class whose parameter has the type `accepted` gets from a caller with the type `own`."""
    sender, receiver = call_of(own), call_of(accepted)
    return receiver.decode(fit_call(sender.encode(value), sender.layout, receiver.layout, removed)).value


def named_tuple(fields: list[tuple[Any, ...]]) -> type:
    cls = NamedTuple("Payment", [each[:2] for each in fields])
    cls._field_defaults = {each[0]: each[2] for each in fields if len(each) == 3}
    cls.__new__.__defaults__ = tuple(cls._field_defaults.values())
    return cls


def model(fields: list[tuple[Any, ...]], **config: Any) -> type:
    definitions = {name: (kind, *(default or [...])) for name, kind, *default in fields}
    return pydantic.create_model("Payment", __config__=config, **definitions)


KINDS = {
    "dataclass": lambda fields: make_dataclass("Payment", fields),
    "struct": lambda fields: msgspec.defstruct("Payment", fields),
    "strict struct": lambda fields: msgspec.defstruct("Payment", fields, forbid_unknown_fields=True),
    "tagged struct": lambda fields: msgspec.defstruct("Payment", fields, tag=True, rename="upper"),
    "array struct": lambda fields: msgspec.defstruct("Payment", fields, array_like=True, tag=True),
    "sparse struct": lambda fields: msgspec.defstruct("Payment", fields, omit_defaults=True),
    "named tuple": named_tuple,
    "model": model,
    "open model": lambda fields: model(fields, extra="allow"),
    "pydantic dataclass": lambda fields: pydantic.dataclasses.dataclass(make_dataclass("Payment", fields)),
}
PLACES = {
    "bare": (lambda kind: kind, lambda value: value),
    "optional": (lambda kind: kind | None, lambda value: value),
    "nested": (lambda kind: dict[int, list[tuple[str, kind]]], lambda value: {1: [("a", value)]}),
    "wrapped": (lambda kind: kind | dict[str, int] | list[int] | set[str], lambda value: value),
}
AMOUNT, CURRENCY = ("amount", int), ("currency", str, "EUR")


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", KINDS)
def test_an_unknown_field_is_left_out_only_if_it_is_unused_or_removed(kind: str, place: str) -> None:
    short, long, (typed, placed) = KINDS[kind]([AMOUNT]), KINDS[kind]([AMOUNT, CURRENCY]), PLACES[place]
    assert arrived(typed(long), typed(short), placed(long(amount=5))) == placed(short(amount=5))
    assert arrived(typed(short), typed(long), placed(short(amount=5))) == placed(long(amount=5))
    in_yen = placed(long(amount=5, currency="JPY"))
    with pytest.raises(UnknownPart, match=r"(?i)`value\..*currency`"):
        arrived(typed(long), typed(short), in_yen)
    removed = {*paths_in(call_of(typed(long)).layout, "pay")} - {
        *paths_in(call_of(typed(short)).layout, "pay")
    }
    assert arrived(typed(long), typed(short), in_yen, removed) == placed(short(amount=5))


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", KINDS)
def test_only_a_field_that_the_receiver_lacks_is_found_as_ignored(kind: str, place: str) -> None:
    short, long, (typed, placed) = KINDS[kind]([AMOUNT]), KINDS[kind]([AMOUNT, CURRENCY]), PLACES[place]
    sender, receiver = call_of(typed(long)), call_of(typed(short))
    body = sender.encode(placed(long(amount=5, currency="JPY")))
    assert not [*ignored_fields(body, sender.layout, "pay")]
    [path] = ignored_fields(body, receiver.layout, "pay")
    assert path in {*paths_in(sender.layout, "pay")} - {*paths_in(receiver.layout, "pay")}


@pytest.mark.parametrize("kind", KINDS)
def test_a_field_keeps_the_default_of_the_caller(kind: str) -> None:
    own, accepted = KINDS[kind]([AMOUNT, CURRENCY]), KINDS[kind]([AMOUNT, ("currency", str, "USD")])
    assert arrived(own, accepted, own(amount=5)).currency == "EUR"


def test_an_optional_key_is_unused_only_if_it_is_absent() -> None:
    class Short(TypedDict):
        amount: int

    class Long(Short):
        currency: NotRequired[str]

    assert arrived(Long, Short, {"amount": 5}) == {"amount": 5}
    for own in (Long, dict[str, int | str]):
        with pytest.raises(UnknownPart, match="currency"):
            arrived(own, Short, {"amount": 5, "currency": "JPY"})


def test_positional_fields_that_have_moved_are_matched_by_name() -> None:
    short, long = named_tuple([AMOUNT, ("note", str, "")]), named_tuple([AMOUNT, CURRENCY, ("note", str, "")])
    assert arrived(long, short, long(5, note="thanks")) == (5, "thanks")
    assert arrived(short, long, short(5, "thanks")) == (5, "EUR", "thanks")
    with pytest.raises(UnknownPart, match="currency"):
        arrived(long, short, long(5, "JPY"))


def test_a_new_parameter_is_not_taken_for_the_removed_parameter_at_its_position() -> None:
    short, long = named_tuple([AMOUNT]), named_tuple([AMOUNT, CURRENCY])
    with pytest.raises(UnknownPart, match="currency"):
        arrived(long, short, long(5, "JPY"), {"pay/1/1", "pay/1/1=note"})


def test_a_default_factory_counts_if_it_is_constant_or_a_model_says_that_it_has_run() -> None:
    short, options = make_dataclass("Payment", [AMOUNT]), make_dataclass("Options", [CURRENCY])
    constant = [
        ("tags", list[str], field(default_factory=list)),
        ("options", options, field(default_factory=options)),
    ]
    long = make_dataclass("Payment", [AMOUNT, *constant])
    assert arrived(long, short, long(5)) == short(5)
    varying = make_dataclass("Payment", [AMOUNT, ("id", UUID, field(default_factory=uuid4))])
    with pytest.raises(UnknownPart, match="id"):
        arrived(varying, short, varying(5))
    with_id = model([AMOUNT, ("id", UUID, pydantic.Field(default_factory=uuid4)), ("tags", list[str], [])])
    payment = with_id(amount=5)
    assert arrived(with_id, short, payment) == short(5)
    payment.tags.append("filled in place")
    with pytest.raises(UnknownPart, match="tags"):
        arrived(with_id, short, payment)


def test_a_new_member_of_a_union_is_not_read_as_an_old_member() -> None:
    cat, dog = (make_dataclass(name, [("name", str, "")]) for name in ("Cat", "Dog"))
    assert arrived(cat | dog, cat, cat("Tom")) == cat("Tom")
    assert arrived(dog, cat | dog, dog("Rex")) == dog("Rex")
    assert arrived(dt.date | dt.datetime, dt.date, dt.date(2030, 1, 1)) == dt.date(2030, 1, 1)
    assert arrived(cat | dog | Any, cat | Any, {"any": 1}) == {"any": 1}
    with pytest.raises(UnknownPart, match="Dog in `value`"):
        arrived(cat | dog, cat, dog("Rex"))


def test_a_renamed_class_changes_nothing() -> None:
    own, accepted = (make_dataclass(name, [AMOUNT]) for name in ("Payment", "Charge"))
    assert arrived(list[own], list[accepted], [own(5)]) == [accepted(5)]


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("kind", KINDS)
def test_a_default_fills_only_a_field_that_the_writer_never_had(kind: str, place: str) -> None:
    def outline(*fields: tuple[Any, ...]) -> Part:
        return outline_of(type_tree(PLACES[place][0](KINDS[kind](list(fields)))), "result")

    def paths(part: Part) -> set[str]:
        return {path for layout in part.alternatives for path in paths_in(layout, "")}

    short, long, renamed = outline(AMOUNT), outline(AMOUNT, CURRENCY), outline(AMOUNT, ("unit", str, "EUR"))
    assert not compare(short, long, "").reason
    assert not compare(long, short, "", paths(long) - paths(short)).reason
    assert "currency` would get" in compare(short, long, "", paths(long) - paths(short)).reason.lower()
    assert "currency` would get" in compare(short, outline(AMOUNT, CURRENCY[:2]), "").reason.lower()
    if kind in ("array struct", "named tuple"):  # a position keeps its value under another name
        assert not compare(long, renamed, "").reason
        assert "position" in compare(outline(AMOUNT, CURRENCY[:2]), outline(CURRENCY[:2], AMOUNT), "").reason
    else:
        assert "currency` has no place" in compare(long, renamed, "").reason.lower()


def test_a_removed_field_is_not_dropped_for_a_class_that_has_another_field() -> None:
    old, new = (make_dataclass("Payment", [(name, int, 0)]) for name in ("amount", "cents"))
    with pytest.raises(UnknownPart, match="amount"):
        arrived(old, new, old(5), ["pay/1.amount"])


def test_the_bytes_of_layouts_and_signatures_stay() -> None:
    payment = make_dataclass("Payment", [AMOUNT, CURRENCY])

    class Till(Machine):
        @command
        def pay(self, cents: int = 1) -> payment: ...

    call = Till.pay.call
    assert (
        msgspec.msgpack.encode(call.layout).hex()
        == "9703a3706179c29193a563656e7473919700a3696e74c290c0a0a091c40101a3706179a474797065a0"
    )
    assert msgspec.msgpack.encode(call.outputs[0]).hex() == (
        "93a6726573756c74919701a75061796d656e74c29293a6616d6f756e74919700a3696e74c290c0a0"
        "a09093a863757272656e6379919700a3737472c290c0a0a091c400c0a0a090"
    )
    assert (call.signature_hash, call.full_signature) == (979722934, 372275092)
    assert call_of(int).full_signature == call_of(int).signature_hash


class _Pair(NamedTuple):
    first: int
    second: int = 0


class _Single(NamedTuple):
    first: int


@pytest.mark.parametrize(
    "writer, reader, reason",
    [
        (list[float], list[int], "`result` would not decode"),
        (_Pair, list[str], "`result` would not decode"),
        (list[int], _Pair, "`result` would not decode"),
        (_Pair, _Single, "`result.second` would not decode"),
        (_Single, _Pair, ""),
        (_Pair, list[float], ""),
        (int | str | None, int, ""),
    ],
)
def test_a_result_that_the_caller_cannot_decode_is_found(writer, reader, reason: str) -> None:
    assert why_undecodable(*(outline_of(type_tree(kind), "result") for kind in (writer, reader))) == reason
