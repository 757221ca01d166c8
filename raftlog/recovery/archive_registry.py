"""A node's record of the cluster's archives: how far each one lags, and which archiver should write it.

Terms:

- An *archive* is a copy of the cluster's log and snapshots in a directory or bucket, its `place`.
- An *archiver* is a process that writes an archive, or stands by to take over. It reports to every node.
- A *mark* is a numbered progress record that an archiver writes into the archive. Nodes save the latest number.

The record is not replicated, and no archive's safety depends on it, because concurrent archivers write identical
entries. The node saves the record periodically, so that an archive still counts as lagging after a restart.

The file `archives` (format 1, magic "RAFTLARC") uses the layout of `raftlog.storage.checksummed_file`.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import msgspec

from raftlog.admin.values import ArchiveGap, ArchiveReport, ArchiveStatus
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.storage import Disk, DiskError, LogDamaged, StorageRefused
from raftlog.storage.checksummed_file import load_checksummed, save_checksummed
from raftlog.util.clock import Clock

FILE: Final = "archives"
FORMAT: Final = 1
MAX_ARCHIVES: Final = 8
ARCHIVER_TIMEOUT: Final[Micros] = 2_500_000
"""An archiver that has not reported for this long counts as dead."""

_MAGIC = b"RAFTLARC"
REGISTRY_CHECK: Final = "archive_lag"
_SAVE_EVERY: Micros = 60_000_000
_MAX_TEXT_LENGTH = 500
_MAX_GAPS = 256


class TooManyArchives(Exception):
    """The node already tracks the max number of archives."""


class _ArchiveRecord(msgspec.Struct):
    """The persisted state of one archive."""

    place: str
    current_at: Micros
    """The archive contains everything that was acknowledged before this wall-clock time."""
    archived: dict[GroupId, Index] = {}
    last_group: int | None = None
    """The highest group id at the last report. The archive needs the whole log of any later group."""
    confirmed_at: Micros = 0
    """When an archiver last confirmed that the latest moment can be restored; 0 if never."""
    since: Micros = 0
    gaps: tuple[ArchiveGap, ...] = ()
    last_host: str = ""

    def needed_after(self, group: GroupId) -> Index | None:
        """Return the index of a group's last archived entry, or None if the archive does not need the group."""
        return self.archived.get(
            group, 0 if self.last_group is not None and group > self.last_group else None
        )


class _Stored(msgspec.Struct, frozen=True):
    archives: dict[int, _ArchiveRecord]
    marks: dict[int, int] = {}
    """The number of each archive's last reported progress record (mark), kept even after `archive end`.

    A clone of the cluster lacks later numbers, which is how archivers recognize it.
    """


class ArchiveRegistry:
    """Tracks each archive from an archiver's first report until an operator ends the archive."""

    def __init__(self, disk: Disk, clock: Clock) -> None:
        self._disk = disk
        self._clock = clock
        self._records: dict[int, _ArchiveRecord] = {}
        self._reports: dict[int, tuple[ArchiveReport, Micros]] = {}
        """Each archiver's latest report and its arrival time."""
        self.reported_marks: dict[int, int] = {}
        """The highest number of a progress record (mark) reported for each archive since this node started."""
        self.saved_marks: dict[int, int] = {}
        self._save_at: Micros = 0
        self._saving = asyncio.Lock()
        self.load_failure = ""
        """Why the saved state is unknown, until an archiver reports."""

    async def load(self) -> None:
        """Load the saved state. If the file is unreadable, the log is kept until an archiver reports again."""
        try:
            if stored := await load_checksummed(self._disk, FILE, _MAGIC, _Stored, FORMAT):
                self._records, self.saved_marks = stored.archives, stored.marks
        except (DiskError, LogDamaged, StorageRefused) as error:
            if FILE in await self._disk.names():
                self.load_failure = (
                    f"the file `{FILE}` cannot be read, so the node keeps its log until an archiver reports: {error}. "
                    "If the cluster has no archive, delete the file and restart the node"
                )

    def record_report(self, report: ArchiveReport) -> int:
        """Record an archiver's report, and return the id of the archiver that should run (0 if the archive ended).

        Raises:
            TooManyArchives: the archive is new, and `MAX_ARCHIVES` are already tracked.
        """
        now, wall = self._clock.monotonic(), self._clock.wall()
        self.load_failure = ""
        # Forget dead archivers. Below, `_save_at = now` marks the changes that cannot wait for the periodic save.
        self._reports = {
            id: entry for id, entry in self._reports.items() if now - entry[1] < ARCHIVER_TIMEOUT
        }
        if report.ended:
            self._records.pop(report.archive, None)
            self._save_at = now
            return 0
        # Register a new archive.
        if (record := self._records.get(report.archive)) is None:
            if len(self._records) >= MAX_ARCHIVES:
                raise TooManyArchives(
                    f"the cluster has {MAX_ARCHIVES} archives: `raftlog archive end` ends one"
                )
            record = self._records.setdefault(report.archive, _ArchiveRecord("", wall))
            self._save_at = now
        if report.mark > self.reported_marks.get(report.archive, 0):
            self.reported_marks[report.archive] = report.mark
            if not report.runs or report.archive not in self.saved_marks:
                self._save_at = now
        # A standby archiver may point at a copy of the archive, so its location is used only if none is known.
        if report.runs or report.mark or report.health or not record.place:
            record.place = report.place[:_MAX_TEXT_LENGTH]
        # Reports carry ages, not times, so the archiver's clock need not agree with ours.
        if report.lag_seconds is not None and 0 <= report.lag_seconds * 1e6 <= wall:
            record.current_at = wall - round(report.lag_seconds * 1e6)
        if (health := report.health) is not None:
            if health.confirmed_seconds is not None and 0 <= health.confirmed_seconds * 1e6 <= wall:
                record.confirmed_at = wall - round(health.confirmed_seconds * 1e6)
            since, gaps = record.since or health.since, health.gaps[:_MAX_GAPS]
            if (since, gaps) != (record.since, record.gaps):
                self._save_at = now
            record.since, record.gaps, record.last_host = since, gaps, report.host[:_MAX_TEXT_LENGTH]
        if report.groups:
            archived = {progress.group: progress.index for progress in report.groups}
            # An outdated index only keeps more log, but a missing group keeps none. A single run may not report again.
            is_final_report = not report.runs and archived != record.archived
            groups_changed = (
                archived.keys() != record.archived.keys() or report.last_group != record.last_group
            )
            if is_final_report or groups_changed:
                self._save_at = now
            record.archived, record.last_group = archived, report.last_group
        elif not record.archived and (report.runs or report.single_run):
            # The archiver copies before it reports progress. Keep every group's log, also after a restart.
            record.archived, record.last_group, self._save_at = {META_GROUP: 0}, META_GROUP, now
        self._reports[report.archiver] = report, now
        return self._archivers(report.archive)[0].archiver

    async def save_when_due(self) -> None:
        """Save the registry if it has changed significantly or the last save is a minute old."""
        if self._clock.monotonic() < self._save_at:
            return
        self._save_at = self._clock.monotonic() + _SAVE_EVERY
        async with self._saving:
            marks = self.saved_marks | {
                id: max(mark, self.saved_marks.get(id, 0)) for id, mark in self.reported_marks.items()
            }
            with suppress(DiskError):  # the node reports disk problems elsewhere
                stored = _Stored(self._records, marks) if self._records or marks else None
                await save_checksummed(self._disk, FILE, _MAGIC, FORMAT, stored)
                self.saved_marks = marks

    def needed_after(self, group: GroupId) -> Index | None:
        """Return the index after which archives still need a group's log, or None if no archive needs it."""
        if self.load_failure:
            return 0
        indexes = (record.needed_after(group) for record in self._records.values())
        # The archive's last entry stays too: the next archiver compares it, to recognize a clone.
        return min((max(index - 1, 0) for index in indexes if index is not None), default=None)

    def since(self, archive: int) -> Micros:
        """Return when an archive first had all state machines, or 0. Archivers need it after a total loss."""
        return self._records[archive].since if archive in self._records else 0

    def has_other_writer(self, report: ArchiveReport) -> bool:
        """Return whether an archiver other than the report's sender is writing the same archive."""
        others = (
            archiver for archiver in self._archivers(report.archive) if archiver.archiver != report.archiver
        )
        return any(archiver.runs or archiver.single_run for archiver in others)

    def statuses(self) -> Iterator[ArchiveStatus]:
        """Yield the status of each archive."""
        for id, record in self._records.items():
            archivers = self._archivers(id)
            confirmed_seconds = max(0, self._clock.wall() - record.confirmed_at) / 1e6
            yield ArchiveStatus(
                archive=id,
                place=record.place,
                lag_seconds=max(0, self._clock.wall() - record.current_at) / 1e6,
                host=archivers[0].host[:_MAX_TEXT_LENGTH] if archivers else "",
                standing_by=sum(not archiver.cannot_write for archiver in archivers[1:]),  # not single runs
                trouble=archivers[0].trouble[:_MAX_TEXT_LENGTH] if archivers else "",
                confirmed_seconds=confirmed_seconds if record.confirmed_at else None,
                gaps=record.gaps,
                last_host=record.last_host,
            )

    def _archivers(self, archive: int) -> list[ArchiveReport]:
        """Return the reports of an archive's live archivers, starting with the archiver that should run.

        The order is deterministic, so nodes that receive the same reports choose the same archiver.
        """
        now = self._clock.monotonic()
        alive = (
            report
            for report, received_at in self._reports.values()
            if report.archive == archive and now - received_at < ARCHIVER_TIMEOUT
        )
        return sorted(alive, key=lambda report: (report.cannot_write, not report.runs, report.archiver))
