"""TLS credentials that are reloaded from their files, so that certificates can be renewed without a restart."""

import ssl
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any, Protocol

import grpc

from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.transport.tls_credentials import NodeCredentials
from raftlog.transport.tls_grpc import GrpcCertificate
from raftlog.util.files.file_watcher import WatchedFiles


class OutgoingTls(Protocol):
    """The source of the credentials for each new outgoing connection."""

    name_override: str | None
    options: list[tuple[str, str]]
    """The gRPC channel options to use with the credentials."""

    def credentials(self) -> grpc.ChannelCredentials:
        """Return the credentials for a gRPC channel."""
        ...

    def ssl_context(self) -> ssl.SSLContext:
        """Return the context for a direct connection."""
        ...


def outgoing_tls(tls: TlsFiles | OutgoingTls | None) -> OutgoingTls | None:
    """Return the source of credentials for a dialer. Clients give their files, and nodes `ServerTls.outgoing`."""
    return DialerTls(tls) if isinstance(tls, TlsFiles) else tls


class DialerTls:
    """The `OutgoingTls` of a client, built from the latest valid set of TLS files."""

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._watched = WatchedFiles(files.paths)
        self._credentials: grpc.ChannelCredentials | None = None
        self._context: ssl.SSLContext | None = None
        self._is_stale = False
        self.name_override = files.name_override
        self.options = files.channel_options()

    def credentials(self) -> grpc.ChannelCredentials:
        """Return the credentials for a new connection, reloading the files if they have changed.

        Raises:
            BadTlsFiles: the files are invalid and have never been loaded successfully.
        """
        if self._credentials is None:
            self._credentials = self._files.channel_credentials()
        elif self._watched.have_changed() or self._is_stale:
            # The files may be only partly replaced, or the process may be out of file descriptors, so try again at
            # the next connection.
            self._is_stale = True
            with suppress(BadTlsFiles):
                self._credentials, self._context = self._files.channel_credentials(), None
                self._is_stale = False
        return self._credentials

    def ssl_context(self) -> ssl.SSLContext:
        """Return the context for a direct connection, which is rebuilt after `credentials` has reloaded the files.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        self._context = self._context or self._files.client_context()
        return self._context


class NodeDialerTls:
    """The `OutgoingTls` of a node, which never reads files."""

    def __init__(self, current: Callable[[], NodeCredentials], server_name: str | None = None) -> None:
        """`server_name` is the name to expect in certificates, instead of the configured name or the dialed host."""
        self._current = current
        files = current().files
        self.name_override = server_name or files.name_override
        self.options = replace(files, name_override=self.name_override).channel_options()

    def credentials(self) -> grpc.ChannelCredentials:
        return self._current().grpc_client

    def ssl_context(self) -> ssl.SSLContext:
        return self._current().ssl_client


class ServerTls:
    """The one owner of a node's credentials. Open connections keep their old credentials.

    Invariant: every port serves with `current`, and every part of the node dials with `current`.
    """

    def __init__(self, files: TlsFiles) -> None:
        """Load the files, and raise `BadTlsFiles` if a file is missing or invalid."""
        self.current = NodeCredentials(files)
        self.grpc = GrpcCertificate(self.current.grpc_server, mutual=files.mutual)
        """The certificate of the gRPC port."""
        self.http_context = _ReplaceableContext(ssl.PROTOCOL_TLS_SERVER)
        """The SSL context for the HTTP port, the direct port and the front ends."""
        self.http_context.latest = self.current.ssl_server

    @property
    def expires_at(self) -> float:
        """The expiry of the current certificate, in seconds since the Unix epoch."""
        return self.current.expires_at

    def outgoing(self, server_name: str | None = None) -> OutgoingTls:
        """Return the source of credentials for one of the node's dialers."""
        return NodeDialerTls(lambda: self.current, server_name)

    async def replace(self, new: NodeCredentials) -> None:
        """Serve and dial with credentials that have passed `check_renewal`.

        Raises:
            CertificateNotReplaced: the gRPC port could not be switched, so nothing else was switched either.
        """
        await self.grpc.replace(new.grpc_server)
        self.current, self.http_context.latest = new, new.ssl_server


class _ReplaceableContext(ssl.SSLContext):
    """A server's SSL context that hands each new connection to the context `latest`.

    Contexts are replaced, not updated, because a CA cannot be removed from a context. Switching in an SNI callback
    would be worse: OpenSSL would keep resuming TLS 1.2 sessions from the first context's cache, and CPython prints
    a traceback for each server name that is not ASCII.
    """

    latest: ssl.SSLContext

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self.latest.wrap_bio(*args, **kwargs)

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        return self.latest.wrap_socket(*args, **kwargs)
