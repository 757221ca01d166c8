"""`DryRuns`: lets the leader try a command before it enters the log.

A committed command cannot fail for want of a node's resources, because all nodes must get the same result. So it
stops its state machine instead. After a dry run, the state machine can replace the command with one that just fails.
The replacement keeps the session and the idempotency key, so a repeated command still gets its first result.
The state machine can also have the command rejected, which leaves no trace in the log, and lets the client retry.
The call of a timer has no client, so in both cases the timer waits for space instead.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec

from raftlog.core.entry import Command
from raftlog.core.versions import TIMERS_WAIT_FOR_SPACE
from raftlog.machine.builtin.timer_table import command_to_defer
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import MACHINE, TIMERS
from raftlog.node.applying.queries import deliver_answer
from raftlog.node.calls.batches import batch_size
from raftlog.node.state.replica_state import ReplicaState

_Proceed = Callable[[Sequence[Command], Mapping[int, Result]], None]
"""Takes the commands of a batch, and the rejections by position."""


class _Batch(NamedTuple):
    commands: Sequence[Command]
    queries: list[bytes | None]
    """The dry run of each command that needs one."""
    proceed: _Proceed


class DryRuns:
    """A queue in which the leader tries costly commands, and rolls them back, before they enter the log.

    A *round* begins when all earlier commands are applied, and tries the batches that are waiting by then.

    Invariant: each batch proceeds exactly once, in the order of arrival.
    """

    def __init__(self, state: ReplicaState, on_change: Callable[[], object]) -> None:
        """`on_change` asks for a call of `advance`."""
        self._state, self._apply_queue = state, state.apply_queue
        self._on_change = on_change
        self._batches = deque[_Batch]()
        self._left_in_round = 0
        self._replacements: dict[bytes | None, Result] = {}
        """The outcome of each dry run of the round. Clients repeat a slow command, which must be tried once."""
        self._is_asking = False
        self.size = 0
        """The bytes of the waiting commands."""

    def hold(
        self,
        commands: Sequence[Command],
        query_of: Callable[[bytes], bytes | None],
        proceed: _Proceed,
    ) -> bool:
        """Take over a batch, and call `proceed` later. Return False instead if the batch need not wait."""
        queries = [None if call is None else query_of(call) for call in map(self._call_of, commands)]
        if not (self._batches or any(queries)):
            return False
        self._batches.append(_Batch(commands, queries, proceed))
        self.size += batch_size(commands)
        self._on_change()
        return True

    def advance(self, *, is_settled: bool) -> None:
        """Let tried batches proceed, and start the next dry run. No command or query may be running.

        `is_settled` means that all commands that have proceeded are applied.
        """
        if is_settled and not self._left_in_round:
            self._left_in_round = len(self._batches)
        while self._batches and not self._is_asking:
            queries = filter(None, self._batches[0].queries)
            untried = next((query for query in queries if query not in self._replacements), None)
            if untried is not None and self._state.may.inspect:
                if self._left_in_round:
                    self._is_asking = True
                    deliver_answer(
                        self._apply_queue.queries.ask(MACHINE, untried), partial(self._record, untried)
                    )
                break
            self._release()
        if not self._left_in_round:
            self._replacements.clear()

    def release_all(self) -> None:
        """Let all waiting commands proceed, tried or not."""
        while self._batches:
            self._release()
        self._replacements.clear()

    def _call_of(self, command: Command) -> bytes | None:
        """Return the call that a command makes the user's state machine run, if any."""
        if command.machine == MACHINE:
            return command.body
        if (
            command.machine == TIMERS
            and self._state.raft.state.membership.versions.level >= TIMERS_WAIT_FOR_SPACE
        ):
            return self._state.applier.timers.call_fired_by(command.body)
        return None

    def _record(self, query: bytes, result: Result) -> None:
        self._is_asking = False
        if self._batches:
            self._replacements[query] = result
            self._on_change()

    def _release(self) -> None:
        commands, queries, proceed = self._batches.popleft()
        self.size -= batch_size(commands)
        self._left_in_round = max(self._left_in_round - 1, 0)
        tried, rejections = list(commands), dict[int, Result]()
        for position, query in enumerate(queries):
            if (outcome := self._replacements.get(query)) is None:
                continue
            if not (outcome.kind is Kind.FAILED or (outcome.kind is Kind.OK and outcome.body)):
                continue
            if commands[position].machine == TIMERS:
                tried[position] = command_to_defer(commands[position])
            elif outcome.kind is Kind.FAILED:
                rejections[position] = outcome
            else:
                tried[position] = msgspec.structs.replace(commands[position], body=outcome.body)
        proceed(tried, rejections)
