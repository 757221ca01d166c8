"""Pipelines, which send commands without waiting for earlier results and still apply them in call order.

`Client.pipeline` creates a `Pipeline`, and an `OrderedEngine` enforces the order.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from types import TracebackType
from typing import Self, TypeAlias

from raftlog.client.engine import Engine, EngineOptions, OrderedEngine
from raftlog.client.methods import Calls
from raftlog.client.router import Router, Routes, Target
from raftlog.core.ids import GroupId
from raftlog.machine.event import Position
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.directory import NoSuchMachine
from raftlog.machine.routing.sharding import fits_any_shard
from raftlog.machine.shard_key import NotShardable
from raftlog.transport.client.consistency import Level

MakeEngine: TypeAlias = Callable[[EngineOptions, Callable[[bytes], object]], OrderedEngine]


class Pipeline(Calls):
    """Sends commands concurrently and applies them in the order in which the calls start.

    A command is applied only after all earlier commands. If a command fails, times out or has an unknown outcome,
    every later unapplied command also fails or becomes unknown, and the pipeline accepts no more commands. A
    declared `MachineError` does not break the pipeline. A command that was already sent keeps its place even if its
    caller is cancelled.

    A pipeline has its own session and link. It accepts no queries, and all its commands must go to the same state
    machine, and to the same shard.

    Example:
        async with client.pipeline() as pipeline:
            first = asyncio.create_task(pipeline.call(Journal.write, "a"))
            second = asyncio.create_task(pipeline.call(Journal.write, "b"))
            await asyncio.gather(first, second)
    """

    def __init__(
        self,
        router: Callable[[], Router],
        make: MakeEngine,
        *,
        deadline: float,
        machine: int,
        version: int,
        name: str,
    ) -> None:
        self._route = _PipelineRoute(router, make)
        super().__init__(
            self._route.running,
            deadline=deadline,
            level=Level.LINEARIZABLE,
            machine=machine,
            version=version,
            name=name,
        )

    async def __aenter__(self) -> Self:
        await self._route.open(self._name, self._deadline)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._route.close()

    def _query_level(self) -> Level:
        raise TypeError("a pipeline accepts only commands: run the query on the client")


class _PipelineRoute:
    """The `Routes` of a pipeline: a single engine, created for the first command.

    Routing never awaits, because a later command could overtake a waiting command.
    """

    def __init__(self, router: Callable[[], Router], make: MakeEngine) -> None:
        self._router = router
        self._make_engine = make
        self._entered = self._closed = False
        self._running: tuple[OrderedEngine, asyncio.Task[None]] | None = None
        self._targets: dict[tuple[str, Call | None], bytes] = {}
        """The first command for each (state machine name, method) pair that the pipeline has addressed."""
        self._sharded: tuple[Target, GroupId | None] | None = None
        """The pipeline's state machine and shard, if the commands are routed by key."""
        self._stop_reason = ""
        """Why a command was not for the pipeline's shard. Later commands must not run without that command."""

    async def open(self, name: str, timeout: float) -> None:
        if self._entered:
            raise RuntimeError("a pipeline can only be entered once: create a new pipeline")
        self._entered = True
        if name or self._router().directory is not None:
            await self._router().refresh(Level.LOCAL, timeout)  # a failure surfaces in the first call

    def running(self) -> Routes:
        if not self._entered:
            raise RuntimeError(
                "the pipeline has not been entered: write `async with client.pipeline() as pipeline:`"
            )
        self._router()  # raises in a forked process
        return self

    def engine(self, name: str, method: Call | None, body: bytes) -> Engine | None:
        if self._closed or self._stop_reason:
            return None
        if (name, method) not in self._targets or (self._sharded and not self._is_in_shard(method, body)):
            if isinstance(group := self._group([*self._targets.items(), ((name, method), body)]), str):
                self._stop_reason = f"the pipeline has stopped: {group}" if self._sharded else ""
                return None
            self._targets[name, method] = body
            if self._running is None:
                engine = self._make_engine(replace(self._router().options, group=group), self._on_directory)
                self._running = (
                    engine,
                    self._router().tasks.create_task(engine.run(), name="raftlog pipeline"),
                )
        return None if self._running is None else self._running[0]

    async def find(
        self, name: str, method: Call | None, body: bytes, timeout: float, *, all_shards: bool
    ) -> Result:
        """Return a failed result that explains why `engine` found no engine."""
        if self._closed:
            return refusal(Kind.FAILED, "the pipeline was closed")
        reason = self._stop_reason or self._group([*self._targets.items(), ((name, method), body)])
        return refusal(Kind.FAILED, str(reason))

    def combine_positions(self, positions: Sequence[Position]) -> Position:
        return Position.of_shards(positions)

    def is_sharded(self, name: str, method: Call) -> bool:
        return self._sharded is not None

    def _is_in_shard(self, method: Call | None, body: bytes) -> bool:
        try:
            return (
                self._sharded is not None
                and self._group_for(self._sharded[0], method, body) == self._sharded[1]
            )
        except NotShardable:
            return False

    def _group_for(self, target: Target, method: Call | None, body: bytes) -> GroupId | None:
        """Return the group of a call. A call that fits any shard stays in the pipeline's shard."""
        group = target.group_for(method, body)
        if group is not None or not fits_any_shard(method, body):
            return group
        own = None if self._sharded is None else self._sharded[1]
        return own if own in target.serving_groups else target.serving_groups[0]

    def _group(self, calls: Iterable[tuple[tuple[str, Call | None], bytes]]) -> GroupId | str:
        """Return the single group that serves all these calls, or an error message if there is no such group."""
        groups: set[GroupId] = set()
        for (name, method), body in calls:
            try:
                target = self._router().target_of_call(name, method)
                if target.is_sharded and self._sharded is None:
                    self._sharded = target, None  # a first command without a shard stops the pipeline too
                if (group := self._group_for(target, method, body)) is None:
                    return target.no_key_reason
            except (NoSuchMachine, NotShardable) as error:
                return str(error)
            groups.add(group)
            if len(groups) > 1:
                logs = "shards" if target.is_sharded else "state machines"
                return f"there is no order between {logs}: make a pipeline for each"
            if target.is_sharded:
                self._sharded = target, group
        return groups.pop()

    def _on_directory(self, encoded: bytes) -> None:
        assert self._running is not None, "only a running engine receives a directory"
        self._router().first.bind_to(self._running[0].cluster_id)  # group ids are per cluster
        is_split = self._router().update_directory(encoded).topology.is_parent(self._running[0].group)
        self._running[0].redirect(self._group(self._targets.items()), is_split=is_split)

    async def close(self) -> None:
        self._closed = True
        if self._running is None:
            return
        (engine, runner), finishes = self._running, False
        try:
            await engine.close()
            finishes = engine.finish()
        finally:
            if not finishes:
                runner.cancel()
            await asyncio.wait([runner])
