"""`python -m bench.scale.rebalancing`: under load, a cluster grows from 3 to 6 nodes, loses one and shrinks to 4.

The nodes have the default timeouts. The killed node and the drained node each lead group 0, and so run the placer.

No figure comes from the placer. Copies and voters are counted in the shards' logs on disk. Bytes are the kernel's
counters of all connections between nodes, so they include the load and the heartbeats.
"""

import asyncio
import pathlib
import re
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from itertools import count, pairwise
from random import Random

import click
import msgspec
from rich.console import RenderableType

from bench.harness.cluster import RaftlogNodes, wait_for_status
from bench.harness.command import (
    ProgressBar,
    command,
    direct_option,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import ChildFailed, python
from jepsen_like.check import EventType, Verdict
from jepsen_like.real.runs.clients import Clients
from jepsen_like.real.runs.cpu_pressure import CpuPressure
from jepsen_like.real.runs.log_check import differences, read_logs
from jepsen_like.workloads.register import Registers
from jepsen_like.workloads.workload import Request
from raftlog import Client
from raftlog.admin import Operator, StatusReply
from raftlog.admin.codec import read_member
from raftlog.admin.members import Members
from raftlog.admin.members.placement import wait_for_placement
from raftlog.admin.reports.group_view import GroupView, group_views
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.entry import EntryKind
from raftlog.core.ids import GroupId, Index
from raftlog.core.membership import Membership, decode_membership
from raftlog.machine.shard_key import shard_of_key
from raftlog.node.snapshots.retention import Retention
from statemachines.kv import KeyValue

SHARDS = 12
REPLICAS = 3
MAX_WAIT = 3.0
MAX_COPY_RATIO = 1.5

_CLIENTS = 16
_VALUE_BYTES = 16 << 10
_DEADLINE = 30.0
"""The clients' timeout in seconds. It is far above `MAX_WAIT`, so that a long wait is measured in full."""
_PATIENCE = 300.0
_QUIET_SECONDS = 3.0
"""How long a phase continues after its last move, while leaders are still being balanced."""


class Call(msgspec.Struct, frozen=True, order=True):
    """A call of the load, with times in seconds."""

    seconds: float
    began: float
    """The Unix time, for comparison with the nodes' logs."""
    operation: str
    shard: int
    outcome: str


class Phase(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of one phase. A call belongs to the phase in which it began."""

    name: str
    seconds: float
    linearizable: Verdict
    """The verdict on the history from the start of the run to the end of this phase."""
    calls: int
    failed_calls: int
    """The calls that failed, or whose outcome is unknown."""
    longest_calls: list[Call]
    cpu_pressure: float | None
    """The share of the longest call's time in which some process on the host waited for a CPU."""
    copied_replicas: int
    necessary_replicas: int
    sent_bytes: int
    necessary_bytes: int
    """The preloaded values of `necessary_replicas` average shards: in the state, and again in the retained events."""
    min_voters: int
    replicas_by_node: dict[str, int]

    def problems(self) -> Iterator[str]:
        if self.linearizable is not Verdict.VALID:
            yield f"the history is {self.linearizable.value}"
        if not self.calls:
            yield "no call began"
        elif (longest := self.longest_calls[0]).seconds > MAX_WAIT:
            yield f"a {longest.operation} in shard {longest.shard} waited {longest.seconds:.2f} s"
        if self.failed_calls:
            yield f"{self.failed_calls} calls failed"
        if self.copied_replicas > MAX_COPY_RATIO * self.necessary_replicas:
            yield f"{self.copied_replicas} replicas were copied instead of {self.necessary_replicas}"
        if self.sent_bytes > MAX_COPY_RATIO * self.necessary_bytes > 0:
            yield f"the nodes sent {self.sent_bytes / self.necessary_bytes:.2f} times the necessary bytes"
        if self.sent_bytes < self.necessary_bytes / 2:
            yield "`ss` counted too few bytes, so the traffic is unknown"
        if self.min_voters < REPLICAS:
            yield f"a shard had only {self.min_voters} voters"
        if necessary_copies(self.replicas_by_node.values()):
            yield f"the replicas are not balanced: {self.replicas_by_node}"


class Report(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a run, which has passed if there are no `problems`."""

    phases: list[Phase]
    acknowledged_keys: int
    lost_keys: int
    problems: list[str]


def necessary_copies(replicas: Iterable[int]) -> int:
    """Return the fewest copies that give nodes with these numbers of replicas an even share of all replicas."""
    counts = sorted(replicas, reverse=True)
    share, larger = divmod(SHARDS * REPLICAS, len(counts))
    return sum(max(share + (rank < larger) - stored, 0) for rank, stored in enumerate(counts))


class _Load(Registers):
    """Registers in all shards, mixed with keys that are written only once, so that no later write hides a loss."""

    def __init__(self) -> None:
        super().__init__(keys=5 * SHARDS, per_key=100)
        self._serials = count()

    def next(self, random: Random, number: int) -> Request:
        if random.random() < 0.2:
            return Request("write", serial := next(self._serials), f"once/{serial}")
        return super().next(random, number)


class _Boundary(msgspec.Struct, frozen=True):
    """The state of a run at the end of the phase `name`."""

    name: str
    time: float
    events: int
    """The length of the history."""
    sent_bytes: int
    committed: dict[GroupId, Index]
    replicas_by_node: dict[str, int]


class _Traffic:
    """Counts the bytes between nodes. A connection that closes loses its bytes since the last sample."""

    def __init__(self, nodes: RaftlogNodes) -> None:
        self._nodes = nodes
        self._bytes: Counter[tuple[str, ...]] = Counter()

    async def run(self) -> None:
        while True:
            await self.sample()
            await asyncio.sleep(0.5)

    async def sample(self) -> int:
        """Return the bytes that nodes have received from other nodes so far."""
        received = {}
        for line in (await _output_of("ss", "-tinpHO", "state", "established")).splitlines():
            if any(f"pid={pid}," in line for pid in self._nodes.processes.values()):
                ports = tuple(address.rpartition(":")[2] for address in line.split()[2:4])
                received[ports] = sum(map(int, re.findall(r"bytes_received:(\d+)", line)))
        self._bytes |= Counter({ports: size for ports, size in received.items() if ports[::-1] in received})
        return self._bytes.total()


class _Scenario:
    """One run on three started nodes."""

    def __init__(
        self,
        nodes: RaftlogNodes,
        directory: pathlib.Path,
        bar: ProgressBar,
        *,
        mebibytes: int,
        rate: float,
        seed: int,
    ) -> None:
        self._nodes = nodes
        self._directory = directory
        self._bar = bar
        self._preloaded = [f"data/{number}" for number in range((mebibytes << 20) // _VALUE_BYTES)]
        self._running = list(nodes.addresses)
        self._operator = Operator()
        self._load = _Load()
        # The clients are given only the first three nodes, and must discover the others.
        self._clients = Clients(
            self._load,
            nodes.addresses,
            rate=rate / _CLIENTS,
            random=Random(seed),
            connect=lambda addresses, random: Client(addresses, deadline=_DEADLINE, random=random),
        )
        self._traffic = _Traffic(nodes)
        self._pressure = CpuPressure()
        self._unix_offset = time.time() - time.monotonic()

    async def run(self) -> Report:
        steps: dict[str, Callable[[], Awaitable[None]]] = {
            "3 nodes": self._wait_until_settled,
            "grow to 6": self._grow,
            "lose 1": self._lose,
            "shrink to 4": self._shrink,
        }
        async with self._operator:
            self._bar.begin("preload")
            await self._preload()
            first = {view.group: _membership_of(view) for view in await self._shards()}
            ends = [await self._boundary("preload")]
            async with asyncio.TaskGroup() as tasks:
                samplers = tasks.create_task(self._traffic.run()), tasks.create_task(self._pressure.run(0))
                tasks.create_task(self._clients.run(_CLIENTS))
                for name, step in steps.items():
                    self._bar.begin(name)
                    await step()
                    await asyncio.sleep(_QUIET_SECONDS)
                    ends.append(await self._boundary(name))
                self._clients.stop()
                for sampler in samplers:
                    sampler.cancel()
        self._bar.begin("check")
        async with asyncio.timeout(_PATIENCE):
            await self._clients.read_all()
        ends[-1] = msgspec.structs.replace(ends[-1], events=len(self._clients.history))
        acknowledged, lost = await self._count_keys()
        self._nodes.kill()
        memberships, problems = await self._read_memberships(first, ends[0], ends[-1])
        phases = [self._phase(start, end, memberships) for start, end in pairwise(ends)]
        problems += (f"{phase.name}: {problem}" for phase in phases for problem in phase.problems())
        if lost:
            problems.append(f"{lost:,} acknowledged keys are lost")
        return Report(phases=phases, acknowledged_keys=acknowledged, lost_keys=lost, problems=problems)

    # -- the steps

    async def _preload(self) -> None:
        """Add and fill the store, and compact its logs, so that a new replica needs a snapshot."""
        await wait_for_status(self._operator, self._running[0], lambda status: bool(status.groups[0].leader))
        await self._raftlog("machine", "add", "kv", f"--shards={SHARDS}", f"--replicas={REPLICAS}")
        await self._raftlog("placement", "repair-after", "10s")
        # A log reaches back to the snapshot before the newest, so each shard gets a snapshot while it is small.
        one_per_shard = {shard_of_key(key, SHARDS): key for key in self._preloaded}
        async with Client(self._running, deadline=_PATIENCE) as client:
            for keys in list(one_per_shard.values()), self._preloaded:
                for at in range(0, len(keys), 64):
                    await asyncio.gather(
                        *(client.call(KeyValue.put, key, _value(key)) for key in keys[at : at + 64])
                    )
                shards = await self._shards()
                await asyncio.gather(*(self._take_snapshots(address, shards) for address in self._running))
        for address in self._running:
            await wait_for_status(
                self._operator, address, lambda status: all(shard.first > 1 for shard in status.groups[1:])
            )

    async def _take_snapshots(self, address: str, shards: Sequence[GroupView]) -> None:
        def has_all(status: StatusReply) -> bool:
            applied = {replica.group: replica.applied for replica in status.groups}
            return all(applied.get(view.group, 0) >= view.committed for view in shards)

        await wait_for_status(self._operator, address, has_all)
        for view in shards:
            await take_snapshot(self._operator, address, view.group, stall_timeout=_PATIENCE)

    async def _grow(self) -> None:
        self._running += [self._nodes.join() for _ in range(3)]
        await self._wait_until_settled()

    async def _lose(self) -> None:
        name, address = await self._leader()
        await self._traffic.sample()
        self._running.remove(address)
        await asyncio.to_thread(self._nodes.kill_node, address)
        await self._wait_until_settled()
        await self._raftlog("member", "remove", name)

    async def _shrink(self) -> None:
        name, address = await self._leader()
        self._running.remove(address)
        await self._raftlog("member", "remove", name)
        await self._wait_until_settled()

    async def _wait_until_settled(self) -> None:
        await wait_for_placement(
            Members(self._operator, self._running),
            lambda status: (
                status.is_settled and sum(node.replicas > 0 for node in status.nodes) == len(self._running)
            ),
            patience=_PATIENCE,
        )

    async def _raftlog(self, *arguments: str) -> None:
        nodes = (f"--node={address}" for address in self._running)
        await _output_of(*python("raftlog", *arguments, *nodes, "--timeout=60"))

    async def _leader(self) -> tuple[str, str]:
        """Return the name and the address of the leader of group 0."""
        leader = (await self._views())[0].leader
        assert leader is not None, "`_views` waits for leaders"
        return leader.node.name, leader.node.client_address

    async def _shards(self) -> list[GroupView]:
        return (await self._views())[1:]

    async def _views(self) -> list[GroupView]:
        """Return all groups, once every running node responds and every group has a leader."""
        deadline = time.monotonic() + _DEADLINE
        while time.monotonic() < deadline:
            views = group_views((await self._operator.statuses(self._running)).values())
            if views and len(views[0].replicas) == len(self._running) and all(view.leader for view in views):
                return views
            await asyncio.sleep(0.1)
        raise ChildFailed(f"a node did not respond, or a group had no leader, for {_DEADLINE:g} s")

    # -- the figures

    async def _boundary(self, name: str) -> _Boundary:
        first, *shards = await self._views()
        sent = await self._traffic.sample()
        stored = dict(sorted((node.name, len(node.groups) - 1) for node, _ in first.replicas))
        committed = {view.group: view.committed for view in shards}
        return _Boundary(name, time.monotonic(), len(self._clients.history), sent, committed, stored)

    async def _count_keys(self) -> tuple[int, int]:
        """Return how many keys with a known value were acknowledged, and how many of them the store lacks."""
        once = {
            operation.key: b"%d" % operation.argument
            for operation in self._clients.history.operations()
            if operation.outcome is EventType.OK and operation.key.startswith("once/")
        }
        keys, lost = [*self._preloaded, *once], 0
        async with Client(self._running, deadline=_DEADLINE) as client:
            for at in range(0, len(keys), 64):
                found = await asyncio.gather(*(client.call(KeyValue.get, key) for key in keys[at : at + 64]))
                for key, item in zip(keys[at : at + 64], found, strict=True):
                    lost += item is None or item.value != (once.get(key) or _value(key))
        return len(keys), lost

    async def _read_memberships(
        self, first: Mapping[GroupId, Membership], start: _Boundary, end: _Boundary
    ) -> tuple[dict[GroupId, dict[Index, Membership]], list[str]]:
        """Return every membership of each shard by its index, and the problems of the remaining nodes' logs."""
        stored = {name: await read_logs(self._directory / name) for name in end.replicas_by_node}
        memberships, problems = {}, list[str]()
        for group, committed in end.committed.items():
            logs = {name: groups[group] for name, groups in stored.items() if group in groups}
            problems += (f"group {group}: {text}" for text in differences(logs, committed))
            entries = {index: entry for log in logs.values() for index, entry in log.items()}
            indexes = range(start.committed[group] + 1, committed + 1)
            if any(index not in entries for index in indexes):
                problems.append(f"group {group}: the log has gaps, so copies and voters may be miscounted")
            memberships[group] = {start.committed[group]: first[group]} | {
                index: decode_membership(entries[index].payload)
                for index in indexes
                if index in entries and entries[index].kind is EntryKind.MEMBERSHIP
            }
        return memberships, problems

    def _phase(
        self, start: _Boundary, end: _Boundary, memberships: Mapping[GroupId, Mapping[Index, Membership]]
    ) -> Phase:
        copied, voters = 0, list[int]()
        for group, by_index in memberships.items():
            first = max(index for index in by_index if index <= start.committed[group])
            steps = [step for index, step in by_index.items() if first <= index <= end.committed[group]]
            copied += sum(len(set(new.ids) - set(old.ids)) for old, new in pairwise(steps))
            voters += (len(step.voters) for step in steps)
        necessary = necessary_copies(start.replicas_by_node.get(name, 0) for name in end.replicas_by_node)
        calls, pressure = sorted(self._calls(range(start.events, end.events)), reverse=True), None
        if calls:
            began = calls[0].began - self._unix_offset
            pressure = self._pressure.share(began, began + calls[0].seconds)
        (checked,) = self._load.judge(self._clients.history.upto(end.events - 1))
        state_bytes = len(self._preloaded) * _VALUE_BYTES // SHARDS
        return Phase(
            name=end.name,
            seconds=end.time - start.time,
            linearizable=checked.verdict,
            calls=len(calls),
            failed_calls=sum(call.outcome != EventType.OK.value for call in calls),
            longest_calls=calls[:5],
            cpu_pressure=pressure,
            copied_replicas=copied,
            necessary_replicas=necessary,
            sent_bytes=end.sent_bytes - start.sent_bytes,
            necessary_bytes=necessary * (state_bytes + min(state_bytes, Retention().event_bytes)),
            min_voters=min(voters),
            replicas_by_node=end.replicas_by_node,
        )

    def _calls(self, positions: range) -> Iterator[Call]:
        """Yield the calls that were invoked at these positions of the history, whatever their outcome."""
        pending = {}
        for position, event in enumerate(self._clients.history):
            assert event.time is not None, "`Clients` records times"
            if event.type is EventType.INVOKE and position in positions:
                pending[event.process] = event.time / 1e9, shard_of_key(event.key, SHARDS)
            elif event.process in pending:
                began, shard = pending.pop(event.process)
                yield Call(
                    event.time / 1e9 - began, began + self._unix_offset, event.f, shard, event.type.value
                )


def _membership_of(view: GroupView) -> Membership:
    return Membership.of_voters(
        [read_member(each) for each in view.newest.members if each.id in view.newest.voters]
    )


def _value(key: str) -> bytes:
    """Return the value of a preloaded key, which cannot be compressed."""
    return Random(key).randbytes(_VALUE_BYTES)


async def _output_of(*arguments: str) -> str:
    """Run a program, and return its output. Raises ChildFailed."""
    done = await asyncio.to_thread(subprocess.run, arguments, capture_output=True, text=True, check=False)
    if done.returncode:
        raise ChildFailed(f"`{' '.join(arguments)}` ended with exit code {done.returncode}: {done.stderr}")
    return done.stdout


def _tables(report: Report) -> Iterator[RenderableType]:
    rows = table(
        f"{SHARDS} shards with {REPLICAS} replicas",
        ["phase", "verdict", "history"],
        [
            "s",
            "calls",
            "failed",
            "longest\ncall, s",
            "copies /\nnecessary",
            "MiB sent /\nnecessary",
            "min\nvoters",
        ],
    )
    for phase in report.phases:
        rows.add_row(
            phase.name,
            "FAILED" if any(phase.problems()) else "passed",
            "linearizable" if phase.linearizable is Verdict.VALID else phase.linearizable.value,
            f"{phase.seconds:.0f}",
            f"{phase.calls:,}",
            f"{phase.failed_calls:,}",
            f"{phase.longest_calls[0].seconds:.2f}" if phase.calls else "",
            f"{phase.copied_replicas} / {phase.necessary_replicas}",
            f"{phase.sent_bytes / 2**20:,.0f} / {phase.necessary_bytes / 2**20:,.0f}",
            str(phase.min_voters),
        )
    yield rows
    yield f"{report.lost_keys:,} of {report.acknowledged_keys:,} acknowledged keys are lost."
    yield from report.problems or ["All checks passed."]


@command(help=__doc__)
@click.option("--mib", type=click.IntRange(min=12), default=96, show_default=True, help="The preloaded data.")
@click.option(
    "--rate", type=click.IntRange(min=1), default=300, show_default=True, help="Max calls per second."
)
@direct_option
@click.option("--seed", default=0, show_default=True, help="The seed of the clients' calls.")
@click.option(
    "--logs",
    type=click.Path(file_okay=False, path_type=pathlib.Path),
    help="Keep the nodes' output in this directory.",
)
@directory_option
@json_option
def main(
    mib: int,
    rate: int,
    direct: bool,
    seed: int,
    logs: pathlib.Path | None,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    if shutil.which("ss") is None:
        raise click.ClickException("the program `ss` counts the bytes between nodes: install iproute2")
    flags = ("--machine", "locks", "--keep-entries", "0", *(["--direct-port", "0"] if direct else []))
    with scratch_directory(place) as directory, ProgressBar() as bar:
        try:
            with RaftlogNodes(directory, flags=flags) as nodes:
                report = asyncio.run(
                    _Scenario(nodes, directory, bar, mebibytes=mib, rate=rate, seed=seed).run()
                )
        finally:
            if logs is not None:
                shutil.copytree(directory, logs, ignore=shutil.ignore_patterns("n?"), dirs_exist_ok=True)
    print_result(report, _tables(report), wants_json=wants_json)


if __name__ == "__main__":
    main()
