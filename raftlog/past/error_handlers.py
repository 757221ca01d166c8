"""Determines whether a running line of the user's code is under a handler that may catch a TypeError.

The source decides, because bytecode differs between versions of Python. No code of the user runs. A handler whose
meaning cannot be looked up counts as catching.
"""

import ast
import decimal
from collections import ChainMap
from collections.abc import Iterator, Mapping
from contextlib import closing, nullcontext, suppress
from inspect import getattr_static, isgeneratorfunction
from types import FrameType
from typing import Any, Final, TypeAlias

_Handler: TypeAlias = ast.ExceptHandler | ast.withitem
_CATCHING_NAMES: Final = frozenset(("TypeError", "Exception", "BaseException"))
_NEVER_CATCHING: Final = (nullcontext, closing, decimal.localcontext)


class ErrorHandlers:
    """The `except` clauses and `with` items in the modules of a state machine class."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self._sources = sources
        self._parsed: dict[str, dict[tuple[str, int], list[_Handler]]] = {}

    def may_catch(self, frame: FrameType) -> bool:
        """Return whether a frame may catch a TypeError from its running line."""
        module, code = frame.f_globals.get("__name__", ""), frame.f_code
        if module not in self._sources:  # such as the decorator of a library
            return not _CATCHING_NAMES.isdisjoint(code.co_names)
        return any(
            self._catches(handler, ChainMap(dict(frame.f_locals), frame.f_globals, frame.f_builtins))
            for handler in self._handlers_in(module).get((code.co_name, frame.f_lineno), ())
        )

    def _handlers_in(self, module: str) -> Mapping[tuple[str, int], list[_Handler]]:
        if module not in self._parsed:
            found: dict[tuple[str, int], list[_Handler]] = {}
            for function, line, handler in _guarded_lines(self._sources[module]):
                found.setdefault((function, line), []).append(handler)
            self._parsed[module] = found
        return self._parsed[module]

    def _catches(self, handler: _Handler, names: Mapping[str, Any]) -> bool:
        if isinstance(handler, ast.ExceptHandler):
            return _may_match(_look_up(handler.type, names))
        if not isinstance(call := handler.context_expr, ast.Call):
            return True
        if (manager := _look_up(call.func, names)) is suppress:
            return any(_may_match(_look_up(argument, names)) for argument in call.args)
        generator: Any = getattr_static(manager, "__wrapped__", None)
        if isgeneratorfunction(generator) and generator.__module__ in self._sources:  # `contextmanager`
            return any(name == generator.__name__ for name, _ in self._handlers_in(generator.__module__))
        return not any(manager is each for each in _NEVER_CATCHING)


def _look_up(node: ast.expr | None, names: Mapping[str, Any]) -> object:
    """Return the value of a dotted name or of a tuple of such names, or else None."""
    match node:
        case ast.Name():
            return names.get(node.id)
        case ast.Attribute():
            return getattr_static(_look_up(node.value, names), node.attr, None)
        case ast.Starred():
            return _look_up(node.value, names)
        case ast.Tuple():
            return tuple(_look_up(each, names) for each in node.elts)
        case _:
            return None


def _may_match(caught: object) -> bool:
    if isinstance(caught, tuple | list):
        return any(map(_may_match, caught))
    return not isinstance(caught, type) or caught in TypeError.__mro__


def _guarded_lines(source: str) -> Iterator[tuple[str, int, _Handler]]:
    """Yield the function and number of each line under a handler, with that handler."""
    with suppress(SyntaxError, ValueError):
        functions = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef))
        for name, node in ((function.name, node) for function in functions for node in ast.walk(function)):
            if isinstance(node, ast.Try | ast.TryStar | ast.With):
                for line in range(node.body[0].lineno, (node.body[-1].end_lineno or 0) + 1):
                    for handler in node.items if isinstance(node, ast.With) else node.handlers:
                        yield name, line, handler
