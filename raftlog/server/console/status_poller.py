"""Polls all members for their status: every 15 seconds in the background, and up to once a second on demand."""

import asyncio
import time
from collections.abc import Callable, Sequence

from raftlog.admin import Operator, StatusReply
from raftlog.admin.reports.group_view import GroupView, group_views
from raftlog.admin.reports.status import NodeStatuses, cluster_statuses
from raftlog.server.console.plot_marks import PlotMarks
from raftlog.server.console.time_series import SPACING, LoadHistory, NodeLoad, Sample

_FRESH_SECONDS = 0.9
"""How long polled statuses are reused."""
_FIRST_POLL_SECONDS = 2.0
"""The delay before the first poll, which would otherwise slow down the node's startup."""


class StatusPoller:
    """Caches the status of all members, and records the history of their load, elections and deployments."""

    def __init__(self, address: str, new_operator: Callable[[], Operator]) -> None:
        """Create the poller, which finds the members through this node's own `address`."""
        self.new_operator = new_operator
        self._operator = new_operator()
        self.address = address
        self.history = LoadHistory()
        self.marks = PlotMarks()
        self.latest: NodeStatuses = {}
        """The result of the last poll."""
        self._began_at = self._polled_at = -_FRESH_SECONDS
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Poll periodically to extend the load history, until cancelled."""
        await asyncio.sleep(_FIRST_POLL_SECONDS)
        while True:
            await self.statuses()
            await asyncio.sleep(SPACING)

    async def statuses(self, *, fresh: bool = False) -> NodeStatuses:
        """Return all members' statuses: cached for about a second or, if `fresh`, from a poll that begins after now."""
        requested_at = time.monotonic()
        async with self._lock:
            if self._began_at < requested_at if fresh else self._polled_at < requested_at - _FRESH_SECONDS:
                self._began_at = time.monotonic()
                self.latest = await self._poll()
                self._polled_at = time.monotonic()
                now, views = time.time(), group_views(self.latest.values())
                self.history.add(_sample(now, self.latest, views))
                self.marks.add(now, views)
        return self.latest

    async def aclose(self) -> None:
        """Close the connections to the members. The next poll opens new ones."""
        old_operator, self._operator = self._operator, self.new_operator()
        await old_operator.__aexit__(None, None, None)

    async def _poll(self) -> NodeStatuses:
        statuses = await cluster_statuses(self._operator, [self.address])
        if not all(isinstance(status, StatusReply) for status in statuses.values()):
            await self.aclose()  # reconnect, in case the connections use outdated certificates
        return statuses


def _sample(now: float, statuses: NodeStatuses, groups: Sequence[GroupView]) -> Sample:
    replies = [answer for answer in statuses.values() if isinstance(answer, StatusReply) and answer.groups]
    views: dict[int, GroupView] = {view.group: view for view in groups}
    return Sample(
        now,
        {
            reply.name: NodeLoad(
                applied=reply.load.applied,
                bounds=list(reply.load.bounds),
                commits=list(reply.load.commits),
                syncs=list(reply.load.syncs),
                behind=sum(views[group.group].lag(group) for group in reply.groups if group.group in views),
            )
            for reply in replies
        },
    )
