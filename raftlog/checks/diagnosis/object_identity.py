"""Finds code that compares values with `is` or sorts by `id()`. A restore from a snapshot changes object identity."""

import ast
import functools
import os
import sys
from collections.abc import Iterator
from typing import Any, Final, get_args, get_origin

from raftlog.checks.diagnosis.lint import BUILTIN_ADVICE, source_nodes
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, _state_hints

_VALUES: Final = frozenset(
    ("int", "float", "str", "bytes", "Decimal", "datetime", "date", "timedelta", "UUID")
)
"""Types whose equal values may be distinct objects."""


@functools.lru_cache(maxsize=32)
def find_identity(machine: type[StateMachine]) -> str:
    """Describe the first use of object identity in a state machine's source, or return ""."""
    if not issubclass(machine, Machine):
        return ""
    attributes = {name: _value_type(hint) for name, hint in _state_hints(machine).items()}
    for cls in machine.__mro__:
        file = getattr(sys.modules.get(cls.__module__), "__file__", None) or ""
        if cls.__module__.partition(".")[0] in (*sys.stdlib_module_names, "raftlog"):
            continue
        for node, parents in source_nodes(file):
            names = [parent.name for parent in parents if isinstance(parent, ast.ClassDef | ast.FunctionDef)]
            if names[:1] != [cls.__name__]:
                continue
            if isinstance(node, ast.keyword) and node.arg == "key" and ast.unparse(node.value) == "id":
                place = f"{'.'.join(names)} ({os.path.basename(file)}, line {node.lineno})"
                return f"{place} orders by id(): {BUILTIN_ADVICE['id']}"
            if isinstance(node, ast.Compare):
                for text in _compared(node, parents, attributes):
                    place = f"{'.'.join(names)} ({os.path.basename(file)}, line {node.lineno})"
                    return (
                        f"{place} compares {text} with `is`, which tests identity: equal values are distinct objects"
                        " after a restore; write == or !="
                    )
    return ""


def _compared(node: ast.Compare, parents: tuple[ast.AST, ...], attributes: dict[str, str]) -> Iterator[str]:
    """Describe each operand of `is` that has a value type, unless one of the operands is a singleton."""
    sides = [node.left, *node.comparators]
    arguments = {
        parameter.arg: parameter.annotation
        for function in parents
        if isinstance(function, ast.FunctionDef)
        for parameter in function.args.args
    }
    for operator, *pair in zip(node.ops, sides, sides[1:], strict=False):
        if not isinstance(operator, ast.Is | ast.IsNot) or any(map(_is_singleton, pair)):
            continue
        for side in pair:
            match side:
                case ast.Constant(value=value):
                    yield f"the {type(value).__name__} {value!r}"
                case ast.Name(id=name) if (
                    isinstance(hint := arguments.get(name), ast.Name) and hint.id in _VALUES
                ):
                    yield f"the {hint.id} {name}"
                case ast.Attribute(value=ast.Name(id="self"), attr=name) if attributes.get(name):
                    yield f"the {attributes[name]} self.{name}"


def _is_singleton(node: ast.expr) -> bool:
    """Return whether a node is None, True, False, `...`, or an upper-case global, which may be a sentinel."""
    if isinstance(node, ast.Constant):
        # `in` would compare with ==, and 0 == False.
        return any(node.value is singleton for singleton in (None, True, False, ...))
    return isinstance(node, ast.Name) and node.id.strip("_").isupper()


def _value_type(hint: Any) -> str:
    """Return the name of the value type in an annotation, such as "int" for `int | None`, or "" if there is none."""
    for member in get_args(hint) if get_origin(hint) else [hint]:
        if getattr(member, "__name__", "") in _VALUES and get_origin(hint) not in (list, dict, tuple):
            return str(member.__name__)
    return ""
