"""`HandlerRunner`, which passes the events in the outbox to their handlers while this node leads."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from raftlog.core.entry import Command
from raftlog.core.ids import GroupId
from raftlog.machine.builtin.outbox import NextEvent, Outbox, outbox_command
from raftlog.machine.call_errors import CallFailed, LeadershipLost
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.event import Position
from raftlog.machine.handler import Delivery, Handler, handlers_of
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Refusal, Result
from raftlog.machine.state_machine import OUTBOX
from raftlog.node.replica import NoSuchGroup
from raftlog.server.handlers.calls import HandlerCalls
from raftlog.server.handlers.loop import HandlerLoop
from raftlog.server.leadership import leading
from raftlog.server.services.dispatcher import Dispatcher
from raftlog.transport.backoff import Backoff
from raftlog.util.event_loop import future_of_callback
from raftlog.util.first_run import first_run, first_run_of_task, observer, show
from raftlog.util.log_events import LogEvent
from raftlog.util.text import describe_error, printable
from raftlog.util.tracebacks import traceback_lines

FIRST_BACKOFF_SECONDS: Final = 0.25
MAX_BACKOFF_SECONDS: Final = 30.0
_CANCEL_SECONDS: Final = 5.0
"""How long a cancelled attempt may take to end before that is reported."""
_SKIP_CHECK_SECONDS: Final = 1.0
"""How often a running attempt checks whether an operator has skipped its event."""
_MAX_ERROR_LENGTH: Final = 500


class HandlerRunner:
    """Runs a worker for each handler of each of the node's replicas. A node without handlers has no task here."""

    def __init__(
        self, dispatcher: Dispatcher, open_loop: Callable[[], HandlerLoop], log: Callable[..., None]
    ) -> None:
        self._dispatcher = dispatcher
        self._open_loop = open_loop
        self._log = log
        self._loop: HandlerLoop | None = None

    def start(self) -> None:
        """Start the workers of the node's present and future replicas. A worker ends with its replica."""
        node = self._dispatcher.node
        node.on_group_opened = self._start_workers
        for group in node.groups():
            self._start_workers(group)

    def close(self) -> None:
        """Release the handlers' thread. Call this once the node has ended."""
        if self._loop is not None:
            self._loop.close()

    def _start_workers(self, group: GroupId) -> None:
        replica = self._dispatcher.node.replica(group)
        for handler in handlers_of(replica.applier.class_versions.newest).values():
            self._loop = self._loop or self._open_loop()
            worker = _Worker(self._dispatcher, group, handler, self._loop, self._log)
            replica.context.start_background(worker.run())


class _Worker:
    """Delivers the events of one handler in one group.

    Invariants:

    - At most one attempt runs on this node.
    - An event is delivered only once the acknowledgement of the previous event is applied. So a leader change repeats
      one event at most, and a deposed leader that does not know it yet cannot get further than that event.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        group: GroupId,
        handler: Handler,
        loop: HandlerLoop,
        log: Callable[..., None],
    ) -> None:
        self._dispatcher = dispatcher
        self._node = dispatcher.node
        self._group = group
        self._handler = handler
        self._loop = loop
        self._log = log
        self._decoders = {name: lenient_decoder(kind) for name, kind in handler.kinds.items()}
        self._attempt: asyncio.Future[BaseException | None] | None = None
        """The end of the last attempt, which may outlast its cancellation."""

    async def run(self) -> None:
        while True:
            with suppress(LeadershipLost, NoSuchGroup):
                async with leading(lambda: (self._node, self._group)):
                    while True:
                        await self._deliver(await self._next_event())

    @property
    def _waiting(self) -> Position | None:
        outbox = self._node.replica(self._group).applier.outbox
        return outbox.waiting(self._handler.name, self._node.restored_at(self._group))

    async def _next_event(self) -> NextEvent:
        body = encode_call(Outbox.next_event, self._handler.name, self._node.restored_at(self._group))
        while True:
            while self._waiting is None:
                await self._node.wait_for_change(self._group)
            # Unlike `_waiting`, a query sees only a state that may be served.
            answer = self._node.query(self._group, OUTBOX, body)
            result = answer if isinstance(answer, Result) else await asyncio.shield(answer)
            if result.kind is Kind.OK and (event := decode_result(Outbox.next_event, result)) is not None:
                return event
            await asyncio.sleep(FIRST_BACKOFF_SECONDS)

    async def _deliver(self, due: NextEvent) -> None:
        """Attempt an event until it has left the queue."""
        name, position, failures = self._handler.name, due.event.position, due.failures
        calls = HandlerCalls(self._dispatcher, self._group, self._handler, due.key)
        backoff, logged = Backoff(MAX_BACKOFF_SECONDS, FIRST_BACKOFF_SECONDS), ""
        while self._waiting == position:
            if (error := await self._run_attempt(due, failures + 1, calls)) is None:
                await self._record(outbox_command(Outbox.acknowledge, name, position))
                return
            if self._waiting != position:
                return
            failures += 1
            reason = _reason_of(error)
            if reason != logged:
                logged, trace = reason, traceback_lines(error)
                text = f"the handler {name} has failed, and will be retried: {reason}"
                with first_run():
                    show("\n".join([f"the handler {name} failed, and will be retried:", *trace, ""]))
                self._log(
                    text,
                    group=self._group,
                    key=due.key,
                    level="warning",
                    traceback=trace,
                    kind=LogEvent.HANDLER_FAILED,
                )
            await self._record(outbox_command(Outbox.fail, name, position, reason))
            with suppress(TimeoutError):
                async with asyncio.timeout(backoff.next()):
                    while self._waiting == position:  # an operator may skip the event
                        await self._node.wait_for_change(self._group)

    async def _run_attempt(self, due: NextEvent, number: int, calls: HandlerCalls) -> BaseException | None:
        """Run the handler once, and return the reason for its failure, or None."""
        handler, event, is_over = self._handler, due.event, False
        running: dict[asyncio.Task[Any] | None, None] = {}
        if (decode := self._decoders.get(event.kind)) is None:
            return TypeError(f"the handler on this node does not accept {event.kind}")
        if self._attempt is not None and not self._attempt.done():
            await asyncio.wait([self._attempt], timeout=_CANCEL_SECONDS)
            if not self._attempt.done():
                return TimeoutError(
                    "a cancelled attempt is still running: if it never ends, restart the leader"
                )

        async def run_call(machine: str, method: Method[..., ..., Any], body: bytes) -> Any:
            if is_over:
                raise CallFailed(method.call.where, Refusal("this attempt of the handler has ended"))
            running[task := asyncio.current_task()] = None
            try:
                return await calls.run(machine, method, body)
            finally:
                del running[task]

        async def send(
            machine: str, method: Method[..., ..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
        ) -> Any:
            body = encode_call(method, *args, **kwargs)
            return await self._loop.on_node_loop(lambda: run_call(machine, method, body))

        async def work() -> None:
            delivery = [Delivery(due.key, number, send)] if handler.takes_delivery else []
            with first_run_of_task():
                await handler.function(decode(event.body), *delivery)

        calls.begin_attempt()
        try:
            self._attempt, cancel = self._loop.start(work)
        except (RuntimeError, OSError) as error:  # out of threads or descriptors
            return error
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(handler.timeout) as limit:
                    while not self._attempt.done() and self._waiting == event.position:
                        await asyncio.wait([self._attempt], timeout=_SKIP_CHECK_SECONDS)
                        if observer.stopped_at:
                            limit.reschedule(None)
        finally:
            is_over = True
            if not self._attempt.done():
                cancel()
            for task in filter(None, running):  # the handler may have left calls behind
                task.cancel()
        if self._attempt.done():
            return self._attempt.result()
        cause = f", and waited for {calls.last_rejection}" if calls.last_rejection else ""
        return TimeoutError(f"the handler took more than {handler.timeout:g} s{cause}")

    async def _record(self, command: Command) -> None:
        """Apply a command of the outbox. A rejected acknowledgement must not make the handler run again."""
        backoff = Backoff()
        while True:
            results: Sequence[Result] = await future_of_callback(
                lambda done: self._node.submit(self._group, [command], done)
            )
            if results[0].kind is Kind.OK:
                return
            await asyncio.sleep(backoff.next())


def _reason_of(error: BaseException) -> str:
    """Describe a failure on one line. A group's own message says nothing, so describe its first member."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return printable(describe_error(error))[:_MAX_ERROR_LENGTH]
