"""The order in which a modelled node performs the effects that its Raft core requests in a `Ready`.

The core tier, the explorer and golden scripts share this order. They supply callbacks, which differ in how long the
work takes and in what they check.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from jepsen_like.sim.disk_image import Write
from raftlog.core.message import Message
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.ready import Event, Fetch, IndexRange, LoadEntries, Read, Ready


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadyPerformer[Node]:
    """A set of callbacks that perform the parts of a `Ready` for a modelled node, at once or later."""

    report: Callable[[Node, Sequence[Event]], None]
    check_message: Callable[[Node, Message], None]
    """Called with each message of a `Ready` before any is sent, including messages that wait for a sync."""
    check_write: Callable[[Node, Write], object]
    """Called before the write is performed, and before any message is sent."""
    send: Callable[[Node, Sequence[Message]], None]
    has_pending_writes: Callable[[Node], bool]
    write: Callable[[Node, Write], None]
    """Called to queue a write on the disk. The messages of the write must be sent after its sync."""
    load: Callable[[Node, LoadEntries], None]
    install: Callable[[Node, SnapshotMeta], None]
    apply: Callable[[Node, IndexRange], None]
    finish_read: Callable[[Node, Read], None]
    fetch: Callable[[Node, Fetch], None]
    take_snapshot: Callable[[Node], None]
    """Called on a leader when a follower can catch up only from a new snapshot."""
    mark: Callable[[Node, Ready], None]
    """Called to record on disk that the node has regained lost entries, or that its state is wrong or right again."""

    def perform(self, node: Node, ready: Ready) -> None:
        """Perform all effects of one `Ready`, in the order that the core requires."""
        if ready.events:
            self.report(node, ready.events)
        for message in ready.messages + ready.messages_after_sync:
            self.check_message(node, message)
        write = Write.from_ready(ready)
        if write.changes_disk:
            self.check_write(node, write)
        self.send(node, ready.messages)
        # Even without new data, messages must wait behind pending writes: they may acknowledge those writes.
        if write.changes_disk or (write.after and self.has_pending_writes(node)):
            self.write(node, write)
        else:
            self.send(node, write.after)
        for load in ready.loads:
            self.load(node, load)
        if ready.install is not None:
            self.install(node, ready.install)
        if ready.apply is not None:
            self.apply(node, ready.apply)
        for read in ready.reads:
            self.finish_read(node, read)
        if ready.fetch is not None:
            self.fetch(node, ready.fetch)
        if ready.snapshot_wanted:
            self.take_snapshot(node)
        if ready.has_marks:
            self.mark(node, ready)
