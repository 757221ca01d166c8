"""`LocalFailure`, with which a state machine stops its replica instead of returning a result."""

from typing import Final

LIBRARY_REMEDY: Final = "check this node's SQLite library (`raftlog docs installing`)"
"""Part of the text of a failure that does not point to the disk. Failures pass between threads as text."""
SHORTAGE_REMEDY: Final = "check this node's limits on open files and memory"
"""Part of the text of a `Shortage`, which does not point to the disk either."""


class LocalFailure(BaseException):
    """A resource of this node, such as its disk, failed during a command that is not at fault.

    This is not an `Exception`, so that `except Exception` in the user's code does not swallow it.
    """

    is_rolled_back = False
    """Whether the command has certainly left the state unchanged, so that queries may still read the state."""


class Shortage(LocalFailure):
    """A file cannot be read now, because open files or memory have run out. The file is not damaged."""

    @classmethod
    def of(cls, error: OSError) -> Shortage:
        return cls(f"a file of the tables cannot be used now ({error.strerror}; {SHORTAGE_REMEDY})")


def with_disk_remedy(failure: object, remedy: str) -> str:
    """Return a failure's text followed by advice about the disk, unless the text has another remedy."""
    text = str(failure)
    return text if LIBRARY_REMEDY in text or SHORTAGE_REMEDY in text else f"{text}{remedy}"
