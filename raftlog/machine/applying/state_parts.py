"""Splits a state machine's state into the parts that replicas compare, and selects the version for its snapshots.

`Applier` hashes the parts after a command that may have failed on one replica only. Nodes record an
`AttributeDigest` now and then, to check a later replay.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal
from functools import partial
from operator import itemgetter
from typing import Any

import msgspec
import xxhash

from raftlog.machine.optional.protocols import ComparedInParts, Detail, FollowsVersion, KeepsFiles
from raftlog.machine.saving.plain_data import Encoded
from raftlog.machine.state_kinds import table_names
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import USER_ERRORS

OWN_PACKAGES = ("raftlog", "statemachines")
_EMPTY_FACTORIES = (int, float, bool, str, bytes, list, tuple, dict, Decimal, timedelta)
_SORTING_BYTES = 40
"""The bytes whose digest takes as long as sorting one item of a `defaultdict`."""


class AttributeDigest(msgspec.Struct, frozen=True, array_like=True):
    """The hash of a state machine's serialized attributes, and their size in bytes as a measure of the work."""

    digest: int
    size: int


def state_parts(machine: StateMachine, view: Any, detail: Detail) -> Iterable[tuple[str, Iterable[bytes]]]:
    """Return the name and chunks of each part of a captured state that must be equal on all replicas.

    A state machine may define the parts itself. Otherwise each attribute is a part, or the whole state is one.
    """
    if isinstance(machine, ComparedInParts):
        return machine.state_parts(view, detail)
    state = machine._state
    if state is None or detail == "quick":
        return [(machine.name, machine.write(view if state is None else state.summary(view)))]
    return ((name, state.pieces({name: value})) for name, value in state.summary(view).items())


def digest_of_state(machine: StateMachine, seed: int) -> int:
    """Capture a state machine's state, and hash the parts that replicas have in common, starting from `seed`."""
    digest = xxhash.xxh3_64(seed=seed)
    try:
        for _, pieces in state_parts(machine, machine.capture(), "quick"):
            for piece in pieces:
                digest.update(piece)
    except MemoryError:
        raise
    except Exception, SystemExit:  # noqa: BLE001 - a state that has no encoding has none on any replica
        return xxhash.xxh3_64_intdigest(b"", seed)
    return digest.intdigest()


def has_stable_digest(machine: type[StateMachine]) -> bool:
    """Return whether equal states of a class have the same `AttributeDigest` in any process, on any Python."""
    writers = [vars(base)["write"] for base in machine.__mro__ if "write" in vars(base)]
    is_ours = all(getattr(write, "__module__", "").partition(".")[0] in OWN_PACKAGES for write in writers)
    if not is_ours or (hasattr(machine, KeepsFiles.use_scratch_folder.__name__) and not table_names(machine)):
        return False
    return machine._predecessor is None or has_stable_digest(machine._predecessor)


def capture_attributes(machine: StateMachine, view: Any = None) -> Callable[[], AttributeDigest]:
    """Capture a state, and return a function for any thread that digests it. Both raise if it has no encoding."""
    view = machine.capture() if view is None else view
    if machine._state is not None:  # a release with other indexes must be able to confirm its replay
        view = machine._state.summary(view, with_indexes=False)
    extra_size = 0
    for name in machine._state.live_names if machine._state else ():
        if isinstance(value := getattr(machine, name, None), defaultdict):
            view = {**view, name: Encoded(_without_defaults(value))}
            extra_size += _SORTING_BYTES * len(value)

    def compute() -> AttributeDigest:
        digest, size = xxhash.xxh3_64(), extra_size
        for piece in machine.write(view):
            digest.update(piece)
            size += len(piece)
        return AttributeDigest(digest.intdigest(), size)

    return compute


def digest_for_mark(machine: StateMachine, view: object = None) -> Callable[[], int | None]:
    """Return a function for any thread that computes the digest which the log holds of the current state.

    `view` is that state, if it is captured already. The digest is None if the state has no encoding, or if a user's
    own `write` may encode equal states differently.
    """
    compute: Callable[[], int | None] = type(None)
    with suppress(*USER_ERRORS):
        if has_stable_digest(type(machine)):
            digest_view = capture_attributes(machine, view)
            compute = lambda: digest_view().digest  # noqa: E731
        elif isinstance(machine, KeepsFiles) and isinstance(machine, ComparedInParts):
            compute = partial(_digest_parts, machine, machine.capture())

    def guarded() -> int | None:
        with suppress(*USER_ERRORS):
            return compute()
        return None

    return guarded


def _digest_parts(machine: ComparedInParts, view: object) -> int:
    digest = xxhash.xxh3_64()
    for _, pieces in machine.state_parts(view, "whole"):
        for piece in pieces:
            digest.update(piece)
    return digest.intdigest()


def digest_attributes(machine: StateMachine) -> AttributeDigest | None:
    """Capture and digest a state at once. A state without an encoding gives None, which matches no recorded digest."""
    try:
        return capture_attributes(machine)()
    except USER_ERRORS:
        return None


def _without_defaults(value: defaultdict[Any, Any]) -> bytes:
    """Encode a `defaultdict` without the keys, and the order, that merely reading it in a query can cause.

    Calling the factory could change the state. If its value is unknown, the whole attribute is left out. So is an
    attribute whose items msgspec cannot encode by itself.
    """
    if value.default_factory not in _EMPTY_FACTORIES:
        return b""
    try:
        return b"".join(sorted(map(msgspec.msgpack.encode, filter(itemgetter(1), value.items()))))
    except TypeError, OverflowError:
        return b""


def snapshot_version(machine: StateMachine, version: int) -> int:
    """Return the version to record in a snapshot at this command version: that of a class which can restore it.

    Attributes that are saved by name can also be read by older classes, which ignore unknown attributes.
    """
    if isinstance(machine, FollowsVersion):
        return machine.snapshot_version(version)
    class_version, state = type(machine).version, machine._state
    return min(class_version, version) if state is not None and state.by_name else class_version
