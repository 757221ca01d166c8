"""Fails a migration that forgets a value, or leaves an attribute with an initial value that varies."""

import dis
from collections.abc import Callable, Iterable
from itertools import pairwise
from typing import NamedTuple

from raftlog.core.versions import NAMES_DROPS
from raftlog.machine.code.bytecode import with_nested
from raftlog.machine.state_kinds import discard_machine, unwrapped_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.initial_values import find_varying_attribute
from raftlog.machine.values.serialization import MachineRefused
from raftlog.past.likely_renames import likely_renames

_NO_OPS = ("NOP", "EXTENDED_ARG")


class _Names(NamedTuple):
    """The names in the code of `migrate`, and of the methods that it names."""

    assigned: set[str]
    """The attributes assigned as `self.name`. The state does not show an assignment that keeps the value."""
    read: set[str]
    """The attributes read as `old.name`, in `migrate` or in a method to which it passes `old` by position."""
    mentioned: set[object]
    """All names and constants."""


def migrate_checked(
    new: StateMachine, old: StateMachine, make_new: Callable[[], StateMachine], level: int
) -> None:
    """Initialize `new` from its predecessor `old`. `make_new` creates another instance like `new`.

    Raises:
        MachineRefused: `migrate` has neither assigned nor filled an attribute that was not copied, and that matters,
            or the values of a removed attribute would be lost without approval.
    """
    target, source = unwrapped_machine(new), unwrapped_machine(old)
    cls, state, before = type(target), target._state, source._state
    if state is None or before is None:  # only the classes know what their bytes mean
        new._succeed(old)
        return
    if level >= NAMES_DROPS and (lost := _filled(source, _forgotten(cls, type(source)))):
        raise MachineRefused(_describe_loss(cls, lost))
    copied, names = state.same_typed(before), _names_in_migrate(cls)
    initial = {name: state.encode_attribute(target, name) for name in state.names if name not in copied}
    objects = {name: getattr(target, name, None) for name in initial if name in state.live_names}
    new._succeed(old)
    untouched = [
        name
        for name, data in initial.items()
        if name not in names.assigned
        and (name not in objects or getattr(target, name, None) is objects[name])
        and state.encode_attribute(target, name) == data
    ]
    if found := find_varying_attribute(cls, make_new if new is target else cls, untouched):
        raise MachineRefused(
            f"{cls.name}.{found[0]} would get another value on each node, because {found[1]}: give it a constant "
            "default in the class body, or assign it in `migrate`"
        )
    sources = {state.source_of(name, before): name for name in untouched}
    added = [name for source, name in sources.items() if source not in before.names and initial[name]]
    mentioned = names.mentioned if hasattr(cls, "migrate") else None
    dropped = likely_renames(state, before, added, mentioned) if level < NAMES_DROPS else []
    for name in _filled(source, [*(name for name in sources if name in before.names), *dropped]):
        if name in dropped:
            raise MachineRefused(
                f"{cls.name}.{name} would be lost, and the class has {', '.join(added)} instead: in "
                f"`def migrate(self, old)`, copy `old.{name}`, or assign the new attributes to drop it"
            )
        if before.encode_attribute(source, name) != initial[sources[name]]:
            raise MachineRefused(
                f"{cls.name}.{name} would lose its content: it is not copied, because its annotation differs or "
                f"names another class object, and no `migrate` has assigned it. Fill it from `old.{name}` in "
                f"`migrate`, or assign `self.{sources[name]}` there to start afresh"
            )


def describe_unmentioned(cls: type[StateMachine]) -> str:
    """Return a warning if the migration to a class fails once some removed attribute holds data; else ""."""
    forgotten = [] if cls._predecessor is None else _forgotten(cls, cls._predecessor)
    return _describe_loss(cls, forgotten) if forgotten else ""


def _forgotten(cls: type[StateMachine], old: type[StateMachine]) -> list[str]:
    """Return the attributes of a predecessor that a class neither has, nor reads in `migrate`, nor `drops`."""
    if cls._state is None or old._state is None:
        return []
    sources = [cls._state.source_of(name, old._state) for name in cls._state.names]
    covered = {*sources, *cls._raftlog_drops, *_names_in_migrate(cls).read}
    return [name for name in old._state.names if name not in covered]


def _describe_loss(cls: type[StateMachine], names: list[str]) -> str:
    return (
        f"{', '.join(f'{cls.name}.{name}' for name in names)} would be lost: read `old.{names[0]}` in the body of "
        f"`def migrate(self, old)`, or approve the loss with `drops={[*cls._raftlog_drops, *names]}` next to "
        "`predecessor`"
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


def _names_in_migrate(cls: type[StateMachine]) -> _Names:
    names = _Names(set(), set(), set())
    calls: list[tuple[str, tuple[int, ...]]] = [("migrate", (1,))]  # each with the positions that hold `old`
    for method, positions in calls:
        for base in cls.__mro__:
            if (code := getattr(vars(base).get(method), "__code__", None)) is None or not code.co_argcount:
                continue
            parameters = [code.co_varnames[at] for at in positions if at < code.co_argcount]
            for part in with_nested(code):
                names.mentioned.update(part.co_names, part.co_consts)
                steps = [step for step in dis.get_instructions(part) if step.opname not in _NO_OPS]
                for after, (load, step) in enumerate(pairwise(steps), 2):
                    # One instruction may load two variables.
                    variable = (
                        load.argval[-1] if isinstance(load.argval, tuple) and load.argval else load.argval
                    )
                    if step.opname == "LOAD_ATTR" and load.opname != "LOAD_ATTR" and variable in parameters:
                        names.read.add(step.argval)
                    if variable != code.co_varnames[0] or not isinstance(step.argval, str):
                        continue
                    if step.opname == "STORE_ATTR":
                        names.assigned.add(step.argval)
                        continue
                    arguments = enumerate(_plain_arguments(steps[after:]), 1)
                    call = step.argval, tuple(at for at, name in arguments if name in parameters)
                    if call not in calls:
                        calls.append(call)
    return names


def _plain_arguments(steps: Iterable[dis.Instruction]) -> list[str | None]:
    """Return the variable that each argument of a call is, or None. `steps` follow the load of the called method.

    The result is empty unless the call has only positional variables, attributes and constants.
    """
    arguments = list[str | None]()
    for step in steps:
        if step.opname == "CALL" and step.arg == len(arguments):
            return arguments
        if step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            arguments += step.argval if isinstance(step.argval, tuple) else [step.argval]
        elif step.opname in ("LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT", "LOAD_GLOBAL"):
            arguments.append(None)
        elif step.opname == "LOAD_ATTR" and arguments:
            arguments[-1] = None
        else:
            break
    return []
