"""`Shards`: the hooks through which placement and splits take part in a node."""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any

from raftlog.core.ids import META_GROUP, GroupId, Index, Micros, NodeId
from raftlog.core.placement import NodeReport, ReportRequest
from raftlog.machine.routing.sharding import shard_rules
from raftlog.node import Node
from raftlog.node.extension import log_needed_after
from raftlog.node.replica import Replica
from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.server.context import ServerContext
from raftlog.server.extension import AdminMethods, ServerExtension
from raftlog.shards.admin_methods import ShardMethods
from raftlog.shards.call_samples import CallSamples
from raftlog.shards.declared_layouts import layout_differences
from raftlog.shards.misplaced_keys import MisplacedKeys
from raftlog.shards.placement.archive_hold import ArchiveNeeds
from raftlog.shards.placement.follower import PlacementFollower
from raftlog.shards.placement.placer import Placer
from raftlog.shards.splitting.driver import SplitDriver
from raftlog.shards.splitting.follower import SplitFollower
from raftlog.shards.trials.trials import SplitTrials
from raftlog.transport.peer.port import Frame


class Shards(ServerExtension):
    """Owns the node's placer, the driver and the follower of splits, and the trials of splits."""

    placer: Placer
    splits: SplitDriver
    trials: SplitTrials

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._followers: dict[GroupId, PlacementFollower] = {}
        self._misplaced_keys: dict[GroupId, MisplacedKeys] = {}

    def on_create(self, node: Node) -> None:
        self._node = node
        reported = partial(log_needed_after, [each for each in node.extensions if each is not self])
        self._archives = ArchiveNeeds(reported, node.wal, self._context.options.retention.most_bytes)

    def on_replica_opened(self, replica: Replica) -> None:
        node, group = self._node, replica.group
        if node.wal.listed.find(group) is not None:
            node.followers[group] = self._followers[group] = PlacementFollower(
                replica, node.replica(META_GROUP), node.machines.refresh_list, node.transport
            )
        if shard_rules(machine := replica.applier.class_versions.newest):
            replica.call_observer = CallSamples(machine)
        if (misplaced := MisplacedKeys(replica.state, replica.on_event)).is_enabled:
            self._misplaced_keys[group] = misplaced
            replica.after_apply.append(misplaced.scan_if_changed)
            replica.reporters.append(misplaced)

    def on_start(self) -> None:
        node, context = self._node, self._context
        self._split_follower = SplitFollower(
            node, node.machines, node.replicas, node.free_bytes, self._announce
        )
        self.placer = Placer(
            node,
            node.machines,
            node.replicas,
            self._followers,
            transport=node.transport,
            archives=self._archives,
            zone=context.options.zone.lower(),
            free_bytes=node.free_bytes,
            parent_reports=self._split_follower.reports,
            on_event=node.on_event,
        )
        self.splits = SplitDriver(
            node, node.machines, self.placer, node.replica(META_GROUP).raft, node.on_event
        )
        self.trials = SplitTrials(node, context.directory.disk, context.ports.memory_use)
        node.machines.placer = self.placer

    def _announce(self) -> None:
        self.placer.announce()

    async def on_serving(self, node: Node) -> None:
        await self.trials.load(self._context.directory.first_names)

    async def on_stopping(self) -> None:
        await self.trials.close()

    def on_frame(self, peer: NodeId, frame: Frame) -> None:
        if isinstance(frame, ReportRequest | NodeReport):
            self.placer.receive(peer, frame)

    def after_full_run(self, replica: Replica, now: Micros) -> None:
        if (misplaced := self._misplaced_keys.get(replica.group)) is not None:
            misplaced.scan_if_changed()
        self._split_follower.start_if_needed(replica)

    def after_round(self) -> None:
        self.placer.start_if_needed()
        self.splits.start_if_needed()

    def log_needed_after(self, group: GroupId) -> Index | None:
        return self._archives.needed_after(group)

    def on_replica_closed(self, group: GroupId) -> None:
        self._followers.pop(group, None)
        self._misplaced_keys.pop(group, None)

    def admin_methods(self, service: AdminMethods) -> ShardMethods:
        return ShardMethods(service.running, self)

    def status_fields(self, node: Node | None) -> Mapping[str, Any]:
        return {} if node is None else {"placement": self.placer.status}

    def conditions(self) -> Iterator[Condition]:
        options, machines = self._context.options, self._node.machines
        first = machines.first_machine.name
        for difference in layout_differences(machines.listed, first, options.shards, options.replicas):
            yield Condition(Notice.LAYOUT_DIFFERS, difference)
        yield from self.trials.conditions()
