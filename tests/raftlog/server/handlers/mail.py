"""A state machine for real nodes, whose outside call takes plain values."""

from raftlog import Context, Delivery, Event, Machine, command, handler, query


class Ordered(Event):
    customer: str
    number: int


class Orders(Machine, emits=[Ordered]):
    placed: int = 0
    mailed: int = 0

    @command(shard_by="customer")
    def order(self, context: Context, customer: str) -> None:
        self.placed += 1
        context.emit(Ordered(customer, self.placed))

    @command(shard_by="customer")
    def count_mail(self, customer: str) -> None:
        self.mailed += 1

    @query(shard_by="customer")
    def counts(self, customer: str) -> tuple[int, int]:
        return self.placed, self.mailed


async def send_mail(customer: str, number: int, key: str) -> None:
    raise NotImplementedError


@handler(Orders)
async def confirm(order: Ordered, delivery: Delivery) -> None:
    await send_mail(order.customer, order.number, delivery.key)
    await delivery.call(Orders.count_mail, order.customer)
