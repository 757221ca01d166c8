"""`Sandbox`, which runs the commands and direct calls of a user's class, and the scopes of commands."""

import os
import sys
import uuid
from collections.abc import Callable
from functools import cache, partial
from hashlib import shake_256
from random import Random
from types import FrameType
from typing import Any, Final, TypeVar

from raftlog.core.ids import Micros
from raftlog.core.versions import SANDBOXES_COMMANDS
from raftlog.machine.code.fingerprint import always_imported
from raftlog.machine.optional.protocols import KeepsFiles, LogClock
from raftlog.machine.sandbox.installation import install
from raftlog.machine.sandbox.model_clocks import redirect_model_clocks
from raftlog.machine.sandbox.queries import QueryScope
from raftlog.machine.sandbox.scope import (
    WRITE_FILE,
    Outside,
    Scope,
    Source,
    SourceKind,
    active,
    find_caller,
    is_users,
    package_of,
)
from raftlog.machine.sandbox.sets import order_copies, order_unpacking
from raftlog.machine.state_machine import Context
from raftlog.machine.tracking.undo_log import running
from raftlog.machine.values.nodes import SET_TYPES
from raftlog.machine.values.serialization import contains

R = TypeVar("R")

MAX_CLOCK_READS: Final = 1_000_000
"""The number of times that a command may read a clock. A loop that waits for the clock fails after that."""
_WAIT_ADVICE: Final = (
    "the clock stands still during a command. Read it once before a loop, and set a timer with context.call_after "
    "instead of waiting"
)
_EFFECT_ADVICE: Final = (
    "because every node would do that, and again in each replay. Pass outside data as an argument, and cause effects "
    "in a handler of events (`raftlog docs events#side-effects`)"
)


class OutsideEffect(RuntimeError):
    """A command has tried to reach outside its state. The message names the line and the remedy."""


class Sandbox:
    """Runs the code of one class, so that equal logs give equal states."""

    def __init__(self, user_modules: frozenset[str], *, keeps_files: bool) -> None:
        install()
        self.user_modules = user_modules
        self.user_packages = {module.partition(".")[0] for module in user_modules} | {"__main__", "raftlog"}
        self.keeps_files = keeps_files
        """Whether the class stores its state in files of its own."""

    def run_commands(self, context: Context, work: Callable[..., R], /, *args: Any) -> R:
        """Run commands or hooks. Their clocks and random values follow the position that `context` has at the time."""
        scope = _Commands(self, context)
        try:
            return scope.run(work, *args)
        finally:
            scope._frame = None  # it is part of a cycle

    def run_plain(
        self, context: Context | None, work: Callable[[], R], *, is_query: bool, now: Micros = 0
    ) -> R:
        """Run a direct call on a plain instance. Its clocks are real, unless `context` or else `now` has a time."""
        if isinstance(active.scope, _Commands | QueryScope):  # part of another call
            return work()
        if is_query:
            return QueryScope(self.user_modules, partial(LogClock, now, now) if now else None).run(work)
        return _PlainCommand(self, context or (Context(log_time=now) if now else None)).run(work)


@cache
def sandbox_of(machine: type) -> Sandbox | None:
    """Return the sandbox of a class, or None if all of its code is raftlog's."""
    classes: list[Any] = [machine]
    while (predecessor := getattr(classes[-1], "_predecessor", None)) is not None:
        classes.append(predecessor)
    modules = {base.__module__ for cls in classes for base in cls.__mro__}
    not_users = ("raftlog", "statemachines", "builtins", "abc", "typing")
    users = frozenset(module for module in modules if module.partition(".")[0] not in not_users)
    keeps_files = issubclass(machine, KeepsFiles) and machine.use_scratch_folder.__module__ in users
    if not users:
        return None
    redirect_model_clocks(
        value for module in always_imported(machine) for value in list(vars(module).values())
    )
    if any(map(_stores_sets, classes)):
        install()  # it looks for built-in functions, so it must be the first to redirect one
        order_copies()
        for module, source in always_imported(machine).items():
            order_unpacking(module, source)
    return Sandbox(users, keeps_files=keeps_files)


def _stores_sets(machine: Any) -> bool:
    plan = getattr(machine, "_raftlog_plan", None)
    return plan is not None and any(contains(hint, SET_TYPES) for hint in plan.saved_types.values())


def in_sandbox[R](machine: type, context: Context, work: Callable[..., R], /, *args: Any) -> R:
    """Run work that all replicas of a class run at the position of this context."""
    if (sandbox := sandbox_of(machine)) is None or context.level < SANDBOXES_COMMANDS:
        return work(*args)
    return sandbox.run_commands(context, work, *args)


def has_read_clock(context: Context) -> bool:
    """Return whether the command at the position of this context has read a clock."""
    progress: _Progress | None = context._progress
    return progress is not None and progress.identity == context.identity and progress.reads > 0


class _Progress:
    """What one command has drawn and read so far."""

    __slots__ = ("counts", "generators", "identity", "memo", "reads", "reads_at_wait", "seeded")

    def __init__(self, identity: int) -> None:
        self.identity = identity
        self.reads = self.reads_at_wait = 0
        self.counts: dict[str, int] = {}
        """The number of draws from each stream."""
        self.generators: dict[str, Random] = {}
        self.seeded: Random | None = None
        """The generator of all streams, once the command has called `random.seed`."""
        self.memo: dict[str, Any] = {}


class _Commands(Scope, Outside):
    """The scope of commands.

    Each library draws from a stream of its own. So a library that draws only while its cache is cold does not shift the
    values that other code gets. States store these values, so no release may change how they are derived.
    """

    orders_sets = True
    _source: Source
    """The function that is being called."""
    _frame: FrameType | None = None
    """The frame that calls `_source`."""
    _stream: str
    """The package of the library that calls `_source`, or "" for the user's code."""

    def __init__(self, sandbox: Sandbox, context: Context) -> None:
        self._sandbox = sandbox
        self._context = context
        self.may_change_files = sandbox.keeps_files

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        if frame is self._frame and source is self._source:  # a loop
            return self
        if (caller := find_caller(frame, self._sandbox.user_modules, source)) is None:
            return None
        self._frame = frame
        package = package_of(caller)
        self._source, self._stream = source, "" if package in self._sandbox.user_packages else package
        return self

    @property
    def _progress(self) -> _Progress:
        context = self._context
        progress: _Progress | None = context._progress
        if progress is None or progress.identity != context.identity:
            progress = context._progress = _Progress(context.identity)
        return progress

    def wall_ns(self) -> int | None:
        self._count_read()
        return self._context.log_time * 1000

    def monotonic_ns(self) -> int | None:
        self._count_read()
        return self._context.monotonic * 1000

    def _count_read(self) -> None:
        (progress := self._progress).reads += 1
        if progress.reads > MAX_CLOCK_READS:
            self._reject(f"reads the clock over {MAX_CLOCK_READS:,} times with {{call}}: {_WAIT_ADVICE}")

    def before_wait(self) -> None:
        progress = self._progress
        if 0 < progress.reads_at_wait < progress.reads:
            self._reject(f"waits for the clock with {{call}}: {_WAIT_ADVICE}")
        progress.reads_at_wait = progress.reads

    def random_bytes(self, size: int) -> bytes | None:
        context, counts, stream = self._context, self._progress.counts, self._stream
        if context._requires_secret and not context._secret:
            self._reject("uses {call} before a leader has logged a secret for random values: try again")
        count = counts[stream] = counts.get(stream, 0) + 1
        place = b"%d %d %d %d %d " % (context.group, context.index, context.ordinal, context.log_time, count)
        return shake_256(b"%b%b %b" % (place, stream.encode(), context._secret)).digest(size)

    def generator(self, *, is_seeded: bool = False) -> Random | None:
        progress = self._progress
        if (generator := progress.seeded or progress.generators.get(self._stream)) is None:
            generator = progress.generators[self._stream] = Random(
                int.from_bytes(self.random_bytes(32) or b"")
            )
        if is_seeded:
            progress.seeded = generator
        return generator

    def memo(self) -> dict[str, Any] | None:
        return self._progress.memo

    def rank(self) -> int:
        return self._context.log_time % 1000 << 12 | min(self._context.ordinal, 0xFFF)

    def before_effect(self, action: str) -> None:
        if not (self.may_change_files and action == WRITE_FILE):
            self._reject(f"uses {{call}}: a command must not {action}, {_EFFECT_ADVICE}")

    def _reject(self, text: str) -> None:
        """Raise `OutsideEffect`. In the text, `{call}` stands for the function that the user's code has called."""
        modules, call = self._sandbox.user_modules, f"{self._source}()".replace(".__init__", ".socket")
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            module, is_generated = (
                str(frame.f_globals.get("__name__")),
                frame.f_code.co_filename == "<string>",
            )
            if is_users(frame, modules) and not is_generated:
                break
            if not is_generated and (package_of(frame) != "raftlog" or module.startswith("raftlog.client")):
                call = f"{module.partition('._')[0]}.{frame.f_code.co_qualname.removesuffix('.__init__')}()"
            frame = frame.f_back
        place = "a command"
        if frame is not None:
            code = frame.f_code
            place = f"{code.co_qualname} ({os.path.basename(code.co_filename)}, line {frame.f_lineno})"
        error = OutsideEffect(f"{place} {text.replace('{call}', call.removeprefix('io.'))}")
        if running.state is not None:
            running.state.vetoes.append(partial(_raise_if_swallowed, error, modules))
        raise error


def _raise_if_swallowed(error: OutsideEffect, user_modules: frozenset[str]) -> None:
    """Fail a command whose own code has caught a rejection. A library may catch one while it probes its host."""
    if error.__traceback__ is not None and is_users(error.__traceback__.tb_frame, user_modules):
        raise error


class _PlainCommand(_Commands):
    def __init__(self, sandbox: Sandbox, context: Context | None) -> None:
        times = {} if context is None else {"log_time": context.log_time, "left_out": context.left_out}
        super().__init__(sandbox, Context(**times))  # type: ignore[arg-type]

    def outside_for(self, source: Source, frame: FrameType) -> Outside | None:
        uses_given_time = source.owner is uuid and self._context.log_time
        is_real = source.kind is SourceKind.RANDOMNESS and not uses_given_time
        return None if is_real else super().outside_for(source, frame)

    def wall_ns(self) -> int | None:
        return super().wall_ns() or None

    def monotonic_ns(self) -> int | None:
        now = super().monotonic_ns()
        return now if self._context.log_time else None
