"""`raftlog lock` on five processes while the holder is killed, stopped and cut off. With `-s` it prints its figures."""

import asyncio
import json
import os
import signal
import time
from pathlib import Path

import pytest

from bench.harness.processes import cpu_used
from raftlog import Client, LocalCluster
from statemachines.held import held
from statemachines.lock import Locks
from tests.statemachines.held.contention import Contest, Write, contest_in
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, raftlog

FAULTS = ("killed", "stopped", "stopped with its command", "cut off")


def until_four_wait(contest: Contest) -> Write:
    """Wait until the current holder's command runs and four contenders wait. Return the command's last request."""

    def holder() -> Write | None:
        contest.keep_contenders(5)
        shown = json.loads(raftlog("lock", "job", "--show", "--json", *contest.flags).out)
        last = max(contest.writes())
        return last if shown.get("waiting", 0) >= 4 and shown["token"] == last.token else None

    return wait_until(holder, what="a holder and four waiters", interval=0.5)


def suffer(contest: Contest, holder: Write, fault: str, pause: float) -> float:
    """The seconds until the next holder's first request."""
    process = contest.contenders[holder.contender]
    stopped = {
        "stopped": [process.pid],
        "stopped with its command": [holder.worker, holder.guard, process.pid],
    }
    began = time.monotonic()
    try:
        for pid in stopped.get(fault, ()):
            os.kill(pid, signal.SIGSTOP)
        if fault == "killed":
            process.kill()
        elif fault == "cut off":
            contest.cut.add(process.pid)
        successor = contest.first_after(holder.token)
        if fault in stopped:
            time.sleep(max(0, began + pause - time.monotonic()))
    finally:
        for pid in stopped.get(fault, ()):
            os.kill(pid, signal.SIGCONT)
            time.sleep(0.1)  # the worst order: the command runs before its guard
    assert process.wait(TIMEOUT) == (-signal.SIGKILL if fault == "killed" else 75)
    contest.cut.clear()
    wait_until(lambda: not Path(f"/proc/{holder.worker}").exists())
    last = [write for write in contest.writes() if write.token == holder.token][-1]
    refused = sum(write.token == holder.token for write in contest.refused())
    print(  # noqa: T201 - the measured hand-over times
        f"{fault}: last request after {last.time - began:.2f} s, next holder after {successor.time - began:.2f} s,"
        f" {refused} requests refused"
    )
    assert not refused or fault == "stopped with its command"
    return successor.time - began


def compete(contest: Contest, rounds: int, pause: float) -> list[float]:
    contest.keep_contenders(5)
    contest.first_after(0)
    delays = [suffer(contest, until_four_wait(contest), fault, pause) for fault in FAULTS * rounds]
    workers = {(write.token, write.worker) for write in contest.writes()}
    assert len(workers) == len(dict(workers)), "two commands had one token"
    return delays


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.linux
def test_only_a_command_that_was_stopped_outlives_its_lease(tmp_path: Path) -> None:
    with contest_in(tmp_path, ttl=5, node_flags=("--election-timeout", "3s")) as contest:
        compete(contest, rounds=1, pause=0)


@pytest.mark.accept
@pytest.mark.linux
def test_a_new_holder_comes_within_the_lease(tmp_path: Path) -> None:
    with contest_in(tmp_path, ttl=15) as contest:
        assert max(compete(contest, rounds=2, pause=60)) < 15.5, "the lease, and the start of a command"


@pytest.mark.accept
@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP])
@pytest.mark.linux
def test_the_lock_outlasts_the_leader_of_the_cluster(tmp_path: Path, number: signal.Signals) -> None:
    with contest_in(tmp_path, ttl=15) as contest:
        contest.keep_contenders(5)
        holder = contest.first_after(0)
        until_four_wait(contest)
        status = json.loads(raftlog("status", "--json", *contest.nodes).out)
        leader = next(node["address"] for node in status["nodes"] if node["role"] == "leader")
        contest.nodes[leader].process.send_signal(number)
        failed = time.monotonic()
        wait_until(lambda: contest.writes()[-1].time > failed + 30)
        assert contest.writes()[-1].token == holder.token
        suffer(contest, holder, "killed", pause=0)


@pytest.mark.accept
@pytest.mark.linux
def test_200_waiters_cost_little_and_follow_each_other_at_once(tmp_path: Path) -> None:
    turns: list[tuple[int, float]] = []

    async def take_turn(addresses: tuple[str, ...]) -> None:
        async with Client(addresses, deadline=TIMEOUT) as client, held(client, "job") as lock:
            turns.append((lock.token, time.monotonic()))

    async def load(cluster: LocalCluster, client: Client) -> str:
        def used() -> tuple[int, float]:
            return client.applied, sum(cpu_used(pid).whole for pid in cluster.pids)

        before = used()
        await asyncio.sleep(60)
        entries, seconds = (after - first for after, first in zip(used(), before, strict=True))
        assert entries < 600
        return f"{entries / 60:.1f} entries a second, {seconds / 60 / 3:.1%} of a core on each node"

    async def main() -> None:
        cluster = LocalCluster(tmp_path / "cluster", machine="locks")
        async with (
            cluster,
            Client(cluster.addresses) as client,
            asyncio.TaskGroup() as tasks,
            held(client, "job"),
        ):
            alone = await load(cluster, client)
            for _ in range(200):
                tasks.create_task(take_turn(cluster.addresses))
            while (await client.call(Locks.holding, "job")).waiting < 200:  # noqa: ASYNC110 - no event
                await asyncio.sleep(1)
            waiting = await load(cluster, client)
            released = time.monotonic()
        print(f"alone: {alone}; 200 wait: {waiting}; all had it after {turns[-1][1] - released:.2f} s")  # noqa: T201

    asyncio.run(main())
    assert [token for token, _ in turns] == list(range(2, 202))
