"""Backups that an operator takes while faults are under way; `Nemesis` has them taken."""

import asyncio
from collections.abc import Mapping
from pathlib import Path

from jepsen_like.sim.faults import NewCluster, Skipped
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import GroupId, Index
from raftlog.operations.backup.checking import check_backup
from raftlog.operations.backup.format import BackupRefused
from raftlog.operations.backup.taking import Backup, BackupOptions, CannotBackUp, back_up


class Backups:
    """Each has everything that was committed when it was begun, and the state that the log gives; or there is none."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._taking: set[asyncio.Task[None]] = set()

    def take(self, fault: NewCluster) -> str:
        """Begin a backup, if the new cluster is to come from one."""
        world = self._world
        if world.files is None:
            raise Skipped("a user's run has no folder for it")
        if fault.source == "backup":
            committed = {group.id: len(group.checker.log) for group in world.live_groups}
            work = self._take(world.files / f"backup-{len(self._taking)}", committed)
            self._taking.add(
                world.loop.create_task(work, name="backup", context=world.loop.context_of("operator"))
            )
        return f"from a {fault.source}"

    def give_up(self) -> None:
        """End those that are under way."""
        for task in self._taking:
            task.cancel()

    async def _take(self, file: Path, committed: Mapping[GroupId, Index]) -> None:
        world = self._world
        addresses = [host.client_address for host in world.hosts]
        try:
            backup = await back_up(
                world.operator_calls, addresses, file, clock=world.hosts[0].clock, options=BackupOptions()
            )
        except CannotBackUp:
            world.effects.count("backup-impossible")
            return
        try:
            self._check(file, backup, committed)
        except BackupRefused as refused:
            if not world.uses_next_release:
                world.fail_run(Violation("backup", str(refused)))
        except Exception as problem:  # noqa: BLE001 - whatever is wrong with the file is a finding
            world.fail_run(Violation("backup", f"{type(problem).__name__}: {problem}"))

    def _check(self, file: Path, backup: Backup, committed: Mapping[GroupId, Index]) -> None:
        """A group may be missing only if it was removed meanwhile."""
        contents = check_backup(file)
        found = {each.group: each.last for each in contents.groups}
        reported = {each.group: each.last for each in backup.groups}
        lacking = [
            group
            for group, index in committed.items()
            if not (contents.listed.has_ended(group) or (group in found and found[group].index >= index))
        ]
        if found != reported or lacking:
            raise Violation(
                "backup", f"it ends at {found}; {committed} was committed before, {reported} reported"
            )
        self._world.effects.count("backup-taken")
        if len(found) > 1:
            self._world.effects.count("backup-of-groups-taken")
