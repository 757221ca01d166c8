"""The names and contents of an archive's files. A file is written once, whole, and never changed.

    archive.json                                            `Identity`
    marks/<number>-<archiver>.json.zst                      `Mark`; the highest counts
    forgotten/<from time>-<until time>[-<machine>]          empty: nothing of that time is kept
    code/<fingerprint>.zst                                  the sources of a class: a map of file names to contents
    groups/<group>/entries/<first>-<last>-<time>-<time>.zst entries, with the log times of the first and the last
    groups/<group>/gaps/<first>-<last>                      empty: no node had these entries any more
    groups/<group>/snapshots/<index>-<time>-<taken>.json.zst    `SnapshotInfo`, written after its parts
    groups/<group>/parts/<name>.zst                         a snapshot's manifest or part, named as on a node
    checksums/<name of an encrypted file>.<checksum>        empty: the file was written with this xxh3-128

Numbers have 20 decimal digits, and times are microseconds since 1970. `.zst` is Zstandard with checksums. A file of
entries has one or more frames, each a `Batch` in MessagePack. Files of entries may overlap, which is harmless because
committed entries are the same on every node.

In an encrypted archive, code, entries and parts are age files, and end with `.zst.age`. The other files contain no
user data. They are all that an archiver needs to resume and to apply retention, since it has no secret key. A part
that already exists for other keys is written again as `<name>.<fingerprint of the keys>`, and encrypted sources are in
a folder named after that fingerprint. `SnapshotInfo` has the names in use.

A checksum covers the stored bytes, so that an encrypted file can be verified without a key. The checksum is written
before its file, and is part of a name, so neither a crash nor a second archiver leaves a file without its checksum.
An old file may have no checksum.

The archive of a cluster that uses placement has format 2. The files are the same, and each shard is a group.

Once the cluster has begun a split, the format is 3: a replay must skip the commands that a seal has rejected.
A child's history begins with its first snapshot, and `Mark.splits` relates parents and children.
"""

import re
from typing import Final, NamedTuple, Self

import msgspec
import xxhash

from raftlog.core.digests import Origin
from raftlog.core.entry import CommandId, Entry
from raftlog.core.ids import ClusterId, GroupId, Index, Micros
from raftlog.core.membership import Membership
from raftlog.core.split import Split
from raftlog.core.topology import GroupName

FORMAT: Final = 1
PLACED_FORMAT: Final = 2
SPLIT_FORMAT: Final = 3
IDENTITY: Final = "archive.json"
MARKS, FORGOTTEN, CODE = "marks/", "forgotten/", "code/"
CHECKSUMS: Final = "checksums/"
FOREVER: Final[Micros] = 253_370_764_800_000_000
"""A time in the year 9999, which stands for an open end."""

_FILE_NAME = re.compile(
    r"""marks/\d{20}-\w+\.json\.zst
    | forgotten/\d{20}-\d{20}[\w.-]*
    | code/(\w+/)?\w+\.zst(\.age)?
    | groups/\d+/(entries/[\d-]+|parts/\w[\w.-]*)\.zst(\.age)?
    | groups/\d+/(gaps/[\d-]+|snapshots/[\d-]+\.json\.zst)
    | checksums/(\w+/)+\w[\w.-]*\.age\.[0-9a-f]{32}""",
    re.VERBOSE | re.ASCII,
)
_NUMBERS = re.compile(r"\d{20}(?:-\d{20})*(?=$|[.-])")


class Identity(msgspec.Struct, frozen=True, kw_only=True):
    """The content of `archive.json`: the ids of the archive and its cluster, each as 16 hexadecimal digits."""

    format: int
    id: str
    cluster: str
    encrypted: bool

    @property
    def cluster_id(self) -> ClusterId:
        """The cluster's id as an integer."""
        return ClusterId(int(self.cluster, 16))


class Checkpoint(msgspec.Struct, frozen=True):
    """A node's running digest of command results after the last entry of a batch. Replays are verified against it."""

    digest: int
    origin: Origin
    """The identity of the code and the history that produced the digest. Only equal origins are comparable."""


class Batch(msgspec.Struct, frozen=True):
    """Consecutive log entries from one response of one node."""

    entries: list[Entry]
    checkpoint: Checkpoint | None = None
    skipped: tuple[CommandId, ...] = ()
    """The commands in these entries that operators had told the cluster to skip."""


class SnapshotInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The description of an archived snapshot, and of the code that the entries after it need."""

    name: str
    """The state machine's name."""
    classes: tuple[str, ...]
    """The name of the state machine's class, followed by the names of its base classes."""
    spec: str
    release: str
    sources: str
    """The fingerprint that names the class's sources in `code/`. Empty if no sources are archived."""
    origin: Origin
    command_version: int
    parts: tuple[str, ...]
    """The names of the manifest and then the parts. Empty for the initial state before the first entry."""
    size: int
    birth: Membership | None = None
    """The group's initial membership. Set only for the initial state."""
    previous: str = ""
    """The file name of the previous snapshot."""
    keys: str = ""
    """The `Keys.fingerprint` of the parts and sources. Empty if unencrypted, or not recorded."""
    shards: int = 0
    """The number of shards of the state machine, or 0 if it is not sharded."""
    code: str = ""
    """The id of the user's code that runs the next entry. Empty if the log names none."""
    switched_at: Index = 0
    """The index of the switch to `code`. A snapshot from a deployment directly precedes that switch."""

    @property
    def machine(self) -> str:
        """The name of the state machine's class."""
        return self.classes[0]


class GroupMark(msgspec.Struct, frozen=True, kw_only=True):
    """The archiver's progress with one group."""

    name: str = ""
    index: Index = 0
    time: Micros = 0
    """The log time of the entry at `index`."""
    complete_until: Micros = 0
    """No entry after `index` was acknowledged before this time."""
    snapshot: str = ""
    """The file name of the group's newest snapshot."""
    left_out: bool = False
    """Whether the group is deliberately excluded from the archive."""
    ended: bool = False
    """Whether the group was removed from the cluster."""
    checksum: int = 0
    """The checksum of the entry at `index`; 0 if unknown."""
    ended_at: Micros = 0
    """When the group was removed, at the latest. The time from `complete_until` to here is a gap."""
    since: Micros = 0
    """The time from which the archive should have the group. 0: from `Mark.since`. FOREVER: from its next snapshot."""
    birth: Index = 0
    """The index of the first snapshot of a split's child, whose log has no entries up to there."""


class Mark(msgspec.Struct, frozen=True, kw_only=True):
    """The archiver's progress record, written every few seconds. The files of entries may be ahead of it."""

    groups: dict[GroupId, GroupMark] = {}
    thinned_until: Micros = 0
    """The time before which retention has removed all moments except those in `kept`."""
    kept: tuple[Micros, ...] = ()
    """The moments before `thinned_until` that retention has kept."""
    missed: tuple[Micros, ...] = ()
    """The moments that a retention rule asks for, but that were in a gap when retention reached them."""
    witnesses: dict[int, int] = {}
    """The number of a progress mark that each node has saved, by node id. A cloned node has an older number."""
    single_run: bool = False
    """Whether an archiver with `--once` wrote this record."""
    last_group: int | None = None
    """The highest group id that the cluster had assigned. None if the mark does not record it."""
    since: Micros = 0
    """When the archive first had all groups. Missing moments from then on are gaps."""
    identity: Identity | None = None
    """A copy of `archive.json`, from which an archiver restores that file."""
    scrubbed: str = ""
    """The last file whose content an archiver has checked."""
    damaged: tuple[str, ...] = ()
    """The files whose content an archiver found to be corrupt."""
    splits: tuple[Split, ...] = ()
    """The splits that have started children, including those of removed state machines."""


class EntriesFile(NamedTuple):
    """The index range and time range in the name of a file of entries."""

    first: Index
    last: Index
    first_time: Micros
    last_time: Micros


class SnapshotFile(NamedTuple):
    """The index and times in the name of a `SnapshotInfo` file."""

    last: Index
    time: Micros
    """The log time of the entry at `last`."""
    taken: Micros
    """No entry after `last` was acknowledged before this time."""


class Gap(NamedTuple):
    """A range of log indexes that is missing from the archive, both ends included."""

    first: Index
    last: Index


class ForgottenRange(NamedTuple):
    """A time range that the archive must not keep, both ends included."""

    start: Micros
    end: Micros
    machine: str
    """The name of the affected state machine or shard. Empty if all state machines are affected."""

    @property
    def file(self) -> str:
        """The name of the empty file that records this range."""
        return f"{FORGOTTEN}{numbered(self.start, self.end)}{f'-{self.machine}' if self.machine else ''}"

    @classmethod
    def of_file(cls, name: str) -> Self | None:
        """Parse the name of a file in `forgotten/`. Return None for a file that another program put there."""
        match = re.fullmatch(
            r"(\d{20})-(\d{20})(?:-([a-z][a-z0-9_-]*(?:\.\d+)?))?", name.removeprefix(FORGOTTEN)
        )
        return None if match is None else cls(int(match[1]), int(match[2]), match[3] or "")

    def applies_to(self, name: str) -> bool:
        """Return whether this range applies to the state machine or shard with this name."""
        # A split renames `carts.3` to `carts~4.3`.
        parts = GroupName.parse(name)
        return self.machine in ("", parts.machine_name, parts.public)

    def leaves_out(self, name: str) -> bool:
        """Return whether this range names a state machine or shard, and has no end."""
        return bool(self.machine) and self.applies_to(name) and self.end == FOREVER

    def overlaps(self, machine: str, start: Micros, end: Micros) -> bool:
        """Return whether this range applies to a state machine and overlaps the time from `start` to `end`."""
        return self.applies_to(machine) and self.start <= end and start <= self.end

    def covers_snapshot(self, machine: str, snapshot: SnapshotFile) -> bool:
        """Return whether a snapshot holds a state that existed only within this range."""
        return self.overlaps(machine, snapshot.time, snapshot.time) and snapshot.taken <= self.end


def folder(group: GroupId, kind: str = "") -> str:
    """Return the path of a group's folder or subfolder, such as `groups/2/entries/`."""
    return f"groups/{group}/{kind}{'/' if kind else ''}"


def is_archive_file(name: str) -> bool:
    """Return whether archivers write such a name into the folders of an archive."""
    return _FILE_NAME.fullmatch(name) is not None


def is_encrypted(name: str) -> bool:
    """Return whether a name belongs to an encrypted file."""
    return name.endswith(".age")


def checksum_name(name: str, content: bytes) -> str:
    """Return the name of the empty file that records the checksum of a file's stored bytes."""
    return f"{CHECKSUMS}{name}.{xxhash.xxh3_128_hexdigest(content)}"


def checksummed_file(checksum: str) -> str:
    """Return the name of the file that a `checksum_name` describes."""
    return checksum.removeprefix(CHECKSUMS).rpartition(".")[0]


def numbered(*numbers: int) -> str:
    """Format numbers for a file name: 20 digits each, joined by hyphens."""
    return "-".join(f"{number:020d}" for number in numbers)


def numbers_in(name: str) -> tuple[int, ...]:
    """Return the numbers that a file's base name starts with."""
    match = _NUMBERS.match(name.rpartition("/")[2])
    return () if match is None else tuple(map(int, match[0].split("-")))


def mark_name(number: int, writer: str) -> str:
    """Return the file name of a progress mark. `writer` tells apart two processes that use the same number."""
    return f"{MARKS}{numbered(number)}-{writer}.json.zst"


def highest_mark(names: list[str]) -> int:
    """Return the highest number among these file names of progress marks, or 0."""
    return max((number for name in names for number in numbers_in(name)[:1]), default=0)
