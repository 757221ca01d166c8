"""`python -m bench.splitting`: splits a key-value store and a user's class under load, while leaders are killed."""

import asyncio
import pathlib
import time
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from random import Random

import click
import msgspec

from bench.harness.cluster import RaftlogNodes
from bench.harness.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.harness.processes import START_SECONDS, ChildFailed, peak_memory, python
from bench.visits import Visited, Visits
from jepsen_like.check import History, Register, Verdict, check_linearizable
from raftlog import NOW, CallError, Client
from raftlog.admin import Operator
from raftlog.admin.machines import add_machine
from raftlog.admin.members import Members
from raftlog.admin.reports.group_view import group_views
from raftlog.machine.routing.naming import MachineFlag
from raftlog.util.event_loop import ungrouped
from statemachines.kv import Changed, KeyValue, Put

_PREFIX = "hot/"
_CALLERS = 16
_HOT_KEYS = 96
_PAUSE = 0.05
_BATCH = 2_000
_DEADLINE = 120.0
_SEALED_SECONDS = 0.4
"""The time after which a waiting call is taken as the sign that a parent is sealed."""
_ACCEPT_FILL = "--accept-finding=KeyValue.put_many"
"""The batches that fill the store have keys of several shards, and end before the split."""


class Step(msgspec.Struct):
    """The figures of one split."""

    machine: str
    shards: int
    keys_per_parent: int
    seconds: float
    kills: int
    calls: int
    longest_wait: float
    node_memory: int


class Load:
    """Callers that count up and read some keys of one state machine, and a subscriber to those keys."""

    def __init__(self, client: Client, machine: str) -> None:
        self._client = client
        self._is_store = machine == "kv"
        self._history = History()
        self._counts: dict[str, list[int]] = defaultdict(list)
        self._watched: dict[str, list[int]] = defaultdict(list)
        self._began: dict[int, float] = {}
        self.waits: list[float] = []
        self.is_watching = asyncio.Event()
        self.is_stopping = False

    @property
    def current_wait(self) -> float:
        return time.monotonic() - min(self._began.values(), default=time.monotonic())

    async def fill(self, keys: int) -> None:
        for start in range(0, keys, _BATCH):
            names = [f"cold/{number:012}" for number in range(start, min(start + _BATCH, keys))]
            if self._is_store:
                await self._client.call(
                    KeyValue.put_many, [Put(name, name.zfill(100).encode()) for name in names]
                )
            else:
                await self._client.call_many(Visits.add, [(name,) for name in names])

    async def watch(self) -> None:
        kind: type[Changed | Visited] = Changed if self._is_store else Visited
        async with self._client.subscribe(kind, start=NOW, prefix=_PREFIX) as events:
            self.is_watching.set()
            async for event in events:
                assert isinstance(event, Changed | Visited)
                self._watched[event.key].append(int(event.value or 0))

    async def call_until_stopped(self, caller: int) -> None:
        random, history = Random(caller), self._history
        while not self.is_stopping:
            key, is_read = f"{_PREFIX}{random.randrange(_HOT_KEYS)}", random.random() < 0.5
            self._began[caller], place = time.monotonic(), len(history)
            history.invoke(caller, "read" if is_read else "write", time=time.monotonic_ns(), key=key)
            count = await (self._read(key) if is_read else self._add(key))
            history.ok(caller, count, time=time.monotonic_ns())
            self.waits.append(time.monotonic() - self._began.pop(caller))
            if not is_read:  # only the result tells which value the command has written
                history.events[place] = msgspec.structs.replace(history.events[place], value=count)
                self._counts[key].append(count)
            await asyncio.sleep(_PAUSE)

    async def _add(self, key: str) -> int:
        client = self._client
        return await (
            client.call(KeyValue.increment, key) if self._is_store else client.call(Visits.add, key)
        )

    async def _read(self, key: str) -> int:
        if not self._is_store:
            return await self._client.call(Visits.get, key)
        return int(found.value) if (found := await self._client.call(KeyValue.get, key)) else 0

    async def check(self, keys: int) -> None:
        """Raise ChildFailed unless every key, command and event is there once, and the history is linearizable."""
        expected = {key: list(range(1, len(counts) + 1)) for key, counts in self._counts.items()}
        with suppress(TimeoutError):
            async with asyncio.timeout(START_SECONDS):
                while self._watched != expected:  # noqa: ASYNC110
                    await asyncio.sleep(0.2)
        total = await (
            self._client.call(KeyValue.count) if self._is_store else self._client.call(Visits.size)
        )
        verdict = check_linearizable(self._history, Register(0)).verdict
        for problem, is_present in {
            "a command was lost or ran twice": {key: sorted(each) for key, each in self._counts.items()}
            != expected,
            "the subscriber missed, repeated or reordered an event": self._watched != expected,
            f"there are {total:,} keys instead of {keys + len(expected):,}": total != keys + len(expected),
            f"the history's linearizability is {verdict}": verdict is not Verdict.VALID,
        }.items():
            if is_present:
                raise ChildFailed(problem)


async def _kill_leaders(nodes: RaftlogNodes, load: Load, machine: str, done: asyncio.Future[None]) -> int:
    """Kill the leader of group 0 and a leader of the state machine in turn, each during a pause. Return the count."""
    kills = 0
    async with Operator() as operator:
        while not done.done():
            await asyncio.sleep(0.05)
            if load.current_wait < _SEALED_SECONDS:
                continue
            statuses = await operator.statuses(nodes.addresses)
            views = group_views(statuses.values())
            # A second node may fail only after the first has its replicas back.
            if any(
                view.leader is None or sum(view.lag(each.status) < 50 for each in view.replicas) < 3
                for view in views
            ):
                await asyncio.sleep(0.5)
                continue
            view = [view for view in views if view.name.startswith(machine)][-1] if kills % 2 else views[0]
            victim = next(
                at for at, status in statuses.items() if getattr(status, "node_id", 0) == view.newest.leader
            )
            nodes.kill_node(victim)
            kills += 1
            await asyncio.sleep(2)
            nodes.restart(victim)
    return kills


async def _run(nodes: RaftlogNodes, *arguments: str) -> None:
    flags = (f"--node={address}" for address in nodes.addresses)
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *python("raftlog", *arguments, *flags), stdout=pipe, stderr=pipe
    )
    output = await process.communicate()
    if process.returncode:
        raise ChildFailed(
            f"raftlog {' '.join(arguments)} failed: {b''.join(output).decode(errors='replace')}"
        )


async def _measure(nodes: RaftlogNodes, machine: str, keys: int, kills: bool, bar: ProgressBar) -> list[Step]:
    steps = []
    if machine != "kv":
        async with Operator() as operator:
            flag = MachineFlag.parse(f"{machine}=bench.visits:Visits")
            await add_machine(Members(operator, nodes.addresses), flag, timeout=START_SECONDS)
    async with Client(nodes.addresses, deadline=_DEADLINE) as client, asyncio.TaskGroup() as tasks:
        load = Load(client, machine)
        bar.begin(f"filling {machine}")
        await load.fill(keys)
        watcher = tasks.create_task(load.watch())
        await load.is_watching.wait()
        callers = [tasks.create_task(load.call_until_stopped(number)) for number in range(_CALLERS)]
        for old, new in pairwise((1, 4, 12)):
            bar.begin(f"splitting {machine} into {new} shards")
            began, load.waits = time.monotonic(), []
            splitting = tasks.create_task(
                _run(nodes, "machine", "split", machine, f"--shards={new}", "--yes", _ACCEPT_FILL)
            )
            killed = await _kill_leaders(nodes, load, machine, splitting) if kills else 0
            await splitting
            seconds = time.monotonic() - began
            await _run(nodes, "placement", f"--wait={_DEADLINE}")
            memory = max(map(peak_memory, nodes.processes.values()))
            steps.append(
                Step(machine, new, keys // old, seconds, killed, len(load.waits), max(load.waits), memory)
            )
        load.is_stopping = True
        await asyncio.wait(callers)
        await load.check(keys)
        watcher.cancel()
    return steps


@command()
@click.option(
    "--keys", type=click.IntRange(10), default=1_000_000, show_default=True, help="The class gets a tenth."
)
@click.option("--kill/--no-kill", default=True, show_default=True, help="Kill leaders while keys pause.")
@directory_option
@json_option
def main(keys: int, kill: bool, place: pathlib.Path | None, wants_json: bool) -> None:
    """Split the first state machine of three nodes, and then a user's class, into 4 and 12 shards.

    The command fails if a call fails, a history is not linearizable, or a subscriber misses or repeats an event.
    """
    try:
        with (
            ungrouped(ChildFailed, CallError),
            ProgressBar() as bar,
            scratch_directory(place) as directory,
            RaftlogNodes(directory) as nodes,
        ):
            steps = asyncio.run(_measure(nodes, "kv", keys, kill, bar))
            steps += asyncio.run(_measure(nodes, "visits", keys // 10, kill, bar))
    except (ChildFailed, CallError) as failure:
        raise click.ClickException(repr(failure)) from None
    columns = ["shards", "keys per parent", "seconds", "kills", "calls", "longest wait s", "node MiB"]
    shown = table("Splits", ["state machine"], columns)
    for step in steps:
        counts = (step.shards, step.keys_per_parent, round(step.seconds), step.kills, step.calls)
        shown.add_row(
            step.machine,
            *(f"{n:,}" for n in counts),
            f"{step.longest_wait:.1f}",
            f"{step.node_memory >> 20:,}",
        )
    print_result(steps, [shown], wants_json=wants_json)


if __name__ == "__main__":
    main()
