"""`set_time`: sets the time that a plain instance of a state machine sees in a unit test."""

from datetime import datetime

from raftlog.core.versions import LEVEL
from raftlog.machine.guards.plain_calls import set_instance_time
from raftlog.machine.optional.protocols import LogClock, ReadsLogClock
from raftlog.machine.timer_requests import microseconds_of_date
from raftlog.machine.typed_machine import Machine


def set_time(machine: Machine, now: datetime) -> None:
    """Stop the clocks of one plain instance at `now`, until the next call of this function.

    The instance's commands and queries get that time from `datetime.now()`, `time.time()`, `time.monotonic()` and the
    like, and from a `Context` that has no `log_time` of its own. The test's own clocks, other instances and copies are
    not affected. No timer fires: to test timers, use `advance_time` of the fixture `raft_cluster`.

    Raises:
        TypeError: `machine` is no instance of a `Machine`, or its class saves its state with its own code.
        ValueError: `now` has no time zone, or is not after 1970.

    Example:
        shop = Shop()
        set_time(shop, datetime(2030, 1, 1, tzinfo=UTC))
        shop.place("ann")
    """
    if not isinstance(machine, Machine):
        raise TypeError(f"set_time takes an instance of a Machine, not {machine!r}")
    if machine._raftlog_plan is None:
        raise TypeError(
            f"raftlog does not see the direct calls of {machine.name}, which saves its own state: pass "
            "Context(log_time=...) to its commands, or use time-machine"
        )
    if not isinstance(now, datetime):
        raise TypeError(f"set_time takes a datetime, not {type(now).__name__}")
    if now.utcoffset() is None or now.timestamp() <= 0:
        raise ValueError(f"set_time takes a time after 1970 with a time zone, such as tzinfo=UTC, not {now}")
    micros = microseconds_of_date(now, LEVEL)
    set_instance_time(machine, micros)
    if isinstance(machine, ReadsLogClock):
        machine.attach_log_clock(LogClock(micros, micros))
