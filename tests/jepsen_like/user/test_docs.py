"""Runs the common mistakes of docs/state-machines.md and the examples of docs/simulate.md.

Each bug must be reported as the page says, and each fixed class must pass. more_mistakes.md has further mistakes.
"""

import ast
import re
from pathlib import Path

import pytest

from raftlog.cli.commands.develop.docs import Page
from tests.jepsen_like.user.pytest_subprocess import run_pytest
from tests.support import ROOT

DOCS = ROOT / "docs"
BLOCK = re.compile(r"^```(python|text)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
MISTAKES = "state-machines.md#common-mistakes"
BUGS = {
    MISTAKES: "bank board inbox payouts primes ranking seats tasks tickets upgrade wallet",
    "simulate.md": "cell stock",
}
MORE_EXAMPLES = {MISTAKES: [Path(__file__).with_name("more_mistakes.md")]}
MORE_EXAMPLES["simulate.md"] = [Path(__file__).with_name("more_simulations.md")]


def blocks(page: str) -> tuple[dict[str, str], dict[str, str], dict[str, str]]:
    """The files of the page by name, what it says of those with a bug, and the same files corrected."""
    files: dict[str, str] = {}
    messages: dict[str, str] = {}
    corrected: dict[str, str] = {}
    last = ""
    name, _, anchor = page.partition("#")
    more = "".join(source.read_text(encoding="utf-8") for source in MORE_EXAMPLES.get(page, ()))
    for kind, text in BLOCK.findall(Page(DOCS / name, name).read(anchor) + more):
        head = text.partition("\n")[0]
        if kind == "text":
            messages[last] = text
        elif head.startswith("# in "):
            last = head.removeprefix("# in ")
            corrected[last] = replace_definitions(files[last], text)
        else:
            last = head.removeprefix("# ")
            files[last] = text
    return files, messages, corrected


def replace_definitions(old: str, new: str) -> str:
    """The old file with the definitions of the new block in the place of those with the same names. A class that begins
    with `...` replaces some methods only."""
    tree = ast.parse(old)
    tree.body = replaced(tree.body, ast.parse(new).body)
    return ast.unparse(tree) + "\n"


def replaced(old: list[ast.stmt], new: list[ast.stmt]) -> list[ast.stmt]:
    definitions = {each.name: each for each in new if hasattr(each, "name")}
    found = []
    for node in old:
        fresh = definitions.get(getattr(node, "name", ""), node)
        if isinstance(fresh, ast.ClassDef) and ast.unparse(fresh.body[0]) == "...":
            fresh.body = replaced(node.body, fresh.body[1:])
        found.append(fresh)
    return found


def run(folder: Path, files: dict[str, str], seeds: int = 2) -> str:
    """What pytest prints of these files, in a folder of their own."""
    for name, text in files.items():
        (folder / name).write_text(text, encoding="utf-8")
    return run_pytest(folder, f"--simulate-seeds={seeds}", "--tb=short", *sorted(files))


@pytest.mark.slow
@pytest.mark.parametrize("page", BUGS)
def test_every_bug_of_the_page_is_reported_as_it_says(page: str, tmp_path: Path) -> None:
    files, messages, _ = blocks(page)
    assert sorted(messages) == [f"test_{each}.py" for each in BUGS[page].split()]
    output = run(tmp_path, {name: files[name] for name in messages})
    assert f"{len(messages)} failed in" in output, output
    printed = " ".join(re.sub(r"(?m)^E +", "", output).split())
    for name, text in messages.items():
        at = 0
        for piece in " ".join(text.split()).split("..."):
            found = printed.find(piece.strip(), at)
            assert found >= 0, f"{name}: the page promises {piece!r}; pytest says:\n{output}"
            at = found


@pytest.mark.slow
@pytest.mark.parametrize(
    "page, more", [pytest.param(MISTAKES, 0, marks=pytest.mark.accept), ("simulate.md", 2)]
)
@pytest.mark.parametrize("seeds", [1, pytest.param(2, marks=pytest.mark.accept)])
def test_the_corrected_machines_and_the_other_examples_pass(page, more, seeds, tmp_path) -> None:
    """`more`: the tests of files that have several."""
    files, messages, corrected = blocks(page)
    assert sorted(corrected) == sorted(messages), "each bug of the page is corrected on it"
    whole = {name: text for name, text in files.items() if name not in messages} | corrected
    output = run(tmp_path, whole, seeds)
    assert f"{len(whole) + more} passed in" in output, output
