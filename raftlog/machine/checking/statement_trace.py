"""Records the statements of the user's code that one call runs, each with the variables and the state that it changed.

`last_calls` shows them where only the user's own assertion knows that something is wrong.
"""

import ast
import functools
import os
import re
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from types import FrameType
from typing import Any, Final

from raftlog.machine.checking.effects import is_users
from raftlog.machine.checking.suspects import source_nodes
from raftlog.machine.checking.text import cut, short
from raftlog.machine.checking.tracing import traced
from raftlog.machine.contract import StateMachine
from raftlog.machine.typed import Machine
from raftlog.machine.upgrades.content import content
from raftlog.machine.upgrades.leaves import LENGTH, Leaves, leaves

_MOST_EVENTS: Final = 400
"""Lines of one call after which the state is read; of later ones only the variables are."""
_SHOWN_CHANGES: Final = 3
_WITHOUT_TEXT: Final = re.compile(r"<.* at 0x[0-9a-f]+>|<sqlite3\.|<raftlog\.")

Changes = dict[str, tuple[str | None, str | None]]
"""What was and what is at each place that changed; None: nothing."""


@dataclass(slots=True)
class TracedStatement:
    """A statement with what it did, in all rounds of a loop."""

    place: str
    """`shop.py:17`."""
    source: str
    variables: dict[str, str] = field(default_factory=dict)
    changes: Changes = field(default_factory=dict)

    def __str__(self) -> str:
        items = [each for each in self.changes.items() if not each[0].endswith(LENGTH)]
        notes = [f"{name} = {value}" for name, value in self.variables.items()]
        notes += [_change_text(place, *change) for place, change in items or self.changes.items()]
        shown = "; ".join([*notes[:_SHOWN_CHANGES], *(["..."] if notes[_SHOWN_CHANGES:] else [])])
        return f"{self.place}  {self.source}" + (f"  # {shown}" if shown else "")


def trace_statements(machine: StateMachine, run: Callable[[], object]) -> list[TracedStatement]:
    """The statements that `run` executes on this machine, in the order in which each ran first."""
    tracer = _Tracer(machine)
    with traced(tracer.on_event):
        run()
    return list(tracer.statements.values())


def state_leaves(machine: StateMachine) -> Leaves:
    """The state by place, also of a machine that writes its own snapshots; empty if it cannot be read now."""
    with suppress(Exception):  # in the midst of a change
        if isinstance(machine, Machine) and (found := dict(content(machine))):
            return found
        return {place: text for name, value in vars(machine).items() for place, text in leaves(value, name)}
    return {}


def changes_between(before: Leaves, after: Leaves) -> Changes:
    """The places at which two states differ."""
    places = (place for place in after | before if before.get(place) != after.get(place))
    return {place: (before.get(place), after.get(place)) for place in places}


class _Tracer:
    def __init__(self, machine: StateMachine) -> None:
        self.statements: dict[tuple[str, int], TracedStatement] = {}
        self._machine = machine
        self._state = state_leaves(machine)
        self._events = 0
        self._running: dict[FrameType, tuple[TracedStatement, dict[str, str]]] = {}
        """By function, the innermost last: its present statement, and its variables before that."""

    def on_event(self, frame: FrameType, event: str, about: Any) -> Any:
        """See `sys.settrace`. Lambdas and comprehensions count as a part of their statement."""
        code = frame.f_code
        if not is_users(frame) or "<" in (code.co_name[0], code.co_filename[0]):
            return None
        if event not in ("line", "return"):
            return self.on_event
        self._note_changes()
        variables = _variables(frame)
        if frame in self._running:
            statement, before = self._running.pop(frame)
            statement.variables |= {name: now for name, now in variables.items() if before.get(name) != now}
        if event == "line":
            line, source = _statements_of(code.co_filename).get(frame.f_lineno, (frame.f_lineno, ""))
            new = TracedStatement(f"{os.path.basename(code.co_filename)}:{line}", source)
            self._running[frame] = self.statements.setdefault((code.co_filename, line), new), variables
        return self.on_event

    def _note_changes(self) -> None:
        self._events += 1
        if self._running and self._events <= _MOST_EVENTS and (state := state_leaves(self._machine)):
            changes = next(reversed(self._running.values()))[0].changes
            for place, (was, now) in changes_between(self._state, state).items():
                changes[place] = changes.get(place, (was,))[0], now
            self._state = state


def _variables(frame: FrameType) -> dict[str, str]:
    texts = {}
    for name, value in frame.f_locals.items():
        with suppress(Exception):  # a __repr__ of the user's
            if name != "self" and not _WITHOUT_TEXT.match(text := short(value)):
                texts[name] = text
    return texts


@functools.lru_cache(maxsize=32)
def _statements_of(file: str) -> dict[int, tuple[int, str]]:
    """By line, where its statement begins, and that as one line; of an `if` or a loop only the head."""
    found: dict[int, tuple[int, str]] = {}
    for node, _ in source_nodes(file):  # inner ones come later
        if isinstance(node, ast.stmt | ast.ExceptHandler | ast.match_case):
            first = node.pattern.lineno if isinstance(node, ast.match_case) else node.lineno
            text = " ".join(ast.unparse(node).partition("\n")[0].replace("\\n", " ").split())
            last = getattr(node, "end_lineno", first)
            found |= dict.fromkeys(range(first, last + 1), (first, cut(text)))
    return found


def _change_text(place: str, was: str | None, now: str | None) -> str:
    place = f"len({place.removesuffix(LENGTH)})" if place.endswith(LENGTH) else place
    if now is None:
        return f"{cut(place)} is removed"
    return f"{cut(place)} = {cut(now)}" + ("" if was is None else f", was {cut(was)}")
