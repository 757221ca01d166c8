"""`BlockingClient`, the client for programs without an event loop.

Each class here wraps its asyncio counterpart, runs the coroutines on a background thread (see `loop_thread`) and
waits for their results.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Literal, NoReturn, ParamSpec, Protocol, Self, TypeVar, cast, overload

from raftlog.client.address_picker import checked_target
from raftlog.client.client import Client
from raftlog.client.engine import ANY_CLUSTER, SESSION_TTL
from raftlog.client.health import Health
from raftlog.client.loop_thread import ClientEnded, ClientThread, ClientThreads
from raftlog.client.methods import Calls, MachineProxy, outcome_of
from raftlog.client.options import ClientLimits
from raftlog.client.outcome import Ok, Outcome
from raftlog.client.pipeline import Pipeline
from raftlog.client.subscription import Batch, Subscription, poll_until
from raftlog.client.tracing import API_MODULE, CallSpan, is_tracing
from raftlog.core.ids import ClusterId, GroupId, Index
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.errors import MachineError
from raftlog.machine.event import BEGINNING, AnyEvent, Now, Position
from raftlog.machine.method import Method, QueryWithErrors
from raftlog.machine.result import Result
from raftlog.machine.typed_machine import Machine
from raftlog.transport.address import BadAddress
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.link import Dialer
from raftlog.transport.tls import TlsFiles
from raftlog.util.units import Duration, to_seconds

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")
EventT = TypeVar("EventT", bound=AnyEvent)


class Run(Protocol):
    """A function that runs a coroutine on the client's event loop thread."""

    def __call__(self, work: Coroutine[Any, Any, T], /) -> T:
        """Run a coroutine, block until it finishes, and return its result."""
        ...


class BlockingCalls:
    """The blocking versions of the `Calls` methods. Thread-safe.

    Example:
        impatient = client.options(deadline=timedelta(seconds=2))
        impatient.call(Counter.add, 3)
    """

    def __init__(self, run: Run, calls: Callable[[], Calls]) -> None:
        self._run = run
        self._calls = calls

    @property
    def deadline(self) -> float:
        """The timeout of each call, in seconds."""
        return self._calls().deadline

    def options(
        self,
        *,
        deadline: Duration | None = None,
        level: Level | None = None,
        machine: int | None = None,
        idempotency_key: str | None = None,
    ) -> BlockingCalls:
        """Return a view of this client with other options, which are those of `Calls.options`."""
        return BlockingCalls(
            self._run,
            lambda: self._calls().options(
                deadline=deadline, level=level, machine=machine, idempotency_key=idempotency_key
            ),
        )

    def at(self, level: Level) -> BlockingCalls:
        """Return a view of this client whose queries use the consistency level `level`.

        Example:
            client.at(Level.LOCAL).call(Counter.read)
        """
        return self.options(level=level)

    def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command or query and return its result. The errors are those of `Calls.call`.

        Example:
            total = client.call(Counter.add, 3)
        """
        return decode_result(method, self._result_of(method, encode_call(method, *args, **kwargs)))

    def _result_of(self, method: Method[..., ..., Any], body: bytes) -> Result:
        if not (API_MODULE in sys.modules and is_tracing()):
            return self._calls()._run_blocking(body, method.call, self._run)
        with CallSpan(method.call) as span:
            span.record([result := self._calls()._run_blocking(body, method.call, self._run)])
        return result

    def call_with_position(
        self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, Position]:
        """Run a query, and return its result with the position from which to subscribe to later events."""
        return self._run(self._calls().call_with_position(query, *args, **kwargs))

    def call_all_shards(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> list[R]:
        """Run a command or query in every shard, at different instants, like `Calls.call_all_shards`."""
        return self._run(self._calls().call_all_shards(method, *args, **kwargs))

    def outcome(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> Outcome[R]:
        """Run a command or query, and return `Ok(result)` or the error as a value instead of raising."""
        return outcome_of(method, self._result_of(method, encode_call(method, *args, **kwargs)))

    def call_many(self, method: Method[..., ..., R], arguments: Sequence[tuple[Any, ...]]) -> list[Ok[R]]:
        """Call a method once per argument tuple, concurrently, like `Calls.call_many`.

        Raises:
            BatchError: at least one call did not succeed. Its `outcomes` say which calls took effect.

        Example:
            client.call_many(Counter.add, [(1,), (2,), (3,)])
        """
        return self._run(self._calls().call_many(method, arguments))

    def outcomes(self, method: Method[..., ..., R], arguments: Sequence[tuple[Any, ...]]) -> list[Outcome[R]]:
        """Send calls like `call_many`, and return each call's `Ok` or error as a value instead of raising."""
        return self._run(self._calls().outcomes(method, arguments))

    @overload
    def machine(self, machine: str) -> Self: ...
    @overload
    def machine(self, machine: type[Machine]) -> BlockingProxy: ...
    def machine(self, machine: str | type[Machine]) -> Self | BlockingProxy:
        """Select a state machine by name, or return an untyped proxy for a state machine class.

        Example:
            client.machine("visits").call(Counter.add, 3)
            client.machine(Counter).add(3)
        """
        if isinstance(machine, str):
            view = object.__new__(type(self))  # `copy` would pickle
            vars(view).update(vars(self), _calls=lambda: self._calls().machine(machine))
            return view
        return BlockingProxy(self.call, machine)

    def execute(self, body: bytes) -> Result:
        """Run a command of a state machine that takes raw bytes, like `Calls.execute`."""
        return self._run(self._calls().execute(body))

    def read(self, body: bytes) -> Result:
        """Run a query of a state machine that takes raw bytes, like `Calls.read`."""
        return self._run(self._calls().read(body))


class BlockingClient(BlockingCalls):
    """A thread-safe client whose methods block.

    A background thread runs one asyncio `Client`, and batches the concurrent calls of all threads. If the node has
    a direct port, `call` and `outcome` send from the caller's own thread where possible, which is faster. Ctrl-C
    abandons the waiting call, which may still take effect.

    Without `with`, for example at module level, the client opens on the first call and closes when it is garbage
    collected or the process exits. Until that call, the client has opened no thread, socket or file. If opening
    fails, for example with `ValueError` for a directory without a cluster, the next call tries again. Closing delays
    the exit by up to 5 seconds. After a `with` block, the client stays closed until it is entered again.

    A forked child process may keep using the client. Its first call opens new connections and a new session. The
    child cannot use the parent's pipelines and subscriptions, and closing them there does not affect the parent.

    Under gevent and eventlet, other greenlets run while a call waits. gRPC itself cannot run there, or in a process
    that was forked while gRPC was active. The client then starts a helper process for its connections, so give the
    first call a deadline of more than a second.

    The client also works inside a running event loop, such as a notebook's, but each call blocks that loop.

    Example:
        with BlockingClient(["10.0.0.1:7001"]) as client:
            client.call(Counter.add, 3)
    """

    def __init__(
        self,
        addresses: Sequence[str] | Path | None = None,
        *,
        tls: TlsFiles | Literal[False] | None = None,
        dialer: Dialer | Callable[[], Dialer] | None = None,
        random: Random | None = None,
        deadline: Duration = 10.0,
        level: Level = Level.LINEARIZABLE,
        session: bool = True,
        session_ttl: Duration = SESSION_TTL,
        follow: bool = True,
        group: GroupId | None = None,
        machine: str = "",
        cluster_id: ClusterId = ANY_CLUSTER,
        limits: ClientLimits | None = None,
    ) -> None:
        """Create a client. The arguments are those of `Client`.

        `dialer` may also be a factory function. The factory is called on the client's thread, and the client closes
        the resulting dialer.
        """
        is_factory = isinstance(dialer, type) or not hasattr(dialer, "dial")
        make_dialer = cast("Callable[[], Dialer] | None", dialer) if is_factory else None
        shared_dialer = None if is_factory else cast("Dialer", dialer)
        make_client = partial(
            Client,
            None if addresses is None else checked_target(addresses),
            tls=tls,
            dialer=shared_dialer,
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
        if make_dialer is None:
            make_client()  # validate the arguments now, in the caller's thread
        self._threads = ClientThreads(
            partial(ClientThread, make_client, make_dialer),
            survives_forks=shared_dialer is None,
            is_discovered=addresses is None,
        )
        super().__init__(self._threads.run, self._threads.client)

    def __enter__(self) -> Self:
        self._threads.enter()
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client cannot be sent to another process: open one there")

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        failure = self._threads.leave()
        if failure is not None and kind is None:
            raise failure

    def close(self) -> None:
        """Close this process's session and connections. The next call reopens them."""
        if (failure := self._threads.close()) is not None:
            raise failure

    @overload
    def watch(
        self, query: QueryWithErrors[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> BlockingStream[R | MachineError]: ...
    @overload
    def watch(self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> BlockingStream[R]: ...
    def watch(self, query: Method[..., ..., Any], /, *args: Any, **kwargs: Any) -> BlockingStream[Any]:
        """Return an iterator over a query's current result, and then each different result, like `Client.watch`.

        The iterator's `get` takes a timeout, and another thread may `close` it.

        Example:
            for count in client.watch(Shop.stock, "tea"):
                print(count)
        """
        return self.follow(lambda client: client.watch(query, *args, **kwargs))

    def subscribe(
        self,
        *kinds: type[EventT],
        start: Position | Now = BEGINNING,
        prefix: str = "",
        until: Callable[[], object] | None = None,
        prefer_leader: bool = False,
    ) -> BlockingSubscription[EventT]:
        """Subscribe to events, like `Client.subscribe`. `start=NOW` means the moment of this call.

        The subscription ends when `until()` returns true. `until` is polled ten times a second on the client's
        thread, and must not block or use the client.

        Example:
            for sold in client.subscribe(Sold, start=NOW, until=stop.is_set):
                print(sold)
        """
        if until is not None and not callable(until):
            raise TypeError(f"until is {until!r}: give a function, as in until=stop.is_set")
        client, run = self._client, _BoundRun(self._threads)

        async def enter() -> Subscription[EventT]:
            awaited = None if until is None else poll_until(until)
            return await client.subscribe(
                *kinds, start=start, prefix=prefix, until=awaited, prefer_leader=prefer_leader
            ).__aenter__()

        return BlockingSubscription(run, run(enter()))

    def follow(self, make: Callable[[Client], AsyncIterator[T]]) -> BlockingStream[T]:
        """Return a blocking iterator over the async iterator that `make` builds from the asyncio client.

        Example:
            with client.follow(Watch) as changes:
                print(changes.get(timeout=timedelta(seconds=5)))
        """
        return BlockingStream(_BoundRun(self._threads), make(self._client))

    def shards(self, machine: type[Machine], *, serving: bool = False) -> list[Self]:
        """Return a view of this client for each shard of a state machine, like `Client.shards`."""
        return [
            self.machine(shard._route_name)
            for shard in self._run(self._client.shards(machine, serving=serving))
        ]

    def continues(self, earlier: Position, later: Position) -> bool:
        """Return whether a position continues the events of an earlier position, like `Client.continues`."""

        async def compare() -> bool:
            return self._client.continues(earlier, later)

        return self._run(compare())

    def health(self, timeout: Duration = 3.0) -> Health:
        """Check whether the cluster serves this client, like `Client.health`."""
        try:
            client = self._client
        except BadAddress as error:  # the client opens now, and finds no cluster
            return Health((str(error),))
        return self._run(client.health(timeout))

    def pipeline(self) -> BlockingPipeline:
        """Create a pipeline, whose commands are applied in call order. Enter the pipeline with `with`.

        A blocking `call` waits for its result, so use `call_many` to send commands together. See `Client.pipeline`.
        """
        return BlockingPipeline(_BoundRun(self._threads), self._client.pipeline())

    @property
    def applied(self) -> Index:
        """A log index up to which the results so far reflect the log (see `Client.applied`)."""
        return self._client.applied

    @property
    def reflected(self) -> Index:
        """The highest log index that any result so far may reflect. Pass it to `Level.at_least`."""
        return self._client.reflected

    @property
    def _client(self) -> Client:
        """This process's asyncio client, bound to the selected state machine."""
        return cast("Client", self._calls())


class BlockingProxy(MachineProxy[Any]):
    """A proxy that exposes a state machine's commands and queries as blocking methods."""


class BlockingPipeline(BlockingCalls):
    """The blocking version of `Pipeline`. Commands of one `call_many`, or of concurrent threads, are batched.

    Example:
        with client.pipeline() as pipeline:
            pipeline.call_many(Journal.write, [("a",), ("b",)])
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


class BlockingStream[T]:
    """A blocking iterator over an async iterator that runs on the client's thread.

    One thread iterates, and any thread may call `close`.
    """

    def __init__(self, run: Run, stream: AsyncIterator[T]) -> None:
        self._run = run
        self._stream = stream
        self._fetch: asyncio.Task[Any] | None = None
        """Waits for the next item. It outlasts an interrupted `get`, because cancelling would end the stream."""
        self._is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        try:
            return self._run(self._next_or_cancel())
        except StopAsyncIteration:
            raise StopIteration from None

    def get(self, timeout: Duration | None = None) -> T:
        """Return the next item.

        Raises:
            TimeoutError: no item has come in time. The stream goes on and loses nothing, as after Ctrl-C.
            EOFError: the stream has ended, or was closed.
        """
        try:
            return self._run(self._next(to_seconds(timeout)))
        except StopAsyncIteration:
            raise EOFError("the stream has ended, or was closed") from None

    def close(self) -> None:
        """End the stream, and with it the loop of a thread that waits for an item."""
        self._is_closed = True
        with suppress(ClientEnded):
            self._run(self._close())

    async def _next_or_cancel(self) -> T:
        """Wait for the next item. Ctrl-C cancels the work behind it, such as the wait for a lock."""
        try:
            return await self._next(None)
        except asyncio.CancelledError:
            if self._fetch is not None and self._fetch.cancel():
                self._fetch = None
            raise

    async def _next(self, timeout: float | None) -> T:
        item: T = await self._fetched(partial(_next, self._stream), timeout)
        return item

    async def _fetched(
        self, fetch_next: Callable[[], Coroutine[Any, Any, Any]], timeout: float | None
    ) -> Any:
        """Return the result of the fetch that a timeout has left behind, or else of a new fetch."""
        if self._is_closed:
            raise StopAsyncIteration
        if (fetch := self._fetch) is None:
            fetch = self._fetch = asyncio.create_task(fetch_next())
            fetch.add_done_callback(lambda done: done.cancelled() or done.exception())  # nobody may ask again
        await asyncio.wait([fetch], timeout=timeout)
        if not fetch.done():
            raise TimeoutError(f"nothing has come within {timeout:g} s")
        self._fetch = None
        if fetch.cancelled():
            raise StopAsyncIteration
        return fetch.result()

    async def _cancel_fetch(self) -> None:
        fetch, self._fetch = self._fetch, None
        if fetch is not None and fetch.cancel():
            await asyncio.wait([fetch])

    async def _close(self) -> None:
        await self._cancel_fetch()
        if (
            close := getattr(self._stream, "aclose", None) or getattr(self._stream, "close", None)
        ) is not None:
            await close()


class BlockingSubscription(BlockingStream[EventT]):
    """The blocking version of `Subscription`, returned by `BlockingClient.subscribe`."""

    def __init__(self, run: Run, subscription: Subscription[EventT]) -> None:
        super().__init__(run, subscription)
        self._subscription = subscription
        self._position_at_timeout: Position | None = None
        """Stands in for the subscription's position, which a fetch may be changing on the client's thread."""

    async def _next(self, timeout: float | None) -> EventT:
        self._position_at_timeout = None
        if timeout is not None or self._fetch is not None:
            try:
                # The fetch takes no event, so the position cannot pass an event that nobody has received.
                await self._fetched(self._subscription._wait_for_event, timeout)
            except TimeoutError, asyncio.CancelledError:
                self._position_at_timeout = self._subscription.position
                raise
        return await anext(self._subscription)

    async def _batch(self) -> Batch[EventT]:
        self._position_at_timeout = None
        await self._cancel_fetch()  # which would not end for an empty batch
        return await self._subscription.batch()

    @property
    def position(self) -> Position:
        """The position to resume from: just after the last delivered event."""
        return self._subscription.position if self._position_at_timeout is None else self._position_at_timeout

    @property
    def at(self) -> Position:
        """The position of the last delivered event."""
        return self._subscription.at

    @property
    def closed(self) -> bool:
        """Whether the subscription has been closed."""
        return self._subscription.closed

    @property
    def unavailable_shards(self) -> tuple[int, ...]:
        """The merged shards that have had no reachable replica with a leader for 10 s."""
        return self._subscription.unavailable_shards

    def batch(self) -> Batch[EventT]:
        """Wait for the next batch of events, which may be empty. Raise `StopIteration` once closed."""
        try:
            return self._run(self._batch())
        except StopAsyncIteration:
            raise StopIteration from None


async def _next[T](stream: AsyncIterator[T]) -> T:
    return await anext(stream)


class _BoundRun:
    """A `Run` that is bound to the client's current thread, and fails once that thread has ended.

    Holding a `_BoundRun` keeps the client from being garbage collected.
    """

    def __init__(self, threads: ClientThreads) -> None:
        self._threads = threads
        self._thread = threads.current()

    def __call__(self, work: Coroutine[Any, Any, T], /) -> T:
        return self._thread.run(work)
