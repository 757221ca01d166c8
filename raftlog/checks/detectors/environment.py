"""Varies the environment of a replay as it varies between nodes: time zone, thread, addresses and directories.

`ReplayProcess` applies these changes in a fork of its subprocess.
"""

import builtins
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import copy_context
from tempfile import TemporaryDirectory
from typing import Final

from raftlog.core.entry import Entry
from raftlog.machine.code.fingerprint import thread_locals

_NO_FILES: Final = "every node has its own files and paths: pass their contents in a command"
VARIATIONS: Final = {
    "zone": (
        "with another time zone",
        "the sandbox gives UTC only to Python's functions in a command, so name the zone in other conversions",
    ),
    "thread": (
        "in another thread",
        "use nothing that belongs to one thread, such as threading.get_ident()",
    ),
    "addresses": (
        "where objects have other addresses",
        "number the objects in the state instead of using id()",
    ),
    "home": ("with another home directory", _NO_FILES),
    "directory": ("with another working directory", _NO_FILES),
}
"""The variations by name, each with its description for messages and the advice for a command that depends on it."""

_HALF_DAY: Final = 12 * 60 + 45
"""A zone offset in minutes that changes the hour and minute, and in one direction also the date."""


def other_zone(log: Sequence[Entry]) -> str:
    """Return a value for `TZ` in which the log starts on a different date than in the local time zone."""
    start = time.localtime(log[0].log_time / 1e6 if log else 0)
    minutes_east = start.tm_gmtoff // 60 + (_HALF_DAY if start.tm_hour >= 12 else -_HALF_DAY)
    hours, minutes = divmod(abs(minutes_east), 60)
    return f"XYZ{'-' if minutes_east > 0 else '+'}{hours}:{minutes:02}"


def run_in[T](variations: Sequence[str], zone: str, machine: type, work: Callable[[], T]) -> T:
    """Apply the named variations and call `work`. Use only in a fork, because the changes are not undone."""
    if "zone" in variations:
        os.environ["TZ"] = zone
        time.tzset()
    if "addresses" in variations:
        real_id = builtins.id
        builtins.id = lambda value, /: (1 << 62) - real_id(value)
    with TemporaryDirectory(prefix="raftlog-replay-") as empty:
        if "home" in variations:
            os.environ["HOME"] = empty
        if "directory" in variations:
            sys.path[:] = map(os.path.abspath, sys.path)  # a command may import a module of the user's
            os.chdir(empty)
        return _in_thread(machine, work) if "thread" in variations else work()


def _in_thread[T](machine: type, work: Callable[[], T]) -> T:
    """Call `work` in a new thread that inherits context variables and `threading.local` values, as on a node."""
    local_values = [(local, dict(vars(local))) for local in thread_locals(machine)]
    context = copy_context()
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        for local, attributes in local_values:
            vars(local).update(attributes)
        try:
            results.append(context.run(work))
        except BaseException as error:  # noqa: BLE001 - raised again in the thread that waits
            errors.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]
