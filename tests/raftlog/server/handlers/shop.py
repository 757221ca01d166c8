"""State machines with handlers, whose outside call `send` the tests replace."""

from datetime import timedelta

from raftlog import Context, Delivery, Event, Machine, MachineError, command, handler, query


class Sold(Event):
    user: str
    number: int


class Viewed(Event):
    user: str


class Closed(MachineError):
    pass


class PlainShop(Machine, emits=[Sold, Viewed]):
    name = "Shop"
    sold: dict[str, int]
    confirmed: dict[str, int]
    is_open: bool = True

    def __init__(self) -> None:
        self.sold, self.confirmed = {}, {}

    @command(shard_by="user")
    def sell(self, context: Context, user: str) -> int:
        self.sold[user] = self.sold.get(user, 0) + 1
        context.emit(Viewed(user))
        context.emit(Sold(user, self.sold[user]))
        return self.sold[user]

    @command(shard_by="user", errors=[Closed])
    def sell_in_vain(self, context: Context, user: str) -> None:
        context.emit(Sold(user, 0))
        raise Closed

    @command(shard_by="user")
    def sell_later(self, context: Context, user: str, micros: int) -> None:
        context.call_after(timedelta(microseconds=micros), self.sell, user)

    @command(shard_by="user", errors=[Closed])
    def confirm(self, user: str) -> int:
        if not self.is_open:
            raise Closed
        self.confirmed[user] = self.confirmed.get(user, 0) + 1
        return self.confirmed[user]

    @command(shard_by="user")
    def set_open(self, user: str, is_open: bool) -> None:
        self.is_open = is_open

    @query(shard_by="user")
    def counts(self, user: str) -> tuple[int, int]:
        return self.sold.get(user, 0), self.confirmed.get(user, 0)


class Shop(PlainShop):
    name = "Shop"


class SmallShop(PlainShop):
    name = "Shop"


async def send(sold: Sold, delivery: Delivery) -> None:
    raise ConnectionError("the test has not replaced this")


@handler(SmallShop, max_backlog=3, timeout=5)
@handler(Shop)
async def notify(sold: Sold, delivery: Delivery) -> None:
    await send(sold, delivery)
