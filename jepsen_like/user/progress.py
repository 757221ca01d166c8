"""Shows how far the seeds of `simulate` or of a marked test have come."""

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

_ERASE: Final = "\x1b[K"
_OVERLAY: Final = f"\x1b7\x1b[?7l {{}}{_ERASE}\x1b[?7h\x1b8"
"""Writes a text without wrapping it or moving the cursor, so that erasing it leaves the line as it was."""

_terminals: list[int] = []
"""The descriptors of the active `captured_terminal` blocks."""


@contextmanager
def captured_terminal(descriptor: int) -> Iterator[None]:
    """Keep a way to a terminal for progress, while a test runner redirects the standard streams."""
    _terminals.append(os.dup(descriptor))
    try:
        yield
    finally:
        os.close(_terminals.pop())


@contextmanager
def progress_display(enabled: bool | None, *, uses_stderr: bool = True) -> Iterator[Callable[[str], None]]:
    """Yield a function that replaces the text on display.

    On a `captured_terminal`, the text appears after the test runner's output, and vanishes at the end of the block.
    Otherwise the text is a line on standard error, if `uses_stderr`. With `enabled=None`, only terminals show progress.
    """
    if enabled is not False and _terminals:
        terminal = _terminals[-1]
        try:
            yield lambda text: _write(terminal, _OVERLAY.format(text))
        finally:
            _write(terminal, _ERASE)
    elif uses_stderr and (sys.stderr.isatty() if enabled is None else enabled):
        width = 0

        def show(text: str) -> None:
            nonlocal width
            width = max(width, len(text) + 1)
            sys.stderr.write(f"\r{text:{width}}")
            sys.stderr.flush()

        try:
            yield show
        finally:
            sys.stderr.write("\n")  # a failure's message begins on its own line
    else:
        yield lambda text: None


def _write(terminal: int, text: str) -> None:
    with suppress(OSError):  # a closed terminal must not fail a test
        os.write(terminal, text.encode())
