"""Tells the person at a terminal what a command is waiting for. Scripts get only the final error."""

import logging
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import click

from raftlog.util.text import printable
from raftlog.util.waiting import DELAYS_LOGGER, QUIET_SECONDS, WaitReporter

_CHECK_SECONDS = 0.5


@contextmanager
def reporting_wait(reason: str) -> Iterator[None]:
    """If the block takes long, print `reason`, a clause such as "the lock is held"."""
    ended = threading.Event()

    def report() -> None:
        reporter = WaitReporter(_write)
        while not ended.wait(_CHECK_SECONDS):
            reporter.report(reason)

    if reason and _has_terminal():
        threading.Thread(target=report, name="wait", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


@contextmanager
def reporting_delays() -> Iterator[None]:
    """Say why, if the nodes keep rejecting or delaying the calls of a client during the block."""
    logger, handler = logging.getLogger(DELAYS_LOGGER), _DelayHandler()
    level = logger.level
    if _has_terminal():
        logger.setLevel(logging.DEBUG)
        logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)


class _DelayHandler(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self._reporter = WaitReporter(_write)
        self._last_at = time.monotonic()

    def emit(self, record: logging.LogRecord) -> None:
        if (now := time.monotonic()) > self._last_at + QUIET_SECONDS:  # another wait has begun
            self._reporter = WaitReporter(_write)
        self._last_at = now
        self._reporter.report(record.getMessage())


def _has_terminal() -> bool:
    return sys.stderr is not None and sys.stderr.isatty()


def _write(text: str) -> None:
    with suppress(OSError):
        click.secho(printable(text), err=True, dim=True)
