"""Storage errors: a damaged log, an unusable data directory, and entries that were compacted."""

from collections.abc import Collection

import msgspec

from raftlog.core.ids import Index
from raftlog.util.picklable_error import Portable

DAMAGE_ADVICE = (
    "put the directory back as it was when the node last ran, or go on without this node "
    "(an older copy lacks votes and acknowledged entries)"
)
"""Advice for an operator whose log is damaged or lost. The other nodes keep running if they are a quorum."""


QUARANTINE_SUFFIX = ".bad"
"""The suffix of quarantined files, which were found damaged and which nodes never read again."""


def quarantine_name(name: str, taken: Collection[str]) -> str:
    """Return an unused name under which to quarantine a file: `name.bad`, `name.bad2`, and so on."""
    number = 1
    while (candidate := f"{name}{QUARANTINE_SUFFIX}{number if number > 1 else ''}") in taken:
        number += 1
    return candidate


class Damage(msgspec.Struct, frozen=True):
    """A place in a log or snapshot file whose bytes differ from what was synced there."""

    file: str
    offset: int
    """The byte offset in the file."""
    reason: str
    affected: str = ""
    """The groups and entries that may be affected, as far as the rest of the log shows."""

    def __str__(self) -> str:
        affected = f"; affected: {self.affected}" if self.affected else ""
        return f"{self.file} at byte {self.offset}: {self.reason}{affected}"


class DataDamaged(Exception):
    """Durable data is missing or corrupt, in a data directory or in a copy of its data."""


class LogDamaged(Portable, DataDamaged):
    """Synced data is missing or corrupt.

    Unlike a torn tail, damage is never silently truncated, and the node does not vote with a damaged log.
    """

    def __init__(self, damage: Damage, why_unrepairable: str = "") -> None:
        """Describe the damage and, if a repair was considered, the reason why a repair is unsafe."""
        why = f"; it cannot be repaired: {why_unrepairable}" if why_unrepairable else ""
        super().__init__(f"the log is damaged: {damage}{why}; {DAMAGE_ADVICE}")
        self.damage = damage


class StorageRefused(Exception):
    """The node must not use this data directory. The message says why and what to do."""


class SnapshotLost(StorageRefused):
    """The log begins after a snapshot that is missing or damaged, and no other node can replace that snapshot."""


class CompactedLog(Portable, Exception):
    """The requested entries were replaced by a snapshot. The log now begins at index `first`."""

    def __init__(self, first: Index) -> None:
        super().__init__(f"the log begins at {first}: earlier entries are in the snapshot")
        self.first = first
