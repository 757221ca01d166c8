"""`StateMachine`, the byte-level interface of every state machine, and the `Context` in which a command runs.

Most users subclass `Machine` (`typed_machine`), which implements this interface with typed methods.
"""

import copy
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from datetime import UTC, datetime, timedelta
from hashlib import blake2b
from random import Random
from typing import Any, ClassVar, Literal
from uuid import UUID

from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.core.versions import (
    COMMANDS_ARE_ATOMIC,
    KEEPS_DATES,
    KEEPS_VALUES,
    LEVEL,
    REQUIRES_UNITS,
    SEPARATES_TIMER_NAMES,
)
from raftlog.machine.event import MAX_BYTES_PER_COMMAND, AnyEvent, EventBuffer, check_events
from raftlog.machine.optional.undo import Undo
from raftlog.machine.result import Result
from raftlog.machine.saving.attributes import ClassState
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.timer_requests import (
    KeptTimerChange,
    LocalTimerChange,
    TimerChange,
    encode_timer_call,
    microseconds_of_date,
    microseconds_of_delay,
    reject_ambiguous_options,
    stored_name,
)
from raftlog.machine.values.durations import to_milliseconds
from raftlog.machine.values.serialization import MachineRefused, as_tuple
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, RELEASE_0_6
from raftlog.util.picklable_error import Portable
from raftlog.util.text import describe_error
from raftlog.util.units import Duration, to_seconds

SESSIONS = 0
"""The number of the session table in every group."""
MACHINE = 1
"""The number of the user's state machine in every group."""
GROUPS = 2
"""The number of the group list, which only group 0 has."""
TIMERS = 3
"""The number of the timer table in every group."""
OUTBOX = 4
"""The number of the outbox in every group."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
PAGE_QUERY = "_raftlog_table_page"
"""The name of the built-in query that lists the rows of a table (`raftlog.machine.atomic.paging`)."""

MALFORMED_VERSION = 0
"""The command version that marks a command which matched no method when it entered the log.

The client was told that the command had no effect, so no later version of the class may run it.
"""


class Context:
    """A command's position and time in the log, and its access to sessions, timers and events.

    One object is reused for all commands and is valid only during the call. Store its values, never the object.

    `log_time` counts microseconds since the Unix epoch. It follows the clocks of a majority of the voters, and never
    decreases. `index` and `ordinal` are the command's log entry and its position in that entry.

    Example:
        @command
        def reserve(self, context: Context, seat: str) -> None:
            self.reserved_at[seat] = context.now
            context.call_after(timedelta(minutes=10), self.release, seat)
    """

    __slots__ = (
        "_atomic_machine",
        "_bind",
        "_check_timer_key",
        "_check_timer_name",
        "_durations",
        "_is_local_timer",
        "_is_timer_held",
        "_outlet",
        "_progress",
        "_random",
        "_requires_secret",
        "_secret",
        "_seeded_for",
        "_session",
        "_shard",
        "by_own_node",
        "emitted",
        "group",
        "index",
        "left_out",
        "level",
        "log_time",
        "ordinal",
        "table_limit",
        "timer_changes",
        "undo",
        "version",
    )  # fmt: skip

    def __init__(
        self,
        *,
        group: GroupId = META_GROUP,
        index: Index = 1,
        ordinal: int = 0,
        log_time: Micros | datetime = 0,
        version: int = 1,
        session: int = 0,
        level: int = LEVEL,
        left_out: Micros = 0,
        outlet: EventBuffer | None = None,
        bind: Callable[[int], None] = lambda session: None,
    ) -> None:
        """Create a context. `outlet` receives emitted events, and `bind` is called when a command reads `session`.

        A test that calls a method directly needs neither, and finds the events in `emitted`.
        """
        self.group = group
        self.index = index
        """The log index of the entry that carries the command."""
        self.ordinal = ordinal
        """Position of the command in its entry, from 0. (index, ordinal) is the command's identity."""
        self.log_time = microseconds_of_date(log_time, level) if isinstance(log_time, datetime) else log_time
        """Microseconds since the Unix epoch, for dates. The value never decreases and is equal on all replicas.

        Log time follows the clocks of a majority of the voters. It jumps forward when it is behind them, and runs a
        tenth slower while it is ahead. Measure durations with `monotonic` instead.
        """
        self.left_out = left_out
        """`log_time` minus `monotonic`. Add this offset to a monotonic time to get a date."""
        self.version = version
        """The version by which to interpret the command: that of the client's class, or of any node's older class.

        New behavior therefore starts at one position in the log, on every replica and in every replay.
        """
        self._session = session
        self._bind = bind
        self.by_own_node = False
        """Whether a node sent the command for someone else. Set by the node; commands read `has_own_session`."""
        self.level = level
        """The feature level of raftlog that is in force at this place in the log."""
        self.table_limit = 0
        """The bytes beyond which this command must not grow the tables or the store on scarce disks; 0 if none."""
        self._durations = frozenset[int]()
        """The milliseconds that the running methods have received as durations, and may pass on without a unit."""
        self._random: Random | None = None
        self._seeded_for = -1
        self._outlet = outlet
        self._atomic_machine: Any = None
        """The instance whose transaction has received this context, while that transaction runs."""
        self._shard: ShardNumbers | None = None
        """The shard whose keys the command may store. None without shards, and below `CHECKS_SHARD_KEYS`."""
        self._check_timer_key: Callable[[bytes], bool] | None = None
        """Returns `Timer.is_local` for a call, or raises TypeError for another shard's. Set whenever `_shard` is."""
        self._is_local_timer = False
        """Whether the command is that of a timer which `Timer.is_local`."""
        self._check_timer_name: Callable[[TimerChange, Sequence[TimerChange]], None] | None = None
        """Raises TypeError if a change concerns an unrelated base's timer. Set in a replica of a combined class."""
        self._is_timer_held: Callable[[str], bool] | None = None
        """Returns whether a named timer is held, and waits for an operator. None outside a replica."""
        self._secret = b""
        """The random bytes that a leader has logged last, from which the sandbox derives its random values."""
        self._requires_secret = False
        """Whether the log is a real cluster's, in which random values must not be guessed."""
        self._progress: Any = None
        """What the running command has drawn in the sandbox."""
        self.emitted: list[AnyEvent] = []
        """The events emitted through this context, if it was created without an `outlet`."""
        self.timer_changes: list[TimerChange] = []
        """The timers set or cancelled through this context that the node has not processed yet."""
        self.undo: Undo | None = None
        """The source of the original ids while an archive is replayed `--without` commands. Always None on a node."""

    @property
    def session(self) -> int:
        """The id of the client's session, or 0 for a command without a session.

        If the state machine binds something to the session, `StateMachine.session_ended` tells it when to release
        that. The client is notified of the loss too. Each shard has its own sessions, whose ids repeat in other shards.
        """
        if self._session and self.level >= RELEASE_0_2:
            self._bind(self._session)
        return self._session

    @session.setter
    def session(self, session: int) -> None:
        self._session = session

    @property
    def has_own_session(self) -> bool:
        """Whether the command came in a session that ends with its sender.

        False without a session, and over HTTP, where all requests share the session of the node that received them.
        """
        return bool(self._session) and not (self.by_own_node and self.level >= RELEASE_0_3)

    @property
    def now(self) -> datetime:
        """`log_time` as a `datetime` in UTC, equal on all replicas. In a command, `datetime.now(UTC)` gives the same.

        Raises:
            RuntimeError: some members still run a release without this property.
        """
        self._require_level("now", RELEASE_0_6)
        return _EPOCH + timedelta(microseconds=self.log_time)

    @property
    def monotonic(self) -> Micros:
        """Microseconds on the clock for durations, such as leases, timeouts and expiry; equal on all replicas.

        As with `time.monotonic`, only differences are meaningful. The clock stands still between one leader's last
        entry and the next leader's first, so neither a wrong clock nor a day of downtime ends a lease.
        """
        return self.log_time - self.left_out

    @property
    def identity(self) -> int:
        """The command's identity as one number: index in the upper 48 bits, ordinal in the lower 16.

        The number repeats in other shards and state machines, and after a restore. `unique_id` does not.
        """
        return self.index << 16 | self.ordinal

    @property
    def unique_id(self) -> UUID:
        """The command's id, which is unique across shards, state machines and restores; equal on all replicas.

        The id is a hash of the command's group, position and log time in the format of version 4, so a collision is
        as unlikely as with `uuid4()`. Unlike the result of `uuid4()`, the id can be guessed. It does not
        sort by time. A command has one id; derive further ids with `uuid5(context.unique_id, name)`.

        Raises:
            RuntimeError: some members still run a release without this property.

        Example:
            self.orders[context.unique_id] = order
        """
        self._require_level("unique_id", RELEASE_0_4)
        # States store these ids, so no release may change the hash. A restored log reuses positions, at later times.
        place = b"%d %d %d %d" % (self.group, self.index, self.ordinal, self.log_time)
        return UUID(bytes=blake2b(place, digest_size=16).digest(), version=4)

    def _require_level(self, name: str, level: int) -> None:
        if self.level < level:
            raise RuntimeError(
                f"{name} needs feature level {level}, and the cluster is at {self.level}: upgrade all its members"
            )

    @property
    def random(self) -> Random:
        """A random generator that produces the same values on all replicas. Unlike `secrets`, it can be guessed.

        The seed is the command's identity and log time. The identity alone would repeat the keys in a state that
        came from another cluster, such as after a restore.

        Only `random()` and `getrandbits()` are guaranteed to give the same values under different Python versions;
        `choice`, `shuffle` and the like are not.
        """
        identity = self.identity
        if self._random is None or self._seeded_for != identity:
            time = self.log_time if self.level >= RELEASE_0_2 else 0
            self._random = Random(time << 128 | self.group << 64 | identity)
            self._seeded_for = identity
        return self._random

    def emit(self, event: AnyEvent, key: str = "", *, keep_on_error: bool = False) -> None:
        """Send an event to subscribers, who can filter events by a prefix of `key`.

        The event is sent once the command's whole entry is applied. A command that raises emits nothing.
        `keep_on_error` is ignored, except in the replay of entries below feature level 12.

        Raises:
            TypeError: the state machine's class does not declare this event type with `emits=`.
            EmittedTooMuch: the events exceed 4 MiB for the command, or 32 MiB for all commands of the entry.

        Example:
            context.emit(Sold(item, price), key=item)
        """
        if self._outlet is None:
            self.emitted.append(copy.deepcopy(event))  # a node encodes the event at once
        else:
            self._outlet.add_event(
                event,
                key,
                self.index,
                self.ordinal,
                self.level,
                keep_on_error and RELEASE_0_5 <= self.level < COMMANDS_ARE_ATOMIC,
            )

    @property
    def event_room(self) -> int:
        """The bytes that this command may still emit. An event counts as its encoding, its key and 32 bytes."""
        return MAX_BYTES_PER_COMMAND if self._outlet is None else self._outlet.room_for(self.ordinal)

    @property
    def entry_event_bytes(self) -> int:
        """The bytes that the commands of this log entry have emitted so far; equal on all replicas."""
        return 0 if self._outlet is None else self._outlet.size

    def call_after(
        self,
        delay: timedelta | str | Literal[0],
        method: Callable[..., object] | bytes,
        /,
        *args: object,
        name: str | None = None,
        keep_on_error: bool = False,
    ) -> None:
        """Set a timer that runs the command `method(*args)` once, after a `delay` of `monotonic` time.

        The delay is a `timedelta`, a text such as "10min", or 0.

        A timer never runs early, but may run late. A timer with a `name` replaces any pending timer of that name,
        and can be cancelled. Timers are replicated state, so they survive restarts and leader changes. A command
        that raises sets and cancels no timers. A byte-level state machine passes the whole encoded command as `method`.
        `keep_on_error` is ignored, as in `emit`.

        - All timers of a state machine share one set of names. Timers run in order of due time, and those with equal
          times in the order in which they were set.
        - The timer's command has its own log position, events and random numbers. Its `session` is 0, and its
          `version` is that of the command that set the timer.
        - The timer is removed even if its command raises. Every node logs an undeclared exception or a missing
          command with the timer's name. `raftlog skip` removes a timer whose command no node can apply.
        - A timer that would grow the tables on nearly full disks changes nothing, and stays pending until there is
          space. Later timers run meanwhile.
        - `session_ended` may set timers, but `migrate` cannot.
        - Delays are only as accurate as the leader's monotonic clock, and take up to a ninth longer while log time is
          ahead of the clocks. While timers are pending, an idle leader writes an entry every 1 to 60 seconds, so that
          a leader change loses no more than that time.
        - Pending timers are kept in memory. A timer runs under the code that is in force when it fires.
        - An undeclared exception of a timer, including any other `TableLimitExceeded`, shows in `raftlog status` for
          an hour or until the node restarts, and fails a simulation.

        Raises:
            TypeError: `method` is not a command, the arguments do not match it, the delay has no unit, the call's
                key belongs to another shard, or the name is that of an unrelated base class's pending timer.
            RuntimeError: some members still run a release without timers.

        Example:
            context.call_after(timedelta(minutes=10), self.release, seat, name=f"release {seat}")
        """
        due = self.monotonic + microseconds_of_delay(delay, self.level)
        self._set_timer(due, method, args, name, keep_on_error=keep_on_error)

    def call_at(
        self,
        log_time: datetime,
        method: Callable[..., object] | bytes,
        /,
        *args: object,
        name: str | None = None,
        trust_clock: bool | None = None,
    ) -> None:
        """Set a timer that runs as soon as log time has reached a date, also after an outage or a clock jump.

        With `trust_clock=False`, this equals `call_after` with the time that remains until the date. Then no later
        clock jump runs the timer early, and time without a leader delays it.

        The date is a `datetime` with a time zone. If log time is already ahead of the true time when the timer is
        set, the timer runs early by that much.

        Example:
            context.call_at(datetime(2030, 1, 1, tzinfo=UTC), self.close_auction, item)
        """
        if trust_clock is None:
            trust_clock = self.level >= KEEPS_DATES
        due = microseconds_of_date(log_time, self.level) - (0 if trust_clock else self.left_out)
        self._set_timer(due, method, args, name, trusts_clock=bool(trust_clock))

    def cancel_timer(self, name: str, *, keep_on_error: bool = False) -> None:
        """Cancel the pending timer with this name, if there is one. `keep_on_error` is ignored, as in `emit`."""
        if self.has_timers:
            self._change_timer(self._change_type(keep_on_error)(self.ordinal, stored_name(name)))

    @property
    def has_timers(self) -> bool:
        """Whether commands may set timers. False while some members run a release without timers."""
        return self.level >= RELEASE_0_2

    def _set_timer(
        self,
        due: Micros,
        method: object,
        args: Sequence[object],
        name: str | None,
        *,
        trusts_clock: bool = False,
        keep_on_error: bool = False,
    ) -> None:
        if not self.has_timers:
            raise RuntimeError(
                f"timers need feature level {RELEASE_0_2}, and the cluster is at {self.level}: upgrade all its members"
            )
        if self.level >= KEEPS_VALUES:
            options = {"name": name is not None, "trust_clock": trusts_clock, "keep_on_error": keep_on_error}
            reject_ambiguous_options(method, len(args), options)
        convert = self._to_milliseconds if self.level >= REQUIRES_UNITS else None
        level = self.level if self._outlet is None else min(self.level, self._outlet.max_level)
        call, stored = (
            encode_timer_call(method, args, level, convert),
            None if name is None else stored_name(name),
        )
        is_local = self._check_timer_key is not None and self._check_timer_key(call)
        change_type = LocalTimerChange if is_local else self._change_type(keep_on_error)
        self._change_timer(change_type(self.ordinal, stored, call, due, trusts_clock, self.version))

    def _change_timer(self, change: TimerChange) -> None:
        if self._check_timer_name is not None and self.level >= SEPARATES_TIMER_NAMES:
            self._check_timer_name(change, self.timer_changes)
        self.timer_changes.append(change)

    def _to_milliseconds(self, duration: object, name: str) -> Any:
        return to_milliseconds(duration, name, self._durations)

    @contextmanager
    def _receiving(self, durations: frozenset[int]) -> Iterator[None]:
        """Let a method pass on the durations that it has received, as an override of `put_with_ttl` does to `super`."""
        outer = self._durations
        self._durations = outer | durations
        try:
            yield
        finally:
            self._durations = outer

    def _change_type(self, keep_on_error: bool) -> type[TimerChange]:
        is_kept = keep_on_error and RELEASE_0_5 <= self.level < COMMANDS_ARE_ATOMIC
        return KeptTimerChange if is_kept else TimerChange

    def savepoint(self) -> AbstractContextManager[None]:
        """Return a block whose changes are rolled back if it raises, so that the command can catch the error and go on.

        The rollback covers rows, attributes, events and timer changes. Objects of the state are restored in place, so
        your variables still refer to the state. Other local values and `random` are not rolled back. Blocks may nest.

        Values are checked when the command returns, so a value that does not fit fails the whole command. A block
        keeps up to 64 MiB of old rows. Its start copies the new containers and objects that the command has stored so
        far, and the mutable rows that your code still refers to. So a loop with thousands of blocks can take quadratic
        time: split such a job across commands.

        Raises:
            TypeError: the class saves its state with its own code, no command is running, or the cluster's feature
                level is too low for this class.
            RuntimeError: some members still run a release without savepoints, or a migration is running.

        Example:
            with suppress(OutOfStock), context.savepoint():
                self.reserve(context, order)
        """
        if self._atomic_machine is None:
            raise TypeError(
                f"savepoints need feature level {COMMANDS_ARE_ATOMIC}, and the cluster is at {self.level}: upgrade all "
                "its members"
                if self.level < COMMANDS_ARE_ATOMIC
                else "context.savepoint() works only within a command, and cannot roll back a state that the class "
                "saves with its own capture, write and restore: check before you change that state"
            )
        block: AbstractContextManager[None] = self._atomic_machine._raftlog_savepoint(self)
        return block

    def _savepoint(self) -> Callable[[], None]:
        """Return a function that discards the events and timer changes from now on."""
        events, timers = len(self.emitted), len(self.timer_changes)
        remove_events = None if self._outlet is None else self._outlet.savepoint()

        def roll_back() -> None:
            del self.emitted[events:], self.timer_changes[timers:]
            if remove_events is not None:
                remove_events()

        return roll_back

    def begin_again(self) -> None:
        """Discard the current command's events and timer changes and reset its random generator, after a rollback."""
        while self.timer_changes and self.timer_changes[-1].ordinal == self.ordinal:
            self.timer_changes.pop()
        self._seeded_for, self._progress = -1, None
        self.emitted.clear()
        if self._outlet is not None:
            self._outlet.remove_events(self.ordinal)


class AnswerBeside(BaseException):
    """Raised by a slow query to finish in the background: another thread calls `work` on the state as of now."""

    def __init__(self, work: Callable[[], Result]) -> None:
        super().__init__("the answer comes from another thread")
        self.work = work


class AnswerLater(BaseException):
    """Raised by a query that has to wait. The node retries the query when it is woken, or after a timeout.

    The timeout is needed because the awaited condition may be lost when the node's state is replaced.
    """

    def __init__(
        self,
        wait: Callable[[Callable[[], object]], object],
        seconds: Duration,
        on_timeout: Callable[[], object],
    ) -> None:
        """Describe what the query waits for.

        Args:
            wait: receives a callback, to be called from any thread once a retry is worthwhile. The callback returns
                False if the client has disconnected, in which case there is no retry. With `dismiss=True`, the client
                is told to send the query again, which only a live client does.
            seconds: the timeout.
            on_timeout: called just before the retry if the timeout has expired.
        """
        super().__init__("the answer has to wait")
        self.wait = wait
        self.seconds = to_seconds(seconds)
        self.on_timeout = on_timeout


class StateMachine(ABC):
    """A deterministic program that consumes the log, with commands and results as bytes.

    Most users want `Machine`, which implements this interface with typed methods.

    The same commands must produce the same state and results on every replica. The sandbox sees to clocks and random
    values (see `Machine`), but never depend on the host or on `id()`. An exception from `apply` becomes the result
    `FAULT`. The command's events and timer changes are discarded, but raftlog cannot roll back the state of a
    byte-level class. A local failure such as MemoryError stops applying on that node instead. That node rebuilds its
    state and tries again. After a `RecursionError` or an `OSError`, which replicas may hit at different points,
    responses wait until the nodes have compared their whole states.

    A node runs the methods on these threads:

    - Commands, queries, `session_ended` and `migrate` run one at a time on the state machine's own thread, which is
      never the main thread.
    - `write`, `restore` and the `__init__` before a restore run on a worker thread, concurrently with commands.
    - `__init__`, `capture`, `check` and the `__post_init__` of arguments can run on the node's event loop, possibly
      during a command. Keep them quick, and never let them wait for a lock that a command holds.

    Each command, query and snapshot method finds the decimal context, context variables and your modules'
    `threading.local` globals as they were when the node started. The attributes of a thread local are deep-copied for
    every call, so keep them small. Attributes that cannot be copied are not reset, nor are thread locals in a class,
    an object or a module that a command imports, so no result may depend on them. Create an object that is bound to
    its thread, such as a `sqlite3` connection, in the `__init__` of a `threading.local` subclass.

    Other module-level objects must be thread-safe. Change process-wide settings, such as the locale, at import and
    never in a command; a command cannot set signal handlers. A slow command causes no election and stops no other
    state machine, unless it holds the GIL in a long call into C code, such as sorting millions of items.

    Example:
        class Register(StateMachine):
            name = "Register"
            value = b""

            def apply(self, command, context):
                self.value = command
                return Result(Kind.OK)

            def query(self, query):
                return Result(Kind.OK, self.value)

            def capture(self):
                return self.value

            def write(self, view):
                yield view

            def restore(self, chunks, version):
                self.value = b"".join(chunks)
    """

    name: ClassVar[str]
    """The name that is recorded in snapshots. A snapshot with another name is rejected."""
    version: ClassVar[int] = 1
    """The version of the commands and of the snapshot's layout; raise it when either changes."""
    checked_from: ClassVar[int] = 0
    """The body size in bytes from which `check` validates a command before it enters the log.

    A shorter body must be unable to stop a replica, and must get the same result from `apply` on every replica.
    """
    emits: ClassVar[Sequence[type[AnyEvent]]] = ()
    """The event types that commands may emit. Without any, nodes keep no event stream."""

    same_releases: ClassVar[Sequence[str]] = ()
    """The releases of external software, such as SQLite, that a node must share with the cluster in order to join."""

    _raftlog_body: ClassVar[tuple[str, ...]] = ()
    """The names that the class body has defined, before raftlog adds its own."""
    _state: ClassVar[ClassState | None] = None
    """The serializer of the annotated attributes; None if the class serializes its state itself."""
    _predecessor: ClassVar[type[StateMachine] | None] = None
    """The previous version of the class, which runs until the cluster reaches this class's version."""
    _raftlog_drops: ClassVar[tuple[str, ...]] = ()

    def __init_subclass__(
        cls,
        *,
        emits: Sequence[type[AnyEvent]] | None = None,
        predecessor: type[StateMachine] | None = None,
        drops: Sequence[str] = (),
    ) -> None:
        """Validate a subclass, and record its class keywords.

        `class Shop(Machine, emits=[Sold])` declares the events that commands may emit, in addition to inherited
        ones.

        `class Shop(Machine, predecessor=OldShop)` makes every node and every replay run `OldShop` until the entry
        from which all members have the new class. At that entry, `migrate(self, old: OldShop)` builds the new state
        from the old. The migration fails if the class lacks an attribute of `OldShop` that holds data, unless `migrate`
        reads that attribute, or `drops=["name"]` approves the loss.
        """
        super().__init_subclass__()
        cls._raftlog_body = tuple(vars(cls))
        _check_retired_methods(cls)
        if type(cls.version) is not int or cls.version < 1:
            raise MachineRefused(
                f"{cls.__name__}.version is {cls.version!r}: it counts the versions of the class, from 1 on, so give "
                "data another name"
            )
        if predecessor is not None and predecessor.version >= cls.version:
            raise MachineRefused(
                f"{cls.__name__} has version {cls.version}, which is not later than that of its predecessor "
                f"{predecessor.__name__}: write `version = {predecessor.version + 1}` into its body"
            )
        cls._predecessor = predecessor
        if predecessor is not None:
            cls._raftlog_drops = (drops,) if isinstance(drops, str) else tuple(drops)
        elif drops:
            raise MachineRefused(
                f"{cls.__name__} has `drops`, which only a migration uses: name its `predecessor`"
            )
        if "emits" not in vars(cls):
            inherited = (kind for base in cls.__bases__ for kind in getattr(base, "emits", ()))
            cls.emits = tuple(dict.fromkeys(inherited))
        elif not isinstance(cls.emits, Iterable):
            raise MachineRefused(
                f"{cls.__name__}.emits lists the event types of the class: rename the member"
            )
        if emits is not None:
            cls.emits = tuple(dict.fromkeys((*cls.emits, *as_tuple(emits))))
        check_events(cls.__name__, cls.emits)

    def _succeed(self, old: StateMachine) -> None:
        """Initialize this state machine from `old`, an instance of its predecessor class, and leave `old` unchanged.

        Calls `migrate(old)` if the class defines it. Otherwise, restores a snapshot of `old`.
        """
        migrate: Callable[[StateMachine], None] | None = getattr(self, "migrate", None)
        if migrate is not None:
            migrate(old)
        else:
            self.restore(old.write(old.capture()), type(old).version)

    @abstractmethod
    def apply(self, command: bytes, context: Context) -> Result:
        """Apply one command. The result's kind must be OK, ERROR or BAD_COMMAND."""

    def apply_run(
        self, commands: Sequence[Command], context: Context, results: list[Result], end: int
    ) -> None:
        """Apply the commands from `len(results)` up to `end`, and append their results. Override only for speed.

        The commands share one version, which is already set in `context`. Append each result at once: the caller
        attributes an exception to the command at `len(results)`, and then calls again for the rest.
        """
        for ordinal in range(len(results), end):
            context.ordinal = ordinal
            results.append(self.apply(commands[ordinal].body, context))

    @abstractmethod
    def query(self, query: bytes) -> Result:
        """Answer a query from the current state, without changing the state."""

    @abstractmethod
    def capture(self) -> object:
        """Return an immutable view of the whole state. All calls wait meanwhile, as this runs between two commands."""

    @abstractmethod
    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize a captured view in chunks, ideally of 64 KiB to 1 MiB.

        Equal states must give equal bytes, so sort unordered data. The method runs in another thread, concurrently
        with `apply`, and must touch nothing but the view.
        """

    @abstractmethod
    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        """Restore the state from the chunks that `write` produced in the given version of the class.

        The method is called at most once, on a new instance, possibly in another thread. If it raises, the instance
        is discarded.
        """

    def session_ended(self, session: int, context: Context) -> bool | None:
        """Release whatever was bound to a session that has ended. No further command will arrive in that session.

        Every replica calls this once per session, as part of the command that ended it: the client closed the
        session, the session expired, or the table was full. The rules of `apply` hold, but no client receives a
        result. An exception is logged, and rolls back as in a command.

        Return False if nothing was bound to the session. Otherwise the client's next command raises `SessionLost`,
        provided that the client did not close the session and one of its commands read `context.session`.
        """
        return False

    def begin_history(self, context: Context) -> None:  # noqa: B027 - most state machines have nothing to do
        """Advance id counters past any id that clients received before a restore rolled the state back.

        Called once, on every replica alike, before the first command of a restored cluster, and of a state machine that
        has the name of a removed one. The state does not know which numbers were given out since its backup, but no
        counter grows as fast as the log time:

            self.last_ticket = max(self.last_ticket, context.log_time)

        A backup of an earlier release gets the call when the feature level rises, right after the first election, so a
        few commands may come first. An exception is logged, and rolls back as in a command.
        """

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Return why a command or query can never succeed, or None. Nodes call this before they propose a command."""
        return None

    def method_of(self, body: bytes) -> str:
        """Return the name of a command or query for logs and reports."""
        return self.name


class ApplyStopped(Portable, Exception):
    """This node cannot continue applying: the command at (index, ordinal) failed for a local reason, such as memory.

    The state may be half changed, so recovery starts from the last snapshot. The log itself is intact: the node
    keeps replicating and voting, but gives up leadership.
    """

    def __init__(self, index: Index, ordinal: int, method: str, cause: BaseException) -> None:
        super().__init__(f"applying stopped at command {index}.{ordinal} ({method}): {describe_error(cause)}")
        self.index = index
        self.ordinal = ordinal
        self.method = method
        self.cause = cause


RETIRED_METHODS = {
    "_use_folder": "use_scratch_folder",
    "_discard": "remove_scratch_files",
    "_write_shared": "write_shared",
    "_restore_shared": "restore_shared",
    "_reach_version": "reach_version",
    "_written_as": "snapshot_version",
    "_leave_out": "shift_times",
    "_common": "state_parts",
    "_parts": "state_parts",
}
"""The methods that raftlog no longer calls, each with its successor in `protocols`."""

stored_class_adapters: dict[str, Callable[[type], None]] = {}
"""By the name of a module from stored sources, the function that maps its classes' retired methods to successors."""


def _check_retired_methods(cls: type) -> None:
    """Reject a class whose method raftlog would silently not call. Stored sources cannot be edited, and are adapted."""
    retired = next((name for name in RETIRED_METHODS if callable(vars(cls).get(name))), None)
    if retired is None:
        return
    if (adapt := stored_class_adapters.get(cls.__module__)) is None:
        raise MachineRefused(
            f"{cls.__name__}.{retired} has the name of a method that raftlog no longer calls: define "
            f"{RETIRED_METHODS[retired]} instead, or rename it if it is a helper of your own"
        )
    adapt(cls)
