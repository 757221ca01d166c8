"""Reference-counted cluster clients, so that all connections of a process to one database share a client."""

import atexit
import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from raftlog import BlockingClient, CallError, ClientLimits, TlsFiles
from statemachines.sql.machine import Sql

Key = tuple[int, Path | tuple[str, ...], TlsFiles | None, str, frozenset[tuple[str, str]]]
"""The process id, cluster location, TLS files, state machine name and TLS variables.

A forked process needs its own clients, and a client from before a variable was set may send plaintext.
"""
_LIMITS = ClientLimits(blocking_links=32)
"""All writers wait for the holder of the write lock, so its latency matters more than batching."""


@dataclass(slots=True)
class _SharedClient:
    client: BlockingClient
    count: int = 1


class SharedClients:
    """Opens a client with the first connection to a database, and closes it with the last."""

    def __init__(self) -> None:
        self._renew_lock()
        os.register_at_fork(after_in_child=self._renew_lock)
        self._open: dict[Key, _SharedClient] = {}
        atexit.register(self._close_all)

    def _renew_lock(self) -> None:
        self._lock = (
            threading.RLock()
        )  # a finalizer or a signal handler may close a connection while the lock is held

    def acquire(
        self, target: str | Path | Sequence[str], tls: TlsFiles | None, machine: str = ""
    ) -> tuple[Key, BlockingClient]:
        """Return the key and the shared client for a database, and increment the client's reference count.

        `target` is `host:port,host:port` or the directory of a local cluster. `machine` names the state machine; if
        empty, the cluster's only `Sql` is used.
        """
        key = os.getpid(), _addresses(target), tls, machine.strip().lower(), _tls_variables()
        with self._lock:
            if key in self._open:
                shared = self._open[key]
                shared.count += 1
                return key, shared.client
            new = _SharedClient(BlockingClient(key[1], tls=tls, machine=key[3], limits=_LIMITS).__enter__())
            if self._open.setdefault(key, new) is not new:  # a signal handler has connected meanwhile
                new.client.__exit__(None, None, None)
                return self.acquire(target, tls, machine)
        with suppress(CallError):
            new.client.call(Sql.leave, 0)  # discover the leader: only its write lock counts
        return key, new.client

    def release(self, key: Key) -> None:
        """Decrement a client's reference count, and close the client when the count reaches zero."""
        with self._lock:
            if key not in self._open or key[0] != os.getpid():
                return
            shared = self._open[key]
            shared.count -= 1
            if shared.count:
                return
            del self._open[key]
        shared.client.__exit__(None, None, None)

    def _close_all(self) -> None:
        """Close all clients at exit. A connection that is garbage collected later would wait for a dead thread."""
        for key in list(self._open):
            if key[0] == os.getpid() and (shared := self._open.pop(key, None)) is not None:
                shared.client.__exit__(None, None, None)


def _tls_variables() -> frozenset[tuple[str, str]]:
    return frozenset(
        item for item in os.environ.items() if item[0].startswith(("RAFTLOG_TLS_", "RAFTLOG_TOKEN"))
    )


def _addresses(target: str | Path | Sequence[str]) -> Path | tuple[str, ...]:
    if isinstance(target, str) and ":" in target:
        return tuple(address.strip() for address in target.split(","))
    return Path(target) if isinstance(target, str | Path) else tuple(target)


CLIENTS = SharedClients()
