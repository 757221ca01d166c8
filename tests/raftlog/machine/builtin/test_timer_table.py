"""The timer table: a timer runs once and never early, whatever commands to fire it the log holds."""

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from raftlog import (
    Context,
    Kind,
    Machine,
    MachineError,
    SqlMachine,
    Table,
    TableLimitExceeded,
    command,
    encode_call,
)
from raftlog.core.deployment import Deployment
from raftlog.core.entry import Command, CommandId, EntryKind
from raftlog.core.ids import EntryId
from raftlog.core.versions import (
    COMMANDS_ARE_ATOMIC,
    HOLDS_FAILED_TIMERS,
    KEEPS_DATES,
    LEVEL,
    TIMERS_WAIT_FOR_SPACE,
    Versions,
)
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import FaultReport
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.atomic.limits import MAX_KEY_BYTES
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.builtin.timer_table import TICK, Timers, command_to_fire
from raftlog.machine.state_machine import SESSIONS, TIMERS
from raftlog.past.levels import RELEASE_0_2
from statemachines.kv import KeyValue, Put
from tests.raftlog.machine.timer_machines import Alarms, Ticker
from tests.support.logs import Log, Replica, feed, open_session, sessionless, value_of

SECOND = 1_000_000
DAY = 86_400 * SECOND


def call(method, *args) -> Command:
    return sessionless(encode_call(method, *args))


def fire_all(applier: Applier) -> list[Command]:
    """The commands for all pending timers, due or not."""
    return [command_to_fire(timer) for timer in applier.timers.in_order()]


def names(applier: Applier) -> list[str | int]:
    return [timer.key for timer in applier.timers.in_order()]


def snapshot(applier: Applier) -> bytes:
    return b"".join(applier.write(applier.capture()))


def test_a_timer_runs_once_and_not_before_it_is_due() -> None:
    log, applier = Log(), Applier(Alarms)
    applier.apply(log.entry(call(Alarms.set, "tea", SECOND)))
    fire = fire_all(applier)
    applier.apply(log.entry(*fire, step=SECOND - 1))
    assert applier.machine.rung == []
    applier.apply(log.entry(*fire, *fire, step=1))
    assert [(event.kind, event.ordinal) for event in applier.emitted] == [("Rang", 0)]
    applier.apply(log.entry(*fire))
    assert applier.machine.rung == ["tea"]


@pytest.mark.parametrize("change", [call(Alarms.cancel, "tea"), call(Alarms.set, "tea", SECOND)])
def test_a_command_just_before_it_in_the_same_entry_stops_a_timer(change: Command) -> None:
    log, applier = Log(), Applier(Alarms)
    applier.apply(log.entry(call(Alarms.set, "tea", 0)))
    applier.apply(log.entry(change, change, *fire_all(applier)))
    assert applier.machine.rung == []


def test_a_leader_whose_clock_is_ahead_runs_only_timers_that_trust_it() -> None:
    log, applier = Log(), Applier(Alarms)
    setting = [("duration",), ("date", False), ("trusting", True)]
    applier.apply(
        log.entry(
            *(call(Alarms.set_for if more else Alarms.set, name, SECOND, *more) for name, *more in setting)
        )
    )
    applier.apply(log.entry(kind=EntryKind.NO_OP, term=2, step=DAY))
    restored = Applier(Alarms)
    restored.restore([snapshot(applier)])
    early, due = log.entry(*fire_all(applier), term=2, step=SECOND - 1), None
    for replica in (applier, restored):
        replica.apply(early)
        assert replica.machine.rung == ["trusting"]
        due = due or log.entry(*fire_all(replica), term=2, step=1)
        replica.apply(due)
        assert replica.machine.rung == ["trusting", "duration", "date"]


@pytest.mark.parametrize(
    "level, declared, left",
    [
        (COMMANDS_ARE_ATOMIC - 1, True, ["other"]),
        (COMMANDS_ARE_ATOMIC - 1, False, ["tea"]),
        (LEVEL, True, ["other"]),
        (LEVEL, False, ["other"]),
    ],
)
def test_an_error_takes_back_changes_of_timers_except_for_a_fault_in_an_old_log(
    level: int, declared: bool, left: list[str]
) -> None:
    log, applier = Log(), Applier(Alarms, versions=Versions(level))
    applier.apply(log.entry(call(Alarms.set, "other", 0), call(Alarms.set_and_fail, "tea", declared)))
    assert names(applier) == left


class Undone(MachineError):
    pass


class Rows(SqlMachine):
    migrations = ("create table rung (name text)",)

    @command(errors=[Undone])
    def set(self, context: Context, name: str) -> None:
        context.call_after(0, self.ring, name)
        if name == "again":
            self.db.defer_foreign_keys()  # the command is undone, and run again
        elif name != "tea":
            raise Undone if name == "declared" else KeyError(name)

    @command
    def ring(self, name: str) -> None:
        self.db.execute("insert into rung values (?)", (name,))


def test_timers_of_an_sql_machine_are_part_of_the_transaction() -> None:
    log, applier = Log(), Applier(Rows)
    applier.apply(log.entry(*(call(Rows.set, name) for name in ("declared", "tea", "fault", "again"))))
    restored = Applier(Rows)
    restored.restore([snapshot(applier)])
    restored.apply(log.entry(*fire_all(restored)))
    rows = restored.machine.db.query(lambda: restored.machine.db.execute("select name from rung").fetchall())
    assert rows == [("tea",), ("again",)]


class Jobs(Machine):
    rows: Table[str, int]

    @command
    def add_later(self, context: Context, key: str) -> None:
        context.call_after(0, self.add, key)

    @command
    def add(self, key: str) -> None:
        self.rows[key] = 1


@pytest.mark.parametrize(
    "level, rows, waiting", [(TIMERS_WAIT_FOR_SPACE - 1, ["timer"], 0), (TIMERS_WAIT_FOR_SPACE, [], 1)]
)
def test_a_timer_passes_the_limit_of_tables_only_in_older_logs(
    level: int, rows: list[str], waiting: int
) -> None:
    log, applier = Log(), Applier(Jobs, versions=Versions(level))
    applier.gate.deployment = Deployment(applier.gate.code, since=0, log_time=0, table_limit=1)
    applier.apply(log.entry(call(Jobs.add_later, "timer")))
    applier.apply(log.entry(*fire_all(applier), call(Jobs.add, "client")))
    assert list(applier.machine.rows) == rows
    restored = Timers()
    restored.restore(applier.timers.write(applier.timers.capture()), 1)
    assert (len(restored), restored.waiting_count, restored.since) == (waiting, waiting, waiting)


def with_full_disk(*keys: str, faults: list[FaultReport]) -> tuple[Log, Applier]:
    """Return a replica on which a timer has tried to add each key to a table that may not grow."""
    log, applier = Log(), Applier(Jobs, on_fault=faults.append)
    applier.gate.deployment = Deployment(applier.gate.code, since=0, log_time=0, table_limit=1)
    applier.apply(log.entry(*(call(Jobs.add_later, key) for key in keys)))
    applier.apply(log.entry(*fire_all(applier)))
    return log, applier


def test_a_timer_does_not_wait_for_a_limit_that_no_space_can_lift() -> None:
    _, applier = with_full_disk("k" * (MAX_KEY_BYTES + 1), "short", faults=(faults := []))
    [fault] = faults
    assert isinstance(fault.cause, TableLimitExceeded)
    assert fault.cause.part == "key"
    assert (names(applier), applier.timers.waiting_count) == ([2], 1)


@pytest.mark.parametrize("event", ["split", "resume", "restore"])
def test_a_waiting_timer_runs_once_after_its_table_was_rebuilt(event: str) -> None:
    log, applier = with_full_disk("own", "foreign", faults=[])
    if event == "split":
        applier.timers.keep(lambda body: b"foreign" not in body)
    else:
        if event == "restore":
            applier.timers.hold(applier.applied.index, ())
        applier.apply(log.entry(sessionless(encode_call(Timers.resume), machine=TIMERS)))
    expected = ["own"] if event == "split" else ["foreign", "own"]
    assert len(names(applier)) == len(applier.timers) == len(expected)
    applier.gate.deployment = Deployment(applier.gate.code, since=0, log_time=0)
    applier.apply(log.entry(*fire_all(applier)))
    assert (list(applier.machine.rows), names(applier)) == (expected, [])


class Guests(Alarms):
    def session_ended(self, session: int, context: Context) -> None:
        context.call_after(timedelta(microseconds=SECOND), Alarms.ring, "gone")


def test_the_end_of_a_session_may_set_timers() -> None:
    log, applier = Log(), Applier(Guests)
    session = open_session(log, applier)
    applier.apply(log.entry(sessionless(encode_call(Sessions.close, session), machine=SESSIONS)))
    assert len(applier.timers) == 1


class Silent(Machine):
    name = "Alarms"
    rung: tuple[str, ...] = ()


@pytest.mark.parametrize("later, why", [(Alarms, "'broken'"), (Silent, "Alarms has no command 'ring'")])
def test_a_timer_that_fails_is_reported_and_not_run_again(later: type[Machine], why: str) -> None:
    log, before, faults = Log(), Applier(Alarms), list[FaultReport]()
    before.apply(log.entry(call(Alarms.set, "broken", 0)))
    applier = Applier(later, on_fault=faults.append)
    applier.restore([snapshot(before)])
    applier.apply(log.entry(*fire_all(applier)))
    [fault] = faults
    assert (fault.timer, fault.method) == ("the timer 'broken'", "Alarms.ring")
    assert why in str(fault.cause)
    assert names(applier) == []


def test_a_timer_that_operators_skip_is_not_proposed_again() -> None:
    log, applier = Log(), Applier(Alarms, skipped=[CommandId(EntryId(1, 2), 0)])
    applier.apply(log.entry(call(Alarms.set, "tea", 0)))
    [result] = applier.apply(log.entry(*fire_all(applier)))
    assert (result.kind, applier.machine.rung, names(applier)) == (Kind.SKIPPED, [], [])


def test_a_replica_that_is_restored_before_every_entry_stays_equal() -> None:
    log, lived, restored = Log(), Applier(Alarms), Applier(Alarms)
    steps = [
        lambda: [call(Alarms.set_many, 5_000, 20), call(Alarms.set_for, "date", 20, True)],
        lambda: [call(Alarms.set, "x" * 1_000, 0), call(Alarms.set, "x" * 1_001, 0), TICK],
        lambda: fire_all(lived),
        lambda: [call(Alarms.set_many, 2, 0)],
        lambda: fire_all(lived),
    ]
    for step in steps:
        restored.restore([snapshot(restored)])
        entry = log.entry(*step())
        assert lived.apply(entry) == restored.apply(entry)
        assert snapshot(lived) == snapshot(restored)
    assert lived.machine.rung == ["x" * 1_000, "x" * 1_001, *map(str, range(5_000)), "date", "0", "1"]
    assert b"timers" not in snapshot(lived), "without timers a snapshot is as in earlier releases"


def test_replicas_whose_timers_differ_have_other_digests() -> None:
    class Later(Alarms):
        name = "Alarms"

        @command
        def set(self, context: Context, name: str, delay: int) -> None:
            super().set(context, name, delay + 1)

    entry, both = Log().entry(call(Alarms.set, "tea", 0)), (Applier(Alarms), Applier(Later))
    assert both[0].apply(entry) == both[1].apply(entry)
    assert both[0].digest != both[1].digest
    one, other = (state_digest(each, in_parts=True)().parts for each in both)
    assert [part.name for part in one if part not in other] == ["pending timers"]


def test_no_timer_is_set_before_all_members_know_timers() -> None:
    log, applier = Log(), Applier(Alarms, versions=Versions(RELEASE_0_2 - 1))
    resume = sessionless(encode_call(Timers.resume), machine=TIMERS)
    assert applier.checks.explain_rejection(resume) is not None
    setting = call(Alarms.set, "tea", 0)
    [before], _, [after] = feed(applier, [log.entry(setting), log.rise(), log.entry(setting)])
    assert (before.kind, after.kind) == (Kind.FAULT, Kind.OK)
    assert applier.checks.explain_rejection(resume) is None
    assert list(applier.checks.rejections([*fire_all(applier), TICK])) == [0, 1], "they are the leader's"


def test_dates_and_durations_of_the_standard_library() -> None:
    context = Context(log_time=5 * SECOND, left_out=2 * SECOND)
    context.call_after(timedelta(seconds=1), Alarms.ring, "tea")
    context.call_at(datetime(1970, 1, 1, 0, 0, 6, tzinfo=UTC), Alarms.ring, "tea")
    assert [change.due for change in context.timer_changes] == [4 * SECOND, 6 * SECOND]


@pytest.mark.parametrize("level", [KEEPS_DATES - 1, KEEPS_DATES])
def test_an_outage_delays_a_timer_for_a_date_only_in_older_logs(level: int) -> None:
    context, timers = Context(log_time=0, level=level), Timers()
    context.call_at(datetime(1970, 1, 2, tzinfo=UTC), Alarms.ring, "tea")
    timers.change(context.timer_changes[0], 1)
    timers.left_out = DAY // 2
    assert len(timers.due_by(DAY, 1)) == (level == KEEPS_DATES)


DATE = datetime(2030, 1, 1, tzinfo=UTC)


@pytest.mark.parametrize(
    "arguments, why",
    [
        ((1.5, Alarms.ring, "tea"), "takes a datetime, not float"),
        ((datetime(2030, 1, 1), Alarms.ring, "tea"), "has no time zone"),  # noqa: DTZ001
        ((DATE, Alarms.read), "Alarms.read is none: write @command"),
        ((DATE, Alarms().capture), "is none: write @command"),
        ((DATE, Alarms.ring), "Alarms.ring: Missing required argument 'name'"),
        ((DATE, Alarms.ring, 7), "Alarms.ring.name.: Expected `str`, got `int`"),
    ],
)
def test_a_mistake_is_raised_in_the_command_that_sets_the_timer(arguments: tuple, why: str) -> None:
    with pytest.raises((TypeError, ValueError), match=why):
        Context().call_at(*arguments)


def test_a_child_of_a_split_keeps_its_timers_held_also_in_a_snapshot() -> None:
    log, applier = Log(), Applier(Alarms)
    applier.apply(log.entry(call(Alarms.set, "old", 0), call(Alarms.set, "foreign", 0)))
    applier.timers.hold(applier.applied.index, ())
    applier.apply(log.entry(call(Alarms.set, "new", 0)))
    applier.timers.keep(lambda body: b"foreign" not in body)
    copy = Timers()
    copy.restore(applier.timers.write(applier.timers.capture()), Timers.version)
    assert [(timer.name, timer.is_held) for timer in copy.pending()[1]] == [("old", True), ("new", False)]
    assert [timer.key for timer in copy.due_by(applier.log_time, 9)] == ["new"]


@pytest.mark.parametrize("event", ["none", "snapshot", "split", "restore"])
@pytest.mark.parametrize("old_runs", [0, 1, 4])
def test_a_series_of_timers_from_a_lower_level_is_held_when_a_new_rule_fails_it(
    old_runs: int, event: str
) -> None:
    replica = Replica(Ticker, level=HOLDS_FAILED_TIMERS - 1)
    applier = replica.applier

    def run(seconds: int) -> None:
        for _ in range(seconds):
            replica.pass_time(SECOND)
            if event == "snapshot":
                applier.restore(iter(list(applier.write(applier.capture()))))
            elif event == "split":
                applier.timers.keep(lambda body: True)

    replica.call(Ticker.tick)
    run(old_runs)
    applier.apply(replica.log.rise())
    run(5)
    ticks = max(2, 1 + old_runs)
    assert (replica.state.ticks, applier.timers.failed_count) == (ticks, 1)
    assert [(timer.name, timer.is_held) for timer in applier.timers.pending()[1]] == [("tick", True)]
    if event == "restore":
        applier.timers.hold(applier.applied.index, ())
    for is_corrected in (False, True):
        if is_corrected:
            replica.call(Ticker.correct)
        applier.apply(replica.log.entry(sessionless(encode_call(Timers.resume), machine=TIMERS)))
        run(3)
        assert applier.timers.failed_count == (not is_corrected)
    assert replica.state.ticks == ticks + 3


class Unremovable(KeyValue):
    def _remove(self, context: Context, key: str) -> None:
        raise TypeError("as a new rule would")


def test_a_lease_whose_timer_has_failed_takes_no_key_that_would_never_expire() -> None:
    replica = Replica(Unremovable, level=HOLDS_FAILED_TIMERS - 1)
    lease = value_of(replica.call(KeyValue.grant_lease, timedelta(seconds=1)))
    assert replica.call(KeyValue.put_many, [Put("old", b"", lease=lease)]).kind is Kind.OK
    replica.applier.apply(replica.log.rise())
    replica.pass_time(2 * SECOND)
    assert replica.applier.timers.failed_count == 1
    assert b"would not expire" in replica.call(KeyValue.put_many, [Put("new", b"", lease=lease)]).body


@pytest.mark.parametrize("level", [HOLDS_FAILED_TIMERS - 1, HOLDS_FAILED_TIMERS])
def test_a_timer_that_fails_under_its_own_rules_ends(level: int) -> None:
    replica = Replica(Alarms, level=level)
    replica.call(Alarms.set, "broken", SECOND)
    replica.applier.restore(iter(list(replica.applier.write(replica.applier.capture()))))
    replica.pass_time(SECOND)
    assert not replica.applier.timers


def test_a_timer_from_a_lower_level_is_stored_as_earlier_releases_store_it() -> None:
    replica = Replica(Alarms, level=HOLDS_FAILED_TIMERS - 1)
    replica.call(Alarms.set, "tea", SECOND)
    timers = replica.applier.timers
    [chunk] = timers.write(timers.capture())
    [timer] = timers.in_order()
    assert msgspec.msgpack.decode(chunk) == ["timers", 1, 1, [[timer.due, 1, "tea", timer.call, False, 1]]]
