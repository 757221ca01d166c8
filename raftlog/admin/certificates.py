"""Creates a certificate authority and issues TLS certificates for nodes and clients (`raftlog cert`)."""

import os
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftlog.util.files.stray_files import list_folder
from raftlog.util.text import read_file

AUTHORITY = "ca"
"""The authority's files are `ca.pem` and `ca.key`."""
AUTHORITY_DAYS = 3650
_LOCAL_HOSTS = ("localhost", "127.0.0.1", "::1")
_CLOCK_SKEW = timedelta(hours=1)
"""How far certificates are backdated, so that a host whose clock is behind accepts them."""

_Key = ec.EllipticCurvePrivateKey


class CannotCertify(Exception):
    """A certificate could not be issued. The message names the file and says what to do."""


@dataclass(frozen=True, slots=True)
class IssuedCertificate:
    """An issued certificate and its private key."""

    name: str
    cert: Path
    key: Path
    hosts: tuple[str, ...]
    """The DNS names and IP addresses that the certificate is valid for. Empty for a client."""
    renewed: bool
    """Whether an existing key was reused."""


class Authority:
    """A certificate authority whose key and issued certificates are in one directory.

    Invariant: an existing key is never overwritten. A renewed certificate uses the same key, so a running node
    always finds a matching pair of files.
    """

    def __init__(self, directory: Path) -> None:
        """Load the authority in `directory`, or create one that is valid for ten years.

        Raises:
            CannotCertify: the authority's files cannot be read or written or do not match, or the authority has
                expired.
        """
        self._directory = directory
        self.cert, key = self._paths(AUTHORITY)
        if self.cert.exists() and not key.exists():
            raise CannotCertify(
                f"{self.cert} is here without its key {key}, which is needed for signing: put it there, or use another "
                "directory for a new authority"
            )
        try:
            directory.mkdir(parents=True, exist_ok=True)
            self._key = _load_key(key) if key.exists() else _new_key(key)
            if not self.cert.exists():
                _write_atomically(self.cert, _pem(self._sign_itself()))
        except OSError as error:
            raise _file_error(error) from None
        self._certificate = _load_certificate(self.cert)
        if self._certificate.public_key() != self._key.public_key():
            raise CannotCertify(f"{key} is not the key of {self.cert}")
        if self._certificate.not_valid_after_utc <= _now():
            raise CannotCertify(
                f"the authority {self.cert} has expired: make a new one in another directory, and have the nodes trust "
                "both files, one after the other in their --tls-ca, until every certificate is of the new one"
            )

    def nodes(self) -> dict[str, str]:
        """Return a host to dial for each node that has a certificate, by node name. The default host is 127.0.0.1.

        Raises:
            CannotCertify: a certificate cannot be read.
        """
        host_by_node: dict[str, str] = {}
        for cert in (path for path in list_folder(self._directory) if path.suffix == ".pem"):
            if hosts := () if cert == self.cert else _hosts_of(_load_certificate(cert)):
                named = (host for host in hosts if host not in (cert.stem, *_LOCAL_HOSTS))
                host_by_node[cert.stem] = next(named, "127.0.0.1")
        return host_by_node

    def certify_node(self, name: str, hosts: Sequence[str], *, days: int) -> IssuedCertificate:
        """Issue or renew a node's certificate, valid for `hosts`, the node's name and localhost.

        If `hosts` is empty, a renewed certificate keeps its current hosts.

        Raises:
            CannotCertify: the certificate or key file cannot be read or written.
        """
        cert, _ = self._paths(name)
        if not hosts and cert.exists():
            hosts = _hosts_of(_load_certificate(cert))
        return self._certify(name, tuple(dict.fromkeys((*hosts, name, *_LOCAL_HOSTS))), days)

    def certify_client(self, name: str, *, days: int) -> IssuedCertificate:
        """Issue or renew a client certificate, which cannot be used to impersonate a node.

        Raises:
            CannotCertify: the certificate or key file cannot be read or written.
        """
        return self._certify(name, (), days)

    def _certify(self, name: str, hosts: tuple[str, ...], days: int) -> IssuedCertificate:
        cert, path = self._paths(name)
        renewed = path.exists()
        try:
            key = _load_key(path) if renewed else _new_key(path)
            _write_atomically(cert, _pem(self._sign(name, key, hosts, days)))
        except OSError as error:
            raise _file_error(error) from None
        return IssuedCertificate(name, cert, path, hosts, renewed)

    def _paths(self, name: str) -> tuple[Path, Path]:
        return self._directory / f"{name}.pem", self._directory / f"{name}.key"

    def _sign_itself(self) -> x509.Certificate:
        name = _subject(f"raftlog authority {secrets.token_hex(4)}")  # unlike any other that a node may trust
        usage = _usage(signs_certificates=True)
        return (
            _builder(name, self._key, _now() + timedelta(days=AUTHORITY_DAYS))
            .issuer_name(name)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
            .sign(self._key, hashes.SHA256())
        )

    def _sign(self, name: str, key: _Key, hosts: Sequence[str], days: int) -> x509.Certificate:
        until = min(_now() + timedelta(days=days), self._certificate.not_valid_after_utc)
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if hosts:
            purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
        builder = (
            _builder(_subject(name), key, until)
            .issuer_name(self._certificate.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
            )
        )
        if hosts:
            builder = builder.add_extension(
                x509.SubjectAlternativeName(map(_general_name, hosts)), critical=False
            )
        return builder.sign(self._key, hashes.SHA256())


def _builder(subject: x509.Name, key: _Key, until: datetime) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(_now() - _CLOCK_SKEW)
        .not_valid_after(until)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _hosts_of(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    return (
        *map(str, names.get_values_for_type(x509.IPAddress)),
        *names.get_values_for_type(x509.DNSName),
    )


def _now() -> datetime:
    return datetime.now(UTC).replace(microsecond=0)


def _pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _new_key(path: Path) -> _Key:
    """Generate a private key and write it to a new file that only the owner can read. Fails if the file exists."""
    key = ec.generate_private_key(ec.SECP256R1())
    content = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(content)
    return key


def _load_key(path: Path) -> _Key:
    try:
        key = serialization.load_pem_private_key(read_file(path), password=None)
    except (ValueError, TypeError) as error:
        raise CannotCertify(f"{path} is not an unencrypted private key ({error}): move it away") from None
    if not isinstance(key, _Key):
        raise CannotCertify(
            f"{path} was not made by this command (it is not an elliptic-curve key): move it away"
        )
    return key


def _load_certificate(path: Path) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(read_file(path))
    except OSError as error:
        raise _file_error(error) from None
    except ValueError as error:
        raise CannotCertify(f"{path} is not a certificate ({error}): move it away") from None


def _write_atomically(path: Path, content: bytes) -> None:
    """Write a file atomically, so that a node that reads it concurrently gets the old or the new content."""
    new = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        new.write_bytes(content)
        new.replace(path)
    finally:
        new.unlink(missing_ok=True)


def _file_error(error: OSError) -> CannotCertify:
    return CannotCertify(f"{error.filename}: {error.strerror}")
