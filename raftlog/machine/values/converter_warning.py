"""`ConverterWarning`, which names each field or parameter whose rules raftlog cannot apply exactly once."""

import dataclasses
import inspect
import warnings
from collections.abc import Callable
from typing import Any, NamedTuple, Self
from weakref import WeakKeyDictionary

_reported: WeakKeyDictionary[type, set[str]] = WeakKeyDictionary()
"""The warnings that each state machine class has had."""


class ConverterWarning(RuntimeWarning):
    """A parameter, or a field of a plain class, has a validator that may change its value.

    Such a value does not show whether it has been converted (`raftlog docs types`). Put the converter into a pydantic
    model or pydantic dataclass, which converts once, when it is built. That changes how the call is encoded, so add a
    new method for it in a running cluster. If your callers always convert, filter this warning instead.

    - JSON from HTTP, `raftlog call` or the console is converted on the node that receives it.
    - `BlockingClient`, `encode_call`, `delivery.call` and the client's other methods convert bare arguments and
      dicts. `Shop.pay.without_conversion()` in place of `Shop.pay` passes on a converted value.
    - `await client.call` and `FrontEndNode.call` convert nothing. Nor are the fields of an object that you have built
      converted, or defaults, a timer's arguments, results, errors, events and state.

    The client and the node then check a copy of the arguments, with the limits and validators that no converter
    follows. So put a limit after the converter to enforce it on every object. A validator counts as a mere check only
    if it ends with `return value`. Such checks run again, so keep them fast. A `BeforeValidator` lifts no limit, and
    a limit such as `gt=0` still holds for the sign, unless the converter negates its number. A converter must return
    the annotated type.

    Example:
        # FastAPI builds every `Payment`, so the converter has run.
        warnings.filterwarnings("ignore", "field 'amount' of Payment", ConverterWarning)
    """


class Place(NamedTuple):
    """Where a rule stands in the arguments of a method. `Place()` belongs to no method, and never warns."""

    machine: type | None = None
    method: Callable[..., Any] | None = None
    cls: type | None = None
    """The plain class that has the rule, or None for a parameter."""
    subject: str = ""
    """The field, parameter or validator. Empty in pydantic's classes, which have run their rules when built."""

    def at(self, cls: type | None, subject: str) -> Self:
        return self._replace(cls=cls, subject=subject)

    def warn(self) -> None:
        """Issue a `ConverterWarning` at the method's line, once per state machine class."""
        if self.machine is None or self.method is None or not self.subject:
            return
        if self.cls is None:
            owner = f"{self.machine.__name__}.{self.method.__name__}"
            effect = "`await client.call` skips the converter, while BlockingClient and HTTP run it"
            remedy = "Make the parameter a field of a pydantic.BaseModel"
        else:
            owner = self.cls.__name__
            effect = "the converter and the rules before it may be skipped"
            remedy = (
                f"Decorate {owner} with @pydantic.dataclasses.dataclass instead"
                if dataclasses.is_dataclass(self.cls)
                else f"Make {owner} a pydantic.BaseModel"
            )
        text = (
            f"{self.subject} of {owner} may convert its input, and raftlog cannot tell whether that has happened: "
            f"{effect}. {remedy}, or end a mere check with `return value` (`raftlog docs types`)"
        )
        if text not in (reported := _reported.setdefault(self.machine, set())):
            reported.add(text)
            code = getattr(inspect.unwrap(self.method), "__code__", None)
            file, line = (code.co_filename, code.co_firstlineno) if code else (self.machine.__module__, 1)
            warnings.warn_explicit(text, ConverterWarning, file, line, self.machine.__module__)
