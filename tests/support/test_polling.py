"""The polling helpers return the first true value, and a timeout says what was awaited."""

import asyncio

import pytest

from tests.support.polling import until, wait_until


@pytest.mark.virtual_time
async def test_until_returns_the_first_true_value() -> None:
    values = iter([None, 0, "found", "too late"])

    async def next_value() -> object:
        return next(values)

    assert await until(next_value) == "found"


@pytest.mark.virtual_time
async def test_until_times_out_in_virtual_time_and_shows_the_condition() -> None:
    nodes: list[str] = []
    with pytest.raises(AssertionError, match=r"after 600 s .* len\(nodes\) == 3"):
        await until(lambda: len(nodes) == 3, 600, interval=1)


@pytest.mark.virtual_time
async def test_until_cancels_a_condition_that_hangs() -> None:
    with pytest.raises(AssertionError, match=r"after 30\.0 s while waiting for: a leader"):
        await until(asyncio.Event().wait, what="a leader")


@pytest.mark.virtual_time
async def test_until_passes_on_a_timeout_of_the_condition() -> None:
    async def fails() -> bool:
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await until(fails)


def test_wait_until_returns_the_first_true_value_or_names_what_it_awaited() -> None:
    assert wait_until(iter([0, 7]).__next__, interval=0) == 7
    with pytest.raises(AssertionError, match="waiting for: a leader"):
        wait_until(lambda: False, 0, what="a leader")
