"""Tells validators that only check a value from those that convert it, by reading their bytecode.

pydantic declares both kinds alike, and running one proves nothing: a converter may reject its own output, or leave it
unchanged. Neither the log nor the state depends on the answer: no stored value is changed by a check.
"""

import dis
import inspect
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Final

EVERYTHING: Final = "*"
"""Stands for a whole value among the names of fields, as it does in `field_validator`."""

_PACKAGES: Final = ("pydantic", "pydantic_core", "pydantic_extra_types")
_NOT_RULES: Final = ("._decorators_v1", ".alias_generators", ".main", ".type_adapter")
"""pydantic's modules whose functions stand for a user's validator, as the wrapper of `@validator` does."""
_MUTATORS: Final = frozenset((
    "setattr", "__setattr__", "force_setattr",
    "add", "append", "clear", "difference_update", "discard", "extend", "insert",
    "intersection_update", "pop", "popitem", "remove", "reverse", "setdefault", "sort", "update",
))  # fmt: skip


def is_builtin(validator: Any) -> bool:
    """Return whether a validator is part of pydantic, such as the function behind a limit."""
    module = getattr(getattr(validator, "func", validator), "__module__", "")
    return str(module).partition(".")[0] in _PACKAGES and not str(module).endswith(_NOT_RULES)


def converted_by(validator: Any, cls: type | None = None, *, is_immutable: bool = False) -> set[str]:
    """Return the fields that an "after" validator may change, or `EVERYTHING`. The set is empty for a mere check.

    Args:
        cls: the class of the validated object, whose methods the validator may call.
        is_immutable: whether the validated value cannot be changed in place.
    """
    position = 0
    if isinstance(validator, partial):
        validator, position = validator.func, len(validator.args)
    if not inspect.isroutine(validator):
        validator = validator.__call__
    if inspect.ismethod(validator):
        validator, position = validator.__func__, position + 1
    if not isinstance(validator, FunctionType) or not _returns_argument(validator.__code__, position):
        return {EVERYTHING}
    return set() if is_immutable else assigned_by(validator, cls)


def assigned_by(function: Any, cls: type | None) -> set[str]:
    """Return the attributes that a function and its helpers assign, or `EVERYTHING` for other changes in place."""
    names = set[str]()
    for code in _with_helpers(function, cls, set()):
        for step in dis.get_instructions(code):
            if step.opname in ("STORE_ATTR", "DELETE_ATTR"):
                names.add(step.argval)
            elif step.opname in ("STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR"):
                names.add(EVERYTHING)
        if _MUTATORS.intersection(code.co_names):
            names.add(EVERYTHING)
    return names


def converted_by_decorators(cls: type) -> set[str]:
    """Return the fields of a plain class that its `field_validator` and `model_validator` methods may change."""
    names = set[str]()
    for member in (member for base in cls.__mro__ for member in vars(base).values()):
        info = getattr(member, "decorator_info", None)
        if "Validator" in type(info).__name__ and getattr(info, "mode", "") != "before":
            if changed := converted_by(member.wrapped.__get__(None, cls), cls):
                names.update(getattr(info, "fields", changed))
    return names


def _returns_argument(code: CodeType, position: int) -> bool:
    """Return whether every `return` of a function returns one parameter, which is never assigned."""
    if position >= code.co_argcount:
        return False
    name = code.co_varnames[position]
    for before, step in pairwise(dis.get_instructions(code)):
        if step.opname.startswith(("STORE_FAST", "STORE_DEREF")):
            if name in _variables(step)[: step.opname.count("STORE")]:
                return False
        elif step.opname.startswith("RETURN"):
            is_loaded = "LOAD_FAST" in before.opname or before.opname == "LOAD_DEREF"
            if step.opname != "RETURN_VALUE" or step.is_jump_target or not is_loaded:
                return False
            if _variables(before)[-1] != name:
                return False
    return True


def _variables(step: dis.Instruction) -> tuple[str, ...]:
    """Return the variables of an instruction. From Python 3.13 on, it may have two."""
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _with_helpers(function: Any, cls: type | None, seen: set[CodeType]) -> Iterator[CodeType]:
    """Yield the code of a function, and of the methods of `cls` and the global functions that it names."""
    function = inspect.unwrap(getattr(function, "__func__", function))
    if not isinstance(function, FunctionType) or is_builtin(function) or function.__code__ in seen:
        return
    seen.add(code := function.__code__)
    yield code
    for name in code.co_names:
        members = (vars(base).get(name) for base in getattr(cls, "__mro__", ()))
        for helper in (*members, function.__globals__.get(name)):
            if isinstance(helper, FunctionType | staticmethod | classmethod):
                yield from _with_helpers(helper, cls, seen)
