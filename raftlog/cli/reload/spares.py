"""`Spares`: starts processes ahead of time, so that a reload waits only for the import of the user's own modules."""

import asyncio
import socket
import subprocess
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO, cast

from raftlog.admin.node_process import start_module
from raftlog.cli.reload.spare import FOR_RELOAD, Load, Loaded, LoadedCode, Serve
from raftlog.util.worker.process import read_frame, write_frame


class _Spare:
    """One process of `raftlog.cli.reload.spare`. A thread writes its requests, which may not fit into the pipe."""

    def __init__(self, variables: Mapping[str, str], *arguments: str) -> None:
        self._channel, other_end = socket.socketpair()
        with other_end:
            module = "raftlog.cli.reload.spare"
            self.process = start_module(module, arguments, variables, other_end.fileno(), subprocess.DEVNULL)
        self._requests = cast(BinaryIO, self.process.stdin)
        self._thread = ThreadPoolExecutor(1, "spare")

    def send(self, request: Load | Serve) -> None:
        self._thread.submit(self._write, request)

    def _write(self, request: Load | Serve) -> None:
        with suppress(OSError, ValueError):  # the process has ended, which its owner notices
            write_frame(self._requests, request)
            self._requests.flush()

    async def receive(self) -> Loaded | None:
        def read() -> Loaded | None:
            with self._channel.makefile("rb") as responses:
                return read_frame(responses, Loaded)

        return await asyncio.wrap_future(self._thread.submit(read))

    def serve(self, request: Serve, listeners: Sequence[socket.socket]) -> subprocess.Popen[bytes]:
        """Turn the process into a node, and return it."""
        with suppress(OSError):
            socket.send_fds(self._channel, [b"."], [listener.fileno() for listener in listeners])
        self.send(request)
        self._release()
        return self.process

    def discard(self) -> None:
        self.process.kill()
        self.process.wait()
        self._release()
        with suppress(OSError):
            self._requests.close()

    def _release(self) -> None:
        self._thread.submit(self._channel.close)
        self._thread.shutdown(wait=False)


class Spares:
    """The processes that will become a cluster's next nodes.

    Invariant: a node imports the texts of `code`, whatever the files hold by then. So all nodes get the same code,
    and a node that crashes comes back although a file is broken.
    """

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self._idle: list[_Spare] = []
        self._loaded: list[_Spare] = []
        """The spares that have imported `code`, or are importing it."""
        self._listeners: dict[str, socket.socket] = {}
        self.code = LoadedCode(())
        self.flags: Sequence[str] = ()
        """Further flags for the nodes."""
        self.running: dict[Path, LoadedCode] = {}
        """The code that each node was last started with, by its log file."""

    def fill(self, count: int, *, for_reload: bool) -> None:
        """Have this many idle spares. Those for a reload also prepare what a first start does not need."""
        self._discard_loaded()
        self._idle += [
            _Spare(self._variables, *[FOR_RELOAD] * for_reload) for _ in range(count - len(self._idle))
        ]

    async def inspect(self, request: Load) -> Loaded:
        """Import the files in a spare, and return what it has found."""
        self._discard_loaded()
        self._loaded.append(spare := self._take_idle())
        spare.send(request)
        loaded = await spare.receive()
        if loaded is None:
            return Loaded(None, [f"the import has ended its process with the code {spare.process.wait()}"])
        return loaded

    def use_inspected(self, code: LoadedCode) -> None:
        """Start nodes with the code that `inspect` has just returned."""
        self.code = code

    def go_back_to(self, code: LoadedCode) -> None:
        """Start nodes with an earlier code."""
        self._discard_loaded()
        self.code = code

    def launch(self, arguments: Sequence[str], log: Path) -> subprocess.Popen[bytes]:
        """Turn a spare into a node. This is a `raftlog.admin.node_process.Launch`."""
        spare = self._loaded.pop(0) if self._loaded else self._load(self._take_idle())
        if self._idle:  # for the next node. The others stay usable for the old code, should this node fail
            self._loaded.append(self._load(self._take_idle()))
        self.running[log] = self.code
        listeners = [self._listener(value) for flag, value in pairwise(arguments) if flag == "--http"]
        return spare.serve(
            Serve([*arguments, *self.flags], str(log.absolute())), list(filter(None, listeners))
        )

    def close(self) -> None:
        self._discard_loaded()
        while self._idle:
            self._idle.pop().discard()
        for listener in self._listeners.values():
            listener.close()

    def _listener(self, address: str) -> socket.socket | None:
        """Return the HTTP socket of a node. It outlives the node's processes, so that requests wait for a reload."""
        if address not in self._listeners:
            host, _, port = address.rpartition(":")
            with suppress(OSError):  # the node tries too, and reports the cause
                self._listeners[address] = socket.create_server((host, int(port)))
        return self._listeners.get(address)

    def _take_idle(self) -> _Spare:
        while self._idle and self._idle[0].process.poll() is not None:
            self._idle.pop(0).discard()
        return self._idle.pop(0) if self._idle else _Spare(self._variables)

    def _load(self, spare: _Spare) -> _Spare:
        spare.send(Load(self.code))
        return spare

    def _discard_loaded(self) -> None:
        while self._loaded:
            self._loaded.pop().discard()
