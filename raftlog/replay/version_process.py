"""Runs one version of a machine's class in a process of its own: two versions have modules of the same names.

`ChangedClass` starts one for the class before a change, and one for the class after it.
"""

import gc
import sys
import tempfile
from contextlib import suppress
from decimal import setcontext
from pathlib import Path
from types import TracebackType
from typing import Self

import msgspec

from raftlog.core.ids import META_GROUP
from raftlog.core.versions import Versions
from raftlog.machine.saving.snapshot import SnapshotRefused
from raftlog.machine.upgrades.declared import Declared
from raftlog.machine.upgrades.replay import Recording, Replay, Replayer
from raftlog.replay.files import read_snapshot
from raftlog.replay.kept_code import CodeUnusable, load_kept
from raftlog.replay.machine import MachineSpec
from raftlog.replay.recorded import versions_up_to
from raftlog.storage.snapshots import Manifest
from raftlog.text import describe_error
from raftlog.worker import ParentProcess, Worker, load_machine_factory

_HASH_SEED = 1
"""The same for both: what depends on it is no matter of the change."""


class VersionSpec(msgspec.Struct, frozen=True):
    """One version of a class, and where it begins."""

    directory: str
    """That of the node."""
    snapshot: Manifest | None
    versions: Versions
    """Those in force, for the first state."""
    machine: MachineSpec
    """The class that the node runs; also the settings of a kept one."""
    kept: str = ""
    """The folder of a class that is kept."""


class _Reply(msgspec.Struct, frozen=True):
    declared: Declared | None = None
    recording: Recording | None = None
    refused: str = ""
    """The class cannot restore the snapshot."""
    unusable: str = ""
    """There is nothing to compare with."""


class VersionProcess:
    """A `Side` of a comparison. `stop` may be called from another thread; then `WorkerEnded` is raised here."""

    def __init__(self) -> None:
        self._declared: Declared | None = None
        self._worker = Worker(
            (sys.executable, "-c", f"from {__name__} import main; main()"),
            hash_seed=_HASH_SEED,
            own_group=True,
        )

    def __enter__(self) -> Self:
        """Start it. Raises OSError if there can be no process."""
        self._worker.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._worker.__exit__(kind, error, trace)

    def load(self, spec: VersionSpec) -> None:
        """Have it import the class; once, before anything is asked."""
        self._worker.send(spec)

    def stop(self) -> None:
        """End it."""
        self._worker.kill()

    def declared(self) -> Declared:
        """See `Replayer.declared`.

        Raises:
            CodeUnusable: the class cannot be imported.
        """
        if self._declared is None:
            self._declared = self._reply().declared
            assert self._declared is not None, "the first reply is what the class declares"
        return self._declared

    def replay(self, request: Replay) -> Recording:
        """See `Replayer.replay`."""
        self.declared()  # comes first
        self._worker.send(request)
        found = self._reply().recording
        assert found is not None, "a replay is answered with a recording"
        return found

    def _reply(self) -> _Reply:
        reply = self._worker.receive(_Reply)
        if reply.refused:
            raise SnapshotRefused(reply.refused)
        if reply.unusable:
            raise CodeUnusable(reply.unusable)
        return reply


def main() -> None:
    """The process: serves until the node wants no more."""
    node = ParentProcess()
    spec = node.receive(VersionSpec)
    if spec is None:
        return
    gc.disable()
    with tempfile.TemporaryDirectory(dir=_scratch(spec), ignore_cleanup_errors=True) as folder:
        try:
            replayer = _replayer(spec, Path(folder))
            node.send(_Reply(declared=replayer.declared()))
        except Exception as error:  # noqa: BLE001 - whatever the import of a user's module raises
            node.send(
                _Reply(unusable=str(error) if isinstance(error, CodeUnusable) else describe_error(error))
            )
            return
        while (request := node.receive(Replay)) is not None:
            node.send(_answer(replayer, request))
            gc.collect()


def _scratch(spec: VersionSpec) -> Path | None:
    """The folder that the node empties when it starts."""
    folder = Path(spec.directory) / "scratch"
    with suppress(OSError):
        folder.mkdir(mode=0o700, exist_ok=True)
        return folder
    return None


def _replayer(spec: VersionSpec, folder: Path) -> Replayer:
    kept = load_kept(Path(spec.kept)) if spec.kept else None
    make = kept or load_machine_factory(spec.machine)
    if spec.machine.arithmetic is not None:
        setcontext(spec.machine.arithmetic.context())
    manifest = spec.snapshot
    return Replayer(
        make,
        versions=spec.versions if kept is None else versions_up_to(spec.versions, kept.version),
        snapshot=None if manifest is None else lambda: read_snapshot(Path(spec.directory), manifest),
        folder=folder,
        group=META_GROUP if manifest is None else manifest.group,
    )


def _answer(replayer: Replayer, request: Replay) -> _Reply:
    try:
        return _Reply(recording=replayer.replay(request))
    except SnapshotRefused as error:
        return _Reply(refused=str(error))
    except Exception as error:  # noqa: BLE001 - as above
        return _Reply(unusable=describe_error(error))
