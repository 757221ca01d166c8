"""`EventSource`, the worker that appends a state machine's events to a topic."""

import asyncio
from typing import Any

import msgspec

from raftlog import Compacted, Position
from statemachines.topics.link_state import EventsLink, LinkStatus
from statemachines.topics.links.connect_schemas import encode_event, encode_event_key, event_types
from statemachines.topics.links.messages import Message
from statemachines.topics.links.worker import LinkBlocked, RecordBuffer, Worker

_STORE_SECONDS = 1.0
"""How often the position is stored when there are no events. The next leader may lack older entries."""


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


class EventSource(Worker[EventsLink, Cursor]):
    """The worker of an `EventsLink`: appends the events that this node retains to a topic."""

    cursor_type = Cursor

    async def run(self) -> None:
        await self.load_size_limit()
        await self.other_end.catch_up()
        self._decoders = self._wanted_kinds()
        if self.link.schemas is True:
            self._types = {kind: event_types(decoder.type) for kind, decoder in self._decoders.items()}
        if (self.cursor.cluster, self.cursor.machine) != (self.cluster, self.other_end.node.machine_id):
            await self._begin()
        position, stored_at = self.cursor.position, self.clock()
        while True:
            applied, start, cursor = self.other_end.applied, position, self.cursor
            lag = max(0, applied + 1 - position.index)
            self.report(
                LinkStatus("running", lag, cursor.delivered, cursor.shortened, warning=cursor.warning)
            )
            if position == cursor.position and not lag:
                await self.other_end.wait_for_change(applied)
            try:
                events, position = await self.other_end.node.events(
                    0, start, wait=_STORE_SECONDS, kinds=tuple(self._decoders)
                )
            except Compacted as compacted:
                if not self.other_end.node.is_local:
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
            if wanted or (position != cursor.position and self.clock() - stored_at >= _STORE_SECONDS):
                await self._deliver(wanted, position)
                stored_at = self.clock()
            await asyncio.sleep(0)

    def _wanted_kinds(self) -> dict[str, msgspec.msgpack.Decoder[Any]]:
        machine = self.other_end.node.machine_class
        known = {kind.__name__: kind for kind in (machine.emits if machine is not None else ())}
        if not known:
            raise LinkBlocked(f"{self.link.machine} emits no events; for a database, name a table")
        if unknown := set(self.link.events) - set(known):
            raise LinkBlocked(f"{self.link.machine} emits no {min(unknown)}, only: {', '.join(known)}")
        return {name: msgspec.msgpack.Decoder(known[name]) for name in self.link.events or known}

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
                undone = "a restore took commands out of the source, and the topic keeps the events of the old history"
                warning = undone if stored == first else f"{undone}; {warning}"
        else:
            try:
                await self.other_end.node.events(0, first)
            except Compacted as compacted:
                first = compacted.first
        await self.advance(
            self.cursor_with(
                cluster=self.cluster, machine=machine, position=first, warning=warning, is_undone=False
            )
        )

    async def _deliver(self, events: list[Any], end: Position) -> None:
        buffer, count, shortened = RecordBuffer(self), self.cursor.delivered, self.cursor.shortened
        for event in events:
            message = self._message(event.kind, event.key, event.position, event.body)
            if is_long := message.size > self.max_record_bytes:
                message = self._message(event.kind, event.key[:1000], event.position, None)
            if not buffer.has_room([message]):
                await buffer.send(
                    self.cursor_with(position=event.position, delivered=count, shortened=shortened)
                )
            buffer.add([message])
            count, shortened = count + 1, shortened + is_long
        await buffer.send(self.cursor_with(position=end, delivered=count, shortened=shortened))

    def _message(self, kind: str, key: str, position: Position, body: bytes | None) -> Message:
        """Build an event's record in the format of Debezium's outbox router.

        The event is the value, and its id and type are headers.

        A `body` of None produces a placeholder for an event that is too large.
        """
        headers = [(b"id", str(position).encode()), (b"type", kind.encode())]
        if body is None:
            headers.append((b"unavailable", b"the event is too large for a record"))
        fields = {} if body is None else msgspec.structs.asdict(self._decoders[kind].decode(body))
        value = msgspec.json.encode(fields)
        if self.link.schemas is True:
            value = encode_event(f"{self.link.machine}.{kind}", msgspec.json.decode(value), self._types[kind])
            return Message(encode_event_key(key) if key else None, value, self.log_time, headers)
        return Message(key.encode() or None, value, self.log_time, headers)
