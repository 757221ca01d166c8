"""Gives each shard its own range of versions, so that no shard mistakes a foreign version for its own.

A shard's version is the store's counter plus the shard's offset. Offsets differ between the shards of all layouts, and
a child's offset exceeds its parent's. Each offset is below twice the lowest, so the sum of several shards' versions is
above every range. Versions stay below 2**53, which JSON numbers can hold. These numbers are a stored format.
"""

from collections.abc import Sequence

import msgspec

FOREIGN_VERSION = (
    "A shard rejects the versions of other shards and of the whole store: use store_version('{tag}')"
)
_WIDTH = 1 << 38
_FIRST = 2048 * _WIDTH
"""The start of the ranges. With up to 1,024 shards, `shards + shard` is below 2,048."""
_UNBOUNDED = 1 << 62
"""No version or sum is this high, so a bound from here on means "any version"."""


class VersionRange(msgspec.Struct, frozen=True, array_like=True, tag="range"):
    """The versions of one shard."""

    assigned: int
    """The shard's offset."""
    offset: int = 0
    """The offset that the version includes. A shard that no split has created adds it only for a history."""
    gaps: tuple[tuple[int, int], ...] = ()
    """The versions before and after each jump. This shard and its ancestors never had those in between."""

    def has_skipped(self, version: int) -> bool:
        return any(low < version < high for low, high in self.gaps)

    def is_foreign_bound(self, bound: int, current: int) -> bool:
        """Return whether comparing this shard's versions with `bound` is meaningless. A version plus 1 is valid."""
        if self.offset and current + _WIDTH // 2 < bound < _UNBOUNDED:
            return True
        return self.has_skipped(bound) and self.has_skipped(bound - 1)


def offset_of(shard: int, shards: int) -> int:
    """Return a shard's offset. A split at least doubles `shards`, so `shards + shard` never repeats."""
    return _FIRST + (shards + shard) * _WIDTH


def merge_versions(versions: Sequence[int]) -> int:
    """Return the version of several shards together: their sum, which is in no shard's range."""
    # While only one shard has entered its range, the plain sum would lie in that range.
    is_ambiguous = len(versions) > 1 and sum(map(may_be_in_range, versions)) == 1
    return sum(versions) + _FIRST * is_ambiguous


def may_be_in_range(version: int) -> bool:
    """Return whether a version is as high as those in the ranges. A restored store has such versions too."""
    return version >= _FIRST


def is_outside_range(version: int, own: int) -> bool:
    """Return whether the version `own` is in a range, and `version` is not in the same range."""
    return may_be_in_range(own) and abs(version - own) > _WIDTH // 2
