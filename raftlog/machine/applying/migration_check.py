"""Fails a migration that forgets a value, or leaves an attribute with an initial value that varies."""

import dis
from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from types import CodeType
from typing import Annotated, get_args, get_origin

from raftlog.machine.serialization import MachineRefused
from raftlog.machine.state_kinds import discard_machine, unwrapped_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.initial_values import find_varying_attribute

_NO_OPS = ("NOP", "EXTENDED_ARG")


def migrate_checked(new: StateMachine, old: StateMachine, make_new: Callable[[], StateMachine]) -> None:
    """Initialize `new` from its predecessor `old`. `make_new` creates another instance like `new`.

    Raises:
        MachineRefused: `migrate` has neither assigned nor filled an attribute that was not copied, and that matters.
    """
    target, source = unwrapped_machine(new), unwrapped_machine(old)
    cls, state, before = type(target), target._state, source._state
    if state is None or before is None:  # only the classes know what their bytes mean
        new._succeed(old)
        return
    copied, (assigned, named) = state.same_typed(before), _names_in_migrate(cls)
    initial = {name: state.encode_attribute(target, name) for name in state.names if name not in copied}
    objects = {name: getattr(target, name, None) for name in initial if name in state.live_names}
    new._succeed(old)
    untouched = [
        name
        for name, data in initial.items()
        if name not in assigned
        and (name not in objects or getattr(target, name, None) is objects[name])
        and state.encode_attribute(target, name) == data
    ]
    if found := find_varying_attribute(cls, make_new if new is target else cls, untouched):
        raise MachineRefused(
            f"{cls.name}.{found[0]} would get another value on each node, because {found[1]}: give it a constant "
            "default in the class body, or assign it in `migrate`"
        )
    added = [name for name in untouched if name not in before.names and initial[name]]
    dropped = [name for name in before.names if name not in state.names] if added else []
    if hasattr(cls, "migrate"):  # which may move or drop values on purpose, so only a likely rename counts
        kinds = {_kind_of(state.saved_types[name]) for name in added}
        dropped = [
            name for name in dropped if name not in named and _kind_of(before.saved_types[name]) in kinds
        ]
    for name in _filled(source, [*(name for name in untouched if name in before.names), *dropped]):
        if name in dropped:
            raise MachineRefused(
                f"{cls.name}.{name} would be lost, and the class has {', '.join(added)} instead: in "
                f"`def migrate(self, old)`, copy `old.{name}`, or assign the new attributes to drop it"
            )
        if before.encode_attribute(source, name) != initial[name]:
            raise MachineRefused(
                f"{cls.name}.{name} would lose its content: it is not copied, because its annotation differs or "
                f"names another class object, and no `migrate` has assigned it. Fill it from `old.{name}` in "
                f"`migrate`, or assign `self.{name}` there to start afresh"
            )


def describe_unmentioned(cls: type[StateMachine]) -> str:
    """Return a warning if `migrate` mentions neither a removed attribute nor an added attribute; else "".

    Only the author knows whether the two are the same attribute under another name and type.
    """
    old = cls._predecessor
    if old is None or cls._state is None or old._state is None or not hasattr(cls, "migrate"):
        return ""
    _, named = _names_in_migrate(cls)
    removed = [name for name in old._state.names if name not in cls._state.names and name not in named]
    added = [name for name in cls._state.names if name not in old._state.names and name not in named]
    if not removed or not added:
        return ""
    return (
        f"{cls.name}.migrate mentions neither {', '.join(removed)}, whose values would be lost, nor the new "
        f"{', '.join(added)}: copy `old.{removed[0]}`, or assign the new attributes to confirm the loss"
    )


def _filled(machine: StateMachine, names: list[str]) -> list[str]:
    """Return those attributes that no longer have their initial values."""
    if not names or (state := machine._state) is None:
        return []
    fresh = type(machine)()
    try:
        return [
            name
            for name in names
            if state.encode_attribute(machine, name) != state.encode_attribute(fresh, name)
        ]
    finally:
        discard_machine(fresh)


def _kind_of(annotation: object) -> object:
    """Return the type without its arguments. Tables and dicts are of one kind."""
    origin = get_origin(annotation) or annotation
    if origin is Annotated:
        return _kind_of(get_args(annotation)[0])
    return Mapping if isinstance(origin, type) and issubclass(origin, Mapping) else origin


def _names_in_migrate(cls: type[StateMachine]) -> tuple[set[str], set[object]]:
    """Return the names that `migrate`, or a method that it names, assigns as `self.name`, and all that they mention.

    No state shows the assignment of a value that the attribute already has, as in `self.count = 0`.
    """
    assigned, named, methods = set[str](), set[object](), ["migrate"]
    for method in methods:
        for base in cls.__mro__:
            if (code := getattr(vars(base).get(method), "__code__", None)) is None or not code.co_argcount:
                continue
            for part in _with_nested(code):
                named.update(part.co_names, part.co_consts)
                steps = (step for step in dis.get_instructions(part) if step.opname not in _NO_OPS)
                for load, step in pairwise(steps):
                    # One instruction may load two variables.
                    variable = (
                        load.argval[-1] if isinstance(load.argval, tuple) and load.argval else load.argval
                    )
                    if variable != code.co_varnames[0] or not isinstance(step.argval, str):
                        continue
                    if step.opname == "STORE_ATTR":
                        assigned.add(step.argval)
                    elif step.argval not in methods:
                        methods.append(step.argval)
    return assigned, named


def _with_nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _with_nested(constant)
