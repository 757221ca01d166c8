"""A state machine that is written without a thought for replication."""

import random
import secrets
import time
from datetime import datetime, timedelta
from uuid import UUID, uuid4

from pydantic import BaseModel, Field

from raftlog import Context, Machine, command, query

FEE = 1


class Order(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    placed_at: datetime = Field(default_factory=datetime.now)
    token: str = Field(default_factory=secrets.token_urlsafe)
    items: list[str]
    gift: str
    fee: int
    shipped_at: float | None = None


class Shop(Machine):
    orders: dict[UUID, Order]

    def __init__(self) -> None:
        self.orders = {}

    @command
    def place(self, context: Context, items: list[str]) -> Order:
        order = Order(items=list({item.lower() for item in items}), gift=random.choice(items), fee=FEE)  # noqa: TID251
        self.orders[order.id] = order
        context.call_after(timedelta(milliseconds=1), self.ship, order.id)
        return order

    @command
    def ship(self, id: UUID) -> None:
        self.orders[id].shipped_at = time.time()

    @query
    def recent(self) -> list[Order]:
        start = datetime.now() - timedelta(minutes=30)  # noqa: DTZ005
        return [order for order in self.orders.values() if start < order.placed_at <= datetime.now()]  # noqa: DTZ005
