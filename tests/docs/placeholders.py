"""Runs the `raftlog` commands of pages that name production hosts and paths, with a test's own values instead."""

import shlex
from collections.abc import Mapping
from pathlib import Path

from tests.docs.pages import blocks
from tests.support.processes import succeed


def run_section(page: str, anchor: str, values: Mapping[str, str | Path]) -> list[str]:
    """Run the commands of a section, replacing each argument that is a key of `values`, and return their outputs."""
    script = "".join(blocks(f"{page}#{anchor}", "sh"))
    commands = [shlex.split(line, comments=True)[1:] for line in script.splitlines()]
    return [succeed(*(values.get(word, word) for word in words)) for words in commands]
