"""`Routing`, which tells the request handlers the log of a partition or group, its leader, and the brokers.

Consumer groups, transactions and the catalog are in the home's log. So are all partitions, unless topics are spread.
"""

import asyncio

import msgspec

from raftlog import CallFailed, OwnNode
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import HOME
from statemachines.topics.instructions import Log as Log
from statemachines.topics.kafka.clock import loop_time, seconds_until
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Broker
from statemachines.topics.roles import topic_part
from statemachines.topics.spread.courier import Courier
from statemachines.topics.spread.leadership import RecordLeadership
from statemachines.topics.spread.locator import Locator

_LEADER_SECONDS, _FIRST_LEADER_SECONDS = 2.0, 20.0
"""How long a node goes without a leader before it counts as cut off: normally, and right after its start."""
_ADDRESS_WAIT_SECONDS = 1.0
"""How long a node that has announced a new address waits for the other nodes to announce theirs."""
_MAX_ADDRESS_WAIT_SECONDS = 5.0
"""The limit on the total time that one request waits for the nodes' new addresses."""
_POLL_SECONDS = 0.05


class NoLeader(ConnectionError):
    """This node knows no leader. If uncaught, the error closes the connection, so the client tries another broker."""


class Routing:
    """Maps partitions and consumer groups to logs, and logs to the brokers that lead them."""

    logs = (HOME,)
    """The logs that hold consumer groups."""
    topic_list = HOME
    """The log that holds the lists of topics and brokers."""

    def __init__(self, node: OwnNode) -> None:
        self.node = node
        self.locator = Locator(node)
        self.courier = Courier(node)
        self.leadership = RecordLeadership(node, self.courier)
        self._caught_up: dict[Log, int] = {}
        """For each log, the last term in which this node, as leader, applied all entries of earlier terms."""
        self._had_leader = False
        """Whether this node has known a leader since it started."""
        self._leaderless_since: float | None = None
        self.moved_at = float("-inf")
        """The monotonic time at which the broker list was last seen with an outdated address for this node."""
        self.departures = 0
        """The number of times that this node has seen a broker go offline or leave the cluster."""

    @property
    def local_record_logs(self) -> list[Log]:
        """The record groups of which this node has a replica."""
        return [Log(log) for log in range(1, self.node.attached_groups + 1) if self.node.has_replica(log)]

    async def spread_replicas(self) -> int:
        """Return how many replicas a spread partition has, or 0 if no record group has announced its replicas."""
        groups = await self.node.call(HOME, Topics.record_groups) if self.node.attached_groups else {}
        return min(filter(None, (len(group.leader.replicas) for group in groups.values())), default=0)

    async def require_leader(self, topic: str, partition: int) -> Log:
        """Return the log that holds a partition. Raise `TopicsError` if this node is not its leader."""
        log = (await self.locator.locate([(topic, partition)])).get((topic, partition), HOME)
        if not await self.leads(log):
            self.locator.forget(topic)
            raise TopicsError(Code.NOT_LEADER_OR_FOLLOWER, "another node leads this partition")
        return log

    async def catch_up(self, log: Log) -> None:
        """Confirm that a log which this node leads is current. Raises `CallFailed` or `TopicsError`."""
        await self.leadership.while_leading(log, self.node.catch_up(log))

    def log_of_group(self, group: str) -> Log:
        return HOME

    def may_read(self, topic: str) -> bool:
        """Return whether the current connection's client may see the topic and its records."""
        return self.node.may_read(topic_part(topic))

    async def leads(self, log: Log) -> bool:
        """Return whether this node leads the log and has applied all entries of earlier terms."""
        if not (self.leadership.serves(log) if log else self._leader_id(log) == self.node.id):
            return False
        term = self.node.term(log)
        if self._caught_up.get(log) != term:
            try:
                await self.catch_up(log)
            except CallFailed, TopicsError:
                return False
            self._caught_up[log] = term
        return True

    @property
    def is_cut_off(self) -> bool:
        """Whether this node has had no leader for longer than an election takes.

        The timer starts when this property first finds no leader.
        """
        if self._leader_id(self.topic_list) is not None or not self.node.members(self.topic_list):
            self._leaderless_since = None
            return False
        if self._leaderless_since is None:
            self._leaderless_since = loop_time()
        timeout = _LEADER_SECONDS if self._had_leader else _FIRST_LEADER_SECONDS
        return loop_time() - self._leaderless_since >= timeout

    async def brokers(self) -> list[Broker]:
        """Return the brokers to advertise. This node always appears online, with its current address."""
        host, port = self.node.advertised.host, self.node.advertised.port
        return [
            msgspec.structs.replace(broker, host=host, port=port, away=False)
            if broker.node == self.node.id
            else broker
            for broker in await self.announced()
        ]

    async def announced(self) -> list[Broker]:
        """Return the replicated broker entries of the current cluster members."""
        members = self.node.members(self.topic_list)
        known = await self.node.call(self.topic_list, Topics.brokers)
        return [broker for broker in known if broker.node in members]

    async def brokers_without_leader(self) -> list[Broker]:
        """Return the brokers to advertise while this node has no leader, and so cannot know which are offline.

        A node that is cut off omits itself, so that its clients move on: they may know no other address.

        Raises:
            NoLeader: no broker is known, or the addresses may be outdated and would replace the clients' working
                ones.
        """
        announced, own_address = (
            await self.announced(),
            (self.node.advertised.host, self.node.advertised.port),
        )
        advertised = [broker for broker in announced if broker.node != self.node.id or not self.is_cut_off]
        if not advertised or any(
            (broker.host, broker.port) != own_address for broker in announced if broker.node == self.node.id
        ):
            raise NoLeader
        return [msgspec.structs.replace(broker, away=False) for broker in advertised]

    async def leader(self, log: Log) -> Broker:
        """Return the broker that leads the log. Wait a while for the first election and for the leader's address.

        Later elections are not awaited. Requests would queue up behind this request, and be lost if the node turns
        out to be cut off. A librdkafka consumer that loses a Metadata request in this way does not join for five
        minutes.

        Raises:
            NoLeader: this node knows no leader.
        """
        deadline = loop_time() + _FIRST_LEADER_SECONDS
        while not self.is_cut_off and loop_time() < deadline:
            if (leader := self._leader_id(log)) is None and self._had_leader:
                break
            if leader is not None:
                await self._wait_for_addresses()
            for broker in await self.brokers():
                if broker.node == leader:
                    return broker
            await asyncio.sleep(_POLL_SECONDS)
        raise NoLeader

    async def _wait_for_addresses(self) -> None:
        """If this node's address has changed, wait for the other nodes to announce their addresses.

        Their addresses may have changed too, and librdkafka keeps the first address that it learns for a coordinator.
        """
        deadline = loop_time() + _MAX_ADDRESS_WAIT_SECONDS
        while True:  # `moved_at` advances until its announcement is in the log
            if (seconds_left := seconds_until(min(self.moved_at + _ADDRESS_WAIT_SECONDS, deadline))) <= 0:
                return
            await asyncio.sleep(seconds_left)

    def _leader_id(self, log: Log) -> int | None:
        leader = self.node.leader(log)
        self._had_leader = self._had_leader or leader is not None
        return leader
