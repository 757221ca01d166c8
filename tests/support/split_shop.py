"""A class with a table for each way of dividing a state."""

from typing import Annotated

from raftlog import ByKey, Copied, Machine, Table, command, query


class Shop(Machine):
    orders: Annotated[Table[tuple[str, int], list[str]], ByKey]
    prices: Annotated[Table[str, int], Copied]
    by_number: Table[tuple[int, str], bool]

    def keep_keys(self, owns) -> None:
        for number, user in self.by_number:
            if not owns(user):
                del self.by_number[number, user]

    @command
    def set_price(self, item: str, cents: int) -> None:
        self.prices[item] = cents

    @command(shard_by="user")
    def order(self, user: str, number: int) -> None:
        self.orders[user, number] = ["tea"]
        self.by_number[number, user] = True

    @query(shard_by="user")
    def bill(self, user: str) -> int:
        return sum(
            self.prices.get(item, 0) for _, items in self.orders.range(prefix=(user,)) for item in items
        )

    @query(merge=lambda call, counts: sum(counts))
    def count(self) -> int:
        return len(self.orders) + len(self.by_number)
