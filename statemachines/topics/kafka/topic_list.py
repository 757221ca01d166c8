"""`TopicList`, which looks up, auto-creates and changes topics on behalf of a client, on any node."""

import asyncio
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Any
from uuid import UUID, uuid5

from raftlog import CallFailed, CallForbidden, CallUnknown, MachineError
from statemachines.topics.errors import Code
from statemachines.topics.kafka.clock import loop_time
from statemachines.topics.kafka.responses import code_of
from statemachines.topics.kafka.routing import NoLeader, Routing
from statemachines.topics.machine import Topics
from statemachines.topics.messages import TopicView
from statemachines.topics.settings import PARTITIONS_VARIABLE
from statemachines.topics.spread.courier import Undelivered

_LEADER_SECONDS, _RETRY_SECONDS = 10.0, 0.1
"""How long a topic change waits for a leader, and the interval between its attempts."""
_CHECKS: Mapping[Any, Any] = {
    Topics.create: Topics.may_create,
    Topics.extend: Topics.may_extend,
    Topics.configure: Topics.may_configure,
}
"""For each command, the query that validates its arguments without changing anything."""

_INTERNAL = ("__consumer_offsets", "__transaction_state")
"""Kafka's internal topics. They are never auto-created, because clients would mistake them for the real ones."""


class TopicList:
    """The topics that the current connection's client may see."""

    def __init__(self, routing: Routing) -> None:
        self._routing = routing
        self._node = routing.node
        self._log = routing.topic_list
        self.default_partitions = _default_partitions()

    async def find(self, names: list[str] | None, *, create: bool = False) -> dict[str, TopicView | Code]:
        """Look up topics by name (None for all), after catching up with the leader. Failures map to error codes.

        With `create`, missing topics are created.
        """
        answers: dict[str, TopicView | Code] = {**await self._existing(names)}
        for name in names or ():
            if not self._routing.may_read(name):
                answers[name] = Code.TOPIC_AUTHORIZATION_FAILED
            elif name in _INTERNAL:
                answers.setdefault(name, Code.INVALID_TOPIC_EXCEPTION)
        missing = [name for name in names or () if name not in answers]
        if not create or not missing:
            return answers
        for name in missing:
            try:
                await self._node.call(self._log, Topics.create, name, self.default_partitions, {})
            except CallForbidden:
                pass  # the topic stays unknown, so a consumer waits until a producer creates it
            except CallFailed, CallUnknown:
                answers[name] = Code.LEADER_NOT_AVAILABLE
            except MachineError as error:
                if (code := code_of(error)) is not Code.TOPIC_ALREADY_EXISTS:
                    answers[name] = code
        await asyncio.gather(*map(self._wait_for_partitions, missing))
        return answers | await self._existing(missing)

    async def _existing(self, names: list[str] | None) -> dict[str, TopicView]:
        with suppress(CallFailed):  # without a leader, clients get what is known here, and ask again
            await self._node.catch_up(self._log)
        return {view.name: view for view in await self.find_local(names)}

    async def find_local(self, names: list[str] | None) -> list[TopicView]:
        """Return the visible topics from this node's local state, which may be stale."""
        with self._node.unchecked():
            views = await self._node.call(self._log, Topics.topics, names)
        return [view for view in views if self._routing.may_read(view.name)]

    async def change(self, method: Any, name: str, *arguments: object, only_check: bool = False) -> None:
        """Run a command that changes a topic, retrying while there is no leader. With `only_check`, only validate."""
        if only_check:
            await self._node.catch_up(self._log)
            method = _CHECKS[method]
        deadline = loop_time() + _LEADER_SECONDS
        while True:
            try:
                await self._node.call(self._log, method, name, *arguments)
                break
            except CallFailed as error:  # not applied, so retry here: admin programs rarely do
                if isinstance(error, CallForbidden) or loop_time() > deadline:
                    raise
                if self._routing.is_cut_off:
                    raise NoLeader from None
                await asyncio.sleep(_RETRY_SECONDS)
        if method in (Topics.create, Topics.extend):
            await self._wait_for_partitions(name)
        elif not only_check:
            await self._routing.courier.wait_for(name, confirm=method is not Topics.configure)

    async def _wait_for_partitions(self, name: str) -> None:
        """Wait for new spread partitions. If a record group is down, they exist all the same, without a leader."""
        with suppress(Undelivered):
            await self._routing.courier.wait_for(name)


def topic_id(view: TopicView) -> bytes:
    """Return a topic's UUID. A later topic of the same name gets a different UUID."""
    return uuid5(UUID(int=view.born), view.name).bytes


def _default_partitions() -> int:
    text = os.environ.get(PARTITIONS_VARIABLE, "1")
    if not text.isdecimal() or not int(text):
        reason = "the number of partitions must be a positive integer"
        raise ValueError(f"{PARTITIONS_VARIABLE} is {text!r}: {reason}")
    return int(text)
