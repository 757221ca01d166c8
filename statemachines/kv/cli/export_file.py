"""The files of `raftlog kv export` and `raftlog kv import`: raftlog's own format, and those of etcd and Consul.

An export is in JSON Lines: a header, one line per key in key order, and a last line whose count reveals truncation.

    {"format":"raftlog-kv","version":1,"prefix":"app/","position":"17.0.0@8c1f0a52e9b7d634-0"}
    {"key":"app/color","value":"red"}
    {"key":"app/logo","value_base64":"/wAK","ttl_ms":60000}
    {"key":"app/worker","value":"up","leased":true}
    {"end":true,"keys":3}

The file is pure ASCII, so that a shell which transcodes its pipes, as Windows PowerShell does, cannot damage it.
`FileReader` ignores the layout of the JSON, and holds only one key in memory at a time.
"""

import gzip
import json
import re
import zlib
from binascii import a2b_base64, b2a_base64
from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import chain
from typing import Annotated, Any, BinaryIO, TypeVar

import ijson
import msgspec

from raftlog.extend import NotText, Portable, read_lines
from statemachines.kv import MAX_TTL

T = TypeVar("T")

FORMAT, VERSION = "raftlog-kv", 1
MAX_RECORD_CHARACTERS = 64 << 20
"""The max length of one key's JSON. This is far above the max value, so that a large value is reported by its key."""

_EXPECTED = (
    "import reads the output of `raftlog kv export`, `etcdctl get --prefix -w json` and `consul kv export`"
)
_CHUNK_CHARACTERS = 1 << 18
_BEFORE_OBJECT = re.compile(r'(?=\{ *")')
_SURROGATE_ESCAPE = re.compile(r"\\(?:\\|ud[89ab]..\\ud[c-f]..|(ud[89a-f]..))", re.IGNORECASE)
"""The group matches half a surrogate pair, which ijson would silently replace with another character."""
_TRUNCATED = "the file ends in the middle of its JSON, so it is truncated: copy or export it again"
_OTHER_FILE_TYPES = {
    b"PK\3\4": "it is a zip archive: unpack it first",
    b"\x28\xb5\x2f\xfd": "it is compressed with zstd: unpack it first",
    b"\xfd7zXZ": "it is compressed with xz: unpack it first",
    b"BZh": "it is compressed with bzip2: unpack it first",
    bytes(8) + b"\4" + bytes(7) + b"\xed\xda\x0c\xed": f"it is a snapshot of etcd, but {_EXPECTED}",
}


class BadFile(Portable, Exception):
    """A file cannot be imported. The message names the cause."""


class Record(msgspec.Struct, array_like=True, gc=False):
    """One key of an export."""

    key: str
    """Bytes that are not UTF-8 appear as lone surrogates."""
    value: bytes
    ttl: int | None = None
    """The remaining time to live in milliseconds."""
    leased: bool = False
    """Whether the key ends with a lease or a session."""
    flags: int = 0
    """The number that Consul stores with a key."""
    expiry_unknown: bool = False
    """Whether the key was replaced or removed before the export could read its TTL or lease."""


def own_lines(records: Iterable[Record], prefix: str, position: str) -> Iterator[bytes]:
    """Yield the lines of an export in raftlog's format."""
    yield _json({"format": FORMAT, "version": VERSION, "prefix": prefix, "position": position}) + b"\n"
    count = 0
    for record in records:
        line: dict[str, object] = {"key": record.key, **value_as_json(record.value)}
        if record.ttl is not None:
            line["ttl_ms"] = record.ttl
        if record.leased:
            line["leased"] = True
        if record.expiry_unknown:
            line["expiry_unknown"] = True
        count += 1
        yield _json(line) + b"\n"
    yield _json({"end": True, "keys": count}) + b"\n"


def consul_lines(records: Iterable[Record]) -> Iterator[bytes]:
    """Yield the lines of a file for `consul kv import`, whose format has no TTLs."""
    yield b"["
    for number, record in enumerate(records):
        yield (b",\n" if number else b"\n") + _json({"key": record.key, "flags": 0, "value": record.value})
    yield b"\n]\n"


def value_as_json(value: bytes) -> dict[str, object]:
    """Return the JSON field for a value: `value` if it is valid UTF-8, otherwise `value_base64`."""
    try:
        return {"value": value.decode()}
    except UnicodeDecodeError:
        return {"value_base64": b2a_base64(value, newline=False).decode()}


def _json(fields: dict[str, object]) -> bytes:
    line = msgspec.json.encode(fields)
    return line if line.isascii() else json.dumps(msgspec.to_builtins(fields), separators=(",", ":")).encode()


# Unknown fields are rejected where people edit files: a misspelled `value` or `ttl_ms` must not be lost silently.
class _OwnKey(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    key: str
    value: str | None = None
    value_base64: str | None = None
    ttl_ms: Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL)] | None = None
    leased: bool = False
    expiry_unknown: bool = False


class _ConsulKey(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    key: str
    value: str | None
    flags: int | float = 0
    """jq writes large numbers as floats."""
    namespace: str = ""
    partition: str = ""


class _EtcdKey(msgspec.Struct, gc=False):
    key: str
    value: str | None = None
    lease: int | float | str = 0
    """A string in the output of etcd's HTTP gateway."""


class FileReader:
    """Iterates once over the records of a seekable file, whose format, encoding and compression it detects.

    Iteration raises `BadFile`, possibly after the last record: only then is the file known to be complete.
    """

    def __init__(self, file: BinaryIO, *, is_base64: bool | None = None) -> None:
        """`is_base64` says how to read a bare list of keys and values, which no tool has marked as its export."""
        self._json = _JsonStream(_lines(file))
        self._is_base64 = is_base64
        self.format = ""
        """`raftlog`, `etcd` or `consul`, once the first record is read."""

    def __iter__(self) -> Iterator[Record]:
        stream = self._json
        if not stream.peek():
            raise BadFile("it is empty: check that the command which wrote it succeeded")
        while start := stream.peek():  # several exports may follow one another
            if start == "start_array":
                yield from self._array(stream.elements())
            elif start == "start_map":
                yield from self._object()
            else:
                raise stream.error(f"this is not an export: {_EXPECTED}")

    def _array(self, elements: Iterator[Any]) -> Iterator[Record]:
        """Read Consul's format, or raftlog's after `jq --slurp`."""
        self.format = "consul"
        for element in elements:
            if isinstance(element, dict) and element.get("format") == FORMAT:
                yield from self._own(element, elements)
                continue
            if isinstance(element, dict) and element.keys() & {"Key", "create_revision", "kvs"}:
                raise self._json.error(f"this is not an export as it was written: {_EXPECTED}")
            entry = self._convert(element, _ConsulKey)
            value = self._decode(entry.value, f"the value of {entry.key[:100]!r}", is_bare=_is_bare(element))
            yield Record(entry.key, value, flags=int(bool(entry.flags)))

    def _object(self) -> Iterator[Record]:
        """Read etcd's format, or raftlog's header and the lines that follow it."""
        fields, keys, values = dict[str, Any](), 0, 0
        for name in self._json.members():
            if name != "kvs" or self._json.peek() != "start_array":
                fields[name] = self._json.value()
                if len(fields) > 20:
                    raise self._json.error(f"this is not an export: {_EXPECTED}")
                continue
            self.format = "etcd"
            for element in self._json.elements():
                entry = self._convert(element, _EtcdKey)
                is_bare = "header" not in fields and _is_bare(element)
                key = self._decode(entry.key, "a key", is_bare=is_bare).decode(errors="surrogateescape")
                keys, values = keys + 1, values + (entry.value is not None)
                value = self._decode(entry.value, f"the value of {key[:100]!r}", is_bare=is_bare)
                yield Record(key, value, leased=entry.lease not in (0, "0"))
        if fields.get("format") == FORMAT:
            yield from self._own(fields, self._json.values())
        elif keys or ("header" in fields and fields.keys() <= {"header", "kvs", "more", "count"}):
            self.format = "etcd"
            _check_etcd_result(fields, keys, values)
        elif "key" in fields:
            raise self._json.error("this key is outside an export: the header line before it is missing")
        else:
            raise self._json.error(f"this is not an export: {_EXPECTED}")

    def _own(self, header: dict[str, Any], lines: Iterator[Any]) -> Iterator[Record]:
        self.format = "raftlog"
        if header.get("version") != VERSION:
            version = repr(header.get("version"))[:20]
            if not isinstance(header.get("version"), int):
                raise BadFile(f'the "version" in its first line must be an integer, not {version}')
            raise BadFile(
                f"its format has version {version}, but this release reads version {VERSION}: upgrade raftlog"
            )
        for count, line in enumerate(lines):
            if isinstance(line, dict) and "key" not in line:
                if "format" in line:
                    raise self._json.error("the export before this line is truncated: export again")
                if line.get("end") is True and line.get("keys") == count:
                    return
                if "end" in line:
                    raise self._json.error(
                        f"the export has {count:,} keys, but this line says {str(line.get('keys'))[:20]}: "
                        "export again, or correct the number if you added or removed keys"
                    )
            entry = self._convert(line, _OwnKey)
            if (entry.value is None) == (entry.value_base64 is None):
                raise self._json.error(f"{entry.key[:100]!r} needs either `value` or `value_base64`")
            try:
                value = (
                    self._base64(entry.value_base64, "the value")
                    if entry.value is None
                    else entry.value.encode()
                )
            except UnicodeEncodeError:
                raise self._json.error("the value is not valid Unicode: use `value_base64`") from None
            yield Record(entry.key, value, entry.ttl_ms, entry.leased, expiry_unknown=entry.expiry_unknown)
        raise BadFile('it is truncated, because its last line {"end":true,...} is missing: export again')

    def _convert(self, value: object, kind: type[T]) -> T:
        try:
            return msgspec.convert(value, kind)
        except (msgspec.ValidationError, UnicodeError) as error:
            raise self._json.error(
                f"this is not a key in {self.format}'s format: {str(error)[:200]}"
            ) from None

    def _decode(self, text: str | None, what: str, *, is_bare: bool) -> bytes:
        """Return the bytes of a key or value. Plain words such as `true` are valid base64 too."""
        if self._is_base64 is False:
            if not is_bare:
                raise self._json.error(
                    f"this is an export of {self.format}, which is in base64: leave out --plain"
                )
            try:
                return (text or "").encode()
            except UnicodeEncodeError:
                raise self._json.error(f"{what} is not valid Unicode") from None
        if self._is_base64 is None and is_bare and text:
            raise self._json.error(
                f"the file lacks the other fields of {self.format}'s export, so {what} may be plain text or "
                "base64: pass --plain or --base64"
            )
        return self._base64(text, what)

    def _base64(self, text: str | None, what: str) -> bytes:
        try:
            return a2b_base64(text or "", strict_mode=True)
        except ValueError:
            raise self._json.error(f"{what} is not in base64, as {self.format}'s format requires") from None


def _is_bare(element: dict[str, Any]) -> bool:
    """Return whether a key lacks the fields that Consul and etcd always write."""
    return element.keys().isdisjoint(("flags", "create_revision", "mod_revision"))


def _check_etcd_result(fields: dict[str, Any], keys: int, values: int) -> None:
    """Raise `BadFile` if etcdctl's flags have left out keys or values. etcd omits every field that is empty."""
    if fields.get("more"):
        raise BadFile('it is incomplete ("more": true): run etcdctl get without --limit')
    if not keys and fields.get("count", 0) not in (0, "0"):
        raise BadFile("it has a count, but no keys: run etcdctl get without --count-only")
    if keys and not values:
        raise BadFile(
            "it has no values: run etcdctl get without --keys-only, "
            "or, if all values are empty, pass the file through jq '.kvs[].value = \"\"'"
        )


def _lines(file: BinaryIO) -> Iterator[str]:
    """Yield a file's lines after decompression, long lines in several chunks."""
    file.seek(0)
    start = file.read(32)
    for mark, advice in _OTHER_FILE_TYPES.items():
        if start.startswith(mark):
            raise BadFile(advice)
    file.seek(0)
    content: Any = gzip.GzipFile(fileobj=file, mode="rb") if start.startswith(b"\x1f\x8b") else file
    try:
        yield from read_lines(content, longest=_CHUNK_CHARACTERS)
    except NotText as error:
        raise BadFile(f"line {error.line} has {error.found}: {_EXPECTED}, in UTF-8 or UTF-16") from None
    except (EOFError, zlib.error, gzip.BadGzipFile) as error:
        raise BadFile(f"its gzip data is truncated or damaged ({error}): copy or export it again") from None


class _JsonStream:
    """Steps through the outer array or object of a JSON text with ijson, and decodes the inner values whole.

    ijson reports no positions. So it gets the text in pieces, each a line or an object within a line, and an error
    names the start of a piece.
    """

    def __init__(self, lines: Iterator[str]) -> None:
        self._place = self._start = (1, 1)
        """The line and column of the current piece, and of the last value that was looked at."""
        self._characters = 0
        """The size of the text that was read since that value began."""
        self._events = self._parse(lines)
        self._next: tuple[str, Any] | None = None

    def peek(self) -> str:
        """Return the name of ijson's next event without consuming the event, or "" at the end."""
        if self._next is None:
            self._next = next(self._events, ("", None))
            self._start, self._characters = self._place, 0
        return self._next[0]

    def value(self) -> Any:
        """Decode the next value."""
        try:
            return self._build(*self._pop())
        except RecursionError:
            raise self.error(f"this is not an export: {_EXPECTED}") from None

    def values(self) -> Iterator[Any]:
        """Yield the values up to the end of the text."""
        while self.peek():
            yield self.value()

    def elements(self) -> Iterator[Any]:
        """Yield the elements of the array that begins with the next event."""
        self._pop()
        while self.peek() != "end_array":
            yield self.value()
        self._pop()

    def members(self) -> Iterator[str]:
        """Yield the names in the object that begins with the next event. The caller must consume each value."""
        self._pop()
        while (name := self._pop()[1]) is not None:
            yield name

    def error(self, why: str) -> BadFile:
        """Return an error that names the place of the last value."""
        return BadFile("line {}, column {}: {}".format(*self._start, why))

    def _pop(self) -> tuple[str, Any]:
        self.peek()
        event, self._next = self._next, None
        assert event is not None
        return event

    def _build(self, kind: str, value: Any) -> Any:
        events = self._events
        if kind == "start_map":
            return {name: self._build(*next(events)) for _, name in iter(events.__next__, ("end_map", None))}
        if kind == "start_array":
            return [self._build(*event) for event in iter(events.__next__, ("end_array", None))]
        return (
            float(value) if isinstance(value, Decimal) else value
        )  # `use_float` rejects integers above 63 bits

    def _parse(self, lines: Iterator[str]) -> Iterator[tuple[str, Any]]:
        events = ijson.sendable_list()
        parser = ijson.basic_parse_coro(events, multiple_values=True)
        for piece in self._pieces(lines):
            if "\\u" in piece and any(_SURROGATE_ESCAPE.findall(piece)):
                self._start = self._place
                raise self.error("a string is not valid Unicode: it has half of a surrogate pair")
            try:
                parser.send(piece.encode())
            except (ijson.JSONError, ValueError, ArithmeticError) as error:
                self._start = self._place
                why = (
                    error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else str(error)
                )
                why = why.partition("\n")[0].removesuffix(".")  # the other lines quote the file
                if "inside string" in why:
                    raise self.error(f"{why}: an editor or terminal may have wrapped the lines") from None
                raise self.error(
                    f"the text that begins here is not valid JSON ({why}): {_EXPECTED}"
                ) from None
            yield from events
            events.clear()
        try:
            parser.close()
        except ijson.JSONError:
            raise self.error(_TRUNCATED) from None
        yield from events

    def _pieces(self, lines: Iterator[str]) -> Iterator[str]:
        line, column, rest = 1, 1, ""
        for chunk in chain(lines, [""]):
            text = rest + chunk
            if column == 1:
                text = text.lstrip("\ufeff")  # concatenated files have byte-order marks in the middle
            pieces = _BEFORE_OBJECT.split(text) if text.find("{", 1) > 0 else [text]
            is_line_end = not chunk or chunk.endswith(("\n", "\r"))
            rest = "" if is_line_end else pieces.pop()
            for piece in filter(None, pieces):
                self._place = line, column
                self._characters += len(piece)
                yield piece
                column += len(piece)
            if self._characters + len(rest) > MAX_RECORD_CHARACTERS:
                raise self.error(
                    f"this JSON value has more than {MAX_RECORD_CHARACTERS:,} characters: {_EXPECTED}"
                )
            if is_line_end:
                line, column = line + 1, 1
