"""Real servers with TLS and an access list, whose only HTTP port is on a node that often lacks the replica."""

import json
import ssl

import pytest

from raftlog import shard_of_key
from raftlog.machine.routing.naming import spec_of_class
from raftlog.pb import client_pb2 as pb
from raftlog.transport.client.grpc_link import GrpcDialer
from raftlog.transport.tls import TlsFiles
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from statemachines.sql import Sql
from statemachines.topics import Topics
from tests.integration.placement.real_nodes import at_leader, move_all, next_event, post, two_nodes
from tests.raftlog.server.access.support import client_of, http_of
from tests.raftlog.server.console.browser import browser, needs_browser
from tests.raftlog.server.front_end.support import port_of
from tests.support.servers import HERE, member_of_all

pytestmark = [pytest.mark.real, pytest.mark.medium, pytest.mark.asyncio]


async def test_callers_keep_their_identity_and_their_streams_while_a_replica_moves(tmp_path):
    async with (
        two_nodes(tmp_path, {"store": (KeyValue, 0)}) as (entry, holder),
        http_of(entry, tmp_path, "ada") as ada,
        http_of(entry, tmp_path, "bob") as bob,
        client_of(holder, tmp_path, "ada") as client,
        ada.get("/v1/events") as events,
    ):

        async def unary(caller):
            call = pb.JsonCall(method="increment", words=[b"n"], idempotency_key="once")
            dialer, request = (
                GrpcDialer(tls=TlsFiles(tmp_path / "ca.pem", token=caller)),
                pb.CallRequest(json=call),
            )
            reply = await dialer.call(
                entry.advertised, "/raftlog.pb.Log/Call", request.SerializeToString(), timeout=60
            )
            return int(pb.CallReply.FromString(reply).result_json)

        async def by_http(http, key="over HTTP"):
            return (await post(http, "/v1/increment", once=key, key="n"))["result"]

        assert await client.options(idempotency_key="once").call(KeyValue.increment, "n") == 1
        assert [await unary("ada"), await unary("bob"), await by_http(ada), await by_http(bob)] == [
            1,
            2,
            3,
            4,
        ]
        assert [json.loads((await next_event(events))["data"])["value"] for _ in range(4)] == list("1234")
        assert [await by_http(ada, "once"), await by_http(bob, "once")] == [1, 2]
        await move_all(holder, entry)
        assert [await unary("ada"), await unary("bob"), await by_http(ada), await by_http(bob)] == [
            1,
            2,
            3,
            4,
        ]
        assert [await by_http(ada, "once"), await by_http(bob, "once")] == [1, 2]
        await post(ada, "/v1/increment", key="n")
        assert json.loads((await next_event(events))["data"])["value"] == "5"


def changed_keys(event):
    return [change["key"] for change in json.loads(event["data"])["changes"]]


async def test_http_routes_calls_to_shards(tmp_path):
    keys = [f"app/{letter}" for letter in "abcdef"]
    shards = [shard_of_key(key, 3) for key in keys]
    async with (
        two_nodes(tmp_path, {"store": (KeyValue, 3)}) as (entry, holder),
        http_of(entry, tmp_path, "ada") as ada,
        http_of(entry, tmp_path, "guest") as guest,
    ):
        for key, shard in zip(keys, shards, strict=True):
            index = (await ada.put(f"/kv/{key}", data=key)).headers["Raftlog-Index"]
            assert 0 < int(index) <= holder.node.applied(1 + shard)
            assert await (await guest.get(f"/kv/{key}?level=at-least:{index}")).text() == key
        listing = await (await guest.get("/kv?prefix=app/&limit=4")).json()
        assert [entry["key"] for entry in listing["entries"]] == keys[:4]
        assert (await guest.get("/kv?prefix=app/&level=at-least:3")).status == 400
        counts = [shards.count(shard) for shard in range(3)]
        assert await post(guest, "/v1/all-shards/count", prefix="app/") == {"result": counts}
        assert await post(guest, "/machines/store.1/v1/count", prefix="app/") == {"result": counts[1]}
        await post(guest, "/machines/store.1/v1/count", 403)
        await post(guest, "/v1/all-shards/count", 403)
        await post(ada, "/v1/all-shards/put", 400, key="k", value="v")
        await post(ada, f"/machines/store.{(shards[0] + 1) % 3}/v1/get", 400, key=keys[0])
        rejected = await post(
            ada, "/v1/txn", 400, conditions=[], then=[{"type": "delete", "key": key} for key in keys]
        )
        assert "different shards" in rejected["message"]
        assert "/v1/all-shards/delete_prefix" in await (await ada.delete("/kv?prefix=app/")).text()
        paths = (await (await ada.get("/v1/openapi.json")).json())["paths"]
        assert {path.split("/")[2] for path in paths} == {"store"}
        assert "/machines/store/v1/all-shards/count" in paths
        assert "Keys: 6" in str(await post(ada, "/console/view?machine=store"))
        assert f"Keys: {counts[1]}" in str(await post(ada, "/console/view?machine=store.1"))

        # The id of each event resumes all shards, even in the middle of one shard's batch.
        seen, resume = [], {}
        for _ in keys:
            async with guest.get("/v1/events?prefix=app/", headers=resume) as events:
                event = await next_event(events)
            seen.append(json.loads(event["data"])["key"])
            resume = {"Last-Event-ID": event["id"]}
        assert sorted(seen) == keys
        async with guest.get("/kv-watch?prefix=app/") as watch:
            reset, values, ready = [await next_event(watch) for _ in range(3)]
            assert (reset["event"], changed_keys(values), ready["event"]) == ("reset", keys, "ready")
            for key in keys:
                await ada.put(f"/kv/{key}", data="new")
                assert changed_keys(await next_event(watch)) == [key]

        # A command that only some shards have run is never reported as rejected.
        await post(ada, "/v1/put", once="taken", key=keys[0], value="")
        partly = await post(ada, "/v1/all-shards/delete_prefix", 504, once="taken", prefix="app/")
        assert [shard.get("result") for shard in partly["fields"]["shards"]] == [
            None if shard == shards[0] else count for shard, count in enumerate(counts)
        ]


async def test_kafka_and_rqlite_clients_start_at_a_node_without_the_replica(tmp_path):
    import aiokafka

    async with (
        two_nodes(tmp_path, {"sql": (Sql, 0), "topics": (Topics, 0)}) as (entry, holder),
        http_of(entry, tmp_path, "admin") as http,
        aiokafka.AIOKafkaProducer(
            bootstrap_servers=f"127.0.0.1:{port_of(entry)}",
            enable_idempotence=True,
            security_protocol="SASL_SSL",
            sasl_plain_username="admin",
            sasl_plain_password="admin",
            ssl_context=ssl.create_default_context(cafile=tmp_path / "ca.pem"),
        ) as producer,
    ):
        assert (await producer.send_and_wait("orders", b"first")).offset == 0
        assert (await http.post("/db/execute", json=["create table t as select 7 as n"])).status == 200
        assert (await (await http.get("/db/query?q=select n from t")).json())["results"][0]["values"] == [[7]]
        await move_all(holder, entry)
        assert (await producer.send_and_wait("orders", b"second")).offset == 1


@needs_browser
async def test_the_console_has_one_tab_for_all_shards(tmp_path):
    async with member_of_all(tmp_path, Counter, {}, http=HERE) as server, browser() as page:
        await at_leader([server], "add", "store", spec_of_class(KeyValue), KeyValue, shards=2, replicas=1)
        async with server.client(deadline=60) as client:
            await client.call(KeyValue.put, "color", b"red")
        await page.go(f"http://{server.http_address}/#/store")
        await page.shows("Keys: 1")
        await page.until(
            "[...document.querySelectorAll('nav a')].map(a => a.text).join() == 'Cluster,counter,store'"
        )
        await page.run(f"shard.value = 'store.{1 - shard_of_key('color', 2)}'; shard.onchange()")
        await page.shows("Keys: 0")
        assert not page.errors
