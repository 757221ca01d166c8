"""The options and shared state of an archiver's tasks."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from raftlog.admin import Operator, Refused, Unreachable
from raftlog.admin.snapshots import BadResponse, NoSnapshot
from raftlog.admin.values import ArchiveResponse, GroupLocation
from raftlog.core.ids import GroupId, Micros
from raftlog.core.topology import Topology
from raftlog.recovery.archive.errors import ArchiveError, StoreFailed
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.format import ForgottenRange, SnapshotInfo
from raftlog.recovery.archive.files.verifier import Verifier
from raftlog.recovery.archive.writing.retention import KeepRule, Removal

NODE_ERRORS = (Unreachable, Refused, NoSnapshot, BadResponse)
"""The errors after which an archiver tries another node."""


class HistoryRewritten(ArchiveError):
    """The cluster's log contradicts the archive, so the cluster is a clone or was rolled back. The archiver exits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ArchiverOptions:
    """Options of an archiver."""

    snapshot_every: Micros = 3_600_000_000
    keep: tuple[KeepRule, ...] = ()
    """The retention rules. Without rules, everything is kept."""
    leave_out: frozenset[str] = frozenset()
    """The names of the state machines that are not archived."""
    check_every: Micros = 60_000_000
    """How often the archiver checks that the archive is restorable, and applies `keep`; less often in a large one."""
    once: bool = False
    """Exit as soon as every write that was acknowledged before the start is archived."""


@dataclass(slots=True, kw_only=True)
class ArchiverContext:
    """The dependencies and mutable state that the tasks of one archiver share."""

    nodes: Operator
    files: ArchiveFiles
    options: ArchiverOptions
    members: tuple[str, ...]
    """The addresses of the known members."""
    given_addresses: tuple[str, ...] = ()
    """The addresses with which the archiver was started."""
    offload: Callable[..., Awaitable[Any]] = asyncio.to_thread
    """Runs a blocking function without blocking the event loop."""
    on_event: Callable[[str], None] = lambda text: None
    on_removed: Callable[[Removal], None] = lambda removal: None
    """Called with a summary of the files that retention or forgetting has removed."""
    forgotten: tuple[ForgottenRange, ...] = ()
    """The time ranges that an operator has ordered to be erased from the archive."""
    infos: dict[str, SnapshotInfo] = field(default_factory=dict)
    """A cache of the snapshots' descriptions, by file name."""
    verifier: Verifier = field(init=False)
    """Knows the damaged files, which each mark saves."""
    responses: list[ArchiveResponse] = field(default_factory=list)
    """The nodes' responses to the last report."""
    witnesses: dict[int, int] = field(default_factory=dict)
    """The number of the progress mark that each node is known to have saved, by node id. Detects clones."""
    report: Callable[[], Awaitable[None]] = field(init=False)
    """Reports to all members now, which refreshes `responses`."""
    last_group: int = 0
    """The highest group id that the cluster has given out."""
    uses_placement: bool = False
    uses_splits: bool = False
    topology: Topology = field(default_factory=Topology)
    """The groups of the splits that have started children."""
    """The splits that the cluster or the archive knows."""
    unused_groups: frozenset[int] = frozenset()
    """The group ids that cancelled splits had reserved."""
    addresses: dict[int, str] = field(default_factory=dict)
    """The address of each member, by node id."""
    locations: dict[GroupId, GroupLocation] = field(default_factory=dict)
    """The last known nodes of each placed group, including removed groups."""
    is_alone: bool = False
    """Whether no other archiver is writing to the archive."""
    errors: dict[str, Exception] = field(default_factory=dict)
    """The current error of each failing activity, by the activity's description."""

    def __post_init__(self) -> None:
        self.verifier = Verifier(self.files, self.on_event)

    @property
    def has_store_error(self) -> bool:
        """Whether any activity is currently failing because of the store."""
        return any(isinstance(error, StoreFailed) for error in self.errors.values())

    def sources(self, group: GroupId) -> tuple[str, ...]:
        """Return the addresses of the members that store a group, or of all members if those are unknown."""
        location = self.locations.get(group)
        return self.addresses_of(() if location is None else location.nodes) or self.members

    def addresses_of(self, nodes: Iterable[int]) -> tuple[str, ...]:
        """Return the addresses of those nodes that are members."""
        return tuple(self.addresses[node] for node in nodes if node in self.addresses)

    def record_outcome(self, activity: str, error: Exception | None) -> None:
        """Record that an activity has failed or, if `error` is None, succeeded.

        Only changes are reported to `on_event`.
        """
        if error is None:
            if self.errors.pop(activity, None) is not None:
                self.on_event(f"{activity}: working again")
            return
        if type(self.errors.get(activity)) is not type(error):
            self.on_event(f"{activity}: {error}")
        self.errors[activity] = error


def now() -> float:
    """Return the event loop's monotonic time in seconds."""
    return asyncio.get_running_loop().time()
