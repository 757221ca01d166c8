"""Finds a renamed attribute by the snapshot alone, for upgrades whose previous class no longer runs."""

from collections.abc import Callable
from contextlib import suppress
from itertools import product
from pathlib import Path

import msgspec

from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving.strategy import detect_composed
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
    machine = applier.rebuild(read_snapshot(directory, snapshot)).machine
    if (state := machine._state) is None or not state.by_name:
        return ""
    reader = StreamReader(read_snapshot(directory, snapshot))
    reader.head()
    for _ in reader.parts():  # the built-in tables
        pass
    is_composed, parts = detect_composed(reader.parts())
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
