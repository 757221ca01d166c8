"""`ConvertedFrom`: gives a value a new type, and names the function that converts the values of the former type.

A value of the new type is encoded like a wrapped member of a union: `{"$type": "#function", "value": [...]}`. Any other
bytes have the former type, and decoding converts them. So a value says by itself whether it has been converted, in a
row as in a timer or the call of an old client.
"""

import inspect
from collections.abc import Callable
from typing import Any, ClassVar, Final

from msgspec import inspect as shapes

from raftlog.util.annotations import hints_of, signature_of

_PREFIX: Final = "#"
"""Begins the name in the wrapper of a converted value. No class has such a name."""
CANNOT_CONVERT: Final = "() cannot convert the value: "
"""Stands between a function's name and its exception, in the reason for rejecting a value."""


class ConvertedFrom:
    """Declares that a value had another type, and names the function that converts it. The release needs no migration.

    The function takes one argument, whose annotation is the former type. It converts the state when the release takes
    over. It also converts pending timers, events, remembered results and the calls of old Python clients, and the
    results that a new client gets from old nodes. None stays None if the new type allows that. The function must be
    deterministic. If it raises, the release or the call is rejected.

    Nothing converts a value back. So a client of the previous release is rejected where it would get such a value, a
    new client cannot send the value before the deployment, and going back is rejected once the state has the value.
    If a method both takes and returns such a value, its callers must change together with the nodes. A repeated
    idempotency key counts as reused if only one of the two calls has the new type.

    JSON has only the new type, and no former name. Input is rejected if it also fits the former type and would mean
    something else there. In the example, `"12.50"` is accepted, but `1250` may be cents: a new client sends that as
    `{"$type": "#from_cents", "value": 1250}`. JSON output does not show its unit, so also rename a field that old
    JSON clients read.

    Handled events are converted when a subscriber reads them, so no deployment checks that the function takes them.

    Keep the annotation and the function's name, which is stored with each value. The keys of dicts and tables, the
    members of sets, and shard keys cannot be converted.

    Args:
        first: converts from the first type.
        later: a further function for each later change, which takes what the previous function returns.
        in_json: False declares that no JSON client sends the former type, so that all input is read as the new type.
            Set this once all JSON clients are upgraded, or at once if the same release renames the value.

    Example:
        def from_cents(cents: int) -> Decimal:
            return Decimal(cents) / 100

        @dataclass
        class Line:
            price: Annotated[Decimal, ConvertedFrom(from_cents)]
    """

    is_used: ClassVar[bool] = False
    """Whether the process has evaluated such an annotation. Until then, no class needs to be searched."""

    def __init__(
        self, first: Callable[[Any], Any], /, *later: Callable[[Any], Any], in_json: bool = True
    ) -> None:
        self.functions = (first, *later)
        self.in_json = in_json
        for function in self.functions:
            if not inspect.isfunction(function) or not function.__name__.isidentifier():
                raise TypeError(
                    f"ConvertedFrom takes functions whose parameter is annotated with the former type, not "
                    f"{function!r}: write one like `def from_cents(cents: int) -> Decimal`"
                )
        if len({function.__name__ for function in self.functions}) < len(self.functions):
            raise TypeError(f"{self} has two functions of one name: the name is stored, so rename the last")
        if later and not in_json:
            raise TypeError(
                "in_json=False applies to one change, so give each function its own ConvertedFrom, as in "
                "`Annotated[int, ConvertedFrom(first, in_json=False), ConvertedFrom(second)]`"
            )
        ConvertedFrom.is_used = True

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ConvertedFrom) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash(self.functions)

    def __repr__(self) -> str:
        names = ", ".join(function.__name__ for function in self.functions)
        return f"ConvertedFrom({names}{'' if self.in_json else ', in_json=False'})"


def former_type(function: Callable[[Any], Any]) -> Any:
    """Return the annotation of a conversion's only parameter, or None if it has no such thing. Raises NameError."""
    names = list(signature_of(function).parameters)
    return hints_of(function, include_extras=True).get(names[0]) if len(names) == 1 else None


class Converted(shapes.Metadata, kw_only=True):
    """A type with `ConvertedFrom`. Only the encoding has the former type; all values in memory have the new type."""

    former: shapes.Type
    convert: Callable[[Any], Any]
    wrapped: shapes.NamedTupleType
    """Describes the content of the wrapper, and has the wrapper's name."""
    in_json: bool
    """Whether a JSON client may still send the former type."""

    @classmethod
    def of(
        cls, node: shapes.Type, former: shapes.Type, convert: Callable[[Any], Any], *, in_json: bool
    ) -> Converted:
        content = type(_PREFIX + convert.__name__, (tuple,), {})
        wrapped = shapes.NamedTupleType(content, (shapes.Field("value", "value", node),))
        return cls(node, former=former, convert=convert, wrapped=wrapped, in_json=in_json)

    @property
    def name(self) -> str:
        """The name in the wrapper."""
        return self.wrapped.cls.__name__


def function_in(name: str) -> str:
    """Return the name of the function that a wrapper's name stands for, or "" if the wrapper is no conversion's."""
    return name.removeprefix(_PREFIX) if name.startswith(_PREFIX) else ""


def conversion_of(node: shapes.Type) -> Converted | None:
    """Return the conversion of a type's own values, as opposed to their parts."""
    while isinstance(node, shapes.Metadata) and not isinstance(node, Converted):
        node = node.type
    return node if isinstance(node, Converted) else None
