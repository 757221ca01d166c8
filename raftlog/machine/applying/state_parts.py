"""Splits a state machine's state into the parts that replicas compare, and selects the version for its snapshots.

`Applier` hashes the parts after a command that may have failed on one replica only.
"""

from collections.abc import Iterable
from typing import Any

import xxhash

from raftlog.core.group_list import GroupList
from raftlog.core.versions import MARKS_FORMATS, Versions
from raftlog.machine.protocols import ComparedInParts, Detail, FollowsVersion
from raftlog.machine.saving.stream_format import EXTENDED, FORMAT
from raftlog.machine.sessions import Sessions
from raftlog.machine.state_machine import StateMachine


def state_parts(machine: StateMachine, view: Any, detail: Detail) -> Iterable[tuple[str, Iterable[bytes]]]:
    """Return the name and chunks of each part of a captured state that must be equal on all replicas.

    A state machine may define the parts itself. Otherwise each attribute is a part, or the whole state is one.
    """
    if isinstance(machine, ComparedInParts):
        return machine.state_parts(view, detail)
    state = machine._state
    if state is None or detail == "quick":
        return [(machine.name, machine.write(view))]
    return ((name, state.pieces({name: value})) for name, value in view.items())


def digest_of_state(machine: StateMachine, seed: int) -> int:
    """Capture a state machine's state, and hash the parts that replicas have in common, starting from `seed`."""
    digest = xxhash.xxh3_64(seed=seed)
    try:
        for _, pieces in state_parts(machine, machine.capture(), "quick"):
            for piece in pieces:
                digest.update(piece)
    except MemoryError:
        raise
    except (Exception, SystemExit):  # noqa: BLE001 - a state that has no encoding has none on any replica
        return xxhash.xxh3_64_intdigest(b"", seed)
    return digest.intdigest()


def snapshot_format(versions: Versions, machine: StateMachine, sessions: Sessions, groups: GroupList) -> int:
    """Return the format of a snapshot without files, which depends on the releases that can restore this state."""
    is_extended = groups.cluster is not None or len(sessions.keys) > 0 or machine._needs_extended_format()
    return EXTENDED if is_extended and versions.level >= MARKS_FORMATS else FORMAT


def snapshot_version(machine: StateMachine, version: int) -> int:
    """Return the version to record in a snapshot at this command version: that of a class which can restore it.

    Attributes that are saved by name can also be read by older classes, which ignore unknown attributes.
    """
    if isinstance(machine, FollowsVersion):
        return machine.snapshot_version(version)
    class_version, state = type(machine).version, machine._state
    return min(class_version, version) if state is not None and state.by_name else class_version
