"""Reads the docstrings that Python keeps only in the source."""

import ast
import inspect
import sys
from collections.abc import Iterator
from functools import cache
from itertools import pairwise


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
    statements = ast.parse(inspect.getsource(sys.modules[module])).body
    return {each.name: each.body for each in statements if isinstance(each, ast.ClassDef)}
