"""Finds values that a machine's module reads from outside when it is imported: every node reads its own.

The process that replays a log for `OtherProcess` imports the module under an `ImportWatch`, and gives commands other
values in turn (`altered`), to find those that matter.
"""

import ast
import importlib
import linecache
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import FrameType, TracebackType
from typing import Any, Self

import msgspec

from raftlog.machine.checking.command_line import READS_ARGUMENTS, WatchedArguments
from raftlog.machine.checking.effects import EXCUSED, effect_of, is_users, package_of

READ_APART = "every node reads its own; write the value in the class, or let a command set it"


class ImportedValue(msgspec.Struct, frozen=True, array_like=True):
    """A global or class attribute that was made of something outside."""

    module: str
    path: str
    """`LIMIT`, `Shop.limit`, or `Shop.order.limit` for a default argument."""
    source: str
    """What it was read with: `os.environ`."""
    place: str
    """`shop.py, line 7`."""
    instead: str = ""
    """What a command would use instead."""

    @property
    def name(self) -> str:
        """The name in the code that uses it."""
        return self.path.rpartition(".")[2]

    @property
    def owner(self) -> str:
        """The class whose attribute it is; empty for a global."""
        return self.path.rpartition(".")[0]

    @property
    def described(self) -> str:
        """For messages."""
        return f"{self.path}, which is read when the module is imported ({self.place}, uses {self.source})"


class ImportWatch:
    """Notes in which statements of the user's modules the outside is read, while the block imports them."""

    def __init__(self) -> None:
        self._reads: dict[tuple[str, str, int], tuple[str, str]] = {}
        """What was read, and what to use instead, by file, class (empty: the module itself) and line."""
        self._modules: dict[str, str] = {}

    def __enter__(self) -> Self:
        self._before = sys.getprofile()
        self._arguments, sys.argv = sys.argv, WatchedArguments(sys.argv)
        sys.setprofile(self._on_profile_event)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        sys.setprofile(self._before)
        sys.argv = self._arguments

    def _on_profile_event(self, frame: FrameType, event: str, arg: Any) -> None:
        if (effect := effect_of(frame, event, arg)) is None:
            return
        outer = frame.f_back if frame.f_code in READS_ARGUMENTS else frame
        while outer is not None:
            if package_of(outer) in EXCUSED or package_of(outer) == "raftlog":
                return
            own = "" if outer.f_code.co_name == "<module>" else outer.f_locals.get("__qualname__")
            if is_users(outer) and own is not None:
                file = outer.f_code.co_filename
                self._modules[file] = outer.f_globals["__name__"]
                self._reads.setdefault((file, own, outer.f_lineno), effect)
                return
            outer = outer.f_back

    def values(self) -> list[ImportedValue]:
        """The names that such statements bind, and those made of them in turn."""
        return [
            ImportedValue(
                self._modules[file], path, source, f"{os.path.basename(file)}, line {line}", instead
            )
            for file in self._modules
            for path, (source, instead, line) in self._names_in(file).items()
        ]

    def _names_in(self, file: str) -> dict[str, tuple[str, str, int]]:
        reads = {(own, line): what for (at, own, line), what in self._reads.items() if at == file}
        found: dict[str, tuple[str, str, int]] = {}
        tree = ast.parse("".join(linecache.getlines(file)))
        modules = {
            each.asname or each.name
            for node in tree.body
            if isinstance(node, ast.Import)
            for each in node.names
        }
        for own, statement in _statements(tree):
            here = next(
                (
                    (*what, line)
                    for (cls, line), what in reads.items()
                    if cls == own and statement.lineno <= line <= (statement.end_lineno or line)
                ),
                None,
            )
            used = (node.id for node in ast.walk(statement) if isinstance(node, ast.Name))
            if origin := here or next((found[name] for name in used if name in found), None):
                for name in set(_bound(statement)) - modules:
                    found.setdefault(f"{own}.{name}" if own else name, origin)
        return found


def import_libraries(file: str) -> None:
    """Import what a module imports and the user has not written: without a watch, under which it takes longer."""
    with suppress(OSError, SyntaxError, ValueError):
        with open(file, encoding="utf-8") as source:
            tree = ast.parse(source.read())
        for node in ast.walk(tree):
            if isinstance(node, ast.Import):
                for each in node.names:
                    _import_library(each.name)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                _import_library(node.module, *(each.name for each in node.names))


def _import_library(module: str, *names: str) -> None:
    """Import a module unless it is the user's, and look up names in it, because a package may load them lazily."""
    if module.partition(".")[0] in _HEAVY:
        with suppress(Exception):
            imported = importlib.import_module(module)
            for name in names:
                getattr(imported, name, None)


_HEAVY = sys.stdlib_module_names | {
    "raftlog",
    "jepsen_like",
    "statemachines",
    "pytest",
    "hypothesis",
    "numpy",
}


def _statements(tree: ast.Module | ast.ClassDef, own: str = "") -> Iterator[tuple[str, ast.stmt]]:
    """The statements of a module and of its classes, which run at its import, with the class around each."""
    for statement in tree.body:
        if isinstance(statement, ast.ClassDef):
            yield from _statements(statement, f"{own}.{statement.name}" if own else statement.name)
        elif isinstance(statement, ast.FunctionDef):
            for name, default in _defaults(statement.args):
                path: list[ast.expr] = [ast.Name(f"{statement.name}.{name}", ast.Store())]
                yield own, ast.copy_location(ast.Assign(path, default), default)
        elif not isinstance(statement, ast.AsyncFunctionDef | ast.Import | ast.ImportFrom):
            yield own, statement


def _defaults(arguments: ast.arguments) -> Iterator[tuple[str, ast.expr]]:
    """The default arguments of a function, which are made at its import, too."""
    positional = [*arguments.posonlyargs, *arguments.args]
    pairs = [
        *zip(reversed(positional), reversed(arguments.defaults), strict=False),
        *zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True),
    ]
    yield from ((each.arg, default) for each, default in pairs if default is not None)


def _bound(statement: ast.stmt) -> Iterator[str]:
    """The names that a statement binds or fills, as in `PRICES["tea"] = 3` and `config.read(path)`."""
    for node in ast.walk(statement):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.Subscript(value=ast.Name(id=name), ctx=ast.Store()):
                yield name
            case ast.Expr(value=ast.Call(func=ast.Attribute(value=ast.Name(id=name)))):
                yield name
            case _:
                pass
