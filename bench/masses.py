"""`python -m bench.masses`: how costs scale with many locks, queue claims, expiring keys, consumers and watchers."""

import asyncio
import gc
import pathlib
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack
from typing import Any, TypeVar

import click
import msgspec
from rich.table import Table

from bench.cluster import RaftlogNodes
from bench.command import ProgressBar, command, json_option, print_result, scratch_directory, table
from bench.processes import ChildFailed, cpu_used
from raftlog import Client, Context, Method, Subscription, encode_call
from raftlog.checks.command_log import entry_of
from raftlog.client.outcome import Ok
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.timer_table import command_to_fire
from raftlog.node.calls.scheduled_commands import MAX_TIMERS_PER_ENTRY
from statemachines.kv import Changed, KeyValue
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Joining

R = TypeVar("R")

_DAY = 24 * 3600 * 1000
_MINUTE = 60_000
_PUTS = 200
_CONCURRENT_OPENS = 20
"""Number of subscriptions opened concurrently."""
_CLAIM_SECONDS = 180
"""Lifetime of a claim, which must exceed the time needed to make a million claims."""
_SECONDS_PER_KEY = 0.000_2
"""An upper bound on the time needed to put one key with a TTL."""


class MassRow(msgspec.Struct, frozen=True):
    """One measurement, taken at several sizes."""

    what: str
    unit: str
    sizes: tuple[int, ...]
    values: tuple[float, ...]


# -- state machines without a cluster


def _context_at(milliseconds: int, session: int = 0) -> Context:
    return Context(log_time=milliseconds * 1000, session=session)


def _longest_call_ms(calls: Sequence[Callable[[], object]]) -> float:
    """Run the calls with garbage collection off, and return the CPU milliseconds of the slowest call."""
    gc.collect()
    gc.disable()
    times = []
    for call in calls:
        begin = time.thread_time()
        call()
        times.append(time.thread_time() - begin)
    gc.enable()
    return 1000 * max(times)


def _locks_bound_to_session(count: int) -> Locks:
    locks = Locks()
    for number in range(count):
        locks.acquire(_context_at(0, 7), f"lock {number}", "worker", _DAY, bound=True)
    return locks


def time_session_end(locks: int) -> float:
    """End a session with `locks` bound locks, run 1,000 more commands, and return the slowest step's milliseconds."""
    machine = _locks_bound_to_session(locks)
    after = [lambda: machine.acquire(_context_at(2), "other", "me", _MINUTE)] * 1_000
    return _longest_call_ms([lambda: machine.session_ended(7, _context_at(1)), *after])


def time_releases(locks: int) -> float:
    """Return the milliseconds for 1,000 releases by a client that holds `locks` session-bound locks."""
    machine = _locks_bound_to_session(locks)
    tokens = range(locks - 999, locks + 1)

    def release() -> None:
        for token in tokens:
            machine.release(_context_at(1, 7), f"lock {token - 1}", token)

    return _longest_call_ms([release])


def time_polls(clients: int) -> float:
    """Return the milliseconds for `clients` waiting clients to poll the same lock once each."""
    machine = Locks()
    machine.acquire(_context_at(0), "lock", "holder", _DAY)

    def poll() -> None:
        for number in range(clients):
            machine.acquire(
                _context_at(1, number + 1), "lock", f"worker {number}", _MINUTE, wait=True, bound=True
            )

    poll()
    return _longest_call_ms([poll])


def count_stored_locks(used: int) -> float:
    """Return how many locks are still stored after `used` locks were each acquired once, for a millisecond."""
    machine = Locks()
    for number in range(used):
        machine.acquire(_context_at(number), f"lock {number}", "me", 1)
    return len(machine.locks)


def time_claim_expiry(count: int) -> float:
    """Return the milliseconds of the slowest command after `count` claims have expired simultaneously."""
    machine = Queue()
    for _ in range(count):
        machine.enqueue(b"")
    for _ in range(count):
        machine.claim(_context_at(0), 1_000)
    return _longest_call_ms([lambda: machine.claim(_context_at(2_000), 1_000)] * 3_000)


def time_key_expiry(count: int) -> float:
    """Return the milliseconds of the slowest timer entry while `count` keys expire simultaneously."""
    applier = Applier(KeyValue)
    for start in range(0, count, 1_000):
        keys = (f"key {number}" for number in range(start, min(start + 1_000, count)))
        puts = [encode_call(KeyValue.put_with_ttl, key, b"", 1) for key in keys]
        applier.apply(entry_of(puts, applier.applied.index + 1, 0))

    def run_timers() -> None:
        due = [command_to_fire(timer) for timer in applier.timers.due_by(1_000, MAX_TIMERS_PER_ENTRY)]
        applier.apply(entry_of([], applier.applied.index + 1, 1_000), due)

    longest = _longest_call_ms([run_timers] * (count // MAX_TIMERS_PER_ENTRY + 1))
    assert not applier.timers, f"{len(applier.timers)} keys have not expired"
    return longest


def time_group_joins(members: int) -> float:
    """Return the milliseconds for `members` consumers to join one consumer group."""
    topics = Topics()
    consumers = [
        Joining(f"consumer {number}", None, "", "", 10_000, _MINUTE, "consumer", [("range", b"")])
        for number in range(members)
    ]
    return _longest_call_ms(
        [lambda: [topics.join(_context_at(1), "group", consumer, first=True) for consumer in consumers]]
    )


WITHOUT_NODES: tuple[tuple[str, str, Callable[[int], float], tuple[int, ...]], ...] = (
    ("a session with bound locks ends: longest command", "ms", time_session_end, (20_000, 200_000)),
    ("1,000 releases beside other bound locks", "ms", time_releases, (10_000, 100_000)),
    ("clients that wait for one lock ask once each", "ms", time_polls, (100, 1_000)),
    ("names of locks used once: still stored", "locks", count_stored_locks, (10_000, 100_000)),
    ("consumers that join one group", "ms", time_group_joins, (300, 3_000)),
    ("claims that expire together: longest command", "ms", time_claim_expiry, (100_000, 1_000_000)),
    ("keys that expire together: longest entry of timers", "ms", time_key_expiry, (100_000, 1_000_000)),
)


# -- on three nodes


async def _outage(
    addresses: Sequence[str],
    end: Callable[[], Awaitable[object]],
    probe: Callable[[Client], Awaitable[object]],
) -> float:
    """Run `end` while a second client repeats `probe` for at least ten seconds, and return the max latency in
    milliseconds.
    """
    longest = 0.0
    async with Client(addresses) as bystander:
        await probe(bystander)
        begin = time.perf_counter()
        ending = asyncio.create_task(_await_call(end))
        while not ending.done() or time.perf_counter() - begin < 10:
            began = time.perf_counter()
            await probe(bystander)
            longest = max(longest, time.perf_counter() - began)
        await ending
    return 1000 * longest


async def _await_call(end: Callable[[], Awaitable[object]]) -> None:
    await end()


async def _call_all(client: Client, method: Method[..., ..., R], calls: Sequence[tuple[Any, ...]]) -> None:
    for outcome in await client.call_many(method, calls):
        assert isinstance(outcome, Ok), outcome


async def session_outage(addresses: Sequence[str], locks: int) -> float:
    """Return a second client's max latency in milliseconds while a session with `locks` bound locks ends."""
    holder = Client(addresses)
    await holder.__aenter__()
    await _call_all(
        holder, Locks.acquire, [(f"lock {number}", "worker", _DAY, False, True) for number in range(locks)]
    )
    return await _outage(
        addresses,
        lambda: holder.__aexit__(None, None, None),
        lambda client: client.call(Locks.acquire, "other", "me", _MINUTE),
    )


async def claims_outage(addresses: Sequence[str], count: int) -> float:
    """Return a client's max latency in milliseconds after `count` claims expire together."""
    async with Client(addresses) as client:
        await _call_all(client, Queue.enqueue, [(b"",)] * count)
        await _call_all(client, Queue.claim, [(_CLAIM_SECONDS * 1_000,)] * count)
        await asyncio.sleep(_CLAIM_SECONDS)
        return await _outage(
            addresses, lambda: asyncio.sleep(0), lambda bystander: bystander.call(Queue.claim, _MINUTE)
        )


async def keys_outage(addresses: Sequence[str], count: int) -> float:
    """Return a client's max latency in milliseconds while `count` keys expire within a second."""
    due = time.monotonic() + count * _SECONDS_PER_KEY
    async with Client(addresses) as client:

        async def expire() -> None:
            while await client.call(KeyValue.count, "key "):  # noqa: ASYNC110 - no event says that none is left
                await asyncio.sleep(0.5)

        for start in range(0, count, 1_000):
            ttl = max(1, round(1000 * (due - time.monotonic())))
            keys = [(f"key {number}", b"", ttl) for number in range(start, start + 1_000)]
            await _call_all(client, KeyValue.put_with_ttl, keys)
        await asyncio.sleep(due - time.monotonic())
        return await _outage(addresses, expire, lambda bystander: bystander.call(KeyValue.put, "other", b""))


async def measure_watched_puts(nodes: RaftlogNodes, watchers: int) -> tuple[float, float]:
    """Measure the overhead of `watchers` subscriptions to unrelated keys.

    Returns:
        The CPU milliseconds per put over all nodes, and the nodes' idle CPU use in percent of one core.
    """

    def used() -> float:
        return sum(cpu_used(pid).whole for pid in nodes.processes.values())

    async with AsyncExitStack() as stack:
        client = await stack.enter_async_context(Client(nodes.addresses))
        await client.call(KeyValue.put, "mine", b"")
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        opened = [client.subscribe(Changed, prefix=f"other {number}/") for number in range(watchers)]
        for start in range(0, watchers, _CONCURRENT_OPENS):
            await asyncio.gather(*(stream.batch() for stream in opened[start : start + _CONCURRENT_OPENS]))
        waits = [tasks.create_task(_drain(stream)) for stream in opened]
        await asyncio.sleep(5)
        begin, at = used(), time.perf_counter()
        await asyncio.sleep(10)
        idle = (used() - begin) / (time.perf_counter() - at)
        begin, at = used(), time.perf_counter()
        for _ in range(_PUTS):
            await client.call(KeyValue.put, "mine", b"")
        put = (used() - begin - idle * (time.perf_counter() - at)) / _PUTS
        for wait, opened_stream in zip(waits, opened, strict=True):
            wait.cancel()
            await opened_stream.close()
    return 1000 * put, 100 * idle


async def _drain(changes: Subscription[Changed]) -> None:
    async for _ in changes:
        pass


async def _measure_watchers(nodes: RaftlogNodes, steps: ProgressBar) -> list[MassRow]:
    counts = (0, 100, 1_000)
    results = []
    for watchers in counts:
        steps.begin(f"{watchers:,} watchers of other keys")
        results.append(await measure_watched_puts(nodes, watchers))
    puts, idle = zip(*results, strict=True)
    return [
        MassRow("processor time of a put beside watchers of other keys", "ms", counts, puts),
        MassRow("share of a processor that they take while nothing happens", "%", counts, idle),
    ]


def measure_on_nodes(home: pathlib.Path, steps: ProgressBar) -> list[MassRow]:
    """Run the measurements that need a cluster, and return their rows.

    Raises:
        ChildFailed: a node failed.
    """
    rows = []
    for label, machine, outage, sizes in (
        ("a session with bound locks ends", "statemachines.lock:Locks", session_outage, (20_000, 200_000)),
        ("claims expire together", "statemachines.queue:Queue", claims_outage, (100_000, 1_000_000)),
        ("keys expire together", "statemachines.kv:KeyValue", keys_outage, (100_000, 1_000_000)),
    ):
        values = []
        for size in sizes:
            steps.begin(f"{label}: {size:,}")
            place = home / f"{outage.__name__}-{size}"
            place.mkdir()
            with RaftlogNodes(place, flags=("--machine", machine)) as nodes:
                values.append(asyncio.run(outage(nodes.addresses, size)))
        rows.append(MassRow(f"{label}: longest call of another client", "ms", sizes, tuple(values)))
    place = home / "watched"
    place.mkdir()
    with RaftlogNodes(place) as nodes:
        return [*rows, *asyncio.run(_measure_watchers(nodes, steps))]


def masses_table(rows: Sequence[MassRow]) -> Table:
    """Format the results as a table."""
    shown = table("", ["what"], ["sizes", "figures", ""])
    for row in rows:
        sizes, values = (f"{size:,}" for size in row.sizes), (f"{value:,.1f}" for value in row.values)
        shown.add_row(row.what, "\n".join(sizes), "\n".join(values), row.unit, end_section=True)
    return shown


@command()
@click.option("--nodes/--no-nodes", default=True, help="Also measure on three nodes, which takes 15 minutes.")
@json_option
def main(*, nodes: bool, wants_json: bool) -> None:
    """Measure mass expiry, session cleanup and watching, each at a typical size and at ten times that size."""
    rows = []
    missing = ""
    with scratch_directory() as home, ProgressBar() as steps:
        for label, unit, measure, sizes in WITHOUT_NODES:
            steps.begin(label)
            rows.append(MassRow(label, unit, sizes, tuple(map(measure, sizes))))
        if nodes:
            try:
                rows += measure_on_nodes(home, steps)
            except ChildFailed as failure:
                missing = f"the nodes could not be measured: {failure}"
    print_result(rows, [masses_table(rows)], wants_json=wants_json)
    if missing:
        raise click.ClickException(missing)


if __name__ == "__main__":
    main()
