"""An export shows one instant, although the store changes between its pages."""

import asyncio
import io
from itertools import cycle, repeat
from random import Random
from unittest.mock import patch

import pytest

from raftlog import Compacted, Position, Subscription
from raftlog.client.methods import Calls
from statemachines.kv import Delete, DeletePrefix, KeyValue, Put
from statemachines.kv.cli import transfer
from statemachines.kv.cli.export_file import Record
from statemachines.kv.cli.transfer import Export, ExportFailed
from tests.support.cluster import SimulatedCluster, client_of, run_cluster


def export_while_writing(seed: int, writes_after_scan: int = 0) -> list[Record]:
    random, records, late_writes = Random(seed), list[Record](), repeat(True, writes_after_scan)
    keys = [f"k/{folder}/{number}" for folder in "abcd" for number in range(6)]

    def operation():
        key = random.choice([*keys, "outside"])
        put = Put(key, random.randbytes(2), ttl=random.choice([None, "1h"]))
        return random.choices([put, Delete(key), DeletePrefix(key[:4])], [12, 3, 1])[0]

    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(1)  # virtual time, in which the cluster reaches its feature level
        async with client_of(world, "reader") as reader, client_of(world, "writer") as writer:
            await writer.call(KeyValue.put_many, [Put(key, b"old") for key in keys])
            read, states, writing = Calls.call_with_position, [], asyncio.Lock()

            async def write_then_read(client, method, *arguments, **keywords):
                if method is not KeyValue.get_entry or next(late_writes, False):
                    async with writing:
                        await writer.call(KeyValue.txn, [], [operation() for _ in range(4)])
                        states.append(await read(writer, KeyValue.list_keys, "k/"))
                return await read(client, method, *arguments, **keywords)

            export = Export("k/", io.BytesIO())
            with patch.object(Calls, "call_with_position", write_then_read):
                await export.read(reader)
        expected = [listing for listing, position in states if position <= export.position][-1].entries
        records.extend(export.records())
        assert [(each.key, each.value) for each in records] == [(each.key, each.value) for each in expected]
        for record, entry in zip(records, expected, strict=True):
            assert record.expiry_unknown or bool(record.ttl) == bool(entry.ttl)

    run_cluster(scenario, seed=seed, machine=KeyValue)
    return records


@pytest.fixture(autouse=True)
def small_pages(monkeypatch) -> None:
    monkeypatch.setattr(transfer, "BATCH_KEYS", 3)
    monkeypatch.setattr(KeyValue, "_reclaimed_per_command", 2)


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("writes_after_scan", [0, 20])
def test_an_export_equals_the_store_at_its_position(seed: int, writes_after_scan: int) -> None:
    assert not any(record.expiry_unknown for record in export_while_writing(seed, writes_after_scan))


def test_an_expiry_that_could_not_be_read_is_marked(monkeypatch) -> None:
    monkeypatch.setattr(transfer, "_EXPIRY_ROUNDS", 0)
    assert any(record.expiry_unknown for seed in range(8) for record in export_while_writing(seed, 20))


def test_keys_that_are_written_all_the_time_have_their_expiries() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(1)
        async with client_of(world, "reader") as reader, client_of(world, "writer") as writer:
            await writer.call(KeyValue.put_many, [Put(f"k/{number}", b"old") for number in range(30)])

            async def write(key: str) -> None:
                for value, ttl in cycle([(b"brief", "1h"), (b"lasting", None)]):
                    await writer.call(KeyValue.put_many, [Put(key, value, ttl=ttl)])

            export = Export("k/", io.BytesIO())
            async with asyncio.TaskGroup() as tasks:
                writers = [tasks.create_task(write(f"k/{number}")) for number in range(5)]
                await export.read(reader)
                for task in writers:
                    task.cancel()
        records = list(export.records())
        assert sum(record.value != b"old" for record in records) == 5
        assert not any(record.expiry_unknown for record in records)
        assert all(bool(record.ttl) == (record.value == b"brief") for record in records)

    run_cluster(scenario, machine=KeyValue)


def test_a_gap_in_the_changes_fails_the_export(monkeypatch) -> None:
    async def gap(self):
        raise Compacted(Position(1), Position(2))

    monkeypatch.setattr(Subscription, "batch", gap)
    with pytest.raises(ExportFailed, match="--event-bytes"):
        export_while_writing(0)
