"""Compares the old and the changed version of a class in worker processes, on the log's recent commands.

Both versions have modules of the same names, so `ProcessComparison` runs each in its own `VersionProcess`. `main`
is the entry point of those processes. This module only reports a difference: `raftlog.deploy.upgrade_check` decides
whether the node may start.
"""

import gc
import math
import sys
import tempfile
import threading
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from decimal import setcontext
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

import msgspec

from raftlog.core.deployment import StoredNames
from raftlog.core.entry import Entry
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership
from raftlog.core.versions import FIRST_RELEASE, Versions
from raftlog.deploy.comparing.comparison import Comparison, without_failing
from raftlog.deploy.comparing.moved_keys import KeySamples, find_moved_key
from raftlog.deploy.comparing.recorded_commands import commands_in, recorded_commands, versions_up_to
from raftlog.deploy.comparing.recorded_results import RecordedResults, find_unreproduced
from raftlog.deploy.comparing.replay import RecordedCommand, Recording, Replayer, ReplayRequest
from raftlog.deploy.comparing.report import describe
from raftlog.deploy.comparing.schema import Schema
from raftlog.deploy.old_code.source_store import CodeUnusable, load_stored_class
from raftlog.deploy.taking_over.losses import NameReplaced, StateLost
from raftlog.machine.code.sources import code_of
from raftlog.machine.routing.key_routes import Route
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_kinds import allows_duplicates
from raftlog.machine.state_machine import ApplyStopped
from raftlog.machine.stored_values.approvals import approval_id
from raftlog.machine.values.serialization import MachineRefused
from raftlog.node.replay.file_readers import UnusableFile, read_snapshot
from raftlog.node.replay.job import MachineSpec
from raftlog.node.results.expected_results import Mismatch
from raftlog.storage.segments.group_index import Stretch
from raftlog.storage.snapshots import Manifest
from raftlog.util.files.private_files import FOLDER_MODE
from raftlog.util.process import hash_seed
from raftlog.util.process.process_exit import exit_despite_threads
from raftlog.util.worker import ParentProcess, Worker, WorkerEnded, load_machine_factory
from raftlog.util.worker.calls import Call, request_types, respond

T = TypeVar("T")

_HASH_SEED = 1
"""The hash seed of both processes if the node has none, so that hash order cannot look like a change of the class."""


MAX_SNAPSHOT_BYTES = 64 << 20
"""The snapshot size above which both versions start from the initial state, since each would hold a copy in memory."""
_MAX_LATE_SNAPSHOT_BYTES = 2 << 20
"""The same limit for the shards whose check begins after the time is up."""
_FAILURES = CodeUnusable, UnusableFile, SnapshotRefused, WorkerEnded, OSError
_SHORT_PASSES = 100, 1000
"""The command counts of the short first passes, which give a verdict if there is no time for the full pass."""


class NotCompared(Exception):
    """The class could not be compared with the previous one. The message says why; no incompatibility was found."""


class ClassUnusable(NotCompared):
    """One of the classes cannot be loaded, or has ended its process, before anything was compared."""


class LaterSnapshot(NotCompared):
    """The previous class cannot restore the snapshot, because a later class has written it."""


class CheckOutcome(msgspec.Struct, frozen=True):
    """The outcome of an upgrade check."""

    commands: int
    """The number of commands that were compared."""
    difference: str
    """The first difference with its cause and remedy; empty if there is none."""
    is_behavior: bool = False
    """Whether the difference is in what the class does, and not in the data that it keeps."""
    approval: str = ""
    """The value of `--accept-code` that approves the losses which `difference` names, if there are any."""


class GroupHistory(msgspec.Struct, frozen=True):
    """The part of a group's history on which two versions are compared."""

    group: GroupId
    snapshot: Manifest | None
    stretches: tuple[Stretch, ...]
    """The locations of the entries from `first_compared` on."""
    in_force: Membership
    shard: int = 0
    older: tuple[Manifest, ...] = ()
    """The snapshots before `snapshot`, oldest first."""
    lacks_state: bool = False
    """Whether the group's state stems from earlier code, and the previous class has written no snapshot of it."""
    entries: tuple[Entry, ...] = ()
    """The entries themselves in place of `stretches`, if they come from another host."""


class ProcessComparison:
    """Compares the class that a node is about to run with the class that it ran last. Nothing stored is changed.

    All shards of a state machine share one pair of processes. The comparisons and `close` block for a long time, so
    call them in a thread of their own. `finish` and `stop` are for another thread.
    """

    def __init__(self, directory: Path, machine: MachineSpec) -> None:
        self._directory = directory
        self._machine = machine
        self._lock = threading.Lock()
        """Guards the replacement of the processes, and the decision to kill them."""
        self._processes = ExitStack()
        self._old, self._new = VersionProcess(), VersionProcess()
        self._old_code: str | None = None
        """The fingerprint of the class in the old process; None unless both processes are usable."""
        self._compared: int | None = None
        """The number of a group's commands known to behave the same; None until its first pass has succeeded."""
        self.is_late = False
        """Whether there is time only for a short check of each remaining group."""
        self._is_stopped = False

    def compare(self, before: Path, history: GroupHistory) -> CheckOutcome:
        """Replay a group's commands through the class stored in the folder `before` and through the current class.

        Raises:
            NotCompared: a class or a file is unusable, a class is not deterministic, or the check was stopped too
                early.
        """
        try:
            return self._compare(before, history)
        except SnapshotRefused as error:
            raise LaterSnapshot(str(error)) from error
        except _FAILURES as error:
            if self._compared is not None:
                if self.is_late or self._is_stopped:  # there was no time for more
                    return CheckOutcome(self._compared, "")
                raise NotCompared(
                    f"the comparison failed after {self._compared} commands: {error}"
                ) from error
            if isinstance(error, CodeUnusable | WorkerEnded):
                raise ClassUnusable(str(error)) from error
            raise NotCompared(str(error)) from error
        finally:
            with self._lock:
                self._compared = None

    def find_moved_key(self, before: Path, histories: Sequence[GroupHistory], shards: int) -> str:
        """Describe a call that the current class sends to another shard than the class in `before`; "" if none.

        `histories` are the shards that the node stores. Any change passes if they are all shards, and all are empty.

        Raises:
            NotCompared: a class or a file is unusable, or the check was stopped.
        """
        samples, budget = KeySamples(shards), MAX_SNAPSHOT_BYTES
        try:
            version = self._load(before, None, FIRST_RELEASE)
            for history in histories:
                for command in self._commands(history, version)[1:]:
                    samples.commands.setdefault(command.body, set()).add(history.shard)
                if history.snapshot is not None and history.snapshot.size <= budget:
                    budget -= history.snapshot.size
                    self._load(before, history.snapshot, history.in_force.versions)
                    with suppress(SnapshotRefused):  # of a later version
                        samples.stored += self._old.call(Call(_Version.stored_keys, history.shard, shards))
            has_data = (
                samples.commands or len(histories) < shards or any(history.snapshot for history in histories)
            )
            return find_moved_key(self._old, self._new, samples) if has_data else ""
        except CodeUnusable as error:
            raise ClassUnusable(str(error)) from error
        except _FAILURES as error:
            raise NotCompared(str(error)) from error

    def find_unreproduced(self, before: Path, recorded: RecordedResults, in_force: Versions) -> str:
        """Describe a recorded result that neither the class in `before` nor the current class reproduces; "" if none.

        Raises:
            NotCompared: a class or a file is unusable, or the check was stopped.
        """
        max_bytes = _MAX_LATE_SNAPSHOT_BYTES if recorded.seconds <= 0 else MAX_SNAPSHOT_BYTES
        if recorded.snapshot is not None and recorded.snapshot.size > max_bytes:
            raise NotCompared("its snapshot is too large to check the recorded results")
        try:
            self._load(before, None, in_force)
            if (mismatch := self._old.call(Call(_Version.find_unreproduced, recorded))) is None:
                return ""
            # The new class may be the repair, or may no longer need what has changed.
            is_of_state = mismatch.recorded.is_state or mismatch.is_of_writes
            again = msgspec.structs.replace(recorded, compares_states=is_of_state, seconds=math.inf)
            return mismatch.text if self._new.call(Call(_Version.find_unreproduced, again)) else ""
        except _FAILURES as error:
            raise NotCompared(str(error)) from error

    def find_loss(
        self, before: Path, history: GroupHistory, recorded: RecordedResults | None
    ) -> CheckOutcome | None:
        """Describe saved data or a recorded result that the current class loses; None if none is found.

        The class in `before` is not loaded, so this finds less than `compare`.

        Raises:
            NotCompared: the current class or a file is unusable, or the check was stopped.
        """
        try:
            self._start_processes(before)
            self._new.load(VersionSpec(str(self._directory), None, history.in_force.versions, self._machine))
            if history.snapshot and (
                loss := self._new.call(Call(_Version.find_stored_loss, history.snapshot))
            ):
                return loss
            if recorded is None:
                return None
            # An added attribute changes the digest of the state, and loses nothing.
            results = msgspec.structs.replace(recorded, compares_states=False)
            mismatch = self._new.call(Call(_Version.find_unreproduced, results))
            return None if mismatch is None else CheckOutcome(0, mismatch.text)
        except _FAILURES as error:
            raise NotCompared(str(error)) from error

    def has_commands(self, history: GroupHistory) -> bool:
        """Return whether a log may have commands, without starting the processes."""
        try:
            return len(self._commands(history, sys.maxsize)) > 1
        except UnusableFile, OSError:
            return True

    def finish(self) -> None:
        """End each group's check as soon as its first pass is complete."""
        with self._lock:
            self.is_late = True
            if self._compared is not None:
                self._kill()

    def stop(self) -> None:
        """End this check and all later ones at once; completed passes still count."""
        with self._lock:
            self._is_stopped = True
            self._kill()

    def close(self) -> None:
        """End the processes, and wait for them."""
        self._processes.close()

    def _kill(self) -> None:
        self._old_code = None
        self._old.stop()
        self._new.stop()

    def _load(self, before: Path, snapshot: Manifest | None, versions: Versions) -> int:
        """Load both classes, in new processes if necessary, and return the version of the old class.

        The new class is held to that version. The group moves to a later version once its last node has the new
        class, and from then on the two classes may legitimately differ, as through a migration.
        """
        self._start_processes(before)
        spec = VersionSpec(str(self._directory), snapshot, versions, self._machine)
        version = self._old.load(msgspec.structs.replace(spec, kept=str(before))).version
        self._new.load(msgspec.structs.replace(spec, versions=versions_up_to(versions, version)))
        return version

    def _start_processes(self, before: Path) -> None:
        with self._lock:
            if self._is_stopped:
                raise NotCompared("the check was stopped")
            if must_start := self._old_code != before.name or self._old.has_ended or self._new.has_ended:
                self._kill()
                self._old, self._new, self._old_code = VersionProcess(), VersionProcess(), before.name
        if must_start:
            self._processes.close()
            self._processes.enter_context(self._old)
            self._processes.enter_context(self._new)

    def _commands(self, history: GroupHistory, version: int) -> list[RecordedCommand]:
        if history.entries:
            return commands_in(history.entries, history.in_force, version)
        return recorded_commands(self._directory, history.group, history.stretches, history.in_force, version)

    def _find_loss(self, commands: list[RecordedCommand]) -> CheckOutcome | None:
        state = self._old.call(Call(_Version.state_after, commands))
        return None if state is None else self._new.call(Call(_Version.find_loss, state))

    def _compare(self, before: Path, history: GroupHistory) -> CheckOutcome:
        max_bytes = _MAX_LATE_SNAPSHOT_BYTES if self.is_late else MAX_SNAPSHOT_BYTES
        is_too_large = history.snapshot is not None and history.snapshot.size > max_bytes
        newest = None if is_too_large else history.snapshot
        membership, *commands = self._commands(history, self._load(before, None, history.in_force.versions))
        # Commands that the newest snapshot includes may fail if they run again, as a second `create` does. So they
        # first run from a state that precedes them, where they also have the results that clients have seen.
        starts: list[Manifest | None] = [None, *(each for each in history.older if each.size <= max_bytes)]
        earlier = None
        for start, following in zip(starts, [*starts[1:], newest], strict=True):
            first, last = (0 if each is None else each.meta.last.index for each in (start, following))
            if earlier is None and not self.is_late and any(first < each.index <= last for each in commands):
                later = [membership, *(each for each in commands if each.index > first)]
                earlier = self._compare_from(before, history, start, later, is_current=False)
        if earlier is not None:  # only a difference in the stored data matters more
            self._compared, commands = None, []
        is_current = not history.lacks_state
        outcome = self._compare_from(before, history, newest, [membership, *commands], is_current=is_current)
        return outcome or earlier or CheckOutcome(self._compared or 0, "")

    def _compare_from(
        self,
        before: Path,
        history: GroupHistory,
        snapshot: Manifest | None,
        commands: list[RecordedCommand],
        *,
        is_current: bool,
    ) -> CheckOutcome | None:
        """Return the first difference from a snapshot, or from the initial state. `commands` begin with a membership.

        Unless the state `is_current`, a difference in that state says nothing about the group's data, and is ignored.
        """
        self._load(before, snapshot, history.in_force.versions)
        membership, *rest = commands
        # Compare growing suffixes of the log, so that a check which runs out of time still has a verdict.
        samples = *([membership, *rest[-count:]] for count in _SHORT_PASSES), commands
        for sample in samples:
            usable = without_failing(self._old, sample, from_snapshot=snapshot is not None)
            comparison = Comparison(self._old, self._new, usable, from_snapshot=snapshot is not None)
            finding = comparison.find()
            if finding and not is_current and (finding.command is None or finding.command.membership):
                return None
            # One approval covers both, so a lost value must not hide behind the difference that it causes.
            if (finding or (is_current and sample is samples[0])) and (loss := self._find_loss(usable)):
                # The commands may have run twice, so the snapshot alone has the truer values.
                return msgspec.structs.replace(
                    self._find_loss([membership]) or loss, commands=comparison.count - 1
                )
            if finding is not None:
                text = describe(
                    comparison, finding, lambda command: f"entry {command.index}, command {command.ordinal}"
                )
                if finding.kind == "unsteady":
                    raise NotCompared(text)
                if finding.kind == "start" and snapshot is not history.snapshot:
                    raise NotCompared("its snapshot is too large to load, and its initial state has changed")
                return CheckOutcome(comparison.count - 1, text, finding.is_behavior)
            self._compared = comparison.count - 1
            if self.is_late or len(sample) == len(commands):
                break
        return None


class VersionSpec(msgspec.Struct, frozen=True):
    """Tells a worker process which version of the class to load, and which state to start from."""

    directory: str
    """The node's data directory."""
    snapshot: Manifest | None
    versions: Versions
    """The versions in force at the initial state."""
    machine: MachineSpec
    """The node's current class. Its settings also apply to a stored class."""
    kept: str = ""
    """The folder of the stored class to load; empty to load the current class."""


class VersionProcess:
    """A `Side` of a comparison that runs in a worker process.

    Another thread may call `stop`, which makes a pending call raise `WorkerEnded`.
    """

    def __init__(self) -> None:
        self._schema: Schema | None = None
        self.has_ended = False
        """Whether the process has failed to start, or has exited without responding."""
        self._worker = Worker(
            (sys.executable, "-c", f"from {__name__} import main; main()"),
            hash_seed=hash_seed.current() or _HASH_SEED,
            own_group=True,
        )

    def __enter__(self) -> Self:
        """Start the worker process. Raises OSError if the process cannot be created."""
        self.has_ended = True
        self._worker.__enter__()
        self.has_ended = False
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._worker.__exit__(kind, error, trace)

    def load(self, spec: VersionSpec) -> Schema:
        """Have the worker import a class, and return its schema. A later call may change all but the class.

        Raises:
            CodeUnusable: the class cannot be imported.
        """
        self._schema = self.call(Call(_Version.load, spec))
        return self.schema()

    def stop(self) -> None:
        """Kill the worker process."""
        self._worker.kill()

    def schema(self) -> Schema:
        """Return the schema of the loaded class."""
        assert self._schema is not None, "the class must be loaded first"
        return self._schema

    def replay(self, request: ReplayRequest) -> Recording:
        """Have the worker replay the requested commands, and return its recording."""
        return self.call(Call(_Version.replay, request))

    def routes(self, bodies: list[bytes]) -> list[Route]:
        """Return where the class sends each encoded call."""
        return self.call(Call(_Version.routes, bodies))

    def call(self, call: Call[T]) -> T:
        try:
            return call.ask(self._worker, CodeUnusable, SnapshotRefused)
        except WorkerEnded:
            self.has_ended = True
            raise


class _WrittenState(msgspec.Struct, frozen=True):
    """A snapshot of the previous class, and the `stored_names` of that class."""

    pieces: list[bytes]
    names: StoredNames


class _Version:
    """The class in a worker process. The node calls `load` first."""

    def __init__(self, files: ExitStack) -> None:
        self._files = files

    def load(self, spec: VersionSpec) -> Schema:
        self._files.close()
        self._directory = Path(spec.directory)
        folder = tempfile.TemporaryDirectory(dir=_scratch(spec), ignore_cleanup_errors=True)
        self._replayer = _replayer(spec, Path(self._files.enter_context(folder)))
        return self._replayer.schema()

    def replay(self, request: ReplayRequest) -> Recording:
        return self._replayer.replay(request)

    def routes(self, bodies: list[bytes]) -> list[Route]:
        return self._replayer.routes(bodies)

    def stored_keys(self, shard: int, shards: int) -> list[Any]:
        return self._replayer.stored_keys(shard, shards)

    def find_unreproduced(self, recorded: RecordedResults) -> Mismatch | None:
        return find_unreproduced(self._replayer.make, recorded, self._directory, self._replayer.folder)

    def state_after(self, commands: list[RecordedCommand]) -> _WrittenState | None:
        """Return the state that these commands leave, or None if it has no attributes or no encoding."""
        if not self._replayer.schema().attributes:
            return None
        try:
            return _WrittenState(list(self._replayer.snapshot_after(commands)), self._replayer.stored_names())
        except MachineRefused, ApplyStopped:
            return None

    def find_loss(self, state: _WrittenState) -> CheckOutcome | None:
        return self._find_replaced_name(state.pieces, state.names)

    def find_stored_loss(self, snapshot: Manifest) -> CheckOutcome | None:
        return self._find_replaced_name(read_snapshot(self._directory, snapshot), None)

    def _find_replaced_name(
        self, pieces: Iterable[bytes | SharedFile], names: StoredNames | None
    ) -> CheckOutcome | None:
        """Describe a value that the class drops while it adds a name, with all other losses; None if there is none.

        Other losses alone are left to the standby, which has the real state.
        """
        try:
            with allows_duplicates.set(True):  # later commands may have removed them
                self._replayer.take_over(pieces, names)
        except NameReplaced as loss:
            code = code_of(type(self._replayer.make()))
            return CheckOutcome(0, str(loss), approval=approval_id(code, loss.named))
        except StateLost:
            pass
        except SnapshotRefused:
            if names is None:
                raise
        return None


def main() -> None:
    """Run the worker process: load one version of the class, and serve requests until the node disconnects."""
    node = ParentProcess()
    gc.disable()
    with ExitStack() as files:
        version = _Version(files)
        while (request := node.receive(request_types(_Version))) is not None:
            node.send(respond(version, request, SnapshotRefused, CodeUnusable))
            gc.collect()
            if not gc.get_freeze_count():  # or the collection after each request would scan all modules
                gc.freeze()
    exit_despite_threads(0)


def _scratch(spec: VersionSpec) -> Path | None:
    """Return the scratch folder, which the node empties at startup, or None if it cannot be created."""
    folder = Path(spec.directory) / "scratch"
    with suppress(OSError):
        folder.mkdir(mode=FOLDER_MODE, exist_ok=True)
        return folder
    return None


def _replayer(spec: VersionSpec, folder: Path) -> Replayer:
    stored_class = load_stored_class(Path(spec.kept)) if spec.kept else None
    make = stored_class or load_machine_factory(spec.machine)
    if spec.machine.arithmetic is not None:
        setcontext(spec.machine.arithmetic.context())
    manifest = spec.snapshot
    return Replayer(
        make,
        versions=spec.versions
        if stored_class is None
        else versions_up_to(spec.versions, stored_class.version),
        snapshot=None if manifest is None else lambda: read_snapshot(Path(spec.directory), manifest),
        folder=folder,
        group=META_GROUP if manifest is None else manifest.group,
    )
