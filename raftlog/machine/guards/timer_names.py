"""`TimerNames`: keeps one base of a combined class from replacing or cancelling the timer of an unrelated base."""

import sys
from collections.abc import Callable, Sequence
from types import FrameType

from raftlog.machine.method import Method
from raftlog.machine.timer_requests import TimerChange
from raftlog.machine.typed_machine import Machine, method_name_in


class TimerNames:
    """Checks each change of a named timer for a class whose bases were written without knowing of each other.

    A pending timer belongs to the base that has introduced its command. The class whose method makes the change must
    be that base, a subclass of it, or one of its own bases.
    """

    def __init__(
        self,
        machine: type[Machine],
        stored_call: Callable[[str], bytes | None],
        takes_effect: Callable[[TimerChange], bool],
    ) -> None:
        """`stored_call` returns the call of a timer in the table, which lacks the latest changes."""
        self._machine = machine
        self._classes = _machine_classes(machine)
        self._stored_call = stored_call
        self._takes_effect = takes_effect
        self._changes: dict[str, list[tuple[int, TimerChange]]] = {}
        """The changes of each name with their places in `Context.timer_changes`, including some that were undone."""

    def check(self, change: TimerChange, earlier: Sequence[TimerChange]) -> None:
        """Raise TypeError if a change concerns an unrelated base's timer. Otherwise, append it to `earlier` next."""
        if (name := change.name) is None:
            return
        if not earlier:
            self._changes.clear()
        pending = self._pending_call(name, earlier)
        if pending is not None and (method := method_name_in(pending)) != method_name_in(change.call or b""):
            owners, actor = self._owners_of(method), self._calling_class()
            if actor is not None and owners and not any(_are_related(actor, owner) for owner in owners):
                raise TypeError(
                    f"{actor.__name__} {'cancels' if change.call is None else 'replaces'} the timer {name!r}, which "
                    f"would run {owners[0].__name__}.{method}: the bases of {self._machine.__name__} share the names "
                    f"of timers, so use different names, or change that timer in a method of {self._machine.__name__}"
                )
        self._changes.setdefault(name, []).append((len(earlier), change))

    def _pending_call(self, name: str, earlier: Sequence[TimerChange]) -> bytes | None:
        # Changes reach the table at the end of a time slice, and each replica slices an entry differently.
        changes = self._changes.get(name, [])
        while changes:
            place, change = changes[-1]
            if place < len(earlier) and earlier[place] is change and self._takes_effect(change):
                return change.call
            changes.pop()
        return self._stored_call(name)

    def _owners_of(self, wire_id: str) -> list[type]:
        """Return the classes that introduce a command. An override does not change whose timer runs the command."""
        if (call := self._machine._commands.calls.get(wire_id)) is None:
            return []
        owners = [cls for cls in self._classes if isinstance(vars(cls).get(call.ids[0]), Method)]
        return [owner for owner in owners if not any(base in owner.__mro__[1:] for base in owners)]

    def _calling_class(self) -> type | None:
        """Return the class of the innermost running method. The command may be of a class that only calls a base."""
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            code = frame.f_code
            named = [cls for cls in self._classes if code.co_qualname == f"{cls.__qualname__}.{code.co_name}"]
            if named and code.co_argcount and type(frame.f_locals.get(code.co_varnames[0])) is self._machine:
                module = frame.f_globals.get("__name__")
                return next((cls for cls in named if cls.__module__ == module), named[0])
            frame = frame.f_back
        return None


def has_unrelated_bases(machine: type) -> bool:
    """Return whether a class combines state machines of which neither extends the other."""
    classes = _machine_classes(machine)
    return not all(_are_related(first, second) for first in classes for second in classes)


def _machine_classes(machine: type) -> list[type]:
    return [cls for cls in machine.__mro__ if Machine in cls.__mro__[1:]]


def _are_related(first: type, second: type) -> bool:
    return first in second.__mro__ or second in first.__mro__
