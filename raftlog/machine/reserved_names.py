"""Finds the helper methods and attributes of a user's class that shadow a member which raftlog uses.

The check runs before a class is served or simulated, and not when it is defined: the code that a log names must stay
importable, even if it was deployed with this mistake.
"""

import dis
import inspect
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple, get_origin

from raftlog.machine import protocols
from raftlog.machine.code.sources import BUNDLED
from raftlog.machine.inheritance import as_written
from raftlog.machine.method import Method
from raftlog.machine.result import Result
from raftlog.machine.serialization import MachineRefused
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.util.annotations import annotations_of, hints_of, signature_of

_PRIVATE_DATA = frozenset(
    name for root in (StateMachine, Machine) for name in annotations_of(root) if name.startswith("_")
)
"""The attributes that raftlog sets on every class."""
_warned: dict[str | tuple[str, type[Warning], int], int] = {}


class _Shadowing(NamedTuple):
    name: str
    problem: str
    is_certain: bool
    """Whether raftlog's use of the member is sure to fail."""
    function: Any = None
    """The function whose line a warning names."""


def check_reserved_names(machine: type[StateMachine]) -> None:
    """Reject a class whose member would make the class useless, and warn of other shadowing.

    A method that overrides another on purpose, and accepts the same call, is fine.

    Raises:
        MachineRefused: the message names the member.
    """
    if not issubclass(machine, Machine):
        return
    methods = [method.call for method in machine_methods(machine).values()]
    vital = {"name", "check", "_state", "_commands", "_queries"}
    if all(method.is_query for method in methods):
        vital |= {"query"}
    else:  # with broken queries, a program may still rely on the commands and their events
        vital |= {"apply", "apply_run"}
    for owner in machine.__mro__[:-1]:
        if _is_bundled(owner):
            continue
        for found in (*_shadowed_methods(machine, owner), *_shadowed_data(machine, owner)):
            text = f"{owner.__name__}.{found.name} {found.problem}"
            if found.is_certain and found.name in vital:
                raise MachineRefused(text)
            code, module = getattr(found.function, "__code__", None), sys.modules.get(owner.__module__)
            file = code.co_filename if code else getattr(module, "__file__", None) or owner.__module__
            line = code.co_firstlineno if code else getattr(owner, "__firstlineno__", 1)
            warnings.warn_explicit(text, RuntimeWarning, file, line, owner.__module__, _warned)


def _shadowed_methods(machine: type[Machine], owner: type) -> Iterator[_Shadowing]:
    for name, original in _called_methods().items():
        taken = "has the name of a method that raftlog calls"
        if _is_state(owner, name):
            if not name.startswith("_"):  # raftlog calls these only if the class body defines them
                yield _Shadowing(name, f"{taken}: rename the attribute", is_certain=True)
            continue
        member = as_written(vars(owner).get(name))
        member = member.function if isinstance(member, Method) else member
        if member is None or (inspect.isfunction(member) and _is_bundled(member)):
            continue
        if (is_override := _is_override(member, original)) is True:
            continue
        # A class gets the current name of a method that it defines under a former name.
        written = getattr(member, "__name__", name) if name not in vars(StateMachine) else name
        parameters = ", ".join(signature_of(original).parameters)
        remedy = "rename it, or give it these parameters" + " and `-> Result`" * _returns_result(original)
        is_in_effect = as_written(inspect.getattr_static(machine, name)) is member
        problem = f"{taken}, {name}({parameters}): {remedy}"
        yield _Shadowing(written, problem, is_override is False and is_in_effect, member)


def _shadowed_data(machine: type[Machine], owner: type) -> Iterator[_Shadowing]:
    problem = "has the name of an attribute that raftlog sets on every state machine: rename it"
    if inspect.isfunction(member := vars(owner).get("name")) or isinstance(member, property):
        yield _Shadowing("name", problem, owner is machine, member)
    for name in sorted(_PRIVATE_DATA):
        if _is_state(owner, name):
            yield _Shadowing(name, problem, is_certain=True)
    # raftlog has replaced a method of such a name, and an attribute need not be annotated, so look for their uses.
    for member in vars(owner).values():
        function = member.function if isinstance(member, Method) else as_written(member)
        if inspect.isfunction(function) and not _is_bundled(function):
            for use in _private_data_uses(function):
                is_set_at_once = use.opname == "STORE_ATTR" and function is machine.__init__
                yield _Shadowing(use.argval, problem, is_set_at_once, function)


def _private_data_uses(function: Any) -> Iterator[dis.Instruction]:
    """Yield the instructions that assign or call one of raftlog's attributes of `self`. Reading one is harmless."""
    if _PRIVATE_DATA.isdisjoint(function.__code__.co_names):
        return
    for load, use in pairwise(dis.get_instructions(function)):
        loaded = load.argval[-1:] if isinstance(load.argval, tuple) else (load.argval,)
        # LOAD_ATTR loads methods too, and then says so.
        is_call = use.opname == "LOAD_METHOD" or (use.opname == "LOAD_ATTR" and "NULL|self" in use.argrepr)
        if (is_call or use.opname == "STORE_ATTR") and use.argval in _PRIVATE_DATA and loaded == ("self",):
            yield use


@cache
def _called_methods() -> dict[str, Any]:
    """Return the methods of every state machine and of the optional protocols, by name."""
    optional = [each for each in vars(protocols).values() if getattr(each, "_is_protocol", False)]
    members = {
        name: getattr(member, "__func__", member)
        for cls in (*optional, StateMachine, Machine)
        for name, member in vars(cls).items()
        if not name.startswith("__")
    }
    # The former names have placeholders that take any arguments, and are checked under their current names.
    return {
        name: member
        for name, member in members.items()
        if inspect.isfunction(member) and not member.__code__.co_flags & inspect.CO_VARARGS
    }


def _is_override(member: Any, original: Any) -> bool | None:
    """Return whether a member can take the place of the function `original`, or None if that cannot be told."""
    if not hasattr(member, "__get__"):
        return None if callable(member) else False
    function = getattr(member, "__func__", member)
    if not inspect.isfunction(inspect.unwrap(function)):
        return None
    signature, expected = (
        signature_of(member.__get__(object())),
        [*signature_of(original).parameters.values()][1:],
    )
    try:
        signature.bind(
            *(None for each in expected if each.kind is not each.KEYWORD_ONLY),
            **{each.name: None for each in expected if each.kind is each.KEYWORD_ONLY},
        )
    except TypeError:
        return None if hasattr(function, "__wrapped__") else False  # a decorator may add arguments
    # A helper such as `query(self, text)` accepts the call too, so its result decides.
    if (
        not _returns_result(original)
        or next(iter(signature.parameters)) == expected[0].name
        or {original.__name__, "Result"} & set(inspect.unwrap(function).__code__.co_names)
    ):
        return True
    with suppress(NameError, TypeError, KeyError):
        hint = hints_of(function, may_import=False)["return"]
        if (kind := get_origin(hint) or hint) is Result:
            return True
        if isinstance(kind, type) and kind.__module__ == "builtins" and not issubclass(Result, kind):
            return None if hasattr(function, "__wrapped__") else False
    return None


def _returns_result(original: Any) -> bool:
    return annotations_of(original).get("return") is Result


def _is_state(owner: type, name: str) -> bool:
    """Return whether `owner` annotates data of instances with this name."""
    annotations = annotations_of(owner)
    return name in annotations and not any(
        word in str(annotations[name]) for word in ("ClassVar", "Callable")
    )


def _is_bundled(definition: Any) -> bool:
    return str(definition.__module__).partition(".")[0] in BUNDLED
