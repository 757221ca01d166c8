"""The clock of the front end's timeouts."""

import asyncio


def loop_time() -> float:
    """Return the event loop's monotonic time in seconds, which is virtual in the simulator."""
    return asyncio.get_running_loop().time()
