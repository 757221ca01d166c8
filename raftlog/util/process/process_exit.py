"""Ends a process although the user's code has left threads running. Python would wait for them for ever."""

import os
import sys
import threading
import time
from contextlib import suppress

_GRACE_SECONDS = 3.0


def exit_despite_threads(code: int) -> None:
    """Exit with `code` in a few seconds, if threads keep the process alive. Call this when the work is done."""

    def blocking_threads() -> list[str]:
        return [
            each.name
            for each in threading.enumerate()
            if not (each.daemon or each is threading.main_thread())
        ]

    def wait() -> None:
        time.sleep(_GRACE_SECONDS)
        if names := blocking_threads():
            with suppress(OSError, ValueError, AttributeError):
                sys.stderr.write(f"exiting without these threads, which still run: {', '.join(names)}\n")
                sys.stderr.flush()
                sys.stdout.flush()
            os._exit(code)

    with suppress(RuntimeError):  # the host allows no further thread
        if blocking_threads():
            threading.Thread(target=wait, name="exit", daemon=True).start()
