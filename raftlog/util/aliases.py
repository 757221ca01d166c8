"""Keeps the import paths, names and keyword arguments of earlier releases working.

`alias_table` lists the old paths and names. Importing `raftlog` installs an import hook that serves them.
"""

import sys
from collections.abc import Callable, Sequence
from functools import wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, ParamSpec, TypeVar, cast

from raftlog.util.alias_table import FORMER_NAMES, FORMER_PATHS

if TYPE_CHECKING:
    from importlib.abc import Loader

MOVED = {old: new for new, former in FORMER_PATHS.items() for old in former.split()}
"""The present path of each module that has moved, by its old path."""

_OLD_PACKAGES = {old.rpartition(".")[0] for old in MOVED} & MOVED.keys()

P = ParamSpec("P")
R = TypeVar("R")


def keep_old_paths() -> None:
    """Install the import hook for old module paths and names."""
    sys.meta_path.insert(0, _AliasFinder())
    for name in FORMER_NAMES.keys() & sys.modules.keys():
        _add_former_names(sys.modules[name])


def former_keywords(**renamed: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Let a function accept keyword arguments by their former names: `@former_keywords(say="progress")`."""

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> R:
            for old in sorted(renamed.keys() & kwargs.keys()):
                if renamed[old] in kwargs:
                    raise TypeError(f"'{old}' is the former name of '{renamed[old]}': pass only one of them")
                kwargs[renamed[old]] = kwargs.pop(old)
            return function(*args, **kwargs)

        return call

    return decorate


# The hook's classes do not derive from `importlib.abc`, whose import takes a tenth as long as all of raftlog's.
class _AliasFinder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in MOVED:
            loader = cast("Loader", _MovedModuleLoader(MOVED[fullname]))
            return ModuleSpec(fullname, loader, is_package=fullname in _OLD_PACKAGES)
        if fullname in FORMER_NAMES:
            spec = PathFinder.find_spec(fullname, path, target)
            if spec is not None and spec.loader is not None:
                spec.loader = cast("Loader", _RenamingLoader(spec.loader))
            return spec
        return None


class _MovedModuleLoader:
    """Loads a module under its old path.

    An old module becomes the same object as its successor. An old package becomes a proxy instead: the import system
    stores each submodule as an attribute of its package, which would overwrite the successor's own attributes.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._spec: ModuleSpec | None = None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = import_module(self._path)
        if spec.name in _OLD_PACKAGES:
            module = _package_proxy(spec, module)
        self._spec = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        module.__spec__ = self._spec  # the import system has replaced it with the spec of the old path

    def get_code(self, fullname: str) -> CodeType:
        """Return the code for `python -m OLD_PATH`, which a running node of an earlier release may still start."""
        source = f"import runpy; runpy.run_module({self._path!r}, run_name='__main__', alter_sys=True)"
        return compile(source, fullname, "exec")


def _package_proxy(spec: ModuleSpec, successor: ModuleType) -> ModuleType:
    def resolve(name: str) -> object:
        if name == "__all__" and not hasattr(successor, name):
            return [attribute for attribute in vars(successor) if not attribute.startswith("_")]
        value = getattr(successor, name, None)
        if f"{spec.name}.{name}" in MOVED and (value is None or isinstance(value, ModuleType)):
            return import_module(f"{spec.name}.{name}")
        return getattr(successor, name)

    proxy = ModuleType(spec.name, successor.__doc__)
    vars(proxy).update(__spec__=spec, __path__=[], __getattr__=resolve, __dir__=lambda: dir(successor))
    return proxy


class _RenamingLoader:
    """Loads a module with its real loader, and then adds its former names."""

    def __init__(self, loader: "Loader") -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> object:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        _add_former_names(module)


def _add_former_names(module: ModuleType) -> None:
    """Give a module a `__getattr__` that resolves its names in `FORMER_NAMES`, and defers to its own for the others."""
    names = dict(pair.split("=") for pair in FORMER_NAMES[module.__name__].split())
    original_getattr = vars(module).get("__getattr__")

    def resolve(name: str) -> object:
        if name in names:
            home, _, new = names[name].rpartition(":")
            return getattr(import_module(home) if home else module, new)
        if original_getattr is None:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return original_getattr(name)

    vars(module)["__getattr__"] = resolve
