"""Finds the folder that a state machine was imported from, so that a worker process imports the same code."""

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec
from pathlib import Path

OWN_PACKAGE = "statemachines."


def origin_of(module: str) -> str:
    """The folder that a module's top-level package was imported from; empty where that is no single one."""
    file = getattr(sys.modules.get(module.partition(".")[0]), "__file__", None)
    if file is None:
        return ""
    path = Path(file).resolve()
    return str(path.parents[1] if path.stem == "__init__" else path.parent)


def import_from(folder: str, module: str) -> None:
    """Let the top-level package of `module` be the one in that folder, whatever comes first on the path.

    Does nothing where there is none. Raises whatever importing it raises.
    """
    top = module.partition(".")[0]
    if not folder or origin_of(top) == folder:
        return
    found = PathFinder.find_spec(top, [folder])
    if found is None or found.loader is None:
        return
    for name in [name for name in sys.modules if name.partition(".")[0] == top]:
        del sys.modules[name]
    sys.modules[top] = package = module_from_spec(found)
    found.loader.exec_module(package)


def prefer_ours(module: str) -> None:
    """Import a module of `statemachines` from the installation that this `raftlog` is from."""
    if module.startswith(OWN_PACKAGE):
        import_from(origin_of("raftlog"), module)
