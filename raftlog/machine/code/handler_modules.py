"""Rejects a class with a handler that its nodes would not run, because the class's code does not import its module.

A *handler* is an async function, marked `@handler`, that the cluster runs for the events of a state machine.
A node imports only the module of the class, and a deployment holds only what that module imports. A handler elsewhere
may still be known to the present process, as in a test, or only show in the project's files. Importing such a file
would be a guess: it may be a script, or unused on purpose.
"""

import ast
import re
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cache, lru_cache
from importlib.util import resolve_name
from inspect import getattr_static
from itertools import islice
from pathlib import Path
from typing import Final

from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.code.sources import sources_of
from raftlog.machine.handler import handler, handlers_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import MachineRefused

_MAX_PATHS: Final = 50_000
"""The max number of files and folders to visit, the nearest first. A class may lie in a home directory."""
_MAX_IMPORT_DEPTH: Final = 8
_MAY_DEFINE_HANDLER: Final = re.compile(rb"\bhandler(\(|\s+as\s)")
_TEST_FILE: Final = re.compile(r"test_.*|.*_test|conftest")
_NOT_SOURCES: Final = ("__pycache__", "node_modules", "venv", "build", "dist")


def check_handler_modules(machine: type[StateMachine]) -> None:
    """Reject a handler that only this process has imported, or that nothing has imported.

    Raises:
        MachineRefused: the class has a handler in a module that its code does not import.
    """
    modules = always_imported(machine) if machine.emits else {}
    if not any(modules.values()):
        return
    # Handlers that this process has imported, but that the class's code does not import.
    known = handlers_of(machine)
    for each in known.values():
        module = each.function.__module__
        if sys.modules.get(module) not in modules and not _may_import(machine, module):
            raise MachineRefused(_describe(machine, each.name, module))
    # Handlers in the project's files that nothing has imported.
    functions = {getattr(each.function, "__name__", "") for each in known.values()}
    for file in _files_with_handlers(machine):
        for function, line in file.handlers_of(machine):
            if function not in functions:  # otherwise the file is a copy
                raise MachineRefused(
                    f"{_describe(machine, function, file.module)}, or delete the handler ({file.path}, line {line})"
                )


def _may_import(machine: type, module: str) -> bool:
    """Return whether any statement in a class's code imports a module. This search can take long."""
    return any(module in (source.name, *source.imports) for source in sources_of(machine).modules) or any(
        base.__module__ == module for base in machine.__mro__
    )


def _describe(machine: type, handler: str, module: str) -> str:
    is_importable = module != "__main__" and all(map(str.isidentifier, module.split(".")))
    remedy = f"write `import {module}`" if is_importable else "move it into a module, and import that"
    return (
        f"the handler {handler} of {machine.__name__} would never run, because nodes do not import its module: "
        f"{remedy} as the last line of {machine.__module__}"
    )


class _File:
    """A module that is not imported, with the meaning of the names that it imports."""

    def __init__(self, root: Path, path: Path) -> None:
        self._root, self.path = root, path
        parts = path.relative_to(root).with_suffix("").parts
        self.module = ".".join(parts).removesuffix(".__init__")
        self._nodes: list[ast.AST] = []
        with suppress(OSError, SyntaxError, ValueError, RecursionError):
            self._nodes = _parse(path.read_bytes())
        self._imports: list[tuple[str, str]] = []
        """Each imported name, or `*`, with the dotted path that it stands for."""
        for node in self._nodes:
            if isinstance(node, ast.Import):
                for each in node.names:
                    top = each.name.partition(".")[0]
                    self._imports.append((each.asname, each.name) if each.asname else (top, top))
            elif isinstance(node, ast.ImportFrom):
                with suppress(ImportError):
                    origin = resolve_name("." * node.level + (node.module or ""), ".".join(parts[:-1]))
                    self._imports += [
                        (each.asname or each.name, f"{origin}.{each.name}") for each in node.names
                    ]

    def handlers_of(self, machine: type) -> Iterator[tuple[str, int]]:
        """Yield the name and line of each function that `handler` is applied to, with this class or a base."""
        for node in self._nodes:
            match node:
                case ast.AsyncFunctionDef(name=name, decorator_list=decorators):
                    pass
                case ast.Call(func=ast.Call() as decorator, args=[function]):
                    name, decorators = ast.unparse(function).rpartition(".")[2], [decorator]
                case _:
                    continue
            if any(self._handles(decorator, machine) for decorator in decorators):
                yield name, node.lineno

    def _handles(self, decorator: ast.expr, machine: type) -> bool:
        match decorator:
            case ast.Call(func=function, args=args, keywords=keywords):
                classes = [*args[:1], *(each.value for each in keywords if each.arg == "machine")]
                return self._is_one_of(ast.unparse(function), (handler,)) and any(
                    self._is_one_of(ast.unparse(each), machine.__mro__) for each in classes
                )
            case _:
                return False

    def _is_one_of(self, dotted: str, targets: tuple[object, ...], depth: int = 0) -> bool:
        """Return whether a dotted name of this file is imported, and stands for one of the loaded `targets`."""
        first, dot, rest = dotted.partition(".")
        if depth > _MAX_IMPORT_DEPTH or any(
            isinstance(node, ast.ClassDef) and node.name == first for node in self._nodes
        ):
            return False
        paths = [path + dot + rest for name, path in self._imports if name == first]
        paths = paths or [path.removesuffix("*") + dotted for name, path in self._imports if name == "*"]
        return any(self._leads_to(path, targets, depth) for path in paths)

    def _leads_to(self, path: str, targets: tuple[object, ...], depth: int) -> bool:
        """Follow an absolute dotted path from its longest module, which may be loaded or only pass a name on."""
        parts = path.split(".")
        for size in range(len(parts) - 1, 0, -1):
            if (value := sys.modules.get(".".join(parts[:size]))) is not None:
                if value is sys.modules["raftlog"]:  # it loads its names on demand
                    return parts[size:] == ["handler"] and handler in targets
                for name in parts[size:]:
                    value = getattr_static(value, name, None)
                return any(value is target for target in targets)
            stem = self._root.joinpath(*parts[:size])
            for file in filter(Path.is_file, (stem / "__init__.py", stem.with_suffix(".py"))):
                return _File(self._root, file)._is_one_of(".".join(parts[size:]), targets, depth + 1)
        return False


@lru_cache(maxsize=64)
def _parse(source: bytes) -> list[ast.AST]:
    """Return the imports, the definitions, and the decorators that are called directly."""
    return [
        node
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Import | ast.ImportFrom | ast.ClassDef | ast.AsyncFunctionDef)
        or (isinstance(node, ast.Call) and isinstance(node.func, ast.Call))
    ]


def _files_with_handlers(machine: type) -> Iterator[_File]:
    """Yield the files of a class's project that are not imported and may define a handler."""
    module = sys.modules.get(machine.__module__)
    if (file := getattr(module, "__file__", None)) is None:
        return
    depth = machine.__module__.count(".") + hasattr(module, "__path__")
    if depth >= len(folders := Path(file).absolute().parents):
        return
    for path in _find_candidates(folders[depth], machine.__module__.partition(".")[0]):
        name = ".".join(path.relative_to(folders[depth]).with_suffix("").parts).removesuffix(".__init__")
        if name not in sys.modules:
            yield _File(folders[depth], path)


@cache
def _find_candidates(root: Path, top: str) -> list[Path]:
    """Return the files under an import root that mention `handler`. `top` is the class's top-level module."""
    is_installed = root.name in ("site-packages", "dist-packages")
    candidates = []
    for path in islice(_walk(root / top if is_installed else root, top), _MAX_PATHS):
        if path.suffix == ".py" and not _TEST_FILE.fullmatch(path.stem):
            with suppress(OSError):
                if path.is_file() and _MAY_DEFINE_HANDLER.search(path.read_bytes()):
                    candidates.append(path)
    return candidates


def _walk(start: Path, top: str) -> Iterator[Path]:
    """Yield the paths of a project, breadth first, except for environments, builds and other copies of `top`."""
    folders = deque([start])
    while folders:
        with suppress(OSError):
            paths = sorted((folder := folders.popleft()).iterdir())
            names = {path.name for path in paths}
            is_other_root = "__init__.py" not in names and not names.isdisjoint((top, f"{top}.py"))
            if folder not in (start, start / top) and (is_other_root or "pyvenv.cfg" in names):
                continue
            yield from paths
            importable = (
                path for path in paths if path.name.isidentifier() and path.name not in _NOT_SOURCES
            )
            folders += (path for path in importable if path.info.is_dir(follow_symlinks=False))
