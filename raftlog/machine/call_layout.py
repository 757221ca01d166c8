"""`Layout` describes how a class encodes a value, and `compare` says how a class with another layout can read it.

Decoders skip the fields that they do not know, so decoding cannot show that a value would lose a part. Two layouts can.

A *path* names a place in a call: `pay/1.currency` is the field `currency` of the first argument of `pay`. Containers
and unions add no step. A place that is encoded by position also has a path with its name, such as `pay/2=note`.
The paths in an *output* begin with `pay/result` for a result, `pay/Short` for an error, and `/Paid` for an event.

An *outline* is a layout that says only which fields have defaults, and has no limits. It serves for outputs, which
nothing rewrites.
"""

import copy
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum, IntEnum, auto
from functools import partial
from itertools import chain, cycle, repeat
from typing import Any, NamedTuple

import msgspec
from msgspec import NODEFAULT, UNSET, Raw
from msgspec import inspect as shapes
from msgspec.msgpack import encode

from raftlog.machine.errors import TAG_FIELD
from raftlog.machine.saving.plain_data import split_map
from raftlog.machine.values.codec import (
    ARGUMENTS,
    ARGUMENTS_IN_UTC,
    EXTRA_KEY,
    TYPE_KEY,
    UNSET_KEY,
    UnionCodec,
    array_head,
    codec_of,
    conversion_in,
    map_head,
)
from raftlog.machine.values.conversions import conversion_of, function_in
from raftlog.machine.values.models import is_constant_factory
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    CallerDefault,
    MixedUnion,
    ModelType,
    children,
    unwrapped,
)
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.machine.values.type_tree import has_renamed_keys

_split_array = msgspec.msgpack.Decoder(list[Raw]).decode
_decode_names = msgspec.msgpack.Decoder(list[str]).decode
_WRAPPER_START = map_head(2) + encode(TYPE_KEY)
_OPTIONAL = (b"",)
"""Stands for any default in an outline."""
_CLOSED = "closed"
"""The only rule in an outline: the decoder rejects a field that it does not know."""
_READ_AS = {
    "int": ("float", "Decimal"),
    "float": ("Decimal",),
    "bytes": ("bytearray",),
    "bytearray": ("bytes",),
    **dict.fromkeys(("date", "time", "timedelta", "UUID", "Decimal"), ("str",)),
    **dict.fromkeys(("bool", "str", "datetime", "NoneType"), ()),
}
"""For each built-in scalar, the other scalars that decode all its values."""


class Form(IntEnum):
    """How the values of a type are encoded."""

    VALUE = 0
    """A scalar or any JSON value, of which decoding skips nothing."""
    NAMED = 1
    """A map of fields."""
    MODEL = 2
    """A map of fields, with the further keys of a pydantic model."""
    POSITIONAL = 3
    """An array of fields, or a tuple of fixed length."""
    ITEMS = 4
    DICT = 5


class Part(msgspec.Struct, frozen=True, array_like=True):
    """A field or parameter, or the items, keys or values of a container."""

    name: str
    alternatives: tuple[Layout, ...]
    defaults: tuple[bytes, ...] = ()
    """The encodings of the default, which depend on the enclosing types. Empty if there is no constant default."""


class Layout(msgspec.Struct, frozen=True, array_like=True):
    """The encoding of one type that is not a union. A whole call is `POSITIONAL`, and its tag is the method's name."""

    form: Form
    name: str = ""
    """The type's name in a union's wrapper."""
    is_wrapped: bool = False
    parts: tuple[Part, ...] = ()
    tag: str | int | None = None
    tag_field: str = ""
    rules: str = ""
    """The members of an enum, or the limits of a value. Only the decoder applies them."""


class UnknownPart(ValueError):
    """A call uses a part that the receiving class lacks. The message names the part, such as `payment.currency`."""


class Conversion(NamedTuple):
    """How a reader gets the values of a writer with another layout."""

    convert: Callable[[bytes], bytes]
    """Rewrites a value so that it means the same to the reader. Raises UnknownPart if this value has no such form."""
    reason: str
    """Why the reader must not decode the writer's bytes as they are, or "". A reason names a field."""
    is_rearranged: bool = False
    """Whether a field may have a new name, position or type, so that one side cannot read the other's values."""
    is_reordered: bool = False
    """Whether a field has a new position, so that a value may not show which of the two layouts it has."""


def compare(writer: Part, reader: Part, path: str, removed: Collection[str] = ()) -> Conversion:
    """Compare two layouts of the values at `path`. `removed` has the paths that deployments have dropped.

    - A default fills only a field that the writer never had, so not a field that is in `removed`.
    - If each side has a field that the other side lacks, that may be a rename, and nothing is dropped or filled.
    - Only a reader with the same `ConvertedFrom` reads a converted value.
    - Otherwise the reader may skip what the writer has added. `convert` is stricter, because a command would store
      what is left: it leaves out only a field that is in `removed`, or that has the writer's default.

    `convert` also adds a default that the writer has omitted, if the reader has another default. Values that do not
    decode stay as they are. An outline has too little for `convert`.
    """
    gaps = dict[_Gap, str]()
    for gap, place, label in _gaps(writer, reader, path, writer.name):
        gaps.setdefault(_Gap.DROPPED if gap is _Gap.OPTIONAL and place in removed else gap, label)
    surplus = gaps.get(_Gap.SURPLUS)
    lacking = gaps.get(_Gap.OPTIONAL) or gaps.get(_Gap.REQUIRED) or gaps.get(_Gap.DROPPED)
    is_replaced = bool(surplus and lacking)
    if _Gap.CONVERTED in gaps:
        reason = f"`{gaps[_Gap.CONVERTED]}` has a new type, which nothing converts back"
    elif is_replaced:
        reason = f"`{surplus}` has no place, and `{lacking}` would get no value (a rename needs RenamedFrom)"
    elif lacking := gaps.get(_Gap.DROPPED) or gaps.get(_Gap.REQUIRED):
        reason = f"`{lacking}` would get no value"
    else:
        reason = f"`{gaps[_Gap.MOVED]}` has another position" if _Gap.MOVED in gaps else ""
    fitting = _Fitting(() if is_replaced else removed)
    return Conversion(
        partial(fitting.whole, own=writer, accepted=reader, path=path),
        reason,
        is_replaced or _Gap.MOVED in gaps or _Gap.CONVERTED in gaps,
        _Gap.MOVED in gaps,
    )


def compare_calls(writer: Layout, reader: Layout, removed: Collection[str]) -> Conversion:
    """Compare two layouts of a whole call. The reader's name for the method begins the paths."""
    return compare(Part("", (writer,)), Part("", (reader,)), str(reader.tag), removed)


def why_misread(data: bytes, reasons: Sequence[tuple[Part, str]]) -> str:
    """Return the reason that applies to a value which one of several writers has encoded, or "".

    `reasons` has each writer with its reason from `compare`. The value counts as that of the writer whose fields it
    matches best. A value that matches a harmless writer as well, such as an empty list, is harmless.
    """
    if len({reason for _, reason in reasons}) == 1:
        return reasons[0][1]
    distances = ((sum(1 for _ in _gaps_within(data, writer, "")), reason) for writer, reason in reasons)
    return min(distances, default=(0, ""))[1]


def why_undecodable(writer: Part, reader: Part) -> str:
    """Return which field of a writer's outline the reader would fail to decode, or "".

    That is a field with another type, or a field that a closed object lacks. A further member of a union or an enum
    does not count, because the reader may never get such a value.
    """
    labels = (label for gap, _, label in _gaps(writer, reader, "", writer.name) if gap is _Gap.UNDECODABLE)
    return next((f"`{label}` would not decode" for label in labels), "")


def outline_of(node: shapes.Type, name: str) -> Part:
    """Return the outline of any type. `name` is the value's name for people."""
    return Part(name, _alternatives(node, is_outline=True))


def layout_of(node: shapes.Type, *, is_outline: bool = False) -> Layout:
    """Return the layout of a type that is not a union."""
    part_of = _outlined_part if is_outline else _part_of
    alternatives = partial(_alternatives, is_outline=is_outline)
    node = unwrapped(node)
    name = codec_of(node, ARGUMENTS).name
    limits = " ".join(
        f"{limit}={value}"
        for limit in ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")
        if not is_outline and (value := getattr(node, limit, None)) is not None
    )
    if isinstance(node, OBJECT_TYPES):
        is_array = isinstance(node, shapes.NamedTupleType) or getattr(node, "array_like", False)
        form, parts = Form.POSITIONAL if is_array else Form.NAMED, [*map(part_of, node.fields)]
        if isinstance(node, ModelType):
            form = Form.MODEL
            parts += map(part_of, node.private)
            if node.extra:
                parts.append(Part(EXTRA_KEY, alternatives(node.extra), _OPTIONAL if is_outline else ()))
        tag, field = getattr(node, "tag", None), getattr(node, "tag_field", None) or ""
        # The signatures of calls are hashes of layouts, in which a call's tag has msgspec's default name.
        layout = Layout(form, name, False, tuple(parts), tag, "type" if field == TAG_FIELD else field)
        is_closed = isinstance(node, shapes.NamedTupleType) or getattr(node, "forbid_unknown_fields", False)
        return msgspec.structs.replace(layout, rules=_CLOSED) if is_outline and is_closed else layout
    for kind, form in (
        (shapes.TupleType, Form.POSITIONAL),
        (shapes.CollectionType, Form.ITEMS),
        (shapes.DictType, Form.DICT),
    ):
        if isinstance(node, kind):
            inner = tuple(Part("", alternatives(child)) for child in children(node))
            return Layout(form, name, parts=inner, rules=limits)
    if is_outline:
        return Layout(Form.VALUE, name)
    members: Iterable[Any] = node.cls if isinstance(node, shapes.EnumType) else getattr(node, "values", ())
    values = sorted(repr(getattr(member, "value", member)) for member in members)
    return Layout(Form.VALUE, name, rules=limits or " ".join(values))


def _alternatives(node: shapes.Type, *, is_outline: bool = False) -> tuple[Layout, ...]:
    if (converted := conversion_of(node)) is not None:
        content = layout_of(converted.wrapped, is_outline=is_outline)
        new = msgspec.structs.replace(content, is_wrapped=True)
        return *_alternatives(converted.former, is_outline=is_outline), new
    if not isinstance(node := unwrapped(node), shapes.UnionType):
        return (layout_of(node, is_outline=is_outline),)
    union = UnionCodec(node, ARGUMENTS)
    wrapped = union.wrapped if isinstance(node, MixedUnion) else ()
    return tuple(
        msgspec.structs.replace(layout, is_wrapped=layout.is_wrapped or codec in wrapped)
        for part, codec in zip(node.types, union.alternatives, strict=True)
        for layout in _alternatives(part, is_outline=is_outline)
    )


def _outlined_part(field: shapes.Field) -> Part:
    defaults = () if field.required else _OPTIONAL
    return Part(field.encode_name, _alternatives(field.type, is_outline=True), defaults)


def _part_of(field: shapes.Field) -> Part:
    encodings = dict[bytes, None]()
    if (default := _constant_default(field)) is not NODEFAULT and default is not UNSET:
        uses = ARGUMENTS_IN_UTC, ARGUMENTS._replace(is_in_model=True)
        encoders: list[Callable[[Any], bytes]] = [*(codec_of(field.type, use).encode for use in uses)]
        like_msgspec = ARGUMENTS_IN_UTC._replace(is_like_msgspec=True)
        encoders.append(codec_of(field.type, like_msgspec).encode if has_renamed_keys(field.type) else encode)
        for encoder in encoders:
            with suppress(*USER_ERRORS):  # a sentinel object has no encoding, and msgspec knows no models
                encodings[encoder(default)] = None
            if isinstance(default, set | frozenset):  # msgspec's order differs between processes
                break
    return Part(field.encode_name, _alternatives(field.type), tuple(encodings))


def _constant_default(field: shapes.Field) -> Any:
    """Return a field's default, or NODEFAULT. A factory such as `uuid4` gives each call a value that may matter."""
    if (factory := field.default_factory) is NODEFAULT:
        return field.default
    is_copy = isinstance(factory, partial) and factory.func is copy.deepcopy
    if isinstance(factory, CallerDefault) or not (
        is_copy or is_constant_factory(factory) or _has_constant_fields(factory, field.type)
    ):
        return NODEFAULT
    try:
        return factory()
    except USER_ERRORS:
        return NODEFAULT


def _has_constant_fields(factory: object, node: shapes.Type) -> bool:
    """Return whether a factory is the field's own class, as in `default_factory=Options`, and has no varying field."""
    node = unwrapped(node)
    return (
        isinstance(node, OBJECT_TYPES)
        and factory is node.cls
        and all(_constant_default(field) is not NODEFAULT for field in node.fields)
    )


def paths_in(layout: Layout, path: str) -> Iterator[str]:
    """Yield the paths of all fields within the layout at `path`."""
    for position, part in enumerate(layout.parts, layout.tag is not None):
        inner = path
        if layout.form is Form.POSITIONAL:
            yield (inner := f"{path}/{position}")
            yield f"{inner}={part.name}"
        elif layout.form in (Form.NAMED, Form.MODEL):
            yield (inner := f"{path}.{part.name}")
        for alternative in part.alternatives:
            yield from paths_in(alternative, inner)


def has_fields(part: Part) -> bool:
    """Return whether the values of a part may hold an object."""
    return any(
        layout.form is Form.NAMED or any(inner.name or has_fields(inner) for inner in layout.parts)
        for layout in part.alternatives
    )


class _Gap(Enum):
    """How a field differs between a writer and a reader."""

    SURPLUS = auto()
    """Only the writer has the field. Only the reader has it in the next three cases."""
    OPTIONAL = auto()
    REQUIRED = auto()
    DROPPED = auto()
    UNDECODABLE = auto()
    MOVED = auto()
    RETYPED = auto()
    CONVERTED = auto()
    """The writer has a `ConvertedFrom` that the reader lacks."""


def _gaps(writer: Part, reader: Part, path: str, label: str) -> Iterator[tuple[_Gap, str, str]]:
    """Yield the differences between two layouts, each with its path and the same place for people."""
    if conversions := [each for each in writer.alternatives if function_in(each.name)]:
        # The writer only reads the former types.
        writer = msgspec.structs.replace(writer, alternatives=(conversions[-1],))
        if all(each.name != conversions[-1].name for each in reader.alternatives):
            yield _Gap.CONVERTED, path, label
            return
    values = [own for own in writer.alternatives if own.name != "NoneType"]
    if values and not any(_may_decode(other, own) for own in values for other in reader.alternatives):
        yield _Gap.UNDECODABLE, path, label
    for own in writer.alternatives if writer.alternatives != reader.alternatives else ():
        if (other := _counterpart(own, writer, reader)) is None:
            continue
        if own.form in (Form.ITEMS, Form.DICT):
            for part, target in zip(own.parts, other.parts, strict=False):
                yield from _gaps(part, target, path, label)
            continue
        is_array = own.form is Form.POSITIONAL
        positions = {part.name: at for at, part in enumerate(own.parts)}
        sources = (
            _sources(own.parts, other.parts)
            if is_array
            else [positions.get(each.name) for each in other.parts]
        )
        for at, (source, target) in enumerate(zip(sources, other.parts, strict=True)):
            place, inner = _path_of(other, at, path), _within(label, target, at)
            if source is None or source >= len(own.parts):
                yield _Gap.OPTIONAL if target.defaults else _Gap.REQUIRED, place, inner
                continue
            if is_array and source != at:
                yield _Gap.MOVED, place, inner
            yield from _gaps(own.parts[source], target, place, inner)
        for at, part in enumerate(own.parts):
            if at not in sources:
                yield _Gap.SURPLUS, _path_of(own, at, path), _within(label, part, at)
                if other.rules == _CLOSED:
                    yield _Gap.UNDECODABLE, _path_of(own, at, path), _within(label, part, at)


def _may_decode(reader: Layout, writer: Layout) -> bool:
    """Return whether one type may decode the values of another. An outline lacks the values of enums and literals."""
    if "Any" in (reader.name, writer.name):
        return True
    reads, writes = (Form.NAMED if each.form is Form.MODEL else each.form for each in (reader, writer))
    if (reads, writes) in ((Form.ITEMS, Form.POSITIONAL), (Form.DICT, Form.NAMED)):
        return not any(why_undecodable(part, reader.parts[-1]) for part in writer.parts if reader.parts)
    if reads is not Form.VALUE or writes is not Form.VALUE:
        return reads is writes
    if reader.name in _READ_AS and writer.name in _READ_AS:
        return reader.name in (writer.name, *_READ_AS[writer.name])
    return reader.name != "NoneType"


def _counterpart(own: Layout, writer: Part, reader: Part) -> Layout | None:
    """Return the reader's alternative that decodes the writer's alternative `own`, if both have parts alike."""
    forms = (Form.NAMED, Form.MODEL) if own.form in (Form.NAMED, Form.MODEL) else (own.form,)
    candidates = [each for each in reader.alternatives if each.form in forms]
    same = (each for each in candidates if each.name == own.name or each.tag == own.tag is not None)
    names = {each.name for each in writer.alternatives}
    renamed = (each for each in candidates if each.name not in names and not function_in(each.name))
    return next(chain(same, renamed), None)


def _path_of(layout: Layout, position: int, path: str) -> str:
    if layout.form is Form.POSITIONAL:
        return f"{path}/{position + (layout.tag is not None)}"
    return f"{path}.{layout.parts[position].name}"


def ignored_fields(data: bytes, layout: Layout, path: str) -> Iterator[str]:
    """Yield the paths of the fields in an encoded value that decoding would skip."""
    return (place for gap, place in _gaps_in(data, layout, path) if gap is _Gap.SURPLUS)


def _gaps_within(data: bytes, part: Part, path: str) -> Iterator[tuple[_Gap, str]]:
    layout, content = _type_of(data, part.alternatives)
    if (not layout.name and (_is_map(content) or _is_array(content))) or conversion_in(content):
        yield _Gap.RETYPED, path
    yield from _gaps_in(content, layout, path)


def _gaps_in(data: bytes, layout: Layout, path: str) -> Iterator[tuple[_Gap, str]]:
    """Yield the differences between an encoded value, as the writer, and a layout."""
    if layout.form in (Form.ITEMS, Form.DICT):
        if any(map(has_fields, layout.parts)):
            items = _split_array(data) if layout.form is Form.ITEMS else split_map(data) or []
            for item, part in zip(items, cycle(layout.parts)):
                yield from _gaps_within(bytes(item), part, path)
        return
    if layout.form is Form.POSITIONAL and _is_array(data):
        first = int(layout.tag is not None)
        sent = {f"{path}/{at}": item for at, item in enumerate(_split_array(data)[first:], first)}
    elif layout.form in (Form.NAMED, Form.MODEL):
        items = split_map(data) or []
        fields = zip(map(msgspec.msgpack.decode, items[::2]), items[1::2], strict=True)
        sent = {f"{path}.{name}": item for name, item in fields if name not in (layout.tag_field, UNSET_KEY)}
    else:
        return
    for at, part in enumerate(layout.parts):
        if (place := _path_of(layout, at, path)) in sent:
            yield from _gaps_within(bytes(sent.pop(place)), part, place)
        else:
            yield _Gap.OPTIONAL, place
    yield from zip(repeat(_Gap.SURPLUS), sent)


class _Fitting:
    """Walks encoded data along two layouts. `path` is for comparisons, and `label` is the same place for people."""

    def __init__(self, removed: Collection[str]) -> None:
        self._removed = removed

    def whole(self, data: bytes, *, own: Part, accepted: Part, path: str) -> bytes:
        match own.alternatives, accepted.alternatives:
            # The tag of a call may be another name of the method.
            case [Layout(Form.POSITIONAL) as call], [Layout(Form.POSITIONAL) as other] if not own.name:
                is_same = (call.tag, call.parts) == (other.tag, other.parts)
                return data if is_same else self.array(data, call, other, path, "")
        return self.value(data, own, accepted, path, own.name)

    def value(self, data: bytes, own: Part | None, accepted: Part, path: str, label: str) -> bytes:
        if own is not None and own.alternatives == accepted.alternatives:
            return data
        # Find the value's type in the caller's class, and the type that the other class would decode it as.
        own_types = () if own is None else own.alternatives
        sent, content = _type_of(data, own_types)
        candidates = _candidates(content, accepted.alternatives)
        same = (each for each in candidates if each.name == sent.name or each.tag == sent.tag is not None)
        if (target := next(same, None)) is None:
            if function_in(sent.name):
                raise UnknownPart(f"the new type of `{label}`")
            candidates = [each for each in candidates if not function_in(each.name)]
            if sent.is_wrapped or (sent.tag is not None and _has_rival(sent, own_types)):
                raise UnknownPart(
                    f"{sent.name} in `{label}`"
                )  # another member would read the value as its own
            if not candidates or candidates[0].form is Form.VALUE:
                return data
            target = candidates[0]  # the class has another name
        content = self._content(content, sent, target, path, label)
        return encode({TYPE_KEY: target.name, "value": Raw(content)}) if target.is_wrapped else content

    def _content(self, data: bytes, own: Layout, accepted: Layout, path: str, label: str) -> bytes:
        if accepted.form in (Form.NAMED, Form.MODEL) and _is_map(data):
            return self._map(data, own, accepted, path, label)
        if accepted.form is Form.POSITIONAL and _is_array(data):
            return self.array(data, own, accepted, path, label)
        if accepted.form is Form.ITEMS and _is_array(data):
            items = _split_array(data)
            head = array_head(len(items))
        elif accepted.form is Form.DICT and _is_map(data):
            items = split_map(data) or []
            head = map_head(len(items) // 2)
        else:
            return data
        parts = zip(items, cycle(own.parts if own.form is accepted.form else [None]), cycle(accepted.parts))
        return head + b"".join(
            self.value(bytes(item), part, target, path, label) for item, part, target in parts
        )

    def array(self, data: bytes, own: Layout, accepted: Layout, path: str, label: str) -> bytes:
        items = [*map(bytes, _split_array(data))][own.tag is not None :]
        parts = own.parts if own.form is Form.POSITIONAL else ()
        sources, first = _sources(parts, accepted.parts), int(accepted.tag is not None)
        for at, item in enumerate(items):
            if at not in sources:
                part = parts[at] if at < len(parts) else Part("", ())
                self._check_unused(item, part, f"{path}/{at + first}={part.name}", _within(label, part, at))
        kept: list[bytes | None] = []
        for at, (source, target) in enumerate(zip(sources, accepted.parts, strict=True)):
            part = parts[source] if source is not None and source < len(parts) else Part("", ())
            if source is not None and source < len(items):
                place = f"{path}/{at + first}"
                kept.append(self.value(items[source], part, target, place, _within(label, part, source)))
            else:
                kept.append(part.defaults[0] if _has_other_default(part, target) else None)
        # Only the last fields can be left to the decoder's defaults.
        while kept and kept[-1] is None:
            kept.pop()
        filled = [encode(accepted.tag)] * first
        for given, target in zip(kept, accepted.parts, strict=False):
            if given is None and not target.defaults:
                raise UnknownPart(f"a call without `{_within(label, target, len(filled))}`")
            filled.append(given or target.defaults[0])
        return array_head(len(filled)) + b"".join(filled)

    def _map(self, data: bytes, own: Layout, accepted: Layout, path: str, label: str) -> bytes:
        items = split_map(data) or []
        try:
            sent = dict(zip(_decode_names(encode(items[::2])), map(bytes, items[1::2]), strict=True))
        except ValueError:  # the keys are no names, so the decoder rejects the map
            return data
        is_object = own.form in (Form.NAMED, Form.MODEL)
        own_parts = {part.name: part for part in own.parts} if is_object else {}
        known = {part.name: part for part in accepted.parts}
        unset = _decode_names(sent.pop(UNSET_KEY)) if own.form is Form.MODEL and UNSET_KEY in sent else []
        if own.tag is not None and own.tag_field != accepted.tag_field and own.tag_field not in known:
            sent.pop(own.tag_field, None)
        for name, part in own_parts.items():
            if name not in sent and name in known and _has_other_default(part, known[name]):
                sent[name] = part.defaults[0]
        kept = dict[str, Any]()
        for name, item in sent.items():
            place, inner = f"{path}.{name}", f"{label}.{name}"
            if name in known:
                kept[name] = Raw(self.value(item, own_parts.get(name), known[name], place, inner))
            elif accepted.tag is not None and name == accepted.tag_field:
                kept[name] = Raw(item)
            # pydantic does not notice that a caller has filled a container in place.
            elif name not in unset or _is_map(item) or _is_array(item):
                self._check_unused(item, own_parts.get(name), place, inner)
        if accepted.form is Form.MODEL and (unset := [name for name in unset if name in known]):
            kept[UNSET_KEY] = unset
        return encode(kept)

    def _check_unused(self, data: bytes, part: Part | None, path: str, label: str) -> None:
        if (part is None or data not in part.defaults) and path not in self._removed:
            raise UnknownPart(f"`{label}`")


def _sources(own: Sequence[Part], accepted: Sequence[Part]) -> list[int | None]:
    """Return the caller's position for each accepted field. Unless a name has moved, another name is a rename."""
    positions = {part.name: at for at, part in enumerate(own) if part.name}
    if all(positions.get(part.name, at) == at for at, part in enumerate(accepted)):
        return [*range(len(accepted))]
    return [positions.get(part.name) for part in accepted]


def _within(label: str, part: Part, position: int) -> str:
    return f"{label}.{part.name or position}".lstrip(".")


def _type_of(data: bytes, alternatives: Sequence[Layout]) -> tuple[Layout, bytes]:
    """Return the alternative that has encoded a value, and the value without its wrapper."""
    for layout in alternatives:
        if layout.is_wrapped and data.startswith(
            start := _WRAPPER_START + encode(layout.name) + encode("value")
        ):
            return layout, data[len(start) :]
    bare = [layout for layout in _candidates(data, alternatives) if not layout.is_wrapped]
    return bare[0] if len(bare) == 1 else Layout(Form.VALUE), data


def _candidates(data: bytes, alternatives: Sequence[Layout]) -> list[Layout]:
    """Return the alternatives that may decode a value, judging by its first byte and its tag."""
    if _is_map(data):
        forms: tuple[Form, ...] = Form.NAMED, Form.MODEL, Form.DICT
    else:
        forms = (Form.POSITIONAL, Form.ITEMS) if _is_array(data) else (Form.VALUE,)
    return [
        each
        for each in alternatives
        if (each.form in forms or each.name == "Any") and not _has_other_tag(data, each)
    ]


def _has_rival(layout: Layout, alternatives: Sequence[Layout]) -> bool:
    return any(each.form is layout.form and each != layout for each in alternatives)


def _has_other_tag(data: bytes, layout: Layout) -> bool:
    if layout.tag is None:
        return False
    if _is_array(data):
        return [*map(bytes, _split_array(data)[:1])] != [encode(layout.tag)]
    items = [*map(bytes, split_map(data) or ())]
    tag = dict(zip(items[::2], items[1::2], strict=True)).get(encode(layout.tag_field))
    return tag not in (None, encode(layout.tag))


def _has_other_default(own: Part, accepted: Part) -> bool:
    return bool(own.defaults) and set(own.defaults).isdisjoint(accepted.defaults)


def _is_map(data: bytes) -> bool:
    return data[0] >> 4 == 0x8 or data[0] in (0xDE, 0xDF)


def _is_array(data: bytes) -> bool:
    return data[0] >> 4 == 0x9 or data[0] in (0xDC, 0xDD)
