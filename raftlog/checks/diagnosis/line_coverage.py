"""Replays a log up to one command, and finds the lines of user code that the command executes.

`lint` then searches those lines for causes of nondeterminism.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from types import CodeType, FrameType
from typing import Any

from raftlog.checks.detectors.tracing import is_user_code, traced
from raftlog.checks.replay import applier_for, apply_with_hook, outcome_of, stepped_factory
from raftlog.core.entry import Entry
from raftlog.machine.result import Result
from raftlog.machine.state_machine import ApplyStopped, Context, StateMachine

Lines = dict[str, set[int]]
"""Line numbers by file."""


def executed_lines(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    index: int | None,
    ordinal: int | None,
    probes: Collection[bytes],
) -> Lines:
    """Return the lines that the state machine's constructor and the command at `index` and `ordinal` execute.

    With `ordinal` None, cover all commands and ends of sessions in the entry; with `index` None too, in all entries.
    """
    lines: Lines = defaultdict(set)

    def around(machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]) -> Result:
        if (context.index, context.ordinal) != (index, ordinal):
            return run()
        with _tracing(lines):
            return run()

    with _tracing(lines):
        make()
    replica = applier_for(log, stepped_factory(make, around, probes))
    with suppress(Exception):  # the audit reports the state machine's exceptions
        for entry in log[:index]:
            is_wanted = ordinal is None and index in (None, entry.index)
            with _tracing(lines) if is_wanted else nullcontext():
                replica.apply(entry)
    return lines


Observer = Callable[[Callable[[], object]], str]
"""A function that runs its argument and returns a description of what it observed."""


def observe_command(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    index: int,
    ordinal: int,
    probes: Collection[bytes],
    observe: Observer,
) -> str:
    """Replay a log, run one command under `observe`, and return the observation; "" if the command was not reached."""
    observations: list[str] = []

    def around(machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]) -> Result:
        if (context.index, context.ordinal) != (index, ordinal):
            return run()
        outcomes: list[tuple[Result, Exception | None]] = []
        observations.append(observe(lambda: outcomes.append(outcome_of(run))))
        result, error = outcomes[0]
        if error is not None:
            raise error
        return result

    with suppress(ApplyStopped):  # the state machine is not deterministic
        apply_with_hook(make, log[:index], around, probes)
    return "".join(observations)


def called_names(run: Callable[[], object]) -> set[str]:
    """Call `run`, and return the names of the user functions that ran and all names that those functions mention."""
    code_objects: dict[int, CodeType] = {}

    def note(frame: FrameType, event: str, about: Any) -> None:
        if event == "call" and id(frame.f_code) not in code_objects and is_user_code(frame):
            code_objects[id(frame.f_code)] = frame.f_code

    previous_hook = sys.getprofile()
    sys.setprofile(note)
    try:
        run()
    finally:
        sys.setprofile(previous_hook)
    return {name for code in code_objects.values() for name in (code.co_name, *code.co_names)}


@contextmanager
def _tracing(lines: Lines) -> Iterator[None]:
    def trace(frame: FrameType, event: str, about: Any) -> Any:
        if not is_user_code(frame):
            return None
        lines[frame.f_code.co_filename].add(frame.f_lineno)
        return trace

    with traced(trace):
        yield
