"""`EventSource`, the worker that appends a state machine's events to a topic."""

import asyncio
from contextlib import suppress
from typing import Any

import msgspec

from raftlog import Compacted, OwnNode, Position
from statemachines.topics.link_state import EventsLink, LinkState, LinkStatus
from statemachines.topics.links.connect_schemas import encode_event, encode_event_key, event_types
from statemachines.topics.links.messages import Message
from statemachines.topics.links.worker import LinkBlocked, LinkEnd, RecordBuffer, Worker, decode_cursor

_STORE_SECONDS = 1.0
"""How often the position is stored when there are no events. The next leader may lack older entries."""
_IDLE_SECONDS = 5.0
"""How often an idle source is checked for a split, which adds no entry to its log when the children start."""
_UNDONE = "a restore took commands out of the source, and the topic keeps the events of the old history"


class Cursor(msgspec.Struct, frozen=True):
    """The stored position of an events link: how far the source's events have been delivered to the topic."""

    cluster: int = 0
    machine: int = -1
    position: Position = Position(1)
    delivered: int = 0
    shortened: int = 0
    warning: str = ""
    is_undone: bool = False
    """Whether a restore removed commands from the source, and `warning` does not report that yet."""
    shards: dict[int, Position] | msgspec.UnsetType = msgspec.UNSET
    """Replaces `position` once `machine` was split and read to its end: the position in each of its descendants."""

    @property
    def positions(self) -> dict[int, Position]:
        """The position in each group that is being read."""
        return {self.machine: self.position} if self.shards is msgspec.UNSET else self.shards


def shard_after_split(node: OwnNode, state: LinkState) -> OwnNode | None:
    """Return a serving descendant of the group that a link follows, or None if that group was not split."""
    source = node.machine_by_id(decode_cursor(Cursor, state.cursor).machine)
    return _first_descendant(source) if source.children() else None


def _first_descendant(source: OwnNode) -> OwnNode:
    while children := source.children():
        source = source.machine_by_id(min(children))
    return source


class EventSource(Worker[EventsLink, Cursor]):
    """The worker of an `EventsLink`: appends the events that this node retains to a topic.

    If the source is split, the worker reads it to its end, and then all its children concurrently.
    """

    cursor_type = Cursor

    async def run(self) -> None:
        await self.load_size_limit()
        await self.other_end.catch_up()
        kinds = self._wanted_kinds()
        self._decoders = {name: OwnNode.event_decoder(kind) for name, kind in kinds.items()}
        if self.link.schemas is True:
            self._types = {name: event_types(kind) for name, kind in kinds.items()}
        node = self.other_end.node
        if node.machine_by_id(self.cursor.machine).children():
            if self.cursor.cluster != self.cluster:
                await self._begin_in_restored_shards()
        elif (self.cursor.cluster, self.cursor.machine) != (self.cluster, node.machine_id):
            await self._begin()
        self._storing, self._lags = asyncio.Lock(), dict[int, int]()
        try:
            async with asyncio.TaskGroup() as tasks:
                for group in self.cursor.positions:
                    tasks.create_task(self._follow(group, tasks))
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _follow(self, group: int, tasks: asyncio.TaskGroup) -> None:
        """Deliver a group's events. If they end with a split, start a task for each child."""
        source = self.other_end
        if group != source.node.machine_id:
            source = LinkEnd(source.node.machine_by_id(group))
        await self._read_to_end(source)
        children = source.node.children()
        async with self._storing:
            shards = self.cursor.positions | children
            del shards[group]
            await self.advance(self.cursor_with(shards=shards))
        self._lags.pop(group, None)
        for child in children:
            tasks.create_task(self._follow(child, tasks))

    async def _read_to_end(self, source: LinkEnd) -> None:
        group = source.node.machine_id
        position, stored_at = self.cursor.positions[group], self.clock()
        while not any(position >= end for end in source.node.children().values()):
            applied, start, cursor = source.applied, position, self.cursor
            stored, self._lags[group] = cursor.positions[group], max(0, applied + 1 - position.index)
            lag = sum(self._lags.values())
            self.report(
                LinkStatus("running", lag, cursor.delivered, cursor.shortened, warning=cursor.warning)
            )
            if position == stored and not self._lags[group]:
                with suppress(TimeoutError):
                    async with asyncio.timeout(_IDLE_SECONDS if source.node.is_local else None):
                        await source.wait_for_change(applied)
            try:
                events, position = await source.node.events(
                    0, start, wait=_STORE_SECONDS, kinds=tuple(self._decoders)
                )
            except Compacted as compacted:
                if not source.node.is_local:
                    raise LinkBlocked(
                        f"no reachable replica of {self.link.machine} has the events from {start} to "
                        f"{compacted.first}: remove the connector and create it again to continue without them"
                    ) from None
                raise LinkBlocked(
                    f"this node has no events from {start} to {compacted.first}: have another node lead the "
                    "topics (`raftlog transfer`), or remove the connector and create it again to continue "
                    "without them"
                ) from None
            wanted = [event for event in events if event.kind in self._decoders]
            if wanted or (position != stored and self.clock() - stored_at >= _STORE_SECONDS):
                async with self._storing:
                    await self._deliver(group, wanted, position)
                stored_at = self.clock()
            await asyncio.sleep(0)

    def _wanted_kinds(self) -> dict[str, type[Any]]:
        machine = self.other_end.node.machine_class
        known = {kind.__name__: kind for kind in (machine.emits if machine is not None else ())}
        if not known:
            raise LinkBlocked(f"{self.link.machine} emits no events; for a database, name a table")
        if unknown := set(self.link.events) - set(known):
            raise LinkBlocked(f"{self.link.machine} emits no {min(unknown)}, only: {', '.join(known)}")
        return {name: known[name] for name in self.link.events or known}

    async def _begin(self) -> None:
        """Move the cursor to the oldest retained event, or after a restore to the first event after the backup."""
        first, stored, warning = Position(1), self.cursor.position, self.cursor.warning
        machine = self.other_end.node.machine_id
        if self.cursor.machine == machine:
            first = Position(self.other_end.node.restored_at(0) + 1)
            if stored < first:
                warning = f"a backup holds no events: any from {stored} to {first} are missing"
            elif stored > first:
                warning = (
                    f"any events from {first} to {stored} before the restore are of commands that it lost"
                )
            if self.cursor.is_undone:
                warning = _UNDONE if stored == first else f"{_UNDONE}; {warning}"
        else:
            try:
                await self.other_end.node.events(0, first)
            except Compacted as compacted:
                first = compacted.first
        await self.advance(
            self.cursor_with(
                cluster=self.cluster,
                machine=machine,
                position=first,
                warning=warning,
                is_undone=False,
                shards=msgspec.UNSET,
            )
        )

    async def _begin_in_restored_shards(self) -> None:
        """Move the cursor of a split source to the first event after the backup, in the groups that served then."""
        shards, groups = dict[int, Position](), [self.cursor.machine]
        while groups:
            source = self.other_end.node.machine_by_id(groups.pop())
            children, serving = source.children(), _first_descendant(source)
            await LinkEnd(serving).catch_up()
            first = Position(serving.restored_at(0) + 1)  # a child that is born later inherits the index
            if any(first >= birth for birth in children.values()):
                groups += children
            else:
                shards[source.machine_id] = first
        warnings = [_UNDONE] if self.cursor.is_undone else []
        if shards != self.cursor.positions:
            warnings.append(
                "events from the time of the backup may be missing, or of commands that the restore lost"
            )
        warning = "; ".join(warnings) or self.cursor.warning
        await self.advance(
            self.cursor_with(cluster=self.cluster, shards=shards, warning=warning, is_undone=False)
        )

    async def _deliver(self, group: int, events: list[Any], end: Position) -> None:
        buffer, count, shortened = RecordBuffer(self), self.cursor.delivered, self.cursor.shortened

        def cursor_at(position: Position) -> Cursor:
            cursor = self.cursor_with(delivered=count, shortened=shortened)
            if cursor.shards is msgspec.UNSET:
                return msgspec.structs.replace(cursor, position=position)
            return msgspec.structs.replace(cursor, shards=cursor.shards | {group: position})

        # Siblings have equal positions, and a consumer may drop records whose ids it has seen.
        history = "" if group == self.cursor.machine else f"{self.cluster:016x}-{group}"
        for event in events:
            id = event.position.in_history(history)
            message = self._message(event.kind, event.key, id, event.body)
            if is_long := message.size > self.max_record_bytes:
                message = self._message(event.kind, event.key[:1000], id, None)
            if not buffer.has_room([message]):
                await buffer.send(cursor_at(event.position))
            buffer.add([message])
            count, shortened = count + 1, shortened + is_long
        await buffer.send(cursor_at(end))

    def _message(self, kind: str, key: str, position: Position, body: bytes | None) -> Message:
        """Build an event's record in the format of Debezium's outbox router.

        The event is the value, and its id and type are headers.

        A `body` of None produces a placeholder for an event that is too large.
        """
        headers = [(b"id", str(position).encode()), (b"type", kind.encode())]
        if body is None:
            headers.append((b"unavailable", b"the event is too large for a record"))
        value = b"{}" if body is None else _event_json(self._decoders[kind](body))
        if self.link.schemas is True:
            value = encode_event(f"{self.link.machine}.{kind}", msgspec.json.decode(value), self._types[kind])
            return Message(encode_event_key(key) if key else None, value, self.log_time, headers)
        return Message(key.encode() or None, value, self.log_time, headers)


def _event_json(event: object) -> bytes:
    """Encode an event as a JSON object. A pydantic model has its own JSON, and paths and addresses become text."""

    def to_builtin(value: Any) -> object:
        return value.model_dump(mode="json", by_alias=True) if hasattr(value, "model_dump") else str(value)

    fields = msgspec.structs.asdict(event) if isinstance(event, msgspec.Struct) else event
    return msgspec.json.encode(fields, enc_hook=to_builtin)
