"""Loads the state machine named on the command line: the user's own, or one that comes with raftlog."""

import os
import sys
from pathlib import Path

import click

import raftlog
from raftlog.machine.contract import StateMachine
from raftlog.server import BadMachine, load_machine
from raftlog.worker.origin import import_from, origin_of

DEFAULT_MACHINE = "statemachines.kv:KeyValue"
SHORT_NAMES = {"locks": "statemachines.lock:Locks"}
"""What `--machine` takes in the place of `module:Class`."""
_OWN_PACKAGE = "statemachines."


def find_machine(spec: str = DEFAULT_MACHINE) -> type[StateMachine]:
    """Import a state machine. Modules in the working directory take precedence, but a folder `statemachines` there
    hides none of ours.

    Raises:
        click.UsageError: there is no such machine.
    """
    spec = SHORT_NAMES.get(spec, spec)
    here = Path.cwd()
    module = spec.partition(":")[0]
    if spec == DEFAULT_MACHINE or (module.startswith(_OWN_PACKAGE) and not _is_in(here, module)):
        prefer_ours(module)
    sys.path.insert(0, os.getcwd())
    try:
        return load_machine(spec)
    except BadMachine as error:
        raise click.UsageError(str(error)) from error


def prefer_ours(module: str) -> None:
    """Import a module of `statemachines` from the installation that this `raftlog` is from."""
    if module.startswith(_OWN_PACKAGE):
        import_from(origin_of(raftlog.__name__), module)


def _is_in(folder: Path, module: str) -> bool:
    place = folder.joinpath(*module.split("."))
    return place.is_dir() or place.with_suffix(".py").exists()
