"""A front end for a protocol of text lines."""

import asyncio

from raftlog import Machine, command, query


class Lines(Machine):
    """Lines of text, in order."""

    tcp_front_end = "tests.raftlog.server.front_end.support:LinesFrontEnd"

    lines: list[str]

    def __init__(self) -> None:
        self.lines = []

    @command
    def add(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)

    @query
    def all(self) -> list[str]:
        return self.lines


class LinesFrontEnd:
    """Adds what it is sent; an empty line asks for all."""

    def __init__(self, node):
        self.node = node

    async def run(self):
        """Nothing is due."""

    async def serve(self, reader, writer):
        while line := (await reader.readline()).decode().strip():
            calls = [self.node.call(0, Lines.add, each) for each in line.split()]
            await asyncio.gather(*reversed(calls))
        writer.write(" ".join(await self.node.call(0, Lines.all)).encode())
        await writer.drain()


async def exchange(port, text, tls=None):
    """What the front end answers."""
    async with asyncio.timeout(120):
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=tls, server_hostname="localhost" if tls else None
        )
        writer.write(text.encode())
        try:
            return (await reader.read()).decode()
        except ConnectionError:
            return ""
        finally:
            writer.close()


def port_of(server, number=0):
    return server._front_ends[number]._server.sockets[0].getsockname()[1]
