"""Handles DescribeConfigs, AlterConfigs and IncrementalAlterConfigs for topics and brokers."""

from collections.abc import Awaitable, Callable, Iterable, Mapping

from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.responses import response_of
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.kafka.topic_list import TopicList
from statemachines.topics.machine import Topics
from statemachines.topics.messages import TopicView
from statemachines.topics.settings import DEFAULTS, FIXED, LISTS, SETTINGS, split_list

_TOPIC, _BROKER = 2, 4
"""Kafka's resource types."""
_SET, _RESET, _SUBTRACT = 0, 1, 3
"""The operations of IncrementalAlterConfigs. The remaining operation, 2, appends to a list."""
_BY_TOPIC, _BY_BROKER, _BY_DEFAULT = 1, 4, 5
"""Kafka's config sources: a topic override, the static broker config, and the default."""
_BOOLEAN, _STRING, _INT, _LONG, _DOUBLE, _LIST = 1, 2, 3, 5, 6, 7
_BROKER_DEFAULTS = {
    "compression.type": "compression.type",
    "log.cleaner.delete.retention.ms": "delete.retention.ms",
    "log.cleaner.max.compaction.lag.ms": "max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio": "min.cleanable.dirty.ratio",
    "log.cleaner.min.compaction.lag.ms": "min.compaction.lag.ms",
    "log.cleanup.policy": "cleanup.policy",
    "log.message.timestamp.type": "message.timestamp.type",
    "log.retention.bytes": "retention.bytes",
    "log.retention.ms": "retention.ms",
    "log.roll.ms": "segment.ms",
    "log.segment.bytes": "segment.bytes",
    "message.max.bytes": "max.message.bytes",
    "min.insync.replicas": "min.insync.replicas",
    "unclean.leader.election.enable": "unclean.leader.election.enable",
}
"""The broker configs that are defaults for topics, mapped to the matching topic setting."""

Settings = Mapping[str, str | None]
"""Topic settings by name. None resets a setting to its default."""


class ConfigRequests:
    """Handles Kafka's config requests. Topic settings can be changed, and broker settings are read-only."""

    def __init__(self, routing: Routing, topics: TopicList) -> None:
        self._routing = routing
        self._node = routing.node
        self._topics = topics

    async def describe(self, request: Message) -> Message:
        """Handle DescribeConfigs: list the settings of topics and brokers."""
        return await _for_each(request, self._describe)

    async def _describe(self, resource: Message) -> Message:
        if resource["kind"] == _TOPIC:
            settings = topic_settings(self._routing, (await self._topic(resource["name"])).settings)
        elif resource["kind"] == _BROKER:
            settings = await self._broker_settings(resource["name"])
        else:
            raise TopicsError(Code.INVALID_REQUEST, "only topics and brokers have settings")
        wanted = resource["settings"]
        return {"settings": [setting for setting in settings if not wanted or setting["name"] in wanted]}

    async def _broker_settings(self, id: str) -> list[Message]:
        """Describe a broker's settings. An empty id asks for cluster-wide overrides, of which there are none."""
        if not id:
            return []
        brokers = await self._routing.brokers()
        if (broker := next((candidate for candidate in brokers if str(candidate.id) == id), None)) is None:
            raise TopicsError(Code.INVALID_REQUEST, f"there is no broker {id[:20]!r}")
        broker_settings = {
            "advertised.listeners": f"{broker.host}:{broker.port}",
            "auto.create.topics.enable": "true",
            "broker.id": id,
            "default.replication.factor": str(
                await self._routing.spread_replicas() or len(self._node.members(self._routing.topic_list))
            ),
            "delete.topic.enable": "true",
            "node.id": id,
            "num.partitions": str(self._topics.default_partitions),
        }
        described = [
            _config_entry(name, value, _BY_BROKER, _type(name, value))
            for name, value in broker_settings.items()
        ]
        described += [
            {**_describe_topic_setting(self._routing, of_topic, {}), "name": name}
            for name, of_topic in _BROKER_DEFAULTS.items()
        ]
        return [{**setting, "fixed": True} for setting in described]

    async def replace(self, request: Message) -> Message:
        """Handle AlterConfigs: apply the given topic settings, and reset all others to their defaults."""

        def replaced(settings: Iterable[Message], present: Mapping[str, str]) -> Settings:
            return dict.fromkeys(present) | {setting["name"]: setting["value"] for setting in settings}

        return await self._configure(request, replaced)

    async def change(self, request: Message) -> Message:
        """Handle IncrementalAlterConfigs: change the given topic settings, and keep all others."""
        return await self._configure(request, _changed_settings)

    async def _configure(
        self, request: Message, changed: Callable[[Iterable[Message], Mapping[str, str]], Settings]
    ) -> Message:
        """Reconfigure each topic in a request. `changed(requested, current)` computes the settings to apply."""

        async def configure(resource: Message) -> None:
            if resource["kind"] != _TOPIC:
                raise TopicsError(Code.INVALID_REQUEST, "only topics have settings that can be changed")
            topic = await self._topic(resource["name"])
            settings = changed(resource["settings"], topic.settings)
            check_cluster_supports(
                self._routing, settings, await self._routing.spread_replicas() if topic.logs else 0
            )
            await self._topics.change(
                Topics.configure, resource["name"], settings, only_check=request["only_check"]
            )

        return await _for_each(request, configure)

    async def _topic(self, name: str) -> TopicView:
        view = (await self._topics.find([name])).get(name, Code.UNKNOWN_TOPIC_OR_PARTITION)
        if view is Code.TOPIC_AUTHORIZATION_FAILED:
            raise TopicsError(view, "this client has no role for the topic")
        if not isinstance(view, TopicView):
            raise TopicsError(Code.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {name[:249]!r}")
        return view


def topic_settings(routing: Routing, overrides: Mapping[str, str]) -> list[Message]:
    """Describe all settings of a topic with the given overrides, in the format of DescribeConfigs."""
    return [_describe_topic_setting(routing, name, overrides) for name in SETTINGS]


def check_cluster_supports(routing: Routing, settings: Settings, spread_replicas: int = 0) -> None:
    """Raise `TopicsError` for valid settings that this cluster cannot honour.

    `min.insync.replicas` cannot exceed a majority of the voters.
    """
    copies = settings.get("min.insync.replicas")
    if copies is not None and SETTINGS["min.insync.replicas"].allows(copies):
        voters = spread_replicas or len(routing.node.voters(routing.topic_list))
        majority = voters // 2 + 1
        # Like Kafka, require no more copies than there are replicas.
        if min(int(copies), voters) > majority:
            reason = (
                f"min.insync.replicas is {majority} at most: a majority of the {voters} nodes acknowledges"
            )
            raise TopicsError(Code.INVALID_CONFIG, reason)


async def _for_each(request: Message, answer: Callable[[Message], Awaitable[Message | None]]) -> Message:
    answers = [(resource, await response_of(answer(resource))) for resource in request["resources"]]
    return {
        "resources": [
            {"kind": resource["kind"], "name": resource["name"], **outcome} for resource, outcome in answers
        ]
    }


def _changed_settings(changes: Iterable[Message], present: Mapping[str, str]) -> Settings:
    settings: dict[str, str | None] = {}
    for change in changes:
        name, value, operation = change["name"], change["value"], change["operation"]
        if operation in (_SET, _RESET):
            settings[name] = value if operation == _SET else None
            continue
        if name not in LISTS:
            raise TopicsError(
                Code.INVALID_REQUEST, f"{name} is not a list: set it, or reset it to its default"
            )
        items = set(split_list(value or ""))
        remaining = [item for item in split_list(present.get(name, DEFAULTS[name])) if item not in items]
        settings[name] = ",".join(remaining if operation == _SUBTRACT else [*remaining, *sorted(items)])
    return settings


def _describe_topic_setting(routing: Routing, name: str, overrides: Mapping[str, str]) -> Message:
    source, default = _BY_TOPIC if name in overrides else _BY_DEFAULT, DEFAULTS[name]
    return {
        **_config_entry(name, overrides.get(name, default), source, _type(name, default)),
        "fixed": name in FIXED,
    }


def _config_entry(name: str, value: str, source: int, type: int) -> Message:
    return {"name": name, "value": value, "source": source, "is_default": source == _BY_DEFAULT, "type": type}


def _type(name: str, default: str) -> int:
    """Return Kafka's config type for a setting, inferred from its name and default value."""
    if name in LISTS:
        return _LIST
    if default in ("true", "false"):
        return _BOOLEAN
    if default.removeprefix("-").isdecimal():
        return _LONG if name.endswith((".ms", ".messages", "retention.bytes")) else _INT
    return _DOUBLE if name.endswith(".ratio") else _STRING
