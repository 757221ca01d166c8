"""`check_machine`: tests a state machine for determinism by running the same commands on several replicas.

The commands come from the test, or are generated from the methods' annotations (`check_generated`). `Replicas` runs
the individual checks.
"""

import warnings
from collections.abc import Sequence
from math import inf
from random import Random
from typing import Final

from raftlog.add_ons import offered
from raftlog.checks.audit import Defect
from raftlog.checks.command_log import CommandLog
from raftlog.checks.debugging import debug_session, show_output
from raftlog.checks.detectors.timeout import TIMEOUT_SECONDS, warn_stopped_early
from raftlog.checks.generate.calls import CallGenerator
from raftlog.checks.generate.logs import LENGTH, MAX_STEPS, GeneratedLog, generate_log
from raftlog.checks.generate.values import CannotGenerate
from raftlog.checks.replicas import Invariant, Replicas
from raftlog.checks.state_growth import find_growing_sort
from raftlog.checks.subprocess_replay import CannotImport
from raftlog.core.ids import Micros
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.util.units import Duration, to_seconds

SLOW: Final[Micros] = 1_000_000
"""The processor time from which a command causes a `SlowCommandWarning`."""

MAX_UNSHRUNK_COMMANDS: Final = 4
"""A failing list of commands is shrunk only if it is longer than this."""
DEFAULT_SEEDS: Final = tuple("abcdef")
"""The seeds of the logs that are generated when a test gives no commands."""
MAX_GENERATED_STEPS: Final = 5_000_000
"""The cost (`GeneratedLog.steps`) after which the remaining logs are skipped. Each log is replayed about ten times."""


class CheckFailed(AssertionError):
    """`check_machine` or `check_upgrade` found a bug in a state machine."""


class SlowCommandWarning(UserWarning):
    """A command computes for so long that it would delay all other requests of a cluster."""


def check_machine(
    machine: type[StateMachine],
    commands: Sequence[bytes] | None = None,
    *,
    queries: Sequence[bytes] = (),
    faults: bool = False,
    hash_seeds: Sequence[int] | None = None,
    invariant: Invariant | None = None,
    times: Sequence[int] = (),
    slow: Duration | None = None,
) -> None:
    """Check that a state machine is deterministic, by running commands on several replicas and comparing them.

    The checks are:

    - No command tries to use the network, start a process or thread, or change a file.
    - No command reads the environment, the locale, or a name or id of its host or process. No command depends on a
      value that its module read from those, from a clock or from randomness at import time.
    - These replicas produce byte-identical results, events and snapshots: one that applies the whole log, one that
      is restored from a snapshot before every entry, and those in a fresh process with other directories, addresses
      and threads.
    - A restored state has the same types and shared references, and returns the same query results.
    - No command leaves a value that a restart would not restore, such as a mistyped or shared one.
    - A command that ends in a declared error or BAD_COMMAND leaves the state unchanged. This finds the writes that
      raftlog cannot roll back: those such as `object.__setattr__`, and those to a state that the class saves itself.
    - Results and errors match the methods' annotations.
    - Timers fire when due, some of them late, and up to 20 after the last command. They are checked like commands.
    - `session_ended` raises nothing and keeps the invariant, both for the commands' client and for an idle client.
    - No integer argument above 2**53 is converted to a float and back.
    - No SQL statement depends on the order in which SQLite finds rows, or loses a fraction by dividing integers.
    - Queries, which run after every entry, leave the state unchanged too.
    - If the class has `ByKey`, `Copied` or `keep_keys`, a split keeps the results of keyed and merged queries.
    - Every command ends. A command that computes for over 1 s causes a `SlowCommandWarning`, as does a generated
      command that sorts more items with each call.

    Passing proves nothing about other commands. Generated calls that raise an undeclared exception are dropped if
    their arguments may be the reason. A class gets the same generated calls on every computer; if a time limit
    skips some, an `IncompleteCheckWarning` says so.

    The checks cannot see what compiled extensions do, or that a command depends on constants such as `sys.platform`
    and `__file__`. Lost digits are found only in a call with a large enough integer, which is generated if the
    parameter's limit is that high or its name has a word such as `nanos`. They are not found in SQL, in a value
    that stays a float, or in a command that only timers call. Only an `invariant` finds a wrong comparison at the
    exact moment of an expiry. If a pydantic validator rejects most generated values, add `Field(examples=[...])`.

    `print`, `logging` and `breakpoint()` act once for each command, not in every replica. Of generated commands, only
    the output of the shrunk log, or else of the last log, is shown.

    Args:
        machine: the class to check. The fresh processes import it by its module's name, so a script needs an
            `if __name__ == "__main__":` guard, and a class inside a function needs `hash_seeds=()`.
        commands: commands from `encode_call`; None generates a few hundred from the annotations.
        queries: queries from `encode_call`. Queries without required arguments always run.
        faults: allow undeclared exceptions.
        hash_seeds: by default, commands may depend on the order of sets and on `hash()`, because the nodes of
            `raftlog serve` share a hash seed. For embedded nodes without a shared `PYTHONHASHSEED`, pass `(1, 2)`:
            a fresh process with each seed must then agree with this process. `()` skips the fresh processes.
        invariant: called after every command with a list of one instance. It raises or returns False to fail.
            Its clocks give the log's time.
        times: the log time of each command, in microseconds. Commands with equal times share an entry.
        slow: fail if a command takes longer than this, or sorts more items with each call. A number counts seconds.

    Example:
        def test_counter():
            check_machine(Counter)
            check_machine(Counter, [encode_call(Counter.add, 3), encode_call(Counter.add, -1)])

    Raises:
        CheckFailed: a check failed. The message names the command and the problem, and has a minimal test.
        ValueError: arguments cannot be generated for a command, or `times` and `commands` differ in length.
        MachineRefused: no node would start with this class.
    """
    if not isinstance(machine, type):
        raise TypeError(f"check_machine takes the class, not {machine!r}")
    if not all(isinstance(body, bytes) for body in (*(commands or ()), *queries)):
        raise TypeError(
            "commands and queries are lists of what encode_call gives: [encode_call(Counter.add, 3)]"
        )
    if times and len(times) != len(commands or ()):
        raise ValueError(f"{len(times)} times for {len(commands or ())} commands: give one for each")
    with debug_session():
        check_restorable(machine)
        check_class(machine)
        slow_micros = None if slow is None else round(to_seconds(slow) * 1e6)
        generated: list[GeneratedLog] = []
        with Replicas(
            machine,
            queries,
            hash_seeds,
            faults=faults,
            invariant=invariant,
            slow=slow_micros,
            is_observed=True,
        ) as replicas:
            try:
                defect, reproduction = _check(replicas, commands, times, generated)
            except CannotImport as reason:
                raise CheckFailed(str(reason)) from None
        shown_log = "the last generated log" if defect is None else "the shrunk log"
        show_output(replicas.output, f"in {shown_log if commands is None else 'the given commands'}")
        if replicas.slowest[0] >= SLOW:
            took, name = replicas.slowest
            text = (
                f"{name} computed for {took / 1e6:.2g} s, and all calls of a cluster would wait for that:"
                " do less at once, or spread the work over several commands"
            )
            warnings.warn(text, SlowCommandWarning, stacklevel=2)
        if defect is not None:
            raise CheckFailed(defect.problem + reproduction) from defect.cause
        for check_logs in offered("check_logs"):
            logs = [each.log for each in generated] if commands is None else [CommandLog(commands, times)]
            if problem := check_logs(machine, logs, queries):
                raise CheckFailed(problem)
        # The class is deterministic. Finally, look for a command that gets slower as the state grows.
        growth_problem = ""
        if commands is None and issubclass(machine, Machine):
            growth_problem = find_growing_sort(machine, on_stop=replicas.stopped_early.append)
        if growth_problem:
            if slow is not None:
                raise CheckFailed(growth_problem)
            warnings.warn(growth_problem, SlowCommandWarning, stacklevel=2)
    warn_stopped_early(replicas.stopped_early)


def _check(
    replicas: Replicas, commands: Sequence[bytes] | None, times: Sequence[Micros], logs: list[GeneratedLog]
) -> tuple[Defect | None, str]:
    """Check the given or generated commands. Return the first defect, and the reproduction to append to its message."""
    if commands is None:
        failure = check_generated(replicas, DEFAULT_SEEDS, max_steps=MAX_GENERATED_STEPS, logs=logs)
        if failure is None:
            return None, ""
        generated_defect, shrunk_log = failure
        return generated_defect, replicas.source(shrunk_log, generated_defect)
    if (invalid_command := _find_invalid_command(replicas.machine, commands)) is not None:
        return invalid_command, ""
    log = CommandLog(commands, times)
    defect = replicas.check(log) or replicas.check_rounding(log)
    if defect is None:
        return None, ""
    if len(commands) <= MAX_UNSHRUNK_COMMANDS:
        return defect, replicas.last_calls(log, defect)
    return defect, replicas.source(replicas.shrink(log, defect), defect)


def _find_invalid_command(machine: type[StateMachine], commands: Sequence[bytes]) -> Defect | None:
    """Return a defect for a command whose arguments do not match its method, since such a test would check nothing."""
    if issubclass(machine, Machine):
        for n, body in enumerate(commands):
            if machine.method_in(body) and (reason := machine().check(body)):
                return Defect("result", f"{machine().method_of(body)} (command {n}) never ran: {reason}")
    return None


def check_generated(
    replicas: Replicas,
    seeds: Sequence[str],
    *,
    max_steps: float = inf,
    logs: list[GeneratedLog] | None = None,
) -> tuple[Defect, CommandLog] | None:
    """Generate and check one log per seed. Return the first defect with a shrunk log that shows it, or None.

    The second log repeats each command many times. Later logs are skipped once the earlier ones have cost
    `max_steps` steps. A short log with many ties and a log with huge integers always follow. The log of each seed
    is appended to `logs`.

    Raises:
        CannotGenerate: the arguments of a command cannot be generated.
    """
    machine, steps = replicas.machine, 0
    CallGenerator(machine, Random(0))  # raises early if arguments cannot be generated
    assert issubclass(machine, Machine), "generated calls need a `Machine` subclass"
    for n, seed in enumerate(seeds):
        if n > 1 and steps > max_steps:
            break
        generated = generate_log(machine, seed, repeats=n == 1)
        steps += generated.steps
        if logs is not None:
            logs.append(generated)
        if failure := _check_log(replicas, generated):
            return failure
    tied_log = generate_log(machine, seeds[0], ties=True)
    return _check_log(replicas, tied_log) or _check_wide_numbers(replicas, seeds[0])


def _check_log(replicas: Replicas, generated: GeneratedLog) -> tuple[Defect, CommandLog] | None:
    """Check one generated log, and shrink it if it shows a defect."""
    replicas.stopped_early += generated.reached.stopped_early
    if generated.endless:
        return _timeout_defect(generated), generated.log
    if (defect := replicas.check(generated.log, generated.queries)) is None:
        return None
    shrunk_log = replicas.shrink(generated.log, defect)
    return replicas.check(shrunk_log, generated.queries) or defect, shrunk_log


def _check_wide_numbers(replicas: Replicas, seed: str) -> tuple[Defect, CommandLog] | None:
    """Generate a log with integers above 2**53, where parameters allow them, and check it only for lost digits."""
    try:
        calls = CallGenerator(replicas.machine, Random(seed), wide=True)
        log = CommandLog([calls.generate() for _ in range(LENGTH)])
    except CannotGenerate:  # a __post_init__ refuses such numbers
        return None
    if (defect := replicas.check_rounding(log)) is None:
        return None
    shrunk_log = replicas.shrink(log, defect)
    return replicas.check_rounding(shrunk_log) or defect, shrunk_log


def _timeout_defect(generated: GeneratedLog) -> Defect:
    return Defect(
        "slow",
        f"{generated.endless}() did not end within {MAX_STEPS:,} lines or "
        f"{TIMEOUT_SECONDS:g} s: it holds up every other caller",
    )
