"""The pytest plugin that divides the tests between `make test` and `make test-slow`, by measured processor time.

The quick suite has the tests without a mark of duration, except those in `not_quick.txt`. A new test is therefore quick
until `make test-times` measures it. The slow suite has all other tests, so a stale list loses no test.
"""

import os
import time
from collections import defaultdict
from pathlib import Path, PurePosixPath

import pytest

LIST = Path(__file__).with_name("not_quick.txt")
FAILOVER = "tests/raftlog/cli/test_demo.py::test_the_demo_loses_its_leader_and_no_write"
"""The test that kills the leader of three real nodes. It is quick whatever it costs."""
QUICK_SHARE = 0.07
"""The quick suite's share of the processor time of all unmarked tests."""
_HEADER = "# Written by `make test-times`: the files and tests that `make test` leaves to `make test-slow`.\n"
_USERS_PER_FIXTURE = 5
_MARKS = ("medium", "slow", "accept")


def pytest_addoption(parser):
    parser.addoption(
        "--suite",
        choices=["quick", "slow", "measure"],
        help=f"run one suite, or measure the tests for {LIST.name}",
    )


def pytest_configure(config):
    if name := config.getoption("--suite"):
        config.pluginmanager.register(Measurement() if name == "measure" else Suite(is_quick=name == "quick"))


class Suite:
    """Selects the tests of one suite."""

    def __init__(self, *, is_quick):
        self._is_quick = is_quick
        self._listed = set(LIST.read_text(encoding="utf-8").splitlines())

    def pytest_ignore_collect(self, collection_path, config):
        return (self._is_quick and os.path.relpath(collection_path, config.rootpath) in self._listed) or None

    def pytest_collection_modifyitems(self, items):
        select(items, lambda item: self._belongs_to_quick(item) == self._is_quick)

    def _belongs_to_quick(self, item):
        name = function_of(item.nodeid)
        is_listed = name in self._listed or _file_of(name) in self._listed
        return not is_listed and (name == FAILOVER or _is_unmarked(item))


class Measurement:
    """Runs the unmarked tests, and rewrites the list if all have passed."""

    def __init__(self):
        self._seconds = defaultdict(list)
        self._began, self._shared = 0.0, {}

    def pytest_collection_modifyitems(self, items):
        select(items, _is_unmarked)

    def pytest_runtest_logstart(self):
        self._began = _processor_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        began = time.monotonic()  # the processor time of a shared node is unknown while the node runs
        value = yield
        if fixturedef.scope != "function":
            self._shared[fixturedef.argname] = time.monotonic() - began
        else:
            self._shared.pop(fixturedef.argname, None)
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item):
        report = yield
        # Any single user makes the quick suite pay for a shared fixture, so each user bears a part of the cost.
        shared = sum(self._shared.get(name, 0) for name in item.fixturenames) / _USERS_PER_FIXTURE
        report.processor_seconds = _processor_seconds() - self._began + shared
        return report

    def pytest_runtest_logreport(self, report):
        if report.when == "teardown":
            self._seconds[function_of(report.nodeid)].append(report.processor_seconds)

    def pytest_sessionfinish(self, session, exitstatus):
        if exitstatus == pytest.ExitCode.OK and not hasattr(session.config, "workerinput"):
            write_list(self._seconds, session.config.rootpath)


def write_list(seconds, root):
    files = {str(path.relative_to(root)) for path in root.glob("tests/**/test_*.py")}
    LIST.write_text(_HEADER + "".join(f"{name}\n" for name in not_quick(seconds, files)), encoding="utf-8")


def not_quick(seconds, files):
    """Return the files without a quick test, and the other files' slow functions, given the seconds of each case.

    The cheapest functions are quick, and so is the cheapest function of each package, such as `tests/raftlog/core`.
    """
    quick, packages = {FAILOVER}, set()
    budget = QUICK_SHARE * sum(map(sum, seconds.values()))
    # A further case of a function is worth less than a further function.
    for name in sorted(seconds, key=lambda name: (sum(seconds[name]) / len(seconds[name]) ** 0.5, name)):
        budget -= sum(seconds[name])
        package = PurePosixPath(_file_of(name)).parent.parts[:3]
        if budget >= 0 or package not in packages:
            quick.add(name)
            packages.add(package)
    needed = set(map(_file_of, quick))
    return sorted((files - needed) | {name for name in seconds.keys() - quick if _file_of(name) in needed})


def select(items, is_wanted):
    if others := [item for item in items if not is_wanted(item)]:
        others[0].config.hook.pytest_deselected(items=others)
        items[:] = filter(is_wanted, items)


def _is_unmarked(item):
    return not any(map(item.get_closest_marker, _MARKS))


def function_of(nodeid):
    return nodeid.partition("[")[0]


def _file_of(nodeid):
    return nodeid.partition("::")[0]


def _processor_seconds():
    times = os.times()
    return time.process_time() + times.children_user + times.children_system
