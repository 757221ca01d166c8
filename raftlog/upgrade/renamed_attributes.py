"""Finds a renamed attribute by the snapshot alone, for upgrades whose previous class no longer runs."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import islice, product
from pathlib import Path

import msgspec

from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving.strategy import detect_composed, detect_tables
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.machine.state_machine import StateMachine
from raftlog.node.replay.file_readers import read_snapshot
from raftlog.storage.snapshots import Manifest
from raftlog.upgrade.report import rename_text


def find_renamed_attribute(
    make: Callable[[], StateMachine], snapshot: Manifest, directory: Path, folder: Path | None
) -> str:
    """Describe a saved attribute that the class ignores, although the value fits a new attribute; "" if there is none.

    `directory` is the data directory, and `folder` holds the state's files.
    """
    applier = Applier(make, group=snapshot.group, folder=folder)
    reader = StreamReader(read_snapshot(directory, snapshot))
    version = reader.head().machines[-1][1]
    for _ in reader.parts():  # the built-in tables
        pass
    if (state := applier.class_versions.class_at(version)._state) is None or not state.by_name:
        applier.rebuild(read_snapshot(directory, snapshot))  # raises if the class cannot restore it
        return ""
    has_tables, parts = detect_tables(reader.parts())
    if has_tables:
        machine, saved = applier.class_versions.new_machine(version), _with_first_rows(parts)
    else:
        machine = applier.rebuild(read_snapshot(directory, snapshot)).machine
        is_composed, parts = detect_composed(parts)
        if is_composed:
            return ""
        saved = msgspec.msgpack.decode(b"".join(parts), type=dict[str, msgspec.Raw])
    ignored = [name for name in saved if name not in state.names]
    initial = {name: getattr(applier.machine, name, None) for name in state.names if name not in saved}
    for old, new in product(ignored, initial):
        with suppress(ValueError):  # the value has another type
            state.restore(machine, [msgspec.msgpack.encode({new: saved[old]})])
            if getattr(machine, new) != initial[new]:
                return rename_text(machine.name, "", old, new)
    return ""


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
