"""Answers Kafka's requests about topics: which there are and where, and to make, change and delete them."""

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from raftlog import CallFailed, CallForbidden, CallUnknown, MachineError
from statemachines.topics.codecs import reads_all_codecs
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.answers import answer_of, code_of
from statemachines.topics.kafka.routing import NoLeader, Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.machine import Topics
from statemachines.topics.settings import DEFAULTS, FIXED, LISTS, PARTITIONS_VARIABLE, split_list
from statemachines.topics.views import Broker, TopicView

_TOPIC, _BROKER = 2, 4
"""What has settings."""
_SET, _RESET, _SUBTRACT = 0, 1, 3
"""What to do with a setting; 2 adds to a list."""
_BY_TOPIC, _BY_DEFAULT = 1, 5
_LEADER_SECONDS, _RETRY_SECONDS = 10.0, 0.1
"""How long a change waits for a leader, and how often it is tried."""
_CHECKS: Mapping[Any, Any] = {
    Topics.create: Topics.may_create,
    Topics.extend: Topics.may_extend,
    Topics.configure: Topics.may_configure,
}
"""The query that raises what a command would."""

Settings = Mapping[str, str | None]
"""None: the default."""


class TopicRequests:
    """Describes the cluster and its topics, and changes these."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list
        self._default_partitions = _default_partitions()

    async def metadata(self, request: Message) -> Message:
        """Describe the brokers, and topics with the leaders of their partitions."""
        names = request["topics"]
        if request.get("wanted") is not None:
            names = [each["name"] for each in request["wanted"]]
        if not names and request["version"] == 0:  # it has no other way to ask for all
            names = None
        # A client that is refused here can read nothing for minutes, or asks this node for ever: so it gets the others.
        if names == [] and (others := await self._routing.brokers_to_ask_instead()):
            return self._metadata(others, [])
        try:
            await self._routing.leader(self._log)
            found = {} if names == [] else await self._find(names, create=request["create"])
            brokers = await self._routing.brokers()
            replicas = [broker.id for broker in brokers]
            topics = [
                await self._describe(name, found.get(name), replicas)
                for name in (found if names is None else names)
            ]
        except NoLeader:
            if not (brokers := await self._routing.brokers_to_ask_instead()):
                raise
            topics = await self._describe_without_leaders(names, [broker.id for broker in brokers])
        return self._metadata(brokers, topics)

    def _metadata(self, brokers: list[Broker], topics: list[Message]) -> Message:
        # Any node takes any change, so each calls itself the controller: without one, clients wait for long.
        controller = next((each.id for each in brokers if each.node == self._node.id), brokers[0].id)
        return {
            "brokers": list(map(msgspec.structs.asdict, brokers)),
            "cluster": f"{self._node.cluster:016x}",
            "controller": controller,
            "topics": topics,
        }

    async def _describe(self, name: str, view: TopicView | Code | None, replicas: list[int]) -> Message:
        """A topic with the leaders of its partitions; a code says why there is none."""
        if not isinstance(view, TopicView):
            return {"name": name, "error": view or Code.UNKNOWN_TOPIC_OR_PARTITION}
        logs = [self._routing.log_of_partition(name, at) for at in range(view.partitions)]
        leaders = {log: (await self._routing.leader(log)).id for log in dict.fromkeys(logs)}
        partitions = [
            {"partition": at, "leader": leaders[log], "replicas": replicas, "in_sync": replicas}
            for at, log in enumerate(logs)
        ]
        return {"name": name, "partitions": partitions}

    async def _describe_without_leaders(self, names: list[str] | None, replicas: list[int]) -> list[Message]:
        """The topics as far as this node knows them; it may have missed some."""
        missing, topics = {"error": Code.LEADER_NOT_AVAILABLE}, dict[str, Message]()
        for view in await self._visible_topics(names):
            partitions = [
                {**missing, "partition": at, "replicas": replicas, "in_sync": replicas}
                for at in range(view.partitions)
            ]
            topics[view.name] = {"name": view.name, "partitions": partitions}
        return [topics.get(name, {**missing, "name": name}) for name in (topics if names is None else names)]

    async def _find(self, names: list[str] | None, *, create: bool) -> dict[str, TopicView | Code]:
        """Topics by name, with every change that was answered before; missing ones are made if `create` is set."""
        answers: dict[str, TopicView | Code] = {**await self._existing_topics(names)}
        answers |= {
            name: Code.TOPIC_AUTHORIZATION_FAILED for name in names or () if not self._routing.may_read(name)
        }
        missing = [name for name in names or () if name not in answers]
        if not create or not missing:
            return answers
        for name in missing:
            try:
                await self._node.call(self._log, Topics.create, name, self._default_partitions, {})
            except CallForbidden:
                pass  # it stays unknown, and a reader waits for a writer to make it
            except (CallFailed, CallUnknown):
                answers[name] = Code.LEADER_NOT_AVAILABLE
            except MachineError as error:
                if (code := code_of(error)) is not Code.TOPIC_ALREADY_EXISTS:
                    answers[name] = code
        return answers | await self._existing_topics(missing)

    async def _existing_topics(self, names: list[str] | None) -> dict[str, TopicView]:
        with suppress(CallFailed):  # without a leader, clients get what is known here, and ask again
            await self._node.catch_up(self._log)
        return {view.name: view for view in await self._visible_topics(names)}

    async def _visible_topics(self, names: list[str] | None) -> list[TopicView]:
        with self._node.unchecked():
            views = await self._node.call(self._log, Topics.topics, names)
        return [view for view in views if self._routing.may_read(view.name)]

    async def create(self, request: Message) -> Message:
        """Make topics."""
        only_check = request["only_check"]
        return await _for_each(request["topics"], lambda topic: self._create(topic, only_check=only_check))

    async def _create(self, topic: Message, *, only_check: bool) -> None:
        brokers = len(self._node.members(self._log))
        if topic["assignments"]:
            reason = "every node has every partition: leave the assignment of replicas out"
            raise TopicsError(Code.INVALID_REPLICA_ASSIGNMENT, reason)
        if topic["replicas"] != -1 and not 1 <= topic["replicas"] <= brokers:
            reason = f"all {brokers} nodes have every partition: there cannot be {topic['replicas']} replicas"
            raise TopicsError(Code.INVALID_REPLICATION_FACTOR, reason)
        count = self._default_partitions if topic["partitions"] == -1 else topic["partitions"]
        settings = {each["name"]: each["value"] for each in topic["settings"] if each["value"] is not None}
        _refuse_unreadable(settings)
        await self._change(Topics.create, topic["name"], count, settings, only_check=only_check)

    async def extend(self, request: Message) -> Message:
        """Give topics more partitions."""

        def extend(topic: Message) -> Awaitable[None]:
            name, count = topic["name"], topic["partitions"]
            return self._change(Topics.extend, name, count, only_check=request["only_check"])

        return await _for_each(request["topics"], extend)

    async def delete(self, request: Message) -> Message:
        """Remove topics."""
        topics = [{"name": name} for name in request["topics"]]
        return await _for_each(topics, lambda topic: self._change(Topics.delete, topic["name"]))

    async def _change(self, method: Any, *arguments: object, only_check: bool = False) -> None:
        if only_check:
            await self._node.catch_up(self._log)
            method = _CHECKS[method]
        ends = time.monotonic() + _LEADER_SECONDS
        while True:
            try:
                await self._node.call(self._log, method, *arguments)
                return
            except CallFailed as error:  # it did not happen; programs that make topics seldom try again
                if isinstance(error, CallForbidden) or time.monotonic() > ends:
                    raise
                await asyncio.sleep(_RETRY_SECONDS)

    async def describe_disks(self, request: Message) -> Message:
        """Say how many bytes of each partition this node keeps."""
        with self._node.unchecked():
            sizes = await self._node.call(self._log, Topics.sizes)
        sizes = {name: each for name, each in sizes.items() if self._routing.may_read(name)}
        wanted = request["topics"]
        if wanted is None:
            wanted = [{"name": name, "partitions": range(len(sizes[name]))} for name in sizes]
        topics = [
            {
                "name": topic["name"],
                "partitions": [
                    {"partition": at, "size": sizes[topic["name"]][at]}
                    for at in topic["partitions"]
                    if 0 <= at < len(sizes.get(topic["name"], ()))
                ],
            }
            for topic in wanted
        ]
        return {"disks": [{"path": "records", "topics": topics}]}

    async def describe_settings(self, request: Message) -> Message:
        """List the settings of topics, and of this broker."""
        answers = []
        for resource in request["resources"]:
            answer: Message = {"error": Code.UNKNOWN_TOPIC_OR_PARTITION}
            if resource["kind"] == _BROKER:
                answer = {"settings": _described({}, {}, self._own_settings(), resource["settings"])}
            elif resource["kind"] == _TOPIC:
                view = (await self._find([resource["name"]], create=False)).get(resource["name"])
                if isinstance(view, TopicView):
                    answer = {"settings": _described(view.settings, DEFAULTS, FIXED, resource["settings"])}
                elif view is not None:
                    answer = {"error": view}
            answers.append({"kind": resource["kind"], "name": resource["name"], **answer})
        return {"resources": answers}

    def _own_settings(self) -> dict[str, str]:
        address, replicas = self._node.advertised, len(self._node.members(self._log))
        return {
            "advertised.listeners": f"{address.host}:{address.port}",
            "auto.create.topics.enable": "true",
            "default.replication.factor": str(replicas),
            "num.partitions": str(self._default_partitions),
        }

    async def set_settings(self, request: Message) -> Message:
        """Give topics these settings, and the defaults of all others."""

        def replace(settings: Iterable[Message], _: object) -> Settings:
            return dict.fromkeys(DEFAULTS) | {each["name"]: each["value"] for each in settings}

        return await self._configure(request, replace)

    async def change_settings(self, request: Message) -> Message:
        """Change some settings of topics."""
        return await self._configure(request, _changed_settings)

    async def _configure(
        self, request: Message, changed: Callable[[Iterable[Message], Mapping[str, str]], Settings]
    ) -> Message:
        """`changed` makes the new settings of what a request says of a topic, and of its present ones."""

        async def configure(resource: Message) -> None:
            name = resource["name"]
            if resource["kind"] != _TOPIC:
                raise TopicsError(Code.INVALID_REQUEST, "only topics have settings that can be changed")
            view = (await self._find([name], create=False)).get(name)
            settings = changed(resource["settings"], view.settings if isinstance(view, TopicView) else {})
            _refuse_unreadable(settings)
            await self._change(Topics.configure, name, settings, only_check=request["only_check"])

        answers = [(each, await answer_of(configure(each))) for each in request["resources"]]
        return {
            "resources": [{"kind": each["kind"], "name": each["name"], **answer} for each, answer in answers]
        }


async def _for_each(topics: Iterable[Message], change: Callable[[Message], Awaitable[None]]) -> Message:
    return {"topics": [{"name": topic["name"], **await answer_of(change(topic))} for topic in topics]}


def _default_partitions() -> int:
    text = os.environ.get(PARTITIONS_VARIABLE, "1")
    if not text.isdecimal() or not int(text):
        reason = "a topic has a whole number of partitions, from 1 on"
        raise ValueError(f"{PARTITIONS_VARIABLE} is {text!r}: {reason}")
    return int(text)


def _refuse_unreadable(settings: Settings) -> None:
    if "compact" in (settings.get("cleanup.policy") or "") and not reads_all_codecs():
        reason = "to compact a topic, nodes read what clients compress: install cramjam on each of them"
        raise TopicsError(Code.INVALID_CONFIG, reason)


def _changed_settings(changes: Iterable[Message], present: Mapping[str, str]) -> Settings:
    settings: dict[str, str | None] = {}
    for change in changes:
        name, value, operation = change["name"], change["value"], change["operation"]
        if operation in (_SET, _RESET):
            settings[name] = value if operation == _SET else None
            continue
        if name not in LISTS:
            raise TopicsError(Code.INVALID_REQUEST, f"{name} is no list: set it, or reset it to its default")
        items = set(split_list(value or ""))
        kept = [item for item in split_list(present.get(name, DEFAULTS[name])) if item not in items]
        settings[name] = ",".join(kept if operation == _SUBTRACT else [*kept, *sorted(items)])
    return settings


def _described(
    given: Mapping[str, str], defaults: Mapping[str, str], fixed: Mapping[str, str], names: list[str] | None
) -> list[Message]:
    """Settings as they are answered: those of these names, or all."""
    return [
        {
            "name": name,
            "value": given.get(name, default),
            "fixed": name in fixed,
            "is_default": name not in given,
            "source": _BY_TOPIC if name in given else _BY_DEFAULT,
        }
        for name, default in {**defaults, **fixed}.items()
        if not names or name in names
    ]
