"""Text and progress bars that several commands of `raftlog kv` share."""

from typing import TYPE_CHECKING

from raftlog.extend import printable

if TYPE_CHECKING:
    from rich.progress import Progress


def as_line(key: str, value: bytes | None) -> str:
    """Format a key and value as one tab-separated line, with control characters escaped."""
    contents = [key.encode()] if value is None else [key.encode(), value]
    return "\t".join(printable(content.decode("utf-8", "backslashreplace")) for content in contents)


def progress_bar() -> "Progress":
    # Imported lazily: importing `rich` takes longer than `raftlog kv get`.
    from rich.console import Console
    from rich.progress import Progress

    console = Console(stderr=True)
    return Progress(console=console, transient=True, redirect_stdout=False, disable=not console.is_terminal)


def keys_text(count: int) -> str:
    return f"{count:,} key{'s' * (count != 1)}"
