"""The README's example prints the documented output, and the documents name only files and commands that exist."""

import pkgutil
import re
import shutil
from importlib import import_module
from pathlib import Path

import pytest

from jepsen_like.user.outcome import MAX_SEEDS_VARIABLE
from raftlog.add_ons import ADD_ONS
from raftlog.cli.app import app
from raftlog.server.extension import ServerExtension
from tests.docs.reader import follow
from tests.support import ROOT

README = (ROOT / "README.md").read_text()
ARCHITECTURE = (ROOT / "ARCHITECTURE.md").read_text()
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])
NOTES = sorted(ROOT.glob("raftlog/*/DESIGN.md"))


def page_id(page: Path) -> str:
    return f"{page.parent.name}-{page.name}" if page in NOTES else page.name


def anchors(page: Path) -> set[str]:
    heads = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", head.lower()).replace(" ", "-") for head in heads}


def blocks(text: str, language: str) -> list[str]:
    """The fenced blocks of one language."""
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
@pytest.mark.parametrize(
    "page, sections, outputs",
    [("README.md", ["run-it-on-three-nodes", "test-it-under-faults"], 3), ("docs/tutorial.md", [""], 6)],
    ids=["README.md", "docs/tutorial.md"],
)
@pytest.mark.parametrize("max_seeds", ["1", pytest.param(None, marks=pytest.mark.accept)])
def test_a_reader_gets_what_the_page_promises(
    tmp_path, monkeypatch, page, sections, outputs, max_seeds
) -> None:
    if max_seeds:
        monkeypatch.setenv(MAX_SEEDS_VARIABLE, max_seeds)
    assert follow(page, tmp_path, sections) == outputs


def test_the_readmes_class_is_that_of_a_new_project() -> None:
    template = (ROOT / "raftlog/cli/template/store.py.in").read_text()
    code = [line for line in template.splitlines() if line and '"""' not in line]
    shown = [line for line in blocks(README, "python")[0].splitlines() if line]
    first = code.index(shown[0])
    assert code[first : first + len(shown)] == shown


@pytest.mark.parametrize("page", PAGES + NOTES, ids=page_id)
def test_links_between_the_pages_have_targets(page: Path) -> None:
    text = re.sub(r"```python\n.*?```", "", page.read_text(), flags=re.DOTALL)  # `Index[...](...)` is no link
    for target in re.findall(r"\]\(([^)]+)\)", text):
        if target.startswith("#"):
            assert target[1:] in anchors(page), f"{page.name} has no heading {target}"
        elif "://" not in target:
            assert (page.parent / target.partition("#")[0]).exists(), (
                f"{page.name} leads to {target}, which is not there"
            )
            path, _, anchor = target.partition("#")
            if anchor and (
                page in NOTES or path.endswith("DESIGN.md")
            ):  # test_manual.py checks the manual's anchors
                assert anchor in anchors(page.parent / path), f"{page_id(page)} leads to {target}"


@pytest.mark.parametrize("page", PAGES + NOTES, ids=page_id)
def test_files_and_names_of_the_code_exist(page: Path) -> None:
    """So that a rename is followed in the documents."""
    text = page.read_text()
    if page.name == "CHANGELOG.md":  # the first column of its tables has what no longer works
        text = re.sub(r"(?m)^\|[^|]*", "", text)
    folders = "raftlog|statemachines|jepsen_like|proto|tests|bench|docs"
    files = set(re.findall(rf"`((?:{folders})/[\w/.]+)`", text))
    assert [name for name in sorted(files) if not (ROOT / name).exists()] == []
    for name in sorted(set(re.findall(r"`((?:raftlog|statemachines|jepsen_like)(?:\.\w+)+)", text))):
        if name not in (
            "raftlog.commands",
            "raftlog.spread",
            "raftlog.result",
        ):  # entry points, a setting, of spans
            pkgutil.resolve_name(name)


def test_commands_that_the_documents_name_exist() -> None:
    known = app.list_commands(app.make_context("raftlog", [], resilient_parsing=True))
    named = re.findall(r"^raftlog (\w+)", "\n".join(blocks(README, "sh")), re.MULTILINE)
    assert named
    assert set(named) <= set(known)


def test_architecture_lists_every_package() -> None:
    packages = {path.parent.name for path in ROOT.glob("raftlog/*/__init__.py")}
    assert set(re.findall(r"^\| `raftlog/(\w+)/` \|", ARCHITECTURE, re.MULTILINE)) == packages
    (diagram,) = blocks(ARCHITECTURE, "text")
    assert packages - set(re.findall(r"\w+", diagram)) == {"pb"}  # generated code has no layer


@pytest.mark.parametrize("add_on", ADD_ONS)
def test_the_note_of_an_add_on_names_its_commands_hooks_and_conditions(add_on: str) -> None:
    package, folder = import_module(add_on), ROOT / add_on.replace(".", "/")
    sources = "".join(file.read_text() for file in folder.rglob("*.py"))
    names = {name.lower() for name in re.findall(r"\b(?:Problem|Notice)\.([A-Z_]+)\b", sources)}
    names |= set(getattr(package, "COMMANDS", ()))
    if extension := getattr(package, "Extension", None):
        hooks = {name for name in vars(extension) if name[0] != "_" and hasattr(ServerExtension, name)}
        names |= hooks - {"admin_methods", "conditions"}
    note = (folder / "DESIGN.md").read_text()
    assert [name for name in sorted(names) if not re.search(rf"`(raftlog )?{name}`", note)] == []
    assert f"]({add_on.replace('.', '/')}/DESIGN.md)" in ARCHITECTURE


def test_architecture_stays_short() -> None:
    assert len(ARCHITECTURE.split()) <= 2500
