"""Terminal output with `rich`: tables on standard output; notes, spinners and progress bars on standard error."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from rich.console import Console, ConsoleOptions, RenderResult
from rich.progress import BarColumn, DownloadColumn, Progress, ProgressColumn, TextColumn, TimeRemainingColumn
from rich.table import Table

from raftlog.util.text import printable

_TABLE_WIDTH = 1000
_spinning: list[Console] = []


class _Console(Console):
    def on_broken_pipe(self) -> None:
        """Raise `BrokenPipeError` for `app` to handle. By default, rich would exit with code 1."""
        raise BrokenPipeError


def output_console() -> Console:
    """Return a console for standard output. Tables may exceed the terminal's width, so no number is cut off."""
    console = _Console(highlight=False, soft_wrap=True, markup=False, emoji=False)
    # A dumb terminal would ignore a width without a height.
    console.size = max(console.width, _TABLE_WIDTH), console.height
    return console


def _error_console() -> Console:
    """Return the console of the running spinner, which moves aside for other lines, or else a new one."""
    if _spinning:
        return _spinning[-1]
    return _Console(stderr=True, highlight=False, markup=False, emoji=False)


class _Bar(Progress):
    def stop(self) -> None:
        """Stop the bar only if it is enabled: rich up to version 14 prints a blank line for a disabled bar."""
        if not self.disable:
            super().stop()


def progress(*columns: ProgressColumn) -> Progress:
    """Return a progress display with a description, a bar and `columns` for each task.

    The display appears only on a terminal, and is erased when it stops.
    """
    console = _error_console()
    described = TextColumn("{task.description}"), BarColumn()
    return _Bar(*described, *columns, console=console, transient=True, disable=not console.is_terminal)


def bytes_bar() -> Progress:
    """Return a progress display that shows bytes and the remaining time."""
    return progress(DownloadColumn(), TimeRemainingColumn())


def read_reporter(bar: Progress, description: str, file: Path) -> Callable[[int], None]:
    """Add a task for reading `file` to `bar`, and return a callback that receives the current offset."""
    task = bar.add_task(description, total=file.stat().st_size if file.exists() else None)
    return lambda offset: bar.update(task, completed=offset)


def print_note(text: str, above: Progress | None = None) -> None:
    """Print a dimmed note to standard error, ignoring write errors. `above` is the running progress display."""
    console = _error_console() if above is None else above.console
    with suppress(OSError):
        console.print(printable(text), style="dim", soft_wrap=True)


def print_error(*lines: str) -> None:
    """Print the lines of an error that does not end the command to standard error, ignoring write errors."""
    with suppress(OSError):
        _error_console().print("\n".join(map(printable, lines)), style="red", soft_wrap=True)


@contextmanager
def spinner(text: str) -> Iterator[None]:
    """Show a spinner with `text` during the block, if standard error is a terminal."""
    console = _error_console()
    if _spinning or not console.is_terminal:
        yield
        return
    with console.status(text):
        _spinning.append(console)
        try:
            yield
        finally:
            _spinning.pop()


def format_markdown(text: str, width: int) -> str:
    """Render Markdown for standard output. Long words in table cells are wrapped instead of truncated."""
    from rich.markdown import Markdown, TableElement  # with pygments, for which no other command should wait

    class FoldedTable(TableElement):
        def __rich_console__(self, console: Console, options: ConsoleOptions) -> RenderResult:
            for table in super().__rich_console__(console, options):
                if isinstance(table, Table):
                    table.show_lines = True
                    for column in table.columns:
                        column.overflow = "fold"
                yield table

    markdown = Markdown(text, code_theme="ansi_dark")
    markdown.elements = {**Markdown.elements, "table_open": FoldedTable}  # type: ignore[misc]
    console = _Console(highlight=False, emoji=False, width=width)
    with console.capture() as capture:
        console.print(markdown)
    return capture.get()
