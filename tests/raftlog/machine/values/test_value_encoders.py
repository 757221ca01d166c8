"""Dicts keep their order and datetimes their offset from feature level 12, and earlier levels keep their bytes."""

import datetime as dt
from dataclasses import dataclass
from itertools import permutations
from random import Random
from typing import Any, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest

from raftlog import (
    CheckFailed,
    Context,
    Event,
    Machine,
    MachineError,
    Table,
    check_machine,
    command,
    encode_call,
    query,
)
from raftlog.core.versions import KEEPS_VALUES, Versions
from raftlog.extend import decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.idempotency import key_fields
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.values.value_encoders import SORTED_LEVEL, ResultEncoder
from statemachines.kv import KeyValue
from tests.raftlog.machine.values.support import Types, exact
from tests.support.logs import Log, sessionless, snapshot

LIMA = dt.datetime(2030, 1, 31, 22, tzinfo=dt.timezone(dt.timedelta(hours=-5)))
PLAN = {"z": LIMA, "a": LIMA.astimezone(dt.UTC)}
SORTED_PLAN = {"a": PLAN["a"], "z": PLAN["a"]}
type Plan = dict[str, dt.datetime]


def arrived(annotation, value, level=KEEPS_VALUES):
    return lenient_decoder(annotation)(ResultEncoder(annotation).encode(value, level))


@pytest.mark.parametrize("first_seed", range(0, 200, 50))
def test_generated_results_arrive_exactly(first_seed):
    for seed in range(first_seed, first_seed + 50):
        types = Types(seed)
        inner, make = types.any(2)
        annotation = list[tuple[inner, dt.datetime | None]]
        value = [(make(Random(seed)), types.random.choice([None, LIMA, PLAN["a"]])) for _ in range(3)]
        assert exact(arrived(annotation, value)) == exact(value), seed


@dataclass(frozen=True)
class Slot:
    at: dt.datetime


class Tagged(msgspec.Struct, tag=True):
    at: dt.datetime


class Untimed(msgspec.Struct, tag=True):
    pass


class Pair(NamedTuple):
    number: int
    at: dt.datetime


class Loose(TypedDict, total=False):
    z: int
    at: dt.datetime


@attrs.define
class Hidden:
    _at: dt.datetime


@pytest.mark.parametrize(
    "annotation,value",
    [
        (dict[dt.datetime, int], {LIMA: 1}),
        (dict[Slot, int], {Slot(LIMA): 1}),
        (list[Tagged | Untimed | int], [1, Untimed(), Tagged(LIMA)]),
        (tuple[Pair, ...], (Pair(1, PLAN["a"]), Pair(2, LIMA))),
        (list[Loose], [{}, {"z": 1, "at": LIMA}]),
        (Hidden, Hidden(LIMA)),
        (tuple[set[int], Loose, Any], ({1}, {"z": 1, "at": LIMA}, {"z": 1, "a": {"y": 1, "b": 2}})),
    ],
)
def test_a_datetime_keeps_its_offset_wherever_it_stands(annotation, value):
    assert exact(arrived(annotation, value)) == exact(value)


@pytest.mark.parametrize("special", range(3))
def test_any_member_of_a_union_may_have_the_only_offset(special):
    members = [lambda at: at, Slot, lambda at: [at]]
    value = [make(LIMA if number == special else PLAN["a"]) for number, make in enumerate(members)]
    for ordered in permutations([*value, None]):
        found = arrived(list[dt.datetime | Slot | list[dt.datetime] | None], list(ordered))
        assert exact(found) == exact(list(ordered))


def test_a_value_of_another_type_keeps_its_offsets_and_a_fixed_order():
    assert exact(arrived(Slot, {"at": LIMA})) == exact(Slot(LIMA))
    assert arrived(dict[str, list[int]], {"k": {8, 0, -1}}) == {"k": [-1, 0, 8]}
    assert arrived(dict[str, list[int] | None], {"k": {8, 0, -1}}) == {"k": [-1, 0, 8]}


def test_an_offset_with_seconds_keeps_the_moment():
    born = dt.datetime(1900, 1, 1, tzinfo=ZoneInfo("Asia/Kolkata"))
    assert arrived(dt.datetime, born) == born
    assert exact(arrived(list[dt.datetime], [LIMA, born])) == exact([LIMA, born.astimezone(dt.UTC)])


class Planned(Event):
    plan: Plan


class Clash(MachineError):
    plan: Plan


class Calendar(Machine, emits=[Planned]):
    plans: Table[int, Plan]

    @command(errors=[Clash])
    def set(self, context: Context, plan: Plan, *, fails: bool = False) -> Plan:
        if fails:
            raise Clash(plan)
        context.emit(Planned(plan))
        context.call_after(dt.timedelta(days=1), self.keep, plan)
        return self.keep(plan)

    @command
    def keep(self, plan: Plan) -> Plan:
        self.plans[0] = plan
        return plan

    @query
    def read(self) -> Plan:
        return self.plans[0]

    @query
    def next_day(self, at: dt.datetime) -> str:
        return (at + dt.timedelta(days=1)).isoformat()


class Diary(Machine, emits=[Planned]):
    @command(errors=[Clash])
    def set(self, context: Context, plan: Plan, *, fails: bool = False) -> Plan:
        if fails:
            raise Clash(plan)
        context.emit(Planned(plan))
        context.call_after(dt.timedelta(days=1), self.keep, plan)
        return plan

    @command
    def keep(self, plan: Plan) -> Plan:
        return plan


class OwnDiary(Diary):
    def capture(self):
        return None

    def write(self, view):
        yield b""

    def restore(self, chunks, version):
        list(chunks)


class StoreDiary(KeyValue, Diary):
    pass


@pytest.mark.parametrize(
    "kind,level,expected",
    [
        (Calendar, KEEPS_VALUES, PLAN),
        (Diary, KEEPS_VALUES, PLAN),
        (StoreDiary, KEEPS_VALUES, PLAN),
        (Calendar, SORTED_LEVEL, SORTED_PLAN),
        (Diary, SORTED_LEVEL, SORTED_PLAN),
        (OwnDiary, KEEPS_VALUES, SORTED_PLAN),
    ],
)
def test_results_errors_events_and_timers_follow_the_level(kind, level, expected):
    applier = Applier(kind, versions=Versions(level, kind.version))
    bodies = (encode_call(kind.set, PLAN, fails=fails) for fails in (False, True))
    result, error = applier.apply(Log().entry(*map(sessionless, bodies)))
    assert exact(decode_result(kind.set, result)) == exact(expected)
    assert exact(kind.set.call.decode_error(error.body).plan) == exact(expected)
    [event], [timer] = applier.emitted, applier.tables.timers.in_order()
    assert exact(lenient_decoder(Planned)(event.body).plan) == exact(expected)
    assert exact(kind.keep.call.decode(timer.call).plan) == exact({key: expected[key] for key in PLAN})
    if expected is SORTED_PLAN:
        assert result.body == msgspec.msgpack.encode(SORTED_PLAN)


def test_a_row_keeps_its_order_and_offsets_through_a_snapshot():
    calendar, restored = Calendar(), Calendar()
    calendar.apply(encode_call(Calendar.keep, PLAN), Context())
    restored.restore(snapshot(calendar), 1)
    assert exact(decode_result(Calendar.read, restored.query(encode_call(Calendar.read)))) == exact(PLAN)


def test_a_plain_instance_gets_an_offset_in_place_of_a_zone_as_a_node_does():
    at = dt.datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Paris"))
    on_node = decode_result(Calendar.next_day, Calendar().query(encode_call(Calendar.next_day, at)))
    assert Calendar().next_day(at) == Calendar().next_day(at=at) == on_node == "2027-03-28T09:00:00+01:00"


def test_an_idempotency_key_compares_values_and_not_their_order():
    def fields(plan):
        return key_fields("key", encode_call(Diary.keep, plan), Diary.keep.call)

    assert fields(PLAN) == fields(SORTED_PLAN) == key_fields("key", encode_call(Diary.keep, SORTED_PLAN))
    assert fields(PLAN) != fields({"z": LIMA})


def test_check_machine_finds_a_snapshot_that_loses_an_offset():
    class Agenda(Machine):
        def __init__(self):
            self.at = PLAN["a"]

        @command
        def move(self, at: dt.datetime) -> int:
            self.at, before = at, self.at
            return before.hour

        def capture(self):
            return self.at

        def write(self, view):
            yield msgspec.msgpack.encode(view)

        def restore(self, chunks, version):
            [self.at] = map(msgspec.msgpack.decode, chunks)

    with pytest.raises(CheckFailed):
        check_machine(Agenda, hash_seeds=())


@pytest.mark.parametrize("base", [Diary, OwnDiary])
def test_an_error_can_have_any_field_name_whoever_restores_the_state(base):
    class Invalid(MachineError):
        values: list[int]
        args: list[int]

    class Strict(base):
        @command(errors=[Invalid])
        def reject(self) -> None:
            raise Invalid(values=[1], args=[2])

    [result] = Applier(Strict, versions=Versions(KEEPS_VALUES, 1)).apply(
        Log().entry(sessionless(encode_call(Strict.reject)))
    )
    with pytest.raises(Invalid) as raised:
        decode_result(Strict.reject, result)
    assert (raised.value.values, raised.value.args) == ([1], [2])


@pytest.mark.parametrize("level", [SORTED_LEVEL, KEEPS_VALUES])
def test_a_call_within_a_command_keeps_its_zone(level):
    class Planner(Calendar):
        @command
        def plan(self) -> str:
            return self.next_day(dt.datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Paris")))

    [result] = Applier(Planner, versions=Versions(level, 1)).apply(
        Log().entry(sessionless(encode_call(Planner.plan)))
    )
    assert decode_result(Planner.plan, result) == Planner().plan() == "2027-03-28T09:00:00+02:00"
