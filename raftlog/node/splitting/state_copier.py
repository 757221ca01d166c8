"""`StateCopier`: makes disposable copies of a parent's state, for a split and for its dry run."""

import asyncio
from collections.abc import Callable
from functools import partial

from raftlog.node.replica import Replica
from raftlog.node.snapshots.schedule import SMALL_STATE

_POLL_SECONDS = 0.005
_MAX_POLLS = 400


class StateCopier:
    """Forks or serializes a replica's state at a moment when the state is readable. Each wait ends after 2 seconds."""

    def __init__(self, replica: Replica, is_wanted: Callable[[], bool]) -> None:
        """`is_wanted` returns whether the replica has the state that the caller needs. It may raise to end a wait."""
        self._replica = replica
        self._is_wanted = is_wanted

    async def start_fork(self, work: Callable[[], bytes]) -> asyncio.Future[bytes] | None:
        """Start `work`, which may destroy the state. Return None if the caller should `serialize` instead.

        The future raises `ForkFailed` if `work` has raised, or the fork has died.
        """
        context = self._replica.context
        if (
            (forker := context.copies) is not None
            and forker.is_available
            and self._replica.size > SMALL_STATE
            and await self.wait_until_readable(for_fork=True)
        ):
            # The fork must be reaped even if its result is no longer wanted.
            return asyncio.shield(forker.begin(work, urgent=True))
        return None

    async def serialize(self) -> list[bytes] | None:
        """Return a snapshot's pieces, or None if the state stays unreadable. Raises whatever the class raises."""
        if not await self.wait_until_readable():
            return None
        applier = self._replica.applier
        return await self._replica.context.offload.run(partial(list[bytes], applier.write(applier.capture())))

    async def wait_until_readable(self, *, for_fork: bool = False) -> bool:
        """Return whether the state became readable in time. A fork also waits for the commands of other groups."""
        replica = self._replica
        for _ in range(_MAX_POLLS):
            if (
                self._is_wanted()
                and replica.apply_queue.can_capture
                and not (replica.has_ended or replica.query_refusal() or replica.quarantine)
                and not (for_fork and replica.context.runs_state_machine_code)
            ):
                return True
            await asyncio.sleep(_POLL_SECONDS)
        return False
