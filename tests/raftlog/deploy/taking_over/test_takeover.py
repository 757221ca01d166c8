"""What a class may and may not do to a state that it takes over from other code."""

from contextlib import nullcontext
from dataclasses import field, make_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from enum import CONFORM, Enum, Flag
from functools import partial
from itertools import permutations, product
from random import Random
from typing import Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from pydantic import BaseModel, Field, create_model

from raftlog import Context, Event, Machine, Table, command, handler
from raftlog.core.deployment import Switch, encode_record
from raftlog.deploy.taking_over.losses import Losses
from raftlog.deploy.taking_over.takeover import StateLost, Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.outbox import Declaration
from raftlog.machine.calls import encode_call
from raftlog.machine.code.stored_names import stored_names
from raftlog.machine.event import Emitted
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.stored_values.changes import Change, Kind
from statemachines.kv import KeyValue
from tests.raftlog.deploy.taking_over.support import (
    CappedRow,
    NarrowerRow,
    Row,
    WiderRow,
    deployed,
    shop,
    take_over,
)
from tests.support.codes import code_named
from tests.support.logs import Log, sessionless, snapshot


def rows_of(row: type) -> type[Machine]:
    return shop(rows=(dict[str, row], dict), log=(list[int], list))


@pytest.fixture
def old() -> Applier:
    applier = Applier(rows_of(Row))
    applier.machine.rows["a"] = Row("tea", 9)
    applier.machine.log += [2, 1, 2]
    return applier


def test_a_new_field_gets_its_default(old):
    taken = take_over(old, rows_of(WiderRow))
    assert (taken.state.machine.rows, taken.dropped) == ({"a": WiderRow("tea", 9)}, [])


@pytest.mark.parametrize(
    "machine, dropped",
    [(rows_of(NarrowerRow), "Shop.rows[...].count"), (shop(rows=(dict[str, Row], dict)), "Shop.log")],
)
def test_a_removal_passes_and_is_reported_with_the_old_values(old, machine, dropped):
    taken = take_over(old, machine)
    assert taken.dropped == [dropped]
    assert b"count" in b"".join(taken.old_attributes(snapshot(old)))


@pytest.mark.parametrize(
    "machine, problem",
    [
        (rows_of(CappedRow), r"Shop.rows\[...\].count would change from 9 to 5"),
        (shop(rows=(dict[str, Row], dict), log=(set[int], set)), "Shop.log"),
    ],
)
def test_a_changed_value_needs_approval(old, machine, problem):
    with pytest.raises(StateLost, match=problem):
        take_over(old, machine)
    assert take_over(old, machine, accepts_loss=True).dropped


def test_a_field_of_a_model_comes_and_goes():
    narrow = rows_of(create_model("Entry", count=(int, 0)))
    wide = rows_of(model := create_model("Entry", count=(int, 0), note=(str, "none")))
    old = Applier(wide)
    old.machine.rows["a"] = model()
    taken = take_over(old, narrow)
    assert taken.dropped == ["Shop.rows[...].note"]
    (old := Applier(narrow)).install(taken.state)
    assert take_over(old, wide).dropped == []


def test_an_unreadable_attribute_is_named(old):
    with pytest.raises(SnapshotRefused, match="log"):
        take_over(old, shop(rows=(dict[str, Row], dict), log=(dict[str, int], dict)), accepts_loss=True)


@pytest.mark.parametrize(
    "before, after, stored, problem",
    [
        (Enum("Kind", "A B"), Enum("Kind", "Z A B"), lambda kind: kind.B, "Kind.B would turn into Kind.A"),
        (Enum("Kind", "A B C"), Enum("Kind", "A C B"), lambda kind: kind.A, ""),
        (Enum("Kind", "A B C"), Enum("Kind", "A RENAMED C"), lambda kind: kind.B, ""),
        (Enum("Kind", {"A": "a", "B": "b"}), Enum("Kind", {"Y": "b", "X": "a"}), lambda kind: kind.B, ""),
        (Enum("Kind", "A B C"), Enum("Kind", "A C"), lambda kind: kind.B, "Kind.B would turn into Kind.C"),
        (Enum("Kind", "A B"), Enum("Kind", "A NEW B2"), lambda kind: kind.B, "the only change of Kind"),
        (Flag("Kind", "A B"), Flag("Kind", "Z A B"), lambda kind: kind.A | kind.B, "would turn into"),
        (
            NamedTuple("Pair", [("x", int), ("y", int)]),
            NamedTuple("Pair", [("y", int), ("x", int)]),
            lambda kind: kind(1, 2),
            "Pair.x would turn into Pair.y",
        ),
    ],
    ids=[
        "a new first member",
        "only unused members move",
        "a rename",
        "renamed text values",
        "a removed member",
        "a rename and an insertion",
        "flags",
        "reordered fields",
    ],
)
def test_a_value_must_keep_its_name(before, after, stored, problem):
    old = deployed(rows_of(before), Log())
    old.machine.rows["a"] = stored(before)
    with pytest.raises(StateLost, match=problem) if problem else nullcontext():
        assert len(take_over(old, rows_of(after)).state.machine.rows) == 1


@pytest.mark.parametrize("define", [make_dataclass, partial(msgspec.defstruct, omit_defaults=True)])
@pytest.mark.parametrize("stored", [{}, {"rate": 3}])
def test_a_changed_default_does_not_change_an_object(define, stored):
    before, after = (define("Loan", [("rate", int, default)]) for default in (1, 2))
    old = deployed(rows_of(before), Log())
    old.machine.rows["a"] = loan = msgspec.msgpack.decode(msgspec.msgpack.encode(stored), type=before)
    is_stored = b"rate" in msgspec.msgpack.encode(loan)
    with nullcontext() if is_stored else pytest.raises(StateLost, match=r"Loan\.rate would change"):
        assert take_over(old, rows_of(after)).state.machine.rows["a"].rate == loan.rate


def loan(default: object, *fields: tuple, **options: bool) -> type:
    return make_dataclass("Loan", [("rate", int, default), *fields], **options)


def bank(row: object, mapping: type = dict, base: type = Machine, **options: bool) -> type[Machine]:
    def initialise(self) -> None:
        base.__init__(self)
        self.rows = {}

    return type(
        "Bank", (base,), {"__annotations__": {"rows": mapping[str, row]}, "__init__": initialise}, **options
    )


OTHER_CHANGES = {
    "atomic": lambda rate: bank(loan(rate), atomic=True),
    "table": lambda rate: bank(loan(rate), Table),
    "slots": lambda rate: bank(loan(rate, slots=True)),
    "factory": lambda rate: bank(loan(field(default_factory=lambda: rate))),
    "set field": lambda rate: bank(loan(rate, ("tags", frozenset[str], frozenset()))),
    "union": lambda rate: bank(loan(rate) | str | None),
    "model": lambda rate: bank(create_model("Loan", rate=(int, rate))),
    "none, in a subclass of KeyValue": lambda rate: bank(loan(rate), base=KeyValue),
}


@pytest.mark.parametrize("after", OTHER_CHANGES.values(), ids=OTHER_CHANGES)
def test_no_other_change_hides_a_changed_default(after):
    old = deployed(bank(before := loan(1), base=after(1).__base__), Log())
    old.machine.rows["a"] = object.__new__(before)  # older than its field
    assert take_over(old, after(1)).state.machine.rows["a"].rate == 1
    with pytest.raises(StateLost, match=r"Loan\.rate would change"):
        take_over(old, after(2))
    old.machine.rows["a"].rate = 1
    assert take_over(old, after(2)).state.machine.rows["a"].rate == 1


@pytest.mark.parametrize("mapping", [dict, Table])
def test_a_row_of_a_table_keeps_its_omitted_default(mapping):
    before = msgspec.defstruct("Loan", [("rate", int, 1)], omit_defaults=True)
    old = deployed(bank(before, Table), Log())
    old.machine.rows["a"] = before()
    with pytest.raises(StateLost, match=r"Loan\.rate would change"):
        take_over(old, bank(loan(2, slots=True), mapping))


def sparse(name: str, default: object, hint: object = int, **options: object) -> type:
    return msgspec.defstruct(name, [("rate", hint, default)], omit_defaults=True, **options)


RESHAPED = {
    "renamed": lambda rate: tuple[sparse("Credit", rate), sparse("Loan", 2)],
    "moved": lambda rate: tuple[sparse("Loan", rate, module="c"), sparse("Loan", 2, module="b")],
    "swapped": lambda rate: tuple[sparse("Loan", rate, module="b"), sparse("Loan", 2, module="a")],
    "in a NamedTuple": lambda rate: NamedTuple(
        "Pair", [("a", sparse("Credit", rate) | None), ("b", loan(2))]
    ),
}


@pytest.mark.parametrize("mapping", [dict, Table])
@pytest.mark.parametrize("after", RESHAPED.values(), ids=RESHAPED)
def test_defaults_are_compared_by_place_and_not_by_class_name(after, mapping):
    first, second = sparse("Loan", 1, module="a"), sparse("Loan", 2, module="b")
    old = deployed(bank(tuple[first, second], mapping), Log())
    old.machine.rows["a"] = first(), second()
    assert [each.rate for each in take_over(old, bank(after(1), mapping)).state.machine.rows["a"]] == [1, 2]
    with pytest.raises(StateLost, match=r"\.rate would change"):
        take_over(old, bank(after(2), mapping))


@pytest.mark.parametrize("mapping", [dict, Table])
@pytest.mark.parametrize(
    "define, arguments",
    [
        (Enum, [1]),
        (Flag, [3]),
        (lambda name, fields: NamedTuple(name, [(each, int) for each in fields]), [1, 2]),
        (
            lambda name, fields: msgspec.defstruct(name, [(each, int) for each in fields], array_like=True),
            [1, 2],
        ),
    ],
    ids=["enum", "flag", "NamedTuple", "struct"],
)
def test_a_renamed_class_must_keep_its_order(define, arguments, mapping):
    old = deployed(bank(before := define("Old", ["x", "y"]), mapping), Log())
    old.machine.rows["a"] = before(*arguments)
    take_over(old, bank(define("New", ["x", "y"]), mapping))
    with pytest.raises(StateLost, match=r"Old\.x would turn into New\.y"):
        take_over(old, bank(define("New", ["y", "x"]), mapping))


@pytest.mark.parametrize(
    "define, build",
    [
        (Enum, list),
        (
            lambda name, fields: NamedTuple(
                name,
                [
                    (
                        each,
                        int,
                    )
                    for each in fields
                ],
            ),
            lambda kind: [kind(0, 1, 2)],
        ),
    ],
    ids=["enum", "NamedTuple"],
)
def test_no_mix_of_renames_and_moves_changes_a_meaning(define, build):
    old = deployed(bank(list[before := define("Kind", ["a", "b", "c"])]), Log())
    old.machine.rows["a"] = build(before)
    for order, suffixes in product(permutations("abc"), product(["", "2"], repeat=3)):
        after = define("Kind", [name + suffix for name, suffix in zip(order, suffixes, strict=True)])
        is_safe = order == ("a", "b", "c") and suffixes.count("2") <= 1
        with nullcontext() if is_safe else pytest.raises(StateLost, match="would turn into"):
            renamed = [name for name, suffix in zip(order, suffixes, strict=True) if suffix]
            assert take_over(old, bank(list[after])).dropped == [
                f"the name Kind.{name} (its values are now Kind.{name}2)" for name in renamed
            ]


def in_private_attribute(kind: type) -> tuple[type, object]:
    class Model(BaseModel):
        _kind: kind = kind.x

    return Model, Model()


PLACES = {
    "key": lambda kind: (dict[kind, int], {kind.x: 1}),
    "wrapper": lambda kind: (kind | str, kind.x),
    "literal": lambda kind: (Literal[kind.x, kind.y], kind.x),
    "private": in_private_attribute,
}


@pytest.mark.parametrize("place", PLACES.values(), ids=PLACES)
def test_a_moved_member_is_found_in_any_place(place):
    hint, value = place(Enum("Kind", {"x": "a", "y": "b"}))
    old = deployed(bank(hint), Log())
    old.machine.rows["a"] = value
    with pytest.raises(StateLost, match=r"\.x would turn into \w+\.y"):
        take_over(old, bank(place(Enum("Kind", {"x": "b", "y": "a"}))[0]))


def test_only_the_stored_alternative_of_a_union_must_keep_its_default():
    first, second = sparse("A", 1, tag=1), sparse("B", 2, tag=2)
    old = deployed(bank(list[first | second]), Log())
    old.machine.rows["a"] = [first()]
    take_over(old, bank(list[sparse("C", 3, tag=2) | first]))
    with pytest.raises(StateLost, match=r"C\.rate would change"):
        take_over(old, bank(tuple[second | sparse("C", 2, tag=1)]))


@pytest.mark.parametrize("mapping", [dict, Table])
@pytest.mark.parametrize("default", [[], msgspec.UNSET])
def test_an_omitted_empty_default_must_stay(mapping, default):
    before = sparse("Loan", default, list[int])
    after = sparse("Loan", msgspec.field(default_factory=lambda: [1]), list[int])
    old = deployed(bank(before, mapping), Log())
    old.machine.rows["a"] = before()
    with pytest.raises(StateLost, match=r"Loan\.rate would change"):
        take_over(old, bank(after, mapping))


def test_an_array_like_struct_stores_its_defaults_despite_omit_defaults():
    old = deployed(bank(before := sparse("Loan", 1, array_like=True)), Log())
    old.machine.rows["a"] = before()
    assert take_over(old, bank(sparse("Loan", 2, array_like=True))).state.machine.rows["a"].rate == 1


@pytest.mark.parametrize("omits", [False, True])
def test_a_default_can_change_after_a_deployment_that_stores_it(omits):
    def storing(rate: int) -> type[Machine]:
        return (
            bank(msgspec.defstruct("Loan", [("rate", int, rate)])) if omits else bank(loan(rate), atomic=True)
        )

    old = deployed(bank(before := sparse("Loan", 1) if omits else loan(1)), Log())
    old.machine.rows["a"] = before() if omits else object.__new__(before)
    between = deployed(storing(1), Log())
    taken = take_over(old, type(between.machine)).state.machine
    between.machine.restore(taken.write(taken.capture()), 1)
    assert take_over(between, storing(2)).state.machine.rows["a"].rate == 1


def test_the_defaults_of_a_predecessor_count_until_the_migration():
    def migrating(predecessor: type[Machine]) -> type[Machine]:
        class Bank(bank(sparse("Loan", 2)), predecessor=predecessor):
            version = 2

            def migrate(self, old) -> None: ...

        return Bank

    old = deployed(migrating(bank(before := sparse("Loan", 1))), Log())
    old.machine.rows["a"] = before()
    take_over(old, migrating(bank(sparse("Credit", 1))))
    with pytest.raises(StateLost, match=r"Credit\.rate would change"):
        take_over(old, migrating(bank(sparse("Credit", 2))))


@pytest.mark.parametrize(
    "define, lacking, complete",
    [
        (partial(msgspec.defstruct, bases=(Event,)), [], [1]),
        (partial(msgspec.defstruct, bases=(Event,), omit_defaults=True), [], [1]),
        (make_dataclass, {}, {"rate": 1}),
        (partial(make_dataclass, slots=True), {}, {"rate": 1}),
    ],
)
def test_an_unhandled_event_keeps_the_default_of_a_newer_field(define, lacking, complete):
    def lender(rate: int) -> type[Machine]:
        kind = define("Lent", [("rate", int, rate)])

        class Bank(Machine, emits=[kind]): ...

        @handler(Bank)
        async def notify(event: kind) -> None: ...

        return Bank

    old = deployed(lender(1), Log())
    old.outbox.declare("cluster", [Declaration("notify", ("Lent",), 10)])
    old.outbox.add_events([Emitted(1, 0, 0, "Lent", "", msgspec.msgpack.encode(complete))], 0)
    take_over(old, lender(2))
    old.outbox.add_events([Emitted(1, 0, 1, "Lent", "", msgspec.msgpack.encode(lacking))], 0)
    take_over(old, lender(1))
    with pytest.raises(StateLost, match=r"Lent\.rate would change"):
        take_over(old, lender(2))


@pytest.mark.parametrize("is_nested", [False, True])
def test_an_unhandled_event_must_not_depend_on_a_factory_that_may_have_changed(is_nested):
    def lender(rate: int) -> type[Machine]:
        terms = [("rate", int, field(default_factory=lambda: rate))]
        kind = make_dataclass("Lent", [("terms", make_dataclass("Terms", terms))] if is_nested else terms)

        class Bank(Machine, emits=[kind]): ...

        @handler(Bank)
        async def notify(event: kind) -> None: ...

        return Bank

    def emit(ordinal: int, terms: dict) -> None:
        body = msgspec.msgpack.encode({"terms": terms} if is_nested else terms)
        old.outbox.add_events([Emitted(1, 0, ordinal, "Lent", "", body)], 0)

    old = deployed(lender(1), Log())
    old.outbox.declare("cluster", [Declaration("notify", ("Lent",), 10)])
    emit(0, {"rate": 1})
    take_over(old, lender(2))
    emit(1, {})
    with pytest.raises(StateLost, match=r"\.rate would get its value from a default factory"):
        take_over(old, lender(2))
    assert take_over(old, lender(2), accepts_loss=True).dropped


@pytest.mark.parametrize("mapping", [dict, Table])
@pytest.mark.parametrize(
    "define",
    [
        lambda factory: loan(field(default_factory=factory)),
        lambda factory: sparse("Loan", msgspec.field(default_factory=factory)),
    ],
    ids=["dataclass", "struct"],
)
def test_an_attribute_stores_what_the_factory_of_a_new_field_has_returned(define, mapping):
    def lender(rate: int) -> type[Machine]:
        return bank(define(lambda: rate), mapping)

    old = deployed(bank(before := make_dataclass("Loan", [("note", str, "")]), mapping), Log())
    old.machine.rows["a"] = before()
    between = deployed(lender(1), Log())
    taken = take_over(old, type(between.machine)).state.machine
    between.machine.restore(taken.write(taken.capture()), 1)
    assert take_over(between, lender(2)).state.machine.rows["a"].rate == 1


def test_an_argument_of_a_pending_timer_keeps_its_omitted_default():
    def lender(rate: int) -> type[Machine]:
        kind = msgspec.defstruct("Loan", [("rate", int, rate)], omit_defaults=True)

        class Bank(Machine):
            @command
            def lend(self, context: Context, loan: kind | None) -> None:
                context.call_after(timedelta(seconds=1000), self.lend, kind())

        return Bank

    old = deployed(before := lender(1), log := Log())
    old.apply(log.entry(sessionless(encode_call(before.lend, None))))
    with pytest.raises(StateLost, match=r"Loan\.rate would change"):
        take_over(old, lender(2))


@pytest.mark.parametrize(
    "before, after",
    [
        (1, 2),
        (Field([1]), Field([2])),
        (Field(default_factory=lambda: [1]), Field(default_factory=lambda: [2])),
    ],
    ids=["constant", "mutable", "factory"],
)
def test_a_pending_timer_keeps_the_default_of_a_newer_parameter(before, after):
    class Bank(Machine):
        @command
        def lend(self, context: Context) -> None:
            context.call_after(timedelta(seconds=1000), self.lend)

    def lender(default: object) -> type[Machine]:
        class Bank(Machine):
            @command
            def lend(self, rate: int | list[int] = default) -> None: ...

        return Bank

    old = deployed(Bank, log := Log())
    old.apply(log.entry(sessionless(encode_call(Bank.lend))))
    old.apply(log.no_op(encode_record(Switch(None, (), old.gate.code, stored_names(lender(before))))))
    take_over(old, lender(before))
    with pytest.raises(StateLost, match=r"lend\.rate would change"):
        take_over(old, lender(after))


def test_a_pending_timer_must_not_depend_on_a_factory_that_may_have_changed():
    def lender(*fields: tuple) -> type[Machine]:
        kind = make_dataclass("Loan", [("amount", int), *fields])

        class Bank(Machine):
            @command
            def lend(self, context: Context, loan: kind | None) -> None:
                context.call_after(timedelta(seconds=1000), self.lend, kind(5))

        return Bank

    def with_rate(rate: int) -> type[Machine]:
        return lender(("rate", int, field(default_factory=lambda: rate)))

    old = deployed(first := lender(), log := Log())
    old.apply(log.entry(sessionless(encode_call(first.lend, None))))
    take_over(old, with_rate(1))
    old.apply(log.no_op(encode_record(Switch(None, (), old.gate.code, stored_names(with_rate(1))))))
    with pytest.raises(StateLost, match=r"Loan\.rate would get its value from a default factory"):
        take_over(old, with_rate(2))


class Status(Enum):
    UNKNOWN, PAID = range(2)


class LenientStatus(Enum):
    UNKNOWN = 0

    @classmethod
    def _missing_(cls, value):
        return cls.UNKNOWN


def with_message(hint: object, value: object, place: str) -> type[Machine]:
    """Return a class whose command `send` leaves a value in a pending timer or in an unhandled event."""
    kind = msgspec.defstruct("Sent", [("item", hint)], bases=(Event,))

    class Post(Machine, emits=[kind]):
        @command
        def send(self, context: Context) -> None:
            if place == "timer":
                context.call_after(timedelta(seconds=1000), self.deliver, value)
            else:
                context.emit(kind(value))

        @command
        def deliver(self, item: hint) -> None: ...

    @handler(Post)
    async def notify(event: kind) -> None: ...

    return Post


def after_sending(hint: object, value: object, place: str) -> Applier:
    old = deployed(machine := with_message(hint, value, place), log := Log())
    old.outbox.declare("cluster", [Declaration("notify", ("Sent",), 10)])
    old.apply(log.entry(sessionless(encode_call(machine.send))))
    assert list(old.timers.in_order() if place == "timer" else old.outbox.queues["notify"].events)
    return old


RIGHTS = Flag("Rights", "R W X")
CONVERSIONS = {
    "_missing_": (Status, Status.PAID, LenientStatus),
    "flags": (RIGHTS, RIGHTS(5), Flag("Rights", "R W", boundary=CONFORM)),
    "set": (list[int], [1, 1, 2], frozenset[int]),
    "rounding": (int, 2**53 + 1, float),
}


@pytest.mark.parametrize("place", ["timer", "event"])
@pytest.mark.parametrize("before, value, after", CONVERSIONS.values(), ids=CONVERSIONS)
def test_a_message_must_decode_to_its_old_value(before, value, after, place):
    old = after_sending(before, value, place)
    take_over(old, with_message(before, None, place))
    with pytest.raises(StateLost, match=rf"{place}.* would"):
        take_over(old, with_message(after, None, place))


@pytest.mark.parametrize("place", ["timer", "event"])
@pytest.mark.parametrize(
    "hint, value",
    [
        (float, 3),
        (float, float("nan")),
        (Decimal, Decimal("1.10")),
        (datetime, datetime(2027, 1, 2, tzinfo=ZoneInfo("Europe/Berlin"))),
        (datetime, datetime.fromisoformat("2027-01-02")),
        (UUID, UUID(int=7)),
        (bytes, b"\xff"),
        (dict[int, str], {2: "b", 1: "a"}),
        (dict[tuple[int, int], Status], {(2, 1): Status.PAID, (1, 2): Status.UNKNOWN}),
        (frozenset[str], frozenset("cab")),
        (CappedRow, CappedRow("tea", 9)),
        (MODEL := create_model("Entry", count=(int, 0), tags=(set[int], ...)), MODEL(tags={3, 1})),
    ],
)
def test_a_message_passes_if_its_type_only_grows(hint, value, place):
    old = after_sending(hint, value, place)
    assert take_over(old, with_message(hint | None, None, place)).dropped == []


@pytest.mark.parametrize("place", ["timer", "event"])
@pytest.mark.parametrize(
    "after", [WiderRow, NarrowerRow, make_dataclass("Row", [("note", str, None)], bases=(Row,))]
)
def test_a_field_of_a_message_comes_and_goes(after, place):
    old = after_sending(Row, Row("tea", 9), place)
    assert take_over(old, with_message(after, None, place)).dropped == []


def test_an_approval_does_not_cover_another_kind_of_loss_at_the_same_place():
    losses = Losses(
        accepts_loss=False, only_reads=False, approved=frozenset([Change(Kind.MISTYPED, "Shop.sold").digest])
    )
    losses.add(Change(Kind.MISTYPED, "Shop.sold"))
    losses.check()
    losses.add(Change(Kind.CHANGED, "Shop.sold"))
    with pytest.raises(StateLost):
        losses.check()


def test_a_hook_must_not_change_the_argument_of_a_pending_timer():
    capped = make_dataclass("Row", [], bases=(CappedRow,))  # the same name and fields
    with pytest.raises(StateLost, match=r"Post\.deliver\.item\.count would change from 9 to 5"):
        take_over(after_sending(Row, Row("tea", 9), "timer"), with_message(capped, None, "timer"))


@pytest.mark.parametrize("place", ["timer", "event"])
def test_a_message_of_an_unchanged_type_is_converted_as_before(place):
    old = after_sending(Decimal, 5, place)
    assert take_over(old, with_message(Decimal, None, place)).dropped == []


def test_the_parameters_of_a_pending_timer_must_keep_their_order():
    class Before(Machine):
        name = "Bank"

        @command
        def move(self, source: str, target: str) -> None: ...

        @command
        def move_later(self, context: Context) -> None:
            context.call_after(timedelta(seconds=1000), self.move, "a", "b")

    class After(Machine):
        name = "Bank"

        @command
        def move(self, target: str, source: str) -> None: ...

    log, old = Log(), Applier(Before, code=code_named("Old"))
    old.apply(log.no_op(encode_record(Switch(None, (), old.gate.code, stored_names(Before)))))
    take_over(old, After)
    old.apply(log.entry(sessionless(encode_call(Before.move_later))))
    with pytest.raises(StateLost, match=r"move\.source would turn into move\.target"):
        take_over(old, After)


@pytest.mark.parametrize("seed", range(10))
def test_restoring_only_changed_rows_equals_a_whole_restore(old, seed):
    random, new = Random(seed), rows_of(WiderRow)
    takeover, state = Takeover(Applier(new), accepts_loss=False), old.machine
    for _ in range(6):
        for _ in range(random.randrange(8)):
            key = random.choice("abcdef")
            if random.random() < 0.4:
                state.rows.pop(key, None)
                del state.log[: random.randrange(2)]
            else:
                state.rows[key] = Row(key, random.randrange(3))
                state.log.insert(random.randrange(len(state.log) + 1), random.randrange(3))
        taken, whole = takeover.restore(snapshot(old)).state.machine, take_over(old, new).state.machine
        assert (list(taken.rows.items()), taken.log) == (list(whole.rows.items()), whole.log)


def test_a_loss_in_a_row_that_changed_after_the_rehearsal_is_found(old):
    takeover = Takeover(Applier(rows_of(CappedRow)), accepts_loss=False)
    old.machine.rows["a"].count = 1
    takeover.restore(snapshot(old))
    old.machine.rows["b"] = Row("jam", 9)
    with pytest.raises(StateLost):
        takeover.restore(snapshot(old))
