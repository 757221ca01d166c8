"""Finds the pending timers and events of a class's earlier version that its next version would misread.

A migration converts the state. It does not rewrite pending timers, and the newest class's handlers get the events that
a predecessor emits until the migration runs.
"""

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Final

from raftlog.machine.builtin.timer_table import Timer
from raftlog.machine.call_layout import compare, outline_of
from raftlog.machine.handler import handlers_of
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import Approved
from raftlog.machine.stored_values.changes import Change, Kind
from raftlog.machine.typed_machine import Machine, machine_methods, method_name_in
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.machine.values.type_tree import type_tree
from raftlog.util.text import describe_error

KEEP_OLD_FORM: Final = (
    "a migration converts no timer or event: keep the old field, annotate it with RenamedFrom or ConvertedFrom, or "
    "keep the old command or event beside a new one"
)


class TimerUnconverted(Exception):
    """A migration would leave a pending timer that the new class misreads."""


def misread_timers(
    old: type[StateMachine], new: type[StateMachine], timers: Iterable[Timer]
) -> Iterator[str]:
    """Describe the first timer of each command of `old` that `new` would misread, as "PLACE would ..."."""
    old, new = unwrapped_class(old), unwrapped_class(new)
    if old is new or not issubclass(old, Machine) or not issubclass(new, Machine):
        return
    reported = set[str]()
    for timer in timers:
        # A timer that the old class cannot run loses nothing.
        if (name := method_name_in(timer.call)) in reported or (before := old.method_in(timer.call)) is None:
            continue
        if (after := new.method_in(timer.call)) is None:
            reason = "the command is gone"
        else:
            reason = _why_misread(before.call.shapes[0], after.call.shapes[0], name) or _why_invalid(
                new, timer.call
            )
        if reason:
            reported.add(name)
            yield f"{_timer_of(name)} would not fit version {new.version}: {reason}"


def approved_timers(newest: type[StateMachine], approved: Approved) -> list[str]:
    """Return the commands of a class's predecessors whose timers may be misread, by an operator's approval."""
    names, old = set[str](), unwrapped_class(newest)._predecessor
    while old is not None and issubclass(old, Machine):
        names.update(name for method in machine_methods(old).values() for name in method.call.ids)
        old = old._predecessor
    return sorted(name for name in names if Change(Kind.UNCONVERTED, _timer_of(name)).digest in approved)


def _timer_of(command: str) -> str:
    return f"a pending timer of {command}"


def misread_events(running: type[StateMachine], newest: type[StateMachine]) -> Iterator[str]:
    """Describe the events of the classes from `running` on that a handler of `newest` would misread."""
    successor = unwrapped_class(newest)
    while successor.version > running.version and (old := successor._predecessor) is not None:
        for name, handler in handlers_of(newest).items():
            for event in old.emits:
                kind = event.__name__
                if kind in handler.kinds and (reason := _why_misread(event, handler.kinds[kind], kind)):
                    yield (
                        f"the event {kind}, which version {old.version} emits until the migration, would not fit "
                        f"the handler {name}: {reason}"
                    )
        successor = old


@cache
def _why_misread(writer: type, reader: type, name: str) -> str:
    return compare(outline_of(type_tree(writer), name), outline_of(type_tree(reader), name), name).reason


def _why_invalid(machine: type[Machine], body: bytes) -> str:
    try:
        try:
            machine._commands.decode(body)
        except ValueError:
            if machine._commands.decode_with_defaults(body) is None:
                raise
    except USER_ERRORS as error:
        return describe_error(error)
    return ""
