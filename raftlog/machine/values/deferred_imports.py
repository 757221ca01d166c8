"""Resolves annotations whose names a module imports only under `if TYPE_CHECKING:`."""

import ast
import inspect
import sys
from collections.abc import Callable
from typing import Any, TypeVar

from raftlog.util.syntax_trees import parse_source

T = TypeVar("T")


def with_deferred_imports(owner: Any, resolve: Callable[[], T]) -> T:
    """Call `resolve`, which evaluates annotations of the class or function `owner`, and import the names it lacks.

    Only the missing names are imported. They become globals of the module, where msgspec and pydantic look too.

    Raises:
        NameError: a name is not imported anywhere, or its import fails.
    """
    while True:
        try:
            return resolve()
        except NameError as error:
            modules = dict.fromkeys(base.__module__ for base in getattr(owner, "__mro__", [owner]))
            if not any(_import(error.name or "", sys.modules.get(module)) for module in modules):
                raise


def _import(name: str, module: Any) -> bool:
    """Run a module's deferred import of a name, and return whether there was one."""
    if module is None or hasattr(module, name):
        return False
    try:
        source = parse_source(inspect.getsource(module))
    except (OSError, TypeError, SyntaxError):
        return False
    for block in source.body:
        if not (isinstance(block, ast.If) and ast.unparse(block.test).endswith("TYPE_CHECKING")):
            continue
        for line in block.body:
            if isinstance(line, ast.Import | ast.ImportFrom):
                line.names = [
                    alias for alias in line.names if (alias.asname or alias.name).split(".")[0] == name
                ]
                try:
                    if line.names:
                        exec(ast.unparse(line), vars(module))  # noqa: S102 - the module's own import statement
                except ImportError as error:
                    raise NameError(f"its import under TYPE_CHECKING fails, and is needed: {error}") from None
    return hasattr(module, name)
