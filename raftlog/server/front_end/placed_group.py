"""`PlacedGroup`, through which an `OwnNode` reaches a state machine whose replicas may be on other nodes."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import GroupId, Index
from raftlog.machine.call_errors import CallFailed, call_error
from raftlog.machine.event import Position
from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.routing.split_routing import is_rejected_by_split
from raftlog.node.remote_view import MAX_WAIT, REPLICA_VIEW, EventBatch, ReplicaView, ViewRequest
from raftlog.server.services.dispatcher import run_adapted
from raftlog.server.services.gateway import Gateway
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import Query
from raftlog.util.event_loop import future_of_callback

_decode_view = msgspec.msgpack.Decoder(ReplicaView).decode
_RETRY_SECONDS = 0.25
_INTERRUPTED = refusal(Kind.UNKNOWN, "forwarding the command was interrupted; it may have happened")
_MAX_QUEUED = 1024
_QUEUE_FULL = refusal(Kind.FAILED, "too many commands are waiting for the group on other nodes: try again")

_Call = Callable[[], Awaitable[Result]]
_Done = Callable[[Result], None]


class PlacedGroup:
    """Forwards a front end's calls, and keeps the last status that a holder has sent.

    Queries are linearizable, because consecutive queries may reach different replicas.
    """

    def __init__(
        self, gateway: Callable[[], Gateway], group: GroupId, *, sheds_commands: bool = False
    ) -> None:
        """With `sheds_commands`, a queued command is dropped if its caller is cancelled, and the queue has a bound.

        That is for callers that time out and retry while the group has no quorum.
        """
        self._sheds_commands = sheds_commands
        self._gateway = gateway
        self._group = group
        self._in_order = asyncio.Lock()
        self.view = ReplicaView()
        self.pending_commands = 0
        self._retries_in_order = asyncio.Lock()
        self._local_commands = 0
        self._local_finished = asyncio.Event()

    def submit_locally(self, submit: Callable[[_Done], None], follow_split: _Call) -> asyncio.Future[Result]:
        """Submit a command to this node's replica. If a split rejects it, run `follow_split` before later calls."""
        answer: asyncio.Future[Result] = asyncio.get_running_loop().create_future()

        def finish(result: Result) -> None:
            self._local_commands -= 1
            if self.pending_commands and not self._local_commands:
                self._local_finished.set()
            if not answer.done():
                answer.set_result(result)

        def on_result(result: Result) -> None:
            if is_rejected_by_split(result):
                self._start(self._retries_in_order, follow_split, finish)
            else:
                finish(result)

        submit(on_result)
        self._local_commands += 1  # only now, because `submit` may raise
        return answer

    def submit(
        self, command: Command, method: Call, on_applied: Callable[[Index], None], follow_split: _Call
    ) -> asyncio.Future[Result]:
        """Run a command once the earlier commands have their results, since those may need another attempt.

        `on_applied` gets an index that covers the command, before the caller gets the result.
        """

        async def forward() -> Result:
            result, index = await run_adapted(partial(self._gateway().run, self._group), command, method)
            if is_rejected_by_split(result):
                return await follow_split()
            on_applied(index)
            return result

        return self.run_in_order(forward)

    def run_in_order(self, call: _Call) -> asyncio.Future[Result]:
        """Run a call in the background, once the earlier calls have their results."""

        async def after_local_commands() -> Result:
            while self._local_commands:
                self._local_finished.clear()
                await self._local_finished.wait()
            return _INTERRUPTED if self._sheds_commands and answer.cancelled() else await call()

        if self._sheds_commands and self.pending_commands >= _MAX_QUEUED:
            return future_of_callback(lambda done: done(_QUEUE_FULL))
        answer: asyncio.Future[Result] = future_of_callback(
            partial(self._start, self._in_order, after_local_commands)
        )
        return answer

    def _start(self, lock: asyncio.Lock, call: _Call, done: _Done) -> None:
        self.pending_commands += 1
        self._gateway().start(partial(self._run_locked, lock, call, done))

    async def _run_locked(self, lock: asyncio.Lock, call: _Call, done: _Done) -> None:
        result = _INTERRUPTED
        try:
            async with lock:
                result = await call()
        finally:
            self.pending_commands -= 1
            done(result)

    async def query(self, machine: int, body: bytes, method: Call | None = None) -> Result:
        send = partial(self._gateway().run, self._group)
        return (await run_adapted(send, _query(machine, body), method)).result

    async def refresh(self, request: ViewRequest | None = None) -> EventBatch:
        """Update `view`, and return the requested events. Raises CallFailed if no holder has a leader."""
        result = await self.query(REPLICA_VIEW, msgspec.msgpack.encode(request or ViewRequest()))
        if result.kind is not Kind.OK:
            self.view = msgspec.structs.replace(self.view, leader=None)
            raise call_error("read", result)
        self.view = _decode_view(result.body)
        return self.view.events

    async def wait_for_change(self) -> None:
        """Wait a few seconds at most until the group has applied more than `view` shows."""
        try:
            await self.refresh(ViewRequest(wait=MAX_WAIT, applied=self.view.applied))
        except CallFailed:
            await asyncio.sleep(_RETRY_SECONDS)

    async def events(self, start: Position, wait: float, kinds: tuple[str, ...]) -> EventBatch:
        """Return the events from `start` on. They count as gone only if no reachable holder has them."""
        request, gateway = ViewRequest(wait=wait, events_from=start, kinds=kinds), self._gateway()
        batch = await self.refresh(request)
        # Another replica may retain earlier events.
        for address in gateway.holders(self._group):
            if not batch.is_gone:
                break
            result, _ = await gateway.run_at(
                address, self._group, _query(REPLICA_VIEW, msgspec.msgpack.encode(request))
            )
            if result.kind is Kind.OK:
                batch = min(
                    batch, _decode_view(result.body).events, key=lambda some: (some.is_gone, some.end)
                )
        return batch


def _query(machine: int, body: bytes) -> Query:
    return Query(LevelKind.LINEARIZABLE, machine, 1, body)
