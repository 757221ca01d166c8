"""`StateCopier`: makes disposable copies of a parent's state, for a split and for its dry run."""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial

from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.state_kinds import Preparation, traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.node.replica import Replica
from raftlog.node.snapshots.schedule import SMALL_STATE
from raftlog.shards.dividing.workspace import Pieces, Workspace
from raftlog.util.files.free_space import free_bytes
from raftlog.util.units import format_size

_POLL_SECONDS = 0.005
_MAX_POLLS = 400
_ROW_BYTES = 500
"""What a row adds to the timeout. However small the row is, `keep_keys` visits it in several copies."""


def copies_on_disk(replica: Replica) -> bool:
    """Return whether copies of a state need files, now or after a migration. A fork must not touch those files."""
    classes = type(replica.applier.machine), replica.applier.class_versions.newest
    return any(traits_of(each).copies_need_disk for each in classes)


def needed_disk_space(replica: Replica) -> int:
    """Return the free bytes that dividing a state needs."""
    tables = replica.apply_queue.table_watch.size  # may exceed log and snapshot
    return (5 if copies_on_disk(replica) else 2) * max(replica.size, tables)


def size_for_timeout(replica: Replica) -> int:
    """Return the size in bytes for which the division of a state gets time."""
    tables = replica.apply_queue.table_watch.state.table_sizes().values()
    return max(replica.size, sum(size + rows * _ROW_BYTES for rows, size in tables))


class StateCopier:
    """Forks or serializes a replica's state at a moment when the state is readable. Each wait ends after 2 seconds."""

    def __init__(self, replica: Replica, is_wanted: Callable[[], bool]) -> None:
        """`is_wanted` returns whether the replica has the state that the caller needs. It may raise to end a wait."""
        self._replica = replica
        self._is_wanted = is_wanted

    def open_workspace(
        self, make: Callable[[], StateMachine] | None = None, preparation: Preparation | None = None
    ) -> Workspace:
        """Return a place for copies, which the caller must pass to `close_workspace`. Raises LocalFailure."""
        replica = self._replica
        if (scratch := replica.context.scratch if copies_on_disk(replica) else None) is not None:
            with suppress(OSError):  # the workspace reports a missing folder
                is_prepared = preparation is not None and bool(preparation.tables)
                if not is_prepared and free_bytes(scratch) < (needed := needed_disk_space(replica)):
                    raise LocalFailure(f"copies of the state need {format_size(needed)} of free disk space")
        return Workspace(
            make or replica.applier.class_versions.make, scratch, replica.applier.skipped, preparation
        )

    def close_workspace(self, workspace: Workspace) -> None:
        """End the work in a workspace, and remove its files in the background."""
        if workspace.folder is None:
            workspace.close()
        else:
            workspace.cancel()
            self._replica.context.start_background(self._replica.context.offload.run(workspace.close))

    async def start_fork(self, work: Callable[[], bytes]) -> asyncio.Future[bytes] | None:
        """Start `work`, which may destroy the state. Return None if the caller should `serialize` instead.

        That is also so if no quorum confirms the state that was forked.

        The future raises `ForkFailed` if `work` has raised, or the fork has died.
        """
        context = self._replica.context
        if (
            (forker := context.copies) is not None
            and forker.is_available
            and self._replica.size > SMALL_STATE
            and not copies_on_disk(self._replica)
            and await self.wait_until_readable(for_fork=True)
            and not copies_on_disk(self._replica)  # the state may have been replaced during the wait
        ):
            # The fork must be reaped even if its result is no longer wanted.
            fork = asyncio.shield(forker.begin(work, urgent=True))
            with ExitStack() as unwanted:
                unwanted.callback(fork.cancel)
                if await self._replica.state.confirmation():
                    unwanted.pop_all()
                    return fork
        return None

    async def serialize(self, workspace: Workspace) -> Pieces | None:
        """Return a snapshot's pieces, or None for an unreadable or unconfirmed state. Raises what the class raises."""
        if not await self.wait_until_readable():
            return None
        applier, is_confirmed = self._replica.applier, self._replica.state.confirmation()
        pieces = await self._replica.context.offload.run(
            partial(workspace.save_view, applier, applier.capture())
        )
        if await is_confirmed:
            return pieces
        workspace.discard(pieces)
        return None

    async def wait_until_readable(self, *, for_fork: bool = False) -> bool:
        """Return whether the state became readable in time. A fork also waits for the commands of other groups."""
        replica = self._replica
        for _ in range(_MAX_POLLS):
            if (
                self._is_wanted()
                and replica.state.can_capture
                and replica.state.may.attest
                and not replica.has_ended
                and not (for_fork and replica.context.runs_state_machine_code)
            ):
                return True
            await asyncio.sleep(_POLL_SECONDS)
        return False
