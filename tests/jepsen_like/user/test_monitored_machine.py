"""Wrappers around a user's machine, by which the simulator observes it, pass on the end of a session."""

from collections.abc import Callable
from typing import Any

import pytest

from jepsen_like.user.monitored_machine import SMALL_STATE, monitored_machines
from raftlog import Context, Kind, Machine, encode_call, query
from raftlog.checks.replay import stepped_factory
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS
from tests.support.logs import Log, sessionless, value_of


class Door(Machine):
    """Remembers who has left."""

    left: list[int]

    def __init__(self) -> None:
        self.left = []

    def session_ended(self, session: int, context: Context) -> None:
        self.left.append(session)


@pytest.mark.parametrize(
    "around",
    [lambda: monitored_machines(Door, pytest.fail), lambda: stepped_factory(Door, lambda *_: _[3]())],
    ids=["run", "audit"],
)
def test_a_wrapped_machine_is_notified_when_a_session_ends(around: Callable[[], Callable[[], Any]]) -> None:
    log, applier = Log(), Applier(around())
    [opened] = applier.apply(log.entry(sessionless(encode_call(Sessions.open), machine=SESSIONS)))
    session = value_of(opened)
    applier.apply(log.entry(sessionless(encode_call(Sessions.close, session), machine=SESSIONS)))
    assert applier.machine.inner.left == [session]


def test_a_state_that_is_too_large_to_compare_does_not_look_changed_by_a_query() -> None:
    class Long(Machine):
        text: str = "x" * SMALL_STATE

        @query
        def length(self) -> int:
            return len(self.text)

    machine = monitored_machines(Long, pytest.fail)()
    for _ in range(2):
        assert machine.query(encode_call(Long.length)).kind is Kind.OK
