"""Runs the manual's rqlite requests, and the routes of docs/http.md, whose node must survive their bugs."""

import shutil

import pytest

from raftlog.server.runtime.internal_errors import STRICT_VARIABLE
from tests.docs.pages import python_blocks
from tests.docs.reader import follow
from tests.raftlog.server.http.support import fetch
from tests.support.processes import initialise_cluster, running_node

BROKEN = """
async def broken(node, request):
    raise ZeroDivisionError

example_routes = routes

def routes(machine):
    return [*example_routes(machine), ("GET", "/broken", "read", broken)]
"""


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_requests_get_the_documented_responses(tmp_path):
    assert follow("docs/sql-drivers.md", tmp_path, ["rqlite"]) == 1


@pytest.mark.medium
@pytest.mark.real
def test_the_example_front_end_answers_also_after_a_handler_raised(tmp_path):
    example, _ = python_blocks("docs/http.md")
    # A counter.py in the working directory would be another one, such as README's.
    (tmp_path / "own_front_end.py").write_text(example.replace('"counter', '"own_front_end') + BROKEN)
    flags = ("--http", "127.0.0.1:0", "--machine", "own_front_end:Counter")
    with running_node(
        tmp_path / "n1", *flags, environ={"PYTHONPATH": str(tmp_path), STRICT_VARIABLE: ""}
    ) as server:
        url = server.event("serves HTTP requests")["url"]
        assert fetch(f"{url}/increment", "")[0] == 503
        initialise_cluster(server)
        assert fetch(f"{url}/increment", "") == (200, b"1")
        assert fetch(f"{url}/broken")[0] == 500
        assert "ZeroDivisionError" in str(server.event("internal error")["error"])
        assert fetch(f"{url}/increment", "") == (200, b"2")
