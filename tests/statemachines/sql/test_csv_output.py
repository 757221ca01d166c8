"""`raftlog sql --csv`: the format, text that looks like a formula, and the round trip through `.import`."""

import csv
import io
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog import Level
from statemachines.sql import quoted
from statemachines.sql.cli import Shell
from tests.statemachines.sql.support import ShellClient
from tests.support.processes import raftlog


@pytest.fixture
def run(capsysbinary):
    """Run a script with `--csv` on one database, and return its standard output and standard error."""
    client: Any = ShellClient()
    invocation: Any = SimpleNamespace(json=False, past=None)

    def run(script: str) -> tuple[str, str]:
        Shell(client, Level.LINEARIZABLE, invocation, csv=True).run(script)
        out, err = capsysbinary.readouterr()
        return out.decode(), err.decode()

    return run


def test_each_type_has_its_notation(run) -> None:
    out, err = run(
        """select -5 a, -2.5 b, null c, '' d, x'00ff' e, 'NULL' f, 'ü,"' || char(10, 27) || '[1m' g"""
    )
    assert (out, err) == ('a,b,c,d,e,f,g\r\n-5,-2.5,,"",x\'00ff\',"NULL","ü,""\n\x1b[1m"\r\n', "")


@pytest.mark.parametrize("text", ["=1+1", "+1", "-5", "@SUM(A1)", "\t=1", "\r=1", " =1", "\n=1", "\uff1d1"])
def test_a_formula_stays_text_in_cells_and_column_names(run, text: str) -> None:
    out, err = run(f"""select '{text}' as "{text}" """)
    assert list(csv.reader(io.StringIO(out, newline=""))) == [[f"'{text}"]] * 2
    assert err.endswith("formulas: 2\n")


def test_only_result_sets_go_to_standard_output(run) -> None:
    out, err = run(
        "create table t (a); select * from t; insert into t values (null), (-9e999); select a b from t"
    )
    assert out == "a\r\n\r\nb\r\n\\N\r\n-9.0e+999\r\n"
    assert err.startswith("2 rows changed\n")


def test_import_reads_the_output_back(run, tmp_path: Path) -> None:
    run(r"""create table t (id integer, price real, name text); insert into t values
        (-1, -2.5, 'a;b;c;d'), (2, null, ''), (3, 1e-7, null), (4, 1.125, 'NULL'), (5, 1e22, ' x '), (6, 0.1, '\N'),
        (9223372036854775807, 3, 'say "hi",' || char(13, 10) || 'größe'), (8, 4, '007'), (9, 5, ' ')""")
    (file := tmp_path / "t.csv").write_bytes(run("select * from t")[0].encode())
    assert run(f".import {file} copy") == ("", "9 rows into copy\n")
    assert run("select * from copy")[0].encode() == file.read_bytes()


TEXTS = [
    "=1+1",
    "'=1",
    "''-",
    "'",
    "-5",
    "+49 30",
    "@ann",
    "12",
    "1.50",
    "1,5",
    " 7",
    "TRUE",
    "no",
    "x'00'",
    "NULL",
    "",
]


@pytest.mark.parametrize("seed", range(40))
def test_a_round_trip_keeps_every_value(run, tmp_path: Path, seed: int) -> None:
    random = Random(seed)
    kinds = [
        ["-3", "0", "12"],
        ["-2.5", "1e22", "1.125"],
        ["x''", "x'00ff'"],
        *([quoted(each, "'")] for each in TEXTS),
    ]
    numbers = ["-3", "0", "9223372036854775807", "1.125", "2024.11", "9e999", "-9e999"]
    kinds += 6 * [[random.choice(numbers), random.choice(["x'00'", "''", quoted(random.choice(TEXTS), "'")])]]
    kinds += 6 * [[quoted(each, "'") for each in random.sample([*TEXTS, "tea"], 3)]]
    columns = {
        quoted(name): random.choice(kinds) for name in random.sample(["a", "=b", "-c"], random.randint(1, 3))
    }
    rows = [", ".join(random.choice([*kind, "null"]) for kind in columns.values()) for _ in range(4)]
    run(f"create table t ({', '.join(columns)}); insert into t values ({'), ('.join(rows)})")
    (file := tmp_path / "t.csv").write_bytes(run("select * from t")[0].encode())
    run(f".import {file} copy")
    literals = ", ".join(f"quote({name}) as {name}" for name in columns)
    assert run(f"select {literals} from copy")[0] == run(f"select {literals} from t")[0]


@pytest.mark.parametrize("other_column", ["", ", 1 as n"])
@pytest.mark.parametrize(
    "values",
    [
        "9e999|-9e999|1.5",
        "1.125|2.375",
        "2024.11|2024.12",
        "9223372036854775807|0.5",
        "1|''|' '|char(39)|null",
        "1|2.5|'1'|'tea'|'1,5'|'007'|x'01'|9e999|'inf'|'9.0e+999'",
        "'12'|" * 300 + "12",
    ],
    ids=lambda values: values[:30],
)
def test_a_round_trip_keeps_infinities_and_mixed_types(
    run, tmp_path: Path, values: str, other_column: str
) -> None:
    run(f"create table t (a); insert into t values ({values.replace('|', '), (')})")
    (file := tmp_path / "t.csv").write_bytes(run(f"select a{other_column} from t")[0].encode())
    run(f".import {file} copy")
    assert run("select quote(a) from copy")[0] == run("select quote(a) from t")[0]


def test_csv_and_json_exclude_each_other() -> None:
    assert raftlog("sql", "select 1", "--csv", "--json", "--node", "127.0.0.1:1").code == 2
