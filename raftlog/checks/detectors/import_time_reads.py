"""Finds values that a state machine's module reads from outside at import time, which may differ between nodes.

An import runs outside the sandbox, so clocks and random values count here, as do the reads of `host_reads`.

The subprocess of `ReplayProcess` imports the module under an `ImportWatch`. It then replays the log in forks in
which `alter` has replaced one value each, to find the values that commands depend on.
"""

import ast
import copy
import datetime as dt
import importlib
import linecache
import os
import sys
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from types import FrameType, FunctionType, SimpleNamespace
from typing import Any, Final, TypeVar

import msgspec

from raftlog.checks.detectors.host_reads import watching_host_reads
from raftlog.checks.detectors.tracing import is_user_code
from raftlog.machine.inheritance import as_written
from raftlog.machine.sandbox.installation import install
from raftlog.machine.sandbox.scope import Outside, Scope, Source, SourceKind, is_bystander
from raftlog.machine.saving.attributes import StoredAttribute
from raftlog.util.annotations import signature_of

T = TypeVar("T")

IMPORT_TIME_ADVICE = "every node reads its own; write the value in the class, or let a command set it"

_PRELOADED_PACKAGES = sys.stdlib_module_names | {
    "raftlog",
    "jepsen_like",
    "statemachines",
    "pytest",
    "hypothesis",
    "numpy",
}

VARIANTS: Final = 2
"""The number of replacements to try per value: a smaller and a larger one."""
_DEPTH = 4
"""Max levels of nested containers in which values are replaced."""

_MISSING: Final = object()


class ImportedValue(msgspec.Struct, frozen=True, array_like=True):
    """A global, class attribute or default argument that was computed from outside data at import time."""

    module: str
    path: str
    """`LIMIT`, `Shop.limit`, or `Shop.order.limit` for a default argument."""
    source: str
    """The API that read the data, such as `os.environ`."""
    place: str
    """The location of the read, such as `shop.py, line 7`."""
    is_volatile: bool = False
    """Whether the value is a time or is random, and so differs in each import."""

    @property
    def name(self) -> str:
        """The unqualified name of the value."""
        return self.path.rpartition(".")[2]

    @property
    def owner(self) -> str:
        """The class or function that the value belongs to; "" for a global."""
        return self.path.rpartition(".")[0]

    @property
    def description(self) -> str:
        """A description of the value and its origin, for messages."""
        return f"{self.path}, which is read when the module is imported ({self.place}, uses {self.source})"


class ImportWatch(Scope, Outside):
    """Records which statements of the user's modules read outside data during an import."""

    _call: tuple[Source, FrameType]
    """The redirected function that is being called, and its caller."""

    def __init__(self) -> None:
        self._reads: dict[tuple[str, str, int], tuple[str, bool]] = {}
        """The API used and whether its values are volatile, by file, class ("" for module level) and line."""
        self._modules: dict[str, str] = {}

    def watch(self, load: Callable[[], T]) -> T:
        """Call a function that imports the user's modules."""
        install()
        with watching_host_reads(lambda read: self._record(read.name, read.caller, is_volatile=False)):
            return self.run(load)

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        # A conversion must use the zone of this process, so that a replay shows the difference.
        if source.kind is SourceKind.EFFECT or source.name.endswith(("timestamp", "astimezone", "mktime")):
            return None
        self._call = source, frame
        return self

    def wall_ns(self) -> None:
        source, frame = self._call
        self._record(f"{source}()", frame, is_volatile=True)

    def monotonic_ns(self) -> None:
        self.wall_ns()

    def random_bytes(self, size: int) -> None:
        self.wall_ns()

    def generator(self, *, is_seeded: bool = False) -> None:
        self.wall_ns()

    def _record(self, source: str, frame: FrameType | None, *, is_volatile: bool) -> None:
        while frame is not None and not is_bystander(frame):
            class_name = "" if frame.f_code.co_name == "<module>" else frame.f_locals.get("__qualname__")
            if is_user_code(frame) and class_name is not None:
                file = frame.f_code.co_filename
                self._modules[file] = frame.f_globals["__name__"]
                self._reads.setdefault((file, class_name, frame.f_lineno), (source, is_volatile))
                return
            frame = frame.f_back

    def values(self) -> list[ImportedValue]:
        """Return the values that the recorded statements assign, and the values derived from those."""
        return [
            ImportedValue(
                self._modules[file], path, source, f"{os.path.basename(file)}, line {line}", is_volatile
            )
            for file in self._modules
            for path, (source, is_volatile, line) in self._names_in(file).items()
        ]

    def _names_in(self, file: str) -> dict[str, tuple[str, bool, int]]:
        """Return the source, volatility and line for each name in a file that depends on a recorded read."""
        reads = {
            (class_name, line): read
            for (read_file, class_name, line), read in self._reads.items()
            if read_file == file
        }
        origins: dict[str, tuple[str, bool, int]] = {}
        tree = ast.parse("".join(linecache.getlines(file)))
        modules = {
            alias.asname or alias.name
            for node in tree.body
            if isinstance(node, ast.Import)
            for alias in node.names
        }
        for enclosing_class, statement in _statements(tree):
            direct_read = next(
                (
                    (*read, line)
                    for (cls, line), read in reads.items()
                    if cls == enclosing_class and statement.lineno <= line <= (statement.end_lineno or line)
                ),
                None,
            )
            # A statement that uses a name with outside data, such as `LIMIT * 2`, depends on the same read.
            used_names = (node.id for node in ast.walk(statement) if isinstance(node, ast.Name))
            if origin := direct_read or next((origins[name] for name in used_names if name in origins), None):
                for name in set(_assigned_names(statement)) - modules:
                    origins.setdefault(f"{enclosing_class}.{name}" if enclosing_class else name, origin)
        return origins


def import_libraries(file: str) -> None:
    """Import the well-known libraries that a file imports, ahead of the `ImportWatch`, which would slow them down."""
    with suppress(OSError, SyntaxError, ValueError):
        with open(file, encoding="utf-8") as source:
            tree = ast.parse(source.read())
        for node in ast.walk(tree):
            if isinstance(node, ast.Import):
                for alias in node.names:
                    _import_library(alias.name)
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                _import_library(node.module, *(alias.name for alias in node.names))


def _import_library(module: str, *names: str) -> None:
    """Import a module unless it is the user's, and look up names in it, because a package may load them lazily."""
    if module.partition(".")[0] in _PRELOADED_PACKAGES:
        with suppress(Exception):
            imported = importlib.import_module(module)
            for name in names:
                getattr(imported, name, None)


def _statements(tree: ast.Module | ast.ClassDef, class_name: str = "") -> Iterator[tuple[str, ast.stmt]]:
    """Yield the statements that run at import time, each with its enclosing class. Defaults count as assignments."""
    for statement in tree.body:
        if isinstance(statement, ast.ClassDef):
            yield from _statements(
                statement, f"{class_name}.{statement.name}" if class_name else statement.name
            )
        elif isinstance(statement, ast.FunctionDef):
            for name, default in _defaults(statement.args):
                path: list[ast.expr] = [ast.Name(f"{statement.name}.{name}", ast.Store())]
                yield class_name, ast.copy_location(ast.Assign(path, default), default)
        elif not isinstance(statement, ast.AsyncFunctionDef | ast.Import | ast.ImportFrom):
            yield class_name, statement


def _defaults(arguments: ast.arguments) -> Iterator[tuple[str, ast.expr]]:
    """Yield the name and expression of each default argument of a function."""
    positional = [*arguments.posonlyargs, *arguments.args]
    pairs = [
        *zip(reversed(positional), reversed(arguments.defaults), strict=False),
        *zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True),
    ]
    yield from ((parameter.arg, default) for parameter, default in pairs if default is not None)


def _assigned_names(statement: ast.stmt) -> Iterator[str]:
    """Yield the names that a statement assigns or mutates, as in `PRICES["tea"] = 3` and `config.read(path)`."""
    for node in ast.walk(statement):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.Subscript(value=ast.Name(id=name), ctx=ast.Store()):
                yield name
            case ast.Expr(value=ast.Call(func=ast.Attribute(value=ast.Name(id=name)))):
                yield name
            case _:
                pass


def alter(imported: ImportedValue, variant: int) -> str:
    """Replace an import-time value in all modules.

    Return a text such as `0 instead of 100`, or "" if the value cannot be replaced.
    """
    owner: Any = sys.modules[imported.module]
    *classes, name = imported.path.split(".")
    for class_name in classes:
        owner = getattr(owner, class_name, None)
    if isinstance(function := as_written(getattr(owner, "function", owner)), FunctionType):
        return _alter_default(function, name, variant)
    if (value := vars(owner).get(name, _MISSING) if owner is not None else _MISSING) is _MISSING:
        return ""
    if isinstance(value, StoredAttribute):
        value = value._default
    replacement = other_value(value, variant)
    if replacement is _MISSING or replacement == value:
        return ""
    for module in () if classes else list(sys.modules.values()):  # `from settings import LIMIT`
        if vars(module).get(name, _MISSING) is value:
            setattr(module, name, replacement)
    _set_default(owner, name, value, replacement)
    return f"{_short(replacement)} instead of {_short(value)}"


def _set_default(owner: Any, name: str, value: object, replacement: object) -> None:
    """Replace a global or class attribute. A class with tables has each default in a descriptor."""
    if not isinstance(vars(owner)[name], StoredAttribute):
        setattr(owner, name, replacement)
    classes = [owner] if isinstance(owner, type) else []
    while classes:
        cls = classes.pop()
        classes += type.__subclasses__(cls)
        if isinstance(stored := vars(cls).get(name), StoredAttribute) and stored._default is value:
            stored._default = replacement


def _alter_default(function: FunctionType, name: str, variant: int) -> str:
    parameter = signature_of(function).parameters[name]
    replacement = other_value(parameter.default, variant)
    if replacement is _MISSING or replacement == parameter.default:
        return ""
    if parameter.kind is parameter.KEYWORD_ONLY:
        function.__kwdefaults__ = {**(function.__kwdefaults__ or {}), name: replacement}
    else:
        names = function.__code__.co_varnames[: function.__code__.co_argcount]
        defaults = list(function.__defaults__ or ())
        defaults[names.index(name) - len(names)] = replacement
        function.__defaults__ = tuple(defaults)
    return f"{_short(replacement)} instead of {_short(parameter.default)}"


def other_value(value: Any, variant: int, depth: int = _DEPTH) -> Any:
    """Return a different value that another node might have read, or `_MISSING` for an unsupported type."""
    match value:
        case bool():
            return not value
        case Enum():
            return next((member for member in type(value) if member is not value), _MISSING)
        case int() | float() | Decimal():
            return type(value)(value * 10 + 7 if variant else 0)
        case None:
            return "1"
        case str():
            if value.isdigit():
                return str(other_value(int(value), variant))
            return f"other {value}" if variant else ""
        case PurePath():
            return value.parent / "other" / value.name if variant else value / "other"
        case dt.datetime() | dt.date():
            return value + dt.timedelta(days=400 if variant else -400)
        case dt.tzinfo():
            return dt.timezone(dt.timedelta(hours=13 if variant else -11))
        case dict() if depth:
            return _merge_altered(
                value, {key: other_value(item, variant, depth - 1) for key, item in value.items()}
            )
        case list() | tuple() if depth and type(value) in (list, tuple):
            return type(value)(
                item if replacement is _MISSING else replacement
                for item, replacement in (
                    (original, other_value(original, variant, depth - 1)) for original in value
                )
            )
        case msgspec.Struct() | SimpleNamespace() | Namespace() if depth:
            return _altered_object(value, variant, depth)
        case _ if depth and hasattr(value, "__dataclass_fields__") and not isinstance(value, type):
            return _altered_object(value, variant, depth)
        case _:
            return _MISSING


def _merge_altered(before: dict[Any, Any], after: dict[Any, Any]) -> dict[Any, Any]:
    return {key: before[key] if item is _MISSING else item for key, item in after.items()}


def _altered_object(value: Any, variant: int, depth: int) -> Any:
    altered = copy.copy(value)
    names = getattr(value, "__struct_fields__", None) or vars(value)
    for name in list(names):
        if (changed := other_value(getattr(value, name), variant, depth - 1)) is not _MISSING:
            if isinstance(value, msgspec.Struct):
                altered = msgspec.structs.replace(altered, **{name: changed})
            else:
                object.__setattr__(altered, name, changed)
    return altered


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:57]}..."
