"""The list of add-ons: features that are always installed, and that the engine never imports.

An add-on is a package that may offer any of these names, all of them lazily:

- `Extension`: a `raftlog.server.extension.ServerExtension`, of which each server has one.
- `COMMANDS`: the `module:attribute` of each subcommand of `raftlog`, by its words.
- `STARTUP_CHECKS`: the skipped checks whose warnings `raftlog dismiss` ends.
- `PastReader`: answers the console's queries about a past moment.
- `find_defect`, `check_logs`, `state_leaves`, `ReplayApplier`: its part in `check_machine`.
"""

from importlib import import_module
from typing import Any, Final

ADD_ONS: Final = ["raftlog.sql", "raftlog.recovery", "raftlog.shards", "raftlog.deploy"]


def offered(name: str) -> list[Any]:
    """Return the value of a name in each add-on that has the name."""
    return [getattr(package, name) for package in map(import_module, ADD_ONS) if name in vars(package)]
