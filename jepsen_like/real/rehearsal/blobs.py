"""A user's state machine with a TCP front end.

The rehearsal copies this file to the nodes as the module `blobs`, so that nodes of any release can import the class.
"""

import asyncio

from raftlog import CallError, Machine, OwnNode, command

MAX_BYTES = 16 << 20
"""The front end's own limit, which is above the limit for a command on purpose."""


class Blobs(Machine):
    """Counts the bytes that clients have sent."""

    tcp_front_end = f"{__name__}:FrontEnd"
    total: int = 0

    @command
    def add(self, data: bytes) -> int:
        self.total += len(data)
        return self.total


class FrontEnd:
    """Reads a line with a size and then that many bytes, and responds with `applied` or the name of an error."""

    def __init__(self, node: OwnNode) -> None:
        self._node = node

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while (data := await _read_blob(reader)) is not None:
            try:
                await self._node.call(0, Blobs.add, data)
                outcome = "applied"
            except CallError as error:
                outcome = type(error).__name__
            if writer.is_closing():
                return
            writer.write(outcome.encode() + b"\n")
            await writer.drain()

    async def run(self) -> None:
        pass


async def _read_blob(reader: asyncio.StreamReader) -> bytes | None:
    """Return the next blob, or None if the input ends or is malformed."""
    try:
        size = int(await reader.readline())
        return await reader.readexactly(size) if size <= MAX_BYTES else None
    except ValueError, EOFError:
        return None
