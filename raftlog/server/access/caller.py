"""Identifies the sender of a request by its TLS certificate and its token."""

import base64
import hashlib
from collections.abc import Iterable, Mapping

import msgspec

from raftlog.transport.address import normalize_host


class Caller(msgspec.Struct, frozen=True):
    """The credentials that the sender of a request has presented."""

    names: frozenset[str] = frozenset()
    """The common and alternative names in the caller's certificate, in lower case. Empty without a certificate."""
    token: str = ""
    """The SHA-256 of the caller's token, in hexadecimal. Empty without a token."""

    @property
    def owner(self) -> int:
        """The number under which the caller owns sessions and idempotency keys: a hash of its token, or else names.

        Callers without credentials share one number. The number is equal on all nodes, and is never 0 or `OWN_NODE`.
        """
        credentials = f"token {self.token}" if self.token else "\0".join(["names", *sorted(self.names)])
        return int.from_bytes(hashlib.sha256(credentials.encode(errors="surrogatepass")).digest()[:8]) | 2

    def describe_at(self, host: str) -> str:
        """Describe the caller and its host, so that an operator can find the program."""
        return f"{self} at {host}" if self.names or self.token else host

    def __str__(self) -> str:
        """Describe the caller for a "permission denied" message."""
        credentials = sorted(self.names) + ([f"the token sha256:{self.token[:8]}..."] if self.token else [])
        return ", ".join(credentials) or "callers that show neither a certificate nor a token (RAFTLOG_TOKEN)"


def identify_caller(names: Iterable[str], authorization: str) -> Caller:
    """Build a `Caller` from certificate names and an HTTP Authorization header.

    The token is either a bearer token or the password of Basic authentication.
    """
    return Caller(
        frozenset(map(normalize_host, names)), fingerprint(token) if (token := _token(authorization)) else ""
    )


def names_in(certificate: Mapping[str, object]) -> frozenset[str]:
    """Return the common and alternative names of a certificate, given as `ssl.SSLSocket.getpeercert` returns it."""
    subject, alternatives = certificate.get("subject", ()), certificate.get("subjectAltName", ())
    assert isinstance(subject, tuple), f"a subject is a tuple, not {subject!r}"
    assert isinstance(alternatives, tuple), f"alternative names are a tuple, not {alternatives!r}"
    common = [value for part in subject for key, value in part if key == "commonName"]
    return frozenset((*common, *(value for _, value in alternatives)))


def fingerprint(token: str) -> str:
    """Return the SHA-256 of a token. Access lists store only this hash, so reading one reveals no token."""
    return hashlib.sha256(token.encode(errors="surrogateescape")).hexdigest()


def _token(authorization: str) -> str:
    scheme, _, value = authorization.partition(" ")
    if scheme.lower() == "bearer":
        return value.strip()
    if scheme.lower() == "basic":
        try:
            return base64.b64decode(value.strip(), validate=True).decode().partition(":")[2]
        except ValueError:  # not ASCII, not base64, or not UTF-8
            return ""
    return ""
