"""Searches executed lines for possible causes of nondeterminism: `hash()`, `id()`, caches and generators.

None of these is wrong in itself, so they are reported only after replicas have diverged.
"""

import ast
import dis
import functools
import linecache
import os
import random
import sys
from collections.abc import Iterator, Mapping
from contextvars import ContextVar
from typing import Any, NamedTuple

from raftlog.checks.diagnosis.line_coverage import Lines
from raftlog.machine.state_machine import StateMachine

_ATTRIBUTE_ADVICE = "keep it in an annotated attribute"
GLOBAL_STATE_ADVICE = (
    "it is not part of the instance: no snapshot holds it, and all state machines of a process share it; "
    f"{_ATTRIBUTE_ADVICE}"
)
BUILTIN_ADVICE = {
    "hash": "a hash depends on the hash seed or on an address: use zlib.crc32(text.encode())",
    "id": "memory addresses differ on each node: number the objects in the state",
}


class Suspect(NamedTuple):
    """An expression that could evaluate differently on different replicas."""

    rank: int
    """The lower the rank, the likelier the suspect is the cause."""
    line: int
    description: str
    advice: str


Known = Mapping[str, tuple[str, str]]
"""Suspicious names, each with a description and advice."""


def find_suspect(machine: StateMachine, lines: Lines, known: Known) -> str:
    """Describe the likeliest suspect in `lines`, or return "".

    The text has the form `Shop.order (shop.py, line 17) uses hash(): ...`.
    """
    candidates = [
        (suspect, file, function)
        for file, numbers in lines.items()
        for suspect, function in _suspects_in(machine, file, numbers, known)
    ]
    if not candidates:
        return ""
    suspect, file, function_name = min(candidates)
    return (
        f"{function_name} ({os.path.basename(file)}, line {suspect.line}) uses "
        f"{suspect.description}: {suspect.advice}"
    )


def _suspects_in(
    machine: StateMachine, file: str, lines: set[int], known: Known
) -> Iterator[tuple[Suspect, str]]:
    """Yield the suspects on these lines of a file, each with the name of its enclosing function."""
    module = next(
        (loaded for loaded in list(sys.modules.values()) if getattr(loaded, "__file__", None) == file), None
    )
    for node, parents in source_nodes(file):
        if not isinstance(node, ast.expr) or node.lineno not in lines:
            continue
        name = str(getattr(node, "attr", "") or getattr(node, "id", ""))
        suspect = _suspect(node, machine, vars(module or ast))
        if suspect is None and name in known:
            suspect = Suspect(0, node.lineno, *known[name])
        if suspect is not None:
            yield (
                suspect,
                ".".join(parent.name for parent in parents if isinstance(parent, _NAMED)) or "the module",
            )


_NAMED = (ast.ClassDef, ast.FunctionDef)


@functools.lru_cache(maxsize=32)
def source_nodes(file: str) -> list[tuple[ast.AST, tuple[ast.AST, ...]]]:
    """Return all AST nodes of a source file, each with its ancestors from the outermost inward."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except SyntaxError:
        return []
    nodes: list[tuple[ast.AST, tuple[ast.AST, ...]]] = []

    def add(node: ast.AST, parents: tuple[ast.AST, ...]) -> None:
        nodes.append((node, parents))
        for child in ast.iter_child_nodes(node):
            add(child, (*parents, node))

    add(tree, ())
    return nodes


def _suspect(node: ast.AST, machine: StateMachine, names: dict[str, Any]) -> Suspect | None:
    """Return the suspect for an AST node, or None. `names` are the globals of the node's module."""
    match node:
        case ast.Attribute(attr="__hash__"):
            return Suspect(1, node.lineno, "__hash__()", BUILTIN_ADVICE["hash"])
        case ast.Name(id=("hash" | "id") as name, ctx=ast.Load()) if name not in names:
            return Suspect(1, node.lineno, f"{name}()", BUILTIN_ADVICE[name])
        case ast.Attribute(value=ast.Name(id="self" | "cls"), attr=name):
            return _suspect_value(node, name, getattr(type(machine), name, None))
        case ast.Name(id=name, ctx=ast.Load()) if name in names:
            return _suspect_value(node, name, names[name])
        case _:
            return None


def _suspect_value(node: ast.expr, name: str, value: Any) -> Suspect | None:
    """Return a suspect if a value keeps state outside the instance, as a cache, generator or mutable default does."""
    if hasattr(value, "cache_info"):
        text = "it returns cached results, which no snapshot holds: compute it anew, or keep it in an"
        return Suspect(0, node.lineno, f"{name}(), which has an lru_cache", f"{text} annotated attribute")
    if isinstance(value, random.Random):
        return Suspect(
            0,
            node.lineno,
            f"{name}, a generator outside the state",
            "call the functions of the random module",
        )
    if isinstance(value, Iterator):
        return Suspect(0, node.lineno, f"{name}, which gives each value once", GLOBAL_STATE_ADVICE)
    if isinstance(value, ContextVar):
        return Suspect(
            0,
            node.lineno,
            f"{name}, a context variable",
            f"its value is lost when the call ends; {_ATTRIBUTE_ADVICE}",
        )
    if variable := _changed_variable(value):
        return Suspect(
            1, node.lineno, f"{name}(), which changes its variable {variable}", GLOBAL_STATE_ADVICE
        )
    defaults = getattr(value, "__defaults__", None) or ()
    if any(isinstance(default, list | dict | set) and default for default in defaults):
        text = (
            "all calls of a process share it: make it in the function, or keep it in an annotated attribute"
        )
        return Suspect(2, node.lineno, f"{name}(), which changes its default argument", text)
    return None


def _changed_variable(function: Any) -> str:
    """Return the name of a closure variable that a function assigns to, or ""."""
    code = getattr(function, "__code__", None)
    if code is None or not code.co_freevars:
        return ""
    stores = (
        instruction for instruction in dis.get_instructions(code) if instruction.opname == "STORE_DEREF"
    )
    return next((str(store.argval) for store in stores if store.argval in code.co_freevars), "")
