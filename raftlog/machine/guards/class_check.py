"""Rejects a class whose state a restart would lose, and warns of mistakes that lose nothing.

`check_class` is only for a class that is about to be served. Old code that replays a log or an archive, or that hands
its state to a successor, must load whatever it does, or stored data could not be opened.
"""

import ast
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache
from inspect import getattr_static, getfile, getsourcelines
from random import Random
from typing import Any, Final, NamedTuple

from raftlog.machine.code.data_flow import Change, DataFlow, Owner, Place
from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.code.sources import BUNDLED
from raftlog.machine.guards.migration_check import describe_unmentioned
from raftlog.machine.guards.reserved_names import check_reserved_names, internal_state
from raftlog.machine.method import Method
from raftlog.machine.optional.protocols import KeepsFiles
from raftlog.machine.saving.attributes import attributes_of
from raftlog.machine.saving.strategy import SNAPSHOT_METHODS, unsaved_attributes
from raftlog.machine.state_kinds import check_whole_state
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.initial_values import find_varying_attribute
from raftlog.machine.typed_machine import Machine, state_annotations
from raftlog.machine.values.serialization import MachineRefused
from raftlog.util.annotations import annotations_of

_SETUP_METHODS: Final = (
    "__init__", "__post_init__", "attach_leader_view", "attach_log_clock", "reach_feature_level", "reach_version",
    "use_scratch_folder",
)  # fmt: skip
"""The methods that run for each new instance, so that a restart repeats what they do."""
_SAVING_METHODS: Final = (*SNAPSHOT_METHODS, "write_shared", "restore_shared")


class Violation(NamedTuple):
    """A line of the user's code that breaks a rule. The text says what would be lost, and what to do."""

    file: str
    line: int
    text: str


def check_class(make: Callable[[], StateMachine]) -> None:
    """Verify that the code of a class keeps all of its state where snapshots save it.

    `make` is the class, or a function that returns an instance. `raftlog.machine.code.data_flow` lists the code that
    the check cannot see.

    Raises:
        MachineRefused: the class breaks a rule. The message has the file, the line and the remedy of each violation.
    """
    if isinstance(make, type) and make.__module__.partition(".")[0] in BUNDLED:
        return
    check_reserved_names(make if isinstance(make, type) else type(make()), make)
    code = _ClassCode(make)
    rules = (
        _replaced_base_state,
        _unannotated_attributes,
        _unsaved_initial_values,
        _changed_class_objects,
        _changed_globals,
    )
    first_by_text: dict[str, Violation] = {}
    for violation in sorted(violation for rule in rules for violation in rule(code)):
        first_by_text.setdefault(violation.text, violation)
    if first_by_text:
        raise MachineRefused(
            "\n".join(f"{file}:{line}: {text}" for file, line, text in first_by_text.values())
        )
    _check_declarations(code.machine)
    check_whole_state(make())
    _check_initial_values(code.machine, make)


def _check_initial_values(machine: type[StateMachine], make: Callable[[], StateMachine]) -> None:
    """Reject a clock or randomness in a constructor. Constructors run outside the log, so the sandbox cannot help."""
    names = () if machine._state is None else machine._state.names
    if found := find_varying_attribute(machine, make, names, needs_proof=True):
        raise MachineRefused(
            f"{machine.__name__}.{found[0]} would begin with another value on each node, because {found[1]}: "
            "begin with a constant such as None, and let a command set the real value"
        )


def _check_declarations(machine: type) -> None:
    if getattr(machine, "_wants_partial_changes", False):
        raise MachineRefused(
            f"{machine.__name__} says atomic=False, but a command that raises never keeps its changes: remove the "
            "option. To keep a change, such as a count of failed attempts, return a result instead of raising"
        )
    for name, why in vars(machine).get("_unsavable", {}).items():
        raise MachineRefused(
            f"attribute '{name}' of {machine.__name__} {why}. Annotate a constant with ClassVar"
        )


class _ClassCode:
    """What the rules know about a class."""

    def __init__(self, make: Callable[[], StateMachine]) -> None:
        # Only the bases that save themselves need an instance, to show which attributes are theirs.
        instance = None if isinstance(make, type) and not getattr(make, "_saving_bases", ()) else make()
        machine: Any = make if instance is None else type(instance)
        self.machine: type[StateMachine] = machine
        self.name: str = machine.__name__
        self._saving_bases: tuple[type, ...] = getattr(machine, "_saving_bases", ())
        self._saves_itself = machine._state is None and not self._saving_bases
        self._has_files = bool(self._saving_bases) and issubclass(machine, KeepsFiles)
        """Whether a base keeps the state in files, so that no attribute can be saved."""
        values = {} if instance is None else attributes_of(instance)
        unsaved = unsaved_attributes(instance, {})
        self._saved_names = self._annotated_names() | (values.keys() - unsaved)
        self.initial_values = {name: values[name] for name in unsaved if name not in self._saved_names}
        """The attributes of a new instance that are neither annotated nor those of a base that saves itself."""

        attributes = dict.fromkeys(self._saved_names) | self.initial_values
        self.setup, self.saving, self.calls = (DataFlow(machine, attributes) for _ in range(3))
        """What the code does to set up an instance, to save and restore its state, and at any other time."""
        for base in machine.__mro__:
            for name in _SETUP_METHODS:
                self.setup.add_method(vars(base).get(name))
        for saver in (machine, *self._saving_bases):
            for name in _SAVING_METHODS:
                self.saving.add_method(getattr_static(saver, name, None))
        for member in self._instance_methods():
            self.calls.add_method(member)
        changes = [*self.setup.changes, *self.saving.changes, *self.calls.changes]
        self._set_names = {change.place.name for change in changes if change.sets_attribute}

    def lost_changes(self, owner: Owner) -> Iterator[Change]:
        """Yield the changes by calls to the objects of an owner, except to those that snapshots save."""
        for change in self.calls.changes:
            place = change.place
            is_hidden = place.owner is Owner.CLASS and place.is_via_instance and place.name in self._set_names
            if place.owner is owner and not is_hidden and not self.saves(place):
                yield change

    def saves(self, place: Place) -> bool:
        """Return whether snapshots hold a place, or may hold it because the class's own snapshot methods use it."""
        used = [*self.saving.reads, *(change.place for change in self.saving.changes)]
        if place.owner is not Owner.INSTANCE:
            return any(map(place.overlaps, used))
        return (
            self._saves_itself
            or place.name in self._saved_names
            or self.saving.exposes_instance
            or any(
                each.name == place.name and (each.owner is place.owner or each.is_via_instance)
                for each in used
            )
        )

    def is_left_to_base(self, change: Change) -> bool:
        """Return whether a change is in the code of a base that saves itself, and so answers for its attributes."""
        return any(
            function.__code__.co_filename == change.file
            and any(line == change.line for *_, line in function.__code__.co_lines())
            for part in self._saving_bases
            for base in part.__mro__
            for member in vars(base).values()
            for function in self.calls.users_functions(member)
        )

    def remedy(self, otherwise: str) -> str:
        """Return the advice for a value that must be saved. `otherwise` is for a class that saves attributes."""
        if self._has_files:
            return "store it in the database or topics"
        return (
            "keep it in an attribute that capture, write and restore save"
            if self._saves_itself
            else otherwise
        )

    def _annotated_names(self) -> set[str]:
        machine = self.machine
        owners = self._saving_bases if self._has_files else (machine,)
        if machine._state is not None and not self._saving_bases:
            return {*machine._state.names, *machine._state.index_names}
        names = {name for owner in owners for base in owner.__mro__ for name in annotations_of(base)}
        # A class that saves itself may have annotations that cannot be evaluated.
        with suppress(Exception):
            names &= state_annotations(machine).keys()  # type: ignore[arg-type]
        return names

    def _instance_methods(self) -> Iterator[object]:
        """Yield the commands, the queries, and the other methods except those of the setup and of snapshots.

        Class methods and static methods count only where they are called, since they may fill a registry on import.
        """
        members = {name: member for base in self.machine.__mro__[::-1] for name, member in vars(base).items()}
        elsewhere = self.setup.functions | self.saving.functions
        for member in members.values():
            is_helper = not elsewhere.isdisjoint(self.calls.users_functions(member))
            if issubclass(type(member), Method) or not (
                is_helper or issubclass(type(member), classmethod | staticmethod)
            ):
                yield member


# -- the rules


def _replaced_base_state(code: _ClassCode) -> Iterator[Violation]:
    """Find assignments to the internal state of a ready-made base. A class's own `restore` has to make them."""
    owners = internal_state(code.machine)
    for change in (*code.setup.changes, *code.calls.changes):
        name = change.place.name
        if change.sets_attribute and not change.is_augmented and name in owners:
            base = owners[name].__name__
            text = (
                f"{code.name}.{name} is an attribute in which {base} keeps its state, so this assignment would "
                f"corrupt that state: rename your attribute and annotate it, or call the methods of {base}"
            )
            yield Violation(change.file, change.line, text)


def _unannotated_attributes(code: _ClassCode) -> Iterator[Violation]:
    for change in code.lost_changes(Owner.INSTANCE):
        name = change.place.name
        if (change.sets_attribute or name in code.initial_values) and not code.is_left_to_base(change):
            remedy = code.remedy("annotate it there, and give it an initial value")
            text = (
                f"{code.name}.{name} is {'set' if change.sets_attribute else 'changed'} but not annotated in the class "
                f"body, so a restart would lose it: {remedy}"
            )
            yield Violation(change.file, change.line, text)


def _unsaved_initial_values(code: _ClassCode) -> Iterator[Violation]:
    """Find the mutable attributes that `__init__` adds to a base that saves itself. Immutable ones are settings."""
    for name, value in code.initial_values.items():
        is_mutable = type(value).__hash__ is None or issubclass(type(value), Iterator | Random)
        if is_mutable and not code.saves(Place(Owner.INSTANCE, name, (name,))):
            lines = [(each.file, each.line) for each in code.setup.changes if each.place.name == name]
            file, line = lines[0] if lines else _location_of(code.machine)
            text = (
                f"{code.name}.{name} is set but not annotated in the class body, so a restart would lose it: "
                f"{code.remedy('annotate it there')}. A constant belongs in the class body, and a cache in "
                "functools.cache"
            )
            yield Violation(file, line, text)


def _changed_class_objects(code: _ClassCode) -> Iterator[Violation]:
    for change in code.lost_changes(Owner.CLASS):
        remedy = code.remedy(
            "annotate it without ClassVar, create it in __init__, and change it through self"
        )
        text = (
            f"{code.name}.{change.place.name} belongs to the class, so a restart would lose this change: {remedy}. "
            "For a cache, use functools.cache"
        )
        yield Violation(change.file, change.line, text)


def _changed_globals(code: _ClassCode) -> Iterator[Violation]:
    """Find the globals that the class changes and reads. A global that is only written, as a metric is, is no state."""
    reads = code.calls.reads | code.setup.reads
    for change in code.lost_changes(Owner.MODULE):
        if any(map(change.place.overlaps, reads)):
            remedy = code.remedy("keep it in an annotated attribute")
            text = (
                f"{code.name} changes and reads the global {change.place.name}, so a restart would lose this change: "
                f"{remedy}. For a cache, use functools.cache"
            )
            yield Violation(change.file, change.line, text)


def _location_of(cls: type) -> tuple[str, int]:
    """Return where a class is defined, for an attribute that no visible line sets."""
    with suppress(OSError, TypeError):
        return getfile(cls), getsourcelines(cls)[1]
    return cls.__module__, 1


# -- warnings


@cache
def warn_of_mistakes(machine: type) -> None:
    """Issue a `RuntimeWarning`, with the user's file and line, for each mistake in a class. Only once per class."""
    if not issubclass(machine, Machine):
        return
    sources = always_imported(machine)
    reported = set[str]()
    for base in machine.__mro__:
        if (module := sys.modules.get(base.__module__)) is None or not sources.get(module):
            continue
        for method in _methods_of(base, sources[module]):
            for line, text in _mistakes_in(machine, base, method):
                if text not in reported:
                    reported.add(text)
                    warnings.warn_explicit(text, RuntimeWarning, str(module.__file__), line, module.__name__)


def _methods_of(cls: type, text: str) -> list[ast.FunctionDef]:
    """Return the method definitions of a top-level class. Its name may also belong to its predecessor, further up."""
    with suppress(SyntaxError, ValueError, RecursionError):
        if getattr(sys.modules.get(cls.__module__), cls.__qualname__, None) is cls:
            for statement in reversed(ast.parse(text).body):
                if isinstance(statement, ast.ClassDef) and statement.name == cls.__qualname__:
                    return [member for member in statement.body if isinstance(member, ast.FunctionDef)]
    return []


def _mistakes_in(machine: type[Machine], base: type, method: ast.FunctionDef) -> Iterator[tuple[int, str]]:
    member = vars(base).get(method.name)
    if _hides_method(member):
        text = (
            f"clients cannot call {base.__name__}.{method.name}, because another decorator hides it: write @command "
            "or @query as its first decorator"
        )
        yield method.decorator_list[0].lineno if method.decorator_list else method.lineno, text
    if method.name == "migrate" and (text := describe_unmentioned(machine)):
        yield method.lineno, text


def _hides_method(member: Any) -> bool:
    """Return whether a member wraps a command or query that no class has adopted."""
    if isinstance(member, Method):
        return False
    inner = getattr(member, "fget", None) or getattr(member, "__wrapped__", None)
    return inner._owner is None if isinstance(inner, Method) else inner is not None and _hides_method(inner)
