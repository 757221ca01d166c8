"""Lets commands that write files remove their unfinished files on SIGTERM."""

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType


@contextmanager
def clean_up_on_sigterm() -> Iterator[None]:
    """Unwind the block on SIGTERM as on Ctrl-C, and then let the signal end the process.

    A second SIGTERM ends the process at once.
    """
    is_main_thread = threading.current_thread() is threading.main_thread()
    if not is_main_thread or signal.getsignal(signal.SIGTERM) != signal.SIG_DFL:
        yield
        return

    def interrupt(number: int, frame: FrameType | None) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        # The handler of `asyncio.run` cancels the main task. A shell's background job has no handler.
        if not callable(handler := signal.getsignal(signal.SIGINT)):
            raise KeyboardInterrupt
        handler(signal.SIGINT, frame)

    signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        if signal.signal(signal.SIGTERM, signal.SIG_DFL) is not interrupt:
            signal.raise_signal(signal.SIGTERM)
