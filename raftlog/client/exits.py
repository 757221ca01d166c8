"""Calls a function when this process ends, also in workers that end without running `atexit`."""

import atexit
import sys
from collections.abc import Callable

from raftlog.transport.forks import fork_count


class AtExit:
    """Calls `work` at the regular end of each process that has called `arm`; perhaps more than once."""

    def __init__(self, work: Callable[[], None]) -> None:
        """Make it at import: handlers that a program registers later run before it, and may still use its clients."""
        self._work = work
        self._armed_at: int | None = None
        atexit.register(work)

    def arm(self) -> None:
        """Workers of `multiprocessing` and of Celery end with `os._exit`, and have hooks of their own."""
        if self._armed_at == fork_count():
            return
        self._armed_at = fork_count()
        processes = sys.modules.get("multiprocessing.process")
        if processes is not None and processes.parent_process() is not None:
            from multiprocessing.util import Finalize

            Finalize(None, self._work, exitpriority=-100)
        if (signals := sys.modules.get("celery.signals")) is not None:
            signals.worker_process_shutdown.connect(self._on_signal, weak=False)

    def _on_signal(self, **_: object) -> None:
        self._work()
