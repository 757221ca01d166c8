"""`SimLoop`: virtual time, the order of callbacks, leaked tasks and deadlocks."""

import asyncio
import sys
import textwrap
import threading
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.testing.determinism_guard import outside
from raftlog.testing.loop import SimDeadlock, SimLeak, SimLoop, SimTimeLimit, run
from tests.support.processes import program_output

pytestmark = pytest.mark.virtual_time


@pytest.mark.virtual_time_limit(None)
async def test_time_jumps_to_the_next_timer() -> None:
    seen = []
    for delay in (1.5, 0.000_001, 86_400.0 * 365):
        await asyncio.sleep(delay)
        seen.append(asyncio.get_running_loop().micros)
    assert seen == [1_500_000, 1_500_001, 1_500_001 + 86_400 * 365 * 1_000_000]


@given(st.lists(st.integers(0, 20), max_size=40))
def test_timers_fire_by_time_and_then_in_the_order_they_were_set(delays: list[int]) -> None:
    async def main() -> list[tuple[int, int]]:
        fired: list[tuple[int, int]] = []
        for order, delay in enumerate(delays):
            asyncio.get_running_loop().call_later(delay / 1e6, lambda *at: fired.append(at), delay, order)
        await asyncio.sleep(1)
        return fired

    assert run(main()) == sorted((delay, order) for order, delay in enumerate(delays))


@pytest.mark.virtual_time_limit(None)
@given(st.lists(st.floats(0, 1e6), min_size=1, max_size=20))
def test_a_timer_never_fires_before_its_microsecond(delays: list[float]) -> None:
    async def main() -> None:
        for delay in delays:
            due = round((asyncio.get_running_loop().time() + delay) * 1e6)
            await asyncio.sleep(delay)
            assert asyncio.get_running_loop().micros >= due

    run(main())


async def test_an_aborted_group_cancels_its_tasks_in_creation_order() -> None:
    ended: list[int] = []

    async def wait(number: int) -> None:
        try:
            await asyncio.sleep(1_000)
        finally:
            ended.append(number)

    async def abort() -> None:
        async with asyncio.TaskGroup() as group:
            for number in range(40):
                group.create_task(wait(number))
            await asyncio.sleep(1)
            raise KeyError

    with pytest.raises(ExceptionGroup):
        await abort()
    assert ended == list(range(40))


@pytest.mark.medium
def test_equal_programs_run_equally_under_any_hash_seed() -> None:
    program = textwrap.dedent(
        """
        import asyncio, random
        from raftlog.testing.loop import run

        async def main():
            seen, draw = [], random.Random(7)
            async def work(name):
                for _ in range(5):
                    await asyncio.sleep(draw.random())
                    seen.append((asyncio.get_running_loop().micros, name, asyncio.current_task().get_name()))
            async with asyncio.TaskGroup() as group:
                for name in ["a", "b", "c", "dd", "eee"]:
                    group.create_task(work(name))
                done, pending = await asyncio.wait([asyncio.create_task(work(str(n))) for n in range(20)])
                seen.append([task.get_name() for task in done])
            print(seen)

        run(main())
        """
    )
    runs = {
        program_output(
            [sys.executable, "-c", program], env={"PYTHONHASHSEED": seed, "PYTHONPATH": ":".join(sys.path)}
        )
        for seed in ("1", "2", "3")
    }
    assert len(runs) == 1


def test_a_deadlock_error_names_the_waiting_tasks() -> None:
    async def for_ever() -> None:
        await asyncio.get_running_loop().create_future()

    async def main() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(for_ever(), name="the consumer")

    with pytest.raises(SimDeadlock, match=r"the consumer: .*for_ever") as caught:
        run(main(), seed=42)
    assert "under seed 42" in caught.value.__notes__[0]


def test_a_leaked_task_is_named() -> None:
    async def for_ever() -> None:
        await asyncio.sleep(1_000)

    async def main() -> None:
        _ = asyncio.get_running_loop().create_task(for_ever(), name="an orphan")
        await asyncio.sleep(1)

    with pytest.raises(SimLeak, match="an orphan"):
        run(main())


def test_an_unretrieved_task_exception_fails_the_run() -> None:
    async def fail() -> None:
        raise ValueError("nobody looked")

    async def main() -> None:
        _ = asyncio.get_running_loop().create_task(fail())
        await asyncio.sleep(1)

    with pytest.raises(ValueError, match="nobody looked"):
        run(main())


async def _connect() -> None:
    await asyncio.open_connection("localhost", 1)


async def _thread() -> None:
    await asyncio.to_thread(print)


async def _process() -> None:
    await asyncio.create_subprocess_exec("true")


@pytest.mark.parametrize("escape", [_connect(), _thread(), _process()], ids=["socket", "thread", "process"])
def test_threads_and_real_io_are_refused(escape: Coroutine[Any, Any, None]) -> None:
    with pytest.raises(RuntimeError, match="inside a simulation: use the port's simulated implementation"):
        run(escape)


async def test_other_threads_may_not_call_in() -> None:
    loop, caught = asyncio.get_running_loop(), list[BaseException]()

    def call_in() -> None:
        try:
            loop.call_soon_threadsafe(print)
        except RuntimeError as error:
            caught.append(error)

    other = threading.Thread(target=call_in)
    with outside():
        other.start()
        other.join()
    assert "another thread" in str(caught[0])


@pytest.mark.virtual_time_limit(7_200)
async def test_a_timeout_takes_virtual_time_only() -> None:
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(3_600):
            await asyncio.sleep(7_200)
    assert asyncio.get_running_loop().time() == 3_600


@pytest.mark.virtual_time_limit(None)
def test_a_loop_without_a_time_limit_runs_for_years() -> None:
    assert run(asyncio.sleep(1e8, "woken")) == "woken"


def test_the_time_limit_cannot_be_caught_and_leaves_time_for_cleanup() -> None:
    loop, cleaned_up_at = SimLoop(), []
    loop.time_limit = 10

    async def poll() -> None:
        try:
            while True:
                with suppress(Exception):
                    await asyncio.sleep(1)
        finally:
            await asyncio.sleep(2)
            cleaned_up_at.append(loop.time())

    with pytest.raises(SimTimeLimit, match=r"at 10\.000000 s .* limit of 10 s.*\n  task \d+: \S*poll \("):
        run(poll(), loop=loop)
    assert cleaned_up_at == [12]


def test_cleanup_that_never_ends_also_reaches_the_time_limit() -> None:
    loop = SimLoop()
    loop.time_limit = 10

    async def ignore_cancellation() -> None:
        while True:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(1)

    with pytest.raises(SimTimeLimit, match=r"at 20\.000000 s"):
        run(ignore_cancellation(), loop=loop)
