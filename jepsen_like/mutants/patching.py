"""Planting of mutants into the running process, by recompiling functions from edited source text."""

import ast
import importlib
import inspect
import textwrap
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from types import CodeType, FunctionType

from jepsen_like.mutants.mutant import Edit, Mutant
from raftlog.machine.method import Method


class Unplantable(Exception):
    """A mutant cannot be planted: its function or the text to replace is missing, or the edit does not compile."""


@contextmanager
def planted(*mutants: Mutant) -> Iterator[None]:
    """Plant the mutants for the duration of a `with` block, and restore the original code afterwards.

    Raises:
        Unplantable: a mutant does not match the code.
    """
    originals: list[tuple[FunctionType, CodeType]] = []
    try:
        for mutant in mutants:
            for function, code in _mutated(mutant):
                # Swapping the code object also reaches callers that imported the function by name.
                originals.append((function, function.__code__))
                function.__code__ = code
        yield
    finally:
        for function, code in reversed(originals):
            function.__code__ = code


def _mutated(mutant: Mutant) -> list[tuple[FunctionType, CodeType]]:
    edits: dict[str, list[Edit]] = {}
    for edit in mutant.edits:
        edits.setdefault(edit.where, []).append(edit)
    return [
        (function := resolve_function(where), _rewritten(function, mutant.name, function_edits))
        for where, function_edits in edits.items()
    ]


def resolve_function(where: str) -> FunctionType:
    """Resolve `package.module:Class.function` to the plain function, unwrapping properties and decorators."""
    module, _, path = where.partition(":")
    try:
        target: object = importlib.import_module(module)
        for name in path.split("."):
            target = inspect.getattr_static(target, name)
    except (ImportError, AttributeError) as error:
        raise Unplantable(f"there is no {where}: {error}") from error
    if isinstance(target, Method):
        target = target.function
    if isinstance(target, property):
        target = target.fget
    if isinstance(target, staticmethod | classmethod):
        target = target.__func__
    target = inspect.unwrap(target) if callable(target) else target
    if not isinstance(target, FunctionType):
        raise Unplantable(f"{where} is not a function, but {target!r}")
    return target


def _rewritten(function: FunctionType, name: str, edits: Sequence[Edit]) -> CodeType:
    try:
        source = textwrap.dedent(inspect.getsource(function))
    except OSError:
        raise Unplantable(f"{name}: {edits[0].where} already has a planted bug") from None
    for edit in edits:
        if (times := source.count(edit.old)) != 1:
            raise Unplantable(
                f"{name}: what it replaces occurs {times} times in {edit.where}:\n{edit.old}\n---\n{source}"
            )
        source = source.replace(edit.old, edit.new)
    try:
        return _compiled(source, function, name)
    except SyntaxError as error:
        raise Unplantable(f"{name}: {error}\n{source}") from error


def _compiled(source: str, function: FunctionType, name: str) -> CodeType:
    """Compile the source of one function into a code object that can replace `function.__code__`."""
    (definition,) = ast.parse(source).body
    assert isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef), f"{name}: not one function"
    definition.decorator_list = []
    # An outer function with the same free variables, such as `__class__` for `super()`.
    outer = ast.parse(f"def outer({', '.join(function.__code__.co_freevars)}): pass")
    assert isinstance(outer.body[0], ast.FunctionDef), "the source above is a function"
    outer.body[0].body = [definition]
    code = compile(ast.fix_missing_locations(outer), f"<mutant {name}>", "exec")
    # The annotations have a code object too.
    return next(inner for inner in _codes(next(_codes(code))) if inner.co_name == definition.name)


def _codes(code: CodeType) -> Iterator[CodeType]:
    return (constant for constant in code.co_consts if isinstance(constant, CodeType))
