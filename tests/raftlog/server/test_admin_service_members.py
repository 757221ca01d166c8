"""Operators' membership changes, on a Raft core that leads a group by itself."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from raftlog.core.group_list import NO_GROUPS
from raftlog.core.ids import META_GROUP, ClusterId, GroupId, NodeId
from raftlog.core.membership import Member, Membership, decode_membership
from raftlog.core.persistent_state import empty_log
from raftlog.core.raft import Raft
from raftlog.core.settings import Settings
from raftlog.node.node import Decide, T
from raftlog.pb import admin_pb2 as pb
from raftlog.server.services import CallRefused
from raftlog.testing.loop import run
from tests.raftlog.server.services.admin_harness import call_operator_service, operator_service

ME = Member(NodeId(1), "n1", "a:1", "a:1")
GROUP = Membership(voters=(NodeId(1),), members=(ME,))
NEW = pb.Member(id=2, name="n2", peer_address="b:1", client_address="b:1")


class SingleNode:
    """The only node of a cluster, without a disk: it commits at once."""

    cluster_id = ClusterId(7)
    machines = SimpleNamespace(listed=NO_GROUPS)

    def __init__(self, *, leads: bool = True) -> None:
        self.raft = Raft(
            node=NodeId(1),
            group=META_GROUP,
            recovered=empty_log(GROUP),
            settings=Settings(),
            random=Random(1),
            now=0,
        )
        if leads:
            self.raft.tick(0, 0)
            self.complete_writes()

    def complete_writes(self) -> None:
        """Report every write to the core as durable."""
        while self.raft.has_ready:
            ready = self.raft.ready()
            if ready.has_write:
                self.raft.storage_done(ready.hard_state, ready.entries[-1].id if ready.entries else None, 0)

    def member_ids(self, group: GroupId) -> tuple[NodeId, ...]:
        return self.raft.state.membership.ids

    def serves(self, group: GroupId) -> bool:
        return group == META_GROUP

    def leader(self, group: GroupId) -> str:
        return "c:1"

    def request(self, group: GroupId, decide: Decide[T]) -> "asyncio.Future[T]":
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        answer.set_result(decide(self.raft, 0))
        self.complete_writes()
        return answer


def change(
    node: SingleNode, *changes: pb.MemberChange, expected: int | None = None
) -> pb.ChangeMembershipReply:
    request = pb.ChangeMembershipRequest(changes=changes, expected=expected)
    return run(
        call_operator_service(operator_service(node), "ChangeMembership", request, pb.ChangeMembershipReply)
    )


def test_a_membership_change_is_started_refused_or_redirected_to_the_leader() -> None:
    node = SingleNode()
    begun = change(node, pb.MemberChange(add=NEW), expected=0)
    assert begun.proposed.index == 2
    assert node.raft.state.membership.learners == (2,)
    late = change(node, pb.MemberChange(remove=2), expected=0)
    assert (late.refused.reason, "look at it again" in late.refused.says) == ("overtaken", True)
    assert change(SingleNode(leads=False), pb.MemberChange(remove=2)).not_leading.leader == "c:1"


@pytest.mark.parametrize(
    "wrong, says",
    [
        ([], "0 changes at once"),
        ([pb.MemberChange(remove=2)] * 65, "65 changes at once"),
        ([pb.MemberChange()], "upgrade the node"),
        ([pb.MemberChange(add=pb.Member(id=2, name="n2"))], "needs a peer address"),
        ([pb.MemberChange(add=pb.Member(id=2, name=" "))], "needs a name"),
    ],
    ids=["nothing", "too much", "unknown", "nowhere", "nameless"],
)
def test_an_invalid_membership_request_is_refused(wrong: list[pb.MemberChange], says: str) -> None:
    node = SingleNode()
    with pytest.raises(CallRefused, match=says):
        change(node, *wrong)
    assert node.raft.state.membership == GROUP


def test_an_invitation_has_the_first_membership() -> None:
    node = SingleNode()
    change(node, pb.MemberChange(add=NEW))
    reply = run(call_operator_service(operator_service(node), "Invite", b"", pb.InviteReply))
    assert (reply.cluster_id, reply.machine, reply.index) == (7, "Counter", 0)
    assert decode_membership(reply.membership) == GROUP
