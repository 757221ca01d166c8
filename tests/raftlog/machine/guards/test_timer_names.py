"""A base of a combined class cannot replace or cancel the timer of an unrelated base."""

from contextlib import suppress
from datetime import timedelta

import pytest

from raftlog import Context, Kind, Machine, command, encode_call
from raftlog.core.versions import SEPARATES_TIMER_NAMES
from tests.support.logs import Replica, sessionless, snapshot

OK, FAULT = Kind.OK, Kind.FAULT


class Seats(Machine):
    @command
    def reserve(self, context: Context, name: str) -> None:
        context.call_after(timedelta(minutes=1), self.release, name=name)

    @command
    def buy(self, context: Context, name: str) -> None:
        context.cancel_timer(name)

    @command
    def release(self) -> None:
        pass


class Upgrades(Seats):
    @command
    def upgrade(self, context: Context, name: str) -> None:
        context.call_after(timedelta(minutes=1), self.downgrade, name=name)

    @command
    def downgrade(self) -> None:
        pass


class Mails(Machine):
    @command
    def remind(self, context: Context, name: str) -> None:
        context.call_after(timedelta(minutes=1), self.send, name=name)

    @command
    def forget(self, context: Context, name: str) -> None:
        context.cancel_timer(name)

    @command
    def send(self) -> None:
        pass


class Theater(Upgrades, Mails):
    @command
    def release(self) -> None:
        super().release()

    @command
    def remind_for_base(self, context: Context, name: str) -> None:
        self.remind(context, name)

    @command
    def close(self, context: Context, name: str) -> None:
        context.cancel_timer(name)

    @command
    def try_buying(self, context: Context, name: str) -> None:
        with suppress(ZeroDivisionError), context.savepoint():
            self.buy(context, name)
            raise ZeroDivisionError


@pytest.mark.parametrize("arrival", ["in one entry", "in separate entries", "between restores"])
@pytest.mark.parametrize(
    "methods, last, pending",
    [
        ("reserve remind", FAULT, ["release"]),
        ("reserve forget", FAULT, ["release"]),
        ("remind buy", FAULT, ["send"]),
        ("reserve remind_for_base", FAULT, ["release"]),
        ("reserve try_buying remind", FAULT, ["release"]),
        ("reserve remind forget", FAULT, ["release"]),
        ("reserve buy remind", OK, ["send"]),
        ("reserve reserve", OK, ["release"]),
        ("reserve upgrade", OK, ["downgrade"]),
        ("upgrade buy", OK, []),
        ("remind close", OK, []),
    ],
)
def test_only_a_related_class_may_change_a_timer(methods, last, pending, arrival):
    replica = Replica(Theater)
    commands = [sessionless(encode_call(getattr(Theater, name), "ada")) for name in methods.split()]
    for batch in [commands] if arrival == "in one entry" else [[each] for each in commands]:
        results = replica.applier.apply(replica.log.entry(*batch))
        if arrival == "between restores":
            replica.applier.restore(snapshot(replica.applier))
    assert results[-1].kind is last
    assert [timer.method for timer in replica.applier.timers.pending()[1]] == pending


def test_the_error_names_both_bases_and_the_remedy():
    replica, faults = Replica(Theater), []
    replica.applier._runner.on_fault = faults.append
    replica.call(Theater.reserve, "ada")
    assert replica.call(Theater.remind, "bob").kind is OK
    replica.call(Theater.remind, "ada")
    with pytest.raises(TypeError, match=r"Mails replaces the timer 'ada', .* Seats.release: .* different"):
        raise faults[0].cause


def test_an_earlier_level_replays_the_replacement():
    replica = Replica(Theater, level=SEPARATES_TIMER_NAMES - 1)
    assert [replica.call(method, "ada").kind for method in (Theater.reserve, Theater.remind)] == [OK, OK]
    assert [timer.method for timer in replica.applier.timers.pending()[1]] == ["send"]
