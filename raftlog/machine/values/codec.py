"""`Codec`: the MessagePack encoding of the types that msgspec does not handle alone.

The encoding extends that of msgspec, so stored data stays readable when a class gains a field of such a type:

- A set is a sorted array. A path, time zone, address or URL is a string.
- A model is a map by field name. `$defaulted` lists the unset fields, and `$extra` has the undeclared fields.
- A member of a union is wrapped as `{"$type": name, "value": ...}` if another member has the same kind of encoding.
- A value with `ConvertedFrom` is always wrapped (`conversions`).

Decoding runs no validator of pydantic, and no default factory of pydantic that could differ between nodes.

A codec's `plain` and `decode` define its rules. Two declarations let usual values pass without a Python call for each
field: `shortcuts` for encoding, and `draft` for decoding. Neither may change a result or an error.

- A *shortcut* is a class of values that need no conversion, or a simple one. Each class with fields gets one generated
  function with the shortcuts inlined.
- A *draft* is a type that msgspec decodes in one pass, such as a struct in place of a model. Data that the draft
  rejects is decoded again by the rules, so only the rules word errors. A type whose decoding runs the user's code has
  no draft, because that code would run twice.
"""

import copy
import math
import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from enum import Enum
from functools import cache, cached_property, partial, reduce
from itertools import chain, cycle, repeat
from operator import attrgetter, or_
from types import CodeType
from typing import Annotated, Any, Final, Literal, NamedTuple, Self, get_origin
from zoneinfo import ZoneInfo

import msgspec
from msgspec import NODEFAULT, UNSET, Raw
from msgspec import inspect as shapes
from msgspec.msgpack import Decoder, encode
from msgspec.structs import asdict

from raftlog.machine.local_failure import is_local
from raftlog.machine.values.conversions import CANNOT_CONVERT, Converted, conversion_of, function_in
from raftlog.machine.values.models import has_usual_state, is_constant_factory, is_of_pydantic, is_root_model
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    SET_TYPES,
    CallerDefault,
    JsonType,
    ModelType,
    ObjectType,
    PydanticClass,
    TextType,
    children,
    classes_of,
    has_node,
    is_positional,
    unwrapped,
    walk_type,
)
from raftlog.machine.values.object_fields import (
    SCALAR_TYPES,
    field_names,
    has_own_init,
    set_field,
    undeclared_attribute,
)
from raftlog.machine.values.ordered_sets import ORDERED, PLAIN, OrderedSet, in_order
from raftlog.machine.values.renames import json_names
from raftlog.machine.values.type_tree import UnknownZone, fits_msgspec, is_native, type_tree, zone_named
from raftlog.util.text import describe_error

MAX_JSON_DEPTH: Final = 64
TYPE_KEY: Final = "$type"
UNSET_KEY: Final = "$defaulted"
EXTRA_KEY: Final = "$extra"

_MINUTE = timedelta(minutes=1)
_ERRORS = (TypeError, ValueError, OverflowError)
_LIMITS = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")
_NO_ENCODING = Raw(encode(msgspec.msgpack.Ext(0, b"")))
"""Stands for a default that has no encoding, such as a sentinel object."""
_NIL = Raw(encode(None))
_ABSENT = object()
_SKIPS_AFTER_FAILURE = 7
_HAS_USUAL_ZONE = "(v.tzinfo is UTC or v.tzinfo is None)"
_UNSET_FIELD = "_raftlog_unset"
"""The attribute of a model's draft that holds `UNSET_KEY`."""
_set_attribute = object.__setattr__
_WRAPPER_START = b"\x82" + encode(TYPE_KEY)
_ENCODED_UNSET_KEY = encode(UNSET_KEY)
_split_array = Decoder(list[Raw]).decode
_split_map = Decoder(dict[str, Raw]).decode
_decode_text = Decoder(str).decode
_decode_names = Decoder(frozenset[str]).decode


class Use(NamedTuple):
    """The rules that differ between arguments, results and state."""

    is_result: bool = False
    """Whether the further fields of a subclass are dropped."""
    is_sorted: bool = False
    """Whether dicts are sorted."""
    keeps_offsets: bool = False
    """Whether a datetime outside a model keeps its offset. The state keeps whole zones in any case."""
    is_state: bool = False
    """Whether an int stays an int under `float`, so that a restored replica computes like the others."""
    is_in_model: bool = False
    takes_any_default: bool = True
    """Whether a field may have its default although its annotation forbids that value."""
    takes_fields: bool = False
    """Whether a dict, or an object of another class, may supply the fields of an object."""
    is_like_msgspec: bool = False
    """Whether to write the bytes that msgspec has written before a field was renamed."""
    check_zone: Callable[[Any, Any], None] | None = None
    """Gets each datetime or time with an unusual zone and its decoded copy, and may reject the value."""


ARGUMENTS: Final = Use(keeps_offsets=True)
RESULTS: Final = Use(is_result=True, keeps_offsets=True)
"""The use for results, errors and events."""
ARGUMENTS_IN_UTC: Final = Use()
SORTED_RESULTS: Final = Use(is_result=True, is_sorted=True)
"""The two uses below feature level `KEEPS_VALUES`."""
STATE: Final = Use(is_state=True)


class Mismatch(msgspec.ValidationError, TypeError):
    """A value or an encoding does not match its annotation. The message has msgspec's form."""

    def __init__(self, reason: str, path: str = "") -> None:
        super().__init__(f"{reason} - at `${path}`" if path else reason)
        self.reason, self.path = reason, path

    @classmethod
    def at(cls, step: str | int, error: Exception) -> Self:
        """Return an error as the enclosing value reports it. `step` is a field name or an index."""
        reason, path = (error.reason, error.path) if isinstance(error, Mismatch) else (str(error), "")
        return cls(reason, (f"[{step}]" if isinstance(step, int) else f".{step}") + path)


def own_decoder(annotation: Any, use: Use) -> Callable[[Any], Any] | None:
    """Return the decoder of an annotation, or None if msgspec decodes the annotation correctly."""
    tree, native = type_tree(annotation), is_native(annotation)
    # msgspec would take the `Field(...)` of a pydantic dataclass for the default itself.
    fields = (field for node in walk_type(tree) if isinstance(node, OBJECT_TYPES) for field in node.fields)
    has_defaults = any(isinstance(field.default_factory, CallerDefault) for field in fields)
    has_hooks = use.is_result and any(map(_has_hook, walk_type(tree)))
    is_plain = native and not has_defaults and not has_node(tree, PydanticClass)
    if is_plain and not has_hooks:
        return None
    decode = codec_of(tree, use._replace(takes_any_default=not native or use.is_state)).decode
    return partial(_decode_with_hooks, Decoder(annotation).decode, decode) if is_plain else decode


def _decode_with_hooks(native: Callable[[Any], Any], own: Callable[[Any], Any], data: Any) -> Any:
    """Decode with msgspec, unless a post-init hook changes a field again, which `own` undoes."""
    with suppress(*_ERRORS):
        if encode(value := native(data)) == bytes(data):
            return value
    return own(data)


def decoder(annotation: Any, use: Use) -> Callable[[Any], Any]:
    """Return the decoder of any supported annotation."""
    return own_decoder(annotation, use) or Decoder(annotation).decode


def own_encoder(annotation: Any, use: Use) -> Callable[[Any], bytes] | None:
    """Return the encoder of an annotation, or None if msgspec encodes the annotation."""
    if is_native(annotation):
        return None
    return codec_of(type_tree(annotation), use._replace(is_like_msgspec=fits_msgspec(annotation))).encode


def codec_of(node: shapes.Type, use: Use) -> Codec:
    """Return the codec for the values of a type tree."""
    if (converted := conversion_of(node)) is not None:
        return _Converted(converted, use)
    node = unwrapped(node)
    kinds: Sequence[tuple[Any, Callable[[Any, Use], Codec]]] = (
        (ModelType, _Model), (OBJECT_TYPES, _Record), (shapes.UnionType, UnionCodec), (shapes.DictType, _Dict),
        ((shapes.CollectionType, shapes.TupleType), _Array), (TextType, _Text), (JsonType, _Json),
        ((shapes.DateTimeType, shapes.TimeType), _Zoned if use.is_state or use.is_in_model else _Scalar),
        (shapes.LiteralType, _Literal), (object, _Scalar),
    )  # fmt: skip
    return next(codec for kind, codec in kinds if isinstance(node, kind))(node, use)


class _Shortcut(NamedTuple):
    """A case in which `Codec.plain` is a simple expression. The source texts call the value `v`."""

    cls: type
    """The exact class of the value."""
    condition: str = "True"
    result: str = "v"


class _Draft(NamedTuple):
    """A type that msgspec decodes in place of a codec's type, and the function that makes the value of such a draft.

    A draft may reject valid data. If it accepts data, the value must be what the codec's own rules give.
    """

    annotation: Any
    finish: Callable[[Any], Any] | None = None


class Codec:
    """Converts the values of one type. Methods raise TypeError, ValueError or OverflowError if a value does not fit."""

    wire: tuple[type, ...]
    """The classes that an untyped decoder would return for the encoded values."""
    shortcuts: Sequence[_Shortcut] = ()

    def __init__(self, node: shapes.Type, use: Use) -> None:
        self.use = use
        self.classes = classes_of(node)
        self.name = _name_of(node)
        """The type's name in a union's wrapper."""
        self._limits = {name: value for name in _LIMITS if (value := getattr(node, name, None)) is not None}

    def encode(self, value: Any) -> bytes:
        return encode(None if value is None else self.plain(value))

    def plain(self, value: Any) -> Any:
        """Return what msgspec encodes in place of a value."""
        return value

    def decode(self, data: Any) -> Any:
        raise NotImplementedError

    @cached_property
    def draft(self) -> _Draft:
        """How the values are decoded as parts of an enclosing value."""
        return self._make_draft() or _Draft(Raw, self.decode)

    def _make_draft(self) -> _Draft | None:
        return None

    def _mismatch(self, value: object) -> Mismatch:
        return Mismatch(f"Expected `{self.name}`, got `{PLAIN.get(type(value), type(value)).__name__}`")

    def _check_length(self, length: int) -> None:
        low, high = self._limits.get("min_length", 0), self._limits.get("max_length", length)
        if not low <= length <= high:
            raise Mismatch(
                f"Expected `{self.name}` of length " + (f">= {low}" if length < low else f"<= {high}")
            )


class _Compound(Codec):
    """A type with parts. msgspec decodes all parts in one pass, unless the data is unusual or wrong."""

    def __init__(self, node: shapes.Type, use: Use) -> None:
        super().__init__(node, use)
        self._tree = node
        self._skips = 0
        """How many further values are decoded without a draft. Unusual values come in runs, as in an old table."""

    def decode(self, data: Any) -> Any:
        parse, finish = self._reader
        if self._skips > 0:
            self._skips -= 1
        elif parse is not None:
            try:
                return parse(data) if finish is None else finish(parse(data))
            except _ERRORS:
                self._skips = _SKIPS_AFTER_FAILURE
        return self._decode_parts(data)

    @cached_property
    def draft(self) -> _Draft:
        # After a draft has failed, its parts are decoded again. The user's code must not notice that.
        draft = None if _runs_user_code(self._tree) else self._make_draft()
        return draft or _Draft(Raw, self._decode_parts)

    def _decode_parts(self, data: Any) -> Any:
        """Decode each part with its own codec, and name the place of an error."""
        raise NotImplementedError

    @cached_property
    def _reader(self) -> tuple[Callable[[Any], Any] | None, Callable[[Any], Any] | None]:
        annotation, finish = self.draft
        return None if annotation is Raw else Decoder(annotation).decode, finish

    def _with_length(self, annotation: Any) -> Any:
        return Annotated[annotation, msgspec.Meta(**self._limits)] if self._limits else annotation


class _Scalar(Codec):
    def __init__(self, node: shapes.Type, use: Use) -> None:
        super().__init__(node, use)
        cls: Any = self.classes[0]
        self._keeps_offset = use.keeps_offsets and cls is datetime
        annotation: Any = Annotated[cls, msgspec.Meta(**self._limits)] if self._limits else cls
        if use.is_state and cls in (int, float):
            annotation |= bool if cls is int else int | bool
        self.decode = Decoder(annotation).decode  # type: ignore[method-assign, assignment]
        self.draft = _Draft(annotation)
        condition = "v.bit_length() < 64" if cls is int else _HAS_USUAL_ZONE if self._keeps_offset else "True"
        self.shortcuts = [_Shortcut(cls, condition)]
        if issubclass(cls, Enum):
            self.wire = tuple(type(member.value) for member in cls)
        else:
            self.wire = (cls if cls in SCALAR_TYPES else bytes if cls is bytearray else str,)

    def plain(self, value: Any) -> Any:
        if type(value) not in self.classes or (type(value) is int and value.bit_length() >= 64):
            encode(value)  # fails while the enclosing codecs can still name the field
        return with_offset(value) if self._keeps_offset else value


def with_offset(value: Any) -> Any:
    """Return a datetime outside UTC as text, and any other value as it is. RFC 3339 has no offsets with seconds."""
    if isinstance(value, datetime) and (offset := value.utcoffset()) and not offset % _MINUTE:
        return datetime.isoformat(value)
    return value


class _Zoned(Codec):
    """A datetime or time as text, with its zone as in RFC 9557: `2030-01-31T12:00:00+01:00[Europe/Paris]`."""

    def __init__(self, node: shapes.Type, use: Use) -> None:
        super().__init__(node, use)
        self.wire, self._scalar = (str,), _Scalar(node, use)
        self.draft = self._scalar.draft
        self.shortcuts = [_Shortcut(self.classes[0], _HAS_USUAL_ZONE, "to_builtins(v)")]

    def plain(self, value: Any) -> Any:
        text, zone = msgspec.to_builtins(value), getattr(value, "tzinfo", None)
        if zone is None or zone is UTC:
            return text
        if isinstance(zone, ZoneInfo) and zone.key:
            return f"{text}[{zone.key}]"
        if self.use.check_zone is not None:
            self.use.check_zone(value, self._scalar.decode(encode(text)))
        return text

    def decode(self, data: Any) -> Any:
        if not bytes(data).endswith(b"]") or not isinstance(text := msgspec.msgpack.decode(data), str):
            return self._scalar.decode(data)
        text, _, key = text[:-1].partition("[")
        fixed = self._scalar.decode(encode(text))
        first = fixed.replace(tzinfo=zone_named(key), fold=0)
        if first.utcoffset() == (offset := fixed.utcoffset()):
            return first
        return second if (second := first.replace(fold=1)).utcoffset() == offset else first


class _Literal(Codec):
    def __init__(self, node: shapes.LiteralType, use: Use) -> None:
        super().__init__(node, use)
        plain = [getattr(value, "value", value) for value in node.values]
        self.wire = tuple(map(type, plain))
        self._values = dict(zip(map(encode, plain), node.values, strict=True))
        self.shortcuts = [_Shortcut(cls) for cls in self.classes]

    def _make_draft(self) -> _Draft | None:
        literal: Any = Literal
        return _Draft(literal[tuple(self._values.values())]) if self.classes == (str,) else None

    def decode(self, data: Any) -> Any:
        value = msgspec.msgpack.decode(data)
        if (key := encode(value)) not in self._values:
            raise Mismatch(f"Invalid enum value {value!r:.60}")
        return self._values[key]


class _Text(Codec):
    def __init__(self, node: TextType, use: Use) -> None:
        super().__init__(node, use)
        self.wire, self._node = (str,), node

    def plain(self, value: Any) -> Any:
        if type(value) is str:
            return value
        if not isinstance(value, self._node.cls):
            raise self._mismatch(value)
        return self._node.format(value)

    def decode(self, data: Any) -> Any:
        return self._node.parse(_decode_text(data))

    def _make_draft(self) -> _Draft:
        return _Draft(str, self._node.parse)


class _Json(Codec):
    def __init__(self, node: JsonType, use: Use) -> None:
        super().__init__(node, use)
        self.wire = self.classes
        self.shortcuts = [_Shortcut(cls) for cls in (type(None), str, int, bool)]

    def plain(self, value: Any, depth: int = 0) -> Any:
        if value is None or isinstance(value, str | int):
            return value
        if isinstance(value, float):
            if math.isfinite(value) or self.use.is_state or self.use.is_result:
                return value
            raise Mismatch(f"Expected a JSON value, got {value}")
        # A result or the state may put an argument into further containers.
        if depth >= (limit := MAX_JSON_DEPTH * (1 + (self.use.is_state or self.use.is_result))):
            raise Mismatch(f"Expected a JSON value that is nested at most {limit} deep")
        if isinstance(value, list | tuple):
            return [*map(self.plain, value, repeat(depth + 1))]
        if isinstance(value, dict) and all(isinstance(key, str) for key in value):
            keys = sorted(value) if self.use.is_sorted else value
            return dict(zip(keys, map(self.plain, map(value.get, keys), repeat(depth + 1)), strict=True))
        got = "a dict whose keys are not strings" if isinstance(value, dict) else f"`{type(value).__name__}`"
        raise Mismatch(f"Expected a JSON value, got {got}: convert the value, or annotate its exact type")

    def decode(self, data: Any) -> Any:
        return self.plain(msgspec.msgpack.decode(data))


class _Array(_Compound):
    def __init__(self, node: shapes.CollectionType | shapes.TupleType, use: Use) -> None:
        super().__init__(node, use)
        self.wire, self._items = (list,), [codec_of(item, use) for item in children(node)]
        self._is_fixed = isinstance(node, shapes.TupleType)
        if self._is_fixed:
            self._limits = dict.fromkeys(("min_length", "max_length"), len(self._items))
        is_ordered = isinstance(node, SET_TYPES) and (use.is_in_model or not use.is_result)
        self._build = ORDERED[self.classes[0]] if is_ordered else self.classes[0]
        self._plain_items = [item.plain for item in self._items]
        self._unchanged = _unchanged_classes(self._items)

    def plain(self, value: Any) -> Any:
        if (type(value) is not list and type(value) is not tuple) or not self._items:
            if isinstance(value, set | frozenset):
                value = in_order(value)
            elif (
                isinstance(value, str | bytes)
                or not isinstance(value, Sequence)
                or (value and not self._items)
            ):
                raise self._mismatch(value)
        if self._unchanged and self._unchanged.issuperset(map(type, value)):
            return list(value)
        return _map_items(self._plain_items, value)

    def _make_draft(self) -> _Draft | None:
        drafts = [item.draft for item in self._items]
        generic: Any = tuple if self._is_fixed else list
        annotation, build = generic[tuple(draft.annotation for draft in drafts)], self._build
        if self._is_fixed:
            steps = [(at, draft.finish) for at, draft in enumerate(drafts) if draft.finish is not None]
            return _Draft(annotation, partial(_finish_tuple, steps) if steps else None) if drafts else None
        if (finish := drafts[0].finish) is None:
            return _Draft(self._with_length(annotation), None if build is list else build)
        return _Draft(self._with_length(annotation), lambda items: build([finish(item) for item in items]))

    def _decode_parts(self, data: Any) -> Any:
        parts = _split_array(data)
        self._check_length(len(parts))
        items = _map_items([item.decode for item in self._items], parts)
        try:
            return self._build(items)
        except TypeError as error:  # a frozen object with a list in it
            raise Mismatch(str(error)) from None


def _finish_tuple(
    steps: Sequence[tuple[int, Callable[[Any], Any]]], draft: tuple[Any, ...]
) -> tuple[Any, ...]:
    items = [*draft]
    for at, finish in steps:
        items[at] = finish(items[at])
    return tuple(items)


def _unchanged_classes(codecs: Sequence[Codec]) -> frozenset[type]:
    """Return the classes whose values each of these codecs passes to msgspec as they are."""
    sets = [{each.cls for each in codec.shortcuts if each == _Shortcut(each.cls)} for codec in codecs]
    return frozenset(set.intersection(*sets) if sets else ())


class _Dict(_Compound):
    """A map is handled as an array of alternating keys and values, because an encoded key may not be hashable."""

    def __init__(self, node: shapes.DictType, use: Use) -> None:
        super().__init__(node, use)
        self.wire, self._parts = (dict,), [codec_of(part, use) for part in children(node)]

    def plain(self, value: Any) -> Any:
        if type(value) is not dict and not isinstance(value, Mapping):
            raise self._mismatch(value)
        pairs = [(key, value[key]) for key in in_order(value)] if self.use.is_sorted else value.items()
        items = _map_items([part.plain for part in self._parts], chain.from_iterable(pairs), per_index=2)
        return Raw(map_head(len(value)) + encode(items)[len(array_head(len(items))) :])

    def _make_draft(self) -> _Draft | None:
        key, value = (part.draft for part in self._parts)
        if key.finish or value.finish:  # a repeated key would hide a wrong value from `finish`
            return None
        generic: Any = dict
        return _Draft(self._with_length(generic[key.annotation, value.annotation]))

    def _decode_parts(self, data: Any) -> Any:
        content = memoryview(data)
        if _wire_of(data) is not dict:
            raise Mismatch(f"Expected `{self.name}`, got `{_wire_of(data).__name__}`")
        start = {0xDE: 3, 0xDF: 5}.get(content[0], 1)
        count = int.from_bytes(content[1:start]) if start > 1 else content[0] & 0x0F
        self._check_length(count)
        parts = _split_array(array_head(min(2 * count, len(content))) + content[start:])
        items = _map_items([part.decode for part in self._parts], parts, per_index=2)
        try:
            return dict(zip(items[::2], items[1::2], strict=True))
        except TypeError as error:
            raise Mismatch(str(error)) from None


class UnionCodec(_Compound):
    """Several alternatives. Data without a wrapper is read as the first alternative that fits."""

    def __init__(self, node: shapes.UnionType, use: Use) -> None:
        super().__init__(node, use)
        self.alternatives = [codec_of(part, use) for part in node.types]
        # A rejected zone must fail the value, and not select another alternative.
        self._trials = (
            self.alternatives
            if use.check_zone is None
            else [codec_of(part, use._replace(check_zone=None)) for part in node.types]
        )
        wires = [kind for codec in self.alternatives for kind in dict.fromkeys(codec.wire)]
        shared = {kind for kind in wires if wires.count(kind) > 1} - {type(None)}
        # Tagged structs tell themselves apart. A dict may itself look like a wrapper.
        untagged = [codec for codec in self.alternatives if getattr(codec, "tag", None) is None]
        is_ambiguous = not use.is_like_msgspec and any(shared.intersection(codec.wire) for codec in untagged)
        self.wrapped = [
            codec for codec in self.alternatives if is_ambiguous and {*shared, dict} & {*codec.wire}
        ]
        self.wire = (*wires, *[dict] * is_ambiguous)
        self._by_class = {
            cls: [each for each in self.alternatives if cls in each.classes] for cls in self.classes
        }
        self.shortcuts = [
            shortcut
            for codec in self.alternatives
            for shortcut in codec.shortcuts
            if self._by_class[shortcut.cls] == [codec] and codec not in self.wrapped
        ]

    def choose(self, value: Any) -> Codec:
        """Return the alternative to which a value belongs."""
        for cls in type(value).__mro__:
            if candidates := self._by_class.get(cls):
                break
        else:  # such as an int for a float, or a tuple for a list
            candidates = [codec for codec in self.alternatives if codec.classes != (type(None),)]
        if len(candidates) == 1:
            return candidates[0]
        fitting = []
        for codec in candidates:
            trial = self._trials[self.alternatives.index(codec)]
            with suppress(*_ERRORS):
                arrived = trial.decode(data := trial.encode(value))
                if arrived == value and trial.encode(arrived) == data:
                    return codec
                fitting.append(codec)
        if not fitting:
            raise self._mismatch(value)
        return fitting[0]

    def plain(self, value: Any) -> Any:
        codec = self.choose(value)
        return (
            {TYPE_KEY: codec.name, "value": codec.plain(value)}
            if codec in self.wrapped
            else codec.plain(value)
        )

    def _make_draft(self) -> _Draft | None:
        """Return a draft if msgspec chooses the same alternative as `_decode_parts`."""
        others = [codec for codec in self.alternatives if codec.classes != (type(None),)]
        drafts = [codec.draft for codec in others]
        if self.wrapped or not drafts or any(draft.annotation is Raw for draft in drafts):
            return None
        annotation = reduce(or_, [draft.annotation for draft in drafts])
        if len(others) < len(self.alternatives):
            annotation |= None
        if len(drafts) == 1:
            finish = drafts[0].finish
            return _Draft(annotation, finish and (lambda draft: None if draft is None else finish(draft)))
        if all(
            type(codec) is _Scalar and codec.classes[0] in (int, float, str, bool) and not codec._limits
            for codec in others
        ):
            return _Draft(annotation)
        if all(getattr(codec, "tag", None) is not None for codec in others):
            finishers: dict[type, Any] = {draft.annotation: draft.finish for draft in drafts}
            with suppress(TypeError):  # two tags are equal, or have different fields or types
                Decoder(annotation)
                return _Draft(
                    annotation, lambda draft: None if draft is None else finishers[type(draft)](draft)
                )
        return None

    def _decode_parts(self, data: Any) -> Any:
        if data == _NIL and type(None) in self.classes:
            return None
        if self.wrapped and memoryview(data)[: len(_WRAPPER_START)] == _WRAPPER_START:
            parts = _split_map(data)
            name, data = _decode_text(parts[TYPE_KEY]), parts.get("value", _NO_ENCODING)
            candidates = [codec for codec in self.alternatives if codec.name == name]
        else:
            name = (wire := _wire_of(data)).__name__
            candidates = sorted(self.alternatives, key=lambda codec: wire not in codec.wire)
        errors = []
        for codec in candidates:
            try:
                return codec.decode(data)
            except ValueError as error:
                errors.append(error)
        raise errors[0] if errors else Mismatch(f"Expected `{self.name}`, got `{name:.60}`")


class _Converted(Codec):
    """Writes the new type in a wrapper, and reads both types."""

    def __init__(self, node: Converted, use: Use) -> None:
        super().__init__(node, use)
        self.wire, self._node = (dict,), node
        self._new, self._former = codec_of(node.type, use), codec_of(node.former, use)
        self._start = converted_start(node)

    def plain(self, value: Any) -> Any:
        return {TYPE_KEY: self._node.name, "value": [self._new.plain(value)]}

    def decode(self, data: Any) -> Any:
        content = bytes(data)
        if content.startswith(self._start):
            return self._new.decode(Raw(content[len(self._start) :]))
        if data == _NIL and type(None) in self.classes:
            return None
        # A former type such as `Any` would take the wrapper of a renamed function for a value.
        if (name := conversion_in(content)) and not conversion_of(self._node.former):
            raise Mismatch(
                f"The value was converted by {function_in(name):.60}(), which ConvertedFrom must still name"
            )
        former = self._former.decode(data)
        try:
            # The caller gets what a later decoding of the new bytes will give, which also checks the type.
            return self._new.decode(Raw(self._new.encode(self._node.convert(former))))
        except BaseException as error:
            if is_local(error) or isinstance(error, OSError | RecursionError | UnknownZone):
                raise  # other hosts may succeed
            # Nothing is awaited here, so even a `CancelledError` is the function's own.
            function = self._node.convert.__name__
            raise Mismatch(f"{function}{CANNOT_CONVERT}{describe_error(error)}") from None


def converted_start(node: Converted) -> bytes:
    """Return the bytes that precede each encoded value of a converted type."""
    return _WRAPPER_START + encode(node.name) + encode("value") + array_head(1)


def conversion_in(data: Any) -> str:
    """Return the name in the wrapper of a converted value, or "" for any other encoded value."""
    if memoryview(data)[: len(_WRAPPER_START)] == _WRAPPER_START:
        with suppress(ValueError):
            if function_in(name := _decode_text(_split_map(data)[TYPE_KEY])):
                return name
    return ""


class _Field:
    def __init__(self, field: shapes.Field, step: str | int, use: Use) -> None:
        self.name, self.key, self.step, self.default = field.name, field.encode_name, step, field.default
        self.codec, self.required = codec_of(field.type, use), field.required
        self._field = field

    @cached_property
    def encoded_default(self) -> Raw | None:
        try:
            return None if self.default is NODEFAULT else Raw(self.codec.encode(self.default))
        except _ERRORS:
            return _NO_ENCODING

    def plain(self, value: Any) -> Any:
        if value is self.default and self.encoded_default is _NO_ENCODING:
            return _NO_ENCODING
        try:
            return None if value is None else self.codec.plain(value)
        except _ERRORS as error:
            if type(value) is type(self.default) and value == self.default:
                return _NO_ENCODING
            raise Mismatch.at(self.step, error) from None

    def decode(self, data: Raw | None) -> Any:
        """Return the field's value, its default if there is no data, or UNSET if the field may be absent."""
        if data is None:
            return self._missing()
        try:
            return self.codec.decode(data)
        except ValueError as error:
            if (
                data == _NIL
                and self.codec.use.is_in_model
                and (self.codec.use.is_state or self.codec.use.is_result)
            ):
                return None  # pydantic validates no assignment, and no `model_copy`
            if data == self.encoded_default and self.codec.use.takes_any_default:
                return self._new_default()
            raise Mismatch.at(self.step, error) from None

    @property
    def shortcuts(self) -> Sequence[_Shortcut]:
        """The shortcuts of the field's type, except those that would take a default without an encoding."""
        return [
            each
            for each in self.codec.shortcuts
            if each.cls is not type(self.default) or self.encoded_default is not _NO_ENCODING
        ]

    @property
    def draft(self) -> _Draft:
        return _Draft(Raw, self.decode) if self.has_inexact_default else self.codec.draft

    def is_plain_default(self, data: Raw | None) -> bool:
        """Return whether data stands for the default itself, if a model lists the field as unset.

        pydantic does not convert a default, so `price: float = 0` holds an int.
        """
        return isinstance(self.default, (str, int, float, tuple)) and data == self.encoded_default

    @cached_property
    def has_inexact_default(self) -> bool:
        """Whether `is_plain_default` may change the result of decoding, so that a draft must keep the bytes."""
        default = self.default
        if not self.codec.use.is_in_model or not isinstance(default, (str, int, float, tuple)):
            return False
        # A tuple may hold anything, and other codecs may run the user's code.
        if isinstance(self.codec, (_Scalar, _Literal, UnionCodec)) and not isinstance(default, tuple):
            with suppress(*_ERRORS):
                if self.codec.draft.finish is None:
                    decoded = self.codec.decode(self.encoded_default)
                    return type(decoded) is not type(default) or decoded != default
        return True

    def is_omitted(self, value: Any) -> bool:
        """Return whether `omit_defaults` leaves out a value."""
        factory = self._field.default_factory
        return value is self.default or (factory in (list, dict) and type(value) is factory and not value)

    def _new_default(self) -> Any:
        return self.default if type(self.default).__hash__ is not None else copy.deepcopy(self.default)

    def _missing(self) -> Any:
        factory = self._field.default_factory
        if self.required:
            raise Mismatch(f"Object missing required field `{self.key}`")
        if isinstance(factory, CallerDefault):
            raise Mismatch(
                f"Object missing field `{self.key}`, whose default factory may differ between nodes: give a new field "
                "a constant default, such as None"
            )
        if factory is NODEFAULT is self.default:
            return UNSET
        value = self._new_default() if factory is NODEFAULT else factory()
        return ORDERED[type(value)](value) if type(value) in ORDERED else value


def _fields_encoder(
    fields: Sequence[_Field], head: Mapping[str, Any], read: str, absent: object
) -> Callable[[Any], dict[str, Any]]:
    """Generate a function that applies `_Field.plain` to each field of an object, with the shortcuts inlined.

    Args:
        fields: the fields in the order of their encoding.
        head: the items that precede the fields.
        read: the source text that gets the field `{name}` of `source`.
        absent: what `read` gives for a field that is left out.
    """
    # Names and classes are passed as variables, so the source contains no text of a user.
    scope: dict[str, Any] = {
        "__name__": __name__,
        "UTC": UTC,
        "to_builtins": msgspec.to_builtins,
        "UNSET": UNSET,
    }
    scope |= {"head": head, "absent": absent}
    lines = ["def plain_fields(source):", "data = {**head}" if head else "data = {}"]
    for at, field in enumerate(fields):
        scope |= {f"name{at}": field.name, f"key{at}": field.key, f"plain{at}": field.plain}
        lines.append("v = " + read.format(name=f"name{at}"))
        cases = []
        for number, (cls, condition, result) in enumerate(field.shortcuts):
            scope[f"class{at}_{number}"] = cls
            cases.append(f"type(v) is class{at}_{number} and {condition}: data[key{at}] = {result}")
        cases.append(f"v is not absent: data[key{at}] = plain{at}(v)")
        lines += [f"{'elif' if number else 'if'} {case}" for number, case in enumerate(cases)]
    exec(_compiled("\n    ".join([*lines, "return data"])), scope)  # noqa: S102
    function: Callable[[Any], dict[str, Any]] = scope["plain_fields"]
    return function


@cache
def _compiled(source: str) -> CodeType:
    return compile(
        source, f"{__file__} (generated)", "exec"
    )  # by its path, a frame is known as raftlog's own


class _Record(_Compound):
    def __init__(self, node: ObjectType, use: Use) -> None:
        super().__init__(node, use)
        self._node = node
        self._cls: Any = self.classes[0]
        self._is_array = is_positional(node)
        self._is_strict = isinstance(node, shapes.NamedTupleType) or getattr(
            node, "forbid_unknown_fields", False
        )
        self._may_hide_attributes = type(node) is shapes.DataclassType and has_own_init(self._cls)
        self._undoes_hook = use.is_result and _has_hook(node)
        self.wire = (list if self._is_array else dict,)
        self.tag = getattr(node, "tag", None)
        self._head = (
            {} if self.tag is None else {getattr(node, "tag_field", "") + "$" * self._is_array: self.tag}
        )
        self._fields = [
            _Field(field, at if self._is_array else field.name, use)
            for at, field in enumerate(node.fields, len(self._head))
        ]
        self._keys = [*self._head, *(field.key for field in self._fields)]
        self._by_name = {field.name: field for field in self._fields}
        self._names = {field.key: field.name for field in self._fields}
        self._written = self._fields
        self._omits_defaults = False
        if use.is_like_msgspec and isinstance(node, shapes.StructType):
            struct: Any = self._cls
            self._omits_defaults = struct.__struct_config__.omit_defaults
        elif use.is_like_msgspec and isinstance(node, shapes.DataclassType):
            self._written = [self._by_name[name] for name in field_names(self._cls)]
            if hasattr(self._cls, "__attrs_attrs__") and not self._cls.__dictoffset__:
                self._written.sort(key=attrgetter("key"))  # the order of slots

    def plain(self, value: Any) -> Any:
        if self._cls is dict:
            if not isinstance(value, dict):
                raise self._mismatch(value)
            fields = self._by_name
            if not self.use.is_result and (unknown := [name for name in value if name not in fields]):
                raise Mismatch(f"The key {unknown[0]!r} is not declared, and would be dropped")
            return {
                fields[name].key: fields[name].plain(value[name])
                for name in (fields if self.use.is_sorted else value)
                if name in value and name in fields
            }
        if type(value) is not self._cls:
            if self.use.takes_fields and not isinstance(value, self._cls):
                return self._plain_fields(self._fields_in(value))
            self._check_other_class(value)
        if self._may_hide_attributes and not self.use.is_result and (loss := undeclared_attribute(value)):
            raise Mismatch(f"The object {loss}")
        data = self._plain_declared(value)
        for field in reversed(self._fields) if self._omits_defaults else ():
            if field.is_omitted(getattr(value, field.name)):
                data.pop(field.key, None)
            elif self._is_array:
                break
        return list(data.values()) if self._is_array else data

    @cached_property
    def _plain_declared(self) -> Callable[[Any], dict[str, Any]]:
        absent = _ABSENT if self._is_array else UNSET
        return _fields_encoder(self._written, self._head, "getattr(source, {name}, UNSET)", absent)

    def _fields_in(self, value: Any) -> dict[Any, Any]:
        """Return the fields, by name, that a dict or an object of another class supplies."""
        if isinstance(value, dict):
            names: dict[Any, Any] = {json_names(field)[0]: field.name for field in self._node.fields}
            return {names.get(key, key): item for key, item in value.items()}
        if self._is_array and isinstance(value, list | tuple) and len(value) == len(self._fields):
            return {field.name: item for field, item in zip(self._fields, value, strict=True)}
        if not (own := field_names(type(value))):
            raise self._mismatch(value)
        given = getattr(
            value, "model_fields_set", own
        )  # the model of a patch has None for what it leaves out
        return {
            name: getattr(value, name) for name in own if name in given or getattr(value, name) is not None
        }

    def _plain_fields(self, given: Mapping[str, Any]) -> Any:
        known = {field.name for field in self._fields}
        # A dump also has the computed fields, which are properties.
        if unknown := [key for key in given if key not in known and not hasattr(self._cls, str(key))]:
            raise Mismatch(f"`{self.name}` has no field {unknown[0]!r}")
        data = dict(self._head)
        for field in self._fields:
            if field.name in given or self._is_array:
                data[field.key] = field.plain(
                    given[field.name] if field.name in given else field.decode(None)
                )
        return list(data.values()) if self._is_array else data

    def _check_other_class(self, value: object) -> None:
        """Accept a subclass, or a class that was imported under two names, unless the value would lose a field."""
        own, declared = set(field_names(type(value))), set(field_names(self._cls))
        if not isinstance(value, self._cls) and not (own and own >= declared):
            raise self._mismatch(value)
        if (lost := own - declared) and not self.use.is_result:
            kind = type(value).__name__
            raise Mismatch(
                f"`{kind}` would arrive as `{self.name}`, without `{min(lost)}`: annotate a union of both"
            )

    def _make_draft(self) -> _Draft | None:
        if self._cls is dict:  # a struct would lose the order of the keys
            return None
        struct, steps, build = self._draft_struct(), self._draft_steps(), self._build

        def finish(draft: Any) -> Any:
            values = asdict(draft)
            if steps:
                _finish_fields(steps, values)
            return build(values)

        return struct and _Draft(struct, finish)

    def _draft_struct(self, *more: tuple[str, Any, Any]) -> Any:
        """Return a struct with the drafts of the fields, or None if no struct can have their names."""
        if not all(field.name.isidentifier() and not field.name.startswith("__") for field in self._fields):
            return None
        declarations: list[Any] = []
        may_be_absent = True
        for field in reversed(self._fields):
            may_be_absent = not field.required and (may_be_absent or not self._is_array)
            declarations.append((field.name, field.draft.annotation, *[UNSET] * may_be_absent))
        try:
            struct = msgspec.defstruct(
                "Draft",
                [*reversed(declarations), *more],
                rename={_UNSET_FIELD: UNSET_KEY} | {field.name: field.key for field in self._fields},
                tag=self.tag,
                tag_field=None if self.tag is None else getattr(self._node, "tag_field", None),
                array_like=self._is_array,
                kw_only=True,
                forbid_unknown_fields=True,
                gc=False,
            )
        except ValueError:  # a key has a quote
            return None
        encode(struct.__struct_encode_fields__)  # see `type_tree._prepare_names`
        return struct

    def _draft_steps(self) -> list[tuple[_Field, Callable[[Any], Any] | None]]:
        """Return the fields whose drafts may differ from their values, each with the function that finishes it."""
        pairs = ((field, field.draft.finish) for field in self._fields)
        return [(field, finish) for field, finish in pairs if finish is not None or not field.required]

    def _build(self, values: dict[str, Any]) -> Any:
        try:
            if isinstance(self._node, shapes.DataclassType):
                return build_dataclass(self._cls, values)
            return self._cls(**values)
        except (TypeError, ValueError) as error:  # from `__post_init__`
            raise Mismatch(str(error)) from None

    def _decode_parts(self, data: Any) -> Any:
        parts = self._split(data)
        for key, tag in self._head.items():
            if key in parts and (got := msgspec.msgpack.decode(parts[key])) != tag:
                raise Mismatch(f"Invalid value {got!r:.60} for the tag")
        values = {field.name: field.decode(parts.get(field.key)) for field in self._fields}
        if self._cls is dict:
            return {self._names[key]: values[self._names[key]] for key in parts if key in self._names}
        value = self._build(values)
        # The hook must run, as it may set other attributes, but the sender's hook has already converted the fields.
        for field in self._fields if self._undoes_hook else ():
            if field.key in parts:
                sent = field.decode(parts[field.key])  # the hook may have changed the first copy in place
                if _is_other_value(getattr(value, field.name, UNSET), sent):
                    set_field(value, field.name, sent)
        return value

    def _split(self, data: Any) -> dict[str, Raw]:
        if self._is_array:
            items = _split_array(data)
            if self._is_strict and len(items) > len(self._keys):
                raise Mismatch(f"Expected `array` of at most length {len(self._keys)}")
            return dict(zip(self._keys, items, strict=False))
        parts = _split_map(data)
        if TYPE_KEY in parts and TYPE_KEY not in self._keys:  # the annotation was a union
            if (name := _decode_text(parts[TYPE_KEY])) != self.name:
                raise Mismatch(f"Expected `{self.name}`, got `{name:.60}`")
            parts = _split_map(parts.get("value", _NIL))
        if self._is_strict and (unknown := parts.keys() - self._keys):
            raise Mismatch(f"Object contains unknown field `{min(unknown):.60}`")
        return parts


def _finish_fields(
    steps: Sequence[tuple[_Field, Callable[[Any], Any] | None]], values: dict[str, Any]
) -> list[str]:
    """Replace the drafts of an object's fields by their values. Return the names of the fields that the data lacks."""
    missing = []
    for field, finish in steps:
        if (draft := values[field.name]) is UNSET:
            values[field.name] = field.decode(None)
            missing.append(field.name)
        elif finish is not None:
            values[field.name] = finish(draft)
    return missing


class _Model(_Record):
    def __init__(self, node: ModelType, use: Use) -> None:
        super().__init__(node, use := use._replace(is_in_model=True))
        self._private = [_Field(field, field.name, use) for field in node.private]
        self._extra = None if node.extra is None else codec_of(node.extra, use)
        self._new, self._field_names = self._cls.__new__, frozenset(self._by_name)
        # Like `vars`, but without the hook by which a state notices that the user's code reads `__dict__`.
        first = next(base for base in reversed(self._cls.__mro__) if "__dict__" in vars(base))
        self._members_of = vars(first)["__dict__"].__get__
        self._has_post_init = bool(self._cls.__pydantic_post_init__)
        self._has_usual_state = has_usual_state(self._cls)

    def plain(self, value: Any) -> Any:
        if type(value) is self._cls:
            values = self._members_of(value)  # an attribute of a deprecated field would warn
        elif self.use.takes_fields and not isinstance(value, self._cls):
            return self._plain_fields({"root": value} if is_root_model(self._cls) else self._fields_in(value))
        else:
            self._check_other_class(value)
            values = vars(value)
        data = self._plain_declared(values)
        if len(values) > len(data) or self._has_post_init:
            names = {*values, *(getattr(value, "__pydantic_private__", None) or ())}
            names -= {*self._by_name, *self._cls.__private_attributes__}
            if not self.use.is_result and (
                lost := [name for name in names if not hasattr(type(value), name)]
            ):
                raise Mismatch(f"The attribute `{min(lost)}` would be dropped: annotate it in {self.name}")
        given = getattr(value, "__pydantic_fields_set__", self._field_names)
        if not self._field_names.issubset(given) and (
            unset := [key for key in data if self._names[key] not in given]
        ):
            data[UNSET_KEY] = unset
        for field in self._private:
            if (item := getattr(value, field.name, UNSET)) is not UNSET:
                data[field.key] = field.plain(item)
        if self._extra is not None and (extra := getattr(value, "model_extra", None)):
            data[EXTRA_KEY] = self._extra.plain(extra)
        return data

    @cached_property
    def _plain_declared(self) -> Callable[[Any], dict[str, Any]]:
        return _fields_encoder(self._fields, {}, "source.get({name}, absent)", _ABSENT)

    def _plain_fields(self, given: Mapping[str, Any]) -> Any:
        if self._has_post_init:  # decoding does not run that hook
            raise Mismatch(
                f"Expected `{self.name}`, whose private attributes or `model_post_init` need its constructor"
            )
        if self._extra is None:
            return super()._plain_fields(given)
        known = {field.name for field in self._fields}
        data = super()._plain_fields({name: item for name, item in given.items() if name in known})
        return data | {
            EXTRA_KEY: self._extra.plain({name: item for name, item in given.items() if name not in known})
        }

    def _make_draft(self) -> _Draft | None:
        if self._private or self._extra is not None:
            return None
        steps, names, build = self._draft_steps(), self._field_names, self._build_model
        if not steps:
            struct = self._draft_struct()
            return struct and _Draft(struct, lambda draft: build(asdict(draft), OrderedSet(names)))
        inexact = [field for field in self._fields if field.has_inexact_default]
        name_of = self._names.get

        def finish(draft: Any) -> Any:
            values, given = asdict(draft), OrderedSet(names)
            if unset := values.pop(_UNSET_FIELD):
                for field in inexact:
                    if field.key in unset and field.is_plain_default(values[field.name]):
                        values[field.name] = UNSET
                given.difference_update(map(name_of, unset))
            if missing := _finish_fields(steps, values):
                given.difference_update(missing)
            return build(values, given)

        struct = self._draft_struct((_UNSET_FIELD, list[str], None))
        return struct and _Draft(struct, finish)

    def _decode_parts(self, data: Any) -> Any:
        parts = self._split(data)
        unset = _decode_names(parts[UNSET_KEY]) if UNSET_KEY in parts else ()
        values, given = {}, OrderedSet[str]()
        for field in self._fields:
            part = parts.get(field.key)
            if field.key in unset and field.is_plain_default(part):
                part = None
            values[field.name] = field.decode(part)
            if part is not None and field.key not in unset:
                given.add(field.name)
        extra: Any = self._extra and (self._extra.decode(parts[EXTRA_KEY]) if EXTRA_KEY in parts else {})
        given.update(extra or ())
        private = {field.name: field.decode(parts.get(field.key)) for field in self._private}
        present = {name: item for name, item in private.items() if item is not UNSET} if private else None
        return self._build_model(values, given, extra, present)

    def _build_model(
        self, values: dict[str, Any], given: set[str], extra: Any = None, private: Any = None
    ) -> Any:
        """Build a model as unpickling does. `model_construct` would run `model_post_init` again."""
        model = self._new(self._cls)
        if self._has_usual_state:  # `BaseModel.__setstate__` does the same, at twice the cost
            _set_attribute(model, "__pydantic_fields_set__", given)
            _set_attribute(model, "__pydantic_extra__", extra)
            _set_attribute(model, "__pydantic_private__", private)
            _set_attribute(model, "__dict__", values)
        else:
            model.__setstate__(
                {
                    "__dict__": values,
                    "__pydantic_fields_set__": given,
                    "__pydantic_extra__": extra,
                    "__pydantic_private__": private,
                }
            )
        return model


def _has_hook(node: shapes.Type) -> bool:
    """Return whether a type is a class with a post-init hook, which may change its fields."""
    if not isinstance(node, shapes.StructType | shapes.DataclassType):
        return False
    cls = classes_of(node)[0]
    return hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__")


def _runs_user_code(node: shapes.Type) -> bool:
    """Return whether decoding a type may call a conversion, hook, validator or default factory of the user."""
    fields = (*getattr(node, "fields", ()), *getattr(node, "private", ()))
    factories = (field.default_factory for field in fields if field.default_factory is not NODEFAULT)
    if not all(isinstance(each, CallerDefault) or is_constant_factory(each) for each in factories):
        return True
    cls: Any = getattr(node, "cls", None)
    cls = get_origin(cls) or cls
    if isinstance(node, Converted) or _has_hook(node) or hasattr(cls, "__attrs_pre_init__"):
        return True
    if any(field.validator for field in getattr(cls, "__attrs_attrs__", ())):
        return True
    if not isinstance(node, ModelType):
        return any(map(_runs_user_code, children(node)))
    parts = [field.type for field in fields] + ([] if node.extra is None else [node.extra])
    return not is_of_pydantic(cls.__setstate__) or any(map(_runs_user_code, parts))


def _is_other_value(held: Any, sent: Any) -> bool:
    """Return whether a hook has changed a field's content. It may also restore a type or zone that encoding drops."""
    with suppress(*_ERRORS):
        if encode(held) == encode(sent):
            return False
    return bool(held != sent)


def build_dataclass(cls: Any, values: Mapping[str, Any]) -> Any:
    """Build a dataclass or attrs instance from all its fields as msgspec does: with its hooks, without `__init__`."""
    value = object.__new__(cls)
    if hasattr(cls, "__attrs_pre_init__"):
        value.__attrs_pre_init__()
    for name, item in values.items():
        object.__setattr__(value, name, item)
    run_init_hooks(value)
    return value


def run_init_hooks(value: Any) -> None:
    """Run what decoding runs on a new object: the validators of attrs, and then the post-init hook."""
    cls = type(value)
    for field in getattr(cls, "__attrs_attrs__", ()):
        if field.validator is not None:
            field.validator(value, field, getattr(value, field.name))
    if hook := getattr(
        cls, "__attrs_post_init__" if hasattr(cls, "__attrs_attrs__") else "__post_init__", None
    ):
        hook(value)


def without_unset_fields(body: bytes) -> bytes:
    """Return an encoded call without the generated defaults of its models: what the caller has really given."""

    def given(value: Any) -> Any:
        if isinstance(value, dict):
            # A container may have been filled in place, which pydantic does not notice.
            unset = {
                name for name in value.get(UNSET_KEY, ()) if not isinstance(value.get(name), list | dict)
            }
            return {key: given(item) for key, item in value.items() if key not in unset}
        return list(map(given, value)) if isinstance(value, list) else value

    if _ENCODED_UNSET_KEY in body:
        with suppress(*_ERRORS, RecursionError):
            return encode(given(msgspec.msgpack.decode(body)))
    return body


def map_head(count: int) -> bytes:
    """Return the MessagePack header of a map with `count` pairs."""
    return _container_head(count, 0x80, 0xDE)


def array_head(count: int) -> bytes:
    """Return the MessagePack header of an array with `count` items."""
    return _container_head(count, 0x90, 0xDC)


def _container_head(count: int, short: int, medium: int) -> bytes:
    if count < 16:
        return bytes((short | count,))
    return struct.pack(">BH", medium, count) if count < 1 << 16 else struct.pack(">BI", medium + 1, count)


def _map_items(
    functions: Sequence[Callable[[Any], Any]], items: Iterable[Any], per_index: int = 1
) -> list[Any]:
    """Apply the functions to the items in rotation, and add the item's index to an error."""
    results: list[Any] = []
    try:
        for function, item in zip(cycle(functions), items):
            results.append(None if item is None else function(item))
    except _ERRORS as error:
        raise Mismatch.at(len(results) // per_index, error) from None
    return results


_WIRE: Mapping[int, type] = {
    **dict.fromkeys((*range(0x80), *range(0xCC, 0xD4), *range(0xE0, 0x100)), int),
    **dict.fromkeys((*range(0x80, 0x90), 0xDE, 0xDF), dict),
    **dict.fromkeys((*range(0x90, 0xA0), 0xDC, 0xDD), list),
    **dict.fromkeys((0xC4, 0xC5, 0xC6), bytes),
    0xC0: type(None), 0xC2: bool, 0xC3: bool, 0xCA: float, 0xCB: float,
}  # fmt: skip


def _wire_of(data: Any) -> type:
    """Return the class of encoded data, by its first byte. A timestamp counts as a string, like other datetimes."""
    return _WIRE.get(memoryview(data)[0], str) if len(data) else str


def _name_of(node: shapes.Type) -> str:
    """Return a type's name, such as `list[Cat]`. Wrappers store these names, so no release may change them."""
    match node := unwrapped(node):
        case shapes.UnionType():
            return " | ".join(sorted(map(_name_of, node.types)))
        case shapes.CollectionType() | shapes.TupleType() | shapes.DictType():
            return f"{classes_of(node)[0].__name__}[{', '.join(map(_name_of, children(node)))}]"
        case JsonType():
            return "Any"
        case shapes.LiteralType():
            return "Literal"
        case _:
            cls = getattr(node, "cls", classes_of(node)[0])
            return (get_origin(cls) or cls).__name__
