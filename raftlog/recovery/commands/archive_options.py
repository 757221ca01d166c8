"""The flags shared by commands that read an archive, and `open_archive`, which opens the archive that they name."""

import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click
from rich.progress import Progress, TaskProgressColumn

from raftlog.cli.invocation import from_environment
from raftlog.cli.machines import find_machine
from raftlog.cli.parameters import FILE
from raftlog.cli.terminal import print_note, progress
from raftlog.recovery.archive.archive import Archive
from raftlog.recovery.archive.moments import CommandRef, moment_of, moment_or_day

_PROGRESS_DELAY = 0.5
"""Seconds that an operation runs before its progress bar appears."""


class ParsedType(click.ParamType[Any]):
    """A click parameter type that calls a parse function and reports its `ValueError` as a usage error."""

    def __init__(self, name: str, parse: Callable[[str], object]) -> None:
        self.name = name
        self._parse = parse

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> object:
        try:
            return self._parse(value) if isinstance(value, str) else value
        except ValueError as error:
            self.fail(str(error), param, ctx)


MOMENT = ParsedType("moment", moment_of)
UNTIL = ParsedType("moment", moment_or_day)
COMMAND = ParsedType("command", CommandRef.parse)

place_option = click.option(
    "--in",
    "place",
    metavar="PLACE",
    required=True,
    envvar="RAFTLOG_ARCHIVE",
    show_envvar=True,
    help="The archive: a directory, or a URL such as s3://bucket/shop.",
)
key_option = click.option(
    "--key",
    type=FILE,
    help="The file with the secret key of an encrypted archive.",
    **from_environment("--archive-key"),
)
dry_run_option = click.option("--dry-run", is_flag=True, help="Print what would happen, and change nothing.")
without_option = click.option(
    "--without",
    type=COMMAND,
    multiple=True,
    help="Leave out this command, such as sql:1234.0; may be repeated.",
)
_CLASS_OPTIONS = (
    key_option,
    click.option(
        "--class",
        "classes",
        metavar="MODULE:CLASS",
        multiple=True,
        help="Use this class instead of the archived class of the same name.  [default: as on the nodes]",
    ),
    click.option("--archived-code", is_flag=True, help="Run the source code that was archived at that time."),
    click.option("--unchecked", is_flag=True, help="Continue even if results differ from the cluster's."),
)


def reading_options[F: Callable[..., Any]](function: F) -> F:
    """Add the flags that `open_archive` accepts as keyword arguments to a command."""
    for option in reversed(_CLASS_OPTIONS):
        function = option(function)
    return function


class ArchiveProgressBar:
    """A single progress bar for successive archive operations, shown only when an operation is slow."""

    def __init__(self) -> None:
        self._bar: Progress | None = None
        self._shown_from = time.monotonic() + _PROGRESS_DELAY

    def update(self, description: str, done: int, total: int) -> None:
        """Show the progress of the current operation. This is the `on_progress` callback of `Archive`."""
        if self._bar is None and time.monotonic() >= self._shown_from:
            self._bar = progress(TaskProgressColumn())
            self._bar.add_task(description)
            self._bar.start()
        if self._bar is not None:
            self._bar.update(self._bar.task_ids[0], description=description, completed=done, total=total)

    def hide(self) -> None:
        """Remove the bar so that other output can be printed."""
        if self._bar is not None:
            self._bar.stop()
        self._bar, self._shown_from = None, time.monotonic() + _PROGRESS_DELAY

    def note(self, text: str) -> None:
        """Remove the bar and print a note to standard error."""
        self.hide()
        print_note(text)


@contextmanager
def open_archive(
    place: str,
    *,
    key: Path | None = None,
    classes: Sequence[str] = (),
    archived_code: bool = False,
    unchecked: bool = False,
    scratch: Path | None = None,
) -> Iterator[tuple[Archive, ArchiveProgressBar]]:
    """Open the archive at `place`, and yield the archive and its progress bar.

    The working directory is added to `sys.path`, so that state machine classes are found as they are on a node.
    """
    sys.path.insert(0, os.getcwd())
    bar = ArchiveProgressBar()
    try:
        yield (
            Archive(
                place,
                key=key,
                classes=map(find_machine, classes),
                archived_code=archived_code,
                checked=not unchecked,
                scratch=scratch,
                on_note=bar.note,
                on_progress=bar.update,
            ),
            bar,
        )
    finally:
        bar.hide()
