"""When another node begins to coordinate a Kafka consumer group, it continues, and the former one answers nothing
stale."""

import asyncio
from contextlib import nullcontext

from raftlog import CallFailed, encode_call
from raftlog.extend import decode_result
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import is_query
from raftlog.machine.result import Refusal
from statemachines.topics import Topics
from statemachines.topics.errors import Code
from statemachines.topics.kafka import group_requests
from statemachines.topics.kafka.group_requests import Caller, GroupRequests
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.routing import Routing
from tests.statemachines.topics.raw_client import through_wire
from tests.support.logs import Log, sessionless


class Replica:
    """A node of a cluster with one log; it applies nothing of others' before it must."""

    machine_id, attached_groups, is_local = 0, 0, True
    unchecked = nullcontext

    def __init__(self, id, log):
        self.id, self._log, self._applier = id, log, Applier(Topics)
        self.thinks_leads = self.term_ = 0
        self.reaches_majority = True
        self.group_requests = GroupRequests(Routing(self), ChangeNotifier())

    def leader(self, group):
        return self.thinks_leads

    def term(self, group):
        return self.term_

    def members(self, group):
        return (1, 2)

    def log(self, text, **fields):
        pass

    async def catch_up(self, group):
        if not self.reaches_majority:
            raise CallFailed("read", Refusal("cut off"))
        for entry in self._log.entries[self._applier.applied.index :]:
            self._applier.apply(entry)

    async def call(self, group, method, *args, **kwargs):
        body = encode_call(method, *args, **kwargs)
        if is_query(method):
            return decode_result(method, self._applier.query(body))
        await self.catch_up(group)
        return decode_result(method, self._applier.apply(self._log.entry(sessionless(body)))[0])


CALLER = Caller("c", "h", lambda: False)
KEYS = {"join": 11, "sync": 14, "heartbeat": 12, "commit": 8, "committed": 9}


async def ask(node, method, **message):
    """The answer to a request of version 2 that a client sends to this node."""
    request = {**through_wire(KEYS[method], 2, message), "caller": CALLER}
    answer = await getattr(node.group_requests, method)(request)
    return through_wire(KEYS[method], 2, answer, is_answer=True)


def leads(new, *nodes):
    for each in nodes:
        each.thinks_leads, each.term_ = new.id, new.term_ + 1


async def offset(node):
    answer = await ask(node, "committed", group="g", topics=None)
    return answer["error"] or [part["offset"] for topic in answer["topics"] for part in topic["partitions"]]


async def test_offsets_and_members_survive_a_change_of_coordinator(monkeypatch):
    now = [1_000.0]
    monkeypatch.setattr(group_requests, "loop_time", lambda: now[0])
    log = Log()
    old, new = Replica(1, log), Replica(2, log)
    leads(old, old, new)
    await old.call(0, Topics.create, "t", 1, {})
    joining = {"group": "g", "session_ms": 10_000, "protocol_type": "consumer"}
    joined = await ask(old, "join", **joining, protocols=[{"name": "range"}])
    member = {"group": "g", "member": joined["member"], "generation": joined["generation"]}
    await ask(old, "sync", **member)

    async def commit(node, number):
        parts = [{"partition": 0, "offset": number}]
        await ask(node, "commit", **member, topics=[{"name": "t", "partitions": parts}])

    await commit(old, 7)
    assert await offset(old) == [7]

    await old.group_requests.expire_members()
    leads(new, new)
    await new.group_requests.expire_members()
    assert (await ask(new, "heartbeat", **member))["error"] == Code.NONE, "its time begins anew"
    assert await offset(new) == [7]
    await commit(new, 9)

    old.reaches_majority = False
    assert await offset(old) == Code.NOT_COORDINATOR, "it is cut off, and does not know of the other"
    old.reaches_majority = True
    leads(new, old)
    assert (await ask(old, "heartbeat", **member))["error"] == Code.NOT_COORDINATOR

    now[0] += 60.0
    leads(old, old, new)
    await old.group_requests.expire_members()
    assert (await ask(old, "heartbeat", **member))["error"] == Code.NONE, "the other has heard of it"


async def test_a_join_wakes_no_other_member_until_the_last_has_joined(monkeypatch):
    monkeypatch.setattr(group_requests, "_POLL_SECONDS", 3600)
    monkeypatch.setattr(group_requests, "_FIRST_JOIN_SECONDS", 0)
    node, methods = Replica(1, Log()), []
    leads(node, node)
    call = node.call
    node.call = lambda log, method, *args, **kwargs: (
        methods.append(method) or call(log, method, *args, **kwargs)
    )
    joining = {
        "group": "g",
        "session_ms": 10_000,
        "protocol_type": "consumer",
        "protocols": [{"name": "range"}],
    }
    first = await ask(node, "join", **joining)
    waiting = []
    for _ in range(30):
        waiting.append(asyncio.create_task(ask(node, "join", **joining)))
        for _ in range(5):
            await asyncio.sleep(0)
    assert methods.count(Topics.standing) == 31
    await ask(node, "join", **joining, member=first["member"])
    assert {each["generation"] for each in await asyncio.gather(*waiting)} == {2}


async def test_a_static_member_that_is_replaced_while_it_waits_is_fenced(monkeypatch):
    monkeypatch.setattr(group_requests, "_POLL_SECONDS", 0)
    monkeypatch.setattr(group_requests, "_FIRST_JOIN_SECONDS", 0)
    node = Replica(1, Log())
    leads(node, node)

    def join(instance):
        fields = {"group": "g", "session_ms": 10_000, "protocol_type": "consumer", "instance": instance}
        request = through_wire(KEYS["join"], 5, {**fields, "protocols": [{"name": "range"}]})
        return asyncio.create_task(node.group_requests.join({**request, "caller": CALLER}))

    await join("a")
    old, new = join("b"), join("b")
    assert (await old)["error"] == Code.FENCED_INSTANCE_ID
    await join("a")
    assert (await new)["generation"] == 2
