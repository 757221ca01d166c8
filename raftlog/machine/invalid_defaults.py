"""Support for defaults that their own annotation forbids, such as `priority: int = None`.

msgspec encodes such a default like any other value and then refuses to decode it, but it does not validate a default
that it fills in for a missing field. So these defaults are omitted from the encoded data.

`ForbiddenDefaults` encodes and decodes a method's arguments. `lenient_decoder` decodes results, errors and events.

Arguments are positional, so a client can omit only trailing defaults. Nodes of every release accept the shortened
call. A forbidden default that precedes another argument must be sent, and nodes accept that command only from
feature level `RELEASE_0_3` on. Older logs contain such commands, which were rejected, and replays and replicas
of an earlier release must reach the same state.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, get_origin

import msgspec
from msgspec import Raw
from msgspec import inspect as shapes
from msgspec.msgpack import decode, encode

from raftlog.machine.values.codec import ARGUMENTS, RESULTS, decoder
from raftlog.machine.values.nodes import walk_type
from raftlog.machine.values.type_tree import is_native, msgspec_tree
from raftlog.util.annotations import hints_of

_WithFields = shapes.StructType | shapes.DataclassType | shapes.NamedTupleType
_forbidden_by_class: dict[type, dict[str, bytes]] = {}


class ForbiddenDefaults:
    """Encodes and decodes the calls of a method that has forbidden defaults. False if the method has none."""

    def __init__(self, shape: type[msgspec.Struct]) -> None:
        """Find the forbidden defaults of a method. `shape` is a struct with a field for each parameter."""
        self._fields = msgspec.structs.fields(shape) if is_native(shape) else ()  # a `Codec` needs no help
        self._shape = shape
        self._stand_ins = {
            at: _stand_in(field.default)
            for at, field in enumerate(self._fields)
            if field.default is not msgspec.NODEFAULT and not _allows(field.type, field.default)
        }
        """By parameter position, the encoded value sent for a forbidden default that the call cannot omit."""
        self._nested = {
            at: node
            for at, field in enumerate(self._fields)
            if _has_forbidden_defaults(node := msgspec_tree(field.type))
        }
        self._decoders = [decoder(field.type, ARGUMENTS) for field in self._fields] if self else []

    def __bool__(self) -> bool:
        return bool(self._stand_ins or self._nested)

    def encode(self, call: msgspec.Struct, encode_call: Callable[[Any], bytes]) -> bytes:
        """Encode a call with `encode_call`, and omit the forbidden defaults where possible."""
        values = msgspec.structs.astuple(call)
        is_default = [
            type(value) is type(field.default) and (value is field.default or value == field.default)
            for value, field in zip(values, self._fields, strict=True)
        ]
        defaulted = [at for at in self._stand_ins if is_default[at]]
        # Cut the call at the first forbidden default that only defaults follow.
        count = next((at for at in defaulted if all(is_default[at:])), len(values))
        # These defaults may have no encoding at all, as with a sentinel object.
        call = msgspec.structs.replace(call, **{self._fields[at].name: None for at in defaulted})
        name, *arguments = decode(encode_call(call), type=list[Raw])
        for at, node in self._nested.items():
            arguments[at] = _omit(node, arguments[at])
        for at in defaulted:
            arguments[at] = self._stand_ins[at]
        return encode([name, *arguments[:count]])

    def decode(self, body: bytes) -> msgspec.Struct:
        """Decode a call that may contain forbidden defaults. Raises ValueError if the arguments do not fit."""
        _, *arguments = decode(body, type=list[Raw])
        if not sum(field.required for field in self._fields) <= len(arguments) <= len(self._fields):
            raise ValueError("wrong number of arguments")
        return self._shape(*map(self._decode_argument, range(len(arguments)), arguments))

    def _decode_argument(self, at: int, data: Raw) -> object:
        field = self._fields[at]
        try:
            return self._decoders[at](_omit(self._nested[at], data) if at in self._nested else data)
        except ValueError:
            if data == self._stand_ins.get(at):
                return field.default
            raise


def lenient_decoder(annotation: Any) -> Callable[[bytes], Any]:
    """Return a decoder that accepts each field's own default, even if the field's annotation forbids that value."""
    strict = decoder(annotation, RESULTS)
    return _lenient(annotation, strict) if is_native(annotation) else strict


def _lenient(annotation: Any, strict: Callable[[Any], Any]) -> Callable[[bytes], Any]:
    if not _has_forbidden_defaults(node := msgspec_tree(annotation)):
        return strict
    return lambda data: strict(_omit(node, Raw(data)))


def _stand_in(default: object) -> Raw:
    try:
        return Raw(encode(default))
    except TypeError, OverflowError:
        return Raw(encode(msgspec.msgpack.Ext(0, b"")))  # no accepted type decodes an extension


def _allows(annotation: Any, default: object) -> bool:
    try:
        _lenient(annotation, msgspec.msgpack.Decoder(annotation).decode)(encode(default))
    except Exception:  # noqa: BLE001 - a user's __post_init__ may raise anything
        return False
    return True


def _has_forbidden_defaults(root: shapes.Type) -> bool:
    return any(isinstance(node, _WithFields) and _forbidden_defaults(node) for node in walk_type(root))


def _forbidden_defaults(node: _WithFields) -> dict[str, bytes]:
    """Return the encoded defaults that their annotations forbid, by field name."""
    cls = get_origin(node.cls) or node.cls
    if cls not in _forbidden_by_class:
        forbidden = {}
        for field in node.fields:
            if field.default is not msgspec.NODEFAULT:
                with suppress(TypeError, NameError, OverflowError):  # the default has no encoding
                    if not _allows(hints_of(cls, include_extras=True).get(field.name, Any), field.default):
                        forbidden[field.name] = encode(field.default)
        _forbidden_by_class[cls] = forbidden
    return _forbidden_by_class[cls]


def _omit(node: shapes.Type, data: Raw) -> Raw:
    """Return encoded data without the forbidden defaults in it. Data of another type is returned unchanged."""
    with suppress(ValueError):
        match node:
            case shapes.Metadata(type=inner):
                return _omit(inner, data)
            case shapes.UnionType(types=alternatives):
                for alternative in alternatives:
                    data = _omit(alternative, data)
            case shapes.CollectionType(item_type=item):
                return Raw(encode([_omit(item, element) for element in decode(data, type=list[Raw])]))
            case shapes.TupleType(item_types=items):
                pairs = zip(items, decode(data, type=list[Raw]), strict=True)
                return Raw(encode([_omit(*pair) for pair in pairs]))
            case shapes.DictType(value_type=value):
                mapping = decode(data, type=dict[Any, Raw])
                return Raw(encode({key: _omit(value, element) for key, element in mapping.items()}))
            case shapes.StructType(array_like=True) | shapes.NamedTupleType():
                return Raw(encode(_omit_from_array(node, decode(data, type=list[Raw]))))
            case shapes.StructType() | shapes.DataclassType() | shapes.TypedDictType():
                return Raw(encode(_omit_from_map(node, decode(data, type=dict[str, Raw]))))
            case _:
                pass
    return data


def _omit_from_map(node: _WithFields | shapes.TypedDictType, values: dict[str, Raw]) -> dict[str, Raw]:
    if isinstance(node, shapes.StructType) and node.tag_field is not None:
        if values.get(node.tag_field) != Raw(encode(node.tag)):  # another member of a union
            return values
    forbidden = {} if isinstance(node, shapes.TypedDictType) else _forbidden_defaults(node)
    for field in node.fields:
        if (value := values.get(field.encode_name)) is None:
            continue
        if bytes(value) == forbidden.get(field.name):
            del values[field.encode_name]
        else:
            values[field.encode_name] = _omit(field.type, value)
    return values


def _omit_from_array(node: _WithFields, values: Sequence[Raw]) -> Sequence[Raw]:
    """Omit the forbidden defaults at the end of an object encoded as an array. Earlier items cannot be omitted."""
    tag = [Raw(encode(node.tag))] if isinstance(node, shapes.StructType) and node.tag is not None else []
    if values[: len(tag)] != tag:  # another member of a union
        return values
    forbidden = _forbidden_defaults(node)
    pairs = list(zip(node.fields, values[len(tag) :], strict=True))
    count = len(pairs)
    for at, (field, value) in reversed(list(enumerate(pairs))):
        if field.default is msgspec.NODEFAULT or bytes(value) != encode(field.default):
            break
        if field.name in forbidden:
            count = at
    return [*tag, *(_omit(field.type, value) for field, value in pairs[:count])]
