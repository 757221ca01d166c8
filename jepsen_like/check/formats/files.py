"""Decompression, text decoding and format detection for history files, which may be gzipped or in UTF-16."""

import gzip
import io
import re
import zlib
from typing import Final

from jepsen_like.check.errors import Unreadable
from raftlog.util.text import NotText, decode_text

MAX_BYTES: Final = 1 << 28
"""The max size of an uncompressed history.

That is about 1.5 million operations, which take minutes and gigabytes of memory to check.
"""

_SNIFF_BYTES: Final = 1 << 16
"""The number of leading bytes in which format detection looks for the first event."""
_GZIP_MAGIC: Final = b"\x1f\x8b"
_JSON = re.compile(rb'\s*(?:\[\s*)?\{\s*"')
_EDN = re.compile(rb"(?:[\s,]|;[^\n]*\n)*(?:[\[(](?:[\s,]|;[^\n]*\n)*)?(?:#[\w./-]+\s*)?\{[\s,]*[:;#]")
_LOG = re.compile(rb"\bjepsen\.util\b")


def to_utf8(content: bytes) -> bytes:
    """Decompress a file's content and convert it to UTF-8 without a byte-order mark.

    A `jepsen.log` is only decompressed, because other programs may have printed arbitrary bytes into the log.

    Raises:
        Unreadable: the content is not text, or is gzip data that is damaged or too large.
    """
    if content.startswith(_GZIP_MAGIC):
        content = _gunzip(content)
    if _is_log(content):
        return content
    try:
        text = decode_text(content)
    except NotText as error:
        raise Unreadable(
            f"line {error.line}", f"expected text, found {error.found}: save it as UTF-8"
        ) from error
    return (text if "\n" in text else text.replace("\r", "\n")).encode()


def text_of(content: bytes) -> str:
    """Decode a file's content as text. In a `jepsen.log`, invalid UTF-8 bytes become surrogates.

    Raises:
        Unreadable: the content is not text, or is gzip data that is damaged or too large.
    """
    return to_utf8(content).decode(errors="surrogateescape")


def _gunzip(content: bytes) -> bytes:
    try:
        with gzip.GzipFile(fileobj=io.BytesIO(content)) as file:
            decompressed = file.read(MAX_BYTES + 1)
    except (OSError, EOFError, zlib.error) as error:
        raise Unreadable("the file", f"expected all of a gzip file, found a damaged one: {error}") from error
    if len(decompressed) > MAX_BYTES:
        raise Unreadable("the file", f"expected at most {MAX_BYTES} bytes in this gzip file, found more")
    return decompressed


def _is_log(content: bytes) -> bool:
    head = content[:_SNIFF_BYTES]
    return not _JSON.match(head) and not _EDN.match(head) and _LOG.search(content) is not None


def detect_format(content: bytes) -> str:
    """Detect a history's format from the start of its first event, and return the format's name in `FORMATS`.

    Raises:
        Unreadable: the content matches no known format.
    """
    head = content[:_SNIFF_BYTES]
    if not content.strip() or _JSON.match(head):
        return "jsonl"
    if _EDN.match(head):
        return "edn"
    if _is_log(content):
        return "jepsen-log"
    first_word = ascii(content.split(maxsplit=1)[0][:20].decode(errors="replace"))
    raise Unreadable(
        "the file",
        f"expected events in JSON or EDN, or a jepsen.log, found {first_word}: name the format with --format",
    )
