"""`generate_log`: generates a log of plausible calls, guided by running each call in a fork.

`_LogBuilder` applies each entry and feeds its results into later arguments. It drops calls whose exception may be
due to unrealistic arguments, and keeps those that show a bug. `TimeGenerator` picks log times, some of them right
at a deadline such as the end of a lease.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from traceback import walk_tb
from types import FrameType
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.checks.command_log import START, CommandLog, entry_of
from raftlog.checks.detectors.host_reads import rejection_behind
from raftlog.checks.detectors.timeout import (
    CommandTimeout,
    StepCounter,
    StepLimitReached,
    TooManySteps,
    run_limited,
)
from raftlog.checks.detectors.tracing import (
    describe,
    is_sql_syntax_error,
    is_user_code,
    location_of,
    traced,
    was_raised,
)
from raftlog.checks.formatting import call_text
from raftlog.checks.generate.calls import CallGenerator, decode_call
from raftlog.checks.generate.values import MAX_CONSTANT, leaves_of
from raftlog.checks.replay import encoded_state, outcome_of, stepped_factory, users_machine
from raftlog.checks.state_access import is_unstorable
from raftlog.core.ids import Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.errors import MachineError
from raftlog.machine.result import Kind, Result
from raftlog.machine.sandbox.calls import has_read_clock
from raftlog.machine.sandbox.scope import package_of
from raftlog.machine.state_kinds import access_to, traits_of
from raftlog.machine.state_machine import ApplyStopped, Context, StateMachine
from raftlog.machine.typed_machine import Machine, method_name_in, public_methods
from raftlog.machine.values.serialization import map_deep, split_call
from raftlog.util.worker.fork import run_in_fork

_PARSERS: Final = frozenset(("loads", "match", "search", "fullmatch", "literal_eval", "split", "find"))
"""Names that indicate parsing code, which may raise anything on a generated string."""
_MAX_SAFE_LOOP_COUNT: Final = 10
"""A loop count that any correct command can handle quickly."""

_MAX_INSTRUCTIONS: Final = 30_000
"""The limit for one replay. A command that catches up with each second of a year is not worth a binary search."""

_GAPS: Final = (0, 1000, 1000, 1000, 1000, 250_000, 1_000_000)
_LONG_GAPS: Final = (60_000_000, 3_600_000_000, 86_400_000_000)
_HORIZON: Final[Micros] = 366 * 86_400_000_000

LENGTH: Final = 100
"""The number of commands in a generated log."""
REPEATED: Final = 64
"""How often each command repeats in a log with `repeats`: enough for a doubling value to overflow 64 bits."""
MAX_STEPS: Final = 10_000_000
"""Lines after which a command is interrupted as an endless loop."""
_MAX_LOOP_STEPS: Final = 20_000
"""Max lines for a call with a large number, or with unusual arguments after its method has reached a limit."""
_MAX_LOG_STEPS: Final = 30_000_000
"""Lines after which a log ends, even if it is shorter than planned."""
_LOOP_SECONDS: Final = 1.0
"""The time limit for a call with a large number, which may loop in C.

A loop in Python must reach `_MAX_LOOP_STEPS` first, even if each line writes to the state, which is slow when traced.
"""
_REPLAY_SECONDS: Final = 1.0
"""The time limit for one replay in the search for the time at which a command changes its behavior."""
_LOG_SECONDS: Final = 40.0
"""The time limit for generating a whole log."""
_OTHER_ARGUMENT_TRIES: Final = 6
"""The number of other argument sets to try when a command fails on something empty."""
_MAX_EXPIRIES: Final = 8
"""Max entries per log that are placed at an expiry: a time at which a command changes its behavior.

Finding an expiry takes about fifty replays of a command.
"""


class Coverage(msgspec.Struct):
    """Which results and errors the generated calls reached."""

    answered: dict[str, int] = {}
    """The number of successful calls, by method."""
    raised: dict[str, int] = {}
    """How often each class of errors was raised, itself or as a subclass."""
    left_out: dict[str, str] = {}
    """By method, a description of a call that was dropped because its arguments may explain its exception."""
    stopped_early: list[str] = []
    """A description of each time limit that was reached."""

    def add(self, other: Coverage) -> None:
        """Merge the coverage of another log into this object."""
        self.answered = dict(Counter(self.answered) + Counter(other.answered))
        self.raised = dict(Counter(self.raised) + Counter(other.raised))
        self.stopped_early = list(dict.fromkeys([*self.stopped_early, *other.stopped_early]))
        self.left_out = other.left_out | self.left_out

    def warnings(self, machine: type[Machine]) -> list[str]:
        """Return warnings about commands that never succeeded, errors that were never raised, and dropped calls."""
        commands = [method for method in public_methods(machine).values() if not method.call.is_query]
        never_succeeded = [method.call.where for method in commands if method.name not in self.answered]
        errors = {error.__name__ for method in commands for error in method.errors}
        never_raised = sorted(errors - traits_of(machine).implicit_errors - self.raised.keys())
        return [
            *([f"never returned a value: {', '.join(never_succeeded)}"] if never_succeeded else []),
            *([f"never raised: {', '.join(never_raised)}"] if never_raised else []),
            *(
                f"{text}: declare the error if clients can send this; such calls were left out"
                for text in self.left_out.values()
            ),
        ]


class GeneratedLog(msgspec.Struct):
    """A generated log, with its coverage and cost."""

    commands: list[bytes] = []
    times: list[Micros] = []
    queries: list[bytes] = []
    """One call of each query that has required arguments."""
    reached: Coverage = msgspec.field(default_factory=Coverage)
    endless: str = ""
    """The name of a command without arguments that did not end, or ""."""
    long_loops: list[str] = []
    """Methods that reached a limit when given a large number, which they may use as a loop count."""
    steps: int = 0
    """The cost of the log: executed lines of the user's code, plus the bytes of the state before each entry."""

    @property
    def log(self) -> CommandLog:
        """The commands with their times."""
        return CommandLog(self.commands, self.times)


def generate_log(
    machine: type[Machine], seed: str, *, repeats: bool = False, ties: bool = False
) -> GeneratedLog:
    """Generate a log. The same seed gives the same log if the state machine is deterministic.

    Calls that raise an undeclared exception are dropped, since clients may never send such arguments. A call stays
    if it has no arguments, or if its exception is a bug for any arguments.

    Args:
        repeats: generate a short log, followed by each command many times in a row.
        ties: generate a short log with many equal numbers; see `ValueGenerator`.
    """
    length = LENGTH // 4 if repeats or ties else LENGTH
    generated = run_in_fork(
        lambda: _LogBuilder(machine, seed, ties).build(length, repeats=repeats), GeneratedLog, _LOG_SECONDS
    )
    return generated or GeneratedLog(
        reached=Coverage(
            stopped_early=[
                f"a generated log was skipped, because it crashed or ran for over {_LOG_SECONDS:g} s"
            ]
        )
    )


class _LogBuilder:
    """Builds a log by applying each generated entry to a replica. Use only in a fork."""

    def __init__(self, machine: type[Machine], seed: str, ties: bool) -> None:
        self._random = Random(seed)
        self._calls = CallGenerator(machine, self._random, ties=ties)
        self._times = TimeGenerator(self._random)
        self._make = stepped_factory(machine, self._run)
        self._applier = Applier(self._make)
        self._log = GeneratedLog()
        self._errors: dict[int, Exception] = {}
        """The exceptions that the current entry's commands raised, by ordinal."""
        self._succeeded: set[bytes] = set()
        """The calls that have succeeded at least once."""
        self._timed_commands = [method for method in self._calls.commands if method.call.takes_context]
        """The commands that may depend on the time. Others are added once they have read a clock."""
        self._expiries = 0
        self._counter = StepCounter()
        self._looping: set[str] = set()
        """The methods that have reached a limit."""

    def build(self, length: int, *, repeats: bool) -> GeneratedLog:
        """Generate entries until there are `length` commands. With `repeats`, then repeat each command many times."""
        try:
            for _ in range(length):
                if len(self._log.commands) < length:
                    size = self._random.choice((1, 1, 2, 3))
                    self._add_entry([self._calls.generate() for _ in range(size)], self._times.next())
                    if (
                        self._timed_commands
                        and self._expiries < _MAX_EXPIRIES
                        and self._random.random() < 0.4
                    ):
                        self._add_entry_at_expiry()
            for method in self._calls.commands if repeats else ():
                repeated_call = self._calls.generate_call(method)
                for _ in range(REPEATED):
                    self._add_entry([repeated_call], self._times.next(jumps=False))
        except _EndOfLog:
            pass
        queries = (method for method in self._calls.queries if method.call.required)
        self._log.queries = [self._calls.generate_call(method) for method in queries]
        self._log.steps += self._counter.steps
        return self._log

    def _add_entry_at_expiry(self) -> None:
        """Find a time at which a random command changes its behavior, and add the command to the log at that time."""
        if (snapshot := self._snapshot()) is None:
            return
        body = self._calls.generate_call(self._random.choice(self._timed_commands))
        try:
            time = self._times.at_expiry(partial(self._behaviour, snapshot, body))
        except Exception:  # noqa: BLE001 - the command fails at some time, which drawn entries may show
            return
        if time is not None:
            self._expiries += 1
            neighbors = [
                self._calls.generate_call(self._random.choice(self._timed_commands)) for _ in range(4)
            ]
            self._add_entry([*neighbors[:2], body, *neighbors[2:]], time)

    def _behaviour(self, snapshot: bytes, body: bytes, time: Micros) -> object:
        """Restore a snapshot, apply one command at `time`, and return its behavior as `behaviour_of` does.

        Raises:
            CommandTimeout: the command reached a limit, for example by catching up with each second of a year.
        """
        replica = Applier(stepped_factory(type(self._machine), partial(self._run, is_brief=True)))
        replica.restore([snapshot])
        entry = entry_of([body], replica.applied.index + 1, START + time, self._machine.version)
        self._errors.clear()
        behaviour = behaviour_of(lambda: [_untyped(result) for result in replica.apply(entry)])
        if isinstance(error := self._errors.pop(0, None), CommandTimeout):
            raise error
        return behaviour

    def _add_entry(self, commands: list[bytes], time: Micros) -> None:
        """Apply an entry and add it to the log. If calls must be dropped, roll back and retry without them."""
        log, snapshot, results = self._log, self._snapshot(), list[Result]()
        log.steps += len(snapshot or b"")
        while commands:
            self._errors.clear()
            index = self._applier.applied.index + 1
            try:
                results = self._applier.apply(entry_of(commands, index, START + time, self._machine.version))
            except ApplyStopped as error:  # the check of the log reports it
                self._errors[0] = error
                break
            if snapshot is None:
                break
            # Deciding what to drop replays commands, which overwrites `_failed`, so work on a copy.
            errors, checkpoint = dict(self._errors), _Checkpoint(self._make, snapshot, time)
            dropped = [n for n in errors if self._may_drop(commands[: n + 1], errors[n], checkpoint)]
            self._errors = errors
            if not dropped:
                break
            for n in dropped:
                if isinstance(errors[n], CommandTimeout):
                    continue
                text = f"{call_text(self._machine, commands[n])} raised {describe(errors[n])}"
                log.reached.left_out.setdefault(self._machine.method_of(commands[n]), text)
            commands = [body for n, body in enumerate(commands) if n not in dropped]
            self._errors.clear()
            self._applier = Applier(self._make)
            self._applier.restore([snapshot])
        log.commands += commands
        log.times += [time] * len(commands)
        self._learn(commands, results, time)

    def _learn(self, commands: Sequence[bytes], results: Sequence[Result], time: Micros) -> None:
        """Count an entry's results, and feed them to the generators.

        Raises:
            _EndOfLog: a command showed a bug, or the log has executed too many lines.
        """
        for body, result in zip(commands, results, strict=False):
            method = self._machine.method_in(body)
            assert method is not None, "a generated call must name a method of the class"
            with suppress(ValueError):  # the result does not match its annotation
                if result.kind is Kind.OK:
                    _count(self._log.reached.answered, method.name)
                    self._succeeded.add(body)
                    self._calls.add_result(body, result)
                elif result.kind is Kind.ERROR:
                    for error in type(method.call.decode_error(result.body)).__mro__:
                        _count(self._log.reached.raised, error.__name__)
        if self._errors or self._counter.steps > _MAX_LOG_STEPS:
            raise _EndOfLog
        state = access_to(self._machine)
        self._times.add_state(state.read(state.values), START + time)

    def _snapshot(self) -> bytes | None:
        try:
            return b"".join(self._applier.write(self._applier.capture()))
        except Exception:  # noqa: BLE001 - the check of the log reports it
            return None

    @property
    def _machine(self) -> Machine:
        machine = users_machine(self._applier)
        assert isinstance(machine, Machine), f"generated calls need a `Machine` subclass, not {machine}"
        return machine

    def _run(
        self,
        machine: StateMachine,
        body: bytes,
        context: Context,
        run: Callable[[], Result],
        *,
        is_brief: bool = False,
    ) -> Result:
        """Run one command under limits that suit its arguments, and record its exception."""
        name = machine.method_of(body)
        if is_brief:  # `behaviour_of` limits the steps
            limited = partial(run_limited, run, _REPLAY_SECONDS)
        elif has_large_number(split_call(body)):
            limited = partial(self._counter.run, run, _MAX_LOOP_STEPS, _LOOP_SECONDS)
        else:
            is_suspect = name in self._looping and may_loop(decode_call(type(self._machine), body)[1])
            limited = partial(self._counter.run, run, _MAX_LOOP_STEPS if is_suspect else MAX_STEPS)
        result, error = outcome_of(limited)
        if has_read_clock(context) and isinstance(machine, Machine):
            method = machine.method_in(body)
            if method in self._calls.commands and method not in self._timed_commands:
                self._timed_commands.append(method)
        if isinstance(error, CommandTimeout) and not is_brief:
            self._looping.add(name)
        if isinstance(error, CommandTimeout) and not isinstance(error, TooManySteps):
            self._log.reached.stopped_early.append(f"{name} {error}")
        if error is not None:
            self._errors[context.ordinal] = error
            raise error
        return result

    def _may_drop(self, commands: Sequence[bytes], error: Exception, checkpoint: _Checkpoint) -> bool:
        """Return whether the last command's exception may be due to unrealistic arguments rather than a bug."""
        body = commands[-1]
        _, *arguments = split_call(body)
        if isinstance(error, CommandTimeout):  # keeping the call would make the check hang too
            if not arguments:
                self._log.endless = self._machine.method_of(body)
            elif has_large_number(arguments):
                self._log.long_loops.append(method_name_in(body))
            return not arguments or may_loop(decode_call(type(self._machine), body)[1])
        if isinstance(error, OverflowError) and any(type(argument) in (int, float) for argument in arguments):
            return True  # by compound interest at 250 percent, for example
        if not arguments or is_bug(error) or self._fails_by_quote(commands, error, checkpoint):
            return False
        if was_raised(error) and body in self._succeeded:
            return False  # the failure depends on the state, which a client cannot know
        # Rejecting an unknown key or a bad argument is acceptable only if the state is unchanged.
        if isinstance(error, LookupError) or was_raised(error):
            return checkpoint.state_after(commands[:-1]) == checkpoint.state_after(commands)
        return not (is_empty_error(error) and self._fails_always(commands, error, checkpoint))

    def _fails_by_quote(self, commands: Sequence[bytes], error: Exception, checkpoint: _Checkpoint) -> bool:
        """Return whether a name such as O'Neil breaks the last command's SQL, while ONeil does not."""
        if not is_sql_syntax_error(error) or (plain := without_quotes(commands[-1])) == commands[-1]:
            return False
        self._errors.clear()
        checkpoint.state_after([*commands[:-1], plain])
        return len(commands) - 1 not in self._errors

    def _fails_always(self, commands: Sequence[bytes], error: Exception, checkpoint: _Checkpoint) -> bool:
        """Return whether the last command fails at the same line with other arguments."""
        method = self._machine.method_in(commands[-1])
        assert method is not None, "a generated call must name a method of the class"
        for _ in range(_OTHER_ARGUMENT_TRIES):
            self._errors.clear()
            checkpoint.state_after([*commands[:-1], self._calls.generate_call(method)])
            other_error = self._errors.get(len(commands) - 1)
            if other_error is None or location_of(other_error) != location_of(error):
                return False
        return True


class _Checkpoint(NamedTuple):
    """The state before an entry, on which alternative commands can be tried."""

    make: Callable[[], StateMachine]
    snapshot: bytes
    time: Micros

    def state_after(self, commands: Sequence[bytes]) -> bytes:
        """Apply commands to a fresh copy of the state, and return the encoded result state."""
        replica = Applier(self.make)
        replica.restore([self.snapshot])
        if commands:
            version = users_machine(replica).version
            replica.apply(entry_of(commands, replica.applied.index + 1, START + self.time, version))
        return encoded_state(replica.machine)


class _EndOfLog(Exception):
    """The log already shows a bug in the class, or has executed too many lines."""


class TimeGenerator:
    """Generates non-decreasing log times, in microseconds since the start of the log.

    Some times fall just before, at or just after a deadline that is stored in the state.
    """

    def __init__(self, random: Random) -> None:
        self._random = random
        self._now: Micros = 0
        self._due: list[Micros] = []
        """Future times found in the state, such as the end of a lease."""

    def next(self, *, jumps: bool = True) -> Micros:
        """Return the time of the next entry. Without `jumps`, advance by exactly a millisecond."""
        random = self._random
        if jumps and self._due and random.random() < 0.3:
            due = random.choice(self._due)
            self._now = max(self._now, due + random.choice((-1, 0, 0, 1)))
        elif jumps and random.random() < 0.03:
            self._now += random.choice(_LONG_GAPS)
        else:
            self._now += random.choice(_GAPS) if jumps else 1000
        return self._now

    def at_expiry(self, behaviour_at: Callable[[Micros], object]) -> Micros | None:
        """Advance to the microsecond at which a behavior changes, or the one before, and return that time.

        Return None if the behavior stays the same for a year.
        """
        if (expiry := find_expiry(behaviour_at, self._now, self._now + _HORIZON)) is None:
            return None
        self._now = expiry - self._random.choice((0, 1))
        return self._now

    def add_state(self, state: Mapping[str, object], log_time: Micros) -> None:
        """Collect the future times in a state, as it is after an entry with this `log_time`."""
        start = log_time - self._now
        self._due = [
            micros - start for micros in _micros(leaves_of(state)) if 0 < micros - log_time < _HORIZON
        ]


def _micros(values: Iterable[object]) -> Iterable[Micros]:
    """Yield, in microseconds, the numbers that look like Unix times in seconds, milliseconds or microseconds."""
    for value in values:
        if isinstance(value, int | float) and value > 1e9:
            yield round(value if value > 1e14 else value * 1e3 if value > 1e11 else value * 1e6)


def find_expiry(behaviour_at: Callable[[Micros], object], now: Micros, latest: Micros) -> Micros | None:
    """Binary-search for a microsecond at which a behavior changes. Return None if it is unchanged at `latest`."""
    present = behaviour_at(now)
    if behaviour_at(latest) == present:
        return None
    while latest - now > 1:
        middle = (now + latest) // 2
        now, latest = (middle, latest) if behaviour_at(middle) == present else (now, middle)
    return latest


def behaviour_of(run: Callable[[], object]) -> object:
    """Call `run`, and return the branches that the user's code took and the outline of the result.

    `run` must call the user's code through `run_limited`, which handles the step limit.
    """
    path: list[int] = []

    def trace(frame: FrameType, event: str, about: Any) -> Any:
        if not is_user_code(frame):
            return None
        frame.f_trace_opcodes = True  # one line may have several branches
        path.append(frame.f_lasti)
        if len(path) > _MAX_INSTRUCTIONS:
            raise StepLimitReached
        return trace

    with traced(trace):
        result = run()
    return path, _outline(result)


def _outline(value: object) -> object:
    """Reduce a value to which of its parts are empty or zero.

    The full value may contain the time, and would then differ at every time.
    """
    if isinstance(value, dict):
        return _outline(list(value.values()))
    return [_outline(item) for item in value] if isinstance(value, list) else bool(value)


def is_bug(error: Exception) -> bool:
    """Return whether an exception is a bug in the class, whatever well-typed arguments caused it."""
    if rejection_behind(error) is not None:
        return True
    match error:
        case NameError() | MachineError():  # of an error that is not declared
            return True
        case OverflowError():
            return str(error).startswith("can't serialize")  # a result of more than 64 bits
        case RuntimeError():
            return "during iteration" in str(error)
        case AttributeError() | TypeError():
            frames = (frame for frame, _ in walk_tb(error.__traceback__))
            return is_unstorable(error) or all(
                _PARSERS.isdisjoint(frame.f_code.co_names)
                for frame in frames
                if package_of(frame) != "raftlog"
            )
        case _:
            return False


def is_empty_error(error: Exception) -> bool:
    """Return whether an exception suggests an empty collection, as from `max([])`, `[].pop()` or `0 / 0`."""
    text = str(error)
    return (
        isinstance(error, ZeroDivisionError | StopIteration)
        or "empty" in text
        or text == "index out of range"
    )


def without_quotes(body: bytes) -> bytes:
    """Return the call with all apostrophes removed from its strings."""
    parts = map_deep(split_call(body), lambda part: part.replace("'", "") if isinstance(part, str) else part)
    return msgspec.msgpack.encode(parts)


def may_loop(arguments: Sequence[object]) -> bool:
    """Return whether arguments include an empty or unusual value, for which even a correct command may not end."""
    return not all(arguments) or not all(
        isinstance(value, str) or (isinstance(value, int | float) and 1 <= value <= _MAX_SAFE_LOOP_COUNT)
        for value in leaves_of(arguments)
    )


def has_large_number(arguments: object) -> bool:
    """Return whether arguments include a number above `MAX_CONSTANT`, which must have come from an earlier result."""
    return any(isinstance(value, int | float) and abs(value) > MAX_CONSTANT for value in leaves_of(arguments))


def _untyped(result: Result) -> object:
    with suppress(ValueError):  # such as a dict whose keys are objects
        return msgspec.msgpack.decode(result.body)
    return result.body


def _count(counts: dict[str, int], name: str) -> None:
    counts[name] = counts.get(name, 0) + 1
