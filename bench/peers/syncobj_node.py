"""One node of PySyncObj, which syncs its journal before it acknowledges.

`python -m bench.peers.syncobj_node HOME ADDRESS PEER...` runs a follower. The library runs in the process that uses
it, so the callers of the benchmark run in the leader's process, without a socket between them.

The library's batching stays on. Without it a single write is faster, but concurrent callers reach a small fraction of
the throughput.
"""

import asyncio
import pathlib
import sys
import threading
import time
from collections.abc import Sequence
from typing import Any

import pysyncobj
from pysyncobj.transport import TCPTransport

from bench.harness.processes import START_SECONDS

TICK = 0.001
"""Seconds between two rounds of messages, and the longest sleep in between; the defaults are 0.1 and 0.05."""
_NEVER = 3600.0
_JOURNAL = "_SyncObj__raftLog"


class SyncedTransport(TCPTransport):  # type: ignore[misc] # the library has no types
    """A transport that syncs a follower's journal before the follower acknowledges entries."""

    def send(self, node: Any, message: Any) -> Any:
        """Send a message to a node."""
        if message["type"] == "next_node_idx":
            self._syncObj.sync_journal()
        return super().send(node, message)


class Values(pysyncobj.SyncObj):  # type: ignore[misc] # as above
    """A replicated dict."""

    def __init__(self, home: pathlib.Path, this: str, others: Sequence[str], *, leads: bool) -> None:
        """Start a node. Only the node with `leads` set ever campaigns, so that node becomes the leader."""
        self.values: dict[str, bytes] = {}
        self._synced = 0
        home.mkdir(parents=True)
        timeout = 0.4 if leads else _NEVER
        settings = pysyncobj.SyncObjConf(
            autoTick=False,
            appendEntriesPeriod=TICK,
            connectionRetryTime=0.1,
            raftMinTimeout=timeout,
            raftMaxTimeout=2 * timeout,
            connectionTimeout=2 * _NEVER,
            journalFile=str(home / "journal"),
            fullDumpFile=str(home / "dump"),
        )
        super().__init__(this, list(others), settings, transportClass=SyncedTransport)
        # After new commands were appended, and before the next tick counts who has them.
        self.addOnTickCallback(self.sync_journal)

    @pysyncobj.replicated  # type: ignore[untyped-decorator] # as above
    def put(self, key: str, value: bytes) -> None:
        """Set a key."""
        self.values[key] = value

    def sync_journal(self) -> None:
        """Sync the journal if it has grown."""
        journal = getattr(self, _JOURNAL)
        last = journal[-1][1]
        if last != self._synced:
            journal.flush()
            self._synced = last


class SyncObjLoad:
    """A `Target` that runs the PySyncObj leader, ticking it in the same event loop as the callers."""

    def __init__(self, node: Values) -> None:
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._ticking = asyncio.create_task(self._tick())

    @classmethod
    async def leading(cls, addresses: Sequence[str], home: pathlib.Path) -> SyncObjLoad:
        """Start a node on the first address, and wait until it is the leader."""
        load = cls(Values(home, addresses[0], addresses[1:], leads=True))
        until = time.monotonic() + START_SECONDS
        while str(load._node.getStatus()["leader"]) != addresses[0]:
            if time.monotonic() > until:
                raise TimeoutError("PySyncObj elected no leader")
            await asyncio.sleep(0.05)
        return load

    async def put(self, key: str, value: bytes) -> None:
        answered: asyncio.Future[None] = self._loop.create_future()

        def answer(_: object, reason: int) -> None:
            if answered.done():
                return
            if reason == pysyncobj.FAIL_REASON.SUCCESS:
                answered.set_result(None)
            else:
                answered.set_exception(RuntimeError(f"PySyncObj failed a write with reason {reason}"))

        self._node.put(key, value, callback=answer)
        await answered

    async def put_many(self, pairs: Sequence[tuple[str, bytes]]) -> None:
        await asyncio.gather(*(self.put(key, value) for key, value in pairs))

    async def close(self) -> None:
        self._ticking.cancel()
        self._node.destroy()

    async def _tick(self) -> None:
        while True:
            self._node.doTick(TICK)
            await asyncio.sleep(0)


def main() -> None:
    """Run a follower until standard input ends."""
    home, this, *others = sys.argv[1:]
    node = Values(pathlib.Path(home), this, others, leads=False)
    ended = threading.Event()
    threading.Thread(target=_wait_for_end, args=(ended,), daemon=True).start()
    print("ready", flush=True)
    while not ended.is_set():
        node.doTick(TICK)
    node.destroy()


def _wait_for_end(ended: threading.Event) -> None:
    sys.stdin.read()
    ended.set()


if __name__ == "__main__":
    main()
