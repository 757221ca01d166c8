"""`SkippedChecks`: the checks that a node could not run. A check that cannot run has not passed."""

from typing import NamedTuple

from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId
from raftlog.transport.peer.connection_log import WARNING, OnEvent
from raftlog.util.log_events import LogEvent

_MAX_CAUSE_LENGTH = 1000
"""Max characters of a cause, which may quote an exception of a user's class."""


class SkippedCheck(NamedTuple):
    """A check whose last attempt gave no verdict."""

    name: str
    group: GroupId | None
    """None for a check of the whole node."""
    cause: str

    @property
    def warning(self) -> str:
        """The sentence for operators."""
        return f"the check {self.name} could not run: {self.cause} (`raftlog docs metrics#skipped-checks`)"


class SkippedChecks:
    """Collects a node's skipped checks for the status, the console and the metrics. Any thread may report.

    Example:
        try:
            compare()
        except OSError as error:
            skipped_checks.report("state_comparison", str(error), group)
        else:
            skipped_checks.clear("state_comparison", group)
    """

    def __init__(self, on_event: OnEvent) -> None:
        self._on_event = on_event
        self._checks: dict[tuple[str, GroupId | None], SkippedCheck] = {}

    def report(self, name: str, cause: str, group: GroupId | None = None) -> None:
        """Show that a check could not run, until `clear` is called. Only a new cause is logged.

        `name` is a label in the metrics, so it must be a constant. `raftlog docs metrics` lists the names.
        """
        check = SkippedCheck(name, group, cause[:_MAX_CAUSE_LENGTH])
        if self._checks.get((name, group)) != check:
            self._checks[name, group] = check
            fields = {} if group is None else {"group": group}
            self._on_event(
                check.warning, {"kind": LogEvent.CHECK_SKIPPED, "check": name, **fields, **WARNING}
            )

    def clear(self, name: str, group: GroupId | None = None) -> SkippedCheck | None:
        """Record that a check has run, whatever its verdict, or is no longer needed. Return its report, if any."""
        return self._checks.pop((name, group), None)

    def update(self, name: str, cause: str) -> None:
        """Report a check of the whole node, or clear the check if `cause` is empty."""
        if cause:
            self.report(name, cause)
        else:
            self.clear(name)

    def clear_group(self, group: GroupId) -> None:
        """Clear the checks of a replica that has left the node."""
        for name, _ in list(self._checks):
            self.clear(name, group)

    def current(self, listed: GroupList) -> list[SkippedCheck]:
        """Return the skipped checks, oldest first, except those of removed groups."""
        checks = list(self._checks.values())
        return [check for check in checks if check.group is None or not listed.was_removed(check.group)]
