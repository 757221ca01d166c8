"""The clock of the front end's timeouts."""

import asyncio


def loop_time() -> float:
    """Return the event loop's monotonic time in seconds, which is virtual in the simulator."""
    return asyncio.get_running_loop().time()


def seconds_until(deadline: float) -> float:
    """Return the time left, in whole milliseconds. A shorter wait may not advance the loop's clock, and would spin."""
    return round(deadline - loop_time(), 3)
