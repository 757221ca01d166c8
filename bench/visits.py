"""The user's class that `bench.splitting` splits."""

from typing import Annotated

from raftlog import ByKey, Context, Event, Machine, command, query


class Visited(Event):
    key: str
    value: int


class Visits(Machine, emits=[Visited]):
    """A counter for each key."""

    counts: Annotated[dict[str, int], ByKey]

    def __init__(self) -> None:
        self.counts = {}

    @command(shard_by="key")
    def add(self, context: Context, key: str) -> int:
        count = self.counts[key] = self.counts.get(key, 0) + 1
        context.emit(Visited(key, count), key)
        return count

    @query(shard_by="key")
    def get(self, key: str) -> int:
        return self.counts.get(key, 0)

    @query(merge=lambda call, sizes: sum(sizes))
    def size(self) -> int:
        return len(self.counts)
