"""`Deploy`: the hooks through which deployments, and the checks of a changed class, take part in a node."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Any

from raftlog.core.deployment import Code, CodeNotice, CodeReport
from raftlog.core.ids import META_GROUP, GroupId, NodeId
from raftlog.deploy.code_protection import CodeProtection
from raftlog.deploy.codes import Codes, NoCodes
from raftlog.deploy.deployer import Deployer
from raftlog.deploy.node_deployments import NodeDeployments
from raftlog.deploy.old_code.stored_codes import StoredCodes
from raftlog.deploy.upgrade_check import MachineCheck, UpgradeChecks
from raftlog.machine.state_machine import StateMachine
from raftlog.node import Node
from raftlog.node.group_manager import DeclaredMachines
from raftlog.node.replica import Replica
from raftlog.server.context import ServerContext
from raftlog.server.extension import ServerExtension
from raftlog.storage import Wal
from raftlog.transport.client.consistency import Level
from raftlog.transport.peer.port import Frame
from raftlog.util.event_loop import future_of_callback

_RETRY_SECONDS = 0.1


class Deploy(ServerExtension):
    """Gives each replica a `Deployer`, and compares a changed class with its predecessor before the node serves."""

    def __init__(self, context: ServerContext, codes: Codes | None = None) -> None:
        """A simulated host stores no sources, so it passes its `codes`, and compares no classes."""
        self._context = context
        self._checks: UpgradeChecks | None = None
        self._tasks: list[asyncio.Task[None]] = []
        if (folder := context.ports.sources_folder(context.directory.folder)) is not None:
            self._checks = UpgradeChecks(
                context.options,
                folder,
                context.directory.node,
                context.start,
                context.log,
                context.skipped_checks,
            )
            codes = codes or self._stored_codes(folder, self._checks)
        self._deployments = NodeDeployments(codes or NoCodes())
        self.deployers = self._deployments.deployers

    def _stored_codes(self, folder: Path, checks: UpgradeChecks) -> Codes:
        options = self._context.options
        per_host = [name for item in options.per_host.split(",") if (name := item.strip())]
        return StoredCodes(
            folder,
            options.accepted_codes,
            checks.mark_in_force,
            release=options.release.strip(),
            per_host=per_host,
        )

    async def on_log_opened(self, wal: Wal) -> None:
        if self._checks is not None:
            await self._checks.compare(wal)

    def declare(self, machines: DeclaredMachines) -> DeclaredMachines:
        if (checks := self._checks) is None:
            return machines
        checks.store_sources()
        return machines._replace(load=checks.load, remove_ended=checks.remove_ended)

    def on_create(self, node: Node) -> None:
        self._node = node
        node.unchecked.update(group for check in self._pending_checks for group in check.pending)

    def identify(self, machine: Callable[[], StateMachine]) -> Code | None:
        return self._deployments.codes.code_of(machine)

    def on_replica_opened(self, replica: Replica) -> None:
        deployer = Deployer(replica, self._deployments)
        deployer.set_unchecked(replica.group in self._node.unchecked)
        replica.state.keeper = self.deployers[replica.group] = deployer
        replica.reporters.append(CodeProtection(replica.applier))

    def on_replica_closed(self, group: GroupId) -> None:
        del self.deployers[group]

    def on_frame(self, peer: NodeId, frame: Frame) -> None:
        if isinstance(frame, CodeReport | CodeNotice) and (deployer := self.deployers.get(frame.group)):
            deployer.receive(peer, frame)

    async def on_serving(self, node: Node) -> None:
        context, pending = self._context, self._pending_checks
        context.start.checked_groups = 0, sum(len(check.pending) for check in pending)
        self._tasks = [
            context.tasks.create_task(self._check_received(each), name="changed class") for each in pending
        ]

    async def on_stopping(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)

    def status_fields(self, node: Node | None) -> Mapping[str, Any]:
        statuses = () if node is None else ((group, each.status) for group, each in self.deployers.items())
        return {"codes": {group: status for group, status in statuses if status is not None}}

    # -- checking a changed class on the entries that the node has missed

    @property
    def _pending_checks(self) -> list[MachineCheck]:
        return [] if self._checks is None else self._checks.pending

    async def _check_received(self, check: MachineCheck) -> None:
        """Check a changed class again on each of its groups, once the group has the entries that the node missed."""
        start, deployers = self._context.start, self.deployers
        while groups := list(check.pending):
            # The shards that are ready share a pair of processes. A shard without a leader does not delay them.
            states = await asyncio.gather(*map(self._has_caught_up, groups))
            deployments = {group: deployers[group].deployment for group in groups if group in deployers}
            in_force = {group: each.code for group, each in deployments.items() if each is not None}
            if not (ready := list(compress(groups, states))) or not check.may_finish(ready, in_force):
                await asyncio.sleep(_RETRY_SECONDS)  # no event tells of a leader
                continue
            decided = [group for group in ready if group in deployers and deployers[group].is_in_force]
            await check.compare_received(self._node.wal, ready, decided)
            for group in ready:
                self.mark_checked(group)
            start.checked_groups = start.checked_groups[0] + len(ready), start.checked_groups[1]

    async def _has_caught_up(self, group: GroupId) -> bool:
        """Return whether the node has every committed entry of a group, or no longer stores the group."""
        node = self._node
        if group not in node.wal.groups():
            return True
        if node.stands_by(group):
            return self.deployers[group].has_whole_log
        if not (node.serves(group) and node.is_group_serving(group)):
            return False
        read = future_of_callback(partial(node.read, group, Level.LINEARIZABLE))
        # An entry may make the node a standby. The read would then wait for the switch, which waits for this check.
        while not (read.done() or node.stands_by(group)):
            await asyncio.wait([read], timeout=_RETRY_SECONDS)
        return read.done() and read.result() is None

    def mark_checked(self, group: GroupId) -> None:
        """Record that the changed class of a group has passed its check, or that the group is gone."""
        self._node.unchecked.discard(group)
        if (deployer := self.deployers.get(group)) is not None:
            deployer.set_unchecked(False)
            self._node.scheduler.schedule_full(group)
        self._node.scheduler.schedule_full(META_GROUP)
