"""Dicts with numbers or objects as keys, in the arguments, results and state of machines."""

import datetime as dt
import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest

from raftlog.checks.determinism import CheckFailed, check_machine
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Event
from raftlog.machine.method import command, query
from raftlog.machine.releases.command_catalog import downgrade_call, unknown_part
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from tests.support.logs import Log, sessionless


class Taken(MachineError):
    seats: dict[int, str]


class Seated(Event):
    seats: dict[int, str]


class Row(Machine, emits=[Seated]):
    """Seats by number."""

    seats: dict[int, str]

    def __init__(self) -> None:
        self.seats = {}

    @command(errors=[Taken])
    def sit(self, context: Context, seat: int, name: str) -> dict[int, str]:
        """Take a seat: all that are taken."""
        if seat in self.seats:
            raise Taken(self.seats)
        self.seats[seat] = name
        context.emit(Seated(self.seats))
        return self.seats

    @query
    def read(self) -> dict[int, str]:
        return self.seats


def seat_ann(level: int, *seats: int) -> tuple[Applier, list[Result]]:
    applier, log = Applier(Row, versions=Versions(level, 1)), Log()
    return applier, [
        applier.apply(log.entry(sessionless(encode_call(Row.sit, seat, "ann"))))[0] for seat in seats
    ]


def test_dicts_with_numbers_as_keys_are_sorted_by_number_at_level_3() -> None:
    applier, answers = seat_ann(3, 300, 7, -5, 7)
    assert list(decode_result(Row.sit, answers[2]).items()) == [(-5, "ann"), (7, "ann"), (300, "ann")]
    with pytest.raises(Taken) as taken:
        decode_result(Row.sit, answers[3])
    assert list(taken.value.seats) == [-5, 7, 300]
    assert list(decode_result(Row.read, applier.query(encode_call(Row.read)))) == [300, 7, -5]


def test_numbers_as_keys_are_a_fault_at_the_first_feature_level() -> None:
    applier, (answer,) = seat_ann(1, 7)
    assert answer.kind is Kind.FAULT
    assert list(decode_result(Row.read, applier.query(encode_call(Row.read)))) == [7], (
        "it stands all the same"
    )


@dataclass(frozen=True)
class Seat:
    row: str
    number: int


class Slot(msgspec.Struct, frozen=True):
    begins: dt.datetime


KEYS: list[tuple[Any, Mapping[Any, int]]] = [
    (str, {"b": 1, "a": 2}),
    (bytes, {b"b": 1, b"a": 2}),
    (uuid.UUID, {uuid.UUID(int=2): 1, uuid.UUID(int=1): 2}),
    (dt.date, {dt.date(2026, 2, 1): 1, dt.date(2026, 1, 1): 2}),
    (tuple[int, int], {(2, 1): 1, (1, 2): 2}),
    (float, {2.5: 1, 0.5: 2}),
    (str | None, {None: 1, "a": 2}),
    (int | str, {"a": 1, 1: 2}),
    (Seat, {Seat("b", 1): 1, Seat("a", 2): 2}),
    (
        Slot,
        {Slot(dt.datetime(2026, 2, 1, tzinfo=dt.UTC)): 1, Slot(dt.datetime(2026, 1, 1, tzinfo=dt.UTC)): 2},
    ),
    (tuple[Seat, int], {(Seat("b", 1), 1): 1, (Seat("a", 2), 1): 2}),
]


@pytest.mark.parametrize("kind, value", KEYS)
def test_keys_of_any_kind_keep_their_order_and_were_sorted_at_level_11(
    kind: Any, value: Mapping[Any, int]
) -> None:
    def give(self: Any, turned: bool) -> Any:
        return dict(reversed(value.items())) if turned else value

    give.__annotations__ = {"turned": bool, "return": dict[kind, int]}
    machine = type("Giver", (Machine,), {"give": command(give)})
    bodies = [encode_call(machine.give, turned) for turned in (False, True)]
    assert list(decode_result(machine.give, machine().apply(bodies[0], Context()))) == list(value)
    one, other = (machine().apply(body, Context(level=11)) for body in bodies)
    assert one == other
    assert decode_result(machine.give, one) == value


@dataclass
class Price:
    amount: float


@dataclass
class Show:
    """One whose seats have objects as keys, somewhere inside."""

    begins: dt.datetime
    seats: dict[Seat, str]


class Theatre(Machine):
    """Objects as keys in arguments, results and state, beside dates."""

    shows: dict[str, Show]

    def __init__(self) -> None:
        self.shows = {}

    @command
    def announce(self, name: str, show: Show) -> dict[str, Show]:
        """Put it on: all shows."""
        self.shows[name] = show
        return self.shows

    @command
    def give(self, seats: dict[Seat, str]) -> int:
        """A wrong one: replicas differ."""
        self.shows["h"].seats.update(dict.fromkeys(seats, str(hash("ann"))))
        return len(seats)


HAMLET = Show(
    dt.datetime(2026, 1, 2, 20, tzinfo=dt.timezone(dt.timedelta(hours=1))),
    {Seat("b", 1): "ann", Seat("a", 2): "bob"},
)


def test_a_snapshot_holds_dates_beside_dicts_whose_keys_are_objects() -> None:
    machine, again = Theatre(), Theatre()
    machine.announce("h", HAMLET)
    again.restore(machine.write(machine.capture()), 1)
    assert again.shows == {"h": HAMLET}
    assert list(again.shows["h"].seats) == list(HAMLET.seats)
    assert again.shows["h"].begins.utcoffset() == dt.timedelta(hours=1)
    check_machine(Theatre, [encode_call(Theatre.announce, name, HAMLET) for name in "ab"], hash_seeds=())


class Priced(Machine):
    """Whole numbers where a float is annotated, below objects as keys."""

    prices: dict[str, list[dict[Seat, Price]]]

    def __init__(self) -> None:
        self.prices = {}

    @command
    def price(self, row: str) -> None:
        self.prices.setdefault(row, []).append({Seat(row, 1): Price(5)})


def test_a_whole_number_stays_one_below_objects_as_keys() -> None:
    check_machine(Priced, [encode_call(Priced.price, row) for row in "abaa"], hash_seeds=())


def test_a_call_with_objects_as_keys_is_known_by_its_name() -> None:
    body = encode_call(Theatre.give, {Seat("a", 1): "ann"})
    assert Theatre().method_of(body) == "Theatre.give"
    assert Theatre.method_in(body) is Theatre.give
    assert unknown_part({"announce": [None, None]}, body) == "the command 'give'"
    assert unknown_part({"give": [None]}, body) is None
    assert downgrade_call(Theatre.give.call, body, {"give": [None]}) is None
    wrong = encode_call(Theatre.give, {Seat("a", 1): 5})
    assert Theatre().check(wrong) == "Theatre.give(seats): Expected `str`, got `int` - at `seats[...]`"


@pytest.mark.medium
def test_a_check_names_the_attribute_that_differs_whatever_its_keys() -> None:
    commands = [encode_call(Theatre.announce, "h", HAMLET), encode_call(Theatre.give, {Seat("a", 1): "ann"})]
    with pytest.raises(CheckFailed, match=r"shows is \.\.\..*Seat\(row='a', number=1\): '-?\d+'}"):
        check_machine(Theatre, commands, hash_seeds=(1, 2))


@pytest.mark.parametrize("level, kind", [(2, Kind.FAULT), (3, Kind.OK)])
def test_objects_as_keys_are_a_fault_at_earlier_feature_levels(level, kind):
    applier = Applier(Theatre, versions=Versions(level, 1))
    (answer,) = applier.apply(Log().entry(sessionless(encode_call(Theatre.announce, "h", HAMLET))))
    assert answer.kind is kind
