"""The client that a user's workload receives: a real raftlog client on a simulated host, which records a history."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, ParamSpec, TypeVar, overload

import msgspec

from jepsen_like.check import History
from jepsen_like.check.values import frozen
from jepsen_like.sim.node.clients.callers import Caller
from raftlog.checks.diagnosis.failure_trace import SeenCall
from raftlog.checks.formatting import short_repr
from raftlog.client import Client
from raftlog.client.methods import Calls
from raftlog.client.query_watch import QueryWatch
from raftlog.extend import Duration, to_seconds
from raftlog.machine.call_errors import CallFailed, CallUnknown
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method, QueryMethod, QueryWithErrors
from raftlog.machine.result import Refusal, Result
from raftlog.machine.routing.sharding import MalformedCall, fits_any_shard, shard_of
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.values.models import is_model
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.serialization import map_deep

P = ParamSpec("P")
R = TypeVar("R")

_MAX_RECENT_CALLS = 200
"""The number of recent calls kept for failure messages."""


class NoSingleShard(CallFailed):
    """A call has no shard key, or keys in several shards. No fault causes this error, so it fails the run."""


class Operation:
    """One operation in the history: a single call, or several calls grouped by `SimulatedClient.operation`.

    Example:
        with client.operation("increment") as operation:
            value = await client.call(Cell.read)
            await client.call(Cell.write, value + 1)
            operation.answer(value + 1)
    """

    def __init__(self) -> None:
        self.result: Any = None
        self.touched = False
        """Whether any command of the operation took effect, or may have taken effect."""

    def answer(self, result: object) -> None:
        """Set the result that the history records for the operation. The default result is None."""
        self.result = plain(result)


class SimulatedClient:
    """A client of the simulated cluster, running on its own simulated host.

    A call returns a value or raises a declared error, `CallFailed` (the call definitely had no effect) or
    `CallUnknown` (the call may have taken effect, or may do so later).

    Example:
        async def workload(client: SimulatedClient, random: Random) -> None:
            await client.call(Counter.add, random.randint(1, 9))
    """

    def __init__(
        self,
        name: str,
        connected: Callable[[], Any],
        recording: Recording,
        shared: dict[str, Any],
        shards: int = 0,
    ) -> None:
        self.name = name
        """The client's name: `c1`, `c2` and so on."""
        self.shared = shared
        """A dict shared by all clients of a run, in which a workload can keep its own state."""
        self.shards = shards
        """The number of shards, or 0 if the state machine is not sharded. During a split, the new number."""
        self.pending_calls = 0
        self.acknowledged = 0
        self._connect = connected
        self._recording = recording
        self._operation: Operation | None = None

    @property
    def time(self) -> float:
        """Virtual seconds since the run began."""
        return asyncio.get_running_loop().time()

    async def sleep(self, seconds: Duration) -> None:
        """Sleep in virtual time, for a duration such as `"250ms"`, a `timedelta` or a number of seconds."""
        await asyncio.sleep(to_seconds(seconds))

    async def raw(self) -> Client:
        """Return the underlying raftlog client, for pipelining and other read levels. Its calls are not recorded."""
        caller: Caller = await self._connect()
        self.acknowledged += 1  # raw calls are not counted, and a run without calls is invalid
        return caller.client

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command or a query, and return the result.

        Raises:
            MachineError: the method raised this declared error.
            MachineFault: the method raised an undeclared exception.
            CallFailed: the call definitely had no effect.
            CallUnknown: the call may have taken effect, or may do so later.

        Example:
            total = await client.call(Counter.add, 3)
        """
        if self.shards and self._shard_of(method, args, kwargs) is None and _needs_key(method, args, kwargs):
            reason = "this call has no shard key: add shard_by to the method, or use call_all_shards"
            raise NoSingleShard(method.call.where, Refusal(reason))
        caller: Caller = await self._connect()
        return await self._call(caller, partial(caller.call, method, *args, **kwargs), method, args, kwargs)

    async def call_all_shards(
        self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> list[R]:
        """Run a command or query in every shard, like `Client.call_all_shards`. Raises like `call`.

        The shards run the call at different instants, so the call is not linearizable.

        A plain `call` that fits no single shard fails the test, unless the workload catches its `CallFailed`.

        Example:
            carts = sum(await client.call_all_shards(Carts.count))
        """
        if not self.shards or self._shard_of(method, args, kwargs) is not None:
            return [await self.call(method, *args, **kwargs)]
        caller: Caller = await self._connect()
        send = partial(caller.client.call_all_shards, method, *args, **kwargs)
        return await self._call(caller, send, method, args, kwargs)

    @overload
    def watch(
        self, query: QueryWithErrors[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> QueryWatch[R | MachineError]: ...
    @overload
    def watch(self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> QueryWatch[R]: ...
    def watch(self, query: Method[..., ..., Any], /, *args: Any, **kwargs: Any) -> QueryWatch[Any]:
        """Watch a query, like `Client.watch`. The results are not recorded in the history.

        Example:
            async with client.watch(Counter.read) as totals:
                assert await totals.get() <= await totals.get(timeout="5s")
        """

        async def connect() -> Calls | None:
            client = await self.raw()
            return await client._polling_calls(client._root._running_router())

        return QueryWatch(connect, query, args, kwargs)

    def _shard_of(
        self, method: Method[..., ..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> int | None:
        try:
            return shard_of(method.call, method.call.encode(*args, **kwargs), self.shards)
        except MalformedCall:
            return 0  # the real client rejects the call, with the same error as without shards
        except NotShardable as error:
            raise NoSingleShard(method.call.where, Refusal(str(error))) from None

    async def _call(
        self,
        caller: Caller,
        send: Callable[[], Awaitable[R]],
        method: Method[..., ..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> R:
        self.pending_calls += 1
        try:
            value = await self._call_and_record(caller, send, method, args, kwargs)
        except MachineError as error:
            self._remember(method, method.call.encode(*args, **kwargs), error)
            raise
        finally:
            self.pending_calls -= 1
        self.acknowledged += 1
        self._remember(method, method.call.encode(*args, **kwargs), value)
        return value

    def _remember(self, method: Method[..., ..., Any], body: bytes, answer: object) -> None:
        self._recording.recent_calls.append(
            (self.name, SeenCall(body, method.call.is_query, short_repr(answer)))
        )

    async def _call_and_record(
        self,
        caller: Caller,
        send: Callable[[], Awaitable[R]],
        method: Method[..., ..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> R:
        """Make a call, and record it as part of the open operation, as its own operation, or not at all."""
        if self._operation is not None:
            return await self._call_in_operation(self._operation, send, method)
        if not self._recording.records(method.name):
            return await send()
        argument = _argument(method, args, kwargs)
        with self._recording.operation(self.name, method.name, argument, lambda: caller.nanos) as operation:
            value = await self._call_in_operation(operation, send, method)
            operation.answer(value)
            return value

    async def _call_in_operation(
        self, operation: Operation, send: Callable[[], Awaitable[R]], method: Method[..., ..., Any]
    ) -> R:
        """Make a call, and mark the operation as `touched` if the call is a command that may have taken effect."""
        try:
            value = await send()
        except MachineError, CallFailed:
            raise
        except BaseException:
            operation.touched |= not isinstance(method, QueryMethod)
            raise
        operation.touched |= not isinstance(method, QueryMethod)
        return value

    async def execute(self, body: bytes) -> Result:
        """Run a command on a `StateMachine` that takes raw bytes. The call is recorded only inside `operation`."""
        return await self._call_raw(lambda client: client.execute(body), writes=True)

    async def ask(self, body: bytes) -> Result:
        """Run a query on a `StateMachine` that takes raw bytes. The call is recorded only inside `operation`."""
        return await self._call_raw(lambda client: client.read(body), writes=False)

    async def _call_raw(self, run: Callable[[Client], Awaitable[Result]], *, writes: bool) -> Result:
        caller: Caller = await self._connect()
        self.pending_calls += 1
        may_have_applied = is_acknowledged = True
        try:
            return await run(caller.client)
        except CallFailed:
            may_have_applied = is_acknowledged = False
            raise
        except CallUnknown, asyncio.CancelledError:
            is_acknowledged = False
            raise
        finally:
            self.pending_calls -= 1
            self.acknowledged += is_acknowledged
            if self._operation is not None:
                self._operation.touched |= writes and may_have_applied

    @contextmanager
    def operation(self, f: str, argument: object = None) -> Iterator[Operation]:
        """Record all calls in the `with` block as a single operation named `f`, instead of one by one.

        If the block raises, the operation is recorded as failed if none of its commands can have taken effect, and
        as unknown otherwise.

        Example:
            with client.operation("increment") as operation:
                value = await client.call(Cell.read)
                await client.call(Cell.write, value + 1)
                operation.answer(value + 1)
        """
        assert self._operation is None, f"{self.name} is in an operation already: end it first"
        with self._recording.operation(
            self.name, f, argument, lambda: round(self.time * 1e9)
        ) as self._operation:
            try:
                yield self._operation
            finally:
                self._operation = None


class Recording:
    """The recorder of a run's history, shared by all clients.

    Invariant: each process in the history has at most one operation in progress. A client with concurrent
    operations appears as several processes.
    """

    def __init__(self, records: Callable[[str], bool]) -> None:
        """Start an empty history. `records` returns whether calls of the named method belong in the history."""
        self.history = History()
        self.records = records
        self._busy_processes: set[str] = set()
        self.recent_calls: deque[tuple[str, SeenCall]] = deque(maxlen=_MAX_RECENT_CALLS)
        """The most recent calls that got a response, each with the name of its client."""

    def last_calls(self, client: str | None) -> list[SeenCall]:
        """Return the last two answered calls of a client, or of all clients if `client` is None.

        A failed assertion is usually about these calls.
        """
        return [call for name, call in self.recent_calls if client in (None, name)][-2:]

    @contextmanager
    def operation(
        self, client: str, f: str, argument: object, nanos: Callable[[], int]
    ) -> Iterator[Operation]:
        """Record the `with` block as one operation in the history.

        If the block raises, the operation is recorded as failed if none of its commands can have taken effect, and
        as unknown otherwise.
        """
        process, number = client, 1
        while process in self._busy_processes:
            number += 1
            process = f"{client}/{number}"
        self._busy_processes.add(process)
        operation, history = Operation(), self.history
        history.invoke(process, f, plain(argument), time=nanos())
        try:
            yield operation
        except BaseException as error:
            unknown = operation.touched or not isinstance(error, Exception)
            (history.info if unknown else history.fail)(process, time=nanos(), error=str(error))
            raise
        else:
            history.ok(process, operation.result, time=nanos())
        finally:
            self._busy_processes.remove(process)


def plain(value: object) -> Any:
    """Return an immutable deep copy of a value, in the form that histories and models require."""
    if (
        isinstance(value, msgspec.Struct)
        or hasattr(type(value), "__dataclass_fields__")
        or is_model(type(value))
    ):
        try:
            value = msgspec.to_builtins(map_deep(value, _sorted_set), builtin_types=(bytes,), enc_hook=_other)
        except TypeError:  # a dict whose keys are objects
            value = msgspec.to_builtins(
                map_deep(value, _without_dicts), builtin_types=(bytes,), enc_hook=_other
            )
    if isinstance(value, list | tuple):
        return tuple(map(plain, value))
    if isinstance(value, dict):
        value = {plain(key): plain(item) for key, item in value.items()}
    return frozen(value)


def _sorted_set(value: object) -> object:
    return tuple(in_order(value)) if isinstance(value, set | frozenset) else value


def _other(value: Any) -> object:
    return map_deep(dict(value), _sorted_set) if is_model(type(value)) else str(value)


def _without_dicts(value: object) -> object:
    return frozen({plain(key): item for key, item in value.items()}) if isinstance(value, dict) else value


def _argument(method: Method[..., ..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> object:
    """Return a call's arguments, with defaults filled in, for the history: None, a single value, or a tuple."""
    values = msgspec.structs.astuple(method.call.shapes[0](*args, **kwargs))
    match values:
        case ():
            return None
        case (value,):
            return value
        case _:
            return values


def _needs_key(method: Method[..., ..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    return method.call.merge is None and not fits_any_shard(method.call, method.call.encode(*args, **kwargs))
