"""The records that follow the keys in a snapshot of `KeyValue`. Their tags and fields are a stored format."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import TypeAlias

import msgspec

from statemachines.kv.state.history import HistoryRecord
from statemachines.kv.values import Versioned
from statemachines.kv.version_ranges import VersionRange


class Quota(msgspec.Struct, frozen=True, array_like=True):
    size: int | None
    is_default: bool


class LeaseRecord(msgspec.Struct, array_like=True, tag="lease"):
    """A lease with some of its keys."""

    id: int
    ttl: int
    deadline: int
    keys: list[str]


class BacklogRecord(msgspec.Struct, array_like=True, tag="backlog", gc=False):
    """A key of the backlog. If the key was written again, the other chunks repeat its value and expiry."""

    key: str
    stored: Versioned | None
    expiry: tuple[int, int] | None


class QuotaRecord(msgspec.Struct, array_like=True, tag="quota"):
    """The quota and the counted size, which a recount could change in a subclass."""

    quota: Quota
    bytes: int


class ErasureRecord(msgspec.Struct, array_like=True, tag="erasure"):
    digest: bytes
    version: int


Record: TypeAlias = ErasureRecord | LeaseRecord | BacklogRecord | QuotaRecord | VersionRange | HistoryRecord
CHUNK_BYTES = 1 << 18
TIMES_IN_CHUNK = 4096
_KEYS_IN_RECORD = 256
decode_chunk = msgspec.msgpack.Decoder(
    list[tuple[str, bytes, int]] | dict[str, tuple[int, int]] | bytes
).decode
decode_records = msgspec.msgpack.Decoder(list[Record]).decode


def lease_and_backlog_records(
    items: Mapping[str, Versioned],
    expiring: Mapping[str, tuple[int, int]],
    leases: list[tuple[int, int, int, list[str]]],
    backlog: list[list[str]],
) -> Iterator[LeaseRecord | BacklogRecord]:
    for id, ttl, deadline, keys in sorted(leases):
        for start in range(0, len(keys) or 1, _KEYS_IN_RECORD):
            yield LeaseRecord(id, ttl, deadline, keys[start : start + _KEYS_IN_RECORD])
    for key in chain.from_iterable(backlog):
        yield BacklogRecord(key, items.get(key), expiring.get(key))


def encode_records(records: Iterable[Record]) -> Iterator[bytes]:
    """Yield chunks of about 256 KiB, each a binary that holds a list of records."""
    encode = msgspec.msgpack.encode
    chunk: list[msgspec.Raw] = []
    size = 0
    for encoded in map(encode, records):
        chunk.append(msgspec.Raw(encoded))
        if (size := size + len(encoded)) >= CHUNK_BYTES:
            yield encode(encode(chunk))
            chunk, size = [], 0
    if chunk:
        yield encode(encode(chunk))
