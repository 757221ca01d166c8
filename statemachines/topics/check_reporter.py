"""`CheckReporter`, which shows a front end's failing checks in `raftlog status` and the metrics."""

import asyncio
from collections.abc import Container, Iterator
from contextlib import contextmanager

from raftlog import CallError, MachineError, OwnNode

_GRACE_SECONDS = 20.0
"""How long a periodic check may fail unreported. An election causes shorter failures."""


class CheckReporter:
    """Reports one check as skipped while the check fails in any log. List its name in `KNOWN_CHECKS`.

    A check that consists of several jobs in one log passes the job's number as `log`.

    Example:
        retention = CheckReporter(node, "topic_retention")
        with retention.attempt(log):
            await expire_records(log)
    """

    def __init__(self, node: OwnNode, name: str) -> None:
        self._node = node
        self._name = name
        self._failing_since: dict[int, float] = {}
        self._causes: dict[int, str] = {}

    @contextmanager
    def attempt(self, log: int = 0) -> Iterator[None]:
        """Suppress a failed call, which the caller's next round retries. Report the failure if it lasts."""
        try:
            yield
        except (CallError, MachineError, TimeoutError) as error:
            now = asyncio.get_running_loop().time()
            if now - self._failing_since.setdefault(log, now) >= _GRACE_SECONDS:
                self.set_cause(str(error) or "a call timed out", log)
        else:
            self._failing_since.pop(log, None)
            self.set_cause("", log)

    def set_cause(self, cause: str, log: int = 0) -> None:
        """Report why the check fails in a log. An empty cause withdraws the log's report."""
        if cause:
            self._causes[log] = cause
        elif self._causes.pop(log, None) is None:
            return
        if self._causes:
            self._node.report_skipped_check(self._name, self._causes[min(self._causes)])
        else:
            self._node.clear_skipped_check(self._name)

    def keep_only(self, logs: Container[int]) -> None:
        """Forget the failures in other logs, which this node no longer checks."""
        for log in sorted({*self._failing_since, *self._causes}):
            if log not in logs:
                self._failing_since.pop(log, None)
                self.set_cause("", log)
