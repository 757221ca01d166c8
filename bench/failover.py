"""`python -m bench.failover`: kills the leader repeatedly, and measures for how long no write is acknowledged."""

import asyncio
import json
import pathlib
import shutil
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import datetime
from random import Random

import click
import msgspec

from bench.harness.cluster import RaftlogNodes
from bench.harness.command import (
    as_json,
    command,
    direct_option,
    directory_option,
    json_option,
    scratch_directory,
)
from bench.harness.processes import START_SECONDS
from bench.harness.workload import KEYS, VALUE, percentile
from bench.harness.writers import Writers
from bench.peers.etcd import EtcdNodes
from raftlog.admin import Operator, Refused, StatusReply
from raftlog.client import Client
from raftlog.core.ids import META_GROUP
from raftlog.core.settings import MAX_VOTE_SPAN, Settings
from raftlog.util.clock import SystemClock
from statemachines.kv import KeyValue

ELECTION_TIMEOUT = Settings().election_timeout / 1e6
CALLERS = 16
_POLL_SECONDS = 0.05
_ETCD_ATTEMPT_SECONDS = 0.1


class Outage(msgspec.Struct, frozen=True):
    """The write outage caused by one leader change, in seconds."""

    whole: float
    """Time between the last acknowledged write before the change and the first after it."""
    detection: float | None = None
    """Time from the kill until a follower began a pre-vote; None if no node logged that."""
    election: float | None = None
    """Time from the kill until a new leader was elected."""
    of_etcd: float | None = None
    """The outage of etcd in the same round."""


class OutageStats(msgspec.Struct, frozen=True):
    """Statistics of all outages in a run, in election timeouts."""

    what: str
    times: int
    median: float
    p90: float
    most: float
    detection: float | None
    """`detection` and `election` are medians."""
    election: float | None
    acknowledged: int
    failed: int
    """Number of calls that the client gave up on."""
    etcd: float | None = None
    share_of_etcd: float | None = None
    """The median ratio of the two outages in a round."""


def summarise(what: str, gaps: list[Outage], writers: Writers) -> OutageStats:
    """Return the statistics of the outages."""
    whole = sorted(gap.whole / ELECTION_TIMEOUT for gap in gaps)
    shares = [gap.whole / gap.of_etcd for gap in gaps if gap.of_etcd]

    def middle(parts: Iterator[float | None]) -> float | None:
        known = [part / ELECTION_TIMEOUT for part in parts if part is not None]
        return round(statistics.median(known), 2) if known else None

    return OutageStats(
        what=what,
        times=len(gaps),
        median=round(statistics.median(whole), 2),
        p90=round(percentile(whole, 90), 2),
        most=round(whole[-1], 2),
        detection=middle(gap.detection for gap in gaps),
        election=middle(gap.election for gap in gaps),
        acknowledged=len(writers.answers),
        failed=len(writers.failures),
        etcd=middle(gap.of_etcd for gap in gaps),
        share_of_etcd=round(statistics.median(shares), 3) if shares else None,
    )


async def measure_kills(
    nodes: RaftlogNodes, logs: pathlib.Path, times: int, random: Random, peer: EtcdNodes | None = None
) -> OutageStats:
    """Kill and restart the leader `times` times under load, and return the statistics of the outages.

    With `peer`, etcd's leader is killed in each round too.
    """
    gaps: list[Outage] = []
    async with Operator() as operator, Client(nodes.addresses) as client:
        async with _writers(client) as writers:
            for _ in range(times):
                leader = await _healthy_leader(operator, nodes)
                # A restarted node does not vote at first. Kill at a random phase of the timers.
                await asyncio.sleep(MAX_VOTE_SPAN / 1e6 + random.random())
                killed, wall = time.monotonic(), time.time()
                await asyncio.to_thread(nodes.kill_node, leader)
                # Skip acknowledgements that the old leader sent just before it died.
                again = await writers.first_answer_after(killed + ELECTION_TIMEOUT / 2)
                asked, led = _election_times(logs, wall)
                of_etcd = None if peer is None else await asyncio.to_thread(_kill_etcd_leader, peer)
                gaps.append(Outage(writers.longest_gap(killed, again), asked, led, of_etcd))
                nodes.restart(leader)
        return summarise("the leader is killed", gaps, writers)


def _kill_etcd_leader(nodes: EtcdNodes) -> float:
    """Return the seconds until a write succeeds again. The short timeout gives etcd its best case."""
    leader, killed = nodes.leader(), time.monotonic()
    survivor = next(address for address in nodes.addresses if address != leader)
    nodes.kill_node(leader)
    while not nodes.try_put(survivor, _ETCD_ATTEMPT_SECONDS):
        if time.monotonic() > killed + START_SECONDS:
            raise click.ClickException(f"etcd accepted no write within {_ETCD_ATTEMPT_SECONDS} s")
    pause = time.monotonic() - killed
    nodes.restart(leader)
    return pause


async def measure_transfers(nodes: RaftlogNodes, times: int) -> OutageStats:
    """Transfer leadership once a second under load, and return the statistics of the outages."""
    gaps: list[Outage] = []
    async with Operator() as operator, Client(nodes.addresses) as client:
        async with _writers(client) as writers:
            await _healthy_leader(operator, nodes)
            for _ in range(times):
                begun = time.monotonic()
                try:
                    await operator.transfer(nodes.addresses[0], META_GROUP)
                except Refused as refused:
                    click.echo(str(refused), err=True)
                await asyncio.sleep(max(begun + 1.0 - time.monotonic(), 0.0))
                gaps.append(Outage(writers.longest_gap(begun, time.monotonic())))
        return summarise("the leader hands over", gaps, writers)


def _writers(client: Client) -> Writers:
    return Writers(
        lambda number: client.call(KeyValue.put, KEYS[number % len(KEYS)], VALUE), CALLERS, may_fail=True
    )


async def _healthy_leader(operator: Operator, nodes: RaftlogNodes) -> str:
    """Wait until all nodes serve and agree on the leader, and return the leader's address."""
    while True:
        answers = await operator.statuses(nodes.addresses)
        statuses = {address: reply for address, reply in answers.items() if isinstance(reply, StatusReply)}
        leaders = {group.leader for status in statuses.values() for group in status.groups}
        if (
            len(statuses) == len(answers)
            and len(leaders) == 1
            and all(status.serving for status in statuses.values())
        ):
            for address, status in statuses.items():
                if status.node_id in leaders:
                    return address
        await asyncio.sleep(_POLL_SECONDS)


def _election_times(logs: pathlib.Path, since: float) -> tuple[float | None, float | None]:
    """Return the seconds from the Unix time `since` to the first pre-vote and to the first new leader in the logs."""
    roles: dict[str, float] = {}
    for file in logs.glob("*.stderr"):
        for line in file.read_text().splitlines():
            event, _, role = (
                json.loads(line).get("event", "").partition(": ") if line[:1] == "{" else ("", "", "")
            )
            if event == "role":
                at = datetime.fromisoformat(json.loads(line)["timestamp"]).timestamp() - since
                if at > 0:
                    roles[role] = min(at, roles.get(role, at))
    return roles.get("pre-candidate"), roles.get("leader")


@command()
@click.option("--times", type=click.IntRange(1), default=20, show_default=True, help="Changes of the leader.")
@click.option(
    "--transfer", is_flag=True, help="Have the leader hand over every second instead of killing it."
)
@direct_option
@click.option("--etcd", is_flag=True, help="Also kill the leader of an etcd cluster in each round.")
@directory_option
@json_option
def main(
    *, times: int, transfer: bool, direct: bool, etcd: bool, place: pathlib.Path | None, wants_json: bool
) -> None:
    """Measure write outages during leader changes, on three local nodes with default settings and 16 callers."""
    if etcd and not shutil.which("etcd"):
        raise click.ClickException("etcd is not installed: apt install etcd-server")
    flags = ("--log-json", *(("--direct-port", "0") if direct else ()))
    with scratch_directory(place) as home, RaftlogNodes(home, flags=flags) as nodes, ExitStack() as stack:
        peer = stack.enter_context(EtcdNodes(stack.enter_context(scratch_directory(place)))) if etcd else None
        random = Random(SystemClock().entropy())
        report = asyncio.run(
            measure_transfers(nodes, times) if transfer else measure_kills(nodes, home, times, random, peer)
        )
    if wants_json:
        click.echo(as_json(report))
        return
    click.echo(
        f"{report.what}, {report.times} times; without an acknowledged write, "
        f"in election timeouts of {ELECTION_TIMEOUT:g} s:"
    )
    click.echo(f"  median {report.median:.2f}, p90 {report.p90:.2f}, max {report.most:.2f}")
    if report.detection is not None and report.election is not None:
        click.echo(
            f"  at the median a follower asks for votes after {report.detection:.2f}, leads after {report.election:.2f}"
        )
    if report.share_of_etcd is not None:
        click.echo(
            f"  etcd: median {report.etcd:.2f}; raftlog's outage is {report.share_of_etcd:.3f} of that"
        )
    click.echo(f"  {report.acknowledged} writes acknowledged, {report.failed} calls failed")


if __name__ == "__main__":
    main()
