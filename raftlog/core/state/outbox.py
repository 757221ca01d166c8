"""The effects that a core has collected for its next `Ready`."""

import msgspec

from raftlog.core.durable import SnapshotMeta
from raftlog.core.message import Message
from raftlog.core.ready import Event, Fetch, LoadEntries, Read


class Outbox(msgspec.Struct):
    """Everything the next `Ready` will carry, except for writes, which the state itself knows."""

    messages: list[Message] = msgspec.field(default_factory=list)
    after_sync: list[Message] = msgspec.field(default_factory=list)
    loads: list[LoadEntries] = msgspec.field(default_factory=list)
    reads: list[Read] = msgspec.field(default_factory=list)
    events: list[Event] = msgspec.field(default_factory=list)
    install: SnapshotMeta | None = None
    fetch: Fetch | None = None
    impaired: str = ""
    healed: bool = False
    fenced: str | None = None
    snapshot_wanted: bool = False

    def __bool__(self) -> bool:
        return bool(
            self.messages
            or self.after_sync
            or self.loads
            or self.reads
            or self.events
            or self.install
            or self.fetch
            or self.impaired
            or self.healed
            or self.fenced is not None
            or self.snapshot_wanted
        )
