"""Handles Metadata and DescribeCluster, which tell clients the brokers and the partition leaders."""

from collections.abc import Iterable

import msgspec

from statemachines.topics.errors import Code
from statemachines.topics.instructions import HOME
from statemachines.topics.kafka.acl_operations import CLUSTER_OPERATIONS, topic_operations
from statemachines.topics.kafka.routing import NoLeader, Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.kafka.topic_list import TopicList, topic_id
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Broker, TopicView

_BROKERS = 1
"""The endpoint type for brokers in DescribeCluster. Kafka's other type is for controllers."""


class MetadataRequests:
    """Describes the cluster to clients. While there is no leader, responses come from this node's local state."""

    def __init__(self, routing: Routing, topics: TopicList) -> None:
        self._routing = routing
        self._node = routing.node
        self._topics = topics

    async def metadata(self, request: Message) -> Message:
        """Handle Metadata: return the brokers, and the requested topics with their partition leaders."""
        names, unknown = await self._names(request)
        try:
            brokers, topics = await self._describe_all(names, request)
        except NoLeader:
            brokers = await self._routing.brokers_without_leader()
            return {
                **self._cluster(brokers, request),
                "topics": await self._describe_without_leaders(names, brokers),
            }
        return {**self._cluster(brokers, request), "topics": topics + unknown}

    async def _describe_all(
        self, names: list[str] | None, request: Message
    ) -> tuple[list[Broker], list[Message]]:
        await self._routing.leader(self._routing.topic_list)
        views = await self._topics.find(names, create=request["create"])
        brokers = await self._brokers()
        leaders = await self._leaders(
            views.values(), brokers, await self._routing.leader(self._routing.topic_list)
        )
        topics = [
            self._describe(name, views.get(name), leaders, operations=request["topic_operations"])
            for name in (views if names is None else names)
        ]
        return brokers, topics

    async def describe_cluster(self, request: Message) -> Message:
        """Handle DescribeCluster: return the brokers, including offline brokers only on request."""
        if request["endpoints"] != _BROKERS:
            return {
                "error": Code.MISMATCHED_ENDPOINT_TYPE,
                "message": "only broker endpoints are supported",
            }
        try:
            return self._cluster(await self._brokers(), request)
        except NoLeader:
            return self._cluster(await self._routing.brokers_without_leader(), request)

    async def _brokers(self) -> list[Broker]:
        """Return all brokers. The leader counts as online even before it has announced its return."""
        leader = await self._routing.leader(self._routing.topic_list)
        brokers = await self._routing.brokers()
        return [
            msgspec.structs.replace(broker, away=False) if broker.id == leader.id else broker
            for broker in brokers
        ]

    def _cluster(self, brokers: list[Broker], request: Message) -> Message:
        # Every node accepts admin requests, so each names itself as the controller. Clients wait for a long time if
        # there is no controller.
        controller = min(brokers, key=lambda broker: (broker.node != self._node.id, broker.away))
        return {
            "brokers": [
                msgspec.structs.asdict(broker) for broker in brokers if request.get("away") or not broker.away
            ],
            "cluster": f"{self._node.cluster:016x}",
            "controller": controller.id,
            **({"operations": CLUSTER_OPERATIONS} if request.get("cluster_operations") else {}),
        }

    async def _names(self, request: Message) -> tuple[list[str] | None, list[Message]]:
        """Return the requested topic names (None for all topics), and error entries for unknown topic ids."""
        if (wanted := request["wanted"]) is None:
            asks_for_all = not request["topics"] and request["version"] == 0  # version 0 has no null array
            return None if asks_for_all else request["topics"], []
        names = [topic["name"] for topic in wanted if topic["name"]]
        ids = [topic["id"] for topic in wanted if not topic["name"]]
        views = (await self._topics.find(None)).values() if ids else ()
        known = {topic_id(view): view.name for view in views if isinstance(view, TopicView)}
        unknown: list[Message] = [
            {"id": id, "name": "", "error": Code.UNKNOWN_TOPIC_ID} for id in ids if id not in known
        ]
        return names + [known[id] for id in ids if id in known], unknown

    async def _leaders(
        self, views: Iterable[TopicView | Code], brokers: list[Broker], home_leader: Broker | None
    ) -> dict[int, Message]:
        """Return the leader and replicas of each log. Only announced leaders are named: a guess strands consumers."""
        leaders: dict[int, Message] = {HOME: _replicas(brokers, home_leader)}
        if any(isinstance(view, TopicView) and view.logs for view in views):
            online = {broker.node: broker for broker in brokers if not broker.away}
            for log, group in (await self._node.call(HOME, Topics.record_groups)).items():
                replicas = [broker for broker in brokers if broker.node in group.leader.replicas]
                leaders[log] = _replicas(replicas, online.get(group.leader.node))
        return leaders

    def _describe(
        self, name: str, view: TopicView | Code | None, leaders: dict[int, Message], *, operations: bool
    ) -> Message:
        """Build a topic's entry in a Metadata response, or an error entry if `view` is not a topic."""
        if not isinstance(view, TopicView):
            return {"name": name, "error": view or Code.UNKNOWN_TOPIC_OR_PARTITION}
        logs = view.logs or [0] * view.partitions
        partitions = [{"partition": at, **leaders[log]} for at, log in enumerate(logs)]
        allowed = {"operations": topic_operations(self._node, name)} if operations else {}
        return {"name": name, "id": topic_id(view), "partitions": partitions, **allowed}

    async def _describe_without_leaders(
        self, names: list[str] | None, brokers: list[Broker]
    ) -> list[Message]:
        """Describe topics while the home has no leader. Unknown topics get a retriable error: they may exist."""
        missing, views = {"error": Code.LEADER_NOT_AVAILABLE}, await self._topics.find_local(names)
        leaders = await self._leaders(views, brokers, None)
        topics = {view.name: self._describe(view.name, view, leaders, operations=False) for view in views}
        return [topics.get(name, {**missing, "name": name}) for name in (topics if names is None else names)]


def _replicas(brokers: list[Broker], leader: Broker | None) -> Message:
    return {
        **({"error": Code.LEADER_NOT_AVAILABLE} if leader is None else {"leader": leader.id}),
        "replicas": [broker.id for broker in brokers],
        "in_sync": [broker.id for broker in brokers if not broker.away],
        "offline": [broker.id for broker in brokers if broker.away],
    }
