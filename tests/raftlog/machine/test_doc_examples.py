"""Runs the examples of the guides to writing a class. The blocks of each page form one test module."""

import importlib
import pathlib
import re
import sys

import pytest

from jepsen_like.user.outcome import MAX_SEEDS_VARIABLE
from tests.docs.pages import python_blocks


@pytest.mark.medium
@pytest.mark.parametrize(
    "page, blocks_there, tests_there",
    [("state-machines", 5, 4), ("sql", 6, 4), ("tables", 2, 1), ("events", 5, 2), ("types", 2, 0)],
)
def test_every_block_runs(
    page: str, blocks_there: int, tests_there: int, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(MAX_SEEDS_VARIABLE, "1")
    # A block that begins with a file's name is a program of its own, which another test runs.
    blocks = [each for each in python_blocks(f"docs/{page}.md") if not re.match(r"# (in )?\w+\.py\n", each)]
    assert len(blocks) == blocks_there
    # A file, because the test kit's fresh processes import the classes by their module's name.
    (tmp_path / f"docs_{page}.py").write_text("\n\n".join(blocks), encoding="utf-8")
    monkeypatch.syspath_prepend(str(tmp_path))
    module = importlib.import_module(f"docs_{page}")
    try:
        tests = [value for name, value in vars(module).items() if name.startswith("test_")]
        assert len(tests) == tests_there
        for test in tests:
            test()
    finally:
        del sys.modules[f"docs_{page}"]
