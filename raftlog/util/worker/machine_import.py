"""Describes a state machine by module, class and arguments, so that a worker process can import and create it.

The parent calls `describe_machine`, and the worker calls `load_machine_factory`. The description includes the
directory that the code came from, so that both processes import the same files.
"""

import importlib
import importlib.util
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path
from types import ModuleType
from typing import Any

import msgspec

OWN_PACKAGE = "statemachines."
_SCRIPT_MODULE = "__worker_main__"
"""The name under which a worker imports its parent's `__main__` module."""
_importing = ContextVar("_importing", default=False)


class Importable(msgspec.Struct, frozen=True):
    """A serializable description of how to import and construct a state machine."""

    module: str
    path: str
    """The qualified name of the class within its module."""
    arguments: tuple[Any, ...] = ()
    named: dict[str, Any] = {}
    """The keyword arguments."""
    origin: str = ""
    """The directory of the top-level package, since the worker's path may find another package of that name first."""
    file: str = ""
    """The module's file, loaded if importing by name fails or finds another file. Empty to import by name only.

    Scripts need this, and so do test files that only pytest can import.
    """


class NotImportable(Exception):
    """A state machine cannot be imported by another process. The message gives the reason."""


def describe_machine(make: Callable[[], object]) -> Importable:
    """Return the `Importable` from which another process can construct the same state machine as `make`.

    `make` must be an importable class or function, or a `functools.partial` of one whose arguments MessagePack can
    encode.

    Raises:
        NotImportable: `make` is defined inside a function or at an interactive prompt, or its arguments cannot be
            encoded.
    """
    call = make if isinstance(make, partial) else partial(make)
    factory = call.func
    module, path = getattr(factory, "__module__", None), getattr(factory, "__qualname__", None)
    name = f"{module}.{path}"
    if module is None or path is None or "<" in path:
        raise NotImportable(f"{name} is defined inside a function")
    try:
        imported = _find(sys.modules[module], path)
    except KeyError, AttributeError:
        imported = None
    if imported is not factory:
        raise NotImportable(f"importing {name} returns a different object")
    file = _file_of(sys.modules[module])
    if module == "__main__" and not file:
        raise NotImportable(f"{name} was typed at a prompt")
    if not _is_plain(call.args, call.keywords):
        raise NotImportable(f"{name} takes arguments that MessagePack cannot carry to another process")
    return Importable(module, path, call.args, dict(call.keywords), origin_of(module), file)


def load_machine_factory(spec: Importable) -> Callable[[], Any]:
    """Import the state machine in a worker, and return a function that constructs it. Import errors propagate."""
    with importing_machine():
        module = _module(spec)
    return partial(_find(module, spec.path), *spec.arguments, **spec.named)


@contextmanager
def importing_machine() -> Iterator[None]:
    """Mark the block as importing a state machine's module, so that `refuse_if_importing` raises inside it.

    The module may be a script without a `__main__` guard that starts nodes or clients.
    """
    token = _importing.set(True)
    try:
        yield
    finally:
        _importing.reset(token)


def refuse_if_importing() -> None:
    """Prevent a worker or client from starting while a state machine's module is being imported.

    An unguarded script would otherwise start processes recursively, or repeat its commands on every import.

    Raises:
        RuntimeError: the caller is inside `importing_machine`.
    """
    if _importing.get():
        raise RuntimeError(
            "importing this script runs it: put what it does below `if __name__ == '__main__':`"
        )


def origin_of(module: str) -> str:
    """Return the directory that a module's top-level package was imported from, or an empty string if unknown."""
    file = getattr(sys.modules.get(module.partition(".")[0]), "__file__", None)
    if file is None:
        return ""
    path = Path(file).resolve()
    return str(path.parents[1] if path.stem == "__init__" else path.parent)


def import_from(folder: str, module: str) -> None:
    """Import the top-level package of `module` from `folder`, replacing a loaded package of the same name.

    Does nothing if the folder has no such package. Errors during the import propagate.
    """
    top = module.partition(".")[0]
    if not folder or origin_of(top) == folder:
        return
    spec = PathFinder.find_spec(top, [folder])
    if spec is None or spec.loader is None:
        return
    for name in [name for name in sys.modules if name.partition(".")[0] == top]:
        del sys.modules[name]
    sys.modules[top] = package = module_from_spec(spec)
    spec.loader.exec_module(package)


def import_bundled(module: str) -> None:
    """If `module` is in `statemachines`, import that package from the same installation as `raftlog`."""
    if module.startswith(OWN_PACKAGE):
        import_from(origin_of("raftlog"), module)


def _module(spec: Importable) -> ModuleType:
    """Import the module by name if that finds the expected file, and otherwise load the file directly."""
    if spec.module == "__main__":
        return _load_file(_SCRIPT_MODULE, spec.file)
    try:
        import_from(spec.origin, spec.module)
        module = importlib.import_module(spec.module)
    except ImportError:
        if not spec.file:
            raise
    else:
        if spec.file in ("", _file_of(module)):
            return module
    return _load_file(spec.module, spec.file)


def _load_file(name: str, file: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, file)
    if spec is None or spec.loader is None:
        raise ImportError(f"{file} is not a Python file")
    sys.modules[name] = module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _file_of(module: ModuleType) -> str:
    file = os.path.realpath(getattr(module, "__file__", None) or "")
    return file if os.path.isfile(file) else ""


def _find(module: object, path: str) -> Any:
    target = module
    for name in path.split("."):
        target = getattr(target, name)
    return target


def _is_plain(arguments: tuple[Any, ...], named: dict[str, Any]) -> bool:
    """Return whether the arguments survive a MessagePack round trip unchanged."""
    try:
        decoded = msgspec.msgpack.decode(msgspec.msgpack.encode([arguments, named]))
    except TypeError, ValueError, OverflowError:
        return False
    return bool(decoded == [list(arguments), named])
