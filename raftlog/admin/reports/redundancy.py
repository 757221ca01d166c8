"""The one answer to "may I stop this node now?", computed from the status replies of all nodes.

`raftlog may-stop`, `GET /may-stop`, `raftlog status`, the console, the metrics, `raftlog restart`, `raftlog member`
and `raftlog placement --wait` use `Redundancy`. Each node says whether its own replicas run and have caught up
(`raftlog.node.replica_health`); this module counts those replicas against the voters of each group.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations

from raftlog.admin import Forbidden, GroupStatus, Operator, StatusReply
from raftlog.admin.reports.deployments import has_failed, is_standby
from raftlog.admin.reports.group_view import GroupView, ReplicaStatus, group_views, merge_messages
from raftlog.admin.reports.status import (
    NodeStatuses,
    cluster_problem,
    cluster_statuses,
    member_addresses,
)
from raftlog.util.picklable_error import Portable
from raftlog.util.text import natural_key

_POLL_SECONDS = 0.2
_MAX_REASONS = 3


class NoSuchNode(Portable, Exception):
    """A name, id or address matches no node of the cluster. The message lists the nodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupRedundancy:
    """The voters of one group, and those among them that the group can rely on."""

    name: str
    voter_sets: tuple[frozenset[int], ...]
    """The sets of voters that each need a majority. There are several while the members change."""
    counted: frozenset[int]
    """The voters whose replicas run and have caught up."""
    missing: Mapping[int, str]
    """A sentence about each other voter, such as "n3 is catching up"."""
    broken_links: Mapping[tuple[int, int], str]
    """A sentence about each pair of counted voters without a connection. Neither could get the other's vote."""
    has_leader: bool
    standbys: frozenset[int] = frozenset()
    """The counted voters whose code is not in force. They help to form a majority, but serve nothing."""
    is_placed: bool = False
    next_voter_sets: tuple[frozenset[int], ...] = ()
    """The sets of voters to which a move or a replacement may switch at any moment."""
    arriving: frozenset[int] = frozenset()
    """The responding nodes that vote only in those sets."""
    expects_voters: bool = False
    """Whether the group is going to get more voters, from a repair or from a node that is joining."""

    @property
    def voters(self) -> frozenset[int]:
        return frozenset().union(*self.voter_sets)

    @property
    def is_complete(self) -> bool:
        """Whether every voter counts, and no change of voters is under way."""
        return self.has_leader and not self.problems() and len(self.voter_sets) == 1

    @property
    def critical(self) -> list[int]:
        """The voters that count, and without any one of which the group has no majority."""
        return [node for node in sorted(self.counted) if self.spare([node]) < 0]

    def spare(self, without: Collection[int] = ()) -> int:
        """Return how many more voters may fail once the nodes `without` have stopped; negative without a majority."""
        if not self.has_leader:
            return -1
        left = self.connected_voters(without)
        return min(len(left & voters) - len(voters) // 2 - 1 for voters in self.voter_sets)

    def needs_code_of(self, nodes: Collection[int]) -> bool:
        """Return whether only standbys would be left without these nodes, which run the code in force."""
        runners = self.counted - self.standbys
        return bool(runners and self.standbys.difference(nodes)) and runners.issubset(nodes)

    def needs_soon(self, nodes: Collection[int]) -> bool:
        """Return whether the next voters may take over, and would then have no majority without these nodes."""
        present = self.counted | self.arriving
        return self.has_leader and any(
            len(present.difference(nodes) & voters) <= len(voters) // 2 < len(present & voters)
            for voters in self.next_voter_sets
        )

    def connected_voters(self, without: Collection[int] = ()) -> frozenset[int]:
        """Return counted voters that all reach each other, so that whichever has the longest log can be elected."""
        left = self.counted.difference(without)
        while ends := Counter(node for link in self.broken_links if left.issuperset(link) for node in link):
            left -= {ends.most_common(1)[0][0]}
        return left

    def problems(self, without: Collection[int] = ()) -> list[str]:
        """Return the sentences about missing voters and broken links, except those about the nodes `without`."""
        return [
            *(text for node, text in self.missing.items() if node not in without),
            *(text for link, text in self.broken_links.items() if set(link).isdisjoint(without)),
        ]

    def describe_risk(self, without: Collection[int]) -> str:
        """Say why the group cannot serve once the nodes `without` have stopped."""
        if not self.has_leader:
            return "no leader responds"
        if self.spare(without) >= 0 and self.needs_code_of(without):
            return "no other voter runs the code in force, and the new code has yet to take over"
        if self.spare(without) >= 0:
            return "the voters are about to change, and the new voters would have no majority"
        if reasons := self.problems(without):
            effect = "no majority would be left" if self.spare() >= 0 else "the majority is lost already"
            return f"{effect}, since {' and '.join(reasons)}"
        voters = min(self.voter_sets, key=lambda voters: len(voters.difference(without)) / len(voters))
        return f"no majority would be left, only {len(voters.difference(without))} of {len(voters)} voters"


@dataclass(frozen=True, slots=True, kw_only=True)
class StopVerdict:
    """Whether some nodes may be stopped together now. The verdict is no lock: let one operator act at a time."""

    nodes: tuple[str, ...]
    """The names of the nodes; empty if the verdict is about any one node."""
    at_risk: Mapping[str, str]
    """The state machines and shards that would have no majority without the nodes, each with the reason."""
    reason: str
    """Why the nodes must keep running; empty if they may stop."""
    is_permanent: bool = False
    """Whether waiting cannot help: every replica counts, but some group has too few voters to lose these nodes."""

    @property
    def may_stop(self) -> bool:
        return not self.reason

    def __str__(self) -> str:
        names = ", ".join(self.nodes)
        if self.may_stop:
            return f"{names or 'any one node'} may be stopped now"
        return f"do not stop {names or 'any node'} now: {self.reason}"

    def as_json(self) -> dict[str, object]:
        return {
            "nodes": list(self.nodes),
            "may_stop": self.may_stop,
            "reason": self.reason or None,
            "at_risk": dict(self.at_risk),
        }


class Redundancy:
    """How many running, caught-up replicas each group of a cluster has. A node that did not respond has none.

    Example:
        async with Operator() as operator:
            verdict = Redundancy(await cluster_statuses(operator, ["127.0.0.1:7001"])).may_stop("n2")
            print(verdict.may_stop, verdict.at_risk)
    """

    def __init__(self, answers: NodeStatuses, views: Sequence[GroupView] | None = None) -> None:
        """Count the replicas. `views` are the `group_views` of the responses, if the caller has them already."""
        self._answers = answers
        self._views = group_views(answers.values()) if views is None else views
        self._replies = {reply.node_id: reply for reply in answers.values() if isinstance(reply, StatusReply)}
        # A former member of the cluster may still vote in other groups. Group 0 has the newest names.
        self._members = {
            member.id: member for view in reversed(self._views) for member in view.newest.members
        }
        cluster = self._views[0].newest if self._views else GroupStatus()
        self._max_voters = sum(
            member.id in cluster.voters or member.promote_when_ready for member in cluster.members
        )
        """The number of members that vote, or will vote once they have caught up."""
        self.groups = tuple(self.count(view) for view in self._views if not view.place.is_empty_parent)

    @property
    def spare(self) -> int | None:
        """How many more voters may fail before some group has no majority; None if a group has none already."""
        spare = min((group.spare() for group in self.groups), default=-1)
        return None if spare < 0 else spare

    @property
    def missing_replicas(self) -> int:
        """The number of voting replicas that do not run, have not caught up or cannot reach another voter."""
        return sum(len(group.voters - group.connected_voters()) for group in self.groups)

    @property
    def names(self) -> list[str]:
        """The names of all members of any group, sorted."""
        return sorted({member.name for member in self._members.values()}, key=natural_key)

    def may_stop(self, *keys: str) -> StopVerdict:
        """Return whether every group keeps a majority of running, caught-up voters without the named nodes.

        During a deployment, one of those voters must also run the code in force.

        Args:
            keys: names, ids or addresses. A name stands for a member and for the node that is replacing it. Without
                any, the verdict says whether any one node may stop, and otherwise names the nodes that may not.

        Raises:
            NoSuchNode: a key matches no node.
        """
        if not self.groups or len({reply.cluster_id for reply in self._replies.values()} - {0}) > 1:
            return StopVerdict(nodes=keys, at_risk={}, reason=cluster_problem(self._answers) or "")
        losses: list[tuple[GroupRedundancy, Collection[int]]]
        if keys:
            nodes = {node for key in keys for node in self._find(key)}
            # Without a leader of group 0, the list of groups may be outdated.
            losses = [
                (group, nodes)
                for group in self.groups
                if group.spare(nodes) < 0
                and (group.voters & nodes or (group is self.groups[0] and not group.has_leader))
            ]
            losses += [
                (group, nodes)
                for group in self.groups
                if group.needs_soon(nodes) or group.needs_code_of(nodes)
            ]
        else:
            fragile = [group for group in self.groups if group.spare() < 1]
            losses = [(group, group.critical[:1]) for group in fragile]
            nodes = {node for group in fragile for node in group.critical}
            for group in self.groups:
                if needed := [
                    node
                    for node in sorted(group.counted | group.arriving)
                    if group.needs_soon([node]) or group.needs_code_of([node])
                ]:
                    losses.insert(0, (group, needed[:1]))
                    nodes.update(needed)
        at_risk = {group.name: group.describe_risk(lost) for group, lost in losses}
        return StopVerdict(
            nodes=tuple(sorted(set(map(self._name_of, nodes)), key=natural_key)),
            at_risk=at_risk,
            reason=self._summary({name: [text] for name, text in at_risk.items()}),
            is_permanent=bool(losses)
            and all(
                group.is_complete
                and group.spare(lost) < 0
                and not group.next_voter_sets
                and not group.expects_voters
                for group, lost in losses
            ),
        )

    def verdicts_by_name(self) -> dict[str, bool]:
        """Return whether each node may be stopped alone, by name."""
        return {name: self.may_stop(name).may_stop for name in self.names}

    def why_incomplete(self, *, only_placed: bool = False) -> str:
        """Say which voters do not count, or return "" if every group has all its replicas running and caught up."""
        if not self.groups:
            return cluster_problem(self._answers) or ""
        return self._summary(
            {
                group.name: [group.describe_risk(())]
                if not group.has_leader
                else group.problems() or ["the voters are changing"]
                for group in self.groups
                if not group.is_complete and (group.is_placed or not only_placed)
            }
        )

    def _summary(self, sentences: Mapping[str, list[str]]) -> str:
        reasons = merge_messages(sentences, len(self.groups))
        more = [f"and {len(reasons) - _MAX_REASONS:,} more"] if len(reasons) > _MAX_REASONS else []
        return "; ".join([*reasons[:_MAX_REASONS], *more])

    def _find(self, key: str) -> set[int]:
        known = {node: (member.name, member.client_address) for node, member in self._members.items()}
        known = {node: (reply.name, reply.client_address) for node, reply in self._replies.items()} | known
        found = {node for node, labels in known.items() if key in (*labels, f"{node:016x}")}
        if not found and isinstance(reply := self._answers.get(key), StatusReply):
            found = {reply.node_id}
        if not found and len(key) >= 4:
            found = {node for node in known if f"{node:016x}".startswith(key.lower())}
        if not found:
            raise NoSuchNode(f"no node is called {key!r}; name one of {', '.join(self.names)}")
        return found

    def _name_of(self, node: int) -> str:
        known = self._members.get(node) or self._replies.get(node)
        return f"{node:016x}" if known is None else known.name

    def count(self, view: GroupView) -> GroupRedundancy:
        """Count the replicas of any group. `groups` omits empty parents, on which no verdict depends."""
        leader = view.leader
        # A deposed leader may not have noticed yet.
        if leader is not None and any(
            status.leader and status.term > leader.status.term for _, status in view.replicas
        ):
            leader = None
        voter_sets = tuple(dict.fromkeys(map(frozenset, _voter_sets(view))))
        replicas = {replica.node.node_id: replica for replica in view.replicas}
        voters = sorted(
            frozenset().union(*voter_sets), key=lambda node: (natural_key(self._name_of(node)), node)
        )
        missing = {
            node: sentence
            for node in voters
            if (sentence := self._why_missing(node, replicas.get(node), view, leader))
        }
        counted = [node for node in voters if node not in missing]
        # The leader reaches all counted voters, but after its stop they depend on their own connections.
        followers = [node for node in counted if leader is None or node != leader.node.node_id]
        broken_links = {
            (one, other): f"{self._name_of(one)} and {self._name_of(other)} have no connection"
            for one, other in combinations(followers, 2)
            if other in self._replies[one].disconnected or one in self._replies[other].disconnected
        }
        next_sets = tuple(ids for ids in _next_voter_sets(view) if ids and ids not in voter_sets)
        return GroupRedundancy(
            expects_voters=len(voters) < min(view.listed.replicas or self._max_voters, self._max_voters),
            next_voter_sets=next_sets,
            arriving=frozenset[int]().union(*next_sets).intersection(self._replies).difference(voters),
            name=view.name,
            voter_sets=voter_sets,
            counted=frozenset(counted),
            standbys=frozenset(node for node in counted if is_standby(replicas[node].status)),
            broken_links=broken_links,
            missing=missing,
            has_leader=leader is not None and bool(voter_sets),
            is_placed=bool(view.listed.replicas),
        )

    def _why_missing(
        self, node: int, replica: ReplicaStatus | None, view: GroupView, leader: ReplicaStatus | None
    ) -> str:
        name = self._name_of(node)
        if node not in self._replies:
            has_successor = any(reply.name == name for reply in self._replies.values())
            return f"the former {name} is not replaced yet" if has_successor else f"{name} does not respond"
        if replica is None:
            return f"{name} runs no replica" if self._replies[node].groups else f"{name} is starting"
        status = replica.status
        if has_failed(status):
            return f"{name} has code that cannot take over the state"
        if status.why_not_counted:
            return f"{name} {status.why_not_counted}"
        if not status.HasField("why_not_counted"):
            return f"{name} runs an unsupported release"
        if leader is None or node == leader.node.node_id:
            return ""
        peer = next((peer for peer in leader.status.peers if peer.id == node), None)
        is_following = (status.term, status.leader) == (leader.status.term, leader.node.node_id)
        if not is_following or peer is None or peer.silent:
            return f"{name} has no contact with the leader"
        return f"{name} is catching up" if peer.mode == "snapshot" else ""


def _voter_sets(view: GroupView) -> Iterator[Sequence[int]]:
    """Yield each set of voters whose majority the group may need, now or in its next election."""
    newest = view.newest
    statuses: list[GroupStatus] = [newest]
    # If the newest membership is lost in an election, the committed one applies again.
    if newest.membership_index != newest.decided_index:
        statuses += [status for _, status in view.replicas if status.membership_index == newest.decided_index]
    for status in statuses:
        yield from filter(None, (status.voters, status.outgoing))
    if not view.replicas and view.listed.nodes:
        yield view.listed.nodes


def _next_voter_sets(view: GroupView) -> Iterator[frozenset[int]]:
    yield frozenset(view.listed.wanted)
    for member in view.newest.members:
        if member.promote_when_ready and member.replaces:
            yield frozenset({*view.newest.voters, member.id} - {member.replaces})


async def wait_for_verdict(
    operator: Operator,
    addresses: Sequence[str],
    keys: Sequence[str],
    *,
    wait: float = 0.0,
    on_wait: Callable[[StopVerdict], None] = lambda verdict: None,
) -> tuple[StopVerdict, NodeStatuses]:
    """Poll a cluster for up to `wait` seconds until the named nodes may stop. Return the last verdict and responses.

    `addresses` must include a running member. `on_wait` is called before each pause. A verdict that waiting cannot
    change is returned at once.

    Raises:
        NoSuchNode: a key matches no node.
    """
    now = asyncio.get_running_loop().time
    deadline, members = now() + wait, list[str]()
    while True:
        answers = await cluster_statuses(operator, addresses, members)
        verdict = Redundancy(answers).may_stop(*keys)
        is_denied = all(isinstance(answer, Forbidden) for answer in answers.values())
        if verdict.may_stop or verdict.is_permanent or is_denied or now() + _POLL_SECONDS > deadline:
            return verdict, answers
        on_wait(verdict)
        members = member_addresses(answers) or members
        await asyncio.sleep(_POLL_SECONDS)
