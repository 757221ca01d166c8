"""`Discovery`: lets a node with an empty data directory find out whether to form, join or replace (`--cluster`).

The node asks all nodes at the configured addresses for their status, again and again:

- If one belongs to a cluster, the node joins that cluster. It takes the place of the member with its name, once that
  member is known to be gone (see `succession`).
- If all of them are empty, they form a cluster. Each writes only its own bootstrap record, and only after all have
  announced the same set of nodes. So nodes that see different sets, as DNS may show them, form nothing.
- Members keep dialing the addresses of their peers. A node that is dialed never forms a cluster, and asks the caller.
  That protects a cluster whose only survivors are not at the configured addresses.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol

from raftlog.admin import Forbidden, GroupStatus, Operator, StatusReply
from raftlog.admin.bootstrap import (
    BootstrapPlan,
    CannotInitialise,
    InitialCluster,
    NotReady,
    plan_bootstrap,
    plan_initial_cluster,
)
from raftlog.admin.members.joining import CHANGE_SECONDS, CannotJoin
from raftlog.admin.members.view import membership_of
from raftlog.core.ids import ClusterId
from raftlog.core.membership import Member

LISTEN_SECONDS = 2.5
"""How long a node waits to be dialed before it offers to form a cluster. Members redial at least once a second."""
_RETRY_SECONDS = 0.2
LINGER_SECONDS = CHANGE_SECONDS + 5.0
"""How long a node that has found its majority wiped keeps responding, so that the other wiped nodes find that too.

A node that has just asked the last leader to add it searches again only after that attempt's timeout.
"""

_LOST_QUORUM = "`raftlog docs lost-quorum`"


class MajorityWiped(CannotJoin):
    """Most voters have lost their data, so only an operator can recover the cluster. Nothing was changed."""


class WaitingNode(Protocol):
    """What `Discovery` needs from the server of a node that belongs to no cluster."""

    def operator(self, *, server_name: str | None = None) -> Operator: ...

    async def resolve(self, host: str, port: int) -> list[str]: ...


class Discovery:
    """The search of one empty node for its cluster.

    Invariant: once the node has seen any sign of a cluster, it forms none.
    """

    def __init__(
        self,
        cluster: InitialCluster,
        node: Member,
        server: WaitingNode,
        *,
        callers: Callable[[], Collection[str]],
        on_wait: Callable[[str], None],
    ) -> None:
        """Prepare the search.

        Args:
            cluster: the configured addresses.
            node: this node, with its name and advertised addresses.
            server: provides admin clients and DNS.
            callers: returns the addresses of the members that have dialed this node; "" if one gave no address.
            on_wait: called with the reason after each attempt that fails.
        """
        self._cluster = cluster
        self._node = node
        self._server = server
        self._callers = callers
        self._on_wait = on_wait
        self._known: dict[str, None] = {}
        """The advertised addresses of the cluster's nodes, as far as responses have named them."""
        self._wiped: set[int] = set()
        """The members in whose place another node has responded."""
        self._lost_at: float | None = None
        self._began = asyncio.get_running_loop().time()
        self.forming = 0
        """The id of the cluster that this node offers to form, or 0. Other nodes read it from this node's status."""

    async def find(self, *, while_waiting: Callable[[], bool]) -> BootstrapPlan | list[str]:
        """Return the bootstrap record that this node must write, or the addresses of a cluster that has a leader.

        The search ends with no addresses once `while_waiting` returns False.

        Raises:
            MajorityWiped: the cluster can never elect a leader again.
        """
        # Certificates name hosts, not the addresses that a DNS name resolves to.
        async with (
            self._server.operator(server_name=self._cluster.shared_name) as configured,
            self._server.operator() as advertised,
        ):
            while while_waiting():
                try:
                    return await self._attempt(configured, advertised)
                except CannotInitialise as error:
                    self._on_wait(str(error))
                await asyncio.sleep(_RETRY_SECONDS)
        return []

    async def _attempt(self, configured: Operator, advertised: Operator) -> BootstrapPlan | list[str]:
        try:
            addresses, failure = await self._cluster.resolve(self._server.resolve), ""
        except NotReady as error:
            addresses, failure = [], str(error)
        answers = await configured.statuses(addresses)
        self._learn_addresses(answers.values())
        # A caller may belong to another cluster that once had this address, so the configured nodes come first.
        callers = () if self._known else filter(None, self._callers())
        answered = {answer.client_address for answer in answers.values() if isinstance(answer, StatusReply)}
        further = await advertised.statuses(
            [address for address in (*self._known, *callers) if address not in answered]
        )
        self._learn_addresses(further.values())
        replies = {
            address: answer
            for address, answer in (answers | further).items()
            if isinstance(answer, StatusReply)
        }
        silent = [
            str(answer) for answer in (answers | further).values() if not isinstance(answer, StatusReply)
        ]
        if not self._known and (
            denied := [answer for answer in answers.values() if isinstance(answer, Forbidden)]
        ):
            self.forming = 0
            raise NotReady(
                f"{denied[0]}. List this node under [admin] in the members' access lists until it has joined"
            )
        if not (self._known or self._callers()):
            return self._plan_formation(replies, [failure] if failure else silent)
        self.forming = 0
        if len(clusters := {reply.cluster_id for reply in replies.values()} - {0}) > 1:
            listed = " and ".join(f"{cluster:016x}" for cluster in sorted(clusters))
            raise NotReady(f"the nodes belong to different clusters, {listed}: correct --cluster")
        return self._place_in_cluster(replies, silent)

    def _learn_addresses(self, answers: Collection[object]) -> None:
        for answer in answers:
            if isinstance(answer, StatusReply) and answer.cluster_id:
                members = answer.groups[0].members if answer.groups else ()
                self._known |= dict.fromkeys(
                    [answer.client_address, *(each.client_address for each in members)]
                )

    def _plan_formation(self, replies: Mapping[str, StatusReply], problems: Sequence[str]) -> BootstrapPlan:
        """Return the record of a new cluster, once all nodes have responded and offer to form that cluster."""
        self.forming, size = 0, self._cluster.size
        if problems:
            raise NotReady(
                f"no cluster was found, and a new cluster needs all its nodes: {'; '.join(problems)}"
            )
        if not size:
            raise NotReady(
                "no cluster was found: to form a new cluster, give its number of nodes with --initial-size"
            )
        found = {reply.node_id for reply in replies.values()}
        if self._node.id not in found:
            raise NotReady(
                "no cluster was found, and this node is not among those that form it: it joins later"
            )
        plan = plan_initial_cluster(replies, max(size, len(found)))
        if asyncio.get_running_loop().time() - self._began >= LISTEN_SECONDS:
            self.forming = plan.cluster
        others = [reply for reply in replies.values() if reply.node_id != self._node.id]
        if not self.forming or any(reply.forming != plan.cluster for reply in others):
            raise NotReady(
                "no cluster was found: a new cluster forms once all its nodes have started with the same --cluster"
            )
        return plan

    def _place_in_cluster(
        self, replies: Mapping[str, StatusReply], silent: Sequence[str]
    ) -> BootstrapPlan | list[str]:
        running = {address: reply for address, reply in replies.items() if reply.groups}
        if not running:
            reason = "; ".join(silent) or "they are starting"
            raise NotReady(f"a cluster exists, and none of its members runs: {reason}")
        address, reply = max(running.items(), key=lambda item: item[1].groups[0].membership_index)
        first = reply.groups[0]
        own = {address: reply for address, reply in replies.items() if reply.node_id == self._node.id}
        if own and self._node.id in first.voters and not first.membership_index:
            # The others have formed the cluster with this node, and may need its vote for their first leader.
            try:
                return plan_bootstrap({address: reply, **own}, ClusterId(reply.cluster_id))
            except CannotInitialise:
                pass  # the cluster has moved on, so join it
        if any(reply.groups[0].role == "leader" for reply in running.values()):
            return [reply.client_address for reply in running.values()]
        self._check_majority(first, replies.values())
        raise NotReady(
            f"cluster {reply.cluster_id:016x} has no leader that could add this node. Start its other members; if "
            f"most have lost their data, see {_LOST_QUORUM}"
        )

    def _check_majority(self, first: GroupStatus, replies: Collection[StatusReply]) -> None:
        """Raise `MajorityWiped` if other nodes stand in the place of so many voters that no majority is left."""
        nodes = [(reply.node_id, reply.name, reply.client_address) for reply in replies]
        self._wiped |= {
            member.id
            for member in first.members
            for node, name, address in (*nodes, (self._node.id, self._node.name, self._node.client_address))
            if node != member.id and (name == member.name or address == member.client_address)
        }
        self._wiped -= {reply.node_id for reply in replies}
        membership, now = membership_of(first), asyncio.get_running_loop().time()
        if membership.quorum.agrees(lambda node: node not in self._wiped):
            self._lost_at = None
            return
        names = ", ".join(sorted({member.name for member in membership.members if member.id in self._wiped}))
        message = (
            f"{names} have lost their data, so the cluster has no majority and cannot replace them. Nothing was "
            f"changed. Keep the data of the other members, and see {_LOST_QUORUM}"
        )
        self._lost_at = now if self._lost_at is None else self._lost_at
        raise MajorityWiped(message) if now - self._lost_at >= LINGER_SECONDS else NotReady(message)
