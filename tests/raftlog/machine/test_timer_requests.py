"""A bare number keeps counting microseconds, and is reported if it looks like seconds."""

from datetime import timedelta

import pytest

from raftlog import Context, Machine, check_machine, command, encode_call
from raftlog.machine import timer_requests
from statemachines.kv import KeyValue

NOW = 1_800_000_000_000_000


class Alarm(Machine):
    @command
    def set(self, context: Context) -> None:
        context.call_after(900, self.ring)

    @command
    def ring(self) -> None: ...


@pytest.fixture(autouse=True)
def no_earlier_warnings(monkeypatch):
    monkeypatch.setattr(timer_requests, "_warned_lines", set())


def test_a_small_number_is_reported_once_with_its_line(caplog):
    context = Context(log_time=NOW)
    for _ in range(2):
        Alarm().set(context)
    assert [change.due - NOW for change in context.timer_changes] == [900, 900]
    [message] = caplog.messages
    assert message.startswith(f"{__file__}:{Alarm.set.function.__code__.co_firstlineno + 2}: ")
    assert "0.9 ms" in message
    assert "timedelta(seconds=900)" in message


def test_the_warning_is_no_side_effect(caplog):
    check_machine(Alarm, [encode_call(Alarm.set)])
    assert len(caplog.messages) == 1


@pytest.mark.parametrize("date", [NOW // 10**6, NOW // 1000, NOW + 900])
def test_a_date_in_another_unit_is_reported(caplog, date):
    Context(log_time=NOW).call_at(date, Alarm.ring)
    assert "pass a datetime" in caplog.text


def test_clear_times_and_ready_made_classes_are_not_reported(caplog):
    context = Context(log_time=NOW)
    for delay in (0, 1_000_000, timedelta(microseconds=900)):
        context.call_after(delay, Alarm.ring)
    context.call_at(NOW + 1_000_000, Alarm.ring)
    KeyValue().put_with_ttl(context, "key", b"", 5)
    assert len(context.timer_changes) == 5
    assert not caplog.messages


def test_a_float_is_rejected_with_advice():
    with pytest.raises(TypeError, match=r"timedelta\(seconds="):
        Context().call_after(1.5, Alarm.ring)
