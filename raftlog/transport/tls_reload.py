"""TLS credentials that are reloaded from their files, so that certificates can be renewed without a restart."""

import ssl
from contextlib import suppress

import grpc

from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.util.file_watcher import WatchedFiles


class DialerTls:
    """The credentials for outgoing connections, built from the latest valid set of TLS files."""

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._watched = WatchedFiles(files.paths)
        self._credentials: grpc.ChannelCredentials | None = None
        self._context: ssl.SSLContext | None = None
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
        elif self._watched.have_changed():
            # The files may be only partly replaced. If they stay invalid, the server side reports it.
            with suppress(BadTlsFiles):
                self._credentials, self._context = self._files.channel_credentials(), None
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
        self._certificate = files.server_certificate()
        self._http = files.http_context()
        self.credentials = grpc.dynamic_ssl_server_credentials(
            self._certificate, lambda: self._certificate, require_client_authentication=files.mutual
        )
        """The credentials for the gRPC port."""
        self.http_context = files.http_context()
        """The SSL context for the HTTP port and the direct port."""
        self.http_context.sni_callback = self._use_latest_context
        self.expires_at = files.certificate_ends()
        """The expiry of the current certificate, in seconds since the Unix epoch."""

    def reload(self) -> None:
        """Reload the TLS files for future connections.

        Raises:
            BadTlsFiles: the new files are invalid. The old credentials stay in use.
        """
        certificate, http = self._files.server_certificate(), self._files.http_context()
        self._certificate, self._http, self.expires_at = certificate, http, self._files.certificate_ends()

    def _use_latest_context(self, connection: ssl.SSLObject, _: str | None, __: ssl.SSLContext) -> None:
        """Switch a connection to the latest SSL context at the start of its handshake.

        The context is replaced, not updated, because a CA cannot be removed from an existing context.
        """
        connection.context = self._http
