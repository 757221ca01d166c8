"""`python -m bench` at a tiny size. Its figures must exist, and are not judged."""

import json
import shutil

import pytest
from click.testing import CliRunner

from bench.__main__ import main
from bench.breadth.sections import SECTIONS
from tests.support import ROOT

pytestmark = pytest.mark.real

FIGURES = {
    "rates": (4, "512 writers"),
    "tables": (20, "pydantic, scan, per row: table"),
    "rows": (34, "pydantic, 1 MB of rows: HTTP"),
    "interfaces": (16, "read, 16 callers: BlockingClient"),
    "watches": (9, "row: one delivered result"),
    "machines": (18, "contention: 16 callers want the same lock"),
    "sql": (9, "executemany, per row: DB-API"),
    "topics": (9, "lone message: transaction"),
    "shapes": (96, "long keys, reverse scan, per row: table"),
    "transports": (15, "64 writers: TLS"),
    "rollback": (15, "fail after removing a key, per object: raftlog"),
    "indexes": (15, "change the indexed field: declared"),
    "renames": (26, "put of a converted field: former type"),
    "operations": (7, "per key: restore"),
    "tools": (8, "pytest: simulate"),
}
"""The number of each section's figures, and one of their names."""


def run(directory, *arguments):
    """Return the exit code and the results. The command leaves nothing in its directory."""
    done = CliRunner().invoke(
        main, [*arguments, "--scale=0.01", "--rounds=1", "--json", f"--dir={directory}"]
    )
    assert list(directory.iterdir()) == []
    return done.exit_code, [json.loads(line) for line in done.stdout.splitlines()]


@pytest.fixture
def checkout(tmp_path_factory):
    """A checkout with a copy of raftlog, and with benchmarks of its own that must not run."""
    checkout = tmp_path_factory.mktemp("checkout")
    shutil.copytree(ROOT / "raftlog", checkout / "raftlog")
    (checkout / "bench").mkdir()
    (checkout / "bench" / "__init__.py").write_text("raise SystemExit('the wrong benchmark')")
    return checkout


@pytest.mark.slow
@pytest.mark.parametrize("section", SECTIONS)
def test_every_figure_is_measured(section, tmp_path):
    code, [result] = run(tmp_path, section)
    assert (code, result["failures"]) == (0, [])
    figures, (count, name) = result["figures"], FIGURES[section]
    assert len(figures) == count
    assert figures[name]["to_baseline"] > 0
    assert [name for name, figure in figures.items() if figure["value"] <= 0] == []


@pytest.mark.slow
def test_a_feature_that_the_other_checkout_lacks_is_left_out(checkout, tmp_path):
    with (checkout / "raftlog" / "__init__.py").open("a") as file:
        file.write("del Index\n")
    code, [result] = run(tmp_path, "indexes", f"--against={checkout}")
    assert (code, len(result["figures"])) == (0, FIGURES["indexes"][0])
    for name, figure in result["figures"].items():
        assert ("to_there" in figure) != name.endswith(": declared")


@pytest.mark.slow
def test_a_failure_is_reported_and_the_other_measurements_go_on(checkout, tmp_path):
    (checkout / "raftlog" / "__init__.py").write_text("raise SystemExit('this checkout is broken')")
    code, results = run(tmp_path, "rollback", "indexes", f"--against={checkout}")
    assert (code, [result["section"] for result in results]) == (1, ["rollback", "indexes"])
    for result in results:
        assert len(result["figures"]) == FIGURES[result["section"]][0]
        assert "this checkout is broken" in result["failures"][0]
