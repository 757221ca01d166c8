"""The steps that precede raftlog's other imports: rejecting Windows, and making the first process stoppable.

Importing this module performs the steps, so it may import only the standard library.
"""

import os
import signal
import sys
from collections.abc import Callable
from types import FrameType


def default_sigterm_handler() -> signal.Handlers | Callable[[int, FrameType | None], None]:
    """Return a handler with which SIGTERM ends this process at once.

    The kernel discards a signal for PID 1, such as a container's entry point, unless the process handles it.
    """
    return _exit_by_signal if os.getpid() == 1 else signal.SIG_DFL


def _exit_by_signal(number: int, frame: FrameType | None) -> None:
    os._exit(128 + number)


def _is_own_command() -> bool:
    """Return whether this process runs one of our commands, and not a program that uses raftlog as a library."""
    # While Python imports the package of `-m MODULE`, `sys.argv` lacks the module's name.
    program = "".join(sys.orig_argv[-len(sys.argv) :][:1])
    return os.path.basename(program).removesuffix(".exe") in ("raftlog", "jepsen_like")


if sys.platform == "win32":
    raise (SystemExit if _is_own_command() else ImportError)(
        "raftlog needs Linux or macOS: on Windows, run it in WSL or in a Linux container"
    )
if os.getpid() == 1 and _is_own_command():
    signal.signal(signal.SIGTERM, default_sigterm_handler())
