"""An in-memory archive store whose requests take virtual time and can fail."""

import asyncio
from collections.abc import Callable, Sequence

from jepsen_like.faults import LoseArchive, Skipped
from jepsen_like.sim.node.blocking import wait_for
from jepsen_like.sim.node.context import NodeTierContext
from raftlog.recovery.archive.errors import StoreFailed
from raftlog.recovery.archive.files.format import IDENTITY
from raftlog.testing.memory_store import MemoryStore

_SECONDS = (0.0005, 0.002, 0.02)
_SLOW_SECONDS = (0.02, 0.2, 1.0)
_FAILING_SHARE = 0.3
"""The fraction of writes that fail during the faults `lost-replies` and `conflicts`."""


class FaultyStore:
    """A `Store` for code inside `run_blocking`.

    Between any two file operations, other tasks run and the archiver may be killed. `files` holds the content;
    faults and checks access it directly.
    """

    def __init__(self, context: NodeTierContext, on_change: Callable[[str], None]) -> None:
        """Create an empty store that calls `on_change("create")` or `on_change("remove")` after each change."""
        self._context = context
        self._on_change = on_change
        self._random = context.random_for("store")
        self._memory = MemoryStore()
        self._active_faults: dict[int, str] = {}
        self._damaged: dict[str, bytes] = {}
        self._capacity = 0
        """The number of files that a full store holds."""
        self.place = self._memory.place
        self.files = self._memory.files

    # -- the port

    def create(self, name: str, content: bytes) -> bool:
        self._send_request()
        if "full" in self._active_faults.values() and len(self.files) >= self._capacity:
            raise self._failure("full")
        self._maybe_fail("conflicts")
        is_new = self._memory.create(name, content)
        if is_new and name != IDENTITY:  # whoever opens the archive restores that file from the newest mark
            self._on_change("create")
        self._maybe_fail("lost-replies")
        return is_new

    def read(self, name: str) -> bytes:
        self._send_request()
        return self._memory.read(name)

    def names(self, folder: str) -> list[str]:
        self._send_request()
        return self._memory.names(folder)

    def remove(self, names: Sequence[str]) -> None:
        for name in names:
            self._send_request()
            if self.files.pop(name, None) is not None:
                self._on_change("remove")
        self._maybe_fail("lost-replies")

    def _send_request(self) -> None:
        is_slow = "slow" in self._active_faults.values()
        if is_slow:
            self._context.effects.count("store-slow")
        wait_for(asyncio.sleep(self._random.choice(_SLOW_SECONDS if is_slow else _SECONDS)))
        if "down" in self._active_faults.values():
            raise self._failure("down")

    def _maybe_fail(self, fault_kind: str) -> None:
        if fault_kind in self._active_faults.values() and self._random.random() < _FAILING_SHARE:
            raise self._failure(fault_kind)

    def _failure(self, fault_kind: str) -> StoreFailed:
        self._context.effects.count(f"store-{fault_kind}")
        return StoreFailed(f"{self.place} failed: {fault_kind}")

    # -- faults

    def begin_fault(self, fault: int, kind: str) -> None:
        """Start the `StoreTrouble` fault with this serial number, which lasts until `end_fault`."""
        self._active_faults[fault] = kind
        if kind == "full":
            self._capacity = len(self.files)

    def end_fault(self, fault: int) -> None:
        """End the `StoreTrouble` fault with this serial number."""
        del self._active_faults[fault]

    @property
    def has_damaged_file(self) -> bool:
        """Whether the store still holds a file that `lose` truncated."""
        return any(self.files.get(name) == content for name, content in self._damaged.items())

    def lose(self, fault: LoseArchive) -> str:
        """Delete or truncate archive files, and return a description for the trace.

        Raises:
            Skipped: the archive is empty.
        """
        names = sorted(name for name, content in self.files.items() if content and name != IDENTITY)
        if not names:
            raise Skipped("the archive is empty")
        self._context.effects.count(f"archive-lost-{fault.how}")
        name = IDENTITY if fault.how == "identity" else names[int(fault.place * len(names))]
        match fault.how:
            case "all":
                self.files.clear()
                return "all files"
            case "damage":
                self._damaged[name] = self.files[name] = self.files[name][:-5]
            case _:
                self.files.pop(name, None)
        # The names of parts contain checksums of scratch files, which are not part of the trace.
        return name.rpartition("/")[0] or name
