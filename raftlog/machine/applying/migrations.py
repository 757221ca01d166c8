"""`Migrations`, which brings a group's state to the versions that its log has reached."""

from collections.abc import Callable
from functools import partial

import msgspec

from raftlog.core.entry import MAX_COMMANDS, Entry
from raftlog.core.ids import Index
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, COMPARES_LAYOUTS, Versions
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.applying.command_runner import CommandRunner
from raftlog.machine.applying.entry_clock import EntryClock
from raftlog.machine.applying.faults import CallInterrupted, FaultReport
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.releases.call_history import timers_approved_in
from raftlog.machine.releases.pending_messages import KEEP_OLD_FORM, TimerUnconverted, misread_timers
from raftlog.machine.saving.stream_format import FailedMigration
from raftlog.machine.state_machine import ApplyStopped, StateMachine
from raftlog.machine.typed_machine import method_name_in
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_5
from raftlog.util.text import describe_error


class Migrations:
    """Owns the versions in force, and runs the migration or repair that a change of them requires."""

    def __init__(
        self,
        class_versions: ClassVersions,
        runner: CommandRunner,
        clock: EntryClock,
        versions: Versions,
        on_outcome: Callable[[BaseException | None], None],
    ) -> None:
        """`on_outcome` is called after a migration that replicas must compare, with its error or None."""
        self._class_versions = class_versions
        self._runner = runner
        self._clock = clock
        self._on_outcome = on_outcome
        self.versions = versions
        self.failed: FailedMigration | None = None
        """The failed migration that keeps an older class of the state machine running, if any."""
        self.is_running = False

    @property
    def awaits_timers(self) -> bool:
        """Whether the migration has failed because of a pending timer, so that the leader will have it retried."""
        failed = self.failed
        return failed is not None and failed.error.startswith(f"{TimerUnconverted.__name__}:")

    def adopt(self, versions: Versions, index: Index) -> None:
        """Adopt the versions of a new membership, and migrate to a newer class of the state machine if one is due."""
        if (seal := self._runner.seal) is not None and not seal.is_released:
            self._runner.seal = msgspec.structs.replace(seal, command_version=versions.command_version)
            versions = Versions(versions.level, self.versions.command_version)
        if self.versions.level < COMMANDS_ARE_ATOMIC <= versions.level:
            self._start_from_restored_state(index, versions.level)
        previous, self.versions = self.versions, versions
        self._runner.set_level(versions.level)
        if versions.command_version != previous.command_version:
            self.migrate(index)

    def _start_from_restored_state(self, index: Index, level: int) -> None:
        """Give all replicas the state that a restart would give them. From now on, each commit keeps that so."""
        runner = self._runner
        try:
            machine = self._class_versions.as_restored(runner.machine, self.versions.command_version)
        except (MemoryError, LocalFailure, CallInterrupted) as error:
            runner.stopped = ApplyStopped(index, 0, f"{self._class_versions.name}.restore", error)
            raise runner.stopped from error
        if machine is not runner.machine:
            runner.replace_machine(machine, level)

    def migrate(self, index: Index) -> None:
        """Migrate to the class of the versions in force, after the entry at `index`. Raises ApplyStopped."""
        versions, method = self.versions, f"{self._class_versions.name}.migrate"
        self.is_running = True
        migrate: Callable[..., StateMachine] = self._class_versions.migrate
        if self._runner.mistyped is not None:
            migrate = partial(
                self._runner.mistyped.run, self._class_versions.class_at(versions.command_version), migrate
            )
        # The commands of this entry have drawn the random values of their ordinals.
        self._runner.context.ordinal = MAX_COMMANDS - 1
        try:
            self._check_timers()
            machine = self._runner.in_sandbox(
                migrate, self._runner.machine, versions.command_version, versions.level
            )
        except (MemoryError, LocalFailure, CallInterrupted) as error:
            self._runner.stopped = ApplyStopped(index, 0, method, error)
            raise self._runner.stopped from error
        except (Exception, SystemExit) as error:  # noqa: BLE001 - all replicas fail, and keep the old class
            self.failed = FailedMigration(versions.command_version, index, describe_error(error))
            if versions.level >= RELEASE_0_2:  # the migration may have failed on this replica only
                self._on_outcome(error)
            self._runner.on_fault(FaultReport(index, None, method, error, has_caller=False))
            return
        finally:
            self.is_running = False
        self.failed = None
        if machine is not self._runner.machine:
            self._runner.replace_machine(machine, versions.level)
            self._on_outcome(None)

    def _check_timers(self) -> None:
        """Raise if the next class would misread a timer. The old class may have set the timer since the takeover."""
        runner, deployment = self._runner, self._runner.deployment
        if self.versions.level < COMPARES_LAYOUTS or deployment is None or not deployment.code.id:
            return
        new, approved = (
            self._class_versions.class_at(self.versions.command_version),
            timers_approved_in(deployment),
        )
        timers = (
            each for each in runner.tables.timers.in_order() if method_name_in(each.call) not in approved
        )
        if problem := runner.in_sandbox(next, misread_timers(type(runner.machine), new, timers), ""):
            raise TimerUnconverted(f"{problem} ({KEEP_OLD_FORM})")

    def repair_timers(self, previous_level: int, entry: Entry) -> None:
        """Repair the timers once declared errors no longer drop them. A sealed state waits until the seal is lifted."""
        if previous_level < RELEASE_0_5 <= self.versions.level and self._runner.seal is None:
            context = self._runner.context  # a migration may just have replaced the context
            context.index, context.log_time = entry.index, entry.log_time
            context.left_out, context.version = self._clock.offset, self.versions.command_version
            self._runner.repair_timers()
