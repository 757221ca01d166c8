"""Finds a renamed attribute by the snapshot alone, for upgrades whose previous class no longer runs."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice, product
from pathlib import Path

import msgspec

from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import detect_composed, detect_tables
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.machine.state_machine import StateMachine


def find_renamed_attribute(
    make: Callable[[], StateMachine],
    group: GroupId,
    read: Callable[[], Iterable[bytes | SharedFile]],
    folder: Path | None,
) -> tuple[str, str, str] | None:
    """Find a saved attribute that the class ignores, although the value fits a new attribute.

    `read` returns the snapshot's stream, and `folder` holds the state's files. The result has the names of the state
    machine, the old attribute and the new attribute.
    """
    applier = Applier(make, group=group, folder=folder)
    reader = StreamReader(read())
    version = reader.head().machines[-1][1]
    for _ in reader.parts():  # the built-in tables
        pass
    if (state := applier.class_versions.class_at(version)._state) is None or not state.by_name:
        applier.rebuild(read())  # raises if the class cannot restore it
        return None
    has_tables, parts = detect_tables(reader.parts())
    if has_tables:
        machine, saved = applier.class_versions.new_machine(version), _with_first_rows(parts)
    else:
        machine = applier.rebuild(read()).machine
        is_composed, parts = detect_composed(parts)
        if is_composed:
            return None
        saved = msgspec.msgpack.decode(b"".join(parts), type=dict[str, msgspec.Raw])
    ignored = [name for name in saved if name not in state.names]
    initial = {name: getattr(applier.machine, name, None) for name in state.names if name not in saved}
    for old, new in product(ignored, initial):
        with suppress(ValueError):  # the value has another type
            state.restore(machine, [msgspec.msgpack.encode({new: saved[old]})])
            if getattr(machine, new) != initial[new]:
                return machine.name, old, new
    return None


def _with_first_rows(chunks: Iterable[bytes]) -> dict[str, msgspec.Raw]:
    """Return the attributes of a snapshot, and the first rows of each table as a dict."""
    from raftlog.machine.atomic.conversion import encode_as_dict
    from raftlog.machine.atomic.state import read_saved

    attributes, tables = read_saved(chunks)
    return dict(attributes) | {
        head.name: msgspec.Raw(b"".join(encode_as_dict(len(batch[0]), [batch])))
        for head, batches in tables
        for batch in islice(batches, 1)
    }
