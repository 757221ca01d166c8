"""Operating system threads, even when gevent or eventlet has monkey-patched `threading`.

`BlockingClient` runs its event loop in such a thread.
"""

import _thread
import sys
import threading
from collections.abc import Callable


def uses_green_threads() -> bool:
    """Return whether `threading` is patched to use green threads, which all stall when gRPC blocks."""
    return _native_thread_starter() is not None


def start_thread(work: Callable[[], None], name: str) -> None:
    """Run `work` in an operating system daemon thread."""
    start = _native_thread_starter()
    if start is None:
        threading.Thread(target=work, name=name, daemon=True).start()
    else:
        start(work, ())


def make_flag() -> Flag:
    """Return a flag that any thread may set and the current thread, native or green, may wait for."""
    return GreenFlag() if uses_green_threads() else Flag()


class Flag:
    """A one-shot event that one thread sets and another thread waits for."""

    def __init__(self) -> None:
        self._lock = _thread.allocate_lock()
        self._lock.acquire()
        self.is_set = False

    def set(self) -> None:
        """Set the flag and wake the waiting thread."""
        self.is_set = True
        self._lock.release()

    def wait(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds, and return whether the flag is set. Ctrl-C may be delayed meanwhile."""
        return self.is_set or self._lock.acquire(timeout=timeout) or self.is_set


class GreenFlag(Flag):
    """A `Flag` that a green thread waits for. It uses a socket pair, since a native thread cannot wake a green lock."""

    def __init__(self) -> None:
        import _socket
        import socket

        self.is_set = False
        self._ours, theirs = socket.socketpair()
        self._theirs = _socket.socket(fileno=theirs.detach())

    def set(self) -> None:
        self.is_set = True
        self._theirs.close()

    def wait(self, timeout: float) -> bool:
        if not self.is_set:
            self._ours.settimeout(timeout)
            try:
                self._ours.recv(1)
            except TimeoutError:
                return self.is_set
        self._ours.close()
        return True


def _native_thread_starter() -> Callable[..., object] | None:
    """Return the original function that starts a native thread, or None if `threading` is not monkey-patched."""
    start: Callable[..., object] | None = None
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    if gevent is not None and gevent.is_module_patched("threading"):
        start = gevent.get_original("_thread", "start_new_thread")
    elif eventlet is not None and eventlet.is_monkey_patched("thread"):
        start = eventlet.original("threading")._start_new_thread
    return start
