"""Mistakes that show in a snapshot, or only for some arguments, are reported with the line that has them."""

import json
import linecache
import re
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from raftlog import CheckFailed, Machine, SqlMachine, check_machine, check_upgrade, command, encode_call
from raftlog.checks.generate.logs import generate_log
from raftlog.checks.generate.values import ValueGenerator
from tests.support.hiding import unseen


def named_line(message: object) -> str:
    """The text of the first line of this file that a message names."""
    found = re.search(r"test_check_source_lines.py(?::|, line )(\d+)", str(message))
    assert found is not None, message
    return linecache.getline(__file__, int(found[1])).strip()


class Till(Machine):
    cents: int = 0

    @command
    def discount(self, cents: int) -> None:
        self.cents += cents * 0.9  # type: ignore[assignment]
        assert self.cents

    @command
    def note(self, cents: int) -> None:
        unseen(self).last = cents
        self.cents += cents


class Rooms(Machine):
    def __init__(self) -> None:
        self.guests: dict[int, list[str]] = {}

    @command
    def enter(self, room: int) -> int:
        self.guests = self.guests | {room: [*self.guests.get(room, ()), "ann"]}
        return len(self.guests[room])

    @command
    def add(self, room: int) -> None:
        self.guests.setdefault(room, []).append("ann")

    def capture(self) -> object:
        return self.guests.copy()

    def write(self, view: Any) -> Iterator[bytes]:
        yield json.dumps(view).encode()

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.guests = json.loads(b"".join(chunks))
        assert version


@pytest.mark.medium
@pytest.mark.parametrize(
    "machine, commands, line",
    [
        (Till, [encode_call(Till.discount, 5)], "self.cents += cents * 0.9"),
        (Till, [encode_call(Till.note, 5)], "unseen(self).last = cents"),
        (Rooms, [encode_call(Rooms.enter, 1)] * 2, "self.guests = json.loads"),
        (Rooms, [encode_call(Rooms.add, 1)] * 2, "return self.guests.copy()"),
    ],
)
def test_what_spoils_a_snapshot_is_named(machine: type[Machine], commands: list[bytes], line: str) -> None:
    with pytest.raises(CheckFailed) as failed:
        check_machine(machine, commands, hash_seeds=())
    assert named_line(failed.value).startswith(line), failed.value


class OldTill(Machine):
    name = "Till"
    cents: int = 0

    @command
    def sell(self, cents: int) -> int:
        self.cents += cents
        return self.cents


class NewTill(Machine):
    name = "Till"
    cents: int = 0

    @command
    def sell(self, cents: int) -> int:
        self.cents += cents
        return -self.cents


def test_a_changed_command_is_named_with_its_first_changed_line() -> None:
    with pytest.raises(CheckFailed) as failed:
        check_upgrade(OldTill, NewTill, [encode_call(OldTill.sell, 5)])
    assert named_line(failed.value) == "return -self.cents"


class Guests(SqlMachine):
    migrations = ("create table guests (name text);",)

    @command
    def leave(self, name: str) -> None:
        self.db.execute(f"delete from guests where name = '{name}'")


class Filters(SqlMachine):
    migrations = Guests.migrations

    @command
    def remove(self, condition: str) -> None:
        self.db.execute(f"delete from guests where {condition}")


@pytest.mark.medium
def test_an_apostrophe_excuses_no_broken_statement_unless_clients_send_sql(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(ValueGenerator, "_text", lambda self, name: "O'Neil")
    drawn = generate_log(Guests, "a", ties=True)
    with pytest.raises(CheckFailed, match="pass values as parameters") as failed:
        check_machine(Guests, drawn.commands[-3:], hash_seeds=())
    assert named_line(failed.value).startswith("self.db.execute(f")
    assert generate_log(Filters, "a", ties=True).commands == []
