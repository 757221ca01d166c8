"""Kafka requests while a record group elects a leader or lags behind its home, in virtual time."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftlog.core.entry import Command
from raftlog.machine.calls import encode_call
from raftlog.server.access import Access, AccessRole, Permit
from raftlog.server.access.caller import Caller
from statemachines.topics import Topics
from statemachines.topics.consumer_groups import Committed, Reader
from statemachines.topics.errors import Code
from statemachines.topics.instructions import Delivery
from statemachines.topics.kafka.group_requests import GroupRequests
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.record_requests import RecordRequests
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.transaction_requests import TransactionAdmin
from statemachines.topics.messages import Commit
from statemachines.topics.outboxes import Leader, transaction_subject
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.transactions import Claim
from tests.integration.spreading.copier import TRANSACTIONAL, running
from tests.raftlog.server.services.gateways import own_node_at
from tests.statemachines.topics.kafka.support import FETCH
from tests.statemachines.topics.raw_client import through_wire
from tests.statemachines.topics.record_batches import batch
from tests.support.cluster import cluster_test, leader_of, run_cluster
from tests.support.placement import add_attached, group_leader, hosts_of

pytestmark = pytest.mark.medium


@asynccontextmanager
async def record_leader(world):
    """Yield the routing of the node that leads all partitions of `t`, and a producer's claim."""
    (group,) = await add_attached(world, "topics", RecordGroup, 1, replicas=2)
    routing = Routing(own_node_at(world, group_leader(world, group), 0))
    async with running(routing.leadership.run(lambda place: None)):
        await asyncio.sleep(2)
        await routing.node.call(0, Topics.create, "t", 8, {})
        await routing.courier.wait_for("t")
        begun = await routing.node.call(0, Topics.init_transactions, Claim("till", -1, -1), 60_000)
        assert routing.leadership.serves(1)
        yield routing, Claim("till", begun.producer, begun.epoch)


async def produce(routing, data, partitions, id=None):
    topics = [{"name": "t", "partitions": [{"partition": at, "records": data} for at in range(partitions)]}]
    handle = RecordRequests(routing, ChangeNotifier()).producer_handler()
    response = await handle({"version": 12, "transactional_id": id, "topics": topics})
    return [part.get("error", Code.NONE) for part in response["topics"][0]["partitions"]]


@cluster_test(machine=Topics)
async def test_a_batch_that_arrives_just_before_the_election_can_be_retried(world, monkeypatch):
    async with record_leader(world) as (routing, claim):
        before_election = iter([False])
        monkeypatch.setattr(routing.leadership, "serves", lambda log: next(before_election, True))
        data = batch(b"x", producer=claim.producer, epoch=claim.epoch, sequence=0, attributes=TRANSACTIONAL)
        assert await produce(routing, data, 1, claim.id) == [Code.NOT_LEADER_OR_FOLLOWER]
        assert await produce(routing, data, 1, claim.id) == [Code.NONE]


@cluster_test(machine=Topics)
async def test_a_transaction_is_complete_only_once_its_markers_are_written(world):
    async def shown():
        (described,) = (await admin.describe({"ids": ["till"]}))["transactions"]
        listed = await admin.list({"states": [described["state"]], "producers": [], "longer_ms": -1})
        assert [each["state"] for each in listed["transactions"]] == [described["state"]]
        return described["state"], described["topics"]

    async with record_leader(world) as (_, claim):
        home = Routing(own_node_at(world, leader_of(world), 0))
        admin = TransactionAdmin(home)
        for count, outcome in enumerate(("Commit", "Abort")):
            await home.node.call(0, Topics.add_to_transaction, claim, [("t", 7)], None)
            await home.node.call(0, Topics.end_transaction, claim, count, commit=outcome == "Commit")
            assert await shown() == (f"Prepare{outcome}", [{"name": "t", "partitions": [7]}])
            await asyncio.sleep(1)
            for longer_ms, found in (500, 1), (5000, 0):
                listed = await admin.list({"states": [], "producers": [], "longer_ms": longer_ms})
                assert len(listed["transactions"]) == found
            await home.courier.wait_for(transaction_subject(claim.id))
            assert await shown() == (f"Complete{outcome}", [])


@cluster_test(machine=Topics)
async def test_a_backlog_in_one_group_does_not_starve_another(world):
    groups = await add_attached(world, "topics", RecordGroup, 4, replicas=3)
    await asyncio.sleep(5)
    leaders = dict.fromkeys(group_leader(world, group) for group in groups)
    routings = [Routing(own_node_at(world, leader, 0)) for leader in leaders]
    async with running(*(routing.leadership.run(lambda place: None) for routing in routings)):
        await asyncio.sleep(2)
        routing = max(routings, key=lambda each: sum(map(each.leadership.serves, range(1, 5))))
        await routing.node.call(0, Topics.create, "t", 8, {})
        await routing.courier.wait_for("t")
        for _ in range(20):
            codes = await produce(routing, batch(b"x"), 8)
        # The idle partition shares its group with the busy partition, and clients never move it to the back.
        idle, waiting = [at for at, code in enumerate(codes) if code == Code.NONE][:2]
        offsets = {idle: 20, waiting: 0, idle + 4: 0}
        for _ in range(19):
            parts = [{"partition": at, "offset": offset, "max_bytes": 1} for at, offset in offsets.items()]
            request = {"max_bytes": 1, "session_epoch": -1, "topics": [{"name": "t", "partitions": parts}]}
            response = await RecordRequests(routing, ChangeNotifier()).fetch(through_wire(FETCH, 11, request))
            for part in response["topics"][0]["partitions"]:
                offsets[part["partition"]] += bool(part["records"])
        assert offsets[waiting] > 0


@cluster_test(machine=Topics)
async def test_a_transaction_whose_producer_id_changes_is_not_complete_early(world, monkeypatch):
    monkeypatch.setattr("statemachines.topics.transactions._LAST_EPOCH", 0)
    async with record_leader(world) as (_, claim):
        home = Routing(own_node_at(world, leader_of(world), 0))
        await home.node.call(0, Topics.add_to_transaction, claim, [("t", 7)], None)
        ended = await home.node.call(0, Topics.end_transaction, claim, 0, commit=True, renew=True)
        assert ended.producer != claim.producer
        for state in "PrepareCommit", "CompleteCommit":
            with monkeypatch.context() as patch:  # the list of groups may also lag behind the home
                patch.setattr(type(home.node), "attached_groups", 0)
                (described,) = (await TransactionAdmin(home).describe({"ids": ["till"]}))["transactions"]
            assert described["state"] == state
            await home.courier.wait_for(transaction_subject(claim.id))


@pytest.mark.parametrize("level", [9, 10])
def test_an_undelivered_marker_delays_only_the_offsets_of_its_transaction(level):
    async def scenario(world):
        async def fetch(*partitions, stable):
            topics = [{"name": "t", "partitions": partitions}] if partitions else None
            request = {"version": 7, "group": "g", "topics": topics, "stable": stable}
            response = await GroupRequests(home, ChangeNotifier()).committed(request)
            return response.get("error") or [
                part.get("error") or part["offset"] for part in response["topics"][0]["partitions"]
            ]

        async with record_leader(world) as (_, claim):
            await asyncio.sleep(15)  # the home moves to its final leader
            home = Routing(own_node_at(world, leader_of(world), 0))
            plain, held = ([Commit("t", at, Committed(500 + at, -1, ""))] for at in (0, 1))
            await home.node.call(0, Topics.commit, "g", "", -1, None, plain)
            await home.node.call(0, Topics.add_to_transaction, claim, [("t", 7)], "g")
            await home.node.call(0, Topics.commit_in_transaction, claim, 0, Reader("g", "", -1, None), held)
            holder = next(host for host in hosts_of(world, 1) if host is not leader_of(world))
            world.network.isolate(holder.name, [host.name for host in world.hosts if host is not holder])
            await home.node.call(0, Topics.end_transaction, claim, 0, commit=True)
            loading, unstable = Code.COORDINATOR_LOAD_IN_PROGRESS, Code.UNSTABLE_OFFSET_COMMIT
            assert await fetch(0, stable=False) == ([500] if level == 10 else loading)
            assert await fetch(stable=True) == [500 if level == 10 else unstable, unstable]
            assert await fetch(1, stable=False) == loading
            world.network.heal()
            await asyncio.sleep(5)
            assert await fetch(0, 1, stable=True) == [500, 501]

    run_cluster(scenario, machine=Topics, level=level)


@pytest.mark.parametrize("role", ["write", "write:topics", "admin"])
@cluster_test(machine=Topics)
async def test_only_administrators_may_send_the_commands_of_delivery(world, tmp_path, role):
    (records,) = await add_attached(world, "topics", RecordGroup, 1, replicas=3)
    await asyncio.sleep(2)
    (path := tmp_path / "access.toml").write_text(f'["{role}"]\nnames = ["shop"]\n')
    permit = Permit(Access(path), Caller(frozenset({"shop"})))
    dispatcher = leader_of(world).server.context.dispatcher
    for group, body in (
        (0, encode_call(Topics.announce_leader, 1, Leader(), {})),
        (0, encode_call(Topics.confirm_instructions, {})),
        (0, encode_call(Topics.begin_checkpoint)),
        (0, b"\x92\xb0begin_checkpoint\xa1\xff"),  # with an extra argument that is not UTF-8
        (records, encode_call(RecordGroup.follow, Delivery(0, []))),
    ):
        error = dispatcher.rejection(group, AccessRole.WRITE, body, permit)
        assert error is None if role == "admin" else "needs the role admin" in str(error)
        commands = [Command(0, 0, 0, 1, 1, each) for each in (encode_call(Topics.expire), body)]
        rejected = dispatcher.rejections(group, AccessRole.WRITE, commands, permit, 100)
        assert list(rejected) == ([] if role == "admin" else [1])
