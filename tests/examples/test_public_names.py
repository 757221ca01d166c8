"""The examples import only what the reference declares public, so that users can copy them."""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

from tests.support import ROOT

PACKAGES = ("raftlog", "statemachines", "jepsen_like")
PUBLIC = set(
    re.findall(r"^- `([\w.]+)`:", (ROOT / "docs/reference.md").read_text(encoding="utf-8"), re.MULTILINE)
)


def is_public(module: str, name: str) -> bool:
    if f"{module}.{name}" in PUBLIC:
        return True
    return module in PUBLIC and name[0] != "_" and name in getattr(import_module(module), "__all__", [name])


def internal_imports(file: Path) -> Iterator[str]:
    for node in ast.walk(ast.parse(file.read_bytes())):
        match node:
            case ast.Import(names=names):
                yield from (
                    each.name for each in names if each.name.startswith(PACKAGES) and each.name not in PUBLIC
                )
            case ast.ImportFrom(module=str(module), names=names) if module.startswith(PACKAGES):
                yield from (f"{module}.{each.name}" for each in names if not is_public(module, each.name))


def test_the_examples_import_only_public_names() -> None:
    files = [file for file in (ROOT / "examples").rglob("*.py") if ".venv" not in file.parts]
    assert files
    assert [(str(file), name) for file in files for name in internal_imports(file)] == []


def test_an_internal_import_is_found(tmp_path: Path) -> None:
    (file := tmp_path / "app.py").write_text(
        "import raftlog, raftlog.node\nfrom raftlog import Client, core\nfrom raftlog.core.ids import Index\n"
    )
    assert list(internal_imports(file)) == ["raftlog.node", "raftlog.core", "raftlog.core.ids.Index"]
