"""Events that machines emit: their positions, which are the same on all replicas, and their bounds."""

import copy
import pickle  # noqa: TID251 - users do
from typing import Any

import msgspec
import pytest

from raftlog import check_machine
from raftlog.core.entry import EntryKind
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL, Versions
from raftlog.machine import event as events
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import FaultReport
from raftlog.machine.calls import encode_call
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Emitted, Event, Position
from raftlog.machine.method import command
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import MachineRefused
from tests.support.logs import Log, feed, numbered, open_session, sessionless


class Sold(Event):
    item: str
    count: int = 1


class Alarm(Event):
    pass


class SoldOut(MachineError):
    pass


class Shop(Machine, emits=[Sold, Alarm]):
    """Emits, and then ends in every way on request."""

    sold: int = 0

    @command(errors=[SoldOut])
    def sell(self, context: Context, item: str, times: int, end: str = "") -> int:
        for _ in range(times):
            self.sold += 1
            context.emit(Sold(item), item)
        if end:
            raise {"declared": SoldOut(), "bug": KeyError(item), "memory": MemoryError()}[end]
        return self.sold

    @command
    def ring(self, context: Context) -> None:
        context.emit(Alarm())

    @command
    def flood(self, context: Context, size: int, times: int) -> None:
        for _ in range(times):
            context.emit(Sold("x" * size))

    @command
    def restrained(self, context: Context, size: int) -> str:
        try:
            context.emit(Sold("x" * size))
        except events.EmittedTooMuch:
            return "too much"
        return "told"

    @command
    def quiet(self) -> None:
        return None


def sell(item: str, times: int = 1, end: str = "") -> Any:
    return sessionless(encode_call(Shop.sell, item, times, end))


def event_positions(applier: Applier) -> list[str]:
    return [str(row.position) for row in applier.emitted]


def test_events_have_positions_by_entry_command_and_number() -> None:
    log, shop = Log(), Applier(Shop)
    shop.apply(
        log.entry(
            sell("a"), sessionless(encode_call(Shop.quiet)), sell("b", 2), sessionless(encode_call(Shop.ring))
        )
    )
    assert event_positions(shop) == ["1.0.0", "1.2.0", "1.2.1", "1.3.0"]
    assert [(row.kind, row.key) for row in shop.emitted] == [
        ("Sold", "a"),
        ("Sold", "b"),
        ("Sold", "b"),
        ("Alarm", ""),
    ]
    assert msgspec.msgpack.decode(shop.emitted[0].body, type=Sold) == Sold("a")
    shop.apply(log.entry(sessionless(encode_call(Shop.quiet))))
    assert event_positions(shop) == []
    shop.apply(log.entry(kind=EntryKind.NO_OP))
    shop.apply(log.entry(sell("c")))
    assert event_positions(shop) == ["4.0.0"]


@pytest.mark.parametrize(
    "level, kept", [(COMMANDS_ARE_ATOMIC - 1, ["1.0.0", "1.2.0", "1.2.1"]), (LEVEL, ["1.0.0"])]
)
def test_events_of_a_command_are_dropped_if_its_changes_are_undone(level: int, kept: list[str]) -> None:
    log, shop = Log(), Applier(Shop, versions=Versions(level))
    results = shop.apply(log.entry(sell("a"), sell("b", 3, "declared"), sell("c", 2, "bug")))
    assert [result.kind for result in results] == [Kind.OK, Kind.ERROR, Kind.FAULT]
    assert event_positions(shop) == kept


def test_a_repeated_command_emits_once() -> None:
    log, shop = Log(), Applier(Shop)
    session = open_session(log, shop)
    body = encode_call(Shop.sell, "a", 1)
    shop.apply(log.entry(numbered(session, 1, body), numbered(session, 1, body)))
    assert event_positions(shop) == ["2.0.0"]
    shop.apply(log.entry(numbered(session, 1, body)))
    assert event_positions(shop) == []


def test_events_are_part_of_the_digest() -> None:
    """A machine that differs in nothing but what it emits has diverged: its subscribers are told different stories."""

    class Other(Shop):
        name = "Shop"

        @command
        def ring(self, context: Context) -> None:
            context.emit(Sold("alarm"))

    log = Log()
    log.entry(sessionless(encode_call(Shop.ring)))
    one, other = Applier(Shop), Applier(Other)
    assert feed(one, log.entries) == feed(other, log.entries)
    assert one.digest != other.digest


@pytest.mark.parametrize(
    "size,times,kind", [(1000, 100, Kind.OK), (1 << 20, 4, Kind.FAULT), (5 << 20, 1, Kind.FAULT)]
)
def test_events_of_a_command_are_bounded(size: int, times: int, kind: Kind) -> None:
    log, shop = Log(), Applier(Shop)
    [result] = shop.apply(log.entry(sessionless(encode_call(Shop.flood, size, times))))
    assert result.kind is kind
    assert sum(len(row.body) for row in shop.emitted) <= events.MAX_BYTES_PER_COMMAND


def test_events_of_an_entry_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Small commands that emit much, many of them in one entry, must not take every replica's memory at once."""
    monkeypatch.setattr(events, "MAX_BYTES_PER_ENTRY", 10_000)
    log, shop = Log(), Applier(Shop)
    results = shop.apply(log.entry(*[sessionless(encode_call(Shop.restrained, 1_000)) for _ in range(20)]))
    told = [msgspec.msgpack.decode(result.body) for result in results]
    assert told == ["told"] * 9 + ["too much"] * 11
    [result] = shop.apply(log.entry(sessionless(encode_call(Shop.restrained, 1_000))))
    assert msgspec.msgpack.decode(result.body) == "told", "the next entry has room again"


def test_emitting_an_undeclared_event_is_refused() -> None:
    class Mute(Machine):
        @command
        def speak(self, context: Context) -> None:
            context.emit(Alarm())

    faults: list[FaultReport] = []
    applier = Applier(Mute, on_fault=faults.append)
    [result] = applier.apply(Log().entry(sessionless(encode_call(Mute.speak))))
    assert (result.kind, applier.emitted) == (Kind.FAULT, [])
    assert "Mute emits Alarm, and its class declares none" in str(faults[0].cause)


def test_a_method_called_directly_shows_what_it_emits() -> None:
    context = Context()
    Shop().sell(context, "a", 2)
    assert context.emitted == [Sold("a"), Sold("a")]


class Tags(Event):
    names: set


class Loose(msgspec.Struct):
    pass


@pytest.mark.parametrize(
    "kinds,sentence",
    [
        ((Tags,), "Teller: field 'names' of event Tags has no concrete type"),
        ((Loose,), "which is not a subclass of Event"),
        ((Sold, type("Sold", (Event,), {})), "two event types with the same name"),
    ],
)
def test_events_that_could_differ_are_refused_when_the_class_is_defined(kinds: Any, sentence: str) -> None:
    with pytest.raises(MachineRefused, match=sentence):

        class Teller(Machine, emits=kinds):
            pass


def test_positions_are_ordered_and_readable() -> None:
    assert Position(9) < Position(9, 0, 1) < Position(9, 1) < Position(10)
    assert [Position.parse(text) for text in ("17", "17.2", "17.0.2")] == [
        Position(17),
        Position(17, 2),
        Position(17, 0, 2),
    ]
    assert Position.parse(str(Position(17, 3, 1))) == Position(17, 3, 1)
    assert Emitted(17, 3, 1, "Sold", "", b"").next == Position(17, 3, 2)
    for text in ("", "x", "1.2.3.4", "-1", "1..2", "\u00b2"):
        with pytest.raises(ValueError, match="is no position"):
            Position.parse(text)


def test_position_with_a_history_is_the_same_value_as_in_earlier_releases() -> None:
    text, plain = "17.0.2@8c1f0a52e9b7d634-3", Position(17, 0, 2)
    position = Position.parse(text)
    assert (position, hash(position), repr(position)) == (plain, hash(plain), repr(plain))
    assert Position(17) < position < Position(18)
    assert msgspec.structs.astuple(position) == (17, 0, 2)
    assert msgspec.json.encode(position) == b"[17,0,2]"
    copies = position, copy.copy(position), copy.deepcopy(position), pickle.loads(pickle.dumps(position))  # noqa: S301
    assert {str(each) for each in copies} == {text}
    assert str(pickle.loads(pickle.dumps(plain))) == "17.0.2"  # noqa: S301


@pytest.mark.parametrize("history", ["", "8c1f0a52e9b7d634", "8c1f0a52e9b7d634-", "8c1f-0"])
def test_position_with_a_truncated_history_is_rejected(history: str) -> None:
    with pytest.raises(ValueError, match="copy it whole"):
        Position.parse(f"17.0.2@{history}")


def test_state_machine_may_store_positions() -> None:
    class Bookmark(Machine):
        at: Position = Position(1)

        @command
        def note(self, at: Position) -> Position:
            self.at = at
            return at

    check_machine(
        Bookmark, [encode_call(Bookmark.note, Position.parse("17.0.2@8c1f0a52e9b7d634-3"))], hash_seeds=()
    )
