"""`python -m bench.harness.profiled FILE MODULE ARGUMENT...` runs a module with its main thread under cProfile.

The profiler uses the thread's CPU time, so waiting for the network or the disk is not counted.
"""

import cProfile
import runpy
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def profiled(file: str) -> Iterator[None]:
    """Profile the `with` block, and write the statistics to `file` even if the block raises."""
    profile = cProfile.Profile(time.thread_time)
    profile.enable()
    try:
        yield
    finally:
        profile.disable()
        profile.dump_stats(file)


if __name__ == "__main__":
    where, module = sys.argv[1:3]
    del sys.argv[1:3]
    with profiled(where):
        runpy.run_module(module, run_name="__main__", alter_sys=True)
