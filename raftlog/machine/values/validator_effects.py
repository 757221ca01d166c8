"""Tells validators that only check a value from those that convert it, by reading their bytecode.

Running a validator cannot replace this: a check that rejects a bad value looks like a converter that rejects its
own output. The reading is rough on purpose. No stored value depends on it, and `output_schema` reports every validator
that it leaves out, and watches those that it runs.
"""

import dis
import inspect
from collections.abc import Iterator
from contextlib import suppress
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


def converted_by(
    validator: Any, cls: type | None = None, *, is_immutable: bool = False, has_handler: bool = False
) -> set[str]:
    """Return the fields that a validator may change, or `EVERYTHING`. The set is empty for a mere check.

    Args:
        cls: the class of the validated object, whose methods the validator may call.
        is_immutable: whether the validated value cannot be changed in place.
        has_handler: whether this is a "wrap" validator.
    """
    callees = [validator]
    if not _returns_argument(validator, callees, has_handler=has_handler):
        return {EVERYTHING}
    return set() if is_immutable else {name for callee in callees for name in assigned_by(callee, cls)}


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
    """Return the globals and attributes that a validator mentions, or a helper whose result it returns."""
    _returns_argument(validator, callees := [validator], has_handler=False)
    functions = (_unbound(callee)[0] for callee in callees)
    return {name for each in functions if isinstance(each, FunctionType) for name in each.__code__.co_names}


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


def _returns_argument(callee: Any, callees: list[Any], *, has_handler: bool) -> bool:
    """Return whether every `return` hands back the first argument, perhaps through helpers, which join `callees`."""
    function, bound = _unbound(callee)
    if not isinstance(function, FunctionType):
        return False
    code = function.__code__
    steps, parameters = _steps(code), code.co_varnames[len(bound) :]
    scope = function.__globals__ | dict(zip(code.co_varnames[: code.co_argcount], bound, strict=False))
    with suppress(ValueError):  # a variable of an enclosing function has no value yet
        scope |= inspect.getclosurevars(function).nonlocals
    if has_handler:
        scope |= dict.fromkeys(parameters[1:2], lambda value: value)

    def is_argument(at: int, assumed: tuple[str, ...]) -> bool:
        """Return whether a step's result is the argument."""
        step = steps[at]
        if step.argrepr == "None":  # `if value is None: return None`
            tests = _before(steps, at)
            return all(
                steps[test].opname.endswith("_NONE") and is_argument(test - 1, assumed) for test in tests
            )
        if _is_variable(step):
            return holds_argument(_variables(step)[-1], assumed)
        if not step.opname.startswith("CALL"):
            return False
        # Only a call whose arguments are plain names, as in `return check(value, LIMIT)`.
        while steps[at - 1].opname.startswith(("LOAD", "BUILD_MAP", "DICT_MERGE", "STORE_FAST_LOAD")):
            at -= 1
        names = [
            (each.opname in ("LOAD_ATTR", "LOAD_METHOD"), name)
            for each in steps[at : steps.index(step)]
            if _is_variable(each) or _name(each)
            for name in _variables(each)[each.opname.count("STORE") :]
        ]
        helper = scope.get(names.pop(0)[1]) if names and not names[0][0] else None
        while names and names[0][0]:
            name = names.pop(0)[1]
            # A property or a lazy proxy must not run while a class is defined.
            is_method = type(inspect.getattr_static(helper, name, None)) in (
                FunctionType,
                classmethod,
                staticmethod,
            )
            helper = getattr(helper, name) if is_method else None
        if (
            helper is None
            or (names[1:] and names[1][0])
            or (names and not holds_argument(names[0][1], assumed))
        ):
            return False
        if helper in callees:
            return True
        callees.append(helper)
        return _returns_argument(helper, callees, has_handler=False)

    def holds_argument(name: str, assumed: tuple[str, ...]) -> bool:
        sources = [
            source
            for at, step in enumerate(steps)
            if step.opname.startswith(("STORE_FAST", "STORE_DEREF"))
            and name in _variables(step)[: step.opname.count("STORE")]
            for source in _before(steps, at)
        ]
        if name not in parameters[:1] and not sources:
            return False
        return name in assumed or all(is_argument(source, (*assumed, name)) for source in sources)

    return all(
        is_argument(source, ())
        for at, step in enumerate(steps)
        if step.opname.startswith("RETURN")
        for source in (_before(steps, at) if step.opname == "RETURN_VALUE" else [at])
    )


def _steps(code: CodeType) -> list[dis.Instruction]:
    """Return a function's instructions, except for those that only prepare a call, or leave a loop or `except`."""
    steps = list[dis.Instruction]()
    for step in dis.get_instructions(code):
        if steps and steps[-1].opname == "SWAP" and step.opname in ("POP_TOP", "POP_EXCEPT"):
            steps.pop()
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
