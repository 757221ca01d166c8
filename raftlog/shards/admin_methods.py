"""`ShardMethods`: the methods of pb.Admin that split state machines and steer the placement of replicas."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from raftlog import deploy
from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.values import (
    DividedParent,
    SplitStatus,
    SplitUsage,
)
from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.core.placement import PlacementChange
from raftlog.node import Node
from raftlog.server.admin_service import translate_machine_errors
from raftlog.server.services.unary import CallRefused, Code
from raftlog.shards.placement.placer import Placer
from raftlog.shards.splitting.driver import SplitDriver
from raftlog.shards.trials.dry_run import dry_run_parent
from raftlog.shards.trials.trials import SplitTrials


class _Components(Protocol):
    placer: Placer
    splits: SplitDriver
    trials: SplitTrials


class ShardMethods:
    """Every method raises `CallRefused` if the request is invalid or cannot be executed."""

    def __init__(self, node: Callable[[GroupId], Node], components: _Components) -> None:
        self._node = node
        self._components = components
        self._dividing = asyncio.Lock()
        """Held during the dry run of a split, which needs memory for several copies of a state."""

    @property
    def _shards(self) -> _Components:
        self._node(META_GROUP)  # the components exist only once the node runs
        return self._components

    async def split_machine(
        self, name: str, shards: int, *, replicas: int, keep_parents: Micros, dry_run: bool
    ) -> SplitStatus:
        """Begin a split, or return the existing split into this number of shards. See `SplitDriver.begin`."""
        node = self._node(META_GROUP)
        with translate_machine_errors():
            split = await self._shards.splits.begin(
                name,
                shards,
                replicas=replicas,
                keep_parents=keep_parents,
                dry_run=dry_run,
                routes_of=deploy.example_routes,
            )
            # A node that has forwarded the command may not have applied it yet.
            listed = node.machines.listed if dry_run else await node.machines.changeable_list()
        return SplitStatus.of(split, listed, has_begun=not dry_run or split in listed.splits)

    async def divide_parent(
        self, name: str, shards: int, *, replicas: int, group: GroupId, samples: Sequence[bytes] = ()
    ) -> DividedParent:
        """Try a split on a copy of one parent's state."""
        async with self._dividing:
            with translate_machine_errors():
                split = await self._shards.splits.begin(name, shards, replicas=replicas, dry_run=True)
            if group not in split.parents[len(split.seals) :]:
                raise CallRefused(Code.FAILED_PRECONDITION, f"group {group} has no keys of {name}: try again")
            return await dry_run_parent(self._node(group).replica(group), split, samples)

    async def try_split(self, name: str, shards: int, *, begin: bool, end: bool) -> SplitUsage:
        """Return what this node knows about a state machine's calls, after beginning or ending a trial if asked to."""
        node = self._node(META_GROUP)
        trials = self._shards.trials
        if end:
            return SplitUsage(trial=await trials.end(name))
        if begin:
            with translate_machine_errors():
                await trials.begin(await self._shards.splits.begin(name, shards, dry_run=True))
        topology = node.machines.directory.topology
        if not (groups := topology.layout(name)):
            raise CallRefused(Code.NOT_FOUND, topology.why_unknown(name))
        return await trials.usage([group.id for group in groups])

    async def cancel_split(self, name: str) -> None:
        """Cancel a split none of whose children have started."""
        with translate_machine_errors():
            await self._shards.splits.cancel(name)

    async def change_placement(self, change: PlacementChange) -> PlacementStatus:
        """Change how replicas are placed, and return the resulting plan."""
        with translate_machine_errors():
            return await self._shards.placer.change(change)
