"""Finds the imported modules that a state machine uses, and hashes their source into a fingerprint.

New uses belong in `raftlog.machine.code.sources`, which finds more modules. The selection here must not change:
snapshots, archives and recorded results hold its hashes, and it decides what `Isolation` and `PartialUpdates` do to
the commands of existing logs.
"""

import ast
import inspect
import re
import sys
import threading
from contextlib import suppress
from functools import cache, lru_cache
from types import ModuleType

from raftlog.machine.code.sources import INSTALLED, digest_of, imported_names

_DEFINITION = re.compile(r"\n(?:class |def |async def |@)")
_OWN_PACKAGES = ("raftlog", "jepsen_like")
"""These never count as the user's code, not even in a checkout: a test file imports the whole simulator."""


@cache
def fingerprint(machine: type) -> int:
    """Return a 64-bit hash of the user's modules that a state machine uses, or 0 if its module is not imported.

    raftlog, the standard library and installed packages are excluded. Changes in those are covered by feature
    levels, or show up in the state digests.
    """
    digest = digest_of((module.__name__, source) for module, source in sources(machine))
    return digest.intdigest() if machine.__module__ in sys.modules else 0


@cache
def own_fingerprint(machine: type) -> str:
    """Return the hash of the user's own modules, without ready-made state machines; "" if the class is ready-made."""
    if machine.__module__.partition(".")[0] == "statemachines":
        return ""
    own = (pair for pair in sources(machine) if pair[0].__name__.partition(".")[0] != "statemachines")
    return digest_of((module.__name__, source) for module, source in own).hexdigest()


@cache
def mentions(machine: type, words: re.Pattern[str]) -> bool:
    """Return whether the pattern occurs in the source of any user module that the state machine uses."""
    return any(_occurs_in(source, words) for _, source in sources(machine))


@lru_cache(maxsize=512)
def _occurs_in(source: str, words: re.Pattern[str]) -> bool:
    return words.search(source) is not None


def thread_locals(machine: type) -> list[threading.local]:
    """Return the `threading.local` objects among the globals of the user modules that the state machine uses."""
    locals_by_id = {
        id(value): value for value in global_values(machine) if isinstance(value, threading.local)
    }
    return list(locals_by_id.values())


def global_values(machine: type) -> list[object]:
    """Return the values of all globals of the user modules that the state machine uses."""
    return [value for module in _modules(machine) for value in _globals_of(module)]


def sources(machine: type) -> list[tuple[ModuleType, str]]:
    """Return the user modules that the state machine uses, each with its source, sorted by name."""
    pairs = []
    for module in _modules(machine):
        with suppress(OSError, TypeError):  # typed at a prompt, or shipped without its source
            pairs.append((module, _text_of(module)))
    return pairs


@cache
def always_imported(machine: type) -> dict[ModuleType, str]:
    """Return the source of a class's modules, and of the user modules that their top-level statements import.

    Unlike `sources`, the result does not depend on what else the process has imported.
    """
    names = [base.__module__ for base in machine.__mro__]
    packages = frozenset(name.partition(".")[0] for name in names)
    skipped = {*_OWN_PACKAGES, "statemachines", *sys.stdlib_module_names} - {"__main__"}
    found: dict[ModuleType, str] = {}
    while names:
        module = sys.modules.get(name := names.pop())
        if module is None or module in found or name.partition(".")[0] in skipped:
            continue
        if _is_users_module(module, packages):
            found[module] = ""
            with suppress(OSError, TypeError):
                found[module] = _text_of(module)
            names += _names_imported_by(module)
    return found


def _text_of(module: ModuleType) -> str:
    """Return the text that a module was loaded from if that is known, or else that of its file."""
    return getattr(vars(module).get("__loader__"), "pinned_text", "") or inspect.getsource(module)


def _modules(machine: type) -> tuple[ModuleType, ...]:
    """Return the user modules that the state machine uses directly or indirectly, sorted by name."""
    defining_modules = {base.__module__ for base in machine.__mro__}
    packages = {name.partition(".")[0] for name in defining_modules} - {
        "raftlog",
        "builtins",
        "abc",
        "typing",
    }
    defining_modules &= sys.modules.keys()  # a class may be made by `exec`
    roots = [sys.modules[name] for name in sorted(defining_modules) if name.partition(".")[0] in packages]
    return _reachable_modules(tuple(roots), frozenset(packages), len(sys.modules))


@lru_cache(maxsize=32)
def _reachable_modules(
    roots: tuple[ModuleType, ...], packages: frozenset[str], imported: int
) -> tuple[ModuleType, ...]:
    """Follow the uses of modules from `roots`. The number of `imported` modules invalidates the cache."""
    modules: dict[str, ModuleType] = {}
    waiting = list(roots)
    while waiting:
        module = waiting.pop()
        if module.__name__ in modules:
            continue
        modules[module.__name__] = module
        waiting += [used for used in modules_used_by(module) if _is_users_module(used, packages)]
    return tuple(modules[name] for name in sorted(modules))


def modules_used_by(module: ModuleType) -> list[ModuleType]:
    """Return the modules that `module` imports, and those that define the classes and functions among its globals."""
    used = [sys.modules[name] for name in _names_imported_by(module) if name in sys.modules]
    for value in _globals_of(module):
        # A package gains an attribute for each submodule that the process imports, such as a front end.
        if isinstance(value, ModuleType) and value.__name__.startswith("statemachines."):
            continue
        name = value.__name__ if isinstance(value, ModuleType) else getattr(value, "__module__", None)
        if isinstance(name, str) and name in sys.modules:
            used.append(sys.modules[name])
    return used


def _globals_of(module: ModuleType) -> list[object]:
    """Return a module's globals, except lazy proxies that cannot be inspected, such as unconfigured Django settings."""
    values = []
    for value in list(vars(module).values()):
        try:  # `suppress` is too slow here: opening a replica visits thousands of globals
            getattr(value, "__class__", None)
            getattr(value, "__module__", None)
        except Exception:  # noqa: BLE001 - a proxy may raise anything
            continue
        values.append(value)
    return values


@cache
def _names_imported_by(module: ModuleType) -> list[str]:
    """Return the names in a module's top-level import statements.

    The source must be parsed because an imported constant does not reveal which module it came from.
    """
    with suppress(OSError, TypeError, SyntaxError):
        statements = _parse_through_imports(_text_of(module)).body
        imports = (each for each in statements if isinstance(each, ast.Import | ast.ImportFrom))
        return list(imported_names(imports, module.__package__ or ""))
    return []


def _parse_through_imports(source: str) -> ast.Module:
    """Parse a module up to the first definition after its last import. Parsing the rest would slow a node's start."""
    if definition := _DEFINITION.search(source, max(0, source.rfind("import"))):
        with suppress(SyntaxError):  # the match is in a string, or follows a decorator
            return ast.parse(source[: definition.start()])
    return ast.parse(source)


def _is_users_module(module: ModuleType, packages: frozenset[str]) -> bool:
    package = module.__name__.partition(".")[0]
    if package in packages:
        return True
    path = getattr(module, "__file__", None)
    return package not in _OWN_PACKAGES and path is not None and not path.startswith(INSTALLED)
