"""Shows, statement by statement, the calls that led to a broken invariant, a failed assertion or an exception.

These are the calls after which it showed, and the earlier ones that wrote what they used.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, NamedTuple

from raftlog.core.entry import Entry
from raftlog.machine.applying.applier import Applier
from raftlog.machine.checking.effects import EffectDetector
from raftlog.machine.checking.statement_trace import (
    TracedStatement,
    changes_between,
    state_leaves,
    trace_statements,
)
from raftlog.machine.checking.steps import PROBE_RESULT, kept_result, outcome_of
from raftlog.machine.checking.text import LONG_RESULT, call_text, result_text
from raftlog.machine.checking.wrapper import MachineWrapper, subclass_for
from raftlog.machine.contract import Context, StateMachine
from raftlog.machine.result import Result
from raftlog.machine.upgrades.leaves import LENGTH, leaves
from raftlog.machine.wire import split_call
from raftlog.worker.fork import run_in_fork

_MOST_CALLS: Final = 4
_MOST_STATEMENTS: Final = 10
"""Of one call."""
_SEARCHED: Final = 500
"""Entries at the end of a log in which calls are looked for."""
_LONGEST: Final = 30.0
"""Seconds after which the message does without."""


class SeenCall(NamedTuple):
    """A call after which the failure showed. It is the last one in the log that fits."""

    body: bytes
    is_query: bool = False
    answer: str | None = None
    """As `result_text` has it; None: any."""
    at: tuple[int, int] | None = None
    """Its index and ordinal; None: any."""


def last_calls(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    seen: Sequence[SeenCall],
    probes: Collection[bytes] = (),
    sessions: Mapping[int, int] = MappingProxyType({}),
) -> str:
    """A part of a message; empty if the calls are not in the log. None seen: the last that changed the state.

    `probes`: see `Audit`. `sessions`: by index, those of commands in a log that has none.
    """

    if seen and seen[-1].at:
        log = log[: seen[-1].at[0]]

    def describe() -> str:
        calls = _Replay(make, seen, probes, sessions).run(log)
        chosen = _with_writers(calls, _find(calls, seen))
        calls = _Replay(make, seen, probes, sessions, chosen).run(log) if chosen else []
        lines = [line for n in chosen for line in calls[n].lines()]
        return "\n    ".join(["\n  what the last calls did:", *lines]) if lines else ""

    return run_in_fork(describe, str, _LONGEST) or ""


@dataclass(slots=True)
class _Call:
    """A command, a query or the end of a session, in a replay."""

    text: str
    body: bytes
    at: tuple[int, int] | None
    answer: str = ""
    places: Collection[str] = ()
    """What it changed."""
    statements: list[TracedStatement] = field(default_factory=list)

    def is_the(self, seen: SeenCall) -> bool:
        """Whether it may be that one."""
        is_answer = seen.answer in (None, self.answer) or self.answer == LONG_RESULT
        return self.body == seen.body and is_answer and seen.at in (None, self.at)

    def lines(self) -> list[str]:
        """The call and its statements: of many, those that changed the state, and the last ones."""
        order = sorted(range(len(self.statements)), key=lambda n: (bool(self.statements[n].changes), n))
        kept = sorted(order[-_MOST_STATEMENTS:])
        head = self.text + (f" -> {self.answer}" if self.answer else "")
        return [head, *(f"  {self.statements[n]}" for n in kept)] if kept else []


def _find(calls: Sequence[_Call], seen: Sequence[SeenCall]) -> list[int]:
    """The numbers of the calls that were seen, in their order."""
    if not seen:
        return [n for n, call in enumerate(calls) if call.places][-1:]
    found = [len(calls)]
    for each in reversed(seen):
        found[:0] = [n for n in range(found[0]) if calls[n].is_the(each)][-1:]
    return found[:-1]


def _with_writers(calls: Sequence[_Call], found: Sequence[int]) -> list[int]:
    """Add all earlier commands if they are few, or else the last that wrote the same places or keys, or anything."""
    if not found:
        return []
    room = _MOST_CALLS - len(found)
    earlier = [n for n in range(found[-1]) if n not in found and calls[n].at is not None]
    if len(earlier) > room:
        places = {place for n in found for place in calls[n].places if not place.endswith(LENGTH)}
        keys = [f"[{text}]" for n in found for text in _argument_texts(calls[n].body)]
        writers = [n for n in earlier if calls[n].places]
        by_key = [n for n in writers if any(key in place for place in calls[n].places for key in keys)]
        earlier = by_key or [n for n in writers if not places.isdisjoint(calls[n].places)] or writers
    return sorted([*earlier[max(0, len(earlier) - room) :], *found])


def _argument_texts(body: bytes) -> list[str]:
    with suppress(ValueError):  # the machine takes bytes
        return [text for place, text in leaves(split_call(body)[1:]) if not place.endswith(LENGTH)]
    return []


class _Replay:
    """Applies a log, and asks the queries that were seen after each entry. Equal logs number their calls alike."""

    def __init__(
        self,
        make: Callable[[], StateMachine],
        seen: Sequence[SeenCall],
        probes: Collection[bytes],
        sessions: Mapping[int, int],
        wanted: Collection[int] = (),
    ) -> None:
        """`wanted`: the numbers of the calls whose statements are traced. Without any, what each changes is noted."""
        self.probes = probes
        self.sessions = sessions
        self._make = make
        self._queries = [each.body for each in seen if each.is_query]
        self._last = seen[-1].at if seen else None
        self._wanted = wanted
        self._calls: list[_Call] = []
        self._is_recording = False
        self._state: dict[str, str] | None = None

    def run(self, log: Sequence[Entry]) -> list[_Call]:
        """The calls of the last entries."""
        wrap = subclass_for(self._make(), _Recorded)
        applier = Applier(lambda: wrap(self._make(), self))
        with suppress(Exception):  # what a machine raises has been reported
            for entry in log:
                self._is_recording = entry.index > len(log) - _SEARCHED
                for body in self._queries if entry.index == 1 else ():
                    applier.query(body)
                applier.apply(entry)
                for body in self._queries if self._is_recording else ():
                    applier.query(body)
        return self._calls

    def record(self, machine: StateMachine, call: _Call, run: Callable[[], Result]) -> Result:
        """Run a call of the machine."""
        if self._last is not None and call.at is not None and call.at > self._last:
            return PROBE_RESULT  # no check has seen it, and it may do anything
        if not self._is_recording:
            return run()
        outcomes: list[tuple[Result, Exception | None]] = []

        def run_sealed() -> None:
            outcomes.append(outcome_of(lambda: EffectDetector().run(run)))

        if len(self._calls) in self._wanted:
            call.statements = trace_statements(machine, run_sealed)
        elif self._wanted or call.at is None:
            run_sealed()
        else:
            before = state_leaves(machine) if self._state is None else self._state
            run_sealed()
            self._state = state_leaves(machine)
            call.places = changes_between(before, self._state).keys()
        [(result, failed)] = outcomes
        if call.body:
            call.answer = result_text(machine, call.body, kept_result(result))
        self._calls.append(call)
        if failed is not None:
            raise failed
        return result


class _Recorded(MachineWrapper):
    def __init__(self, inner: StateMachine, replay: _Replay) -> None:
        super().__init__(inner)
        self._replay = replay

    def apply(self, command: bytes, context: Context) -> Result:
        """See `StateMachine.apply`."""
        if command in self._replay.probes:
            return PROBE_RESULT
        if context.index in self._replay.sessions:
            context.session = self._replay.sessions[context.index]
        call = _Call(call_text(self.inner, command), command, (context.index, context.ordinal))
        return self._replay.record(self.inner, call, lambda: self.inner.apply(command, context))

    def query(self, query: bytes) -> Result:
        """See `StateMachine.query`."""
        call = _Call(call_text(self.inner, query), query, None)
        return self._replay.record(self.inner, call, lambda: self.inner.query(query))

    def session_ended(self, session: int, context: Context) -> bool | None:
        """See `StateMachine.session_ended`."""
        answers: list[bool | None] = []

        def run() -> Result:
            answers.append(self.inner.session_ended(session, context))
            return PROBE_RESULT

        call = _Call(f"{self.inner.name}.session_ended({session})", b"", (context.index, context.ordinal))
        self._replay.record(self.inner, call, run)
        return answers[0] if answers else None
