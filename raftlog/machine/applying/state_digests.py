"""Digests of a group's whole state, with which `raftlog compare` finds divergence that no result has revealed."""

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import xxhash

from raftlog.core.digests import PartDigest, StateDigest
from raftlog.core.ids import Index
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_parts import OWN_PACKAGES, state_parts
from raftlog.machine.state_machine import StateMachine

MAX_PARTS: Final = 200
"""The max number of parts that get a digest of their own. All further parts share one digest."""
_OTHERS: Final = "others"
_LENGTH_AND_SUM = struct.Struct("<QQ")


def state_digest(applier: Applier, *, in_parts: bool) -> Callable[[], StateDigest]:
    """Capture the current state, and return a function that computes its digest.

    The function may run in another thread while applying continues. With `in_parts`, the result also has a digest
    for each named part of the state.
    """
    index, machine, tables = applier.applied.index, applier.machine, applier.tables
    tables_view = tables.capture()
    machine_view = applier.run_isolated(machine.capture)

    def compute() -> StateDigest:
        parts = {name: _digest(table, chunks) for name, table, chunks in tables.digest_parts(tables_view)}
        for name, pieces in state_parts(machine, machine_view, "named" if in_parts else "whole"):
            name = name if name in parts or len(parts) < MAX_PARTS else _OTHERS
            parts[name] = _digest(machine, pieces, parts.get(name, 0))
        return _combine(index, parts, in_parts=in_parts)

    return lambda: applier.run_isolated(compute)


def _combine(index: Index, parts: dict[str, int], *, in_parts: bool) -> StateDigest:
    digest = xxhash.xxh3_64()
    for name, part_digest in sorted(parts.items()):
        digest.update(name.encode(errors="surrogatepass") + part_digest.to_bytes(8))
    part_digests = (PartDigest(*part) for part in sorted(parts.items())) if in_parts else ()
    return StateDigest(index, digest.intdigest(), tuple(part_digests))


def _digest(machine: StateMachine, pieces: Iterable[bytes], seed: int = 0) -> int:
    """Hash the serialized chunks of one part of the state.

    A user's own `write` may serialize a set in varying order, although it should not. For such a class only the
    length and the sum of the bytes are hashed.
    """
    if _writes_in_order(type(machine)):
        digest = xxhash.xxh3_64(seed=seed)
        for piece in pieces:
            digest.update(piece)
        return digest.intdigest()
    length = total = 0
    for piece in pieces:
        length += len(piece)
        total += sum(_byte_sums(piece))
    return xxhash.xxh3_64_intdigest(_LENGTH_AND_SUM.pack(length, total), seed)


def _writes_in_order(kind: type[StateMachine]) -> bool:
    """Return whether the class's `write` is part of raftlog, and so is known to be deterministic."""
    return kind.write.__module__.partition(".")[0] in OWN_PACKAGES


def _byte_sums(piece: bytes) -> Iterator[int]:
    """Yield the sum of each 256 bytes. The low half of Adler-32 is that sum plus 1, and cannot wrap at this length."""
    for start in range(0, len(piece), 256):
        yield (zlib.adler32(piece[start : start + 256]) & 0xFFFF) - 1
