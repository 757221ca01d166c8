"""Ends a block in the main thread as Ctrl-C does: by a signal whose handler raises an exception.

Python has nothing of the kind for other threads. `PyThreadState_SetAsyncExc` ends no call that blocks, and may raise
after the block has been left.
"""

import asyncio
import signal
import threading
from collections.abc import Collection
from types import CodeType, FrameType

_SIGNAL = signal.SIGURG
"""Hardly used, and ignored by default."""
_REPEAT_SECONDS = 0.05

_due: list["Interrupt"] = []


class Interrupted(BaseException):
    """Unwinds a block whose lock is lost, past `except Exception`. At the block's end it becomes `LockLost`."""


class Interrupt:
    """Raises its `Interrupted` once, while it is `armed`, and never in the first frame of the `spared` functions."""

    def __init__(self, spared: Collection[CodeType]) -> None:
        """Call it in the thread of the block. Elsewhere than in the main thread it will raise nothing."""
        self.armed = False
        self.over = not _install_handler()
        self.error = Interrupted("the lock was lost")
        self._spared = spared
        self._thread = threading.get_ident()

    def request(self) -> None:
        """Signal the thread until it has raised, or has left the block. Call it on the client's event loop."""
        if self.over or signal.getsignal(_SIGNAL) is not _handle:
            if self in _due:
                _due.remove(self)
            return
        if self not in _due:
            _due.append(self)
        signal.pthread_kill(self._thread, _SIGNAL)
        asyncio.get_running_loop().call_later(_REPEAT_SECONDS, self.request)

    def _raise_in(self, frame: FrameType | None) -> None:
        if self.armed and not self.over and (frame is None or frame.f_code not in self._spared):
            self.over = True
            raise self.error


def _handle(number: int, frame: FrameType | None) -> None:
    for interrupt in tuple(_due):
        interrupt._raise_in(frame)


def _install_handler() -> bool:
    """Whether this thread can be interrupted. Under gevent and eventlet the exception would hit any greenlet."""
    if (
        threading.get_ident.__module__ != "_thread"
        or threading.current_thread() is not threading.main_thread()
    ):
        return False
    if signal.getsignal(_SIGNAL) in (signal.SIG_DFL, signal.SIG_IGN):
        try:
            signal.signal(_SIGNAL, _handle)
        except ValueError:  # not the main interpreter
            return False
    return signal.getsignal(_SIGNAL) is _handle
