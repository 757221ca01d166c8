"""Reads the annotations and signatures of users' code, whose types may be imported only under `if TYPE_CHECKING:`.

Such annotations need no quotes, and `inspect` raises NameError for them. A test therefore allows its functions
only here.
"""

import ast
import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, get_type_hints


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Return the signature of a function or class. Its annotations may be unresolved: `hints_of` has the types."""
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def annotations_of(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or a class body, which may be unresolved."""
    return get_annotations(owner, format=Format.FORWARDREF)


def hints_of(
    owner: Any, names: dict[str, Any] | None = None, *, include_extras: bool = False, may_import: bool = True
) -> dict[str, Any]:
    """Return the resolved annotations of a class or function. `names` adds to those of its module.

    Raises:
        NameError: a name is not imported anywhere, or its import fails.
    """

    def resolve(source: Any) -> dict[str, Any]:
        read = partial(get_type_hints, source, localns=names, include_extras=include_extras)
        return with_deferred_imports(owner, read) if may_import else read()

    try:
        return resolve(owner)
    except NameError:
        if not names or isinstance(owner, type):
            raise
    # Python evaluates a function's unquoted annotations without `names`.
    return resolve(SimpleNamespace(__annotations__=annotations_of(owner), __wrapped__=owner))


def with_deferred_imports[T](owner: Any, resolve: Callable[[], T]) -> T:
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
        source = ast.parse(inspect.getsource(module))
    except OSError, TypeError, SyntaxError:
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
