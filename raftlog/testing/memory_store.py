"""`MemoryStore`: an in-memory replacement for an archive's directory or bucket."""

from collections.abc import Sequence

from raftlog.recovery.archive.errors import FileMissing


class MemoryStore:
    """A `Store` that keeps its files in a dict. It is deterministic and never fails; wrap it to inject faults."""

    def __init__(self, place: str = "memory://archive") -> None:
        self.place = place
        self.files: dict[str, bytes] = {}
        """Contents by name. Tests change this dict to lose or damage files."""

    def create(self, name: str, content: bytes) -> bool:
        if name in self.files:
            return False
        self.files[name] = content
        return True

    def read(self, name: str) -> bytes:
        try:
            return self.files[name]
        except KeyError:
            raise FileMissing(f"{self.place}/{name} is missing") from None

    def names(self, folder: str) -> list[str]:
        return sorted(name for name in self.files if name.startswith(folder))

    def remove(self, names: Sequence[str]) -> None:
        for name in names:
            self.files.pop(name, None)
