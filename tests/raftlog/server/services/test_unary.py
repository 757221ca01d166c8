"""Unary calls of a machine: arguments as JSON or encoded, outcomes, and errors."""

import asyncio
import json

import pytest

from raftlog.core.entry import Command
from raftlog.core.ids import ClusterId
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind, Result, refusal
from raftlog.pb import client_pb2 as pb
from raftlog.server.services import CallRefused, Code, Service, ServiceLimits
from raftlog.testing.loop import run
from tests.raftlog.client.fake_cluster import FakeNode, Log, Register, refuse
from tests.raftlog.server.unary_calls import json_request
from tests.support.cluster import SimulatedCluster, cluster_test, leader_of, node_of
from tests.support.varied import Store

pytestmark = pytest.mark.virtual_time


def ask(
    request: pb.CallRequest | bytes, node: FakeNode | None = None, limits: ServiceLimits | None = None
) -> pb.CallReply:
    """Make one call."""
    service = Service(node or FakeNode(Log(), "a"), machine=Register, limits=limits)
    sent = request if isinstance(request, bytes) else request.SerializeToString()
    return pb.CallReply.FromString(run(service.call(sent)))


def test_methods_are_called_by_name_with_json_arguments() -> None:
    node = FakeNode(Log(), "a")
    reply = ask(json_request("add", '{"name": "x"}'), node)
    assert (reply.outcome, json.loads(reply.result_json), reply.index) == (pb.OUTCOME_OK, 1, 1)
    reply = ask(json_request("has", '{"name": "x"}'), node)
    assert (reply.outcome, json.loads(reply.result_json)) == (pb.OUTCOME_OK, True)
    reply = ask(json_request("count", level="local"), node)
    assert (reply.outcome, json.loads(reply.result_json)) == (pb.OUTCOME_OK, 1)
    assert len(node.batches) == 1, "a query must not enter the log"


def test_encoded_bodies_are_passed_on_unchanged() -> None:
    reply = ask(pb.CallRequest(body=Register.add.call.encode("x")))
    assert (reply.outcome, reply.body, reply.result_json) == (pb.OUTCOME_OK, b"\x01", "")
    reply = ask(pb.CallRequest(body=Register.count.call.encode(), query=True))
    assert (reply.outcome, reply.body) == (pb.OUTCOME_OK, b"\x00")


def test_only_a_declared_error_has_the_outcome_error() -> None:
    reply = ask(json_request("add", '{"name": "taken"}'))
    assert reply.outcome == pb.OUTCOME_ERROR
    assert json.loads(reply.result_json) == {"type": "Taken", "fields": {"by": "taken"}}
    reply = ask(json_request("add", '{"name": "break"}'))
    assert reply.outcome == pb.OUTCOME_FAULT
    assert "broke" in reply.reason


def test_an_answer_larger_than_a_message_reports_that_the_command_happened() -> None:
    node = FakeNode(Log(), "a")
    limits = ServiceLimits(command_bytes=100, frame_bytes=2_000)
    for result, outcome in (
        (Result(Kind.OK, bytes(1_950)), pb.OUTCOME_OK),
        (Result(Kind.OK, bytes(2_000)), pb.OUTCOME_FAULT),
    ):
        node.intercept = refuse(result)
        reply = ask(pb.CallRequest(body=Register.add.call.encode("x")), node, limits)
        assert reply.outcome == outcome
        assert ("it happened" in reply.reason) == (outcome == pb.OUTCOME_FAULT)


KINDS = [
    (refusal(Kind.FAILED, "no leader", leader="b:1"), pb.OUTCOME_FAILED, "no leader"),
    (refusal(Kind.UNKNOWN, "left office"), pb.OUTCOME_UNKNOWN, "left office"),
    (refusal(Kind.BAD_COMMAND, "no such method"), pb.OUTCOME_FAILED, "no such method"),
    (Result(Kind.SESSION_EXPIRED), pb.OUTCOME_UNKNOWN, "session"),
    (Result(Kind.ANSWER_GONE), pb.OUTCOME_UNKNOWN, "no longer kept"),
    (Result(Kind.SKIPPED), pb.OUTCOME_FAILED, "voted"),
    (Result(Kind.OUT_OF_ORDER, b"\x03"), pb.OUTCOME_FAILED, "session"),
]


@pytest.mark.parametrize("named", [True, False])
@pytest.mark.parametrize("result, outcome, message", KINDS, ids=[kind[0].kind.name for kind in KINDS])
def test_every_kind_of_result_has_its_outcome_and_a_sentence(
    result: Result, outcome: int, message: str, named: bool
) -> None:
    node = FakeNode(Log(), "a")
    node.intercept = refuse(result)
    body = Register.add.call.encode("x")
    request = json_request("add", '{"name": "x"}') if named else pb.CallRequest(body=body)
    reply = ask(request, node)
    assert reply.outcome == outcome
    assert message in reply.reason


def test_a_read_that_is_refused_did_not_happen() -> None:
    node = FakeNode(Log(), "a")
    node.intercept_read = lambda level: refusal(Kind.FAILED, "cut off")
    reply = ask(json_request("count"), node)
    assert reply.outcome == pb.OUTCOME_FAILED
    assert "cut off" in reply.reason


@pytest.mark.parametrize(
    "request_, message",
    [
        (b"\xff\xff", "2 bytes are not a valid CallRequest"),
        (pb.CallRequest(), "neither `json.method` nor `body`"),
        (b'\x32\x03add\x3a\x05["x"]', "neither `json.method` nor `body`"),  # the reserved fields
        (json_request("subtract"), "no method 'subtract'"),
        (json_request("add", '{"name": 1}'), "name"),
        (json_request("add", "1"), "JSON object"),
        (json_request("count", level="eventual"), "write linearizable, lease, own-writes, local,"),
        (json_request("count", level="own-writes"), "at-least:INDEX"),
        (json_request("count", group=9), "no group 9"),
        (pb.CallRequest(body=b"x" * 101), "101 bytes are over the limit of 100"),
    ],
)
def test_invalid_requests_are_refused_in_one_sentence(request_: pb.CallRequest | bytes, message: str) -> None:
    with pytest.raises(CallRefused) as refused:
        ask(request_, limits=ServiceLimits(command_bytes=100))
    assert refused.value.code is Code.INVALID_ARGUMENT
    assert message in str(refused.value)
    assert "\n" not in str(refused.value)


def test_a_waiting_node_refuses_unary_calls() -> None:
    node = FakeNode(Log(), "a")
    node.cluster_id = ClusterId(0)
    with pytest.raises(CallRefused, match="raftlog init") as refused:
        ask(json_request("count"), node)
    assert refused.value.code is Code.FAILED_PRECONDITION


async def test_a_command_completes_although_its_caller_disconnects() -> None:
    node = FakeNode(Log(), "a")
    service = Service(node, machine=Register)
    call = asyncio.create_task(service.call(json_request("add", '{"name": "x"}').SerializeToString()))
    await asyncio.sleep(0)
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    await asyncio.sleep(0.1)
    assert node.log.register.applied == ["x"]


def test_a_session_works_through_unary_calls_too() -> None:
    node = FakeNode(Log(), "a")
    open_one = Command(0, 0, 0, 0, 1, encode_call(Sessions.open, False))
    (opened,) = node.log.apply([open_one])
    session = Sessions.open.call.decode_result(opened.body)
    request = pb.CallRequest(client_id=session, sequence=1, body=Register.add.call.encode("x"))
    assert ask(request, node).body == ask(request, node).body == b"\x01"
    assert node.log.register.applied == ["x"]


@pytest.mark.parametrize(
    "arguments", ["[" + "[]," * 101 + "[]]", f'["{"x" * 900}"]'], ids=["values", "bytes"]
)
def test_json_that_cannot_fit_into_a_call_is_not_parsed(arguments, monkeypatch) -> None:
    monkeypatch.delattr("raftlog.server.services.unary._body")
    with pytest.raises(CallRefused, match="over the limit of 100"):
        ask(json_request("add", arguments), limits=ServiceLimits(command_bytes=100))


def test_json_may_be_larger_than_its_call() -> None:
    request = json_request("add", json.dumps({"name": "\0" * 90}))
    assert ask(request, limits=ServiceLimits(command_bytes=100)).outcome == pb.OUTCOME_OK


@cluster_test(machine=Store)
async def test_a_retry_with_an_idempotency_key_may_list_a_dict_in_another_order(
    world: SimulatedCluster,
) -> None:
    service = Service(node_of(leader_of(world)), machine=Store)

    async def weigh(**weights: int) -> pb.CallReply:
        call = pb.JsonCall(method="weigh", arguments=json.dumps({"weights": weights}), idempotency_key="k")
        return pb.CallReply.FromString(await service.call(pb.CallRequest(json=call).SerializeToString()))

    for reply in (await weigh(b=2, a=1), await weigh(a=1, b=2)):
        assert reply.outcome == pb.OUTCOME_OK, reply.reason
        assert json.loads(reply.result_json) == ["b", "a"]
    assert (await weigh(a=2, b=1)).outcome == pb.OUTCOME_FAILED
