"""With large stacks, SQLite survives its deepest values. Each test has a process, since the setting is global."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.medium, pytest.mark.real, pytest.mark.linux]

START = "import resource, sqlite3, threading\nfrom raftlog.util.thread_stacks import enlarge_thread_stacks\n"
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
threading.Thread(target=run).start()
"""


def output_of(script):
    return subprocess.run(
        [sys.executable, "-c", START + script], capture_output=True, text=True, check=True
    ).stdout


def test_sqlite_survives_the_deepest_values_that_fit_into_a_command():
    assert output_of(DEEP_VALUES) == "survived\n"


def test_stacks_stay_small_under_a_limit_on_address_space():
    limit = "resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))\n"
    assert output_of(limit + "enlarge_thread_stacks()\nprint(threading.stack_size())") == "0\n"
