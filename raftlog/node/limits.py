"""`NodeLimits`: the bytes that a node may hold in memory besides the state machine."""

import msgspec

from raftlog.core.settings import Settings


class NodeLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits on a node's memory use, apart from the state machine. `total` returns the bound for one group.

    Invariant: an entry is smaller than a log segment, and smaller than the largest message between nodes.

    Example:
        limits = NodeLimits(queue=32 * 1024 * 1024)
    """

    command: int = 11 * 1024 * 1024
    """The max bytes of one command's body. A larger entry would fit into no message, and so stop all later writes.

    Clients have a lower limit. Only code in the node's process, such as a front end, can reach this one.
    """
    entry_target: int = 256 * 1024
    """The bytes up to which commands are batched into one entry. A larger command gets its own entry."""
    queue: int = 8 * 1024 * 1024
    """The max bytes of commands that wait to be proposed or forwarded. Further commands are rejected as busy."""
    forwarded: int = 8 * 1024 * 1024
    """The max bytes of forwarded commands that the leader has not answered yet."""
    inbox: int = 8 * 1024 * 1024
    """The max bytes of received, unprocessed frames per lane. Further frames are dropped."""
    write: int = 4 * 1024 * 1024
    """The bytes up to which entries are merged into one write. A single entry may be larger."""
    apply: int = 1024 * 1024
    """The max bytes of entries that are read from disk at a time to be applied."""
    reads: int = 65_536
    """The max number of reads that wait for their index. Each read takes about 200 bytes."""

    events: int = 16 * 1024 * 1024
    """The max bytes of emitted events not yet on disk, plus one entry's. Beyond this, the oldest are dropped."""

    def total(self, settings: Settings, *, peers: int) -> int:
        """Return the max bytes that one group's queues hold, excluding gRPC's buffers and the state machine.

        Uncommitted entries count once, because the in-memory log, the write queue and pending calls share their
        bytes.
        """
        log = settings.max_recent + settings.max_unapplied
        loads = self.apply + peers * settings.max_append
        queues = self.queue + self.forwarded + 2 * self.inbox + self.write
        return log + queues + loads + 200 * self.reads + self.events
