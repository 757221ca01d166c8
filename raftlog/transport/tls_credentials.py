"""`NodeCredentials`, one version of a node's TLS files, and the trial handshakes that a new version must pass."""

import hashlib
import ssl
from collections.abc import Sequence
from contextlib import suppress

import grpc
import grpc.aio

from raftlog.transport.address import normalize_host
from raftlog.transport.grpc_errors import end_reason
from raftlog.transport.tls import BadTlsFiles, TlsFiles
from raftlog.transport.tls_grpc import CertificateNotReplaced, CertificateUnusable, GrpcCertificate
from raftlog.util.files.file_watcher import WatchedFiles

_TRIAL_HOST = "127.0.0.1"
_TRIAL_SECONDS = 5.0
_ROUND_TRIPS = 4
"""Enough for a handshake of any TLS version, including a repeated ClientHello."""
_KEY_TYPES = "gRPC supports keys of the types RSA, P-256 and P-384"


class NodeCredentials:
    """Everything with which a node serves and dials. Later changes of the files have no effect on an instance."""

    def __init__(self, files: TlsFiles) -> None:
        """Load the files, and raise `BadTlsFiles` if a file is missing or invalid."""
        self.files = files
        watched = WatchedFiles(files.paths)
        self._load(files)
        while watched.have_changed():  # OpenSSL opens the files itself, so the parts could be of two versions
            self._load(files)

    def _load(self, files: TlsFiles) -> None:
        self.grpc_server = files.server_certificate()
        self.grpc_client = files.channel_credentials()
        self.ssl_server = files.http_context()
        self.ssl_client = _client_context(files)
        self.expires_at = files.certificate_ends()
        """The certificate's expiry in seconds since the Unix epoch, or infinity if it cannot be parsed."""
        self.hosts = _hosts_in(files.certificate_chain())

    @property
    def authorities(self) -> str:
        """A short digest of the trusted authorities, whatever their order in the file."""
        trusted = sorted(self.ssl_client.get_ca_certs(binary_form=True))
        return hashlib.sha256(b"".join(trusted)).hexdigest()[:16]

    def covers(self, host: str) -> bool:
        """Return whether the certificate names a host, by itself or with a wildcard for its first label."""
        host = normalize_host(host)
        return host in self.hosts or f"*.{host.partition('.')[2]}" in self.hosts

    def why_rejected(self) -> str | None:
        """Return why a node with the same authorities would reject the certificate under any name, or None.

        Raises:
            BadTlsFiles: a file has become unreadable.
        """
        client = _client_context(self.files)
        client.check_hostname = False  # dialers report a missing name themselves
        reason = _why_handshake_fails(client, self.ssl_server, None)
        return reason and _rejection(self.files, reason)


async def check_renewal(new: NodeCredentials, current: NodeCredentials, hosts: Sequence[str]) -> None:
    """Connect `new` to itself, as two nodes would, with both of the TLS libraries that nodes use.

    `hosts` are the names under which the node is dialed. The new certificate needs those that the current one has.

    Raises:
        BadTlsFiles: OpenSSL, which serves every port except gRPC's, rejects the credentials.
        CertificateUnusable: gRPC rejects the credentials.
        CertificateNotReplaced: the trial could not run.
    """
    any_host = (new.hosts or hosts)[0].replace("*", "any")
    for host in [host for host in hosts if current.covers(host)] or [any_host]:
        if (reason := _why_handshake_fails(new.ssl_client, new.ssl_server, host)) is None:
            reason = await _why_grpc_fails(new, host, mutual=new.files.mutual)
        elif reason == _why_handshake_fails(current.ssl_client, current.ssl_server, host):
            # A node need not be able to dial itself: it may trust only the authority of its clients. Such a node can
            # still renew its certificate, provided that gRPC gets as far with the new one.
            reason = await _why_grpc_fails(new, host, mutual=False)
            if reason == await _why_grpc_fails(current, host, mutual=False):
                continue
        else:
            raise BadTlsFiles(_rejection(new.files, reason))
        if reason is not None:
            raise CertificateUnusable(
                f"a trial connection with {new.files.cert} failed: {reason}; {_KEY_TYPES}"
            )


def _rejection(files: TlsFiles, reason: str) -> str:
    return f"a node that trusts {files.ca} would reject {files.cert} {reason}"


def _client_context(files: TlsFiles) -> ssl.SSLContext:
    # A direct port verifies any certificate that it gets, and without mutual TLS ours may be for servers only.
    return (files if files.mutual else TlsFiles(files.ca)).client_context()


def _why_handshake_fails(client: ssl.SSLContext, server: ssl.SSLContext, host: str | None) -> str | None:
    """Run a whole handshake in memory. Return in which role the certificate is rejected and why, or None."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    verifiers = {
        "server": client.wrap_bio(to_client, to_server, server_hostname=host),
        "client": server.wrap_bio(to_server, to_client, server_side=True),
    }
    for _ in range(_ROUND_TRIPS):
        for role, verifier in list(verifiers.items()):
            try:
                verifier.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLCertVerificationError as error:
                return f"as a {role}'s certificate: {error.verify_message}"
            except ssl.SSLError as error:
                return f"in the handshake: {error}; {_KEY_TYPES}"
            del verifiers[role]
    return "because the handshake does not finish" if verifiers else None


async def _why_grpc_fails(credentials: NodeCredentials, host: str, *, mutual: bool) -> str | None:
    """Send a request to a temporary server without services. Return why the request does not arrive, or None."""
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
    certificate = GrpcCertificate(credentials.grpc_server, mutual=mutual)
    options = [("grpc.ssl_target_name_override", host), ("grpc.enable_http_proxy", 0)]
    try:
        try:
            port = server.add_secure_port(f"{_TRIAL_HOST}:0", certificate.credentials)
        except RuntimeError:
            raise CertificateUnusable(
                f"a trial server with {credentials.files.cert} cannot listen at {_TRIAL_HOST}; {_KEY_TYPES}"
            ) from None
        finally:
            await server.start()  # gRPC frees only servers that have been started
        async with grpc.aio.secure_channel(
            f"{_TRIAL_HOST}:{port}", credentials.grpc_client, options
        ) as channel:
            # In TLS 1.3, only a response proves that the server has accepted the client's certificate.
            stub: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/raftlog.Trial/Call")
            call = stub(b"", timeout=_TRIAL_SECONDS)
            try:
                await call
            except grpc.aio.AioRpcError as error:
                reason = await end_reason(error, call)
                if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                    raise CertificateNotReplaced(
                        "a trial connection over loopback timed out, and the node keeps trying"
                    ) from None
                if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                    return reason
            return None
    finally:
        await server.stop(None)


def _hosts_in(chain: bytes) -> tuple[str, ...]:
    """Return the DNS names and IP addresses of the first certificate, or else its common name."""
    from cryptography import x509  # imported late: clients do not need it

    names: list[object] = []
    # `cryptography` is stricter than the TLS libraries.
    with suppress(
        ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType
    ):
        certificate = x509.load_pem_x509_certificate(chain)
        names = [name.value for name in certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
        alternatives = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        names = [
            name.value for name in alternatives if isinstance(name, x509.DNSName | x509.IPAddress)
        ] or names
    return tuple(normalize_host(str(name)) for name in names)
