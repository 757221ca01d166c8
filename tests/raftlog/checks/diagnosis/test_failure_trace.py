"""Where only an invariant or an exception shows a mistake, the message has the statements that led there."""

import re
from datetime import timedelta
from typing import Any

import pytest

from raftlog import CheckFailed, Context, Machine, SqlMachine, check_machine, command, encode_call


def last_calls(machine: type[Machine], commands: list[bytes], **options: Any) -> list[str]:
    """That part of the message, without the places."""
    with pytest.raises(CheckFailed) as failed:
        check_machine(machine, commands, hash_seeds=(), **options)
    shown = str(failed.value).partition("what the last calls did:\n")[2].partition("\n  the fewest")[0]
    return [re.sub(r"^ +(test_failure_trace.py:\d+  )?", "", line) for line in shown.splitlines()]


class Bill(Machine):
    spent: int = 0
    owed: dict[str, int]

    def __init__(self) -> None:
        self.owed = {}

    @command
    def share(self, cents: int, people: list[str]) -> None:
        each = cents // len(people)
        for name in people:
            self._charge(name, each)
        self.spent += cents

    def _charge(self, name: str, cents: int) -> None:
        self.owed[name] = sum(each for each in (self.owed.get(name, 0), cents))

    @command
    def forget(self, name: str) -> None:
        self.spent -= self.owed.pop(name)

    @command
    def remind(self, context: Context, name: str) -> None:
        context.call_after(timedelta(microseconds=10), self.forget, name)

    @command
    def spin(self) -> None:
        while True:
            pass


def adds_up(machines: list[Bill]) -> bool:
    return all(sum(each.owed.values()) == each.spent for each in machines)


def test_each_statement_has_what_it_changed_and_later_commands_of_the_entry_do_not_run() -> None:
    commands = [encode_call(Bill.share, 5, ["ann", "bob"]), encode_call(Bill.spin)]
    assert last_calls(Bill, commands, invariant=adds_up, times=[0, 0]) == [
        "Bill.share(5, ['ann', 'bob']) -> None",
        "each = cents // len(people)  # each = 2",
        "for name in people:  # name = 'bob'",
        "self._charge(name, each)",
        "self.owed[name] = sum((each for each in (self.owed.get(name, 0), cents)))  # owed['ann'] = 2; owed['bob'] = 2",
        "self.spent += cents  # spent = 5, was 0",
    ]


def test_an_exception_in_a_timer_comes_with_the_command_that_took_its_key() -> None:
    commands = [encode_call(Bill.share, 4, ["ann"]), encode_call(Bill.remind, "ann")]
    shown = last_calls(Bill, [*commands, encode_call(Bill.forget, "ann")])
    assert shown[-3:] == [
        "self.spent -= self.owed.pop(name)  # spent = 0, was 4; owed['ann'] is removed",
        "Bill.forget('ann') -> with KeyError",
        "self.spent -= self.owed.pop(name)",
    ]


class Stock(SqlMachine):
    migrations = ("create table stock (count integer); insert into stock values (1);",)

    @command
    def take(self, count: int) -> None:
        self.db.execute(
            "update stock set count = count - ?",
            (count,),
        )


def test_rows_that_a_statement_changes_are_shown() -> None:
    def is_covered(machines: list[Stock]) -> bool:
        return bool(machines[0].db.execute("select count >= 0 from stock").fetchone()[0])

    assert last_calls(Stock, [encode_call(Stock.take, 2)], invariant=is_covered)[1:] == [
        "self.db.execute('update stock set count = count - ?', (count,))  # stock[0].count = -1, was 1"
    ]
