"""Text helpers: decoding text files, and formatting untrusted text and exceptions."""

import codecs
import errno
import io
import os
import re
import traceback
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final

from raftlog.util.picklable_error import Portable

MAX_SETTINGS_FILE_BYTES: Final = 1 << 20
"""The max size in bytes of a configuration file, certificate or similar small file."""

_BYTE_ORDER_MARKS: Final = (
    (codecs.BOM_UTF8, "utf-8-sig"),
    (codecs.BOM_UTF32_LE, "utf-32"),  # must come first: this BOM begins with that of UTF-16-LE
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_ESCAPE: Final = "raftlog.escape"
_UNREADABLE: Final = re.compile("[\0\udc00-\udcff]")
_LINE_END: Final = re.compile("\r\n?|\n")
_CONTROL_CHARACTERS: Final = re.compile(
    "[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Control characters, changes of the writing direction, line ends and lone surrogates."""

_MAX_ERROR_LENGTH: Final = 2_000
"""The max number of characters of an exception's message that `describe_error` keeps."""


class NotText(Portable, ValueError):
    """A file contains bytes that are not valid text. `line` and `column`, both from 1, give their position.

    `found` describes the bytes, as in `a zero byte`.

    Example:
        try:
            decode_text(path.read_bytes())
        except NotText as error:
            print(f"{path}:{error.line}:{error.column}: {error.found}")
    """

    def __init__(self, line: int, column: int, found: str) -> None:
        super().__init__(f"line {line} has {found}: save it as UTF-8")
        self.line = line
        self.column = column
        self.found = found


def printable(text: str) -> str:
    """Return the text on one line, with control characters escaped as in Python, so that it is safe to print.

    Example:
        print(f"unknown key: {printable(key)}")
    """
    return _CONTROL_CHARACTERS.sub(lambda match: repr(match[0])[1:-1], text)


def describe_error(error: BaseException) -> str:
    """Return `Type: message` for any exception, even if its message is huge or its `__str__` raises."""
    try:
        text = str(error)
    except BaseException as second:  # noqa: BLE001 - the original error must still be reported
        text = f"(its text cannot be shown: {type(second).__name__})"
    if len(text) > _MAX_ERROR_LENGTH:
        text = f"{text[:_MAX_ERROR_LENGTH]}... ({len(text):,} characters)"
    return f"{type(error).__name__}: {text}"


def error_location(error: BaseException) -> str:
    """Return the file and line at which an exception was raised."""
    frames = traceback.extract_tb(error.__traceback__)
    if not frames:
        return "unknown location"
    path = Path(frames[-1].filename)
    return f"{path.parent.name}/{path.name} line {frames[-1].lineno}"


def encoding_by_mark(content: bytes) -> str | None:
    """Return the encoding indicated by the content's byte-order mark, or None if it has no mark."""
    return next((encoding for mark, encoding in _BYTE_ORDER_MARKS if content.startswith(mark)), None)


def decode_text(content: bytes) -> str:
    """Decode a file's content as UTF-8, or as the UTF-16 or UTF-32 that its byte-order mark names. Remove the mark.

    Example:
        script = decode_text(Path("schema.sql").read_bytes())

    Raises:
        NotText: the content is not valid in that encoding, or contains a zero character.
    """
    encoding = encoding_by_mark(content) or "utf-8"
    text = content.decode(encoding, _ESCAPE)
    _check(text, encoding)
    return text


def read_lines(file: BinaryIO, encoding: str | None = None, longest: int = -1) -> Iterator[str]:
    """Yield the decoded lines of a seekable binary file of any size, from its start and with their line endings.

    Example:
        with open("data.csv", "rb") as file:
            rows = list(csv.reader(read_lines(file)))

    Args:
        encoding: the encoding of a file without a byte-order mark. The default is UTF-8.
        longest: lines with more characters than this are yielded in pieces. -1 means no limit.

    Raises:
        NotText: a line is not valid in the encoding, or contains a zero character.
        LookupError: `encoding` is not a known encoding.
    """
    file.seek(0)
    encoding = encoding_by_mark(file.read(4)) or encoding or "utf-8"
    file.seek(0)
    text, number = io.TextIOWrapper(file, encoding, _ESCAPE, newline=""), 1
    try:
        while line := text.readline(longest):
            _check(line, encoding, number)
            yield line
            number += line.endswith(("\n", "\r"))
    finally:
        with suppress(ValueError):  # the file is closed already
            text.detach()


def _check(text: str, encoding: str, line: int = 1) -> None:
    """Raise `NotText` if decoded text has undecodable bytes or a zero character. `line` is its first line number."""
    if text.isascii() and "\0" not in text:
        return
    if (match := _UNREADABLE.search(text)) is None:
        return
    *earlier_lines, line_start = _LINE_END.split(text[: match.start()])
    name = encoding.removesuffix("-sig").upper()
    byte = ord(match[0]) & 0xFF
    description = (
        f"bytes that are not {name} ({byte:#04x})"
        if match[0] != "\0"
        else "a zero byte, as in binary data or in UTF-16 without a byte-order mark"
    )
    raise NotText(line + len(earlier_lines), len(line_start) + 1, description)


def _escape(error: UnicodeError) -> tuple[str, int]:
    """Replace each undecodable byte by a lone surrogate, like `surrogateescape` but for every encoding."""
    assert isinstance(error, UnicodeDecodeError), "this error handler supports only decoding"
    return "".join(chr(0xDC00 + byte) for byte in error.object[error.start : error.end]), error.end


codecs.register_error(_ESCAPE, _escape)


def read_file(path: Path, max_bytes: int = MAX_SETTINGS_FILE_BYTES) -> bytes:
    """Return the content of a small file, without reading much more than `max_bytes`.

    Raises:
        OSError: the file cannot be read, or is larger than `max_bytes`.
    """
    with path.open("rb") as file:
        size = os.fstat(file.fileno()).st_size  # 0 for a pipe, whose size is known only after reading
        content = file.read(max_bytes + 1) if size <= max_bytes else b""
    if max(size, len(content)) > max_bytes:
        raise OSError(errno.EFBIG, f"it is larger than {max_bytes} bytes", str(path))
    return content


def natural_key(name: str) -> str:
    """Return a sort key under which `n2` comes before `n10`."""
    return re.sub(r"[0-9]+", lambda number: number[0].zfill(20), name)
