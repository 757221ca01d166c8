"""Every way into an atomic class is a transaction."""

import copy
import errno
import threading
from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cached_property
from typing import Annotated, TypeAliasType, TypeVar
from unittest.mock import patch

import pytest

from jepsen_like.sim.node.disks.table_files import damage_records
from raftlog import ByKey, Context, Event, Machine, MachineError, MachineRefused, Table, command, query
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.extend import LocalFailure
from raftlog.machine.atomic.records import rows
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.event import EventBuffer
from raftlog.machine.result import Kind
from raftlog.machine.routing.division import attributes_marked
from statemachines.kv import KeyValue
from tests.support.logs import snapshot


class Added(Event):
    name: str


class Full(MachineError):
    pass


class Plain(Machine, emits=[Added]):
    count: int = 0
    tags: defaultdict[str, set[str]]
    recent: deque[str]

    def __init__(self):
        self.tags, self.recent = defaultdict(set), deque(maxlen=2)

    @cached_property
    def doubled(self):
        return 2 * self.count

    @command(errors=[Full])
    def add(self, context: Context, name: str) -> int:
        self.count += 1
        self.tags["all"].add(name)
        self.recent.append(name)
        context.emit(Added(name), keep_on_error=True)
        context.call_after(timedelta(seconds=10), self.add, name)
        match name:
            case "declared":
                raise Full
            case "undeclared":
                raise KeyError(name)
            case "result":
                return object()
            case "value":
                self.count = "many"
            case "attribute":
                self.typo = 1
        return self.doubled

    @query
    def peek(self) -> int:
        self.count += 1
        return len(self.tags["other"])

    def session_ended(self, session, context):
        self.add(context, "undeclared" if session == 2 else "ended")


class Atomic(Plain, atomic=True):
    pass


class WithTable(Plain):
    names: Table[str, int]


@pytest.mark.parametrize("cls", [Plain, Atomic, WithTable])
@pytest.mark.parametrize("failure", ["declared", "undeclared", "result", "value", "attribute"])
def test_a_command_that_raises_changes_nothing(cls, failure):
    machine, context = cls(), Context()
    assert [machine.add(Context(), name) for name in "abc"] == [2, 4, 6]
    before = snapshot(machine)
    with pytest.raises((Full, KeyError, TypeError)):
        decode_result(cls.add, machine.apply(encode_call(cls.add, failure), context))
    assert machine.peek() == decode_result(cls.peek, machine.query(encode_call(cls.peek))) == 0
    assert (snapshot(machine), context.emitted, context.timer_changes) == (before, [], [])
    assert (list(machine.recent), list(machine.tags["all"])) == (["b", "c"], ["a", "b", "c"])


def test_in_old_logs_the_base_class_keeps_its_partial_changes_and_has_the_same_snapshots():
    plain, atomic = Plain(), Atomic()
    with pytest.raises(KeyError):
        plain.add(Context(level=COMMANDS_ARE_ATOMIC - 1), "undeclared")
    atomic.restore(snapshot(plain), 1)
    assert plain.count == atomic.count == 1
    assert snapshot(atomic) == snapshot(plain)


def test_a_failing_hook_keeps_the_effects_of_earlier_hooks_in_its_command():
    machine, context = Atomic(), Context(outlet=(events := EventBuffer("Atomic", [Added])))
    machine.session_ended(1, context)
    with pytest.raises(KeyError):
        machine.session_ended(2, context)
    machine.session_ended(3, context)
    assert (machine.count, [row.n for row in events.rows], len(context.timer_changes)) == (2, [0, 1], 2)


def test_an_abandoned_query_does_not_disturb_later_calls():
    began, released = threading.Event(), threading.Event()

    class Stuck(Atomic):
        @query
        def wait(self) -> None:
            began.set()
            released.wait()

        def begin_history(self, context):
            self.count += 1
            released.set()
            thread.join()
            self.count += 1

    machine = Stuck()
    (thread := threading.Thread(target=machine.query, args=[encode_call(Stuck.wait)])).start()
    began.wait()
    machine.begin_history(Context())
    assert copy.copy(machine).count == 2


class Careless(WithTable):
    @query
    def find(self) -> int:
        try:
            return self.names["0"]
        except BaseException:  # noqa: BLE001
            return -1

    @command
    def use(self) -> int:
        return self.find()


def test_damage_is_no_result_even_if_the_class_catches_everything():
    machine = Careless()
    machine.names = dict.fromkeys(map(str, range(200)), 1)
    machine = copy.copy(machine)
    damage_records(machine._raftlog_store, "flip")
    assert machine.query(encode_call(Careless.find)).kind is Kind.FAILED
    with pytest.raises(LocalFailure):
        machine.apply(encode_call(Careless.use), Context())


def test_a_shortage_fails_only_the_query_and_a_command_waits(monkeypatch):
    def read(*arguments, real=RecordFile.read):
        if failures:
            raise failures.pop()
        return real(*arguments)

    monkeypatch.setattr(rows, "_SHORTAGE_PAUSE", 0)
    machine = Careless()
    machine.names = dict.fromkeys(map(str, range(200)), 1)
    machine = copy.copy(machine)
    failures = [OSError(errno.EMFILE, "Too many open files") for _ in range(4)]
    with patch.object(RecordFile, "read", read):
        assert machine.query(encode_call(Careless.find)).kind is Kind.FAILED
        used = machine.apply(encode_call(Careless.use), Context())
    assert (used.kind, failures) == (Kind.OK, [])
    assert machine.query(encode_call(Careless.find)) == used
    assert machine.find() == 1


def test_a_dataclass_may_be_atomic():
    @dataclass
    class Stock(Machine):
        rows: Table[str, int] = field(default_factory=Table)
        log: list[str] = field(default_factory=list)
        count: int = 3

        @command
        def take(self, name: str) -> None:
            self.log.append(name)
            self.count -= self.rows.pop(name)

    stock = Stock({"tea": 1})
    stock.take("tea")
    with pytest.raises(KeyError):
        stock.take("tea")
    assert copy.copy(stock) == Stock({}, ["tea"], 2)


@pytest.mark.parametrize(
    "base, hint, reason",
    [
        (KeyValue, Table[str, int], "saves its own state"),
        (Machine, Table, "needs the types"),
        (Machine, Table[str | None, int], "cannot sort"),
        (Machine, Table[str, object], "no concrete type"),
        (Machine, Table[str, Table[str, int]], "whole attribute"),
        (Machine, dict[str, Table[str, int]], "whole attribute"),
    ],
)
def test_a_table_that_cannot_work_is_rejected(base, hint, reason):
    with pytest.raises(MachineRefused, match=reason):
        type("Wrong", (base,), {"__annotations__": {"rows": hint}})


V = TypeVar("V")
Names = TypeAliasType("Names", Table[TypeAliasType("Id", int), str])
ById = TypeAliasType("ById", Table[int, V], type_params=(V,))
Sharded = TypeAliasType("Sharded", Annotated[ById[V], ByKey], type_params=(V,))


@pytest.mark.parametrize(
    "hint, is_marked",
    [(Names, False), (ById[str], False), (Annotated[Names, ByKey], True), (Sharded[str], True)],
)
def test_a_type_alias_may_stand_for_a_table(hint, is_marked):
    class Aliased(Machine):
        names: hint

    class Direct(Machine):
        names: Table[int, str]

    aliased, direct = Aliased(), Direct()
    aliased.names[1] = direct.names[1] = "ann"
    assert list(aliased.write(aliased.capture())) == list(direct.write(direct.capture()))
    assert bool(attributes_marked(Aliased, ByKey)) == is_marked
