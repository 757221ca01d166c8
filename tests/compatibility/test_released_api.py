"""The names, parameters and command-line flags that releases have offered, as listed in `released_api.txt`."""

import inspect
import pkgutil
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from random import Random

import click
import pytest

from raftlog import Position, Subscription
from raftlog.cli.app import app
from raftlog.client import ClientLimits, Limits
from raftlog.util.aliases import FORMER_NAMES, MOVED
from statemachines.kv import Changed
from tests.support import ROOT

LINES = (ROOT / "tests/compatibility/released_api.txt").read_text(encoding="utf-8").splitlines()


def rows(kind: str) -> list[list[str]]:
    return [line.split()[1:] for line in LINES if line.startswith(f"{kind} ")]


def resolve(path: str) -> object:
    return pkgutil.resolve_name(path) if ":" in path else import_module(path)


def signature_problem(function: object, released: list[str]) -> str:
    """Describe a call with the `released` parameters that would no longer bind, or return an empty string."""
    signature = inspect.signature(function)
    keyword_only_from = released.index("*") if "*" in released else len(released)
    positional = [name.rstrip("=") for name in released[:keyword_only_from]]
    if list(signature.parameters)[: len(positional)] != positional:
        return f"the parameters {positional} have moved"
    named = [name for name in released if name != "*" and not is_positional_only(signature, name.rstrip("="))]
    leading = [None] * (len(released) - ("*" in released) - len(named))
    try:
        signature.bind(*leading, **{name.rstrip("="): None for name in named})
        signature.bind(*leading, **{name: None for name in named if not name.endswith("=")})
    except TypeError as error:
        return str(error)
    return ""


def is_positional_only(signature: inspect.Signature, name: str) -> bool:
    parameter = signature.parameters.get(name)
    return parameter is not None and parameter.kind is parameter.POSITIONAL_ONLY


def test_released_names_exist() -> None:
    lost = [
        (path, name) for path, *names in rows("names") for name in names if not hasattr(resolve(path), name)
    ]
    assert lost == []


def test_released_signatures_still_bind() -> None:
    problems = [(path, signature_problem(resolve(path), released)) for path, *released in rows("call")]
    assert [(path, problem) for path, problem in problems if problem] == []


@pytest.mark.medium
def test_released_flags_exist() -> None:
    lost = []
    for words in rows("raftlog"):
        command = app
        for name in (word for word in words if not word.startswith("-")):
            command = command.get_command(click.Context(command), name)
        flags = {flag for each in command.params for flag in (*each.opts, *each.secondary_opts)}
        lost += [(command.name, word) for word in words if word.startswith("-") and word not in flags]
    assert lost == []


@pytest.mark.slow
def test_type_checkers_know_the_released_names_of_public_modules(tmp_path: Path) -> None:
    """Type checkers cannot follow the import hook, so a public module that moves must leave a file behind."""
    reference = (ROOT / "docs/reference.md").read_text(encoding="utf-8")
    public = {
        *re.findall(r"^- `([\w.]+)`:", reference, re.MULTILINE),
        "raftlog.admin.members",
        "raftlog.util.failpoints",
    }
    # `raftlog.members` was never public.
    paths = (public | {old for old, new in MOVED.items() if new in public}) - {"raftlog.members"}
    imports = [
        f"from {path} import {name} as name_{row}_{name}"
        for row, (path, *names) in enumerate(rows("names"))
        for name in names
        if path in paths
    ]
    (program := tmp_path / "program.py").write_text("\n".join(imports))
    done = subprocess.run(
        [sys.executable, "-m", "mypy", program], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout


def test_every_former_name_resolves() -> None:
    for module, names in FORMER_NAMES.items():
        for each in names.split():
            assert hasattr(import_module(module), each.partition("=")[0]), (module, each)
        assert not hasattr(import_module(module), "never_existed")


@pytest.mark.medium
@pytest.mark.parametrize(
    "statement",
    [
        "import statemachines.sql_cli",
        "import jepsen_like.report.pages.written",
        "from jepsen_like.sim.judge import Exit",
        "from jepsen_like.sim.faults import Weather",
        "from jepsen_like.check.history import paired",
    ],
)
def test_a_former_name_works_as_the_first_import(statement: str) -> None:
    subprocess.run([sys.executable, "-c", statement], check=True)


def test_former_keywords_set_the_present_parameters() -> None:
    assert Limits(patience=9.0) == ClientLimits(silence_timeout=9.0)
    assert Limits(patience=9.0).patience == 9.0
    with pytest.raises(TypeError, match="'patience' is the former name of 'silence_timeout'"):
        Limits(patience=9.0, silence_timeout=8.0)


def test_a_subscription_needs_only_its_released_arguments() -> None:
    start = Position(3, 0)
    subscription = Subscription(
        None, ["n1:1"], Random(1), [Changed], start=start, prefix="", group=0, cluster_id=0
    )
    assert subscription.position == start
