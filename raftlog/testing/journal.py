"""`MemoryJournal`, the `Journal` of a simulated disk."""

from random import Random

import xxhash

from raftlog.storage.disk import DiskError


class MemoryJournal:
    """A `Journal` in memory. Its calls take no time and draw nothing from the simulation's random numbers."""

    def __init__(self, files: dict[int, bytes] | None = None) -> None:
        self.files = {number: bytearray(content) for number, content in (files or {}).items()}
        self.error = ""
        """While not empty, appends and syncs fail with this text."""
        self._durable = {number: len(content) for number, content in self.files.items()}

    async def numbers(self) -> list[int]:
        return sorted(self.files)

    async def read(self, number: int) -> bytes:
        return bytes(self.files[number])

    def append(self, number: int, content: bytes) -> None:
        self._check()
        self.files.setdefault(number, bytearray()).extend(content)

    async def sync(self) -> None:
        self._check()
        self._durable = {number: len(content) for number, content in self.files.items()}

    async def remove(self, number: int) -> None:
        self._check()
        self.files.pop(number, None)

    def after_kill(self) -> MemoryJournal:
        """Return the journal as the next process finds it. This object accepts no more writes."""
        survivor = MemoryJournal()
        survivor.files, survivor._durable, self.error = self.files, self._durable, "the process has ended"
        return survivor

    def after_crash(self) -> MemoryJournal:
        """Return the journal after a power failure, which cuts each file somewhere in its unsynced part."""
        self.error, files = "the disk has no power", {}
        for number, content in self.files.items():
            random = Random(xxhash.xxh3_64_intdigest(content))
            files[number] = bytes(content[: random.randint(self._durable.get(number, 0), len(content))])
        return MemoryJournal(files)

    def _check(self) -> None:
        if self.error:
            raise DiskError(self.error)
