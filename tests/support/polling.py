"""Polling for tests: `until` for coroutines, in real or virtual time, and `wait_until` for blocking code.

Use these functions where no event reports a change. Both return the first true value of the condition, and fail with
a `PollingTimeout` that says what was awaited.
"""

import asyncio
import inspect
import time
from collections.abc import Callable
from types import EllipsisType
from typing import Any, TypeVar

from raftlog.testing.loop import SimLoop

T = TypeVar("T")
_REAL_TIMEOUT, _VIRTUAL_TIMEOUT = 240.0, 30.0


class PollingTimeout(AssertionError):
    """A polled condition did not become true in time."""


async def until(
    condition: Callable[[], Any],
    timeout: float | EllipsisType | None = ...,
    *,
    what: str = "",
    interval: float = 0.01,
) -> Any:
    """Poll `condition` on the event loop's clock until it returns a true value, and return that value.

    Args:
        condition: a function or a coroutine function without parameters.
        timeout: the limit in seconds, which also cancels a condition that hangs. None waits without a limit.
            The default is 30 virtual seconds, or 240 real seconds, so that a busy host does not fail a test.
        what: the awaited state, for the failure message. The default is the source code of `condition`.
        interval: the seconds between polls. In virtual time it must be above 0, or the clock never advances.

    Example:
        await until(lambda: node.serving, timeout=5)
    """
    if timeout is ...:
        timeout = _VIRTUAL_TIMEOUT if isinstance(asyncio.get_running_loop(), SimLoop) else _REAL_TIMEOUT
    try:
        async with asyncio.timeout(timeout) as deadline:
            while True:
                value = condition()
                if inspect.isawaitable(value):
                    value = await value
                if value:
                    return value
                await asyncio.sleep(interval)
    except TimeoutError:
        if not deadline.expired():
            raise  # the condition's own error
        raise PollingTimeout(_timeout_message(condition, timeout, what)) from None


def wait_until(
    condition: Callable[[], T], timeout: float = _REAL_TIMEOUT, *, what: str = "", interval: float = 0.05
) -> T:
    """Block until `condition` returns a true value, and return that value.

    The parameters are those of `until`.

    Example:
        wait_until(path.exists, what="the snapshot file")
    """
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        if time.monotonic() >= deadline:
            raise PollingTimeout(_timeout_message(condition, timeout, what))
        time.sleep(interval)
    return value


def _timeout_message(condition: Callable[[], object], timeout: float | None, what: str) -> str:
    if not what:
        try:
            what = inspect.getsource(condition).strip()
        except OSError, TypeError:  # a partial or a built-in has no source
            what = repr(condition)
    return f"timed out after {timeout} s while waiting for: {what}"
