"""`LinkRunner`, which runs one worker per link while this node leads the topics, and reports lag and errors.

Idle workers sleep until a `Watcher` wakes them. A watcher runs one query each time its state machine has applied
entries, however many links there are.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial
from typing import Any

import msgspec

from raftlog import CallError, CallFailed, CallUnknown, LeadershipLost, MachineError, OwnNode
from statemachines.sql import Sql, SqlError
from statemachines.sql.link_commands import SourceActivity
from statemachines.sql.links.tables import LinkError, LinkMoved
from statemachines.topics.check_reporter import CheckReporter
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.link_state import EventsLink, LinkState, LinkStatus, TableLink
from statemachines.topics.links.event_source import EventSource, shard_after_split
from statemachines.topics.links.json_schema import BadSchema
from statemachines.topics.links.table_sink import TableSink
from statemachines.topics.links.table_source import TableSource
from statemachines.topics.links.worker import UNSTORED_POSITIONS, LinkBlocked, LinkEnd, Worker
from statemachines.topics.machine import Topics

_RETRY_SECONDS = 0.25
_ROUND_SECONDS = 0.25
"""The minimum time between two rounds. A round runs only after the topics or a worker's status have changed."""
_SWEEP_SECONDS = 30.0
"""How often the leader checks databases for leftovers of removed links, which a late command can recreate."""
_INITIAL_BACKOFF_SECONDS = 0.25
"""The delay before a failed worker is first restarted."""
_MAX_BACKOFF_SECONDS = 10.0
_GAUGES: dict[str, tuple[str, Callable[[LinkStatus], float]]] = {
    "link_lag": (
        "Changes, entries or records that a connector has yet to deliver.",
        lambda status: status.lag,
    ),
    "link_delivered": (
        "Rows, changes, events or records that a connector has delivered.",
        lambda status: status.delivered,
    ),
    "link_refused": ("Records that a connector has rejected or truncated.", lambda status: status.refused),
    "link_stopped": (
        "1 while a connector is stopped; `raftlog topics links` says why.",
        lambda status: status.state not in ("snapshot", "running"),
    ),
}


class LinkRunner:
    """Starts, restarts and stops the link workers. Every node with a front end has a runner.

    Only the leader runs workers. Two nodes may briefly both do so after a leader change, but only one of them can
    store the link's next position, so no record is delivered twice.
    """

    def __init__(self, node: OwnNode) -> None:
        self._node = node
        self._topics = LinkEnd(node)
        self._workers: dict[str, asyncio.Task[None]] = {}
        self._statuses: dict[str, LinkStatus] = {}
        """The latest status of each worker, by link id."""
        self._watchers: dict[int, Watcher] = {}
        """The watcher of each source state machine, by `OwnNode.machine_id`."""
        self._tasks = asyncio.TaskGroup()
        self._round_due = asyncio.Event()
        self._sweep_due = asyncio.Event()
        self._swept: dict[int, int] = {}
        """The applied index at which each database was last swept, by `OwnNode.machine_id`."""
        self._leads = False
        self._rounds = CheckReporter(node, "connectors")
        self._sweeps = CheckReporter(node, "unused_connectors")

    async def run(self) -> None:
        """Keep the workers in line with the links and the leadership, until cancelled."""
        async with self._tasks:
            self._tasks.create_task(self._watch_topics(), name="links: topics")
            self._tasks.create_task(self._sweep(), name="links: unused ends")
            while True:
                self._round_due.clear()
                is_reconciled = False
                with self._rounds.attempt():
                    await self._reconcile()
                    is_reconciled = True
                if not is_reconciled:
                    self._round_due.set()
                await asyncio.sleep(_ROUND_SECONDS)
                await self._round_due.wait()

    async def _watch_topics(self) -> None:
        seen = None
        while True:
            present = self._node.is_local and (self._node.applied(0), self._node.leader(0))
            if seen == present:
                await (self._node.wait_for_change(0) if present else asyncio.sleep(_ROUND_SECONDS))
            else:
                seen = present
                self._round_due.set()
                await asyncio.sleep(_ROUND_SECONDS)  # busy topics must not wake this task for every entry

    async def _sweep(self) -> None:
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(_SWEEP_SECONDS if self._leads else None):
                    await self._sweep_due.wait()
            if self._sweep_due.is_set():
                self._swept.clear()
            self._sweep_due.clear()
            if self._leads:
                await self._close_unused_ends()
            else:
                self._sweeps.keep_only(())

    async def _reconcile(self) -> None:
        """Update the metrics, start and stop workers to match the links, and store the changed statuses."""
        states = await self._topics.call(Topics.links) if self._node.is_local else []
        for name, (text, value) in _GAUGES.items():
            self._node.set_gauge(
                name, text, "link", {state.link.name: value(state.status) for state in states}
            )
        leads = self._node.leader(0) == self._node.id
        failed = [state for state in states if leads and state.status.state == "failed"]
        self._node.remark(
            "links",
            "; ".join(
                f"the connector {state.link.name} has stopped: {state.status.error}" for state in failed
            ),
        )
        wanted = {state.id: state for state in states if leads}
        if leads != self._leads:
            self._leads = leads
            self._sweep_due.set()
        for id in sorted(self._workers.keys() - wanted.keys()):
            self._workers.pop(id).cancel()
            del self._statuses[id]
            self._sweep_due.set()
        for id, state in wanted.items():
            if id not in self._workers:
                self._statuses[id] = state.status
                self._workers[id] = self._tasks.create_task(
                    self._supervise(id), name=f"link {state.link.name}"
                )
            elif self._statuses[id] != state.status:
                await self._topics.call(Topics.note_link, state.link.name, id, self._statuses[id])

    async def _close_unused_ends(self) -> None:
        """Delete the state that databases keep for links that were removed, or that a restored `Topics` lacks."""
        databases = list(filter(_is_database, self._node.machines().values()))
        self._sweeps.keep_only({database.machine_id for database in databases})
        for database in map(LinkEnd, databases):
            if (
                self._swept.get(database.node.machine_id) == (applied := database.applied)
                and database.node.is_local
            ):
                continue
            with self._sweeps.attempt(database.node.machine_id):
                ends = set(await database.call(Sql.link_ends, self._node.machine_name))
                if ends - self._workers.keys():
                    # A link is created before its endpoint in the database, so catching up reveals the link.
                    await self._topics.catch_up()
                    for id in sorted(ends - {state.id for state in await self._topics.call(Topics.links)}):
                        await database.call(Sql.close_link_end, id)
                self._swept[database.node.machine_id] = applied

    def _set_status(self, id: str, status: LinkStatus) -> None:
        if self._statuses.get(id, status) != status:
            self._statuses[id] = status
            self._round_due.set()

    async def _supervise(self, id: str) -> None:
        """Run a link's worker, and restart it with backoff after each failure."""
        backoff, clock = _INITIAL_BACKOFF_SECONDS, asyncio.get_running_loop().time
        while True:
            began = clock()
            try:
                async with self._node.leading():
                    await self._work(id)
            except Exception as error:  # noqa: BLE001 - the same record would end one node after the other
                state, reason = _classify_error(error)
                status = self._statuses[id]
                if state == "failed" and status.error != reason:
                    self._node.log("a connector cannot continue", link=id, reason=reason)
                self._set_status(id, msgspec.structs.replace(status, state=state, error=reason))
                is_lasting = state == "failed" and clock() - began < _MAX_BACKOFF_SECONDS
                backoff = min(2 * backoff, _MAX_BACKOFF_SECONDS) if is_lasting else _INITIAL_BACKOFF_SECONDS
            await asyncio.sleep(backoff)

    async def _work(self, id: str) -> None:
        for state in await self._topics.call(Topics.links):
            if state.id == id:
                worker = self._worker(state)
                if not worker.other_end.node.is_local:
                    await worker.other_end.catch_up()  # fetches its feature level and restore point
                with self._subscription(worker):
                    await worker.run()

    def _subscription(self, worker: Worker[Any, Any]) -> AbstractContextManager[None]:
        """Subscribe a worker to the watcher of its source. Event streams wake their readers without a watcher."""
        if isinstance(worker, EventSource):
            return nullcontext()
        kind, end = (
            (TableWatcher, worker.other_end)
            if isinstance(worker, TableSource)
            else (TopicWatcher, self._topics)
        )
        if (machine := end.node.machine_id) not in self._watchers:
            self._watchers[machine] = kind(end, self._tasks)
        return self._watchers[machine].subscribed(worker.state.id, worker.wake_up)

    def _worker(self, state: LinkState) -> Worker[Any, Any]:
        link, machines, report = state.link, self._node.machines(), partial(self._set_status, state.id)
        # After a split, the link's name stands for other keys than those that the link follows.
        if isinstance(link, EventsLink) and (shard := shard_after_split(self._node, state)):
            return EventSource(link, state, self._topics, LinkEnd(shard), report)
        if f"{link.machine}.0" in machines:
            raise LinkBlocked(
                f"{link.machine} is sharded, and a connector follows one log: create a connector for each shard, "
                f"such as {link.machine}.0"
            )
        if (other_end := machines.get(link.machine)) is None:
            raise LinkBlocked(
                f"the leader runs no state machine {link.machine!r}, only: {', '.join(machines)}"
            )
        if isinstance(link, EventsLink):
            return EventSource(link, state, self._topics, LinkEnd(other_end), report)
        if not _is_database(other_end):
            raise LinkBlocked(f"{link.machine} has no tables: it is not a Sql state machine")
        if isinstance(link, TableLink):
            return TableSource(link, state, self._topics, LinkEnd(other_end), report)
        return TableSink(link, state, self._topics, LinkEnd(other_end), report)


class Watcher(ABC):
    """Watches one source state machine while any worker is subscribed, and wakes the workers that have new data."""

    def __init__(self, end: LinkEnd, tasks: asyncio.TaskGroup) -> None:
        self._end = end
        self._tasks = tasks
        self._wake_ups: dict[str, asyncio.Event] = {}
        """The wake-up event of each subscribed worker, by link id."""
        self._task: asyncio.Task[None] | None = None

    @contextmanager
    def subscribed(self, id: str, wake_up: asyncio.Event) -> Iterator[None]:
        """Set `wake_up` whenever the link with this id may have work. Spurious wake-ups are possible."""
        self._wake_ups[id] = wake_up
        if self._task is None:
            self._task = self._tasks.create_task(self._watch(), name="link watcher")
        try:
            yield
        finally:
            if self._wake_ups.get(id) is wake_up:  # a new worker may subscribe before a cancelled worker ends
                del self._wake_ups[id]
            if not self._wake_ups and self._task is not None:
                self._task.cancel()
                self._task = None

    @abstractmethod
    async def _changed_links(self) -> Iterable[str] | None:
        """Return the ids of the links whose source has changed since the last call, or None to wake all links."""

    async def _watch(self) -> None:
        while True:
            applied = self._end.applied
            try:
                self._wake(await self._changed_links())
            except CallError, MachineError, TimeoutError:
                self._wake(None)  # each worker runs into the error too, and reports it
                await asyncio.sleep(_RETRY_SECONDS)
            else:
                await self._end.wait_for_change(applied)

    def _wake(self, ids: Iterable[str] | None) -> None:
        for id in self._wake_ups if ids is None else ids:
            if (wake_up := self._wake_ups.get(id)) is not None:
                wake_up.set()


class TableWatcher(Watcher):
    """Watches a database for the links that follow its tables."""

    _seen = SourceActivity()

    async def _changed_links(self) -> Iterable[str] | None:
        previous, self._seen = self._seen, await self._end.call(Sql.source_activity, self._seen)
        # The link of a quiet table must advance now and then, or the database could not remove what it has recorded.
        is_advance_due = previous.last // UNSTORED_POSITIONS != self._seen.last // UNSTORED_POSITIONS
        return None if is_advance_due else self._seen.changed


class TopicWatcher(Watcher):
    """Watches the topics for the links that fill tables."""

    def __init__(self, end: LinkEnd, tasks: asyncio.TaskGroup) -> None:
        super().__init__(end, tasks)
        self._seen: dict[str, int] = {}

    async def _changed_links(self) -> Iterable[str]:
        previous, self._seen = self._seen, await self._end.call(Topics.link_inputs)
        return [id for id, total in self._seen.items() if previous.get(id) != total]


def _is_database(node: OwnNode) -> bool:
    return node.machine_class is not None and issubclass(node.machine_class, Sql)


def _classify_error(error: Exception) -> tuple[str, str]:
    """Return the link state (`waiting` or `failed`) and the message for an exception that ended a worker."""
    match error:
        case TimeoutError():
            return "waiting", "a state machine does not respond"
        case LeadershipLost():
            return "waiting", "the topics have no leader"
        case CallFailed() | CallUnknown():
            return "waiting", str(error)
        case TopicsError(code=Code.INVALID_PRODUCER_EPOCH) | LinkMoved():
            return "waiting", error.reason
        case TopicsError() | LinkError() | SqlError():
            return "failed", error.reason
        case LinkBlocked() | BadSchema():
            return "failed", str(error)
        case _:
            return "failed", f"{type(error).__name__}: {error}"
