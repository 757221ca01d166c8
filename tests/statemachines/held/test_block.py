"""`async with held(...)`, `holder_of` and `watch_holder` on a simulated cluster."""

import asyncio
import copy
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from raftlog import CallFailed, CallUnknown, Client, SessionLost
from statemachines.held import Holder, LockBusy, LockLost, held, holder_of, watch_holder
from statemachines.lock import Lock, Locks
from tests.statemachines.held.waiters import enter, locks_test, now, until_waiting
from tests.support.cluster import SimulatedCluster, client_of, leader_of
from tests.support.polling import until


def cut_off(world: SimulatedCluster, name: str) -> None:
    world.network.isolate(name, [host.name for host in world.hosts])


class Tampered:
    """A client whose calls go through `around`, which gets the method's name, the flags and the real call."""

    def __init__(self, client: Client, around: Callable[..., Awaitable[Any]]) -> None:
        self._client, self._around = client, around

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    async def call(self, method: Any, *args: Any, **flags: Any) -> Any:
        return await self._around(method.name, flags, lambda: self._client.call(method, *args, **flags))


@pytest.mark.medium
@locks_test
async def test_waiters_get_the_lock_in_their_order_at_once_and_do_not_poll(world: SimulatedCluster) -> None:
    calls: Counter[str] = Counter()

    async def count(name: str, flags: Any, call: Any) -> Any:
        calls[name] += 1
        return await call()

    async with client_of(world, "ann") as ann, client_of(world, "bob", session=False) as bob:
        async with held(ann, "a", ttl=3):
            waiters = []
            for number in range(6):
                waiters.append(asyncio.create_task(enter(Tampered((ann, bob)[number % 2], count))))
                await until_waiting(ann, number + 1)
            calls.clear()
            await asyncio.sleep(20)
            assert not calls
        released = now()
        turns = await asyncio.gather(*waiters)
        assert [token for token, _ in turns] == [2, 3, 4, 5, 6, 7]
        assert turns[-1][1] - released < 0.5
        assert await ann.call(Locks.look, "a") == Lock()


@pytest.mark.medium
@locks_test
async def test_a_holder_that_is_cut_off_has_ended_before_the_next_begins(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann, client_of(world, "bob") as bob:
        told = []
        with pytest.raises(LockLost, match="not renewed in time"):  # noqa: PT012
            async with held(ann, "a", ttl=5, on_lost=lambda: told.append(now())) as lock:
                waiter = asyncio.create_task(enter(bob))
                await asyncio.sleep(7)
                cut_off(world, "ann")
                cut = now()
                await asyncio.Event().wait()
        token, began = await waiter
        assert cut + 3.4 < told[0] < began < cut + 5.1
        assert (lock.lost, lock.remaining, token) == (True, 0, lock.token + 1)
        assert asyncio.current_task().cancelling() == 0


@pytest.mark.medium
@locks_test
async def test_the_lease_counts_from_before_the_request(world: SimulatedCluster) -> None:
    async def answer_late(name: str, flags: Any, call: Any) -> Any:
        answer = await call()
        await asyncio.sleep(2)
        return answer

    async with client_of(world, "ann") as ann:
        sent = now()
        async with held(Tampered(ann, answer_late), "a", ttl=10) as lock:
            assert lock.valid_until == pytest.approx(sent + 9)
            await asyncio.sleep(2.5)
            assert lock.valid_until == pytest.approx(sent + 11, abs=0.1)
        with pytest.raises(CallFailed, match="raise its ttl"):
            await enter(Tampered(ann, answer_late), ttl=3)


@locks_test
async def test_a_suspended_machine_loses_the_lock_though_its_timers_stood_still(
    world: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    slept = 0
    monkeypatch.setattr(asyncio.get_running_loop(), "has_virtual_time", False)
    monkeypatch.setattr("statemachines.held.lease_keeper.boot_time", lambda: now() + slept)
    async with client_of(world, "ann") as ann:
        with pytest.raises(LockLost):  # noqa: PT012
            async with held(ann, "a", ttl=600):
                await asyncio.sleep(1)
                slept, woke = 3600, now()
                await asyncio.Event().wait()
        assert now() - woke < 0.5


@pytest.mark.medium
@locks_test
async def test_the_lock_outlasts_leaders_and_sessions(world: SimulatedCluster) -> None:
    async with client_of(world, "ann", session_ttl=1) as ann, client_of(world, "bob", session_ttl=1) as bob:
        async with held(ann, "a") as lock:
            await ann.call(Locks.acquire, "other", "ann", "10min", bound=True)
            waiter = asyncio.create_task(enter(bob))
            for _ in range(2):
                await asyncio.sleep(4)
                leader = leader_of(world)
                await leader.crash()
                await asyncio.sleep(5)
                await leader.start()
            cut_off(world, "ann")
            cut_off(world, "bob")
            await asyncio.sleep(4)
            world.network.heal()
            await asyncio.sleep(35)
            assert await holder_of(bob, "other") is None, "the session was not lost"
            assert not waiter.done()
        assert (await waiter)[0] > lock.token


@pytest.mark.medium
@locks_test
async def test_a_waiter_outlasts_an_outage_but_not_its_client(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann, held(ann, "a", ttl=600):
        async with client_of(world, "bob") as bob:
            waiter = asyncio.create_task(enter(bob))
            await until_waiting(ann, 1)
            cut_off(world, "bob")
            await asyncio.sleep(50)
            world.network.heal()
            await asyncio.sleep(10)
            assert (await ann.call(Locks.holding, "a")).waiting == 1
            assert not waiter.done()
        with pytest.raises(CallFailed, match="closed"):
            await waiter


@locks_test
async def test_giving_up_leaves_nothing_behind(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann, held(ann, "a", value="first"):
        for timeout in (0, 2):
            began = now()
            with pytest.raises(LockBusy, match="held by 'first'"):
                await enter(ann, value="first", timeout=timeout)
            assert now() - began == pytest.approx(timeout, abs=0.1)
            assert (await ann.call(Locks.look, "a")).waiting == ()


@pytest.mark.medium
@pytest.mark.parametrize("contended", [False, True])
@locks_test
async def test_cancelling_at_any_moment_leaves_nothing_behind(
    world: SimulatedCluster, contended: bool
) -> None:
    async with client_of(world, "ann") as ann:
        await enter(ann)
        for step in range(200):
            other = await ann.call(Locks.acquire, "a", "other", "9s") if contended else None
            entered = asyncio.Event()

            async def hold(entered: asyncio.Event = entered) -> None:
                async with held(ann, "a"):
                    entered.set()
                    await asyncio.Event().wait()

            task = asyncio.create_task(hold())
            asyncio.get_running_loop().call_later(step / 1000, task.cancel)
            if other is not None:
                await asyncio.sleep(0.02)
                await ann.call(Locks.release, "a", other.token)
            await asyncio.wait([task])
            assert task.cancelled()
            assert await ann.call(Locks.look, "a") == Lock(), step
            if entered.is_set():
                break
        assert 0 < step < 199


@locks_test
async def test_lost_answers_are_asked_for_again(world: SimulatedCluster) -> None:
    errors = [CallUnknown("acquire: lost"), SessionLost("acquire: lost")]

    async def lose(name: str, flags: Any, call: Any) -> Any:
        answer = await call()
        if name == "acquire" and errors:
            raise errors.pop()
        return answer

    async with client_of(world, "ann") as ann:
        assert (await enter(Tampered(ann, lose)))[0] == 1
        errors = [CallUnknown("acquire: lost")] * 3
        with pytest.raises(CallUnknown):
            await enter(Tampered(ann, lose))
        assert await holder_of(ann, "a") is None


@locks_test
async def test_a_late_request_to_wait_does_not_shorten_the_lease(world: SimulatedCluster) -> None:
    late = []

    async def delay(name: str, flags: Any, call: Any) -> Any:
        if flags.get("wait") and not late:
            late.append(call)
            raise CallUnknown("acquire: no answer")
        return await call()

    async with client_of(world, "ann") as ann:
        await ann.call(Locks.acquire, "a", "other", "200ms")
        async with held(Tampered(ann, delay), "a", ttl=60) as lock:
            await late[0]()
            await asyncio.sleep(5)
            assert (await ann.call(Locks.renew, "a", lock.token, "1min")).token == lock.token


@locks_test
async def test_a_dead_waiter_delays_the_next_by_seconds_and_is_never_the_leader(
    world: SimulatedCluster,
) -> None:
    async with AsyncExitStack() as stack:
        ann, bob, eve = [await stack.enter_async_context(client_of(world, n)) for n in ("ann", "bob", "eve")]
        leaders = watch_holder(ann, "a")
        assert await anext(leaders) is None
        async with held(ann, "a", value="10.0.0.1:80"):
            assert await anext(leaders) == await holder_of(bob, "a") == Holder("10.0.0.1:80", 1)
            dead = asyncio.create_task(enter(bob, ttl=600))
            await until_waiting(ann, 1)
            cut_off(world, "bob")
            living = asyncio.create_task(stack.enter_async_context(held(eve, "a", value="e#ve")))
            await until_waiting(ann, 2)
        released = now()
        assert await anext(leaders) is None
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.5):
                await anext(leaders)
        assert await anext(leaders) == Holder("e#ve", 3)
        assert now() - released < 2.5
        await living
        dead.cancel()
        await asyncio.wait([dead])


@locks_test
async def test_without_events_waiters_poll(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann:
        await ann.call(Locks.acquire, "a", "other", "3s")
        began = now()
        assert (await enter(ann.options(deadline=2)))[1] - began < 3.6


@locks_test
async def test_the_lock_is_kept_at_least_so_long(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann:
        began = now()
        async with held(ann, "a", ttl=2, at_least=10):
            await asyncio.sleep(1)
        await asyncio.sleep(began + 9.9 - now())
        with pytest.raises(LockBusy):
            await enter(ann, timeout=0)
        await asyncio.sleep(0.2)
        await enter(ann, timeout=0)


@pytest.mark.medium
@locks_test
async def test_a_loss_is_told_however_the_block_ends(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann:
        with pytest.raises(LockLost, match="cluster has ended"):
            async with held(ann, "a") as lock:
                await ann.call(Locks.release, "a", lock.token)
        with pytest.raises(KeyError, match="was lost"):  # noqa: PT012
            async with held(ann, "a", interrupt=False) as lock:
                await ann.call(Locks.release, "a", lock.token)
                await until(lambda: lock.lost)
                await asyncio.sleep(1)
                raise KeyError
        with pytest.raises(LockLost, match="'outer'"):
            async with held(ann, "outer") as lock, held(ann, "a"):
                await asyncio.gather(ann.call(Locks.release, "outer", lock.token), asyncio.sleep(60))
        assert await holder_of(ann, "a") is None


@pytest.mark.parametrize(
    "options",
    [
        {"name": ""},
        {"name": "\udcff"},
        {"ttl": 15e6},
        {"ttl": float("nan")},
        {"timeout": -1},
        {"at_least": -1},
    ],
)
def test_senseless_arguments_are_refused(options: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=r"seconds|name"):
        held(Client(["127.0.0.1:1"]), **{"name": "a", **options})


@locks_test
async def test_a_task_that_holds_the_lock_is_rejected_at_once(world: SimulatedCluster) -> None:
    async with client_of(world, "ann") as ann, client_of(world, "bob") as bob:
        async with held(ann, "a") as lock, held(ann, "other"):
            began = now()
            for client in (ann, ann.options(deadline=60), bob):
                with pytest.raises(LockBusy, match="not reentrant") as nested:
                    await enter(client)
            assert now() - began < 1
            assert str(copy.copy(nested.value)) == str(nested.value)
            waiter = asyncio.create_task(enter(ann))
            await until_waiting(ann, 1)
        assert (await waiter)[0] > lock.token
        # After the block, the task may wait for the rest of its own lease.
        _, began = await enter(ann, at_least=3)
        assert (await enter(ann))[1] - began > 2
