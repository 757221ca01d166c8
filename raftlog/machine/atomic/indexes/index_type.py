"""`IndexType`: a validated declaration of an index, and the encoding of its entries.

An index has one *entry* for each row: the packed value of each field, and then the row's packed key. A value is escaped
and ended like a part of a tuple key, and None is an empty part. So entries sort by their fields, with None first, and
then by their keys. Snapshots and digests hold these bytes, so no release may change them.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple, get_args

import msgspec
import xxhash
from msgspec import inspect as shapes

from raftlog.machine.atomic.limits import MAX_KEY_BYTES, TableLimitExceeded
from raftlog.machine.atomic.records.key_codec import END, KeyCodec, key_codec
from raftlog.machine.atomic.records.rows import Totals
from raftlog.machine.atomic.transaction import TableType
from raftlog.machine.values.nodes import OBJECT_TYPES, children, classes_of, unwrapped
from raftlog.machine.values.object_fields import MASK, is_left_out_of_repr
from raftlog.machine.values.renames import first_name
from raftlog.machine.values.serialization import MachineRefused
from raftlog.machine.values.type_tree import UnsupportedType, type_tree

NAME_PREFIX: Final = "#"
"""Begins the name of an index in a snapshot. No attribute has such a name."""
_PART_END: Final = b"\0\1"
_NONE: Final = type(None)


class Declaration(NamedTuple):
    """The arguments of an `Index`."""

    table: str
    fields: tuple[str | int, ...]
    is_unique: bool
    types: tuple[Any, ...] = ()
    """The declared types of the value, the key and the row. Empty if they are not to be checked."""


class IndexedField(NamedTuple):
    """A field of the rows, or a part of the keys."""

    stored_name: str
    """The name that a rename does not change."""
    encode_name: str | None
    """The field's key in an encoded row, or None for a part of the keys."""
    cls: type
    is_optional: bool
    codec: KeyCodec
    read: Callable[[bytes, Any], Any]
    """Returns the field's value, given a packed key and its row."""


class IndexType:
    """The fields of one declared index."""

    def __init__(
        self, owner: str, name: str, declared: Declaration, table: TableType, hint: Any, table_key: str
    ) -> None:
        """Validate a declaration. The table has the types of the dict `hint`, and `table_key` in snapshots.

        Raises:
            MachineRefused: the table cannot have this index.
        """
        self.name, self.place, self.declared, self.table = name, f"{owner}.{name}", declared, table
        key, row = (unwrapped(type_tree(each)) for each in get_args(hint))
        try:
            if not declared.fields or len(set(declared.fields)) < len(declared.fields):
                raise UnsupportedType('needs one or more distinct fields, as in ("orders", "customer")')
            self.fields = [
                _key_part(each, key, table.keys) if type(each) is int else _row_field(each, row)
                for each in declared.fields
            ]
            self._check_types(key, row)
        except UnsupportedType as error:
            raise MachineRefused(f"the index {self.place} {error}") from None
        names = ", ".join(field.stored_name for field in self.fields)
        self.stored_name = f"{NAME_PREFIX}{table_key}({names}){' unique' * declared.is_unique}"
        """The name in snapshots. It follows from what is indexed, so renaming the attribute changes nothing."""
        self.secrets = [
            declared.table.startswith("_")
            or (
                isinstance(each, str)
                and (each.startswith("_") or is_left_out_of_repr(classes_of(row)[0], each))
            )
            for each in declared.fields
        ]
        """For each field, whether no message may show its values. That depends only on the class."""
        self.fits_shards = not declared.is_unique
        """Whether each shard can keep the index by itself."""

    def signature(self, source: Totals) -> int:
        """Return a hash of all that the entries depend on: the declaration, the table's types, and its very rows."""
        return xxhash.xxh3_64_intdigest(
            msgspec.msgpack.encode((self.stored_name, self.table.signature, source))
        )

    def entry(self, key: bytes, row: Any) -> bytes:
        """Return the entry of a decoded row. Raises TypeError, AttributeError or `TableLimitExceeded`."""
        packed = b""
        for field in self.fields:
            value = field.read(key, row)
            try:
                packed += _pack_part(field.codec, value)
            except TypeError:
                name = self.declared.fields[self.fields.index(field)]
                raise TypeError(f"its field {name!r} {_why_unsortable(field.cls, value)}") from None
        if len(packed) > MAX_KEY_BYTES:
            raise TableLimitExceeded(self.place, "index", len(packed), MAX_KEY_BYTES)
        return packed + key

    def key_in(self, entry: bytes) -> bytes:
        """Return the packed key of an entry's row."""
        return entry.split(_PART_END, len(self.fields))[-1]

    def unique_part(self, entry: bytes) -> bytes | None:
        """Return the beginning that no other entry may share. As in SQL, a value with None is never a duplicate."""
        if not self.declared.is_unique:
            return None
        packed = entry[: -len(self.key_in(entry))]
        return None if packed.startswith(_PART_END) or 2 * _PART_END in packed else packed

    def describe_value(self, entry: bytes) -> str:
        """Return the `repr` of the value of an entry without None, with `MASK` for each secret field."""
        values = tuple(
            MASK if is_secret else field.codec.unpack(part.replace(b"\0\xff", b"\0"))
            for field, is_secret, part in zip(self.fields, self.secrets, entry.split(_PART_END), strict=False)
        )
        return f"{values if len(values) > 1 else values[0]!r:.200}"

    def describe_argument(self, value: object) -> str:
        """Describe a wrong argument of a search: by its type, and by its `repr` unless that may have a secret."""
        return f"the {type(value).__name__} {MASK if any(self.secrets) else f'{value!r:.60}'}"

    # -- searching

    def parts_of(self, value: Any, *, is_whole: bool) -> tuple[Any, ...]:
        """Return a value of the index, or its first parts, as a tuple. Raises TypeError."""
        if (count := len(self.fields)) == 1:
            return (value,)
        if not isinstance(value, tuple) or len(value) > count or (is_whole and len(value) < count):
            advice = ": to search by its first fields, pass `prefix=`" * (
                is_whole and not isinstance(value, list)
            )
            raise TypeError(
                f"{self.place} needs a tuple of {'' if is_whole else 'up to '}{count} parts, "
                f"not {self.describe_argument(value)}{advice}"
            )
        return value

    def pack(self, parts: Sequence[Any]) -> bytes:
        """Return the beginning of the entries with these first parts. Raises TypeError."""
        packed = b""
        for name, field, part in zip(self.declared.fields, self.fields, parts, strict=False):
            try:
                packed += _pack_part(field.codec, part)
            except TypeError:
                raise TypeError(
                    f"{self.place} needs a value of type {field.cls.__name__} for {name!r}, "
                    f"not {self.describe_argument(part)}"
                ) from None
        return packed

    def prefix_range(self, prefix: Any) -> tuple[bytes, bytes]:
        """Return the start and stop of the entries that begin with a string, bytes or parts. Raises TypeError."""
        start = self.pack(self.parts_of(prefix, is_whole=False))
        if len(self.fields) > 1:
            return start, start + END
        if self.fields[0].cls not in (str, bytes):
            raise TypeError(f"the values of {self.place} have no prefixes: use `find`, or `start` and `stop`")
        stem = (start := start.removesuffix(_PART_END)).rstrip(b"\xff")
        return start, stem[:-1] + bytes((stem[-1] + 1,))

    def none_ranges(self, stop: Sequence[Any]) -> Iterator[tuple[bytes, bytes]]:
        """Yield in order the ranges of entries that sort before a bound only because they have None."""
        for at, (field, part) in enumerate(zip(self.fields, stop, strict=False)):
            if field.is_optional and part is not None:
                yield (start := self.pack(stop[:at]) + _PART_END), start + END

    def incomparable(self, bound: Sequence[Any]) -> Iterator[bytes]:
        """Yield the beginnings of the entries whose datetimes Python cannot compare with those of a bound."""
        for at, (field, part) in enumerate(zip(self.fields, bound, strict=False)):
            for start in field.codec.incomparable(part):
                yield self.pack(bound[:at]) + start.replace(b"\0", b"\0\xff")

    def _check_types(self, key: shapes.Type, row: shapes.Type) -> None:
        """Reject declared types that would mislead a type checker."""
        if not self.declared.types:
            return
        values = [{field.cls, _NONE} if field.is_optional else {field.cls} for field in self.fields]
        actual = [values, _classes_by_part(key), _classes_by_part(row)]
        for declared, classes in zip(self.declared.types, actual, strict=True):
            if declared is not Any and _classes_by_part(unwrapped(type_tree(declared))) != classes:
                raise UnsupportedType(
                    f"has other types than {self.table.place}: write Index[{', '.join(map(_shown, actual))}], "
                    "with the types of the indexed value, the key and the row"
                )


def _pack_part(codec: KeyCodec, value: Any) -> bytes:
    if value is None or value is msgspec.UNSET:
        return _PART_END
    return codec.pack(value).replace(b"\0", b"\0\xff") + _PART_END


def _why_unsortable(cls: type, value: object) -> str:
    """Say why a codec has rejected a field's value, without showing the value."""
    if (isinstance(value, float) and math.isnan(value)) or (isinstance(value, Decimal) and value.is_nan()):
        return "is NaN, which has no order: check for NaN first"
    if cls is int and isinstance(value, int):
        return "is an integer of more than 127 bytes"
    return f"needs a value of type {cls.__name__}, not {type(value).__name__}"


def _row_field(name: Any, row: shapes.Type) -> IndexedField:
    if not isinstance(row, OBJECT_TYPES):
        raise UnsupportedType("needs rows of one dataclass, model, Struct, NamedTuple or TypedDict")
    fields = {field.name: field for field in row.fields}
    if (field := fields.get(name)) is None:
        raise UnsupportedType(
            f"names {name!r}, which is no field of {classes_of(row)[0].__name__}: choose from {', '.join(fields)}"
        )
    cls, codec = _scalar(name, field.type)
    may_be_absent = not field.required and field.default is field.default_factory is msgspec.NODEFAULT
    is_optional = may_be_absent or field.default is None or _NONE in classes_of(field.type)
    read: Callable[[bytes, Any], Any] = (
        (lambda key, value: value.get(name))
        if isinstance(row, shapes.TypedDictType)
        else (lambda key, value: getattr(value, name))
    )
    return IndexedField(first_name(field), field.encode_name, cls, is_optional, codec, read)


def _key_part(position: int, key: shapes.Type, keys: KeyCodec) -> IndexedField:
    parts = list(children(key)) if isinstance(key, shapes.TupleType | shapes.NamedTupleType) else []
    if not 0 <= position < len(parts):
        raise UnsupportedType(f"names part {position} of the keys, which are no tuples with such a part")
    cls, codec = _scalar(position, parts[position])
    return IndexedField(str(position), None, cls, False, codec, lambda key, value: keys.unpack(key)[position])


def _scalar(name: str | int, node: shapes.Type) -> tuple[type, KeyCodec]:
    """Return the class and the codec of a field's values other than None."""
    try:
        [cls] = set(classes_of(node)) - {_NONE}
        if not issubclass(cls, tuple):
            return cls, key_codec(type_tree(cls))
    except ValueError, UnsupportedType:
        pass
    raise UnsupportedType(
        f"cannot sort {name!r}: index a str, bytes, int, float, Decimal, bool, UUID, date, datetime or enum, which "
        "may be optional"
    )


def _classes_by_part(node: shapes.Type) -> list[set[type]]:
    return [
        set(classes_of(part)) for part in (children(node) if isinstance(node, shapes.TupleType) else [node])
    ]


def _shown(parts: list[set[type]]) -> str:
    texts = [
        " | ".join(sorted(cls.__name__ for cls in classes - {_NONE}) + ["None"] * (_NONE in classes))
        for classes in parts
    ]
    return texts[0] if len(texts) == 1 else f"tuple[{', '.join(texts)}]"
