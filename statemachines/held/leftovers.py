"""Tells other hosts that `raftlog lock` keeps a lock only for processes that its command has left behind.

A holder cannot change its lock's value, so it holds a second lock whose value describes the processes. That lock is
named after the first lock's token, which is unique, so a notice never describes a later holder.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from raftlog import BlockingClient, CallError
from statemachines.held.block import held
from statemachines.held.errors import LockBusy, LockLost
from statemachines.held.holders import holder_of

_JOIN_SECONDS = 1.0
"""How long the release of a lock waits for that of its notice, which otherwise expires."""


@contextmanager
def leftovers_notice(client: BlockingClient, token: int, ttl: float) -> Iterator[Callable[[str], None]]:
    """Yield a function that publishes a description of processes, in the background and until the block ends."""
    ended = threading.Event()
    threads: list[threading.Thread] = []

    def hold(processes: str) -> None:
        with (
            suppress(CallError, LockBusy, LockLost),  # a missing notice must not end the processes
            held(client, _notice_name(token), ttl=ttl, timeout=0, value=processes, interrupt=False),
        ):
            ended.wait()

    def publish(processes: str) -> None:
        thread = threading.Thread(target=hold, args=(processes,), daemon=True)
        with suppress(RuntimeError):  # the command has used up the limit on processes
            thread.start()
            threads.append(thread)

    try:
        yield publish
    finally:
        ended.set()
        for thread in threads:
            thread.join(_JOIN_SECONDS)


def leftovers_of(client: BlockingClient, token: int) -> str:
    """Return the processes for which the holder of a token keeps its lock, or "" if it has published none."""
    notice = holder_of(client, _notice_name(token))
    return "" if notice is None else notice.value


def _notice_name(token: int) -> str:
    return f"raftlog/leftovers/{token}"
