"""`RecordGroupMonitor`, which measures the record groups for `raftlog status`, the metrics and the console."""

import asyncio
from collections import Counter, defaultdict, deque
from contextlib import suppress

from raftlog import CallError, OwnNode
from raftlog.extend import RecordGroupStatus
from statemachines.topics.check_reporter import CheckReporter
from statemachines.topics.instructions import HOME
from statemachines.topics.machine import Topics
from statemachines.topics.outboxes import Leader, RecordGroupView
from statemachines.topics.record_group import RecordGroup

_ROUND_SECONDS = 2.0
_UNREGISTERED = RecordGroupView(Leader(), 0, 0, 0, is_restoring=False)


class InstructionAge:
    """The age of a record group's oldest unconfirmed instruction, counted from when this node first saw it."""

    def __init__(self) -> None:
        self._seen = deque[tuple[int, float]]()
        """Ascending unconfirmed numbers with the time of their first sight. Never longer than the outbox."""

    def measure(self, view: RecordGroupView, now: float) -> float:
        """Record the current view, and return the age in seconds; 0 if all instructions are confirmed."""
        seen = self._seen
        while seen and seen[0][0] <= view.confirmed:
            seen.popleft()
        if view.pending and (not seen or seen[-1][0] < view.issued):
            seen.append((view.issued, now))
        return now - seen[0][1] if seen else 0.0


class RecordGroupMonitor:
    """Reports what this node's replicas know. The monitor sends no request to other nodes."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._ages = defaultdict[int, InstructionAge](InstructionAge)
        self._leaderless_since: dict[int, float] = {}

    async def run(self) -> None:
        """Report until cancelled."""
        node = self._node
        while not node.attached_groups:  # noqa: ASYNC110 - the list of groups has no event
            await asyncio.sleep(_ROUND_SECONDS)
        reporter = CheckReporter(node, "record_groups")
        try:
            while True:
                statuses = []
                # A node that is cut off would see instructions age that were confirmed long ago.
                with reporter.attempt():
                    if node.leader(HOME) is not None:
                        statuses = await self._measure()
                node.report_record_groups(statuses)
                await asyncio.sleep(_ROUND_SECONDS)
        finally:
            node.report_record_groups(())

    async def _measure(self) -> list[RecordGroupStatus]:
        node, logs = self._node, range(1, self._node.attached_groups + 1)
        sizes = await asyncio.gather(*map(self._size, logs))
        partitions = Counter(log for topic in await node.call(HOME, Topics.topics) for log in topic.logs)
        online = {broker.node for broker in await node.call(HOME, Topics.brokers) if not broker.away}
        views = await node.call(HOME, Topics.record_groups)
        names = {int(member.id): member.name or f"{member.id:016x}" for member in node.status(HOME).members}
        now, statuses = asyncio.get_running_loop().time(), []
        for log, size in zip(logs, sizes, strict=True):
            view = views.get(log, _UNREGISTERED)
            # An announcement outlives its leadership if no successor follows. Only the former leader can tell.
            is_deposed = view.leader.node == node.id and node.leader(log) != node.id
            leader = names.get(view.leader.node) if view.leader.node in online and not is_deposed else None
            if leader is None:
                self._leaderless_since.setdefault(log, now)
            else:
                self._leaderless_since.pop(log, None)
            statuses.append(
                RecordGroupStatus(
                    name=f"{node.machine_name}.{log}",
                    leader=leader,
                    nodes=tuple(sorted(names[id] for id in view.leader.replicas if id in names)),
                    partitions=partitions[log],
                    bytes=size,
                    undelivered=view.pending,
                    undelivered_seconds=round(self._ages[log].measure(view, now), 1),
                    leaderless_seconds=round(now - self._leaderless_since.get(log, now), 1),
                )
            )
        return statuses

    async def _size(self, log: int) -> int | None:
        if self._node.has_replica(log):
            with suppress(CallError, TimeoutError):
                async with asyncio.timeout(_ROUND_SECONDS):
                    sizes = await self._node.call(log, RecordGroup.partition_sizes)
                return sum(sum(of_topic.values()) for of_topic in sizes.values())
        return None
