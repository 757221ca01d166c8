"""Reference-counted cluster clients, so that all connections of a process to one database share a client."""

import atexit
import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from raftlog import BlockingClient, CallError, ClientLimits, TlsFiles
from statemachines.sql.machine import Sql

Key = tuple[int, Path | tuple[str, ...], TlsFiles | None, str]
"""The process id, cluster location, TLS files and state machine name. A forked process needs its own clients."""
_LIMITS = ClientLimits(blocking_links=32)
"""All writers wait for the holder of the write lock, so its latency matters more than batching."""


class SharedClients:
    """Opens a client with the first connection to a database, and closes it with the last."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: dict[Key, tuple[BlockingClient, int]] = {}
        atexit.register(self._close_all)

    def acquire(
        self, target: str | Path | Sequence[str], tls: TlsFiles | None, machine: str = ""
    ) -> tuple[Key, BlockingClient]:
        """Return the key and the shared client for a database, and increment the client's reference count.

        `target` is `host:port,host:port` or the directory of a local cluster. `machine` names the state machine; if
        empty, the cluster's only `Sql` is used.
        """
        key = os.getpid(), _addresses(target), tls, machine.strip().lower()
        with self._lock:
            client, count = self._open.get(key, (None, 0))
            if client is None:
                client = BlockingClient(key[1], tls=tls, machine=key[3], limits=_LIMITS).__enter__()
                with suppress(CallError):
                    client.call(Sql.leave, 0)  # discover the leader: only its write lock counts
            self._open[key] = client, count + 1
        return key, client

    def release(self, key: Key) -> None:
        """Decrement a client's reference count, and close the client when the count reaches zero."""
        with self._lock:
            if key not in self._open or key[0] != os.getpid():
                return
            client, count = self._open[key]
            if count > 1:
                self._open[key] = client, count - 1
                return
            del self._open[key]
        client.__exit__(None, None, None)

    def _close_all(self) -> None:
        """Close all clients at exit. A connection that is garbage collected later would wait for a dead thread."""
        for key in list(self._open):
            if key[0] == os.getpid():
                self._open.pop(key)[0].__exit__(None, None, None)


def _addresses(target: str | Path | Sequence[str]) -> Path | tuple[str, ...]:
    if isinstance(target, str) and ":" in target:
        return tuple(address.strip() for address in target.split(","))
    return Path(target) if isinstance(target, str | Path) else tuple(target)


CLIENTS = SharedClients()
