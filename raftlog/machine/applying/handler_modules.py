"""Finds the handlers of a class that its nodes would not run, because the class's code does not import their modules.

A node imports only the module of the class, and a deployment holds only what that module imports. A handler elsewhere
may still be known to the present process, as in a test, or to no process at all.
"""

import ast
import sys
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from raftlog.machine.applying.sources import Source, sources_of
from raftlog.machine.handler import handlers_of
from raftlog.machine.serialization import MachineRefused
from raftlog.machine.state_machine import StateMachine


def check_handler_modules(machine: type[StateMachine]) -> None:
    """Reject a handler that only this process has imported, and warn of a handler that nothing has imported.

    The second kind is found in the files around the class. Such a file may be unused on purpose, so it stops nothing.

    Raises:
        MachineRefused: the class has a handler in a module that its code does not import.
    """
    sources = sources_of(machine).modules if machine.emits else ()
    if not sources:
        return
    imported = {base.__module__ for base in machine.__mro__}.union(
        *((source.name, *source.imports) for source in sources)
    )
    for handler in handlers_of(machine).values():
        if (module := handler.function.__module__) not in imported:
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


_warned: dict[str | tuple[str, type[Warning], int], int] = {}


def _describe(machine: type, handler: str, module: str) -> str:
    remedy = "move it into a module, and import that" if module == "__main__" else f"write `import {module}`"
    return (
        f"the handler {handler} of {machine.__name__} would never run, because nodes do not import its module: "
        f"{remedy} as the last line of {machine.__module__}"
    )


@cache
def _handlers_in_files(machine: type) -> list[tuple[str, str, ast.AsyncFunctionDef]]:
    """Return the module, file and definition of each top-level function that has `@handler` for this class."""
    found: list[tuple[str, str, ast.AsyncFunctionDef]] = []
    for source in _sources_around(machine):
        try:
            statements = ast.parse(source.text).body
        except (SyntaxError, ValueError):
            continue
        # Another class may have the same name. A package may export the class of one of its modules.
        packages = {name.partition(".")[0] for name in source.imports}
        names = {base.__name__ for base in machine.__mro__ if base.__module__.partition(".")[0] in packages}
        names -= {statement.name for statement in statements if isinstance(statement, ast.ClassDef)}
        found += [
            (source.name, source.file, statement)
            for statement in statements
            if isinstance(statement, ast.AsyncFunctionDef)
            and not names.isdisjoint(map(_handled_class, statement.decorator_list))
        ]
    return found


def _handled_class(decorator: ast.expr) -> str:
    """Return `Orders` for `@handler(Orders)` or `@raftlog.handler(app.Orders)`, and "" for other decorators."""
    match decorator:
        case ast.Call(func=ast.Name(id="handler") | ast.Attribute(attr="handler"), args=[machine, *_]):
            return ast.unparse(machine).rpartition(".")[2]
        case _:
            return ""


def _sources_around(machine: type) -> Iterator[Source]:
    """Yield the modules that mention handlers in the class's package, or in its folder if it has no package."""
    own = {source.name: source for source in sources_of(machine).modules}
    if (module := own.get(machine.__module__)) is None:
        return
    yield from (source for source in own.values() if source is not module and "handler(" in source.text)
    depth = module.name.count(".") + module.is_package
    root = Path(module.file).parents[depth]
    for file in sorted((root / module.name.partition(".")[0]).rglob("*.py") if depth else root.glob("*.py")):
        name = ".".join(file.relative_to(root).with_suffix("").parts).removesuffix(".__init__")
        with suppress(OSError):
            if name not in own and b"handler(" in (content := file.read_bytes()):
                yield Source(name, str(file), content.decode(errors="replace"), file.name == "__init__.py")
