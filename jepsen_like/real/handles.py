"""The objects that the fixture `raft_cluster` returns: applications, active faults and background faults."""

import asyncio
import warnings
from collections.abc import Callable, Collection, Coroutine, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Self, TypeVar
from urllib.parse import urlencode

from jepsen_like.faults import ApplicationFault, FixtureFault, Partition
from jepsen_like.faults.fixtures import is_random
from jepsen_like.injection.call_names import CallNames
from jepsen_like.injection.chaos import SEED_VARIABLE, new_seed
from jepsen_like.injection.methods import ApplicationFaults
from jepsen_like.injection.missed_faults import FaultMissedWarning, FaultWatch
from jepsen_like.injection.targets import named_nodes
from jepsen_like.injection.traffic import NO_CALL, FaultMissed
from jepsen_like.real.faults.controller import FaultController, Injection
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.system import HostFailed
from jepsen_like.util.seed_options import number_from_environment, rerun_command
from raftlog import BlockingClient, TlsFiles
from raftlog.extend import Duration, to_seconds
from raftlog.server import load_machine

T = TypeVar("T")
_MAX_LISTED_FAULTS = 3


def result_of[T](future: Future[T]) -> T:
    """Wait for work on the cluster's event loop. An expected error is raised without that loop's frames."""
    __tracebackhide__ = True
    try:
        return future.result()
    except (HostFailed, FaultMissed) as error:
        raise error.with_traceback(None) from error.__cause__


class Handles:
    """Reaches a `FaultController` from other threads, and keeps what belongs to the current test."""

    def __init__(
        self, controller: FaultController, loop: asyncio.AbstractEventLoop, seed: int | None = None
    ) -> None:
        """`seed` is the default for single random faults."""
        self.controller = controller
        self._loop = loop
        self._seed = seed
        self.seeds: list[int] = []
        """The seeds that were chosen for the current test. The first determines the others."""
        self.requested = set[str]()
        """The applications that the current test has asked for."""
        self._earlier_activity: dict[str, int] = {}
        self.watch = FaultWatch(self._call_names)

    def begin_test(self) -> None:
        """Forget the previous test of a shared cluster."""
        self.controller.timeline.clear()
        self.seeds.clear()
        self.requested.clear()
        self._earlier_activity = self.controller.activity()

    def used_applications(self) -> set[str]:
        """Return the applications that have sent anything during the current test."""
        activity = self.controller.activity()
        return {name for name, count in activity.items() if count > self._earlier_activity.get(name, 0)}

    def next_seed(self, default: int | None = None) -> int:
        seed = self.seeds[-1] + 1 if self.seeds else number_from_environment(SEED_VARIABLE)
        self.seeds.append(next(each for each in (seed, default, new_seed()) if each is not None))
        return self.seeds[-1]

    def note_seed(self, seed: int) -> None:
        """End the timeline with the command that repeats the test's random faults."""
        again = rerun_command("--chaos-seed", SEED_VARIABLE, (self.seeds or [seed])[0])
        self.controller.timeline.footer = f"the same schedule again: {again}"

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        __tracebackhide__ = True
        return result_of(self.submit(work))

    def require_use(self, names: Collection[str], fault: str) -> None:
        """Raise `FaultMissed` if there are applications, and nothing has ever connected to any of them."""
        __tracebackhide__ = True
        activity = self.controller.activity()
        if names and not any(activity[name] for name in names):
            raise FaultMissed(f"could not {fault}: {NO_CALL}")

    def inject(self, faults: Sequence[FixtureFault]) -> ActiveFault:
        __tracebackhide__ = True
        return ActiveFault(self, result_of(self.begin(faults)))

    def begin(self, faults: Sequence[FixtureFault]) -> Future[Injection]:
        """Begin a test's faults, and watch whether they fire. Raises `FaultMissed` if they never can."""
        if faults:
            self.watch.check_possible(faults[0])
        seed = 0
        if any(map(is_random, faults)):
            self.note_seed(seed := self.next_seed(self._seed))
        begun = self.submit(self.controller.begin(faults, seed))
        if faults and isinstance(faults[0], ApplicationFault):
            self.watch.add(faults[0], partial(self._why_missed, faults[0].application, begun))
        return begun

    def _why_missed(self, application: str, begun: Future[Injection]) -> str:
        if not begun.done() or begun.exception() is not None or (injection := begun.result()).has_raised:
            return ""
        if injection.loss is not None:
            return injection.loss.why_missed()
        return "" if application in self.used_applications() else NO_CALL

    def _call_names(self) -> CallNames:
        cluster = self.controller.cluster
        requests: list[str] = []
        if cluster.front_end:
            from statemachines.topics.kafka.apis import APIS  # most tests need no Kafka

            requests = [*(api.name for api in APIS.values()), "Produce without a response"]
        return CallNames(
            map(load_machine, cluster.machines.values()), has_http=bool(cluster.http_urls), requests=requests
        )


class ActiveFault(tuple[Any, ...]):
    """A fault that has begun. As a tuple, it has the names of its nodes, or of each side of a partition.

    Example:
        with raft_cluster.kill("leader") as (old,):
            assert raft_cluster.leader() != old
    """

    _handles: Handles
    _injection: Injection

    def __new__(cls, handles: Handles, injection: Injection) -> Self:
        first = injection.faults[0]
        self = super().__new__(
            cls, first.sides if isinstance(first, Partition) else named_nodes(*injection.faults)
        )
        self._handles, self._injection = handles, injection
        return self

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        return tuple, (tuple(self),)  # a copy has only the names

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """End the fault. Raises `FaultMissed` if the fault was to lose a call, and the block made no such call."""
        __tracebackhide__ = True
        self.end()
        if kind is not None:
            return
        self._injection.has_raised = True
        if self._injection.loss is not None:
            self._injection.loss.raise_if_missed()
        if isinstance(fault := self._injection.faults[0], ApplicationFault):
            self._handles.require_use([fault.application], str(self._injection))
        self._injection.has_raised = False

    def end(self) -> None:
        """End the fault, unless it has ended, and wait until its nodes respond again."""
        self._handles.run(self._handles.controller.end(self._injection))

    def wait(self, timeout: Duration = "30s") -> None:
        """Wait until a call is lost, if the fault is to lose one. Raises `FaultMissed` after `timeout`."""
        if self._injection.loss is not None:
            self._handles.run(self._injection.loss.wait(to_seconds(timeout)))


class Chaos:
    """Faults in the background of a `with` or `async with` block. The first is in effect when the block begins."""

    _was_entered = False

    def __init__(self, handles: Handles, kinds: Sequence[str], seed: int | None, interval: Duration) -> None:
        self._handles, self._kinds, self._interval = handles, kinds, interval
        self.seed = handles.next_seed() if seed is None else seed
        """The seed that repeats this schedule."""

    def __enter__(self) -> Self:
        self._was_entered = True
        controller = self._handles.controller
        self._run = self._handles.run(controller.start_chaos(self._kinds, self.seed, self._interval))
        self._handles.note_seed(self.seed)
        if not controller.applications:
            controller.timeline.footer += (
                "\nto see the calls too, connect through `raft_cluster.application()`"
            )
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        __tracebackhide__ = True
        handles, controller = self._handles, self._handles.controller
        if error is not None:
            error.add_note(controller.timeline.footer)
        handles.run(controller.stop_chaos(self._run))
        if error is None:
            own = handles.requested | handles.used_applications()
            handles.require_use(own, "disturb the application")
            if reason := self._why_idle(has_application=bool(own)):
                warnings.warn(
                    f"no fault of chaos() has touched a call: {reason}", FaultMissedWarning, stacklevel=2
                )

    def _why_idle(self, *, has_application: bool) -> str:
        """Return why the faults have affected no call, or "" if they have or may have."""
        injections = self._run.injections
        if any(injection.met_traffic for injection in injections):
            return ""
        # Without an application, the calls go straight to the nodes, where the fixture does not see them.
        if not has_application and not all(
            isinstance(each.faults[0], ApplicationFault) for each in injections
        ):
            return ""
        listed = ", ".join(
            f'"{text}"' for text in list(dict.fromkeys(map(str, injections)))[:_MAX_LISTED_FAULTS]
        )
        return (
            f"no application made a matching call during {listed}. Call through the addresses of "
            "`raft_cluster.application()`, and run the block for longer"
        )

    def __del__(self) -> None:
        if not self._was_entered:
            warnings.warn("chaos() has injected nothing: write `with raft_cluster.chaos():`", stacklevel=2)

    async def __aenter__(self) -> Self:
        entering = asyncio.get_running_loop().run_in_executor(None, self.__enter__)
        try:
            return await asyncio.shield(entering)
        except asyncio.CancelledError as error:  # no `__aexit__` follows
            await entering
            await self.__aexit__(type(error), error, None)
            raise

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        await asyncio.to_thread(self.__exit__, kind, error, trace)


class Endpoints:
    """The addresses at which a program reaches the nodes, in the order of the nodes' names."""

    def __init__(
        self, cluster: ProcessCluster, routes: Mapping[str, str] | None = None, client_name: str = ""
    ) -> None:
        """`client_name` selects the default certificate, if the cluster has a client of that name."""
        self._cluster = cluster
        self._client_name = client_name
        self._routes = routes or {}

    @property
    def addresses(self) -> tuple[str, ...]:
        """The client addresses of all nodes, including nodes that are down, as `raftlog.Client` takes them."""
        return self._routed(self._cluster.addresses)

    @property
    def url(self) -> str:
        """The SQLAlchemy URL of a cluster that runs `sql`. Append `&machine=NAME` to choose a database."""
        options = [f"host={address}" for address in self.addresses]
        if self._cluster.credentials is not None:
            tls = self.tls()
            options.append(urlencode({"ca": tls.ca, "cert": tls.cert, "key": tls.key}))
        return "raftlog:///?" + "&".join(options)

    @property
    def http_urls(self) -> tuple[str, ...]:
        """The URL of each node's HTTP port, such as `http://127.0.0.1:8001`. Empty without the option `http=True`."""
        addresses = self._routed([host.setting.http for host in self._cluster.hosts.values()])
        scheme = "http" if self._cluster.credentials is None else "https"
        return tuple(f"{scheme}://{address}" for address in addresses)

    @property
    def front_ends(self) -> tuple[str, ...]:
        """The address of each node's TCP front end, such as Kafka's. Empty if no state machine has a front end."""
        return self._routed([host.setting.front_end for host in self._cluster.hosts.values()])

    def tls(self, name: str = "") -> TlsFiles:
        """Return the certificate of a client that the option `roles` names.

        The default is the certificate that `client` and `url` use: an administrator's, except that an application
        whose name is in `roles` has its own.

        Raises:
            ValueError: the cluster has no TLS, or no client of this name.

        Example:
            client = raft_cluster.client(tls=raft_cluster.tls("report"))
            urlopen(raft_cluster.http_urls[0] + "/status", context=raft_cluster.tls("report").client_context())
        """
        if (credentials := self._cluster.credentials) is None:
            raise ValueError("the cluster has no TLS: pass the option tls=True, or roles")
        return credentials.client(
            name or (self._client_name if self._client_name in credentials.clients else "")
        )

    def _client_options(self, options: dict[str, Any]) -> dict[str, Any]:
        return {"tls": False if self._cluster.credentials is None else self.tls()} | options

    def _routed(self, addresses: Sequence[str]) -> tuple[str, ...]:
        return tuple(self._routes.get(address, address) for address in addresses if address)


class BlockingEndpoints(Endpoints):
    def client(self, **options: Any) -> BlockingClient:
        """Return a `raftlog.BlockingClient` for `addresses`, created with these options.

        Example:
            with raft_cluster.client() as client:
                client.call(KeyValue.put, "k", b"v")
        """
        return BlockingClient(self.addresses, **self._client_options(options))


class Application(ApplicationFaults[ActiveFault], BlockingEndpoints):
    """An application's own addresses for the cluster. Its faults affect every process that connects to them.

    Redirects, direct connections and Kafka's metadata lead to these addresses too, but `status` and the console show
    the nodes' own. The traffic passes through the test's process, so measure no speed there. Only the first state
    machine with a TCP front end gets a port, and single calls cannot be lost if its protocol is your own.

    Example:
        app = raft_cluster.application()
        with app.lose_response():
            subprocess.run(["node", "pay.js", *app.http_urls], check=True)
    """

    def __init__(self, handles: Handles, name: str) -> None:
        controller = handles.controller
        super().__init__(controller.cluster, handles.run(controller.application(name)).routes, name)
        self.name = name
        handles.requested.add(name)
        self._handles = handles

    def _inject(self, *faults: FixtureFault) -> ActiveFault:
        __tracebackhide__ = True
        return self._handles.inject(faults)
