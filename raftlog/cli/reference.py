"""The reference that is generated from the source: the `--help` of every command, and the public docstrings."""

import inspect
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from typing import Final

import click

from raftlog.util.syntax_trees import attribute_docstrings

MODULE_ROW: Final = re.compile(r"^- `([\w.]+)`:", re.MULTILINE)
"""Finds the public modules in the page `reference`."""
_PYDOC: Final = "python -m pydoc"
_PACKAGES: Final = ("raftlog", "statemachines", "jepsen_like")


def command_helps(context: click.Context) -> Iterator[tuple[str, str]]:
    """Yield the name and the `--help` of a context's command, and of all commands below it."""
    context.terminal_width, command = 90, context.command
    yield context.command_path, command.get_help(context)
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            with suppress(click.ClickException):  # a plugin that cannot be imported
                if (below := command.get_command(context, name)) and not below.hidden:
                    yield from command_helps(click.Context(below, context, info_name=name))


def docstrings(modules: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the place and the docstring of modules, their public names, and the members of those, each once."""
    seen: set[str] = set()
    for module in modules:
        with suppress(ImportError):  # an extra is missing
            for name, text in _public_docstrings(module):
                if isinstance(text, str) and text not in seen:
                    seen.add(text)
                    yield name, inspect.cleandoc(text)


def _public_docstrings(path: str) -> Iterator[tuple[str, str | None]]:
    yield f"{_PYDOC} {path}", (module := import_module(path)).__doc__
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == path]
    for name in getattr(module, "__all__", own):
        if name.startswith("_") or not _is_ours(value := getattr(module, name)):
            continue
        yield f"{_PYDOC} {path}.{name}", value.__doc__
        for base in filter(_is_ours, value.__mro__ if isinstance(value, type) else ()):
            for member, text in attribute_docstrings(base):
                if not member.startswith("_"):  # pydoc does not show these, so a hit has the whole text
                    yield f"{path}.{name}.{member}", " ".join([f"`{member}`:", *text.split()])
            for member in vars(base):
                if member == "__init__" or not member.startswith("_"):
                    found = getattr(value, member, None)
                    if _is_ours(found.fget if isinstance(found, property) else found):
                        yield f"{_PYDOC} {path}.{name}.{member}", found.__doc__


def _is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] in _PACKAGES
