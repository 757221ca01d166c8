"""`Readiness`: decides whether a node carries its share of the cluster's replicas, for `/readyz`."""

from collections.abc import Callable, Iterator, Mapping

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.membership import Membership
from raftlog.core.placement import Placement
from raftlog.node.group_manager import GroupManager
from raftlog.node.replica import Replica


class Readiness:
    """Says why an operator must not yet rely on this node in place of another node.

    After a start, a node is ready once each of its replicas has caught up. A *new* node, which has joined and has
    never been ready, must also vote in every group, and the replicas of the member that it replaced must have been
    rebuilt, on whichever nodes.

    Afterwards only faults of this node count, and only in groups that another node leads. Load balancers use the same
    signal, so neither load nor a fault that all replicas share may make all nodes unready.
    """

    def __init__(
        self,
        replicas: Mapping[GroupId, Replica],
        machines: GroupManager,
        *,
        is_new: bool,
        is_unavailable: Callable[[Replica], bool],
    ) -> None:
        """`is_unavailable` returns whether a replica's group has no quorum and need not be waited for."""
        self._replicas = replicas
        self._machines = machines
        self._is_unavailable = is_unavailable
        self._node = replicas[META_GROUP].raft.state.node
        self._has_been_ready = False
        self.is_new = is_new

    def why_not_ready(self) -> str:
        """Return the first reason why the node does not carry its share, or "". The node must be serving."""
        reason = "" if self._has_been_ready else next(self._missing_share(), "")
        reason = reason or next(self._faults(), "")
        if not reason:
            self._has_been_ready, self.is_new = True, False
        return reason

    def _missing_share(self) -> Iterator[str]:
        # Only a current group 0 knows the members, and the groups that belong on this node.
        first = self._replicas[META_GROUP]
        cluster = _committed_membership(first)
        if (member := cluster.member(self._node)) is None:
            yield "the node is not a member yet"
            return
        if not first.health.has_caught_up:
            yield "the node is catching up with the leader"
        if member.promote_when_ready or (self.is_new and cluster.joint):
            yield "the node is not a voter yet"
        listed = self._machines.refresh_list()
        empty = listed.empty_parents
        for group in listed.groups:
            if group.id in empty:
                continue
            placement = group.placement
            if placement is not None and self.is_new and self._awaits_repair(placement, cluster):
                yield f"{group.name} is short of a replica: `raftlog placement` shows its repair, or what prevents it"
            if placement is not None and not (
                self._node in placement.nodes and self._node in placement.wanted
            ):
                continue  # no majority depends on a replica that is arriving or leaving
            if (replica := self._replicas.get(group.id)) is None:
                yield f"the node does not run {group.name} yet"
            elif not replica.health.has_caught_up and (self.is_new or not self._is_unavailable(replica)):
                yield f"the node's replica of {group.name} has not caught up yet"
            elif (reason := replica.state.keeper.why_not_ready) and not self._is_unavailable(replica):
                yield f"{reason} ({group.name})"
            elif self.is_new and not self._has_followed(_committed_membership(replica), cluster):
                yield f"the node is not a voter of {group.name} yet"

    def _awaits_repair(self, placement: Placement, cluster: Membership) -> bool:
        """Return whether a group lacks a replica that a former member had, or that this node is going to get."""
        if any(cluster.member(node) is None for node in placement.nodes):
            return True
        may_receive = self._node not in (*placement.nodes, *self._machines.listed.policy.draining)
        return may_receive and len(placement.nodes) < placement.replicas

    def _has_followed(self, own: Membership, cluster: Membership) -> bool:
        """Return whether a group relies on this node's vote as the cluster does, and on no former member's."""
        votes = self._node in own.voters or self._node not in cluster.voters
        return votes and not own.joint and all(map(cluster.member, own.voters))

    def _faults(self) -> Iterator[str]:
        if not self._replicas[META_GROUP].raft.state.is_member:
            yield "the node was removed from the cluster"
        for name in self._machines.failed_names:
            yield f"the node cannot run {name}: see `raftlog status`"
        # All groups share the disk. A node with a full disk leads only if no node with space can.
        is_last_resort = self._replicas[META_GROUP].raft.state.disk.full and any(
            replica.raft.leads for replica in self._replicas.values()
        )
        for group, replica in self._replicas.items():
            if is_last_resort or replica.raft.leads or replica.raft.leader is None:
                continue
            fault = replica.health.why_not_running or "is catching up" * replica.health.is_returning
            if fault and replica.raft.state.is_voter and group not in self._machines.listed.empty_parents:
                part = "" if group == META_GROUP else f"'s replica of {self._machines.listed.name_of(group)}"
                yield f"the node{part} {fault}: see `raftlog status`"


def _committed_membership(replica: Replica) -> Membership:
    state = replica.raft.state
    return state.membership_at(state.committed).membership
