"""`Past`: a state machine at a past moment, rebuilt from an archived snapshot and the entries after it."""

import gc
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from types import TracebackType
from typing import Generic, NamedTuple, ParamSpec, Self, TypeVar, cast

from raftlog.archive.errors import ArchiveDamaged, ArchiveError, ReplayFailed
from raftlog.archive.files.format import Batch, SnapshotFile, SnapshotInfo
from raftlog.archive.moments import as_datetime
from raftlog.archive.reading.class_loader import ARCHIVED_CODE_HINT
from raftlog.archive.reading.history import MachineHistory
from raftlog.core.entry import Command, CommandId, Entry, EntryKind
from raftlog.core.ids import Index
from raftlog.core.membership import MembershipAt, decode_membership
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import LocalFailure
from raftlog.machine.calls import CallFailed, decode_result, encode_call, is_query
from raftlog.machine.event import Position
from raftlog.machine.method import Method
from raftlog.machine.protocols import KeepsFiles
from raftlog.machine.result import Refusal, Result
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.sharding import why_wrong_shard
from raftlog.machine.state_machine import AnswerBeside, AnswerLater, ApplyStopped, StateMachine
from raftlog.storage.snapshots import Manifest

M = TypeVar("M", bound=StateMachine)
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


class Past(Generic[M]):
    """A private copy of a state machine at a past moment: a context manager that can only move forward in time.

    The replayed results are verified against the digests that the nodes recorded, unless the replay is meant to
    differ.

    Example:
        with Archive("/backups/shop").at("yesterday 14:04", Shop) as past:
            print(past.time, past.state.stock)
    """

    applier: Applier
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
    ) -> None:
        """Store the settings; nothing is read before the `with` block.

        The state machine's temporary files go under `scratch`.
        """
        self.history = history
        self._checked = checked
        self._skipped: Sequence[CommandId] = ()
        self._start = position
        self._find_class = find_class
        self._scratch = scratch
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

    def __enter__(self) -> Self:
        """Restore the nearest snapshot, and replay up to the requested position. Raises ArchiveError."""
        self._folder = tempfile.TemporaryDirectory(
            prefix="raftlog-", dir=self._scratch, ignore_cleanup_errors=True
        )
        try:
            self._restore_nearest()
            self.go_to(self._start)
            if (
                self._checked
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
        if (applier := vars(self).pop("applier", None)) is not None:
            if isinstance(applier.machine, KeepsFiles):
                applier.machine.remove_scratch_files()
            is_large = (
                self.info.size > _LARGE_BYTES or applier.applied.index - self._snapshot_index > _LARGE_ENTRIES
            )
            del applier
            if is_large:  # an applier has cycles, and the next state may be as large
                gc.collect()
        self._folder.cleanup()

    # -- for programs

    @property
    def state(self) -> M:
        """The state machine instance. Changing it affects neither the archive nor a cluster."""
        return cast(M, self.applier.machine)

    @property
    def machine_class(self) -> type[StateMachine]:
        """The class whose queries `read` accepts. Before the `with` block, the class that will replay the entries."""
        if "applier" in vars(self):
            return type(self.state)
        *nearer, first = self.history.base_snapshots(self._start)
        for snapshot in nearer:
            with suppress(ArchiveDamaged):
                return self._find_class(self.history.info(snapshot))
        return self._find_class(self.history.info(first))

    @property
    def position(self) -> Position:
        """The position of the next command to apply."""
        return self.applier.position

    @property
    def time(self) -> datetime:
        """The log time of the last entry that was applied, fully or in part."""
        return as_datetime(self.log_time)

    @property
    def log_time(self) -> int:
        """The log time of the last applied entry, in microseconds since 1970."""
        return self.applier.log_time if self._open_entry is None else self._open_entry.log_time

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
        try:
            while (index := self.applier.applied.index + 1) < stop.index:
                entry = self._open_entry or self._begin_next(stop.index - index)
                results = self.applier.advance()
                assert results is not None, "without a deadline an entry is applied to its end"
                self._finish_entry(entry)
                yield ReplayedEntry(entry, self._commands, results)
            # The position is inside an entry: apply only the first commands, and leave the entry open.
            if stop.ordinal > self.position.ordinal:
                entry = self._open_entry or self._begin_next(1)
                yield ReplayedEntry(entry, self._commands, self.applier.advance_to(stop.ordinal))
        except ApplyStopped as error:
            raise ReplayFailed(f"{self.history.name}: {error}{self._changed_code_hint}") from error
        if self._mismatches:
            raise self._mismatch_error()

    def take_out(self, commands: Sequence[CommandId]) -> None:
        """Skip these commands during the replay, and stop verifying digests. None may be in a partly applied entry.

        This alone shifts the ids of later commands. `Archive.replay` and `write_backup` keep those ids.
        """
        assert self._open_entry is None or all(
            command.entry != self._open_entry.id for command in commands
        ), "cannot skip a command of a partly applied entry"
        self._skipped, self._checked = commands, self._checked and not commands

    def cut_short(self) -> None:
        """Finish a partly applied entry without its remaining commands. The replay cannot continue afterwards."""
        if self._open_entry is not None:
            self.applier.truncate_entry()
            self._open_entry = None

    def _begin_next(self, left: int) -> Entry:
        if (entry := next(self._entries, None)) is None:
            self._batch = next(self._batches)
            self._entries = iter(self._batch.entries)
            entry, done = next(self._entries), self.applier.applied.index - self._snapshot_index
            self.history.archive.on_progress(f"replaying {self.history.name}", done, done + left)
        self.applier.skipped = (*self._batch.skipped, *self._skipped)
        self._open_entry, self._commands = entry, self.history.commands(entry)
        self.applier.begin(entry, self._commands)
        return entry

    def _finish_entry(self, entry: Entry) -> None:
        """Finish an entry: track the membership and, at the end of a batch, compare the digest with the checkpoint."""
        self._open_entry = None
        if entry.kind is EntryKind.MEMBERSHIP:
            self.membership = MembershipAt(entry.index, decode_membership(entry.payload))
        if (checkpoint := self._batch.checkpoint) is None or entry is not self._batch.entries[-1]:
            return
        if checkpoint.digest == self.applier.digest:
            self._mismatches, self._last_match = [], entry.index
        elif self._checked and checkpoint.origin == self.info.origin:
            self._mismatches.append(entry.index)
            if len(self._mismatches) >= _MAX_MISMATCHES:
                raise self._mismatch_error()

    def _mismatch_error(self) -> ReplayFailed:
        cause = (
            self._changed_code_hint
            or ". The code is the same, so the state machine is not deterministic, or a package has changed"
        )
        return ReplayFailed(
            f"{self.history.name} returns different results than it did in the cluster, somewhere in the "
            f"entries {max(self._last_match, self._snapshot_index) + 1} to {self._mismatches[0]}{cause}; "
            "--unchecked skips this check"
        )

    @property
    def _has_unchecked_commands(self) -> bool:
        return self.position > Position(max(self._last_match, self._snapshot_index) + 1)

    @property
    def _changed_code_hint(self) -> str:
        if self.applier.class_versions.code == self.info.origin.code:
            return ""
        hint = ARCHIVED_CODE_HINT if self.info.sources else f"the nodes ran raftlog {self.info.release}"
        return f". The class has changed since: {hint}"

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
        history, folder = self.history, Path(tempfile.mkdtemp(dir=self._folder.name))
        info = self.info = history.info(snapshot)
        (folder / "files").mkdir()
        self._snapshot_index, self._batches = snapshot.last, history.batches(snapshot.last + 1, _TO_THE_END)
        versions = None if info.birth is None else info.birth.versions
        self.applier = Applier(
            self._find_class(info), group=history.group, versions=versions, folder=folder / "files"
        )
        if info.birth is not None:
            self.membership = MembershipAt(0, info.birth)
            return
        manifest = history.files.read_manifest(history.files.part_name(history.group, info.parts[0]))
        self.membership = manifest.meta.membership
        try:
            self.applier.restore(self._stream(manifest, folder))
        except SnapshotRefused as error:
            if isinstance(error.__cause__, ArchiveError):
                raise error.__cause__ from None
            raise ReplayFailed(f"{history.name}: {error}{self._changed_code_hint}") from error
        except (OSError, LocalFailure) as error:
            raise ReplayFailed(
                f"the state of {history.name} needs space in {folder.parent.parent}: {error}"
            ) from error

    def _stream(self, manifest: Manifest, folder: Path) -> Iterator[bytes | SharedFile]:
        """Yield a snapshot's verified parts: first the shared parts as files in `folder`, then the others as bytes."""
        files, done = self.history.files, 0
        stored = dict(zip(manifest.part_names, self.info.parts[1:], strict=True))
        for part_name, part in sorted(manifest.files, key=lambda named_part: not named_part[1].is_shared):
            self.history.archive.on_progress(
                f"reading a snapshot of {self.history.name}", done, manifest.size
            )
            name = files.part_name(manifest.group, stored[part_name])
            if not part.matches(content := files.read(name)):
                raise files.damaged(name, "it does not match its snapshot")
            done += part.length
            if isinstance(part.checksum, bytes):
                (folder / part_name).write_bytes(content)
                yield SharedFile(folder / part_name, part.length, part.checksum)
            else:
                yield content
