"""Builders of the statuses that the nodes of a cluster report."""

from raftlog.admin import GroupStatus, StatusReply, Unreachable
from raftlog.pb.admin_pb2 import ListedMachine, Member, PeerProgress


def member(node):
    return Member(id=node, name=f"n{node}", client_address=f"host:{node}")


def answers_of(groups, *, down=(), uncounted={}, silent=()):  # noqa: B006
    """`groups` has the voters and the outgoing voters of each group. The first voter that is up leads."""
    nodes = sorted({*groups[0][0], *groups[0][1]})
    machines = [
        ListedMachine(group=group, name=f"g{group}", replicas=len(voters) if group else 0, nodes=voters)
        for group, (voters, _) in enumerate(groups)
    ]
    answers = {}
    for node in nodes:
        reply = StatusReply(node_id=node, cluster_id=7, name=f"n{node}", machines=machines, why_not_ready="")
        for group, (voters, outgoing) in enumerate(groups):
            if node in (ids := sorted({*voters, *outgoing})):
                leader = next((voter for voter in voters if voter not in down), 0)
                peers = [PeerProgress(id=id, silent=(group, id) in silent) for id in ids if id != node]
                status = GroupStatus(
                    group=group,
                    role="leader" if node == leader else "follower",
                    term=1,
                    leader=leader,
                    voters=voters,
                    outgoing=outgoing,
                    members=map(member, ids),
                    peers=peers if node == leader else (),
                    why_not_counted=uncounted.get((group, node), ""),
                )
                reply.groups.append(status)
        answers[f"host:{node}"] = Unreachable(f"host:{node}", "refused") if node in down else reply
    return answers
