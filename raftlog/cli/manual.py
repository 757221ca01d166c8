"""The pages of the manual and their sections, for `raftlog docs`. README's table lists them."""

import difflib
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_PACKAGE = Path(__file__).parents[1]
_ROW = re.compile(r"\| \[(?P<title>[^]]+)\]\((?P<path>[^)#]+\.md)\) \| (?P<subject>.*) \|")
_GROUP = re.compile(r"\| \*\*(.+)\*\* \|")
_HEADING = re.compile(r"(#+) (.+)")
LINK = re.compile(r"(?P<image>!?)\[(?P<text>[^]]*)\]\((?P<target>[^)\s]+)\)")


class NoSuchPage(Exception):
    """The manual has no page or section of this name; the message names similar ones."""


@dataclass(frozen=True, slots=True)
class Section:
    """A heading with the text up to the next one."""

    level: int
    anchor: str
    text: str


@dataclass(frozen=True, slots=True)
class Page:
    """A file of the manual."""

    file: Path
    title: str
    subject: str = ""
    part: str = ""
    """The heading above its table in README."""
    group: str = ""
    """The row in bold type above it, if there is one."""

    @property
    def name(self) -> str:
        """What `raftlog docs` and messages call it."""
        return self.file.name.removesuffix(".md").lower()

    def read(self, anchor: str = "") -> str:
        """Its text, or that of one section with its subsections. Raises NoSuchPage."""
        if not anchor:
            return self.file.read_text(encoding="utf-8")
        sections = self.sections()
        anchors = [each.anchor for each in sections]
        if anchor not in anchors:
            raise NoSuchPage(
                f"{self.name} has no section '{anchor}'; it has {', '.join(anchors[1:]) or 'none'}"
            )
        first, *rest = sections[anchors.index(anchor) :]
        end = next((number for number, each in enumerate(rest) if each.level <= first.level), len(rest))
        return "".join(each.text for each in (first, *rest[:end]))

    def sections(self) -> list[Section]:
        """In their order, with the anchors that GitHub and the site give them."""
        found: list[tuple[int, str, list[str]]] = []
        in_code = False
        for line in self.read().splitlines(keepends=True):
            in_code ^= line.startswith("```")
            if not in_code and (heading := _HEADING.match(line)):
                found.append(
                    (len(heading[1]), re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-"), [])
                )
            if found:
                found[-1][2].append(line)
        return [Section(level, anchor, "".join(lines)) for level, anchor, lines in found]


def manual_root() -> Path:
    """The folder with README.md and docs/: inside the package if it came from a wheel, else the checkout."""
    return _PACKAGE / "manual" if (_PACKAGE / "manual").is_dir() else _PACKAGE.parent


def pages() -> list[Page]:
    """README and the pages in its table, in that order. Raises NoSuchPage if the package was installed without them."""
    readme = Page(manual_root() / "README.md", "raftlog", "what it is, and a first cluster")
    if not (readme.file.exists() and (manual_root() / "docs").is_dir()):
        raise NoSuchPage(
            f"the manual is missing in {_PACKAGE}: install raftlog with pip, or use its checkout"
        )
    return [readme, *_listed(readme.read("documentation"))]


def find_page(name: str) -> Page:
    """The page of this name or path, or a file of docs/deploy. Raises NoSuchPage."""
    deploy = [Page(file, file.name) for file in sorted(manual_root().glob("docs/deploy/*"))]
    known = {page.name: page for page in (*pages(), *deploy)}
    wanted = name.rpartition("/")[2].lower().removesuffix(".md")
    if wanted in known:
        return known[wanted]
    near = difflib.get_close_matches(wanted, known, cutoff=0.7)
    near += [key for key, page in known.items() if wanted in f"{key} {page.title} {page.subject}".lower()]
    perhaps = f"; did you mean {' or '.join(list(dict.fromkeys(near))[:4])}?" if near else "."
    raise NoSuchPage(
        f"there is no page '{name}'{perhaps} `raftlog docs` lists them, and --search looks into them"
    )


def search(words: str) -> Iterator[tuple[str, str]]:
    """Each section that has all the words, as `PAGE#SECTION`, with its line that has the most of them."""
    wanted = words.lower().split()
    for page in pages():
        for section in page.sections():
            text = LINK.sub(r"\g<text>", section.text)
            if all(word in text.lower() for word in wanted):
                line = max(text.splitlines(), key=lambda line: sum(word in line.lower() for word in wanted))
                yield f"{page.name}#{section.anchor}", line.strip("#| ")


def _listed(tables: str) -> Iterator[Page]:
    part = group = ""
    for line in tables.splitlines():
        if heading := _HEADING.match(line):
            part, group = heading[2], ""
        elif bold := _GROUP.match(line):
            group = bold[1]
        elif row := _ROW.match(line):
            yield Page(manual_root() / row["path"], row["title"], row["subject"], part, group)
