"""`Drain`: the first part of a clean stop, in which a node hands over its work."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.node.context import NodeContext
from raftlog.node.membership.leadership_transfer import TransferFailed, TransferOutcome
from raftlog.node.replica import Replica, Replicas
from raftlog.node.snapshots.schedule import SnapshotAttempts
from raftlog.transport.peer.connection_log import WARNING, OnEvent
from raftlog.util.failpoints import FailpointError

_REPORT_SECONDS: Final = 2.0
"""How often the progress of the last snapshots is logged."""
_MAX_STALLS: Final = 15
"""The number of consecutive reports without progress after which the node stops anyway."""


class Drain:
    """Transfers a node's leaderships, lets its pending requests end, and then saves its states."""

    def __init__(
        self,
        context: NodeContext,
        replicas: Replicas,
        transfer: Callable[[GroupId, None], Awaitable[TransferOutcome]],
        on_event: OnEvent,
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._transfer = transfer
        self._on_event = on_event
        self._idle = asyncio.Event()
        self.has_begun = False
        """Whether the node rejects new requests."""

    async def run(self, grace: float) -> None:
        """Transfer leadership, reject new commands and reads, and wait until the pending ones are answered.

        Waits at most `grace` seconds for that. Then takes the last snapshots, for as long as those make progress.
        """
        if self._context.failpoints.armed:
            await self._context.failpoints.hit("node.before_drain", FailpointError)
        try:
            async with asyncio.timeout(grace):
                await self._transfer_leaderships()
                self._reject_new_requests()
                await self._idle.wait()
        except TimeoutError:
            self._reject_new_requests()
            self._on_event("timed out waiting for pending requests", {"grace_seconds": grace})
        await self._take_last_snapshots()

    def _has_unbuilt_child(self, parent: Replica) -> bool:
        """Return whether a group was split, and its log is this node's only source for one of the new shards.

        The split group (the parent) has dropped its keys, so its snapshot would replace a log that a salvage may need.
        """
        seal, first = parent.applier.seal, self._replicas.get(META_GROUP)
        if seal is None or not seal.is_released or first is None:
            return False
        listed = first.applier.group_list
        children = [
            self._replicas.get(entry.id)
            for entry in listed.groups
            if entry.birth is not None
            and entry.birth.parent == parent.group
            and not listed.topology.is_parent(entry.id)
            and listed.is_on(entry.id, parent.raft.state.node)
        ]
        return any(child is None or not child.raft.state.log.last.index for child in children)

    async def _take_last_snapshots(self) -> None:
        replicas = [replica for replica in self._replicas.values() if not self._has_unbuilt_child(replica)]
        async with asyncio.TaskGroup() as tasks:
            pending = {tasks.create_task(replica.state.snapshot_before_stop()) for replica in replicas}
            progress, stalls = list[SnapshotAttempts](), 0
            while pending and (pending := (await asyncio.wait(pending, timeout=_REPORT_SECONDS))[1]):
                earlier, progress = progress, [replica.snapshot_schedule.progress for replica in replicas]
                if (stalls := stalls + 1 if progress == earlier else 0) >= _MAX_STALLS:
                    self._on_event("stops without a last snapshot, which makes no progress", WARNING)
                    break
                written = sum(each.written for each in progress if each.writing)
                self._on_event(
                    "writes a last snapshot before it stops", {"groups": len(pending), "bytes": written}
                )
            for task in pending:
                task.cancel()

    def check_idle(self) -> None:
        """Let `run` go on if no request is pending any more."""
        if self.has_begun and all(replica.idle for replica in self._replicas.values()):
            self._idle.set()

    async def _transfer_leaderships(self) -> None:
        """Transfer the leadership of every group that this node leads.

        The wait for each new leader is bounded, because the target may be about to stop as well.
        """
        async with asyncio.TaskGroup() as tasks:
            for replica in self._replicas.values():
                if replica.raft.leads:
                    tasks.create_task(self._hand_over(replica))

    async def _hand_over(self, replica: Replica) -> None:
        """Transfer one group's leadership, with at most one attempt per other voter."""
        timeout = 2 * replica.raft.state.settings.election_timeout / 1e6
        for _ in replica.membership.voters[1:]:
            if not replica.raft.leads or replica.group not in self._replicas:
                break
            outcome: TransferOutcome | None = None
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    outcome = await self._transfer(replica.group, None)
            if isinstance(outcome, TransferFailed):
                self._on_event(f"did not hand over: {outcome.explanation}", {"group": replica.group})

    def _reject_new_requests(self) -> None:
        self.has_begun = True
        self._idle.clear()
        for replica in self._replicas.values():
            replica.wake_leadership_watchers()
        self._context.schedule_full_run()
