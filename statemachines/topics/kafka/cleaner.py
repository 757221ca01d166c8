"""`Cleaner`, which drives the retention and compaction of a node's logs, and lets idle logs age."""

import asyncio

from raftlog import CallError, MachineError
from statemachines.topics.check_reporter import CheckReporter
from statemachines.topics.instructions import HOME
from statemachines.topics.kafka.clock import loop_time
from statemachines.topics.kafka.routing import Log, Routing
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.spread.locator import class_of

_ROUND_SECONDS = 0.5
_STAMP_SECONDS = 1.0
_EXPIRE_SECONDS = 30.0
_QUERY_SECONDS, _COMMAND_SECONDS = 2.0, 20.0


class Cleaner:
    """Runs the periodic jobs of each log. A job that fails is reported, and does not stop the other jobs.

    No job reads a wall clock: all ages are differences of log times. A new term excludes the time since the last
    entry from these ages, because that gap may be an outage or a clock step. So the leader of an idle log appends
    *stamps*, entries that only record the time. Followers also need the stamps to compact.
    """

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = node = routing.node
        self._compacted_log = 0
        """The record group that is being compacted, or is next."""
        self._ages = CheckReporter(node, "topic_ages")
        self._retention = CheckReporter(node, "topic_retention")
        self._compaction = CheckReporter(node, "topic_compaction")
        self._cleanup = CheckReporter(node, "topic_cleanup")

    async def run(self) -> None:
        """Run the jobs of this node's replicas until cancelled."""
        jobs: dict[Log, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                record_logs = self._routing.local_record_logs
                logs = {HOME, *record_logs} if self._node.is_local else set(record_logs)
                for log in sorted(jobs.keys() - logs):
                    jobs.pop(log).cancel()
                for log in sorted(logs - jobs.keys()):
                    jobs[log] = tasks.create_task(self._stamp_and_expire(log))
                for reporter in (self._ages, self._retention, self._compaction, self._cleanup):
                    reporter.keep_only(logs)
                if HOME in logs:
                    await self._compact(HOME)
                if record_logs:  # each pass is a process, so record groups take turns
                    log = next((log for log in record_logs if log >= self._compacted_log), record_logs[0])
                    self._compacted_log = log + 1
                    await self._compact(log)
                await asyncio.sleep(_ROUND_SECONDS)

    async def _stamp_and_expire(self, log: Log) -> None:
        expire_at = loop_time() + _EXPIRE_SECONDS
        while True:
            await asyncio.sleep(_STAMP_SECONDS)
            with self._ages.attempt(log):
                await self._stamp(log)
            if loop_time() >= expire_at:
                expire_at = loop_time() + _EXPIRE_SECONDS
                with self._retention.attempt(log):
                    async with asyncio.timeout(_COMMAND_SECONDS):
                        try:
                            await self._report_cleanup(log)
                        except (CallError, MachineError) as error:
                            self._cleanup.set_cause(str(error), log)
                        await self._expire(log)

    async def _stamp(self, log: Log) -> None:
        if (now := self._node.log_time(log)) is None:
            return
        machine = class_of(log)
        async with asyncio.timeout(_COMMAND_SECONDS):
            if await self._node.call(log, machine.needs_stamp, now):
                await self._node.call(log, machine.stamp_log)

    async def _expire(self, log: Log) -> None:
        machine = class_of(log)
        if await self._routing.leads(log) and (now := self._node.log_time(log)) is not None:
            if await self._node.call(log, machine.has_expired, now):
                await self._node.call(log, machine.expire)
            surplus = await self._node.call(log, machine.surplus, now)
            await asyncio.gather(
                *(self._node.call(log, machine.delete_records, *expired) for expired in surplus)
            )

    async def _compact(self, log: Log) -> None:
        """Start or finish a compaction pass. Every node compacts its own replicas."""
        with self._compaction.attempt(log):
            async with asyncio.timeout(_QUERY_SECONDS):
                if await self._node.call(log, class_of(log).compact):
                    await self._report_cleanup(log)
                if log != HOME and await self._node.call(log, RecordGroup.is_compacting):
                    self._compacted_log = log

    async def _report_cleanup(self, log: Log) -> None:
        self._cleanup.set_cause(await self._node.call(log, class_of(log).cleanup_failure), log)
