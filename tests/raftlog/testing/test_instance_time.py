"""`set_time` reaches every clock of one plain instance, and nothing else."""

import gc
import time
from datetime import UTC, datetime, timedelta

import pytest

from raftlog import Context, Machine, Table, command, query
from raftlog.machine.guards import plain_calls
from raftlog.testing import set_time
from statemachines.kv import KeyValue

NOON = datetime(2001, 2, 3, 12, tzinfo=UTC)
LATER = NOON + timedelta(hours=1)


class Tickets(Machine):
    opened: datetime | None = None
    since: float = 0.0

    @command
    def open(self) -> None:
        self.opened, self.since = datetime.now(UTC), time.monotonic()

    @command
    def stamp(self, context: Context) -> tuple[datetime, datetime]:
        return context.now, datetime.now(UTC)

    @query
    def age(self) -> float:
        return time.monotonic() - self.since

    @query
    def now(self) -> datetime:
        return datetime.now(UTC)


class StoredTickets(Tickets):
    rows: Table[int, str]


@pytest.mark.parametrize("cls", [Tickets, StoredTickets])
def test_commands_and_queries_see_the_time(cls):
    tickets = cls()
    set_time(tickets, NOON)
    tickets.open()
    set_time(tickets, LATER)
    assert (tickets.opened, tickets.now(), tickets.age()) == (NOON, LATER, 3600)
    assert min(cls().now(), datetime.now(UTC)).year > 2020


def test_a_context_gets_the_time_unless_it_has_its_own():
    tickets, context = Tickets(), Context()
    for now in (NOON, LATER):
        set_time(tickets, now)
        assert tickets.stamp(context) == (now, now)
    assert tickets.stamp(Context(log_time=NOON)) == (NOON, NOON)


class Tokens(KeyValue):
    issued: int = 0


def test_a_ttl_counts_down():
    with pytest.raises(TypeError, match="saves its own state"):
        set_time(KeyValue(), NOON)
    store = Tokens()
    set_time(store, NOON)
    store.put_with_ttl(Context(), "token", b"x", timedelta(hours=3))
    set_time(store, LATER)
    assert store.get_entry("token").ttl == 2 * 3600 * 1000


def test_the_time_ends_with_its_instance():
    set_time(tickets := Tickets(), NOON)
    key = id(tickets)
    del tickets
    gc.collect()
    assert key not in plain_calls._times


@pytest.mark.parametrize(
    "machine, now, error",
    [
        (Tickets, NOON, TypeError),
        (Tickets(), 1_000, TypeError),
        (Tickets(), NOON.replace(tzinfo=None), ValueError),
        (Tickets(), NOON.replace(year=1960), ValueError),
    ],
)
def test_wrong_arguments_are_rejected(machine, now, error):
    with pytest.raises(error, match="set_time takes"):
        set_time(machine, now)
