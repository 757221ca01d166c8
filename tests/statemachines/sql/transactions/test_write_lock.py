"""The write lock: order, sharing, time limits and abandoned waiters."""

import pytest

from raftlog.extend import AnswerLater
from statemachines.sql.errors import Outdated
from statemachines.sql.transactions.write_lock import MAX_HOLD_SECONDS, MAX_IDLE_SECONDS, WriteLock


class Lock(WriteLock):
    def __init__(self) -> None:
        super().__init__()
        self.woken: list[int] = []
        self.dismissed: list[int] = []

    def queue(self, transaction: int, *, shared: bool = False) -> AnswerLater:
        with pytest.raises(AnswerLater) as later:
            self.acquire(transaction, shared=shared)
        later.value.wait(
            lambda dismiss=False: (self.dismissed if dismiss else self.woken).append(transaction)
        )
        return later.value


def test_autocommit_writes_share_the_lock_and_starve_no_transaction() -> None:
    lock = Lock()
    lock.acquire(1, shared=True)
    lock.acquire(2, shared=True)
    lock.queue(3)
    lock.queue(4, shared=True)
    lock.queue(5)
    lock.queue(6, shared=True)
    for released, woken in (1, []), (2, [3]), (3, [4, 6]), (4, []), (6, [5]):
        lock.woken.clear()
        lock.release(released)
        assert lock.woken == woken


@pytest.mark.parametrize("is_busy, seconds", [(False, MAX_IDLE_SECONDS), (True, MAX_HOLD_SECONDS)])
def test_a_holder_is_evicted_at_its_limit_however_many_wait(is_busy: bool, seconds: int) -> None:
    lock = Lock()
    lock.acquire(1)
    for _ in range(seconds):
        assert not lock.woken
        timers = [lock.queue(each) for each in (2, 3, 4)]
        if is_busy:
            lock.acquire(1)
        for timer in timers:
            timer.on_timeout()
    assert lock.woken == [2]


def test_the_request_of_an_abandoned_waiter_fails_instead_of_acquiring_the_lock() -> None:
    lock = Lock()
    lock.acquire(1)
    lock.queue(2)
    lock.abandon(2)
    assert lock.woken == [2]
    lock.release(1)
    with pytest.raises(Outdated):
        lock.acquire(2)
    lock.acquire(3)


def test_a_transaction_waits_for_the_last_lease_and_makes_leases_rarer() -> None:
    lock = Lock()

    def write() -> bool:
        lock.acquire(1, shared=True)
        has_lease = lock.grant_lease()
        lock.release(1)
        return has_lease

    assert [write() for _ in range(16)] == [False] * 15 + [True]
    early = lock.queue(2)
    lock.abandon(2)
    assert write()
    late = lock.queue(3)
    early.on_timeout()
    assert 3 not in lock.woken
    late.on_timeout()
    assert 3 in lock.woken
    lock.acquire(3)
    lock.release(3)
    assert not any(write() for _ in range(100))


def test_waiters_must_ask_again_after_two_evictions_in_a_row() -> None:
    lock = Lock()
    lock.acquire(1)
    lock.queue(2)
    lock.queue(3)
    for _ in range(2 * MAX_IDLE_SECONDS):
        lock.queue(4).on_timeout()
    assert (lock.woken, lock.dismissed) == ([2], [3, 4])
    lock.acquire(4)
