"""`Relay`: a loopback server that forwards each connection to a node, message by message."""

import asyncio
from collections.abc import Callable, Coroutine
from itertools import chain
from typing import NamedTuple, Protocol

from jepsen_like.real.network.proxy import LoopbackServer
from jepsen_like.real.nodes.credentials import Credentials
from raftlog.transport.address import Address


class MessageLost(ConnectionError):
    """A fault has lost a message. On TCP, nothing can follow a lost message, so the connection ends."""


class Socket(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()


class Conversation(Protocol):
    """The state of one connection. Each method forwards one direction, until its end."""

    async def requests(self, client: Socket, node: Socket) -> None: ...

    async def responses(self, client: Socket, node: Socket) -> None: ...


class TlsRelay(LoopbackServer):
    """A server that forwards connections to nodes. With TLS, it shows the node's certificate and then the caller's."""

    def __init__(self, credentials: Credentials | None) -> None:
        super().__init__(tls=None if credentials is None else credentials.node.http_context())
        self._credentials = credentials

    async def _forward(self, client: Socket, target: Address, conversation: Conversation) -> None:
        """Connect to a node, and forward both directions until both have ended, or either has failed."""
        tls = None
        if self._credentials is not None:
            subject = (client.writer.get_extra_info("peercert") or {}).get("subject", ())
            name = dict(chain.from_iterable(subject)).get("commonName", "")
            tls = self._credentials.files_of(name).client_context()
        node = Socket(*await asyncio.open_connection(target.host, target.port, ssl=tls))
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(_until_end(lambda: conversation.requests(client, node), node))
                tasks.create_task(_until_end(lambda: conversation.responses(client, node), client))
        finally:
            node.writer.transport.abort()


class Relay(TlsRelay):
    """Forwards each connection to `target` through a new conversation."""

    def __init__(
        self,
        target: str,
        new_conversation: Callable[[], Conversation],
        credentials: Credentials | None = None,
    ) -> None:
        super().__init__(credentials)
        self._target = target
        self._new_conversation = new_conversation

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._forward(Socket(reader, writer), Address.parse(self._target), self._new_conversation())


async def _until_end(direction: Callable[[], Coroutine[object, object, None]], receiver: Socket) -> None:
    try:
        await direction()
    except asyncio.IncompleteReadError as end:
        if end.partial:
            raise ConnectionResetError from None
    if receiver.writer.can_write_eof():
        receiver.writer.write_eof()
    else:  # TLS cannot close one direction alone
        receiver.writer.close()
