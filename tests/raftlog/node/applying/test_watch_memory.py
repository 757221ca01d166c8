"""`WatchMemory` and `Outbox`: the account of unsent results."""

import asyncio

import pytest

from raftlog.node.applying.watch_memory import (
    MAX_BYTES,
    MAX_UNSENT_BYTES,
    STALL_TIME,
    Outbox,
    Share,
    WatchMemory,
)


def test_a_shared_buffer_counts_once_until_its_last_holder_lets_go():
    memory, text = WatchMemory(lambda: 0), bytes(1000)
    first, second = Outbox(memory), Outbox(memory)
    assert first.hold(10, text)
    assert second.hold(20, text)
    assert memory.unsent == 1030
    first.close()
    assert memory.unsent == 1020
    second.close()
    assert memory.unsent == 0


def test_only_stalled_receivers_are_ended_and_only_for_room():
    now, ended, half = 0, [], MAX_UNSENT_BYTES // 2
    memory = WatchMemory(lambda: now)
    slow, stalled, late = [
        Outbox(memory, lambda name=name: ended.append(name)) for name in ("slow", "stalled", "late")
    ]
    assert slow.hold(half)
    assert stalled.hold(half)
    assert not late.hold(1)
    now = STALL_TIME
    slow.record_progress()
    assert not ended
    assert late.hold(half)
    assert not late.hold(1)
    assert not stalled.hold(0)
    assert (ended, memory.unsent) == (["stalled"], 2 * half)


def test_unsent_results_keep_new_watches_out_until_their_receiver_has_stalled():
    now = 0
    memory = WatchMemory(lambda: now)
    memory.used = MAX_BYTES - 1000
    assert Outbox(memory, lambda: None).hold(1000)
    assert not memory.admits(1, is_new=True)
    now = STALL_TIME
    assert memory.admits(1, is_new=True)


def test_a_result_above_the_limit_is_sent_alone():
    memory = WatchMemory(lambda: 0)
    assert Outbox(memory).hold(MAX_UNSENT_BYTES + 1)
    assert not Outbox(memory).hold(1)


@pytest.mark.virtual_time
async def test_long_loads_and_events_cannot_keep_each_other_out():
    memory, size, served = WatchMemory(lambda: 0), MAX_UNSENT_BYTES // 20, []

    async def stream(share):
        while True:
            outbox = Outbox(memory)
            await outbox.reserve(size, share)
            assert memory.unsent <= MAX_UNSENT_BYTES * share.value
            served.append(share)
            await asyncio.sleep(1 + len(served) % 7 / 10)
            outbox.close()

    streams = [asyncio.create_task(stream(share)) for share in (Share.PAGES, Share.EVENTS) for _ in range(40)]
    await asyncio.sleep(5)
    served.clear()
    await asyncio.sleep(5)
    assert set(served) == set(Share)
    for task in streams:
        task.cancel()
    await asyncio.wait(streams)
