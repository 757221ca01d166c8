"""`Hosting`: opens and closes the `HostedClient` of a `BlockingClient`, in each process that uses it."""

import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from raftlog.client.client import ENTERED_TWICE, Client
from raftlog.client.exits import AtExit
from raftlog.client.hosted import HostedClient
from raftlog.transport.forks import check_same_process, fork_count
from raftlog.worker import refuse_if_importing

T = TypeVar("T")
_EXIT_SECONDS = 5.0
"""How long the end of a process waits for its clients; one with a pipeline that is still open never ends."""


class Hosting:
    """What a `BlockingClient` shares with the copies that `machine` and `options` make of it.

    It takes no lock: a fork would copy one that is held, and gevent replaces them.

    Invariant: a process has one running `HostedClient` of it at most, and never touches those of its parents.
    """

    def __init__(self, make: Callable[[], HostedClient], *, survives_forks: bool) -> None:
        """`survives_forks`: whether `make` gives a client with connections of its own."""
        self._make = make
        self._survives_forks = survives_forks
        self._hosted: dict[int, HostedClient] = {}
        """By `fork_count()`: that of this process, and those of the processes that it was forked from."""
        self._entered_at: int | None = None
        """The `fork_count()` of the process that is in its `with` block."""
        self._was_left = False
        weakref.finalize(self, _stop, self._hosted).atexit = False

    def enter(self) -> None:
        """Begin a `with` block, with the client that is open or a new one."""
        if self._entered_at == fork_count():
            raise RuntimeError(ENTERED_TWICE)
        was_left, self._was_left, self._entered_at = self._was_left, False, fork_count()
        try:
            self.current()
        except BaseException:
            self._was_left, self._entered_at = was_left, None
            raise

    def leave(self) -> BaseException | None:
        """End the `with` block; see `close`."""
        self._was_left, self._entered_at = True, None
        return self.close()

    def close(self) -> BaseException | None:
        """Close the client of this process, if there is one; returns what has ended it before."""
        hosted = self._hosted.pop(fork_count(), None)
        return None if hosted is None else hosted.close()

    def client(self) -> Client:
        """The asyncio client of this process."""
        return self.current().client

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on its thread."""
        return self.current().run(work)

    def current(self) -> HostedClient:
        """The client that serves this process; the first call opens it, and the next one if that fails."""
        hosted = self._hosted.get(fork_count()) or self._add()
        try:
            hosted.start()
        except Exception:
            if self._hosted.get(fork_count()) is hosted:
                self._hosted.pop(fork_count(), None)
            raise
        return hosted

    def _add(self) -> HostedClient:
        if self._was_left:
            raise RuntimeError("the client is closed, since its `with` block has ended: enter it again")
        if self._hosted and not self._survives_forks:
            check_same_process(min(self._hosted))
        refuse_if_importing()
        hosted = self._hosted.setdefault(fork_count(), self._make())  # of several threads, one succeeds
        if self._entered_at != fork_count():
            _AT_EXIT.arm()
            _without_block[hosted] = fork_count(), self._hosted
        return hosted


def _stop(hosted: dict[int, HostedClient]) -> None:
    """Begin to close the client of this process. Nothing is waited for: the collector calls it, in any thread."""
    if (own := hosted.pop(fork_count(), None)) is not None:
        own.stop()


def _close_all() -> None:
    """The process ends. A handler or a thread that still calls afterwards opens its client again."""
    own = {each: among for each, (at, among) in list(_without_block.items()) if at == fork_count()}
    ends = time.monotonic() + _EXIT_SECONDS
    for each, among in own.items():
        if among.get(fork_count()) is each:
            _stop(among)
    for each in own:
        each.join(ends - time.monotonic())


_without_block = weakref.WeakKeyDictionary[HostedClient, tuple[int, dict[int, HostedClient]]]()
"""The clients that no `with` block closes, each with its `fork_count()` and where its `Hosting` keeps it."""
_AT_EXIT = AtExit(_close_all)
