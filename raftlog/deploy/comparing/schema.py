"""The schema of a state machine's class: its methods, attributes and events, with their types, as plain data.

The two versions of a class may live in different processes, so each sends its schema to the comparison. A schema
also fingerprints each method's code and the constants and functions that it uses. So a report can name, say, a
changed fee as the cause of a different result.
"""

import datetime as dt
import inspect
import linecache
import sys
from collections.abc import Iterable, Iterator
from decimal import Decimal
from enum import Enum
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, Final

import msgspec
import xxhash
from msgspec import inspect as types

from raftlog.machine.errors import error_shapes
from raftlog.machine.masking import secret_positions
from raftlog.machine.method import Method
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.conversions import Converted
from raftlog.machine.values.nodes import TextType
from raftlog.machine.values.ordered_sets import OrderedSet
from raftlog.machine.values.type_tree import type_tree

_NOT_THE_USERS: Final = sys.stdlib_module_names | {"raftlog"}
_CONSTANTS: Final = (int, float, str, bytes, Decimal, dt.date, dt.timedelta, tuple, list, dict)
_MAX_CONSTANT_LENGTH: Final = 80
"""The max characters that are recorded of a constant's value."""


class Dependency(msgspec.Struct, frozen=True):
    """A constant or function of the user's code that a method refers to."""

    text: str
    """The value of a constant, or the source location of a function."""
    code: int = 0
    """The fingerprint of a function; 0 for a constant."""


class TypeSchema(msgspec.Struct, frozen=True, omit_defaults=True):
    """The description of a type, including the types nested in it."""

    kind: str
    """`object`, `enum`, or the name of another type."""
    name: str = ""
    """The class name of an object or enum."""
    parts: dict[str, TypeSchema] = {}
    """An object's field types by encoded name, or the types inside a container."""
    defaults: dict[str, str] = {}
    """The defaults of fields that have one."""
    members: dict[str, str] = {}
    """The names of an enum's members, by value."""
    by_position: bool = False
    """Whether the object is encoded as an array, without field names."""
    is_dict: bool = False
    """Whether the object is a `TypedDict`."""
    conversion: str = ""
    """The name of the last function in the type's `ConvertedFrom`."""

    @property
    def conversions(self) -> set[str]:
        """The names of the `ConvertedFrom` functions on this type or its items. An object's fields do not count."""
        inner = () if self.kind == "object" else self.parts.values()
        return {self.conversion}.union(*(part.conversions for part in inner)) - {""}


class MethodSchema(msgspec.Struct, frozen=True):
    """The description of a command or query."""

    name: str
    is_query: bool
    revision: int
    parameters: list[tuple[str, TypeSchema]]
    required: int
    """The number of parameters without a default."""
    result: TypeSchema
    code: int
    """The fingerprint of the method's own body."""
    place: str
    """The method's source location, such as `shop.py:21`."""
    defaults: dict[str, str] = {}
    """The defaults of parameters that have one."""
    uses: dict[str, Dependency] = {}
    """The user's constants and functions that the method refers to, by name."""
    lines: dict[int, int] = {}
    """A hash of each line of the method's body, by line number."""
    key_paths: tuple[str, ...] | None = None
    """The names in the method's `shard_by`; empty for a function, and None without `shard_by`."""
    secrets: tuple[int, ...] = ()
    """The positions of the parameters that no message may show."""
    errors: dict[str, TypeSchema] = {}
    """The declared errors and their known subclasses, by name."""

    @property
    def signature(self) -> str:
        """The method's name and parameter names, such as `sell(item, count)`."""
        return f"{self.name}({', '.join(name for name, _ in self.parameters)})"


class Schema(msgspec.Struct, frozen=True):
    """The schema of a state machine's class."""

    name: str
    version: int
    calls: dict[str, MethodSchema]
    """The commands and queries by wire id. A renamed method appears under each of its names."""
    attributes: dict[str, TypeSchema]
    """The types of the attributes that snapshots save by name."""
    events: dict[str, TypeSchema] = {}
    tables: tuple[str, ...] = ()
    """The attributes that are a `Table`. `attributes` describes them as dicts."""

    def types(self) -> Iterator[TypeSchema]:
        """Yield all types in the schema, nested ones included."""
        yield from _with_parts((*self.attributes.values(), *self.events.values()))
        for call in self.calls.values():
            yield from _with_parts([call.result, *(kind for _, kind in call.parameters)])


def schema_of(machine: type[StateMachine]) -> Schema:
    """Return the schema of a state machine class. A class that takes raw bytes has no methods in its schema."""
    if not issubclass(machine, Machine):
        return Schema(machine.name, machine.version, {}, {})
    calls = {
        wire_id: _call(machine, method)
        for method in machine_methods(machine).values()
        for wire_id in method.call.ids
    }
    traits = traits_of(machine)
    attributes = {name: _type_of(hint) for name, hint in traits.attribute_types.items()}
    events = {kind.__name__: _type_of(kind) for kind in machine.emits}
    return Schema(machine.name, machine.version, calls, attributes, events, traits.sorted_attributes)


def _call(machine: type[Machine], method: Method[..., ..., Any]) -> MethodSchema:
    call, function = method.call, inspect.unwrap(method.function)
    return MethodSchema(
        name=method.name,
        is_query=call.is_query,
        revision=method.revision,
        parameters=[(field.encode_name, _type_schema(field.type)) for field in call.parameters],
        required=call.required,
        result=_type_of(call.result_type),
        code=code_fingerprint(function.__code__),
        place=location_of(function.__code__),
        defaults={
            field.encode_name: _default_text(field) for field in call.parameters if _has_default(field)
        },
        uses=dependencies_of(machine, function),
        lines=line_hashes(function.__code__),
        key_paths=None if call.shard_rule is None else call.shard_rule.paths,
        secrets=secret_positions(call),
        errors={name: _type_of(shape) for name, shape in error_shapes(call.errors).items()},
    )


def _with_parts(schemas: Iterable[TypeSchema]) -> Iterator[TypeSchema]:
    for schema in schemas:
        yield schema
        yield from _with_parts(schema.parts.values())


def _type_of(hint: Any) -> TypeSchema:
    return _type_schema(type_tree(hint))


def _type_schema(node: types.Type) -> TypeSchema:
    match node:
        case Converted():
            return msgspec.structs.replace(_type_schema(node.type), conversion=node.convert.__name__)
        case types.Metadata(type=inner):
            return _type_schema(inner)
        case types.EnumType(cls=kind):
            assert issubclass(kind, Enum), f"{kind} is not an enum"
            return TypeSchema(
                "enum", kind.__name__, members={repr(member.value): member.name for member in kind}
            )
        case (
            types.StructType(fields=fields)
            | types.DataclassType(fields=fields)
            | types.TypedDictType(fields=fields)
            | types.NamedTupleType(fields=fields)
        ):
            return TypeSchema(
                "object",
                node.cls.__name__,
                {field.encode_name: _type_schema(field.type) for field in fields},
                {field.encode_name: _default_text(field) for field in fields if _has_default(field)},
                by_position=isinstance(node, types.NamedTupleType) or getattr(node, "array_like", False),
                is_dict=isinstance(node, types.TypedDictType),
            )
        case TextType(cls=cls):
            return TypeSchema(cls.__name__)
        case types.TupleType(item_types=inner) | types.UnionType(types=inner):
            return _container(node, inner)
        case types.CollectionType(item_type=item):
            return _container(node, (item,))
        case types.DictType(key_type=key, value_type=value):
            return _container(node, (key, value))
        case _:
            return TypeSchema(_kind(node))


def _container(node: types.Type, inner: Iterable[types.Type]) -> TypeSchema:
    return TypeSchema(_kind(node), parts={str(at): _type_schema(part) for at, part in enumerate(inner)})


def _kind(node: types.Type) -> str:
    return "union" if isinstance(node, types.UnionType) else type(node).__name__.removesuffix("Type").lower()


def _default_text(field: types.Field) -> str:
    return repr(OrderedSet(field.default) if isinstance(field.default, set | frozenset) else field.default)


def _has_default(field: types.Field) -> bool:
    return field.default is not msgspec.NODEFAULT


def dependencies_of(machine: type, function: Any) -> dict[str, Dependency]:
    """Return the user's constants and functions that `function` refers to, directly or indirectly, by name."""
    dependencies: dict[str, Dependency] = {}
    rest = [function]
    while rest:
        function = rest.pop()
        for name, value in _named(machine, function):
            if name in dependencies:
                continue
            if isinstance(value, FunctionType):
                dependencies[name] = Dependency(location_of(value.__code__), code_fingerprint(value.__code__))
                rest.append(value)
            else:
                text = repr(value)
                dependencies[name] = Dependency(
                    text if len(text) <= _MAX_CONSTANT_LENGTH else f"{text[:_MAX_CONSTANT_LENGTH]}..."
                )
    return dependencies


def _named(machine: type, function: FunctionType) -> Iterator[tuple[str, Any]]:
    """Yield the user's constants and functions that `function` refers to directly, as class attributes or globals."""
    for name in _names(function.__code__):
        value = inspect.getattr_static(machine, name, function.__globals__.get(name))
        value = (
            getattr(value, "fget", None) or getattr(value, "func", None) or getattr(value, "__func__", value)
        )
        if isinstance(value, _CONSTANTS) or (
            isinstance(value, FunctionType) and str(value.__module__).partition(".")[0] not in _NOT_THE_USERS
        ):
            yield name, value


def _names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names(constant)


def code_fingerprint(code: CodeType) -> int:
    """Return a hash of a function's bytecode, constants and names. Moving the function does not change the hash."""
    digest = xxhash.xxh3_64(code.co_code)
    for constant in code.co_consts:
        inner = code_fingerprint(constant) if isinstance(constant, CodeType) else constant
        digest.update(repr(inner).encode(errors="surrogatepass"))
    digest.update(repr(code.co_names).encode())
    return digest.intdigest()


def line_hashes(code: CodeType) -> dict[int, int]:
    """Return a hash of each code line in a function's body, by line number; empty if the source is unavailable."""
    numbers = sorted({line for _, _, line in code.co_lines() if line and line > code.co_firstlineno})
    texts = ((number, linecache.getline(code.co_filename, number).strip()) for number in numbers)
    return {number: xxhash.xxh32_intdigest(text.encode(errors="replace")) for number, text in texts if text}


def location_of(code: CodeType) -> str:
    """Return a function's source location, such as `shop.py:21`."""
    return f"{Path(code.co_filename).name}:{code.co_firstlineno}"
