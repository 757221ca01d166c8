"""The entrances of real servers follow a split or a first placement that moves the keys to another node."""

import asyncio
import json
from contextlib import asynccontextmanager
from io import BytesIO
from itertools import count

import aiohttp
import pytest

from raftlog import BlockingClient, CallError, Client
from raftlog.core.membership import Member, Membership
from raftlog.core.placement import PlacementChange
from raftlog.core.settings import Settings
from raftlog.core.versions import LEVEL
from raftlog.pb import client_pb2 as pb
from raftlog.server import Server
from raftlog.server.front_end.own_node import OwnNode
from raftlog.transport.client.grpc_link import GrpcDialer
from statemachines.kv import KeyValue
from statemachines.kv.cli.export_file import Record
from statemachines.kv.cli.transfer import Import, StoreExport
from statemachines.sql import Sql
from statemachines.topics import Topics
from tests.integration.placement.real_nodes import at_leader, move_all, post, split
from tests.raftlog.server.front_end.support import port_of
from tests.support.polling import until
from tests.support.servers import CLUSTER, HERE, options

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.asyncio]


@asynccontextmanager
async def two_nodes(directory, **shared):
    """Yield a server that gets no placed replicas, the other server, and an HTTP session with the first."""
    shared |= {"machine": KeyValue, "drain_seconds": 0.1, "settings": Settings()}
    async with (
        Server(options(directory / "holder", name="holder", **shared)) as holder,
        Server(options(directory / "entry", name="entry", http=HERE, **shared)) as entry,
        aiohttp.ClientSession(f"http://{entry.http_address}") as http,
    ):
        servers = sorted((entry, holder), key=lambda server: server.node_id)
        members = [Member(s.node_id, s.options.name, s.advertised, s.advertised) for s in servers]
        for server in servers:
            await server.initialise(CLUSTER, Membership.of_voters(members))
        await until(lambda: all(s.node.status().membership.versions.level == LEVEL for s in servers))
        yield entry, holder, http


async def test_every_entrance_counts_exactly_while_the_first_state_machine_is_split_twice(tmp_path):
    async with (
        two_nodes(tmp_path) as (entry, holder, http),
        Client([entry.advertised], deadline=60) as client,
    ):
        await move_all(entry, holder)
        name, dialer = entry.node.machines.first_machine.name, GrpcDialer()
        own_node = OwnNode(entry._context, lambda: entry.node, HERE)
        keys = count(1 << 32)
        records = [Record(f"file/{number:02}", b"v") for number in range(20)]

        async def unary(once="", **fields):
            request = pb.CallRequest(
                json=pb.JsonCall(idempotency_key=once or str(next(keys)), **fields)
            ).SerializeToString()
            reply = pb.CallReply(outcome=pb.OUTCOME_UNKNOWN)
            # Without a session, any election can cost a call.
            while reply.outcome == pb.OUTCOME_UNKNOWN or (reply.may_retry and "lead" in reply.reason):
                reply = pb.CallReply.FromString(
                    await dialer.call(entry.advertised, "/raftlog.pb.Log/Call", request, timeout=60)
                )
            assert reply.outcome == pb.OUTCOME_OK, reply
            return json.loads(reply.result_json)

        async def by_http(number):
            for _ in range(2):
                assert await post(http, "/v1/increment?timeout=60", once=str(number), key="http") == {
                    "result": number
                }
            assert await post(http, "/v1/count?timeout=60", prefix="http") == {"result": 1}

        async def by_unary(number):
            assert await unary(method="increment", words=[b"unary"]) == number
            assert await unary(method="count", words=[b"unary"]) == 1

        async def by_own_node(number):
            try:
                version = await own_node.call(0, KeyValue.put, f"own/{number}", b"")
                assert (await own_node.call(0, KeyValue.get, f"own/{number}")).version == version
            except CallError as error:
                if "lead" not in str(error):
                    raise

        async def by_blocking(number):
            assert await asyncio.to_thread(blocking.call, KeyValue.increment, "blocking") == number

        async def by_file(number):
            await asyncio.to_thread(Import(records, BytesIO()).write, blocking)
            await (export := StoreExport("file/", BytesIO())).read(client, lambda keys: None)
            assert list(export.records()) == records
            if not first_split.done():
                deleted = await client.call_all_shards(KeyValue.delete_prefix, "file/")
            elif number % 2:
                deleted = await unary(method="delete_prefix", words=[b"file/"], all_shards=True)
            else:
                deleted = (await post(http, "/v1/all-shards/delete_prefix?timeout=60", prefix="file/"))[
                    "result"
                ]
            assert sum(deleted) == len(records)

        async def delete_once():
            assert await post(http, "/v1/delete_prefix?timeout=60", once="early", prefix="early") == {
                "result": 1
            }
            assert await unary("early", method="delete_prefix", words=[b"early"]) == 1

        async def repeat(step):
            for number in count(1):
                is_last = has_ended.is_set()
                await step(number)
                if is_last:
                    return
                await asyncio.sleep(0.1)

        has_ended, blocking = asyncio.Event(), BlockingClient([entry.advertised], deadline=60)
        await asyncio.to_thread(blocking.__enter__)
        try:
            await client.call(KeyValue.put, "early", b"")
            await delete_once()
            async with asyncio.TaskGroup() as tasks:
                first_split = tasks.create_task(split((entry, holder), name, 2))
                for step in (by_http, by_unary, by_own_node, by_blocking, by_file):
                    tasks.create_task(repeat(step))
                await first_split
                await split((entry, holder), name, 4)
                has_ended.set()
            await delete_once()
            rejected = await post(http, "/v1/delete_prefix?timeout=60", 400, once="late", prefix="early")
            assert rejected["applied"] == "no"
        finally:
            await asyncio.to_thread(blocking.close)
            await dialer.close()
        async with http.get("/kv/http") as value, http.get("/v1/openapi.json") as document:
            assert value.status == 200
            assert {"/v1/put", "/v1/all-shards/count"} <= set((await document.json())["paths"])
            assert f"{name}~" not in await document.text()
        assert "~" not in str(await post(http, "/machines/other/v1/count", 404))


async def test_kafka_and_rqlite_clients_continue_after_a_first_placement(tmp_path):
    import aiokafka

    machines = {"sql": Sql, "topics": Topics}
    async with two_nodes(tmp_path, further_machines=machines, front_end=HERE) as (entry, holder, http):
        await until(lambda: len(entry.node.groups()) == 3 and entry.node.knows_all_machines, 60)
        async with aiokafka.AIOKafkaProducer(
            bootstrap_servers=f"127.0.0.1:{port_of(entry)}", enable_idempotence=True
        ) as producer:
            assert (await producer.send_and_wait("orders", b"first")).offset == 0
            assert (await http.post("/db/execute", json=["create table t as select 7 as n"])).status == 200
            for name in machines:
                await at_leader((entry, holder), "change", PlacementChange(machine=name, replicas=1))
            await move_all(entry, holder)
            assert (await producer.send_and_wait("orders", b"second")).offset == 1
            assert (await (await http.get("/db/query?q=select n from t")).json())["results"][0]["values"] == [
                [7]
            ]
