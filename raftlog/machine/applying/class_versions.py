"""Selects the version of a state machine's class that applies an entry, and migrates the state between versions.

Each `Applier` has one `ClassVersions` for the user's state machine.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from raftlog.machine.applying.fingerprint import fingerprint
from raftlog.machine.command_catalog import Shape, encode_catalog
from raftlog.machine.protocols import FollowsVersion, KeepsFiles
from raftlog.machine.saving.attributes import attributes_of
from raftlog.machine.saving.stream_format import FailedMigration
from raftlog.machine.state_machine import StateMachine


class ClassVersions:
    """The newest class of a state machine and its chain of predecessors.

    The log alone determines which class runs: the newest one whose version the group has reached. So every replica
    and every replay switches classes after the same entry.
    """

    def __init__(self, make: Callable[[], StateMachine], folder: Path | None = None) -> None:
        """Collect the classes. `make` creates an instance of the newest; instances keep their files in `folder`."""
        self.make = make
        self._folder = folder
        self.initial_attributes: dict[type, Mapping[str, object]] = {}
        """The attributes that a new instance of each class has."""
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

    def new_machine(self, version: int) -> StateMachine:
        """Return a state machine in its initial state, of the class that runs at this command version."""
        unused, self._unused = self._unused, None
        position = self._factory_index(version)
        is_newest = position == len(self._factories) - 1
        machine = unused if unused is not None and is_newest else self._create(self._factories[position][1])
        _reach_version(machine, version)
        return machine

    def migrate(self, machine: StateMachine, version: int) -> StateMachine:
        """Migrate `machine` to the class for this command version. Return `machine` itself if its class stays.

        Raises:
            Exception: whatever the `migrate` method of a class raises.
        """
        for _, make in self._factories[
            self._factory_index(type(machine).version) + 1 : self._factory_index(version) + 1
        ]:
            new = self._create(make)
            new._succeed(machine)
            machine = new
        _reach_version(machine, version)
        return machine

    def failed_migration(self, machine: StateMachine, version: int) -> FailedMigration | None:
        """Return a `FailedMigration` if `machine` has an older class than this command version requires, else None."""
        required_version = self._factories[self._factory_index(version)][0]
        return FailedMigration(required_version) if type(machine).version < required_version else None

    def _create(self, make: Callable[[], StateMachine]) -> StateMachine:
        machine = make()
        if getattr(type(machine), "_saving_bases", ()):
            self.initial_attributes[type(machine)] = attributes_of(machine)
        if self._folder is not None and isinstance(machine, KeepsFiles):
            machine.use_scratch_folder(self._folder)
        return machine

    def _factory_index(self, version: int) -> int:
        """Return the position in `_factories` of the class that runs at this command version."""
        eligible = [
            position
            for position, (class_version, _) in enumerate(self._factories)
            if class_version <= version
        ]
        return eligible[-1] if eligible else 0


def _reach_version(machine: StateMachine, version: int) -> None:
    if isinstance(machine, FollowsVersion):
        machine.reach_version(version)
