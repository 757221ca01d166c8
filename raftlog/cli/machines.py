"""Imports the state machine classes that `--machine` flags name."""

import os
import sys
from collections.abc import Callable, Sequence
from typing import Any

import click

from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.topology import machine_name_in
from raftlog.machine.routing.naming import SHORT_NAMES, MachineFlag, default_name
from raftlog.machine.state_machine import StateMachine
from raftlog.server import BadMachine, load_machine
from raftlog.server.machine_loader import (
    check_servable,
    load_further_machine,
    load_listed_machine,
    prefer_bundled_machines,
)
from raftlog.util.worker.machine_import import import_bundled

DEFAULT_MACHINE = SHORT_NAMES["kv"]
MACHINES_HELP = (
    f"A state machine, as module:Class or one of {', '.join(SHORT_NAMES)}, with an optional NAME= prefix. May be "
    "repeated: the first is permanent; the others are added unless the cluster has had them before."
)


def layout_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add `--shards` and `--replicas` to a command, which receives each as numbers by state machine name."""
    for flag, text in (
        ("--replicas", "Store this --machine, or each of its shards, on N nodes"),
        ("--shards", "Give this --machine N shards"),
    ):
        help = f"{text}; may be repeated. An existing state machine is not changed: the node warns if it differs."
        function = click.option(flag, metavar="NAME=N", multiple=True, callback=_parse_counts, help=help)(
            function
        )
    return function


def _parse_counts(ctx: click.Context, parameter: click.Parameter, values: Sequence[str]) -> dict[str, int]:
    counts: dict[str, int] = {}
    for value in values:
        name, _, number = (part.strip() for part in value.lower().rpartition("="))
        if not (name and number.isdecimal()):
            raise click.BadParameter(
                f"write a state machine's name and a number, such as carts=3, not {value!r}"
            )
        if counts.setdefault(name, int(number)) != int(number):
            raise click.BadParameter(f"{name} has two different numbers: give one")
    return counts


def find_machine(spec: str = DEFAULT_MACHINE) -> type[StateMachine]:
    """Import and return the state machine class that a `--machine` value names.

    Modules in the working directory take precedence, except that a `statemachines` folder there does not hide the
    built-in state machines.

    Raises:
        click.UsageError: the class cannot be imported or is not a state machine.
    """
    spec = MachineFlag.parse(spec).spec
    (import_bundled if spec == DEFAULT_MACHINE else prefer_bundled_machines)(spec.partition(":")[0])
    sys.path.insert(0, os.getcwd())
    try:
        return load_machine(spec)
    except BadMachine as error:
        raise click.UsageError(str(error)) from error


def find_machines(flags: Sequence[str]) -> dict[str, type[StateMachine]]:
    """Import the classes that `--machine` flags ask to serve, and return them by state machine name, in flag order.

    Raises:
        click.UsageError: a class cannot be imported or served, or two state machines have the same name.
    """
    classes: dict[str, type[StateMachine]] = {}
    for flag in map(MachineFlag.parse, flags):
        try:
            machine = load_further_machine(flag.spec) if classes else find_machine(flag.spec)
            check_servable(machine)
        except BadMachine as error:
            raise click.UsageError(str(error)) from error
        if (name := flag.name or default_name(machine.name)) in classes:
            raise click.UsageError(
                f"two state machines are called {name}: give one of them a different name, as in "
                f"other={flag.spec}"
            )
        classes[name] = machine
    return classes


def listed_machine_loader(
    listed: GroupList, flags: Sequence[str]
) -> Callable[[ListedGroup], type[StateMachine]]:
    """Return a function that imports the class of any state machine after the cluster's first, as a node does.

    The function uses the `module:Class` recorded in `listed`, unless one of `flags` overrides it by name.

    Raises:
        click.UsageError: a listed class cannot be imported, or a flag names no listed state machine. The returned
            function raises the same error.
    """
    try:
        loaded = [(flag.name, load_further_machine(flag.spec)) for flag in map(MachineFlag.parse, flags)]
    except BadMachine as error:
        raise click.UsageError(str(error)) from error
    overrides = {name or default_name(machine.name): machine for name, machine in loaded}
    names = list(
        dict.fromkeys(machine_name_in(group.name) for group in listed.groups if not group.is_attached)
    )
    if unknown := sorted(set(overrides) - {*names, *listed.removed_names}):
        raise click.UsageError(
            f"the cluster has no state machine {unknown[0]!r} other than its first; it has: "
            f"{', '.join(names) or 'none'}"
        )

    def load(group: ListedGroup) -> type[StateMachine]:
        try:
            return load_listed_machine(group, overrides)
        except BadMachine as error:
            if group.is_attached:  # no flag names its class
                raise click.UsageError(f"the attached group {group.name}: {error}") from error
            raise click.UsageError(
                f"the state machine {machine_name_in(group.name)}: {error}. After the first state machine's flag, "
                f"--machine {machine_name_in(group.name)}=module:Class names its class"
            ) from error

    # Import every class now, so that a missing one is reported before any work starts.
    for listed_group in listed.groups:
        if listed_group.id == listed_group.first_group and not listed_group.is_first:
            load(listed_group)
    return load
