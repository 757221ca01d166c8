"""The calls that `HandlerCommands` keeps are bounded in time, in number and in size."""

import pytest

from raftlog import Machine, command, encode_call
from raftlog.core.entry import HANDLER, AuthenticatedCommand
from raftlog.machine.builtin import handler_commands
from raftlog.machine.builtin.handler_commands import origin_of
from raftlog.machine.builtin.idempotency import RETENTION, IdempotencyKeys, key_fields
from raftlog.machine.result import Kind, Result

DONE = Result(Kind.OK, b"\xc0")


class Old(Machine):
    @command
    def book(self, text: str) -> None: ...


class New(Machine):
    @command
    def book(self, text: str, is_urgent: bool = False) -> None: ...


def sent(machine, text, event="e1"):
    body = encode_call(machine.book, text)
    origin = origin_of("confirm", event, machine.book.call, 1)
    return AuthenticatedCommand(*key_fields(f"{event} {body}", b""), 1, 1, body, HANDLER, False, origin)


@pytest.fixture
def keys():
    keys = IdempotencyKeys(100, 1 << 20)
    keys.store(sent(Old, "private"), DONE, 0, machine=Old())
    return keys


def test_only_an_equal_call_for_the_same_event_is_a_repetition(keys) -> None:
    assert keys.admit(sent(New, "private"), 1, machine=New()) == DONE
    assert keys.admit(sent(New, "other"), 1, machine=New()) is None
    assert keys.admit(sent(New, "private", "e2"), 1, machine=New()) is None


def test_a_rejected_command_is_no_repetition(keys) -> None:
    keys.store(sent(Old, "other"), Result(Kind.ERROR), 0, machine=Old())
    assert keys.admit(sent(New, "other"), 1, machine=New()) is None


def test_a_repetition_renews_the_key(keys) -> None:
    for now in (RETENTION - 1, RETENTION + 1):
        assert keys.admit(sent(New, "private"), now, machine=New()) == DONE


def test_arguments_are_kept_until_the_next_event_or_the_expiry(keys) -> None:
    assert b"private" in b"".join(keys.capture(0)())
    keys.store(sent(Old, "later", "e2"), DONE, 0, machine=Old())
    assert b"private" not in b"".join(keys.capture(0)())
    keys.remove_expired(RETENTION)
    assert not list(keys.capture(RETENTION)())


def test_a_call_beyond_the_limit_cannot_be_compared(keys, monkeypatch) -> None:
    monkeypatch.setattr(handler_commands, "_MAX_BYTES", 20)
    keys.store(sent(Old, "x" * 20), DONE, 0, machine=Old())
    assert keys.admit(sent(New, "x" * 20), 1, machine=New()).kind is Kind.BAD_COMMAND
