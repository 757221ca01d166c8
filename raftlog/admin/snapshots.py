"""Asks a node to take a snapshot, and downloads snapshots from nodes.

`take_snapshot` serves `raftlog snapshot`, the console, backups and archivers. Backups and archivers then download
the snapshot with a `SnapshotDownload`, which verifies what it receives.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from dataclasses import dataclass

from raftlog.admin import Operator, SnapshotProgress, TakenSnapshot, Unreachable
from raftlog.core.ids import ClusterId, GroupId, Index
from raftlog.machine.saving.stream_format import SnapshotHead, SnapshotRefused, StreamReader
from raftlog.storage.errors import LogDamaged, StorageRefused
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.manifest import decode_manifest
from raftlog.transport.peer.bulk import PieceSize

_POLL_SECONDS = 0.1
_RETRY_SECONDS = 0.5
_PIECE_TRIES = 5
_MAX_HEAD_BYTES = 8 << 20
WRITING_STALL_SECONDS = 3_600.0
"""How long a snapshot may be in progress without growing: a worker process replays the log before it writes."""


class NoSnapshot(Exception):
    """A node failed to take a requested snapshot. The message says why."""


class BadResponse(Exception):
    """A node sent corrupt data, or data other than what was requested."""


async def take_snapshot(
    operator: Operator,
    address: str,
    group: GroupId,
    *,
    linearizable: bool = False,
    covers: Index = 0,
    stall_timeout: float,
    on_progress: Callable[[SnapshotProgress], None] = lambda reply: None,
) -> TakenSnapshot:
    """Return a node's snapshot of everything that it has applied so far, having the node take one if necessary.

    Args:
        operator: the admin client.
        address: the node's address.
        group: the group to take a snapshot of.
        linearizable: include every write that any node acknowledged before this call.
        covers: if not 0, accept any snapshot or export that includes this index.
        stall_timeout: seconds without progress before giving up; at least an hour once the snapshot has begun.
        on_progress: called with each response.

    Raises:
        NoSnapshot: the node's attempt failed or stalled.
        Unreachable, Refused: the node did not respond, or rejected the request.
    """
    loop = asyncio.get_running_loop()
    reply = previous = await operator.snapshot(address, group, covers=covers, linearizable=linearizable)
    progress_at = loop.time()
    while True:
        on_progress(reply)
        if reply.newest is not None and reply.done:
            return reply.newest
        if reply.failures > previous.failures:
            raise NoSnapshot(f"{address} could not take a snapshot of group {group}: {reply.trouble}")
        if (reply.writing, reply.written) != (previous.writing, previous.written):
            progress_at = loop.time()
        timeout = max(stall_timeout, WRITING_STALL_SECONDS) if reply.writing else stall_timeout
        if loop.time() - progress_at > timeout:
            why = f"; an earlier attempt failed: {reply.trouble}" if reply.trouble else ""
            done = "made no progress with a" if reply.writing else "begun no"
            raise NoSnapshot(f"{address} has {done} snapshot of group {group} in {timeout:g} s{why}")
        await asyncio.sleep(_POLL_SECONDS)
        previous, reply = (
            reply,
            await operator.snapshot(address, group, covers=reply.covers, stays=not (covers or linearizable)),
        )


@dataclass(frozen=True, slots=True)
class SnapshotDownload:
    """Downloads and verifies a snapshot of one group from one node."""

    operator: Operator
    address: str
    cluster: ClusterId
    group: GroupId

    async def manifest(self, min_index: Index) -> Manifest:
        """Download and verify the manifest of the node's newest snapshot, which must cover the index `min_index`.

        Raises:
            BadResponse: the manifest is corrupt, too old, or from another cluster or group.
            StillExporting: the node needs more time.
            Unreachable, Refused: the node did not respond, or rejected the request.
        """
        return self.verify(await self.operator.manifest(self.address, self.group), min_index)

    def verify(self, encoded: bytes, min_index: Index) -> Manifest:
        """Decode a manifest that the node has sent. Raises BadResponse like `manifest`."""
        try:
            manifest = decode_manifest(encoded, f"the manifest of {self.address}")
        except (LogDamaged, StorageRefused) as error:
            raise BadResponse(str(error)) from None
        if (manifest.cluster, manifest.group) != (self.cluster, self.group):
            raise BadResponse(f"{self.address} gave {manifest} of another cluster or group")
        if manifest.meta.last.index < min_index:
            raise BadResponse(f"{self.address} gave {manifest}, which does not reach {min_index}")
        return manifest

    async def parts(
        self,
        manifest: Manifest,
        numbers: Iterable[int] | None = None,
        on_bytes: Callable[[int], None] = lambda done: None,
    ) -> AsyncGenerator[bytes]:
        """Download, verify and yield the part files of a snapshot: those with these numbers (from 1), or all.

        Raises the same errors as `manifest`.
        """
        done, size = 0, PieceSize()
        for number in range(1, len(manifest.parts) + 1) if numbers is None else numbers:
            part, content = manifest.parts[number - 1], bytearray()
            while len(content) < part.length:
                piece = await self._fetch_piece(manifest, number, len(content), size)
                if not piece:
                    break  # the part will not fit its checksum
                content += piece
                done += len(piece)
                on_bytes(done)
            whole = bytes(content)
            if not part.matches(whole):
                raise BadResponse(f"{self.address} gave part {number} of {manifest} damaged")
            yield whole

    async def read_head(self, parts: AsyncIterator[bytes]) -> tuple[SnapshotHead, list[bytes]]:
        """Read the head of a snapshot. Return the head and the parts consumed, usually one.

        Raises:
            BadResponse: the head of the snapshot is unreadable.
        """
        fetched: list[bytes] = []
        problem = "it is empty"
        async for part in parts:
            fetched.append(part)
            try:
                return StreamReader(fetched).head(), fetched
            except SnapshotRefused as error:
                problem = str(error)
                if sum(map(len, fetched)) > _MAX_HEAD_BYTES:
                    break
        raise BadResponse(
            f"{self.address} gave a snapshot of group {self.group} that cannot be read: {problem}"
        )

    async def _fetch_piece(self, manifest: Manifest, number: int, offset: int, size: PieceSize) -> bytes:
        """Download the next piece of a part, with retries. The piece size adapts to the speed of the link."""
        rest, loop = manifest.parts[number - 1].length - offset, asyncio.get_running_loop()
        for tries_left in reversed(range(_PIECE_TRIES)):
            length, begun = min(size.bytes, rest), loop.time()
            try:
                piece = await self.operator.piece(
                    self.address, manifest.group, manifest.id.value, number, offset, length
                )
            except Unreachable:
                size.record_failure()
                if not tries_left:
                    raise
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                size.record_arrival(len(piece), loop.time() - begun)
                return piece
        raise AssertionError("the last try returns or raises")
