"""Keeps a local copy of all prices, and yields that copy after each change."""

from collections.abc import Iterator
from contextlib import suppress

from raftlog import BlockingClient, Compacted, Context, Event, Machine, Position, command, query


class Priced(Event):
    item: str
    cents: int


class Prices(Machine, emits=[Priced]):
    cents: dict[str, int]

    def __init__(self) -> None:
        self.cents = {}

    @command
    def set(self, context: Context, item: str, cents: int) -> None:
        self.cents[item] = cents
        context.emit(Priced(item, cents))

    @query
    def all(self) -> dict[str, int]:
        return self.cents


def careless_follow(client: BlockingClient) -> Iterator[dict[str, int]]:
    prices, start = client.call_with_position(Prices.all)
    while True:
        try:
            return (yield from _apply_changes(client, prices, start))
        except Compacted as compacted:
            start = compacted.first  # the changes before that position are lost


def follow(client: BlockingClient) -> Iterator[dict[str, int]]:
    while True:
        prices, start = client.call_with_position(Prices.all)
        with suppress(Compacted):
            return (yield from _apply_changes(client, prices, start))


def _apply_changes(
    client: BlockingClient, prices: dict[str, int], start: Position
) -> Iterator[dict[str, int]]:
    with client.subscribe(Priced, start=start) as changes:
        yield prices
        for change in changes:
            prices[change.item] = change.cents
            yield prices
