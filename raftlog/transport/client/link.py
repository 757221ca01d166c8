"""The client's ports: a `Link` carries frames between a client and one node, and a `Dialer` opens links.

A link is a bidirectional stream of encoded frames between a client and a node. Clients open links through a
`Dialer`, and the server's services receive the other end.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from enum import Enum
from typing import Protocol, runtime_checkable

_QUICK_CLOSE_SECONDS = 0.05


class Purpose(Enum):
    """What a link is used for. Each value is the name of the `pb.Log` RPC that serves the link."""

    CALLS = "Stream"
    EVENTS = "Subscribe"


class LinkBroken(Exception):
    """The stream has broken. Frames in flight may or may not have reached the other side."""


class LinkDenied(LinkBroken):
    """The node rejected the client, because the client's certificate or token grants no role."""


class LinkFull(LinkBroken):
    """The node has reached its limit of clients."""


class Link(Protocol):
    """Either end of a stream between a client and a node. At most one task may send and one task may receive."""

    async def send(self, frame: bytes) -> None:
        """Send a frame, waiting while the other side applies backpressure.

        Raises:
            LinkBroken: the stream has ended.
        """
        ...

    async def receive(self) -> bytes | None:
        """Return the next frame, or None if the other side has closed the stream gracefully.

        Raises:
            LinkBroken: the stream has broken.
        """
        ...

    async def close(self) -> None:
        """Close the stream gracefully. Idempotent."""
        ...


async def close_quickly(link: Link) -> None:
    """Close a link whose node may be silent, without the long wait for that node's acknowledgement."""
    with suppress(LinkBroken, TimeoutError):
        async with asyncio.timeout(_QUICK_CLOSE_SECONDS):
            await link.close()


class Dialer(Protocol):
    """Opens links to nodes by address."""

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        """Open a stream to the node's client service at `host:port`.

        Raises:
            LinkBroken: the node is unreachable.
            LinkDenied: the node grants this client no role.
            LinkFull: the node has too many clients.
        """
        ...

    async def close(self) -> None:
        """Close all connections that this dialer has opened."""
        ...


class BlockingLink(Protocol):
    """A client's link that one thread at a time sends and receives on, without an event loop."""

    def send(self, frame: bytes) -> None:
        """Send a frame without waiting. `receive` writes what the connection does not accept at once."""
        ...

    def receive(self, timeout: float) -> bytes | None:
        """Return the next frame, or None if no frame arrives within `timeout` seconds.

        Raises:
            LinkBroken: the link has ended.
        """
        ...

    def shut_down(self) -> None:
        """Make a waiting `receive` raise `LinkBroken`. Thread-safe."""
        ...


@runtime_checkable
class BlockingDialer(Protocol):
    """A dialer that can also open blocking links."""

    def reaches_directly(self, address: str) -> bool:
        """Return whether a link of this dialer has a direct connection to `address`. Thread-safe."""
        ...

    async def dial_blocking(self, address: str) -> tuple[BlockingLink, Link]:
        """Return a new blocking link, and the stream that admitted the link. Closing the stream ends the link.

        Raises:
            LinkBroken: the node is unreachable, rejects the client, or offers no direct connection.
        """
        ...


@runtime_checkable
class AddressChecker(Protocol):
    """A dialer that can check addresses without dialing them."""

    def check(self, addresses: Sequence[str]) -> None:
        """Validate addresses without connecting to them.

        Raises:
            ValueError: an address is malformed.
            RuntimeError: the dialer cannot be used in this process.
        """
        ...
