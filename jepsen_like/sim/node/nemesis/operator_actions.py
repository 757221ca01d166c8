"""Operator actions during the fault phase: membership changes, leadership transfers, backups and group changes.

A plan lists these actions among its faults, and `Nemesis` dispatches them here.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from jepsen_like.faults import LEADER, AddGroup, MemberChange, NewCluster, RemoveGroup, Skipped, Transfer
from jepsen_like.faults.membership_changes import changes_for
from jepsen_like.sim.machines.registry import classes_for
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.core.membership_change import ImpossibleChange, next_membership
from raftlog.core.ready import ChangeRefused, TransferBegun
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallFailed, CallUnknown
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.online import Backup, BackupOptions, CannotBackUp, back_up
from raftlog.recovery.backup.reader import check_backup
from raftlog.server.admin_service import _why_still_needed
from raftlog.shards.extension import Shards

_RETRY: Micros = 300_000


class OperatorRequests:
    """Sends membership changes and leadership transfers to the current leader.

    Each method returns a description of the request and its response, or raises `Skipped` if the request cannot be
    made now.
    """

    def __init__(self, world: World) -> None:
        self._world = world

    def change(self, fault: MemberChange) -> str:
        """Request a membership change, unless the intact disks could not form a quorum afterwards."""
        world, (name, leader) = self._world, self._leader()
        status = leader.status()
        nodes = [host.id for host in world.targets(fault.nodes) if not host.lost_reason]
        wanted = changes_for(fault, nodes, status.membership, world.describe)
        try:
            after = next_membership(status.membership, wanted)
        except ImpossibleChange as problem:
            raise Skipped(str(problem)) from problem
        if not world.disk_budget.has_intact_majorities(world.voter_sets([after])):
            raise Skipped("the new membership would lack a majority of intact disks")
        if reason := _why_still_needed(leader, wanted):
            raise Skipped(reason)
        expected = None if fault.blind else status.membership_index
        # A non-member is not forced in as a voter: committing that may take the very vote that it cannot give yet.
        force = fault.force and set(after.voters) <= set(status.membership.ids)
        answer = leader.change(wanted, expected=expected, force=force)
        word = answer.reason.value if isinstance(answer, ChangeRefused) else "begun"
        world.trace.count(f"event/change-{word.replace(' ', '-')}")
        return f"{name} to {fault.how} {', '.join(fault.nodes)}: {word}"

    def transfer(self, fault: Transfer) -> str:
        """Request a leadership transfer."""
        group = self._world.any_group()
        name, leader = self._leader(group)
        target = None if fault.node == LEADER else self._world.host(fault.node)
        answer = leader.transfer_leadership(None if target is None else target.id, group)
        word = "begun" if isinstance(answer, TransferBegun) else "refused"
        self._world.trace.count(f"event/transfer-{word}")
        return f"{name} to {'anybody' if target is None else target.name}: {word}"

    def _leader(self, group: GroupId = META_GROUP) -> tuple[str, ObservedNode]:
        """Return the leader's host name and node, or raise `Skipped` if no leader can respond."""
        host = self._world.leader(group)
        if host is None or host.node is None or self._world.loop.is_paused(host.name):
            raise Skipped("no leader is able to respond")
        return host.name, host.node


class Backups:
    """Takes backups during the fault phase and validates them.

    A backup may fail. A successful backup must be valid and contain everything committed before it began.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._tasks: set[asyncio.Task[None]] = set()
        self.taken: dict[Path, Micros] = {}
        """The valid backups, each with the virtual time at which it began."""

    def start(self, fault: NewCluster) -> str:
        """Start a background backup if the fault's source is `backup`."""
        world = self._world
        if world.files is None:
            raise Skipped("a run with a custom workload has no folder for backups")
        if fault.source == "backup":
            committed = {group.id: len(group.checker.log) for group in world.live_groups}
            work = self._back_up(world.files / f"backup-{len(self._tasks)}", committed)
            self._tasks.add(
                world.loop.create_task(work, name="backup", context=world.loop.context_of("operator"))
            )
        return f"from a {fault.source}"

    def cancel(self) -> None:
        """Cancel all running backups."""
        for task in self._tasks:
            task.cancel()

    async def _back_up(self, file: Path, committed: Mapping[GroupId, Index]) -> None:
        world, began = self._world, self._world.loop.micros
        addresses = [host.client_address for host in world.hosts]
        try:
            backup = await back_up(
                world.admin_client(), addresses, file, clock=world.hosts[0].clock, options=BackupOptions()
            )
        except CannotBackUp:
            world.effects.count("backup-impossible")
            return
        try:
            self._check(file, backup, committed)
            self.taken[file] = began
        except BackupRefused as refused:
            if not world.uses_next_release:
                world.fail_run(Violation("backup", str(refused)))
        except Exception as problem:  # noqa: BLE001 - whatever is wrong with the file is a finding
            world.fail_run(Violation("backup", f"{type(problem).__name__}: {problem}"))

    def _check(self, file: Path, backup: Backup, committed: Mapping[GroupId, Index]) -> None:
        """Check that a backup is valid and reaches each group's `committed` index, except for removed groups."""
        contents = check_backup(file)
        contained = {part.group: part.last for part in contents.groups}
        reported = {part.group: part.last for part in backup.groups}
        lacking = [
            group
            for group, index in committed.items()
            if not (
                contents.listed.was_removed(group) or (group in contained and contained[group].index >= index)
            )
        ]
        if contained != reported or lacking:
            raise Violation(
                "backup",
                f"the backup ends at {contained}; {committed} was committed before, {reported} reported",
            )
        self._world.effects.count("backup-taken")
        if len(contained) > 1:
            self._world.effects.count("backup-of-groups-taken")


class GroupChanges:
    """Adds and removes groups during the fault phase.

    Requests are resent to the leader of group 0 without waiting for responses, so they arrive duplicated and late.

    Invariant: the requests for one name are made in order, each after the previous request has taken effect.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._waiting: dict[str, deque[AddGroup | RemoveGroup]] = {}
        self._placing: Counter[str] = Counter()
        """The number of running requests to add a placed group, by name."""

    def request(self, fault: AddGroup | RemoveGroup) -> str:
        """Queue a request to add or remove a group, and return the group's name."""
        if self._world.files is None:
            raise Skipped("a run with a custom workload has only one state machine")
        waiting = self._waiting.setdefault(fault.name, deque())
        waiting.append(fault)
        if len(waiting) == 1:
            self._send_next(waiting)
        return fault.name

    def cancel(self) -> None:
        """Stop sending requests. Requests that were already sent may still commit."""
        for waiting in self._waiting.values():
            waiting.clear()

    def _send_next(self, waiting: deque[AddGroup | RemoveGroup]) -> None:
        """Drop the requests that have taken effect, send the next request, and schedule a retry."""
        world = self._world
        while waiting and self._is_listed(waiting[0].name) == isinstance(waiting[0], AddGroup):
            waiting.popleft()
        if not waiting:
            return
        world.call_later(_RETRY, partial(self._send_next, waiting))
        host, fault = world.leader(), waiting[0]
        if host is None or host.node is None or world.loop.is_paused(host.name):
            return
        if (
            isinstance(fault, AddGroup)
            and fault.replicas
            and not world.claim_replicas(fault.name, fault.replicas)
        ):
            return
        # A duplicate that still waits for the nodes' reports would add the name again, while the name has callers.
        if isinstance(fault, RemoveGroup) and self._placing[fault.name]:
            return
        if isinstance(fault, RemoveGroup) or not any(map(self._is_still_in_use, self._named(fault.name))):
            host.run_in_background(partial(self._send_request, host, host.node, fault))

    def _is_listed(self, name: str) -> bool:
        return any(group.machine_name == name for group in self._world.listed.groups)

    def _named(self, name: str) -> list[SimGroup]:
        return [
            group
            for group in self._world.groups.values()
            if group.listed and group.listed.machine_name == name
        ]

    def _is_still_in_use(self, ended: SimGroup) -> bool:
        """Return whether a removed group still has callers or replicas.

        Reusing the name of such a group would mix the histories of two groups.
        """
        hosts = (host for host in self._world.hosts if not host.lost_reason)
        return ended.callers > 0 or any(ended.id in host.integrity.groups for host in hosts)

    async def _send_request(self, host: Host, node: ObservedNode, fault: AddGroup | RemoveGroup) -> None:
        world = self._world
        node.group_requests += 1
        with suppress(CallFailed, CallUnknown, MachineNotChanged), ExitStack() as stack:
            if isinstance(fault, AddGroup):
                if fault.replicas:
                    self._placing[fault.name] += 1
                    stack.callback(self._placing.subtract, [fault.name])
                classes = classes_for(world.plan)[fault.machine]
                is_reused = bool(self._named(fault.name))
                add = partial(node.extension(Shards).placer.add, shards=fault.shards, replicas=fault.replicas)
                group = await (add if fault.replicas else node.machines.add)(
                    fault.name, fault.machine, classes[min(host.class_index, len(classes) - 1)]
                )
                if is_reused:
                    world.trace.count("event/group-name-reused")
                holds = group in [record.id for record in self._named(fault.name)]
            else:
                group = await node.machines.remove(fault.name)
                # The node may be killed before it reports the new list.
                world.list_applied(host.name, node.machines.listed)
                holds = world.listed.was_removed(group)
            if not holds:
                world.fail_run(
                    Violation("G1", f"{host.name} has done {fault}, and the list is {world.listed}")
                )
        node.group_requests -= 1
