"""Handlers run on their own thread."""

import asyncio
import sys
import threading

import pytest

from raftlog.server.handlers.loop import HandlerLoop


@pytest.mark.asyncio
async def test_a_blocking_handler_leaves_the_nodes_loop_free_and_ends_after_its_cancellation():
    loop, has_begun, is_released = HandlerLoop(), threading.Event(), threading.Event()

    async def block():
        has_begun.set()
        is_released.wait()
        await asyncio.Event().wait()

    ended, cancel = loop.start(block)
    await asyncio.to_thread(has_begun.wait)
    cancel()
    assert not ended.done()
    is_released.set()
    assert isinstance(await ended, asyncio.CancelledError)
    loop.close()


@pytest.mark.asyncio
async def test_an_exit_in_a_handlers_own_task_does_not_end_the_thread():
    loop, threads = HandlerLoop(), []

    async def leave():
        sys.exit(1)

    async def note_thread():
        threads.append(threading.current_thread())

    async def work():
        await note_thread()
        await loop.on_node_loop(note_thread)
        await asyncio.create_task(leave())

    for _ in range(2):
        assert isinstance(await loop.start(work)[0], SystemExit)
    assert [thread is threading.current_thread() for thread in threads] == [False, True] * 2
    loop.close()
    await asyncio.to_thread(threads[0].join)


@pytest.mark.asyncio
@pytest.mark.parametrize("how", ["stop", "cancel"])
async def test_a_handler_that_cleans_up_the_loop_does_not_end_the_thread(how):
    loop, threads = HandlerLoop(), []

    async def clean_up():
        threads.append(threading.current_thread())
        if how == "stop":
            asyncio.get_running_loop().stop()
        else:
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
        for _ in range(10):
            await asyncio.sleep(0)

    async with asyncio.timeout(120):
        for _ in range(2):
            assert await loop.start(clean_up)[0] is None
    loop.close()
    await asyncio.to_thread(threads[0].join)


@pytest.mark.asyncio
async def test_threads_that_hang_leave_threads_for_other_handlers():
    loop, is_released = HandlerLoop(), threading.Event()
    try:
        hanging = [loop.start(lambda: asyncio.to_thread(is_released.wait))[0] for _ in range(40)]
        async with asyncio.timeout(120):
            assert await loop.start(lambda: asyncio.to_thread(int))[0] is None
    finally:
        is_released.set()
    await asyncio.wait(hanging)
    loop.close()
