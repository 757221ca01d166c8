"""Applies a log command by command, and records each result and state hash so that replicas can be compared.

A *step* is the record of one applied command. `stepped_factory` wraps a user's state machine with a hook around
each command; all checks build on that hook. `apply_in_steps` records the steps of a whole log, which
`ReplayProcess` compares with the steps of an `Audit`.
"""

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

import msgspec
import xxhash

from raftlog.add_ons import offered
from raftlog.checks.detectors.divergence import RecordedLine, recording
from raftlog.core.entry import Entry
from raftlog.core.ids import META_GROUP, Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.guards.partial_updates import run_with_final_check
from raftlog.machine.handler import share_handlers
from raftlog.machine.optional.protocols import (
    BindsToSessions,
    KeepsTimes,
    KnowsItsShard,
    LogClock,
    ReadsLogClock,
    RepairsTimers,
)
from raftlog.machine.result import Kind, Result
from raftlog.machine.sandbox.scope import active, run_outside
from raftlog.machine.state_kinds import unwrapped_class
from raftlog.machine.state_machine import Context, StateMachine
from raftlog.machine.values.serialization import encode_result

HASHED_BYTES = 64 << 20
"""The budget of state bytes to encode for one log. The larger a state, the less often it is hashed."""
PROBE_RESULT = Result(Kind.OK, encode_result(None))
"""The result of probes: commands in the log that are not passed to the state machine."""
_REFERENCE_LOOP = 10_000
_REFERENCE_NANOS = 1_000_000
"""The processor time in which the reference computer runs an empty loop of `_REFERENCE_LOOP` iterations."""
_MAX_RESULT_BYTES = 1_000
"""The size of a result, in bytes, above which a step keeps only its hash."""

_FAULT = msgspec.msgpack.encode(Result(Kind.FAULT, b""))[:2]
"""The prefix of the encoded result of a command that raised an undeclared exception."""
CommandWrapper = Callable[[StateMachine, bytes, Context, Callable[[], Result]], Result]
"""A hook around each command. It calls its last argument to run the command, and returns the result."""


class Step(msgspec.Struct, frozen=True, array_like=True):
    """The record of one applied command: its position, result, resulting state hash and duration."""

    index: int
    ordinal: int
    body: bytes
    result: bytes
    """The encoded result, or its hash if the result is long."""
    state: int | None
    """The hash of the state after the command; None if it was not computed."""
    took: Micros = 0
    """Processor time; 0 if it was not measured."""

    def differs_from(self, other: Step) -> bool:
        """Return whether the same command on another replica had a different result or state hash."""
        return self.result != other.result or (
            self.state != other.state and None not in (self.state, other.state)
        )


class StepTrace(msgspec.Struct, frozen=True, array_like=True):
    """The recorded effects of replaying a log."""

    steps: list[Step]
    digests: list[int]
    """The digest of all results and events after each entry."""
    state: list[bytes] = []
    """The chunks of the state after the step that was selected with `wanted`."""
    lines: list[RecordedLine] = []
    """The lines that the selected step executed."""
    snapshot: bytes = b""
    """The snapshot that was requested with `snapshot_at`."""


class MachineWrapper(StateMachine):
    """The base of wrappers that observe a state machine. It delegates to `inner`; subclasses define `apply`."""

    def __init__(self, inner: StateMachine) -> None:
        self.inner = inner

    def query(self, query: bytes) -> Result:
        return self.inner.query(query)

    def session_ended(self, session: int, context: Context) -> bool | None:
        return self.inner.session_ended(session, context)

    def release_session_bindings(self, session: int, context: Context) -> bool:
        return isinstance(self.inner, BindsToSessions) and self.inner.release_session_bindings(
            session, context
        )

    def attach_log_clock(self, clock: LogClock) -> None:
        if isinstance(self.inner, ReadsLogClock):
            self.inner.attach_log_clock(clock)

    def begin_history(self, context: Context) -> None:
        self.inner.begin_history(context)

    def repair_dropped_timers(self, due_of: Callable[[str], Micros | None], context: Context) -> None:
        if isinstance(self.inner, RepairsTimers):
            self.inner.repair_dropped_timers(due_of, context)

    def adopt_shard_numbers(self, shard: int, shards: int, is_child: bool, context: Context) -> None:
        if isinstance(self.inner, KnowsItsShard):
            self.inner.adopt_shard_numbers(shard, shards, is_child, context)

    def shift_times(self, gap: Micros) -> None:
        if isinstance(self.inner, KeepsTimes):
            self.inner.shift_times(gap)

    def capture(self) -> object:
        return self.inner.capture()

    def write(self, view: Any) -> Iterator[bytes]:
        return self.inner.write(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.inner.restore(chunks, version)

    def method_of(self, body: bytes) -> str:
        return self.inner.method_of(body)


def subclass_for[W: "MachineWrapper"](machine: StateMachine, wrapper: type[W]) -> Callable[..., W]:
    """Return a subclass of `wrapper` with the class attributes of `machine`, such as its name and version."""
    attributes = ("name", "version", "checked_from", "emits")
    subclass = type(wrapper.__name__, (wrapper,), {name: getattr(machine, name) for name in attributes})
    subclass._wrapped_class = unwrapped_class(type(machine))  # type: ignore[attr-defined]
    share_handlers(type(machine), subclass)
    return subclass


class SteppedMachine(MachineWrapper):
    """A wrapper that runs each command through a `CommandWrapper`. Create it with `stepped_factory`."""

    def __init__(self, inner: StateMachine, around: CommandWrapper, probes: Collection[bytes]) -> None:
        super().__init__(inner)
        self._around = around
        self._probes = probes

    def apply(self, command: bytes, context: Context) -> Result:
        if command in self._probes:
            return PROBE_RESULT
        run = partial(run_with_final_check, self.inner, self.inner.apply, command, context)
        if (scope := active.scope) is not None:
            run = partial(scope.run, run)
        # The hook may call the user's code too, which must not shift the random values of the command.
        return run_outside(self._around, self.inner, command, context, run)


def stepped_factory(
    make: Callable[[], StateMachine], around: CommandWrapper, probes: Collection[bytes] = ()
) -> Callable[[], StateMachine]:
    """Return a factory of state machines that run each command through `around`, and skip `probes`."""
    wrap = subclass_for(make(), SteppedMachine)
    return lambda: wrap(make(), around, probes)


def applier_for(log: Sequence[Entry], make: Callable[[], StateMachine]) -> Applier:
    """Return a new applier in the group of a log. The group is part of the seed of `Context.random`."""
    kind: type[Applier] = next(iter(offered("ReplayApplier")), Applier)
    return kind(make, group=log[0].group if log else META_GROUP, checks_code=False)


def apply_with_hook(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    around: CommandWrapper,
    probes: Collection[bytes] = (),
) -> Applier:
    """Apply a log to a new state machine, running each command through `around`, and return the applier."""
    applier = applier_for(log, stepped_factory(make, around, probes))
    for entry in log:
        applier.apply(entry)
    return applier


def users_machine(applier: Applier) -> StateMachine:
    """Return the user's state machine from an applier that was built with `stepped_factory`."""
    assert isinstance(applier.machine, SteppedMachine), f"runs {applier.machine}"
    return applier.machine.inner


def outcome_of(run: Callable[[], Result]) -> tuple[Result, Exception | None]:
    """Run a command, and return its result and its exception, if any.

    The result for an exception holds only the exception's type, because messages may differ between replicas.
    """
    try:
        return run(), None
    except Exception as error:  # noqa: BLE001 - the caller raises it again, once the step is recorded
        return Result(Kind.FAULT, type(error).__name__.encode()), error


def compact_result(result: Result) -> bytes:
    """Encode a result for `Step.result`, hashing it if it is long."""
    encoded = msgspec.msgpack.encode(result)
    return encoded if len(encoded) <= _MAX_RESULT_BYTES else xxhash.xxh3_64_digest(encoded)


def is_fault(step: Step) -> bool:
    """Return whether a step's command raised an undeclared exception."""
    return step.result.startswith(_FAULT)


def state_chunks(machine: StateMachine) -> list[bytes]:
    """Return the whole state as `restore` takes it. The boundaries between the chunks may matter."""
    return list(machine.write(machine.capture()))


def encoded_state(machine: StateMachine) -> bytes:
    """Return the whole state, serialized as in a snapshot."""
    return b"".join(state_chunks(machine))


def state_hash(machine: StateMachine) -> int:
    """Return the hash that `StateHashes.hash` returns, without charging a budget."""
    return xxhash.xxh3_64_intdigest(encoded_state(machine))


class StateHashes(msgspec.Struct):
    """Hashes a state as often as `HASHED_BYTES` allows: after every command, then every second, every fourth, ..."""

    spent: int = 0
    every: int = 1
    seen: int = 0

    def due(self) -> bool:
        """Count a command, and return whether to hash the state after it."""
        self.seen += 1
        return self.seen % self.every == 0

    def hash(self, machine: StateMachine) -> int:
        """Return the hash of the current state, and charge its size to the budget."""
        state = encoded_state(machine)
        self.spent += len(state)
        if self.spent > HASHED_BYTES * (1 - 1 / (2 * self.every)):  # half of the remaining budget, each time
            self.every *= 2
        return xxhash.xxh3_64_intdigest(state)


def apply_in_steps(
    make: Callable[[], StateMachine],
    log: Sequence[Entry],
    *,
    wanted: int = -1,
    begins_with: bytes = b"",
    snapshot_at: int = -1,
    probes: Collection[bytes] = (),
) -> StepTrace:
    """Apply a log, and record the result, state hash and processor time of each command.

    On a slow computer the times are scaled down to those of the reference computer; see `_slowdown`.

    Args:
        wanted: the number of a step whose executed lines and resulting state to record. Disables state hashes.
        begins_with: a snapshot to restore first; only the entries after it are applied.
        snapshot_at: the index after which to take a snapshot.
        probes: commands that are not passed to the state machine.
    """
    steps: list[Step] = []
    digests: list[int] = []
    state, lines = list[bytes](), list[RecordedLine]()
    hashes, slowdown = StateHashes(), _slowdown()

    def around(machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]) -> Result:
        nonlocal state
        began = time.process_time_ns()
        with recording(lines) if len(steps) == wanted else nullcontext():
            result, error = outcome_of(run)
        took = int((time.process_time_ns() - began) / 1_000 / slowdown)
        hashed = hashes.hash(machine) if wanted < 0 and hashes.due() else None
        if len(steps) == wanted:
            state = state_chunks(machine)
        steps.append(Step(context.index, context.ordinal, body, compact_result(result), hashed, took))
        if error is not None:
            raise error
        return result

    applier = applier_for(log, stepped_factory(make, around, probes))
    if begins_with:
        applier.restore([begins_with])
    snapshot = b""
    for entry in log[applier.applied.index :]:
        applier.apply(entry)
        digests.append(applier.digest)
        if entry.index == snapshot_at:
            snapshot = b"".join(applier.write(applier.capture()))
    return StepTrace(steps, digests, state, lines, snapshot)


def _slowdown() -> float:
    """Return how many times slower than the reference this computer runs Python; 1 if it is not slower."""
    times = []
    for _ in range(3):
        began = time.process_time_ns()
        for _ in range(_REFERENCE_LOOP):
            pass
        times.append(time.process_time_ns() - began)
    return max(1.0, min(times) / _REFERENCE_NANOS)
