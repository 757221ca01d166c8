"""The contents of a simulated disk: page cache, durable sectors, and every state that a power failure may leave.

The crash model:

- A write reaches the page cache at once. Until a sync covers it, each 512-byte sector may or may not have reached
  the disk, independently, and in any version written since the last sync.
- Each creation, rename and removal is kept or lost independently until the directory is synced.
- An allocated file's length and zeros become durable with its name.
- The sectors of a failed sync stay volatile: later syncs do not cover them unless they are written again.
"""

from collections.abc import Iterator, Sequence
from itertools import islice, product
from random import Random
from typing import TypeAlias

import msgspec
import xxhash

from raftlog.storage.disk import SECTOR


class Allocated(msgspec.Struct, frozen=True):
    """A file was created, full of zeros."""

    name: str
    size: int


class Linked(msgspec.Struct, frozen=True):
    """A durable file from another directory was hard-linked into this directory."""

    name: str
    content: bytes


class Wrote(msgspec.Struct, frozen=True):
    """Bytes reached the page cache."""

    name: str
    offset: int
    content: bytes


class Synced(msgspec.Struct, frozen=True):
    """A file's contents became durable."""

    name: str


class SyncFailed(msgspec.Struct, frozen=True):
    """A file's sync failed, and the page cache now considers the unwritten sectors clean."""

    name: str


class Renamed(msgspec.Struct, frozen=True):
    """A file was renamed, replacing any file with the new name."""

    old: str
    new: str


class NameRemoved(msgspec.Struct, frozen=True):
    """A file was removed from the directory."""

    name: str


class NamesSynced(msgspec.Struct, frozen=True):
    """The directory was synced, which made all creations, renames and removals durable."""


DiskEvent: TypeAlias = Allocated | Linked | Wrote | Synced | SyncFailed | Renamed | NameRemoved | NamesSynced


class Inode:
    """One simulated file: its content in the page cache and its durable content.

    Invariant: outside the sectors in `pending`, the cache equals the durable content.
    """

    def __init__(self, content: bytes | bytearray) -> None:
        self.cache = bytearray(content)
        self.durable = bytearray(content)
        self.pending: dict[int, list[bytes]] = {}
        """By sector: the versions written since it was last durable, oldest first."""
        self.stuck: set[int] = set()
        """The sectors of a failed sync, which later syncs do not cover."""

    def read(self, offset: int, length: int) -> bytes:
        """Read from the page cache."""
        return bytes(memoryview(self.cache)[offset : offset + length])

    def write(self, offset: int, content: bytes) -> None:
        """Write to the page cache, and record the new version of each sector touched."""
        assert offset + len(content) <= len(self.cache), (
            f"a write ends at {offset + len(content)} of {len(self.cache)}"
        )
        self.cache[offset : offset + len(content)] = content
        for sector in range(offset // SECTOR, -(-(offset + len(content)) // SECTOR)):
            version = bytes(self.cache[sector * SECTOR : (sector + 1) * SECTOR])
            self.pending.setdefault(sector, []).append(version)
            self.stuck.discard(sector)

    def sync(self) -> None:
        """Make the cache durable, except sectors of a sync that failed earlier."""
        for sector in [sector for sector in self.pending if sector not in self.stuck]:
            self.put(sector, self.pending.pop(sector)[-1])

    def put(self, sector: int, version: bytes) -> None:
        """Make one version of a sector durable."""
        self.durable[sector * SECTOR : sector * SECTOR + len(version)] = version


class DiskContents:
    """All files of one simulated disk, including the changes that are not durable yet."""

    def __init__(self, files: dict[str, bytes] | None = None) -> None:
        self.names: dict[str, Inode] = {name: Inode(content) for name, content in (files or {}).items()}
        self._durable_names = dict(self.names)
        self._changes: list[DiskEvent] = []
        self._inode_by_change: dict[int, Inode] = {}

    def perform(self, event: DiskEvent) -> None:
        """Apply one event to the disk's contents."""
        match event:
            case Allocated(name=name, size=size):
                self._make(event, name, bytes(size))
            case Linked(name=name, content=content):
                self._make(event, name, content)
            case Wrote(name=name, offset=offset, content=content):
                self.names[name].write(offset, content)
            case Synced(name=name):
                self.names[name].sync()
            case SyncFailed(name=name):
                self.names[name].stuck.update(self.names[name].pending)
            case Renamed(old=old, new=new):
                inode = self.names[new] = self.names.pop(old)
                self._inode_by_change[len(self._changes)] = inode
                self._changes.append(event)
            case NameRemoved(name=name):
                del self.names[name]
                self._changes.append(event)
            case NamesSynced():
                self._durable_names = dict(self.names)
                self._changes.clear()
                self._inode_by_change.clear()

    def _make(self, event: DiskEvent, name: str, content: bytes) -> None:
        assert name not in self.names, f"{name} exists"
        self._inode_by_change[len(self._changes)] = self.names[name] = Inode(content)
        self._changes.append(event)

    def contents(self) -> dict[str, bytes]:
        """Return the content of every file as a program would read it, including unsynced writes."""
        return {name: bytes(inode.cache) for name, inode in sorted(self.names.items())}

    def fingerprint(self) -> int:
        """Return a hash of all file names and contents."""
        hasher = xxhash.xxh3_64()
        for name, content in self.contents().items():
            hasher.update(f"{name}:{len(content)}:".encode() + content)
        return hasher.intdigest()

    @property
    def volatile(self) -> list[str]:
        """Descriptions of the changes that a power failure could still undo: unsynced sectors and names."""
        dirty = {name: sorted(inode.pending) for name, inode in sorted(self.names.items()) if inode.pending}
        return [f"{name} sectors {sectors}" for name, sectors in dirty.items()] + [
            str(change) for change in self._changes
        ]

    def flip(self, name: str, bit: int) -> None:
        """Flip one bit of a file, both in the cache and on disk, as corruption does."""
        inode = self.names[name]
        for content in (inode.cache, inode.durable):
            content[bit // 8] ^= 1 << bit % 8

    def replace(self, name: str, offset: int, content: bytes) -> None:
        """Overwrite bytes of a file, both in the cache and on disk, as corruption does."""
        inode = self.names[name]
        inode.cache[offset : offset + len(content)] = content
        inode.durable[offset : offset + len(content)] = content

    def lose(self, name: str) -> None:
        """Make a file disappear from the directory, as corruption does."""
        del self.names[name]
        self._durable_names.pop(name, None)

    # ----------------------------------------------------------------------------------- power failures

    def after_crash(self, random: Random) -> DiskContents:
        """Return a random state that a power failure could leave now."""
        keep_mask = [random.random() < 0.5 for _ in self._changes]
        names = self._names_with(keep_mask)
        return self._state(
            names, {id(inode): _random_sectors(inode, random) for _, inode in sorted(names.items())}
        )

    def worst_crash(self) -> DiskContents:
        """Return the state after a power failure that loses every unsynced change."""
        return self._state(self._names_with([False] * len(self._changes)), {})

    def crash_states(self, random: Random, *, max_states: int) -> Iterator[DiskContents]:
        """Yield up to `max_states` states that a power failure could leave now, or all of them if there are few.

        If there are many, edge cases come first (nothing kept, everything kept, each prefix and suffix, each single
        sector lost or kept), followed by random states.
        """
        return islice(self._crash_states(random, max_states), max_states)

    def _crash_states(self, random: Random, max_states: int) -> Iterator[DiskContents]:
        for keep_mask in _subsets(len(self._changes), random, max_states):
            names = self._names_with(keep_mask)
            inodes = list({id(inode): inode for _, inode in sorted(names.items())}.values())
            dirty = [(inode, sector) for inode in inodes for sector in sorted(inode.pending)]
            for choice in _subsets(len(dirty), random, max_states):
                yield self._state(names, _surviving_sectors(dirty, choice, random))

    def _names_with(self, keep_mask: Sequence[bool]) -> dict[str, Inode]:
        names = dict(self._durable_names)
        for index, (change, keep) in enumerate(zip(self._changes, keep_mask, strict=True)):
            match change:
                case Allocated(name=name) | Linked(name=name) if keep:
                    names[name] = self._inode_by_change[index]
                case Renamed(old=old, new=new) if keep:
                    names[new] = self._inode_by_change[index]
                    if names.get(old) is self._inode_by_change[index]:
                        del names[old]
                case NameRemoved(name=name) if keep:
                    names.pop(name, None)
                case _:
                    pass
        return names

    def _state(self, names: dict[str, Inode], choices: dict[int, dict[int, bytes]]) -> DiskContents:
        state = DiskContents()
        for name, inode in sorted(names.items()):
            state.names[name] = Inode(inode.durable)
            for sector, version in choices.get(id(inode), {}).items():
                state.replace(name, sector * SECTOR, version)
        state.perform(NamesSynced())
        return state


def _subsets(size: int, random: Random, max_count: int) -> Iterator[tuple[bool, ...]]:
    """Yield masks of which of `size` changes are kept: all masks if few, else edge cases and endless random masks."""
    if size <= 4 or 1 << size <= max_count:
        yield from product((False, True), repeat=size)
        return
    keep_none, keep_all = (False,) * size, (True,) * size
    yield keep_none
    yield keep_all
    for index in range(size):
        yield (True,) * index + (False,) * (size - index)  # a prefix
        yield (False,) * index + (True,) * (size - index)  # a suffix: written in another order
        yield (*keep_all[:index], False, *keep_all[index + 1 :])  # the middle missing
        yield (*keep_none[:index], True, *keep_none[index + 1 :])
    while True:
        yield tuple(random.random() < 0.5 for _ in range(size))


def _surviving_sectors(
    dirty: list[tuple[Inode, int]], keep_mask: Sequence[bool], random: Random
) -> dict[int, dict[int, bytes]]:
    chosen: dict[int, dict[int, bytes]] = {}
    for (inode, sector), keep in zip(dirty, keep_mask, strict=True):
        if keep:
            versions = inode.pending[sector]
            # Prefer the newest version, because older versions rarely survive on real disks.
            version = versions[-1] if random.random() < 0.75 else random.choice(versions)
            chosen.setdefault(id(inode), {})[sector] = version
    return chosen


def _random_sectors(inode: Inode, random: Random) -> dict[int, bytes]:
    keep_probability = random.choice((0.0, 0.5, 0.9, 1.0))
    return {
        sector: random.choice(versions)
        for sector, versions in sorted(inode.pending.items())
        if random.random() < keep_probability
    }
