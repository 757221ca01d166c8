"""`LinkRunner`: has a worker for each link while this node leads the topics, and tells of their lag and errors."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from raftlog import CallError, CallFailed, CallUnknown, MachineError, OwnNode
from statemachines.sql import Sql, SqlError
from statemachines.sql.links.tables import LinkError, LinkMoved
from statemachines.topics.codecs import NoCodec
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.link_state import EventsLink, LinkState, LinkStatus, TableLink
from statemachines.topics.links.event_source import EventSource
from statemachines.topics.links.schemas import BadSchema
from statemachines.topics.links.table_sink import TableSink
from statemachines.topics.links.table_source import TableSource
from statemachines.topics.links.worker import CannotGoOn, Deposed, End, Worker
from statemachines.topics.machine import Topics

_ROUND_SECONDS = 0.25
_CLEAN_ROUNDS = 40
"""Rounds after which databases are asked for ends of links that are gone."""
_FIRST_PAUSE, _LONGEST_PAUSE = 0.25, 10.0
"""Seconds between a worker's failure and the next one's start."""
_GAUGES: dict[str, tuple[str, Callable[[LinkStatus], float]]] = {
    "link_lag": ("Changes, entries or records that a link has yet to deliver.", lambda status: status.lag),
    "link_delivered": (
        "Rows, changes, events or records that a link has had.",
        lambda status: status.delivered,
    ),
    "link_refused": ("Those of them that did not fit.", lambda status: status.refused),
    "link_stopped": (
        "1 while a link does not go on; `raftlog topics links` says why.",
        lambda status: status.state not in ("snapshot", "running"),
    ),
}


class LinkRunner:
    """Every node with a front end has one. Two may work at once for a moment: only one's commands take effect."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._topics = End(node)
        self._workers: dict[str, asyncio.Task[None]] = {}
        self._statuses: dict[str, LinkStatus] = {}
        """Both by the ids of their links."""
        self._rounds_to_clean = 0

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                with suppress(CallError, MachineError, TimeoutError):  # the next round tries again
                    await self._take_round(tasks)
                await asyncio.sleep(_ROUND_SECONDS)

    async def _take_round(self, tasks: asyncio.TaskGroup) -> None:
        states = await self._topics.call(Topics.links)
        for name, (text, value) in _GAUGES.items():
            self._node.set_gauge(name, text, "link", {each.link.name: value(each.status) for each in states})
        leads = self._node.leader(0) == self._node.id
        failed = [each for each in states if leads and each.status.state == "failed"]
        self._node.remark(
            "links",
            "; ".join(f"the link {each.link.name} has stopped: {each.status.error}" for each in failed),
        )
        due = {each.id: each for each in states if leads}
        for id in self._workers.keys() - due.keys():
            self._workers.pop(id).cancel()
            del self._statuses[id]
            self._rounds_to_clean = 0
        for id, state in due.items():
            if id not in self._workers:
                self._statuses[id] = state.status
                self._workers[id] = tasks.create_task(self._keep_working(id), name=f"link {state.link.name}")
            elif self._statuses[id] != state.status:
                await self._topics.call(Topics.note_link, state.link.name, id, self._statuses[id])
        if leads and self._rounds_to_clean <= 0:
            self._rounds_to_clean = _CLEAN_ROUNDS
            await self._close_unused_ends()
        self._rounds_to_clean -= 1

    async def _close_unused_ends(self) -> None:
        """Have databases forget links that were removed, or that a restored backup has at their end only."""
        for node in self._node.machines().values():
            if _is_database(node) and (ends := await End(node).call(Sql.link_ends, self._node.machine_name)):
                await self._topics.catch_up()  # an end is made after its link, so that link is known then
                for id in sorted(set(ends) - {each.id for each in await self._topics.call(Topics.links)}):
                    await End(node).call(Sql.close_link_end, id)

    async def _keep_working(self, id: str) -> None:
        pause, clock = _FIRST_PAUSE, asyncio.get_running_loop().time
        while True:
            began = clock()
            try:
                await self._work(id)
            except Exception as error:  # noqa: BLE001 - the same record would end one node after the other
                state, reason = _explain(error)
                before = self._statuses[id]
                if state == "failed" and before.error != reason:
                    self._node.log("a link cannot go on", link=id, reason=reason)
                self._statuses[id] = msgspec.structs.replace(before, state=state, error=reason)
                is_lasting = state == "failed" and clock() - began < _LONGEST_PAUSE
                pause = min(2 * pause, _LONGEST_PAUSE) if is_lasting else _FIRST_PAUSE
            await asyncio.sleep(pause)

    async def _work(self, id: str) -> None:
        await self._topics.catch_up()
        for state in await self._topics.call(Topics.links):
            if state.id == id:
                await self._worker(state).run()

    def _worker(self, state: LinkState) -> Worker[Any, Any]:
        def report(status: LinkStatus) -> None:
            self._statuses[state.id] = status

        link, machines = state.link, self._node.machines()
        if (other := machines.get(link.machine)) is None:
            raise CannotGoOn(f"the leader runs no machine {link.machine!r}, only: {', '.join(machines)}")
        if isinstance(link, EventsLink):
            return EventSource(link, state, self._topics, End(other), report)
        if not _is_database(other):
            raise CannotGoOn(f"{link.machine} has no tables: it is no machine of the class Sql")
        if isinstance(link, TableLink):
            return TableSource(link, state, self._topics, End(other), report)
        return TableSink(link, state, self._topics, End(other), report)


def _is_database(node: OwnNode) -> bool:
    return node.machine_class is not None and issubclass(node.machine_class, Sql)


def _explain(error: Exception) -> tuple[str, str]:
    """The state of a link whose worker has ended so, and the reason."""
    match error:
        case TimeoutError():
            return "waiting", "a machine does not answer"
        case Deposed():
            return "waiting", "the topics have no leader"
        case CallFailed() | CallUnknown():
            return "waiting", str(error)
        case TopicsError(code=Code.INVALID_PRODUCER_EPOCH) | LinkMoved():
            return "waiting", error.reason
        case TopicsError() | LinkError() | SqlError():
            return "failed", error.reason
        case CannotGoOn() | BadSchema() | NoCodec():
            return "failed", str(error)
        case _:
            return "failed", f"{type(error).__name__}: {error}"
