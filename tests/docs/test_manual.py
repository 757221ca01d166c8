"""`raftlog docs` shows the manual, also from a wheel, and has every page that the code cites."""

import json
import os
import re
import subprocess
import sys
import tomllib
import zipfile
from email import message_from_bytes
from importlib import import_module
from pathlib import Path

import pytest

from raftlog.cli.commands.develop.docs import LINK, find_page, pages
from raftlog.cli.reference import MODULE_ROW
from tests.docs.pages import blocks
from tests.support import ROOT
from tests.support.processes import TIMEOUT, raftlog

PACKAGES = ("raftlog", "statemachines", "jepsen_like")


def test_the_list_has_every_page_under_a_name_of_its_own() -> None:
    listed = json.loads(raftlog("docs", "--json").out)["pages"]
    assert {Path(page["file"]) for page in listed} == {*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")}
    assert len({page["name"] for page in listed}) == len(listed)
    assert re.search(
        r"^Contributors' guide:\n(  .*\n)*  simulator +Simulator: ", raftlog("docs").out, re.MULTILINE
    )


@pytest.mark.parametrize(
    "name, file",
    [
        ("locks", "docs/locks.md"),
        ("docs/failpoints.md", "docs/contributing/failpoints.md"),
        ("Changelog", "CHANGELOG.md"),
        ("raftlog.service", "docs/deploy/raftlog.service"),
    ],
)
def test_a_pipe_gets_the_file(name: str, file: str) -> None:
    assert raftlog("docs", name).out == (ROOT / file).read_text(encoding="utf-8")


def test_a_section_comes_with_its_subsections_and_is_found_by_its_words() -> None:
    section = raftlog("docs", "locks#in-a-program").out
    assert re.findall(r"^#+ .*", section, re.MULTILINE) == ["## In a program", "### How a block is ended"]
    assert "locks#how-a-block-is-ended: " in raftlog("docs", "--search", "sigurg HANDLER").out


@pytest.mark.medium
@pytest.mark.parametrize(
    "words, place",
    [
        ("RAFTLOG_LOCK_NAME", "raftlog lock --help"),
        ("if_version absent expires", "python -m pydoc statemachines.kv.KeyValue.put_with_ttl"),
        ("ping_after silence flight", "raftlog.ClientLimits.ping_after"),
        ("KeyValue.put_with_ttl", "python -m pydoc statemachines.kv.KeyValue.put_with_ttl"),
        ("reload_failed", "reload_failed"),
        ("ExecStart", "raftlog.service"),
    ],
)
def test_the_search_covers_what_is_not_on_a_page(words: str, place: str) -> None:
    assert place in json.loads(raftlog("docs", "--search", words, "--json").out)["sections"]


def test_the_manual_stays_short() -> None:
    """A detail belongs in the message, the help or the docstring where a user meets it."""
    texts = [file.read_text(encoding="utf-8") for file in ROOT.glob("docs/*.md")]
    assert len(texts) <= 40
    assert sum(len(text.split()) for text in texts) <= 38_000


def test_the_contributors_pages_stay_short() -> None:
    """A detail of one module belongs in that module's docstring."""
    patterns = "ARCHITECTURE.md", "CONTRIBUTING.md", "docs/contributing/*.md", "raftlog/*/DESIGN.md"
    texts = [file.read_text(encoding="utf-8") for pattern in patterns for file in ROOT.glob(pattern)]
    assert sum(len(text.split()) for text in texts) <= 28_000


@pytest.mark.parametrize(
    "arguments, code, words",
    [
        (["snapshot"], 1, "did you mean troubleshooting"),
        (["kubernetes"], 1, "deployment"),
        (["../pyproject.toml"], 1, "there is no page"),
        (["--search", "xyzzy"], 1, "no section"),
        (["locks", "--search", "lease"], 2, "either a page or"),
    ],
)
def test_a_wrong_name_gets_a_hint(arguments: list[str], code: int, words: str) -> None:
    done = raftlog("docs", *arguments)
    assert (done.code, done.out) == (code, "")
    assert words in done.error


def test_an_unknown_section_shows_the_whole_page_and_lists_its_sections() -> None:
    done = raftlog("docs", "locks#lease")
    assert (done.code, done.out) == (0, find_page("locks").read())
    assert "the-lease" in done.error


@pytest.mark.medium
@pytest.mark.real
def test_a_narrow_terminal_gets_a_formatted_page_of_which_nothing_is_cut_off() -> None:
    program = [sys.executable, "-m", "raftlog", "docs", "installing#extras"]
    done = subprocess.run(
        [sys.executable, "-c", "import pty, sys; pty.spawn(sys.argv[1:])", *program],
        env={**os.environ, "COLUMNS": "40", "LINES": "10", "PAGER": "cat", "TERM": "dumb", "PYTHONUTF8": "1"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=TIMEOUT,
        check=True,
    )
    shown = re.sub(r"\x1b\[[\d;]*m", "", done.stdout.decode())
    assert "jsonschema" in shown
    assert not re.search(r"\.md|\| ---|…", shown)
    assert max(map(len, shown.splitlines())) <= 40


@pytest.mark.medium
def test_what_the_code_cites_is_a_page_of_the_command() -> None:
    """A user who has installed a wheel has no folder docs/: write `raftlog docs PAGE`."""
    files = [
        file
        for package in PACKAGES
        for kind in ("py", "js", "html", "yml")
        for file in ROOT.glob(f"{package}/**/*.{kind}")
    ]
    texts = {file: file.read_text(encoding="utf-8") for file in files}
    assert [file for file, text in texts.items() if re.search(r"\bdocs/[\w/-]+\.md", text)] == []
    cited = {
        found
        for text in texts.values()
        for found in re.findall(r"raftlog docs\s+([a-z][\w.-]*\w)#?([\w-]*)", text)
    }
    assert len(cited) > 20
    for name, anchor in sorted(cited):
        assert find_page(name).read(anchor)


def test_links_to_other_pages_name_sections_that_exist() -> None:
    known = {page.file: page for page in pages()}
    for page in known.values():
        for link in LINK.finditer(page.read()):
            path, _, anchor = link["target"].partition("#")
            if anchor and (target := known.get((page.file.parent / path).resolve())):
                assert anchor in [each.anchor for each in target.sections()], f"{page.name}: {link[0]}"


def test_the_manual_has_no_codes_of_checks() -> None:
    for page in pages():
        if page.part in ("Guides", "Add-ons", "Reference") and page.name != "changelog":
            prose = re.sub(r"```.*?```", "", page.read(), flags=re.DOTALL)
            assert re.findall(r"\b(?!S3)[CDEGIMQRSUW]\d\d?\b", prose) == [], page.name


def test_the_modules_of_the_reference_exist() -> None:
    modules = MODULE_ROW.findall(find_page("reference").read())
    assert "raftlog.archive" in modules
    assert all(import_module(module).__doc__ for module in modules)


@pytest.mark.slow
def test_a_wheel_has_the_manual_and_a_description_without_dead_links(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", tmp_path], cwd=ROOT, check=True
    )
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as packed:
        packed.extractall(tmp_path)
    protos = {file.name: file.read_bytes() for file in tmp_path.glob("raftlog/pb/*.proto")}
    assert protos == {file.name: file.read_bytes() for file in ROOT.glob("proto/raftlog/pb/*.proto")}
    (metadata,) = tmp_path.glob("*.dist-info/METADATA")
    description = message_from_bytes(metadata.read_bytes()).get_payload()
    assert "## Guarantees" in description
    assert [link[0] for link in LINK.finditer(description) if not re.match(r"\w+:|#", link["target"])] == []
    listing = subprocess.check_output([sys.executable, "-m", "raftlog", "docs", "--json"], cwd=tmp_path)
    files = [Path(page["file"]) for page in json.loads(listing)["pages"]]
    assert all(file.is_relative_to(tmp_path) for file in files)
    assert [file.read_bytes() for file in files] == [page.file.read_bytes() for page in pages()]


@pytest.mark.parametrize(
    "section",
    ["backup#restore-on-several-hosts", "lost-quorum#2-choose-the-best-survivor", "troubleshooting#disks"],
)
def test_recovery_commands_use_the_data_directory_of_the_deployment_guide(section: str) -> None:
    (config,) = blocks("deployment#3-configure-the-nodes", "toml")
    paths = re.findall(r"/var/lib/raftlog/\S+", "".join(blocks(section, "sh")))
    assert set(paths) == {tomllib.loads(config)["data-dir"]}
