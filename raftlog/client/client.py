"""`Client`, the asyncio client of a cluster.

`Client` inherits its call methods from `Calls`. This module adds its lifecycle, and the creation of pipelines and
subscriptions. A call passes from `Calls` through the `Router` to the `Engine` of its group.
"""

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from types import TracebackType
from typing import Any, Literal, ParamSpec, Self, TypeVar, overload
from weakref import WeakValueDictionary

from raftlog.client.address_picker import checked_addresses, checked_target
from raftlog.client.discovery import find_cluster
from raftlog.client.engine import ANY_CLUSTER, SESSION_TTL, Engine, EngineOptions, OrderedEngine
from raftlog.client.health import Health, check_health
from raftlog.client.methods import USER_MACHINE, Calls
from raftlog.client.options import ClientLimits
from raftlog.client.pipeline import Pipeline
from raftlog.client.query_watch import QueryWatch
from raftlog.client.router import Router
from raftlog.client.subscription import Subscription
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Index
from raftlog.core.topology import GroupName
from raftlog.machine.builtin.sessions import LONGEST_TTL, SHORTEST_TTL
from raftlog.machine.call_errors import call_error
from raftlog.machine.errors import MachineError
from raftlog.machine.event import BEGINNING, AnyEvent, Now, Position
from raftlog.machine.method import Call, Method, QueryWithErrors
from raftlog.machine.result import Result
from raftlog.machine.routing.directory import ServedMachine, ShardedMachine, StableName
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.typed_machine import Machine
from raftlog.transport.address import check_ports
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import Routing
from raftlog.transport.client.link import AddressChecker, Dialer, Link, LinkBroken
from raftlog.transport.client.relay import RelayDialer
from raftlog.transport.tls import TlsFiles, client_tls
from raftlog.util.clock import SystemClock, keep_time_running
from raftlog.util.event_loop import USE_BLOCKING_CLIENT, require_asyncio
from raftlog.util.process.fork_safety import check_same_process, fork_count, forks, grpc_works
from raftlog.util.units import Duration, to_seconds
from raftlog.util.worker import refuse_if_importing

P = ParamSpec("P")
R = TypeVar("R")
_MAX_POLLS = 16_000
"""The max number of polls in flight: more than a node holds, and fewer than would stop it from reading the stream."""
ENTERED_TWICE = "a client is entered once at a time: leave it first, or make another"


class Client(Calls):
    """An asyncio client that calls the state machines of a cluster.

    One reachable address is enough. The client finds the state machine that has the called method, follows leader
    hints, and fails over to the next node. Concurrent calls are batched, on at most one stream per node. With a
    session, which is the default, a command whose response was lost is retried and still applied only once. A client
    that reads often also connects to a follower, so that a linearizable read takes one round trip.

    A client belongs to the event loop on which it was entered. After its block ends, the client can be entered
    again on any loop, with a new session. Views created by `machine` and `options` remain usable, but subscriptions
    and pipelines end with the block. A call from another loop or from a forked child raises `RuntimeError`.

    Calls made in the same pass of the event loop share a frame; there is no batching delay. `ClientLimits` bounds
    the calls in flight, and further calls wait in the client until their deadline.

    A client stays with the first cluster that responds, so create a new client after a restore from a backup. Create
    it in each spawned process too, because it cannot be passed to one. Under trio, call a `BlockingClient` through
    `trio.to_thread.run_sync`.

    Deadlines and retries use real time, also under time-machine and freezegun. If freezegun is imported, opening a
    client keeps its loop's clock running, as `real_asyncio=True` does. The nodes' time is not frozen. freezegun's
    `datetime.now()` returns a subclass of `datetime`, which is rejected as an argument.

    With an OpenTelemetry tracer provider, each call is a client span, named like `Shop.sell`, that includes all
    retries. Its attribute `raftlog.result` is `ok`, `error` for a declared error, or a failure such as `unknown`.
    Arguments and results are never recorded, and nodes add no spans.

    Importing raftlog sets the environment variable `GRPC_ENABLE_FORK_SUPPORT` to `false` unless it is already set,
    because gRPC's fork support would let a forked child read from its parent's connections.

    Invariants: all tasks run in one TaskGroup that ends with the block; nothing is sent after the block.

    Example:
        async with Client(["10.0.0.1:7001", "10.0.0.2:7001"]) as client:
            await client.call(Counter.add, 3)
    """

    def __init__(
        self,
        addresses: Sequence[str] | Path | None = None,
        *,
        tls: TlsFiles | Literal[False] | None = None,
        dialer: Dialer | None = None,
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
        """Create a client. Connections are opened on demand, after the client has been entered.

        Args:
            addresses: the `host:port` of one or more nodes, as a list or a comma-separated string. The directory of
                a local cluster also works, and is read when the client is entered. With None, the client finds its
                cluster each time it is entered: in `RAFTLOG_NODES`, or else in `[tool.raftlog]` of the nearest
                `pyproject.toml`. Under pytest it finds only the cluster of the fixture `raft_cluster`, or the
                `RAFTLOG_NODES` that a test or fixture has set. A test's subprocesses find theirs in
                `RAFTLOG_TEST_CLUSTER`.
            tls: the CA to trust, and the certificate or token to present. New connections pick up changed files.
                With None, the client uses `TlsFiles.from_environment()` if any of its variables is set, except for a
                local cluster's directory and a test's cluster. False ignores the variables, and sends plaintext.
            dialer: a replacement for the default gRPC dialer. It has its own TLS settings, and the caller closes it.
            random: the source of randomness for jitter and for the choice of the first node.
            deadline: the timeout of each call, as a `timedelta`. A bare number counts seconds, as in `session_ttl`.
            level: the consistency level of queries.
            session: if False, a command whose response is lost raises `CallUnknown` instead of being retried.
            session_ttl: the time, from a second to a day, for which nodes keep an inactive session. A running client
                renews its session automatically. When a session expires, state machines release whatever they bound
                to it. A session may end up to a second late, and time without a leader does not count. Nodes keep
                16,384 sessions, and evict the least recently used session beyond that.
            follow: if False, connect only to the given addresses, even if another node is the leader.
            group: the id of the Raft group that receives all calls. An alternative to `machine`.
            machine: the name of the state machine that receives all calls.
            cluster_id: the only cluster to accept. With 0, the client binds to the first cluster that responds.
            limits: flow control limits and connection timeouts.

        Raises:
            ValueError: an address is missing or malformed, `deadline` or `session_ttl` is out of range, or both
                `tls` and `dialer`, or both `machine` and `group`, are given.
        """
        super().__init__(
            self._running_router,
            deadline=deadline,
            level=level,
            machine=USER_MACHINE,
            version=1,
            name=machine,
        )
        # Validate the arguments now, so that a mistake fails here instead of as a timeout later.
        if machine and group is not None:
            raise ValueError("a state machine has one group: give its name or its number, not both")
        session_ttl = to_seconds(session_ttl)
        if not SHORTEST_TTL <= session_ttl * 1_000 <= LONGEST_TTL:
            raise ValueError(f"session_ttl is {session_ttl:g} s: a session is kept for 1 to 86,400 s")
        self._target = None if addresses is None else checked_target(addresses)
        self._addresses = self._target if isinstance(self._target, tuple) else ()
        if tls and dialer is not None:
            raise ValueError(
                "tls has no effect with a custom dialer: give it to the dialer, or give no dialer"
            )
        self._tls = tls
        self._dialer = dialer
        self._check_addresses()
        self._own_dialer: Dialer | None = None
        self._random = random or Random(SystemClock().entropy())
        self._options = EngineOptions(
            session=session,
            session_ttl=session_ttl,
            follow=follow,
            group=group or META_GROUP,
            routing=Routing.ASSUMED if group is None else Routing.GIVEN,
            cluster_id=cluster_id,
            limits=limits or ClientLimits(),
        )
        # Lifecycle state, which `_open` sets each time the client is entered.
        self._router: Router | None = None
        self._poll_router: Router | None = None
        self._root = self
        """The original client, which owns the connections. Copies made by `machine` delegate to it."""
        self._is_entered = self._is_closing = False
        """`_is_entered` stays true until closing has finished."""
        self._tasks: asyncio.TaskGroup
        self._subscriptions: WeakValueDictionary[int, Subscription[AnyEvent]] = WeakValueDictionary()
        """The subscriptions to close with the client. Held weakly, so that dropped subscriptions are collected."""
        self._subscription_ids = count(1)
        self._loop: asyncio.AbstractEventLoop
        self._forks_at_open = fork_count()

    async def __aenter__(self) -> Self:
        await self._root._open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        root = self._root
        root._is_closing = True
        try:
            await root._close(kind, error, trace)
        finally:
            root._is_entered = False

    async def _open(self) -> None:
        if self._is_entered:
            raise RuntimeError(ENTERED_TWICE)
        require_asyncio("Client", USE_BLOCKING_CLIENT)
        keep_time_running(asyncio.get_running_loop())
        refuse_if_importing()
        target, tls = self._target, self._tls
        if target is None:
            found = find_cluster()
            target = Path(found.target) if found.is_directory else checked_target(found.target)
            if tls is None and found.tls is not None:
                tls = found.tls_files() or False
        if tls is None and isinstance(target, Path):
            tls = False  # a local cluster listens on loopback, and has no TLS
        self._addresses = checked_addresses(target)
        self._check_addresses()
        self._forks_at_open = fork_count()
        if self._dialer is None or self._dialer is self._own_dialer:
            self._dialer = self._own_dialer = _default_dialer(client_tls(tls))
        self._loop = asyncio.get_running_loop()
        self._tasks = await asyncio.TaskGroup().__aenter__()
        self._router = Router(self._addresses, self._dialer, self._random, self._options, self._tasks)
        self._is_entered, self._is_closing = True, False

    async def _close(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._router is not None, "the client was closed without being entered"
        try:
            try:
                polls, self._poll_router = self._poll_router, None
                if polls is not None:
                    await polls.close()
                for subscription in list(self._subscriptions.values()):
                    await subscription.close()
            finally:
                await self._router.close()
        finally:
            try:
                # Pass on a cancellation, which the task group may have caused. Withhold the block's other errors,
                # or the caller would get them wrapped in an ExceptionGroup.
                cancelled = isinstance(error, asyncio.CancelledError)
                await self._tasks.__aexit__(*((kind, error, trace) if cancelled else (None, None, None)))
            finally:
                if self._own_dialer is not None:
                    await self._own_dialer.close()

    async def shards(self, machine: type[Machine], *, serving: bool = False) -> list[Self]:
        """Return a view of this client for each shard of a state machine, or only this client if there are no shards.

        The calls of a view keep covering the same keys if its shard is split later. During a split, the views are
        those of the old shards, so that a key's shard number selects its view. With `serving`, new shards that have
        started replace their parents instead, so that each view accepts calls without a key.

        The views share one connection per node. With `follow=False`, a client can use only the replicas on the
        nodes that you name, and its subscriptions wait while those are standbys.

        After a split, a client that may own something in a new shard, and has not reached it for nine tenths of
        `session_ttl`, holds back its commands to that shard's siblings. If the shard stays silent for five more
        seconds while others respond, one `SessionLost` follows, and then commands continue. A session that a full
        session table has evicted is noticed within a quarter of the TTL. Until the client notices a loss and closes
        its other sessions, what is bound to those may remain.

        Raises:
            CallFailed: the cluster has no such state machine, or cannot be reached.

        Example:
            shards = await client.shards(Carts)
            shard_of_ada = shards[shard_of_key("ada", len(shards))]
        """
        router = self._root._running_router()
        target = await router.current_target(
            partial(router.target_of, self._name, machine.name), self._deadline
        )
        if isinstance(target, Result):
            raise call_error(f"the shards of {machine.name}", target)
        if serving and target.heirs and router.directory is not None:
            return [
                self.machine(StableName(router.directory.topology[id].stable_name)) for id in target.heirs
            ]
        names = (StableName.of(target.name, shard, target.shards) for shard in range(target.shards))
        return [self.machine(name) for name in names] or [self]

    async def health(self, timeout: Duration = 3.0) -> Health:
        """Check whether the cluster serves this client. The result is true if it does, and otherwise says why not.

        The check reads from every state machine, or from the selected one, and writes nothing. It needs no role.

        Example:
            if not (health := await client.health()):
                print(health.problems)
        """
        seconds, router = to_seconds(timeout), self._root._running_router()
        return await check_health(router, self._name, seconds, min(seconds, self._options.limits.ping_after))

    def pipeline(self) -> Pipeline:
        """Create a pipeline, whose commands are applied in call order. Close the pipeline before the client.

        The commands are in flight together, and are applied without gaps. After `CallFailed` or `CallUnknown`, you need
        a new pipeline, but a declared error does not stop it. A pipeline accepts no queries, and all its commands must
        go to the same state machine.

        Example:
            async with client.pipeline() as pipeline:
                await pipeline.call_many(Journal.write, [("a",), ("b",)])
        """
        return Pipeline(
            self._root._running_router,
            self._root._ordered_engine,
            deadline=self._deadline,
            machine=self._machine_number,
            version=self._version,
            name=self._route_name,
        )

    @overload
    def watch(
        self, query: QueryWithErrors[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> QueryWatch[R | MachineError]: ...
    @overload
    def watch(self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> QueryWatch[R]: ...
    def watch(self, query: Method[..., ..., Any], /, *args: Any, **kwargs: Any) -> QueryWatch[Any]:
        """Return an async iterator over a query's current result, and then each different result: see `QueryWatch`.

        Raises:
            TypeError: `query` is a command, or the arguments do not match it.

        Example:
            async for count in client.watch(Shop.stock, "tea"):
                print(count)
        """
        router = self._root._running_router()
        return QueryWatch(partial(self._polling_calls, router), query, args, kwargs)

    async def _polling_calls(self, router: Router) -> Calls | None:
        """Return calls for polls, or None once the `with` block that has created `router` has ended.

        Polls have their own connections, so that they take no room in the windows of other calls.
        """
        root = self._root
        if root._is_closing or root._running_router() is not router:
            return None
        if (polls := root._poll_router) is None:
            assert root._dialer is not None, "a client that was entered has a dialer"
            options = replace(
                self._options,
                cluster_id=router.first.cluster_id,
                limits=replace(self._options.limits, window_calls=_MAX_POLLS),
            )
            random = Random(self._random.getrandbits(64))
            polls = root._poll_router = Router(root._addresses, root._dialer, random, options, router.tasks)
        return Calls(
            lambda: polls,
            deadline=self._deadline,
            level=self._level,
            machine=USER_MACHINE,
            version=1,
            name=self._route_name,
        )

    def subscribe[E: AnyEvent](
        self,
        *kinds: type[E],
        start: Position | Now = BEGINNING,
        prefix: str = "",
        until: Awaitable[object] | None = None,
        prefer_leader: bool = False,
    ) -> Subscription[E]:
        """Subscribe to the events of the given classes (`raftlog docs events`).

        The events of a sharded state machine are merged, and are in order only within each shard.

        With `start=NOW`, entering the subscription needs a majority of the nodes, and raises `CallFailed` without it.
        You then receive the events of every command that any client sends afterwards.

        Args:
            start: a position from an earlier subscription or from `call_with_position`; by default the very first
                event. `NOW` skips the history up to the moment when the subscription is entered or first awaited.
            prefix: deliver only events whose keys start with this prefix.
            until: an awaitable, such as `disconnected(socket)`, whose completion ends the subscription. A coroutine
                starts at the first wait for an event, and is cancelled if the subscription ends first.
            prefer_leader: try the node that serves this client's calls first, which is usually the leader. A follower
                can deliver an event a heartbeat later. This needs a `start` from `call_with_position`.

        Example:
            async for sold in client.subscribe(Sold):
                print(sold)
        """
        if not isinstance(start, Position | Now):
            raise TypeError(f"start is {start!r}: give NOW, or a Position, as from Position.parse('17.0.2')")
        if until is not None and not inspect.isawaitable(until):
            raise TypeError(f"until is {until!r}: give something to await, as in until=stop.wait()")
        root = self._root
        router = root._running_router()
        assert root._dialer is not None, "a client that was entered has a dialer"
        subscription = Subscription(
            root._dialer,
            root._addresses,
            Random(self._random.getrandbits(64)),
            kinds,
            start=start,
            prefix=prefix,
            group=self._name if self._name or self._options.routing else self._options.group,
            cluster_id=self._options.cluster_id,
            follow=self._options.follow,
            first_address=router.address_for(start) if prefer_leader and isinstance(start, Position) else "",
            abandon=root._abandon,
            find_end=partial(self._end_of_events, router),
            until=until,
            tasks=router.tasks,
            find_shards=partial(self._emitting_shards, router),
            find_directory=partial(router.find_directory, timeout=self._deadline),
        )
        subscription.closed = root._is_closing  # a closing client would never close it
        self._subscriptions[next(self._subscription_ids)] = subscription
        return subscription

    def continues(self, earlier: Position, later: Position) -> bool:
        """Return whether a position that this client has received continues the events of an earlier position.

        A split changes `Position.history` although the events continue. A restore or a replacement breaks them off.

        A plain index stays a valid start if the state machine had no shards at that index. A subscription to one
        named shard does not follow a split: it raises `SubscriptionRefused` after that shard's last event.

        Example:
            _, now = await client.call_with_position(Shop.stock)
            if not client.continues(saved, now):
                cache.clear()
        """
        if earlier.history == later.history:
            return True
        lineage = self._root._running_router().lineage_of(later)
        # A name such as `carts.1` stands for fewer keys after a split.
        is_whole = GroupName.parse(self._name).is_whole
        return is_whole and lineage is not None and lineage.contains(earlier) and lineage.contains(later)

    async def _emitting_shards(self, router: Router, first: GroupId) -> list[ServedMachine]:
        """Return the shards that a subscription must merge, or nothing if they cannot be found now.

        `first` is the group of shard 0. Group ids are never reused, so any directory that has the group will do, and
        group 0 needs no leader.
        """
        target = await router.find_target(partial(router.target_of_group, first), self._deadline)
        if isinstance(target, Result) or not target.shards or router.directory is None:
            return []
        return router.directory.groups_named(target.name)

    async def _end_of_events(
        self, router: Router, kinds: Sequence[str]
    ) -> tuple[ClusterId, GroupId, Position]:
        end = await router.end_of_events(self._name, kinds, self._deadline)
        if isinstance(end, Result):
            raise call_error("subscribe(start=NOW)", end)
        return end

    def _abandon(self, link: Link) -> None:
        """Schedule closing the link of a garbage-collected subscription. Safe to call from any thread."""

        def close() -> None:
            closing = _close(link)
            try:
                self._tasks.create_task(closing, name="close an abandoned subscription")
            except RuntimeError:  # the client has ended, and its dialer closes all links
                closing.close()

        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(close)

    @property
    def applied(self) -> Index:
        """A log index up to which the results so far reflect the log.

        The index refers to the log of the selected state machine, by default the cluster's first.
        """
        return 0 if (engine := self._started_engine()) is None else engine.applied

    @property
    def reflected(self) -> Index:
        """The highest log index that any result so far may reflect.

        A read with `Level.at_least(client.reflected)` sees everything that this client has seen.
        """
        return 0 if (engine := self._started_engine()) is None else engine.reflected

    def _started_engine(self) -> Engine | None:
        """Return the engine of the selected or the first state machine, or None if it has not been called yet."""
        return self._root._running_router().started_engine(self._route_name)

    def _running_router(self) -> Router:
        if self._router is None:
            raise RuntimeError("the client has not been entered: write `async with Client(...) as client:`")
        # A forked child would reuse its parent's sequence numbers. Engines detect a fork that has bypassed the hooks.
        if self._forks_at_open != forks.count:
            check_same_process(self._forks_at_open)
        return self._router

    def _check_addresses(self) -> None:
        """Reject malformed addresses early, since they would later show up only as timeouts.

        A custom dialer validates its own address format.
        """
        if self._dialer is None:
            check_ports(self._addresses)
        elif isinstance(self._dialer, AddressChecker):
            self._dialer.check(self._addresses)

    def _ordered_engine(
        self, options: EngineOptions, on_directory: Callable[[bytes], object]
    ) -> OrderedEngine:
        assert self._dialer is not None, "a client that was entered has a dialer"
        random = Random(self._random.getrandbits(64))
        return self._running_router().new_engine(OrderedEngine, options, self._dialer, random, on_directory)


def client_of_node(address: str, dialer: Dialer) -> Client:
    """Return a client that stays at one node, except for the calls that a split passes on to placed groups."""
    client = Client([address], dialer=dialer, follow=False)
    client._options = replace(client._options, follow_placed=True, gathers_calls=True)
    return client


def reflected_for(client: Client, name: str, method: Call | None = None, body: bytes = b"") -> Index:
    """Return `Client.reflected` of the group of `name` that runs an encoded call, or 0 if no single group does."""
    try:
        engine = client._root._running_router().started_engine(name, method, body)
    except ShardedMachine, NotShardable:
        return 0
    return 0 if engine is None else engine.reflected


def _default_dialer(tls: TlsFiles | None) -> Dialer:
    if tls is not None:
        tls.check()  # fail now, instead of later in a background task
    if not grpc_works():
        return RelayDialer(tls=tls)
    # Imported late, because importing gRPC is slow.
    from raftlog.transport.client.grpc_link import GrpcDialer

    return GrpcDialer(tls=tls)


async def _close(link: Link) -> None:
    with suppress(LinkBroken):
        await link.close()
