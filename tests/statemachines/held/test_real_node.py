"""`with held(...)` and `raftlog lock` on a real node."""

import asyncio
import json
import os
import pty
import shlex
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from raftlog import BlockingClient, Client
from statemachines.held import Holder, LockBusy, LockLost, held, holder_of, watch_holder
from statemachines.lock import Locks
from tests.statemachines.held.contention import start_lock
from tests.support import ROOT
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, raftlog

pytestmark = pytest.mark.slow


def run_program(program: str, node: str) -> str:
    """Its output. Tests of pytest's workers do not run in the main thread."""
    imports = "import os, sys, time\nfrom raftlog import *\nfrom statemachines.held import *\n"
    command = [sys.executable, "-c", f"{imports}from statemachines.lock import Locks\n{program}", node]
    return subprocess.run(
        command, cwd=ROOT, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, check=True
    ).stdout


def is_gone(pid: int) -> bool:
    return not Path(f"/proc/{pid}").exists()


def test_the_main_thread_is_interrupted_and_a_fork_leaves_the_lock_alone(node: str) -> None:
    program = """
with BlockingClient(sys.argv[1:], deadline=200) as client:
    with held(client, "forked", ttl=200) as lock:
        if not (child := os.fork()):
            sys.exit(print(lock.lost))
        os.waitpid(child, 0)
        print(lock.lost, holder_of(client, "forked").token == lock.token)
    try:
        with held(client, "main", ttl=5) as lock, held(client, "inner", ttl=200):
            client.call(Locks.release, "main", lock.token)
            while True:
                try:
                    time.sleep(1000)
                except Exception:
                    pass
    except LockLost as lost:
        print(lost.name, holder_of(client, "inner"))
"""
    assert run_program(program, node).splitlines() == ["True", "False True", "main None"]


def test_another_thread_is_told_and_not_interrupted(client: BlockingClient) -> None:
    seen: list[object] = []

    def work() -> None:
        stop = threading.Event()
        try:
            with held(client, "thread", ttl=5, on_lost=stop.set) as lock:
                client.call(Locks.release, "thread", lock.token)
                seen.extend((stop.wait(TIMEOUT), lock.lost))
        except LockLost as lost:
            seen.append(lost.name)

    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    assert seen == [True, True, "thread"]


def test_the_holder_is_shown_and_others_give_up(client: BlockingClient, node: str) -> None:
    leaders = watch_holder(client, "shown")
    assert next(leaders) is None
    with held(client, "shown", value="here\x1b", ttl=TIMEOUT) as lock:
        assert next(leaders) == holder_of(client, "shown") == Holder("here\x1b", lock.token)
        with pytest.raises(LockBusy), held(client, "shown", timeout=0):
            pass
        words = ("lock", "shown", "--node", node)
        assert raftlog(*words, "--show").out == f"held by here\\x1b with token {lock.token}\n"
        shown = json.loads(raftlog(*words, "--show", "--json").out)
        assert shown == {"name": "shown", "holder": "here\x1b", "token": lock.token, "waiting": 0}
        for flags, code in ((["-n"], 1), (["-w", "0.1", "-E", "9"], 9), (["-n", "-E", "0"], 0)):
            process = start_lock(
                *words[1:], *flags, "--", "echo", stdout=subprocess.PIPE, stderr=subprocess.PIPE
            )
            out, err = process.communicate(timeout=TIMEOUT)
            assert (process.returncode, out, "was not run" in err) == (code, "", code != 0)
        waiter = start_lock(*words[1:], "--", "true")
        wait_until(lambda: client.call(Locks.holding, "shown").waiting)
        waiter.terminate()
        assert waiter.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert not client.call(Locks.holding, "shown").waiting
    assert next(leaders) is None


def test_a_skipped_run_names_the_leftover_processes(client: BlockingClient, node: str) -> None:
    words = ("leftovers", "--node", node)
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    with start_lock(*words, "-c", "exec 3<&0; setsid cat <&3 &", **pipes) as holder:
        assert "Pass -o" in holder.stderr.readline()
        wait_until(lambda: "leftovers" in json.loads(raftlog("lock", *words, "--show", "--json").out))
        skipped = start_lock(*words, "-n", "-E", "0", "--", "false", stderr=subprocess.PIPE)
        error = skipped.communicate(timeout=TIMEOUT)[1]
        assert (skipped.returncode, "command has exited, and left 'cat' (pid" in error) == (0, True)
        holder.communicate(timeout=TIMEOUT)
    assert holder.returncode == 0
    wait_until(lambda: not client.call(Locks.held_locks, "raftlog/leftovers/"))


@pytest.mark.parametrize(
    "words, code",
    [
        ("a", 2),
        ("a echo -n text", 2),
        ("a --show -- true", 2),
        ("a -n -w 1 -- true", 2),
        ("a --ttl nan -- true", 2),
        ("a --grace 10 -- true", 2),
        ("a --close --linger 1 -- true", 2),
        ("a -- no-such-program", 127),
        ("a -- /etc/passwd", 126),
    ],
)
def test_mistakes_are_told_before_waiting(node: str, words: str, code: int) -> None:
    result = raftlog("lock", "--node", node, *words.split())
    assert (result.code, bool(result.error)) == (code, True)


@pytest.mark.linux
def test_the_command_gets_token_input_and_signals_and_leaves_nothing_running(
    client: BlockingClient, node: str
) -> None:
    script = """trap '' TERM; sleep 1000 & trap 'exit 7' TERM
        read word; echo $word $RAFTLOG_LOCK_NAME $RAFTLOG_LOCK_TOKEN $!; wait"""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with start_lock(
        "run",
        "--node",
        node,
        "--ttl",
        "200",
        "--linger",
        "0",
        "--grace",
        "0.1",
        "--",
        "sh",
        "-c",
        script,
        **pipes,
    ) as process:
        process.stdin.write("hello\n")
        process.stdin.flush()
        word, name, token, left_behind = process.stdout.readline().split()
        assert (word, name, int(token)) == ("hello", "run", holder_of(client, "run").token)
        process.terminate()
        assert process.wait(TIMEOUT) == 7
    assert is_gone(int(left_behind))
    assert holder_of(client, "run") is None


@pytest.mark.parametrize("victim, code", [("wrapper", -9), ("guard", 75), ("lease", 75)])
@pytest.mark.linux
def test_all_processes_die_and_are_named(client: BlockingClient, node: str, victim: str, code: int) -> None:
    script = "trap '' TERM; (setsid sleep 1000 &); sleep 1000 & echo $PPID $RAFTLOG_LOCK_TOKEN $!; wait"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with start_lock(victim, "--node", node, "--", "sh", "-c", script, **pipes) as process:
        guard, token, child = map(int, process.stdout.readline().split())
        if victim == "lease":
            client.call(Locks.release, victim, token)
        else:
            os.kill(guard if victim == "guard" else process.pid, signal.SIGKILL)
        out, err = process.communicate(timeout=TIMEOUT)
    assert out == "", "the pipe ends with its last writer"
    assert process.returncode == code
    assert f"(pid {child})" in err.partition("sent SIGKILL to")[2]


def test_a_short_cron_job_runs_once(node: str) -> None:
    def job() -> subprocess.Popen[str]:
        flags = ("-n", "-E", "0", "--at-least", "3000")
        return start_lock("cron", "--node", node, *flags, "--", "echo", "ran", stdout=subprocess.PIPE)

    together = [each.communicate(timeout=TIMEOUT)[0] for each in [job(), job()]]
    assert (sorted(together), job().communicate(timeout=TIMEOUT)[0]) == (["", "ran\n"], "")


@pytest.mark.linux
def test_a_command_may_read_from_the_terminal(node: str) -> None:
    python = shlex.quote(sys.executable)
    script = f"{python} -m raftlog lock tty --node {node} -- head -n 1; read word; echo again $word"
    ours, theirs = pty.openpty()
    with subprocess.Popen(
        ["setsid", "--ctty", "sh", "-c", script], stdin=theirs, stdout=theirs, cwd=ROOT
    ) as shell:
        os.close(theirs)
        os.write(ours, b"one\ntwo\n")
        output = b""
        with suppress(OSError), open(ours, "rb", buffering=0) as terminal:
            while data := terminal.read(100):
                output += data
    assert (shell.returncode, output.split()[2:]) == (0, [b"one", b"again", b"two"])


def test_a_thread_that_holds_the_lock_is_rejected_at_once(node: str, client: BlockingClient) -> None:
    async def enter() -> None:
        async with Client([node], deadline=TIMEOUT) as other, held(other, "nested"):
            pass

    with held(client, "nested", ttl=600):
        with pytest.raises(LockBusy, match="not reentrant"), held(client, "nested"):
            pass
        with pytest.raises(LockBusy, match="not reentrant"):
            asyncio.run(enter())
