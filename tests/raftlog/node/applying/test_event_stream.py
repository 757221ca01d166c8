"""`EventStream`, the events of a group that one node keeps for subscribers: no gap, no repetition, and no delay of the
state machine."""

import asyncio
from random import Random

import pytest

from raftlog.machine.event import Emitted, Position
from raftlog.node.applying.event_stream import DISK_RETRY_SECONDS, EventFilter, EventsGone, EventStream
from raftlog.storage.events import EventPortion
from raftlog.testing.loop import run
from tests.raftlog.node.applying.support import StreamProcess, events_of_entry

pytestmark = pytest.mark.virtual_time


async def read_all(events: EventStream, at: Position) -> tuple[list[Emitted], Position]:
    """All there is from a position on, and where that ends."""
    rows: list[Emitted] = []
    while (found := await events.read(at)) is not None:
        assert isinstance(found, EventPortion), f"{at} is gone; the first is {found.first}"
        rows += found.rows
        at = found.end
    return rows, at


def events_of_entries(first: int, last: int, size: int = 100) -> list[Emitted]:
    return [row for index in range(first, last + 1) for row in events_of_entry(index, size)]


async def test_events_are_read_from_memory_and_disk() -> None:
    node = StreamProcess(1)
    node.events.reset_to(0)
    for last in range(100, 900, 100):
        node.apply(last - 99, last)
        await asyncio.sleep(0.01)
    assert await read_all(node.events, Position(1)) == (events_of_entries(1, 800), Position(801))
    assert await read_all(node.events, Position(795)) == (events_of_entries(795, 800), Position(801))
    middle = Position(3, 1, 0)
    assert (await read_all(node.events, middle))[0] == events_of_entries(1, 800)[
        events_of_entries(1, 800).index(events_of_entry(3)[1]) :
    ]
    assert await node.events.read(Position(900)) is None, "what is yet to come brings nothing old"
    await node.end()


@pytest.mark.medium
def test_c9_replay_after_a_restart_repeats_no_event() -> None:
    """The log behind the newest snapshot is applied again; events before it must be on disk when it counts."""

    async def storage(seed: int) -> None:
        node, random = StreamProcess(seed), Random(seed)
        node.events.reset_to(0)
        applied = snapshot = 0
        for life in range(6):
            for _ in range(random.randint(1, 5)):
                more = random.randint(0, 60)
                node.apply(applied + 1, applied + more)
                applied += more
                await asyncio.sleep(random.choice((0, 0.01)))
                if random.random() < 0.4:
                    await node.snapshot()
                    snapshot = applied
            node = await node.killed(seed * 100 + life)
            node.events.reset_to(snapshot)
            node.apply(snapshot + 1, applied)
            assert await read_all(node.events, Position(1)) == (
                events_of_entries(1, applied),
                Position(applied + 1),
            )
        await node.end()

    for seed in range(20):
        run(storage(seed), seed=seed)


async def test_c9_event_stream_restarts_after_an_installed_snapshot() -> None:
    node = StreamProcess(2)
    node.events.reset_to(0)
    node.apply(1, 50)
    waiting = asyncio.get_running_loop().create_task(node.events.wait_for_events(Position(51)))
    await asyncio.sleep(0.01)
    node.events.reset_to(500)
    await waiting
    assert await node.events.read(Position(30)) == EventsGone(Position(501))
    node.apply(501, 600)
    assert await read_all(node.events, Position(501)) == (events_of_entries(501, 600), Position(601))
    await node.snapshot()
    node = await node.killed(3)
    node.events.reset_to(600)
    assert await node.events.read(Position(30)) == EventsGone(Position(501))
    assert await read_all(node.events, Position(501)) == (events_of_entries(501, 600), Position(601))
    await node.end()


async def test_rebuilt_state_repeats_no_event() -> None:
    """A machine that ran out of memory starts over from the first entry, in the same process."""
    node = StreamProcess(4)
    node.events.reset_to(0)
    node.apply(1, 50)
    node.events.reset_to(0)
    node.apply(1, 70)
    assert await read_all(node.events, Position(1)) == (events_of_entries(1, 70), Position(71))
    await node.end()


async def test_events_of_a_wrong_state_are_discarded() -> None:
    node = StreamProcess(5)
    node.events.reset_to(0)
    node.apply(1, 200)
    await node.snapshot()
    await node.events.discard()
    assert await node.events.read(Position(1)) is None
    node.apply(201, 210)  # of the wrong state still
    node.events.reset_to(150)
    node.apply(151, 160)
    assert await node.events.read(Position(100)) == EventsGone(Position(151))
    assert await read_all(node.events, Position(151)) == (events_of_entries(151, 160), Position(161))
    node = await node.killed(6)
    node.events.reset_to(150)
    assert await node.events.read(Position(100)) == EventsGone(Position(151))
    await node.end()


async def test_hanging_disk_shortens_the_event_stream() -> None:
    node = StreamProcess(7)
    node.events.reset_to(0)
    node.disk.hold("write")
    node.apply(1, 2000)
    gone = await node.events.read(Position(1))
    assert isinstance(gone, EventsGone)
    assert (await read_all(node.events, gone.first))[0] == events_of_entries(gone.first.index, 2000)
    node.disk.release("write")
    await node.snapshot()
    node.apply(2001, 2010)
    first = node.events.first
    assert (await read_all(node.events, first))[0] == events_of_entries(first.index, 2010)
    await node.end()


async def test_failed_event_writes_are_retried() -> None:
    node = StreamProcess(8)
    node.events.reset_to(0)
    node.disk.capacity = 0
    node.apply(1, 100)
    await node.snapshot()
    assert any("events are kept in memory only" in line for line in node.said)
    await node.snapshot()
    assert (await read_all(node.events, Position(1)))[0] == events_of_entries(1, 100)
    node.disk.capacity = None
    await asyncio.sleep(DISK_RETRY_SECONDS + 1)
    node.apply(101, 120)
    await node.snapshot()
    node = await node.killed(9)
    node.events.reset_to(120)
    assert (await read_all(node.events, Position(1)))[0] == events_of_entries(1, 120)
    await node.end()


async def test_large_entry_emits_several_portions() -> None:
    node = StreamProcess(10)
    node.events.reset_to(0)
    rows = [Emitted(1, n // 3, n % 3, "Happened", "", bytes(1_000)) for n in range(60)]
    node.events.add_events(1, rows, 60_000)
    at = Position(1)
    seen: list[Emitted] = []
    while isinstance(found := await node.events.read(at), EventPortion):
        commands = {row.ordinal for row in found.rows}
        assert not commands & {row.ordinal for row in seen}, "the events of one command were parted"
        seen += found.rows
        at = found.end
    assert (seen, at) == (rows, Position(2))
    await node.end()


async def test_event_wakes_matching_subscribers_only() -> None:
    node = StreamProcess(7)
    node.events.reset_to(0)
    asked = [
        EventFilter(),
        EventFilter("a/"),
        EventFilter("a/b"),
        EventFilter("b"),
        EventFilter("a/", ("Gone",)),
    ]
    waits = [
        asyncio.get_running_loop().create_task(node.events.wait_for_events(Position(1), each))
        for each in asked
    ]
    await asyncio.sleep(0)
    node.events.add_events(1, [], 0)
    node.events.add_events(2, [Emitted(2, 0, 0, "Changed", "a/x", b"")], 10)
    await asyncio.sleep(0)
    assert [each.done() for each in waits] == [True, True, False, False, False]
    assert waits[0].result() == Position(2), "nothing was wanted before"
    node.events.wake_readers()
    assert [await each for each in waits[2:]] == 3 * [Position(1)]
    assert await node.events.wait_for_events(Position(3), asked[3], timeout=1) == Position(3)
    assert not node.events._readers
    assert not node.events._lengths
    await node.end()


async def test_subscribers_wake_in_an_order_that_no_hash_decides() -> None:
    """Simulated runs would not repeat in another process."""
    node, key, woken = StreamProcess(7), "abcdefghijklmnop", []
    node.events.reset_to(0)

    async def wait(length: int) -> None:
        await node.events.wait_for_events(Position(1), EventFilter(key[:length]))
        woken.append(length)

    async with asyncio.TaskGroup() as tasks:
        for length in range(len(key)):
            tasks.create_task(wait(length))
        await asyncio.sleep(0)
        node.events.add_events(1, [Emitted(1, 0, 0, "Changed", key, b"")], 10)
    assert woken == list(range(len(key)))
    await node.end()


@pytest.mark.medium
def test_subscribers_wait_for_events_in_doubt() -> None:
    async def follow(events: EventStream, wanted: EventFilter, random: Random, found: list[Emitted]) -> None:
        at = Position(1)
        while True:
            match await events.read(at):
                case EventPortion() as portion:
                    found += wanted.select(portion.rows)
                    at = portion.end
                case None:
                    at = await events.wait_for_events(at, wanted, random.choice((0.01, 1)))
                case EventsGone():
                    raise AssertionError(f"{wanted} is behind at {at}")

    async def storage(seed: int) -> None:
        random, node, doubt = Random(seed), StreamProcess(seed), None
        node.events._first_unconfirmed = lambda: doubt
        node.events.reset_to(0)
        asked = [
            EventFilter(prefix, kinds)
            for prefix in ("", "a", "ab", "b")
            for kinds in ((), ("X",), ("X", "Y"))
        ]
        found: list[list[Emitted]] = [[] for _ in asked]
        tasks = [
            asyncio.get_running_loop().create_task(follow(node.events, wanted, random, mine))
            for wanted, mine in zip(asked, found, strict=True)
        ]
        rows = []
        for index in range(1, 300):
            more = [
                Emitted(index, n, 0, random.choice("XYZ"), random.choice(("", "a", "ab", "abc", "b")), b"")
                for n in range(random.choice((0, 0, 1, 3)))
            ]
            rows += more
            node.events.add_events(index, more, len(more))
            if doubt is None and random.random() < 0.1:
                doubt = index
            elif doubt is not None and random.random() < 0.3:
                doubt = None
                node.events.wake_readers()
            if random.random() < 0.5:
                await asyncio.sleep(random.choice((0, 0.005, 0.02)))
        doubt = None
        node.events.wake_readers()
        await asyncio.sleep(2)
        assert found == [list(wanted.select(rows)) for wanted in asked]
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await node.end()

    for seed in range(10):
        run(storage(seed), seed=seed)


@pytest.mark.parametrize("ending", ["confirmed", "replaced", "distrusted", "killed"])
@pytest.mark.parametrize("seed", range(10))
async def test_the_events_of_an_unconfirmed_state_never_outlive_it(ending, seed) -> None:
    random, node = Random(seed), StreamProcess(seed)
    doubt = first = random.randint(2, 200)
    last = first + random.choice((0, 3, 150))
    node.events._first_unconfirmed = lambda: doubt
    node.events.reset_to(0)
    node.apply(1, first - 1)
    node.apply(first, last, size=100 if ending == "confirmed" else 90)
    if random.random() < 0.5:
        await node.snapshot()
    await asyncio.sleep(0.01)
    if ending == "distrusted":
        node.events.distrust(first)
        doubt = None
    assert await read_all(node.events, Position(1)) == (events_of_entries(1, first - 1), Position(first))
    if ending == "killed":
        node = await node.killed(seed)
    if ending != "confirmed":
        node.events.reset_to(0)
    doubt = None
    for stop in range(100, 700, 100):
        node.apply(1, stop)
        await node.snapshot()
    assert await read_all(node.events, Position(1)) == (events_of_entries(1, 600), Position(601))
    await node.end()
