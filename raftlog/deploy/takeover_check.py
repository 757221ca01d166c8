"""`TakeoverCheck`: hands snapshots of other code to the node's class, and reports what that class fails at or drops."""

import weakref
from collections.abc import AsyncIterator, Iterable
from functools import partial
from typing import Final

from raftlog.core.deployment import Code, Marked
from raftlog.deploy.codes import Codes
from raftlog.deploy.taking_over.takeover import StateLost, TakenOver, Takeover
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.applying.state_parts import digest_for_mark
from raftlog.machine.code.sources import serializer_of
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.stored_values.approvals import Approved, approval_id
from raftlog.node.state.replica_state import ReplicaState
from raftlog.storage.snapshots import Manifest

MANUAL: Final = "`raftlog docs class-upgrades`"


class Rejected(Exception):
    """The node's class cannot take over a state. The message gives the reason and the ways out."""


class TakeoverCheck:
    """Runs the `Takeover` of one replica outside the event loop."""

    def __init__(self, replica: ReplicaState, codes: Codes, approved: Approved) -> None:
        self._codes = codes
        self._replica = replica
        self.approved = self.named = approved
        """`named` also has the losses of the last rejection."""
        self._context = replica.context
        self._applier = replica.applier
        self._takeover = Takeover(replica.applier, approved=approved)
        # The takeover has reference cycles, and keeps files. A strong reference could lead here, and leak the node.
        weakref.finalize(self, _forget, weakref.ref(self._takeover))
        self.converted: tuple[str, float] | None = None
        """The table that is being converted, and the share of its rows that is done."""

    def with_approval(self) -> TakeoverCheck:
        """Return a check that also accepts the losses which the last rejection has named, and no others."""
        return TakeoverCheck(self._replica, self._codes, self.named)

    async def restore(self, pieces: AsyncIterator[bytes | SharedFile], *, is_rehearsal: bool) -> TakenOver:
        """Restore a snapshot's stream with the node's own class. Raises Rejected."""
        takeover, is_wanted = self._takeover, True

        def on_progress(table: str, share: float) -> None:
            if not is_wanted:
                raise LocalFailure("the conversion of the tables is no longer needed")
            self.converted = table, share

        def restore(arriving: Iterable[bytes | SharedFile]) -> TakenOver:
            takeover.on_progress = on_progress
            try:
                return takeover.rehearse(arriving) if is_rehearsal else takeover.restore(arriving)
            finally:
                takeover.on_progress, self.converted = lambda table, share: None, None

        try:
            return await self._context.offload.feed(pieces, restore)
        except (SnapshotRefused, StateLost) as error:
            reason = str(error).removesuffix(f" ({MANUAL})")
            if isinstance(error, StateLost):
                self.named = self.approved | error.named
                approval = approval_id(self._applier.gate.code, self.named)
                reason += f". If that is intended, start the nodes with --accept-code {approval}"
            raise Rejected(f"{reason} ({MANUAL})") from error
        finally:
            is_wanted = False

    async def digests_of(self, state: RestoredState) -> Marked:
        """Return the digests of a state that the node's class has restored, and that is not in use yet."""
        isolated = self._applier.run_isolated
        # Both steps may call the user's code: the inner call captures the state and returns a function, and the
        # outer call runs that function to compute the digest.
        digest = await self._context.offload.run(lambda: isolated(isolated(digest_for_mark, state.machine)))
        return Marked(
            state.at.index, state.digest, digest, serializer_of(self._applier.class_versions.newest)
        )

    async def keep_dropped(self, taken: TakenOver, old: Manifest) -> str:
        """Store what the class has dropped from the snapshot `old`, and return a warning; "" if it drops nothing."""
        if not taken.dropped:
            return ""
        keep = partial(self._codes.keep_dropped, self._applier.group, old.meta.last.index)
        place = await self._context.offload.feed(
            self._context.wal.snapshots.stream(old), lambda pieces: keep(taken.old_attributes(pieces))
        )
        return f"the new code drops {', '.join(taken.dropped)}; the attributes as they were are in {place}"


def _forget(reference: weakref.ref[Takeover]) -> None:
    if (takeover := reference()) is not None:
        takeover.forget()


def advise_return(node: str, in_force: Code | None) -> str:
    """Ask for one node that runs the code in force.

    No node knows why another is down, so the advice names a second node while the first one restarts.
    """
    release = "" if in_force is None else f", {in_force}"  # each group may have another
    return (
        f"start {node} with the previous release{release}, and deploy again once it is ready. If you are already "
        "doing that with another node, wait for that node: a majority with the previous release would take the "
        "cluster back"
    )
