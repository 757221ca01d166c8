"""`MistypedFields`: lets a command hold mistyped values for a while, and fails it if they remain in the state.

`PartialUpdates` reports each value that it cannot convert. Nearly all of them are corrected by the end, or belong to an
object that nothing refers to any more. Only for the others is the state searched. `StrayValues` covers the
places to which the command has spread such a value.
"""

import copy
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import date
from enum import Enum
from functools import cache, wraps
from types import FrameType
from typing import Any, Final, NamedTuple, TypeVar, cast
from uuid import UUID

import msgspec

from raftlog.core.entry import Command
from raftlog.machine.applying.faults import stops_applying
from raftlog.machine.guards.partial_updates import method_caller, running_updates
from raftlog.machine.guards.state_classes import MISSING, ClassFields
from raftlog.machine.result import Result
from raftlog.machine.state_kinds import is_atomic, unwrapped_machine
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.tracking.rollback import copy_rollback_mark
from raftlog.machine.values.models import is_model
from raftlog.machine.values.object_fields import set_field
from raftlog.machine.values.serialization import MachineRefused
from raftlog.past.error_handlers import ErrorHandlers
from raftlog.past.levels import RELEASE_0_6
from raftlog.past.state_search import StateSearch
from raftlog.past.stray_values import StrayValues

R = TypeVar("R")

_SWEEP_INTERVAL: Final = 1000
"""The min number of updates after which a running command forgets the objects that no longer matter."""
_LIBRARIES: Final = ("raftlog.", "pydantic.", "copy.")
"""The modules whose frames may lie between a wrapper and the user's line."""


class Update(NamedTuple):
    """An update that has put a mistyped value into a field."""

    line: str
    before: Mapping[str, Any]
    """The values of the attributes that undo the update."""
    newly_set: frozenset[str]
    """The names that the update has added to a model's `model_fields_set`."""


class _Watched(msgspec.Struct):
    value: Any
    fields: ClassFields
    updates: dict[str, Update]
    """The last mistyped update of each field, which may have been corrected since."""


class MistypedFields:
    """The objects to which the running command has given a mistyped value.

    Invariant: reference counts only spare a search that would find nothing. So no result depends on garbage collection.
    """

    def __init__(self, modules: Mapping[str, str]) -> None:
        """`modules` has the source of each module of the state machine's class."""
        self._modules = modules
        self._handlers = ErrorHandlers(modules)
        self.running: type[StateMachine] | None = None
        """The class whose command or migration is running. Only then may updates be added."""
        self._machine: StateMachine | type[StateMachine] | None = None
        self._strays: StrayValues | None = None
        self._first_line = ""
        self.objects: dict[int, _Watched] = {}
        self._classes: set[type] = set()
        """The classes of all objects that the command has added, including forgotten objects."""
        self._until_sweep = _SWEEP_INTERVAL

    def run(self, machine: StateMachine | type[StateMachine], work: Callable[..., R], *args: object) -> R:
        """Run a command or hook of `machine`. With a class, run the migration that returns its instance.

        Raises:
            TypeError: the work has left a mistyped value in the state. That update is undone.
        """
        outer, self.running = self.running, machine if isinstance(machine, type) else type(machine)
        outer_machine, self._machine = self._machine, machine
        try:
            result = work(*args)
        except BaseException as error:
            if self._classes and not stops_applying(error, RELEASE_0_6):
                if isinstance(machine, type) or is_atomic(type(machine)):
                    self._raise_with_lines(error)
                elif problem := self._repair(machine, has_failed=True):
                    BaseException.add_note(error, problem)  # a declared error may have a field `add_note`
            raise
        else:
            if self._classes:
                self._check_state(cast(StateMachine, result) if isinstance(machine, type) else machine)
            return result
        finally:
            self.running, self._machine = outer, outer_machine
            if self._classes or self._strays:
                self._clear()

    def run_batch(
        self,
        machine: StateMachine,
        commands: Sequence[Command],
        context: Context,
        results: list[Result],
        end: int,
    ) -> None:
        """Do the work of `StateMachine.apply_run`, which is faster than calling `run` for each command."""

        def apply_each() -> None:
            apply = machine.apply
            for ordinal in range(len(results), end):
                context.ordinal = ordinal
                result = apply(commands[ordinal].body, context)
                if self._classes:
                    self._check_state(machine)
                results.append(result)

        self.run(machine, apply_each)

    def postpone(
        self,
        fields: ClassFields,
        value: object,
        name: str,
        original: object,
        before: dict[str, Any],
        newly_set: Iterable[str],
    ) -> bool:
        """Leave a mistyped field of `value` to the end of the command. Return False if its line must raise instead.

        `before` has the attributes of `original` that the update has replaced.
        """
        cls: type = type(value)
        if self.running is None or (line := self._line_of_update()) is None:
            return False
        if before.setdefault(name, MISSING) is MISSING and name in fields.types:
            if name not in fields.defaults and not is_model(cls):
                return False  # nothing could take the value's place
            before[name] = fields.defaults.get(name)
        _wrap_copying(cls)
        self._sample_state(self._likely_keys)
        update = Update(line, before, frozenset(newly_set))
        self._add(value, fields, name, self._without_mistyped(original, update))
        return True

    @staticmethod
    def undo_of_copy(
        fields: ClassFields, value: object, name: str, original: object
    ) -> tuple[dict[str, Any], set[str]]:
        """Return the `before` and `newly_set` of a new object, which is a copy unless `original` is None."""
        # Undoing restores all attributes, because a hook may have derived others from the mistyped value.
        restored = [name] if original is None else [*fields.types, *getattr(value, "__dict__", ())]
        before = {each: fields.read(original, each) for each in restored}
        return before, before.keys() & _fields_set(value) - _fields_set(original)

    def add_copy(self, original: object, copied: R) -> R:
        """Record that a copy has the mistyped values of its original, if there are any. Return the copy."""
        if (watched := self.objects.get(id(original))) is not None and type(copied) is type(original):
            for name, update in watched.updates.items():
                self._add(copied, watched.fields, name, update)
        return copied

    def _line_of_update(self) -> str | None:
        """Return the user's running line, or None if the command is prepared to catch a TypeError from that line."""
        line = ""
        for frame in _user_frames():
            if self._handlers.may_catch(frame):
                return None
            line = line or f"{os.path.basename(frame.f_code.co_filename)} line {frame.f_lineno}"
        return line

    def _likely_keys(self) -> list[object]:
        """Return the values of the command's variables that may be the keys of the entries that it changes."""
        return [
            value
            for frame in _user_frames()
            if frame.f_globals.get("__name__") in self._modules
            for value in frame.f_locals.values()
            if isinstance(value, str | int | bytes | UUID | Enum | date)
        ]

    def _sample_state(self, keys: Callable[[], Sequence[object]]) -> None:
        """Sample the state before the command's first mistyped value can spread."""
        machine = self._machine
        if self._strays is None and isinstance(machine, StateMachine) and not is_atomic(type(machine)):
            self._strays = StrayValues(unwrapped_machine(machine), keys())

    def _add(self, value: object, fields: ClassFields, name: str, update: Update) -> None:
        """Record that an update has put a mistyped value into a field of an object."""
        self._until_sweep -= 1
        if not self._until_sweep:
            self._sweep()
        if not self._classes:
            self._first_line = update.line
        self._classes.add(type(value))
        self.objects.setdefault(id(value), _Watched(value, fields, {})).updates[name] = update

    def _without_mistyped(self, value: object, update: Update) -> Update:
        """Extend a new update of an object, so that undoing it does not bring an earlier mistyped value back."""
        if (watched := self.objects.get(id(value))) is None:
            return update
        before, newly_set = dict(update.before), update.newly_set
        for name, earlier in watched.updates.items():
            if name in before:
                before[name], problem = _try_converting(watched.fields, name, before[name])
                if problem:
                    before |= earlier.before
                    newly_set |= earlier.newly_set
        return Update(update.line, before, newly_set)

    def _check_state(self, machine: StateMachine) -> None:
        # An atomic class has already checked all that it stores.
        problem = "" if is_atomic(type(machine)) else self._repair(machine)
        self._clear()
        if problem:
            raise TypeError(problem)

    def _clear(self) -> None:
        self.objects, self._classes, self._until_sweep = {}, set(), _SWEEP_INTERVAL
        self._strays = None

    def _sweep(self) -> None:
        self._forget_unreferenced()
        # A table cannot free a row that is watched. An atomic class needs the objects only for an error's text.
        if self.running is not None and is_atomic(self.running):
            self.objects = {key: each for key, each in list(self.objects.items()) if any(_unconverted(each))}
        self._until_sweep = max(_SWEEP_INTERVAL, len(self.objects))

    def _forget_unreferenced(self) -> None:
        """Forget the objects that nothing else refers to. Forgetting an object may free the objects within it."""
        while self.objects:
            probe = _Watched([], next(iter(self.objects.values())).fields, {})
            alone = sys.getrefcount(probe.value)
            unused = [key for key, each in self.objects.items() if sys.getrefcount(each.value) == alone]
            if not unused:
                return
            for key in unused:
                del self.objects[key]

    def _raise_with_lines(self, error: BaseException) -> None:
        """Add the lines of the uncorrected updates to an error that may come from storing the state."""
        if isinstance(error, TypeError | ValueError | MachineRefused):
            self._forget_unreferenced()
            lines = dict.fromkeys(
                f"{type(each.value).__name__}.{name} got a mistyped value in {each.updates[name].line}"
                for each in list(self.objects.values())
                for name in _unconverted(each)
            )
            if lines:
                explained = TypeError("; ".join([str(error), *lines]))
                copy_rollback_mark(error, explained)
                raise explained.with_traceback(error.__traceback__) from None

    def _repair(self, machine: StateMachine, *, has_failed: bool = False) -> str:
        """Remove the mistyped values from the state. Describe what has changed, or return ""."""
        problem, strays = self._undo_updates(machine), self._strays
        if strays is None:  # a migration, which may take time in proportion to the state
            strays = StrayValues(unwrapped_machine(machine), is_sampled=False)
        elif not (problem or has_failed or strays.are_in_sample()):
            return ""
        if not (repairs := strays.remove()):
            return problem
        spread = (
            f"after the mistyped update in {self._first_line}, other places held values that no snapshot could save: "
            f"{'; '.join(repairs)}. Convert the value before you use it"
        )
        return f"{problem}. Also, {spread}" if problem else spread

    def _undo_updates(self, machine: StateMachine) -> str:
        """Undo the updates whose mistyped values are in the state. Describe the first of them, or return ""."""
        self._forget_unreferenced()
        # Corrected objects go first: their earlier values may be all that refers to a scratch object.
        self.objects = {key: each for key, each in list(self.objects.items()) if _outcome_of(each).changes}
        self._forget_unreferenced()
        if not self.objects:
            return ""
        machine = unwrapped_machine(machine)
        wanted = {key: each.value for key, each in self.objects.items()}
        outcomes = {key: _outcome_of(each) for key, each in list(self.objects.items())}
        self.objects = {}
        undone: dict[int, dict[str, Any]] = {}

        def undo(search: StateSearch) -> Any:
            for key in filter(wanted.__contains__, search.found):
                if key not in undone:
                    undone[key] = {}
                    if unset := outcomes[key].unset:
                        wanted[key].model_fields_set.difference_update(unset)
                    # By now an earlier value may contain a mistyped object, or be stored in another place too.
                    undone[key] = copy.deepcopy(undo(search.again(outcomes[key].changes)))
            return search.change(undone)

        undo(search := StateSearch(machine, set(wanted), self._classes))
        return next(filter(None, (outcomes[key].problem for key in wanted if key in search.found)), "")


def _user_frames() -> Iterator[FrameType]:
    """Yield the frames of the running command, innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code is not MistypedFields.run.__code__:
        if not f"{frame.f_globals.get('__name__')}.".startswith(_LIBRARIES):
            yield frame
        frame = frame.f_back


def _fields_set(value: object) -> set[str]:
    return getattr(value, "__pydantic_fields_set__", set())


@cache
def _wrap_copying(cls: Any) -> None:
    """Report the plain and deep copies of an object, which carry its mistyped values along."""

    def reporting(copy: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(copy)
        def report(self: Any, /, *args: Any, **kwargs: Any) -> Any:
            copied = copy(self, *args, **kwargs)
            mistyped = running_updates.mistyped
            return copied if mistyped is None else mistyped.add_copy(self, copied)

        return report

    for name in ("__copy__", "__deepcopy__"):
        if hasattr(cls, name):
            setattr(cls, name, reporting(method_caller(cls, name)))
    reduce = method_caller(cls, "__reduce_ex__")

    def reduce_for_copy(self: Any, protocol: int) -> Any:
        recipe = reduce(self, protocol)
        if (mistyped := running_updates.mistyped) is None or id(self) not in mistyped.objects:
            return recipe
        if sys._getframe(1).f_globals.get("__name__") != "copy":  # pickle takes no lambda
            return recipe
        return lambda *args: mistyped.add_copy(self, recipe[0](*args)), *recipe[1:]

    cls.__reduce_ex__ = reduce_for_copy


class _Outcome(NamedTuple):
    """What to do with an object if it is part of the state."""

    changes: dict[str, Any]
    unset: set[str]
    problem: str


def _outcome_of(watched: _Watched) -> _Outcome:
    """Check the watched fields of an object again. Convert a value that has become complete, such as a dict."""
    value, changes, unset, problems = watched.value, dict[str, Any](), set[str](), []
    for name, update in watched.updates.items():
        item = watched.fields.read(value, name)
        converted, problem = _try_converting(watched.fields, name, item)
        if problem:
            changes |= update.before
            unset |= update.newly_set
            problems.append(f"the update in {update.line} was never corrected, and is undone: {problem}")
        elif converted is not item and isinstance(value, tuple):
            changes.setdefault(name, converted)
        elif converted is not item:
            set_field(value, name, converted)
    return _Outcome(changes, unset, problems[0] if problems else "")


def _unconverted(watched: _Watched) -> Iterable[str]:
    """Yield the watched fields whose values do not have their declared types yet."""
    for name in watched.updates:
        if is_atomic(type(watched.value)):  # its attributes may already be rolled back
            yield name
            continue
        item = watched.fields.read(watched.value, name)
        converted, problem = _try_converting(watched.fields, name, item)
        if problem or type(converted) is not type(item):
            yield name


def _try_converting(fields: ClassFields, name: str, item: object) -> tuple[object, str]:
    """Return the converted value and "", or else the value itself and the reason."""
    try:
        return fields.converted(name, item), ""
    except Exception as error:  # converting runs the hooks of the user's classes
        if stops_applying(error, RELEASE_0_6):
            raise
        return item, str(error) if isinstance(error, TypeError) else f"converting {name} raises {error!r}"
