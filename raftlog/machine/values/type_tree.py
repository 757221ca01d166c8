"""`type_tree`: describes an annotation as `msgspec.inspect.type_info` does, also where msgspec cannot.

A *native* annotation is encoded by msgspec alone, as in every release. `codec` encodes all other supported types.
That includes a type that *fits msgspec* except for a renamed field in a map, since msgspec would write the new name.
"""

import collections.abc as abc
import dataclasses
import inspect
import ipaddress
import sys
import typing
from collections.abc import Iterator, Mapping
from enum import Enum
from functools import cache, partial
from operator import attrgetter
from pathlib import PurePath
from types import UnionType
from typing import Annotated, Any, NamedTuple, TypeVar, get_args, get_origin
from zoneinfo import ZoneInfo

import msgspec
from msgspec import NODEFAULT
from msgspec import inspect as shapes

from raftlog.machine.values import models
from raftlog.machine.values.conversions import Converted, ConvertedFrom, conversion_of, former_type
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    SET_TYPES,
    JsonType,
    MixedUnion,
    ModelType,
    PydanticClass,
    TextType,
    Validated,
    children,
    classes_of,
    has_node,
    is_positional,
    unwrapped,
    walk_type,
)
from raftlog.machine.values.renames import InvalidRename, RenamedField, RenamedFrom, marks_within, renames_in
from raftlog.util.annotations import hints_of

OPAQUE = "has no concrete type: name the exact type, or use Any for JSON values"
RECURSIVE = (
    "contains itself, so decoding could overflow the stack on one replica only: take bytes, or flatten it"
)
RECURSIVE_ALIAS = f"uses a type alias that {RECURSIVE}; for JSON values, use Any"
WIDE_LIMIT = "has a limit that no signed integer of 64 bits holds: write at most le=2**63 - 1, and at least ge=-(2**63)"
CONVERTED_KEY = "has ConvertedFrom in its keys or members, of which two might become one: write a migration"
BORROWED = "would point into the log's own bytes: use bytes"
CUSTOM = (
    "is not a type that can be encoded: use a dataclass, a pydantic model, a msgspec.Struct, a NamedTuple, a TypedDict "
    "or a class of attrs; None, bool, int, float, str, bytes, Decimal, UUID, enums, dates, times, paths, time zones "
    "and IP addresses; lists, tuples, sets, dicts and unions of these"
)

_NOT_NATIVE = (
    *SET_TYPES,
    shapes.AnyType,
    shapes.RawType,
    shapes.ExtType,
    shapes.MemoryViewType,
    shapes.CustomType,
)
_COLLECTIONS: Mapping[Any, type[shapes.CollectionType]] = {
    **dict.fromkeys((list, abc.Sequence, abc.MutableSequence, abc.Collection), shapes.ListType),
    **dict.fromkeys((set, abc.Set, abc.MutableSet), shapes.SetType),
    frozenset: shapes.FrozenSetType,
    tuple: shapes.VarTupleType,
}
_ADDRESSES: Mapping[Any, str] = {
    ipaddress.IPv4Address: "192.0.2.1", ipaddress.IPv4Network: "192.0.2.0/24", ipaddress.IPv4Interface: "192.0.2.1/24",
    ipaddress.IPv6Address: "2001:db8::1", ipaddress.IPv6Network: "2001:db8::/32",
    ipaddress.IPv6Interface: "2001:db8::1/32",
}  # fmt: skip
_REPLACEMENTS: Mapping[type, str] = {
    **{
        cls: f"{cls.__name__}, a NewType or Annotated[{cls.__name__}, ...]"
        for cls in (str, bytes, int, float)
    },
    abc.Mapping: "a dict",
    abc.Set: "a set",
    abc.Sequence: "a list",
}
_QUALIFIERS = ("Final", "Required", "NotRequired", "ReadOnly")
_MAX_CACHED_TREES = 256
_native_trees: dict[int, tuple[Any, shapes.Type]] = {}
"""Recent annotations and their trees, by identity, because equal unions may differ in the order of their parts."""


class UnsupportedType(TypeError):
    """An annotation has no safe encoding. The message continues a sentence that begins with the annotated name."""


class UnknownZone(LookupError):
    """This host lacks a time zone. A logged command must then stop the replica, since other hosts have the zone."""


def type_tree(annotation: Any) -> shapes.Type:
    """Return the tree of an annotation.

    Raises:
        UnsupportedType: values of the type cannot be encoded safely and deterministically.
    """
    native = _native_tree(annotation)
    if native is not None and "pydantic" not in sys.modules and "annotated_types" not in sys.modules:
        return native
    try:
        tree = _translate(annotation, _Scope())
    except UnsupportedType:
        if native is None:
            raise
        return native
    _prepare_names(tree)
    return tree if native is None or has_node(tree, (PydanticClass, Validated)) else native


def is_native(annotation: Any) -> bool:
    """Return whether msgspec alone encodes the values of an annotation."""
    return (tree := _native_tree(annotation)) is not None and not has_renamed_keys(tree)


def fits_msgspec(annotation: Any) -> bool:
    """Return whether an annotation would be native without its `RenamedFrom` annotations."""
    return _native_tree(annotation) is not None


def has_renamed_keys(root: shapes.Type) -> bool:
    """Return whether a type contains a renamed field that is encoded by name, and not by position."""
    return RenamedFrom.is_used and any(
        isinstance(field, RenamedField)
        for node in walk_type(root)
        if isinstance(node, OBJECT_TYPES) and not is_positional(node)
        for field in node.fields
    )


def is_table(hint: Any) -> bool:
    """Return whether an annotation is a `Table`, without importing SQLite."""
    return getattr(get_origin(hint) or hint, "_is_raftlog_table", False) is True


def without_table_alias(hint: Any) -> Any:
    """Return the `Table` that a `type` alias stands for, with all its metadata. Return any other hint as it is."""
    inner, metadata, aliases = hint, list[Any](), list[Any]()
    while not is_table(inner):
        origin = get_origin(inner) or inner
        if origin is Annotated and get_args(inner):
            inner, *more = get_args(inner)
            metadata = more + metadata
        elif type(origin).__name__ == "TypeAliasType" and origin not in aliases:
            aliases.append(origin)
            try:
                inner = _alias_value(inner)
            except NameError, TypeError:  # `type_tree` reports the alias, if it matters
                return hint
        else:
            return hint
    return Annotated[(inner, *metadata)] if metadata else inner


def _alias_value(annotation: Any) -> Any:
    alias = get_origin(annotation) or annotation
    return _substitute(alias.__value__, dict(zip(alias.__type_params__, get_args(annotation), strict=False)))


def msgspec_tree(annotation: Any) -> shapes.Type:
    """Return what `msgspec.inspect.type_info` does, from the cache if the annotation is native."""
    return _native_tree(annotation) or shapes.type_info(annotation)


def _native_tree(annotation: Any) -> shapes.Type | None:
    def is_safe(node: shapes.Type, ancestors: tuple[int, ...]) -> bool:
        if isinstance(node, _NOT_NATIVE) or id(node) in ancestors:
            return False
        return all(is_safe(child, (*ancestors, id(node))) for child in children(node))

    if (known := _native_trees.get(id(annotation))) is not None:
        return known[1]
    try:
        root = shapes.type_info(annotation)
    except TypeError, NameError, ValueError, RecursionError:
        return None
    if not is_safe(root, ()) or _has_conversion(annotation, root):
        return None
    try:
        for node in walk_type(root):
            _apply_renames(node)
    except UnsupportedType:  # `_translate` reports the mistake, with the path to its class
        return None
    _prepare_names(root)
    if len(_native_trees) >= _MAX_CACHED_TREES:
        _native_trees.clear()
    _native_trees[id(annotation)] = annotation, root
    return root


def _has_conversion(annotation: Any, root: shapes.Type) -> bool:
    """Return whether an annotation or a class in it has `ConvertedFrom`, which msgspec's tree does not show."""
    if not ConvertedFrom.is_used:
        return False
    classes = (node.cls for node in walk_type(root) if isinstance(node, OBJECT_TYPES))
    hints = (annotation, *(hint for cls in classes for hint in _hints(cls).values()))
    return any(any(marks_within(hint, ConvertedFrom)) for hint in hints)


def _apply_renames(node: shapes.Type) -> shapes.Type:
    """Give the renamed fields of an object their first names, in place. Raises UnsupportedType."""
    if not RenamedFrom.is_used or not isinstance(node, OBJECT_TYPES):
        return node
    cls = get_origin(node.cls) or node.cls
    try:
        renames = renames_of(cls)
    except InvalidRename as error:
        raise UnsupportedType(f"has a wrong rename: {cls.__name__}.{error}") from None

    def renamed(field: shapes.Field) -> shapes.Field:
        if (rename := renames.get(field.name)) is None or isinstance(field, RenamedField):
            return field
        return RenamedField(
            field.name,
            rename.names[0],
            field.type,
            field.required,
            field.default,
            field.default_factory,
            json_name=field.encode_name,
            former_json_names=() if is_converted(field.type) else rename.json_names,
        )

    if renames:
        node.fields = tuple(map(renamed, node.fields))
        if isinstance(node, shapes.TypedDictType):
            node.fields = tuple(sorted(node.fields, key=attrgetter("encode_name")))
        if isinstance(node, ModelType):
            node.private = tuple(sorted(map(renamed, node.private), key=attrgetter("encode_name")))
    return node


def is_converted(node: shapes.Type) -> bool:
    """Return whether a type has a conversion of its values or their items, as opposed to one of an object's field."""
    inner = () if isinstance(node, OBJECT_TYPES) else children(node)
    return isinstance(node, Converted) or any(map(is_converted, inner))


@cache
def renames_of(cls: Any) -> Mapping[str, RenamedFrom]:
    """Return the renames in a class with fields, by the present name. Raises InvalidRename."""
    if models.is_model(cls):
        hints = {name: models.annotation_of(info) for name, info in models.fields_of_class(cls).items()}
        private = cls.__private_attributes__
        return renames_in(hints | {name: _declared_hints(cls).get(name, Any) for name in private})
    taken = {}
    if issubclass(cls, msgspec.Struct):
        taken = dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True))
        taken |= {field: "the tag" for field in [cls.__struct_config__.tag_field] if field}
    return renames_in(_declared_hints(cls), taken)


def _prepare_names(root: shapes.Type) -> None:
    """Let msgspec decode the field names and tags of a type that are not ASCII.

    msgspec compares input with the UTF-8 form that CPython caches in each string object, and only encoding the string
    fills that cache (https://github.com/msgspec/msgspec/pull/1126). Until then, such a field silently gets its default.
    """
    for node in walk_type(root):
        if isinstance(node, OBJECT_TYPES):
            tags = getattr(node, "tag_field", None), getattr(node, "tag", None)
            msgspec.msgpack.encode([*tags, *(field.encode_name for field in node.fields)])


class _Scope(NamedTuple):
    """The surroundings of a nested annotation."""

    ancestors: tuple[Any, ...] = ()
    config: Mapping[str, Any] | None = None
    """The configuration of the enclosing pydantic class, if there is one."""

    def enter(self, owner: Any, problem: str) -> _Scope:
        if owner in self.ancestors:
            raise UnsupportedType(problem)
        return self._replace(ancestors=(*self.ancestors, owner))


def _translate(annotation: Any, scope: _Scope) -> shapes.Type:
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Annotated and arguments:
        return _annotated(annotation, scope)
    if (special := models.stand_in(annotation)) is not None:
        inner = special if isinstance(special, TextType) else _translate(special, scope)
        return Validated(inner, annotation=annotation)
    if type(origin).__name__ == "TypeAliasType":
        return _translate(_alias_value(annotation), scope.enter(annotation, RECURSIVE_ALIAS))
    if arguments and getattr(origin, "_name", "") in _QUALIFIERS:
        return _translate(arguments[0], scope)
    if isinstance(annotation, typing.NewType):
        return _translate(annotation.__supertype__, scope)
    if isinstance(annotation, TypeVar):
        return _translate(annotation.__bound__ or object, scope)
    if origin in (typing.Union, UnionType):
        return _union(annotation, scope)
    if origin is typing.Literal:
        return shapes.LiteralType(arguments)
    if origin in (*_COLLECTIONS, dict, abc.Mapping, abc.MutableMapping):
        return _container(annotation, scope)
    if isinstance(origin, type) and (node := _object(annotation, scope)) is not None:
        return _apply_renames(node)
    return _leaf(annotation, scope)


def _annotated(annotation: Any, scope: _Scope) -> shapes.Type:
    base, *metadata = get_args(annotation)
    if any(isinstance(item, ConvertedFrom) for item in metadata):
        return _converted(base, metadata, scope)
    node = _translate(base, scope)
    if limits := [item for item in metadata if isinstance(item, msgspec.Meta)]:
        if isinstance(node, shapes.CollectionType | shapes.DictType):
            sized: Any = unwrapped(_by_msgspec(Annotated[(list[int], *limits)]))
            node = msgspec.structs.replace(node, min_length=sized.min_length, max_length=sized.max_length)
        elif not has_node(node, (*OBJECT_TYPES, Validated, Converted, TextType, JsonType, MixedUnion)):
            node = _by_msgspec(annotation)
        else:
            _by_msgspec(Annotated[(object, *limits)])  # rejects everything except descriptions
    return Validated(node, annotation=annotation) if any(map(models.is_rule, metadata)) else node


def _converted(base: Any, metadata: list[Any], scope: _Scope) -> shapes.Type:
    """Return the tree of a type with `ConvertedFrom`. Each function converts to the type that the next one takes."""
    conversions = [item for item in metadata if isinstance(item, ConvertedFrom)]
    others = [item for item in metadata if not isinstance(item, ConvertedFrom)]
    steps = [(function, each.in_json) for each in conversions for function in each.functions]
    types = [_former_tree(function, scope) for function, _ in steps]
    types.append(_translate(Annotated[(base, *others)] if others else base, scope))
    node = types[0]
    for (function, in_json), result in zip(steps, types[1:], strict=True):
        node = Converted.of(result, node, function, in_json=in_json)
    return node


def _former_tree(function: Any, scope: _Scope) -> shapes.Type:
    name = f"{function.__name__}()"
    try:
        if (former := former_type(function)) is None:
            raise UnsupportedType("needs exactly one parameter, annotated with the former type")
        return _translate(former, scope)
    except (NameError, UnsupportedType) as error:
        raise UnsupportedType(f"is converted by {name}, which cannot be used: {error}") from None


def _union(annotation: Any, scope: _Scope) -> shapes.Type:
    nodes = [_translate(part, scope) for part in get_args(annotation) if part is not msgspec.UnsetType]
    nodes = [
        part for node in nodes for part in (node.types if isinstance(node, shapes.UnionType) else [node])
    ]
    classes = {cls for node in nodes for cls in classes_of(node)}
    if any(map(conversion_of, nodes)) and sum(not isinstance(node, shapes.NoneType) for node in nodes) > 1:
        raise UnsupportedType("has ConvertedFrom on one member of a union: annotate the whole union")
    if fits_msgspec(annotation):
        return nodes[0] if len(nodes) == 1 else shapes.UnionType(tuple(nodes))
    if len({cls.__name__ for cls in classes}) < len(classes):
        raise UnsupportedType(
            "is a union of two classes with the same name: the name is stored, so rename one"
        )
    return nodes[0] if len(nodes) == 1 else MixedUnion(tuple(nodes))


def _container(annotation: Any, scope: _Scope) -> shapes.Type:
    origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
    parts = [_translate(part, scope) for part in arguments if part is not ...]
    if origin is tuple and ... not in arguments and hasattr(annotation, "__args__"):
        return shapes.TupleType(tuple(parts))
    if not parts:
        # For pydantic, a bare `dict` is a JSON object. Elsewhere its author has rather forgotten the item types.
        if scope.config is None:
            raise UnsupportedType(OPAQUE)
        parts = [JsonType(), JsonType()]
    node: shapes.Type
    if origin in _COLLECTIONS:
        node = _COLLECTIONS[origin](parts[0])
    else:
        parts[0] = shapes.StrType() if isinstance(parts[0], JsonType) else parts[0]
        node = shapes.DictType(parts[0], parts[-1])
    if isinstance(node, (*SET_TYPES, shapes.DictType)) and has_node(parts[0], Converted):
        raise UnsupportedType(CONVERTED_KEY)
    if isinstance(node, (*SET_TYPES, shapes.DictType)) and not _is_hashable(parts[0]):
        raise UnsupportedType(
            "has members or keys that are not hashable by value: use frozen classes or tuples"
        )
    return node


def _is_hashable(node: shapes.Type) -> bool:
    if isinstance(node, shapes.Metadata | shapes.UnionType | shapes.TupleType | shapes.VarTupleType):
        return all(map(_is_hashable, children(node)))
    by_identity = (object.__hash__,) if isinstance(node, OBJECT_TYPES) else ()
    return all(cls.__hash__ not in (None, *by_identity) for cls in classes_of(node))


def _leaf(annotation: Any, scope: _Scope) -> shapes.Type:
    if annotation is Any:
        return JsonType()
    if isinstance(annotation, str | typing.ForwardRef):  # `typing` resolves all others
        raise UnsupportedType(RECURSIVE_ALIAS)
    if isinstance(annotation, type):
        if issubclass(annotation, PurePath):
            return TextType(annotation, annotation, "docs/a.txt")
        if annotation in _ADDRESSES:
            return TextType(annotation, annotation, _ADDRESSES[annotation])
        if annotation is ZoneInfo:
            return TextType(ZoneInfo, zone_named, "Europe/Paris", attrgetter("key"))
        if issubclass(annotation, Enum) and scope.config and scope.config.get("use_enum_values"):
            # Released logs have pydantic dataclasses, which were decoded with the members.
            if any(map(models.is_model, scope.ancestors)):
                values = shapes.LiteralType(tuple(member.value for member in annotation))
                return MixedUnion((values, _by_msgspec(annotation)))
    match node := _by_msgspec(annotation):
        case shapes.MemoryViewType():
            raise UnsupportedType(BORROWED)
        case shapes.CustomType(cls=cls) if hasattr(cls, "parse_obj"):
            raise UnsupportedType(
                f"({cls.__name__}) is a model of pydantic 1: derive it from pydantic 2's BaseModel"
            )
        case shapes.CustomType() if is_table(annotation):
            raise UnsupportedType(
                "contains a Table, which can only be a whole attribute of a Machine: use a dict here, or one table "
                "with tuples as keys. ConvertedFrom belongs on the type of the rows"
            )
        case shapes.CustomType(cls=cls) if cls is not object:
            raise UnsupportedType(f"({getattr(cls, '__name__', cls)}) {CUSTOM}{_replacement_of(cls)}")
        case _ if isinstance(node, _NOT_NATIVE):
            raise UnsupportedType(OPAQUE)
        case _:
            return node


def _replacement_of(annotation: Any) -> str:
    """Return a sentence that names the nearest supported type, or "" if there is none."""
    cls = get_origin(annotation) or annotation
    for base, replacement in _REPLACEMENTS.items():
        if isinstance(cls, type) and issubclass(cls, base):
            return f". Here, use {replacement}"
    return ""


def _by_msgspec(annotation: Any) -> shapes.Type:
    try:
        return shapes.type_info(annotation)
    except (TypeError, ValueError) as error:
        raise UnsupportedType(
            WIDE_LIMIT if "int64" in str(error) else f"cannot be encoded: {error}"
        ) from None


def zone_named(key: str) -> ZoneInfo:
    """Return a time zone. Raises `UnknownZone`, or ValueError for a name that no host may use."""
    if key.lower() in ("localtime", "posixrules"):
        raise ValueError(f"{key} differs between hosts")
    try:
        return ZoneInfo(key)
    except LookupError, OSError:
        raise UnknownZone(
            f"this host has no time zone {key!r:.80}: check the name, or update tzdata"
        ) from None


def first_names(cls: type) -> dict[str, str]:
    """Return the first name of each renamed field of a class whose tree has been built, by the present name."""
    try:
        renames = renames_of(cls) if RenamedFrom.is_used else {}
    except NameError, TypeError:  # a class without a tree, such as a helper of a ready-made state machine
        return {}
    return {name: rename.names[0] for name, rename in renames.items()}


# -- classes with fields


def _object(annotation: Any, scope: _Scope) -> shapes.Type | None:
    """Return the tree of a class with fields, or None for any other class."""
    cls = get_origin(annotation) or annotation
    markers = ("__struct_fields__", "__dataclass_fields__", "__attrs_attrs__", "__total__", "_field_defaults")
    if not models.is_model(cls) and not any(hasattr(cls, marker) for marker in markers):
        return None
    scope = scope.enter(annotation, f"({cls.__name__}) {RECURSIVE}")
    try:
        if models.is_model(cls):
            return _model(cls, scope._replace(config=cls.model_config))
        return _record(annotation, scope)
    except NameError as error:
        reason = str(error).partition("\n")[0]
        remedy = (
            f"Give {cls.__name__} its type arguments, or import the name in its module"
            if getattr(annotation, "__parameters__", ())
            else "Define or import the name at the top level of the class's module"
        )
        raise UnsupportedType(
            f"({cls.__name__}) has an annotation that cannot be resolved: {reason}. {remedy}"
        ) from None


def _field(
    cls: type, scope: _Scope, name: str, hint: Any, default: Any = NODEFAULT, factory: Any = NODEFAULT
) -> shapes.Field:
    try:
        node = _translate(hint, scope)
    except UnsupportedType as error:
        raise UnsupportedType(f"has the field {cls.__name__}.{name}, which {error}") from None
    is_required = default is factory is NODEFAULT
    return shapes.Field(
        name, name, node, is_required, NODEFAULT if default is msgspec.UNSET else default, factory
    )


_models: dict[type, ModelType] = {}


def _model(cls: Any, scope: _Scope) -> ModelType:
    if cls in _models:
        return _models[cls]
    if hasattr(cls, "__table__"):
        raise UnsupportedType(f"({cls.__name__}) is a table of an ORM: use its base class without table=True")
    if models.is_of_pydantic(cls) and cls.__name__ == "BaseModel":
        raise UnsupportedType(f"(BaseModel) {OPAQUE}")
    if inspect.isabstract(cls):
        raise UnsupportedType(
            f"({cls.__name__}) is abstract, so no node could build it: use a union of its subclasses"
        )
    field = partial(_field, cls, scope)
    fields = tuple(
        field(name, models.annotation_of(info), *models.default_of(info))
        for name, info in models.fields_of_class(cls).items()
    )
    has_extra = cls.model_config.get("extra") == "allow"
    hints = _hints(cls) if cls.__private_attributes__ or has_extra else {}
    private = tuple(
        msgspec.structs.replace(field(name, hints.get(name, Any), *models.default_of(info)), required=False)
        for name, info in sorted(cls.__private_attributes__.items())
    )
    extra = field("__pydantic_extra__", hints.get("__pydantic_extra__", dict)).type if has_extra else None
    return _models.setdefault(cls, ModelType(cls, fields, private, extra))


def _record(annotation: Any, scope: _Scope) -> shapes.Type:
    cls = get_origin(annotation) or annotation
    hints, field = _hints(annotation), partial(_field, cls, scope)
    if any(isinstance(hint, dataclasses.InitVar) for hint in hints.values()):
        raise UnsupportedType(f"({cls.__name__}) cannot be encoded, because it has an `InitVar`: use a field")
    if issubclass(cls, msgspec.Struct):
        config = cls.__struct_config__
        fields = tuple(
            msgspec.structs.replace(
                field(info.name, info.type, info.default, info.default_factory), encode_name=info.encode_name
            )
            for info in msgspec.structs.fields(annotation)
        )
        return shapes.StructType(
            annotation, fields, config.tag_field, config.tag, config.array_like, config.forbid_unknown_fields
        )
    if hasattr(cls, "_field_defaults"):
        defaults = cls._field_defaults
        fields = tuple(
            field(name, hints.get(name, object), defaults.get(name, NODEFAULT)) for name in cls._fields
        )
        return shapes.NamedTupleType(annotation, fields)
    if hasattr(cls, "__total__"):
        fields = tuple(
            msgspec.structs.replace(
                field(name, hint), required=_is_required(hint, name in cls.__required_keys__)
            )
            for name, hint in sorted(hints.items())
        )
        return shapes.TypedDictType(annotation, fields)
    is_pydantic = models.is_pydantic_dataclass(cls)
    if is_pydantic:
        field = partial(_field, cls, scope._replace(config=getattr(cls, "__pydantic_config__", {})))
    fields = tuple(field(*declaration) for declaration in _declarations(cls, hints))
    return (PydanticClass if is_pydantic else shapes.DataclassType)(annotation, fields)


def _declarations(cls: Any, hints: Mapping[str, Any]) -> Iterator[tuple[str, Any, Any, Any]]:
    """Yield the name, type, default and default factory of each field of a dataclass or attrs class."""
    if not dataclasses.is_dataclass(cls):
        for field in cls.__attrs_attrs__:
            factory = getattr(field.default, "factory", NODEFAULT)
            has_default = factory is NODEFAULT and field.default is not sys.modules["attr"].NOTHING
            hint = hints.get(field.name, field.type or object)
            yield field.name, hint, field.default if has_default else NODEFAULT, factory
        return
    infos = models.fields_of_class(cls) if models.is_pydantic_dataclass(cls) else {}
    for field in dataclasses.fields(cls):
        hint, info = hints[field.name], infos.get(field.name)
        if models.is_field_info(field.default):
            hint, info = Annotated[hint, field.default], info or field.default
        if field.default_factory is not dataclasses.MISSING:
            yield field.name, hint, NODEFAULT, field.default_factory
        elif info is not None:
            yield field.name, hint, *models.default_of(info)
        else:
            yield (
                field.name,
                hint,
                NODEFAULT if field.default is dataclasses.MISSING else field.default,
                NODEFAULT,
            )


def _is_required(hint: Any, default: bool) -> bool:
    """Return whether a `TypedDict` requires a key. `__required_keys__` ignores postponed annotations."""
    origin = get_origin(hint)
    if origin is Annotated:
        return _is_required(get_args(hint)[0], default)
    return origin is typing.Required or (default and origin is not typing.NotRequired)


def _hints(annotation: Any) -> dict[str, Any]:
    """Return the annotations of a class, with the arguments of a generic class in place of its type variables."""
    cls = get_origin(annotation) or annotation
    values = dict(zip(getattr(cls, "__parameters__", ()), get_args(annotation), strict=False))
    declared = _declared_hints(cls)
    hints = {name: _substitute(hint, values) for name, hint in declared.items()}
    for base in getattr(cls, "__orig_bases__", ()):
        if isinstance(origin := get_origin(base), type) and origin.__module__ != "typing":
            inherited, theirs = _hints(_substitute(base, values)), _declared_hints(origin)
            hints |= {name: hint for name, hint in inherited.items() if declared.get(name) == theirs[name]}
    return hints


@cache
def _declared_hints(cls: Any) -> dict[str, Any]:
    return hints_of(cls, include_extras=True)


def _substitute(hint: Any, values: Mapping[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return values.get(hint, hint)
    variables = () if isinstance(hint, type) else getattr(hint, "__parameters__", ())
    return hint[tuple(values.get(variable, variable) for variable in variables)] if variables else hint
