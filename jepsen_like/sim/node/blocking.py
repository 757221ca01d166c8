"""Runs blocking code, such as SQL clients and the archiver's file operations, in greenlets instead of threads."""

from collections.abc import Awaitable, Callable
from typing import Any

from greenlet import getcurrent, greenlet


async def run_blocking[T](work: Callable[[], T]) -> T:
    """Run `work` in a greenlet and return its result, awaiting whatever the work passes to `wait_for`."""
    running = greenlet(work)
    waits_for: Any = running.switch()
    while not running.dead:
        try:
            result = await waits_for
        except BaseException as error:  # noqa: BLE001 - raised again in `work`
            waits_for = running.throw(error)
        else:
            waits_for = running.switch(result)
    value: T = waits_for
    return value


def wait_for[T](awaitable: Awaitable[T]) -> T:
    """Suspend the current `run_blocking` greenlet until `awaitable` completes, and return the result."""
    parent = getcurrent().parent
    assert parent is not None, "only the work of `run_blocking` can block"
    result: T = parent.switch(awaitable)
    return result
