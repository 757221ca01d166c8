"""`DryRuns`: lets the leader try a command before it enters the log.

A committed command cannot fail for want of a node's resources, because all nodes must get the same result. So it
stops its state machine instead. A dry run can still reject such a command.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

from raftlog.core.entry import Command
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import MACHINE
from raftlog.node.applying.apply_queue import ApplyQueue
from raftlog.node.applying.queries import deliver_answer
from raftlog.node.calls.batches import batch_size
from raftlog.node.calls.command_gate import FULL, Proceed


class _Batch(NamedTuple):
    commands: Sequence[Command]
    queries: dict[int, bytes]
    """The dry runs, by the position of their command."""
    proceed: Proceed


class DryRuns:
    """The commands of one group that wait for their own dry run, or for that of an earlier command.

    Invariant: each batch proceeds exactly once, in the order of arrival.
    """

    def __init__(self, apply_queue: ApplyQueue, max_bytes: int, on_change: Callable[[], object]) -> None:
        """`on_change` asks for a call of `advance`."""
        self._apply_queue = apply_queue
        self._max_bytes = max_bytes
        self._on_change = on_change
        self._batches = deque[_Batch]()
        self._reasons: dict[bytes, str] = {}
        """The outcome of each waiting batch's dry runs. Clients repeat a slow command, which must be tried once."""
        self._is_asking = False
        self.size = 0
        """The bytes of the waiting commands."""

    def hold(
        self, commands: Sequence[Command], query_of: Callable[[bytes], bytes | None], proceed: Proceed
    ) -> bool:
        """Take over a batch, and call `proceed` now or later. Return False instead if the batch need not wait."""
        queries = {
            position: query
            for position, command in enumerate(commands)
            if command.machine == MACHINE and (query := query_of(command.body))
        }
        if not queries and not (self._batches and any(command.machine == MACHINE for command in commands)):
            return False
        if self._batches and self.size + batch_size(commands) > self._max_bytes:
            proceed(dict.fromkeys(range(len(commands)), FULL))
            return True
        self._batches.append(_Batch(commands, queries, proceed))
        self.size += batch_size(commands)
        self._on_change()
        return True

    def advance(self) -> None:
        """Let finished batches proceed, and start the next dry run. No command or query may be running."""
        while self._batches and not self._is_asking:
            queries, reasons = self._batches[0].queries, self._reasons
            untried = next((query for query in queries.values() if query not in reasons), None)
            if untried is not None and self._apply_queue.can_serve:
                self._is_asking = True
                deliver_answer(
                    self._apply_queue.queries.ask(MACHINE, untried), partial(self._record, untried)
                )
                return
            self._pop().proceed(
                {
                    at: refusal(Kind.FAILED, reasons[query])
                    for at, query in queries.items()
                    if reasons.get(query)
                }
            )

    def release_all(self, reply: Result | None = None) -> None:
        """Let all waiting commands proceed untried, or answer them with an error reply."""
        while self._batches:
            batch = self._pop()
            batch.proceed({} if reply is None else dict.fromkeys(range(len(batch.commands)), reply))

    def _record(self, query: bytes, result: Result) -> None:
        self._is_asking = False
        if self._batches:
            self._reasons[query] = result.body.decode() if result.kind is Kind.OK else ""
            self._on_change()

    def _pop(self) -> _Batch:
        batch = self._batches.popleft()
        self.size -= batch_size(batch.commands)
        if batch.queries:
            wanted = {query for other in self._batches for query in other.queries.values()}
            self._reasons = {query: reason for query, reason in self._reasons.items() if query in wanted}
        return batch
