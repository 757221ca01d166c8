"""`Condition`: something that operators should know about a node, and the names of all conditions.

A component yields its current conditions from a method `conditions`. The status and the console show each sentence,
and the metrics raise a flag for each name, so neither can appear without the other.

The docstring of each name is its entry in `raftlog.server.monitoring.catalogue`.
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
    """The node has other code than a group's code in force, which is normal during a rolling restart."""
    CODE_REJECTED = auto()
    """The node's code cannot take over the state."""
    FENCED = auto()
    """The state differs from a quorum's, and serves no queries."""
    KEY_MISPLACED = auto()
    """A shard stores a key that it does not own."""
    LOG_INCOMPLETE = auto()
    """The log has lost entries that other nodes must restore."""
    MIGRATION_FAILED = auto()
    """A migration raised, so the unmigrated state is served."""
    NOT_APPLYING = auto()
    """Applying has stopped, or waits for a long command."""
    OLD_DATA = auto()
    """An old release's data is not served until its feature level has risen."""
    OLD_MEMBER = auto()
    """A member runs a release before the previous one."""
    OUTDATED = auto()
    """The log needs a newer release or class."""
    QUERIES_ABANDONED = auto()
    """Queries that could not be interrupted still hold threads."""
    QUERY_CHANGED_STATE = auto()
    """A query has changed the state."""
    QUOTA_NEARLY_FULL = auto()
    """A store uses 80 % of its quota."""
    REPLAY_DIFFERS = auto()
    """A replay differs from what was acknowledged."""
    REPLAY_UNCONFIRMED = auto()
    """A command of an earlier release failed in a replay, and waits for `raftlog accept`."""
    RESTORE_DIFFERS = auto()
    """Restoring a snapshot changes the state."""
    SESSIONS_UNRELEASED = auto()
    """The class failed to release what an ended session held."""
    SNAPSHOTS_FAIL = auto()
    """The last attempt at a snapshot failed."""
    STATES_DIFFER = auto()
    """Replicas differ, and a quorum has yet to say which is right."""
    TIMERS_HELD = auto()
    """Restored or failed timers wait for `raftlog timers resume`."""
    # Of the node.
    CHECK_SKIPPED = auto()
    """A check could not run; `raftlog_check_skipped` names the check."""
    COPIED_DIRECTORY = auto()
    """A copy of a member's data directory tries to connect."""
    DISK_FULL = auto()
    """The disk has no space, so the node rejects writes."""
    DISK_HANGS = auto()
    """A write to the disk has not returned within an election timeout."""
    DISK_SLOW = auto()
    """A write to the disk took longer than an election timeout."""
    LOG_DAMAGED = auto()
    """The log has a hole."""
    MACHINE_MISSING = auto()
    """The node cannot run one of the cluster's state machines."""
    RESULTS_UNRECORDED = auto()
    """The records against which a replay is checked cannot be read or written."""
    # Of the server.
    MEMORY_LOW = auto()
    """The process uses 70 % of the memory of its host or container."""
    RELOAD_FAILED = auto()
    """Changed certificates or a changed access list cannot be used."""


class Notice(StrEnum):
    """The conditions that may be intended, or that another alert covers. The values are labels of `raftlog_notice`.

    Notices have their own metric, because installed alert rules fire for every unknown label of `raftlog_problem`.
    """

    # Of a replica.
    CLASS_UNCHECKED = auto()
    """The check of a changed class waits for a leader."""
    CLASS_UNPROTECTED = auto()
    """The class's code cannot be read, as after `exec`, so only `--release` makes its change a deployment."""
    COSTLY_CACHE = auto()
    """A cached property or method took long to rebuild, repeatedly, in the last hour."""
    DEFAULT_VARIES = auto()
    """A field's default differs from the one that was deployed, although the code is the same."""
    DEPLOYMENT_WAITS = auto()
    """A switch of code is held up."""
    FIELD_IGNORED = auto()
    """In the last hour, a client that declares no signatures has sent a field that the class in force lacks."""
    HOST_DIFFERS = auto()
    """The node runs the code in force with another library or data file, or has diverged in other surroundings."""
    STATE_UNVERIFIED = auto()
    """A deployment has replayed commands in another environment, without a digest of the state.

    `raftlog dismiss` ends this notice.
    """
    TABLES_NEED_SPACE = auto()
    """A state has nearly the size that the disks have space for, or timers wait for space."""
    TABLES_REBUILT = auto()
    """A file of the tables was damaged or had no space in the last hour."""
    TIMER_FAILED = auto()
    """A timer's command has failed in the last hour."""
    VALUES_DROPPED = auto()
    """A deployment has dropped attributes. `raftlog dismiss` ends this notice."""
    # Of the node.
    AWAITS_RESTART = auto()
    """The node has learned the cluster's hash seed, and restarts by itself when its turn comes."""
    FOLLOWER_DISK_FULL = auto()
    """The disk of one of this leader's followers is full."""
    JOINING = auto()
    """The node is not yet a member."""
    REMOVED = auto()
    """The node is no longer a member."""
    # Of the server.
    ADDRESS_DIFFERS = auto()
    """The cluster looks for the node at another address."""
    CERTIFICATE_EXPIRING = auto()
    """The node's certificate ends within a week."""
    CONNECTION_LIMIT = auto()
    """The node is at its limit of connections, and rejects new clients."""
    DISK_FILLS_UP = auto()
    """The disk will soon be full."""
    FAILPOINTS_ARMED = auto()
    """The node fails on purpose."""
    FRONT_END = auto()
    """A front end, such as the Kafka port, has a warning."""
    INTERNAL_ERRORS = auto()
    """A request handler had an internal error in the last hour."""
    LAYOUT_DIFFERS = auto()
    """`--shards` or `--replicas` differs from what the cluster has."""
    SPLIT_TRIAL = auto()
    """The node tries a split."""
    STARTING = auto()
    """The node's start takes long."""
    SUBSCRIBER_LIMIT = auto()
    """The node is at its limit of subscribers, and rejects new ones."""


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

    A standby is not impaired. The cluster's status names standbys with their deployment
    (`raftlog.admin.reports.deployments`).
    """
    harmless = {Problem.CODE_NOT_IN_FORCE, *DEPLOYMENT_NOTICES}
    impairing = (condition for condition in conditions if condition.name not in harmless)
    return tuple(dict.fromkeys(condition.sentence for condition in impairing))
