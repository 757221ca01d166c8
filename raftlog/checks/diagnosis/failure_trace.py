"""Shows, statement by statement, the calls that led to a broken invariant, a failed assertion or an exception.

`trace_statements` records the statements that one call executes, each with the variables and state that it changed.
`last_calls` picks the calls to show: those after which the failure appeared, and earlier ones that wrote the same
data. The result is appended to the failure message:

    what the last calls did:
      Shop.sell(2) -> None
        shop.py:17  self.stock -= count  # stock = -1, was 1
"""

import ast
import functools
import os
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from types import FrameType, MappingProxyType
from typing import Any, Final, NamedTuple

from raftlog.checks.detectors.tracing import is_user_code, traced
from raftlog.checks.diagnosis.lint import source_nodes
from raftlog.checks.flatten import LENGTH, Leaves, leaves
from raftlog.checks.flatten import state_leaves as content
from raftlog.checks.formatting import LONG_RESULT, call_text, result_text, short_repr, truncate
from raftlog.checks.replay import (
    PROBE_RESULT,
    MachineWrapper,
    applier_for,
    compact_result,
    outcome_of,
    subclass_for,
)
from raftlog.checks.state_access import is_in_codec
from raftlog.core.entry import Entry
from raftlog.machine.guards.partial_updates import run_with_final_check
from raftlog.machine.result import Result
from raftlog.machine.state_kinds import access_to
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import split_call
from raftlog.util.worker.fork import run_in_fork

_MAX_STATE_READS: Final = 400
"""The state is read after each line of a call, up to this many times. Later lines record only variables."""
_SHOWN_CHANGES: Final = 3
_OPAQUE_REPR: Final = re.compile(r"<.* at 0x[0-9a-f]+>|<sqlite3\.|<raftlog\.")

Changes = dict[str, tuple[str | None, str | None]]
"""The old and new value at each changed path of the state; None means absent."""

_MAX_CALLS: Final = 4
_MAX_STATEMENTS: Final = 10
"""Max statements shown per call."""
_SEARCHED_ENTRIES: Final = 500
"""The number of entries at the end of a log that are searched for calls."""
_TRACE_SECONDS: Final = 30.0
"""Seconds after which tracing is abandoned, and the message has no trace."""


class SeenCall(NamedTuple):
    """A pattern for a call after which a failure appeared. The last call in the log that matches is traced."""

    body: bytes
    is_query: bool = False
    answer: str | None = None
    """The result, formatted by `result_text`; None matches any result."""
    at: tuple[int, int] | None = None
    """The call's index and ordinal; None matches any position."""


@dataclass(slots=True)
class TracedStatement:
    """A source statement with its effects, accumulated over all iterations of a loop."""

    place: str
    """The file and line, such as `shop.py:17`."""
    source: str
    variables: dict[str, str] = field(default_factory=dict)
    changes: Changes = field(default_factory=dict)

    def __str__(self) -> str:
        items = [item for item in self.changes.items() if not item[0].endswith(LENGTH)]
        notes = [f"{name} = {value}" for name, value in self.variables.items()]
        notes += [_change_text(place, *change) for place, change in items or self.changes.items()]
        shown = "; ".join([*notes[:_SHOWN_CHANGES], *(["..."] if notes[_SHOWN_CHANGES:] else [])])
        return f"{self.place}  {self.source}" + (f"  # {shown}" if shown else "")


def last_calls(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    seen: Sequence[SeenCall],
    probes: Collection[bytes] = (),
    sessions: Mapping[int, int] = MappingProxyType({}),
) -> str:
    """Trace the calls that preceded a failure (`seen`) and related earlier calls, as text for a failure message.

    Return "" if the calls are not in the log. If `seen` is empty, trace the last call that changed the state.
    `probes` are commands that are not passed to the state machine. `sessions` maps entry indexes to session ids,
    for a log without sessions.
    """

    if seen and seen[-1].at:
        log = log[: seen[-1].at[0]]

    def describe() -> str:
        # Replay twice: first to see what each call changes, then to trace only the chosen calls.
        calls = _Replay(make, seen, probes, sessions).run(log)
        chosen = _with_writers(calls, _find(calls, seen))
        calls = _Replay(make, seen, probes, sessions, chosen).run(log) if chosen else []
        lines = [line for n in chosen for line in calls[n].lines()]
        return "\n    ".join(["\n  what the last calls did:", *lines]) if lines else ""

    return run_in_fork(describe, str, _TRACE_SECONDS) or ""


def trace_statements(machine: StateMachine, run: Callable[[], object]) -> list[TracedStatement]:
    """Call `run`, and return the statements of user code that it executes, in order of first execution."""
    tracer = _Tracer(machine)
    with traced(tracer.on_event):
        run()
    return list(tracer.statements.values())


def state_leaves(machine: StateMachine) -> Leaves:
    """Flatten a state into values by path, even with a custom snapshot format. Return {} if it cannot be read now."""
    with suppress(Exception):  # in the midst of a change
        if isinstance(machine, Machine) and (state := dict(content(machine))):
            return state
        return {
            place: text
            for name, value in access_to(machine).values().items()
            for place, text in leaves(value, name)
        }
    return {}


def changes_between(before: Leaves, after: Leaves) -> Changes:
    """Return the paths at which two flattened states differ, with both values."""
    places = (place for place in after | before if before.get(place) != after.get(place))
    return {place: (before.get(place), after.get(place)) for place in places}


class _Tracer:
    """A trace function that attributes changes of variables and state to source statements."""

    def __init__(self, machine: StateMachine) -> None:
        self.statements: dict[tuple[str, int], TracedStatement] = {}
        self._machine = machine
        self._state = state_leaves(machine)
        self._state_reads = 0
        self._running: dict[FrameType, tuple[TracedStatement, dict[str, str]]] = {}
        """For each active frame, the innermost last: its current statement, and its variables before that statement."""

    def on_event(self, frame: FrameType, event: str, about: Any) -> Any:
        """Handle a `sys.settrace` event. Lambdas and comprehensions count as part of their statement."""
        code = frame.f_code
        if not is_user_code(frame) or "<" in (code.co_name[0], code.co_filename[0]):
            return None
        if event not in ("line", "return"):
            # Reading the state would disturb a transaction that is storing its rows.
            return None if is_in_codec(frame) else self.on_event
        self._record_changes()
        variables = _variables(frame)
        if frame in self._running:
            statement, old_variables = self._running.pop(frame)
            statement.variables |= {
                name: value for name, value in variables.items() if old_variables.get(name) != value
            }
        if event == "line":
            line, source = _statements_of(code.co_filename).get(frame.f_lineno, (frame.f_lineno, ""))
            new = TracedStatement(f"{os.path.basename(code.co_filename)}:{line}", source)
            self._running[frame] = self.statements.setdefault((code.co_filename, line), new), variables
        return self.on_event

    def _record_changes(self) -> None:
        self._state_reads += 1
        if self._running and self._state_reads <= _MAX_STATE_READS and (state := state_leaves(self._machine)):
            changes = next(reversed(self._running.values()))[0].changes
            for place, (old_value, new_value) in changes_between(self._state, state).items():
                changes[place] = changes.get(place, (old_value,))[0], new_value
            self._state = state


def _variables(frame: FrameType) -> dict[str, str]:
    texts = {}
    for name, value in frame.f_locals.items():
        with suppress(Exception):  # a __repr__ of the user's
            if name != "self" and not _OPAQUE_REPR.match(text := short_repr(value)):
                texts[name] = text
    return texts


@functools.lru_cache(maxsize=32)
def _statements_of(file: str) -> dict[int, tuple[int, str]]:
    """Map each line of a file to its statement's first line and one-line source (only the header of a block)."""
    statements: dict[int, tuple[int, str]] = {}
    for node, _ in source_nodes(file):  # nested statements come later, and overwrite their parents
        if isinstance(node, ast.stmt | ast.ExceptHandler | ast.match_case):
            first = node.pattern.lineno if isinstance(node, ast.match_case) else node.lineno
            text = " ".join(ast.unparse(node).partition("\n")[0].replace("\\n", " ").split())
            last = getattr(node, "end_lineno", first)
            statements |= dict.fromkeys(range(first, last + 1), (first, truncate(text)))
    return statements


def _change_text(place: str, was: str | None, now: str | None) -> str:
    place = f"len({place.removesuffix(LENGTH)})" if place.endswith(LENGTH) else place
    if now is None:
        return f"{truncate(place)} is removed"
    return f"{truncate(place)} = {truncate(now)}" + ("" if was is None else f", was {truncate(was)}")


@dataclass(slots=True)
class _Call:
    """A command, a query or the end of a session, in a replay."""

    text: str
    body: bytes
    at: tuple[int, int] | None
    answer: str = ""
    places: Collection[str] = ()
    """The paths of the state that the call changed."""
    statements: list[TracedStatement] = field(default_factory=list)

    def matches(self, seen: SeenCall) -> bool:
        """Return whether this call matches `seen`."""
        is_answer = seen.answer in (None, self.answer) or self.answer == LONG_RESULT
        return self.body == seen.body and is_answer and seen.at in (None, self.at)

    def lines(self) -> list[str]:
        """Format the call and its statements.

        If there are too many statements, prefer those that changed the state, and then the latest.
        """
        order = sorted(range(len(self.statements)), key=lambda n: (bool(self.statements[n].changes), n))
        shown = sorted(order[-_MAX_STATEMENTS:])
        head = self.text + (f" -> {self.answer}" if self.answer else "")
        return [head, *(f"  {self.statements[n]}" for n in shown)] if shown else []


def _find(calls: Sequence[_Call], seen: Sequence[SeenCall]) -> list[int]:
    """Return the positions in `calls` of the `seen` calls, in order."""
    if not seen:
        return [n for n, call in enumerate(calls) if call.places][-1:]
    # Search backwards, each call before the previous match. The last item is a sentinel for the end of the log.
    positions = [len(calls)]
    for seen_call in reversed(seen):
        positions[:0] = [n for n in range(positions[0]) if calls[n].matches(seen_call)][-1:]
    return positions[:-1]


def _with_writers(calls: Sequence[_Call], positions: Sequence[int]) -> list[int]:
    """Add earlier commands to the calls at `positions`: all if there are few, otherwise the last related writers.

    Writers of the same keys are preferred, then writers of the same paths, then any writers.
    """
    if not positions:
        return []
    room = _MAX_CALLS - len(positions)
    earlier = [n for n in range(positions[-1]) if n not in positions and calls[n].at is not None]
    if len(earlier) > room:
        places = {place for n in positions for place in calls[n].places if not place.endswith(LENGTH)}
        keys = [f"[{text}]" for n in positions for text in _argument_texts(calls[n].body)]
        writers = [n for n in earlier if calls[n].places]
        by_key = [n for n in writers if any(key in place for place in calls[n].places for key in keys)]
        earlier = by_key or [n for n in writers if not places.isdisjoint(calls[n].places)] or writers
    return sorted([*earlier[max(0, len(earlier) - room) :], *positions])


def _argument_texts(body: bytes) -> list[str]:
    with suppress(ValueError):  # the machine takes bytes
        return [text for place, text in leaves(split_call(body)[1:]) if not place.endswith(LENGTH)]
    return []


class _Replay:
    """A replay that records the calls of a log, and runs the queries of the failure after each entry.

    Replays of one log number their calls identically.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        seen: Sequence[SeenCall],
        probes: Collection[bytes],
        sessions: Mapping[int, int],
        wanted: Collection[int] = (),
    ) -> None:
        """Prepare to trace the calls numbered in `wanted`. If it is empty, record what each call changes instead."""
        self.probes = probes
        self.sessions = sessions
        self._make = make
        self._queries = [call.body for call in seen if call.is_query]
        self._last = seen[-1].at if seen else None
        self._wanted = wanted
        self._calls: list[_Call] = []
        self._is_recording = False
        self._state: dict[str, str] | None = None

    def run(self, log: Sequence[Entry]) -> list[_Call]:
        """Apply the log, and return the calls of its last `_SEARCHED_ENTRIES` entries."""
        wrap = subclass_for(self._make(), _RecordingMachine)
        applier = applier_for(log, lambda: wrap(self._make(), self))
        with suppress(Exception):  # the state machine's exceptions are already reported
            for entry in log:
                self._is_recording = entry.index > len(log) - _SEARCHED_ENTRIES
                for body in self._queries if entry.index == 1 else ():
                    applier.query(body)
                applier.apply(entry)
                for body in self._queries if self._is_recording else ():
                    applier.query(body)
        return self._calls

    def record(self, machine: StateMachine, call: _Call, run: Callable[[], Result]) -> Result:
        """Run one call, and record its result together with its statements or changes."""
        if self._last is not None and call.at is not None and call.at > self._last:
            return PROBE_RESULT  # calls after the failure are unchecked, and unsafe to run
        if not self._is_recording:
            return run()
        outcomes: list[tuple[Result, Exception | None]] = []

        def run_call() -> None:
            outcomes.append(outcome_of(run))

        if len(self._calls) in self._wanted:
            call.statements = trace_statements(machine, run_call)
        elif self._wanted or call.at is None:
            run_call()
        else:
            state_before = state_leaves(machine) if self._state is None else self._state
            run_call()
            self._state = state_leaves(machine)
            call.places = changes_between(state_before, self._state).keys()
        [(result, error)] = outcomes
        if call.body:
            call.answer = result_text(machine, call.body, compact_result(result))
        self._calls.append(call)
        if error is not None:
            raise error
        return result


class _RecordingMachine(MachineWrapper):
    """A wrapper that passes commands, queries and ends of sessions through `_Replay.record`."""

    def __init__(self, inner: StateMachine, replay: _Replay) -> None:
        super().__init__(inner)
        self._replay = replay

    def apply(self, command: bytes, context: Context) -> Result:
        if command in self._replay.probes:
            return PROBE_RESULT
        if context.index in self._replay.sessions:
            context.session = self._replay.sessions[context.index]
        call = _Call(call_text(self.inner, command), command, (context.index, context.ordinal))
        return self._replay.record(
            self.inner, call, lambda: run_with_final_check(self.inner, self.inner.apply, command, context)
        )

    def query(self, query: bytes) -> Result:
        call = _Call(call_text(self.inner, query), query, None)
        return self._replay.record(self.inner, call, lambda: self.inner.query(query))

    def session_ended(self, session: int, context: Context) -> bool | None:
        results: list[bool | None] = []

        def run() -> Result:
            results.append(self.inner.session_ended(session, context))
            return PROBE_RESULT

        call = _Call(f"{self.inner.name}.session_ended({session})", b"", (context.index, context.ordinal))
        self._replay.record(self.inner, call, run)
        return results[0] if results else None
