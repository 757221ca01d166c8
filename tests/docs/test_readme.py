"""The README's example prints the documented output, and the documents name only files and commands that exist."""

import pkgutil
import re
import shutil
from pathlib import Path

import pytest

from jepsen_like.user.outcome import MAX_SEEDS_VARIABLE
from raftlog.cli.app import app
from tests.docs.reader import follow
from tests.support import ROOT

README = (ROOT / "README.md").read_text()
ARCHITECTURE = (ROOT / "ARCHITECTURE.md").read_text()
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")])


def blocks(text: str, language: str) -> list[str]:
    """The fenced blocks of one language."""
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
@pytest.mark.parametrize("page, outputs", [("README.md", 3), ("docs/tutorial.md", 6)])
@pytest.mark.parametrize("max_seeds", ["1", pytest.param(None, marks=pytest.mark.accept)])
def test_a_reader_gets_what_the_page_promises(tmp_path, monkeypatch, page, outputs, max_seeds) -> None:
    if max_seeds:
        monkeypatch.setenv(MAX_SEEDS_VARIABLE, max_seeds)
    assert follow(page, tmp_path) == outputs


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_between_the_pages_have_targets(page: Path) -> None:
    text = page.read_text()
    anchors = {
        re.sub(r"[^\w -]", "", head.lower()).replace(" ", "-")
        for head in re.findall(r"^#+ (.*)$", text, re.MULTILINE)
    }
    for target in re.findall(r"\]\(([^)]+)\)", text):
        if target.startswith("#"):
            assert target[1:] in anchors, f"{page.name} has no heading {target}"
        elif "://" not in target:
            assert (page.parent / target.partition("#")[0]).exists(), (
                f"{page.name} leads to {target}, which is not there"
            )


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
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
    assert packages - set(diagram.split()) == {"pb"}  # generated code has no layer
