"""Replays one archived command in Python's debugger."""

import inspect
import pdb
import sys
from types import CodeType, FrameType
from typing import Any

import msgspec

from raftlog.core.entry import Command
from raftlog.machine.event import Position
from raftlog.machine.result import Result
from raftlog.machine.state_machine import MACHINE, TIMERS, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import split_call
from raftlog.recovery.archive.reading.past import Past


class _Debugger(pdb.Pdb):
    """A debugger whose `quit` lets the command finish, since an exception would count as the state machine's fault."""

    has_quit = False

    def set_quit(self) -> None:
        self.has_quit = True
        self.clear_all_breaks()
        self.set_continue()


def debug_next(past: Past[Any], command: Command) -> Result | None:
    """Replay the next command in pdb, stopping at the start of its method.

    Return the command's result, or None if the user quit.
    """
    code, debugger = _code_of(past.state, command), _Debugger()
    debugger.reset()

    def follow(frame: FrameType, event: str, argument: object) -> Any:
        debugger.trace_dispatch(frame, event, argument)
        if event == "return":  # no user code runs after the return
            sys.settrace(None)
        return follow

    def wait_for_method(frame: FrameType, event: str, argument: object) -> Any:
        if frame.f_code is not code:
            return None
        debugger.botframe = frame  # the displayed stack begins at this frame
        sys.settrace(debugger.trace_dispatch)
        return follow

    previous_trace, position = sys.gettrace(), past.position
    sys.settrace(wait_for_method)
    try:
        [step] = past.steps(Position(position.index, position.ordinal + 1))
    finally:
        sys.settrace(previous_trace)
    return None if debugger.has_quit else step.results[position.ordinal]


def _code_of(machine: StateMachine, command: Command) -> CodeType:
    body = command.body
    if command.machine == TIMERS:  # a timer command's last item names the method to run
        body = msgspec.msgpack.encode(split_call(body)[-1:])
    method = (
        machine.method_in(body)
        if isinstance(machine, Machine) and command.machine in (MACHINE, TIMERS)
        else None
    )
    code: CodeType = inspect.unwrap(type(machine).apply if method is None else method.function).__code__
    return code
