"""`FrontEnd`, the server behind a node's Kafka port, and `BrokerRegistration`, which maintains the broker list.

The node calls `FrontEnd.serve` for each connection. `FrontEnd.run` drives everything that depends on time: broker
registration, consumer and transaction timeouts, retention, compaction and links.
"""

import asyncio
from collections.abc import Callable

from raftlog import OwnNode
from statemachines.topics.check_reporter import CheckReporter
from statemachines.topics.kafka import unsupported_requests
from statemachines.topics.kafka.cleaner import Cleaner
from statemachines.topics.kafka.clock import loop_time
from statemachines.topics.kafka.config_requests import ConfigRequests
from statemachines.topics.kafka.connection import Connection, Handler, InvalidRequest
from statemachines.topics.kafka.group_requests import GroupRequests
from statemachines.topics.kafka.metadata_requests import MetadataRequests
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.record_requests import RecordRequests
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.topic_list import TopicList
from statemachines.topics.kafka.topic_requests import TopicRequests
from statemachines.topics.kafka.transaction_requests import TransactionAdmin, TransactionRequests
from statemachines.topics.links.runner import LinkRunner
from statemachines.topics.machine import Topics
from statemachines.topics.spread.monitor import RecordGroupMonitor

_AWAY_SECONDS = 2.0
"""How long a broker stays listed after the leader has not heard from its node for an election timeout."""
_ROUND_SECONDS, _ANNOUNCE_SECONDS = 0.5, 0.05
"""The interval of the maintenance loop: normally, and while this node's address is not yet announced."""
_WATCH_SECONDS = 0.2


class FrontEnd:
    """Serves Kafka clients by translating their requests into commands and queries of `Topics`."""

    logs_clients_in = True

    def __init__(self, node: OwnNode) -> None:
        # As in Kafka, a broker responds from its own state. A request that needs the latest state catches up first.
        self._node = node = node.with_local_reads()
        self._routing = Routing(node)
        self._registration = BrokerRegistration(self._routing)
        notifier, topic_list = ChangeNotifier(), TopicList(self._routing)
        records, topics = RecordRequests(self._routing, notifier), TopicRequests(self._routing, topic_list)
        metadata, settings = (
            MetadataRequests(self._routing, topic_list),
            ConfigRequests(self._routing, topic_list),
        )
        groups = self._groups = GroupRequests(self._routing, notifier)
        self._transactions, admin = (
            TransactionRequests(self._routing, notifier),
            TransactionAdmin(self._routing),
        )
        self._handlers = {
            "Fetch": records.fetch,
            "ListOffsets": records.list_offsets,
            "DeleteRecords": records.delete,
            "ListTransactions": admin.list,
            "DescribeTransactions": admin.describe,
            "DescribeProducers": admin.describe_producers,
            "WriteTxnMarkers": admin.abort,
            "Metadata": metadata.metadata,
            "DescribeCluster": metadata.describe_cluster,
            "CreateTopics": topics.create,
            "DeleteTopics": topics.delete,
            "CreatePartitions": topics.extend,
            "DescribeLogDirs": topics.describe_disks,
            "DescribeConfigs": settings.describe,
            "AlterConfigs": settings.replace,
            "IncrementalAlterConfigs": settings.change,
            "FindCoordinator": groups.find_coordinator,
            "JoinGroup": groups.join,
            "SyncGroup": groups.sync,
            "Heartbeat": groups.heartbeat,
            "LeaveGroup": groups.leave,
            "OffsetCommit": groups.commit,
            "OffsetFetch": groups.committed,
            "DescribeGroups": groups.describe,
            "ListGroups": groups.list,
            "DeleteGroups": groups.delete,
            "OffsetDelete": groups.delete_offsets,
            **unsupported_requests.HANDLERS,
        }
        self._records, self._notifier = records, notifier
        self._connections: set[Connection] = set()
        self._timeouts = CheckReporter(node, "topic_timeouts")

    async def run(self) -> None:
        """Run the background tasks until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            if not self._node.has_own_port:  # a node has one set of link metrics and warnings
                tasks.create_task(LinkRunner(self._node).run(), name="links")
            tasks.create_task(self._disconnect_when_cut_off())
            tasks.create_task(self._routing.courier.run())
            tasks.create_task(self._routing.leadership.run(self._notifier.notify))
            tasks.create_task(RecordGroupMonitor(self._node).run())
            tasks.create_task(Cleaner(self._routing).run())
            await self._maintain()

    async def _disconnect_when_cut_off(self) -> None:
        """Close all connections when this node has long had no leader, since their commands would hang."""
        was_cut_off = False
        while True:
            is_cut_off = self._routing.is_cut_off
            for connection in self._connections if is_cut_off and not was_cut_off else ():
                connection.end()
            was_cut_off = is_cut_off
            await asyncio.sleep(_WATCH_SECONDS)

    async def _maintain(self) -> None:
        """Periodically register this broker, and enforce timeouts. A job that fails does not stop the other jobs."""
        jobs = (
            self._registration.withdraw_silent,
            self._groups.expire_members,
            self._transactions.enforce_timeouts,
        )
        while True:
            self._records.expire_report()
            if not self._node.is_local:  # this node is no broker, and only refers clients to the brokers
                self._timeouts.keep_only(())
                await self._transactions.enforce_timeouts()  # clears a former leader's warning
                await asyncio.sleep(_WATCH_SECONDS if self._node.cluster else _ANNOUNCE_SECONDS)
                continue
            is_announced = False
            with self._timeouts.attempt():
                is_announced = await self._registration.announce()
            for number, job in enumerate(jobs, 1):
                with self._timeouts.attempt(number):
                    await job()
            await asyncio.sleep(_ROUND_SECONDS if is_announced else _ANNOUNCE_SECONDS)

    def handlers(self, end: Callable[[], None]) -> dict[str, Handler]:
        """Return the handlers for a newly opened connection, by API name. `end` closes that connection."""
        return {
            **self._handlers,
            "Produce": self._records.producer_handler(),
            **self._transactions.handlers(end),
        }

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one client connection until it closes."""
        host = str((writer.get_extra_info("peername") or ("",))[0])
        connection = Connection(reader, writer, self.handlers(writer.close), host, self._routing)
        self._connections.add(connection)
        try:
            await connection.serve()
        except InvalidRequest as error:
            self._node.log("ended a connection of the front end", client=host, reason=str(error))
        finally:
            self._connections.remove(connection)
            await connection.close()


class BrokerRegistration:
    """Keeps the replicated broker list up to date.

    Each node announces its own address, and announces it again after being marked offline. The leader marks
    unresponsive nodes offline.
    """

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list
        self._silent_since: dict[int, float] = {}
        self._online_nodes: set[int] = set()
        self._withdrawal = CheckReporter(self._node, "silent_brokers")

    async def announce(self) -> bool:
        """Announce this node's address if necessary. Return whether the broker list was already up to date."""
        address = self._node.advertised.host, self._node.advertised.port
        for broker in await self._node.call(self._log, Topics.brokers):
            if broker.node != self._node.id:
                continue
            if (broker.host, broker.port) != address:
                self._routing.moved_at = loop_time()
            elif not broker.away:
                return True
        if self._node.leader(self._log) is not None:
            await self._node.call(self._log, Topics.announce, self._node.id, *address)
        return False

    async def withdraw_silent(self) -> None:
        """Mark unresponsive brokers offline. A client that lists groups asks every broker, and fails if one is dead."""
        now, silent = loop_time(), self._node.silent_members(self._log)
        self._silent_since = {node: self._silent_since.get(node, now) for node in silent}
        brokers = await self._routing.announced()
        previously_online, self._online_nodes = (
            self._online_nodes,
            {broker.node for broker in brokers if not broker.away},
        )
        self._routing.departures += len(previously_online - self._online_nodes)
        with self._withdrawal.attempt():  # fails during an upgrade, while some nodes lack the command
            for broker in brokers:
                if not broker.away and now - self._silent_since.get(broker.node, now) >= _AWAY_SECONDS:
                    await self._node.call(self._log, Topics.withdraw, broker.node)
