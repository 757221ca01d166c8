"""Imports a class from a folder with the previous release, next to the current modules of the same names.

The folder becomes a package with a unique name. Its modules get an `__import__` that leads back into that package, so
that `import models` finds the previous `models.py`, also inside a function.
"""

import builtins
import sys
from collections.abc import Collection, Mapping, Sequence
from functools import reduce
from importlib import import_module
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import module_from_spec
from itertools import count
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

from raftlog.machine.code.sources import is_foreign, sources_of
from raftlog.machine.errors import MachineError, sent_fields, subclasses_of
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.nodes import classes_of, walk_type
from raftlog.machine.values.type_tree import type_tree

_PREFIX: Final = "_previous_release_"
_numbers = count(1)


def load_previous(folder: Path, new: type[StateMachine]) -> type[StateMachine]:
    """Return the class in `folder` that has the module and the name of `new`. Raises LookupError."""
    release = _Release(folder.resolve())
    missing = (
        f"{folder} has no {new.__module__}:{new.__qualname__}: name the folder from which that is imported"
    )
    if not release.has(new.__module__):
        raise LookupError(missing)
    sys.meta_path.insert(0, release)  # it stays, for the imports inside functions
    package = ModuleSpec(release.name, None, is_package=True)
    package.submodule_search_locations = [str(release.folder)]
    sys.modules[release.name] = module_from_spec(package)
    module: object = import_module(f"{release.name}.{new.__module__}")
    found = reduce(lambda owner, name: getattr(owner, name, None), new.__qualname__.split("."), module)
    if not (isinstance(found, type) and issubclass(found, StateMachine)):
        raise LookupError(missing)
    return found


def shared_modules(old: type[StateMachine], new: type[StateMachine]) -> list[str]:
    """Return the modules that a copy of a single file imports from the current release, except empty packages."""
    before, now = (
        {source.name for source in sources_of(cls).modules if not source.is_package or source.text.strip()}
        for cls in (old, new)
    )
    is_copy = (
        old.__qualname__ == new.__qualname__ and old.__module__ not in now and new.__module__ not in before
    )
    return sorted(before & now) if is_copy and not old.__module__.startswith(_PREFIX) else []


def shared_definitions(machine: type[StateMachine], modules: Collection[str]) -> list[str]:
    """Name the classes from some modules that make up the state, the calls or the events of a class."""
    annotations = [*machine.emits, *traits_of(machine).attribute_types.values()]
    errors: set[type[MachineError]] = set()
    for method in machine_methods(machine).values() if issubclass(machine, Machine) else ():
        annotations += method.call.shapes[0], method.call.result_type
        errors.update(method.errors, subclasses_of(method.errors))
    annotations += (kind for error in errors for _, kind, _ in sent_fields(error))
    classes = {cls for each in annotations for node in walk_type(type_tree(each)) for cls in classes_of(node)}
    found = {base for cls in classes | errors for base in getattr(cls, "__mro__", ())}
    # A base class may add attributes and methods.
    found.update(
        base
        for base in machine.__mro__
        if issubclass(base, Machine)
        and base.__module__ in modules
        and (machine_methods(base) or traits_of(base).attribute_types)
    )
    return sorted(f"{cls.__module__}.{cls.__qualname__}" for cls in found if cls.__module__ in modules)


class _Release(MetaPathFinder):
    """Finds the modules of one folder."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.name = folder, f"{_PREFIX}{next(_numbers)}"
        self._builtins = vars(builtins) | {"__import__": self._import}
        self._has: dict[str, bool] = {}

    def has(self, module: str) -> bool:
        """Return whether the top-level package of a module is in the folder."""
        if (top := module.partition(".")[0]) not in self._has:
            path = self.folder / top
            is_there = path.with_suffix(".py").is_file() or any(path.rglob("*.py"))
            self._has[top] = is_there and not is_foreign(top)
        return self._has[top]

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.startswith(f"{self.name}.") else None
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path, self._builtins)
        return spec

    def _import(
        self,
        name: str,
        globals: Mapping[str, object] | None = None,
        locals: Mapping[str, object] | None = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        if level or not self.has(name):
            return builtins.__import__(name, globals, locals, fromlist, level)
        module = builtins.__import__(f"{self.name}.{name}", globals, locals, fromlist)
        return module if fromlist else sys.modules[f"{self.name}.{name.partition('.')[0]}"]


class _Loader(SourceFileLoader):
    """Loads a module of the previous release with its own builtins, and ignores bytecode, which may be stale."""

    def __init__(self, name: str, path: str, own_builtins: dict[str, object]) -> None:
        super().__init__(name, path)
        self._builtins = own_builtins

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = self._builtins
        super().exec_module(module)

    def get_code(self, fullname: str) -> CodeType:
        return self.source_to_code(self.get_data(self.path), self.path)
