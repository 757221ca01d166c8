"""`QuotaWatch`: asks a state machine how much of its quota it uses, and warns before writes are rejected."""

from collections.abc import Iterator
from typing import Any

from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.optional.protocols import DiskUsage, QuotaUsage
from raftlog.machine.state_kinds import for_other_threads
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.reporting.skipped_checks import SkippedChecks
from raftlog.util.text import describe_error
from raftlog.util.units import format_size

_WARNING_SHARE = 0.8


class QuotaWatch:
    """Watches the quota of one replica's state machine."""

    def __init__(self, group: GroupId, applier: Applier, skipped_checks: SkippedChecks) -> None:
        self._group = group
        self._applier = applier
        self._skipped_checks = skipped_checks

    def usage(self) -> QuotaUsage | None:
        """Return the state machine's use of its quota, if it has one."""
        # `isinstance` with the protocol `HasQuota` is slow.
        machine: Any = self._applier.machine
        try:
            has_quota = getattr(machine, "report_quota_usage", None) is not None
            usage = for_other_threads(machine).report_quota_usage() if has_quota else None
        except Exception as error:  # noqa: BLE001 - a bug in a user's class must not stop the node
            self._skipped_checks.report(
                "quota", f"report_quota_usage raised {describe_error(error)}", self._group
            )
            return None
        self._skipped_checks.clear("quota", self._group)
        return usage if isinstance(usage, QuotaUsage) else None

    def disk_usage(self) -> DiskUsage | None:
        """Return the state machine's use of the disk, if it observes a limit for that."""
        machine: Any = self._applier.machine
        if not hasattr(type(machine), "_report_disk_usage"):
            return None
        try:
            usage = for_other_threads(machine)._report_disk_usage()
        except Exception as error:  # noqa: BLE001 - a bug in a user's subclass must not stop the node
            self._skipped_checks.report(
                "disk_usage", f"measuring it raised {describe_error(error)}", self._group
            )
            return None
        self._skipped_checks.clear("disk_usage", self._group)
        return None if usage is None else DiskUsage(*usage)

    def conditions(self) -> Iterator[Condition]:
        if (usage := self.usage()) is not None and usage.used >= _WARNING_SHARE * usage.limit:
            sizes = f"{format_size(usage.used)} of its quota of {format_size(usage.limit)}"
            yield Condition(
                Problem.QUOTA_NEARLY_FULL,
                f"the state uses {sizes}, beyond which writes are rejected: {usage.remedy}",
            )
