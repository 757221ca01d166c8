"""Fetches a snapshot from one node, piece by piece, and checks it: for backups and archives."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable
from typing import Protocol

from raftlog.admin import Unreachable
from raftlog.core.ids import ClusterId, GroupId, Index
from raftlog.operations.snapshot import Snapshotter
from raftlog.storage.damage import LogDamaged, StorageRefused
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.manifest import decode_manifest
from raftlog.transport.nodes.bulk import PieceSize

_PAUSE = 0.5
_PIECE_TRIES = 5


class SentDamaged(Exception):
    """A node sent something wrong or damaged."""


class SnapshotReader(Snapshotter, Protocol):
    """Reads snapshots of nodes: an `Operator`, or its twin in simulations."""

    async def manifest(self, address: str, group: GroupId) -> bytes:
        """See `Operator.manifest`."""
        ...

    async def piece(
        self, address: str, group: GroupId, snapshot: int, part: int, offset: int, length: int
    ) -> bytes:
        """See `Operator.piece`."""
        ...


async def fetch_manifest(
    operator: SnapshotReader, address: str, cluster: ClusterId, group: GroupId, least: Index
) -> Manifest:
    """That of the node's newest snapshot, which must reach the entry `least`.

    Raises:
        SentDamaged, Unreachable, Refused: another node may have one.
    """
    try:
        manifest = decode_manifest(await operator.manifest(address, group), f"the manifest of {address}")
    except (LogDamaged, StorageRefused) as error:
        raise SentDamaged(str(error)) from None
    if (manifest.cluster, manifest.group) != (cluster, group):
        raise SentDamaged(f"{address} gave {manifest} of another cluster or group")
    if manifest.meta.last.index < least:
        raise SentDamaged(f"{address} gave {manifest}, which does not reach {least}")
    return manifest


async def fetch_parts(
    operator: SnapshotReader,
    address: str,
    manifest: Manifest,
    numbers: Iterable[int] | None = None,
    on_bytes: Callable[[int], None] = lambda done: None,
) -> AsyncGenerator[bytes, None]:
    """The parts with these numbers, counted from 1; None: all. Raises as `fetch_manifest` does."""
    done, size = 0, PieceSize()
    for number in range(1, len(manifest.parts) + 1) if numbers is None else numbers:
        part, content = manifest.parts[number - 1], bytearray()
        while len(content) < part.length:
            piece = await _fetch_piece(operator, address, manifest, number, len(content), size)
            if not piece:
                break  # the part will not fit its checksum
            content += piece
            done += len(piece)
            on_bytes(done)
        whole = bytes(content)
        if not part.fits(whole):
            raise SentDamaged(f"{address} gave part {number} of {manifest} damaged")
        yield whole


async def _fetch_piece(
    operator: SnapshotReader, address: str, manifest: Manifest, number: int, offset: int, size: PieceSize
) -> bytes:
    rest, loop = manifest.parts[number - 1].length - offset, asyncio.get_running_loop()
    for tries_left in reversed(range(_PIECE_TRIES)):
        length, begun = min(size.bytes, rest), loop.time()
        try:
            piece = await operator.piece(address, manifest.group, manifest.id.value, number, offset, length)
        except Unreachable:
            size.note_failure()
            if not tries_left:
                raise
            await asyncio.sleep(_PAUSE)
        else:
            size.note_arrival(len(piece), loop.time() - begun)
            return piece
    raise AssertionError("the last try returns or raises")
