"""Encrypts archives in the format of the program `age`. Writing needs only a public key, and reading a secret key."""

import hashlib
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from raftlog.recovery.archive.errors import ArchiveError
from raftlog.util.text import NotText, decode_text, read_file

_SECRET = "AGE-SECRET-KEY-"


class WrongKey(ArchiveError):
    """None of the given secret keys can decrypt a file."""


class Keys:
    """A set of public keys to encrypt for and secret keys to decrypt with. Either may be empty."""

    def __init__(self, recipients: Iterable[str] = (), secrets: Iterable[str] = ()) -> None:
        """Parse the keys. Raises ArchiveError if a key is malformed."""
        self.secrets = tuple(secrets)
        self._recipients = [_recipient(recipient.strip()) for recipient in recipients]
        self._identities = [_identity(secret) for secret in self.secrets]

    @staticmethod
    def of_file(file: Path) -> Keys:
        """Load the secret keys from a file in the format of `age-keygen`. Raises ArchiveError."""
        try:
            lines = decode_text(read_file(file)).upper().split()
        except (OSError, NotText) as error:
            raise ArchiveError(
                f"the key {file} cannot be read: {getattr(error, 'strerror', error)}"
            ) from None
        if not (secrets := [line for line in lines if line.startswith(_SECRET)]):
            raise ArchiveError(
                f"{file} has no line that begins with {_SECRET}: name the file of `raftlog archive key`"
            )
        return Keys(secrets=secrets)

    @property
    def can_write(self) -> bool:
        """Whether there is a public key to encrypt for."""
        return bool(self._recipients)

    @property
    def fingerprint(self) -> str:
        """A short hash of the set of public keys; empty if there are none.

        Snapshots share files only if their fingerprints are equal. The hash differs from that of releases without
        checksums, so that no snapshot builds on their files.
        """
        names = sorted({str(recipient) for recipient in self._recipients})
        return hashlib.sha256(" ".join(("checksums", *names)).encode()).hexdigest()[:16] if names else ""

    def encrypt(self, content: bytes) -> bytes:
        """Encrypt bytes so that the secret key of any of the public keys can decrypt them."""
        return bytes(_age().encrypt(content, self._recipients))

    def decrypt(self, content: bytes) -> bytes:
        """Decrypt bytes. Raises WrongKey if no secret key matches, and ValueError if the content is corrupt."""
        if not self._identities:
            raise WrongKey(
                "the archive is encrypted: name the file with its secret key (--key), or set RAFTLOG_ARCHIVE_KEY"
            )
        try:
            return bytes(_age().decrypt(content, self._identities))
        except _age().DecryptError as error:
            if "no matching keys" in str(error).lower():
                raise WrongKey("was encrypted for another key, or its header is damaged") from None
            raise ValueError(str(error)) from None
        except OSError as error:
            raise ValueError(str(error)) from None


def new_key() -> tuple[str, str]:
    """Generate a key pair, and return the secret key and the public key. Raises ArchiveError without pyrage."""
    identity = _age().x25519.Identity.generate()
    return str(identity), str(identity.to_public())


def _age() -> Any:
    try:
        import pyrage
    except ImportError:
        raise ArchiveError("encrypted archives need pyrage: pip install pyrage") from None
    return pyrage


def _recipient(text: str) -> object:
    if text.upper().startswith(_SECRET):
        raise ArchiveError(
            "that is a secret key: the archiver needs only the public one, which begins with age1"
        )
    try:
        return _age().x25519.Recipient.from_str(text)
    except _age().RecipientError:
        raise ArchiveError(
            f"{text[:70]!r} is not a public key: `raftlog archive key` makes one, age1..."
        ) from None


def _identity(text: str) -> object:
    try:
        return _age().x25519.Identity.from_str(text)
    except _age().IdentityError:
        raise ArchiveError("the secret key is cut off or mistyped") from None
