"""Options, progress display and result printing that all commands of the benchmarks share."""

import pathlib
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, Self

import click
import msgspec
from rich.console import Console, RenderableType
from rich.progress import BarColumn, Progress, TaskID, TextColumn, TimeElapsedColumn
from rich.table import Column, Table

_WIDTH = 120
"""Table width in columns when the output is a file or a pipe."""
_DISK = pathlib.Path("/var/tmp")
"""The default place for data. /tmp is often in memory, where syncs are free."""

command: Final = partial(click.command, context_settings={"help_option_names": ["-h", "--help"]})
json_option: Final = click.option(
    "--json", "wants_json", is_flag=True, help="One JSON document instead of tables."
)
direct_option: Final = click.option("--direct", is_flag=True, help="Give the nodes direct ports.")
directory_option: Final = click.option(
    "--dir",
    "place",
    type=click.Path(exists=True, file_okay=False, writable=True, path_type=pathlib.Path),
    help="A directory on the disk to measure (default /var/tmp). Files created there are removed.",
)


@contextmanager
def scratch_directory(place: pathlib.Path | None = None) -> Iterator[pathlib.Path]:
    """Create a temporary directory in `place`, and remove it on exit."""
    with tempfile.TemporaryDirectory(
        prefix="raftlog-bench-", dir=place or (_DISK if _DISK.is_dir() else None)
    ) as temporary:
        yield pathlib.Path(temporary).resolve()


class ProgressBar:
    """A context manager that shows a progress bar on standard error, leaving standard output for the result."""

    def __init__(self) -> None:
        self._bar = Progress(
            TextColumn("{task.description:<44}"),
            BarColumn(),
            TimeElapsedColumn(),
            console=Console(stderr=True),
            transient=True,
        )
        self._task: TaskID | None = None

    def __enter__(self) -> Self:
        self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._bar.stop()

    def begin(self, what: str, total: float | None = None) -> None:
        """Show the next step."""
        if self._task is not None:
            self._bar.remove_task(self._task)
        self._task = self._bar.add_task(what, total=total)

    def advance(self, what: str) -> None:
        """Advance the bar by one unit, and label it `what`."""
        assert self._task is not None, "nothing has begun"
        self._bar.update(self._task, description=what, advance=1)


def table(title: str, names: Sequence[str], figures: Sequence[str]) -> Table:
    """Return an empty table with left-aligned `names` columns followed by right-aligned `figures` columns."""
    columns = [Column(name, no_wrap=True) for name in names]
    columns += [Column(name, justify="right", no_wrap=True) for name in figures]
    return Table(*columns, title=title or None, title_justify="left")


def print_result(result: object, tables: Iterable[RenderableType], *, wants_json: bool) -> None:
    """Print `result` as JSON if `wants_json` is set, and otherwise print `tables`."""
    if wants_json:
        click.echo(as_json(result))
        return
    console = Console(width=None if sys.stdout.isatty() else _WIDTH)
    for table in tables:
        console.print(table, highlight=False)


def as_json(result: object) -> str:
    """Return the result as indented JSON."""
    return msgspec.json.format(msgspec.json.encode(result), indent=2).decode()
