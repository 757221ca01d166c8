"""TLS configuration for clients and servers: loads PEM files, validates them and builds credentials."""

import os
import re
import ssl
import warnings
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Self

from raftlog.util.text import encoding_by_mark, read_file

if TYPE_CHECKING:  # `import raftlog` loads this module, and importing gRPC is slow
    import grpc

CA_VARIABLE = "RAFTLOG_TLS_CA"
_CLIENT_VARIABLES = (CA_VARIABLE, "RAFTLOG_TLS_CERT", "RAFTLOG_TLS_KEY", "RAFTLOG_TLS_NAME", "RAFTLOG_TOKEN")

_MAX_FILE_BYTES = 16 << 20
"""The max size of a PEM file. A system's whole CA bundle is about 250 KB."""

_PEM_CERTIFICATE = re.compile(rb"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")
_TOKEN_PATTERN = re.compile(r"[A-Za-z0-9._~+/=-]*")
"""The characters allowed in a bearer token (RFC 6750)."""


class BadTlsFiles(ValueError):
    """A TLS file is missing, unreadable or does not match the other files. The message names the file."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """The paths of the PEM files, and the related options, that a client or server uses for TLS.

    A client checks that the server's certificate has the dialed host as a subject alternative name (DNS or IP). A
    `mutual` server requires a client certificate signed by `ca`, but does not check the name in it: all holders of
    such a certificate are trusted equally, unless the server has an access list.

    The files are read whenever credentials are built. `raftlog.transport.tls_reload` reloads them when they change.

    Example:
        tls = TlsFiles(Path("ca.pem"), cert=Path("client.pem"), key=Path("client.key"))
        async with Client(["db1.example.com:7001"], tls=tls) as client:
            ...
    """

    ca: Path
    """The certificate of the trusted certificate authority (CA)."""
    cert: Path | None = None
    """This side's certificate, followed by its chain. Required for servers, and for clients of a `mutual` server."""
    key: Path | None = None
    """The certificate's unencrypted private key."""
    mutual: bool = False
    """For servers: whether clients and peers must present a certificate."""
    name_override: str | None = None
    """For clients: the name to expect in the server's certificate instead of the dialed host. Meant for tests."""
    token: str = field(default="", repr=False)
    """For clients: a bearer token, sent with every call over TLS, that the server's access list maps to a role."""

    def __post_init__(self) -> None:
        """Convert string paths to `Path`, and raise `BadTlsFiles` if the token has invalid characters."""
        for name in ("ca", "cert", "key"):
            if (path := getattr(self, name)) is not None:
                object.__setattr__(self, name, Path(path))
        if not _TOKEN_PATTERN.fullmatch(self.token):
            raise BadTlsFiles(
                "the token has other characters than letters, digits and -._~+/=, so it cannot be sent"
            )

    @classmethod
    def from_environment(cls) -> Self:
        """Return the client settings that the command line reads from the environment.

        The variables are `RAFTLOG_TLS_CA`, `RAFTLOG_TLS_CERT`, `RAFTLOG_TLS_KEY`, `RAFTLOG_TLS_NAME` and
        `RAFTLOG_TOKEN`. Only the first is required.

        Raises:
            BadTlsFiles: `RAFTLOG_TLS_CA` is not set, or the token has invalid characters.

        Example:
            client = Client(addresses, tls=TlsFiles.from_environment())  # never connects without TLS
        """
        ca, cert, key = (os.environ.get(f"RAFTLOG_TLS_{name}") for name in ("CA", "CERT", "KEY"))
        if not ca:
            problem = "is not set" if ca is None else "is empty"
            raise BadTlsFiles(f"{CA_VARIABLE} {problem}: set it to the PEM file of the authority to trust")
        return cls(
            Path(ca),
            Path(cert) if cert else None,
            Path(key) if key else None,
            name_override=os.environ.get("RAFTLOG_TLS_NAME") or None,
            token=os.environ.get("RAFTLOG_TOKEN", "").strip(),
        )

    @property
    def paths(self) -> tuple[Path, ...]:
        """The paths of all configured files."""
        return tuple(path for path in (self.ca, self.cert, self.key) if path is not None)

    def check(self) -> None:
        """Check that the files are usable for outgoing connections.

        Raises:
            BadTlsFiles: a file is missing or invalid, or the key does not match the certificate.
        """
        self._read_key_pair()
        self._read_ca()

    def server_credentials(self) -> "grpc.ServerCredentials":
        """Build gRPC server credentials, which require client certificates if `mutual` is set.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        import grpc

        pair, ca = self._read_server_files()
        return grpc.ssl_server_credentials(
            [pair], root_certificates=ca if self.mutual else None, require_client_auth=self.mutual
        )

    def server_certificate(self) -> "grpc.ServerCertificateConfiguration":
        """Build the certificate configuration for a gRPC server that reloads its credentials.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        import grpc

        pair, ca = self._read_server_files()
        return grpc.ssl_server_certificate_configuration([pair], ca if self.mutual else None)

    def http_context(self) -> ssl.SSLContext:
        """Build the SSL context for a node's HTTP port and direct port.

        A client certificate is optional, because browsers and health probes have none. A certificate that is
        presented must be signed by `ca`.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        _, ca = self._read_server_files()
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._load_key_pair(context)
        context.load_verify_locations(cadata=_certificates(ca))
        context.verify_mode = ssl.CERT_OPTIONAL
        # Disable resumption: a resumed session would keep the rights of a certificate whose CA is no longer
        # trusted.
        context.options |= ssl.OP_NO_TICKET
        context.num_tickets = 0
        return context

    def certificate_chain(self) -> bytes:
        """Return the PEM content of a server's certificate file. Raises `BadTlsFiles` if a file is invalid."""
        (_, chain), _ = self._read_server_files()
        return chain

    def certificate_ends(self) -> float:
        """Return the certificate's expiry in seconds since the Unix epoch, or infinity if it cannot be parsed.

        A certificate expires with its authorities. Of several paths to a root, the path that lasts longest counts.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        from cryptography import x509  # imported late: clients do not need it

        (_, chain), trusted = self._read_server_files()
        authorities = []
        for pem in _PEM_CERTIFICATE.findall(chain + trusted)[1:]:
            # A system's bundle has roots that `cryptography` rejects or warns of.
            with suppress(ValueError), warnings.catch_warnings(action="ignore"):
                authority = x509.load_pem_x509_certificate(pem)
                authorities.append((authority.subject, authority))

        def end_of(certificate: x509.Certificate, path: tuple[x509.Name, ...]) -> float:
            name = certificate.issuer
            ends = (
                end_of(issuer, (*path, name))
                for subject, issuer in authorities
                if subject == name and name not in path
            )
            return min(certificate.not_valid_after_utc.timestamp(), max(ends, default=inf))

        try:
            return end_of(x509.load_pem_x509_certificate(chain), ())
        except ValueError:  # `cryptography` is stricter than the TLS libraries
            return inf

    def channel_credentials(self) -> "grpc.ChannelCredentials":
        """Build gRPC client credentials from the CA and, if configured, the certificate and token.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        import grpc

        key, cert = self._read_key_pair() or (None, None)
        tls = grpc.ssl_channel_credentials(self._read_ca(), private_key=key, certificate_chain=cert)
        if not self.token:
            return tls
        return grpc.composite_channel_credentials(tls, grpc.access_token_call_credentials(self.token))

    def client_context(self) -> ssl.SSLContext:
        """Build the SSL context for an outgoing direct connection.

        Raises:
            BadTlsFiles: a file is missing or invalid.
        """
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=_certificates(self._read_ca()))
        if self._read_key_pair() is not None:
            self._load_key_pair(context)
        return context

    def channel_options(self) -> list[tuple[str, str]]:
        """Return the gRPC channel options to use with `channel_credentials`."""
        return [("grpc.ssl_target_name_override", self.name_override)] if self.name_override else []

    def _read_server_files(self) -> tuple[tuple[bytes, bytes], bytes]:
        """Return the PEM contents `((key, certificate), ca)`. A server must have all three files."""
        pair = self._read_key_pair()
        if pair is None:
            raise BadTlsFiles("a TLS server needs its certificate and key: give both files")
        return pair, self._read_ca()

    def _read_ca(self) -> bytes:
        pem = _read(self.ca, "certificate authority")
        try:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=_certificates(pem))
        except (ssl.SSLError, ValueError) as error:
            raise BadTlsFiles(f"{self.ca} holds no PEM certificate to trust ({error})") from None
        return pem

    def _read_key_pair(self) -> tuple[bytes, bytes] | None:
        """Read the key and the certificate, and check that they match. Return None if neither is configured."""
        if self.cert is None and self.key is None:
            return None
        if self.cert is None or self.key is None:
            present, missing = ("certificate", "key") if self.key is None else ("key", "certificate")
            raise BadTlsFiles(f"a TLS {present} comes without its {missing}: give both files")
        key, cert = _read(self.key, "TLS key"), _read(self.cert, "TLS certificate")
        self._load_key_pair(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
        return key, cert

    def _load_key_pair(self, context: ssl.SSLContext) -> None:
        """Load the key and the certificate. OpenSSL opens the files again, and a renewal may have changed them."""
        assert self.cert is not None, "the caller has read the certificate"
        try:
            # The empty password keeps OpenSSL from asking for one on the terminal.
            context.load_cert_chain(self.cert, self.key, password="")
        except ssl.SSLError as error:
            raise BadTlsFiles(f"{self.key} is not the unencrypted key of {self.cert} ({error})") from None
        except OSError as error:
            raise BadTlsFiles(f"{self.cert} or {self.key} cannot be read: {error.strerror}") from None


def client_tls(tls: TlsFiles | Literal[False] | None) -> TlsFiles | None:
    """Return the settings that a client's argument `tls` stands for, or None for plaintext.

    False means plaintext. None means the environment's settings, and plaintext only if it has none at all.

    Raises:
        BadTlsFiles: the environment's settings are incomplete, or `tls` is another kind of value.
    """
    if tls is None:
        # An empty authority is what a template leaves of a missing value.
        has_settings = CA_VARIABLE in os.environ or any(
            os.environ.get(name, "").strip() for name in _CLIENT_VARIABLES
        )
        return TlsFiles.from_environment() if has_settings else None
    if not isinstance(tls, TlsFiles) and tls is not False:
        raise BadTlsFiles(
            f'tls must be a TlsFiles("ca.pem", ...), or False for plaintext, not {type(tls).__name__}'
        )
    return tls or None


def _certificates(pem: bytes) -> str:
    """Decode a PEM bundle for the `ssl` module, dropping the non-ASCII comments that bundles often contain."""
    return pem.decode("ascii", "ignore")


def _read(path: Path, description: str) -> bytes:
    try:
        content = read_file(path, _MAX_FILE_BYTES)
    except OSError as error:
        raise BadTlsFiles(f"the {description} {path} cannot be read: {error.strerror}") from None
    if encoding_by_mark(content) is not None:  # neither of the TLS libraries reads past it
        raise BadTlsFiles(
            f"the {description} {path} begins with a byte-order mark, which PEM does "
            "not have: save it as plain text without"
        )
    if not content.strip():
        raise BadTlsFiles(f"the {description} {path} is empty")
    return content
