"""`Condition`: something that operators should know about a node, and the names of all conditions.

A component yields its current conditions from a method `conditions`. The status and the console show each sentence,
and the metrics raise a flag for each name, so neither can appear without the other.
"""

from collections.abc import Iterable
from enum import StrEnum, auto
from typing import Protocol

import msgspec

from raftlog.core.ids import GroupId, Micros

NOTICE_SPAN: Micros = 3_600_000_000
"""How long the notice of a past failure lasts."""


class Problem(StrEnum):
    """The conditions that cause an alert if they last. The values are labels of `raftlog_problem`, and never change."""

    # Of a replica.
    CODE_NOT_IN_FORCE = auto()
    CODE_REJECTED = auto()
    FENCED = auto()
    KEY_MISPLACED = auto()
    LOG_INCOMPLETE = auto()
    MIGRATION_FAILED = auto()
    NOT_APPLYING = auto()
    OUTDATED = auto()
    QUERIES_ABANDONED = auto()
    QUERY_CHANGED_STATE = auto()
    QUOTA_NEARLY_FULL = auto()
    REPLAY_DIFFERS = auto()
    REPLAY_UNCONFIRMED = auto()
    RESTORE_DIFFERS = auto()
    SESSIONS_UNRELEASED = auto()
    SNAPSHOTS_FAIL = auto()
    STATES_DIFFER = auto()
    TIMERS_HELD = auto()
    # Of the node.
    CHECK_SKIPPED = auto()
    COPIED_DIRECTORY = auto()
    DISK_FULL = auto()
    DISK_HANGS = auto()
    DISK_SLOW = auto()
    LOG_DAMAGED = auto()
    MACHINE_MISSING = auto()
    RESULTS_UNRECORDED = auto()
    # Of the server.
    MEMORY_LOW = auto()
    RELOAD_FAILED = auto()


class Notice(StrEnum):
    """The conditions that may be intended, or that another alert covers. The values are labels of `raftlog_notice`.

    Notices have their own metric, because installed alert rules fire for every unknown label of `raftlog_problem`.
    """

    # Of a replica.
    CLASS_UNCHECKED = auto()
    CLASS_UNPROTECTED = auto()
    COSTLY_CACHE = auto()
    DEFAULT_VARIES = auto()
    DEPLOYMENT_WAITS = auto()
    FIELD_IGNORED = auto()
    HANDLERS_WAIT = auto()
    HOST_DIFFERS = auto()
    LARGE_ATTRIBUTE = auto()
    STATE_UNVERIFIED = auto()
    TABLES_NEED_SPACE = auto()
    TABLES_REBUILT = auto()
    TIMER_FAILED = auto()
    VALUES_DROPPED = auto()
    # Of the node.
    FOLLOWER_DISK_FULL = auto()
    JOINING = auto()
    REMOVED = auto()
    # Of the server.
    ADDRESS_DIFFERS = auto()
    CERTIFICATE_EXPIRING = auto()
    CONNECTION_LIMIT = auto()
    DISK_FILLS_UP = auto()
    FAILPOINTS_ARMED = auto()
    FRONT_END = auto()
    INTERNAL_ERRORS = auto()
    LAYOUT_DIFFERS = auto()
    SPLIT_TRIAL = auto()
    STARTING = auto()
    SUBSCRIBER_LIMIT = auto()


DEPLOYMENT_NOTICES = frozenset(
    (
        Notice.DEFAULT_VARIES,
        Notice.FIELD_IGNORED,
        Notice.HOST_DIFFERS,
        Notice.STATE_UNVERIFIED,
        Notice.VALUES_DROPPED,
    )
)
"""The notices of nodes that work fully. The cluster's status shows them with the deployments."""
ACKNOWLEDGED = "it has shown a notice: "
"""Begins the text of a notice that `raftlog accept` has ended, as opposed to a difference that it has accepted."""


class Condition(msgspec.Struct, frozen=True):
    """A problem or a notice that holds now."""

    name: Problem | Notice
    sentence: str
    """What has happened and what to do. The sentence is shown after the node's name, so "it" means the node."""
    group: GroupId | None = None
    """None for a condition of the whole node. `NodeReport` fills in the group for a replica's components."""

    def __post_init__(self) -> None:
        # A sentence may quote a user's exception or a file name. With a lone surrogate, no status could be encoded.
        msgspec.structs.force_setattr(
            self, "sentence", self.sentence.encode(errors="backslashreplace").decode()
        )


class Reporter(Protocol):
    """A component that reports conditions."""

    def conditions(self) -> Iterable[Condition]:
        """Yield the conditions that hold now. Every status request calls this on the event loop, so keep it cheap."""
        ...


def impairments(conditions: Iterable[Condition]) -> tuple[str, ...]:
    """Return the distinct sentences of the conditions that keep a node from working fully.

    A standby is not impaired. The cluster's status names standbys with their deployment (`raftlog.admin.deployments`).
    """
    harmless = {Problem.CODE_NOT_IN_FORCE, *DEPLOYMENT_NOTICES}
    impairing = (condition for condition in conditions if condition.name not in harmless)
    return tuple(dict.fromkeys(condition.sentence for condition in impairing))
