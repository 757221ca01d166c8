"""The reference that is generated from the source: the `--help` of every command, and the public docstrings."""

import inspect
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib import import_module
from typing import Final

import click

MODULE_ROW: Final = re.compile(r"^- `([\w.]+)`:", re.MULTILINE)
"""Finds the public modules in the page `reference`."""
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
    """Yield the dotted name and the docstring of modules, their public names, and the methods of those, each once."""
    seen: set[str] = set()
    for module in modules:
        with suppress(ImportError):  # an extra is missing
            for name, value in _public_values(module):
                if isinstance(text := value.__doc__, str) and text not in seen:
                    seen.add(text)
                    yield name, inspect.cleandoc(text)


def _public_values(path: str) -> Iterator[tuple[str, object]]:
    yield path, (module := import_module(path))
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == path]
    for name in getattr(module, "__all__", own):
        if name.startswith("_") or not _is_ours(value := getattr(module, name)):
            continue
        yield f"{path}.{name}", value
        for base in filter(_is_ours, value.__mro__ if isinstance(value, type) else ()):
            for member in vars(base):
                if member == "__init__" or not member.startswith("_"):
                    found = getattr(value, member, None)
                    if isinstance(found, property) or _is_ours(found):
                        yield f"{path}.{name}.{member}", found


def _is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).partition(".")[0] in _PACKAGES
