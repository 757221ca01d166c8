"""The pytest plugin that divides the slow suite for CI, whose hosts differ severalfold in speed.

CI always runs a sample of the suite, and then the rest until its time is up. `samples.txt` lists the functions of which
the sample has only some cases, so a new test is in the sample.
"""

import time
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from tests.tooling.suites import function_of, select

LIST = Path(__file__).with_name("samples.txt")
ALWAYS = ("tests/compatibility/test_rolling_upgrade.py::", "tests/docs/test_readme.py::")
"""Prefixes of the tests that are in the sample whatever they cost."""
SAMPLE_SHARE = 0.3
"""The sample's share of the slow suite's time, without `ALWAYS`."""
_HEADER = (
    "# Written by `make test-slow ARGS=--write-samples`: how many cases of a test `make test-sample` runs.\n"
)


def pytest_addoption(parser):
    parser.addoption("--only", choices=["sample", "rest"], help=f"run one part, as {LIST.name} divides them")
    parser.addoption(
        "--deadline", type=int, metavar="UNIX_TIME", help="skip the tests that have not begun by then"
    )
    parser.addoption("--write-samples", action="store_true", help=f"measure the tests for {LIST.name}")


def pytest_configure(config):
    if config.getoption("--write-samples"):
        config.pluginmanager.register(Measurement())


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    if part := config.getoption("--only"):
        rows = (line.split() for line in LIST.read_text(encoding="utf-8").splitlines()[1:])
        chosen = sample([item.nodeid for item in items], {name: int(count) for name, count in rows})
        select(items, lambda item: (item.nodeid in chosen) == (part == "sample"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    deadline = item.config.getoption("--deadline")
    if deadline is not None and time.time() > deadline:
        pytest.skip("the time is up on this host; `make test-slow` runs all slow tests")


def sample(nodeids, counts):
    """Return the sample's tests. The cases of a function in `counts` are evenly spaced, and begin with its first."""
    chosen = set()
    for name, cases in _by_function((nodeid, nodeid) for nodeid in nodeids).items():
        count = min(counts.get(name, len(cases)), len(cases))
        chosen.update(cases[number * len(cases) // count] for number in range(count))
    return chosen


class Measurement:
    """Rewrites the list if all tests have passed."""

    def __init__(self):
        self._seconds = defaultdict(float)

    def pytest_runtest_logreport(self, report):
        self._seconds[report.nodeid] += report.duration

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus == pytest.ExitCode.OK and not hasattr(session.config, "workerinput"):
            write_list(self._seconds)


def write_list(seconds):
    rows = sorted(sample_sizes(seconds).items())
    LIST.write_text(_HEADER + "".join(f"{name} {count}\n" for name, count in rows), encoding="utf-8")


def sample_sizes(seconds):
    """Return how many cases the sample has of each function that it lacks in part, given the seconds of each case.

    Each function gets the same time, so the sample has many cheap functions and few repetitions.
    """
    functions = _by_function(pair for pair in seconds.items() if not pair[0].startswith(ALWAYS))
    means = {name: sum(cases) / len(cases) for name, cases in functions.items()}
    queue = [(means[name] * (n + 1), name) for name, cases in functions.items() for n in range(len(cases))]
    budget, sizes = SAMPLE_SHARE * sum(seconds.values()), Counter()
    for _, name in sorted(queue):
        budget -= means[name]
        sizes[name] += budget >= 0
    return {name: size for name, size in sizes.items() if size < len(functions[name])}


def _by_function(pairs):
    groups = defaultdict(list)
    for nodeid, value in pairs:
        groups[function_of(nodeid)].append(value)
    return groups
