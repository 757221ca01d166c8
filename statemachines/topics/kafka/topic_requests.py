"""Handles CreateTopics, CreatePartitions, DeleteTopics and DescribeLogDirs."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

from raftlog import CallError
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.config_requests import check_cluster_supports, topic_settings
from statemachines.topics.kafka.responses import handle_concurrently
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.schema import NO_UUID, Message
from statemachines.topics.kafka.topic_list import TopicList, topic_id
from statemachines.topics.machine import Topics
from statemachines.topics.messages import TopicView
from statemachines.topics.record_group import RecordGroup
from statemachines.topics.settings import split_spread_option

_DESCRIBED_VERSION = 5
"""The first version of CreateTopics whose response describes the new topic."""


class TopicRequests:
    """Handles topic administration. A partition has the replicas of its group, whichever a request assigns."""

    def __init__(self, routing: Routing, topics: TopicList) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list
        self._topics = topics

    async def create(self, request: Message) -> Message:
        """Handle CreateTopics."""
        return await _for_each(request["topics"], lambda topic: self._create(topic, request))

    async def _create(self, topic: Message, request: Message) -> Message:
        settings = {
            setting["name"]: setting["value"] for setting in topic["settings"] if setting["value"] is not None
        }
        spread_replicas = await self._routing.spread_replicas() if split_spread_option(settings)[0] else 0
        name, brokers = topic["name"], spread_replicas or len(self._node.members(self._log))
        if topic["replicas"] != -1 and not 1 <= topic["replicas"] <= brokers:
            reason = f"each partition is on {brokers} nodes: there cannot be {topic['replicas']} replicas"
            raise TopicsError(Code.INVALID_REPLICATION_FACTOR, reason)
        count = self._count_partitions(topic)
        await self._check_replicas(topic["assignments"])
        check_cluster_supports(self._routing, settings, spread_replicas)
        await self._topics.change(Topics.create, name, count, settings, only_check=request["only_check"])
        if request["version"] < _DESCRIBED_VERSION:
            return {}
        description = {
            "partitions": count,
            "replicas": brokers,
            "settings": topic_settings(self._routing, settings),
        }
        view = (await self._topics.find([name])).get(name)
        return {**description, "id": topic_id(view)} if isinstance(view, TopicView) else description

    def _count_partitions(self, topic: Message) -> int:
        count: int = topic["partitions"]
        if not (assigned := sorted(assignment["partition"] for assignment in topic["assignments"])):
            return self._topics.default_partitions if count == -1 else count
        if assigned != list(range(len(assigned))) or count not in (-1, len(assigned)):
            raise TopicsError(Code.INVALID_REPLICA_ASSIGNMENT, "assign each partition once, starting at 0")
        return len(assigned)

    async def _check_replicas(self, assignments: Iterable[Message]) -> None:
        if named := {id for assignment in assignments for id in assignment["brokers"]}:
            known = [broker.id for broker in await self._routing.brokers()]
            if unknown := named.difference(known):
                reason = f"there is no broker {min(unknown)}; there are {', '.join(map(str, known))}"
                raise TopicsError(Code.INVALID_REPLICA_ASSIGNMENT, reason)

    async def extend(self, request: Message) -> Message:
        """Handle CreatePartitions: increase the partition count of topics."""

        async def extend(topic: Message) -> None:
            name, count = topic["name"], topic["partitions"]
            await self._topics.change(Topics.extend, name, count, only_check=request["only_check"])

        return await _for_each(request["topics"], extend)

    async def delete(self, request: Message) -> Message:
        """Handle DeleteTopics: delete topics by name or by id."""

        async def delete(topic: Message) -> None:
            if topic["name"] is None:
                view = await self._with_id(topic["id"])
                await self._topics.change(Topics.delete_born, view.name, view.born)
            else:
                await self._topics.change(Topics.delete, topic["name"])

        return await _for_each(request["wanted"] or [{"name": name} for name in request["topics"]], delete)

    async def _with_id(self, id: bytes) -> TopicView:
        for view in (await self._topics.find(None)).values():
            if isinstance(view, TopicView) and topic_id(view) == id:
                return view
        raise TopicsError(Code.UNKNOWN_TOPIC_ID, "no topic has this id")

    async def describe_disks(self, request: Message) -> Message:
        """Handle DescribeLogDirs: return the size of each partition on this node."""
        with self._node.unchecked():
            in_home = await self._node.call(self._log, Topics.sizes)
            sizes = {name: dict(enumerate(listed)) for name, listed in in_home.items() if listed}
            for log in self._routing.local_record_logs:
                with suppress(CallError):  # the replica is offline
                    for name, stored in (await self._node.call(log, RecordGroup.partition_sizes)).items():
                        sizes.setdefault(name, {}).update(stored)
        sizes = {
            name: partition_sizes for name, partition_sizes in sizes.items() if self._routing.may_read(name)
        }
        wanted = request["topics"]
        if wanted is None:
            wanted = [{"name": name, "partitions": sorted(sizes[name])} for name in sizes]
        topics = [
            {
                "name": topic["name"],
                "partitions": [
                    {"partition": at, "size": sizes[topic["name"]][at]}
                    for at in topic["partitions"]
                    if at in sizes.get(topic["name"], ())
                ],
            }
            for topic in wanted
        ]
        return {"disks": [{"path": "records", "topics": topics}]}


async def _for_each(
    topics: Sequence[Message], change: Callable[[Message], Awaitable[Message | None]]
) -> Message:
    answers = zip(topics, await handle_concurrently(topics, change), strict=True)
    return {
        "topics": [
            {"name": topic["name"], "id": topic.get("id", NO_UUID), **answer} for topic, answer in answers
        ]
    }
