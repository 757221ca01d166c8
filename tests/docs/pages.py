"""The examples of the documentation, for tests that run them."""

import re
from typing import Any

from raftlog.cli.commands.develop.docs import find_section
from tests.support import ROOT


def blocks(section: str, language: str) -> list[str]:
    """Return the fenced blocks of one language in a section of the manual, such as "security#tokens"."""
    page, anchor = find_section(section)
    return _fenced(page.read(anchor), language)


def python_blocks(page: str) -> list[str]:
    """The fenced Python blocks of a page, such as "docs/events.md"."""
    return _fenced((ROOT / page).read_text(encoding="utf-8"), "python")


def run_blocks(page: str, count: int) -> dict[str, Any]:
    """Everything that the blocks of a page define, of which there are `count`."""
    sources = python_blocks(page)
    assert len(sources) == count
    names: dict[str, Any] = {"__name__": "docs_example"}
    exec(compile("\n\n".join(sources), page, "exec"), names)  # noqa: S102 - our own page
    return names


def _fenced(text: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)


BLOCK = re.compile(r"^```python\n# (\S+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
