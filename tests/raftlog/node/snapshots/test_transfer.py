"""A snapshot comes from several peers, over slow connections, and while leaders change."""

import asyncio
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog.core.ids import EntryId, NodeId
from raftlog.core.ready import Fetch
from raftlog.node.snapshots.transfer import SnapshotFetcher
from raftlog.storage.snapshots import HOLD_TIME, Manifest, SnapshotId, Snapshots
from raftlog.storage.snapshots.manifest import encode_manifest
from raftlog.testing.disk import SimDisk
from raftlog.transport.peer.bulk import (
    MAX_PIECE,
    ManifestWanted,
    PeerUnreachable,
    PieceWanted,
    SnapshotNotFound,
    SnapshotRequest,
)
from tests.raftlog.storage.tracked_storage import CLUSTER, G0, FixedClock, meta

pytestmark = pytest.mark.virtual_time

ME, FIRST, SECOND, LEADER = map(NodeId, (1, 2, 3, 4))
AT = EntryId(2, 9)
PARTS = 6


async def open_snapshots(seed: int) -> Snapshots:
    return await Snapshots.open(
        SimDisk(Random(seed)), CLUSTER, entropy=FixedClock(Random(seed)).entropy, part_size=512
    )


async def take_snapshot(seed: int) -> tuple[Snapshots, Manifest]:
    here = await open_snapshots(seed)
    writer = here.begin(G0, meta(AT))
    await writer.write(bytes(range(256)) * 2 * PARTS)
    return here, await writer.commit(7)


class Peers:
    """The peers' side: whose snapshot each gives, and how many parts before it is gone."""

    def __init__(self, has: dict[NodeId, tuple[Snapshots, Manifest, int]]) -> None:
        self.has = has
        self.given: list[tuple[NodeId, int]] = []

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        held, manifest, parts = self.has[peer]
        if isinstance(wanted, ManifestWanted):
            return encode_manifest(manifest)
        if sum(who == peer for who, _ in self.given) >= parts:
            raise SnapshotNotFound
        self.given.append((peer, wanted.part))
        return await held.piece(manifest, wanted.part, wanted.offset, wanted.length)


def make_fetcher(here: Snapshots, bulk: Any, leader: NodeId | None) -> tuple[SnapshotFetcher, list[Any]]:
    works: list[Any] = []
    context: Any = SimpleNamespace(
        wal=SimpleNamespace(snapshots=here),
        bulk=bulk,
        schedule_full_run=lambda: None,
        start_background=works.append,
        clock=SimpleNamespace(monotonic=lambda: round(asyncio.get_running_loop().time() * 1e6)),
    )
    raft: Any = SimpleNamespace(
        state=SimpleNamespace(
            membership=SimpleNamespace(ids=(ME, FIRST, SECOND, LEADER)),
            snapshot=EntryId(AT.term, AT.index + 100),
        ),
        leader=leader,
        fetch_failed=lambda now: None,
        snapshot_fetched=lambda *_: None,
    )
    return SnapshotFetcher(context, ME, G0, raft, lambda *_: None), works


async def fetch_from_peers(has: dict[NodeId, tuple[Snapshots, Manifest, int]]) -> list[tuple[NodeId, int]]:
    """Which peer gave which part until there was a whole snapshot."""
    here, peers = await open_snapshots(9), Peers(has)
    fetching, works = make_fetcher(here, peers, LEADER)
    fetching.begin(Fetch(LEADER, AT))
    await works.pop()
    await here.verify(here.newest(G0))
    return peers.given


async def test_another_peer_with_the_same_snapshot_continues_a_transfer() -> None:
    source = await take_snapshot(1)
    has = {FIRST: (*source, 4), SECOND: (*source, PARTS), LEADER: (*source, 0)}
    assert await fetch_from_peers(has) == [*((FIRST, n) for n in range(1, 5)), (SECOND, 5), (SECOND, 6)]


async def test_another_snapshot_restarts_a_transfer() -> None:
    one, other = await take_snapshot(1), await take_snapshot(2)
    has = {FIRST: (*one, 4), SECOND: (*other, PARTS), LEADER: (*one, 0)}
    assert await fetch_from_peers(has) == [
        *((FIRST, n) for n in range(1, 5)),
        *((SECOND, n) for n in range(1, 7)),
    ]


class SlowPeer:
    """A leader behind a connection that carries so many bytes a second, and breaks after 10 s for one answer."""

    def __init__(self, snapshots: Snapshots, manifest: Manifest, rate: int) -> None:
        self.snapshots, self.manifest, self.rate = snapshots, manifest, rate
        self.lengths: list[int] = []

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        if peer != LEADER:
            raise SnapshotNotFound
        if isinstance(wanted, ManifestWanted):
            return encode_manifest(self.manifest)
        self.lengths.append(wanted.length)
        takes = wanted.length / self.rate
        await asyncio.sleep(min(takes, 10))
        if takes > 10:
            raise PeerUnreachable
        return await self.snapshots.piece(self.manifest, wanted.part, wanted.offset, wanted.length)


async def take_large_snapshot(size: int) -> tuple[Snapshots, Manifest]:
    there = await Snapshots.open(
        SimDisk(Random(1)), CLUSTER, entropy=FixedClock(Random(1)).entropy, part_size=8 << 20
    )
    writer = there.begin(G0, meta(AT))
    await writer.write(bytes(size))
    return there, await writer.commit(7)


@pytest.mark.medium
@pytest.mark.parametrize("rate", [20_000, 100_000_000])
async def test_piece_size_follows_the_connection(rate: int) -> None:
    here, peer = await open_snapshots(9), SlowPeer(*await take_large_snapshot(4 << 20), rate)
    fetching, works = make_fetcher(here, peer, LEADER)
    fetching.begin(Fetch(LEADER, AT))
    await works.pop()
    assert here.newest(G0) == peer.manifest
    assert (max(peer.lengths) == MAX_PIECE) is (rate > MAX_PIECE)
    assert sum(peer.lengths) == 4 << 20, "nothing was sent twice"


@pytest.mark.medium
async def test_pieces_share_round_trips() -> None:
    here, peer = await open_snapshots(9), SlowPeer(*await take_large_snapshot(16 << 20), 50 * MAX_PIECE)
    fetching, works = make_fetcher(here, peer, LEADER)
    fetching.begin(Fetch(LEADER, AT))
    begun = asyncio.get_running_loop().time()
    await works.pop()
    assert here.newest(G0) == peer.manifest
    assert asyncio.get_running_loop().time() - begun < 8 / 50


@pytest.mark.parametrize("leader, waits", [(LEADER, True), (None, True), (FIRST, False)])
async def test_fetch_waits_for_a_silent_leader_until_another_leads(
    leader: NodeId | None, waits: bool
) -> None:
    class Silent(SlowPeer):
        async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
            if peer != LEADER or isinstance(wanted, ManifestWanted):
                return await super().fetch(peer, wanted)
            await asyncio.sleep(10)
            raise PeerUnreachable

    here, loop = await open_snapshots(9), asyncio.get_running_loop()
    fetching, works = make_fetcher(here, Silent(*await take_snapshot(1), 1), leader)
    begun = loop.time()
    fetching.begin(Fetch(LEADER, AT))
    await works.pop()
    assert here.newest(G0) is None
    assert (loop.time() - begun > 5) is waits


class BusyLeader:
    """A leader that takes a snapshot whenever it is asked for one, and is away for 15 s after every few pieces."""

    def __init__(self, snapshots: Snapshots) -> None:
        self.snapshots = snapshots
        self.newest = AT
        self.pieces, self.lasts = 0, 2
        self.back_at = 0.0
        self.forgetful = False

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        if peer != LEADER:
            raise SnapshotNotFound
        if (now := asyncio.get_running_loop().time()) < self.back_at:
            raise PeerUnreachable
        if isinstance(wanted, ManifestWanted):
            self.newest = EntryId(2, self.newest.index + 1)
            writer = self.snapshots.begin(G0, meta(self.newest))
            await writer.write(bytes(range(256)) * 2 * PARTS)
            return encode_manifest(await writer.commit(7))
        manifest = self.snapshots.find(SnapshotId(wanted.snapshot))
        if self.forgetful and manifest.meta.last != self.newest:
            raise SnapshotNotFound
        self.pieces += 1
        if self.pieces % self.lasts == 0:
            self.back_at = now + 15
        return await self.snapshots.piece(manifest, wanted.part, wanted.offset, wanted.length)


async def offer_repeatedly(fetching: SnapshotFetcher, works: list[Any], peer: BusyLeader, times: int) -> None:
    """The leader offers its newest snapshot, again and again."""
    for _ in range(times):
        fetching.begin(Fetch(LEADER, peer.newest))
        await works.pop()
        await asyncio.sleep(1)


async def test_interrupted_transfer_continues_despite_newer_snapshots() -> None:
    here, peer = await open_snapshots(9), BusyLeader(await open_snapshots(1))
    fetching, works = make_fetcher(here, peer, LEADER)
    await offer_repeatedly(fetching, works, peer, 20)
    assert peer.pieces == PARTS
    (fetched,) = here.all(G0)
    assert fetched.meta.last.index == AT.index + 1 < peer.newest.index
    await here.verify(fetched)


async def test_transfer_restarts_when_its_snapshot_is_gone() -> None:
    here, peer = await open_snapshots(9), BusyLeader(await open_snapshots(1))
    fetching, works = make_fetcher(here, peer, LEADER)
    await offer_repeatedly(fetching, works, peer, 1)
    peer.forgetful, peer.lasts = True, PARTS + 3
    await offer_repeatedly(fetching, works, peer, 20)
    assert here.newest(G0) is not None


@pytest.mark.parametrize("has_caught_up", [False, True])
async def test_incomplete_snapshot_is_removed(has_caught_up) -> None:
    disk = SimDisk(Random(9))
    here = await Snapshots.open(disk, CLUSTER, entropy=FixedClock(Random(9)).entropy, part_size=512)
    peer = BusyLeader(await open_snapshots(1))
    fetching, works = make_fetcher(here, peer, LEADER)
    await offer_repeatedly(fetching, works, peer, 1)
    assert len(await disk.names()) == 2
    fetching.remove_incomplete(HOLD_TIME // 2, is_fenced=True)  # which may need an earlier snapshot
    fetching._raft.state.snapshot = own = SimpleNamespace(index=0)
    fetching.remove_incomplete(HOLD_TIME // 2, is_fenced=False)
    assert not works
    own.index = 10**6 * has_caught_up
    fetching.remove_incomplete(HOLD_TIME // 2 if has_caught_up else 2 * HOLD_TIME, is_fenced=False)
    await works.pop()
    assert await disk.names() == []


async def seconds_lost_to_a_silent_follower(ignored: type[SnapshotRequest]) -> float:
    """Return the duration of a fetch in which the first follower never responds to one type of request."""

    class FirstIsSilent(Peers):
        async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
            if peer == FIRST and isinstance(wanted, ignored):
                await asyncio.sleep(10)
                raise PeerUnreachable
            return await super().fetch(peer, wanted)

    there, manifest = await take_snapshot(1)
    here, loop = await open_snapshots(9), asyncio.get_running_loop()
    peers = FirstIsSilent(dict.fromkeys((FIRST, SECOND), (there, manifest, PARTS)))
    fetching, works = make_fetcher(here, peers, LEADER)
    begun = loop.time()
    fetching.begin(Fetch(LEADER, AT))
    await works.pop()
    assert here.newest(G0) == manifest
    return loop.time() - begun


async def test_follower_that_sends_no_manifest_is_skipped() -> None:
    assert 0 < await seconds_lost_to_a_silent_follower(ManifestWanted) < 1


async def test_follower_that_sends_no_piece_is_abandoned() -> None:
    assert 0 < await seconds_lost_to_a_silent_follower(PieceWanted) < 7
