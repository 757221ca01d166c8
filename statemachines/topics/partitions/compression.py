"""Kafka's compression codecs, for code that must look inside a batch, such as compaction."""

import struct
import zlib
from collections.abc import Iterator

import cramjam

MAX_BYTES = 64 << 20
"""The maximum size of one batch's records after decompression."""
_NAMES = ("none", "gzip", "snappy", "lz4", "zstd")
"""The codec names, indexed by the codec id in a batch header."""
_GZIP = 31
"""The `wbits` value that makes zlib use the gzip format."""
_XERIAL, _XERIAL_HEAD = b"\x82SNAPPY\x00", 16
"""The magic bytes and header size of Java's snappy framing (xerial). Length-prefixed blocks follow."""


class Unreadable(Exception):
    """The compressed records are corrupt, use an unknown codec, or exceed the size limit."""


class TooLarge(Unreadable):
    """The records may be intact, but have more than `MAX_BYTES` after decompression."""


def decompress(codec: int, data: bytes) -> bytes:
    """Decompress the records of a batch.

    Raises:
        Unreadable: the data is corrupt or too large, or the codec id is unknown.
    """
    match _name(codec):
        case "none":
            return data
        case "gzip":
            return _decompress_gzip(data)
        case "snappy":
            return b"".join(_decompress_snappy(data))
        case name:
            return _decompress_to_buffer(name, data)


def compress(codec: int, data: bytes) -> bytes:
    """Compress the records of a batch."""
    match _name(codec):
        case "none":
            return data
        case "gzip":
            packer = zlib.compressobj(wbits=_GZIP)
            return packer.compress(data) + packer.flush()
        case "snappy":
            return bytes(cramjam.snappy.compress_raw(data))
        case name:
            return bytes(getattr(cramjam, name).compress(data))


def _name(codec: int) -> str:
    if codec >= len(_NAMES):
        raise Unreadable(f"unknown compression codec {codec}")
    return _NAMES[codec]


def _decompress_gzip(data: bytes) -> bytes:
    unpacker = zlib.decompressobj(wbits=_GZIP)
    try:
        decompressed = unpacker.decompress(data, MAX_BYTES)
    except zlib.error as error:
        raise Unreadable(str(error)) from None
    if not unpacker.eof:
        kind = TooLarge if len(decompressed) == MAX_BYTES else Unreadable
        raise kind("the compressed records are truncated or too large")
    return decompressed


def _decompress_snappy(data: bytes) -> Iterator[bytes]:
    """Yield decompressed blocks, from Java's framing or from the single raw block that most other clients send."""
    at, bytes_left = (_XERIAL_HEAD, MAX_BYTES) if data.startswith(_XERIAL) else (0, MAX_BYTES)
    try:
        while at < len(data):
            size = len(data)
            if data.startswith(_XERIAL):
                (size,) = struct.unpack_from(">i", data, at)
                at += 4
            block = data[at : at + size]
            at += size
            bytes_left -= cramjam.snappy.decompress_raw_len(block)
            if size <= 0 or bytes_left < 0:
                raise (Unreadable if size <= 0 else TooLarge)(
                    "the compressed records are corrupt or too large"
                )
            yield bytes(cramjam.snappy.decompress_raw(block))
    except (cramjam.DecompressionError, struct.error) as error:
        raise Unreadable(str(error)) from None


def _decompress_to_buffer(name: str, data: bytes) -> bytes:
    """Decompress lz4 or zstd. The data does not reliably state its size, so retry with ever larger buffers."""
    size = min(8 * len(data) + 1024, MAX_BYTES)
    while True:
        buffer = bytearray(size)
        try:
            return bytes(memoryview(buffer)[: getattr(cramjam, name).decompress_into(data, buffer)])
        except cramjam.DecompressionError as error:
            if size == MAX_BYTES:
                # cramjam has one error for both causes. Only a buffer that is too small ends with this text.
                raise (TooLarge if "whole buffer" in str(error) else Unreadable)(str(error)) from None
            size = min(8 * size, MAX_BYTES)
