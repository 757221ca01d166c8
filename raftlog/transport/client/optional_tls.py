"""`OptionalTlsDialer`, with which a client uses the environment's TLS settings if the cluster requires TLS."""

from collections.abc import Callable

from raftlog.transport.client.link import (
    BlockingDialer,
    BlockingLink,
    Dialer,
    Link,
    LinkBroken,
    LinkDenied,
    LinkFull,
    Purpose,
)
from raftlog.transport.tls import BadTlsFiles, TlsFiles


class OptionalTlsDialer:
    """A `Dialer` that tries plaintext, and then TLS with `TlsFiles.from_environment`.

    The variables may be meant for another cluster, so they must not break a client of a cluster without TLS, even
    if they name missing files. The failed attempt in plaintext sends no call and no token.

    Invariant: once a node has responded over TLS, no new link is opened in plaintext.
    """

    def __init__(self, make_dialer: Callable[[TlsFiles | None], Dialer]) -> None:
        self._make_dialer = make_dialer
        self._plaintext = make_dialer(None)
        self._tls: Dialer | None = None
        self._chosen: Dialer | None = None
        """The dialer to which a node has responded."""
        self._blocking: BlockingDialer | None = None
        """The chosen dialer, if it can open blocking links."""

    async def dial(self, address: str, purpose: Purpose = Purpose.CALLS) -> Link:
        if self._chosen is not None:
            return await self._chosen.dial(address, purpose)
        try:
            return await self._try(self._plaintext, address, purpose)
        except LinkBroken as error:
            if self._chosen is self._plaintext:
                raise
            plaintext_reason = str(error)
        try:
            return await self._try(self._tls_dialer(), address, purpose)
        except LinkDenied, LinkFull:
            raise
        except (LinkBroken, BadTlsFiles) as error:
            if (reason := str(error)) == plaintext_reason:
                raise
            reason = reason.removeprefix(f"no connection to {address}: ")
            raise LinkBroken(f"{plaintext_reason}; with RAFTLOG_TLS_*: {reason}") from None

    def reaches_directly(self, address: str) -> bool:
        return self._blocking is not None and self._blocking.reaches_directly(address)

    async def dial_blocking(self, address: str) -> tuple[BlockingLink, Link]:
        if self._blocking is None:
            raise LinkBroken(f"there is no direct connection to {address}")
        return await self._blocking.dial_blocking(address)

    async def close(self) -> None:
        try:
            await self._plaintext.close()
        finally:
            if self._tls is not None:
                await self._tls.close()

    def _tls_dialer(self) -> Dialer:
        if self._tls is None:
            files = TlsFiles.from_environment()
            files.check()
            self._tls = self._make_dialer(files)
        return self._tls

    async def _try(self, dialer: Dialer, address: str, purpose: Purpose) -> Link:
        try:
            link = await dialer.dial(address, purpose)
        except LinkDenied, LinkFull:
            self._choose(dialer)
            raise
        self._choose(dialer)
        return link

    def _choose(self, dialer: Dialer) -> None:
        if self._chosen is None or dialer is self._tls:
            self._chosen = dialer
            self._blocking = dialer if isinstance(dialer, BlockingDialer) else None
