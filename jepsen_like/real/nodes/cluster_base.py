"""Base classes for clusters under test, whether the nodes are processes or containers.

`NodeCluster` suits any system. `RaftlogCluster` adds queries to raftlog's admin API, to find the leader and to wait
for the nodes to converge.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from jepsen_like.real.system import HostFailed, NodeUnderTest
from raftlog.admin import GroupStatus, Operator, Refused, StatusReply, Unreachable
from raftlog.admin.reports.group_view import group_views
from raftlog.core.ids import META_GROUP, GroupId, Index, NodeId

N = TypeVar("N", bound=NodeUnderTest)
TIMEOUT = 30.0
"""The seconds within which a healthy cluster completes any request, even on a slow host under load."""
START_TIMEOUT = 180.0
"""The seconds after which a node that is starting counts as hung. On a busy host, imports alone take many seconds."""
_MIN_POLL, _MAX_POLL = 0.05, 0.25


class NodeCluster[N: NodeUnderTest]:
    """A base class for the `Nodes` of any system under test."""

    hosts: Mapping[str, N]

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(self.hosts)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The client addresses of all nodes, including nodes that are down."""
        return tuple(host.address for host in self.hosts.values())

    async def until(
        self, description: str, condition: Callable[[], Awaitable[bool]], timeout: float = TIMEOUT
    ) -> None:
        """Poll until `condition` returns true. `description` describes the condition for the error message.

        Raises:
            HostFailed: the condition did not hold within the timeout. The message includes the end of each node's
                log.
        """
        interval = _MIN_POLL
        try:
            async with asyncio.timeout(timeout):
                while not await condition():
                    await asyncio.sleep(interval)
                    interval = min(1.1 * interval, _MAX_POLL)  # polls take processor time from slow nodes
        except TimeoutError:
            logs = "\n".join(f"--- {host.name}\n{host.last_words()}" for host in self.hosts.values())
            raise HostFailed(
                f"timed out after {timeout:g} s waiting until {description}", logs=logs
            ) from None


class RaftlogCluster(NodeCluster[N]):
    """A base class for raftlog clusters. Subclasses start and stop the nodes, and open the admin client."""

    def __init__(self) -> None:
        self.applied: dict[GroupId, Index] = {}
        """For each group, the index that all nodes had applied when `settled` stopped the nodes."""
        self.operator = Operator(tls=False)

    @property
    def members(self) -> tuple[N, ...]:
        """The nodes that have not been wiped. A wiped node restarts as a new node, which no check relies on."""
        return tuple(host for host in self.hosts.values() if not host.wiped)

    async def statuses(self) -> dict[str, StatusReply]:
        """Return the status of each node by name.

        Nodes that are still starting, or take over a second to respond, are omitted.
        """
        names_by_address = {
            host.address: host.name for host in self.hosts.values() if host.runs and not host.paused
        }
        responses = await self.operator.statuses(names_by_address, timeout=1.0)
        return {
            names_by_address[address]: response
            for address, response in responses.items()
            if isinstance(response, StatusReply) and (response.groups or not response.cluster_id)
        }

    async def leader(self) -> str | None:
        """Return the name of the node that claims to lead group 0 in the highest term, or None if no node does."""
        leading = [
            (group.term, name)
            for name, status in (await self.statuses()).items()
            for group in status.groups
            if group.group == META_GROUP and group.role == "leader"
        ]
        return max(leading)[1] if leading else None

    async def hand_over(self, to: str | None) -> None:
        statuses = await self.statuses()
        target = None if to is None or to not in statuses else NodeId(statuses[to].node_id)
        for name in statuses:
            with suppress(Refused, Unreachable):
                await self.operator.transfer(self.hosts[name].address, META_GROUP, target)
                return

    async def whole(self, names: Sequence[str]) -> bool:
        statuses = await self.statuses()
        responses = [statuses[name] for name in names if name in statuses]
        return len(responses) == len(names) and all(
            status.serving and not status.impairments for status in responses
        )

    async def settled(self) -> Index:
        await self.caught_up()
        statuses, self.applied = await self.statuses(), {}
        await asyncio.gather(*(host.stop() for host in self.hosts.values()))
        for status in statuses.values():
            for group_status in status.groups:
                group = GroupId(group_status.group)
                self.applied[group] = min(group_status.applied, self.applied.get(group, group_status.applied))
        return self.applied[META_GROUP]

    async def caught_up(self) -> None:
        """Wait until all members have applied the same entries and have the same state, in every group."""
        await self.wait_until_started([host.name for host in self.members])
        await self.until("all nodes are in the same state", self._has_converged)

    async def _has_converged(self) -> bool:
        """Return whether all replicas of every group report the same applied index and state digest."""
        return await self.replicas_agree(lambda status: (status.applied, status.digest))

    async def replicas_agree(self, value_of: Callable[[GroupStatus], Hashable]) -> bool:
        """Return whether every group runs on exactly its nodes, and all its replicas have the same true value."""
        statuses = await self.statuses()
        replies = [statuses[host.name] for host in self.members if host.name in statuses]
        views = group_views(replies)
        for view in views:
            values = {value_of(replica.status) for replica in view.replicas}
            if view.absent or len(values) != 1 or not all(values):
                return False
            nodes = {replica.node.node_id for replica in view.replicas}
            if view.listed.replicas and not nodes == set(view.listed.nodes) == set(view.listed.wanted):
                return False
        # A node may still run a group that was removed.
        running = {status.group for reply in replies for status in reply.groups}
        return len(replies) == len(self.members) and 0 < len(views) == len(running)

    async def wait_until_started(self, names: Sequence[str]) -> None:
        """Wait until each of the nodes has responded to a status request, has exited, or is paused.

        Raises:
            HostFailed: a node is still starting after `START_TIMEOUT`.
        """
        silent = set(names)

        async def have_started() -> bool:
            silent.difference_update(await self.statuses())
            return not any(self.hosts[name].runs and not self.hosts[name].paused for name in silent)

        await self.until("the nodes have started", have_started, START_TIMEOUT)

    async def all_respond(self) -> bool:
        """Return whether every node responds to a status request."""
        return len(await self.statuses()) == len(self.hosts)

    async def has_leader(self) -> bool:
        return await self.leader() is not None
