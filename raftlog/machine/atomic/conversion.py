"""Converts stored rows for another class: to other types, from a dict to a table, and from a table to a dict."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Any, Final, get_args

import msgspec

from raftlog.machine.atomic.limits import MAX_KEY_BYTES, MAX_ROW_BYTES, TableLimitExceeded
from raftlog.machine.atomic.records.key_codec import key_codec, unpack_untyped
from raftlog.machine.atomic.records.rows import Batch
from raftlog.machine.atomic.transaction import TableType
from raftlog.machine.atomic.value_codec import ValueCodec
from raftlog.machine.saving.plain_data import split_map
from raftlog.machine.values.codec import STATE, Mismatch, codec_of, map_head
from raftlog.machine.values.nodes import walk_type
from raftlog.machine.values.type_tree import UnsupportedType, type_tree

_BATCH_ROWS: Final = 1000
_encode = msgspec.msgpack.Encoder().encode


def needs_conversion(table: TableType, signature: int | None) -> bool:
    """Return whether rows that were written under this signature, or in a dict, may read differently now."""
    return signature != table.signature or table.values.runs_user_code


def convert_row(table: TableType, packed: bytes, data: bytes) -> tuple[Any, Any, bytes]:
    """Return a stored row's key and value, and the bytes that this class would have stored for that value.

    So an old row stores the default of a new field, and keeps it when the default changes.

    Raises:
        ValidationError, TypeError: the key or the value does not fit its type.
    """
    try:
        key = table.keys.unpack(packed)
    except ValueError as error:
        raise Mismatch(str(error)) from None
    if table.keys.pack(key) != packed:
        raise Mismatch("a stored key would change")
    value = table.values.decode(data)
    return key, value, table.values.to_store(value, data)


def batches_of_dict(
    table: TableType,
    hint: Any,
    saved: msgspec.Raw,
    on_changed_key: Callable[[bytes, bytes], None] | None = None,
) -> Iterator[Batch]:
    """Yield the rows of an encoded dict of the type `hint` in a table's order, with their values unconverted.

    `on_changed_key` gets both encodings of each key that the table would not return as it was written.

    Raises:
        ValidationError, TypeError, TableLimitExceeded: the table cannot hold the dict.
    """
    if (items := split_map(bytes(saved))) is None:
        raise Mismatch("a table can take over only a dict")
    codec, rows = ValueCodec(table.place, get_args(hint)[0]), dict[bytes, msgspec.Raw]()
    for key, value in zip(map(bytes, items[::2]), items[1::2], strict=True):
        packed = table.keys.pack(codec.decode(key))
        if len(packed) - 1 > MAX_KEY_BYTES:
            raise TableLimitExceeded(table.place, "key", len(packed) - 1, MAX_KEY_BYTES)
        if len(value) > MAX_ROW_BYTES:
            raise TableLimitExceeded(table.place, "row", len(value), MAX_ROW_BYTES)
        if on_changed_key is not None and (again := codec.encode(table.keys.unpack(packed))) != key:
            on_changed_key(key, again)
        rows[packed] = value
    del items
    ordered = sorted(rows)
    for start in range(0, len(ordered), _BATCH_ROWS):
        keys = ordered[start : start + _BATCH_ROWS]
        yield keys, [bytes(rows.pop(key)) for key in keys]


def encode_as_dict(count: int, batches: Iterable[Batch], hint: Any = None) -> Iterator[bytes]:
    """Encode the rows of a table as a MessagePack map, for an attribute of the type `hint` if there is one."""
    encode_key = _key_encoder(hint)
    yield map_head(count)
    for keys, values in batches:
        yield b"".join(chain.from_iterable(zip(map(encode_key, keys), values, strict=True)))


def _key_encoder(hint: Any) -> Callable[[bytes], bytes]:
    def untyped(packed: bytes) -> bytes:
        key = unpack_untyped(packed)
        try:
            return _encode(key)
        except OverflowError, ValueError:  # MessagePack has no wide integers, and no lone surrogates
            return _encode(ascii(key))

    if hint is None:
        return untyped
    dicts = (each for each in walk_type(type_tree(hint)) if isinstance(each, msgspec.inspect.DictType))
    try:
        node = next(dicts).key_type
        keys, encode = key_codec(node), codec_of(node, STATE).encode
    except UnsupportedType, StopIteration:
        return lambda packed: _encode(unpack_untyped(packed))

    def typed(packed: bytes) -> bytes:
        """Only the type tells True from 1."""
        with suppress(ValueError):
            if keys.pack(key := keys.unpack(packed)) == packed:
                return encode(key)
        return _encode(unpack_untyped(packed))

    return typed
