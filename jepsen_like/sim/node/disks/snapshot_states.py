"""Compares the states in all durable snapshots with each other and with a replay of the log (invariant I13)."""

from collections.abc import Iterable, Sequence
from typing import TypeAlias

import xxhash

from jepsen_like.sim.machines.topics import COMPACTED_TOPIC
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.disks.images import StoredSnapshot, pieces_of
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.placement.splits import check_stays_sealed
from jepsen_like.sim.verdict import Violation
from raftlog.core.digests import Origin
from raftlog.core.ids import GroupId, Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.live_rows import without_table_files
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.seal import SEALED
from raftlog.machine.state_machine import ApplyStopped, StateMachine
from raftlog.testing.disk_contents import DiskContents
from statemachines.topics import Topics
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.snapshot import common_head, common_parts

EncodedState: TypeAlias = tuple[bytes, bytes]
_NO_STATE: tuple[Index, str, EncodedState] = 0, "", (b"", b"")


class SnapshotStates:
    """The state hash of every snapshot in a run, by group, index and the code that produced the state.

    States produced by different code (a different `Origin`) may differ. All states may differ once a command has
    failed on a single node.
    """

    def __init__(self, context: NodeTierContext) -> None:
        self._context = context
        self._hashes: dict[tuple[GroupId, Index, Origin], tuple[int, str]] = {}
        self._second_hashes: dict[tuple[GroupId, Index], tuple[int, str]] = {}
        """Where new code has stood in for the old code, each of the two may have written a snapshot."""
        self._ids: set[int] = set()
        self._final_states: dict[GroupId, tuple[Index, str, EncodedState]] = {}

    def record_snapshot(self, name: str, stored: StoredSnapshot, platter: DiskContents) -> bool:
        """Record a snapshot that became durable on a node, and return whether no node had it before.

        Raises:
            Violation: another node has a different state at the same index.
        """
        snapshot = stored.snapshot
        index, state = snapshot.meta.last.index, snapshot.state
        group = self._context.groups[stored.manifest.group]
        if self._context.plan.has_feature("compaction") and issubclass(
            group.machines.class_at(0), Topics | RecordGroup
        ):
            applier = group.new_applier()
            applier.restore(pieces_of(platter, stored.manifest))
            if _common_topics(applier.machine):
                state = hash_of(applier)
        elif stored.manifest.shared and self._context.plan.has_feature("tables"):
            state = _hash_of_stream(pieces_of(platter, stored.manifest))
        known, holder = self._hashes.setdefault(
            (stored.manifest.group, index, snapshot.origin), (state, name)
        )
        if known != state and index in group.machines.stand_ins:
            known, holder = self._second_hashes.setdefault((group.id, index), (state, name))
        if known != state and not self._context.diverged:
            raise Violation(
                "I13", f"{name} keeps a state at {index} of hash {state:x}, that of {holder} is {known:x}"
            )
        new = stored.manifest.id.value not in self._ids
        self._ids.add(stored.manifest.id.value)
        return new

    def check_equal(self, group: GroupId, appliers: Sequence[tuple[str, Applier]]) -> None:
        """Compare the full states of nodes that report the same applied index and digest.

        Raises:
            Violation: two states differ although their digests match.
        """
        for name, applier in appliers:
            index, first, state = self._final_states.get(group, _NO_STATE)
            if index != applier.applied.index:
                self._final_states[group] = applier.applied.index, name, encoded_state(applier)
            elif encoded_state(applier) != state:
                raise Violation(
                    "I5", f"{first} and {name} differ after {index}, although their digests are equal"
                )

    def compare_with_log(self) -> None:
        """Replay each group's committed log once, and compare the replayed states with the recorded states.

        Raises:
            Violation: a snapshot, or the final state of the nodes, differs from the replay.
        """
        for group in self._context.groups.values():
            if not (group.machines.edited or self._context.diverged):
                with group.naming_violations():
                    differences = self._replay(group, group.new_applier())
                    if group.machines.overruled:
                        other = self._replay(group, group.new_applier(is_overruled=True))
                        differences = {state: text for state, text in differences.items() if state in other}
                    for text in differences.values():
                        raise Violation("I13", text)

    def _replay(self, group: SimGroup, applier: Applier) -> dict[Index | None, str]:
        """Describe the states that differ from a replay: the snapshots by index, and the final state as None."""
        differences: dict[Index | None, str] = {}
        last, name, state = self._final_states.get(group.id, _NO_STATE)
        if group.listed and group.listed.birth and group.listed.birth.digest != applier.digest:
            raise Violation(
                "G16", f"it begins with another state than its parent's log gives at {applier.applied}"
            )
        if any(applier.timers.in_order()):
            self._context.trace.count("event/timer-inherited")
        seal = None if group.split is None else group.split.seal_of(group.id)
        try:
            for entry in group.committed_log():
                if SEALED in applier.apply(entry):
                    self._context.trace.count("event/command-after-seal")
                if seal is not None:
                    check_stays_sealed(applier, seal)
                known, holder = self._hashes.get((group.id, entry.index, applier.gate.origin), (0, ""))
                if holder and known != (replayed := hash_of(applier)):
                    differences[entry.index] = (
                        f"{holder} keeps a state at {entry.index} of hash {known:x}, the log gives {replayed:x}"
                    )
                if entry.index == last and encoded_state(applier) != state:
                    differences[None] = f"{name} has another state after {last} than the log gives"
        except ApplyStopped:
            pass  # a machine that stops its replicas stops this one as well
        return differences


def hash_of(applier: Applier) -> int:
    """Return the hash that a snapshot of this state would have: over the stream, then its shared files.

    For a state with a compacted topic, return the hash of `encoded_state`.
    """
    if _common_topics(applier.machine):
        return xxhash.xxh3_64_intdigest(b"".join(encoded_state(applier)))
    return _hash_of_stream(applier.write_shared(applier.capture()))


def _hash_of_stream(pieces: Iterable[bytes | SharedFile]) -> int:
    """Hash a snapshot's stream and shared files. Tables count by their live rows, since replicas' files differ."""
    stream, files = xxhash.xxh3_64(), dict[bytes, SharedFile]()
    for piece in without_table_files(pieces):
        if isinstance(piece, SharedFile):
            files.setdefault(piece.checksum, piece)
        else:
            stream.update(piece)
    for file in files.values():
        for piece in file.pieces():
            stream.update(piece)
    return stream.intdigest()


def encoded_state(applier: Applier) -> EncodedState:
    """Return the serialized built-in tables, except for the group list, and the serialized state machine."""
    tables, machine = applier.tables, applier.machine
    state = _common_topics(machine) or b"".join(machine.write(machine.capture()))
    return b"".join(tables.write(tables.capture())), state


def _common_topics(machine: StateMachine) -> bytes:
    """Serialize a state that has `COMPACTED_TOPIC` without that topic's closed segments. Otherwise return b"".

    Each replica compacts those segments on its own schedule, so oracle F4 checks their records instead.
    """
    if not isinstance(machine, Topics | RecordGroup) or COMPACTED_TOPIC not in machine._topics:
        return b""
    view = machine.capture()
    return common_head(view) + b"".join(piece for _, pieces in common_parts(view) for piece in pieces)
