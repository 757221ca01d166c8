"""One PySyncObj node as a process, started by `examples.pysyncobj.system` to test it under faults.

Usage: `python -m examples.pysyncobj.node SETTING`, a `NodeSetting` in JSON.

Clients connect to `listen` and write a JSON object a line: `{"id": 1, "f": "write", "key": "r0", "value": 3}`. Answers
come in any order: `{"id": 1, "ok": 3}`, `{"id": 1, "failed": "..."}` or `{"id": 1, "unknown": "..."}`. Everything goes
through the replicated log, reads too: reads of a node's own memory promise nothing there.
"""

import asyncio
import os
import shutil
import signal
import sys
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

import pysyncobj
from examples.pysyncobj.setting import NodeSetting
from jepsen_like.adapter import Done
from pysyncobj import journal
from pysyncobj.node import TCPNode  # noqa: PLW0406 - the library has the name of this folder

CERTAIN = (pysyncobj.FAIL_REASON.QUEUE_FULL, pysyncobj.FAIL_REASON.REQUEST_DENIED)
"""The failure reasons that guarantee a command was not sent. After any other failure, the outcome is unknown."""
SYNCED = ".synced"
"""The subdirectory with a copy of each file as of its last sync: what would survive a power loss."""


class Registers(pysyncobj.SyncObj):
    """Registers by key, and a counter; every method is a command in the log."""

    def __init__(self, this: str, others: list[TCPNode], settings: pysyncobj.SyncObjConf) -> None:
        self.values: dict[str, int] = {}
        self.sum = 0
        super().__init__(this, others, settings)

    @pysyncobj.replicated
    def read(self, key: str | None) -> int | None:
        """Return the value of a register, or of the counter if `key` is None."""
        return self.sum if key is None else self.values.get(key)

    @pysyncobj.replicated
    def write(self, key: str, value: int) -> int:
        """Set a register."""
        self.values[key] = value
        return value

    @pysyncobj.replicated
    def cas(self, key: str, expected: int, new: int) -> bool:
        """Set a register to `new` if it holds `expected`, and return whether it did."""
        if self.values.get(key) != expected:
            return False
        self.values[key] = new
        return True

    @pysyncobj.replicated
    def add(self, amount: int) -> int:
        """Add to the counter."""
        self.sum += amount
        return self.sum


class RoutedNode(TCPNode):  # type: ignore[misc] # the library has no types
    """A peer that is identified by its own address but dialled through a proxy address."""

    def __init__(self, address: str, route: str) -> None:
        super().__init__(address)
        self._route_host, port = route.rsplit(":", 1)
        self._route_port = int(port)

    @property
    def ip(self) -> str:
        """The host to connect to."""
        return self._route_host

    @property
    def port(self) -> int:
        """The port to connect to."""
        return self._route_port


class Node:
    """The process: PySyncObj in its own thread, and an event loop for clients and control messages."""

    def __init__(self, setting: NodeSetting) -> None:
        self._setting = setting
        directory = Path(setting.directory)
        directory.mkdir(parents=True, exist_ok=True)
        if setting.disk == "volatile":
            discard_unsynced(directory)
        settings = pysyncobj.SyncObjConf(
            journalFile=str(directory / "journal"), fullDumpFile=str(directory / "dump")
        )
        others = [RoutedNode(peer, setting.routes[peer]) for peer in setting.peers]
        self._registers = Registers(setting.raft, others, settings)
        self._loop: asyncio.AbstractEventLoop

    async def run(self) -> None:
        """Serve clients until SIGTERM or the end of standard input."""
        self._loop = asyncio.get_running_loop()
        ended = asyncio.Event()
        self._loop.add_signal_handler(signal.SIGTERM, ended.set)
        host, port = self._setting.listen.rsplit(":", 1)
        messages = asyncio.create_task(self._refuse_messages(ended), name="control messages")
        async with await asyncio.start_server(self._client, host, int(port)):
            await ended.wait()
        messages.cancel()
        self._registers.destroy_synchronous()

    async def _refuse_messages(self, ended: asyncio.Event) -> None:
        """Reject every control message, because PySyncObj has no hooks to inject disk or clock faults."""
        reader = asyncio.StreamReader()
        await self._loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        while line := await reader.readline():
            number = msgspec.json.decode(line)["number"]
            sys.stdout.buffer.write(
                msgspec.json.encode(Done(number, "this node takes no control messages")) + b"\n"
            )
            sys.stdout.flush()
        ended.set()

    async def _client(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while line := await reader.readline():
                self._call(msgspec.json.decode(line), writer)
        except ConnectionError:
            pass
        finally:
            writer.close()

    def _call(self, request: dict[str, Any], writer: asyncio.StreamWriter) -> None:
        key, value, answered = (
            request.get("key"),
            request.get("value"),
            partial(self._answered, request["id"], writer),
        )
        match request["f"]:
            case "status":
                answered(self._status(), pysyncobj.FAIL_REASON.SUCCESS)
            case "read":
                self._registers.read(key, callback=answered)
            case "write":
                self._registers.write(key, value, callback=answered)
            case "cas":
                expected, new = request["value"]
                self._registers.cas(key, expected, new, callback=answered)
            case "add":
                self._registers.add(value, callback=answered)
            case other:
                raise ValueError(f"{other!r} is no operation")

    def _answered(self, number: int, writer: asyncio.StreamWriter, result: object, reason: int) -> None:
        """Send a command's outcome to the client. PySyncObj calls this method from its own thread."""
        answer: dict[str, object] = {"id": number}
        if reason == pysyncobj.FAIL_REASON.SUCCESS:
            answer["ok"] = result
        else:
            answer["failed" if reason in CERTAIN else "unknown"] = f"fail reason {reason}"
        self._loop.call_soon_threadsafe(writer.write, msgspec.json.encode(answer) + b"\n")

    def _status(self) -> dict[str, object]:
        status = self._registers.getStatus()
        return {
            "leads": str(status["leader"]) == self._setting.raft,
            "term": status["raft_term"],
            "applied": status["last_applied"],
            "ready": self._registers.isReady(),
            "values": dict(sorted(self._registers.values.items())),
            "sum": self._registers.sum,
        }


def discard_unsynced(directory: Path) -> None:
    """Simulate a power loss: reset the directory to its last synced state, and start tracking syncs.

    PySyncObj syncs its journal (`ResizableFile.flush`, an msync) on a clean shutdown. Other writes stay in the page
    cache until the kernel writes them back, by default after thirty seconds, which is longer than these runs take.
    """
    for file in directory.iterdir():
        if file.is_file():
            file.unlink()
    synced = directory / SYNCED
    synced.mkdir(exist_ok=True)
    for file in synced.iterdir():
        shutil.copy(file, directory / file.name)
    _note_syncs(synced)


def _note_syncs(synced: Path) -> None:
    """Patch every sync function that PySyncObj uses, so that each sync copies the file into `synced`."""
    fsync, flush, destroy = os.fsync, journal.ResizableFile.flush, journal.ResizableFile._destroy

    def keep(path: str) -> None:
        shutil.copy(path, synced / Path(path).name)

    def fsynced(descriptor: int) -> None:
        fsync(descriptor)
        keep(str(Path(f"/proc/self/fd/{descriptor}").readlink()))

    def flushed(file: Any) -> None:
        flush(file)
        keep(file._ResizableFile__fileName)

    def destroyed(file: Any) -> None:
        destroy(file)
        keep(file._ResizableFile__fileName)

    os.fsync = os.fdatasync = fsynced  # type: ignore[assignment]
    journal.ResizableFile.flush, journal.ResizableFile._destroy = flushed, destroyed


if __name__ == "__main__":
    asyncio.run(Node(msgspec.json.decode(sys.argv[1], type=NodeSetting)).run())
