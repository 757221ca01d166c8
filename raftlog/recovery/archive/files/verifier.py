"""`Verifier`: decides, without a secret key, whether an archived file may be relied on."""

from collections.abc import Callable, Iterable

from raftlog.recovery.archive.errors import FileMissing
from raftlog.recovery.archive.files.archive_files import ArchiveFiles

_AGE_HEADER = b"age-encryption.org/"
ADD_CHECKSUMS = "`raftlog archive verify --key FILE --add-checksums`"


class Verifier:
    """Reads files to verify them, and remembers those that fail. The methods block, and raise StoreFailed."""

    def __init__(self, files: ArchiveFiles, on_damage: Callable[[str], None] = lambda text: None) -> None:
        self._files = files
        self._on_damage = on_damage
        self.damaged: set[str] = set()
        """The names of the files that were found to be corrupt."""
        self.unverifiable: set[str] = set()
        """The names of the encrypted files that had no checksum at the last `refresh`."""
        self.bytes_read = 0

    def refresh(self) -> Verifier:
        """Find the files that have no checksum, and return this verifier."""
        self.unverifiable = self._files.unverifiable()
        return self

    @property
    def suspects(self) -> set[str]:
        """The names of the files that are known to be damaged or unverifiable."""
        return self.damaged | self.unverifiable

    def verify(self, name: str) -> bool:
        """Read a file, and return whether it exists and is proven intact."""
        try:
            content = self._files.store.read(name)
        except FileMissing:
            return False
        self.bytes_read += len(content)
        if self._files.is_intact(name, content):
            self.record_intact(name)
            return True
        may_be_intact = name in self.unverifiable and content.startswith(_AGE_HEADER)
        if not may_be_intact and name not in self.damaged:
            self.damaged.add(name)
            self._on_damage(f"{self._files.store.place}/{name} is damaged")
        return False

    def verify_all(self, names: Iterable[str]) -> bool:
        """Return whether all these files are proven intact. Nothing is read if they include a suspect."""
        ordered = sorted(names)
        return self.suspects.isdisjoint(ordered) and all(map(self.verify, ordered))

    def record_intact(self, name: str) -> None:
        """Record that a file was verified, or written anew."""
        self.damaged.discard(name)
        self.unverifiable.discard(name)
