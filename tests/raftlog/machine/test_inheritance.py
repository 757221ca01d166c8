"""Machines that extend or combine others: their snapshots hold the state of every base class."""

from abc import abstractmethod
from collections.abc import Iterable, Iterator
from functools import partial
from random import Random
from typing import Any

import msgspec
import pytest

from raftlog import Context, Machine, MachineRefused, check_machine, command, encode_call, query
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import check_restorable, verify_snapshot
from raftlog.machine.saving.strategy import unsaved_attributes
from raftlog.machine.saving.stream_format import StreamReader, write_stream
from raftlog.past.levels import RELEASE_0_2
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from statemachines.lists import Lists
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.sets import GrowSet
from statemachines.sql import Sql
from statemachines.topics import Topics
from tests.support.logs import Log, sessionless


class Shop(KeyValue):
    """Settings by key, and orders."""

    orders: list[str]

    def __init__(self) -> None:
        super().__init__()
        self.orders = []

    @command
    def order(self, item: str) -> None:
        self.orders.append(item)

    @query
    def all(self) -> list[str]:
        return self.orders


class App(Locks, Queue):
    """Two machines in one."""


class Turned(Queue, Locks):
    pass


class All(App, Shop):
    more: int = 0

    def __init__(self) -> None:
        super().__init__()
        self.more = 1


class Renamed(KeyValue):
    """Adds nothing to the state."""

    name = "KeyValue"

    @command
    def clear(self) -> None:
        self._items.clear()
        self._keys.clear()


CALLS = [
    encode_call(Locks.acquire, "job", "ann", "5s"),
    encode_call(Queue.enqueue, b"one"),
    encode_call(Queue.enqueue, b"two"),
    encode_call(Queue.claim, "5s"),
    encode_call(KeyValue.put, "currency", b"EUR"),
    encode_call(Shop.order, "tea"),
]


def apply_and_restore(make: Any, calls: Iterable[bytes], into: Any = None) -> tuple[Any, Any, list[bytes]]:
    lived, log = Applier(make), Log()
    for body in calls:
        lived.apply(log.entry(sessionless(body)))
    written = list(lived.write(lived.capture()))
    if into is None:
        verify_snapshot(lived.rebuild, lambda: written, lived.machine)
    return lived.machine, Applier(into or make).rebuild(written).machine, written


def attributes(machine: Any) -> Any:
    return {name: value for name, value in vars(machine).items() if name not in ("_ready", "_ending")}


@pytest.mark.medium
@pytest.mark.parametrize("make", [Shop, App, Turned, All, Renamed])
def test_combined_machines_are_restored_whole(make: type[Machine]) -> None:
    lived, again, _ = apply_and_restore(make, CALLS)
    assert attributes(again) == attributes(lived)


@pytest.mark.medium
def test_check_machine_accepts_combined_machines() -> None:
    check_machine(All, CALLS)
    check_machine(Renamed, [*CALLS[4:5], encode_call(Renamed.clear)])


def test_a_restored_lock_has_its_holder() -> None:
    _, again, _ = apply_and_restore(App, CALLS)
    assert again.look("job").lease.holder == "ann"


def test_a_snapshot_is_that_of_the_base_where_nothing_is_added() -> None:
    calls = CALLS[4:5]
    assert apply_and_restore(Renamed, calls)[2][1:-1] == apply_and_restore(KeyValue, calls)[2][1:-1]


def test_attributes_may_be_added_and_removed() -> None:
    class Old(KeyValue):
        name = "Shop"

    _, grown, _ = apply_and_restore(Old, CALLS[4:5], into=Shop)
    assert (grown.get("currency").value, grown.orders) == (b"EUR", [])
    _, shrunk, _ = apply_and_restore(Shop, CALLS[4:], into=Old)
    assert shrunk.get("currency").value == b"EUR"


def test_a_migrated_class_keeps_inherited_state() -> None:
    class Later(Shop, predecessor=Shop):
        version = 2
        total: int = 0

        def migrate(self, old: Shop) -> None:
            self.total = len(old.orders)

    old, _, _ = apply_and_restore(Shop, CALLS[4:])
    new = Later()
    new._succeed(old)
    assert (new.get("currency").value, new.orders, new.total) == (b"EUR", ["tea"], 1)


def test_a_class_may_save_more_than_its_base() -> None:
    class Fast(Counter):
        def __init__(self) -> None:
            self.seen: set[str] = set()

        @command
        def see(self, name: str) -> None:
            self.seen.add(name)

        def capture(self) -> object:
            return sorted(self.seen), super().capture()

        def write(self, view: Any) -> Iterator[bytes]:
            yield msgspec.msgpack.encode(view[0])
            yield from super().write(view[1])

        def restore(self, chunks: Iterable[bytes], version: int) -> None:
            chunks = iter(chunks)
            self.seen = set(msgspec.msgpack.decode(next(chunks)))
            super().restore(chunks, version)

    class Faster(Fast):
        speed: int = 0

        @command
        def speed_up(self) -> None:
            self.speed += 1

    calls = [encode_call(Faster.see, "ann"), encode_call(Counter.add, 3), encode_call(Faster.speed_up)]
    _, again, _ = apply_and_restore(Fast, calls)
    assert (again.seen, again.value) == ({"ann"}, 3)
    _, again, _ = apply_and_restore(Faster, calls)
    assert (again.seen, again.value, again.speed) == ({"ann"}, 3, 1)


class Priced(Machine):
    """Saves itself, and cannot be made."""

    def __init__(self) -> None:
        self.sold = 0

    @abstractmethod
    def price(self) -> int: ...

    @command
    def sell(self) -> int:
        self.sold += self.price()
        return self.sold

    def capture(self) -> object:
        return self.sold

    def write(self, view: Any) -> Iterator[bytes]:
        yield msgspec.msgpack.encode(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.sold = msgspec.msgpack.decode(b"".join(chunks))


def test_an_abstract_base_may_save_itself() -> None:
    class Rising(Priced):
        cents: int = 1

        def price(self) -> int:
            self.cents *= 2
            return self.cents

    check_machine(Rising, [encode_call(Rising.sell)] * 3, hash_seeds=())


class Present(Machine):
    here: dict[int, str]

    def __init__(self) -> None:
        self.here = {}

    @command
    def enter(self, context: Context) -> None:
        self.here[context.session] = "here"

    def session_ended(self, session: int, context: Context) -> None:
        self.here.pop(session, None)


def test_session_ended_is_called_on_every_base() -> None:
    class Both(Present, Locks):
        pass

    both, context = Both(), Context(session=7, log_time=1)
    both.enter(context)
    both.acquire(context, "job", "ann", "5s", bound=True)
    both.session_ended(7, context)
    assert (both.here, both.locks) == ({}, {})


class Limited(KeyValue):
    """Takes a setting, and counts without saying so."""

    def __init__(self, limit: int = 3) -> None:
        super().__init__()
        self.limit, self.count_ = limit, 0

    @command
    def reserve(self) -> int:
        self.count_ += 1
        return self.count_


def test_a_setting_is_no_state_until_a_command_changes_it() -> None:
    make = partial(Limited, 5)
    _, again, _ = apply_and_restore(make, CALLS[4:5])
    assert again.limit == 5
    applier = Applier(make, versions=Versions(COMMANDS_ARE_ATOMIC - 1))
    initial = vars(make())
    assert unsaved_attributes(applier.machine, initial) == []
    applier.apply(Log().entry(sessionless(encode_call(Limited.reserve))))
    assert unsaved_attributes(applier.machine, initial) == ["count_"]


def test_a_command_cannot_change_an_unannotated_attribute() -> None:
    faults: list[Any] = []
    applier = Applier(Limited, on_fault=faults.append)
    applier.apply(Log().entry(sessionless(encode_call(Limited.reserve))))
    assert "Limited.count_ is set but not annotated" in str(faults[0].cause)
    assert applier.machine.count_ == 0


@pytest.mark.medium
@pytest.mark.parametrize("base", [KeyValue, Queue, GrowSet, Lists, Sql, Topics, Shop, App])
def test_an_unannotated_attribute_is_reported_and_not_saved(base: Any) -> None:
    class Cached(base):
        def __init__(self) -> None:
            super().__init__()
            self.cache: dict[str, int] = {}

    check_restorable(Cached)
    applier = Applier(Cached)
    assert unsaved_attributes(applier.machine, {}) == ["cache"]
    applier.machine.cache["tea"] = 1
    assert applier.rebuild(applier.write(applier.capture())).machine.cache == {}


def applier_at_level(make: Any, level: int) -> Applier:
    applier, log = Applier(make, versions=Versions(level)), Log()
    for body in CALLS:
        applier.apply(log.entry(sessionless(body)))
    return applier


def machine_chunks(written: list[bytes]) -> list[bytes]:
    reader = StreamReader(written)
    reader.head()
    list(reader.parts())  # the session table
    return list(reader.parts())


@pytest.mark.parametrize("make, base", [(Shop, KeyValue), (App, Queue), (All, Queue)])
def test_snapshots_keep_the_format_of_the_base_until_the_level_rises(make: Any, base: Any) -> None:
    lived = applier_at_level(make, RELEASE_0_2 - 1)
    written = list(lived.write(lived.capture()))
    base_chunks = list(base.write(lived.machine, base.capture(lived.machine)))
    assert machine_chunks(written) == base_chunks
    verify_snapshot(lived.rebuild, lambda: written, lived.machine)
    restored = lived.rebuild(written)
    assert (attributes(restored.machine), restored.missing) == (attributes(lived.machine), ())

    risen = applier_at_level(make, RELEASE_0_2)
    assert b"raftlog_parts" in machine_chunks(list(risen.write(risen.capture())))[0]


def test_a_composed_snapshot_opens_below_its_level() -> None:
    lived = applier_at_level(Shop, RELEASE_0_2 - 1)
    view = lived.capture()
    written = write_stream(view.head, (lived.tables.write(view.tables), lived.machine.write(view.machine)))
    restored = lived.rebuild(written)
    assert (restored.machine.orders, restored.missing) == (["tea"], ())


def test_state_that_an_earlier_release_did_not_save_is_reported() -> None:
    old = applier_at_level(type("Shop", (KeyValue,), {}), RELEASE_0_2 - 1)
    assert Applier(Shop).rebuild(old.write(old.capture())).missing == ("orders",)


def test_issubclass_works_after_combining_machines() -> None:
    assert not issubclass(Queue, GrowSet)
    assert not issubclass(Locks, Queue)
    assert not issubclass(Queue, KeyValue)
    assert issubclass(App, Queue)


def with_orders_alone(self: Any) -> None:
    self.orders = ["tea"]


ANNOTATED = {"__annotations__": {"orders": list[str]}}
SAVES_ITSELF = {name: vars(GrowSet)[name] for name in ("capture", "write", "restore")}


@pytest.mark.parametrize(
    "bases, members, why",
    [
        (
            (Counter,),
            {"__init__": with_orders_alone},
            r"Shop.orders is set but not .* write `orders: list\[str\]` there",
        ),
        (
            (KeyValue,),
            ANNOTATED | {"__init__": with_orders_alone},
            r"Shop lacks the attribute '_version' of KeyValue: call super\(\).__init__\(\)",
        ),
        ((KeyValue, GrowSet), {}, "KeyValue and GrowSet have a method 'count' each.*: define one in Shop"),
        ((Topics,), ANNOTATED, "Shop keeps its state in files"),
        ((Queue, type("Queue", (Machine,), SAVES_ITSELF)), {}, "two bases of Shop have one name"),
    ],
)
def test_a_class_that_would_lose_state_is_refused(
    bases: tuple[type, ...], members: dict[str, Any], why: str
) -> None:
    with pytest.raises(MachineRefused, match=why):
        check_restorable(type("Shop", bases, members))


class Tagged(KeyValue):
    tags: set[str]
    note: str
    helper: Random

    def __init__(self) -> None:
        super().__init__()
        self.tags, self.helper = set(), Random(1)


@pytest.mark.parametrize("level", [RELEASE_0_2 - 1, RELEASE_0_2])
def test_a_subclass_runs_with_a_set_an_unset_attribute_and_one_without_an_encoding(level: int) -> None:
    check_restorable(Tagged)
    lived = Applier(Tagged, versions=Versions(level, Tagged.version))
    lived.machine.tags |= {f"tag {number}" for number in range(100)}
    written = list(lived.write(lived.capture()))
    verify_snapshot(lived.rebuild, lambda: written, lived.machine)
    assert lived.rebuild(written).machine.tags == lived.machine.tags
    assert unsaved_attributes(lived.machine, vars(Tagged())) == ["helper"]
