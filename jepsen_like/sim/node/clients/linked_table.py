"""The link workload: a client writes and rebuilds a table while links copy it to a topic and a second table.

The real link workers run on every node. After the faults, `LinkedTable.check` compares the source table, the topic
and the copy.
"""

import asyncio
import itertools
import json
from collections import deque
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from typing import Any

from jepsen_like.faults import ChangeTable, Skipped, TableChange
from jepsen_like.sim.machines.sql import Tables
from jepsen_like.sim.node.clients.callers import (
    Caller,
    addresses,
    call_repeatedly,
    run_client_process,
    run_on_hosts,
)
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Linking
from jepsen_like.sim.swarm.archives import COPY, SOURCE
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallFailed, CallUnknown
from statemachines.sql import Rows, SqlError, Statement
from statemachines.topics import Topics
from statemachines.topics.errors import TopicsError
from statemachines.topics.link_state import FillLink, LinkStatus, TableLink
from statemachines.topics.links.messages import Message, decode_batch
from statemachines.topics.messages import Part
from statemachines.topics.partitions.isolation import committed_batches

Row = tuple[Any, ...]

_TOPIC = "items"
_TO_TOPIC = TableLink(name="out", topic=_TOPIC, machine=SOURCE, table="items")
_TO_COPY = FillLink(name="in", topic=_TOPIC, machine=COPY, table="items", refused="refused", create=True)
_IDS = 12
_COLUMNS = ("id", "part", "version", "parent", "slot")
_NAMES = ", ".join(_COLUMNS)
_PLAIN = "version integer, parent integer, slot integer"
_UNIQUE = (
    "id integer primary key, part integer not null, version integer, parent integer, slot integer unique"
)
_CONSTRAINED = f"{_UNIQUE}, foreign key (parent) references items (id) deferrable initially deferred"
_DEFINITIONS: dict[TableChange, str] = {
    "narrower-key": f"id integer primary key, part integer not null, {_PLAIN}",
    "wider-key": f"id integer not null, part integer not null, {_PLAIN}, primary key (part, id)",
    "text-key": f"id text primary key, part integer not null, {_PLAIN}",
    "no-key": f"id integer not null, part integer not null, {_PLAIN}",
}
_CATCH_UP_SECONDS = 120.0
"""Seconds after the faults within which the links must deliver every change."""
_IDLE_SECONDS, _IDLE_PERIODS = 2.0, 5


class LinkedTable:
    """The client that modifies the source table, and the checks of the links that copy the table.

    Invariant: no two source rows have the same `id`, whatever the current primary key is.
    """

    def __init__(self, world: World, options: Linking) -> None:
        self._world = world
        self._options = options
        self._versions = itertools.count(1)
        self._changes: deque[TableChange] = deque()
        self._has_tables = self._has_links = False
        self._relinked_at = 0
        """The row version counter at the time the table was last relinked."""
        self._stale_before = 0
        """The topic may have missed the deletion of rows with a lower version; see `_replay_changes`."""

    def request(self, fault: ChangeTable) -> str:
        """Queue a schema or link change for the client to execute, and return its kind."""
        if self._options.same_schema and fault.how not in ("empty", "relink"):
            raise Skipped("the copy has the constraints of the source")
        self._changes.append(fault.how)
        return fault.how

    async def run_client(self, caller: Caller, until: float) -> None:
        """Set up the tables and links, then write to the source table until the loop time passes `until`."""
        await call_repeatedly(caller, self._options.rate, until, self._step)

    async def _step(self, caller: Caller) -> None:
        with suppress(CallFailed, CallUnknown, SqlError, TopicsError):  # the next step tries again
            if not self._has_links:
                await self._set_up(caller)
            elif self._changes:
                await self._change(caller, self._changes[0])
                self._world.effects.count(f"table-{self._changes.popleft()}")
            else:
                await self._execute(caller, SOURCE, *self._transaction(caller))

    async def _set_up(self, caller: Caller) -> None:
        if not self._has_tables:
            is_same = self._options.same_schema
            create = f"create table if not exists items ({_CONSTRAINED if is_same else _DEFINITIONS['narrower-key']})"
            rows = [statement for id in range(1, _IDS, 2) for statement in self._put(id, parent=_IDS - 1)]
            await self._execute(caller, SOURCE, create, *rows)
            if is_same:
                # The manual says to leave foreign keys out of a copy, because a parent row may arrive in a later batch.
                await self._execute(caller, COPY, f"create table if not exists items ({_UNIQUE})")
            self._has_tables = True
        await caller.call(Topics.add_link, _TO_TOPIC, self._options.partitions)
        await caller.call(Topics.add_link, _TO_COPY)
        self._has_links = True

    def _transaction(self, caller: Caller) -> Iterator[str]:
        random = caller.random
        for _ in range(random.choice((1, 1, 2, 5))):
            id, other_id = random.sample(range(1, _IDS + 1), 2)
            version = next(self._versions)
            match random.choice(("put", "put", "update", "update", "delete", "change key", "move slot")):
                case "put":
                    yield from self._put(id, parent=None)
                case "update":
                    parent = f"(select max(cast(id as integer)) from items where id = {other_id})"
                    yield f"update items set version = {version}, parent = {parent} where id = {id}"
                case "delete":
                    yield f"update items set parent = null where parent = {id}"
                    yield f"delete from items where id = {id}"
                case "change key":
                    yield f"update items set parent = null where parent in ({id}, {other_id})"
                    yield f"delete from items where id = {other_id}"
                    yield f"update items set id = {other_id}, part = 1 - part, version = {version} where id = {id}"
                case _:
                    yield f"update items set slot = null, version = {version} where slot = {other_id}"
                    yield f"update items set slot = {other_id}, version = {version} where id = {id}"

    def _put(self, id: int, *, parent: int | None) -> Iterator[str]:
        version = next(self._versions)
        yield (
            f"insert into items ({_NAMES}) select {id}, {id % 2}, {version}, {parent or 'null'}, null "
            f"where not exists (select 1 from items where id = {id})"
        )

    async def _change(self, caller: Caller, change: TableChange) -> None:
        if change not in ("relink", "empty"):
            self._stale_before = self._relinked_at
        match change:
            case "relink":
                self._relinked_at = next(self._versions)
                self._has_links = False  # also if the outcome is unknown
                await caller.call(Topics.remove_link, _TO_TOPIC.name)
            case "empty":
                await self._execute(caller, SOURCE, "delete from items")
            case "add-column":
                column = f"note{next(self._versions)}"
                await self._execute(caller, SOURCE, f"alter table items add column {column} default 'new'")
            case _:
                condition = "id % 2" if change == "recreate" else "true"
                await self._execute(
                    caller,
                    SOURCE,
                    f"create table rebuilt ({_DEFINITIONS.get(change, _DEFINITIONS['narrower-key'])})",
                    f"insert into rebuilt select {_NAMES} from items where {condition} order by version desc",
                    "drop table items",
                    "alter table rebuilt rename to items",
                )

    async def _execute(self, caller: Caller, name: str, *statements: str) -> None:
        await self._caller_of(caller, name).call(Tables.execute, [Statement(sql) for sql in statements])

    def _caller_of(self, caller: Caller, name: str) -> Caller:
        return Caller(self._world, caller.name, caller.client.machine(name), caller.random, caller.deadline)

    # -- after the faults

    async def check(self) -> None:
        """Wait until the links have caught up, and compare the source, the topic and the copy.

        Raises:
            Violation: a link does not catch up, loses or repeats a change, or works while nothing changes.
        """
        world = self._world
        names = {group.name for group in world.listed.groups}
        if world.diverged or not {SOURCE, COPY} <= names:
            return  # a link may have read a wrong state, or the operator never got the groups added
        await self._as_client(self._compare)
        await self._check_idle()
        world.effects.count("links-compared")

    async def _as_client(self, use: Callable[[Caller], Awaitable[None]]) -> None:
        async def run(caller: Caller) -> None:
            await use(caller)

        name, world = "link-audit", self._world
        hosts = addresses([host for host in world.hosts if host.node is not None and not host.abandoned])
        await run_on_hosts(world, {name: run_client_process(world, name, hosts, run, deadline=20.0)})

    async def _compare(self, caller: Caller) -> None:
        until = self._world.loop.time() + _CATCH_UP_SECONDS
        while True:
            try:
                problem = await self._difference(caller)
            except (CallFailed, CallUnknown) as error:
                problem = str(error)
            if not problem:
                return
            if self._world.loop.time() >= until:
                raise Violation("link", f"{_CATCH_UP_SECONDS:g} s after the faults, {problem}")
            await asyncio.sleep(2.0)

    async def _difference(self, caller: Caller) -> str:
        """Describe how the links, topic or copy still lag the source table. Return "" if all agree."""
        await self._set_up(caller)  # a removal with an unknown outcome may have happened late
        statuses = {info.link.name: info.status for info in await caller.call(Topics.links)}
        if any(status.refused for status in statuses.values()):
            refused = await self._records(caller, _TO_COPY.refused, 1)
            raise Violation("link", f"the copy has refused a change of its source: {refused[:1]}")
        if not all(map(_has_caught_up, statuses.values())):
            return f"the links are {statuses}"
        source = await self._rows(caller, SOURCE)
        records = await self._records(caller, _TOPIC, self._options.partitions)
        if (in_topic := _replay_changes(records, self._stale_before)) != source:
            return f"the topic has the rows {in_topic}, and the source has {source}"
        if (copy := await self._rows(caller, COPY)) != source:
            return f"the copy has the rows {copy}, and the source has {source}"
        return ""

    async def _rows(self, caller: Caller, name: str) -> list[Row]:
        database = self._caller_of(caller, name)
        exists = Statement("select 1 from sqlite_schema where name = 'items'")
        if not (await database.call(Tables.select, [exists]))[0].rows:
            return []  # the link creates the copy with the first record
        results: list[Rows] = await database.call(Tables.select, [Statement(f"select {_NAMES} from items")])
        return _comparable(map(tuple, results[0].rows))

    async def _records(self, caller: Caller, topic: str, partitions: int) -> list[Message]:
        messages: list[Message] = []
        for partition in range(partitions):
            offset = 0
            while True:
                (read,) = await caller.call(Topics.read, [Part(topic, partition, offset, 1 << 16)], 1 << 16)
                if not read.records:
                    break
                for data, batch, _ in committed_batches(read):
                    messages += [record.message for record in decode_batch(partition, data, batch)]
                    offset = batch.end
        return messages

    async def _check_idle(self) -> None:
        """Check that idle links do not poll: each node may make one call per newly committed entry."""
        world, counts = self._world, self._world.trace.counts

        def totals() -> tuple[int, int]:
            return counts["event/link-call"], sum(len(group.checker.log) for group in world.live_groups)

        calls = entries = 0
        for _ in range(_IDLE_PERIODS):  # a sweep or a change of leaders may fall into one period
            before = totals()
            await asyncio.sleep(_IDLE_SECONDS)
            calls, entries = (now - earlier for now, earlier in zip(totals(), before, strict=True))
            if calls <= entries * len(world.hosts):
                return
        raise Violation(
            "link", f"idle links made {calls} calls in {_IDLE_SECONDS:g} s, for {entries} new entries"
        )


def _has_caught_up(status: LinkStatus) -> bool:
    return status.state == "running" and not status.lag


def _comparable(rows: Iterator[Row]) -> list[Row]:
    """Sort rows by `id`. A copy whose key is an integer stores the text key `'3'` as `3`."""
    return sorted(((int(row[0]), *row[1:]) for row in rows), key=lambda row: (row[0], repr(row)))


def _replay_changes(records: list[Message], stale_before: int = 0) -> list[Row]:
    """Apply a topic's change data capture records in order, and return the resulting rows.

    Each record's `before` must equal the key's previous row, except in a full copy of the table, and in an insert
    that replaces a stale row. A stale row was deleted while no connector captured changes, and is still in the topic
    because the copy that would have deleted the row was interrupted. Stale rows have versions below `stale_before`.

    Raises:
        Violation: a record's `before` differs from the key's previous row, so a change was lost or duplicated.
    """
    rows: dict[bytes | None, dict[str, Any]] = {}
    for record in records:
        previous = rows.pop(record.key, None)
        if record.value is None:
            if previous is not None:
                raise Violation("link", f"the topic has a tombstone for {record.key!r} without a deletion")
            continue
        change = json.loads(record.value)
        replaces_stale_row = (
            change["op"] == "c"
            and previous
            and previous["version"] < stale_before <= change["after"]["version"]
        )
        if change["op"] != "r" and change["before"] != previous and not replaces_stale_row:
            raise Violation("link", f"in the topic, {change} follows the row {previous}")
        if change["after"] is not None:
            rows[record.key] = change["after"]
    return _comparable(tuple(row[name] for name in _COLUMNS) for row in rows.values())
