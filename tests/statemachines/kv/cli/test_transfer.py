"""An export shows one instant, although the store changes between its pages."""

import asyncio
import io
from random import Random
from unittest.mock import patch

import pytest

from raftlog import Compacted, Position, Subscription
from raftlog.client.methods import Calls
from statemachines.kv import Delete, DeletePrefix, KeyValue, Put
from statemachines.kv.cli import transfer
from statemachines.kv.cli.transfer import Export, ExportFailed
from tests.support.cluster import SimulatedCluster, client_of, run_cluster


def export_while_writing(seed: int) -> None:
    random = Random(seed)
    keys = [f"k/{folder}/{number}" for folder in "abcd" for number in range(6)]

    def operation():
        key = random.choice([*keys, "outside"])
        put = Put(key, random.randbytes(2), ttl=random.choice([None, "1h"]))
        return random.choices([put, Delete(key), DeletePrefix(key[:4])], [12, 3, 1])[0]

    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(1)  # virtual time, in which the cluster reaches its feature level
        async with client_of(world, "reader") as reader, client_of(world, "writer") as writer:
            await writer.call(KeyValue.put_many, [Put(key, b"old") for key in keys])
            read_page = Calls.call_with_position

            async def write_then_read(*arguments, **keywords):
                await writer.call(KeyValue.txn, [], [operation() for _ in range(4)])
                return await read_page(*arguments, **keywords)

            export = Export("k/", io.BytesIO())
            with patch.object(Calls, "call_with_position", write_then_read):
                await export.read(reader)
            expected = (await writer.call(KeyValue.list_keys, "k/")).entries
        assert [(record.key, record.value, bool(record.ttl)) for record in export.records()] == [
            (entry.key, entry.value, bool(entry.ttl)) for entry in expected
        ]

    run_cluster(scenario, seed=seed, machine=KeyValue)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch) -> None:
    monkeypatch.setattr(transfer, "BATCH_KEYS", 3)
    monkeypatch.setattr(KeyValue, "_reclaimed_per_command", 2)


@pytest.mark.parametrize("seed", range(8))
def test_an_export_equals_the_store_at_its_last_page(seed: int) -> None:
    export_while_writing(seed)


def test_a_gap_in_the_changes_fails_the_export(monkeypatch) -> None:
    async def gap(self):
        raise Compacted(Position(1), Position(2))

    monkeypatch.setattr(Subscription, "batch", gap)
    with pytest.raises(ExportFailed, match="--event-bytes"):
        export_while_writing(0)
