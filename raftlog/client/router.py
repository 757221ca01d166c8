"""Routing of a client's calls to the Raft group of their state machine.

`Router` keeps the cluster's directory of state machines and one `Engine` per group. `SharedLinks` multiplexes the
engines' frames over one stream per node.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import NamedTuple, Protocol, TypeVar

from raftlog.client.address_picker import AddressPicker, KnownNodes, ReplicaPicker
from raftlog.client.engine import Engine, EngineOptions
from raftlog.client.engine.blocking_attempts import BlockingAttempts
from raftlog.client.engine.pending_calls import PendingCall
from raftlog.client.engine.session import SessionFamily
from raftlog.client.lineage import Lineage
from raftlog.client.probes import ProbeStreams
from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.core.split import Split
from raftlog.core.topology import GroupName, Topology
from raftlog.machine.event import Position, group_of_history
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.directory import MachineDirectory, NoSuchMachine, ServedMachine, ShardedMachine
from raftlog.machine.routing.sharding import MalformedCall, fits_any_shard, shard_of
from raftlog.machine.routing.split_routing import (
    WAS_SPLIT,
    group_with_result,
    serving_group,
)
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import GROUPS
from raftlog.transport.client.consistency import Level
from raftlog.transport.client.frames import (
    MISROUTED,
    POSITION_ONLY,
    SEALED_POSITION,
    Routing,
    decode_node_frame,
)
from raftlog.transport.client.link import BlockingDialer, Dialer, Link, LinkBroken, Purpose
from raftlog.transport.client.pieces import ClientEnd
from raftlog.transport.struct_codec import BadFrame

E = TypeVar("E", bound=Engine)

_NO_NAMES = refusal(Kind.FAILED, "the cluster's release supports only one state machine: omit the name")
_MAX_BLOCKING_SHARDS = 16
"""The max number of shards that get blocking links, each of which costs two sockets."""
_RECHECK_SECONDS = 1.0
"""The min interval at which calls that cannot be sharded make the router fetch the directory again."""


class Target(NamedTuple):
    """The group or the shards that a name or a class stands for."""

    group: GroupId
    """The state machine's only group, or the group of its shard 0."""
    shards: int = 0
    name: str = ""
    """The name of a sharded state machine."""
    splits: tuple[Split, ...] = ()
    """The cluster's splits, if children have replaced any of the `groups`."""
    heirs: tuple[GroupId, ...] = ()
    """The groups that have the keys after these splits."""

    @classmethod
    def of(cls, groups: Sequence[ServedMachine]) -> Target:
        return cls(groups[0].group, groups[0].shards, groups[0].machine_name)

    @property
    def groups(self) -> list[GroupId]:
        return [GroupId(self.group + shard) for shard in range(self.shards or 1)]

    @property
    def serving_groups(self) -> list[GroupId]:
        """The groups that have the target's keys now."""
        return list(self.heirs) or self.groups

    @property
    def is_sharded(self) -> bool:
        return bool(self.shards or self.splits)

    def group_for(self, method: Call | None, body: bytes) -> GroupId | None:
        """Return the group of a call, or None if the call needs a shard key and has none. Raises NotShardable."""
        if not self.shards:
            return serving_group(self.splits, self.group, method, body)
        shard = None if method is None else shard_of(method, body, self.shards)
        if shard is not None and self.splits:
            return serving_group(self.splits, GroupId(self.group + shard), method, body)
        return None if shard is None else GroupId(self.group + shard)

    @property
    def no_key_reason(self) -> str:
        name = self.name or next(split.name for split in self.splits if split.seal_of(self.group))
        return (
            f"{name} is sharded, and this call has no shard key: use call_all_shards, "
            f"or name one shard, as in client.machine('{name}.0')"
        )


class Routes(Protocol):
    """Finds the engine for a call, by the state machine's `name` or the class of `method`, and by the call's key."""

    def engine(self, name: str, method: Call | None, body: bytes) -> Engine | None:
        """Return the engine for a call if it is already known, or None if the caller must await `find`."""
        ...

    async def find(
        self, name: str, method: Call | None, body: bytes, timeout: float, *, all_shards: bool
    ) -> Engine | list[Engine] | Result:
        """Look up the engine for a call. Return a failed result if there is no such engine.

        With `all_shards`, return the engines of all shards for a call that has no key.
        """
        ...

    def is_sharded(self, name: str, method: Call) -> bool:
        """Return whether calls of a method, which was just routed, may differ in their engines."""
        ...

    def combine_positions(self, positions: Sequence[Position]) -> Position:
        """Return the position in all shards, given a position from each engine that `find` has returned."""
        ...


class Router:
    """Owns a client's engines, one per group, and its copy of the cluster's directory of state machines.

    The router starts with one engine and assumes that the cluster has one state machine, so that case needs no
    lookup. In a cluster with several state machines, the node rejects those calls as `MISROUTED` and sends its
    directory. From then on, the engines share one stream per node.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        dialer: Dialer,
        random: Random,
        options: EngineOptions,
        tasks: asyncio.TaskGroup,
    ) -> None:
        self._addresses = addresses
        self._random = random
        self._options = options
        self.tasks = tasks
        """The client's task group, which ends with the client's `async with` block."""
        self._links = SharedLinks(dialer, tasks, options.limits.silence_timeout)
        self.probes = ProbeStreams(dialer, tasks, options.limits) if options.follow else None
        self._engines: dict[GroupId, tuple[Engine, asyncio.Task[None]]] = {}
        self._routes: dict[tuple[str, str], Engine] = {}
        self._sharded: dict[tuple[str, str], Target] = {}
        """The routes to sharded state machines. Like `_routes`, keyed by name and class, and read by any thread."""
        self._families: dict[GroupId, SessionFamily] = {}
        """The sessions in the descendants of split groups, by their oldest ancestor."""
        self._recheck_at = 0.0
        self._blocking_shards: set[Engine] = set()
        self._lookup: asyncio.Future[None] | None = None
        """Completes with the lookup that is fetching the directory, if there is one."""
        self.nodes = KnownNodes(asyncio.get_running_loop().time, options.limits.avoid)
        self._blocking_dialer = dialer if isinstance(dialer, BlockingDialer) else None
        self.blocking_attempts: dict[Engine, BlockingAttempts] = {}
        """The blocking links of each engine. Empty if the dialer has no blocking links."""
        self._closed = self._stopped = False
        self.directory: MachineDirectory | None = None
        self.first = self._start(options, dialer, random)
        """The engine of group 0, or of the group that the client was configured with."""
        self._default_engine: Engine | None = self.first
        """The engine for all calls that name no state machine, or None once the cluster is known to have several."""

    def engine(self, name: str, method: Call | None, body: bytes) -> Engine | None:
        if not name and self._default_engine is not None:
            return self._default_engine
        route = name, method.owner if method else ""
        if (engine := self._routes.get(route)) is not None or (target := self._sharded.get(route)) is None:
            return engine
        try:
            group = target.group_for(method, body)
        except NotShardable:
            return None
        return None if group is None or group not in self._engines else self._engines[group][0]

    async def find(
        self, name: str, method: Call | None, body: bytes, timeout: float, *, all_shards: bool
    ) -> Engine | list[Engine] | Result:
        deadline, was_cached = self.first.time + timeout, self.directory is not None
        found = await self._find_engines(name, method, body, timeout, all_shards)
        # A rejected call reaches no node, so no node would report that the state machine has been replaced.
        is_rejected = isinstance(found, Result) and (name, method.owner if method else "") in self._sharded
        if is_rejected and was_cached and self.first.time >= self._recheck_at:
            self._recheck_at = self.first.time + _RECHECK_SECONDS
            await self.refresh(Level.LOCAL, min(deadline - self.first.time, _RECHECK_SECONDS / 2))
            return await self._find_engines(name, method, body, deadline - self.first.time, all_shards)
        return found

    async def _find_engines(
        self, name: str, method: Call | None, body: bytes, timeout: float, all_shards: bool
    ) -> Engine | list[Engine] | Result:
        route = name, method.owner if method else ""
        target = self._sharded.get(route) or await self.find_target(
            lambda: self.target_of_call(name, method), timeout
        )
        if isinstance(target, Result):
            return target
        if not target.is_sharded:
            engine = self._routes[route] = self._engine_of(target.group)
            return engine
        self._sharded[route] = target
        try:
            group = target.group_for(method, body)
        except NotShardable as error:
            return refusal(Kind.BAD_COMMAND if isinstance(error, MalformedCall) else Kind.FAILED, str(error))
        if group is not None:
            return self._engine_of(group)
        if not all_shards and fits_any_shard(method, body):
            return self._engine_of(target.serving_groups[0])
        if all_shards:
            return list(map(self._engine_of, target.serving_groups))
        return refusal(Kind.FAILED, target.no_key_reason) if target.name else WAS_SPLIT

    def is_sharded(self, name: str, method: Call) -> bool:
        return (name, method.owner) in self._sharded

    def engine_with_result(self, name: str, method: Call, body: bytes) -> Engine | None:
        """Return the engine of a command's `group_with_result` according to the cached directory, if there is one."""
        try:
            target = self.target_of(name, method.owner)
        except NoSuchMachine:
            return None
        group = group_with_result(self._topology, target.group, target.shards, method, body)
        return None if group is None else self._engine_of(group)

    async def current_target(self, choose: Callable[[], Target], timeout: float) -> Target | Result:
        """Return the target that `choose` picks from an up-to-date directory, or a failed result."""
        if (
            failed := await self.refresh(Level.LINEARIZABLE, timeout)
        ) is not None and failed is not _NO_NAMES:
            return failed
        return await self.find_target(choose, timeout)

    async def end_of_events(
        self, name: str, kinds: Sequence[str], timeout: float
    ) -> tuple[ClusterId, GroupId, Position] | Result:
        """Return the current end of a state machine's event stream, or a failed result.

        The state machine is selected by `name`, or else by the event `kinds` that it emits.

        The end is the position of a linearizable read, so it follows every earlier commit and precedes every later
        proposal. The read asks for the directory, which every role may query in every group. Releases without a
        directory respond with `BAD_COMMAND`, but only after the same wait, so their position is valid too.
        """
        deadline = self.first.time + timeout
        while True:
            target = await self.find_target(
                lambda: self.emitting_target(name, kinds), deadline - self.first.time
            )
            if isinstance(target, Result):
                return target
            splits = self._splits
            groups = self._topology.heirs(*target.groups) if GroupName.parse(name).is_whole else target.groups
            engines = list(map(self._engine_of, groups))
            reads = [
                engine.query_with_position(
                    POSITION_ONLY, Level.LINEARIZABLE, deadline - engine.time, GROUPS, 1
                )
                for engine in engines
            ]
            is_sharded = target.shards or len(groups) > 1
            results, positions = zip(
                *(await asyncio.gather(*reads) if is_sharded else [await reads[0]]), strict=True
            )
            failures: list[Result] = [
                result for result in results if result.kind not in (Kind.OK, Kind.BAD_COMMAND)
            ]
            if MISROUTED in failures:
                continue
            if failures:
                return failures[0]
            # A sealed group's position is the end only if no children had started when it was read.
            if SEALED_POSITION in results:
                if (failed := await self.refresh(Level.LINEARIZABLE, deadline - self.first.time)) is not None:
                    return failed
                if self._splits != splits:
                    continue
            end = self.combine_positions(positions) if is_sharded else positions[0]
            return engines[0].cluster_id, groups[0], end

    @staticmethod
    def has_directory_support(failed: Result) -> bool:
        """Return whether a failure of `refresh` has another cause than a release without a directory."""
        return failed is not _NO_NAMES

    def combine_positions(self, positions: Sequence[Position]) -> Position:
        """Return the position in all shards, given the position of each group that serves a state machine."""
        lineage = self.lineage_of(positions[0])
        if lineage is not None and all(map(lineage.contains, positions)):
            return lineage.combine(positions)
        return Position.of_shards(positions)

    def lineage_of(self, position: Position) -> Lineage | None:
        """Return the lineage of a position's state machine, or None if the cached directory has no splits."""
        if self.directory is None or not self.directory.splits:
            return None
        group = group_of_history((position.shards or [position])[0].history)
        return Lineage(self.first.cluster_id, self.directory, group)

    async def find_directory(
        self, is_recent: Callable[[MachineDirectory], bool], timeout: float
    ) -> MachineDirectory | None:
        """Return a directory that `is_recent` accepts, or else the current directory. Return None if the read fails."""
        for level in (Level.LOCAL, Level.LINEARIZABLE):
            if self.directory is not None and is_recent(self.directory):
                break
            if (failed := await self.refresh(level, timeout)) is not None:
                return MachineDirectory(()) if failed is _NO_NAMES else None
        return self.directory

    def emitting_target(self, name: str, kinds: Sequence[str]) -> Target:
        """Return the target of a subscription according to the cached directory. Raises like `target_of`."""
        if name or self._default_engine is not None or self.directory is None:
            return self.target_of(name, "")
        return Target.of(self.directory.groups_emitting(kinds))

    def target_of_group(self, group: GroupId) -> Target:
        """Return the state machine that begins at a group, according to the cached directory. Raises NoSuchMachine."""
        if self.directory is None or (served := self.directory.of_group(group)) is None:
            raise NoSuchMachine(f"the cluster has no state machine in group {group}")
        return Target.of([served])

    async def find_target(self, choose: Callable[[], Target], timeout: float) -> Target | Result:
        """Return the target that `choose` picks from the directory, or a failed result.

        A missing state machine may be new. The lookup therefore tries the cached directory, then the connected
        node's directory, then a linearizable read.
        """
        deadline, reason = self.first.time + timeout, ""
        # Concurrent first calls share one lookup, because a directory with many shards is large.
        if self.directory is None and self._lookup is not None:
            await asyncio.wait([self._lookup], timeout=max(timeout, 0.0))
        for level in (None, Level.LOCAL, Level.LINEARIZABLE):
            if (
                level is not None
                and (failed := await self.refresh(level, deadline - self.first.time)) is not None
            ):
                return failed
            try:
                return choose()
            except NoSuchMachine as error:
                reason = str(error)
        return refusal(Kind.FAILED, reason)

    def _engine_of(self, group: GroupId) -> Engine:
        if self._closed:
            return self.first  # a closed engine fails every call
        return self._running_engine(group)

    def _running_engine(self, group: GroupId) -> Engine:
        if group not in self._engines:
            options = replace(self.options, group=group, routing=Routing.BY_DIRECTORY)
            self._start(options, self._links.dialer_of(group), Random(self._random.getrandbits(64)))
            if self._topology.ancestors(group):
                self._join_family(self._engines[group][0])
        return self._engines[group][0]

    def _join_family(self, engine: Engine) -> None:
        oldest = [engine.group, *self._topology.ancestors(engine.group)][-1]
        engine.join_family(self._families.setdefault(oldest, SessionFamily(asyncio.get_running_loop())))

    def address_for(self, position: Position) -> str:
        """Return the address that serves the calls for a position's group, or "" if there is no connection."""
        running = self._engines.get(group_of_history(position.history))
        return running[0].address if running and running[0].is_connected else ""

    def started_engine(self, name: str, method: Call | None = None, body: bytes = b"") -> Engine | None:
        """Return the engine of the named state machine, by default the first, or None if it has not started.

        Raises ShardedMachine if there are shards, unless `method` and `body` are a call with a key.
        """
        if name and method is not None and (engine := self.engine(name, method, body)) is not None:
            return engine
        try:
            target = self.target_of(name, "")
        except NoSuchMachine:
            return None
        if (group := target.group_for(method, body)) is None:
            name = self._topology[target.group].machine_name
            raise ShardedMachine(
                f"each shard of {name} has its own log: name one, as in client.machine('{name}.0')"
            )
        started = self._engines.get(group)
        return None if started is None else started[0]

    def target_of_call(self, name: str, method: Call | None) -> Target:
        """Like `target_of`, but also raise NoSuchMachine if the method is another state machine's than the named."""
        target = self.target_of(name, method.owner if method else "")
        if name and method is not None and self.directory is not None:
            self.directory.check_class(name, target.serving_groups[0], method.classes)
        return target

    def target_of(self, name: str, owner: str) -> Target:
        """Return the target of a call according to the cached directory.

        Raises:
            NoSuchMachine: the directory is unknown, or has no matching state machine.
        """
        target, splits = self._listed_target(name, owner), self._splits
        if not splits or (not name and self._default_engine is not None):
            return target
        # Parents are replaced in the order of their shards.
        if not self._topology.is_parent(target.group):
            return target
        return target._replace(splits=splits, heirs=tuple(self._topology.heirs(*target.groups)))

    def _listed_target(self, name: str, owner: str) -> Target:
        if not name and (self._default_engine is not None or not owner):
            return Target(self._options.group)
        if self.directory is None:
            raise NoSuchMachine("no node has sent the cluster's list of state machines yet")
        if GroupName.parse(name).number_suffix:
            return Target(self.directory.group_of_shard(name))
        return Target.of(self.directory.groups_named(name) if name else self.directory.groups_of_class(owner))

    @property
    def options(self) -> EngineOptions:
        """The options for creating an additional engine."""
        routing = self._options.routing if self._default_engine is not None else Routing.BY_DIRECTORY
        return replace(self._options, routing=routing, cluster_id=self.first.cluster_id)

    async def refresh(self, level: Level, timeout: float) -> Result | None:
        """Fetch the directory of state machines. Return None on success, or else the failed result."""
        lookup = self._lookup = asyncio.get_running_loop().create_future()
        try:
            result = await self.first.run_call(b"", level, max(timeout, 0.0), GROUPS, 1)
        finally:
            self._lookup = None
            lookup.set_result(None)
        if result.kind is Kind.OK:
            self.update_directory(result.body)
        elif result != MISROUTED:  # a MISROUTED result comes with the directory
            return _NO_NAMES if result.kind is Kind.BAD_COMMAND else result
        return None

    def update_directory(self, encoded: bytes) -> MachineDirectory:
        """Adopt a directory that a node sent, unless the cached directory is newer. Return the directory now in use."""
        directory, cached = MachineDirectory.decode(encoded), self.directory
        if cached is not None and directory.changes < cached.changes:
            return cached
        self.directory = directory
        self._routes.clear()
        self._sharded.clear()
        # The assumption of a single state machine was wrong: reroute pending calls, and switch to shared streams.
        if directory.changes and self._default_engine is not None and self._options.routing:
            self._default_engine = None
            self.first.route_by_directory(self._is_first)
            self.first.use_dialer(self._links.dialer_of(META_GROUP))
        for group, (engine, _) in list(self._engines.items()):
            if (seal := directory.topology.seal_of(group)) and engine.routing and not engine.is_split:
                self._release_blocking_links(engine)
                self._join_family(engine)
                engine.on_split(self, seal.index)
        # Notify the engines whose state machine has been removed.
        for group, (engine, _) in self._engines.items():
            if cached is not None and cached.of_group(group) and not directory.of_group(group):
                engine.on_group_removed()
        return directory

    @property
    def _topology(self) -> Topology:
        return Topology() if self.directory is None else self.directory.topology

    @property
    def _splits(self) -> tuple[Split, ...]:
        return () if self.directory is None else self.directory.splits

    def successors(self, group: GroupId) -> list[Engine]:
        """Return the engines of the groups that have a split group's keys. There are none after their removal."""
        if (directory := self.directory) is None or self._stopped:
            return []
        return list(map(self._running_engine, filter(directory.of_group, directory.topology.heirs(group))))

    def successor_for(self, group: GroupId, call: PendingCall) -> Engine | None:
        """Return the engine that now runs a split group's call, or None if the call belongs to no single shard."""
        try:
            child = serving_group(self._splits, group, call.method, call.body)
        except NotShardable:
            return None
        return None if child is None else self._engine_of(child)

    def _release_blocking_links(self, engine: Engine) -> None:
        if (attempts := self.blocking_attempts.pop(engine, None)) is not None:
            attempts.close_idle_links()
        self._blocking_shards.discard(engine)

    def _is_first(self, owner: str) -> bool:
        """Return whether the methods of the class `owner` are routed to group 0 or its descendants."""
        try:
            group = self.target_of("", owner).group
            return META_GROUP in (group, *self._topology.ancestors(group))
        except NoSuchMachine:
            return False

    def placed(self, group: GroupId) -> ServedMachine | None:
        """Return a placed group's entry in the cached directory, if this client may connect to the group's nodes."""
        served = None if self.directory is None else self.directory.of_group(group)
        follows = self._options.follow or self._options.follow_placed
        return served if served and served.addresses and follows else None

    def new_engine(
        self,
        kind: type[E],
        options: EngineOptions,
        dialer: Dialer,
        random: Random,
        on_directory: Callable[[bytes], object],
    ) -> E:
        """Create an engine that starts at the nodes of its group."""
        if (served := self.placed(options.group)) is None:
            picker = AddressPicker(self._addresses, random, self.nodes)
        else:
            picker = ReplicaPicker(served.addresses, self._addresses, random, self.nodes)
            # Every node leads some shards, so any dead host stalls calls. Leave it once its successors are elected.
            limits = options.limits
            limits = replace(
                limits, ping_after=limits.ping_after / 2, silence_timeout=limits.silence_timeout * 2 / 3
            )
            options = replace(options, limits=limits, follow=True)
        return kind(self._addresses, dialer, random, options, on_directory, picker, self.probes)

    def _start(self, options: EngineOptions, dialer: Dialer, random: Random) -> Engine:
        engine = self.new_engine(Engine, options, dialer, random, self.update_directory)
        self._engines[options.group] = engine, self.tasks.create_task(engine.run(), name="raftlog client")
        is_shard = bool((served := self.placed(options.group)) and served.shards)
        if is_shard:
            self._blocking_shards.add(engine)
        if self._blocking_dialer is not None and (
            not is_shard or len(self._blocking_shards) <= _MAX_BLOCKING_SHARDS
        ):
            self.blocking_attempts[engine] = BlockingAttempts(
                engine, self._blocking_dialer, engine.limits, self.tasks
            )
        return engine

    async def close(self) -> None:
        """Resolve all pending calls, close the sessions and stop the engines."""
        self._closed = True
        finishing: set[Engine] = set()
        try:
            # Closing a session may reveal a split, and so start the engines of the children.
            while running := [engine for engine, _ in self._engines.values() if not engine.is_closed]:
                for session_closed in [engine.start_closing() for engine in running]:
                    if session_closed is not None:
                        await session_closed
            finishing = {engine for engine, _ in self._engines.values() if engine.finish()}
        finally:
            self._stopped = True
            if self.probes is not None:
                self.probes.close()
            for engine, runner in self._engines.values():
                if engine not in finishing:
                    runner.cancel()


class SharedLinks:
    """One stream per node, shared by the engines of a client's groups. A stream stays open while an engine uses it."""

    def __init__(self, dialer: Dialer, tasks: asyncio.TaskGroup, silence_timeout: float) -> None:
        self._dialer = dialer
        self._tasks = tasks
        self._silence_timeout = silence_timeout
        self._streams: dict[str, _SharedStream] = {}
        self._dialing: dict[str, asyncio.Lock] = {}

    def dialer_of(self, group: GroupId) -> Dialer:
        """Return a dialer whose links carry one group's frames over the shared streams."""
        return _GroupDialer(self, group)

    async def join(self, address: str, group: GroupId) -> Link:
        """Return a group's link over the stream to `address`, dialing if necessary.

        The errors are those of `Dialer.dial`.
        """
        async with self._dialing.setdefault(address, asyncio.Lock()):
            stream = self._streams.get(address)
            if stream is None or stream.end_reason is not None:
                stream = self._streams[address] = _SharedStream(
                    ClientEnd(await self._dialer.dial(address)), self._silence_timeout
                )
                self._tasks.create_task(stream.run(), name=f"share {address}")
        return stream.attach(group)


class _GroupDialer:
    def __init__(self, links: SharedLinks, group: GroupId) -> None:
        self._links = links
        self._group = group

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        assert purpose is Purpose.CALLS, "subscriptions have streams of their own"
        return await self._links.join(address, self._group)

    async def close(self) -> None:
        """Do nothing: the client closes the underlying dialer."""


class _SharedStream:
    """A link to one node that several groups share. One task writes, and one task dispatches received frames.

    The queues need no limits, because each engine limits its calls in flight. Cancelling one engine does not affect
    the other engines.
    """

    def __init__(self, link: ClientEnd, silence_timeout: float) -> None:
        self._link = link
        self.progress = link.progress
        self._silence_timeout = silence_timeout
        self._group_links: dict[GroupId, _GroupLink] = {}
        self._outbox: asyncio.Queue[bytes] = asyncio.Queue()
        self._ended = asyncio.Event()
        self._time = asyncio.get_running_loop().time
        self._unanswered_since: float | None = None
        """When the first frame was sent since the last received frame, or None if none was sent since."""
        self.end_reason: str | None = None
        """The reason why the stream ended, or None while it is open."""

    def attach(self, group: GroupId) -> _GroupLink:
        group_link = self._group_links[group] = _GroupLink(self, group)
        return group_link

    def send(self, frame: bytes) -> None:
        if self.end_reason is not None:
            raise LinkBroken(self.end_reason)
        if self._unanswered_since is None:
            self._unanswered_since = self._time()
        self._outbox.put_nowait(frame)

    def detach(self, group: GroupId) -> None:
        """Detach a group, and close the stream if it is now unused or the node has stopped responding.

        An engine that reconnects after a timeout must not get the same dead stream again.
        """
        del self._group_links[group]
        since = self._unanswered_since
        if not self._group_links:
            self._stop("no group uses the stream any more")
        elif since is not None and self._time() - max(since, self.progress.at) >= self._silence_timeout / 2:
            self._stop("the node stopped responding")

    def _stop(self, reason: str) -> None:
        self.end_reason = self.end_reason or reason
        self._ended.set()
        for group_link in self._group_links.values():
            group_link.changed.set()

    async def run(self) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                writer, reader = tasks.create_task(self._write()), tasks.create_task(self._read())
                await self._ended.wait()
                writer.cancel()
                # Closing ends the reader. Cancelling the reader first would leave gRPC with an unfinished read.
                with suppress(LinkBroken):
                    await self._link.close()
                reader.cancel()
        finally:
            self._stop("the client was closed")

    async def _write(self) -> None:
        try:
            while True:
                await self._link.send(await self._outbox.get())
        except LinkBroken as error:
            self._stop(str(error))

    async def _read(self) -> None:
        try:
            while (frame := await self._link.receive()) is not None:
                self._unanswered_since = None
                if (group_link := self._group_links.get(decode_node_frame(frame).group)) is not None:
                    group_link.frames.append(frame)
                    group_link.changed.set()
        except (LinkBroken, BadFrame) as error:
            self._stop(str(error))
        finally:
            self._stop("the node ended the stream")


class _GroupLink:
    """One group's `Link` over a shared stream.

    Results of calls on an earlier link may arrive, and engines ignore them.
    """

    def __init__(self, stream: _SharedStream, group: GroupId) -> None:
        self._stream = stream
        self._group = group
        self._closed = False
        self.progress = stream.progress
        """The stream's progress, because this group's frames may wait behind those of other groups."""
        self.frames: deque[bytes] = deque()
        self.changed = asyncio.Event()

    async def send(self, frame: bytes) -> None:
        self._stream.send(frame)

    def send_last(self, frame: bytes) -> None:
        with suppress(LinkBroken):
            self._stream.send(frame)

    async def receive(self) -> bytes | None:
        while not self.frames:
            if self._closed:
                return None
            if self._stream.end_reason is not None:
                raise LinkBroken(self._stream.end_reason)
            self.changed.clear()
            await self.changed.wait()
        return self.frames.popleft()

    async def close(self) -> None:
        if not self._closed:
            self._closed = True
            self.changed.set()
            self._stream.detach(self._group)
