"""Types that are imported under `TYPE_CHECKING` work wherever raftlog reads annotations."""

import re
import sys
from decimal import Decimal
from pathlib import Path

import pytest

import raftlog
from raftlog.machine.errors import sent_fields
from raftlog.machine.handler import handlers_of
from raftlog.server.machine_loader import load_machine

SOURCE = """
from dataclasses import dataclass
from typing import TYPE_CHECKING

from raftlog import Event, Machine, MachineError, command, handler
from statemachines.kv import KeyValue

if TYPE_CHECKING:
    from collections.abc import Iterable
    from datetime import date, time, timedelta
    from decimal import Decimal
    from uuid import UUID

    from only_stubs import Settings, Sold
    from raftlog import Delivery

class Late(MachineError):
    since: date

class Short(MachineError):
    def __init__(self, missing: Decimal) -> None:
        self.missing = missing

class Taken(MachineError):
    seats: list[int]

    def __init__(self, seats: Iterable[int]) -> None:
        self.seats = list(seats)

@dataclass
class Order:
    id: UUID

class Events:
    class Sold(Event):
        at: time

class Store(KeyValue):
    delay: timedelta | None = None

class Shop(Machine, emits=[Events.Sold]):
    def __init__(self, settings: Settings | None = None) -> None: ...

    @command(errors=[Late, Short, Taken])
    def pay(self, order: Order) -> None: ...

@handler(Shop)
async def ship(event: Sold, delivery: Delivery) -> None: ...
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "lazy_shop.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    yield load_machine("lazy_shop:Shop")
    del sys.modules["lazy_shop"]


def test_errors_handlers_and_constructors_may_use_such_types(shop):
    assert list(handlers_of(shop)) == ["ship"]
    assert [sent_fields(error)[0][1] for error in shop.pay.errors[1:]] == [Decimal, list[int]]


def test_no_other_module_reads_annotations_itself():
    root = Path(raftlog.__file__).parent.parent
    reads = re.compile(r"get_type_hints|get_annotations|inspect\.signature|from inspect import .*\bsignature")
    files = (
        file for name in ("raftlog", "statemachines", "jepsen_like") for file in (root / name).rglob("*.py")
    )
    assert [file.name for file in files if reads.search(file.read_text())] == ["annotations.py"]
