"""Runs the classes of docs/class-upgrades.md in turn on a cluster under load; one change is reverted half-way."""

import asyncio
import importlib
import re
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from types import ModuleType

import pytest

from raftlog.cli.commands.develop.docs import find_page
from raftlog.machine.state_machine import StateMachine
from raftlog.node.snapshots.retention import Retention
from raftlog.testing.network import NetworkConditions
from tests.docs.hosts import Hosts, node_config
from tests.docs.pages import blocks, python_blocks
from tests.support.cluster import SimulatedCluster, client_of, node_of, wait_for_leader
from tests.support.polling import until, wait_until

OFTEN = Retention(entries=40, keep_entries=5)


JOBS, MIGRATION, UPGRADE_TEST = python_blocks("docs/class-upgrades.md")
WITH_A_NEW_FIELD = JOBS.replace("    id: int\n", "    id: int\n    priority: int = 0\n").replace(
    "Job(self.last)", "Job(self.last, priority=self.last % 3)"
)


@pytest.fixture
def import_source(tmp_path, monkeypatch) -> Iterator[Callable[[str, str], ModuleType]]:
    """Return a function that saves source code as a module, and imports that module."""
    monkeypatch.syspath_prepend(str(tmp_path))

    def save_and_import(name: str, source: str) -> ModuleType:
        (tmp_path / f"{name}.py").write_text(source, encoding="utf-8")
        importlib.invalidate_caches()
        return importlib.import_module(name)

    yield save_and_import
    for file in tmp_path.glob("*.py"):
        sys.modules.pop(file.stem, None)


@pytest.fixture
def steps(import_source) -> list[ModuleType]:
    """Return the page's jobs.py as it is at first, with a new field in a result, and with the migration."""
    assert WITH_A_NEW_FIELD.count("priority") == 2
    sources = JOBS, WITH_A_NEW_FIELD, f"{WITH_A_NEW_FIELD}\n\n{MIGRATION}"
    return [import_source(f"docs_upgrade_{number}", source) for number, source in enumerate(sources)]


def states(world: SimulatedCluster) -> set[tuple[object, ...]]:
    """What the machines hold, how they came to it, and whether anybody is fenced."""
    found = set()
    for host in world.hosts:
        applier = node_of(host).replicas[0].applier
        machine = applier.machine
        content = b"".join(machine.write(machine.capture()))
        found.add(
            (type(machine), content, applier.digest, applier.gate.origin, node_of(host).status().fenced)
        )
    return found


async def restart_with(world: SimulatedCluster, machine: type[StateMachine], hosts: str) -> None:
    world.machine = machine
    for host in world.hosts:
        if host.name in hosts.split():
            await host.stop()
            await host.start()
            await wait_for_leader(world)
            await asyncio.sleep(1)


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_a_class_is_changed_and_reverted_under_load(steps):
    first, second, third = steps
    world = SimulatedCluster(5, machine=first.Jobs, weather=NetworkConditions(), retention=OFTEN)
    await world.start()
    await wait_for_leader(world)
    taken = []

    async def load() -> None:
        async with client_of(world, "user", deadline=30) as user:
            while not idle.is_set():
                taken.append((await user.call(first.Jobs.take)).id)
                await asyncio.sleep(0.02)

    async def wait_for_equal_states() -> None:
        await until(lambda: len(states(world)) <= 1, 20, interval=0.1)

    idle = asyncio.Event()
    working = asyncio.get_running_loop().create_task(load())
    await asyncio.sleep(3)
    await restart_with(world, second.Jobs, "h1 h2")
    await restart_with(world, first.Jobs, "h1 h2")  # taken back half-way
    await restart_with(world, second.Jobs, "h1 h2 h3")
    await restart_with(world, third.Jobs, "h1 h2 h3")
    await asyncio.sleep(3)
    idle.set()
    await working
    await wait_for_equal_states()
    assert taken == list(range(1, len(taken) + 1)), "a call was lost, doubled or answered twice"
    [(machine, _, _, _, fenced)] = states(world)
    assert (machine, fenced) == (third.Jobs, "")
    assert not [line for line in world.log if "differ" in line or "fence" in line]
    async with client_of(world, "user", deadline=30) as user:
        assert await user.call(third.Jobs.finish, 1) == 0, "migrated: it had no time"
        assert (await user.call(third.Jobs.finish, taken[-1])) > 0
    await world.stop()


def test_the_migration_example_passes_the_upgrade_test(import_source, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "previous").mkdir()
    (tmp_path / "previous" / "jobs.py").write_text(JOBS, encoding="utf-8")
    jobs = import_source("jobs", f"{JOBS}\n\n{MIGRATION}")
    import_source("docs_upgrade_test", UPGRADE_TEST).test_upgrade()
    old, new = jobs.OldJobs(), jobs.Jobs()
    old.take()
    new.migrate(old)
    assert new.open == {1: 0}


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_migration_is_deployed_to_three_nodes_with_mutual_tls(tmp_path):
    """The test stops and starts the nodes in place of systemd, and saves the module in place of pip."""
    hosts = Hosts(tmp_path)
    hosts.log_in()
    hosts.environment["no_proxy"] = "127.0.0.1"
    check, finish = blocks("class-upgrades#deploy", "sh")
    may_stop, wait = re.findall(
        r"^   (raftlog .*|curl .*)$", find_page("class-upgrades").read("deploy"), re.MULTILINE
    )
    hosts.run(*blocks("deployment#1-create-certificates", "sh"))
    (tmp_path / "jobs.py").write_text(JOBS)
    with ExitStack() as stack:
        nodes = {n: stack.enter_context(ExitStack()) for n in (1, 2, 3)}

        def start(n):
            config = node_config(n).replace('"kv"', '"jobs:Jobs"')
            nodes[n].enter_context(hosts.serve(n, "--accept-code results", config=config))

        for n in nodes:
            start(n)
        hosts.run("raftlog status --wait 60s; raftlog call take")
        (tmp_path / "jobs.py").write_text(f"{JOBS}\n\n{MIGRATION}")
        hosts.run(check)
        for n, node in nodes.items():
            hosts.run(may_stop.replace("n1", f"n{n}"))
            node.close()
            start(n)
            hosts.run(wait.replace("10.0.0.1", f"10.0.0.{n}"))
        assert wait_until(lambda: hosts.run(f"{finish.strip()} || true")).split() == ["0"]
