"""The commands in the contributors' guide exist, and accept the options that are shown."""

import importlib.util
import re
import shlex

import click
import pytest

from jepsen_like.cli import app
from tests.support import ROOT

GUIDE = "\n".join(page.read_text() for page in sorted(ROOT.glob("docs/contributing/*.md")))


@pytest.mark.parametrize("line", re.findall(r"^python -m jepsen_like (.*)$", GUIDE, re.MULTILINE))
def test_a_command_of_the_laboratory_has_these_options_and_choices(line: str) -> None:
    name, *words = shlex.split(line, comments=True)
    command = app.get_command(click.Context(app), name)
    assert command is not None
    options = {flag: parameter for parameter in command.params for flag in parameter.opts}
    for word, value in zip(words, [*words, ""][1:], strict=True):
        if word.startswith("--") and isinstance(choice := options[word].type, click.Choice):
            assert value in choice.choices


def test_the_listed_benchmarks_exist() -> None:
    modules = re.findall(r"\bbench(?:\.\w+)+", GUIDE)
    assert modules
    assert [name for name in modules if not importlib.util.find_spec(name)] == []
