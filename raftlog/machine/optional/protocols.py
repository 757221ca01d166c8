"""Optional protocols through which a state machine asks its node for more than `StateMachine` offers.

A class implements a protocol by defining all of its members. Inheriting from the protocol is optional, but lets a
type checker report missing members.

`statemachines.topics` is a complete example. It also shows how to move slow work that no result depends on to another
process, with `raftlog.extend.Worker` and `raftlog.extend.ParentProcess`.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Literal, NamedTuple, Protocol, TypeAlias, runtime_checkable

from raftlog.core.ids import Micros
from raftlog.machine.optional.undo import Undo
from raftlog.machine.saving.shared_file import SharedFile


@runtime_checkable
class KeepsFiles(Protocol):
    """A state machine that keeps its state in files, such as a database.

    The files need not be durable, because the log and the snapshots are. `capture` must return at once, however
    large the state is. `write` then reads the files while further commands are applied.
    """

    def use_scratch_folder(self, folder: Path) -> None:
        """Keep all files in `folder`, under names that no other instance uses. Called before any other method.

        The method is not called if the state may stay in memory, as in tests. The node empties the folder at
        startup.
        """
        ...

    def remove_scratch_files(self) -> None:
        """Delete this instance's files to make space for a replacement. The instance is not used afterwards."""
        ...


@runtime_checkable
class SharesFiles(Protocol):
    """A state machine with immutable files, which snapshots can refer to instead of copying them."""

    @property
    def dropped_bytes(self) -> int:
        """Bytes of files that this instance has dropped, and that snapshots hold until newer ones replace them."""
        ...

    def write_shared(self, view: Any) -> Iterator[bytes | SharedFile]:
        """Serialize a captured state like `write`, but yield whole files among the chunks. The layout may differ."""
        ...

    def restore_shared(self, chunks: Iterable[bytes | SharedFile], version: int) -> None:
        """Restore the state from the chunks and files that `write_shared` produced."""
        ...


@runtime_checkable
class ExplainsCommands(Protocol):
    """A state machine that can explain why a command was slow, for logs and metrics."""

    def explain_slow_command(self, command: bytes) -> str:
        """Return one line, such as `select * from tea where name = null: SCAN tea`; empty if the cause is unknown."""
        ...


@runtime_checkable
class HasLongQueries(Protocol):
    """A state machine some of whose queries may block it for minutes, such as the dry run of a migration."""

    def is_long_query_running(self) -> bool:
        """Return whether the running query is such a query. Called from another thread."""
        ...


Detail: TypeAlias = Literal["quick", "whole", "named"]
"""How thoroughly the states of replicas are compared.

- `quick`: commands are waiting, so omit data that is large and rarely changes.
- `whole`: include everything, in whichever parts are fastest to read.
- `named`: include everything, in parts whose names tell an operator what differs.
"""


@runtime_checkable
class ComparedInParts(Protocol):
    """A state machine that defines which parts of its state must be equal on all replicas (by default, all)."""

    def state_parts(self, view: Any, detail: Detail) -> Iterable[tuple[str, Iterable[bytes]]]:
        """Return the name and chunks of each part of a captured state. May run in another thread, like `write`."""
        ...


@runtime_checkable
class MigratesInTransaction(Protocol):
    """A state machine that can undo a migration, so that its state need not be copied first."""

    def migrate_in_transaction(self, migrate: Callable[[], None]) -> None:
        """Call `migrate`, perhaps more than once. If that raises, undo all its changes to this state machine."""
        ...


@runtime_checkable
class FollowsVersion(Protocol):
    """A state machine that behaves like an earlier version of its class until all members have the new version."""

    def reach_version(self, version: int) -> None:
        """Behave as this version of the class from the current position in the log on."""
        ...

    def snapshot_version(self, version: int) -> int:
        """Return the version to record in a snapshot at this command version: that of a class which can restore it."""
        ...


@runtime_checkable
class FollowsFeatureLevel(Protocol):
    """A state machine that needs `Context.level` in migrations, or in released commands that take no context."""

    def reach_feature_level(self, level: int) -> None:
        """Behave as at this feature level from the current position in the log on."""
        ...


@runtime_checkable
class KeepsTimes(Protocol):
    """A state machine that stores log times in order to measure durations."""

    def shift_times(self, gap: Micros) -> None:
        """Add `gap`, the jump of log time between two leaders, to all stored times. Clocks may differ by years."""
        ...


@dataclass(slots=True)
class LogClock:
    """The time in microseconds: the present in a query, and otherwise the time of the last applied entry.

    The fields mean the same as those of `Context`. A watch reruns a query that has read a field as time passes.
    All clocks compare equal, so that a clock does not make two equal states differ.
    """

    log_time: Micros = field(default=0, compare=False)
    monotonic: Micros = field(default=0, compare=False)

    @property
    def applied(self) -> LogClock:
        """The clock that gives the time of the last applied entry, also in a query."""
        return self


@runtime_checkable
class ReadsLogClock(Protocol):
    """A state machine whose queries need the time, for example to report how long a lease has left."""

    def attach_log_clock(self, clock: LogClock) -> None:
        """Keep `clock`, which the node advances. It is no part of the state; commands use `Context`."""
        ...


@runtime_checkable
class BindsToSessions(Protocol):
    """A base class that must learn of ended sessions, whatever its subclasses do in their `session_ended`."""

    def release_session_bindings(self, session: int, context: Any) -> bool:
        """Release what was bound to a session, and return whether there was anything. Runs before `session_ended`."""
        ...


@runtime_checkable
class RepairsTimers(Protocol):
    """A base class whose timers were dropped by its subclasses' declared errors below feature level 10."""

    def repair_dropped_timers(self, due_of: Callable[[str], Micros | None], context: Any) -> None:
        """Set the timers that the state needs. `due_of` finds a pending timer. Called once, when the level rises."""
        ...


@runtime_checkable
class KnowsItsShard(Protocol):
    """A base class whose ids must differ from those of other shards."""

    def adopt_shard_numbers(self, shard: int, shards: int, is_child: bool, context: Any) -> None:
        """Learn the shard's numbers, and whether a split has created it. Called before each leader's first command."""
        ...


class KeepsIds(Protocol):
    """A state machine that takes ids from counters, and whose later ids must not shift if a command is undone.

    Example:
        def keep_original_ids(self, undo: Undo, context: Context) -> None:
            self.last_ticket = max(self.last_ticket, undo.original_id("ticket", self.last_ticket))
    """

    def keep_original_ids(self, undo: Undo, context: Any) -> None:
        """Raise each counter to its value in the original run. Called after every command of an undo's replays.

        The method of each base class is called too, so do not call `super`.
        """
        ...


class DiskUsage(NamedTuple):
    """The bytes of a ready-made state machine that stops growing at `Context.table_limit`.

    Its method `_report_disk_usage` returns these fields as a tuple, or None. A command may be running meanwhile.
    """

    size: int
    """The bytes that the limit applies to."""
    used: int
    """The part of `size` that new data cannot reuse."""
    file_bytes: int
    """The size of the state's own files."""
    copies: float
    """The multiple of `size` that files, snapshots and a deletion of everything need on the disk."""


@dataclass(frozen=True, slots=True)
class QuotaUsage:
    """The bytes that a state machine uses, and may use."""

    used: int
    limit: int
    is_default: bool
    """Whether no operator has chosen the limit, so that a node with little memory may lower it."""
    remedy: str
    """The advice that ends the node's warning, such as how to raise the limit."""


@runtime_checkable
class HasQuota(Protocol):
    """A state machine that rejects commands beyond a size. Its nodes warn from 80 % of that size on."""

    lower_default_quota: ClassVar[Any]
    """A command that takes a size in bytes, and lowers a default limit to that size."""

    def report_quota_usage(self) -> QuotaUsage | None:
        """Return the usage at once, or None without a quota. A command may be running in another thread."""
        ...


class CheckpointAt(NamedTuple):
    """A checkpoint's id, and the index of the entry after which one group's state belongs to that checkpoint."""

    id: int = 0
    entry: int = 0


@runtime_checkable
class HasCheckpoints(Protocol):
    """A home or an attached group whose state matches the other groups' states only after certain entries.

    Every replica takes a snapshot after such an entry, and backups copy these snapshots. To begin a checkpoint, a node
    calls the home's command `begin_checkpoint`. That command returns an id above all earlier ids, and the numbers of
    the attached groups that will reach the checkpoint too.
    """

    def last_attached_checkpoint(self) -> CheckpointAt:
        """Return the last checkpoint at once, or zeros. A command may be running in another thread."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class AttachedMatch:
    """How a state of an attached group relates to a state of its home. The texts are shown to operators."""

    lead: int = 0
    """Positive if the group has followed decisions that the home lacks, and negative if it has yet to follow some."""
    may_lack_data: bool = False
    """Whether the home relies on data that only a later state of the group is sure to have."""
    dangling: frozenset[str] = frozenset()
    """The home's references beyond the group's data, which may also have dangled in the running cluster."""
    missing: frozenset[str] = frozenset()
    """The parts of the state that the home assigns to the group, and that the group lacks."""


@runtime_checkable
class HasAttachedGroups(Protocol):
    """A home whose attached groups follow its decisions, so that a restore from an archive must match their states."""

    def attached_numbers(self) -> list[int]:
        """Return the numbers of the attached groups that this state knows."""
        ...

    def summarize_attached(self, group: Any) -> object:
        """Return a small copy of what `match_attached` needs from an attached group's state machine."""
        ...

    def match_attached(self, number: int, summary: Any) -> AttachedMatch:
        """Compare this state with an attached group. The summary is None if that group begins empty."""
        ...


@runtime_checkable
class WithholdsEvents(Protocol):
    """A state machine that keeps some of its earlier events from subscribers, such as those with erased data.

    While it withholds any, the console does not show the arguments of its commands.
    """

    def find_withheld_events(self) -> Callable[[str, str, bytes], bool] | None:
        """Return a test of an event's class name, key and MessagePack encoding, or None to withhold nothing."""
        ...
