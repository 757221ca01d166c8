"""Finds the state machine that a request is for, by its name or by a method, event type or path that it has."""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, NamedTuple

from raftlog.core.ids import GroupId
from raftlog.machine.directory import NoSuchMachine
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.node import Node


class UnclearMachine(NoSuchMachine):
    """A request names no state machine, and several match it."""


class MachineNotReady(NoSuchMachine):
    """This node cannot resolve or does not run the state machine. Retry later or on another node."""


class RunningMachine(NamedTuple):
    """A state machine that runs on this node."""

    group: GroupId
    name: str
    kind: type[StateMachine]
    by_name_only: bool = False


def running_machines(node: Node) -> list[RunningMachine]:
    """Return the state machines that run on the node, starting with that of group 0."""
    machines = node.machines
    return [
        RunningMachine(machine.group, machine.name, kind, machine.by_name_only)
        for machine in machines.directory.machines
        if (kind := machines.class_of(machine.group)) is not None
    ]


def name_of(node: Node, group: GroupId) -> str:
    """Return the name of a group's state machine, or "" if it has none; only cluster-wide roles apply then."""
    machine = node.machines.directory.of_group(group)
    return "" if machine is None else machine.name


def find_machine(
    node: Node, name: str, fits: Callable[[type[StateMachine]], bool], description: str
) -> RunningMachine:
    """Return the state machine called `name` or, if `name` is empty, the one whose class satisfies `fits`.

    Group 0 wins whenever it fits, so that adding a state machine never redirects existing programs. If group 0 is
    the only state machine, it gets every unnamed request. `description` explains `fits` in error messages, as in
    "the method put".

    Raises:
        NoSuchMachine: no state machine matches.
        UnclearMachine: several state machines match.
        MachineNotReady: this node does not know or run all state machines yet.
    """
    running = running_machines(node)
    if name:
        return _named(node, running, name)
    listed = node.machines.directory.machines
    if fits(running[0].kind) or (len(listed) == 1 and not node.machines.awaited):
        return running[0]
    if node.machines.awaited or len(running) < len(listed):
        raise MachineNotReady(
            f"this node does not run all state machines, and cannot tell which of them has {description}: "
            "name it, or ask another node"
        )
    matches = [machine for machine in running if fits(machine.kind)]
    if len(candidates := [machine for machine in matches if not machine.by_name_only]) == 1:
        return candidates[0]
    if matches:
        names = ", ".join(machine.name for machine in matches)
        raise UnclearMachine(
            f"it is unclear which state machine with {description} is meant: name one of {names}"
        )
    error = NoSuchMachine if node.knows_all_machines else MachineNotReady
    raise error(f"no state machine has {description}; the cluster has: {', '.join(map(str, listed))}")


def find_by_method(node: Node, name: str, method: str) -> RunningMachine:
    """Return the state machine called `name` or, if `name` is empty, the one that has `method`.

    Raises:
        NoSuchMachine: no single state machine matches, or this node cannot tell yet.
    """
    return find_machine(node, name, lambda kind: has_method(kind, method), f"the method {method}")


def has_method(kind: type[StateMachine], name: str) -> bool:
    """Return whether a state machine class has a command or query with this name or alias."""
    return name in methods_of(kind)


@cache
def methods_of(kind: type[StateMachine]) -> Mapping[str, Method[..., ..., Any]]:
    """Return the commands and queries of a state machine class, by name and alias."""
    methods = machine_methods(kind).values() if issubclass(kind, Machine) else ()
    return {name: method for method in methods for name in method.call.ids}


def _named(node: Node, running: list[RunningMachine], name: str) -> RunningMachine:
    try:
        group = node.machines.directory.named(name).group
    except NoSuchMachine as error:
        if node.machines.awaited or not node.serving:
            raise MachineNotReady(f"this node knows no state machine {name!r} yet") from error
        raise
    for machine in running:
        if machine.group == group:
            return machine
    raise MachineNotReady(f"this node does not run the state machine {name}: ask another node")
