"""Code that is thread-safe in ordinary Python gives the same results while two state machines run concurrently."""

import asyncio
import os
import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from typing import ClassVar

import msgspec
import pytest

from raftlog import Client, LocalCluster, Machine, command, encode_call, query
from raftlog.machine.applying.applier import Applier
from raftlog.machine.guards.isolation import importing_apart
from raftlog.node.background.fork import ProcessForker
from tests.support.hiding import unseen
from tests.support.logs import Log, sessionless
from tests.support.processes import process

MEETING = threading.Barrier(2, timeout=60)
"""Each call waits here in the middle of its work, until the call of the other state machine is there too."""
RLOCK = threading.RLock()
DEFAULT = object()


class Scopes(threading.local):
    def __init__(self):
        self.open = []
        self.tenant = DEFAULT
        self.connection = sqlite3.connect(":memory:")


SCOPES = Scopes()


class Meets:
    def __repr__(self):
        MEETING.wait()
        return "met"


@dataclass(frozen=True)
class Constant:
    inner: Meets


CONSTANT = Constant(Meets())


def recursion_room():
    try:
        return recursion_room() + 1
    except RecursionError:
        return 0


class Overlapping(Machine):
    @command
    def format_constant(self) -> str:
        return repr(CONSTANT)

    @command
    def try_rlock(self) -> bool:
        acquired = RLOCK.acquire(blocking=False)
        MEETING.wait()
        if acquired:
            RLOCK.release()
        return acquired

    @command
    def open_scope(self, name: str) -> tuple[list[str], bool, int]:
        SCOPES.open.append(name)
        MEETING.wait()
        return SCOPES.open, SCOPES.tenant is DEFAULT, SCOPES.connection.execute("select 1").fetchone()[0]

    @command
    def measure_room(self) -> list[int]:
        rooms = [recursion_room()]
        for _ in range(2):
            MEETING.wait()
            MEETING.wait()
            rooms.append(recursion_room())
        return rooms

    @command
    def raise_recursion_limit(self) -> int:
        usual = sys.getrecursionlimit()
        sys.setrecursionlimit(usual + 1000)
        MEETING.wait()
        MEETING.wait()
        gained = sys.getrecursionlimit() - usual
        sys.setrecursionlimit(usual)
        return gained

    @command
    def do_nothing(self) -> None:
        pass

    @query
    def meet_twice(self) -> None:
        MEETING.wait()
        MEETING.wait()


class Forking(Machine):
    FORKS: ClassVar[list[bool]] = []

    @command
    def count_forks(self) -> None:
        os.register_at_fork(before=lambda: unseen(self.FORKS).append(True))

    @command
    def meet_twice(self) -> None:
        MEETING.wait()
        MEETING.wait()

    @query
    def meet(self) -> int:
        MEETING.wait()
        return len(self.FORKS)

    @query
    def forks(self) -> int:
        return len(self.FORKS)


def apply_call(applier, method, *args):
    (result,) = applier.apply(Log().entry(sessionless(encode_call(method, *args))))
    return msgspec.msgpack.decode(result.body)


@pytest.mark.medium
@pytest.mark.real
async def test_the_state_machines_of_a_node_share_no_per_thread_state(tmp_path):
    machines = [f"{name}={__name__}:Overlapping" for name in ("north", "south")]
    async with LocalCluster(tmp_path, nodes=1, machine=machines) as cluster:
        await cluster.until_serving()
        async with Client(cluster.addresses, deadline=60) as client:
            north, south = client.machine("north"), client.machine("south")

            async def call_both(method):
                return await asyncio.gather(north.call(method), south.call(method))

            assert await call_both(Overlapping.format_constant) == ["Constant(inner=met)"] * 2
            assert sorted(await call_both(Overlapping.try_rlock)) == [False, True]
            for _ in range(2):
                assert await asyncio.gather(
                    north.call(Overlapping.open_scope, "north"), south.call(Overlapping.open_scope, "south")
                ) == [(["north"], True, 1), (["south"], True, 1)]


@pytest.mark.slow
@pytest.mark.real
async def test_a_node_compares_states_without_forking_while_a_command_runs(tmp_path):
    machines = [f"{name}={__name__}:Forking" for name in ("north", "south")]
    compare = ("compare", "--dir", str(tmp_path), "--machine", "south")
    async with LocalCluster(tmp_path, nodes=1, machine=machines) as cluster:
        await cluster.until_serving()
        async with Client(cluster.addresses, deadline=60) as client:
            north, south = client.machine("north"), client.machine("south")
            await south.call(Forking.count_forks)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(north.call(Forking.meet_twice))
                await south.call(Forking.meet)
                assert (await asyncio.to_thread(process, *compare)).code == 0
                assert await south.call(Forking.meet) == 0
            assert (await asyncio.to_thread(process, *compare)).code == 0
            assert await south.call(Forking.forks) == 1


def test_an_embedded_node_does_not_fork_once_numpy_is_loaded(monkeypatch):
    monkeypatch.setitem(sys.modules, "numpy", sys)
    with closing(ProcessForker()) as embedded, closing(ProcessForker(owns_process=True)) as served:
        assert (embedded.is_available, served.is_available) == (False, True)


def test_other_calls_do_not_change_a_commands_room_for_recursion():
    first, second = Applier(Overlapping), Applier(Overlapping)
    with ThreadPoolExecutor() as pool:
        rooms = pool.submit(apply_call, first, Overlapping.measure_room)
        for _ in range(2):
            second.query(encode_call(Overlapping.meet_twice))
        assert len(set(rooms.result())) == 1
        alone = pool.submit(apply_call, Applier(Overlapping), Overlapping.measure_room)
        for _ in range(4):
            MEETING.wait()
        assert alone.result() == rooms.result()


def test_a_recursion_limit_that_a_command_sets_outlasts_other_commands():
    first, second, usual = Applier(Overlapping), Applier(Overlapping), sys.getrecursionlimit()
    with ThreadPoolExecutor() as pool:
        gained = pool.submit(apply_call, first, Overlapping.raise_recursion_limit)
        MEETING.wait()
        apply_call(second, Overlapping.do_nothing)
        MEETING.wait()
        assert gained.result() == 1000
    assert sys.getrecursionlimit() == usual


def test_thread_locals_keep_the_values_from_an_import_on_another_thread(tmp_path, monkeypatch):
    """A node imports an added state machine on a worker thread, and after a restart on the main thread."""
    (tmp_path / "rated.py").write_text(
        "import threading\nfrom raftlog import Machine, command\nLOCAL = threading.local()\nLOCAL.rate = 7\n"
        "class Rated(Machine):\n    @command\n    def rate(self) -> int:\n        return LOCAL.rate\n"
    )
    monkeypatch.syspath_prepend(tmp_path)

    def load():
        with importing_apart("rated"):
            from rated import Rated

            return Rated

    with ThreadPoolExecutor() as pool:
        rated = pool.submit(load).result()
    assert apply_call(Applier(rated), rated.rate) == 7
