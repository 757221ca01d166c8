"""The `field_validator` and `model_validator` methods of plain classes, which no constructor runs."""

import inspect
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from msgspec import NODEFAULT
from msgspec.inspect import Field

from raftlog.machine.values.models import is_constant_factory
from raftlog.util.annotations import annotations_of, signature_of


class ValidatorMethod(NamedTuple):
    function: Callable[..., Any]
    mode: str
    """`before`, `after`, `wrap` or `plain`."""
    fields: Sequence[str]
    """Empty for a `model_validator`."""

    def around(self, schema: Any) -> Any:
        """Return a core schema that adds this validator to another."""
        _value, *others = signature_of(self.function).parameters.values()
        required = sum(each.default is each.empty and each.kind < each.VAR_POSITIONAL for each in others)
        kind = "with-info" if required > (self.mode == "wrap") else "no-info"
        outer = {"type": f"function-{self.mode}", "function": {"type": kind, "function": self.function}}
        return outer if self.mode == "plain" else outer | {"schema": schema}


def validator_methods(cls: type) -> list[ValidatorMethod]:
    """Return the validators of a plain class in the order of their definition, including inherited ones."""
    methods = {}
    for base in reversed(cls.__mro__):
        for name, member in vars(base).items():
            if type(member).__name__ != "PydanticDescriptorProxy":
                continue
            if "Validator" in type(info := member.decorator_info).__name__:
                override = inspect.getattr_static(cls, name)
                function = getattr(override, "wrapped", override).__get__(None, cls)
                function = member.shim(function) if member.shim else function  # the style of pydantic 1
                methods[name] = ValidatorMethod(function, info.mode, getattr(info, "fields", ()))
    return list(methods.values())


def schema_of_methods(cls: type, declared: Sequence[Field]) -> Any:
    """Return a core schema that has only the validators of a class. pydantic cannot build one for every plain class."""
    methods, fields = validator_methods(cls), {}
    # A validator sees the fields above its own. A type tree has another order.
    order = [name for base in reversed(cls.__mro__) for name in annotations_of(base)]
    for field in sorted(declared, key=lambda field: [*order, field.name].index(field.name)):
        name = field.name
        schema: Any = {"type": "any"}
        for method in methods:
            if {name, "*"}.intersection(method.fields):
                schema = method.around(schema)
        if field.default is not NODEFAULT:  # pydantic does not validate a default
            schema = {"type": "default", "schema": schema, "default": field.default}
        elif is_constant_factory(field.default_factory):
            schema = {"type": "default", "schema": schema, "default_factory": field.default_factory}
        fields[name] = {"type": "typed-dict-field", "schema": schema, "required": False}
    whole: Any = {"type": "typed-dict", "fields": fields}
    for method in methods:
        if not method.fields and method.mode == "before":
            whole = method.around(whole)
    whole = {"type": "dataclass", "cls": cls, "schema": whole}
    for method in methods:
        if not method.fields and method.mode != "before":
            whole = method.around(whole)
    return whole
