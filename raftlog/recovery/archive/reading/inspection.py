"""Summarizes and verifies an archive.

`contents_of` lists a state machine's restorable moments and the code that they need. `find_problems` reads all
files, and names each file that is damaged or missing.
"""

from collections.abc import Callable, Iterator
from functools import partial

import msgspec

from raftlog.core.ids import META_GROUP
from raftlog.recovery.archive.errors import ArchiveDamaged
from raftlog.recovery.archive.files.encryption import WrongKey
from raftlog.recovery.archive.files.format import EntriesFile, SnapshotFile, numbers_in
from raftlog.recovery.archive.files.verifier import Verifier
from raftlog.recovery.archive.moments import time_text
from raftlog.recovery.archive.reading.history import History, MachineHistory


class SpanContents(msgspec.Struct, frozen=True):
    """A contiguous range of restorable moments, from the snapshot at index `first` to the entry at index `last`."""

    start: str
    end: str
    first: int
    last: int


class CodeContents(msgspec.Struct, frozen=True, kw_only=True):
    """The code that a state machine ran from the index `first` on."""

    first: int
    spec: str
    version: int
    code: str
    """The fingerprint of the class, in hexadecimal."""
    release: str
    has_sources: bool


class MachineContents(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of what an archive has of one state machine."""

    name: str
    group: int
    removed: bool
    left_out: bool
    snapshots: int
    spans: list[SpanContents]
    code: list[CodeContents]


def contents_of(machine: MachineHistory) -> MachineContents:
    """Summarize the restorable moments and code versions of a state machine. Raises StoreFailed."""
    catalog, code = machine.catalog, list[CodeContents]()
    for snapshot in catalog.snapshots:
        try:
            info = machine.info(snapshot)
        except ArchiveDamaged as error:
            machine.archive.warn_once(f"{error}; some of the listed moments may not be restorable")
        else:
            version = CodeContents(
                first=snapshot.last + 1,
                spec=info.spec,
                version=info.command_version,
                code=info.code or f"{info.origin.code:016x}",
                release=info.release,
                has_sources=bool(info.sources),
            )
            if not code or msgspec.structs.replace(code[-1], first=version.first) != version:
                code.append(version)
    spans = [
        SpanContents(time_text(span.start, up=True), time_text(span.end), span.first, span.last)
        for span in catalog.spans()
    ]
    return MachineContents(
        name=machine.name,
        group=machine.group,
        removed=catalog.mark.ended,
        left_out=catalog.mark.left_out,
        snapshots=len(catalog.snapshots),
        spans=spans,
        code=code,
    )


def find_problems(history: History, *, contents: bool = True) -> Iterator[str]:
    """Yield a message for each damaged or missing file.

    Without `contents`, verify only the stored bytes. That needs no key, but says little of the files that
    `ArchiveFiles.unverifiable` lists.

    Raises:
        StoreFailed, WrongKey: the files cannot be read, so their condition is unknown.
    """
    try:
        history.files.newest_mark()
    except ArchiveDamaged as error:
        yield str(error)
    if history.missing_mark:
        yield history.missing_mark
    verifier = None if contents else Verifier(history.files).refresh()
    for machine in history.machines.values():
        yield from dict.fromkeys(_MachineCheck(machine, verifier).problems())


class _MachineCheck:
    """Verifies the archived files of one state machine."""

    def __init__(self, machine: MachineHistory, verifier: Verifier | None) -> None:
        """With a `verifier`, check the stored bytes of the files instead of decoding them."""
        self._machine = machine
        self._files = machine.files
        self._verifier = verifier
        self._read: set[str] = set()
        """The files that were read successfully. Several snapshots may share a part, which is read only once."""

    def problems(self) -> Iterator[str]:
        machine, catalog, files = self._machine, self._machine.catalog, self._files
        yield from (
            machine.describe_missing(*hole) for hole in catalog.holes() if not machine.hole_reason(*hole)
        )
        yield from self._missing_snapshot(catalog.mark.snapshot)
        checks = {
            files.snapshot_name(catalog.group, snapshot): partial(self._snapshot, snapshot)
            for snapshot in catalog.snapshots
        }
        for file in catalog.entries:
            checks[files.entries_name(catalog.group, file)] = partial(self._entries, file)
        for done, (name, check) in enumerate(checks.items()):
            machine.archive.on_progress(f"verifying {machine.name}", done, len(checks))
            if (messages := list(self._catching(check))) and name in files.names(
                name.rpartition("/")[0] + "/"
            ):
                yield from messages  # only if the file still exists: the archiver merges and removes files
        forgotten = machine.archive.forgotten
        for moment in machine.archive.mark.kept if catalog.group == META_GROUP else ():
            if catalog.chain(moment) is None and not any(
                time_range.overlaps(machine.name, 0, moment) for time_range in forgotten
            ):
                yield f"files of {machine.name} are missing for the kept moment {time_text(moment)}"

    def _catching(self, check: Callable[[], Iterator[str]]) -> Iterator[str]:
        try:
            yield from check()
        except ArchiveDamaged as error:
            yield str(error)
        except WrongKey as error:
            if not self._read:
                raise
            yield str(error)

    def _entries(self, file: EntriesFile) -> Iterator[str]:
        name = self._files.entries_name(self._machine.group, file)
        if self._verifier is not None:
            yield from self._stored_bytes(self._verifier, name)
            return
        for _ in self._files.batches(self._machine.group, file):
            pass
        self._read.add(name)

    def _stored_bytes(self, verifier: Verifier, name: str) -> Iterator[str]:
        if name in self._read or verifier.verify(name):
            self._read.add(name)
        elif name in verifier.damaged:
            yield str(self._files.damaged(name, "its bytes are not those that were written"))
        elif name in verifier.unverifiable:
            self._read.add(name)
        else:
            yield f"{self._files.store.place}/{name} is missing"

    def _snapshot(self, file: SnapshotFile) -> Iterator[str]:
        files, group, info = self._files, self._machine.group, self._machine.info(file)
        yield from self._missing_snapshot(info.previous)
        names = [files.part_name(group, part) for part in info.parts]
        missing = [name for name in names if name not in self._machine.catalog.parts]
        yield from (f"{files.store.place}/{name} is missing" for name in missing)
        if self._verifier is not None:
            for name in files.files_of(group, info):
                yield from self._stored_bytes(self._verifier, name)
            return
        if info.sources:
            yield from self._catching(
                partial(self._part, files.code_name(info.sources), lambda content: True)
            )
        if not names or names[0] in missing:
            return
        manifest = files.read_manifest(names[0])
        for name, part in zip(names[1:], manifest.parts, strict=True):
            yield from self._catching(partial(self._part, name, part.matches))

    def _part(self, name: str, fits: Callable[[bytes], bool]) -> Iterator[str]:
        if name not in self._read and not fits(self._files.read(name)):
            yield str(self._files.damaged(name, "it does not match its snapshot"))
        self._read.add(name)

    def _missing_snapshot(self, name: str) -> Iterator[str]:
        """Yield a message if a snapshot that another file refers to is missing, unless it was removed on purpose."""
        machine, archive = self._machine, self._machine.archive
        if not name or (file := SnapshotFile(*numbers_in(name))) in machine.catalog.snapshots:
            return
        is_old = archive.mark.thinned_until and file.time <= archive.mark.thinned_until
        if not (
            is_old or any(time_range.covers_snapshot(machine.name, file) for time_range in archive.forgotten)
        ):
            yield f"{self._files.store.place}/{name} is missing"
