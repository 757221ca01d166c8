"""Printing of results to standard output, as text or JSON."""

import json
import sys
from datetime import UTC, datetime
from pathlib import Path

import click
import msgspec

from raftlog.core.ids import Micros
from raftlog.util.text import printable


def print_json(value: object) -> None:
    """Print `value` as one line of JSON."""
    try:
        click.echo(msgspec.json.encode(value))
    except UnicodeEncodeError:  # a file's name may have bytes that are not UTF-8, which need escapes
        click.echo(json.dumps(value))


def show(*parts: object) -> None:
    """Print strings as lines, with control characters escaped, and other objects (such as tables) with `rich`."""
    for part in parts:
        if isinstance(part, str):
            click.echo(printable(part))
        else:
            # Imported lazily: importing `rich` takes longer than most commands.
            from raftlog.cli.terminal import output_console

            output_console().print(part)


def utc_date(at: Micros) -> str:
    """Format a time in microseconds as ISO 8601 in UTC."""
    return datetime.fromtimestamp(at // 1_000_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def typed_command() -> str:
    """Return how the user can invoke this program: `raftlog` if it is on PATH, otherwise the path as typed."""
    import shutil  # with its compression modules, for which `kv get` should not wait

    typed = Path(sys.argv[0])
    if typed.name != "raftlog":
        return "raftlog"
    on_path = shutil.which(typed.name)
    return "raftlog" if on_path is not None and typed.samefile(on_path) else str(typed)
