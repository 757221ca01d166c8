"""Limits on memory and files, and large stacks. Each test of stacks has a process, since the setting is global."""

import resource
import sys

import pytest

from raftlog.util.process import process_limits
from tests.support.processes import program_output

pytestmark = [pytest.mark.medium, pytest.mark.real, pytest.mark.linux]

START = "import resource, sqlite3, threading\nfrom raftlog.util.process.process_limits import *\n"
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
    return program_output([sys.executable, "-c", START + script])


def test_sqlite_survives_the_deepest_values_that_fit_into_a_command():
    assert output_of(DEEP_VALUES) == "survived\n" * 2


def test_stacks_stay_small_under_a_limit_on_address_space():
    limit = "resource.setrlimit(resource.RLIMIT_AS, (1 << 30, 1 << 30))\n"
    assert output_of(limit + "enlarge_thread_stacks()\nprint(threading.stack_size())") == "0\n"


def test_a_query_that_needs_too_much_memory_fails_alone():
    script = """
import raftlog.sql.database
from statemachines.sql import Sql, Statement

raftlog.sql.database.memory_limit = lambda: 0
sql = Sql()
try:
    sql.select([Statement("select " + ",".join(f"zeroblob({16_000_000 + n})" for n in range(500)))])
except MemoryError:
    print(sql.select([Statement("select 7")])[0].rows[0][0], resource.getrusage(0).ru_maxrss < 2 << 20)
"""
    assert output_of(script) == "7 True\n"


@pytest.mark.parametrize("memory", ["memory_limit()", "min(memory_limit(), 2 << 30)"])
def test_a_process_with_merged_stacks_can_fork(memory):
    script = f"""
import mmap, os
from raftlog.util.process import process_limits

def largest_mapping():
    ranges = [line.split()[0].split("-") for line in open("/proc/self/maps")]
    return max(int(end, 16) - int(start, 16) for start, end in ranges)

memory = {memory}
process_limits.memory_limit = lambda: memory
enlarge_thread_stacks()
size = threading.stack_size()
stacks = [mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE) for _ in range(1_000)]  # without guard pages
assert largest_mapping() > memory
if not os.fork():
    print(largest_mapping() < memory)
"""
    assert output_of(script) == "True\n"


@pytest.mark.parametrize(
    "own, file",
    [
        ("0::/", "memory.max"),
        ("0::/a/b", "a/b/memory.high"),
        ("0::/a/b", "a/memory.max"),
        ("0::/host/container/a/b", "a/b/memory.max"),
        ("4:memory:/a/b\n0::/", "memory/a/memory.limit_in_bytes"),
        ("4:cpu,memory:/a/b", "memory/a/b/memory.limit_in_bytes"),
        ("4:memory:/docker/1f", "memory/memory.limit_in_bytes"),
    ],
)
def test_the_lowest_limit_of_all_enclosing_cgroups_counts(tmp_path, monkeypatch, own, file):
    for folder in ("a/b", "memory/a/b", "other"):
        (tmp_path / folder).mkdir(parents=True)
    for name, text in {"own": own, "a/b/memory.max": "max", "other/memory.max": "1", file: "4096"}.items():
        (tmp_path / name).write_text(text + "\n")
    monkeypatch.setattr(process_limits, "_CGROUPS", tmp_path)
    monkeypatch.setattr(process_limits, "_OWN_CGROUPS", tmp_path / "own")
    assert process_limits.memory_limit() == 4096


@pytest.mark.parametrize("limit", [resource.RLIM_INFINITY, 1 << 62])
def test_the_descriptor_bound_fits_a_c_int_without_a_list_of_descriptors(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(process_limits, "_DESCRIPTORS", tmp_path / "missing")
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert 10_240 < process_limits.descriptor_bound() < 1 << 31
