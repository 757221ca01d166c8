"""`WatchMemory`, which limits the memory of all watched queries of a node."""

from typing import Final

MAX_BYTES = 160 << 20
"""The memory for all watches of a node: their arguments, what they have read, and their kept results."""
_GENEROUS_BYTES = 64 << 20
"""Until this much is used, a watch may take more than `_SMALL_BYTES`. The rest suffices for a full node's watches."""
_SMALL_BYTES: Final = 2048
_READ_SHARE: Final = 128
"""The reads of one query get the spare memory divided by this number."""


class WatchMemory:
    """The memory account that the watches of all replicas of a node share.

    As it fills, large results are no longer kept and reads are recorded more coarsely. When it is full, polls are
    rejected.
    """

    def __init__(self) -> None:
        self.used = 0

    def admits(self, size: int, *, is_new: bool) -> bool:
        """Return whether a poll fits. Established watchers have a little more room than new watchers."""
        return self.used + size <= MAX_BYTES + (0 if is_new else MAX_BYTES // 20)

    def room_for_result(self) -> int:
        return self._room(_GENEROUS_BYTES - self.used)

    def room_for_reads(self) -> int:
        return self._room((_GENEROUS_BYTES - self.used) // _READ_SHARE)

    def _room(self, spare: int) -> int:
        return min(max(spare, _SMALL_BYTES), MAX_BYTES - self.used)
