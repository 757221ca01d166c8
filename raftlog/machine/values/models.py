"""Reads the declarations of pydantic's classes. pydantic is optional, and is imported only if a class uses it."""

import builtins
import collections
import dataclasses
import datetime as dt
import dis
import ipaddress
from collections.abc import Callable, Iterator
from decimal import Decimal
from enum import Enum, Flag
from functools import cache
from importlib.util import find_spec
from types import CodeType, FunctionType
from typing import Annotated, Any, get_args

from msgspec import NODEFAULT

from raftlog.machine.values.nodes import CallerDefault, TextType
from raftlog.util.annotations import with_deferred_imports

_STAND_INS: dict[str, Any] = {
    "EmailStr": str,
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), dt.datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), dt.date),
    "IPvAnyAddress": ipaddress.IPv4Address | ipaddress.IPv6Address,
    "IPvAnyNetwork": ipaddress.IPv4Network | ipaddress.IPv6Network,
    "IPvAnyInterface": ipaddress.IPv4Interface | ipaddress.IPv6Interface,
    **dict.fromkeys(("JsonValue", "Json"), Any),
}
"""The type of the values of each annotation of pydantic that has no instances."""
_CONSTANT_FACTORIES = (
    list, dict, set, frozenset, tuple, str, bytes, int, float, bool, Decimal, dt.timedelta, collections.OrderedDict,
)  # fmt: skip


def is_model(cls: object) -> bool:
    """Return whether a class derives from pydantic 2's `BaseModel`."""
    return isinstance(cls, type) and hasattr(cls, "__pydantic_root_model__")


def is_root_model(cls: object) -> bool:
    return bool(getattr(cls, "__pydantic_root_model__", False))


def has_usual_state(model: Any) -> bool:
    """Return whether a model class is unpickled by `BaseModel.__setstate__`, which only sets its four slots."""
    return is_of_pydantic(model.__setstate__) and not is_root_model(model)


def is_pydantic_dataclass(cls: object) -> bool:
    return isinstance(cls, type) and dataclasses.is_dataclass(cls) and "__pydantic_fields__" in vars(cls)


def is_field_info(value: object) -> bool:
    """Return whether a value is a result of `pydantic.Field`."""
    return any(
        base.__name__ == "FieldInfo" and is_of_pydantic(base) for base in type(value).__mro__
    ) and hasattr(value, "is_required")


def is_rule(metadata: object) -> bool:
    """Return whether pydantic understands an item of `Annotated`."""
    if is_field_info(metadata) or hasattr(metadata, "__get_pydantic_core_schema__"):
        return True
    is_limit = any(
        base.__module__ == "annotated_types" or is_of_pydantic(base) for base in type(metadata).__mro__
    )
    return is_limit and find_spec("pydantic_core") is not None


def is_of_pydantic(value: object) -> bool:
    """Return whether pydantic itself defines a class or function."""
    return str(getattr(value, "__module__", "")).startswith("pydantic")


def rules_of(annotation: Any) -> Iterator[Any]:
    """Yield the limits and validators of an `Annotated` type, including those inside a `Field`."""
    for item in get_args(annotation)[1:]:
        yield item
        if is_field_info(item):
            yield from item.metadata


def stand_in(annotation: Any) -> Any:
    """Return an annotation or a `TextType` for the values of one of pydantic's special types, or None."""
    if is_of_pydantic(annotation) and (name := getattr(annotation, "__name__", "")) in _STAND_INS:
        return _STAND_INS[name]
    bases = {base.__name__ for base in getattr(annotation, "__mro__", ()) if is_of_pydantic(base)}
    if bases & {"_BaseUrl", "_BaseMultiHostUrl", "Url", "MultiHostUrl"}:
        schemes = getattr(getattr(annotation, "_constraints", None), "allowed_schemes", None) or ["https"]
        return TextType(annotation, _url_parser(annotation), f"{schemes[0]}://example.org/0")
    if "SecretStr" in bases:
        return TextType(annotation, annotation, "Secret-123", annotation.get_secret_value)
    if "ByteSize" in bases:
        return TextType(annotation, annotation, "1024")
    return None


def _url_parser(cls: Any) -> Callable[[str], Any]:
    from pydantic import TypeAdapter

    return TypeAdapter(cls, config={"url_preserve_empty_path": True}).validate_python


def fields_of_class(cls: Any) -> dict[str, Any]:
    """Return the `FieldInfo` of each field of a model or pydantic dataclass.

    Raises:
        NameError: an annotation cannot be resolved.
    """
    if not cls.__pydantic_complete__:
        from pydantic.dataclasses import rebuild_dataclass

        with_deferred_imports(cls, lambda: cls.model_rebuild() if is_model(cls) else rebuild_dataclass(cls))
    return dict(cls.model_fields if is_model(cls) else cls.__pydantic_fields__)


def annotation_of(field: Any) -> Any:
    """Return the type of a `FieldInfo` together with its limits."""
    return Annotated[(field.annotation, *field.metadata)] if field.metadata else field.annotation


def default_of(field: Any) -> tuple[Any, Any]:
    """Return the default and the default factory of a field or private attribute, each `NODEFAULT` if it has none."""
    from pydantic_core import PydanticUndefined

    if (factory := field.default_factory) is not None:
        return NODEFAULT, factory if is_constant_factory(factory) else CallerDefault(factory)
    return NODEFAULT if field.default is PydanticUndefined else field.default, NODEFAULT


def is_constant_factory(factory: Callable[..., Any]) -> bool:
    """Return whether a default factory certainly returns equal values on all hosts, at all times.

    Calling the factory twice would prove nothing, as `date.today` shows.
    """
    if is_model(factory) or is_pydantic_dataclass(factory):
        fields = fields_of_class(factory).values()
        return not any(isinstance(default_of(field)[1], CallerDefault) for field in fields)
    if not isinstance(factory, FunctionType):
        return factory in _CONSTANT_FACTORIES
    code, scope = factory.__code__, vars(builtins) | factory.__globals__
    if code.co_argcount or code.co_freevars or any(isinstance(part, CodeType) for part in code.co_consts):
        return False
    steps = list(dis.get_instructions(code))
    used = (scope.get(step.argval) for step in steps if step.opname == "LOAD_GLOBAL")
    return all(step.opname != "IMPORT_NAME" for step in steps) and all(
        isinstance(value, type) and (issubclass(value, Enum) or is_constant_factory(value)) for value in used
    )


def input_keys(cls: Any) -> dict[str, list[str]]:
    """Return the keys under which pydantic reads each field of a class, by the field's name."""
    keys = {}
    for name, field in fields_of_class(cls).items():
        aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
        keys[name] = [alias for alias in aliases if isinstance(alias, str)] or [name]
    return keys


def input_paths(cls: Any) -> dict[str, list[str | int]]:
    """Return the first `AliasPath` of each field that pydantic reads only from inside another value."""
    paths = {}
    for name, field in fields_of_class(cls).items():
        aliases = getattr(field.validation_alias, "choices", [field.validation_alias])
        if all(hasattr(alias, "path") for alias in aliases):
            paths[name] = aliases[0].path
    return paths


@cache
def schema_generator() -> type:
    """Return pydantic's generator of JSON schemas, corrected to allow the combinations of a `Flag`."""
    from pydantic.json_schema import GenerateJsonSchema

    class Generator(GenerateJsonSchema):
        def enum_schema(self, schema: Any) -> dict[str, Any]:
            listed = super().enum_schema(schema)
            if not issubclass(schema["cls"], Flag):
                return listed
            return {key: part for key, part in listed.items() if key not in ("enum", "const")}

    return Generator
