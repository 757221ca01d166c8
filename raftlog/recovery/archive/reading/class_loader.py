"""`ClassLoader`: finds the state machine classes and the sources with which archived entries are replayed."""

import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from types import ModuleType

import msgspec

from raftlog.core.deployment import Code
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.deploy import (
    FOLDER,
    CodeUnusable,
    OldCodes,
    find_stored_code,
    load_stored_class,
    read_stored_class,
)
from raftlog.machine.code.sources import Source, pin, sources_of, unpin
from raftlog.machine.guards.isolation import importing_apart
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.errors import ArchiveDamaged, ReplayFailed
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.encryption import WrongKey
from raftlog.recovery.archive.files.format import CODE, SnapshotInfo
from raftlog.server.machine_loader import BadMachine, load_further_machine

ARCHIVED_CODE_HINT = "--archived-code runs the sources that the archive has of that time"


class ClassLoader:
    """Finds the class for a snapshot: a class that the caller provided, or else the class that the nodes imported."""

    def __init__(
        self, files: ArchiveFiles, provided: Iterable[type[StateMachine]] = (), *, archived: bool = False
    ) -> None:
        """Store the settings.

        With `archived`, the sources in the archive are preferred. A process can load only one version of those
        sources, so other versions run in helper processes.
        """
        self._files = files
        self._provided = {machine_class.name: machine_class for machine_class in provided}
        self._archived = archived
        self._loaded: dict[str, type[StateMachine]] = {}
        self._old_codes = OldCodes(self._extract) if archived else None
        self._from_archive: list[type[StateMachine]] = []
        """The classes that this process has imported from archived sources."""
        self._set_aside: dict[str, ModuleType] = {}
        """The modules of those classes, while no replay runs."""
        self._replays = 0

    @contextmanager
    def replaying(self) -> Iterator[None]:
        """Mark a replay. After the last one ends, the program's imports get its own modules, and not archived ones."""
        self._replays += 1
        try:
            yield
        finally:
            self._replays -= 1
            if not self._replays and not self._set_aside:
                names = {source.name for source in self._archived_sources}
                unpin(names)
                self._set_aside = {name: sys.modules.pop(name) for name in names & sys.modules.keys()}

    @property
    def _archived_sources(self) -> list[Source]:
        return [source for each in self._from_archive for source in sources_of(each).modules]

    def _bring_back(self) -> None:
        """Make the archived modules importable again, unless the program has imported its own meanwhile."""
        modules, self._set_aside = self._set_aside, {}
        sources = self._archived_sources
        if modules and any(source.name in sys.modules for source in sources):
            self._loaded, self._from_archive = {}, []
        elif modules:
            sys.modules.update(modules)
            pin(sources)

    def old_codes(self, info: SnapshotInfo) -> OldCodes | None:
        """Return the helpers for archived sources, unless those must not run or a provided class replaces them."""
        return None if info.machine in self._provided else self._old_codes

    def find(
        self, info: SnapshotInfo, later_code: Callable[[], Code | None] = lambda: None
    ) -> type[StateMachine]:
        """Return the class that replays the entries after a snapshot. Raises ReplayFailed if it cannot be loaded.

        `later_code` returns the code at the end of the replay, if a switch follows the snapshot.
        """
        if info.machine in self._provided:
            return self._provided[info.machine]
        self._bring_back()
        if info.spec not in self._loaded:
            self._loaded[info.spec] = self._load(info, later_code)
        if (machine_class := self._loaded[info.spec]).name != info.machine:
            raise ReplayFailed(
                f"{info.spec} is the class {machine_class.name} now, and {info.name} had {info.machine}"
            )
        return machine_class

    def _load(self, info: SnapshotInfo, later_code: Callable[[], Code | None]) -> type[StateMachine]:
        try:
            if not (self._archived and info.sources):
                return load_further_machine(info.spec)
            with tempfile.TemporaryDirectory() as scratch:
                code = later_code()
                found = (
                    None if code is None or not code.id else self._extract(META_GROUP, code, Path(scratch))
                )
                folder, spec = found or (write_sources(self._files, info.sources, Path(scratch)), info.spec)
                archived = {source.name for source in self._archived_sources}
                stored = (
                    {module.name for module in read_stored_class(folder).modules} - archived - {"__main__"}
                )
                # Archived modules must not mix with those of the program. A helper then runs the archived code.
                if not stored.isdisjoint(sys.modules):
                    return load_further_machine(spec)
                is_new = (module := spec.partition(":")[0]) not in archived
                with importing_apart(module):
                    machine_class = load_stored_class(folder, spec)
                self._from_archive += [machine_class] * is_new
                return machine_class
        except (BadMachine, CodeUnusable) as error:
            hint = f"; {ARCHIVED_CODE_HINT}" if info.sources and not self._archived else ""
            raise ReplayFailed(
                f"{info.name} needs its class: {error}. --class module:Class names it{hint}"
            ) from error

    def _extract(self, group: GroupId, code: Code, scratch: Path) -> tuple[Path, str] | None:
        """Extract the archived sources of a code, and return their folder and the class. Raises StoreFailed."""
        stored = [name.removeprefix(CODE).partition(".")[0] for name in self._files.names(CODE)]
        # The sources come from one node, whose settings may give them another fingerprint than the code has.
        for sources in sorted(stored, key=lambda sources: Path(sources).name != code.id):
            directory = Path(tempfile.mkdtemp(dir=scratch))
            (directory / FOLDER).mkdir()
            with suppress(ArchiveDamaged, WrongKey):
                folder = write_sources(self._files, sources, directory / FOLDER)
                if folder.name == code.id:
                    return folder, code.spec
                if (found := find_stored_code(directory, group, code)) is not None:
                    return found
        return None


def write_sources(files: ArchiveFiles, sources: str, parent: Path) -> Path:
    """Extract a class's archived sources into a new folder in `parent`, and return the folder. Raises ArchiveError."""
    name, folder = files.code_name(sources), parent / Path(sources).name
    try:
        contents = msgspec.msgpack.decode(files.read(name), type=dict[str, bytes])
    except ValueError as error:
        raise files.damaged(name, str(error)) from None
    folder.mkdir()
    for file, content in contents.items():
        (folder / Path(file).name).write_bytes(content)
    return folder
