"""The failover demo behind `raftlog demo`.

`run` starts three nodes, writes keys from many concurrent callers, kills the leader halfway with SIGKILL, and reads
every key back through each node. The data, built by `records`, is the size and SHA-256 of each file in Python's
standard library.
"""

import asyncio
import hashlib
import os
import sysconfig
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import msgspec

from raftlog.admin.local_cluster import LocalCluster
from raftlog.client import Client
from raftlog.machine.call_errors import CallFailed, CallUnknown
from raftlog.machine.calls import method_named
from raftlog.machine.typed_machine import Machine
from raftlog.server import load_machine

MIN_KEYS = 1_000
_CHUNK_BYTES = 4 << 10
"""Size of a file chunk in bytes. Chunks provide extra keys when there are too few files."""
_EXCLUDED_FOLDERS = frozenset({"__pycache__", "site-packages", "dist-packages"})


_MACHINE = "statemachines.kv:KeyValue"
"""Loaded by name: raftlog itself does not import `statemachines`."""
_POLL_SECONDS = 0.05
"""Seconds to wait before retrying a failed call or polling the nodes again."""
_TIMEOUT = 120.0
"""Seconds to wait for a new leader, and for the replicas to converge."""

OnEvent = Callable[[str], None]
OnProgress = Callable[[str, int, int], None]
"""A progress callback that receives the stage's name, its total steps and its completed steps."""


class DemoReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of the failover demo. Times are in seconds."""

    keys: int
    acknowledged: int
    unknown: int
    """The number of writes whose outcome is unknown."""
    lost: int
    """The number of acknowledged writes that are missing on at least one node."""
    seconds: float
    """The duration of the write phase, including the failover."""
    writes_per_second: float
    killed: str
    """Name of the leader that was killed."""
    killed_after: int
    """The number of writes acknowledged before the leader was killed."""
    leader: str
    """Name of the leader that took over."""
    silence: float
    """The longest time without an acknowledgement after the kill."""
    read_through: tuple[str, ...]
    """Nodes through which every key was read back."""
    equal: bool
    """Whether all replicas converged to the same state."""

    @property
    def failures(self) -> tuple[str, ...]:
        """One sentence for each guarantee that was violated."""
        violations = {
            f"{self.lost} acknowledged writes are lost": self.lost > 0,
            "the replicas are not in the same state": not self.equal,
            "no other node took over": self.leader in ("", self.killed),
            f"only {len(self.read_through)} of 3 nodes were read": len(self.read_through) < 3,
        }
        return tuple(sentence for sentence, holds in violations.items() if holds)


async def run(directory: Path, *, keys: int, callers: int, say: OnEvent, advance: OnProgress) -> DemoReport:
    """Run the failover demo on three nodes that keep their data in `directory`.

    Raises:
        ClusterFailed: a node cannot be started or restarted. May be wrapped in an `ExceptionGroup`.
        TimeoutError: the cluster did not recover in time.
    """
    async with LocalCluster(directory, nodes=3, on_event=say) as cluster:
        values = await asyncio.to_thread(records, keys)
        await cluster.until_serving()
        say(f"writing {len(values):,} keys with {callers} concurrent callers")
        writing = _WritePhase(cluster, values, say, advance)
        await writing.run(callers)
        say(f"every key is written after {writing.seconds:.1f} s")
        lost: set[str] = set()
        for name, address in zip(cluster.names, cluster.addresses, strict=True):
            stage = partial(advance, f"reading through {name}", len(values))
            read_values = await _read_keys(address, list(values), callers, stage)
            lost |= {key for key in writing.acknowledged if read_values[key] != values[key]}
            say(f"read {len(read_values):,} keys through {name}")
        return DemoReport(
            keys=len(values),
            acknowledged=len(writing.acknowledged),
            unknown=len(values) - len(writing.acknowledged),
            lost=len(lost),
            seconds=writing.seconds,
            writes_per_second=len(writing.acknowledged) / writing.seconds,
            killed=writing.killed,
            killed_after=writing.killed_after,
            leader=writing.leader,
            silence=writing.longest_gap,
            read_through=cluster.names,
            equal=await _replicas_equal(cluster),
        )


class _WritePhase:
    """The demo's write phase: concurrent callers write all keys while the leader is killed and restarted."""

    def __init__(
        self, cluster: LocalCluster, values: Mapping[str, bytes], on_event: OnEvent, on_progress: OnProgress
    ) -> None:
        self._cluster = cluster
        self._values = values
        self._on_event = on_event
        self._on_progress = on_progress
        self._half_written = asyncio.Event()
        self.acknowledged: dict[str, float] = {}
        """The time of each write's acknowledgement, by key."""
        self.seconds = 0.0
        self.killed = self.leader = ""
        self.killed_after = 0
        self._killed_at = 0.0

    async def run(self, callers: int) -> None:
        """Write every key from `callers` concurrent tasks, with one failover halfway."""
        put, began = _method("put"), time.monotonic()
        async with (
            Client(self._cluster.addresses, tls=False, deadline=30.0) as client,
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(self._fail_over())
            rest = iter(self._values.items())
            async with asyncio.TaskGroup() as calls:
                for _ in range(callers):
                    calls.create_task(self._write(client, put, rest))
            self.seconds = time.monotonic() - began

    async def _write(self, client: Client, put: Any, rest: Iterator[tuple[str, bytes]]) -> None:
        for key, value in rest:
            try:
                await _call_until_done(client, put, key, value)
            except CallUnknown:
                continue
            self.acknowledged[key] = time.monotonic()
            done = len(self.acknowledged)
            self._on_progress("writing", len(self._values), done)
            if 2 * done >= len(self._values):
                self._half_written.set()

    async def _fail_over(self) -> None:
        """Kill the leader once half of the keys are written, and restart it after another node has taken over."""
        cluster = self._cluster
        await self._half_written.wait()
        node = await _wait_for_leader(cluster, excluding=None)
        self.killed, self.killed_after = cluster.names[node], len(self.acknowledged)
        self._killed_at = time.monotonic()
        cluster.kill(node)
        self._on_event(f"SIGKILL to the leader, {self.killed}; writing goes on")
        self.leader = cluster.names[await _wait_for_leader(cluster, excluding=node)]
        self._on_event(f"{self.leader} leads now")
        await cluster.restart(node)
        self._on_event(f"{self.killed} is started again on its own data")

    @property
    def longest_gap(self) -> float:
        """The longest time without an acknowledgement after the leader was killed, in seconds."""
        times = [self._killed_at, *(at for at in self.acknowledged.values() if at > self._killed_at)]
        return max((after - before for before, after in pairwise(times)), default=0.0)


async def _call_until_done(client: Client, method: Any, *arguments: object) -> Any:
    """Retry a call while it raises `CallFailed`, which guarantees that the call had no effect."""
    while True:
        try:
            return await client.call(method, *arguments)
        except CallFailed:
            await asyncio.sleep(_POLL_SECONDS)


async def _read_keys(
    address: str, keys: Sequence[str], callers: int, on_progress: Callable[[int], None]
) -> dict[str, bytes | None]:
    """Read all `keys` linearizably through the node at `address`."""
    get, rest = _method("get"), iter(keys)
    read_values: dict[str, bytes | None] = {}

    async def call(client: Client) -> None:
        for key in rest:
            value = await _call_until_done(client, get, key)
            read_values[key] = None if value is None else value.value
            on_progress(len(read_values))

    async with (
        Client([address], tls=False, deadline=30.0, follow=False) as client,
        asyncio.TaskGroup() as tasks,
    ):
        for _ in range(callers):
            tasks.create_task(call(client))
    return read_values


async def _wait_for_leader(cluster: LocalCluster, *, excluding: int | None) -> int:
    """Wait for a leader, optionally excluding one node, and return the leader's position in the cluster."""
    try:
        async with asyncio.timeout(_TIMEOUT):
            while (node := await cluster.leader()) is None or node == excluding:  # noqa: ASYNC110 - other processes
                await asyncio.sleep(_POLL_SECONDS)
    except TimeoutError:
        raise TimeoutError(f"no leader was elected within {_TIMEOUT:g} s") from None
    return node


async def _replicas_equal(cluster: LocalCluster) -> bool:
    """Return whether all nodes report the same digest at the same applied index before the timeout."""
    deadline = time.monotonic() + _TIMEOUT
    while time.monotonic() < deadline:
        states = {
            None if status is None else (status.groups[0].applied, status.groups[0].digest)
            for status in await cluster.statuses()
        }
        if len(states) == 1 and None not in states:
            return True
        await asyncio.sleep(_POLL_SECONDS)
    return False


def _method(name: str) -> Any:
    machine = load_machine(_MACHINE)
    assert issubclass(machine, Machine), f"{_MACHINE} has typed methods"
    return method_named(machine, name)


def records(at_least: int, library: Path | None = None) -> dict[str, bytes]:
    """Return the demo's keys and values: one per library file, plus file chunks until there are `at_least` keys.

    Keys look like `stdlib/json/decoder.py` and `stdlib/json/decoder.py#4096`. Unreadable files are skipped. This
    reads about 40 MB, so call it from a worker thread.
    """
    root = library or Path(sysconfig.get_path("stdlib"))
    values: dict[str, bytes] = {}
    contents: dict[str, bytes] = {}
    for path in _files(root):
        key = f"stdlib/{path.relative_to(root).as_posix()}".encode("utf-8", "backslashreplace").decode()
        try:
            contents[key] = path.read_bytes()
        except OSError:
            continue
        values[key] = _size_and_digest(contents[key])
    pieces = (
        (f"{key}#{offset}", content[offset : offset + _CHUNK_BYTES])
        for key, content in contents.items()
        for offset in range(0, len(content), _CHUNK_BYTES)
    )
    while len(values) < at_least and (piece := next(pieces, None)) is not None:
        values[piece[0]] = _size_and_digest(piece[1])
    return values


def _size_and_digest(content: bytes) -> bytes:
    """Encode the size and SHA-256 of `content` as JSON, which is readable in `raftlog kv get`."""
    return msgspec.json.encode({"size": len(content), "sha256": hashlib.sha256(content).hexdigest()})


def _files(root: Path) -> Iterator[Path]:
    for directory, subfolders, names in os.walk(root):
        subfolders[:] = sorted(set(subfolders) - _EXCLUDED_FOLDERS)
        yield from (path for name in sorted(names) if (path := Path(directory, name)).is_file())
