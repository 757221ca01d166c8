"""`raftlog docs`: lists, shows and searches the pages of the manual.

The pages are Markdown files, and the lists in the page `index` are their table of contents.
"""

import difflib
import os
import re
import shutil
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from pathlib import Path

import click

from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.reference import MODULE_ROW, command_helps, docstrings
from raftlog.util.files.stray_files import list_folder

_PACKAGE = Path(__file__).parents[3]
_INDEX_ENTRY = re.compile(r"- \[(?P<title>[^]]+)\]\((?P<path>[^)#]+\.md)\): (?P<subject>.*)")
_HEADING = re.compile(r"(#+) (.+)")
LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^]]*)\]\((?P<target>[^)\s]+)\)")
_MAX_WIDTH = 120
_CITED_MODULES = ("statemachines.sql.rqlite",)
"""Modules that are not public, but whose docstrings a guide cites."""
_CONTRIBUTORS = "Contributors' guide"


class NoSuchPage(Exception):
    """The manual has no page or section of this name; the message names similar ones."""


@dataclass(frozen=True, slots=True)
class Section:
    """A Markdown heading and the text up to the next heading."""

    level: int
    anchor: str
    text: str


@dataclass(frozen=True, slots=True)
class Page:
    """One page of the manual, as listed in the index."""

    file: Path
    title: str
    subject: str = ""
    part: str = ""
    """The second-level heading of the index under which the page is listed, such as "Guides"."""
    group: str = ""
    """The third-level heading under which the page is listed, if any."""

    @property
    def name(self) -> str:
        """The page's name in `raftlog docs NAME`: its lowercase file name without `.md`."""
        return self.file.name.removesuffix(".md").lower()

    def read(self, anchor: str = "") -> str:
        """Return the text of the page, or of the section at `anchor` including its subsections.

        Raises:
            NoSuchPage: the page has no section with this anchor.
        """
        if not anchor:
            return self.file.read_text(encoding="utf-8")
        sections = self.sections()
        anchors = [section.anchor for section in sections]
        if anchor not in anchors:
            raise NoSuchPage(
                f"{self.name} has no section '{anchor}'; it has {', '.join(anchors[1:]) or 'none'}"
            )
        first, *rest = sections[anchors.index(anchor) :]
        end = next((number for number, section in enumerate(rest) if section.level <= first.level), len(rest))
        return "".join(section.text for section in (first, *rest[:end]))

    def sections(self) -> list[Section]:
        """Return the page's sections in order, with the same anchors as on GitHub and the website."""
        parsed: list[tuple[int, str, list[str]]] = []
        in_code = False
        for line in self.read().splitlines(keepends=True):
            in_code ^= line.startswith("```")
            if not in_code and (heading := _HEADING.match(line)):
                parsed.append(
                    (len(heading[1]), re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-"), [])
                )
            if parsed:
                parsed[-1][2].append(line)
        return [Section(level, anchor, "".join(lines)) for level, anchor, lines in parsed]


def manual_root() -> Path:
    """Return the folder that contains README.md and docs/: inside the package for a wheel, else the checkout."""
    return _PACKAGE / "manual" if (_PACKAGE / "manual").is_dir() else _PACKAGE.parent


def pages() -> list[Page]:
    """Return the README, the index, and the pages that the index lists, in that order.

    Raises:
        NoSuchPage: the package was installed without the manual.
    """
    readme = Page(manual_root() / "README.md", "raftlog", "what it is, and a first cluster")
    index = Page(manual_root() / "docs" / "index.md", "Documentation", "the table of contents")
    if not (readme.file.exists() and index.file.exists()):
        raise NoSuchPage(
            f"the manual is missing in {_PACKAGE}: install raftlog with pip, or use its checkout"
        )
    return [readme, index, *_parse_index(index)]


def find_page(name: str) -> Page:
    """Return the manual page, or the file in docs/deploy, with this name or path.

    Raises:
        NoSuchPage: there is no such page. The message suggests similar names.
    """
    deploy = [Page(file, file.name) for file in _deploy_files()]
    known = {page.name: page for page in (*pages(), *deploy)}
    wanted = _page_name(name.partition("#")[0])
    if wanted in known:
        return known[wanted]
    near = difflib.get_close_matches(wanted, known, cutoff=0.7)
    near += [key for key, page in known.items() if wanted in f"{key} {page.title} {page.subject}".lower()]
    perhaps = f"; did you mean {' or '.join(list(dict.fromkeys(near))[:4])}?" if near else "."
    raise NoSuchPage(
        f"there is no page '{name}'{perhaps} `raftlog docs` lists the pages, and --search searches them"
    )


def find_section(place: str) -> tuple[Page, str]:
    """Return the page and the anchor of `PAGE#SECTION` or `PAGE`. Raises NoSuchPage."""
    name, _, anchor = place.partition("#")
    return find_page(name), anchor


def _page_name(name: str) -> str:
    return name.rpartition("/")[2].lower().removesuffix(".md")


def search(words: str) -> Iterator[tuple[str, str]]:
    """Yield the place and the best-matching line of each section, help or docstring that contains all the words."""
    wanted = words.lower().split()
    for place, text in _searchable_texts():
        # The name in the place counts too, so that `Client.watch` finds that method.
        searched = f"{place.removesuffix(' --help').rpartition(' ')[2]} {text}".lower()
        if all(word in searched for word in wanted):
            line = max(text.splitlines(), key=lambda line: sum(word in line.lower() for word in wanted))
            yield place, line.strip("#| ")


def _searchable_texts() -> Iterator[tuple[str, str]]:
    """Yield what users need first, and the contributors' guide last."""
    from raftlog.cli.app import app
    from raftlog.server.monitoring.catalogue import catalogue_entries

    def sections(listed: Iterable[Page]) -> Iterator[tuple[str, str]]:
        for page in listed:
            for section in page.sections():
                yield f"{page.name}#{section.anchor}", LINK.sub(r"\g<text>", section.text)

    yield from sections(page for page in pages() if page.part != _CONTRIBUTORS)
    yield from ((file.name, file.read_text(encoding="utf-8")) for file in _deploy_files())
    yield from (
        (f"{name} --help", text) for name, text in command_helps(click.Context(app, info_name="raftlog"))
    )
    yield from ((entry.name, f"{entry.name}: {entry.text}") for entry in catalogue_entries())
    modules = [*MODULE_ROW.findall(find_page("reference").read()), *_CITED_MODULES]
    yield from docstrings(modules)
    yield from sections(page for page in pages() if page.part == _CONTRIBUTORS)


def _deploy_files() -> list[Path]:
    return list_folder(manual_root() / "docs/deploy")


def _parse_index(index: Page) -> Iterator[Page]:
    part = group = ""
    for line in index.read().splitlines():
        if line.startswith("## "):
            part, group = line.removeprefix("## "), ""
        elif line.startswith("### "):
            group = line.removeprefix("### ")
        elif entry := _INDEX_ENTRY.match(line):
            file = Path(os.path.normpath(index.file.parent / entry["path"]))
            yield Page(file, entry["title"], entry["subject"], part, group)


@click.command("docs")
@click.argument("name", metavar="[PAGE[#SECTION]]", required=False)
@click.option(
    "--search",
    "-s",
    "words",
    metavar="WORDS",
    help="List the sections, help texts and docstrings that have all these words.",
)
@json_option
@click.pass_obj
def command(invocation: Invocation, name: str | None, words: str | None) -> None:
    """List the pages of the manual, show a page, or search the manual.

    On a terminal the page is formatted, and shown in $PAGER if it is long. Redirected output is plain Markdown.
    """
    if words is not None and (name is not None or not words.strip()):
        raise click.UsageError('give either a page or --search "some words"')
    if words is not None:
        _print_hits(invocation, words)
    elif name is None:
        listed = pages()
        invocation.report({"pages": [_page_json(page) for page in listed]}, *_listing(listed))
    else:
        _print_page(invocation, *find_section(name))


def _page_json(page: Page) -> dict[str, str]:
    return {"name": page.name, "title": page.title, "subject": page.subject, "file": str(page.file)}


def _listing(listed: list[Page]) -> Iterator[str]:
    width = max(len(page.name) for page in listed)
    for (part, group), group_pages in groupby(listed, lambda page: (page.part, page.group)):
        if part:
            yield from ("", f"{group or part}:")
        yield from (f"  {page.name:{width}}  {page.title}: {page.subject}" for page in group_pages)
    yield from ("", "`raftlog docs PAGE` shows a page, `raftlog docs --search WORDS` searches all pages.")


def _print_hits(invocation: Invocation, words: str) -> None:
    hits = dict(search(words))
    if not hits:
        raise invocation.refuse(f"no section of the manual has all of: {words}")
    invocation.report({"sections": hits}, *(f"{place}: {line}" for place, line in hits.items()))


def _print_page(invocation: Invocation, page: Page, anchor: str) -> None:
    try:
        text = page.read(anchor)
    except NoSuchPage as error:
        # A node of the previous release may have cited a section that has since been renamed.
        click.echo(f"raftlog: {error}. This is the whole page.", err=True)
        text = page.read()
    if invocation.json:
        invocation.report({**_page_json(page), "text": text})
    elif sys.stdout.isatty() and page.file.suffix == ".md":
        _show_formatted(_with_named_links(text, page))
    else:
        click.echo(text, nl=False)


def _with_named_links(text: str, page: Page) -> str:
    """Replace each Markdown link with its text and a `raftlog docs` page name or URL, for terminals."""
    names = {listed.file.resolve(): listed.name for listed in pages()}

    def named(link: re.Match[str]) -> str:
        path, _, anchor = link["target"].partition("#")
        file = (page.file.parent / path).resolve() if path else page.file.resolve()
        if file in names:
            target = f"{names[file]}#{anchor}".rstrip("#")
        else:
            target = link["target"] if "://" in path else str(file) if file.exists() else path.lstrip("./")
        return f"{link['text']} (see `{target}`)"

    parts = re.split(r"(^```.*?^```$)", text, flags=re.MULTILINE | re.DOTALL)
    return "".join(part if part.startswith("```") else LINK.sub(named, part) for part in parts)


def _show_formatted(text: str) -> None:
    from raftlog.cli.terminal import format_markdown  # importing `rich` takes longer than the rest

    columns, rows = shutil.get_terminal_size()
    formatted = format_markdown(text, min(columns, _MAX_WIDTH))
    if formatted.count("\n") < rows:
        click.echo(formatted, nl=False)
    else:
        os.environ.setdefault("LESS", "-R")  # without -R, less shows colours as escape codes
        click.echo_via_pager(formatted)
