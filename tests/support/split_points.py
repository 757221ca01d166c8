"""A class whose commands can store the rows of other shards."""

from datetime import timedelta
from typing import Annotated

from raftlog import ByKey, Context, Machine, Table, command, query


class UnmarkedPoints(Machine):
    name = "Points"
    balances: Table[str, int]
    gifts: Table[tuple[str, int], list[str]]
    last_friend: Table[str, bool]

    def keep_keys(self, owns) -> None:
        self.last_friend.clear()

    @command(shard_by="user")
    def give(self, user: str, friend: str) -> None:
        self.last_friend[friend] = True
        for each in user, friend:
            self.balances[each] = self.balances.get(each, 0) + 1

    @command(shard_by="user")
    def give_later(self, context: Context, user: str, friend: str) -> None:
        context.call_after(timedelta(seconds=5), self.give, user, friend)

    @command(shard_by="user")
    def wrap(self, user: str, friend: str) -> None:
        self.gifts.setdefault((friend, 0), []).append(user)

    @command(shard_by="user")
    def forget(self, user: str, friend: str) -> None:
        del self.balances[friend]

    @query(shard_by="user")
    def balance(self, user: str) -> int:
        return self.balances.get(user, 0)


class Points(UnmarkedPoints):
    name = "Points"
    balances: Annotated[Table[str, int], ByKey]
    gifts: Annotated[Table[tuple[str, int], list[str]], ByKey]
