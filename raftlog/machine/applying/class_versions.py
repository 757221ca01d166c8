"""Selects the version of a state machine's class that applies an entry, and migrates the state between versions.

Each `Applier` has one `ClassVersions` for the user's state machine.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

import msgspec

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.code.fingerprint import fingerprint
from raftlog.machine.guards.migration_check import migrate_checked
from raftlog.machine.optional.protocols import (
    FollowsFeatureLevel,
    FollowsVersion,
    KeepsFiles,
    MigratesInTransaction,
    SharesFiles,
)
from raftlog.machine.releases.command_catalog import Shape, encode_catalog
from raftlog.machine.sandbox.scope import run_outside
from raftlog.machine.saving.attributes import attributes_of
from raftlog.machine.saving.stream_format import FailedMigration
from raftlog.machine.state_kinds import (
    access_to,
    check_whole_state,
    is_atomic,
    manage,
    unwrapped_class,
    unwrapped_machine,
)
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.tracking.value_tree import fill_defaults
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.past.levels import RELEASE_0_5, RELEASE_0_6


class ClassVersions:
    """The newest class of a state machine and its chain of predecessors.

    The log alone determines which class runs: the newest one whose version the group has reached. So every replica
    and every replay switches classes after the same entry.
    """

    def __init__(self, make: Callable[[], StateMachine], folder: Path | None = None) -> None:
        """Collect the classes. `make` creates an instance of the newest; instances keep their files in `folder`."""
        self.make = make
        self.folder = folder
        newest = self._create(make)
        self._unused: StateMachine | None = newest  # kept for reuse, as `__init__` may be expensive
        self.name = newest.name
        """The state machine's name in snapshots, which all of its classes share."""
        self.version = type(newest).version  # an instance may keep data under that name
        self.emits = newest.emits
        self.encoded_catalog = encode_catalog(type(newest))
        """The encoded catalog of the commands that the newest class knows."""
        self.catalog: Mapping[str, list[Shape]] = (
            msgspec.msgpack.decode(self.encoded_catalog, type=dict[str, list[Shape]])
            if self.encoded_catalog
            else {}
        )
        self.newest = type(newest)
        self.code = fingerprint(self.newest)
        self._factories: list[tuple[int, Callable[[], StateMachine]]] = [(self.version, make)]
        predecessor = type(newest)._predecessor
        while predecessor is not None:
            self._factories.insert(0, (predecessor.version, predecessor))
            predecessor = predecessor._predecessor

    def new_machine(self, version: int, level: int = LEVEL) -> StateMachine:
        """Return a state machine in its initial state, of the class that runs at this command version and level."""
        unused, self._unused = self._unused, None
        position = self._factory_index(version)
        is_newest = position == len(self._factories) - 1
        machine = unused if unused is not None and is_newest else self._create(self._factories[position][1])
        _reach_feature_level(machine, level)
        _reach_version(machine, version)
        return machine

    def as_restored(self, machine: StateMachine, version: int) -> StateMachine:
        """Return what a restart would make of a state, if the write barrier is about to track that state.

        Replicas that have restarted at different times have lost different time zones, types and attributes.
        """
        cls = unwrapped_class(type(machine))
        if getattr(cls, "_raftlog_plan", None) is None or is_atomic(cls) or isinstance(machine, KeepsFiles):
            return machine
        try:
            restored = self._create(self._factories[self._factory_index(cls.version)][1])
            _copy_state(machine, restored, version, COMMANDS_ARE_ATOMIC)
        except MemoryError:
            raise
        except USER_ERRORS:  # no snapshot can hold the state, so no replica has restored it
            return machine
        fill_defaults(attributes_of(unwrapped_machine(restored)))
        return restored

    def class_at(self, version: int) -> type[StateMachine]:
        """Return the class that runs at this command version."""
        machine = self.newest
        while machine.version > version and machine._predecessor is not None:
            machine = machine._predecessor
        return machine

    def migrate(self, machine: StateMachine, version: int, level: int = LEVEL) -> StateMachine:
        """Migrate `machine` to the class for this command version. Return `machine` itself if its class stays.

        From the feature level `RELEASE_0_5` on, a failure leaves `machine` as it was.

        Raises:
            Exception: whatever the `migrate` method of a class raises, or saving its result.
        """
        current = self._factory_index(type(machine).version)
        successors = [make for _, make in self._factories[current + 1 : self._factory_index(version) + 1]]
        migrated = machine
        manage(machine, level)

        def migrate_from(old: StateMachine) -> None:
            nonlocal migrated
            migrated = old
            _reach_feature_level(old, level)
            for make in successors:
                old, migrated = migrated, self._create(make)
                _reach_feature_level(migrated, level)
                try:
                    if level >= RELEASE_0_6:
                        migrate_checked(migrated, old, make, level)
                    else:
                        migrated._succeed(old)
                    if level >= COMMANDS_ARE_ATOMIC:
                        check_whole_state(migrated)
                    if is_atomic(type(migrated)):
                        migrated.capture()  # rejects an attribute that is not set, or not annotated
                except BaseException:
                    # The exception's frames would keep the files. SQL classes share one file, which must stay.
                    for unused in (old, migrated):
                        if unused is not machine:
                            access_to(unused).release()
                    raise
            _reach_version(migrated, version)
            # A state that no snapshot can hold would stop compaction, and no later code could take it over.
            if successors and level >= RELEASE_0_5 and not isinstance(migrated, KeepsFiles):
                _copy_state(migrated, self._create(successors[-1]), version, level)

        if not successors or (level < RELEASE_0_5 and not is_atomic(type(machine))):
            migrate_from(machine)
        elif isinstance(machine, MigratesInTransaction):
            machine.migrate_in_transaction(partial(migrate_from, machine))
            _reach_version(migrated, version)
        else:
            migrate_from(_copy_state(machine, self._create(self._factories[current][1]), version - 1, level))
        return migrated

    def failed_migration(self, machine: StateMachine, version: int) -> FailedMigration | None:
        """Return a `FailedMigration` if `machine` has an older class than this command version requires, else None."""
        required_version = self._factories[self._factory_index(version)][0]
        return FailedMigration(required_version) if type(machine).version < required_version else None

    def _create(self, make: Callable[[], StateMachine]) -> StateMachine:
        machine = run_outside(make)  # a restart runs the constructor outside any command, too
        manage(machine)
        if self.folder is not None and isinstance(machine, KeepsFiles):
            machine.use_scratch_folder(self.folder)
        return machine

    def _factory_index(self, version: int) -> int:
        """Return the position in `_factories` of the class that runs at this command version."""
        eligible = [
            position
            for position, (class_version, _) in enumerate(self._factories)
            if class_version <= version
        ]
        return eligible[-1] if eligible else 0


def _copy_state(source: StateMachine, target: StateMachine, version: int, level: int) -> StateMachine:
    """Restore a snapshot of `source` into the new instance `target` of the same class, and return `target`."""
    version = min(version, type(source).version)
    manage(target, level)
    _reach_version(target, version)
    if isinstance(source, SharesFiles) and isinstance(target, SharesFiles):
        target.restore_shared(source.write_shared(source.capture()), version)
    else:
        target.restore(source.write(source.capture()), version)
    return target


def _reach_feature_level(machine: StateMachine, level: int) -> None:
    manage(machine, level)
    if isinstance(machine, FollowsFeatureLevel):
        machine.reach_feature_level(level)


def _reach_version(machine: StateMachine, version: int) -> None:
    if isinstance(machine, FollowsVersion):
        machine.reach_version(version)
