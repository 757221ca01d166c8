"""Reports of `check_machine` lead to the user's line, and say what to write there instead."""

import importlib
import sqlite3
import warnings
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftlog import CheckFailed, Machine, check_machine, encode_call
from tests.raftlog.checks import environment_machines as m
from tests.raftlog.checks import global_state_machines as b

HERE: list[tuple[type[Machine], list[bytes], str]] = [
    (
        m.Board,
        [encode_call(m.Board.score, "ann", 5), encode_call(m.Board.score, "bob", 9)],
        (
            r"Board.score \(environment_machines.py, line \d+\) uses best\(\), which has an lru_cache:"
            r" .* annotated attribute"
        ),
    ),
    (
        m.Draws,
        [encode_call(m.Draws.draw)],
        (
            r"Draws.draw \(environment_machines.py, line \d+\) uses CHANCE, a generator outside the"
            r" state: call the functions of the random module"
        ),
    ),
    (
        m.Wiki,
        [encode_call(m.Wiki.save, 0)],
        r"Wiki.save \(environment_machines.py, line \d+\) compares the int revision with `is`.* write ==",
    ),
    (
        b.Orders,
        [encode_call(b.Orders.order)],
        r"Orders.order \(global_state_machines.py, line \d+\) uses .*Numbering: it is not part",
    ),
    (
        b.Lists,
        [encode_call(b.Lists.copy)],
        r"both in Lists.lists\['a'\] and in Lists.lists\['b'\], .* in Lists.copy \(.*global_state_machines.py:\d+\)",
    ),
    (
        b.Bills,
        [encode_call(b.Bills.bill, 5)],
        r"Bills.bill \(global_state_machines.py.* uses the format 'n' in line \d+: .* locale",
    ),
    (
        m.Stakes,
        [encode_call(m.Stakes.double)] * 64,
        r"Stakes.double\(\).* 64 bits.*, in Stakes.double \(.*environment_machines.py:\d+\)",
    ),
    (
        m.Line,
        [encode_call(m.Line.join, "ann")] * 2,
        r"Line.join\(.*Expected `int`, got `None`, in Line.join \(.*environment_machines.py:\d+\)",
    ),
    (
        m.Tasks,
        [*(encode_call(m.Tasks.add, name, 1) for name in "ab"), encode_call(m.Tasks.take)],
        (
            r"Tasks.take \(environment_machines.py, line \d+\) selects without `order by`: 'select name"
            r" from tasks limit 1'"
        ),
    ),
    (
        m.Averages,
        [encode_call(m.Averages.add, "a", size) for size in (1, 2)],
        r"Averages.average \(environment_machines.py, line \d+\) divides integers, .* write 1.0 \* a / b",
    ),
    (
        m.ByAddress,
        [encode_call(m.ByAddress.add, ["a", "b", "c"]), encode_call(m.ByAddress.take)],
        r"ByAddress.take \(environment_machines.py, line \d+\) orders by id\(\): .* number the objects",
    ),
    (
        b.Labels,
        [encode_call(b.Labels.label)],
        r"Labels.label \(global_state_machines.py, line \d+\) uses COLORS, which gives each",
    ),
    (
        b.Cache,
        [encode_call(b.Cache.keep, "a")],
        r"Cache.keep \(global_state_machines.py, line \d+\) uses sys.getsizeof\(\)",
    ),
    (
        b.Members,
        [encode_call(b.Members.join, "a")],
        r"Members.join \(global_state_machines.py, line \d+\) uses locale.strxfrm\(\)",
    ),
    (
        b.Scores,
        [encode_call(b.Scores.add, points) for points in (1, 2)],
        (
            r"Scores.best is a query and changed the state, in Scores.best \(global_state_machines.py,"
            r" line \d+\): make it a command"
        ),
    ),
    (
        b.Strict,
        [encode_call(b.Strict.counts)],
        r"Strict.counts \(global_state_machines.py, line \d+\) uses sys.argv",
    ),
]


@pytest.mark.medium
@pytest.mark.parametrize("machine,commands,sentence", HERE, ids=[each[0].__name__ for each in HERE])
def test_a_reason_is_found_in_this_process(machine: Any, commands: list[bytes], sentence: str) -> None:
    with pytest.raises(CheckFailed, match=sentence):
        check_machine(machine, commands, hash_seeds=())


ADD = encode_call(m.Products.add, "a")


@pytest.mark.medium
@pytest.mark.parametrize(
    "commands,sentence",
    [
        (
            [ADD, encode_call(m.Products.add, "b"), encode_call(m.Products.drop)],
            r"drop .* without `order by`: 'del",
        ),
        (
            [ADD, encode_call(m.Products.rate, 5)],
            r"rate .*, line \d+\) divides integers, .*: 2, not 2.5; write 1.0 \*",
        ),
        (
            [ADD, ADD],
            r"add \(environment_machines.py, line \d+\) uses the lastrowid of an insert that added no row",
        ),
    ],
    ids=["order", "fraction", "id"],
)
def test_statements_that_write_leave_nothing_open(commands: list[bytes], sentence: str) -> None:
    with pytest.raises(CheckFailed, match=sentence):
        check_machine(m.Products, commands, hash_seeds=())


THERE: list[tuple[type[Machine], list[bytes], str]] = [
    (
        m.Tickets,
        [encode_call(m.Tickets.buy, 60)],
        (
            r"depends on LIMIT, .* \(environment_machines.py, line \d+, uses os.environ\)\. With 0"
            r" instead of 100 it returns False"
        ),
    ),
    (
        b.Basket,
        [encode_call(b.Basket.add)],
        r"Basket.add\(.* depends on Basket._is_full.limit, .* uses os.environ",
    ),
    (
        b.Fees,
        [encode_call(b.Fees.deposit, 9)],
        r"Fees.deposit\(.* depends on FEES, which is read .* uses os.environ",
    ),
    (
        b.Expenses,
        [encode_call(b.Expenses.spend, 1.0)],
        (
            r"default of at in Expenses.spend is made once, .*\(global_state_machines.py, line \d+,"
            r" uses time.time\(\)\): make the default None"
        ),
    ),
    (
        b.Strict,
        [encode_call(b.Strict.allows)],
        r"depends on STRICT, .*\(global_state_machines.py, line \d+, uses sys.argv\)",
    ),
    (b.Uploads, [encode_call(b.Uploads.store)], r"Uploads.store\(.* depends on UPLOADS, which is read"),
]


@pytest.mark.medium
@pytest.mark.parametrize("machine,commands,sentence", THERE, ids=[each[0].__name__ for each in THERE])
def test_a_reason_is_found_by_another_process(machine: Any, commands: list[bytes], sentence: str) -> None:
    with pytest.raises(CheckFailed, match=sentence):
        check_machine(machine, commands, hash_seeds=(1,))


@pytest.mark.slow
@pytest.mark.parametrize("which", ["home", "working"])
def test_another_process_has_other_directories(
    which: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(sqlite3.connect(tmp_path / "tariffs.db")) as database:
        database.execute("pragma user_version = 3")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    with pytest.raises(
        CheckFailed,
        match=rf"returns 3 here and .* another {which} directory: .*Tariffs.price \(global_state_machines.py",
    ):
        check_machine(b.Tariffs, [encode_call(b.Tariffs.price, which == "home")], hash_seeds=(1,))


@pytest.mark.medium
@pytest.mark.parametrize(
    "machine,commands",
    [
        (m.Verbose, [encode_call(m.Verbose.call)]),
        (m.Undated, [encode_call(m.Undated.bill)]),
        (m.Dated, [encode_call(m.Dated.bill)]),
        (m.Prices, [encode_call(m.Prices.add, "1234567.89")]),
    ],
)
def test_what_all_nodes_have_alike_is_no_defect(machine: Any, commands: list[bytes]) -> None:
    check_machine(machine, commands * 3, hash_seeds=(1,))


def test_a_comparison_with_a_literal_by_identity_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "doors.py").write_text(DOORS)
    monkeypatch.syspath_prepend(tmp_path)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", SyntaxWarning)  # of Python, which people overlook
        doors = importlib.import_module("doors")
    with pytest.raises(
        CheckFailed, match=r"Doors.enter \(doors.py, line 7\) compares the str 'open' with `is`"
    ):
        check_machine(doors.Doors, [encode_call(doors.Doors.enter)], hash_seeds=())


DOORS = """
from raftlog import Machine, command
class Doors(Machine):
    state: str = "open"
    @command
    def enter(self) -> bool:
        return self.state.lower() is "open"
"""
