"""`raftlog docs`: lists the pages of the manual, shows one, or searches them."""

import os
import re
import shutil
import sys
from collections.abc import Iterator
from itertools import groupby

import click

from raftlog.cli.invocation import Invocation, json_option
from raftlog.cli.manual import LINK, Page, find_page, pages, search

_WIDEST = 120


@click.command("docs")
@click.argument("name", metavar="[PAGE[#SECTION]]", required=False)
@click.option("--search", "-s", "words", metavar="WORDS", help="List the sections that have all these words.")
@json_option
@click.pass_obj
def command(invocation: Invocation, name: str | None, words: str | None) -> None:
    """List the pages of the manual, or show one.

    A terminal gets the page formatted, in $PAGER if it is long. A pipe or a file gets its Markdown.
    """
    if words is not None and (name is not None or not words.strip()):
        raise click.UsageError('give either a page or --search "some words"')
    if words is not None:
        _print_hits(invocation, words)
    elif name is None:
        listed = pages()
        invocation.report({"pages": [_facts(page) for page in listed]}, *_listing(listed))
    else:
        name, _, anchor = name.partition("#")
        _print_page(invocation, find_page(name), anchor)


def _facts(page: Page) -> dict[str, str]:
    return {"name": page.name, "title": page.title, "subject": page.subject, "file": str(page.file)}


def _listing(listed: list[Page]) -> Iterator[str]:
    width = max(len(page.name) for page in listed)
    for (part, group), together in groupby(listed, lambda page: (page.part, page.group)):
        if part:
            yield from ("", f"{group or part}:")
        yield from (f"  {page.name:{width}}  {page.title}: {page.subject}" for page in together)
    yield from ("", "`raftlog docs PAGE` shows a page, `raftlog docs --search WORDS` looks into all.")


def _print_hits(invocation: Invocation, words: str) -> None:
    hits = dict(search(words))
    if not hits:
        raise invocation.refuse(f"no section of the manual has all of: {words}")
    invocation.report({"sections": hits}, *(f"{place}: {line}" for place, line in hits.items()))


def _print_page(invocation: Invocation, page: Page, anchor: str) -> None:
    text = page.read(anchor)
    if invocation.json:
        invocation.report({**_facts(page), "text": text})
    elif sys.stdout.isatty() and page.file.suffix == ".md":
        _show_formatted(_with_named_links(text, page))
    else:
        click.echo(text, nl=False)


def _with_named_links(text: str, page: Page) -> str:
    """A terminal cannot follow links: each is followed by what to give to `raftlog docs`, or by its address."""
    names = {each.file.resolve(): each.name for each in pages()}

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
    formatted = format_markdown(text, min(columns, _WIDEST))
    if formatted.count("\n") < rows:
        click.echo(formatted, nl=False)
    else:
        os.environ.setdefault("LESS", "-R")  # or it shows colours as escape codes
        click.echo_via_pager(formatted)
