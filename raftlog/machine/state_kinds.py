"""The one interface to the four kinds of state: attributes, tables, a class's own snapshot, and files.

Code outside `raftlog.machine` never asks for the kind. It asks `traits_of` a class for the property that it needs, and
uses an instance through `access_to`. The kinds overlap: an atomic class has attributes, and its tables are in files.
"""

import re
from collections.abc import Callable, Collection, Generator, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import Any, Protocol, TypeVar

from raftlog.machine.optional.protocols import KeepsFiles, SharesFiles
from raftlog.machine.result import Result
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.tracking.rollback import rolls_back
from raftlog.machine.tracking.state import idle_state, tracked_state
from raftlog.machine.values.renames import StoredKeys
from raftlog.machine.values.serialization import USER_ERRORS, MachineRefused

T = TypeVar("T")
allows_duplicates = ContextVar("allows duplicates", default=False)
"""Whether the instances of the `Applier`s that are created now leave their unique indexes unchecked.

Only for comparing two classes on old or made-up states. Their duplicates say nothing about the group's present rows,
which the takeover checks.
"""


class StateTraits:
    """What nodes and checks may assume about the states of a class."""

    def __init__(self, machine: type[StateMachine]) -> None:
        has_files, tables, saving = issubclass(machine, KeepsFiles), table_names(machine), machine._state
        self.fits_in_memory = not has_files
        """Whether a worker without a scratch folder can hold the state, and a node can afford a second copy."""
        self.can_fork = not has_files
        """Whether a forked process may read the state. If not, `capture` returns at once."""
        self.has_costly_snapshots = has_files
        """Whether snapshots must be spaced out, because the node itself writes them, however large they are."""
        self.copies_need_disk = bool(tables)
        """Whether the copies for a split or a check need a scratch folder."""
        self.shares_rows = bool(tables)
        """Whether the state has tables. Snapshots share their files, which also hold deleted rows."""
        self.shares_own_files = hasattr(machine, SharesFiles.write_shared.__name__)
        self.saves_every_attribute = saving is not None
        self.takes_over_changes = saving is not None and saving.by_name
        """Whether a takeover converts only what has changed since an earlier rehearsal."""
        self.undoes_faults = rolls_back(unwrapped_class(machine))
        """Whether a command that raises leaves the whole state unchanged."""
        self.implicit_errors = {"TableLimitExceeded", "UniqueViolation"} if is_atomic(machine) else set[str]()
        """The names of the errors that raftlog may declare for the commands."""
        attributes = getattr(machine, "_attributes", None)
        self.stored_keys: StoredKeys = getattr(attributes, "keys", StoredKeys())
        self.attribute_types: dict[str, Any] = self.stored_keys.by_key(getattr(attributes, "saved_types", {}))
        """What a snapshot holds for each attribute that is saved by name, by its key."""
        self.sorted_attributes = tuple(map(self.stored_keys.key_of, tables))
        """The keys of the mappings that iterate in the order of their keys."""


traits_of: Callable[[type[StateMachine]], StateTraits] = lru_cache(maxsize=256)(StateTraits)


@dataclass
class Preparation:
    """The tables that earlier divisions of a state have made, which a later division only brings up to date."""

    folder: Path | None
    on_progress: Callable[[str, float], None]
    """Gets a table's name and the share of its rows that is divided. It may raise LocalFailure to end the work."""
    tables: dict[Hashable, Any] = field(default_factory=dict)


class ReadTracker:
    """Records what queries read, and says whose results a change concerns. This one knows nothing of any query.

    Only `run` is for the state machine's thread. The other methods may be called while a command runs.
    """

    size = 0
    """The estimated memory for the tracked readers, in bytes."""

    def run(self, reader: Hashable, query: Callable[[], Result], max_bytes: int) -> Result:
        """Run a query, and track `reader` if all that the query depends on is known.

        To stay within `max_bytes`, the tracker may assume that the query has read more, or not track the reader.
        """
        return query()

    def tracks(self, reader: Hashable) -> bool:
        return False

    def pop_outdated(self, *, matches_keys: bool = True) -> list[Hashable]:
        """Return the readers of what has changed since the last call, and forget them.

        Without `matches_keys`, a changed row concerns all readers of its table.
        """
        return []

    def forget(self, reader: Hashable) -> None:
        """Stop tracking a reader."""

    def close(self) -> None:
        """Stop recording changes."""


class StateAccess:
    """Reads, measures, divides and releases one instance's state between two calls. Methods may raise LocalFailure.

    This implementation serves states that consist of ordinary objects, or that the class manages itself.
    `raftlog.machine.atomic.access` has the implementation for states that are encoded between calls.
    """

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine

    # -- reading

    def read(self, work: Callable[[], T]) -> T:
        """Run work that reads the instance as a query would."""
        machine = unwrapped_machine(self.machine)
        return work() if (state := idle_state(machine)) is None else state.run_query(machine, work)

    def track_reads(self) -> ReadTracker:
        """Return a new tracker. An instance has at most one open tracker."""
        return ReadTracker()

    def values(self) -> dict[str, Any]:
        """Return the attributes by name. A table becomes a dict of its first and last rows."""
        return vars(self.machine)

    def sample(self, count: int) -> Iterator[object]:
        """Yield objects that hold the state's values, with up to `count` evenly spaced rows of each table."""
        yield self.machine

    def sample_row_keys(self) -> Iterable[list[Any]]:
        """Return the first and last keys of each table."""
        return ()

    def fingerprint(self, name: str) -> str:
        """Return a text that changes with the content of an attribute."""
        return repr(getattr(self.machine, name, None))

    def live_values(self, names: Iterable[str]) -> dict[str, Any]:
        """Return those of the attributes whose objects exist between calls."""
        machine = unwrapped_machine(self.machine)
        return {name: getattr(machine, name, None) for name in names}

    def decoders(self, names: Iterable[str]) -> dict[str, Callable[[], Any]]:
        """Return a function for each attribute that `live_values` omits. Any thread may call it to get a copy."""
        return {}

    def intercept_codecs(
        self, decode: Callable[..., Any], encode: Callable[..., bytes]
    ) -> AbstractContextManager[None]:
        """Within a block, let calls fetch and store encoded attributes through these functions.

        Each function gets the original function, and then its arguments: a name, and the bytes or the value.
        """
        return nullcontext()

    def check_savable(self, make: Callable[[], StateMachine]) -> None:
        """Raise if the present values could not be saved and restored. A command may be running."""
        make().restore(list(self.machine.write(self.machine.capture())), self.machine.version)

    def first_difference(
        self, ours: Sequence[bytes], theirs: Sequence[bytes]
    ) -> tuple[str, object, object] | None:
        """Return the first place that differs between two snapshots of the class, and both values, if that is known."""
        return None if self.machine._state is None else self.machine._state.first_difference(ours, theirs)

    # -- health and size, which any thread may read during a call

    @property
    def failure(self) -> str:
        """Why the state must be rebuilt, whichever thread has noticed that; empty if the state is sound."""
        return ""

    @property
    def replay_cost(self) -> int:
        """The work on tables since this instance was created, in bytes of log that take about as long to replay."""
        return 0

    def table_sizes(self) -> dict[str, tuple[int, int]]:
        """Return the rows and bytes of each table and index."""
        return {}

    def index_names(self) -> frozenset[str]:
        """Return the names in `table_sizes` that belong to indexes."""
        return frozenset()

    def digested_size(self, estimate: int) -> int:
        """Return the bytes that a digest reads, given an estimate of the whole state's encoded size."""
        return estimate

    def resident_size(self, estimate: int) -> int:
        """Return the encoded bytes that a copy holds in memory, given an estimate of the whole state's size."""
        return estimate

    # -- dividing; each method ignores the names of attributes that are in memory

    def keep_rows(self, names: Collection[str], owns: Callable[[Any], bool]) -> None:
        """Remove the rows whose shard keys `owns` denies."""

    def filter_restored_rows(
        self, names: Collection[str], owns: Callable[[Any], bool], preparation: Preparation | None = None
    ) -> None:
        """Let the next restore skip the rows whose shard keys `owns` denies."""

    def misplaced_rows(self, names: Collection[str], shard: int, shards: int) -> dict[str, MisplacedRows]:
        """Return a watcher of each table's keys, which begins to watch at the first call."""
        return {}

    # -- snapshots that share the files of tables

    def pieces_with_files(self, view: object) -> Iterator[bytes | SharedFile] | None:
        """Serialize a captured view with references to the files of its tables. Return None if it has no such files."""
        return None

    def expect_own_snapshot(self) -> None:
        """Let the next restore take the rows as they are, because this very code has written them."""

    # -- releasing

    def release(self) -> None:
        """Free the disk space of a replaced state now. A reference cycle could keep it on a full disk for ever.

        Unlike `discard_machine`, this keeps the files that a class manages itself, which a successor may share.
        """

    @contextmanager
    def releasing_on_error(self) -> Iterator[None]:
        """Release a half-built state if the block raises."""
        try:
            yield
        except BaseException:
            self.release()
            raise


class MisplacedRows(Protocol):
    """The first few keys of a table that belong to other shards. A scan must supply those from before the watcher."""

    keys: dict[bytes, Any]
    """The decoded keys, by their stored form."""
    is_complete: bool
    """Whether the table has no further misplaced keys."""
    changes: int
    """How often a misplaced key was added or removed, which outdates a running scan."""

    def __call__(self, key: bytes, exists: bool) -> None:
        """Record that a key was added or removed."""

    def scan(self) -> Generator[list[bytes]]:
        """Return the misplaced keys in each batch of the present rows. Any thread may read them during later calls."""
        ...


def access_to(machine: StateMachine) -> StateAccess:
    """Return the access to an instance's state."""
    # The serializer names the implementation, so that other classes need not import it.
    saving = getattr(unwrapped_class(type(machine)), "_state", None)
    access: type[StateAccess] = getattr(saving, "access", StateAccess)
    return access(machine)


def manage(machine: StateMachine, level: int | None = None) -> None:
    """Note that raftlog itself runs all calls of an instance, and at which feature level."""
    if (state := tracked_state(inner := unwrapped_machine(machine))) is not None:
        state.is_managed = True
        if level is not None:
            state.set_level(inner, level)


def check_whole_state(machine: StateMachine) -> None:
    """Check a state that no command has built. Raises MachineRefused if a restore would change that state."""
    if (state := tracked_state(inner := unwrapped_machine(machine))) is None:
        return
    if problem := state.untrackable(inner):
        raise MachineRefused(problem)
    try:
        state.adopt_all(inner, is_strict=True)
    except TypeError as error:
        raise MachineRefused(str(error)) from None


def prepare_calls(machine: StateMachine, *, only_restored: bool = False) -> None:
    """Let the write barrier adopt a state now, and not in the next call. That takes time for each object."""
    state = idle_state(inner := unwrapped_machine(machine))
    if state is not None and (state.restored or not only_restored):
        state.settle(inner)


def run_hook[T](machine: StateMachine, context: Context, hook: Callable[..., T], *args: object) -> T:
    """Run code of an instance that is no command, but may change the state, as one transaction."""
    state = idle_state(inner := unwrapped_machine(machine))
    return hook(*args) if state is None else state.run_command(inner, (context,), hook, *args)


def digest_writes(machine: StateMachine, *, of_all: bool = False) -> int:
    """Return a hash of what an instance's calls have written since the last call, or of all its attributes and tables.

    The hash leaves out whatever a class saves with its own code, and the state of a ready-made base.
    """
    state = tracked_state(inner := unwrapped_machine(machine))
    return 0 if state is None else state.take_digest(inner, of_all=of_all)


def for_other_threads[T](machine: T) -> T:
    """Return an instance whose attributes may be read while a command runs.

    Reading an atomic instance would join the running transaction, which could then store an outdated value.
    """
    detach = getattr(type(machine), "_detached_copy", None)
    return machine if detach is None or not is_atomic(type(machine)) else detach(machine)


def discard_machine(machine: StateMachine) -> None:
    """Remove all files of an instance that will not be used."""
    if isinstance(machine, KeepsFiles):
        with suppress(*USER_ERRORS):  # the next start empties the folder
            machine.remove_scratch_files()


def unwrapped_class(machine: type[StateMachine]) -> type[StateMachine]:
    """Return the class that has the shard keys and marks: the user's class, if a test has wrapped it to observe it."""
    return getattr(machine, "_wrapped_class", machine)


def unwrapped_machine(machine: StateMachine) -> StateMachine:
    """Return the instance of `unwrapped_class` within a state machine."""
    while unwrapped_class(type(machine)) is not type(machine):
        machine = vars(machine)["inner"]
    return machine


# -- only for `raftlog.machine`


def table_names(machine: type[StateMachine]) -> tuple[str, ...]:
    """Return the attributes of a class that are tables."""
    return () if (state := unwrapped_class(machine)._state) is None else state.table_names


def is_atomic(machine: type) -> bool:
    """Return whether a class keeps its attributes as bytes between calls."""
    return bool(getattr(unwrapped_class(machine), "_raftlog_atomic", False))


def is_about_indexed_rows(report: str) -> bool:
    """Return whether a node's report says that stored rows cannot be in an index."""
    return re.search(r"the index \S+ (is unique, but rows|cannot hold the row)", report) is not None
