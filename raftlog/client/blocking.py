"""The blocking client, for programs without an event loop: it runs the asyncio client on a thread of its own."""

from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Generic, NoReturn, ParamSpec, Protocol, Self, TypeVar, cast, overload

from raftlog.client.addresses import checked_addresses
from raftlog.client.calls import Calls, Proxy
from raftlog.client.client import Client
from raftlog.client.engine import ANY_CLUSTER, SESSION_TTL
from raftlog.client.hosted import HostedClient
from raftlog.client.limits import ClientLimits
from raftlog.client.outcome import Outcome
from raftlog.client.pipeline import Pipeline
from raftlog.client.subscription import Batch, Subscription
from raftlog.core.ids import ClusterId, GroupId, Index
from raftlog.machine.event import BEGINNING, Event, Position
from raftlog.machine.method import Method
from raftlog.machine.result import Result
from raftlog.machine.typed import Machine
from raftlog.transport.clients.levels import Level
from raftlog.transport.clients.link import Dialer
from raftlog.transport.forks import check_same_process, fork_count
from raftlog.transport.tls import TlsFiles
from raftlog.worker import refuse_if_importing

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
Happened = TypeVar("Happened", bound=Event)


class Run(Protocol):
    """Runs a coroutine on the client's thread and returns its result."""

    def __call__(self, work: Coroutine[Any, Any, T], /) -> T:
        """Waits for it."""
        ...


class BlockingCalls:
    """The methods of `Calls`, each waiting for its outcome. Safe to use from many threads at once."""

    def __init__(self, run: Run, calls: Callable[[], Calls]) -> None:
        self._run = run
        self._calls = calls

    def options(
        self, *, deadline: float | None = None, level: Level | None = None, machine: int | None = None
    ) -> "BlockingCalls":
        """See `Calls.options`."""
        return BlockingCalls(
            self._run, lambda: self._calls().options(deadline=deadline, level=level, machine=machine)
        )

    def at(self, level: Level) -> "BlockingCalls":
        """See `Calls.at`."""
        return self.options(level=level)

    def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """See `Calls.call`."""
        return self._run(self._calls().call(method, *args, **kwargs))

    def call_with_position(
        self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, Position]:
        """See `Calls.call_with_position`."""
        return self._run(self._calls().call_with_position(query, *args, **kwargs))

    def outcome(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> Outcome[R]:
        """See `Calls.outcome`."""
        return self._run(self._calls().outcome(method, *args, **kwargs))

    def call_many(
        self, method: Method[..., ..., R], arguments: Sequence[tuple[Any, ...]]
    ) -> list[Outcome[R]]:
        """See `Calls.call_many`."""
        return self._run(self._calls().call_many(method, arguments))

    @overload
    def machine(self, machine: str) -> Self: ...
    @overload
    def machine(self, machine: type[Machine]) -> "BlockingProxy": ...
    def machine(self, machine: str | type[Machine]) -> "Self | BlockingProxy":
        """See `Calls.machine`: `client.machine("archive").call(...)`, `client.machine(Counter).add(3)`."""
        if isinstance(machine, str):
            named = object.__new__(type(self))  # `copy` would pickle
            vars(named).update(vars(self), _calls=lambda: self._calls().machine(machine))
            return named
        self._calls().machine(machine)
        return BlockingProxy(self._run, lambda: self._calls().machine(machine))

    def execute(self, body: bytes) -> Result:
        """See `Calls.execute`."""
        return self._run(self._calls().execute(body))

    def read(self, body: bytes) -> Result:
        """See `Calls.read`."""
        return self._run(self._calls().read(body))


class BlockingProxy:
    """Calls of one machine, by attribute."""

    def __init__(self, run: Run, proxy: Callable[[], Proxy]) -> None:
        self._run = run
        self._proxy = proxy

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self._proxy(), name)

        async def call(*args: Any, **kwargs: Any) -> Any:
            return await method(*args, **kwargs)

        return lambda *args, **kwargs: self._run(call(*args, **kwargs))


class BlockingPipeline(BlockingCalls):
    """A `Pipeline` that blocks: `with client.pipeline() as pipeline:`.

    The commands of one `call_many`, and those of concurrent threads, are sent in batches.
    """

    def __init__(self, run: Run, pipeline: Pipeline) -> None:
        super().__init__(run, lambda: pipeline)
        self._pipeline = pipeline

    def __enter__(self) -> Self:
        self._run(self._pipeline.__aenter__())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._run(self._pipeline.__aexit__(None, None, None))


class BlockingStream(Generic[T]):
    """A blocking iterator over an async iterator of the client's thread. For one thread at a time."""

    def __init__(self, run: Run, stream: AsyncIterator[T]) -> None:
        self._run = run
        self._stream = stream

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self._run(_next(self._stream))
        except StopAsyncIteration:
            raise StopIteration from None


class BlockingSubscription(BlockingStream[Happened]):
    """A `Subscription` that blocks: `for sold in client.subscribe(Sold):`."""

    def __init__(self, run: Run, subscription: Subscription[Happened]) -> None:
        super().__init__(run, subscription)
        self._subscription = subscription

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def position(self) -> Position:
        """See `Subscription.position`."""
        return self._subscription.position

    @property
    def at(self) -> Position:
        """See `Subscription.at`."""
        return self._subscription.at

    @property
    def closed(self) -> bool:
        """Whether it was closed."""
        return self._subscription.closed

    def batch(self) -> Batch[Happened]:
        """See `Subscription.batch`; `StopIteration` when it is closed."""
        try:
            return self._run(self._subscription.batch())
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        """See `Subscription.close`."""
        self._run(self._subscription.close())


async def _next(stream: AsyncIterator[T]) -> T:
    return await anext(stream)


class BlockingClient(BlockingCalls):
    """A client whose methods block; used with `with`, from any number of threads.

        with BlockingClient(["10.0.0.1:7001"]) as client:
            client.call(Counter.add, 3)

    One thread runs the event loop of one `Client`; concurrent calls of many threads are sent in batches. An interrupt
    (Ctrl-C) gives up the call that waits; it may have happened.

    A process that is forked while the client is open may use it too: there it opens connections, and a session, of its
    own with the first call.
    """

    def __init__(
        self,
        addresses: Sequence[str] | Path,
        *,
        tls: TlsFiles | None = None,
        dialer: Dialer | Callable[[], Dialer] | None = None,
        random: Random | None = None,
        deadline: float = 10.0,
        level: Level = Level.LINEARIZABLE,
        session: bool = True,
        session_ttl: float = SESSION_TTL,
        follow: bool = True,
        group: GroupId | None = None,
        machine: str = "",
        cluster_id: ClusterId = ANY_CLUSTER,
        limits: ClientLimits | None = None,
    ) -> None:
        """See `Client`. `dialer` may also be a function that makes one on the client's thread; that one is closed
        with the client."""
        super().__init__(self._wait_for, self._running)
        self._dialer: Dialer | None = None
        self._make_dialer: Callable[[], Dialer] | None = None
        if isinstance(dialer, type) or not hasattr(dialer, "dial"):
            self._make_dialer = cast("Callable[[], Dialer] | None", dialer)
        else:
            self._dialer = cast("Dialer", dialer)
        self._make = partial(
            Client,
            checked_addresses(addresses),
            tls=tls,
            random=random,
            deadline=deadline,
            level=level,
            session=session,
            session_ttl=session_ttl,
            follow=follow,
            group=group,
            machine=machine,
            cluster_id=cluster_id,
            limits=limits,
        )
        self._host = partial(HostedClient, self._make, self._make_dialer)
        self._hosted: dict[int, HostedClient] = {}
        """By `forks()`: that of this process, and those of the processes that it was forked from."""
        self._closed = False
        if self._make_dialer is None:
            self._make(dialer=self._dialer)  # says what is wrong with the arguments

    def __enter__(self) -> Self:
        if self._hosted:
            raise RuntimeError("a client is entered once: make another")
        refuse_if_importing()
        self._hosted[fork_count()] = hosted = self._host()
        hosted.start()
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client cannot be sent to another process: open one there")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closed = True
        hosted = self._hosted.get(fork_count())
        failure = None if hosted is None else hosted.close()
        if failure is not None and kind is None:
            raise failure

    def subscribe(
        self, *kinds: type[Happened], start: Position = BEGINNING, prefix: str = ""
    ) -> BlockingSubscription[Happened]:
        """See `Client.subscribe`."""
        subscription = self._client.subscribe(*kinds, start=start, prefix=prefix)
        return BlockingSubscription(self._current().run, subscription)

    def follow(self, make: Callable[[Client], AsyncIterator[T]]) -> BlockingStream[T]:
        """Iterate over what an asyncio class gives: `for change in client.follow(Watch):`."""
        return BlockingStream(self._current().run, make(self._client))

    def pipeline(self) -> BlockingPipeline:
        """See `Client.pipeline`."""
        return BlockingPipeline(self._current().run, self._client.pipeline())

    @property
    def applied(self) -> Index:
        """See `Client.applied`."""
        return self._client.applied

    @property
    def reflected(self) -> Index:
        """See `Client.reflected`."""
        return self._client.reflected

    @property
    def _client(self) -> Client:
        """That of this process, for the machine that this one names."""
        return cast("Client", self._calls())

    def _running(self) -> Client:
        return self._current().client

    def _wait_for(self, work: Coroutine[Any, Any, T]) -> T:
        return self._current().run(work)

    def _current(self) -> HostedClient:
        """The client that serves this process: one that was forked gets its own with the first call."""
        hosted = self._hosted.get(fork_count())
        if hosted is None and self._hosted and self._dialer is None:
            hosted = self._hosted.setdefault(fork_count(), self._host())  # of several threads, one succeeds
        if hosted is None or self._closed:
            if self._hosted and not self._closed:
                check_same_process(min(self._hosted))
            why = "is closed" if self._closed else "has not been entered"
            raise RuntimeError(f"the client {why}: write `with BlockingClient(...) as client:`")
        hosted.start()
        return hosted
