"""`Tally`, the default state machine of simulated clusters. Its results reveal lost, repeated and reordered
commands.
"""

from raftlog import Machine, command, query


class Tally(Machine):
    """Counters by name."""

    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command(shard_by="name")
    def add(self, name: str, amount: int) -> int:
        """Add to a counter; returns its new value."""
        self.counts[name] = self.counts.get(name, 0) + amount
        return self.counts[name]

    @query(shard_by="name")
    def read(self, name: str) -> int:
        """A counter's value."""
        return self.counts.get(name, 0)
