"""Settings for all tests: hypothesis profiles, event loops, the limit on virtual time, and options."""

import asyncio
import ctypes
import gc
import inspect
import os
import signal
import sys
import time
from collections import Counter
from contextlib import ExitStack, nullcontext, suppress
from importlib import import_module
from itertools import chain
from pathlib import Path

import pytest
import uvloop
from hypothesis import settings

from raftlog.checks.diagnosis import shrinker
from raftlog.server.runtime.internal_errors import STRICT_VARIABLE
from raftlog.testing.loop import SimLoop
from raftlog.testing.loop import run as run_in_virtual_time
from raftlog.util.process.process_limits import resident_bytes
from tests.support import preloading

# Each attempt to shrink a failure is a fork, which takes a second in a large process on a busy machine.
shrinker._SECONDS = 60.0

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    # A shell script's background jobs ignore SIGINT, and the processes that tests start would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Hundreds of processes are started, and compiling the package is most of the time in which a node starts.
sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

# A simulation ends by unfreezing the heap, which Python's default thresholds would then scan again and again.
gc.set_threshold(30_000)

# An internal error of a request handler stops a node, in this process and in those that tests start.
os.environ[STRICT_VARIABLE] = "1"

# No deadline: the host's speed is not a property of the code. The blob replays a failure anywhere.
settings.register_profile("search", deadline=None, print_blob=True)
# Deterministic: the same examples in every run, so that a red build is red again on the next try.
settings.register_profile("ci", settings.get_profile("search"), derandomize=True, database=None)
# For a thorough manual run: HYPOTHESIS_PROFILE=long make test ARGS=tests/raftlog/core
settings.register_profile("long", settings.get_profile("search"), max_examples=5_000)

settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "ci" if "CI" in os.environ else "search"))

collect_ignore = [] if sys.platform == "linux" else ["bench"]

VIRTUAL_TIME_LIMIT = 3_600
"""The virtual seconds after which a simulation fails. Heartbeats would keep a stuck cluster running for ever."""


def pytest_configure(config: pytest.Config) -> None:
    # A fork is not a child, so `make test-times` would miss its processor time.
    if preloading.IS_SUPPORTED and config.getoption("--suite", None) != "measure":
        stack = ExitStack()
        stack.enter_context(preloading.preloading())
        config.add_cleanup(stack.close)


def pytest_runtest_setup(item: pytest.Item) -> None:
    # The limit is set on the class, so that it covers every way in which a test creates a loop.
    longer = item.get_closest_marker("virtual_time_limit")
    SimLoop.time_limit = longer.args[0] if longer else VIRTUAL_TIME_LIMIT
    if sys.platform != "linux" and item.get_closest_marker("linux"):
        pytest.skip("it needs Linux: /proc, /dev/full, 127.0.0.2, or syncs by fsync")


def pytest_addoption(parser: pytest.Parser) -> None:
    # `--rewrite` regenerates the recorded output of golden scripts and leaves `expect` lines unchanged.
    parser.addoption("--rewrite", action="store_true", help="write the records of the golden scripts anew")
    parser.addoption(
        "--file-times", metavar="PATH", help="list the slowest test files, and copy the list to PATH"
    )


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Pause garbage collection, which would take a sixth of the time in which each worker imports the tests."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


_COLLECTION_SECONDS, _COLLECTION_BYTES = 120, 256 << 20
"""The processor time, or the growth of memory, after which a full garbage collection is due."""
_collection_due = 0.0, 0


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    _collect_garbage()
    with preloading.new_interpreters() if item.get_closest_marker("new_interpreters") else nullcontext():
        return (yield)


def _collect_garbage() -> None:
    """Scan the whole heap only between tests. That takes half a second, in which a test's servers would stand still."""
    global _collection_due  # noqa: PLW0603
    seconds, size = _collection_due
    if time.process_time() > seconds or resident_bytes() > size:
        gc.unfreeze()
        gc.collect()
        # glibc keeps freed memory, which would raise the next threshold each time, and slow down every fork.
        with suppress(AttributeError):
            ctypes.CDLL(None).malloc_trim(0)
        _collection_due = time.process_time() + _COLLECTION_SECONDS, resident_bytes() + _COLLECTION_BYTES
    gc.collect(1)
    gc.freeze()  # again for each test, because a simulation ends by unfreezing


_HAS_FAILED = pytest.StashKey[bool]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    """Delete the log segments of a test that has passed. They have 16 MiB each, and 18 GiB in the slow suite."""
    report = yield
    item.stash[_HAS_FAILED] = item.stash.get(_HAS_FAILED, False) or report.failed
    # The folder stays. Otherwise the next test would get the same path, and what Python has cached for that path.
    folder = getattr(item, "funcargs", {}).get("tmp_path")
    if report.when == "teardown" and folder and not item.stash[_HAS_FAILED]:
        with suppress(OSError):
            for segment in list(folder.rglob("*.seg")):
                segment.unlink()
    return report


def pytest_sessionfinish() -> None:
    gc.unfreeze()  # pytest's last collection reports the files that were left open


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """List the 25 test files that took longest, including their fixtures."""
    path = config.getoption("--file-times")
    if path is None or hasattr(config, "workerinput"):
        return
    seconds = Counter()
    for report in chain.from_iterable(terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            seconds[report.fspath.removeprefix("tests/")] += report.duration
    table = f"Seconds per test file, of {seconds.total():.0f} in all workers:\n"
    table += "".join(f"{spent:4.0f} {file}\n" for file, spent in seconds.most_common(25))
    terminalreporter.write(table)
    Path(path).write_text(table, encoding="utf-8")


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an `async def` test in a new event loop, in virtual time if the test is marked `virtual_time`.

    Tests marked `asyncio` or `simulate` are left to their plugins.
    """
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test) or any(
        map(pyfuncitem.get_closest_marker, ("asyncio", "simulate"))
    ):
        return None
    run = run_in_virtual_time if pyfuncitem.get_closest_marker("virtual_time") else asyncio.run
    run = pyfuncitem.funcargs.get("both_event_loops", run)
    run(test(**{name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}))
    return True


@pytest.fixture(params=[asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def both_event_loops(request):
    """Run an `async def` test on asyncio's loop and on uvloop, which `raftlog serve` uses. Their transports differ."""
    return request.param


@pytest.fixture
def archived_tally(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make `Tally` importable by the path that the stored archive of format 1 records."""
    monkeypatch.setitem(sys.modules, "tests.simulation.tally", import_module("tests.support.tally"))
