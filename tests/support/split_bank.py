"""A class with one method for each mistake that only a split reveals."""

from datetime import timedelta
from typing import Annotated

from raftlog import ByKey, Context, Copied, Machine, command, query, shard_of_key

USERS = [f"user{number}" for number in range(12)]
HERE, THERE = (next(user for user in USERS if shard_of_key(user, 2) == shard) for shard in (0, 1))


class Bank(Machine):
    balances: Annotated[dict[str, int], ByKey]
    banned: Annotated[set[str], ByKey]
    fees: Annotated[int, Copied] = 0
    nicknames: dict[str, str]

    def __init__(self) -> None:
        self.balances, self.banned, self.nicknames = {}, set(), {}

    def keep_keys(self, owns) -> None:
        self.nicknames = {name: user for name, user in self.nicknames.items() if owns(user)}

    @command(shard_by="user")
    def deposit(self, user: str, amount: int) -> int:
        self.balances[user] = self.balances.get(user, 0) + amount
        return amount

    @command(shard_by="user")
    def give(self, user: str, friend: str, amount: int) -> None:
        self.deposit(user, -amount)
        self.deposit(friend, amount)

    @command(shard_by="user")
    def give_later(self, context: Context, user: str, friend: str) -> None:
        context.call_after(timedelta(seconds=1), self.give, user, friend, 1)

    @command(shard_by="user")
    def ban(self, user: str, others: list[str]) -> None:
        self.banned.update(others)

    @command(shard_by="user")
    def forget(self, user: str, other: str) -> None:
        self.balances.pop(other, None)

    @command(shard_by="user")
    def charge(self, user: str) -> None:
        self.fees += 1

    @command(shard_by="user")
    def claim(self, user: str, nickname: str) -> bool:
        return self.nicknames.setdefault(nickname, user) == user

    @query(shard_by="user")
    def balance(self, user: str) -> int:
        return self.balances.get(user, 0)

    @query(shard_by=lambda call: call.users)
    def sum_of(self, users: list[str]) -> int:
        return sum(self.balances.get(user, 0) for user in users)

    @query(shard_by="user")
    def is_owed(self, user: str) -> bool:
        return -1000 in self.balances.values()

    @query
    def total(self) -> int:
        return sum(self.balances.values())
