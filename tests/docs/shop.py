"""The class of docs/archive.md, apart from the tests, whose strings name environment variables."""

from raftlog import Machine, command, query


class Shop(Machine):
    stock: dict[str, int]

    def __init__(self) -> None:
        self.stock = {}

    @command
    def deliver(self, item: str, count: int) -> None:
        self.stock[item] = count

    @query
    def left(self, item: str) -> int:
        return self.stock[item]
