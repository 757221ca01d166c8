"""Parses Python source in any thread, and reads the docstrings that Python keeps only in the source."""

import ast
import inspect
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from itertools import pairwise

_RETRIES = 20


def parse_source(source: str | bytes, file: str = "<unknown>") -> ast.Module:
    """Return what `ast.parse` does.

    Some builds of Python 3.11 raise SystemError if the parses of two threads overlap. A lock would not cover other
    code, such as `traceback`, and could be held during a fork, so the parse is repeated instead.
    """
    for _ in range(_RETRIES):
        with suppress(SystemError):
            return ast.parse(source, file)
    return ast.parse(source, file)


def attribute_docstrings(cls: type) -> Iterator[tuple[str, str]]:
    """Yield the name and the docstring of each attribute that the body of a top-level class documents."""
    for statements in pairwise(_class_bodies(cls.__module__).get(cls.__qualname__, ())):
        match statements:
            case (
                ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)),
                ast.Expr(value=ast.Constant(value=str(text))),
            ):
                yield name, inspect.cleandoc(text)
            case _:
                pass


@cache
def _class_bodies(module: str) -> dict[str, list[ast.stmt]]:
    statements = parse_source(inspect.getsource(sys.modules[module])).body
    return {each.name: each.body for each in statements if isinstance(each, ast.ClassDef)}
