"""Finds integer arguments above 2**53 that a command turns into a float and back, which loses their last digits.

`int(amount / 3)` is right for all smaller numbers, so it is reported only for a call that has such an argument.
"""

import builtins
import math
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import FrameType
from typing import Any, Final

import msgspec

from raftlog.checks.audit import Defect
from raftlog.checks.command_log import CommandLog
from raftlog.checks.detectors.divergence import Place
from raftlog.checks.detectors.timeout import CommandTimeout, StepCounter, TooManySteps
from raftlog.checks.detectors.tracing import is_user_code
from raftlog.checks.formatting import call_text
from raftlog.checks.replay import stepped_factory
from raftlog.machine.applying.applier import Applier
from raftlog.machine.result import Result
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import split_call
from raftlog.util.worker.fork import run_in_fork

MAX_EXACT_INT: Final = 2**53
"""The limit up to which a float represents every integer exactly."""
_MAX_STEPS: Final = 1_000_000
"""Lines after which a command and the rest of its log are skipped: a huge argument may be a loop count."""
_CALL_SECONDS: Final = 2.0
_LOG_SECONDS: Final = 20.0


class _Conversion(msgspec.Struct, frozen=True, array_like=True):
    """A command's conversion of a float above `MAX_EXACT_INT` to an integer."""

    index: int
    ordinal: int
    body: bytes
    place: Place
    value: float


def find_rounding(
    machine: type[StateMachine], log: CommandLog, on_stop: Callable[[str], None] = lambda reason: None
) -> Defect | None:
    """Return a defect for the first command that loses digits of an integer argument through a float, or None.

    `on_stop` is called for each time limit that is reached.
    """
    if not issubclass(machine, Machine):
        return None
    lowered = [_lowered_call(body) if machine.method_in(body) else body for body in log.commands]
    if lowered == list(log.commands) or not (conversions := _conversions(machine, log, on_stop)):
        return None
    # Replay with smaller arguments: a float that changes with them was computed from an argument.
    lowered_conversions = _conversions(machine, CommandLog(lowered, log.times), on_stop)
    for original, variant in zip(conversions, lowered_conversions, strict=False):
        if (original.index, original.ordinal, original.place) != (
            variant.index,
            variant.ordinal,
            variant.place,
        ):
            return None
        if original.value != variant.value:  # a constant or a random number is equal in both replays
            return Defect(
                "rounding",
                f"{call_text(machine(), original.body)} ({log.place(original.index, original.ordinal)})"
                f" loses digits: {original.place}"
                f" makes an integer of the float {original.value!r}, and above 2**53 a float cannot hold every integer:"
                " compute with integers, as in amount * 97 // 100, or with Fraction",
            )
    return None


def _lowered_call(body: bytes) -> bytes:
    """Return the call with each integer above `MAX_EXACT_INT` reduced by a thousandth."""

    def lowered(value: Any) -> Any:
        if isinstance(value, list):
            return [lowered(item) for item in value]
        if isinstance(value, dict):
            return {lowered(key): lowered(item) for key, item in value.items()}
        return value - value // 1000 if isinstance(value, int) and abs(value) > MAX_EXACT_INT else value

    with suppress(ValueError, RecursionError):  # the body is not an encoded call
        name, *arguments = split_call(body)
        if (lowered_arguments := lowered(arguments)) != arguments:
            return msgspec.msgpack.encode([name, *lowered_arguments])
    return body


def _conversions(
    machine: type[Machine], log: CommandLog, on_stop: Callable[[str], None]
) -> Sequence[_Conversion]:
    """Replay a log in a fork, and return its conversions of huge floats to integers."""
    replayed = run_in_fork(lambda: _Replay().run(machine, log), tuple[list[_Conversion], str], _LOG_SECONDS)
    conversions, stop_reason = replayed or (
        [],
        f"the search for lost digits crashed or ran for over {_LOG_SECONDS:g} s",
    )
    if stop_reason:
        on_stop(stop_reason)
    return conversions


class _Replay:
    """A replay with `int`, `round`, `floor`, `ceil` and `trunc` patched to record conversions.

    Use only in a fork, because the patches are not undone.
    """

    def __init__(self) -> None:
        self._conversions: list[_Conversion] = []
        self._command = 0, 0, b""
        self._is_aborted = False
        self._stop_reason = ""
        self._in_math = {name: self._recording(getattr(math, name)) for name in ("floor", "ceil", "trunc")}
        self._in_builtins = {"int": self._recording_int(), "round": self._recording(builtins.round)}

    def run(self, machine: type[Machine], log: CommandLog) -> tuple[list[_Conversion], str]:
        """Apply the log. Return the conversions, and a description of the time limit that was reached, if any.

        Exceptions are ignored, because huge arguments often overflow.
        """
        vars(math).update(self._in_math)
        with suppress(Exception):
            replica = Applier(stepped_factory(machine, self._run_command))
            for entry in log.entries(machine.version):
                replica.apply(entry)
                if self._is_aborted:
                    break
        return self._conversions, self._stop_reason

    def _run_command(
        self, machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]
    ) -> Result:
        self._command = context.index, context.ordinal, body
        try:
            return StepCounter(self._on_call).run(run, _MAX_STEPS, _CALL_SECONDS)
        except CommandTimeout as error:
            if not isinstance(error, TooManySteps):
                self._stop_reason = f"{machine.method_of(body)} {error}"
            self._is_aborted = True
            raise

    def _on_call(self, frame: FrameType) -> None:
        """Install the recording functions in the globals of a user's function."""
        names = frame.f_globals
        for name, function in self._in_builtins.items():
            names.setdefault(name, function)
        for name, function in self._in_math.items():  # `from math import floor`
            if getattr(names.get(name), "__module__", "") == "math":
                names[name] = function

    def _recording(self, convert: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a conversion function so that it records huge floats that user code passes to it."""

        def noting(*arguments: Any, **named: Any) -> Any:
            result, frame = convert(*arguments, **named), sys._getframe(1)
            is_float = arguments and isinstance(arguments[0], float)
            if is_float and isinstance(result, int) and abs(result) > MAX_EXACT_INT and is_user_code(frame):
                place = Place(frame.f_code.co_qualname, frame.f_code.co_filename, frame.f_lineno)
                self._conversions.append(_Conversion(*self._command, place, arguments[0]))
            return result

        return noting

    def _recording_int(self) -> type:
        """Return a recording replacement for `int`: a class, so that `isinstance` and `int.from_bytes` still work."""
        methods = {
            "__call__": staticmethod(self._recording(int)),
            "__instancecheck__": lambda cls, value: isinstance(value, int),
        }
        recording_int: type = type("NotingType", (type,), methods)("int", (int,), {})
        return recording_int
