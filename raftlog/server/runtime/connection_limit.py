"""Limits client connections across all ports of a server, so that the node never runs out of file descriptors."""

import time
from collections.abc import Callable, Iterator

from raftlog.node.reporting.conditions import Condition, Notice
from raftlog.util.process.process_limits import file_limit

MAX_CONNECTIONS = 4_096
"""Max client connections, however high the file limit is. `ServiceLimits` bounds the memory of each."""
RESERVED_FILES = 64
"""File descriptors reserved for the log, snapshots, state machines and streams to peers."""
_RESERVE = 56
"""Connections accepted beyond the limit: for peers, operators, probes, and for telling clients that we are full."""
_MIN_CONNECTIONS = 16
_LOG_SECONDS = 60.0


class ConnectionLimit:
    """Counts client connections across all ports, and rejects those beyond the limit.

    Invariant: `RESERVED_FILES` file descriptors remain for the node, whatever clients do.
    """

    def __init__(self, log: Callable[[str], None] = lambda text: None, *, files: int | None = None) -> None:
        """Derive the limits from `files`, the max number of open files (None: ask the operating system)."""
        self._log = log
        self._files = file_limit() if files is None else files
        available = max(self._files - RESERVED_FILES, _MIN_CONNECTIONS)
        self.max_served = min(MAX_CONNECTIONS, available - min(_RESERVE, available // 3))
        """Max client connections that are served."""
        self.max_accepted = min(available, 2 * MAX_CONNECTIONS)
        """Max connections that one port accepts, including peers and clients that are then rejected."""
        self._ports: list[Callable[[], int]] = []
        self._logged_at = -_LOG_SECONDS

    def add_port(self, count: Callable[[], int]) -> None:
        """Count a port's connections towards the limit. `count` returns their current number."""
        self._ports.append(count)

    @property
    def count(self) -> int:
        """The number of client connections being served."""
        return sum(count() for count in self._ports)

    def has_room_for_probes(self) -> bool:
        """Return whether clients may keep further connections. The other half is for the clients of a failed node."""
        return self.count < self.max_served // 2

    def why_full(self, *, more: int = 1) -> str | None:
        """Return why `more` additional connections cannot be served, or None if they fit.

        Rejections are logged at most once a minute.
        """
        if self.count + more <= self.max_served:
            return None
        if time.monotonic() - self._logged_at >= _LOG_SECONDS:
            self._logged_at = time.monotonic()
            self._log(f"rejects connections: {self._limit_description}")
        return f"this node {self._limit_description}: ask another node, or close some"

    def conditions(self) -> Iterator[Condition]:
        if self.count >= self.max_served:
            yield Condition(
                Notice.CONNECTION_LIMIT, f"it {self._limit_description}, and rejects new connections"
            )

    @property
    def _limit_description(self) -> str:
        limited = self.max_served < MAX_CONNECTIONS
        reason = f" with the {self._files} files it may open (`ulimit -n`)" if limited else ""
        return f"serves {self.max_served} connections of clients, which is all it can{reason}"
