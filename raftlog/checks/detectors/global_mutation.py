"""Detects changes to data outside a state machine's instance, such as globals and class attributes.

Snapshots do not hold such data, and all instances in a process share it.
"""

import sys
from logging import Logger
from types import FunctionType, MemberDescriptorType, ModuleType

from raftlog.checks.detectors.tracing import LIBRARIES
from raftlog.machine.inheritance import as_written
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine

_NO_DATA = (ModuleType, Method, property, classmethod, staticmethod, MemberDescriptorType, Logger)


class OutsideData:
    """A baseline of a state machine's class attributes and module globals, taken at construction."""

    def __init__(self, machine: type) -> None:
        self._machine = machine
        self._baseline = _data_outside(machine)

    def changed(self) -> list[str]:
        """Return the names whose values have changed since the baseline, such as `Shop.carts` or `shop.CARTS`."""
        current = _data_outside(self._machine)
        return sorted(name for name, baseline in self._baseline.items() if current.get(name) != baseline)


def _data_outside(machine: type) -> dict[str, str]:
    """Return the `repr` of each class attribute and global of the user's classes and modules, by qualified name."""
    user_classes = [
        cls
        for cls in machine.__mro__
        if cls.__module__.partition(".")[0] not in ("raftlog", "abc", "builtins")
    ]
    modules = {
        cls.__module__: vars(sys.modules[cls.__module__])
        for cls in user_classes
        if cls.__module__ in sys.modules
    }
    namespaces = [(cls.__name__, vars(cls)) for cls in user_classes] + list(modules.items())
    return {
        f"{owner}.{name}": repr(data)
        for owner, names in namespaces
        for name, value in list(names.items())
        if not name.startswith("__") and (data := _data_in(value)) is not None
    }


def _data_in(value: object) -> object:
    """Return the mutable data in a value, or None. For a function, that is its default arguments and attributes."""
    if isinstance(value, FunctionType):
        return as_written(value).__defaults__, vars(value)
    if isinstance(value, type) and not issubclass(value, StateMachine) and _is_users(value):
        data = {name: attribute for name, attribute in vars(value).items() if not name.startswith("__")}
        return {name: _held_by(attribute) for name, attribute in data.items() if not _is_code(attribute)}
    return None if _is_code(value) else _held_by(value)


def _is_users(cls: type) -> bool:
    return cls.__module__.partition(".")[0] not in LIBRARIES


def _is_code(value: object) -> bool:
    return callable(value) or isinstance(value, _NO_DATA)


def _held_by(value: object) -> object:
    return (value, vars(value)) if hasattr(value, "__dict__") else value
