"""`CommandGate`: holds commands back at the leader until their state machine admits them."""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence

from raftlog.core.entry import Command
from raftlog.core.ids import Micros
from raftlog.machine.optional.leader_view import CommandAdmission, QueryCaller
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import MACHINE, AnswerLater
from raftlog.node.calls.batches import batch_size

Proceed = Callable[[Mapping[int, Result]], None]
"""Queues a batch, except for the commands that have an error reply, by position."""

_RETRY: Micros = 1_000
_FULL = refusal(Kind.FAILED, "busy: too many commands wait here already; try again", retry_after=100_000)


class _HeldBatch(QueryCaller):
    """Commands that are answered together. For the state machine, they stay connected until they leave the gate."""

    def __init__(
        self, commands: Sequence[Command], admissions: Sequence[CommandAdmission | None], proceed: Proceed
    ) -> None:
        self.commands = commands
        self.admissions = admissions
        self.proceed = proceed
        self.is_held = True
        self.retry: asyncio.TimerHandle | None = None
        self.expiry: asyncio.TimerHandle | None = None

    def is_connected(self) -> bool:
        return self.is_held

    def retries_except(self, admitted: CommandAdmission | None) -> dict[int, Result]:
        """Return replies that make clients repeat the commands that wait for something else.

        Nobody would repeat a command without a session, so such a command proceeds.
        """
        return {
            position: refusal(Kind.FAILED, admission.reason, retry_after=_RETRY)
            for position, admission in enumerate(self.admissions)
            if admission is not None and admission != admitted and self.commands[position].client_id
        }


class CommandGate:
    """The commands of one group that wait for their admission.

    Invariants: each batch proceeds exactly once; no command delays the result of a command that it may be waiting for.
    """

    def __init__(self, max_seconds: float, max_bytes: int, on_change: Callable[[], object]) -> None:
        """Clients must repeat their commands after `max_seconds`. `on_change` asks for a call of `admit_due`."""
        self._max_seconds = max_seconds
        self._max_bytes = max_bytes
        self.size = 0
        """The bytes of the held commands."""
        self._on_change = on_change
        self._held: dict[_HeldBatch, None] = {}
        self._due: deque[tuple[_HeldBatch, Callable[[], object] | None]] = deque()

    def __bool__(self) -> bool:
        return bool(self._held)

    def hold(
        self,
        commands: Sequence[Command],
        admission_of: Callable[[bytes], CommandAdmission | None],
        proceed: Proceed,
        *,
        is_forwarded: bool,
    ) -> bool:
        """Take over a batch, and call `proceed` now or later. Return False instead if no command has to wait."""
        admissions = [
            admission_of(command.body) if command.machine == MACHINE else None for command in commands
        ]
        if not any(admissions):
            return False
        batch = _HeldBatch(commands, admissions, proceed)
        if None in admissions:
            proceed(batch.retries_except(None))
            return True
        if self._held and self.size + batch_size(commands) > self._max_bytes:
            proceed(dict.fromkeys(range(len(commands)), _FULL))
            return True
        self._held[batch] = None
        self.size += batch_size(commands)
        # Only a repetition shows that a client still waits. A forwarding node needs a reply in any case.
        if is_forwarded or commands[0].client_id:
            batch.expiry = asyncio.get_running_loop().call_later(self._max_seconds, self._expire, batch)
        self._mark_due(batch)
        return True

    def admit_due(self) -> None:
        """Ask the state machine about the batches that are new or were woken. No command or query may be running."""
        while self._due:
            batch, on_timeout = self._due.popleft()
            if not batch.is_held:
                continue
            if on_timeout is not None:
                on_timeout()
            # The other commands get their replies when this wait ends, so choose the shortest wait.
            admission = min(
                filter(None, batch.admissions), key=lambda wait: (wait.max_wait is None, wait.max_wait or 0)
            )
            try:
                is_admitted = admission.request(batch)
            except AnswerLater as later:
                self._wait(batch, later)
                continue
            replies = batch.retries_except(admission)
            if not is_admitted:
                rejection = refusal(Kind.FAILED, admission.reason)
                replies |= {at: rejection for at, other in enumerate(batch.admissions) if other == admission}
            self._release(batch, replies)

    def release_all(self, reply: Result | None = None) -> None:
        """Let all held commands proceed, or answer them with an error reply."""
        self._due.clear()
        for batch in list(self._held):
            self._release(batch, {} if reply is None else dict.fromkeys(range(len(batch.commands)), reply))

    def _wait(self, batch: _HeldBatch, later: AnswerLater) -> None:
        loop = asyncio.get_running_loop()

        def wake(*, dismiss: bool = False) -> bool:
            if batch.is_held:
                loop.call_soon_threadsafe(self._mark_due, batch)
            return batch.is_held

        if batch.retry is not None:
            batch.retry.cancel()
        batch.retry = loop.call_later(later.seconds, self._mark_due, batch, later.on_timeout)
        later.wait(wake)

    def _mark_due(self, batch: _HeldBatch, on_timeout: Callable[[], object] | None = None) -> None:
        if batch.is_held:
            self._due.append((batch, on_timeout))
            self._on_change()

    def _expire(self, batch: _HeldBatch) -> None:
        self._release(batch, batch.retries_except(None))

    def _release(self, batch: _HeldBatch, replies: Mapping[int, Result]) -> None:
        del self._held[batch]
        self.size -= batch_size(batch.commands)
        for timer in (batch.retry, batch.expiry):
            if timer is not None:
                timer.cancel()
        batch.proceed(replies)
        # Only now: the state machine must see the commands in its queue before it takes their caller for gone.
        batch.is_held = False
        batch.commands, batch.proceed = (), lambda replies: None  # the state machine may keep the caller
        self._on_change()
