"""`Sealing`, which freezes a group's state for a split, and later unfreezes or drops it (`raftlog.machine.seal`)."""

from dataclasses import dataclass

import msgspec

from raftlog.core.entry import Entry
from raftlog.core.versions import Versions
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.applying.command_runner import CommandRunner
from raftlog.machine.applying.entry_clock import EntryClock
from raftlog.machine.applying.migrations import Migrations
from raftlog.machine.seal import Seal, SealAction, SealChange


@dataclass(frozen=True, slots=True)
class Sealing:
    """Freezes a state for a split, and later resumes or drops that state."""

    class_versions: ClassVersions
    runner: CommandRunner
    clock: EntryClock
    migrations: Migrations

    def change(self, change: SealChange, entry: Entry) -> None:
        """Carry out a change after the last command of its entry."""
        runner, seal, versions = self.runner, self.runner.seal, self.migrations.versions
        if seal is None:
            if change.action is SealAction.SEAL and not runner.tables.why_not_sealable():
                runner.seal = Seal(
                    change.cluster,
                    change.attempt,
                    entry.id,
                    entry.log_time,
                    versions,
                    versions.command_version,
                )
        elif (seal.cluster, seal.attempt) != (change.cluster, change.attempt) or seal.is_released:
            return
        elif change.action is SealAction.LIFT:
            runner.seal = None
            self.clock.skip(entry.log_time - seal.log_time, versions.level)
            self.clock.set(entry.log_time)
            self.migrations.adopt(Versions(versions.level, seal.command_version), entry.index)
            self.migrations.repair_timers(seal.versions.level, entry)
        elif change.action is SealAction.RELEASE:
            runner.seal = msgspec.structs.replace(seal, is_released=True)
            runner.replace_tables(runner.tables.after_split(of_child=False))
            runner.replace_machine(self.class_versions.new_machine(versions.command_version), versions.level)
            self.migrations.adopt(Versions(versions.level, seal.command_version), entry.index)
