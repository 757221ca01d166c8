"""Imports and validates a state machine class from a spec of the form `package.module:Class`."""

import importlib
import inspect
import sys
from collections.abc import Mapping
from pathlib import Path

from raftlog.core.group_list import ListedGroup
from raftlog.core.topology import machine_name_in
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.code.sources import import_pinned
from raftlog.machine.guards.class_check import check_class, warn_of_mistakes
from raftlog.machine.guards.isolation import importing_apart
from raftlog.machine.routing.naming import SHORT_NAMES, why_not_importable
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import MachineRefused
from raftlog.util.annotations import signature_of
from raftlog.util.tracebacks import describe_with_line
from raftlog.util.worker import importing_machine
from raftlog.util.worker.machine_import import OWN_PACKAGE, import_bundled


class BadMachine(ValueError):
    """A spec does not name a state machine that can be served. The message says what is wrong and how to fix it."""


class MissingClass(BadMachine):
    """The module or the class that a spec names does not exist."""


class RejectedClass(BadMachine):
    """A class loads, and may replay stored data, but must not be served because it would lose state."""


def check_servable(machine: type[StateMachine]) -> type[StateMachine]:
    """Return a loaded class if a node may serve it. Raises RejectedClass.

    The loaders leave this check to their callers, because they also load the old classes of backups and archives.
    """
    try:
        check_class(machine)
    except MachineRefused as error:
        raise RejectedClass(f"{machine.__name__} cannot be served: {error}") from None
    return machine


def load_listed_machine(
    listed: ListedGroup, configured: Mapping[str, type[StateMachine]]
) -> type[StateMachine]:
    """Return the class for an additional group: the one `configured` under its name, or else the class of its spec.

    Raises:
        BadMachine: the class cannot be loaded, or its name differs from the one that the cluster has recorded.
    """
    # An attached group has its home's name, but not its class.
    named = None if listed.is_attached else configured.get(machine_name_in(listed.name))
    machine = named or load_further_machine(listed.spec)
    if machine.name != listed.machine:
        raise BadMachine(
            f"its log was written by the class {listed.machine!r}, and this node has {machine.name!r} for it (a class "
            f"that was only renamed keeps its old name with `name = {listed.machine!r}`)"
        )
    return machine


def load_further_machine(spec: str) -> type[StateMachine]:
    """Load a state machine class that will share the process with other state machines.

    Unlike `load_machine`, this isolates the import, so that the module cannot change the arithmetic of the others.
    """
    module = spec.partition(":")[0]
    prefer_bundled_machines(module)
    with importing_apart(module):
        return load_machine(spec)


def prefer_bundled_machines(module: str) -> None:
    """Keep a folder `statemachines` in the working directory from shadowing the ready-made ones.

    The working directory still takes precedence if it contains `module` itself.
    """
    if not module.startswith(OWN_PACKAGE):
        return
    module_path = Path.cwd().joinpath(*module.split("."))
    if "statemachines" not in sys.modules and not (
        module_path.is_dir() or module_path.with_suffix(".py").exists()
    ):
        import_bundled(module)


def load_machine(spec: str) -> type[StateMachine]:
    """Import and return the state machine class that `spec` names as `package.module:Class`.

    The class must be constructible without arguments.

    Raises:
        BadMachine: the module or class is missing, fails to load, or cannot be served.

    Example:
        machine = load_machine("statemachines.kv:KeyValue")
    """
    module_name, colon, class_name = spec.partition(":")
    if not (colon and module_name and class_name):
        raise BadMachine(
            f"state machine {spec!r} is not written as module:Class, such as statemachines.kv:KeyValue, and "
            f"is none of {', '.join(SHORT_NAMES)}"
        )
    if "/" in module_name or module_name.endswith(".py"):
        name = module_name.removesuffix(".py").strip("./").replace("/", ".")
        raise BadMachine(
            f"state machine {spec!r} names a file: write its module as in an import, {name}:{class_name}"
        )
    return _validate_class(spec, _resolve_attribute(spec, _import_module(spec, module_name), class_name))


def _import_module(spec: str, name: str) -> object:
    try:
        with importing_machine():
            importlib.invalidate_caches()  # the file may have come since the node was started
            return import_pinned(name)
    except ModuleNotFoundError as error:
        if error.name is not None and (name == error.name or name.startswith(error.name + ".")):
            raise MissingClass(
                why_not_importable(spec)
                or f"state machine {spec!r}: there is no module {error.name!r}; run from the directory "
                "that holds it, name that directory in PYTHONPATH, or install it"
            ) from error
        raise BadMachine(
            f"state machine {spec!r}: its module needs {error.name!r}, which is not installed"
        ) from error
    except (Exception, SystemExit) as error:  # a user's module may raise anything
        raise BadMachine(
            f"state machine {spec!r}: its module failed to load: {describe_with_line(error)}"
        ) from error


def _resolve_attribute(spec: str, module: object, path: str) -> object:
    attribute = module
    for name in path.split("."):
        if not hasattr(attribute, name):
            raise MissingClass(
                why_not_importable(spec)
                or f"state machine {spec!r}: the module has no {path!r}; it has: "
                f"{', '.join(machines_in(module)) or 'no state machine'}"
            )
        attribute = getattr(attribute, name)
    return attribute


def _validate_class(spec: str, candidate: object) -> type[StateMachine]:
    if not (isinstance(candidate, type) and issubclass(candidate, StateMachine)):
        raise BadMachine(f"{spec!r} is not a state machine: make it a subclass of raftlog.Machine")
    if inspect.isabstract(candidate):
        missing = ", ".join(sorted(candidate.__abstractmethods__))
        raise BadMachine(f"state machine {spec!r} is incomplete: it does not define {missing}")
    if needed := _required_parameters(candidate):
        raise BadMachine(
            f"state machine {spec!r} cannot be created without arguments, and its __init__ requires "
            f"{', '.join(needed)}: give them defaults, or serve a subclass that passes them"
        )
    try:
        _ = candidate.checked_from  # builds deferred tables now, and not in the first call
        check_restorable(candidate)
    except MachineRefused as error:
        raise BadMachine(f"state machine {spec!r} cannot be served: {error}") from error
    except (Exception, SystemExit) as error:
        raise BadMachine(
            f"state machine {spec!r}: its __init__ raised {describe_with_line(error)}"
        ) from error
    warn_of_mistakes(candidate)
    return candidate


def _required_parameters(machine: type[StateMachine]) -> list[str]:
    """Return the names of the constructor's required parameters."""
    try:
        parameters = signature_of(machine).parameters.values()
    except TypeError, ValueError:
        return []
    return [
        parameter.name
        for parameter in parameters
        if parameter.default is parameter.empty
        and parameter.kind not in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
    ]


def machines_in(module: object) -> dict[str, type[StateMachine]]:
    """Return the state machine classes that a module defines or imports, by name."""
    return {
        name: value
        for name, value in sorted(vars(module).items())
        if isinstance(value, type)
        and issubclass(value, StateMachine)
        and value not in (StateMachine, Machine)
    }
