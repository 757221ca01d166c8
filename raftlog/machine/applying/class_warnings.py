"""Warns of mistakes in a class that would show only later: in a snapshot, after a restart, or as a missing command.

The source of a class cannot prove that a line ever runs, so these mistakes stop nothing.
"""

import ast
import collections
import itertools
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, cached_property
from typing import Any, Final

from raftlog.machine.applying.migration_check import describe_unmentioned
from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.method import Method
from raftlog.machine.typed_machine import Machine
from raftlog.util.syntax_trees import parse_source

_MUTABLE: Final = (list, dict, set, collections.deque, itertools.count)
_MUTATORS: Final = frozenset((
    "add", "append", "appendleft", "clear", "discard", "extend", "insert", "pop", "popitem", "popleft", "remove",
    "setdefault", "update",
))  # fmt: skip


@cache
def warn_of_mistakes(machine: type) -> None:
    """Issue a `RuntimeWarning`, with the user's file and line, for each mistake in a class. Only once per class."""
    if not issubclass(machine, Machine):
        return
    sources = always_imported(machine)
    reported = set[str]()
    for base in machine.__mro__:
        if (module := sys.modules.get(base.__module__)) is None or not sources.get(module):
            continue
        for method in _methods_of(base, sources[module]):
            for line, text in _mistakes_in(machine, base, method):
                if text not in reported:
                    reported.add(text)
                    warnings.warn_explicit(text, RuntimeWarning, str(module.__file__), line, module.__name__)


def _methods_of(cls: type, text: str) -> list[ast.FunctionDef]:
    """Return the method definitions of a top-level class. Its name may also belong to its predecessor, further up."""
    with suppress(SyntaxError, ValueError, RecursionError):
        if getattr(sys.modules.get(cls.__module__), cls.__qualname__, None) is cls:
            for statement in reversed(parse_source(text).body):
                if isinstance(statement, ast.ClassDef) and statement.name == cls.__qualname__:
                    return [member for member in statement.body if isinstance(member, ast.FunctionDef)]
    return []


def _mistakes_in(machine: type[Machine], base: type, method: ast.FunctionDef) -> Iterator[tuple[int, str]]:
    member = vars(base).get(method.name)
    if _hides_method(member):
        text = (
            f"clients cannot call {base.__name__}.{method.name}, because another decorator hides it: write @command "
            "or @query as its first decorator"
        )
        yield method.decorator_list[0].lineno if method.decorator_list else method.lineno, text
    if method.name == "migrate" and (text := describe_unmentioned(machine)):
        yield method.lineno, text
    # A class with its own snapshots decides itself what it saves. A node rejects what `__init__` sets wrongly.
    state = machine._state
    if state is None or state is not machine._attributes or method.name == "__init__":
        return
    parameters = [*method.args.posonlyargs, *method.args.args]
    if not parameters or isinstance(member, staticmethod):
        return
    self_name = parameters[0].arg
    for node in ast.walk(method):
        match node:
            case ast.Attribute(value=ast.Name(id=owner), ctx=ast.Store()) if owner == self_name:
                name = _mangled(base, node.attr)
                declared = getattr(machine, name, None)
                if name not in state.names and not (
                    hasattr(declared, "__set__") or isinstance(declared, cached_property)
                ):
                    text = (
                        f"{machine.__name__}.{name} is set but not annotated in the class body, so no snapshot "
                        "could save it: annotate it there, and give it an initial value"
                    )
                    yield node.lineno, text
            case (
                ast.Subscript(
                    value=ast.Attribute(value=ast.Name(id=owner), attr=name), ctx=ast.Store() | ast.Del()
                )
                | ast.Call(
                    func=ast.Name(id="next"), args=[ast.Attribute(value=ast.Name(id=owner), attr=name)]
                )
                | ast.Call(func=ast.Attribute(value=ast.Attribute(value=ast.Name(id=owner), attr=name)))
            ) if owner in (self_name, base.__name__) and _changes_in_place(node):
                name = _mangled(base, name)
                if name not in state.names and isinstance(getattr(machine, name, None), _MUTABLE):
                    text = (
                        f"{machine.__name__}.{name} belongs to the class, so a restart loses this change: annotate "
                        "it without ClassVar, and create it in __init__"
                    )
                    yield node.lineno, text
            case _:
                pass


def _changes_in_place(node: ast.AST) -> bool:
    function = getattr(node, "func", None)
    return not isinstance(function, ast.Attribute) or function.attr in _MUTATORS


def _mangled(cls: type, name: str) -> str:
    is_private = name.startswith("__") and not name.endswith("__")
    return f"_{cls.__name__.lstrip('_')}{name}" if is_private else name


def _hides_method(member: Any) -> bool:
    """Return whether a member wraps a command or query that no class has adopted."""
    if isinstance(member, Method):
        return False
    inner = getattr(member, "fget", None) or getattr(member, "__wrapped__", None)
    return inner._owner is None if isinstance(inner, Method) else inner is not None and _hides_method(inner)
