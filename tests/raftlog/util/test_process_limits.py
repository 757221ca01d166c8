"""With large stacks, SQLite survives its deepest values. Each test has a process, since the setting is global."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.medium, pytest.mark.real, pytest.mark.linux]

START = "import resource, sqlite3, threading\nfrom raftlog.util.process_limits import *\n"
DEEP_VALUES = """
def run():
    db = sqlite3.connect(":memory:")
    db.execute("create virtual table notes using fts5(text)")
    for sql, value in (
        ("select json_set('{}', ?, 1)", "$" + ".a" * (1 << 19)),
        ("select * from notes where notes match ?", "a" + " NOT b" * 170_000),
    ):
        try:
            db.execute(sql, (value,)).fetchall()
        except sqlite3.OperationalError:  # later releases of SQLite limit the depth
            pass
    print("survived")

enlarge_thread_stacks()
thread = threading.Thread(target=run)
thread.start()
thread.join()
enlarge_main_stack()
run()
"""


def output_of(script):
    return subprocess.run(
        [sys.executable, "-c", START + script], capture_output=True, text=True, check=True
    ).stdout


def test_sqlite_survives_the_deepest_values_that_fit_into_a_command():
    assert output_of(DEEP_VALUES) == "survived\n" * 2


def test_stacks_stay_small_under_a_limit_on_address_space():
    limit = "resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))\n"
    assert output_of(limit + "enlarge_thread_stacks()\nprint(threading.stack_size())") == "0\n"


def test_a_query_that_needs_too_much_memory_fails_alone():
    script = """
import raftlog.sqlite.database
from statemachines.sql import Sql, Statement

raftlog.sqlite.database.memory_limit = lambda: 0
sql = Sql()
try:
    sql.select([Statement("select " + ",".join(f"zeroblob({16_000_000 + n})" for n in range(500)))])
except MemoryError:
    print(sql.select([Statement("select 7")])[0].rows[0][0], resource.getrusage(0).ru_maxrss < 2 << 20)
"""
    assert output_of(script) == "7 True\n"
