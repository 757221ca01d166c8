"""Rejects a class whose helper method or attribute would replace a member that raftlog uses.

The reserved names are those of raftlog's base classes and protocols, so a new member reserves its name by itself.
The check runs before a class is served or simulated, and not when it is defined: the code that a log names must stay
importable, even if it was deployed with this mistake.
"""

import inspect
from collections.abc import Callable, Iterator
from functools import cache
from itertools import combinations
from typing import Any, Final

from raftlog.machine.code.sources import BUNDLED
from raftlog.machine.errors import MachineError
from raftlog.machine.inheritance import as_written
from raftlog.machine.method import Method
from raftlog.machine.optional import protocols
from raftlog.machine.saving.strategy import SNAPSHOT_METHODS
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.serialization import MachineRefused
from raftlog.util.annotations import annotations_of, signature_of

_PREFIX: Final = "_raftlog_"
_DOCUMENTED_HOOKS: Final = ("session_ended", "begin_history", *SNAPSHOT_METHODS)
"""The methods that nobody defines by accident, so that their parameters may have any names."""
_TAKEN: Final = "has the name of an attribute that raftlog sets on every state machine: rename it"


def check_reserved_names(machine: type[StateMachine], make: Callable[[], object]) -> None:
    """Verify that no member of a class, or of an instance from `make`, collides with one of raftlog's.

    A method counts as an override, and not as a collision, if it has the parameters of the original or `@override`.

    Raises:
        MachineRefused: the message names the member.
    """
    if not issubclass(machine, Machine):
        return
    for problem in (*_class_collisions(machine), *_base_collisions(machine), *_error_collisions(machine)):
        raise MachineRefused(problem)
    # An attribute need not be annotated, and then only an instance shows it.
    for name in vars(make()):
        if name in _attributes(Machine) or name in _methods(Machine):
            raise MachineRefused(f"{machine.__name__}.{name} {_TAKEN}")


def internal_state(machine: type) -> dict[str, type]:
    """Return the attributes that only a class's ready-made bases may assign, each with its base.

    A base with private attributes has invariants that span its state, so its other attributes are internal too. The
    state of a plain base, such as the `value` of `Counter`, is open to subclasses.
    """
    return {
        name: base
        for base in filter(_is_bundled, machine.__mro__)
        if any(name.startswith("_") for name in _ready_made_state(base))
        for name in sorted(_ready_made_state(base))
    }


def _class_collisions(machine: type[Machine]) -> Iterator[str]:
    for owner in machine.__mro__[:-1]:
        if _is_bundled(owner):
            continue
        # raftlog adds and replaces members of a state machine class, so ask what the class body has defined.
        body = vars(owner).get("_raftlog_body", vars(owner))
        for name in dict.fromkeys((*body, *annotations_of(owner))):
            if problem := _collision(machine, owner, name, is_in_body=name in body):
                yield f"{owner.__name__}.{name} {problem}"
        for name, bases in vars(owner).get("_raftlog_contested", {}).items():
            yield (
                f"{bases[0].__name__} and {bases[1].__name__} have a member '{name}' each: choose one in the body "
                f"of {owner.__name__}, as in `{name} = {bases[1].__name__}.{name}`"
            )
    if machine._predecessor is not None and hasattr(machine, "migrate"):
        migrate = inspect.getattr_static(machine, "migrate")
        if not _accepts(migrate, StateMachine._succeed):
            yield f"{machine.__name__}.migrate has the name of a method that raftlog calls with `old`: rename it"


def _base_collisions(machine: type[Machine]) -> Iterator[str]:
    """Find the helpers and attributes of one name in two state machines that were each written to stand alone."""
    members = {
        base: {*vars(base).get("_raftlog_body", vars(base)), *annotations_of(base)}
        for base in machine.__mro__
    }
    own = [base for base in machine.__mro__ if issubclass(base, Machine) and not _is_bundled(base)]
    for first, second in combinations(own, 2):
        for name in () if issubclass(first, second) else sorted(members[first] & members[second]):
            # A common base shows that both mean the same member, and a common subclass has chosen.
            others = (base for base in machine.__mro__ if name in members[base])
            is_settled = any(
                (base in first.__mro__ and base in second.__mro__)
                or (first in base.__mro__ and second in base.__mro__)
                for base in others
            )
            is_same = not _is_state(first, name) and vars(first).get(name) == vars(second).get(name)
            is_ours = (
                name.startswith(("__", "_abc_")) or name in _methods(machine) or name in _attributes(machine)
            )
            if not (is_settled or is_same or is_ours or name == "migrate"):
                yield (
                    f"{first.__name__} and {second.__name__} have a member '{name}' each, and would share it: rename "
                    f"one, or declare it in {machine.__name__} too"
                )


def _collision(machine: type[Machine], owner: type, name: str, *, is_in_body: bool) -> str | None:
    """Return how a member or an annotation of `owner` collides with raftlog's, or None."""
    member, is_state = as_written(vars(owner).get(name)), _is_state(owner, name)
    if name.startswith(_PREFIX):
        return f"begins with {_PREFIX}, which is reserved: rename it"
    if name in _attributes(machine):
        # A public attribute, such as `version`, is a setting, which the class body may give a constant value.
        # `Machine` computes `checked_from` itself.
        if name.startswith("_") or name == "checked_from" or hasattr(member, "__get__"):
            return _TAKEN
        return f"{_TAKEN}, or annotate it as ClassVar if it is that setting" if is_state else None
    for base in machine.__mro__:
        if _is_bundled(base) and name in _ready_made_state(base):
            is_hidden = is_in_body and name in internal_state(machine)
            if is_state or is_hidden or inspect.isfunction(_function_of(member)):
                return f"has the name of an attribute in which {base.__name__} keeps its state: rename it"
    if (original := _methods(machine).get(name)) is None or not (is_in_body or is_state):
        return None
    if is_state:
        return "has the name of a method that raftlog calls: rename the attribute"
    if member is None or _is_override(name, member, original):
        return None
    parameters = ", ".join(signature_of(_function_of(original)).parameters)
    return (
        f"has the name of a method that raftlog calls, {name}({parameters}): rename it. If it is meant to override "
        "that method, give it these parameters or decorate it with @typing.override"
    )


def _error_collisions(machine: type[Machine]) -> Iterator[str]:
    own = {name for name in (*vars(MachineError), *annotations_of(MachineError)) if name.startswith("_")}
    for method in machine_methods(machine).values():
        for error in method.errors:
            for name in sorted(own.intersection(annotations_of(error))):
                yield f"{error.__name__}.{name} has the name of an attribute of every MachineError: rename it"


def _is_override(name: str, member: Any, original: Any) -> bool:
    if isinstance(member, Method) or isinstance(member, property) != isinstance(original, property):
        return False
    function = _function_of(member)
    if getattr(member, "__override__", False) or getattr(function, "__override__", False):
        return True
    if not inspect.isfunction(inspect.unwrap(function)):
        return False
    if _is_bundled(function) or isinstance(member, property):
        return True
    if not _accepts(member, original):
        return False
    if name in _DOCUMENTED_HOOKS:
        return True
    # A helper such as `query(self, text: str)` accepts the call too, so compare what the author has declared.
    expected = [*signature_of(_function_of(original)).parameters.values()][1:]
    declared = [*signature_of(function).parameters.values()][not isinstance(member, staticmethod) :]
    return all(
        own.kind in (own.VAR_POSITIONAL, own.VAR_KEYWORD)
        or (
            own.name.lstrip("_") in (other.name, "")
            and (other.annotation is not bytes or own.annotation in (bytes, "bytes", own.empty))
        )
        for own, other in zip(declared, expected, strict=False)
    )


def _accepts(member: Any, original: Any) -> bool:
    """Return whether a member can be called with the arguments of the method `original`."""
    expected = [*signature_of(_function_of(original)).parameters.values()][1:]
    try:
        signature_of(member.__get__(object())).bind(
            *(None for each in expected if each.kind is not each.KEYWORD_ONLY),
            **{each.name: None for each in expected if each.kind is each.KEYWORD_ONLY},
        )
    except AttributeError, TypeError, ValueError:
        return False
    return not isinstance(member, Method)


@cache
def _methods(machine: type[Machine]) -> dict[str, Any]:
    """Return the methods and properties of the optional protocols and of a class's bundled bases, by name."""
    optional = [each for each in vars(protocols).values() if getattr(each, "_is_protocol", False)]
    return {
        name: as_written(member)
        for cls in (*optional, *filter(_is_bundled, reversed(machine.__mro__)))
        for name, member in vars(cls).items()
        if not name.startswith("__")
        and (inspect.isfunction(member) or isinstance(member, classmethod))
        | (isinstance(member, property) and cls not in optional)
    }


@cache
def _attributes(machine: type[Machine]) -> frozenset[str]:
    """Return the names of the attributes that raftlog's own base classes declare."""
    bases = (base for base in machine.__mro__ if base.__module__.startswith("raftlog."))
    return frozenset(name for base in bases for name in annotations_of(base))


@cache
def _ready_made_state(base: type) -> frozenset[str]:
    """Return the names of the attributes that a ready-made class adds to its instances."""
    if not issubclass(base, Machine) or inspect.isabstract(base):
        return frozenset()
    inherited = (name for other in base.__mro__[1:] for name in annotations_of(other))
    annotated = (name for name in annotations_of(base) if _is_state(base, name))
    return frozenset((*annotated, *vars(base()))).difference(inherited)


def _function_of(member: Any) -> Any:
    return member.fget if isinstance(member, property) else getattr(member, "__func__", member)


def _is_state(owner: type, name: str) -> bool:
    """Return whether `owner` annotates data of instances with this name."""
    annotations = annotations_of(owner)
    if name not in annotations or ("Final" in str(annotations[name]) and name in vars(owner)):
        return False
    return not any(word in str(annotations[name]) for word in ("ClassVar", "Callable"))


def _is_bundled(definition: Any) -> bool:
    return str(definition.__module__).partition(".")[0] in BUNDLED
