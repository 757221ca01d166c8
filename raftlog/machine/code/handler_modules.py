"""Finds the handlers of a class that its nodes would not run, because the class's code does not import their modules.

A node imports only the module of the class, and a deployment holds only what that module imports. A handler elsewhere
may still be known to the present process, as in a test, or to no process at all.
"""

import ast
import re
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.code.sources import Source, sources_of
from raftlog.machine.handler import handlers_of
from raftlog.machine.serialization import MachineRefused
from raftlog.machine.state_machine import StateMachine

_DECORATOR = re.compile(r"\n@[\w.]*handler\(")
_warned: dict[str | tuple[str, type[Warning], int], int] = {}


def check_handler_modules(machine: type[StateMachine]) -> None:
    """Reject a handler that only this process has imported, and warn of a handler that nothing has imported.

    The second kind is found in the files around the class. Such a file may be unused on purpose, so it stops nothing.

    Raises:
        MachineRefused: the class has a handler in a module that its code does not import.
    """
    modules = always_imported(machine) if machine.emits else {}
    if not any(modules.values()):
        return
    for handler in handlers_of(machine).values():
        module = handler.function.__module__
        if sys.modules.get(module) not in modules and not _may_import(machine, module):
            raise MachineRefused(_describe(machine, handler.name, module))
    for module, file, function in _handlers_in_files(machine):
        if module not in sys.modules:
            warnings.warn_explicit(
                _describe(machine, function.name, module),
                RuntimeWarning,
                file,
                function.lineno,
                module,
                _warned,
            )


def _may_import(machine: type, module: str) -> bool:
    """Return whether any statement in a class's code imports a module. This search can take long."""
    return any(module in (source.name, *source.imports) for source in sources_of(machine).modules) or any(
        base.__module__ == module for base in machine.__mro__
    )


def _describe(machine: type, handler: str, module: str) -> str:
    remedy = "move it into a module, and import that" if module == "__main__" else f"write `import {module}`"
    return (
        f"the handler {handler} of {machine.__name__} would never run, because nodes do not import its module: "
        f"{remedy} as the last line of {machine.__module__}"
    )


def _handlers_in_files(machine: type) -> Iterator[tuple[str, str, ast.AsyncFunctionDef]]:
    """Yield the module, file and definition of each top-level function that has `@handler` for this class."""
    module = sys.modules.get(machine.__module__)
    if (file := getattr(module, "__file__", None)) is None:
        return
    depth = machine.__module__.count(".") + hasattr(module, "__path__")
    folders = Path(file).absolute().parents
    if depth >= len(folders):
        return
    for source, statements in _modules_with_handlers(
        folders[depth], folders[depth - 1].name if depth else ""
    ):
        # Another class may have the same name. A package may export the class of one of its modules.
        packages = {name.partition(".")[0] for name in source.imports}
        names = {base.__name__ for base in machine.__mro__ if base.__module__.partition(".")[0] in packages}
        names -= {statement.name for statement in statements if isinstance(statement, ast.ClassDef)}
        for statement in statements:
            if isinstance(statement, ast.AsyncFunctionDef) and not names.isdisjoint(
                map(_handled_class, statement.decorator_list)
            ):
                yield source.name, source.file, statement


def _handled_class(decorator: ast.expr) -> str:
    """Return `Orders` for `@handler(Orders)` or `@raftlog.handler(app.Orders)`, and "" for other decorators."""
    match decorator:
        case ast.Call(func=ast.Name(id="handler") | ast.Attribute(attr="handler"), args=[machine, *_]):
            return ast.unparse(machine).rpartition(".")[2]
        case _:
            return ""


@cache
def _modules_with_handlers(root: Path, package: str) -> list[tuple[Source, list[ast.stmt]]]:
    """Parse the modules that have a decorator `handler`: those of a package in `root`, or else those of `root`."""
    modules = []
    for file in sorted((root / package).rglob("*.py") if package else root.glob("*.py")):
        with suppress(OSError, SyntaxError, ValueError):
            if _DECORATOR.search(text := file.read_text(encoding="utf-8", errors="replace")):
                name = ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
                modules.append(
                    (Source(name, str(file), text, file.name == "__init__.py"), ast.parse(text).body)
                )
    return modules
