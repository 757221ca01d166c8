"""What operators see of record groups: in the status, the metrics, the list of topics and the console."""

import asyncio
import json
from contextlib import AsyncExitStack

import aiohttp
import msgspec
import pytest

from raftlog import Client
from raftlog.admin import Operator, StatusReply
from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.certificates import Authority
from raftlog.admin.reports.record_groups import known_record_groups, record_group_warnings
from raftlog.client.cluster_file import reserve_ports
from raftlog.machine.routing.naming import spec_of_class
from raftlog.server import Address, Server
from raftlog.server.console.page import Given
from raftlog.shards.extension import Shards
from raftlog.transport.tls import TlsFiles
from statemachines.counter import Counter
from statemachines.topics import Topics
from statemachines.topics.outboxes import Leader, RecordGroupView
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.monitor import InstructionAge
from tests.raftlog.server.access.support import client_of, http_of, write_list
from tests.statemachines.topics.record_batches import batch
from tests.support.polling import until
from tests.support.processes import process
from tests.support.servers import HERE, STEADY, member_of_all, options, serving


def test_the_age_is_that_of_the_oldest_unconfirmed_instruction():
    age = InstructionAge()
    progress = (1, 0), (2, 0), (3, 0), (4, 2), (5, 4), (5, 4), (5, 5), (6, 5)
    views = [
        RecordGroupView(Leader(), issued, done, issued - done, is_restoring=False)
        for issued, done in progress
    ]
    assert [age.measure(view, now) for now, view in enumerate(views)] == [0, 1, 2, 1, 0, 1, 0, 0]


def test_a_restarted_node_hides_no_warning():
    fresh = [{"name": f"t.{log}", "leader": "n1", "undelivered": 1} for log in (1, 2, 3)]
    old = [{**fresh[0], "undelivered_seconds": 30, "bytes": 0}, {"name": "t.2", "leaderless_seconds": 40}]
    groups = known_record_groups([StatusReply(record_groups=fresh), StatusReply(record_groups=old)])
    assert [(group.leader, group.bytes) for group in groups] == [("n1", 0), (None, None), ("n1", None)]
    assert [warning.partition(",")[0] for warning in record_group_warnings(groups)] == [
        "record group t.1 has lacked instructions for 30 s",
        "record group t.2 has had no announced leader for 40 s",
    ]


@pytest.mark.real
@pytest.mark.accept
async def test_a_node_without_a_replica_shows_running_and_dead_record_groups(tmp_path):
    ports = reserve_ports(6)
    addresses = [f"127.0.0.1:{port}" for port in ports[:3]]

    async def run(*words):
        done = await asyncio.to_thread(process, *words, "--node", addresses[0])
        assert done.code == 0, done
        return done

    async def groups_when(condition):
        async def check():
            groups = known_record_groups((await operator.statuses(addresses)).values())
            return len(groups) == 3 and all(map(condition, groups)) and groups

        return await until(check, 60, interval=0.2)

    async def shown(machine="bus", **parameters):
        async with http.post(f"/console/view?machine={machine}", json={"parameters": parameters}) as response:
            blocks = (await response.json())["blocks"]
        rows = [" ".join(cell["text"] for cell in row) for block in blocks for row in block.get("rows", ())]
        return "\n".join([*rows, *(block.get("text", "") for block in blocks)])

    async with AsyncExitStack() as stack, AsyncExitStack() as third:
        servers = []
        for at, owner in enumerate((stack, stack, third)):
            served = options(
                tmp_path / f"n{at + 1}",
                Topics,
                name=f"n{at + 1}",
                machine_name="bus",
                listen=Address("127.0.0.1", ports[at]),
                front_end=Address("127.0.0.1", ports[3 + at]),
                http=HERE,
                initial=InitialCluster(tuple(addresses), 3),
                settings=STEADY,
                drain_seconds=0.5,
            )
            servers.append(await owner.enter_async_context(Server(served)))
        await asyncio.gather(*map(serving, addresses))
        operator = await stack.enter_async_context(Operator())
        client = await stack.enter_async_context(Client(addresses))
        http = await stack.enter_async_context(aiohttp.ClientSession(f"http://{servers[0].http_address}"))
        await run("topics", "spread", "--shards", "3", "--replicas", "1")
        await groups_when(lambda group: group.leader)
        await client.call(Topics.create, "orders", 3, {})
        groups = await groups_when(lambda group: group.partitions and not group.undelivered)
        [topic], data = await client.call(Topics.topics), batch(b"tea", b"milk")
        for at, group in enumerate(groups):
            await client.machine(group.name).call(RecordGroup.append, "orders", at, data)
        await client.call(Topics.reset_offsets, "billing", "orders", topic.born, {0: 1, 1: 1, 2: 1})
        [(far, name)] = [(at, group.name) for at, group in enumerate(groups) if group.nodes == ("n3",)]

        assert f"orders 3 6 {3 * len(data)}\nbilling empty 0 orders 3" in await shown()
        page = await shown(topic="orders", partition=str(far))
        assert f"{far} 0 2 {len(data)} {name} n3 n3" in page
        assert "milk" in page
        assert f"orders {far} 0 2 {len(data)}" in await shown(name)
        assert (await shown(topic="orders", value="ilk")).count("milk") == 3
        [listed] = json.loads((await run("topics", "list", "--json")).out)
        assert (listed["records"], listed["bytes"]) == (6, 3 * len(data))

        await third.aclose()
        await client.call(Topics.configure, "orders", {"retention.ms": "-1"})
        await groups_when(
            lambda group: group.name != name or (group.undelivered_seconds and not group.leader)
        )
        overview, found, listing, status = await asyncio.gather(
            shown(),
            shown(topic="orders", value="ilk"),
            run("topics", "list", "--partitions", "--timeout", "4"),
            asyncio.to_thread(process, "status", addresses[0]),
        )
        assert "orders 3 unknown unknown\nbilling empty 0 orders unknown" in overview
        assert f"The partitions in {name} are unavailable" in overview
        assert found.count("milk") == 2
        assert f"orders {far} unknown unknown {name} none n3" in " ".join(listing.out.split())
        assert listing.out.count(f"{len(data)} bytes") == 2
        assert name in listing.err
        assert f"record group {name}: 1 partition, unknown size, no announced leader" in status.out
        async with http.get("/metrics") as response:
            assert f'raftlog_record_group_undelivered{{name="{name}"}} 1.0' in await response.text()


@pytest.mark.real
@pytest.mark.slow
async def test_the_roles_of_the_home_apply_in_the_console(tmp_path):
    Authority(tmp_path).certify_node("n1", (), days=1)
    roles = {"admin": ["admin"], "ada": ["read:bus", "write:bus/group:own"], "guest": ["read:counter"]}
    write_list(tmp_path, roles)
    tls = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key", token="admin")
    more = {
        "tls": tls,
        "access": tmp_path / "access.toml",
        "http": HERE,
        "front_end": HERE,
        "drain_seconds": 0.1,
    }
    async with (
        member_of_all(tmp_path / "n1", Counter, {"bus": Topics}, **more) as server,
        client_of(server, tmp_path, "admin") as client,
        http_of(server, tmp_path, "ada") as ada,
        http_of(server, tmp_path, "guest") as guest,
    ):

        async def post(http, action, **body):
            async with http.post(f"/console/{action}?machine=bus", json=body) as response:
                return response.status, await response.text()

        await server.node.extension(Shards).placer.attach(
            "bus", spec_of_class(RecordGroup), RecordGroup, 1, replicas=1
        )
        await until(lambda: client.call(Topics.record_groups), 60, interval=0.1)
        await client.call(Topics.create, "orders", 1, {})
        await until(lambda: client.machine("bus.1").call(RecordGroup.partition_views), 60, interval=0.1)
        await client.machine("bus.1").call(RecordGroup.append, "orders", 0, batch(b"milk"))
        search = {"topic": "orders", "value": "ilk"}
        assert "milk" in (await post(ada, "view", parameters=search))[1]
        assert (await post(guest, "view", parameters=search))[0] == 403
        [topic] = await client.call(Topics.topics)
        for group, status in ("own", 200), ("other", 403):
            arguments = {"group": group, "topic": "orders", "born": topic.born, "offsets": {0: 1}}
            given = msgspec.json.encode(Given.of(Topics.reset_offsets, arguments)).decode()
            assert (await post(ada, "call", method="reset_offsets", given=given))[0] == status
        assert [group.name for group in await client.call(Topics.groups)] == ["own"]
