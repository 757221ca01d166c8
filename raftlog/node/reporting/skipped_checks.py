"""`SkippedChecks`: the checks that a node could not run. A check that cannot run has not passed."""

from typing import NamedTuple

from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId
from raftlog.transport.peer.connection_log import WARNING, OnEvent
from raftlog.util.log_events import LogEvent

_MAX_CAUSE_LENGTH = 1000
"""Max characters of a cause, which may quote an exception of a user's class."""

KNOWN_CHECKS = {
    "certificate_expiry": (
        "a certificate that expires soon goes unnoticed",
        "when you renew the certificate",
    ),
    "state_comparison": (
        "a replica whose state has diverged goes unnoticed",
        "at the next comparison, which `raftlog compare` starts",
    ),
    "state_digest": ("a replay that changes the state but no result goes unnoticed", "at the next digest"),
    "replay": (
        "old commands with another outcome under changed code go unnoticed, below feature level 10",
        "with `raftlog dismiss`, or a restart",
    ),
    "class_upgrade": (
        "a changed class that behaves differently goes unnoticed",
        "with `raftlog dismiss`, or a restart",
    ),
    "shard_routes": (
        "a change that sends existing keys to other shards goes unnoticed",
        "with `raftlog dismiss`, or a restart",
    ),
    "class_sources": (
        "the class's sources are not stored, so the next deployment needs a peer's state",
        "at a start that stores them",
    ),
    "snapshot_restore": (
        "a snapshot that your class cannot restore goes unnoticed",
        "at the next snapshot that is checked",
    ),
    "snapshot_files": (
        "damage in the files that a restored state shares with its snapshot goes unnoticed",
        "when a retry succeeds",
    ),
    "archive_lag": (
        "an archive that falls behind goes unnoticed; the node keeps its log up to its size limit",
        "when an archiver reports",
    ),
    "disk_usage": ("the state may fill the disk", "when the class reports its size"),
    "quota": ("a store that approaches its quota goes unnoticed", "when the class reports its usage"),
    "split_trial": (
        "the findings of a trial from before a restart are lost",
        "when the trial's file is written",
    ),
    "disk_space": (
        "a disk that fills up or lacks room for a move or a split goes unnoticed",
        "at the next measurement",
    ),
    "data_directory": (
        "a data directory that was deleted under the running node goes unnoticed",
        "at the next probe",
    ),
    "topic_records": (
        "malformed or keyless records in a topic's new batch go unnoticed",
        "ten minutes after the last such batch",
    ),
    "topic_cleanup": (
        "records that the node could not compact or erase go unnoticed",
        "within 30 s after the records are gone",
    ),
    "topic_retention": (
        "expired records, offsets and transactional ids go unnoticed",
        "at the next successful attempt",
    ),
    "topic_timeouts": (
        "dead consumers and overdue transactions go unnoticed",
        "at the next successful attempt",
    ),
    "topic_compaction": ("partitions that need compaction go unnoticed", "at the next successful attempt"),
    "topic_ages": (
        "idle time is not counted, so records and transactions may stay for longer",
        "at the next successful attempt",
    ),
    "silent_brokers": ("a dead broker that is still listed goes unnoticed", "at the next successful attempt"),
    "record_groups": (
        "a record group without a leader or with undelivered instructions goes unnoticed",
        "at the next successful attempt",
    ),
    "connectors": ("a new, removed or failed connector goes unnoticed", "at the next successful attempt"),
    "unused_connectors": (
        "changes that a database records for a removed connector go unnoticed",
        "at the next successful attempt",
    ),
}
"""For each check of raftlog's own: what happens without the check, and when its warning ends."""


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

        `name` is a label in the metrics, so it must be a constant. List raftlog's own in `KNOWN_CHECKS`.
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
