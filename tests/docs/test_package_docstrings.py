"""The modules that a package's docstring lists exist in that package."""

import ast
import re

from tests.support import ROOT

BULLET = re.compile(r"^- ((?:`[\w/]+`(?:,\s+|\s+and\s+)?)+):", re.MULTILINE)
# The bullets of these docstrings are about SQL and Kafka, for users.
GUIDES = {"statemachines/sql/dbapi", "statemachines/topics"}


def listed_modules(docstring):
    return [name for head in BULLET.findall(docstring) for name in re.findall(r"`([\w/]+)`", head)]


def test_the_names_before_a_colon_are_modules():
    docstring = "Text.\n\n- `a`, `b/` and\n  `c`: call `d`.\n- `e` is no list.\n- Clients: `F`."
    assert listed_modules(docstring) == ["a", "b/", "c"]


def test_listed_modules_exist():
    listed = [
        file.parent / name
        for package in ("raftlog", "statemachines", "jepsen_like")
        for file in sorted(ROOT.glob(f"{package}/**/__init__.py"))
        if file.parent.relative_to(ROOT).as_posix() not in GUIDES
        for name in listed_modules(ast.get_docstring(ast.parse(file.read_text(encoding="utf-8"))) or "")
    ]
    assert len(listed) > 400
    # A moved package may leave a folder with only `__pycache__` behind.
    missing = [path for path in listed if not (path.with_suffix(".py").exists() or any(path.glob("*.*")))]
    assert [path.relative_to(ROOT).as_posix() for path in missing] == []
