"""Which errors stop a node, and what happens to the others."""

import asyncio
from unittest.mock import AsyncMock

import grpc
import pytest

from raftlog.core.ids import META_GROUP
from raftlog.server.runtime.internal_errors import STRICT_VARIABLE, InternalErrors
from tests.support.cluster import cluster_test, leader_of
from tests.support.servers import member


def recorded():
    lines, stops = [], []
    return InternalErrors(lambda text, **fields: lines.append((text, fields)), stops.append), lines, stops


@pytest.mark.virtual_time
@pytest.mark.virtual_time_limit(7_200)
async def test_background_work_is_restarted_and_a_repeated_error_is_logged_once_a_minute(monkeypatch):
    monkeypatch.delenv(STRICT_VARIABLE)
    errors, lines, stops = recorded()
    attempts = iter(range(20, -1, -1))

    async def work():
        if next(attempts):
            raise ExceptionGroup("tasks", [KeyError("cause")])

    await errors.keep_running("front_end", work)
    assert (errors.counts["front_end"], stops) == (20, [])
    assert [(text, fields["error"]) for text, fields in lines] == [
        ("internal error", "KeyError: 'cause'")
    ] * 2
    assert "20 so far" in next(errors.conditions()).sentence
    await asyncio.sleep(3_598)
    assert not list(errors.conditions())


async def test_a_node_stops_in_tests_and_whenever_memory_has_run_out(monkeypatch):
    errors, _, stops = recorded()
    errors.report("http", KeyError())
    monkeypatch.delenv(STRICT_VARIABLE)
    errors.report("http", ExceptionGroup("tasks", [KeyError(), MemoryError()]))
    assert list(map(type, stops)) == [KeyError, ExceptionGroup]


@cluster_test()
async def test_an_error_of_the_core_within_a_request_stops_the_node(world):
    leader = leader_of(world)
    with pytest.raises(ZeroDivisionError):
        leader.node.request(META_GROUP, lambda raft, now: 1 / 0)
    assert (await leader.death()).subgroup(ZeroDivisionError)


@pytest.mark.medium
@pytest.mark.real
async def test_an_error_in_an_operators_snapshot_read_fails_only_that_request(tmp_path, monkeypatch):
    monkeypatch.delenv(STRICT_VARIABLE)
    async with member(tmp_path) as server, grpc.aio.insecure_channel(server.advertised) as channel:
        monkeypatch.setattr(server.node.snapshot_source, "read_piece", AsyncMock(side_effect=OverflowError))
        assert (
            await channel.unary_unary("/raftlog.pb.Admin/ReadSnapshot")(b"").code()
            is grpc.StatusCode.INTERNAL
        )
        assert await channel.unary_unary("/raftlog.pb.Admin/Status")(b"").code() is grpc.StatusCode.OK
        assert server._context.internal_errors.counts["admin"] == 1
