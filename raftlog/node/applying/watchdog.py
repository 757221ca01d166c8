"""Reports commands and queries that take long while they still run."""

import threading
from collections import Counter
from collections.abc import Callable, Sequence
from types import TracebackType
from typing import Final, Self

from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.reports import Running

CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks."""
CHECKS_BEFORE_REPORT: Final = 2
"""Looks at the same command or query after which it is named, and again each time that it has taken twice as long."""


class Watchdog:
    """Watches a node's appliers from a thread while entered, so that even one that blocks the event loop is named."""

    def __init__(
        self, appliers: Callable[[], Sequence[Applier]], on_slow: Callable[[str, float], None]
    ) -> None:
        """Both are called in the other thread; `on_slow` is told what runs and for how many seconds."""
        self._appliers = appliers
        self._on_slow = on_slow
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="watchdog", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        self._thread.join()

    def _watch(self) -> None:
        seen: Counter[tuple[GroupId, Running]] = Counter()
        while not self._ended.wait(CHECK_INTERVAL):
            before, seen = seen, Counter()
            for applier in self._appliers():
                if (running := applier.running) is None:
                    continue
                checks = before[applier.group, running]
                seen[applier.group, running] = checks + 1
                if checks >= CHECKS_BEFORE_REPORT and checks & (checks - 1) == 0:
                    self._on_slow(applier.running_text, checks * CHECK_INTERVAL)
