"""Ids of Kafka producers and topics, which stay unique when a backup is restored."""

from raftlog import Context

_ABOVE_IDENTITIES = 1 << 62
"""Greater than the identity of any command in a log of fewer than 2^46 entries. Kafka's ids have 63 bits."""


class IdSource:
    """Generates rising ids.

    In a first history, an id is the identity of its command. A restored log uses indexes again, so a later history
    counts up from its log time instead: no history generates a million ids per second.
    """

    def __init__(self, last: int = 0) -> None:
        self.last = last
        """The last id of the counter; 0 in a first history."""

    def generate(self, context: Context) -> int:
        """Return an id for this command. In a first history, a command has only one."""
        if not self.last:
            return context.identity
        self.last += 1
        return self.last

    def begin_history(self, context: Context) -> None:
        """Skip all ids that a lost history may have generated."""
        self.last = max(self.last, _ABOVE_IDENTITIES + context.log_time)
