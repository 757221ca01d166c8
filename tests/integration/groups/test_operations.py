"""Three machines on real processes, under load, through what the manual has operators do."""

import asyncio
import json
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from raftlog import CallFailed, CallUnknown, Client, Machine, command, query
from raftlog.admin import Operator, StatusReply
from raftlog.client.cluster_file import reserve_addresses
from statemachines.kv import KeyValue
from tests.integration.groups.machines import Notes
from tests.support import ROOT
from tests.support.processes import TIMEOUT, RunningNode, raftlog, running_node

pytestmark = [pytest.mark.real, pytest.mark.slow]

FIRST = """
from raftlog import Machine, command, query

class Jobs(Machine):
    open: list[int]

    def __init__(self) -> None:
        self.open = []

    @command
    def take(self, id: int) -> None:
        self.open.append(id)

    @query
    def all(self) -> list[int]:
        return list(self.open)
"""
SECOND = f"""{FIRST}
OldJobs = Jobs

class Jobs(Machine, predecessor=OldJobs):
    version = 2
    open: dict[int, bool]

    def __init__(self) -> None:
        self.open = {{}}

    def migrate(self, old: OldJobs) -> None:
        self.open = dict.fromkeys(old.open, False)

    @command
    def take(self, id: int) -> None:
        self.open[id] = True

    @query
    def all(self) -> list[int]:
        return list(self.open)
"""
MACHINES = "--machine=kv", "--machine=jobs:Jobs", "--machine=tests.integration.groups.machines:Notes"


class Jobs(Machine):
    """The class as a client has it that is never upgraded."""

    @command
    def take(self, id: int) -> None: ...

    @query
    def all(self) -> list[int]: ...


class NodeProcesses:
    """Processes of `raftlog serve`, each with a copy of jobs.py of its own."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._folder, self._stack = folder, stack
        names = "n1", "n2", "n3", "n4", "restored"
        self.address = dict(zip(names, reserve_addresses(5), strict=True))
        self.running: dict[str, RunningNode] = {}

    async def start(self, name: str, source: str, *flags: str) -> None:
        code = self._folder / f"{name}-code"
        code.mkdir(exist_ok=True)
        (code / "jobs.py").write_text(source)
        environ = {"PYTHONPATH": f"{code}{os.pathsep}{ROOT}", "PYTHONDONTWRITEBYTECODE": "1"}
        node = running_node(self._folder / name, "--listen", self.address[name], *flags, environ=environ)
        self.running[name] = self._stack.enter_context(node)
        await asyncio.to_thread(self.running[name].event, "listening")

    async def stop(self, name: str, *, kill: bool = False) -> None:
        node = self.running.pop(name)
        (node.process.kill if kill else node.process.terminate)()
        await asyncio.to_thread(node.end)

    async def until(self, holds: Callable[[StatusReply], bool]) -> list[StatusReply]:
        """Wait until all serve three machines, and this holds for each."""
        async with Operator() as operator, asyncio.timeout(TIMEOUT):
            while True:
                found = list((await operator.statuses(map(self.address.get, self.running))).values())
                if all(
                    isinstance(s, StatusReply) and s.serving and len(s.groups) == 3 and holds(s)
                    for s in found
                ):
                    return found
                await asyncio.sleep(0.25)


async def run(*words: object) -> str:
    done = await asyncio.to_thread(raftlog, *words)
    assert done.code == 0, done
    return done.out


async def write(client: Client, acknowledged: set[int], call: Callable[[Client, int], object]) -> None:
    for number in count():
        with suppress(CallFailed, CallUnknown):
            await call(client, number)
            acknowledged.add(number)
        await asyncio.sleep(0.2)


async def assert_kept(address: str, acknowledged: list[set[int]]) -> None:
    async with Client([address], deadline=TIMEOUT) as client:
        keys = await asyncio.gather(*(client.call(KeyValue.get, str(each)) for each in acknowledged[0]))
        jobs, notes = await client.call(Jobs.all), await client.call(Notes.all)
    assert None not in keys
    assert acknowledged[1] <= set(jobs)
    assert acknowledged[2] <= set(map(int, notes))
    assert len(notes) == len(set(notes))


async def test_no_acknowledged_write_is_lost_in_a_kill_an_upgrade_a_replacement_and_a_restore(
    tmp_path: Path,
) -> None:
    calls = (
        lambda client, number: client.call(KeyValue.put, str(number), b""),
        lambda client, number: client.call(Jobs.take, number),
        lambda client, number: client.call(Notes.note, str(number)),
    )
    acknowledged: list[set[int]] = [set(), set(), set()]
    with ExitStack() as stack:
        nodes = NodeProcesses(tmp_path, stack)
        founders, address = ("n1", "n2", "n3"), nodes.address
        await asyncio.gather(*(nodes.start(name, FIRST, *MACHINES) for name in founders))
        await run("init", *map(address.get, founders))
        async with Client([address[name] for name in founders]) as client, asyncio.TaskGroup() as tasks:
            load = list(map(tasks.create_task, map(partial(write, client), acknowledged, calls)))

            async def goes_on() -> list[StatusReply]:
                before = list(map(len, acknowledged))
                return await nodes.until(lambda _: all(map(int.__lt__, before, map(len, acknowledged))))

            statuses = await goes_on()
            leader = max(statuses, key=lambda each: each.groups[1].role == "leader").name
            await nodes.stop(leader, kill=True)
            await goes_on()
            for upgraded, name in enumerate((leader, *(each for each in founders if each != leader))):
                if name in nodes.running:
                    await nodes.stop(name)
                await nodes.start(name, SECOND, *MACHINES)
                if upgraded < 2:  # the last node may find its class in force, and then compares nothing
                    await asyncio.to_thread(
                        nodes.running[name].event, "the changed class behaves like the previous class"
                    )
                await goes_on()
            await nodes.until(lambda status: status.groups[1].does.vocabulary == 2)

            await nodes.start("n4", SECOND, MACHINES[0])
            await run("member", "replace", "n3", address["n4"], "--node", address["n1"])
            await nodes.stop("n3", kill=True)
            await nodes.stop("n1", kill=True)
            await goes_on()

            before_backup = list(map(set, acknowledged))
            taken = json.loads(await run("backup", address["n4"], "--to", tmp_path / "backup", "--json"))
            assert [each["name"] for each in taken["groups"]] == ["kv", "jobs", "notes"]
            for task in load:
                task.cancel()
        await assert_kept(address["n4"], acknowledged)
        await nodes.stop("n2", kill=True)
        await nodes.stop("n4", kill=True)

        await run("restore", tmp_path / "backup", "--data-dir", tmp_path / "restored")
        await nodes.start("restored", SECOND)
        await run("init", address["restored"])
        await assert_kept(address["restored"], before_backup)
