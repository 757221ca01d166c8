"""Runs the golden scripts and tests that a mutant (a planted bug) names, while the bug is in place.

`test_guards` and `python -m jepsen_like mutants` call `failing`.
"""

import asyncio
import importlib
import inspect
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from jepsen_like.mutants.mutant import Mutant
from raftlog.testing.loop import run as run_in_virtual_time
from tests.golden.harness.script import ScriptFailed, play
from tests.support import ROOT

SCRIPTS = ROOT / "tests/golden/scripts"


def failing(mutant: Mutant) -> list[str]:
    """Those of its scripts and tests that fail."""
    scripts = [script for script in mutant.scripts if _script_fails(script)]
    return scripts + [test for test in mutant.tests if _test_fails(test)]


def _script_fails(script: str) -> bool:
    try:
        play(SCRIPTS / f"{script}.txt")
    except ScriptFailed:
        return True
    return False


def _test_fails(test: str) -> bool:
    """`package.module:function`, or `...:function[case]`."""
    module, _, rest = test.partition(":")
    name, _, case = rest.removesuffix("]").partition("[")
    function = getattr(importlib.import_module(module), name)
    arguments = dict(_cases(function))[case] if case else {}
    with TemporaryDirectory() as directory:
        if "tmp_path" in inspect.signature(function).parameters:
            arguments["tmp_path"] = Path(directory)
        try:
            outcome = function(**arguments)
            if inspect.iscoroutine(outcome):
                (run_in_virtual_time if _in_virtual_time(module, function) else asyncio.run)(outcome)
        except Exception, pytest.fail.Exception:  # noqa: BLE001 - it passes without the bug: whatever it is comes of it
            return True
    return False


def _in_virtual_time(module: str, function: Any) -> bool:
    marks = [*getattr(function, "pytestmark", ()), getattr(sys.modules[module], "pytestmark", None)]
    return any(mark is not None and mark.name == "virtual_time" for mark in marks)


def _cases(function: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """The cases of a parametrized test by number, and by the first parameter if it is a text of its own."""
    (mark,) = (each for each in function.pytestmark if each.name == "parametrize")
    names = [name.strip() for name in mark.args[0].split(",")]
    rows = [row if len(names) > 1 else (row,) for row in mark.args[1]]
    firsts = [row[0] for row in rows]
    for number, row in enumerate(rows):
        arguments = dict(zip(names, row, strict=True))
        yield f"#{number}", arguments
        if isinstance(row[0], str) and firsts.count(row[0]) == 1:
            yield row[0], arguments
