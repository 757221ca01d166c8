"""Divides a group's whole state into the first snapshots of its children, for splits, dry runs and restores.

Every child gets all sessions and idempotency keys, because those tables do not know shard keys. A timer follows the key
of its call, and a timer without a key runs in every child.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import msgspec
import xxhash

from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.routing.division import NotDivisible, Owns, keep_keys, skip_foreign_rows
from raftlog.machine.routing.sharding import MalformedCall, call_in, shard_of
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.typed_machine import method_name_in
from raftlog.shards.dividing.workspace import Pieces, Workspace

_FAN_OUT = 4
"""The max number of copies made of one state. More children take several rounds, on ever smaller states."""


class ChildState(msgspec.Struct, frozen=True):
    """The first snapshot of a child."""

    group: GroupId
    digest: int
    """The digest of the whole state, with which the child's running digest begins."""
    pieces: Collection[Any]
    """The snapshot's `Pieces`, which are readable until its `Workspace` is closed."""


class Division:
    """The division of one parent into `children`, which are keyed by their numbers among all `shards`.

    The methods raise `NotDivisible`, `LocalFailure`, or whatever the state machine's own code raises. Without a
    workspace, all copies and snapshots are in memory.
    """

    def __init__(self, children: Mapping[int, GroupId], shards: int) -> None:
        self._children = children
        self._shards = shards
        numbers = sorted(children)
        self.parts = [numbers[start::_FAN_OUT] for start in range(min(_FAN_OUT, len(numbers)))]
        """The shards that each copy of the parent's state keeps."""

    def of_snapshot(
        self, parent: Applier, pieces: Pieces, workspace: Workspace | None = None
    ) -> Iterator[ChildState]:
        """Yield all children of a serialized state of `parent`, which stays unchanged."""
        workspace = workspace or Workspace(parent.class_versions.make)
        for part in self.parts:
            yield from self.of_copy(self.copy_for(part, parent.group, pieces, workspace), part, workspace)

    def copy_for(self, part: Sequence[int], group: GroupId, pieces: Pieces, workspace: Workspace) -> Applier:
        """Restore a parent's snapshot for `of_copy` with the same part."""
        owns = Owns(part, self._children, self._shards)
        return workspace.restore(
            group, pieces, partial(skip_foreign_rows, owns, preparation=workspace.preparation)
        )

    def of_copy(
        self, copy: Applier, part: Sequence[int], workspace: Workspace | None = None
    ) -> Iterator[ChildState]:
        """Yield the children in one of the `parts`. This destroys the copy's state."""
        workspace = workspace or Workspace(copy.class_versions.make)
        rest = self._keep(copy, part)
        state = ChildState(copy.group, copy.digest, workspace.save_state(copy))
        workspace.discard(copy)
        if rest is None:
            yield state
        else:
            yield from rest.of_snapshot(copy, state.pieces, workspace)
            workspace.discard(state.pieces)

    def reduce_to(self, copy: Applier, shard: int) -> None:
        """Turn a copy into one child, in the same rounds as `of_copy`, because a hook's result may depend on them."""
        if (rest := self._keep(copy, next(part for part in self.parts if shard in part))) is not None:
            copy.restore(copy.write(copy.capture()))
            rest.reduce_to(copy, shard)

    def _keep(self, copy: Applier, part: Sequence[int]) -> Division | None:
        """Reduce a copy to one of the `parts`. Return the next round, or None if the copy is now a child."""
        assert list(part) in self.parts, f"{part} is not among {self.parts}"
        if reason := copy.tables.why_not_sealable():
            raise NotDivisible(reason)
        copy.rewind_as_child(self._children[part[0]])
        copy.run_isolated(keep_keys, copy.machine, Owns(part, self._children, self._shards))
        copy.tables.divide(partial(self._owns_call, copy, set(part)))
        if len(part) > 1:
            return Division({shard: self._children[shard] for shard in part}, self._shards)
        copy.digest = state_digest(copy, in_parts=False)().digest
        # Replicas that divided the state before and after a switch under the seal disagree about the child's code.
        if copy.gate.deployment is not None and copy.gate.deployment.since == copy.applied.index:
            copy.digest = xxhash.xxh3_64_intdigest(b"%d" % copy.gate.deployment.number, copy.digest)
        return None

    def _owns_call(self, copy: Applier, part: set[int], body: bytes) -> bool:
        try:
            call = call_in(unwrapped_class(copy.class_versions.newest), body)
            shard = shard_of(call, body, self._shards)
        except MalformedCall:
            shard = -1
        except NotShardable as error:
            raise NotDivisible(
                f"a pending timer for {method_name_in(body)} fits no single shard, so let it run first: {error}"
            ) from None
        # A timer that fits no child stays with the first child, like the data that it will change.
        return shard is None or (shard if shard in self._children else self.parts[0][0]) in part
