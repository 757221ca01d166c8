"""`LogReplay`: rebuilds a group's state outside a node, and runs each entry under the code that first ran it.

Archives and salvage share this. The state moves between codes as a snapshot, as it does in a deployment. `OldCodes`
provides the codes that the caller has not imported, in one helper process each.
"""

import sys
import tempfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, NamedTuple, Self, TypeAlias

import msgspec

from raftlog.core.deployment import MARK, Code, Deployment, Marked, Switch, record_in
from raftlog.core.entry import Command, CommandId, Entry, EntryKind
from raftlog.core.ids import NOTHING, EntryId, GroupId, Index, Micros
from raftlog.core.versions import Versions
from raftlog.deploy.old_code.helper import HelperProcess, HelperState
from raftlog.deploy.old_code.stepping import LocalState, Outcome, Step
from raftlog.deploy.taking_over.old_state import Setup
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.builtin.secret_table import has_calls
from raftlog.machine.code.installed import REQUIRED_BY_RAFTLOG
from raftlog.machine.code.sources import BUNDLED, code_of
from raftlog.machine.event import Position
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.optional.undo import Undo
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotHead, SnapshotRefused, StreamReader
from raftlog.machine.state_machine import StateMachine
from raftlog.node.results.expected_results import describe_changes
from raftlog.util.process import hash_seed
from raftlog.util.worker import NotImportable

Pieces: TypeAlias = Callable[[], Iterable[bytes | SharedFile]]
"""A snapshot's stream that can be read repeatedly."""
FindSources: TypeAlias = Callable[[GroupId, Code, Path], tuple[Path, str] | None]
"""Returns the folder and the spec of the stored sources of a code. It may create the folder in the given directory."""

UNCHECKED: Index = sys.maxsize
"""The value of `LogReplay.checks_digests_after` that ignores all digests."""
_BEFORE_OPEN = "before-open-entry"

_SEED_REMEDY = (
    f"Start this program with {hash_seed.VARIABLE} set to the number in the file `{hash_seed.FILE}` of a node's data "
    "directory, or use the `raftlog` command"
)


class ForeignState(NamedTuple):
    """A state as other code than the caller's class has written it."""

    head: SnapshotHead
    pieces: Pieces


class DigestsDiffer(Exception):
    """A replay contradicts the digests in the log. The state is intact, and the entry has not begun."""


class HashSeedUnavailable(OldCodeUnusable):
    """No process could replay the entries under the cluster's hash seed. The message names the remedy."""


class OldCodes:
    """The helper processes for stored sources, which replays share: a reentrant context manager."""

    def __init__(self, find: FindSources) -> None:
        self._find = find
        self._lock = threading.RLock()
        self._users = 0
        self._processes: dict[tuple[Code, int], HelperProcess] = {}

    def __enter__(self) -> Self:
        with self._lock:
            self._users += 1
        return self

    def __exit__(self, *error: object) -> None:
        with self._lock:
            self._users -= 1
            while self._processes and not self._users:
                self._processes.popitem()[1].stop()

    def open(self, setup: Setup, seed: int = 0) -> HelperState:
        """Create an initial state under the code in `setup`, and under a hash seed. Raises OldCodeUnusable."""
        code = setup.code
        assert code is not None, "the caller's own class needs no process"
        with self._lock, tempfile.TemporaryDirectory(dir=setup.folder or None) as scratch:
            if (process := self._processes.get((code, seed))) is not None and not process.has_ended:
                return HelperState(process, setup)
            if not code.id and code.spec.partition(".")[0] in BUNDLED:
                process = HelperProcess(None, code.spec, seed)
            elif code.id and (found := self._find(setup.group, code, Path(scratch))) is not None:
                process = HelperProcess(*found, seed)
            else:
                raise OldCodeUnusable("its sources were not found")
            try:
                state = HelperState(process, setup)
            except BaseException:
                process.stop()
                raise
            self._processes[code, seed] = process
            return state


class LogReplay:
    """One group's state, held by the caller's class or by the earlier code that the log names.

    If that code is not available, the caller's class *stands in*. Its results must then match the log's digests, and
    `doubts` says what no digest has confirmed.

    If the log names another hash seed than this process has, a command of the command line starts again with that seed.
    In any other program, a helper with that seed runs the class, and `applier` is a copy of the helper's state.

    Methods raise `OldCodeUnusable` if a helper fails, and otherwise what those of `Applier` raise.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        *,
        group: GroupId,
        versions: Versions | None,
        folder: Path,
        skipped: Sequence[CommandId] = (),
        classes: Sequence[type[StateMachine]] = (),
        old_codes: OldCodes | None = None,
        runtime: Mapping[str, str] | None = None,
    ) -> None:
        """Create the state before the first entry.

        Args:
            make: the caller's class.
            folder: where state machines may keep their files.
            classes: further classes, each of which runs the entries of its own code.
            old_codes: runs any other code. The caller must have entered it.
            runtime: the surroundings that all classes share. With None, no surroundings are compared.
        """
        self._folder = folder
        self._classes = classes
        self._old_codes = old_codes
        self._runtime = runtime
        self.own = Applier(make, group=group, versions=versions, skipped=skipped, folder=self._new_folder())
        """The applier of the caller's class. Its state may be outdated: see `applier`."""
        self._own_state = LocalState(self.own)
        self._state: LocalState | HelperState = self._own_state
        self._base: Pieces | None = None
        """The restored snapshot, until an entry has begun."""
        self._open_step: Step | None = None
        """The step that has begun the open entry."""
        self._before_open: Iterable[bytes | SharedFile] = ()
        """A helper's state before the open entry, because a half applied entry cannot be in a snapshot."""
        self._copied_at: Position | None = None
        self._hash_seed = 0
        """The seed that the log has demanded, if this process has another seed."""
        self._twins: dict[type[StateMachine], HelperProcess] = {}
        """The processes that run the caller's classes under that seed."""
        self._stands_in_for: Code | None = None
        self.why_standing_in = ""
        """Why a helper could not run the last code for which the caller's class has stood in."""
        self._doubt: str | None = None
        """Why the next commands may not do what they did; None if that is yet to be determined."""
        self._marked: Marked | None = None
        self._doubts_to_mark: dict[str, None] = {}
        self._doubts_after_mark: dict[str, None] = {}
        self._losses: dict[str, None] = {}
        self.skipped = tuple(skipped)
        self.undo: Undo | None = None
        self.checks_digests_after: Index = 0
        self.has_stood_in = False
        """Whether the caller's class has run commands of other code."""
        self.applied: EntryId = NOTHING
        self.position = Position(1)
        self.log_time: Micros = 0
        """The log time of the last entry that has begun."""
        self.deployment: Deployment | None = None
        self.outcome = Outcome()
        """The outcome of the last step."""

    def restore(self, pieces: Pieces) -> None:
        """Continue from a snapshot. Call this before any entry."""
        heads: list[SnapshotHead] = []

        def check_head(head: SnapshotHead) -> None:
            heads.append(head)
            if head.deployment is not None and self._class_for(head.deployment.code) is not None:
                raise SnapshotRefused("the snapshot is of another given class")

        self._base = pieces
        try:
            self.own.install(self.own.rebuild(pieces(), check_head))
        except SnapshotRefused:
            code = heads[0].deployment.code if heads and heads[0].deployment else None
            if code is None or self.own.gate.may_run(code) or self._hand_over(code):
                raise
        [head] = heads
        self.applied, self.position, self.log_time = head.at, Position(head.at.index + 1), head.log_time
        self.deployment, self.outcome = head.deployment, Outcome((), (), head.digest, head.seal is not None)

    def begin_under(self, code: Code) -> None:
        """Run the entries before the log's first switch under a code, if that is available."""
        if self.deployment is None and not self.own.gate.code.may_run(code):
            self._hand_over(code)

    def close(self) -> None:
        """Release the state, and remove its files."""
        self._base = None
        if self._state is not self._own_state:
            self._state.close()
        self._own_state.close()
        while self._twins:
            self._twins.popitem()[1].stop()
        (self._folder / _BEFORE_OPEN).unlink(missing_ok=True)

    # -- going forward

    def apply(
        self,
        entry: Entry,
        commands: Sequence[Command] | None = None,
        *,
        until: int | None = None,
        digests_attributes: bool = False,
    ) -> Outcome:
        """Apply the next entry or the rest of the open entry. With `until`, stop before that ordinal.

        Raises:
            DigestsDiffer: the entry holds digests that the state does not have.
        """
        if self._open_step is not None:
            outcome = self._state.step(Step(None, until), self.undo)
        else:
            step = Step(entry, until, False, self.skipped, self.checks_digests_after, digests_attributes)
            outcome = self._begin(entry, step, commands)
            self._open_step, self._base, self.log_time = step, None, entry.log_time
        if until is None:
            self.applied, self.position, self._open_step = entry.id, Position(entry.index + 1), None
        else:
            self.position = Position(entry.index, len(outcome.results))
        self.outcome = outcome
        return outcome

    def truncate_entry(self) -> None:
        """Finish the open entry, if there is one, without its remaining commands."""
        if self._open_step is not None and (entry := self._open_step.entry) is not None:
            self.outcome = self._state.step(Step(None, truncates=True), self.undo)
            self.applied, self.position, self._open_step = entry.id, Position(entry.index + 1), None

    def _begin(self, entry: Entry, step: Step, commands: Sequence[Command] | None) -> Outcome:
        is_no_op = entry.kind is EntryKind.NO_OP
        if is_no_op and self._stands_in_for is not None and isinstance(record_in(entry), Switch):
            self.own.gate.checks_code = True
        while True:
            if step.until is not None and isinstance(self._state, HelperState):
                self._before_open = _SavedStream(self._folder / _BEFORE_OPEN, self._state.write())
            outcome = self._state.step(step, self.undo, commands)
            if outcome.needed_hash_seed:
                self._move_to_hash_seed(outcome.needed_hash_seed)
            elif outcome.next_code is not None:
                self._switch_to(outcome.next_code)
            elif not outcome.difference:
                break
            elif self._stands_in_for is None or outcome.results_differ:
                raise DigestsDiffer(outcome.difference)
            else:
                # An added attribute changes the digest of a state, although all commands do what they did.
                self._doubts_to_mark[
                    f"{self._standing_in}, and leaves another state than the log records. The two may differ only in "
                    "added or removed attributes"
                ] = None
                self._doubts_to_mark.pop(self._find_doubt(), None)
                step.checks_digests_after = UNCHECKED
        if is_no_op:
            self._follow_no_op(entry, outcome)
        elif has_calls(entry):
            self._note_commands()
        return outcome

    def _follow_no_op(self, entry: Entry, outcome: Outcome) -> None:
        if self.own.gate.checks_code:
            self._stands_in_for = None
        self.deployment, self._doubt = outcome.deployment, None
        if entry.payload == MARK:
            self._doubts_to_mark |= self._doubts_after_mark
            self._doubts_after_mark, self._marked = {}, outcome.marked
        elif (record := record_in(entry)) is not None and _confirms(record.marked, self._marked):
            self._doubts_to_mark = {}

    # -- changing the code

    def _switch_to(self, code: Code) -> None:
        """Give the state to a code or, failing that, let the caller's class stand in."""
        self._doubt = None
        if self.own.gate.code.may_run(code):
            self._move_to(self._own_state)
            self.own.gate.checks_code, self._stands_in_for = True, None
        elif reason := self._hand_over(code):
            self._move_to(self._own_state)
            self.own.gate.checks_code, self._stands_in_for = False, code
            self.why_standing_in = "" if self._old_codes is None else f"the old code cannot run: {reason}"

    def _hand_over(self, code: Code) -> str:
        """Give the state to a code other than the caller's class. Return why that is impossible, or else ""."""
        own = self.own
        state: LocalState | HelperState | None = None
        try:
            if (machine := self._class_for(code)) is not None:
                folder = self._new_folder()
                state = LocalState(
                    Applier(machine, group=own.group, versions=own.first_versions, folder=folder)
                )
            elif self._old_codes is None:
                return "its sources were not asked for"
            else:
                state = self._open_helper(code)
            self._move_to(state)
        except OldCodeUnusable as error:
            if state is not None:
                state.close()
            return str(error)
        own.gate.checks_code, self._stands_in_for = True, None
        return ""

    def _move_to_hash_seed(self, seed: int) -> None:
        """Give the state to a process that has the same code, and this hash seed."""
        if hash_seed.may_restart() and not hash_seed.secret():
            raise hash_seed.RestartWanted(seed)
        if isinstance(state := self._state, HelperState) and seed == self._hash_seed:
            raise OldCodeUnusable(f"its process ignores the cluster's hash seed. {_SEED_REMEDY}")
        self._hash_seed = seed
        if isinstance(state, HelperState):
            self._move_to(self._open_helper(state.code))
            return
        applier, gate = state.applier, state.applier.gate
        machine, code = applier.class_versions.newest, gate.code if gate.checks_code else None
        setup = Setup(applier.group, code, applier.first_versions, folder=str(self._new_folder()))
        try:
            if machine not in self._twins:
                process = self._twins[machine] = HelperProcess(None, "", seed)
                process.load(machine)
            self._move_to(HelperState(self._twins[machine], setup, applier))
        except (NotImportable, OldCodeUnusable, OSError) as error:
            raise HashSeedUnavailable(
                f"its commands need the cluster's hash seed, and no other process can run them: {error}. {_SEED_REMEDY}"
            ) from error

    def _move_to(self, state: LocalState | HelperState) -> None:
        if state is self._state:
            return
        # The snapshot is better than a state that other code has restored from it.
        if self._base is not None:
            state.restore(self._base())
        elif self.applied != NOTHING:
            state.restore(self._state.write())
        if self._state is not self._own_state:
            self._state.close()
        self._state, self._copied_at = state, None

    def _class_for(self, code: Code) -> type[StateMachine] | None:
        name = self.own.class_versions.name
        matching = (each for each in self._classes if each.name == name and code_of(each).may_run(code))
        return None if self.own.gate.code.may_run(code) else next(matching, None)

    def _open_helper(self, code: Code) -> HelperState:
        assert self._old_codes is not None, "helpers are allowed"
        own = self.own
        return self._old_codes.open(
            Setup(own.group, code, own.first_versions, folder=str(self._new_folder())), self._hash_seed
        )

    def _new_folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self._folder)).absolute()

    # -- reading the state

    @property
    def local(self) -> Applier:
        """The applier in this process, whose state is outdated while a helper runs the log."""
        return self._state.applier if isinstance(self._state, LocalState) else self._state.twin or self.own

    @property
    def applier(self) -> Applier:
        """The current state in this process. A helper's state is copied to the caller's class, and stays unchanged."""
        if isinstance(state := self._state, LocalState):
            return state.applier
        if self._copied_at != self.position:
            self._copy(state)
            self._copied_at = self.position
        return self.local

    def _copy(self, state: HelperState) -> None:
        source = state if self._open_step is None else state.sibling(self._new_folder())
        try:
            if self._open_step is not None:
                source.restore(self._before_open)
                step = msgspec.structs.replace(self._open_step, until=self.position.ordinal)
                source.step(step)
                source.step(Step(None, truncates=True))
            if state.twin is not None:
                state.twin.restore(source.write())
                return
            taken = Takeover(self.own, accepts_loss=True, only_reads=True).restore(source.write())
        finally:
            if source is not state:
                source.close()
        self.own.install(taken.state)
        if taken.dropped:
            self._losses[
                f"{self.own.gate.code} drops or changes {', '.join(taken.dropped)} of {state.code}"
            ] = None

    def foreign_state(self) -> ForeignState | None:
        """Return the state as other code has written it, or None if a class in this process has produced the state.

        A backup should hold these bytes. The restored nodes then check whether their class can take over the state.
        """
        assert self._open_step is None, f"entry {self.position.index} is half applied"
        pieces = (
            self._base
            if self.deployment is not None and not self.own.gate.code.may_run(self.deployment.code)
            else None
        )
        state = self._state
        if (
            pieces is None
            and isinstance(state, HelperState)
            and state.twin is None
            and self.applied != NOTHING
        ):
            pieces = state.write
        return None if pieces is None else ForeignState(StreamReader(pieces()).head(), pieces)

    # -- what is not verified

    @property
    def doubts(self) -> list[str]:
        """Sentences about why the state may differ from the nodes' state, although no digest has said so."""
        return list(self._doubts_to_mark | self._doubts_after_mark)

    @property
    def losses(self) -> list[str]:
        """Sentences about what `applier` has lacked of a helper's state."""
        return list(self._losses)

    @property
    def is_standing_in(self) -> bool:
        return self._stands_in_for is not None

    @property
    def has_own_state(self) -> bool:
        """False while the caller's class holds a state that it has only restored from other code."""
        return self._state is not self._own_state or self.own.gate.has_own_state

    def confirm_state(self) -> None:
        """Note that the caller has verified the current state."""
        self._doubts_to_mark, self._doubts_after_mark = {}, {}

    def changed_surroundings(self) -> str:
        """Return a sentence about how the surroundings differ from the nodes', or "" if that is unknown."""
        if self.deployment is None or not self.deployment.surroundings or self._runtime is None:
            return ""
        now = {**self._runtime, **self._state.dependencies()}
        return describe_changes(dict(self.deployment.surroundings), now)

    def _note_commands(self) -> None:
        if self._doubt is None:
            self._doubt = self._find_doubt()
        self.has_stood_in |= self._stands_in_for is not None
        if self._doubt:
            self._doubts_after_mark[self._doubt] = None

    def _find_doubt(self) -> str:
        if self._stands_in_for is not None:
            return f"{self._standing_in}, and no digest confirms the resulting state"
        deployment, runtime = self.deployment, self._runtime
        if deployment is None or not deployment.code.id or not deployment.surroundings or runtime is None:
            return ""
        # Versions of Python and raftlog differ all the time, and rarely matter. A library that raftlog has come to
        # require is no longer recorded, so only older data lists that library.
        before, now = dict(deployment.surroundings), self._state.dependencies()
        if all(
            before.get(name) == now.get(name) for name in {*before, *now} - {*runtime, *REQUIRED_BY_RAFTLOG}
        ):
            return ""
        return (
            "the surroundings differ from those of the nodes, and no digest confirms the state after the last "
            f"commands. {self.changed_surroundings()}"
        )

    @property
    def _standing_in(self) -> str:
        reason = f" ({self.why_standing_in})" if self.why_standing_in else ""
        return f"{self.own.gate.code} has replayed commands of the code {self._stands_in_for}{reason}"


class _SavedStream:
    """A snapshot's stream in a file, because a state may be larger than memory. Raises LocalFailure."""

    def __init__(self, path: Path, pieces: Iterable[bytes | SharedFile]) -> None:
        self._path = path
        with self._open("wb") as file:
            self._parts = [file.write(piece) if isinstance(piece, bytes) else piece for piece in pieces]

    def __iter__(self) -> Iterator[bytes | SharedFile]:
        with self._open("rb") as file:
            yield from (file.read(part) if isinstance(part, int) else part for part in self._parts)

    @contextmanager
    def _open(self, mode: str) -> Iterator[IO[bytes]]:
        try:
            with self._path.open(mode) as file:
                yield file
        except OSError as error:
            raise LocalFailure(f"a scratch file with a copy of the state failed: {error}") from error


def _confirms(logged: Marked | None, own: Marked | None) -> bool:
    """Return whether the digests in the log prove that a state was right at its last mark."""
    if logged is None or own is None or logged.index != own.index or logged.results is None:
        return False
    return logged.can_compare_state(own) and not logged.difference(own)
