"""The list of built-in tables: the state machines that run in a group next to the user's.

Commands, queries, snapshots, digests, splits and views of the log all follow `TABLES`. `Tables` holds one group's
instances. The seal is no table: its commands take effect after their entry, and act on all tables.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final, TypeAlias, cast

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.versions import LOGS_SECRETS
from raftlog.machine.builtin.groups import Groups
from raftlog.machine.builtin.outbox import Outbox, is_chunk_of_outbox
from raftlog.machine.builtin.secret_table import SECRETS, SecretTable, is_chunk_of_secrets
from raftlog.machine.builtin.sessions import SessionLimits, Sessions
from raftlog.machine.builtin.shard_identity import (
    SHARD_IDENTITY,
    ShardIdentity,
    is_chunk_of_shard_identity,
    may_change_user_state,
)
from raftlog.machine.builtin.timer_table import Timers, describe_timer_command, is_chunk_of_timers
from raftlog.machine.seal import SEAL, Seal, describe_seal_change
from raftlog.machine.state_machine import GROUPS, OUTBOX, SESSIONS, TIMERS
from raftlog.machine.typed_machine import Machine, method_name_in
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_4, RELEASE_0_5


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltinTable:
    """The declaration of a built-in table. `number`, `level` and `digest_name` must never change after a release."""

    number: int
    """The `Command.machine` of the table's calls."""
    make: Callable[[SessionLimits | None], Machine]
    level: int
    """The first feature level with the table."""
    only_in_group_0: bool = False

    digest_name: str | None
    """The table's part in a `StateDigest`. None if the table has no state, or is in a snapshot's head."""
    is_own_chunk: Callable[[bytes], bool] = lambda chunk: False
    """Recognizes the table's chunks, which `restore` gets one at a time. The session table gets all unclaimed chunks.

    An empty table must write no chunk, so that snapshots and digests stay those of releases without the table.
    """

    is_inherited: bool
    """Whether a split passes the table to the children. If so, a seal freezes the table, and the parent drops it in
    the end. Otherwise the table keeps running in the parent, and the children begin with an empty table."""
    outlives_split: bool = False
    """Whether the parent keeps an inherited table too, and runs its commands again once the split has finished."""
    changes_user_state: Callable[[bytes], bool] = lambda body: False
    """Recognizes the commands that a seal must reject although the table is not inherited."""
    divide: Callable[[Any, Callable[[bytes], bool]], None] = lambda table, owns_call: None
    """Removes from an inherited copy what other children own. `owns_call` takes a call of the user's state machine."""
    why_not_sealable: Callable[[Any], str] = lambda table: ""
    """Returns what a split would lose of the table now, or an empty string. May be called while a command runs."""

    label: str = ""
    """The word before a method's name in views of the log, as in `session open`."""
    describe: Callable[[str, bytes], str] | None = None
    """Replaces the usual name of a command, given the name of the user's state machine and the command's body."""
    shown_arguments: int | None = None
    """The max number of a command's arguments that the console shows."""
    is_internal: Callable[[str], bool] = lambda method: False
    """Returns whether a method is housekeeping, which `raftlog history` hides by default."""


_DECLARED: Final = (
    BuiltinTable(
        number=SESSIONS,
        make=Sessions,
        level=1,
        digest_name="client sessions",
        is_inherited=True,  # as a whole, because results are not stored with their shard keys
        label="session",
        is_internal=lambda method: True,
    ),
    BuiltinTable(
        number=GROUPS,
        make=lambda limits: Groups(),
        level=RELEASE_0_2,
        only_in_group_0=True,
        digest_name=None,
        is_inherited=False,
        label="machine",
        shown_arguments=2,  # name and class; the members follow
        is_internal=lambda method: method in (Groups.place.name, Groups.revise.name),
    ),
    BuiltinTable(
        number=TIMERS,
        make=lambda limits: Timers(),
        level=RELEASE_0_2,
        digest_name="pending timers",
        is_own_chunk=is_chunk_of_timers,
        is_inherited=True,
        divide=Timers.keep,
        describe=describe_timer_command,
        shown_arguments=1,
    ),
    BuiltinTable(
        number=OUTBOX,
        make=lambda limits: Outbox(),
        level=RELEASE_0_4,
        digest_name="unhandled events",
        is_own_chunk=is_chunk_of_outbox,
        # A child's leader declares the handlers again, under a history that gives their events other keys.
        is_inherited=False,
        why_not_sealable=Outbox.why_not_sealable,
        label="handler",
        is_internal=lambda method: True,
    ),
    BuiltinTable(
        number=SHARD_IDENTITY,
        make=lambda limits: ShardIdentity(),
        level=RELEASE_0_5,
        digest_name="shard numbers",
        is_own_chunk=is_chunk_of_shard_identity,
        # A child has other numbers. The parent records its own even under a seal: a command may directly follow the
        # entry that lifts the seal, before the leader could notice that the seal has rejected the numbers.
        is_inherited=False,
        changes_user_state=may_change_user_state,
        label="shard",
        is_internal=lambda method: True,
    ),
    BuiltinTable(
        number=SECRETS,
        make=lambda limits: SecretTable(),
        level=LOGS_SECRETS,
        digest_name="secrets",
        is_own_chunk=is_chunk_of_secrets,
        is_inherited=True,
        outlives_split=True,  # group 0 has the hash seed of the whole cluster
        label="secret",
        shown_arguments=0,
        is_internal=lambda method: True,
    ),
)
TABLES: Final[Mapping[int, BuiltinTable]] = {table.number: table for table in _DECLARED}
"""The built-in tables by number, in the order of their chunks in a snapshot."""

TablesView: TypeAlias = Mapping[int, object]
"""The captured views of the tables that have chunks, by number."""


class Tables:
    """One group's instance of each built-in table."""

    def __init__(self, limits: SessionLimits | None = None, kept: Mapping[int, Machine] = {}) -> None:
        """Create empty tables, except for those in `kept`."""
        self._limits = limits
        self._by_number = {
            number: kept[number] if number in kept else table.make(limits) for number, table in TABLES.items()
        }
        # Shortcuts for the features that use a particular table.
        self.sessions = cast("Sessions", self[SESSIONS])
        self.groups = cast("Groups", self[GROUPS])
        self.timers = cast("Timers", self[TIMERS])
        self.outbox = cast("Outbox", self[OUTBOX])
        self.shard_identity = cast("ShardIdentity", self[SHARD_IDENTITY])
        self.secrets = cast("SecretTable", self[SECRETS])

    def __getitem__(self, number: int) -> Machine:
        return self._by_number[number]

    def find(self, number: int, group: GroupId, level: int) -> Machine | None:
        """Return the table with this number, or None if the group has no such table at this feature level."""
        table = TABLES.get(number)
        if table is None or level < table.level or (table.only_in_group_0 and group != META_GROUP):
            return None
        return self._by_number[number]

    def capture(self) -> TablesView:
        """Return an immutable view for `write` and `digest_parts`, which may run in another thread."""
        return {number: self[number].capture() for number, table in TABLES.items() if table.digest_name}

    def write(self, view: TablesView) -> Iterator[bytes]:
        """Serialize the first section of a snapshot."""
        for number, captured in view.items():
            yield from self[number].write(captured)

    def restore(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Restore each chunk of a snapshot's first section into its table, and yield those of the session table."""
        for chunk in chunks:
            for number, table in TABLES.items():
                if table.is_own_chunk(chunk):
                    self[number].restore((chunk,), self[number].version)
                    break
            else:
                yield chunk

    def digest_parts(self, view: TablesView) -> Iterator[tuple[str, Machine, Iterable[bytes]]]:
        """Yield the name, table and chunks of each part of a digest. Only the session table has a part while empty."""
        for number, table in TABLES.items():
            if table.digest_name:
                chunks = iter(self[number].write(view[number]))
                if (first := next(chunks, b"")) or number == SESSIONS:
                    yield table.digest_name, self[number], chain((first,), chunks)

    def why_not_sealable(self) -> str:
        """Return what a split would lose now, or an empty string."""
        return next(
            filter(None, (table.why_not_sealable(self[number]) for number, table in TABLES.items())), ""
        )

    def after_split(self, *, of_child: bool) -> Tables:
        """Return the undivided tables of a child, or else those that the parent keeps. All others are empty."""
        kept = {
            number: self[number]
            for number, table in TABLES.items()
            if table.is_inherited == of_child or table.outlives_split
        }
        return Tables(self._limits, kept)

    def divide(self, owns_call: Callable[[bytes], bool]) -> None:
        """Remove what belongs to other children of a split."""
        for number, table in TABLES.items():
            table.divide(self[number], owns_call)


def runs_under_seal(command: Command, seal: Seal) -> bool:
    """Return whether a sealed group still runs a command that has no session."""
    if (table := TABLES.get(command.machine)) is None:
        return command.machine == SEAL
    if table.outlives_split:
        return seal.is_released
    return not (table.is_inherited or table.changes_user_state(command.body))


def display_name(command: Command) -> str:
    """Return the name of a command in views of the log, such as `sell`, `close (timer)` or `session open`."""
    if command.machine == SEAL:
        return describe_seal_change(command.body)
    if (table := TABLES.get(command.machine)) is None:
        return method_name_in(command.body)
    if table.describe is not None:
        return table.describe("", command.body).lstrip(". ")
    return f"{table.label} {method_name_in(command.body)}"
