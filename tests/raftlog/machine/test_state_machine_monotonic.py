"""`Context.monotonic` leaves out the time between two leaders, so that a wrong clock ends no lease."""

from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import encode_call
from raftlog.machine.method import command
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from raftlog.past.levels import RELEASE_0_2
from statemachines.lock import Lease, Locks
from tests.support.logs import Log, feed, sessionless, value_of

SECOND, DAY = 1_000_000, 86_400_000_000


class Watch(Machine):
    """Tells the time."""

    @command
    def read(self, context: Context) -> int:
        assert context.log_time == context.monotonic + context.left_out
        return context.monotonic


READ = sessionless(encode_call(Watch.read))


def test_monotonic_time_stops_between_two_leaders() -> None:
    log, applier = Log(), Applier(Watch)

    def read(after: int, term: int) -> int:
        return value_of(applier.apply(log.entry(READ, step=after, term=term))[0])

    first = read(0, term=1)
    assert read(3 * SECOND, term=1) == first + 3 * SECOND
    assert read(DAY, term=2) == first + 3 * SECOND
    assert read(2 * SECOND, term=2) == first + 5 * SECOND
    restored = Applier(Watch)
    restored.restore(applier.write(applier.capture()))
    later = [log.entry(READ, step=SECOND, term=2), log.entry(READ, step=DAY, term=3)]
    assert feed(restored, later) == feed(applier, later)
    assert restored.digest == applier.digest


def test_monotonic_is_log_time_at_earlier_feature_levels() -> None:
    """So times that earlier releases have stored go on to mean the same."""
    log, applier = Log(), Applier(Watch, versions=Versions(RELEASE_0_2 - 1, 1))
    entries = [log.entry(READ, step=DAY, term=term) for term in (1, 2)]
    assert [value_of(result) for [result] in feed(applier, entries)] == [each.log_time for each in entries]
    applier.apply(log.rise(term=2))
    after = [log.entry(READ, step=DAY, term=term) for term in (2, 3)]
    assert [value_of(result) for [result] in feed(applier, after)] == [after[0].log_time] * 2


def test_a_lease_outlives_a_jump_of_log_time_between_leaders() -> None:
    log, applier = Log(), Applier(Locks)

    def ask(name: str, *, after: int, term: int) -> object:
        body = encode_call(Locks.acquire, "reports", name, "1h")
        [result] = applier.apply(log.entry(sessionless(body), step=after, term=term))
        return Locks.acquire.call.decode_result(result.body) if not result.kind else result.body

    lease = ask("first", after=0, term=1)
    for term in (2, 3):
        assert b"Held" in ask("second", after=DAY, term=term)
    assert applier.machine.look("reports").lease.ends == lease.ends + 2 * DAY, "people read dates"
    assert ask("second", after=3_600 * SECOND, term=3) == Lease(
        "second", 2, lease.ends + 2 * DAY + 3_600 * SECOND
    )
