"""`Carts`, a sharded state machine with events."""

from datetime import timedelta

from raftlog import Context, Event, Machine, MachineError, command, query, shard_of_key

USERS = [f"user{number}" for number in range(12)]
IN_SHARD = {shard_of_key(user, 3): user for user in USERS}


class Added(Event):
    user: str
    count: int


class Empty(MachineError):
    pass


class Carts(Machine, emits=[Added]):
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command(shard_by="user")
    def add(self, context: Context, user: str) -> int:
        self.counts[user] = self.counts.get(user, 0) + 1
        context.emit(Added(user, self.counts[user]), user)
        return self.counts[user]

    @command(shard_by="user")
    def add_later(self, context: Context, user: str, receiver: str) -> None:
        context.call_after(timedelta(milliseconds=1), self.add, receiver)

    @command(errors=[Empty])
    def clear(self) -> None:
        if not self.counts:
            raise Empty
        self.counts.clear()

    @query(shard_by="user")
    def size(self, user: str) -> int:
        return self.counts.get(user, 0)

    @query
    def users(self) -> list[str]:
        return sorted(self.counts)

    @query(merge=lambda call, totals: sum(totals))
    def total(self) -> int:
        return sum(self.counts.values())
