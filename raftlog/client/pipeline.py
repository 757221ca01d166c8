"""Pipelines, which send commands without waiting for earlier results and still apply them in call order.

`Client.pipeline` creates a `Pipeline`, and an `OrderedEngine` enforces the order.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import replace
from types import TracebackType
from typing import Self, TypeAlias

from raftlog.client.engine import Engine, EngineOptions, OrderedEngine
from raftlog.client.methods import Calls
from raftlog.client.router import Router, Routes
from raftlog.core.ids import GroupId
from raftlog.machine.directory import NoSuchMachine
from raftlog.machine.result import Kind, Result, refusal
from raftlog.transport.client.consistency import Level

MakeEngine: TypeAlias = Callable[[EngineOptions, Callable[[bytes], object]], OrderedEngine]


class Pipeline(Calls):
    """Sends commands concurrently and applies them in the order in which the calls start.

    A command is applied only after all earlier commands. If a command fails, times out or has an unknown outcome,
    every later unapplied command also fails or becomes unknown, and the pipeline accepts no more commands. A
    declared `MachineError` does not break the pipeline. A command that was already sent keeps its place even if its
    caller is cancelled.

    A pipeline has its own session and link. It accepts no queries, and all its commands must go to the same state
    machine.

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
        self._targets: dict[tuple[str, str], None] = {}
        """The (state machine name, class name) pairs that the pipeline's commands have addressed."""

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

    def engine(self, name: str, owner: str) -> Engine | None:
        if self._closed:
            return None
        if (name, owner) not in self._targets:
            if isinstance(group := self._group([*self._targets, (name, owner)]), str):
                return None
            self._targets[name, owner] = None
            if self._running is None:
                engine = self._make_engine(replace(self._router().options, group=group), self._on_directory)
                self._running = (
                    engine,
                    self._router().tasks.create_task(engine.run(), name="raftlog pipeline"),
                )
        return None if self._running is None else self._running[0]

    async def find(self, name: str, owner: str, timeout: float) -> Result:
        """Return a failed result that explains why `engine` found no engine."""
        reason = "the pipeline was closed" if self._closed else self._group([*self._targets, (name, owner)])
        return refusal(Kind.FAILED, str(reason))

    def _group(self, targets: Iterable[tuple[str, str]]) -> GroupId | str:
        """Return the single group that serves all these calls, or an error message if there is no such group."""
        try:
            first, *others = {self._router().group_of(*target) for target in targets}
        except NoSuchMachine as error:
            return str(error)
        return "there is no order between state machines: make a pipeline for each" if others else first

    def _on_directory(self, encoded: bytes) -> None:
        assert self._running is not None, "only a running engine receives a directory"
        self._router().first.bind_to(self._running[0].cluster_id)  # group ids are per cluster
        self._router().update_directory(encoded)
        self._running[0].redirect(self._group(self._targets))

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
