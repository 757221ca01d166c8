"""A cluster of the previous release is upgraded under load, as docs/upgrading.md describes."""

import asyncio
import faulthandler
import re
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TypeVar

import pytest

from raftlog.admin import Operator, StatusReply
from raftlog.admin.reports.status import cluster_problem, cluster_warnings
from raftlog.client.cluster_file import LOCALHOST, reserve_ports
from raftlog.util.process import hash_seed
from tests.compatibility.releases import THIS_RELEASE, Release, extract_previous_release
from tests.compatibility.upgrade_load import LEDGER, ROUND, SHARDED_LEDGER, VERIFIED
from tests.support import ROOT
from tests.support.polling import PollingTimeout, until
from tests.support.processes import TIMEOUT, raftlog

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.new_interpreters]

T = TypeVar("T")

NODES = ("n1", "n2", "n3")
CLASS = "tests.compatibility.ledger:Ledger"
SHARDS = 2
GROUPS = 2 + SHARDS
"""The key-value store, the ledger, and the shards of the sharded ledger."""
FLAGS = ("--machine=kv", f"--machine={LEDGER}={CLASS}", "--snapshot-entries=200", "--keep-entries=0")
ROUNDS = 4
"""The rounds of calls that each client completes after every step."""
REPAIR = re.compile(r"(fenced: |its state and that of node|damaged|cannot restore the snapshot).*")
"""Matches what both releases log before a node repairs itself from the others."""


@pytest.fixture(scope="module")
def previous(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return extract_previous_release(tmp_path_factory.mktemp("previous-release"))


def test_the_previous_commit_is_the_release_before_this_one(previous: Release) -> None:
    releases = re.findall(r"^## (\d[\d.]+)", (ROOT / "CHANGELOG.md").read_text("utf-8"), re.MULTILINE)
    assert [THIS_RELEASE.version, previous.version] == releases[:2], "update PREVIOUS_COMMIT"


async def test_an_upgrade_with_a_rollback_fails_no_call_and_keeps_every_write(
    previous: Release, tmp_path: Path
) -> None:
    # Each wait below has a time limit. On a busy host, all waits together may exceed pytest's limit for a test.
    faulthandler.cancel_dump_traceback_later()
    async with running_cluster(tmp_path, previous) as cluster:
        # Programs of both releases call the cluster from the first step to the last.
        cluster.start_client("previous-client", previous)
        cluster.start_client("this-client", THIS_RELEASE)
        await cluster.run_load(level=previous.level)
        await cluster.take_snapshots()
        await cluster.run_load(level=previous.level)

        # The first upgraded node opens old files, leads old followers, and writes files of its own.
        await cluster.restart("n1", THIS_RELEASE)
        await cluster.transfer_leadership("n1")
        await cluster.run_load(level=previous.level)
        await cluster.take_snapshots()
        await cluster.run_load(level=previous.level)

        # The previous release must read those files.
        await cluster.restart("n1", previous)
        await cluster.run_load(level=previous.level)

        # n1 is upgraded last, so the level would rise too early if a leader remembered n1's first upgrade.
        await cluster.restart("n2", THIS_RELEASE, fall_behind=True)
        await cluster.run_load(level=previous.level)
        await cluster.restart("n3", THIS_RELEASE)
        await cluster.run_load(level=previous.level)

        # An old node installs snapshots from new nodes, as n2 did from old nodes.
        await cluster.restart("n1", previous, fall_behind=True)
        await cluster.run_load(level=previous.level)
        # Replicas are compared only if they have the same code, which the ready-made store has not across releases.
        await cluster.compare_replicas(f"--machine={LEDGER}")
        await cluster.compare_replicas(f"--machine={SHARDED_LEDGER}")

        await cluster.restart("n1", THIS_RELEASE)
        await cluster.until_level(THIS_RELEASE.level)
        await cluster.until_one_hash_seed()
        await cluster.until_code_is_named()
        await cluster.run_load(level=THIS_RELEASE.level)
        await cluster.compare_replicas()
        await cluster.until_no_warnings()
        await cluster.verify_writes()

        # After a crash of all nodes, the state comes from the disks alone.
        await cluster.crash_and_restart_all()
        await cluster.run_load(level=THIS_RELEASE.level)
        await cluster.verify_writes()
        await cluster.compare_replicas()
        await cluster.until_no_warnings()


@asynccontextmanager
async def running_cluster(directory: Path, release: Release) -> AsyncIterator["MixedCluster"]:
    """Run a new cluster of `release` during the block."""
    async with Operator() as operator:
        cluster = MixedCluster(directory, operator)
        try:
            await cluster.create(release)
            yield cluster
        finally:
            cluster.close()


class MixedCluster:
    """Three nodes and their client programs, each with a release of its own.

    Every wait fails at once if a process has exited unexpectedly, as a client does after a failed call, or if a
    replica was repaired.
    """

    def __init__(self, directory: Path, operator: Operator) -> None:
        self._directory = directory
        self._operator = operator
        ports = reserve_ports(len(NODES))
        self._addresses = {name: f"{LOCALHOST}:{port}" for name, port in zip(NODES, ports, strict=True)}
        self._releases: dict[str, Release] = {}
        """The release of each running node."""
        self._clients: list[str] = []
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    async def create(self, release: Release) -> None:
        """Start the nodes, and add the sharded ledger with the release's own command."""
        for name in NODES:
            self._start_node(name, release)
        await self._until_serving(GROUPS - SHARDS)
        add = "machine", "add", f"{SHARDED_LEDGER}={CLASS}", f"--shards={SHARDS}", "--replicas=3"
        await asyncio.to_thread(release.raftlog, *add, f"--timeout={TIMEOUT}", *self._node_flags())
        await self._until_serving(GROUPS)

    def close(self) -> None:
        """Kill all processes, and print the end of their logs for the report of a failure."""
        for name in list(self._processes):
            self._kill(name)
        for log in sorted(self._directory.glob("*.log")):
            sys.stdout.write(f"--- {log}\n{self._output(log.stem).replace(ROUND, '')[-3000:]}\n")

    # -- nodes

    async def restart(self, name: str, release: Release, *, fall_behind: bool = False) -> None:
        """Stop a node with SIGTERM, start it with `release`, and wait until it serves.

        With `fall_behind`, the node stays down until it can catch up only by installing snapshots.
        """
        process = self._processes[name]
        process.terminate()
        assert await asyncio.to_thread(process.wait, TIMEOUT) == 0, f"{name} did not stop cleanly"
        self._kill(name)
        if fall_behind:
            await self._drop_logs()
        self._start_node(name, release)
        await self._until_serving(GROUPS)

    async def crash_and_restart_all(self) -> None:
        releases = dict(self._releases)
        for name in NODES:
            self._kill(name)
        for name in NODES:
            self._start_node(name, releases[name])
        await self._until_serving(GROUPS)

    async def transfer_leadership(self, name: str) -> None:
        """Make a node lead every group. On a busy host, a transfer can time out and is repeated."""

        async def transferred() -> bool:
            return (await asyncio.to_thread(raftlog, "transfer", name, *self._node_flags())).code == 0

        await self._until(transferred, f"{name} leads")

    async def take_snapshots(self) -> None:
        await self._command("snapshot", f"--patience={TIMEOUT}", *map(self._addresses.get, self._releases))

    async def compare_replicas(self, *flags: str) -> None:
        await self._command(
            "compare", *flags, f"--patience={TIMEOUT}", f"--timeout={TIMEOUT}", *self._node_flags()
        )

    async def until_level(self, level: int) -> None:
        async def reached() -> bool:
            return await self._levels() == {level}

        await self._until(reached, f"feature level {level}")

    async def until_one_hash_seed(self) -> None:
        """Wait until all nodes but one have restarted by themselves, and serve again."""

        async def have_restarted() -> bool:
            return sum("restarts with the cluster" in self._output(name) for name in NODES) == len(NODES) - 1

        await self._until(have_restarted, "the nodes restart with one hash seed")
        await self.until_no_warnings()
        assert len({hash_seed.read(self._directory / name) for name in NODES} - {0}) == 1

    async def until_code_is_named(self) -> None:
        async def is_named() -> bool:
            return all(group.deployment.in_force for each in await self._statuses() for group in each.groups)

        await self._until(is_named, "every log names its code")

    async def until_no_warnings(self) -> None:
        """Wait until `raftlog status` has no warnings. A busy host can cause temporary ones, as of a slow disk."""
        warnings: list[str] = []

        async def has_none() -> bool:
            answers = await self._operator.statuses(list(self._addresses.values()))
            warnings[:] = filter(None, (cluster_problem(answers), *cluster_warnings(answers)))
            return not warnings

        try:
            await self._until(has_none, "a status without warnings")
        except PollingTimeout:
            pytest.fail(f"the status has warnings: {warnings}")

    # -- clients

    def start_client(self, name: str, release: Release) -> None:
        self._clients.append(name)
        self._start(name, release, "-m", "tests.compatibility.upgrade_load", name, *self._addresses.values())

    async def run_load(self, *, level: int) -> None:
        """Wait for more rounds of every client, then assert that every replica is at the feature level `level`."""
        await self._until_printed(ROUND, ROUNDS)
        assert await self._levels() == {level}

    async def verify_writes(self) -> None:
        """Make every client read back all its acknowledged writes."""
        before = self._count_lines(VERIFIED)
        for name in self._clients:
            self._processes[name].stdin.write(b"\n")
            self._processes[name].stdin.flush()
        await self._until_printed(VERIFIED, 1, before)

    # -- helpers

    def _start_node(self, name: str, release: Release) -> None:
        self._releases[name] = release
        self._start(
            name,
            release,
            *("-m", "raftlog", "serve", "--parent-fd=0", *FLAGS),
            f"--data-dir={self._directory / name}",
            f"--listen={self._addresses[name]}",
            f"--initial-cluster={','.join(self._addresses.values())}",
        )

    def _start(self, name: str, release: Release, *arguments: str) -> None:
        with (self._directory / f"{name}.log").open("ab") as log:
            self._processes[name] = release.start(*arguments, output=log)

    def _kill(self, name: str) -> None:
        self._releases.pop(name, None)
        with self._processes.pop(name) as process:
            process.kill()

    def _output(self, name: str) -> str:
        return (self._directory / f"{name}.log").read_text("utf-8", errors="replace")

    def _count_lines(self, line: str) -> dict[str, int]:
        return {name: self._output(name).count(line) for name in self._clients}

    def _node_flags(self) -> list[str]:
        return [f"--node={address}" for address in self._addresses.values()]

    async def _command(self, *arguments: str) -> None:
        done = await asyncio.to_thread(raftlog, *arguments)
        assert done.code == 0, f"raftlog {arguments[0]}: {done.out}{done.err}"

    async def _drop_logs(self) -> None:
        """Take snapshots until the running nodes have dropped entries that a stopped node never received."""
        ends: dict[int, int] = {}
        for status in await self._statuses():
            for group in status.groups:
                ends[group.group] = max(ends.get(group.group, 0), group.last)

        async def dropped() -> bool:
            await self._until_printed(ROUND, 2)
            await self.take_snapshots()
            statuses = await self._statuses()
            return all(group.first > ends[group.group] + 1 for status in statuses for group in status.groups)

        await self._until(dropped, "the running nodes drop their logs")

    async def _levels(self) -> set[int]:
        return {group.does.level for status in await self._statuses() for group in status.groups}

    async def _statuses(self) -> list[StatusReply]:
        """Return the status of every running node, and assert that each node runs the intended release."""

        async def all_respond() -> list[StatusReply]:
            answers = await self._operator.statuses([self._addresses[name] for name in self._releases])
            statuses = [answer for answer in answers.values() if isinstance(answer, StatusReply)]
            return statuses if len(statuses) == len(self._releases) else []

        statuses = await self._until(all_respond, "all running nodes respond")
        assert {status.name: (status.version, status.can.level) for status in statuses} == {
            name: (release.version, release.level) for name, release in self._releases.items()
        }
        return statuses

    async def _until_serving(self, groups: int) -> None:
        async def serving() -> bool:
            return all(status.serving and len(status.groups) == groups for status in await self._statuses())

        await self._until(serving, f"all nodes serve {groups} groups")

    async def _until_printed(self, line: str, times: int, before: dict[str, int] | None = None) -> None:
        before = before or self._count_lines(line)

        async def printed() -> bool:
            return all(count >= before[name] + times for name, count in self._count_lines(line).items())

        await self._until(printed, f"every client prints {line!r} {times} more times")

    async def _until(self, condition: Callable[[], Awaitable[T]], what: str) -> T:
        def checked_condition() -> Awaitable[T]:
            for name, process in self._processes.items():
                assert process.poll() is None, f"{name} has exited: {self._output(name)[-3000:]}"
            for name in NODES:
                repair = REPAIR.search(self._output(name))
                assert repair is None, f"{name} has diverged, or could not read a file: {repair[0]}"
            return condition()

        return await until(checked_condition, TIMEOUT, what=what, interval=0.1)
