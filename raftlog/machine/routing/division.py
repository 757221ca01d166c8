"""How a state machine's state is divided between the new shards (the *children*) when its group is split.

A class marks each saved attribute `ByKey` or `Copied`, or defines the hook `keep_keys(self, owns)`. The marks are
applied first, so a hook can recompute a total from a marked dict. A hook is responsible for the unmarked state of its
own class and of that class's bases, but not for attributes that subclasses add.
"""

import inspect
from collections.abc import Collection, MutableMapping
from itertools import filterfalse
from typing import Any, get_args

from msgspec import inspect as shapes

from raftlog.machine.inheritance import attributes_outside, most_derived
from raftlog.machine.saving.attributes import saved_type
from raftlog.machine.saving.marks import ByKey, marks_of, without_marks
from raftlog.machine.shard_key import ShardKey, is_key_type, shard_of_key
from raftlog.machine.state_kinds import (
    Preparation,
    access_to,
    table_names,
    unwrapped_class,
    unwrapped_machine,
)
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.tracking.state import untracked
from raftlog.machine.typed_machine import Machine, state_annotations
from raftlog.machine.values.nodes import children, unwrapped
from raftlog.machine.values.serialization import MachineRefused
from raftlog.machine.values.type_tree import UnsupportedType, is_table, type_tree
from raftlog.util.annotations import signature_of

_HOOK = "keep_keys"


class NotDivisible(ValueError):
    """A state cannot be divided between shards. The message says why, and what to do."""


class Owns:
    """The argument of `keep_keys`: call it with a key to learn whether this copy of the state keeps that key.

    `keep_keys` must be deterministic. It may run several times, each time on a smaller copy.

    The method runs after the marks `ByKey` and `Copied`, and does not cover attributes that a subclass adds. It can
    raise `NotDivisible` with advice for the operator. A class with an unmarked attribute and no such method cannot
    be split.

    Delete a table's rows in a loop over the table, because a comprehension would load them into memory. There is no
    limit on these changes, but they are several times slower than `ByKey`, and calls wait meanwhile.

    Example:
        def keep_keys(self, owns: Owns) -> None:
            self.orders = {id: order for id, order in self.orders.items() if owns(order.user)}
            self.revenue = self.revenue if owns.is_first else 0
    """

    def __init__(self, kept: Collection[int], among: Collection[int], shards: int) -> None:
        """Describe a copy that has the shards `among`, and keeps those in `kept`. There are `shards` in total."""
        self._shards = shards
        self.is_first = min(among) in kept
        """True for exactly one copy, which also keeps any keys that were stored in the wrong shard."""
        self._kept = {*kept, *(set(range(shards)) - set(among) if self.is_first else ())}

    def __call__(self, key: ShardKey) -> bool:
        return shard_of_key(key, self._shards) in self._kept

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Owns) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash((self._shards, frozenset(self._kept)))


def declares_division(machine: type[StateMachine]) -> bool:
    """Return whether a class has any mark or hook, apart from a hook that it inherits from a ready-made class."""
    return bool(_marked_attributes(machine)) or any(
        owner is machine or not owner.__module__.startswith("statemachines.")
        for owner in _hook_owners(machine)
    )


def has_hook(machine: type[StateMachine]) -> bool:
    """Return whether a class defines or inherits `keep_keys(self, owns)`."""
    return bool(_hook_owners(machine))


def attributes_marked(machine: type[StateMachine], mark: type) -> list[str]:
    """Return the names of the attributes that have the mark `ByKey` or `Copied`."""
    return [name for name, hint in _marked_attributes(machine).items() if mark in marks_of(hint)]


def why_not_divisible(machine: type[StateMachine]) -> str | None:
    """Return why a class does not say how its whole state divides, or None."""
    if not issubclass(machine, Machine):
        return f"{machine.name} cannot be divided, because only a subclass of Machine has shard keys"
    if hasattr(machine, "use_scratch_folder") and not table_names(machine):
        return f"{machine.name} cannot be divided, because it keeps its state in files"
    owners, marked = _hook_owners(machine), _marked_attributes(machine)
    remedy = f"define {_HOOK}(self, owns)"
    if hasattr(machine, _HOOK) and not _is_hook(getattr(machine, _HOOK)):
        remedy += f" as a plain method with exactly these parameters, unlike the present {_HOOK}"
    for name, hint in marked.items():
        if len(marks_of(hint)) > 1:
            return f"{machine.__name__}.{name} is marked both ByKey and Copied: remove one mark"
        if ByKey in marks_of(hint) and not _has_shard_keys(hint):
            return (
                f"{machine.__name__}.{name} is marked ByKey, but is no dict or set whose keys are str, bytes, int, "
                "UUID or an enum, and no Table with such keys or with tuples that begin with such a key: "
                f"remove the mark, and {remedy}"
            )
    problem = f"{machine.name} does not say how its state divides"
    for part in machine._saving_bases or (() if machine._state else (machine,)):
        if not any(part in owner.__mro__ for owner in owners):
            return f"{problem}: {part.__name__} writes its own snapshots, so {remedy}"
    uncovered = set(attributes_outside(machine, owners, Machine)) - marked.keys()
    if names := [name for name in (machine._state.names if machine._state else ()) if name in uncovered]:
        return (
            f"{problem}: mark {', '.join(map(repr, names))} as Annotated[..., ByKey] or Annotated[..., Copied], "
            f"or {remedy} (`raftlog docs splitting`)"
        )
    return None


def keep_keys(machine: StateMachine, owns: Owns) -> None:
    """Remove the other children's keys from a state. Raises NotDivisible, or whatever the class raises."""
    machine = unwrapped_machine(machine)
    if problem := why_not_divisible(type(machine)):
        raise NotDivisible(problem)
    names, tables = attributes_marked(type(machine), ByKey), table_names(type(machine))
    access_to(machine).keep_rows(names, owns)
    if machine._state is None:
        with untracked(machine):
            _keep_entries(machine, names, owns)
    else:
        machine._state.change(
            machine, _keep_entries, machine, [name for name in names if name not in tables], owns
        )


def skip_foreign_rows(owns: Owns, machine: StateMachine, preparation: Preparation | None = None) -> None:
    """Let a new instance skip the rows that `keep_keys` will remove when it restores. This only saves time and disk."""
    kind = unwrapped_class(type(machine))
    if table_names(kind) and not why_not_divisible(kind):
        access_to(machine).filter_restored_rows(attributes_marked(kind, ByKey), owns, preparation)


def _keep_entries(machine: StateMachine, names: list[str], owns: Owns) -> None:
    """Divide these dicts and sets, and then call the hooks."""
    for name in names:
        if not (entries := getattr(machine, name, None)):
            continue
        # Change a container in place, so that it keeps its type, order and factory.
        foreign = list(filterfalse(owns, entries))
        if isinstance(entries, MutableMapping):
            for key in foreign:
                del entries[key]
        else:
            entries -= set(foreign)
            setattr(machine, name, entries)
    for owner in _hook_owners(type(machine)):
        vars(owner)[_HOOK](machine, owns)


def _hook_owners(machine: type) -> list[type]:
    """Return the classes whose hooks must be called. Independent bases do not call each other's hooks."""
    definers = {hook: base for base in machine.__mro__ if _is_hook(hook := vars(base).get(_HOOK))}
    return most_derived(list(definers.values()))


def _is_hook(member: object) -> bool:
    """Return False for a command or helper that merely has the hook's name."""
    return inspect.isfunction(member) and list(signature_of(member).parameters)[1:] == ["owns"]


def _marked_attributes(machine: type[StateMachine]) -> dict[str, Any]:
    try:
        hints = state_annotations(machine) if issubclass(machine, Machine) else {}
    except MachineRefused:  # a class that writes its own snapshots may have any annotations
        return {}
    return {name: hint for name, hint in hints.items() if marks_of(hint)}


def _has_shard_keys(hint: Any) -> bool:
    def is_keyed(node: shapes.Type) -> bool:
        match unwrapped(node):
            case (
                shapes.DictType(key_type=key)
                | shapes.SetType(item_type=key)
                | shapes.FrozenSetType(item_type=key)
            ):
                return is_key_type(key)
            case shapes.UnionType(types=alternatives):
                return all(isinstance(each, shapes.NoneType) or is_keyed(each) for each in alternatives)
            case _:
                return False

    try:
        if is_table(table := get_args(hint)[0]):
            key = unwrapped(type_tree(get_args(table)[0]))
            is_tuple = isinstance(key, shapes.TupleType | shapes.NamedTupleType)
            return is_key_type(next(iter(children(key)), key) if is_tuple else key)
        return is_keyed(type_tree(saved_type(without_marks(hint))))
    except UnsupportedType:
        return False
