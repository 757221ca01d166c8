"""Format 1 of tables, which later releases must read, and whose digests replicas of different releases compare.

Never change `stored_tables.txt`, which has the digest and then each chunk in hex, once its format is released.
"""

import datetime as dt
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

from raftlog import Machine, Table
from raftlog.machine.applying.state_parts import capture_attributes

RECORDED = Path(__file__).with_name("stored_tables.txt")
MOMENT = dt.datetime(2020, 1, 2, 3, tzinfo=dt.UTC)


@dataclass
class Order:
    item: str
    paid: bool = False


class Shop(Machine):
    sold: int = 0
    orders: Table[str, Order]
    empty: Table[int, int]
    by_all: Table[tuple[int, bytes, bool, UUID, dt.date, dt.datetime], float]


def filled() -> Shop:
    shop = Shop()
    shop.sold = 2
    shop.orders.update({"é": Order("tea"), "a": Order("jam", paid=True)})
    shop.by_all[-300, b"\0\1", True, UUID(int=7), MOMENT.date(), MOMENT] = 1.5
    return shop


def lines_of(shop: Shop) -> list[str]:
    return [f"{capture_attributes(shop)().digest:x}", *(chunk.hex() for chunk in shop.write(shop.capture()))]


def test_the_recorded_snapshot_is_read() -> None:
    digest, *chunks = RECORDED.read_text().splitlines()
    (shop := Shop()).restore(map(bytes.fromhex, chunks), 1)
    assert (shop.sold, shop.orders, shop.empty, shop.by_all) == (2, filled().orders, {}, filled().by_all)
    assert lines_of(shop)[0] == digest


def test_the_digest_and_the_rows_are_written_as_recorded() -> None:
    # The head has the signatures of the types, which may differ with msgspec's version: rows are then converted.
    (digest, _, *chunks), recorded = lines_of(filled()), RECORDED.read_text().splitlines()
    assert (digest, chunks) == (recorded[0], recorded[2:])
