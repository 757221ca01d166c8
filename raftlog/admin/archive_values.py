"""What archivers and nodes tell each other, as plain values. `admin.proto` explains each field."""

import msgspec

from raftlog.core.digests import Origin
from raftlog.core.ids import ClusterId, GroupId, Index, Micros


class LogWanted(msgspec.Struct, frozen=True):
    """A request for the entries of a group, from one on."""

    cluster: ClusterId
    group: GroupId
    first: Index
    linearizable: bool


class LogRead(msgspec.Struct, frozen=True, kw_only=True):
    """Some entries, and how far the node is."""

    entries: bytes
    first: Index
    applied: Index
    digest: int
    origin: Origin
    command_version: int
    skipped: bytes
    current_at: Micros
    birth: bytes
    leads: bool
    ended_at: Micros = 0
    name: str = ""


class SourceFile(msgspec.Struct, frozen=True):
    """A file of a kept class; see `raftlog.replay.kept_code`."""

    name: str
    content: bytes


class RunningClass(msgspec.Struct, frozen=True, kw_only=True):
    """The class that runs a group on a node."""

    name: str
    classes: tuple[str, ...]
    spec: str
    release: str
    sources_id: str = ""
    sources: tuple[SourceFile, ...] = ()


class ArchivedGroup(msgspec.Struct, frozen=True):
    """The last entry of a group that an archive needs no more."""

    group: GroupId
    index: Index


class Witness(msgspec.Struct, frozen=True):
    """The number of the archive's mark that a node is known to have saved."""

    node: int
    mark: int


class ArchiveGap(msgspec.Struct, frozen=True):
    """Moments of a state machine that the retention rules keep, but that cannot be restored."""

    machine: str
    group: GroupId
    start: Micros
    end: Micros


class ArchiveHealth(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an archiver's last check of the files in the archive."""

    confirmed_seconds: float | None = None
    since: Micros = 0
    gaps: tuple[ArchiveGap, ...] = ()


class ArchiveReport(msgspec.Struct, frozen=True, kw_only=True):
    """What an archiver tells every member, each second."""

    cluster: ClusterId
    archive: int
    place: str = ""
    archiver: int = 0
    host: str = ""
    runs: bool = False
    cannot_write: bool = False
    trouble: str = ""
    lag_seconds: float | None = None
    groups: tuple[ArchivedGroup, ...] = ()
    ended: bool = False
    last_group: int | None = None
    mark: int = 0
    witnesses: tuple[Witness, ...] = ()
    health: ArchiveHealth | None = None
    single_run: bool = False


class ArchiveAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """A node's answer to a report."""

    chosen: int
    members: tuple[str, ...]
    membership_index: Index
    groups: tuple[GroupId, ...]
    group_changes: int
    running: bool = False
    node: int = 0
    saved_mark: int = 0
    heard_mark: int = 0
    since: Micros = 0


class ArchiveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """An archive, as a node knows it."""

    archive: int
    place: str
    lag_seconds: float
    host: str
    standing_by: int
    trouble: str
    confirmed_seconds: float | None = None
    gaps: tuple[ArchiveGap, ...] = ()
    last_host: str = ""
