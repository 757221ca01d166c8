"""`RestoreCheck`: a restored node leads only once its class has shown that it loses nothing of the backup."""

import asyncio
from typing import Final

from raftlog.core.deployment import Deployment
from raftlog.deploy.codes import Codes
from raftlog.deploy.takeover_check import Rejected, TakeoverCheck
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.stored_values.approvals import Approved
from raftlog.node.reporting.conditions import Notice
from raftlog.node.state.replica_state import ReplicaState
from raftlog.storage import DiskError, LogDamaged
from raftlog.transport.peer.connection_log import ERROR, WARNING, OnEvent

_RETRY_SECONDS: Final = 2.0


class RestoreCheck:
    """Keeps a replica from leading until its class has taken over the snapshot that a restore has left.

    The first entry of a new history names its leader's code, so no crossing would compare the states. A rejected
    class writes nothing to the log, and the node can start again with another class.
    """

    def __init__(self, replica: ReplicaState, on_event: OnEvent, codes: Codes) -> None:
        self._codes = codes
        self._replica = replica
        self._on_event = on_event
        self._task: asyncio.Task[object] | None = None
        self.is_pending = True
        self.problem = ""
        """Why the class is rejected, or ""."""
        self.named: Approved = frozenset()
        """The losses that the last rejection has named."""
        replica.raft.allow_leading(False, "its class has yet to take over the backup", self._now)

    def begin(self, written_by: Deployment | None, approved: Approved) -> None:
        """Check the snapshot, unless the node's own code has written it."""
        if not self.is_pending or (self._task is not None and not self._task.done()):
            return
        if written_by is not None and self._replica.applier.gate.may_run(written_by.code):
            self.end()
        else:
            self.problem = ""
            self._task = self._replica.context.start_background(self._check(approved))

    def end(self) -> None:
        """Let the replica lead, because its class has passed, or another node has begun the history."""
        if self.is_pending:
            self.is_pending, self.problem = False, ""
            self._replica.raft.allow_leading(True, "", self._now)
            self._replica.context.schedule_full_run()

    async def _check(self, approved: Approved) -> None:
        replica, snapshots = self._replica, self._replica.context.wal.snapshots
        check = TakeoverCheck(replica, self._codes, approved)
        while self.is_pending and (snapshot := snapshots.newest(replica.group)) is not None:
            try:
                taken = await check.restore(snapshots.stream(snapshot), is_rehearsal=True)
                if dropped := await check.keep_dropped(taken, snapshot):
                    self._on_event(dropped, WARNING)
                    replica.replay.add_notice(Notice.VALUES_DROPPED, dropped)
            except Rejected as reason:
                self.named = check.named
                self._fail(
                    f"its code {replica.applier.gate.code} cannot take over the restored state, so start it with the "
                    f"class of the backup, or correct this one: {reason}"
                )
                return
            except (DiskError, LogDamaged, LocalFailure, OSError) as error:
                self._on_event(f"it cannot check the restored state, and tries again: {error}", WARNING)
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                break
        self.end()

    def _fail(self, problem: str) -> None:
        if self.is_pending:
            self.problem = problem
            self._on_event(problem, ERROR)

    @property
    def _now(self) -> int:
        return self._replica.context.clock.monotonic()
