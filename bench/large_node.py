"""The child processes of `bench.large`: a node that times its apply batches, and the writer of a long log.

`python -m bench.large_node watched DIRECTORY ADDRESS METHOD` serves a single-node cluster. The process reads the
commands `fill KEYS`, `window` (report the apply gaps since the last report) and `snapshot` from standard input, and
responds to each with a line of JSON.

`python -m bench.large_node written DIRECTORY ADDRESS ENTRIES KEYS` writes a log and exits.
"""

import asyncio
import gc
import json
import os
import pathlib
import sys
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

from bench.processes import run_tuned
from raftlog.core.entry import Command, Entry
from raftlog.core.ids import META_GROUP, Boot, ClusterId, Micros, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.settings import Settings
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Result
from raftlog.node import Node, NodeLimits
from raftlog.node.gc_tuning import GcTuner
from raftlog.node.replay import ReplaySnapshotBuilder
from raftlog.node.snapshots.retention import Retention
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.server import Address, ServeOptions, Server
from raftlog.storage import LocalDisk, Wal, check_machine_name, load_or_create
from raftlog.transport.limits import Lane
from raftlog.transport.peer.port import Inbox
from raftlog.util.clock import SystemClock
from statemachines.kv import KeyValue

VALUE: Final = bytes(range(64))
BATCH: Final = 512
"""Number of commands submitted together."""
_BATCHES_IN_FLIGHT: Final = 4
NO_SNAPSHOTS: Final = Retention(entries=1 << 40, bytes=1 << 50, age=1 << 50)


def key(number: int) -> str:
    """Return the key with this number."""
    return f"key-{number:07d}"


class Gaps:
    """Times the gaps between apply batches, garbage collections and log syncs, by monkeypatching this process."""

    def __init__(self) -> None:
        self._last: float | None = None
        self._gaps: list[float] = []
        self._collections: list[float] = []
        self._began = 0.0
        self._used = self._max_cpu = 0.0
        step = ApplyQueue.step

        def watched(applying: ApplyQueue, deadline: Micros, commands_of: Callable[[Entry], Any]) -> Any:
            done = step(applying, deadline, commands_of)
            if done is not None:
                self._on_batch_end(time.perf_counter())
            return done

        ApplyQueue.step = watched  # type: ignore[assignment] # there is no hook for the end of a batch
        gc.callbacks.append(self._on_gc)
        self._syncs: list[float] = []
        sync = LocalDisk.write_and_sync

        async def timed(disk: LocalDisk, name: str, offset: int, pieces: Sequence[bytes]) -> None:
            began = time.perf_counter()
            await sync(disk, name, offset, pieces)
            self._syncs.append(time.perf_counter() - began)

        LocalDisk.write_and_sync = timed  # type: ignore[assignment] # as above

    def window(self) -> dict[str, float]:
        """Return statistics in milliseconds for the period since the previous call, and start a new period."""
        gaps, self._gaps = sorted(self._gaps) or [0.0], []
        collections, self._collections = self._collections or [0.0], []
        most_used, self._max_cpu = self._max_cpu, 0.0
        syncs, self._syncs = self._syncs or [0.0], []
        self._last = None
        return {
            "batches": len(gaps),
            "p50": gaps[len(gaps) // 2] * 1e3,
            "p99": gaps[len(gaps) * 99 // 100] * 1e3,
            "longest": gaps[-1] * 1e3,
            "longest_collection": max(collections) * 1e3,
            "longest_sync": max(syncs) * 1e3,
            "most_used": most_used * 1e3,
        }

    def _on_batch_end(self, now: float) -> None:
        used = time.thread_time()
        if self._last is not None:
            self._gaps.append(now - self._last)
            self._max_cpu = max(self._max_cpu, used - self._used)
        self._last, self._used = now, used

    def _on_gc(self, phase: str, what: Mapping[str, int]) -> None:
        now = time.perf_counter()
        if phase == "start":
            self._began = now
        else:
            self._collections.append(now - self._began)


def local_machine_class() -> type[KeyValue]:
    """Return a `KeyValue` subclass that no other process can import, which forces snapshots to use `capture`."""

    class Local(KeyValue):
        name = KeyValue.name

    return Local


async def serve_watched_node(directory: pathlib.Path, address: str, by: str) -> None:
    """Run a node and execute commands from standard input until EOF. `by` is the snapshot method: "replay" or
    "capture".
    """
    gaps = Gaps()
    machine = KeyValue if by == "replay" else local_machine_class()
    options = ServeOptions(
        data_dir=directory, listen=Address.parse(address), machine=machine, retention=NO_SNAPSHOTS
    )
    async with Server(options) as server, GcTuner():
        member = Member(server.node_id, "n1", address, address)
        await server.initialise(ClusterId(1), Membership(voters=(server.node_id,), members=(member,)))
        node = server.node
        assert node is not None, "it was just initialised"
        await _wait_for_leadership(node)
        print_reply({"pid": os.getpid()})
        async for words in _lines():
            match words:
                case ["fill", count]:
                    await fill(node, int(count))
                    print_reply({})
                case ["window"]:
                    print_reply(gaps.window())
                case ["snapshot"]:
                    print_reply(await snapshot(node))
                case _:
                    raise ValueError(f"unknown command: {words}")


async def _wait_for_leadership(node: Node) -> None:
    while node.status().role != "leader" or node.applied(META_GROUP) == 0:  # noqa: ASYNC110 - no event tells of it
        await asyncio.sleep(0.01)


def print_reply(answer: object) -> None:
    """Print a response to the parent process: the word `says`, then JSON."""
    print("says", json.dumps(answer), flush=True)


async def _lines() -> AsyncIterator[list[str]]:
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    while line := await reader.readline():
        yield line.decode().split()


async def snapshot(node: Node) -> dict[str, float]:
    """Take a snapshot, and wait until it is durable."""
    began, covers = time.perf_counter(), node.applied(META_GROUP)
    node.snapshot_soon(META_GROUP, covers)
    while (newest := node.newest_snapshot(META_GROUP)) is None or newest.meta.last.index < covers:
        await asyncio.sleep(0.02)
        making = node.snapshot_soon(META_GROUP, covers)
        assert making.failures == 0, making.trouble
    return {"seconds": time.perf_counter() - began, "bytes": newest.size}


async def fill(node: Node, keys: int) -> None:
    """Write each key once, with many commands per entry."""
    await submit_all(node, (_put(number) for number in range(keys)))


def _put(number: int) -> Command:
    return Command(0, 0, 0, 1, 1, encode_call(KeyValue.put, key(number), VALUE))


async def submit_all(
    node: Node, commands: Iterator[Command], progress: Callable[[int], None] = lambda done: None
) -> None:
    """Submit commands in batches, with a few batches in flight."""
    free = asyncio.Semaphore(_BATCHES_IN_FLIGHT)
    done = 0
    while batch := [command for command, _ in zip(commands, range(BATCH), strict=False)]:
        await free.acquire()
        node.submit(META_GROUP, batch, partial(_answered, free))
        done += len(batch)
        progress(done)
    for _ in range(_BATCHES_IN_FLIGHT):
        await free.acquire()


def _answered(free: asyncio.Semaphore, results: Sequence[Result]) -> None:
    assert all(result.kind is Kind.OK for result in results), results[0]
    free.release()


class NoTransport:
    """The transport of a cluster with one node: it sends nothing."""

    def bind(self, inbox: Inbox) -> None: ...

    def connect(self, peers: Mapping[NodeId, str], non_members: Collection[NodeId] = ()) -> None: ...

    def send(self, peer: NodeId, lane: Lane, frame: bytes) -> bool:
        return False

    @property
    def connected(self) -> frozenset[NodeId]:
        return frozenset()

    def announced_address(self, peer: NodeId) -> str:
        return ""

    async def close(self) -> None: ...


@asynccontextmanager
async def _single_node(directory: pathlib.Path, address: str) -> AsyncIterator[Node]:
    """Run a real node on a real disk, configured to put one command in each entry."""
    clock, disk = SystemClock(), LocalDisk(directory)
    identity = await load_or_create(disk, clock)
    member = Member(identity.node, "n1", address, address)
    identity = await Wal.bootstrap(
        disk,
        identity=identity,
        cluster_id=ClusterId(1),
        groups={META_GROUP: Membership(voters=(identity.node,), members=(member,))},
    )
    identity = await check_machine_name(disk, identity, KeyValue.name)
    node = Node(
        identity=identity,
        boot=Boot(clock.entropy()),
        wal=await Wal.open(disk, identity=identity),
        transport=NoTransport(),
        clock=clock,
        machines={META_GROUP: KeyValue},
        settings=Settings(election_timeout=30_000_000),  # so that the node stays leader on a busy host
        limits=NodeLimits(entry_target=1),
        snapshot_builder=ReplaySnapshotBuilder(directory, entropy=clock.entropy),
        on_event=lambda text, fields: print(f"{time.monotonic():.1f} {text} {fields}", file=sys.stderr),
    )
    async with node, GcTuner():
        await _wait_for_leadership(node)
        yield node
    await disk.close()


async def write_log(directory: pathlib.Path, address: str, entries: int, keys: int) -> None:
    """Write `entries` entries of one small command each, with the default retention."""
    async with _single_node(directory, address) as node:
        commands = (
            Command(0, 0, 0, 1, 1, encode_call(KeyValue.put, key(number * 7919 % keys), VALUE[:16]))
            for number in range(entries)
        )
        largest, step = 0, max(BATCH, entries // 100)

        def progress(done: int) -> None:
            nonlocal largest
            if done % step < BATCH:
                largest = max(largest, disk_use(directory))
                print_reply({"entries": done, "disk": largest, "log": node.wal.size})

        await submit_all(node, commands, progress)
        print_reply({"done": True, "disk": largest})


def disk_use(directory: pathlib.Path) -> int:
    """Return the total size of the files directly in `directory`, in bytes."""
    return sum(size_of(file) for file in directory.iterdir())


def size_of(file: pathlib.Path) -> int:
    """Return the size of a file in bytes, or 0 if the file was just removed."""
    try:
        return file.stat().st_size
    except FileNotFoundError:
        return 0


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["watched", home, where, by]:
            run_tuned(serve_watched_node(pathlib.Path(home), where, by))
        case ["written", home, where, entries, keys]:
            run_tuned(write_log(pathlib.Path(home), where, int(entries), int(keys)))
        case other:
            sys.exit(f"unknown arguments: {other}")
