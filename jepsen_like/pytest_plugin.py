"""The pytest plugin for tests on simulated clusters (`@pytest.mark.simulate`) and real clusters (`raft_cluster`).

The mark runs an async test on a simulated cluster, once for each seed. The fixture `raft_cluster` is a cluster of
real processes. Every pytest run in the environment loads this module, so the rest of the laboratory is imported
lazily.
"""

import importlib
import inspect
import json
import os
import sys
from collections.abc import Generator, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from jepsen_like.real.async_cluster import AsyncRaftCluster
    from jepsen_like.real.in_process import InProcessCluster
    from jepsen_like.real.raft_cluster import RaftCluster, SharedClusters
    from jepsen_like.user.cluster import SimulatedCluster

SIMULATE = (
    "simulate(seeds=20, machine=..., faults=(), nodes=3, shards=0, span='30s', deadline='10s', limit='10min',"
    " model=None, check=None, record=None, invariant=None, machine_faults=False, slow='20ms', another_process=True):"
    " run this async test on a simulated cluster, once per seed (jepsen_like)"
)
RAFT_CLUSTER = (
    "raft_cluster(machine=statemachines.kv.KeyValue, nodes=3, shards=0, replicas=0, disk='local', tls=False,"
    " roles=None, scope='function', in_process=False):"
    " options of the fixture `raft_cluster`, a cluster of real processes; disk='volatile': killed nodes lose unsynced"
    " writes; scope='module' or 'session': tests with the same options share it; in_process=True: one node in the"
    " test's process, without faults (jepsen_like)"
)
_HAS_TERMINAL = os.isatty(0)
"""Whether a debugger could read from a terminal. Pytest loads this module before it redirects standard input."""
_SHARED_BY_SCOPE = {"module": "_module_raft_clusters", "session": "shared_raft_cluster"}
_shared: "list[SharedClusters]" = []
"""The shared clusters whose fixture scope is currently active."""
_fixtures_of_test: list[str] = []
_TEST_FOLDERS = "RAFTLOG_TEST_FOLDERS"
"""See `raftlog.client.discovery`, which is too slow to import in every run of pytest."""


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that choose seeds."""
    group = parser.getgroup("simulate", "tests on simulated clusters (jepsen_like)")
    group.addoption(
        "--simulate-seed",
        type=int,
        metavar="N",
        help="run simulated tests under this seed only, to repeat a failure",
    )
    group.addoption(
        "--simulate-seeds",
        type=int,
        metavar="K",
        help="run simulated tests under at most K of their seeds",
    )
    group.addoption(
        "--chaos-seed",
        type=int,
        metavar="N",
        help="the seed of `raft_cluster.chaos()` and of other random faults, to repeat them",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the marks, and export settings to the environment, where direct calls of `simulate` see them."""
    config.addinivalue_line("markers", SIMULATE)
    config.addinivalue_line("markers", RAFT_CLUSTER)
    earlier = os.environ.get(_TEST_FOLDERS)  # of an outer run of pytest
    config.add_cleanup(
        partial(os.environ.update, {_TEST_FOLDERS: earlier})
        if earlier
        else partial(_unset_env, _TEST_FOLDERS)
    )
    folders = [str(folder.resolve()) for folder in (config.rootpath, config.invocation_params.dir)]
    os.environ[_TEST_FOLDERS] = json.dumps(folders)
    seed, max_seeds = config.getoption("--simulate-seed"), config.getoption("--simulate-seeds")
    if (seed is not None and seed < 0) or (max_seeds is not None and max_seeds < 1):
        raise pytest.UsageError("--simulate-seed takes a seed from 0 on, --simulate-seeds a number from 1 on")
    for name, value in (
        ("JEPSEN_LIKE_SEED", seed),
        ("JEPSEN_LIKE_SEEDS", max_seeds),
        ("JEPSEN_LIKE_CHAOS_SEED", config.getoption("--chaos-seed")),
        ("RAFTLOG_TERMINAL_PID", os.getpid() if _HAS_TERMINAL else None),  # see `raftlog.checks.debugging`
    ):
        if value is not None:
            os.environ[name] = str(value)
            config.add_cleanup(partial(_unset_env, name))
    _offer_terminal(config)


def _offer_terminal(config: pytest.Config) -> None:
    """Let simulations show progress on the terminal, which pytest's capture hides from them during a test."""
    is_captured = config.getoption("capture", "no") in ("fd", "sys")
    is_parallel_worker = hasattr(config, "workerinput")
    if is_captured and not is_parallel_worker and os.isatty(1) and os.environ.get("TERM", "dumb") != "dumb":
        from jepsen_like.user.progress import captured_terminal

        stack = ExitStack()
        stack.enter_context(captured_terminal(1))
        config.add_cleanup(stack.close)


def pytest_collection_finish() -> None:
    """Record coverage.py's directory, which tests could change."""
    if "coverage" in sys.modules:
        importlib.import_module("jepsen_like.util.coverage_support")


def _unset_env(name: str) -> None:
    os.environ.pop(name, None)


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> "Iterator[SimulatedCluster]":
    """Provide the simulated cluster of the current run to a test marked `simulate`."""
    from jepsen_like.user.cluster import SimulatedCluster

    if request.node.get_closest_marker("simulate") is None:
        pytest.fail("the fixture `cluster` belongs to tests marked @pytest.mark.simulate", pytrace=False)
    simulated = SimulatedCluster()
    yield simulated
    simulated.hand_over(None)


@pytest.fixture
def raft_cluster(
    request: pytest.FixtureRequest, tmp_path: Path
) -> "Iterator[RaftCluster | InProcessCluster]":
    """Provide a cluster of real processes with an elected leader.

    The cluster has three nodes and runs the class in `[tool.raftlog]`, or else the key-value store, unless the mark
    `raft_cluster` gives other options. A `Client()` without addresses finds this cluster. With `in_process=True`, the
    cluster is an `InProcessCluster`: one node in the test's process, which starts much sooner and has no faults.

    Example:
        @pytest.mark.raft_cluster(machine=Counter, nodes=5)
        def test_counter(raft_cluster): ...
    """
    from jepsen_like.real.discovery import announced, project_options
    from jepsen_like.real.in_process import in_process_cluster, in_process_options
    from jepsen_like.real.raft_cluster import check_options, raft_cluster

    mark = request.node.get_closest_marker("raft_cluster")
    if mark is not None and mark.args:
        pytest.fail("the mark raft_cluster takes its options by name, as in machine=Counter", pytrace=False)
    options = dict(mark.kwargs if mark is not None else {})
    check_options(options, "scope", "in_process")
    options = project_options(request.path.parent) | options
    if options.pop("in_process", False):
        with in_process_cluster(tmp_path, **in_process_options(options)) as node, announced(node, ends=True):
            yield node
        return
    scope = options.pop("scope", "function")
    if scope == "function":
        with raft_cluster(tmp_path / "raft_cluster", **options) as real, announced(real, ends=True):
            yield real
    elif scope in _SHARED_BY_SCOPE:
        with announced(request.getfixturevalue(_SHARED_BY_SCOPE[scope])(**options), ends=False) as real:
            yield real
    else:
        pytest.fail(
            f"raft_cluster has no scope {scope!r}: take 'function', 'module' or 'session'", pytrace=False
        )


@pytest.fixture
def async_raft_cluster(raft_cluster: "RaftCluster | InProcessCluster") -> "AsyncRaftCluster":
    """Provide the cluster of `raft_cluster` with methods to await, for an `async def` test on asyncio."""
    from jepsen_like.real.async_cluster import AsyncRaftCluster
    from jepsen_like.real.in_process import InProcessCluster

    if isinstance(raft_cluster, InProcessCluster):
        pytest.fail(
            "with in_process=True, an async test takes the fixture `raft_cluster`, and uses Client()",
            pytrace=False,
        )
    return AsyncRaftCluster(raft_cluster)


@pytest.fixture(scope="session")
def shared_raft_cluster(
    tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config
) -> "Iterator[SharedClusters]":
    """Provide a factory of session-wide real clusters, for fixtures with a wider scope than one test.

    Calls with the same options return the same cluster. A `Client()` without addresses finds that cluster, as long as
    there is only one.

    Example:
        @pytest.fixture(scope="session")
        def shop(shared_raft_cluster):
            return shared_raft_cluster(machine=Shop)
    """
    from jepsen_like.real.discovery import project_options

    for clusters in _share(tmp_path_factory):
        clusters.defaults = project_options(pytestconfig.rootpath)
        clusters.on_start = partial(_announce_only_cluster, clusters)
        yield clusters


def _announce_only_cluster(clusters: "SharedClusters") -> None:
    """Let `Client()` find the session's cluster, unless the test has the fixture `raft_cluster`."""
    from jepsen_like.real.discovery import announce

    if "raft_cluster" not in _fixtures_of_test:
        running = list(clusters) if "shared_raft_cluster" in _fixtures_of_test else []
        announce(running[0] if len(running) == 1 else None)


@pytest.fixture(scope="module")
def _module_raft_clusters(tmp_path_factory: pytest.TempPathFactory) -> "Iterator[SharedClusters]":
    yield from _share(tmp_path_factory)


def _share(folders: pytest.TempPathFactory) -> "Iterator[SharedClusters]":
    from jepsen_like.real.raft_cluster import SharedClusters

    with closing(SharedClusters(lambda: folders.mktemp("raft_cluster") / "nodes")) as clusters:
        _shared.append(clusters)
        yield clusters
        _shared.remove(clusters)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Prepare real clusters before the next test's fixtures run.

    Any fixture may use a shared cluster indirectly, or replace an `outside` function before the cluster starts.
    """
    _fixtures_of_test[:] = getattr(item, "fixturenames", ())
    for clusters in _shared:
        clusters.heal()
        clusters.on_start()
    if (mark := item.get_closest_marker("raft_cluster")) is not None and "outside" in mark.kwargs:
        from jepsen_like.real.outside_calls import note_originals

        note_originals(mark.kwargs["outside"])


@pytest.hookimpl(trylast=True)
def pytest_runtest_teardown() -> None:
    """Report what went unnoticed on the shared clusters during a test. Other clusters do that when they stop."""
    __tracebackhide__ = True
    for clusters in _shared:
        clusters.report()


@pytest.hookimpl(hookwrapper=True)  # the newer `wrapper` breaks every pytest that comes with pluggy 1.0
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any]:
    """Order the report of a failed test on real nodes: the cause, the timeline of faults, and the nodes' logs."""
    fixtures = getattr(item, "funcargs", None) or {}
    clusters: list[RaftCluster | InProcessCluster] = []
    if call.excinfo is not None and call.when != "teardown":
        has_own = "raft_cluster" in fixtures
        clusters += [fixtures["raft_cluster"]] if has_own else fixtures.get("shared_raft_cluster", ())
    if clusters and call.excinfo is not None:
        from jepsen_like.real.system import ErrorWithLogs

        if isinstance(error := call.excinfo.value, ErrorWithLogs):
            error.logs = ""
    report: pytest.TestReport = (yield).get_result()
    for nodes in clusters if report.failed else ():
        causes = {
            "problems on the nodes": "\n".join(nodes._problems()),
            "faults and calls": str(nodes.timeline),
        }
        report.sections[:0] = [(title, text) for title, text in causes.items() if text]
        report.sections.append(("what the nodes wrote", nodes.last_words()))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> object | None:
    """Run a test marked `simulate` once for each of its seeds."""
    __tracebackhide__ = True
    mark = pyfuncitem.get_closest_marker("simulate")
    if mark is None:
        return None
    from jepsen_like.user.pytest_mark import run_marked

    test = inspect.unwrap(pyfuncitem.obj)
    if not inspect.iscoroutinefunction(test):
        pytest.fail(f"{pyfuncitem.name} is marked simulate and is no `async def`", pytrace=False)
    names = pyfuncitem._fixtureinfo.argnames
    arguments: dict[str, Any] = {name: pyfuncitem.funcargs[name] for name in names}
    run_marked(pyfuncitem, test, arguments, mark.args, dict(mark.kwargs))
    return True
