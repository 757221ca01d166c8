"""Operators' calls to a node that waits to be initialised."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from raftlog.admin import Joining
from raftlog.core.ids import NodeId
from raftlog.core.membership import Member
from raftlog.pb import admin_pb2 as pb
from raftlog.recovery.extension import Recovery
from raftlog.server.admin_service import AlreadyInitialised, OperatorService
from raftlog.server.services import CallRefused, Code
from raftlog.testing.loop import run
from tests.raftlog.server.services.admin_harness import call_operator_service


class WaitingServer:
    """A server that waits to be initialised; it records the arguments of `initialise` and `join`."""

    node = None
    extensions = (Recovery(Mock()),)
    why_waiting = "run `raftlog init`"

    def __init__(self, error=None):
        self.error = error
        self.membership = self.joining = None

    async def initialise(self, cluster_id, membership):
        if self.error is not None:
            raise self.error
        self.membership = membership
        return NodeId(5)

    def join(self, joining):
        if self.error is not None:
            raise self.error
        self.joining = joining
        return NodeId(5)


def call_operator(server, call, request, reply):
    """Make one operator's call."""
    return run(call_operator_service(OperatorService(server, None), call, request, reply))


def voters(*ids):
    """Members with these ids."""
    return [pb.Member(id=id, name=f"n{id}", peer_address=f"p:{id}", client_address=f"c:{id}") for id in ids]


def test_initialise_passes_a_sorted_membership() -> None:
    server = WaitingServer()
    request = pb.InitialiseRequest(cluster_id=7, voters=voters(9, 3, 5))
    assert call_operator(server, "Initialise", request, pb.InitialiseReply).node_id == 5
    assert server.membership.voters == (3, 5, 9)
    assert server.membership.member(NodeId(3)) == Member(NodeId(3), "n3", "p:3", "c:3")


@pytest.mark.parametrize(
    "request_, error, code",
    [
        (b"\xff", None, Code.INVALID_ARGUMENT),
        (pb.InitialiseRequest(voters=voters(1)), None, Code.INVALID_ARGUMENT),
        (pb.InitialiseRequest(cluster_id=1), None, Code.INVALID_ARGUMENT),
        (pb.InitialiseRequest(cluster_id=1, voters=voters(1, 1)), None, Code.INVALID_ARGUMENT),
        (
            pb.InitialiseRequest(cluster_id=1, voters=voters(1)),
            ValueError("not among them"),
            Code.INVALID_ARGUMENT,
        ),
        (
            pb.InitialiseRequest(cluster_id=1, voters=voters(1)),
            AlreadyInitialised("this node belongs to cluster 2"),
            Code.FAILED_PRECONDITION,
        ),
    ],
    ids=["garbage", "no cluster", "no voters", "twice", "not among them", "initialised"],
)
def test_a_bad_bootstrap_record_is_refused(request_, error, code) -> None:
    server = WaitingServer(error)
    with pytest.raises(CallRefused) as refused:
        call_operator(server, "Initialise", request_, pb.InitialiseReply)
    assert refused.value.code is code
    assert server.membership is None


def test_join_passes_the_addresses_and_options() -> None:
    server = WaitingServer()
    request = pb.JoinRequest(via=["a:1", "b:1"], learner=True, replaces="n3")
    call_operator(server, "Join", request, pb.JoinReply)
    assert server.joining == Joining(via=("a:1", "b:1"), learner=True, replaces="n3")
    for wrong, error, code in (
        (b"", None, Code.INVALID_ARGUMENT),
        (request, AlreadyInitialised("it belongs to cluster 2"), Code.FAILED_PRECONDITION),
    ):
        with pytest.raises(CallRefused) as refused:
            call_operator(WaitingServer(error), "Join", wrong, pb.JoinReply)
        assert refused.value.code is code


@pytest.mark.parametrize("call", ["Invite", "ChangeMembership", "Transfer", "Snapshot", "ReadSnapshot"])
def test_calls_that_need_a_running_node_say_what_to_do(call) -> None:
    with pytest.raises(CallRefused, match="run `raftlog init`") as refused:
        call_operator(WaitingServer(), call, b"", pb.StatusReply)
    assert refused.value.code is Code.FAILED_PRECONDITION


@pytest.mark.parametrize("is_exiting, expected", [(True, CallRefused), (False, RuntimeError)])
def test_a_request_that_finds_a_stopped_nodes_threads_closed_is_no_internal_error(
    is_exiting, expected
) -> None:
    async def request(group, work):
        raise RuntimeError("cannot schedule new futures after shutdown")

    server = WaitingServer()
    server.node = SimpleNamespace(is_exiting=is_exiting, serves=lambda group: True, request=request)
    with pytest.raises(expected) as failed:
        call_operator(server, "Invite", b"", pb.StatusReply)
    assert not is_exiting or failed.value.code is Code.UNAVAILABLE
