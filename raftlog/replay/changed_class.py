"""`ChangedClass`: before a node runs a changed class, its recorded commands go through the class before and after."""

from pathlib import Path

import msgspec

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership
from raftlog.machine.saving.snapshot import SnapshotRefused
from raftlog.machine.upgrades.comparison import Comparison, without_failing
from raftlog.machine.upgrades.report import describe
from raftlog.replay.files import UnusableFile
from raftlog.replay.kept_code import CodeUnusable
from raftlog.replay.machine import MachineSpec
from raftlog.replay.recorded import recorded_commands, versions_up_to
from raftlog.replay.version_process import VersionProcess, VersionSpec
from raftlog.storage.segments.group import Stretch
from raftlog.storage.snapshots import Manifest
from raftlog.worker import WorkerEnded

LARGEST_STATE = 64 << 20
"""Bytes of a snapshot above which both versions begin with their first state: each holds a copy of it in memory."""
_FIRST = 100, 1000
"""Commands that are compared before all: an outcome that counts if there is no time for more."""


class NotCompared(Exception):
    """The class was not compared with the one before; the sentence says why. Nothing speaks against it."""


class Compared(msgspec.Struct, frozen=True):
    """What came of it."""

    commands: int
    """How many did the same, but for the last one if there is a difference."""
    difference: str
    """The first one, its cause and what to do; empty: there is none."""


class ChangedClass:
    """Compares the class that a node is to run with the one that ran there last. Only reads the node's files."""

    def __init__(
        self,
        directory: Path,
        *,
        before: Path,
        machine: MachineSpec,
        snapshot: Manifest | None,
        stretches: tuple[Stretch, ...],
        in_force: Membership,
        group: GroupId = META_GROUP,
    ) -> None:
        """`before` is the folder of the kept class; `stretches` are the entries from `first_compared` on."""
        self._directory = directory
        self._group = group
        self._stretches = stretches
        self._in_force = in_force
        self._is_too_large = snapshot is not None and snapshot.size > LARGEST_STATE
        if self._is_too_large:
            snapshot = None
        self._has_snapshot = snapshot is not None
        self._spec = VersionSpec(str(directory), snapshot, in_force.versions, machine)
        self._before = before
        self._old, self._new = VersionProcess(), VersionProcess()
        self._compared: int | None = None
        """How many commands do the same; None until the first ones do."""
        self._is_late = False

    def compare(self) -> Compared:
        """Run the commands through both; takes long, so it has a thread of its own.

        Raises:
            NotCompared: as it says.
        """
        try:
            with self._old, self._new:
                return self._compare()
        except (CodeUnusable, UnusableFile, SnapshotRefused, WorkerEnded, OSError) as error:
            if self._compared is not None:  # there was no time for more
                return Compared(self._compared, "")
            raise NotCompared(str(error)) from error

    def finish(self) -> None:
        """Compare no more than the first commands. As `stop`, it is called from another thread."""
        self._is_late = True
        if self._compared is not None:
            self.stop()

    def stop(self) -> None:
        """End it: what was compared until now counts."""
        self._old.stop()
        self._new.stop()

    def _load(self) -> int:
        """Load both classes; returns the version of the old one.

        The new class runs at that version at most. The group has a later one as soon as its last node has the new
        class, and from there on the two rightly differ, as by a migration.
        """
        self._old.load(msgspec.structs.replace(self._spec, kept=str(self._before)))
        version = self._old.declared().version
        versions = versions_up_to(self._spec.versions, version)
        self._new.load(msgspec.structs.replace(self._spec, versions=versions))
        return version

    def _compare(self) -> Compared:
        version = self._load()
        commands = recorded_commands(self._directory, self._group, self._stretches, self._in_force, version)
        membership, *rest = commands
        for some in (*([membership, *rest[-most:]] for most in _FIRST), commands):
            usable = without_failing(self._old, some, from_snapshot=self._has_snapshot)
            comparison = Comparison(self._old, self._new, usable, from_snapshot=self._has_snapshot)
            finding = comparison.find()
            if finding is not None:
                text = describe(
                    comparison, finding, lambda each: f"entry {each.index}, command {each.ordinal}"
                )
                if finding.what == "unsteady":
                    raise NotCompared(text)
                if finding.what == "start" and self._is_too_large:
                    raise NotCompared("its state is too large for that, and a new one begins otherwise now")
                return Compared(comparison.count - 1, text)
            self._compared = comparison.count - 1
            if self._is_late or len(some) == len(commands):
                break
        return Compared(self._compared or 0, "")
