"""How calls begin and end: effects, savepoints, plain instances, ready-made bases and the rise of the level."""

import copy
import pickle  # noqa: TID251 - as process pools do
import random
import sys
import weakref
from collections import OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from raftlog import (
    Context,
    Event,
    Machine,
    MachineError,
    MachineRefused,
    SqlMachine,
    Table,
    command,
    encode_call,
    query,
)
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import CallInterrupted
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import SESSIONS
from raftlog.machine.tracking.state import tracked_state
from statemachines.kv import HistoryLimits, KeyValue, Put
from statemachines.lists import Append, Lists
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.sets import GrowSet
from tests.raftlog.machine.tracking.generated import describe
from tests.raftlog.machine.tracking.support import Node, Rejected, machine_with, then_reject
from tests.support.logs import Replica, numbered, open_session, sessionless, snapshot
from tests.support.seeds import few

OLD = COMMANDS_ARE_ATOMIC - 1


class Sold(Event):
    item: str


@dataclass
class Order:
    lines: list[str] = field(default_factory=list)

    @cached_property
    def size(self):
        return len(self.lines)


class Emitting(Machine, emits=[Sold]):
    pass


class SavesItself(Machine, emits=[Sold]):
    def capture(self):
        return None

    def write(self, view):
        return iter(())

    def restore(self, chunks, version):
        pass


def with_effects(shop, context):
    context.emit(Sold("tea"), keep_on_error=True)
    context.call_after(timedelta(hours=1), type(shop).run, 0, keep_on_error=True)


@pytest.mark.parametrize("base", [Emitting, SavesItself])
@pytest.mark.parametrize("error", [Rejected, KeyError])
def test_a_command_that_raises_leaves_no_event_and_no_timer(base, error):
    def step(shop, context):
        with_effects(shop, context)
        raise error

    node = Node(machine_with(base))
    assert node.run(step) is not Kind.OK
    assert (list(node.applier.emitted), list(node.applier.timer_changes)) == ([], [])


def fire_timer(replica):
    replica.call(type(replica.state).fail_later)
    replica.pass_time(2_000_000)


def end_session(replica):
    session = open_session(replica.log, replica.applier)
    close = numbered(session, 1, Sessions.close.call.encode(session), machine=SESSIONS)
    replica.applier.apply(replica.log.entry(close))


@pytest.mark.parametrize("base", [Emitting, SavesItself])
@pytest.mark.parametrize("level", [OLD, COMMANDS_ARE_ATOMIC])
@pytest.mark.parametrize(
    "trigger",
    [lambda replica: replica.call(type(replica.state).fail), fire_timer, end_session],
    ids=["command", "timer", "hook"],
)
def test_a_fault_keeps_its_events_and_timers_only_in_an_old_log(base, level, trigger):
    class Failing(base):
        @command
        def fail(self, context: Context) -> None:
            context.emit(Sold("tea"))
            context.call_after(timedelta(hours=1), Failing.fail, name="again")
            raise KeyError

        @command
        def fail_later(self, context: Context) -> None:
            context.call_after(timedelta(seconds=1), Failing.fail)

        def session_ended(self, session, context):
            self.fail(context)

    trigger(replica := Replica(Failing, level=level))
    has_timer = replica.applier.timers.due_of("again") is not None
    assert (bool(replica.applier.emitted), has_timer) == (level == OLD, level == OLD)


def test_a_failure_in_a_batch_undoes_only_its_own_command():
    class Adding(Machine, emits=[Sold]):
        added: list[int]

        def __init__(self):
            self.added = []

        @command
        def add(self, context: Context, number: int) -> None:
            self.added.append(number)
            context.emit(Sold(str(number)))
            self.added[-1] = 6 // number if number < 5 else "large"

    replica = Replica(Adding)
    commands = [sessionless(encode_call(Adding.add, number)) for number in (1, 0, 2, 9, 3)]
    results = replica.applier.apply(replica.log.entry(*commands))
    assert [result.kind is Kind.OK for result in results] == [True, False, True, False, True]
    assert (replica.state.added, [event.ordinal for event in replica.applier.emitted]) == (
        [6, 3, 2],
        [0, 2, 4],
    )


def test_a_mistyped_attribute_keeps_the_rows_of_its_command_out_too():
    node = Node(machine_with(rows=(Table[int, int], dict), counts=(list[int], list)))
    node.fails(lambda shop: (shop.rows.update({1: 1}), shop.counts.append("a")), "cannot hold 'a'")
    node.fails(lambda shop: (shop.rows.update({1: "a"}), shop.counts.append(1)), "cannot hold 'a'")


def test_an_override_of_apply_and_a_hook_are_part_of_a_transaction():
    class Audited(Machine):
        calls: int = 0

        def apply(self, command, context):
            self.calls += 1
            return super().apply(command, context)

        def session_ended(self, session, context):
            self.calls += 1
            raise KeyError(session)

    node = Node(machine_with(Audited))
    assert [node.run(then_reject(lambda shop: None)), node.run(lambda shop: None)] == [Kind.ERROR, Kind.OK]
    assert node.state.calls == 1
    with pytest.raises(KeyError):
        (plain := Audited()).session_ended(1, Context())
    assert plain.calls == 0


def test_a_savepoint_restores_new_values_in_place_and_drops_its_effects():
    def step(shop, context):
        shop.orders[1] = order = Order(lines := ["tea"])
        with suppress(KeyError), context.savepoint():
            lines.append("rum")
            order.lines, shop.orders = [], {}
            with_effects(shop, context)
            raise KeyError
        lines.append("cake")

    node = Node(machine_with(Emitting, orders=(dict[int, Order], dict)))
    node.commit(step)
    assert node.state.orders == {1: Order(["tea", "cake"])}
    assert (list(node.applier.emitted), list(node.applier.timer_changes)) == ([], [])


def test_a_savepoint_works_in_sql():
    class Notes(SqlMachine, emits=[Sold]):
        migrations = ("create table notes (text)",)

        @command
        def add(self, context: Context) -> int:
            with suppress(KeyError), context.savepoint():
                self.db.execute("insert into notes values ('a')")
                context.emit(Sold("a"))
                raise KeyError
            return self.db.execute("select count(*) from notes").fetchone()[0]

    replica, context = Replica(Notes), Context()
    assert (replica.call(Notes.add).body, list(replica.applier.emitted)) == (b"\0", [])
    assert (Notes().add(context), context.emitted) == (0, [])


def test_a_plain_context_keeps_an_event_as_it_was_emitted():
    class Noted(Event):
        notes: list[str]

    (context := Context()).emit(Noted(notes := ["first"]))
    notes.append("later")
    assert context.emitted == [Noted(["first"])]


def test_a_query_that_is_interrupted_on_any_line_changes_nothing():
    def step(shop):
        del shop.orders[1]
        shop.orders[1] = Order()
        shop.orders[2].lines.append("a")
        shop.orders[2].lines = []
        shop.recent.move_to_end(1)
        shop.waiting.rotate()
        shop.count += 1

    node = Node(
        machine_with(
            orders=(dict[int, Order], lambda: {1: Order(["a"]), 2: Order()}),
            recent=(dict[int, int], lambda: OrderedDict({1: 1, 2: 2})),
            waiting=(list[int], lambda: deque([1, 2, 3])),
            count=(int, int),
        )
    )
    before, lines_left, interruptions = node.saved(), 0, 0

    def interrupt(frame, event, argument):
        nonlocal lines_left
        is_barrier = frame.f_globals["__name__"].startswith("raftlog.machine.tracking")
        if is_barrier and event == "line" and (lines_left := lines_left - 1) == 0:
            raise CallInterrupted
        return interrupt

    while lines_left <= 0:
        lines_left = interruptions = interruptions + 1
        sys.settrace(interrupt)
        try:
            node.look(step)
        finally:
            sys.settrace(None)
        assert node.saved() == before, interruptions
        assert node.run(then_reject(step)) is Kind.ERROR
        assert node.saved() == before, interruptions
    assert interruptions > 100


def test_a_dropped_state_needs_no_garbage_collection():
    node = Node(machine_with(orders=(dict[int, Order], lambda: {1: Order()})))
    node.commit(lambda shop: shop.orders[1].lines.append("a"))
    order = weakref.ref(node.state.orders[1])
    node.restart()
    assert order() is None


def test_the_list_of_keys_does_not_grow_with_the_removals():
    node = Node(machine_with(items=(dict[int, int], lambda: dict.fromkeys(range(50), 0))))
    for key in range(200):
        node.commit(lambda shop: shop.items.update({key + 50: shop.items.pop(key)}))  # noqa: B023
    assert len(node.state.items._order or ()) <= 101


def test_an_undo_puts_back_the_member_that_was_stored():
    node = Node(machine_with(prices=(set[float], lambda: {1.0}), names=(dict[float, int], lambda: {1.0: 0})))
    node.look(lambda shop: (shop.prices.remove(1), shop.names.pop(True)))
    assert repr((node.state.prices, node.state.names)) == "({1.0}, {1.0: 0})"


# -- plain instances


class Full(MachineError):
    lines: list[str]


class Desk(Machine):
    orders: dict[int, Order]
    count: int = 0

    def __init__(self):
        self.orders = orders = {}
        self.place(0, Order())
        orders[0].lines.append("first")

    @command
    def place(self, id: int, order: Order) -> None:
        self.orders[id] = order

    @command(errors=[Full])
    def add(self, id: int, line: str) -> int:
        self.count += 1
        self.orders[id].lines.append(line)
        if self.orders[id].size > 2:
            raise Full(self.orders[id].lines)
        return self.orders[id].size

    @query
    def sorted_lines(self, id: int) -> list[str]:
        self.orders[id].lines.sort()
        return self.orders[id].lines


def test_a_plain_instance_gives_the_results_and_errors_of_a_cluster():
    desk = Desk()
    count, lines = desk.add(0, "a"), desk.sorted_lines(0)
    assert (count, lines) == (2, ["a", "first"])
    with pytest.raises(Full) as error:
        desk.add(0, "b")
    assert error.value.lines == ["first", "a", "b"]
    lines.clear()
    desk.place(1, desk.orders[0])
    assert (desk.orders, desk.count) == ({0: Order(["first", "a"]), 1: Order(["first", "a"])}, 1)


def test_a_test_may_change_a_plain_instance_between_calls():
    desk = Desk()
    desk.add(0, "a")
    desk.orders[0].lines = ["x", "y"]
    desk.spy = object()
    with pytest.raises(Full):
        desk.add(0, "b")
    desk.orders[1] = Order([object(), object()])
    with pytest.raises(Full):
        desk.add(1, "b")
    assert (desk.orders[0].lines, len(desk.orders[1].lines), hasattr(desk, "spy")) == (["x", "y"], 2, True)


@pytest.mark.parametrize(
    "duplicate",
    [copy.copy, copy.deepcopy, lambda desk: pickle.loads(pickle.dumps(desk))],  # noqa: S301
)
def test_a_copy_of_an_instance_has_its_own_transactions(duplicate):
    (desk := Desk()).place(1, Order())
    (other := duplicate(desk)).add(0, "a")
    with pytest.raises(Full):
        other.add(0, "b")
    assert (desk.orders[0].lines, other.orders[0].lines) == (["first"], ["first", "a"])


def test_attributes_in_slots_roll_back():
    @dataclass(slots=True)
    class Slotted(Machine):
        count: int = 0

        @command
        def add(self, amount: int) -> None:
            self.count += 1
            self.count //= amount

    (machine := Slotted()).add(1)
    with pytest.raises(ZeroDivisionError):
        machine.add(0)
    assert machine.count == 1


# -- ready-made bases


def use_store(shop, context, rng):
    key, lease = f"{rng.choice('ab')}/{rng.randrange(9)}", max(shop._KeyValue__leases, default=0)
    steps = [
        *[lambda: shop.put(context, key, rng.randbytes(2))] * 4,
        lambda: shop.put_with_ttl(context, key, b"v", timedelta(hours=1)),
        lambda: shop.delete(context, key),
        lambda: shop.delete_prefix(context, key[:2]),
        lambda: shop.kv_reclaim(context),
        lambda: shop.grant_lease(context, timedelta(hours=1)),
        lambda: shop.put_many(context, [Put(f"{key}{number}", b"v", lease=lease) for number in range(3)]),
        lambda: shop.renew_lease(context, lease),
        lambda: shop.revoke_lease(context, lease),
        lambda: shop.keep_history(context, HistoryLimits(versions=rng.choice([5, 500]))),
        lambda: shop.erase_history(context, key),
        lambda: shop.set_store_quota(context, 1 << 30),
    ]
    rng.choice(steps)()


def use_queue(shop, context, rng):
    claim = rng.choice([*sorted(shop._claims), 0])
    steps = [
        *[lambda: shop.enqueue(rng.randbytes(2))] * 3,
        lambda: shop.enqueue_later(context, b"later", timedelta(milliseconds=1)),
        lambda: shop.claim(context, timedelta(milliseconds=rng.choice([1, 5000]))),
        lambda: shop.dequeue(context),
        lambda: shop.done(context, claim),
        lambda: shop.put_back(context, claim),
    ]
    rng.choice(steps)()


def use_locks(shop, context, rng):
    name, holder = rng.choice("ab"), rng.choice("xyz")
    steps = [
        lambda: shop.acquire(context, name, holder, timedelta(milliseconds=rng.choice([1, 5000])), True),
        lambda: shop.release(context, name, max(shop.issued, 1)),
        lambda: shop.leave(context, name, holder),
    ]
    rng.choice(steps)()


class SmallStore(KeyValue):
    _reclaimed_per_command = 2


class Both(SmallStore, Locks):
    pass


USES = {
    SmallStore: use_store,
    Queue: use_queue,
    Locks: use_locks,
    Both: lambda shop, context, rng: rng.choice([use_store, use_locks])(shop, context, rng),
    Lists: lambda shop, context, rng: shop.txn((Append(rng.choice("abc"), rng.randrange(9)),)),
    GrowSet: lambda shop, context, rng: shop.add(str(rng.randrange(30))),
}


@pytest.mark.parametrize("base", USES)
@pytest.mark.parametrize("seed", few(range(100), 1, sample=10))
def test_a_subclass_of_a_ready_made_class_behaves_as_if_its_failed_commands_had_never_run(base, seed):
    rng, cls = random.Random(seed), machine_with(base, labels=(dict[str, Any], dict))
    failing, careful = Node(cls), Node(cls)

    def script(seed):
        def run(shop, context):
            own = random.Random(seed)
            shop.labels[str(seed % 3)] = {"seed": seed}
            for _ in range(own.randint(1, 6)):
                with suppress(MachineError):
                    USES[base](shop, context, own)

        return run

    def in_savepoint(shop, context):
        with suppress(Rejected), context.savepoint():
            then_reject(script(rng.random()))(shop, context)

    for step in range(80):
        for node in (failing, careful):
            node.applier.apply(node.log.entry(step=400))
        failing.run(rng.choice([in_savepoint, then_reject(script(rng.random()))]))
        assert (list(failing.applier.emitted), list(failing.applier.timer_changes)) == ([], [])
        careful.commit(lambda shop: None)
        for node in (failing, careful):
            node.commit(script(seed * 1000 + step))
        assert failing.saved() == careful.saved()
        assert failing.applier.emitted == careful.applier.emitted
        if rng.random() < 0.1:
            failing.restart()
            assert failing.state.labels == careful.state.labels


@pytest.mark.parametrize("cls", [KeyValue, Queue])
def test_a_ready_made_class_itself_pays_for_no_tracking(cls):
    assert tracked_state(Applier(cls).machine) is None


# -- the rise of the feature level


def test_replicas_that_restarted_at_different_times_agree_from_the_rise_on():
    def untidy(shop):
        shop.first[1] = shop.second[1] = Order(("tea",))
        shop.when = datetime(2030, 7, 1, tzinfo=ZoneInfo("Europe/Oslo"))
        raise Rejected

    cls = machine_with(
        first=(dict[int, Order], dict), second=(dict[int, Order], dict), when=(datetime, lambda: None)
    )
    running, restarted = Node(cls, OLD), Node(cls, OLD)
    for node in (running, restarted):
        node.run(untidy)
        assert node.state.first[1] is node.state.second[1], "old logs keep their partial changes"
        assert b"Oslo" not in node.saved(), "the previous release must read the snapshot"
    restarted.restart()
    for node in (running, restarted):
        node.applier.apply(node.log.rise())
        node.commit(lambda shop: shop.first[1].lines.append("rum"))
        assert node.run(then_reject(lambda shop: shop.second[1].lines.clear())) is Kind.ERROR
        assert (node.state.first, node.state.second) == ({1: Order(["tea", "rum"])}, {1: Order(["tea"])})
    assert describe(vars(running.state)) == describe(vars(restarted.state))


def test_a_state_that_no_snapshot_can_hold_rises_too_and_can_be_repaired():
    node = Node(machine_with(counts=(dict[str, list[int]], dict)), OLD)
    node.commit(lambda shop: shop.counts.update(good=[1], bad=["one"]))
    node.applier.apply(node.log.rise())
    assert node.run(then_reject(lambda shop: [each.clear() for each in shop.counts.values()])) is Kind.ERROR
    assert node.state.counts == {"good": [1], "bad": ["one"]}
    node.commit(lambda shop: shop.counts["bad"].__setitem__(0, 1))
    node.restart()
    assert node.state.counts == {"good": [1], "bad": [1]}


@pytest.mark.parametrize("has_table", [False, True])
def test_the_attributes_of_an_atomic_class_come_alive_at_the_rise(has_table):
    class Atomic(Machine, atomic=True):
        pass

    tables = {"rows": (Table[int, int], dict)} if has_table else {}
    node = Node(machine_with(Atomic, tags=(dict[int, list[str]], lambda: defaultdict(list)), **tables), OLD)
    node.commit(lambda shop: shop.tags[1].append("a"))
    node.applier.apply(node.log.rise())
    tags = node.state.tags[1]
    node.commit(lambda shop: shop.tags[1].append("b") or shop.tags[2])
    assert node.state.tags[1] is tags
    node.restart()
    assert node.state.tags == {1: ["a", "b"], 2: []}


def test_an_attribute_beside_the_store_is_saved_only_once_all_members_can_read_it():
    node = Node(machine_with(KeyValue, labels=(dict[str, Any], dict)), OLD)
    node.commit(lambda shop: shop.labels.update(old=1))
    assert node.saved() == b"".join(snapshot(KeyValue()))
    node.applier.apply(node.log.rise())
    node.commit(lambda shop: shop.labels.update(new=1))
    node.restart()
    assert node.state.labels == {"new": 1}


def test_a_migration_that_shares_an_object_fails_and_keeps_the_old_state():
    class Next(Machine, predecessor=Desk):
        name, version = "Desk", 2
        orders: dict[int, Order]
        newest: Order | None = None

        def __init__(self):
            self.orders = {}

        def migrate(self, old):
            self.newest = self.orders[0]

    replica = Replica(Next)
    replica.applier = Applier(Next, versions=Versions(COMMANDS_ARE_ATOMIC, 1))
    replica.applier.apply(replica.log.rise(version=2))
    assert "both in Next.newest and in Next.orders[0]" in replica.applier.migrations.failed.error
    assert type(replica.state) is Desk


# -- classes that no node serves


class Inventory(dict):
    pass


@dataclass(unsafe_hash=True, order=True)
class Player:
    name: str


class Partial(Machine, atomic=False):
    pass


SHARED = []


@pytest.mark.parametrize(
    "cls, message",
    [
        (Partial, "says atomic=False"),
        (machine_with(data=(list[bytearray], list)), "Shop.data holds a bytearray"),
        (machine_with(stock=(dict[str, int], Inventory)), "Shop.stock is a Inventory"),
        (
            machine_with(one=(list[int], lambda: SHARED), two=(list[int], lambda: SHARED)),
            "Shop.one and in Shop.two",
        ),
        (machine_with(players=(dict[str, set[Player]], dict)), "Shop.players has a Player as a key"),
        (machine_with(scores=(dict[tuple[int, Player], int], dict)), "Shop.scores has a Player as a key"),
        (machine_with(KeyValue, spy=(object, int)), "attribute 'spy' of Shop has no concrete type"),
    ],
)
def test_a_class_that_could_not_keep_the_rules_is_rejected_but_still_replays_old_logs(cls, message):
    with pytest.raises(MachineRefused, match=message):
        check_class(cls)
    (replica := Replica(cls, level=OLD)).applier.apply(replica.log.rise())
    assert replica.applier.versions.level >= COMMANDS_ARE_ATOMIC
