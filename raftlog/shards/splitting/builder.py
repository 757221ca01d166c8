"""`ChildBuilder`: writes the first snapshots of a sealed parent's children on one node, for one attempt.

The children do not exist in the log yet. `Wal.adopt_list` creates them from these snapshots once they are listed.
"""

import asyncio
from contextlib import suppress
from functools import partial

import msgspec

from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.split import Attempt, BuiltChildren, Split
from raftlog.machine.applying.group_state import rebuild
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.routing.division import NotDivisible
from raftlog.machine.seal import Seal
from raftlog.machine.state_kinds import Preparation
from raftlog.node.background.fork import ForkFailed
from raftlog.node.group_manager import GroupManager
from raftlog.node.replica import Replica
from raftlog.shards.dividing.children import ChildState, Division
from raftlog.shards.dividing.workspace import Workspace
from raftlog.shards.splitting.state_copier import StateCopier
from raftlog.storage import DiskError
from raftlog.storage.snapshots import SnapshotId
from raftlog.util.text import describe_error

_RETRY_SECONDS = 1.0
_MAX_RETRY_SECONDS = 30.0


class _AttemptEnded(Exception):
    """The children have started without this node, or the attempt was withdrawn."""


class ChildBuilder:
    """Divides a sealed state, in forks if it is large and in memory.

    Invariants: a child's snapshots change only while this node's newest list has the attempt, so never after the child
    has started here. A complete set of snapshots is never replaced in its attempt: the driver may have counted it.
    """

    def __init__(
        self,
        parent: Replica,
        machines: GroupManager,
        split: Split,
        attempt: Attempt,
        seal: Seal,
        preparation: Preparation | None = None,
    ) -> None:
        self._parent = parent
        self._context = parent.context
        self._machines = machines
        self._seal = seal
        self._preparation = preparation
        self._children = split.children_of(parent.group)
        self._division = Division(self._children, split.shards)
        membership = attempt.first_membership(seal.versions, parent.membership.restored_at)
        self._meta = SnapshotMeta(seal.at, MembershipAt(0, membership), seal.log_time)
        self.attempt = attempt
        self.failure = ""
        """Why the state cannot be divided."""
        self.obstacle = ""
        """The last disk error, after which the builder tries again."""

    @property
    def is_current(self) -> bool:
        splits = self._machines.listed.splits
        return not self._parent.has_ended and any(split.attempt == self.attempt for split in splits)

    @property
    def built(self) -> BuiltChildren | None:
        """The children's snapshots, once all are durable. They may be from before a restart."""
        newest = map(self._context.wal.snapshots.newest, self._children.values())
        digests = tuple(each.digest for each in newest if each is not None and each.meta == self._meta)
        if len(digests) < len(self._children):
            return None
        return BuiltChildren(self._seal.at, self._seal.versions, self._parent.membership.restored_at, digests)

    async def run(self) -> None:
        """Return once `built` or `failure` is set, or the attempt has ended."""
        backoff = _RETRY_SECONDS
        while self.built is None and not self.failure:
            try:
                await self._build()
            except _AttemptEnded:
                return
            except DiskError as error:
                self.obstacle = f"cannot write a snapshot: {error}"
                await asyncio.sleep(_RETRY_SECONDS)
            except LocalFailure as error:
                self.obstacle = str(error)
                if self._preparation is not None:  # one of its files may be damaged
                    self._preparation.tables.clear()
                await asyncio.sleep(backoff)  # each try may fill the disk again
                backoff = min(2 * backoff, _MAX_RETRY_SECONDS)
            except (NotDivisible, ForkFailed) as error:
                self.failure = str(error).removeprefix(f"{NotDivisible.__name__}: ") or describe_error(error)
            except (Exception, SystemExit) as error:  # noqa: BLE001 - the machine's own code
                self.failure = describe_error(error)

    async def _build(self) -> None:
        """Store the children. Stop early if the state is unreadable, so that `run` tries again."""
        applier, context = self._parent.applier, self._context
        copier = StateCopier(self._parent, self._has_sealed_state)
        if not await copier.wait_until_readable() or await self._build_in_forks(copier):
            return
        workspace = copier.open_workspace(preparation=self._preparation)
        try:
            if (pieces := await copier.serialize(workspace)) is None:
                return
            children = self._division.of_snapshot(applier, pieces, workspace)
            while (child := await context.offload.run(partial(next, children, None))) is not None:
                await (self._store(child) if workspace.folder is None else self._store_file(child, workspace))
        finally:
            copier.close_workspace(workspace)

    async def _build_in_forks(self, copier: StateCopier) -> bool:
        """Store each fork's children while the next fork runs. Return False if the state cannot be forked."""
        children: list[ChildState] = []
        # One fork at a time, because each ends up with its own copy of most of the state.
        for part in self._division.parts:
            if (fork := await copier.start_fork(partial(self._divide_in_fork, part))) is None:
                return False
            try:
                while children:
                    await self._store(children.pop(0))
                children = msgspec.msgpack.decode(await fork, type=list[ChildState])
            finally:
                fork.cancel()
        for child in children:
            await self._store(child)
        return True

    def _divide_in_fork(self, part: list[int]) -> bytes:
        return msgspec.msgpack.encode(list(self._division.of_copy(self._parent.applier, part)))

    def _has_sealed_state(self) -> bool:
        """Return False if a snapshot has replaced the sealed state. Raises _AttemptEnded."""
        if not self.is_current:
            raise _AttemptEnded
        seal = self._parent.applier.seal
        return seal is not None and seal.at == self._seal.at and not seal.is_released

    async def _store(self, child: ChildState) -> None:
        applier = self._parent.applier
        if not self.is_current:
            raise _AttemptEnded
        # A child that has started cannot go back to its parent, so prove first that the snapshot can be restored.
        state = await self._context.offload.run(
            partial(applier.run_isolated, rebuild, child.pieces, child.group, applier.class_versions, None)
        )
        if (id := await self._write(child, is_file=False)) is not None:
            self._context.restored_states[id, applier.class_versions.make] = state

    async def _store_file(self, child: ChildState, workspace: Workspace) -> None:
        """Like `_store`, but drop the restored state: its file is in the parent's folder, which the child outlives."""
        if not self.is_current:
            raise _AttemptEnded
        await self._context.offload.run(
            lambda: workspace.discard(workspace.restore(child.group, child.pieces))
        )
        await self._write(child, is_file=True)
        await self._context.offload.run(partial(workspace.discard, child.pieces))

    async def _write(self, child: ChildState, *, is_file: bool) -> SnapshotId | None:
        """Make a child's snapshot durable, and return its id. Return None if the snapshot exists already."""
        snapshots, offload = self._context.wal.snapshots, self._context.offload
        read = partial(next, iter(child.pieces), None)
        async with self._machines.storing_list:
            if not self.is_current:
                raise _AttemptEnded
            # An interrupted build may have run other code, whose children need not fit together with ours.
            newest = snapshots.newest(child.group)
            if newest is not None and (newest.meta, newest.digest) == (self._meta, child.digest):
                return None
            for outdated in snapshots.all(child.group):
                await snapshots.drop(outdated)
            writer = snapshots.begin(child.group, self._meta, id := snapshots.new_id())
            try:
                while (piece := await offload.run(read) if is_file else read()) is not None:
                    await writer.write(piece)
                await writer.commit(child.digest)
            except DiskError, LocalFailure:
                with suppress(DiskError):
                    await snapshots.remove_attempt(id)
                raise
            return id
