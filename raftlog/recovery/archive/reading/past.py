"""`Past`: a state machine at a past moment, rebuilt from an archived snapshot and the entries after it."""

import gc
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import NamedTuple, ParamSpec, Self, TypeVar, cast

from raftlog.core.digests import have_same_results
from raftlog.core.entry import Command, CommandId, Entry, EntryKind
from raftlog.core.ids import Index
from raftlog.core.membership import MembershipAt, decode_membership
from raftlog.deploy import UNCHECKED, DigestsDiffer, ForeignState, HashSeedUnavailable, LogReplay, OldCodes
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.call_errors import CallFailed
from raftlog.machine.calls import decode_result, encode_call, is_query
from raftlog.machine.event import Emitted, Position
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.method import Method
from raftlog.machine.optional.undo import Undo
from raftlog.machine.result import Refusal, Result
from raftlog.machine.routing.sharding import why_wrong_shard
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_machine import AnswerBeside, AnswerLater, ApplyStopped, StateMachine
from raftlog.recovery.archive.errors import ArchiveDamaged, ArchiveError, ReplayFailed
from raftlog.recovery.archive.files.format import Batch, SnapshotFile, SnapshotInfo
from raftlog.recovery.archive.moments import as_datetime
from raftlog.recovery.archive.reading.class_loader import ARCHIVED_CODE_HINT
from raftlog.recovery.archive.reading.history import MachineHistory
from raftlog.server.runtime.build_info import runtime
from raftlog.storage.snapshots import Manifest

P = ParamSpec("P")
R = TypeVar("R")

_MAX_MISMATCHES = 5
"""The number of consecutive mismatching checkpoints that fails a replay at once.

Fewer are tolerated if a match follows, because the node that provided them may have been wrong and repaired since.
"""
_LARGE_BYTES, _LARGE_ENTRIES = 1 << 20, 1000
_TO_THE_END: Index = 1 << 64


class ReplayedEntry(NamedTuple):
    """One replayed entry, which may have been applied only in part."""

    entry: Entry
    commands: Sequence[Command]
    results: Sequence[Result]
    """The results of the entry's commands that have been applied so far."""
    emitted: Sequence[Emitted] = ()


class Past[M: StateMachine]:
    """A private copy of a state machine at a past moment: a context manager that can only move forward in time.

    The replay is verified against the digests that the nodes recorded, unless it is meant to differ. Commands from
    before a deployment run under their own code if that is available, and otherwise under the given class. With
    `archived_code`, `state` is a copy of the old state in your class. Read a table of `state` within the `with`
    block, whose end removes the table's files.

    Example:
        with Archive("/backups/shop").at("yesterday 14:04", Shop) as past:
            print(past.time, past.state.stock)
    """

    info: SnapshotInfo
    """The description of the snapshot that the replay started from."""
    membership: MembershipAt
    """The membership in force at the current position."""

    def __init__(
        self,
        history: MachineHistory,
        position: Position,
        find_class: Callable[[SnapshotInfo], type[StateMachine]],
        *,
        checked: bool = True,
        scratch: Path | None = None,
        classes: Sequence[type[StateMachine]] = (),
        old_codes: Callable[[SnapshotInfo], OldCodes | None] = lambda info: None,
        scope: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        """Store the settings; nothing is read before the `with` block.

        The state machine's temporary files go under `scratch`. The entries of other code run under one of `classes`,
        or in the helpers that `old_codes` returns. `scope` encloses the `with` block.
        """
        self.history = history
        self._checked = checked
        self._skipped: Sequence[CommandId] = ()
        self._start = position
        self._find_class = find_class
        self._scratch = scratch
        self._classes = classes
        self._old_codes = old_codes
        self._scope = scope
        self._cleanup = ExitStack()
        self._open_entry: Entry | None = None
        """The entry that is partly applied, or None between entries."""
        self._commands: Sequence[Command] = ()
        self._batch = Batch([])
        self._entries: Iterator[Entry] = iter(())
        self._batches: Iterator[Batch] = iter(())
        self._snapshot_index: Index = 0
        """The last index of the snapshot that the replay started from."""
        self._mismatches: list[Index] = []
        """The indexes of the consecutive checkpoints whose digests differed from the replay's."""
        self._last_match: Index = 0
        self._has_same_results = True
        """Whether at most the writes differed at the last checkpoint. A changed class may write other values."""

    def __enter__(self) -> Self:
        """Restore the nearest snapshot, and replay up to the requested position. Raises ArchiveError."""
        self._folder = self._cleanup.enter_context(
            tempfile.TemporaryDirectory(prefix="raftlog-", dir=self._scratch, ignore_cleanup_errors=True)
        )
        self._cleanup.enter_context(self._scope())
        try:
            self._restore_nearest()
            self._begin_under_first_code()
            self.go_to(self._start)
            if (
                self._checked
                and not self._is_deployed
                and self._changed_code_hint
                and self.info.sources
                and self._has_unchecked_commands
            ):
                self.history.archive.warn_once(
                    f"the last results of {self.history.name} could not be checked{self._changed_code_hint}"
                )
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Release the state, and remove its temporary files."""
        with self._cleanup:
            if (replay := vars(self).pop("_replay", None)) is not None:
                replay.close()
                count = replay.applied.index - self._snapshot_index
                del replay
                # An applier has cycles, and the next state may be as large.
                if self.info.size > _LARGE_BYTES or count > _LARGE_ENTRIES:
                    gc.collect()

    # -- for programs

    @property
    def state(self) -> M:
        """The state machine instance. Changing it affects neither the archive nor a cluster.

        Its tables can be read only within the `with` block.
        """
        return cast(M, self.applier.machine)

    @property
    def applier(self) -> Applier:
        """The whole state. If a helper process runs the code of this moment, this is a copy. Raises ArchiveError."""
        with self._translating_errors():
            applier = self._replay.applier
        for loss in self._replay.losses:
            self.history.archive.warn_once(f"{self.history.name}: {loss}")
        return applier

    @property
    def decoder(self) -> StateMachine:
        """An instance that decodes commands and results. Unlike `state`, it never waits for a helper's state."""
        return self._replay.local.machine

    @property
    def newest_class(self) -> type[StateMachine]:
        """The newest version of the class of `state`."""
        return self._replay.local.class_versions.newest

    @property
    def machine_class(self) -> type[StateMachine]:
        """The class whose queries `read` accepts. Before the `with` block, the class that will replay the entries."""
        if "_replay" in vars(self):
            return type(self.state)
        *nearer, first = self.history.base_snapshots(self._start)
        for snapshot in nearer:
            with suppress(ArchiveDamaged):
                return self._find_class(self.history.info(snapshot))
        return self._find_class(self.history.info(first))

    @property
    def position(self) -> Position:
        """The position of the next command to apply."""
        return self._replay.position

    @property
    def time(self) -> datetime:
        """The log time of the last entry that was applied, fully or in part."""
        return as_datetime(self.log_time)

    @property
    def log_time(self) -> int:
        """The log time of the last applied entry, in microseconds since 1970."""
        return self._replay.log_time

    @property
    def cluster(self) -> int:
        """The id of the archived cluster."""
        return self.history.files.identity.cluster_id

    def call(self, query: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a query against the past state. Raises the errors of `Client.call`, and CallFailed for a command.

        Example:
            color = past.call(KeyValue.get, "color")
        """
        body = encode_call(query, *args, **kwargs)
        if not is_query(query):
            raise CallFailed(query.call.where, Refusal("a past state is read-only"))
        return decode_result(query, self.read(body))

    def read(self, body: bytes) -> Result:
        """Run an encoded query against the past state, and return the encoded result."""
        if (seal := self.applier.seal) is not None and seal.is_released:
            raise ArchiveError(
                f"{self.history.name} had passed its keys to new shards by then: name those, or an earlier moment"
            )
        if (shards := self.info.shards) and (
            problem := why_wrong_shard(self.machine_class, body, self.history.shard, shards)
        ):
            raise CallFailed("the query", Refusal(problem))
        try:
            return self.applier.query(body)
        except AnswerBeside as deferred:
            return deferred.work()
        except AnswerLater:
            raise CallFailed(
                "the query", Refusal("the query waits for a change, and a past state never changes")
            ) from None

    # -- going forward

    def go_to(self, stop: Position) -> None:
        """Apply all commands before the position `stop`. Raises ArchiveError."""
        for _ in self.steps(stop):
            pass

    def steps(self, stop: Position) -> Iterator[ReplayedEntry]:
        """Apply all commands before the position `stop`, yielding after each entry. Raises ArchiveError."""
        assert self.position <= stop, f"the past is at {self.position}, and cannot go back to {stop}"
        replay = self._replay
        with self._translating_errors():
            while (index := replay.applied.index + 1) < stop.index:
                entry = self._open_entry or self._read_next(stop.index - index)
                outcome = replay.apply(entry, self._commands)
                self._finish_entry(entry)
                yield ReplayedEntry(entry, self._commands, outcome.results, outcome.emitted)
            # The position is inside an entry: apply only the first commands, and leave the entry open.
            if stop.ordinal > self.position.ordinal:
                entry = self._open_entry or self._read_next(1)
                outcome = replay.apply(entry, self._commands, until=stop.ordinal)
                yield ReplayedEntry(entry, self._commands, outcome.results, outcome.emitted)
        if self._mismatches:
            raise self._mismatch_error()
        for doubt in replay.doubts if self._checked else ():
            hint = f". {self._sources_hint}" if replay.has_stood_in and self._sources_hint else ""
            self.history.archive.warn_once(f"{self.history.name} may have had another state: {doubt}{hint}")

    @contextmanager
    def _translating_errors(self) -> Iterator[None]:
        name = self.history.name
        try:
            yield
        except DigestsDiffer as error:
            raise ReplayFailed(
                f"{name} differs from its state in the cluster: {error}{self._cause}; --unchecked skips this check"
            ) from error
        except HashSeedUnavailable as error:
            raise ReplayFailed(f"{name}: {error}") from error
        except OldCodeUnusable as error:
            raise ReplayFailed(f"{name}: the archived code has failed: {error}") from error
        except LocalFailure as error:
            raise self._space_error(error) from error
        except (ApplyStopped, SnapshotRefused) as error:
            if isinstance(error.__cause__, LocalFailure):
                raise self._space_error(error.__cause__) from error
            if isinstance(error.__cause__, ArchiveError):
                raise error.__cause__ from None
            raise ReplayFailed(f"{name}: {error}{self._changed_code_hint}") from error

    def begin_undo(self, undo: Undo) -> None:
        """Let `undo` record or supply the ids of all further commands."""
        self._replay.undo = undo

    def foreign_state(self) -> ForeignState | None:
        """Return the state as other code than the class of `state` has written it, if that is so."""
        with self._translating_errors():
            return self._replay.foreign_state()

    def take_out(self, commands: Sequence[CommandId]) -> None:
        """Skip these commands during the replay, and stop verifying digests. None may be in a partly applied entry.

        This alone shifts the ids of later commands. `Archive.replay` and `write_backup` keep those ids.
        """
        assert self._open_entry is None or all(
            command.entry != self._open_entry.id for command in commands
        ), "cannot skip a command of a partly applied entry"
        self._skipped, self._checked = commands, self._checked and not commands
        self._replay.checks_digests_after = 0 if self._checked else UNCHECKED

    def cut_short(self) -> None:
        """Finish a partly applied entry without its remaining commands. The replay cannot continue afterwards."""
        with self._translating_errors():
            self._replay.truncate_entry()
        self._open_entry = None

    def _read_next(self, left: int) -> Entry:
        if (entry := next(self._entries, None)) is None:
            self._batch = next(self._batches)
            self._entries = iter(self._batch.entries)
            entry, done = next(self._entries), self._replay.applied.index - self._snapshot_index
            self.history.archive.on_progress(f"replaying {self.history.name}", done, done + left)
        self._replay.skipped = (*self._batch.skipped, *self._skipped)
        self._open_entry, self._commands = entry, self.history.commands(entry)
        return entry

    def _finish_entry(self, entry: Entry) -> None:
        """Finish an entry: track the membership and, at the end of a batch, compare the digest with the checkpoint."""
        self._open_entry = None
        if entry.kind is EntryKind.MEMBERSHIP:
            self.membership = MembershipAt(entry.index, decode_membership(entry.payload))
        if (checkpoint := self._batch.checkpoint) is None or entry is not self._batch.entries[-1]:
            return
        digest = self._replay.outcome.digest
        self._has_same_results = have_same_results(checkpoint.digest, digest)
        if checkpoint.digest == digest or (self._has_same_results and self._changed_code_hint):
            self._mismatches, self._last_match = [], entry.index
        elif self._checked and (self._is_deployed or checkpoint.origin == self.info.origin):
            self._mismatches.append(entry.index)
            if len(self._mismatches) >= _MAX_MISMATCHES:
                raise self._mismatch_error()

    def _mismatch_error(self) -> ReplayFailed:
        deviation = "writes different values" if self._has_same_results else "returns different results"
        return ReplayFailed(
            f"{self.history.name} {deviation} than it did in the cluster, somewhere in the "
            f"entries {max(self._last_match, self._snapshot_index) + 1} to {self._mismatches[0]}{self._cause}; "
            "--unchecked skips this check"
        )

    @property
    def _cause(self) -> str:
        """A sentence, with a leading period, about why the replay differs."""
        if hint := self._changed_code_hint:
            return hint
        if self._is_deployed and (changes := self._replay.changed_surroundings()):
            return f". The code is the same. {changes}"
        return ". The code is the same, so the state machine is not deterministic, or a package has changed"

    @property
    def _is_deployed(self) -> bool:
        """Whether the log names the code of a user's class. All states then have comparable digests."""
        return (deployment := self._replay.deployment) is not None and bool(deployment.code.id)

    @property
    def _has_unchecked_commands(self) -> bool:
        return self.position > Position(max(self._last_match, self._snapshot_index) + 1)

    @property
    def _changed_code_hint(self) -> str:
        replay, info = self._replay, self.info
        if self._is_deployed:
            has_changed = replay.has_stood_in or replay.is_standing_in or not replay.has_own_state
        elif info.code:  # the snapshot could not be restored, or precedes the first switch
            has_changed = replay.own.gate.code.id != info.code
        else:
            has_changed = replay.own.class_versions.code != info.origin.code
        if not has_changed:
            return ""
        hint = self._sources_hint or replay.why_standing_in or f"the nodes ran raftlog {info.release}"
        return f". The class has changed since: {hint}"

    @property
    def _sources_hint(self) -> str:
        return ARCHIVED_CODE_HINT if self.info.sources and self._old_codes(self.info) is None else ""

    # -- the snapshot

    def _restore_nearest(self) -> None:
        """Restore the nearest snapshot that is not damaged."""
        *nearer, first = self.history.base_snapshots(self._start)
        for snapshot in nearer:
            try:
                return self._restore(snapshot)
            except ArchiveDamaged as error:
                self.history.archive.warn_once(f"{error}; using an earlier snapshot instead")
        return self._restore(first)

    def _restore(self, snapshot: SnapshotFile) -> None:
        history, folder = self.history, Path(tempfile.mkdtemp(dir=self._folder))
        info = self.info = history.info(snapshot)
        (folder / "files").mkdir()
        self._snapshot_index, self._batches = snapshot.last, history.batches(snapshot.last + 1, _TO_THE_END)
        versions = None if info.birth is None else info.birth.versions
        old_codes = self._old_codes(info)
        self._replay = LogReplay(
            self._find_class(info),
            group=history.group,
            versions=versions,
            folder=folder / "files",
            classes=self._classes,
            old_codes=old_codes and self._cleanup.enter_context(old_codes),
            runtime=runtime(),
        )
        self._replay.checks_digests_after = 0 if self._checked else UNCHECKED
        if info.birth is not None:
            self.membership = MembershipAt(0, info.birth)
            return
        manifest = history.files.read_manifest(history.files.part_name(history.group, info.parts[0]))
        self.membership = manifest.meta.membership
        try:
            with self._translating_errors():
                self._replay.restore(partial(self._stream, manifest, folder))
        except OSError as error:
            raise self._space_error(error) from error

    def _space_error(self, error: BaseException) -> ReplayFailed:
        return ReplayFailed(
            f"the state of {self.history.name} needs space in {Path(self._folder).parent}: {error}"
        )

    def _begin_under_first_code(self) -> None:
        """Run the entries from before an upgraded log's first switch under that switch's code, as the nodes do."""
        replay = self._replay
        if replay.deployment is None and replay.own.gate.code.id:
            if (code := next(self.history.switches(replay.applied.index, self._start), None)) is not None:
                with self._translating_errors():
                    replay.begin_under(code)

    def _stream(self, manifest: Manifest, folder: Path) -> Iterator[bytes | SharedFile]:
        """Yield a snapshot's verified parts: first the shared parts as files in `folder`, then the others as bytes."""
        files, done = self.history.files, 0
        stored = dict(zip(manifest.part_names, self.info.parts[1:], strict=True))
        for part_name, part in sorted(manifest.files, key=lambda named_part: not named_part[1].is_shared):
            self.history.archive.on_progress(
                f"reading a snapshot of {self.history.name}", done, manifest.size
            )
            if (
                isinstance(part.checksum, bytes) and (folder / part_name).exists()
            ):  # an earlier state may use it
                done += part.length
                yield SharedFile(folder / part_name, part.length, part.checksum)
                continue
            name = files.part_name(manifest.group, stored[part_name])
            if not part.matches(content := files.read(name)):
                raise files.damaged(name, "it does not match its snapshot")
            done += part.length
            if isinstance(part.checksum, bytes):
                (folder / part_name).write_bytes(content)
                yield SharedFile(folder / part_name, part.length, part.checksum)
            else:
                yield content
