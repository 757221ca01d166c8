"""The delay and the date of a timer need a unit, except in the replay of older entries."""

from datetime import timedelta

import pytest

from raftlog import Context, Machine, check_machine, command
from raftlog.core.versions import REQUIRES_UNITS

NOW = 1_800_000_000_000_000


class Alarm(Machine):
    @command
    def set(self, context: Context) -> None:
        context.call_after(600, self.ring)

    @command
    def ring(self) -> None: ...


@pytest.mark.parametrize(
    "delay, micros", [("10min", 600_000_000), ("1.5ms", 1500), (timedelta(microseconds=9), 9), (0, 0)]
)
def test_a_delay_is_a_timedelta_a_text_or_zero(delay, micros):
    context = Context(log_time=NOW)
    context.call_after(delay, Alarm.ring)
    assert [change.due - NOW for change in context.timer_changes] == [micros]


@pytest.mark.parametrize("delay", [600, 1.5, 600_000_000, -1])
def test_a_bare_number_is_rejected_with_advice(delay):
    with pytest.raises(TypeError, match=rf"timedelta\(seconds={delay}\)"):
        Context().call_after(delay, Alarm.ring)


def test_a_text_needs_a_unit_too():
    with pytest.raises(ValueError, match="is not a duration"):
        Context().call_after("600", Alarm.ring)


@pytest.mark.parametrize("date", [NOW // 10**6, NOW + 600])
def test_a_date_is_a_datetime(date):
    with pytest.raises(TypeError, match=r"context\.now \+ timedelta"):
        Context(log_time=NOW).call_at(date, Alarm.ring)


def test_older_entries_keep_their_microseconds_and_their_errors():
    context = Context(log_time=NOW, level=REQUIRES_UNITS - 1)
    Alarm().set(context)
    context.call_at(NOW + 900, Alarm.ring)
    assert [change.due - NOW for change in context.timer_changes] == [600, 900]
    with pytest.raises(
        TypeError, match=r"^a timer takes whole microseconds or a timedelta such as .*, not str$"
    ):
        context.call_after("10min", Alarm.ring)


def test_check_machine_finds_a_bare_number():
    with pytest.raises(AssertionError, match="bare number 600"):
        check_machine(Alarm)


def test_an_option_of_a_timer_is_not_mistaken_for_an_argument():
    class Guests(Machine):
        @command
        def greet(self, name: str = "") -> None: ...

    with pytest.raises(TypeError, match="pass that argument by position"):
        Context().call_after(timedelta(seconds=1), Guests.greet, name="ada")
    for context, arguments in ((Context(), ["ada"]), (Context(level=11), [])):
        context.call_after(timedelta(seconds=1), Guests.greet, *arguments, name="greeting")
        assert [change.name for change in context.timer_changes] == ["greeting"]
