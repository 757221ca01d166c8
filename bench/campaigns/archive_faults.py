"""Tests point-in-time recovery from an archive that was written while leaders and archivers were killed.

    python -m bench.campaigns.archive_faults [MINUTES [MOMENTS]]

Three nodes and two archivers run on this host, with their files under /var/tmp. The writers pause periodically to
record digests of the state machines. After the whole cluster is killed, some of those points in time are restored
and compared. The run fails if a digest differs, or if the archive ever lacked a write acknowledged more than five
seconds earlier.
"""

import asyncio
import os
import subprocess
import sys
import tempfile
import threading
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

import click
import xxhash

from bench.harness.command import command as bench_command
from jepsen_like.real.raft_cluster import RaftCluster, raft_cluster
from raftlog import BlockingClient, CallError, Context, LocalCluster, Machine, command, query
from raftlog.recovery.archive.files.format import numbers_in
from raftlog.recovery.archive.moments import as_datetime
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement

MACHINES = ("sql", "kv", "bench.campaigns.archive_faults:Ledger")
MAX_LAG_SECONDS = 5.0
_PAUSE = 0.02
"""Seconds between two writes to a state machine."""
_TABLE = "create table orders (id integer primary key, number integer, token integer, at text)"
_WRITE = "insert or replace into orders values (?1 % 5000, ?1, random() % 1000, strftime('%H:%M:%f'))"
_CONTENT = "select max(number), count(*), sum(token), sum(number), max(at) from orders"


class Ledger(Machine):
    """A user-defined state machine whose state depends on log time and on the log's random numbers."""

    number: int = 0
    mixed: int = 0

    @command
    def book(self, context: Context, number: int) -> int:
        """Mix a number into the running hash, and return the hash."""
        self.number = max(self.number, number)
        self.mixed = (self.mixed * 31 + number + context.log_time + context.random.getrandbits(16)) % (
            1 << 61
        )
        return self.mixed

    @query
    def read(self) -> tuple[int, int]:
        """Return the highest number booked and the running hash."""
        return self.number, self.mixed


class Content(NamedTuple):
    """The number of the last write and a digest, for each of the three state machines."""

    numbers: tuple[int, ...]
    digests: tuple[object, ...]


class _Writer:
    """Sends numbered writes to one state machine, and records when each was sent and acknowledged."""

    def __init__(self, write: Callable[[int], object]) -> None:
        self._write = write
        self.pause_lock = threading.Lock()
        self.sent: list[float] = []
        self.acknowledged: list[float] = []

    def run(self, done: threading.Event) -> None:
        for number in count(1):
            if done.wait(_PAUSE):
                return
            with self.pause_lock:
                sent = time.time()
                try:
                    self._write(number)
                except CallError:
                    if done.is_set():
                        return
                    raise
                self.acknowledged.append(time.time())
                self.sent.append(sent)

    def archive_lag(self, archived_until: float, now: float) -> float:
        """Return the seconds since the oldest unarchived write was acknowledged, or 0 if all writes are archived."""
        at = bisect_right(self.sent, archived_until)
        return max(0.0, now - self.acknowledged[at]) if at < len(self.sent) else 0.0


def archive_and_restore(
    cluster: RaftCluster, seconds: float, moments: int, say: Callable[[str], None] = print
) -> None:
    """Archive the cluster under faults for `seconds`, kill it, and verify restores at `moments` points in time.

    Raises:
        AssertionError: a restored state differs, or the archive fell too far behind.
    """
    place, random = cluster.directory / "archive", Random(0)
    with cluster.client(deadline=20) as client, _archivers(cluster, place, seconds) as archivers:
        client.call(Sql.execute, [Statement(_TABLE)])
        _raftlog("archive", *cluster.addresses, "--to", str(place), "--once")
        writers = [
            _Writer(lambda n: client.call(Sql.execute, [Statement(_WRITE, [n])])),
            _Writer(lambda n: _put_two(client, n)),
            _Writer(lambda n: client.call(Ledger.book, n)),
        ]
        done, taken, kills = threading.Event(), dict[float, Content](), [0, 0]
        with ThreadPoolExecutor(4) as threads:
            running = [threads.submit(writer.run, done) for writer in writers]
            watching = threads.submit(_max_archive_lag, place, writers, done)
            try:
                ends = time.monotonic() + seconds
                while time.monotonic() < ends:
                    time.sleep(random.uniform(0.5, 1.5) * min(15.0, seconds / 8))
                    at, content = _pause_and_read_content(client, writers)
                    taken[at] = content
                    kills[_kill_one(cluster, archivers, random, sum(kills))] += 1
                time.sleep(random.uniform(1, 3))
            finally:
                done.set()
                # Simulate a disaster: the archivers die first, so they cannot catch up.
                lost_at = time.time()
                for process in archivers.processes:
                    process.kill()
                cluster.kill()
        for future in running:
            future.result()
    say(
        f"{sum(len(writer.sent) for writer in writers):,} writes, {kills[0]} leaders and {kills[1]} archivers killed"
    )
    say(f"the archive lacked an acknowledged write for {watching.result():.1f} s at most")
    latest = _restore_and_read_content(place, "latest")
    lost = max(
        lost_at - writer.acknowledged[n] if n < len(writer.sent) else 0
        for writer, n in zip(writers, latest.numbers, strict=True)
    )
    say(f"after the loss of the cluster, the oldest missing write was acknowledged {lost:.1f} s before it")
    for at in sorted(random.sample(sorted(taken)[:-1], min(moments, len(taken) - 1))):
        moment = as_datetime(round(at * 1e6)).isoformat()
        restored = _restore_and_read_content(place, moment)
        assert restored == taken[at], f"{moment}: {restored}, not {taken[at]}"
    say(
        f"{min(moments, len(taken) - 1)} of {len(taken)} moments were restored, each with the digests of then"
    )
    _raftlog("archive", "verify", str(place))
    assert max(lost, watching.result()) <= MAX_LAG_SECONDS, "the archive was too far behind"


def _put_two(client: BlockingClient, number: int) -> None:
    pairs = [(f"k{number % 500}", os.urandom(200)), ("last", b"%d" % number)]
    client.call_many(KeyValue.put, pairs)


class _Archivers:
    """Two archiver processes: one active and one on standby."""

    def __init__(self, arguments: list[str], folder: Path) -> None:
        self._arguments = arguments
        self._logs = [folder / f"archiver{n}.log" for n in (1, 2)]
        self.processes = [self._start(log) for log in self._logs]

    def _start(self, log: Path) -> subprocess.Popen[bytes]:
        with log.open("wb") as errors:
            return subprocess.Popen(self._arguments, stderr=errors)

    def restart_the_running_one(self) -> None:
        def runs(log: Path) -> bool:
            log_text = log.read_text(encoding="utf-8")
            return log_text.rfind("archives to") > log_text.rfind("stands by")

        at = int(runs(self._logs[1]))
        assert self.processes[at].poll() is None, self._logs[at].read_text(encoding="utf-8")
        self.processes[at].kill()
        self.processes[at].wait()
        self.processes[at] = self._start(self._logs[at])


@contextmanager
def _archivers(cluster: RaftCluster, place: Path, seconds: float) -> Iterator[_Archivers]:
    arguments = [
        "archive",
        *cluster.addresses,
        "--to",
        str(place),
        "--snapshot-every",
        f"{max(seconds / 12, 5)}",
    ]
    archivers = _Archivers([sys.executable, "-m", "raftlog", *arguments], cluster.directory)
    try:
        yield archivers
    finally:
        for process in archivers.processes:
            process.kill()
            process.wait()


def _kill_one(cluster: RaftCluster, archivers: _Archivers, random: Random, number: int) -> int:
    """Kill and restart a leader (even `number`) or the active archiver (odd). Return 0 for a leader, 1 for an
    archiver.
    """
    if number % 2:
        archivers.restart_the_running_one()
        return 1
    cluster.kill(cluster.leader(random.choice(("sql", "kv", "ledger"))))
    time.sleep(random.uniform(0, 3))
    cluster.heal()
    return 0


def _max_archive_lag(place: Path, writers: list[_Writer], done: threading.Event) -> float:
    """Sample the archive's lag five times a second until `done`, and return the maximum in seconds."""
    longest = 0.0
    while not done.wait(0.2):
        for group, writer in enumerate(writers):
            now, names = time.time(), os.listdir(place / "groups" / str(group) / "entries")
            until = max(number for name in names for number in numbers_in(name)[3:])
            longest = max(longest, writer.archive_lag(until / 1e6, now))
    return longest


def _pause_and_read_content(client: BlockingClient, writers: list[_Writer]) -> tuple[float, Content]:
    with ExitStack() as stack:
        for writer in writers:
            stack.enter_context(writer.pause_lock)
        time.sleep(0.02)  # a leader's log time may differ from this clock by a little
        at, content = time.time(), _read_content(client)
        time.sleep(0.02)
        return at, content


def _read_content(client: BlockingClient) -> Content:
    [[sql]] = (result.rows for result in client.call(Sql.select, [Statement(_CONTENT)]))
    items = client.call(KeyValue.scan, "", limit=1000).items
    last = next((int(item.value) for item in items if item.key == "last"), 0)
    number, mixed = client.call(Ledger.read)
    written = sql[0] or 0
    assert isinstance(written, int), "it is a number"
    return Content(
        (written, last, number), (tuple(sql), xxhash.xxh3_64_hexdigest(repr(items).encode()), mixed)
    )


def _restore_and_read_content(place: Path, moment: str) -> Content:
    async def ask(directory: Path) -> Content:
        async with LocalCluster(directory) as restored:
            with BlockingClient(restored.addresses) as client:
                return await asyncio.to_thread(_read_content, client)

    with tempfile.TemporaryDirectory(dir=place.parent) as aside:
        _raftlog("restore", str(place), "--at", moment, "--dir", f"{aside}/cluster", "--nodes", "1")
        return asyncio.run(ask(Path(aside) / "cluster"))


def _raftlog(*arguments: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "raftlog", *arguments], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"raftlog {' '.join(arguments)}: {done.stdout}{done.stderr}"


@bench_command()
@click.argument("minutes", type=click.FloatRange(0, min_open=True), default=60.0)
@click.argument("moments", type=click.IntRange(0), default=20)
def main(minutes: float, moments: int) -> None:
    """Archive for MINUTES while leaders and archivers are killed, and then restore MOMENTS points in time."""
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        raft_cluster(Path(directory), machine=MACHINES) as cluster,
    ):
        archive_and_restore(cluster, 60 * minutes, moments, lambda text: print(text, flush=True))


if __name__ == "__main__":
    main()
