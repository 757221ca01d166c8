"""One node inside the test's process, which the fixture `raft_cluster` provides with `in_process=True`.

The node is the production `Server`, on an event loop in a background thread. It listens on loopback, so every client
reaches it as it would reach a real node. Its disk is in memory, and it starts no process.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final

from jepsen_like.injection.methods import micros
from jepsen_like.injection.time_advance import NodeTimes, Targets, advance_time, reach_times
from jepsen_like.injection.timeline import Timeline
from jepsen_like.injection.unseen_exceptions import (
    UnseenExceptions,
    describe_unseen,
    unseen_exception_in,
    warn_unseen,
)
from jepsen_like.real.faults.controller import HEAL_SECONDS
from jepsen_like.real.nodes.cluster_base import TIMEOUT
from jepsen_like.real.nodes.faulty_clock import FaultyClock
from jepsen_like.real.raft_cluster import Given, RaftCluster, background_loop, plan_machines
from jepsen_like.real.system import HostFailed
from raftlog import BlockingClient
from raftlog.core.ids import Micros
from raftlog.extend import Duration
from raftlog.node import Node
from raftlog.server import Address, ServeOptions, Server, load_machine
from raftlog.server.ports import Ports
from raftlog.testing.disk import SimDisk
from raftlog.util.clock import SystemClock

_OPTIONS: Final = ("machine", "shards", "http", "outside")
_ANY_PORT: Final = Address("127.0.0.1", 0)
_POLL_SECONDS: Final = 0.001
_LOG_LINES: Final = 30


class InProcessCluster:
    """A cluster of one node that runs in the test's process. It starts empty, and has no faults.

    The mark `raft_cluster` may also give `machine`, `shards` and `http`. Faults, TLS, deployments and splits need real
    nodes. `Client()` and `BlockingClient()` find the node without addresses. The node keeps its data in memory.

    Commands, timers and handlers run on other threads of this process, so `monkeypatch` and coverage reach them. The
    methods block, and may be called from any thread. An `async def` test can call them too, and use `raftlog.Client()`.

    Example:
        @pytest.mark.raft_cluster(in_process=True)
        def test_a_sale(raft_cluster):
            with TestClient(app) as browser:
                assert browser.post("/sell/tea?price=3").json() == 3
    """

    def __init__(self, options: ServeOptions, loop: asyncio.AbstractEventLoop) -> None:
        """Prepare a node for `loop`, an event loop that runs in another thread."""
        self._loop = loop
        self._clock = FaultyClock(SystemClock())
        self._server = Server(options, clock=self._clock, on_event=self._on_event)
        self._server._ports = _InProcessPorts(options)
        self._stopping = asyncio.Event()
        self._serving: Future[None]
        self._log = deque[str](maxlen=_LOG_LINES)
        self._unseen = UnseenExceptions()
        self._unreported: list[str] = []
        self.timeline = Timeline(loop.time)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The node's client address, as `raftlog.Client` takes it."""
        return (self._server.advertised,)

    @property
    def url(self) -> str:
        """The SQLAlchemy URL of a node that runs `sql`. Append `&machine=NAME` to choose a database."""
        return f"raftlog:///?host={self._server.advertised}"

    @property
    def http_urls(self) -> tuple[str, ...]:
        """The URL of the node's HTTP port. Empty without the option `http=True`."""
        return () if (address := self._server.http_address) is None else (f"http://{address}",)

    def client(self, **options: Any) -> BlockingClient:
        """Return a `raftlog.BlockingClient` for `addresses`, created with these options."""
        options.setdefault("tls", False)
        return BlockingClient(self.addresses, **options)

    def advance_time(self, by: Duration) -> None:
        """Move the node's time forward, and wait for the timers that become due, like `RaftCluster.advance_time`."""

        async def ask_node(targets: Targets) -> list[NodeTimes]:
            return [await reach_times(self._server.node, targets)]

        async def move_wall_clock(offset: Micros) -> None:
            self._clock.jump(offset)

        duration = micros(by)
        self.timeline.note(f"advance the time by {by}")
        self._wait(advance_time(duration, ask_node, move_wall_clock))

    def check(self) -> None:
        """Wait for the handlers, and warn of exceptions that no caller saw. One node has nothing to compare.

        Raises:
            HostFailed: a handler has events left after two minutes.
        """
        __tracebackhide__ = True
        self._wait(self._until("the handlers have handled all events", _are_handlers_idle, HEAL_SECONDS))
        self._report()

    def last_words(self) -> str:
        """Return the end of the node's log."""
        return "\n".join(self._log.copy())

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if not name.startswith("_") and hasattr(RaftCluster, name):
                raise AttributeError(
                    f"raft_cluster.{name} needs real nodes: remove in_process=True from this test"
                )
            raise AttributeError(
                f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self
            )

    def _start(self) -> None:
        options, entered = self._server.options, Future[None]()

        async def serve() -> None:
            async with self._server:
                entered.set_result(None)
                await self._stopping.wait()

        def is_ready(node: Node) -> bool:
            groups = node.groups()
            count = 1 + sum(options.shards.get(name, 1) for name in options.further_machines)
            return len(groups) >= count and all(map(node.is_group_serving, groups))

        self._serving = asyncio.run_coroutine_threadsafe(serve(), self._loop)
        self._wait(
            self._until("all state machines serve", lambda node: entered.done() and is_ready(node), TIMEOUT)
        )

    def _stop(self) -> None:
        """Stop the node, and raise the error that has ended it earlier, if any."""
        self._loop.call_soon_threadsafe(self._stopping.set)
        self._serving.result(TIMEOUT)

    async def _until(self, what: str, condition: Callable[[Node], bool], seconds: float) -> None:
        deadline = self._loop.time() + seconds
        while (node := self._server.node) is None or not condition(node):
            if self._serving.done():
                raise HostFailed(f"the node has stopped before {what}", logs=self.last_words())
            if self._loop.time() > deadline:
                raise HostFailed(f"waited {seconds:g} s in vain until {what}", logs=self.last_words())
            await asyncio.sleep(_POLL_SECONDS)

    def _wait[T](self, work: Coroutine[Any, Any, T]) -> T:
        __tracebackhide__ = True
        return asyncio.run_coroutine_threadsafe(work, self._loop).result()

    def _on_event(self, text: str, fields: Mapping[str, object]) -> None:
        if (exception := unseen_exception_in(text, fields)) is not None:
            self._unseen.add(exception)
        traceback = fields.get("traceback")
        shown = (f"{name}={value}" for name, value in fields.items() if name != "traceback")
        self._log.append(
            "\n".join((" ".join((text, *shown)), *(traceback if isinstance(traceback, list) else ())))
        )

    def _unseen_texts(self) -> list[str]:
        self._unreported += (exception.text for exception in self._unseen.pop_new())
        return self._unreported

    def _problems(self) -> list[str]:
        """Return what has gone wrong on the node, which may be the cause of a failed test."""
        return list(filter(None, [describe_unseen(self._unseen_texts())]))

    def _report(self) -> None:
        __tracebackhide__ = True
        texts, self._unreported = self._unseen_texts(), []
        warn_unseen(texts, stacklevel=4)


@contextmanager
def in_process_cluster(
    directory: Path,
    *,
    machine: Given | Sequence[Given] = "statemachines.kv:KeyValue",
    shards: int | Mapping[str, int] = 0,
    http: bool = False,
    outside: Sequence[str] = (),
) -> Iterator[InProcessCluster]:
    """Run one node in this process for the duration of a `with` block. `raft_cluster` describes the options.

    The node writes nothing to `directory`, which must exist. `outside` has no effect, because handlers run here anyway.

    Raises:
        BadMachine: a state machine cannot be served or sharded. The message says why.
        ValueError: an option is out of range.
        HostFailed: the node did not serve within 30 seconds.
    """
    plan = plan_machines(machine, shards, replicas=0, nodes=1)
    (first_name, first), *further = ((name, load_machine(spec)) for name, spec in plan.specs.items())
    options = ServeOptions(
        data_dir=directory,
        name="n1",
        listen=_ANY_PORT,
        http=_ANY_PORT if http else None,
        machine=first,
        machine_name=first_name,
        further_machines=dict(further),
        shards=plan.shards,
        replicas=dict.fromkeys(plan.shards, 1),
        single_node=True,
        explains_faults=True,
        drain_seconds=0,
    )
    with _without_poller_errors(), background_loop() as loop:
        cluster = InProcessCluster(options, loop)
        try:
            cluster._start()
            yield cluster
        finally:
            cluster._stop()
    cluster._report()


def in_process_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of the mark `raft_cluster` for `in_process_cluster`. Raises ValueError for any others."""
    implied = {"nodes": 1, "scope": "function"}
    for name, value in options.items():
        if name not in _OPTIONS and (name, value) not in implied.items():
            raise ValueError(
                f"{name}={value!r} needs real nodes: remove it or in_process=True, which gives each test one new node "
                f"and takes only {', '.join(_OPTIONS)}"
            )
    return {name: value for name, value in options.items() if name in _OPTIONS}


class _InProcessPorts(Ports):
    """Keeps the node's files in memory, and leaves the test's process and its imports alone."""

    segment_size = 1 << 20

    def open_disk(self) -> SimDisk:
        return SimDisk(Random(0), observer=lambda event: None)  # without an observer, the disk keeps a trace

    def pinned_imports(self) -> AbstractContextManager[object]:
        return nullcontext()

    def forker(self) -> None:
        return None

    async def store_hash_seed(self, seed: int) -> None:
        """Do nothing: the node never starts again."""


def _are_handlers_idle(node: Node) -> bool:
    return not any(each.backlog for group in node.groups() for each in node.replica(group).handler_statuses())


@contextmanager
def _without_poller_errors() -> Iterator[None]:
    """Drop a harmless error from asyncio's log: gRPC wakes all event loops, and all except one find nothing to read."""

    def is_relevant(record: logging.LogRecord) -> bool:
        is_empty_read = isinstance(record.exc_info, tuple) and record.exc_info[0] is BlockingIOError
        return not (is_empty_read and "PollerCompletionQueue" in record.getMessage())

    logger = logging.getLogger("asyncio")
    logger.addFilter(is_relevant)
    try:
        yield
    finally:
        logger.removeFilter(is_relevant)
