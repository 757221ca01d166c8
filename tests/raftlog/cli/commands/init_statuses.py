"""The statuses of nodes before and after `raftlog init`."""

from raftlog.admin import GroupStatus, StatusReply
from raftlog.pb.admin_pb2 import Member

OLD = 0xBBBB


def member(node: int) -> Member:
    return Member(id=node, name=f"n{node}", peer_address=f"h{node}:1", client_address=f"h{node}:1")


def waiting(node: int) -> StatusReply:
    me = member(node)
    return StatusReply(
        node_id=node, name=me.name, peer_address=me.peer_address, client_address=me.client_address
    )


def initialised(
    node: int, *, cluster: int = OLD, voters: tuple[int, ...] = (1, 2, 3), changed_at: int = 0
) -> StatusReply:
    reply = waiting(node)
    reply.cluster_id = cluster
    group = GroupStatus(group=0, voters=voters, members=map(member, voters), membership_index=changed_at)
    reply.groups.append(group)
    return reply


def nodes(*replies: StatusReply) -> dict[str, StatusReply]:
    return {reply.client_address: reply for reply in replies}
