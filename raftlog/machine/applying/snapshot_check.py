"""Verifies a new snapshot by restoring it and comparing the result with what was written.

Nodes verify each snapshot before they seal it, and tests of state machines use the same check.
"""

import zlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, islice
from typing import Any

import msgspec
import xxhash

from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.code.handler_modules import check_handler_modules
from raftlog.machine.guards.reserved_names import check_reserved_names
from raftlog.machine.optional.protocols import SharesFiles
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import ComposedState
from raftlog.machine.saving.stream_format import WITH_FILES, SnapshotHead, SnapshotRefused, StreamReader
from raftlog.machine.state_kinds import table_names
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import USER_ERRORS, MachineRefused
from raftlog.util.text import describe_error


class SnapshotNotRestorable(SnapshotRefused):
    """A state machine cannot restore the state that it has just written. The message says why."""


MAX_COMPARED_BYTES = 64 << 10
"""The max size of a state that a node compares with its restored copy while commands wait."""

Chunks = Callable[[], Iterable[bytes | SharedFile]]
"""A function that returns a snapshot's stream from the beginning on each call."""


def verify_snapshot(
    rebuild: Callable[[Iterable[bytes | SharedFile]], RestoredState],
    chunks: Chunks,
    written_by: StateMachine | None = None,
) -> None:
    """Restore a snapshot, and verify that the restored state equals the written one.

    Args:
        rebuild: the `rebuild` method of the `Applier` that wrote the snapshot.
        chunks: returns the whole snapshot stream.
        written_by: the original state machine, if it is unchanged since the capture. It allows a deeper comparison.

    Raises:
        SnapshotNotRestorable: the restore fails, or produces a different state.
    """
    try:
        machine = rebuild(chunks()).machine
        head, parts = _parts(chunks())
        again = _write_again(machine, head)
        if head.format == WITH_FILES and table_names(type(machine)):
            parts, again = _without_rows(islice(parts, 1, None)), _without_rows(again)
        rewritten = _fingerprint(again)
    except SnapshotRefused as error:
        raise SnapshotNotRestorable(str(error)) from error
    except Exception as error:
        raise SnapshotNotRestorable(f"it fails after a restore: {describe_error(error)}") from error
    exact = isinstance(machine, Machine) and machine._state is not None
    if not _is_same(_fingerprint(parts), rewritten, exact=exact):
        cause = (
            "an object in it changes when it is made again, perhaps in __post_init__"
            if exact
            else "capture, write and restore are inconsistent"
        )
        raise SnapshotNotRestorable(
            f"{machine.name} restores another state than it wrote: {cause}. Test the class with raftlog.check_machine"
        )
    if written_by is not None and (mismatch := difference(written_by, machine)):
        raise SnapshotNotRestorable(mismatch)


def difference(original: StateMachine, restored: StateMachine) -> str | None:
    """Describe the first difference between a state machine and its restored copy, which serialize to equal bytes.

    Returns None if there is no difference, or if the class has its own `write` and may keep unsaved data on purpose.
    """
    state = restored._state if isinstance(restored, Machine) else None
    return None if state is None else state.difference(original, restored)


def has_extended_state(machine: StateMachine) -> bool:
    """Return whether a state machine saves attributes of types that msgspec alone does not encode."""
    return isinstance(machine, Machine) and machine._state is not None and not machine._state.is_native


def live_difference(applier: Applier, view: Any) -> str | None:
    """Compare a small state with the restored copy of `view`, which was just captured. Return None if it is larger."""
    machine = applier.machine
    if machine._state is not None and machine._state.live_names != machine._state.names:  # kept as bytes
        return None
    if not has_extended_state(machine) and not (
        isinstance(machine, Machine) and machine._state is machine._attributes
    ):
        return None
    chunks, size = [], 0
    with suppress(*USER_ERRORS):  # writing and verifying the snapshot reports these errors
        for chunk in applier.write(view):
            chunks.append(chunk)
            if (size := size + len(chunk)) > MAX_COMPARED_BYTES:
                return None
        return applier.run_isolated(lambda: difference(machine, applier.rebuild(chunks).machine))
    return None


def check_restorable(make: Callable[[], StateMachine]) -> None:
    """Verify that a class's initial state survives a snapshot and a restore, and that nodes find its handlers.

    A class with its own `write` is not tested here, but only when it takes real snapshots.

    Raises:
        MachineRefused: a snapshot would lose or change something, or a handler would not run. The message says how
            to fix the class.
    """
    if not callable(make):
        raise MachineRefused(
            f"{make!r} is no class of a state machine: give the class itself, such as Counter"
        )
    if isinstance(make, type) and not issubclass(make, StateMachine):
        raise MachineRefused(f"{make.__name__} is no state machine: make it a subclass of raftlog.Machine")
    try:
        _check_initial_snapshot(make)
    except Exception:
        # An old class that works despite a reserved name must load, so `check_class` is what rejects the name.
        if isinstance(make, type):
            check_reserved_names(make, make)
        raise


def _check_initial_snapshot(make: Callable[[], StateMachine]) -> None:
    applier = Applier(make)
    check_handler_modules(applier.class_versions.newest)
    if not (isinstance(applier.machine, Machine) and applier.machine._state):
        return
    written = list(applier.write(applier.capture()))
    try:
        applier.run_isolated(verify_snapshot, applier.rebuild, lambda: written, applier.machine)
    except SnapshotNotRestorable as error:
        # No earlier class wrote this snapshot, so the advice to migrate does not apply.
        reason, mismatch, _ = str(error).partition("; if an annotation has changed")
        advice = (
            ": the attribute's annotation does not allow its initial value, so correct one of them"
            if mismatch
            else ""
        )
        raise MachineRefused(f"its initial state does not survive a snapshot: {reason}{advice}") from error


def _parts(chunks: Iterable[bytes | SharedFile]) -> tuple[SnapshotHead, Iterable[bytes | SharedFile]]:
    """Return the head of a stream, and the chunks of the user's state machine with their extension."""
    reader = StreamReader(chunks)
    head = reader.head()
    for _ in reader.parts():
        pass
    return head, chain((head.extension or b"",), reader.parts_and_files())


def _write_again(machine: StateMachine, head: SnapshotHead) -> Iterable[bytes | SharedFile]:
    """Serialize a restored state machine in the layout of the snapshot with this head."""
    view: Any = machine.capture()
    if head.extension is not None and isinstance(machine._state, ComposedState):
        chunks, extension = machine._state.split(view)
        return chain((extension,), chunks)
    if head.format == WITH_FILES and isinstance(machine, SharesFiles):
        return machine.write_shared(view)
    return machine.write(view)


def _without_rows(chunks: Iterable[bytes | SharedFile]) -> list[bytes]:
    """Return the attributes of a class with tables, and the totals of its tables, which have a digest of the rows."""
    from raftlog.machine.atomic.table_stream import read_saved

    saved = read_saved(chunks)
    return [msgspec.msgpack.encode((saved.attributes, saved.heads))]


def _fingerprint(pieces: Iterable[bytes | SharedFile]) -> tuple[int, int, int]:
    """Return the hash, the length and the order-independent byte sum of a stream. A file counts as its checksum."""
    digest, length, total = xxhash.xxh3_64(), 0, 0
    for chunk in pieces:
        piece = chunk if isinstance(chunk, bytes) else chunk.checksum
        digest.update(piece)
        length += len(piece)
        total += (zlib.adler32(piece) & 0xFFFF) - 1
    return digest.intdigest(), length, total % 65521


def _is_same(first: tuple[int, int, int], second: tuple[int, int, int], *, exact: bool) -> bool:
    """Return whether two fingerprints match. Without `exact`, ignore byte order: a user's `write` may reorder a set."""
    return first == second if exact else first[1:] == second[1:]
