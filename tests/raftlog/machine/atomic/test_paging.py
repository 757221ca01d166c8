"""The built-in query for pages of rows."""

import datetime as dt
import json
import math
from dataclasses import dataclass, field
from decimal import Decimal
from enum import Enum
from typing import NamedTuple
from unittest.mock import patch
from uuid import UUID

import msgspec
import pytest
from pydantic import SecretStr

from jepsen_like.sim.node.disks.table_files import damage_records
from raftlog import Machine, Table
from raftlog.machine.atomic.paging import PageQuery, TablePage
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.machine.result import Kind


class Size(Enum):
    SMALL = 1
    LARGE = 2


class Place(NamedTuple):
    room: bytes
    day: dt.date


def filled(key_type, keys):
    class Rows(Machine):
        rows: Table[key_type, int]

    (machine := Rows()).rows = {key: number for number, key in enumerate(keys)}
    return machine


def ask(machine, **asked):
    call = "_raftlog_table_page", msgspec.msgpack.encode(PageQuery("rows", **asked))
    return machine.query(msgspec.msgpack.encode(call))


def page(machine, **asked):
    return msgspec.msgpack.decode(msgspec.msgpack.decode(ask(machine, **asked).body), type=TablePage)


@pytest.mark.parametrize(
    "key_type, keys",
    [
        (str, ["1", "[", "é"]),
        (bytes, [b"\0", b"0x", b"a", b"\xff"]),
        (int, [-1, 0, 2**70 + 1]),
        (float, [-math.inf, -0.1, 0.0, 1e300, math.inf]),
        (Decimal, [Decimal("-Infinity"), Decimal("0.1"), Decimal("0.11"), Decimal("1e40")]),
        (tuple[Decimal, float], [(Decimal("0.1"), 0.1), (Decimal("0.1"), math.inf)]),
        (bool, [False, True]),
        (Size, list(Size)),
        (UUID, [UUID(int=1), UUID(int=2)]),
        (dt.datetime, [dt.datetime(2020, 1, day, tzinfo=dt.UTC) for day in (1, 2)]),
        (tuple[str, tuple[int, ...]], [("a", (1,)), ("a", (2, 3))]),
        (Place, [Place(b"\xff", dt.date(2020, 1, day)) for day in (1, 2)]),
    ],
)
def test_a_shown_key_can_be_typed(key_type, keys):
    rows = page(machine := filled(key_type, keys)).rows
    assert [number for _, number in rows] == list(range(len(keys)))
    for key, number in rows:
        assert page(machine, start=str(key)).rows == rows[number:]
        assert page(machine, prefix=str(key)).rows == [rows[number]]


@pytest.mark.parametrize(
    "asked", [{"start": "x"}, {"prefix": "[1, 2, 3]"}, {"prefix": "[" * 5000}, {"cursor": "z"}]
)
def test_a_wrong_key_is_explained(asked):
    assert "no key of rows" in page(filled(tuple[int, int], []), **asked).problem


def test_a_page_reads_only_its_own_rows_and_never_shows_damage():
    machine = filled(int, range(2000))
    page(machine)
    with patch.object(RecordFile, "read", autospec=True, side_effect=RecordFile.read) as read:
        assert page(machine, start="1500").rows == [[key, key] for key in range(1500, 1550)]
    assert 0 < read.call_count < 20
    damage_records(machine._raftlog_store, "flip")
    assert ask(machine).kind is Kind.FAILED


@dataclass
class Card:
    holder: str
    pin: SecretStr
    number: str = field(repr=False)


@dataclass
class Account:
    cards: dict[tuple[int, int], Card]
    notes: list[bytes]
    limit: float
    _token: str


def test_json_has_whole_values_but_nothing_that_the_console_hides():
    class Accounts(Machine):
        rows: Table[float, Account]

    card = Card("é" * 300, SecretStr("hunter2"), "hunter2")
    (machine := Accounts()).rows = dict.fromkeys(
        (1, 2, 3), Account({(1, 2): card}, [b"a", b"\xff"], math.inf, "hunter2")
    )
    first = page(machine, as_json=True, limit=1, stop="3")
    [row] = page(machine, as_json=True, cursor=first.next, stop="3").json_rows
    assert (len(first.json_rows), row.key, row.cursor) == (1, "2.0", first.next)
    assert json.loads(row.value) == {
        "cards": [{"key": [1, 2], "value": {"holder": card.holder, "pin": "**********"}}],
        "notes": ["a", {"base64": "/w=="}],
        "limit": "inf",
    }
