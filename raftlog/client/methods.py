"""`Calls`, the methods with which `Client` and `Pipeline` call state machines: typed, bulk and raw calls.

Each method encodes its arguments, gets the engine of the right group from the router, and waits for the engine's
result. A call that reached the wrong group (`MISROUTED`) is routed again within its original deadline.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from copy import copy
from functools import partial
from itertools import batched
from sys import modules
from typing import Any, ParamSpec, Self, TypeVar, overload

from raftlog.client.dial_queue import place_to_read
from raftlog.client.engine import Engine
from raftlog.client.engine.blocking_attempts import RunOnLoop
from raftlog.client.engine.pending_calls import COMMAND, SPLIT_MEANWHILE, CallState, PendingCall
from raftlog.client.outcome import Ok, Outcome, require_ok
from raftlog.client.router import Router, Routes
from raftlog.client.tracing import API_MODULE, CallSpan, is_tracing
from raftlog.core.entry import KeyId
from raftlog.core.ids import GroupId
from raftlog.machine.builtin.sessions import NOT_RUN
from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown, MachineFault, call_error
from raftlog.machine.calls import (
    decode_result,
    encode_call,
    encoding_error,
    is_query,
    not_a_method_error,
    version_of,
)
from raftlog.machine.errors import MachineError
from raftlog.machine.event import BEGINNING, Position
from raftlog.machine.method import Call, Method
from raftlog.machine.result import Kind, Refusal, Result, refusal
from raftlog.machine.routing.directory import StableName
from raftlog.machine.routing.sharding import merge_results, partial_command_reason
from raftlog.machine.routing.split_routing import WAS_SPLIT
from raftlog.machine.state_machine import GROUPS
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.transport.client.consistency import Level, LevelKind
from raftlog.transport.client.frames import MISROUTED
from raftlog.util.units import Duration, to_seconds

P = ParamSpec("P")
R = TypeVar("R")

CALLS_PER_CHUNK = 4_096
"""The number of calls that `call_many` queues at a time."""


USER_MACHINE = 1
_OK = Kind.OK
_INDEX_OF_ONE_SHARD = refusal(
    Kind.FAILED, "a log index belongs to one shard: ask all shards at another level, such as own-writes"
)


class Calls:
    """The methods that call state machines, bound to one deadline and one consistency level.

    Every call gets exactly one outcome, no later than 20 ms after its deadline. Cancelling a caller abandons only
    that caller's call. If the call has not been sent yet, it is never sent.

    Example:
        impatient = client.options(deadline=timedelta(seconds=2))
        await impatient.call(Counter.add, 3)
    """

    def __init__(
        self,
        routes: Callable[[], Routes],
        *,
        deadline: Duration,
        level: Level,
        machine: int,
        version: int,
        name: str = "",
        idempotency_key: str | None = None,
    ) -> None:
        """Bind the call options.

        `name` selects a state machine, and so a group; if empty, each call is routed by its method's class. `machine`
        is a number within that group: that of the user's state machine, or of a built-in table.
        """
        if (deadline := to_seconds(deadline)) <= 0:
            raise ValueError(f"the deadline must be more than 0 s, not {deadline} s")
        if idempotency_key == "":
            raise ValueError("the idempotency key is empty: give a non-empty string")
        self._key = None if idempotency_key is None else str(idempotency_key)  # a UUID or a number works too
        self._key_alias: KeyId | None = None
        self._routes = routes
        self._deadline = deadline
        self._level = level
        self._machine_number = machine
        self._version = version
        self._name = name
        self._route_name = name
        """The name by which calls are routed. A view from `Client.shards` has a `StableName` here."""

    @property
    def deadline(self) -> float:
        """The timeout of each call, in seconds."""
        return self._deadline

    def options(
        self,
        *,
        deadline: Duration | None = None,
        level: Level | None = None,
        machine: int | None = None,
        idempotency_key: str | None = None,
    ) -> Calls:
        """Return a view of this client with a different deadline, consistency level or machine id.

        With an `idempotency_key`, a command is applied once, however often and from whichever process you send it.
        A repetition returns the first result or declared error, and any other command with that key raises
        `IdempotencyKeyReused`. Queries ignore the key. The command runs outside the client's session.

        Each state machine keeps its own keys, separately for each caller if there is an access list. A key is kept
        for 24 hours or until 200,000 newer keys exist, but at least for two minutes. Beyond 64 MiB the oldest results
        are dropped, and a repetition then raises `AnswerGone`.

        Example:
            await client.options(deadline=timedelta(seconds=2)).call(Counter.add, 3)
            await client.options(idempotency_key=f"order {order.id}").call(Shop.sell, order.item)
        """
        return Calls(
            self._routes,
            deadline=self._deadline if deadline is None else deadline,
            level=self._level if level is None else level,
            machine=self._machine_number if machine is None else machine,
            version=self._version,
            name=self._route_name,
            idempotency_key=self._key if idempotency_key is None else idempotency_key,
        )

    def at(self, level: Level) -> Calls:
        """Return a view of this client whose queries use the consistency level `level`.

        Example:
            await client.at(Level.LOCAL).call(Counter.read)
        """
        return self.options(level=level)

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command or query and return its result.

        Arguments are checked, but pydantic's converters do not change them (`raftlog docs types`).

        Raises:
            MachineError: the state machine raised this declared error, and changed nothing.
            MachineFault: the method failed unexpectedly, in the same way on all replicas.
            CallFailed: the call definitely did not take effect. The subclass `BadCommand` means that the nodes'
                class has no such method, or cannot represent an argument, such as a field that is not deployed yet.
            CallUnknown: the command may have taken effect, or may still do so. Queries never raise this error.
            InvalidArgument: a value breaks a rule of pydantic, or cannot be sent, like an integer of over 64 bits.
            TypeError: arguments are missing, surplus or of a type that cannot be encoded. Nothing was sent.
            ValueError: your class cannot decode the result or the declared error. Unknown fields are ignored.

        On `CallFailed` and `CallUnknown`, `refusal` holds the reason, and `timed_out` says whether the deadline
        passed. These errors can be pickled. If your own exceptions define `__init__` and must cross processes too,
        derive them from `raftlog.extend.Portable`.

        Example:
            total = await client.call(Counter.add, 3)
        """
        # The fast path inlines `_run` and `decode_result`: the extra function calls would add 10 % to each call.
        try:
            spec = method.call
        except AttributeError:
            raise not_a_method_error(method) from None
        if spec.has_rules:
            body = encode_call(method, *args, **kwargs)
        else:
            try:
                body = spec.encode(*args, **kwargs)
            except TypeError as error:
                raise encoding_error(spec, args, kwargs, error) from None
        level = self._query_level() if spec.is_query else COMMAND
        if (
            self._key
            or (API_MODULE in modules and is_tracing())
            or (engine := self._routes().engine(self._route_name, spec, body)) is None
        ):
            return decode_result(method, await self._run(body, level, spec))
        call, answer = engine.queue_call(
            body, level, self._deadline, self._machine_number, spec.version, spec
        )
        try:
            result = await answer
        except asyncio.CancelledError:
            engine.abandon(call)
            raise
        if result.kind is _OK:
            try:
                value: R = spec.decode_result(result.body)
            except ValueError as error:
                raise spec.result_mismatch_error(error) from None
            return value
        # The client's directory was outdated, and the call had no effect. Route it again, with the same deadline.
        if result is MISROUTED:
            result = await self._deliver(body, level, spec, call.deadline)
        return decode_result(method, result)

    async def call_with_position(
        self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> tuple[R, Position]:
        """Run a query, and return its result with the matching position in the event stream.

        A subscription from that position delivers every event that the result does not yet reflect.

        Raises:
            TypeError: `query` is a command.
            MachineError, MachineFault, CallFailed: as for `call`.

        Example:
            stock, position = await client.call_with_position(Shop.stock)
            async for sold in client.subscribe(Sold, start=position):
                ...
        """
        body = encode_call(query, *args, **kwargs)
        if not is_query(query):
            raise TypeError(f"{query.name} is a command: only a query's result has a position")
        result, position, expires_at = MISROUTED, BEGINNING, _now() + self._deadline
        with CallSpan(query.call) as span:
            while result is MISROUTED:
                if isinstance(found := await self._find_engines(query.call, body, expires_at), Result):
                    result = found
                    break
                if isinstance(found, list):
                    answers = await self._read_shards(found, query, body, expires_at)
                    result = merge_results(query.call, body, [result for result, _ in answers])
                    position = self._routes().combine_positions([position for _, position in answers])
                else:
                    result, position = await self._read_with_position(found, query, body, expires_at)
            span.record([result])
        return decode_result(query, result), position

    async def _read_shards(
        self, engines: Sequence[Engine], query: Method[..., ..., Any], body: bytes, expires_at: float
    ) -> list[tuple[Result, Position]]:
        """Read each shard. Hundreds of watches that did so at once would time out together, and then start again."""
        async with place_to_read(
            engines[0],
            len(engines),
            lambda: all(engine.is_connected for engine in engines),
            timeout=(expires_at - _now()) / 2,
        ):
            reads = (self._read_with_position(engine, query, body, expires_at) for engine in engines)
            return await asyncio.gather(*reads)

    def _read_with_position(
        self, engine: Engine, query: Method[..., ..., Any], body: bytes, expires_at: float
    ) -> Awaitable[tuple[Result, Position]]:
        timeout = expires_at - _now()
        return engine.query_with_position(
            body, self._query_level(), timeout, self._machine_number, version_of(query), query.call
        )

    async def call_all_shards(
        self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> list[R]:
        """Run a command or query in every shard, concurrently, and return the results in the order of the shards.

        The shards run the call at different instants. The list has a single result if the state machine is not
        sharded, or if the call has a shard key. The errors are those of `call`. A command that fails in some
        shards, and may have taken effect in others, raises `CallUnknown`. During a split, each key's group runs
        the call once, and the list has results of both old and new shards.

        Over HTTP, `all-shards` returns the same list as `result`. If it fails in any shard, `fields.shards` has
        each shard's response. A command that may have run in some shards gets a 504: repeat it with its
        `Idempotency-Key`.

        Example:
            carts = sum(await client.call_all_shards(Carts.count))
        """
        body, level = (
            encode_call(method, *args, **kwargs),
            self._query_level() if is_query(method) else COMMAND,
        )
        with CallSpan(method.call) as span:
            span.record(results := await self._run_in_all_shards(body, level, method.call))
        outcomes = [outcome_of(method, result) for result in results]
        errors = {shard: error for shard, error in enumerate(outcomes) if not isinstance(error, Ok)}
        if not errors:
            return [outcome.value for outcome in outcomes if isinstance(outcome, Ok)]
        shard, error = next(iter(errors.items()))
        changed_nothing = all(
            outcome.rolled_back
            if isinstance(outcome, MachineFault)
            else isinstance(outcome, CallFailed | MachineError)
            for outcome in outcomes
        )
        if level is not COMMAND or len(outcomes) == 1 or changed_nothing:
            raise error
        reason = partial_command_reason(len(outcomes) - len(errors), len(outcomes), shard, str(error))
        raise CallUnknown(method.call.where, Refusal(reason)) from error

    async def _run_in_all_shards(self, body: bytes, level: Level | None, method: Call) -> list[Result]:
        results, expires_at = [MISROUTED], _now() + self._deadline
        while MISROUTED in results:
            if isinstance(
                found := await self._find_engines(method, body, expires_at, all_shards=True), Result
            ):
                return [await self._or_stored_result(found, body, method, expires_at)]
            if isinstance(found, list):
                by_group = await self._send_to_each(found, body, level, method, expires_at)
                results = [by_group[group] for group in sorted(by_group)]
            else:
                results = [await self._send(found, body, level, method, expires_at)]
        return results

    async def _send_to_each(
        self, engines: Sequence[Engine], body: bytes, level: Level | None, method: Call, expires_at: float
    ) -> dict[GroupId, Result]:
        """Run a call in each group. Only the children of a parent that has not run the call get it instead."""

        async def send(engine: Engine) -> dict[GroupId, Result]:
            result, routes = await self._send(engine, body, level, method, expires_at), self._routes()
            may_repeat = result is MISROUTED or (result is SPLIT_MEANWHILE and self._key)
            if not (may_repeat and engine.is_split and isinstance(routes, Router)):
                return {engine.group: result}
            results = await self._send_to_each(
                routes.successors(engine.group), body, level, method, expires_at
            )
            if result is SPLIT_MEANWHILE:  # a child's rejection says nothing about the attempt in the parent
                results = {
                    group: result if own.kind is Kind.FAILED else own for group, own in results.items()
                }
            return results or {engine.group: result}

        parts = await asyncio.gather(*map(send, engines))
        return {group: result for part in parts for group, result in part.items()}

    async def outcome(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> Outcome[R]:
        """Run a command or query, and return `Ok(result)` or the error as a value instead of raising.

        Example:
            match await client.outcome(Counter.add, 3):
                case Ok(total):
                    print(total)
                case error:
                    print("not confirmed:", error)
        """
        level = self._query_level() if is_query(method) else COMMAND
        body = encode_call(method, *args, **kwargs)
        return outcome_of(method, await self._run(body, level, method.call))

    async def call_many(
        self, method: Method[..., ..., R], arguments: Sequence[tuple[Any, ...]]
    ) -> list[Ok[R]]:
        """Call a method once per argument tuple, and return an `Ok` with each result, in argument order.

        The calls may be applied in any order, and each is much cheaper than a separate `call`. They are sent in
        chunks of 4,096, and the deadline applies to each chunk. A call that fails does not stop the other calls.

        Raises:
            BatchError: at least one call did not succeed. Its `outcomes` say which calls took effect.
            TypeError, InvalidArgument: some arguments are missing, surplus or cannot be encoded. Nothing was sent.
            ValueError: the view has an idempotency key, which stands for a single command.

        Example:
            await client.call_many(Counter.add, [(1,), (2,), (3,)])
        """
        outcomes = await self.outcomes(method, arguments)
        return require_ok(method.call.where, outcomes)

    async def outcomes(
        self, method: Method[..., ..., R], arguments: Sequence[tuple[Any, ...]]
    ) -> list[Outcome[R]]:
        """Send calls like `call_many`, and return each call's `Ok` or error as a value instead of raising `BatchError`.

        Example:
            outcomes = await client.outcomes(Shop.sell, [("tea",), ("milk",)])
            sold = [isinstance(outcome, Ok) for outcome in outcomes]
        """
        level = self._query_level() if is_query(method) else COMMAND
        if self._key and level is COMMAND:
            raise ValueError(
                "an idempotency key stands for one command: use `call`, with a key for each command"
            )
        # Encode all calls first: an error that followed the first chunk would hide that chunk's outcomes.
        bodies = [encode_call(method, *_as_arguments(args)) for args in arguments]
        outcomes: list[Outcome[R]] = []
        for chunk in batched(bodies, CALLS_PER_CHUNK, strict=False):
            with CallSpan(method.call, len(chunk)) as span:
                span.record(results := await self._run_bulk(chunk, level, method.call))
            outcomes += [outcome_of(method, result) for result in results]
        return outcomes

    @overload
    def machine(self, machine: str) -> Self: ...
    @overload
    def machine(self, machine: type[Machine]) -> Proxy: ...
    def machine(self, machine: str | type[Machine]) -> Self | Proxy:
        """Select a state machine by name, or return a proxy for a state machine class.

        Unlike `call`, the proxy's methods are not statically typed.

        Without a name, a call goes to the state machine that has the class which defines the method. If several
        have it, as `kv` and a subclass of `KeyValue` do, the call fails with a list of their names. Only a further
        instance of one class, such as `cache=kv`, leaves the calls to the instance with the default name.
        Sessions, pipelines and log positions each belong to a single state machine.

        Example:
            await client.machine("visits").call(Counter.add, 3)
            await client.machine(Counter).add(3)
        """
        if not isinstance(machine, str):
            return Proxy(self, machine)
        view = copy(self)
        view._name = view._route_name = machine
        if isinstance(machine, StableName):
            view._name = machine.usual
        return view

    async def execute(self, body: bytes) -> Result:
        """Run a command of a state machine that takes raw bytes, and return its result of kind `OK` or `ERROR`.

        Raises:
            MachineFault, CallFailed, CallUnknown: as for `call`.
        """
        return _require_response("execute", await self._run(body, COMMAND, None))

    async def read(self, body: bytes) -> Result:
        """Run a query of a state machine that takes raw bytes. It returns and raises like `execute`."""
        return _require_response("read", await self._run(body, self._query_level(), None))

    def _query_level(self) -> Level:
        return self._level

    def _run_blocking(self, body: bytes, method: Call, run_on_loop: RunOnLoop) -> Result:
        """Run one encoded call for a thread without an event loop, if possible without leaving that thread."""
        level = self._query_level() if method.is_query else COMMAND
        routes, expires_at = self._routes(), None
        if isinstance(routes, Router) and self._machine_number == USER_MACHINE and not self._key:
            route = partial(routes.engine, self._route_name, method, body)
            if (engine := route()) and (attempts := routes.blocking_attempts.get(engine)):
                expires_at = engine.time + self._deadline
                call = PendingCall(
                    body,
                    level,
                    USER_MACHINE,
                    method.version,
                    expires_at,
                    len(body),
                    method,
                    state=CallState.SENT,
                )
                result = attempts.run(call, lambda: route() is engine, run_on_loop)
                if result is not None and result is not MISROUTED:
                    return result
        return run_on_loop(self._deliver(body, level, method, expires_at))

    async def _find_engines(
        self, method: Call | None, body: bytes, expires_at: float, *, all_shards: bool = False
    ) -> Engine | list[Engine] | Result:
        """Return the engine for a call, the engines of all shards, or a failed result if no group is found in time."""
        routes, method = self._routes(), method if self._machine_number == USER_MACHINE else None
        if self._machine_number == GROUPS and not self._route_name and isinstance(routes, Router):
            return routes.first  # group 0 serves the directory even after its state machine was split
        found = routes.engine(self._route_name, method, body) or await routes.find(
            self._route_name,
            method,
            body,
            expires_at - _now(),
            all_shards=all_shards or bool(method and method.merge),
        )
        if (
            isinstance(found, list)
            and method
            and method.is_query
            and self._level.promise is LevelKind.AT_LEAST
        ):
            return _INDEX_OF_ONE_SHARD if self._level.bound else found
        return found

    def _send(
        self, engine: Engine, body: bytes, level: Level | None, method: Call | None, expires_at: float
    ) -> Awaitable[Result]:
        version, timeout = self._version if method is None else method.version, expires_at - _now()
        if self._key and level is COMMAND:
            return engine.run_with_key(
                self._key, body, timeout, self._machine_number, version, method, self._key_alias
            )
        return engine.run_call(body, level, timeout, self._machine_number, version, method)

    async def _run(self, body: bytes, level: Level | None, method: Call | None) -> Result:
        """Run one encoded call as a span of the application's trace."""
        with CallSpan(method) as span:
            span.record([result := await self._deliver(body, level, method)])
        return result

    async def _deliver(
        self, body: bytes, level: Level | None, method: Call | None, expires_at: float | None = None
    ) -> Result:
        """Route one encoded call and return its result. Route the call again whenever it reaches the wrong group."""
        result, expires_at = MISROUTED, expires_at or _now() + self._deadline
        while result is MISROUTED:
            if isinstance(found := await self._find_engines(method, body, expires_at), Result):
                result = found
                break
            if isinstance(found, list):
                assert method is not None, "only a method can merge results"
                results = await asyncio.gather(
                    *(self._send(one, body, level, method, expires_at) for one in found)
                )
                result = merge_results(method, body, results)
            else:
                result = await self._send(found, body, level, method, expires_at)
        return await self._or_stored_result(result, body, method, expires_at) if self._key else result

    async def _or_stored_result(
        self, result: Result, body: bytes, method: Call | None, expires_at: float
    ) -> Result:
        """Replace a command's failure with the result that its idempotency key got before a split, if there is one."""
        if not self._key or method is None or method.is_query or _now() >= expires_at:
            return result
        # A split has left the outcome unknown. Routing the call again shows why it fits no shard.
        rejection = (
            await self._find_engines(method, body, expires_at) if result is SPLIT_MEANWHILE else result
        )
        # After `WAS_SPLIT` the caller follows the split itself, perhaps into all children.
        if not isinstance(rejection, Result) or rejection.kind is not Kind.FAILED or rejection == WAS_SPLIT:
            return result
        if (stored := await self._probe(body, method, expires_at)) is None:
            return result  # there was no split
        if stored == NOT_RUN:
            return rejection  # the command has certainly not run
        # A failed lookup must not turn an unknown outcome into a definite failure.
        return result if result is SPLIT_MEANWHILE and stored.kind is Kind.FAILED else stored

    async def _probe(self, body: bytes, method: Call, expires_at: float) -> Result | None:
        """Ask a split's child for the result of the idempotency key, or `NOT_RUN`. Return None without a split."""
        assert self._key, "only a command with an idempotency key is looked up"
        routes = self._routes()
        while isinstance(routes, Router) and (
            engine := routes.engine_with_result(self._route_name, method, body)
        ):
            result = await engine.run_with_key(
                self._key,
                body,
                expires_at - _now(),
                self._machine_number,
                method.version,
                method,
                self._key_alias,
                is_probe=True,
            )
            if result is not MISROUTED and result is not SPLIT_MEANWHILE:
                return result
        return None

    async def _run_bulk(
        self, bodies: Sequence[bytes], level: Level | None, method: Call, expires_at: float | None = None
    ) -> list[Result]:
        """Route a batch of encoded calls and return their results. Route the misrouted calls again."""
        expires_at = expires_at or _now() + self._deadline
        found = await self._find_engines(method, bodies[0], expires_at)
        if isinstance(found, list) or self._routes().is_sharded(self._route_name, method):
            results = await self._run_in_shards(bodies, level, method, expires_at)
        elif isinstance(found, Result):
            return [found] * len(bodies)
        else:
            bulk = found.queue_bulk(bodies, level, expires_at, self._machine_number, method)
            try:
                results = await bulk.answer
            except asyncio.CancelledError:
                found.abandon(bulk)
                raise
        if misrouted := [index for index, result in enumerate(results) if result is MISROUTED]:
            retried = await self._run_bulk([bodies[index] for index in misrouted], level, method, expires_at)
            for position, result in zip(misrouted, retried, strict=True):
                results[position] = result
        return results

    async def _run_in_shards(
        self, bodies: Sequence[bytes], level: Level | None, method: Call, expires_at: float
    ) -> list[Result]:
        """Send one batch to each shard, and return the results in the order of `bodies`."""
        results, batches, routes = [MISROUTED] * len(bodies), dict[Engine, list[int]](), self._routes()
        merged: list[int] = []
        for position, body in enumerate(bodies):
            found = routes.engine(self._route_name, method, body) or await self._find_engines(
                method, body, expires_at
            )
            if isinstance(found, Engine):
                batches.setdefault(found, []).append(position)
            elif isinstance(found, Result):
                results[position] = found
            else:
                merged.append(position)
        pending = {
            engine: engine.queue_bulk(
                [bodies[at] for at in positions], level, expires_at, self._machine_number, method
            )
            for engine, positions in batches.items()
        }
        try:
            for position in merged:  # only now, because a shard that is down uses up the deadline
                results[position] = await self._deliver(bodies[position], level, method, expires_at)
            for engine, positions in batches.items():
                for position, result in zip(positions, await pending[engine].answer, strict=True):
                    results[position] = result
        except asyncio.CancelledError:
            for engine, bulk in pending.items():
                engine.abandon(bulk)
            raise
        return results


def run_encoded(
    client: Calls,
    name: str,
    method: Call,
    body: bytes,
    deadline: float,
    level: Level | None,
    *,
    key: str | None = None,
    key_alias: KeyId | None = None,
    is_probe: bool = False,
) -> Awaitable[Result]:
    """Run an encoded call in the state machine `name` for a node's HTTP port. `level` is None for a command.

    A probe goes to a split's child, and only returns the command's stored result, or `NOT_RUN`.
    """
    calls = Calls(
        client._routes,
        deadline=deadline,
        level=level or client._level,
        machine=USER_MACHINE,
        version=client._version,
        name=name,
        idempotency_key=key,
    )
    calls._key_alias = key_alias
    return _probe_child(calls, method, body) if is_probe else calls._deliver(body, level, method)


async def _probe_child(calls: Calls, method: Call, body: bytes) -> Result:
    expires_at = _now() + calls._deadline
    if isinstance(found := await calls._find_engines(None, b"", expires_at), Result):
        return found
    return await calls._probe(body, method, expires_at) or WAS_SPLIT


def _require_response(where: str, result: Result) -> Result:
    if result.kind in (Kind.OK, Kind.ERROR):
        return result
    raise call_error(where, result)


def _now() -> float:
    return asyncio.get_running_loop().time()


class MachineProxy[R]:
    """A proxy that exposes a state machine's commands and queries as methods that return `R`.

    Each method keeps its signature and docstring, so `help` works on it.
    """

    def __init__(self, call: Callable[..., R], machine: type[Machine]) -> None:
        # The names are mangled, so that they hide no command or query.
        self.__call = call
        self.__machine = machine
        self.__methods = machine_methods(machine)

    def __dir__(self) -> list[str]:
        return list(self.__methods)

    def __getattr__(self, name: str) -> Callable[..., R]:
        method = self.__methods.get(name)
        if method is None:
            known = ", ".join(self.__methods) or "none"
            raise AttributeError(
                f"{self.__machine.__name__} has no command or query {name!r}; it has: {known}"
            )
        send = self.__call

        def call(*args: Any, **kwargs: Any) -> R:
            return send(method, *args, **kwargs)

        call.__name__, call.__qualname__, call.__doc__ = name, method.__qualname__, method.__doc__
        vars(call)["__signature__"] = method.call.signature
        vars(self)[name] = call
        return call


class Proxy(MachineProxy[Awaitable[Any]]):
    """A proxy that exposes a state machine's commands and queries as async methods.

    Example:
        counter = client.machine(Counter)
        await counter.add(3)
    """

    def __init__(self, calls: Calls, machine: type[Machine]) -> None:
        super().__init__(calls.call, machine)


def outcome_of[R](method: Method[..., ..., R], result: Result) -> Outcome[R]:
    """Return `Ok` with the decoded value of a result, or the error that the result stands for."""
    try:
        return Ok(decode_result(method, result))
    except (MachineError, CallError) as error:
        return error


def _as_arguments(item: object) -> Sequence[Any]:
    """Return one call's arguments in `call_many`. Unpacking a dict or a string would send its keys or letters."""
    if not isinstance(item, tuple | list):
        raise TypeError(
            f"each call needs a tuple of its arguments, not a {type(item).__name__}: write (value,) for one argument"
        )
    return item
