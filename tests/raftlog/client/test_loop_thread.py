"""Programs that use clients in many threads, with gevent, after a fork, or without closing them."""

import asyncio
import sys
from pathlib import Path
from random import Random

import pytest

from raftlog.client.loop_thread import _Call, _Inbox
from statemachines.kv import KeyValue
from tests.support.servers import member

BEGIN = """
import asyncio, os, socket, sys, threading
from concurrent.futures import ThreadPoolExecutor
from raftlog import BlockingClient, CallFailed, Client
from statemachines.kv import Changed, KeyValue

ADDRESSES = [sys.argv[1]]

def write(addresses=ADDRESSES):
    with BlockingClient(addresses) as client:
        client.call(KeyValue.put, "k", b"1")

async def awrite():
    async with Client(ADDRESSES) as client:
        await client.call(KeyValue.put, "k", b"1")

def forked(work):
    child = os.fork()
    if not child:
        code = 1
        try:
            code = work() or 0
        except RuntimeError as error:
            print(error, file=sys.stderr)
        finally:
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
"""

SILENT = {
    "clients in turn, in several threads, beside another user of gRPC": """
import grpc.aio

silent = socket.create_server(("127.0.0.1", 0))

async def in_vain():
    async with Client(["127.0.0.1:%d" % silent.getsockname()[1]], deadline=0.1) as client:
        assert isinstance(await client.outcome(KeyValue.put, "k", b"1"), CallFailed)

def work():
    for _ in range(8):
        write()
        asyncio.run(awrite())
        asyncio.run(in_vain())

async def main():
    async with grpc.aio.insecure_channel(ADDRESSES[0]) as channel:
        threads = [asyncio.to_thread(work) for _ in range(3)]
        done = asyncio.gather(*threads)
        while not done.done():
            await channel.unary_unary("/raftlog.pb.Admin/Status")(b"")
        await done

asyncio.run(main())
assert [thread.name for thread in threading.enumerate() if thread.name.startswith("raftlog")] == []
""",
    "forked after every client was closed": """
write()
asyncio.run(awrite())
assert [forked(write) for _ in range(3)] == [0, 0, 0]
write()
""",
    "never closed": """
client = BlockingClient(ADDRESSES).__enter__()
client.call(KeyValue.put, "k", b"1")
changes = client.subscribe(Changed)
next(changes)

async def main():
    client = await Client(ADDRESSES).__aenter__()
    await client.call(KeyValue.put, "k", b"1")

asyncio.run(main())
asyncio.run(awrite())
""",
}

FORKED_WITH_A_CLIENT_OPEN = """
def use():
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda number: client.call(KeyValue.put, f"{number}", b"1"), range(8)))
    assert store.get("7").value == b"1"

def stream():
    next(changes)

with BlockingClient(ADDRESSES) as client:
    client.call(KeyValue.put, "k", b"1")
    changes, store = client.subscribe(Changed), client.machine(KeyValue)
    next(changes)
    assert [forked(use), forked(write), forked(lambda: asyncio.run(awrite())), forked(stream)] == [0, 0, 0, 1]
    client.call(KeyValue.put, "k", b"1")
"""

CHILD_RUNS_THE_LOOP = """
from signal import alarm

run = asyncio.new_event_loop().run_until_complete
client = run(Client(ADDRESSES).__aenter__())
run(client.call(KeyValue.put, "k", b"first"))
changes = client.subscribe(Changed)
assert forked(lambda: run(client.call(KeyValue.put, "k", b"child"))) == 1
assert forked(lambda: run(anext(changes))) == 1
pipeline = run(client.pipeline().__aenter__())
assert run(pipeline.call(KeyValue.put, "k", b"second")) == 2
assert forked(lambda: run(pipeline.call(KeyValue.put, "k", b"child"))) == 1
forked(lambda: alarm(3) or run(client.__aexit__(None, None, None)))  # its copy of gRPC may hang
assert run(client.call(KeyValue.put, "k", b"third")) == 3
os._exit(0)
"""

PATCH = """
from gevent import monkey
monkey.patch_all()
"""

PATCHED = """
from time import sleep

def work(client):
    for _ in range(20):
        client.call(KeyValue.put, "k", b"1")

with BlockingClient(ADDRESSES) as client:
    threads = [threading.Thread(target=work, args=(client,)) for _ in range(20)]
    for each in threads:
        each.start()
    while any(each.is_alive() for each in threads):
        sleep(0.001)  # all of them run in this thread
assert forked(write) == 0
"""


async def run_program(program: str, directory: Path, before: str = "") -> tuple[int | None, str]:
    """The exit code of a program that is given a node's address, and what it says on standard error."""
    async with member(directory, KeyValue) as server:
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-Wignore:This process:DeprecationWarning",  # of a fork beside threads, from Python 3.12 on
            "-c",
            before + BEGIN + program,
            str(server.address),
            stderr=asyncio.subprocess.PIPE,
        )
        try:
            _, errors = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
    return process.returncode, errors.decode()


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.parametrize("program", SILENT.values(), ids=SILENT)
async def test_a_program_with_clients_exits_without_errors(program: str, tmp_path: Path) -> None:
    assert await run_program(program, tmp_path / "n1") == (0, "")


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.parametrize("before, after", [(PATCH, ""), ("", PATCH)], ids=["before", "after"])
async def test_gevent_may_replace_threads_before_and_after_the_import(
    before: str, after: str, tmp_path: Path
) -> None:
    assert await run_program(after + PATCHED, tmp_path / "n1", before) == (0, "")


@pytest.mark.medium
@pytest.mark.real
async def test_a_child_that_runs_its_parents_loop_sends_nothing_in_its_session(tmp_path: Path) -> None:
    code, errors = await run_program(CHILD_RUNS_THE_LOOP, tmp_path / "n1")
    assert code == 0, errors
    assert errors.count("works only in the parent") == 3


@pytest.mark.medium
@pytest.mark.real
async def test_a_process_forked_while_a_client_is_open_uses_it_too(tmp_path: Path) -> None:
    code, errors = await run_program(FORKED_WITH_A_CLIENT_OPEN, tmp_path / "n1")
    assert code == 0, errors
    assert errors == (
        "the client was opened before the process was forked and works only in the parent: open one in each process\n"
    )


async def run_callbacks() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def finished_calls(inbox: _Inbox, count: int) -> list[_Call]:
    calls = [_Call(asyncio.sleep(0)) for _ in range(count)]
    for call in calls:
        inbox.submit(call)
    await run_callbacks()
    assert all(call.done.is_set for call in calls)
    return calls


@pytest.mark.parametrize("last_calls_again", [True, False])
async def test_callers_that_were_woken_together_start_their_next_calls_together(
    last_calls_again: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftlog.client.loop_thread._GATHER_SECONDS", 3600)
    inbox, later = _Inbox(asyncio.get_running_loop()), []
    *others, last = await finished_calls(inbox, 5)
    for call in others:
        inbox.on_resumed(call)
        later.append(_Call(asyncio.sleep(0)))
        inbox.submit(later[-1])
        await run_callbacks()
    assert not any(call.task for call in later)
    inbox.on_resumed(last)
    if last_calls_again:
        later.append(_Call(asyncio.sleep(0)))
        inbox.submit(later[-1])
    await run_callbacks()
    assert all(call.done.is_set for call in later)


async def test_a_caller_that_does_not_resume_only_delays_other_calls() -> None:
    inbox, started = _Inbox(asyncio.get_running_loop()), asyncio.Event()
    await finished_calls(inbox, 2)

    async def work() -> None:
        started.set()

    inbox.submit(_Call(work()))
    await started.wait()


@pytest.mark.parametrize("seed", range(10))
async def test_every_call_starts_whichever_callers_resume(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftlog.client.loop_thread._GATHER_SECONDS", 0)
    random, inbox, waiting = Random(seed), _Inbox(asyncio.get_running_loop()), []
    for _ in range(100):
        calls = [_Call(asyncio.sleep(0)) for _ in range(random.randrange(4))]
        for call in calls:
            inbox.submit(call)
        waiting += calls
        # Stop at the pass in which the last call ends, so that the next calls find its caller waking.
        for _ in range(20):
            if all(call.done.is_set for call in calls):
                break
            await asyncio.sleep(0)
        assert all(call.done.is_set for call in calls)
        random.shuffle(waiting)
        for _ in range(random.randint(0, len(waiting))):
            inbox.on_resumed(waiting.pop())


async def test_a_call_that_is_cancelled_in_the_inbox_never_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftlog.client.loop_thread._GATHER_SECONDS", 3600)
    inbox, ran = _Inbox(asyncio.get_running_loop()), []
    await finished_calls(inbox, 2)

    async def work(name: str) -> None:
        ran.append(name)

    inbox.submit(cancelled := _Call(work("cancelled")))
    inbox.submit(_Call(work("other")))
    inbox.cancel(cancelled)
    await run_callbacks()
    assert ran == ["other"]
