"""`NodeOutput`: lends the terminal of `raftlog cluster` to the user's code, for prints, tracebacks and debuggers.

`raftlog.server.runtime.terminal` is the other end, in the nodes.

A developer sees the run of a command on the leader that has appended its entry. Only one process ever does that, so no
output needs to be matched between nodes. If that leader dies first, the output is lost.
"""

import asyncio
import codecs
import os
import sys
import termios
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from raftlog.util.first_run import DEBUGGER_VARIABLE, OUTPUT_VARIABLE, is_foreground_terminal

_POLL_SECONDS = 0.05
_CHUNK_BYTES = 1 << 20


class NodeOutput:
    """Copies what the nodes append to their shared file to standard error, and connects one debugger at a time."""

    def __init__(self, variables: dict[str, str]) -> None:
        """`variables` are those of the nodes. They name the file, and get the debuggers' socket."""
        self._variables = variables
        self._file = Path(variables[OUTPUT_VARIABLE])
        self._offset = self._size()
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._terminal = asyncio.Lock()
        self._debuggers: set[asyncio.StreamWriter] = set()
        self._is_closing = False

    @property
    def is_debugging(self) -> bool:
        return self._terminal.locked()

    @asynccontextmanager
    async def shown(self) -> AsyncIterator[None]:
        """Show the output of the nodes that start during the block."""
        async with AsyncExitStack() as stack:
            stack.callback(self.flush)
            with suppress(OSError):  # without the socket, the nodes skip breakpoints
                if os.isatty(0):
                    folder = stack.enter_context(TemporaryDirectory(prefix="raftlog-"))
                    server = await asyncio.start_unix_server(self._serve_debugger, f"{folder}/debugger")
                    stack.callback(server.close)
                    self._variables[DEBUGGER_VARIABLE] = f"{folder}/debugger"
            self._follow()
            stack.callback(self._stop_following)
            yield

    def flush(self) -> None:
        """Show what the nodes have written so far."""
        size = self._size()
        self._offset = min(self._offset, size)  # the user may have emptied the file
        with suppress(OSError):
            while self._offset < size:
                with self._file.open("rb") as file:
                    file.seek(self._offset)
                    chunk = file.read(_CHUNK_BYTES)
                self._offset = self._offset + len(chunk) if chunk else size
                self._write(chunk)

    def close_debugger(self, *, for_good: bool = False) -> None:
        """Let the code that waits at a breakpoint go on, because its node is about to stop."""
        self._is_closing |= for_good
        for writer in self._debuggers:
            writer.close()

    def _follow(self) -> None:
        self._next_poll = asyncio.get_running_loop().call_later(_POLL_SECONDS, self._follow)
        self.flush()

    def _stop_following(self) -> None:
        self._next_poll.cancel()

    def _size(self) -> int:
        try:
            return self._file.stat().st_size
        except OSError:
            return 0

    def _write(self, content: bytes) -> None:
        if sys.stderr is not None:
            sys.stderr.write(self._decoder.decode(content))
            sys.stderr.flush()

    async def _serve_debugger(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop = asyncio.get_running_loop()

        def forward_input() -> None:
            typed = b""
            with suppress(OSError):
                typed = os.read(0, _CHUNK_BYTES) if is_foreground_terminal() else b""
            if typed:
                writer.write(typed)
            else:  # Ctrl-D, or the command has gone to the background
                writer.close()

        self._debuggers.add(writer)
        async with self._terminal:
            try:
                if is_foreground_terminal() and not self._is_closing and not writer.is_closing():
                    termios.tcflush(
                        0, termios.TCIFLUSH
                    )  # nothing that was typed earlier is meant for the debugger
                    loop.add_reader(0, forward_input)
                    writer.write(b"\n")
                    while text := await reader.read(_CHUNK_BYTES):
                        self.flush()
                        self._write(text)
                    if writer.is_closing():
                        self._write(b"\n")
            except OSError, termios.error:
                pass
            finally:
                loop.remove_reader(0)
                self._debuggers.discard(writer)
                writer.close()
