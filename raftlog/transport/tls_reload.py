"""TLS credentials that are reloaded from their files, so that certificates can be renewed without a restart."""

import ssl
import time
from contextlib import suppress
from typing import Any

import grpc

from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.transport.tls_grpc import CertificateUnusable, GrpcCertificate
from raftlog.util.file_watcher import WatchedFiles

_UNUSABLE_SECONDS = 60.0
"""How long to wait before trying the same unusable files again. gRPC prints errors at each attempt."""


class DialerTls:
    """The credentials for outgoing connections, built from the latest valid set of TLS files."""

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._watched = WatchedFiles(files.paths)
        self._credentials: grpc.ChannelCredentials | None = None
        self._context: ssl.SSLContext | None = None
        self._is_stale = False
        self.name_override = files.name_override
        self.options = files.channel_options()
        """The gRPC channel options to use with the credentials."""

    def credentials(self) -> grpc.ChannelCredentials:
        """Return the credentials for a new connection, reloading the files if they have changed.

        Raises:
            BadTlsFiles: the files are invalid and have never been loaded successfully.
        """
        if self._credentials is None:
            self._credentials = self._files.channel_credentials()
        elif self._watched.have_changed() or self._is_stale:
            # The files may be only partly replaced, or the process may be out of file descriptors, so try again at
            # the next connection. If the files stay invalid, the server side reports it.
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


class ServerTls:
    """The reloadable credentials of a server's ports. Open connections keep their old credentials.

    Invariant: invalid files change nothing, and the last valid files stay in use.
    """

    def __init__(self, files: TlsFiles) -> None:
        """Load the files, and raise `BadTlsFiles` if a file is missing or invalid."""
        self._files = files
        self._watched = WatchedFiles(files.paths)
        self._unusable_reason, self._unusable_until = "", 0.0
        self.grpc = GrpcCertificate(files.server_certificate(), mutual=files.mutual)
        """The certificate of the gRPC port."""
        self.http_context = _ReplaceableContext(ssl.PROTOCOL_TLS_SERVER)
        """The SSL context for the HTTP port, the direct port and the front ends."""
        self.http_context.latest = files.http_context()
        self.expires_at = files.certificate_ends()
        """The expiry of the current certificate, in seconds since the Unix epoch."""
        self._is_trusted = _why_untrusted(files, self.http_context.latest) is None
        self._chain = files.certificate_chain()

    async def reload(self) -> None:
        """Reload the TLS files for future connections.

        Raises:
            BadTlsFiles: the new files are invalid. The old credentials stay in use.
            CertificateNotReplaced: the gRPC port could not be switched, so the other ports were not switched either.
        """
        if self._watched.have_changed():
            self._unusable_until = 0.0
        if time.monotonic() < self._unusable_until:
            raise CertificateUnusable(self._unusable_reason)
        files = self._files
        certificate, http, expires_at = (
            files.server_certificate(),
            files.http_context(),
            files.certificate_ends(),
        )
        # A change of the authorities alone always applies, because it may withdraw trust.
        chain, distrust = files.certificate_chain(), _why_untrusted(files, http)
        if distrust is not None and self._is_trusted and chain != self._chain:
            raise BadTlsFiles(f"other nodes and clients would reject {files.cert}: {distrust}")
        try:
            await self.grpc.replace(certificate)
        except CertificateUnusable as error:
            self._unusable_reason, self._unusable_until = str(error), time.monotonic() + _UNUSABLE_SECONDS
            raise
        self.http_context.latest, self.expires_at = http, expires_at
        self._chain, self._is_trusted = chain, distrust is None


def _why_untrusted(files: TlsFiles, context: ssl.SSLContext) -> str | None:
    """Return why a client that trusts `files.ca` would reject a server's certificate, whatever its names, or None."""
    trusting = TlsFiles(files.ca).client_context()
    trusting.check_hostname = False
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = trusting.wrap_bio(to_client, to_server)
    server = context.wrap_bio(to_server, to_client, server_side=True)
    try:
        for side in (
            client,
            server,
            client,
        ):  # the client gets the certificate in response to its first message
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLError as error:
        return getattr(error, "verify_message", None) or str(error)
    return None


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
