"""Two small state machines for `bench.simulate`, which also runs them on earlier releases."""

from raftlog import Machine, MachineError, Table, command, query


class SoldOut(MachineError):
    item: str


class DictShop(Machine):
    left: dict[str, int]

    def __init__(self) -> None:
        self.left = {}

    @command
    def restock(self, item: str, count: int) -> int:
        self.left[item] = self.left.get(item, 0) + max(count, 0)
        return self.left[item]

    @command(errors=[SoldOut])
    def order(self, item: str) -> int:
        if self.left.get(item, 0) == 0:
            raise SoldOut(item)
        self.left[item] -= 1
        return self.left[item]

    @command
    def discontinue(self, item: str) -> bool:
        return self.left.pop(item, None) is not None

    @query
    def count(self, item: str) -> int:
        return self.left.get(item, 0)

    @query
    def items(self) -> list[str]:
        return sorted(self.left)


class TableShop(Machine):
    left: Table[str, int]

    @command
    def restock(self, item: str, count: int) -> int:
        self.left[item] = self.left.get(item, 0) + max(count, 0)
        return self.left[item]

    @command(errors=[SoldOut])
    def order(self, item: str) -> int:
        if self.left.get(item, 0) == 0:
            raise SoldOut(item)
        self.left[item] -= 1
        return self.left[item]

    @command
    def discontinue(self, item: str) -> bool:
        return self.left.pop(item, None) is not None

    @query
    def count(self, item: str) -> int:
        return self.left.get(item, 0)

    @query
    def items(self) -> list[str]:
        return list(self.left)
