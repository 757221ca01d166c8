"""Replaces the certificate of a running gRPC server without triggering gRPC's use-after-free (grpc/grpc#36693).

For each connection, one of gRPC's threads does this:

1. Under a mutex, it calls our fetcher. If the fetcher returns a certificate, the thread builds a new handshaker
   factory and drops its reference to the old factory.
2. After releasing the mutex, it creates a handshaker from the current factory. Only at the end of that step does
   the handshaker take a reference to the factory.

A thread in step 1 can therefore free the factory that another thread is using in step 2. We prevent that by holding
a reference ourselves: a handshake that we start with our own port and never finish.

That handshake *pins* the factory:

- Between renewals, the fetcher returns None, so gRPC frees nothing. It returns a new certificate only while a pin is
  fresh (`GrpcCertificate.replace`).
- The swap drops gRPC's reference, but not ours. Threads that have already chosen the old factory use live memory and
  take their own references. All later threads get the new factory.
- gRPC closes the pin after `HANDSHAKE_SECONDS`.

No number or timing of connections can free a factory that is in use. The argument has one assumption: a thread that is
building a handshaker at the moment of the swap finishes within 8 s. That step does no I/O and does not need the GIL.
`tests/integration/processes/test_tls_storm.py` renews certificates during a storm of connections.

A new gRPC server with static credentials would need no assumption about time, but gRPC cannot hand over a listening
socket. Each renewal would reject connections or give up the exclusive port, abort handshakes, and cancel requests that
have just arrived. Old servers would stay for as long as their streams, each with a connection limit of its own.
"""

import asyncio
import ipaddress
import socket
import ssl
import time
from contextlib import suppress
from typing import NamedTuple

import grpc

HANDSHAKE_SECONDS = 10
"""The time after which the server closes an unfinished handshake, including the handshake that pins a factory."""
_SWAP_SECONDS = 2.0
"""The max age of the pin when a swap starts. The old factory outlives the swap by the rest of `HANDSHAKE_SECONDS`."""
_HANDSHAKE_RECORD = b"\x16"
"""The first byte of a TLS record with a ServerHello. A server that gives up sends an alert record instead."""


class CertificateNotReplaced(ValueError):
    """A gRPC server could not be switched to a new certificate. Trying again is safe."""


class CertificateUnusable(CertificateNotReplaced):
    """gRPC cannot complete a handshake with a certificate that Python's `ssl` accepts."""


class _Offer(NamedTuple):
    certificate: grpc.ServerCertificateConfiguration
    deadline: float


class GrpcCertificate:
    """The replaceable certificate of one gRPC server.

    Invariant: gRPC receives a new certificate only while an unfinished handshake of ours pins its current factory.
    """

    def __init__(self, initial: grpc.ServerCertificateConfiguration, *, mutual: bool) -> None:
        self.credentials = grpc.dynamic_ssl_server_credentials(
            initial,
            self._fetch,  # type: ignore[arg-type]  # the stubs omit the documented None
            require_client_authentication=mutual,
        )
        self._offer: _Offer | None = None
        self._addresses: list[tuple[str, int]] = []
        self._handshakes: set[asyncio.BaseTransport] = set()

    def set_address(self, host: str, port: int) -> None:
        """Record the address that the server has bound. A name is resolved now, because it may move to another host."""
        self._addresses = [(address, port) for address in _local_addresses(host)]

    async def replace(self, certificate: grpc.ServerCertificateConfiguration) -> None:
        """Make the running server use `certificate` for new connections. Calls must not overlap.

        The certificate must have passed a trial handshake. gRPC silently keeps the old certificate if it cannot load
        the new one. It also loads keys with which it cannot sign, and then no pin could be opened to replace them.

        Raises:
            CertificateNotReplaced: the server does not accept our connections, for example at its connection limit.
        """
        was_offered = False
        try:
            deadline = time.monotonic() + _SWAP_SECONDS
            async with asyncio.timeout(_SWAP_SECONDS):
                # The pin stays open, whatever happens next, until the server's handshake timeout closes it.
                await self._start_handshake()
                self._offer, was_offered = _Offer(certificate, deadline), True
                # gRPC fetches only when a connection arrives, and the next client may come after the pin is gone.
                (await self._start_handshake()).abort()
                if self._offer is not None:
                    raise TimeoutError
        except OSError as error:
            if was_offered and self._offer is None:
                return  # gRPC has taken the certificate, for this connection or for another
            reason = error.strerror or str(error) or "timed out"
            raise CertificateNotReplaced(
                f"the node must connect to its own gRPC port to switch certificates, and keeps trying: {reason}"
            ) from None
        finally:
            self._offer = None

    def close(self) -> None:
        """Close the unfinished handshakes. Call this only after the server has stopped."""
        for transport in tuple(self._handshakes):
            transport.close()

    def _fetch(self) -> grpc.ServerCertificateConfiguration | None:
        """Return the offered certificate once, and otherwise None. gRPC's threads call this, one at a time."""
        offer = self._offer
        if offer is None or time.monotonic() > offer.deadline:
            return None
        self._offer = None
        return offer.certificate

    async def _start_handshake(self) -> asyncio.Transport:
        """Connect to the server and wait for its ServerHello, which proves that a handshaker holds the factory."""
        failure = OSError("its address is unknown")
        for host, port in self._addresses:
            try:
                transport, handshake = await asyncio.get_running_loop().create_connection(
                    lambda: _UnfinishedHandshake(self._handshakes), host, port
                )
            except OSError as error:
                failure = error
                continue
            await handshake.responded.wait()
            if handshake.first_byte != _HANDSHAKE_RECORD:
                raise ConnectionAbortedError(
                    "the port closed the connection, as it does at its connection limit"
                )
            return transport
        raise failure


class _UnfinishedHandshake(asyncio.Protocol):
    """A connection that sends a ClientHello and nothing else. It is a member of `registry` while it is open."""

    def __init__(self, registry: set[asyncio.BaseTransport]) -> None:
        self._registry = registry
        self._transport: asyncio.Transport
        self.first_byte = b""
        self.responded = asyncio.Event()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self._transport = transport
        self._registry.add(transport)
        transport.write(_client_hello())

    def data_received(self, data: bytes) -> None:
        self.first_byte = self.first_byte or data[:1]
        self.responded.set()

    def connection_lost(self, error: Exception | None) -> None:
        self._registry.discard(self._transport)
        self.first_byte = b""
        self.responded.set()


def _client_hello() -> bytes:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.set_alpn_protocols(["h2"])
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()


def _local_addresses(host: str) -> list[str]:
    """Return the IP addresses of this host at which a server that listens on `host` can be reached."""
    try:
        resolved = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    except OSError:
        return []
    addresses = []
    for family, kind, _, _, address in resolved:
        if ipaddress.ip_address(address[0]).is_unspecified:
            return ["127.0.0.1", "::1"]  # gRPC binds a wildcard in both families
        # A name may also have addresses of other hosts, which cannot be bound.
        with suppress(OSError), socket.socket(family, kind) as probe:
            probe.bind(address)
            addresses.append(socket.getnameinfo(address, socket.NI_NUMERICHOST)[0])
    return addresses
