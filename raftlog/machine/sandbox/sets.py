"""Makes a plain copy of a stored set independent of that set's history.

With one hash seed, the order of a plain set follows from the operations that have built it. But `set(stored)` copies
the hash table of `stored`, whose layout changes in a restore. So in the sandbox, copies are built from sorted members.

Rebuilding that table at each commit would cost as much as the set is large.
"""

import _interpreters
import ast
import builtins
import re
from collections.abc import Callable
from functools import cache, partial
from types import FunctionType, ModuleType
from typing import Any, Final, NoReturn

from raftlog.machine.code.bytecode import with_nested, with_ordered_sets
from raftlog.machine.sandbox.scope import active
from raftlog.machine.values.ordered_sets import OrderedFrozenSet, OrderedSet, in_order
from raftlog.util.redirect import find_referrers, override, redirect

_STORED: Final = (OrderedSet, OrderedFrozenSet)
_ITERATE: Final = "__raftlog_iterate__"
_CREATING: Final = "copy union intersection difference symmetric_difference __or__ __and__ __xor__"
_VIEWS: Final[tuple[type, ...]] = (type({0: 0}.keys()), type({0: 0}.items()))
_OF_VIEWS: Final = "__rsub__ __or__ __ror__ __xor__ __rxor__"
_CHANGING: Final = "update symmetric_difference_update intersection_update __ior__ __ixor__ __iand__"


@cache
def order_copies() -> None:
    """Redirect the methods of sets and dict views that read another set's table. They take about 0.2 µs longer.

    Raises:
        RuntimeError: the process has a subinterpreter.
    """
    if len(_interpreters.list_all()) > 1:
        _reject_interpreter()
    redirect(_interpreters.create, lambda original: _reject_interpreter)
    for cls in (set, frozenset):
        for name in _CREATING.split():
            override(cls, name, _rebuilding_result)
    for view in _VIEWS:  # as in `stored - mapping.keys()`
        for name in _OF_VIEWS.split():
            override(view, name, _rebuilding_result)
    for name in _CHANGING.split():
        override(set, name, partial(_sorting_operands, reads_smaller="and" in name or "intersection" in name))
    override(set, "__init__", _sorting_operands)
    override(frozenset, "__new__", _sorting_operands)


def _reject_interpreter(*args: Any, **kwargs: Any) -> NoReturn:
    """Interpreters share the C slots of built-in classes, but not their methods. Another one would crash."""
    raise RuntimeError(
        "a process that runs a state machine with sets cannot have subinterpreters: use threads or processes instead"
    )


def _is_due(operands: tuple[Any, ...]) -> bool:
    scope = active.scope
    return scope is not None and scope.orders_sets and any(isinstance(each, _STORED) for each in operands)


def _rebuilding_result(original: Callable[..., Any]) -> Callable[..., Any]:
    def method(*operands: Any) -> Any:
        result = original(*operands)
        if active.scope is not None and type(result) in (set, frozenset) and _is_due(operands):
            return type(result)(in_order(result))
        return result

    return method


def _sorting_operands(original: Callable[..., Any], *, reads_smaller: bool = False) -> Callable[..., Any]:
    def method(target: Any, /, *operands: Any, **options: Any) -> Any:
        if active.scope is not None and _is_due(operands) and not _is_stored(target):
            result = None
            for operand in operands:
                is_read = isinstance(operand, _STORED) and (not reads_smaller or len(operand) <= len(target))
                result = original(target, set(iter(operand)) if is_read else operand)
            return result
        return original(target, *operands, **options)

    return method


def _is_stored(target: Any) -> bool:
    return issubclass(target if isinstance(target, type) else type(target), _STORED)


def order_unpacking(module: ModuleType, source: str) -> None:
    """Let `{*members}` in a module's functions iterate. The interpreter copies the table without calling a method."""
    if not re.search(r"[{,]\s*\*", source):
        return
    tree = ast.parse(source, file := getattr(module, "__file__", None) or "")
    stars = [
        item
        for node in ast.walk(tree)
        if isinstance(node, ast.Set)
        for item in node.elts
        if isinstance(item, ast.Starred)
    ]
    if not stars:
        return
    before = compile(tree, file, "exec", dont_inherit=True)
    for star in stars:
        star.value = ast.copy_location(ast.Call(ast.Name(_ITERATE, ast.Load()), [star.value], []), star)
    after = with_ordered_sets(compile(ast.fix_missing_locations(tree), file, "exec", dont_inherit=True))
    # A function whose code is not that of the source, because the file has changed, stays as it is.
    replacements = dict(zip(with_nested(before), with_nested(after), strict=True))
    vars(builtins)[_ITERATE] = _iterate
    for function in find_referrers(vars(module)):
        if type(function) is FunctionType and function.__globals__ is vars(module):
            function.__code__ = replacements.get(function.__code__, function.__code__)


def _iterate(members: Any) -> Any:
    return iter(members) if _is_due((members,)) else members
