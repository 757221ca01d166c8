"""Tells validators that only check a value from those that convert it, by reading their bytecode.

Running a validator cannot replace this: a check that rejects a bad value looks like a converter that rejects its
own output. The reading is rough on purpose. No stored value depends on it, and `output_schema` reports every validator
that it leaves out, and watches those that it runs.
"""

import dis
import inspect
from collections.abc import Iterator
from functools import partial
from types import CodeType, FunctionType
from typing import Any, Final

EVERYTHING: Final = "*"
"""Stands for a whole value among the names of fields, as it does in `field_validator`."""

_PACKAGES: Final = ("pydantic", "pydantic_core", "pydantic_extra_types")
_NOT_RULES: Final = ("._decorators_v1", ".alias_generators", ".main", ".type_adapter")
"""pydantic's modules whose functions stand for a user's validator, as the wrapper of `@validator` does."""
_SETTERS: Final = frozenset(("setattr", "__setattr__", "force_setattr"))
_CONTAINERS: Final = ("list", "set", "dict", "sorted", "copy", "Counter", "defaultdict", "deque")
_NO_OPS: Final = ("NOP", "NOT_TAKEN", "EXTENDED_ARG", "PRECALL", "PUSH_NULL", "KW_NAMES")
_MUTATORS: Final = frozenset((
    "add", "append", "clear", "difference_update", "discard", "extend", "insert",
    "intersection_update", "pop", "popitem", "remove", "reverse", "setdefault", "sort", "update",
))  # fmt: skip


def is_builtin(validator: Any) -> bool:
    """Return whether a validator is part of pydantic, such as the function behind a limit."""
    module = getattr(getattr(validator, "func", validator), "__module__", "")
    return str(module).partition(".")[0] in _PACKAGES and not str(module).endswith(_NOT_RULES)


def converted_by(validator: Any, cls: type | None = None, *, is_immutable: bool = False) -> set[str]:
    """Return the fields that a validator may change, or `EVERYTHING`. The set is empty for a mere check.

    Args:
        cls: the class of the validated object, whose methods the validator may call.
        is_immutable: whether the validated value cannot be changed in place.
    """
    if not _returns_argument(validator):
        return {EVERYTHING}
    return set() if is_immutable else assigned_by(validator, cls)


def assigned_by(function: Any, cls: type | None, *, in_any_container: bool = False) -> set[str]:
    """Return the attributes that a function and its helpers assign, or `EVERYTHING` for other changes in place.

    A function that builds a container is taken to fill that container, except where it names its argument.
    """
    function, bound = _unbound(function)
    codes, names = list(_with_helpers(function, cls, set())), set[str]()
    argument = set(codes[0].co_varnames[len(bound) :][:1] if codes else ())
    has_own = False
    for code in codes:
        for at, step in enumerate(steps := _steps(code)):
            has_own |= step.opname in ("BUILD_LIST", "BUILD_SET", "BUILD_MAP") or _name(step) in _CONTAINERS
            is_item = step.opname in ("STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR")
            if step.opname in ("STORE_ATTR", "DELETE_ATTR"):
                names.add(step.argval)
            elif _name(step) in _SETTERS:
                names.add(EVERYTHING)
            elif is_item or _name(step) in _MUTATORS:
                loads = [each for each in steps[:at] if _is_variable(each) or each.opname == "LOAD_GLOBAL"]
                nearby = [name for each in loads for name in _variables(each)][-1 - is_item :]
                is_global = steps[at - 1].opname == "LOAD_GLOBAL" and not is_item
                if in_any_container or argument.intersection(nearby) or not (has_own or is_global):
                    names.add(EVERYTHING)
    return names


def names_in(validator: Any) -> set[str]:
    """Return the globals and attributes that a validator mentions."""
    function = _unbound(validator)[0]
    return set(function.__code__.co_names) if isinstance(function, FunctionType) else set()


def _unbound(callee: Any) -> tuple[Any, tuple[Any, ...]]:
    """Return the function behind a method, a `partial` or a callable object, and the arguments that it already has."""
    bound: tuple[Any, ...] = ()
    if isinstance(callee, partial):
        callee, bound = callee.func, callee.args
    if callable(callee) and not inspect.isroutine(callee) and not isinstance(callee, type):
        callee = callee.__call__
    if inspect.ismethod(callee):
        callee, bound = callee.__func__, (callee.__self__, *bound)
    return callee if isinstance(callee, FunctionType) else getattr(callee, "__wrapped__", callee), bound


def _returns_argument(callee: Any) -> bool:
    """Return whether every `return` of a function returns its first parameter, which is never assigned."""
    function, bound = _unbound(callee)
    if not isinstance(function, FunctionType) or len(bound) >= function.__code__.co_argcount:
        return False
    steps, name = _steps(function.__code__), function.__code__.co_varnames[len(bound)]

    def is_argument(at: int) -> bool:
        if steps[at].argrepr == "None":  # `if value is None: return None`
            return all(
                steps[test].opname.endswith("_NONE") and is_argument(test - 1) for test in _before(steps, at)
            )
        return _is_variable(steps[at]) and _variables(steps[at])[-1] == name

    for at, step in enumerate(steps):
        if step.opname.startswith(("STORE_FAST", "STORE_DEREF")):
            if name in _variables(step)[: step.opname.count("STORE")]:
                return False
        elif step.opname.startswith("RETURN"):
            if not all(map(is_argument, _before(steps, at) if step.opname == "RETURN_VALUE" else [at])):
                return False
    return True


def _steps(code: CodeType) -> list[dis.Instruction]:
    """Return a function's instructions, except for those that only prepare a call, or leave a loop or `except`."""
    steps = list[dis.Instruction]()
    for step in dis.get_instructions(code):
        if steps and steps[-1].opname == "SWAP" and step.opname in ("POP_TOP", "POP_EXCEPT"):
            if (
                depth := (swap := steps.pop()).argval
            ) > 2:  # from Python 3.15 on, a loop has two values to pop
                steps.append(swap._replace(argval=depth - 1))
        elif step.opname not in _NO_OPS:
            steps.append(step)
    return steps


def _before(steps: list[dis.Instruction], at: int) -> Iterator[int]:
    """Yield the steps that can run directly before a step. Python 3.11 jumps to a `return` that later versions copy."""
    if not steps[at - 1].opname.startswith(("RETURN", "RAISE", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")):
        yield at - 1
    for index, step in enumerate(steps):
        if step.opcode in dis.hasjrel and steps[at - 1].offset < step.argval <= steps[at].offset:
            yield from _before(steps, index) if step.opname == "JUMP_FORWARD" else [index]


def _is_variable(step: dis.Instruction) -> bool:
    return "LOAD_FAST" in step.opname or step.opname == "LOAD_DEREF"


def _name(step: dis.Instruction) -> str:
    """Return the global or attribute that an instruction uses, or ""."""
    return step.argval if step.opcode in dis.hasname else ""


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
