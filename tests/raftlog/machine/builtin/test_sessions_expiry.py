"""Sessions expire by log time, at the same entry on all replicas, and machines are told by `session_ended`."""

import signal
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.core.entry import Command, EntryKind
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import FaultReport
from raftlog.machine.builtin import sessions
from raftlog.machine.builtin.sessions import (
    DEFAULT_TTL,
    EXPIRED,
    LONGEST_TTL,
    LOST,
    SHORTEST_TTL,
    SessionLimits,
    Sessions,
)
from raftlog.machine.calls import encode_call
from raftlog.machine.method import command
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import SESSIONS, ApplyStopped, Context
from raftlog.machine.typed_machine import Machine
from tests.support.logs import Log, numbered, sessionless, value_of

SECOND = 1_000_000


class Watcher(Machine):
    """Notes who came and who has gone."""

    seen: list[int]
    gone: list[tuple[int, int, int]]

    def __init__(self) -> None:
        self.seen = []
        self.gone = []

    @command
    def note(self, context: Context) -> int:
        self.seen.append(context.session)
        return context.session

    def session_ended(self, session: int, context: Context) -> None:
        self.gone.append((session, context.index, context.log_time))


def open_for(ttl: int) -> Command:
    return sessionless(encode_call(Sessions.open, False, ttl), machine=SESSIONS)


EXPIRE = sessionless(encode_call(Sessions.expire), machine=SESSIONS)


def renew(session: int) -> Command:
    return sessionless(encode_call(Sessions.renew, session), machine=SESSIONS)


def note(session: int, sequence: int = 1) -> Command:
    return numbered(session, sequence, encode_call(Watcher.note))


class Replica:
    """An applier with its log, fed one entry after the other."""

    def __init__(self, make: Any = Watcher, limits: SessionLimits | None = None) -> None:
        self.log = Log()
        self.limits = limits
        self.make = make
        self.faults: list[FaultReport] = []
        self.applier = Applier(make, limits=limits, on_fault=self.faults.append)

    def one(self, asked: Command, *, after: int = 0, term: int = 1) -> int:
        """The number or truth that a command answers, so many microseconds after the last one."""
        [result] = self.applier.apply(self.log.entry(asked, step=after, term=term))
        assert result.kind is Kind.OK, result
        return int(msgspec.msgpack.decode(result.body))

    def restored(self) -> Applier:
        """One that begins with this one's snapshot."""
        other = Applier(self.make, limits=self.limits)
        other.restore(self.applier.write(self.applier.capture()))
        return other


def test_only_an_expire_command_ends_sessions() -> None:
    """C4: an entry of years later finds the session open; only `expire` looks, and it finds one that was just used."""
    replica = Replica()
    session = replica.one(open_for(SHORTEST_TTL))
    assert replica.one(note(session), after=10**15) == session
    assert replica.one(EXPIRE) == 0


def test_using_a_session_delays_its_expiry() -> None:
    """C6: what a leader of the past proposed ends nobody who was used since, wherever in the log it lands."""
    for use in (note, renew):
        replica = Replica()
        session = replica.one(open_for(2_000))
        assert replica.one(use(session), after=3 * SECOND)
        assert replica.one(EXPIRE, after=SECOND) == 0
        assert replica.one(EXPIRE, after=SECOND) == 1
        assert replica.one(renew(session)) == 0


def test_sessions_do_not_age_between_two_leaders() -> None:
    """A new leader whose clock is an hour ahead ends nobody's session; its own time counts."""
    replica = Replica()
    replica.one(open_for(2_000))
    replica.applier.apply(replica.log.entry(kind=EntryKind.NO_OP, term=2, step=3_600 * SECOND))
    assert replica.one(EXPIRE, term=2, after=SECOND) == 0
    assert replica.one(EXPIRE, term=2, after=SECOND) == 1


def test_session_ended_is_called_once_for_each_session() -> None:
    replica = Replica(limits=SessionLimits(sessions=2))
    first, second = replica.one(open_for(DEFAULT_TTL)), replica.one(open_for(DEFAULT_TTL))
    third = replica.one(open_for(2_000), after=5)  # crowds the first out
    replica.one(sessionless(encode_call(Sessions.close, second), machine=SESSIONS))
    replica.one(sessionless(encode_call(Sessions.close, second), machine=SESSIONS))
    replica.one(EXPIRE, after=2 * SECOND)
    gone = replica.applier.machine.gone
    assert [row[:2] for row in gone] == [(first, 3), (second, 4), (third, 6)]
    assert gone[-1][2] == replica.applier.log_time


class Careless(Machine):
    """Breaks where a session ends."""

    count: int = 0

    @command
    def note(self) -> int:
        return self.count

    def session_ended(self, session: int, context: Context) -> None:
        self.count += 1
        if context.index > 3:
            signal.default_int_handler(signal.SIGINT, None)
        raise ZeroDivisionError


def test_an_exception_in_session_ended_is_reported_and_changes_no_answer() -> None:
    replica = Replica(Careless)
    replica.one(open_for(2_000))
    replica.one(open_for(2_000), after=1)
    assert replica.one(EXPIRE, after=2 * SECOND - 1) == 1
    assert [fault.method for fault in replica.faults] == ["Careless.session_ended"]
    assert replica.applier.machine.count == 0
    with pytest.raises(ApplyStopped):  # as in a command, this node alone has a problem
        replica.one(EXPIRE, after=SECOND)


def test_one_command_expires_a_bounded_number_of_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sessions, "MAX_EXPIRED", 2)
    replica = Replica()
    ids = [replica.one(open_for(3_000 - n)) for n in range(5)]
    assert [replica.one(EXPIRE, after=3 * SECOND) for _ in range(4)] == [2, 2, 1, 0]
    assert [row[0] for row in replica.applier.machine.gone] == ids[::-1]


@pytest.mark.parametrize("ttl", [SHORTEST_TTL - 1, LONGEST_TTL + 1])
def test_the_ttl_of_a_session_has_bounds(ttl: int) -> None:
    [result] = Applier(Watcher).apply(Log().entry(open_for(ttl)))
    assert result.kind is Kind.BAD_COMMAND


def test_closed_sessions_leave_the_expiry_heap() -> None:
    replica = Replica()
    kept = replica.one(open_for(DEFAULT_TTL))
    for _ in range(1_000):
        session = replica.one(open_for(DEFAULT_TTL))
        replica.one(sessionless(encode_call(Sessions.close, session), machine=SESSIONS))
    assert len(replica.applier.sessions._expiry._rows) < 100
    assert replica.one(EXPIRE, after=DEFAULT_TTL * 1_000) == 1
    assert replica.applier.machine.gone[-1][0] == kept


@dataclass
class Slow:
    """A session as one would write it down."""

    ttl: int
    seen: int


Step = tuple[int, int, int]


@pytest.mark.medium
@given(st.lists(st.tuples(st.integers(0, 4), st.integers(0, 5), st.integers(0, 3_000_000)), max_size=60))
def test_expiry_matches_a_simple_model(steps: list[Step]) -> None:
    """Whatever is opened, used, renewed and ended, also on a replica that is restored before each entry."""
    replica, clock, slow = Replica(), 0, dict[int, Slow]()
    term, numbers = 1, dict[int, int]()
    for what, which, after in steps:
        if what == 4:  # another leader
            term += 1
        else:
            clock += after
        open_ = sorted(slow)
        target = open_[which % len(open_)] if open_ else 77
        match what:
            case 0:
                asked = open_for(1_000 + which * 500)
            case 1:
                numbers[target] = numbers.get(target, 0) + 1
                asked = note(target, numbers[target])
            case 2:
                asked = renew(target)
            case _:
                asked = EXPIRE
        restored, entry = replica.restored(), replica.log.entry(asked, step=after, term=term)
        [result] = replica.applier.apply(entry)
        assert restored.apply(entry) == [result]
        assert list(restored.write(restored.capture())) == list(
            replica.applier.write(replica.applier.capture())
        )
        if what == 0:
            slow[value_of(result)] = Slow(1_000_000 + which * 500_000, clock)
        elif what in (1, 2) and target in slow:
            slow[target].seen = clock
        elif what >= 3:
            due = sorted(
                (each.seen + each.ttl, id) for id, each in slow.items() if each.seen + each.ttl <= clock
            )
            assert value_of(result) == len(due)
            ended = [row[0] for row in replica.applier.machine.gone][
                len(replica.applier.machine.gone) - len(due) :
            ]
            assert ended == [id for _, id in due]
            for _, id in due:
                del slow[id]
        assert replica.applier.sessions.count() == len(slow)


class Rooms(Machine):
    """Binds a room to a session, if asked to."""

    rooms: dict[int, str]

    def __init__(self) -> None:
        self.rooms = {}

    @command
    def enter(self, context: Context, room: str) -> int:
        if room:
            self.rooms[context.session] = room
        return 0

    def session_ended(self, session: int, context: Context) -> None:
        self.rooms.pop(session, None)


class CarefulRooms(Rooms):
    """Also knows whether one was bound."""

    @command
    def leave(self, context: Context) -> int:
        del self.rooms[context.session]
        return 0

    def session_ended(self, session: int, context: Context) -> bool:
        return self.rooms.pop(session, None) is not None


def enter(session: int, room: str, sequence: int = 1) -> Command:
    return numbered(session, sequence, encode_call(Rooms.enter, room))


def test_a_returning_client_learns_whether_something_was_bound_to_its_session() -> None:
    replica = Replica(CarefulRooms)
    bound, unbound, left, closed = (replica.one(open_for(SHORTEST_TTL)) for _ in range(4))
    replica.one(enter(unbound, ""))
    for session in (bound, left, closed):
        replica.one(enter(session, "kitchen"))
    replica.one(numbered(left, 2, encode_call(CarefulRooms.leave)))
    replica.one(sessionless(encode_call(Sessions.close, closed), machine=SESSIONS))
    assert replica.one(EXPIRE, after=SECOND) == 3
    back = replica.log.entry(*(enter(session, "hall", 3) for session in (bound, unbound, left, closed)))
    restored = replica.restored()
    assert replica.applier.apply(back) == [LOST, EXPIRED, EXPIRED, EXPIRED]
    assert restored.apply(back) == [LOST, EXPIRED, EXPIRED, EXPIRED]


def test_session_ended_without_a_result_counts_as_a_release() -> None:
    replica = Replica(Rooms)
    bound, unbound = (replica.one(open_for(SHORTEST_TTL)) for _ in range(2))
    replica.one(enter(bound, "kitchen"))
    replica.one(enter(unbound, ""))
    replica.one(EXPIRE, after=SECOND)
    back = replica.log.entry(enter(bound, "hall", 2), enter(unbound, "hall", 2))
    assert replica.applier.apply(back) == [LOST, EXPIRED]


def test_the_memory_of_lost_sessions_is_bounded() -> None:
    replica = Replica(Rooms, SessionLimits(sessions=2))
    lost = []
    for _ in range(5):
        lost.append(replica.one(open_for(SHORTEST_TTL)))
        replica.one(enter(lost[-1], "kitchen"))
    back = replica.log.entry(*(enter(session, "hall", 2) for session in lost[:3]))
    assert replica.applier.apply(back) == [EXPIRED, LOST, LOST]
