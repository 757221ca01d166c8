"""Shrinks a failed simulated run to a minimal reproduction, formatted as test code for the failure message.

`shrink_actions` handles failures of the workload or its checks: it searches for a short script of workload actions
that fails in the same way without a cluster. `shrink_commands` handles defects found by replaying the log: it
shrinks the logged commands with the shrinker of `raftlog.checks`.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Final

import msgspec

from jepsen_like.sim.verdict import Violation
from jepsen_like.user.local_replay import Actions, ScriptResult, run_script
from jepsen_like.user.probe import PROBE_BODIES
from jepsen_like.user.user_code import UserCode
from raftlog.checks.command_log import CommandLog
from raftlog.checks.detectors.tracing import location_of
from raftlog.checks.diagnosis.failure_trace import last_calls
from raftlog.checks.diagnosis.shrinker import ranges_to_remove
from raftlog.checks.replicas import Replicas
from raftlog.checks.reproduction import PARTLY_SHRUNK
from raftlog.checks.subprocess_replay import CannotImport
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import Micros
from raftlog.machine.state_machine import MACHINE
from raftlog.machine.typed_machine import Machine
from raftlog.util.worker.fork import run_in_fork

_SEARCH_SECONDS: Final = 10.0
"""The time limit of the search for a minimal script."""
_SIZES: Final = (1, 2, 3, 4, 6, 10, 20, 50, 100, 200, 400)
"""The script lengths to try, shortest first."""
_ATTEMPTS: Final = 40
"""The number of random scripts to try per length."""
_MAX_CALLS_SHOWN: Final = 20
"""The max calls in a script that is still worth showing to the user."""
_MAX_COMMANDS_SHOWN: Final = 60
"""The max commands in a reproduction that is still worth showing to the user."""
_MAX_COMMAND_SECONDS: Final = 2.0
"""The CPU seconds after which a command is considered endless and is aborted."""


class FailingScript(msgspec.Struct):
    """A failing script of actions, and the calls that the script makes."""

    actions: list[tuple[int, int]] = []
    calls: list[str] = []
    is_partly_shrunk: bool = False


def shrink_actions(code: UserCode, violation: Violation, clients: int) -> str:
    """Find a minimal script of workload actions that reproduces a violation.

    Return text to append to the failure message, or an empty string if no short script fails without a cluster.
    """
    target_signature = signature(violation)

    def search() -> FailingScript:
        return _Search(lambda actions: run_script(code, actions), target_signature, clients).run()

    # Search in a fork with a time limit, because the user's code may hang or change global state.
    script = run_in_fork(search, FailingScript, 2 * _SEARCH_SECONDS)
    if script is None or not 0 < len(script.calls) <= _MAX_CALLS_SHOWN:
        return ""

    def describe() -> str:
        rerun = run_script(code, script.actions)
        if not _fails(rerun, target_signature):
            return ""
        call_effects = last_calls(
            code.machine, rerun.log, rerun.calls_before_failure, sessions=rerun.sessions
        )
        return call_effects + (PARTLY_SHRUNK if script.is_partly_shrunk else "") + _as_source(code, script)

    return run_in_fork(describe, str, 4 * _SEARCH_SECONDS) or ""


def shrink_commands(
    code: UserCode, log: Sequence[Entry], violation: Violation, *, another_process: bool, slow: Micros | None
) -> str:
    """Shrink a run's log to the commands that reproduce a violation.

    Return text to append to the failure message. The text is empty if the commands alone do not reproduce the
    violation, or if too many commands remain.
    """
    machine = code.machine
    if not (isinstance(machine, type) and issubclass(machine, Machine)):
        return ""
    # Start a replay subprocess only if this kind of violation needs it.
    hash_seeds = None if another_process and violation.oracle in ("determinism", "slow") else ()
    with Replicas(
        machine,
        (),
        hash_seeds,
        faults=code.machine_faults,
        invariant=code.invariant,
        slow=slow if violation.oracle == "slow" else None,
        longest=_MAX_COMMAND_SECONDS,
    ) as replicas:
        commands = commands_of(log)
        try:
            defect = (replicas.check_rounding if violation.oracle == "rounding" else replicas.check)(commands)
        except CannotImport:
            return ""
        if defect is None or defect.kind != violation.oracle:
            return ""
        shrunk_log = replicas.shrink(commands, defect)
        return "" if len(shrunk_log.commands) > _MAX_COMMANDS_SHOWN else replicas.source(shrunk_log, defect)


def commands_of(log: Sequence[Entry]) -> CommandLog:
    """Extract the user's commands and their relative times from a log, dropping sessions and probes."""
    timed_commands = [
        (command.body, entry.log_time - log[0].log_time)
        for entry in log
        if entry.kind is EntryKind.COMMANDS
        for command in decode_commands(entry.payload)
        if command.machine == MACHINE and command.body not in PROBE_BODIES
    ]
    return CommandLog([body for body, _ in timed_commands], [time for _, time in timed_commands])


def signature(violation: Violation) -> tuple[str, str, str]:
    """Return what identifies the bug behind a violation: the check, the exception type and the line that raised."""
    cause = violation.__cause__
    return violation.oracle, type(cause).__name__, location_of(cause) if cause else ""


def _fails(result: ScriptResult, target_signature: tuple[str, str, str]) -> bool:
    return result.violation is not None and signature(result.violation) == target_signature


class _Search:
    """A search for a minimal failing script: generate ever longer scripts until one fails, then remove actions.

    Invariant: once set, `_best` fails, and only shorter scripts are tried.
    """

    def __init__(
        self, run: Callable[[Actions], ScriptResult], target_signature: tuple[str, str, str], clients: int
    ) -> None:
        self._run = run
        self._target_signature = target_signature
        self._clients = clients
        self._deadline = time.monotonic() + _SEARCH_SECONDS
        self._best = FailingScript()

    def run(self) -> FailingScript:
        """Return the shortest failing script found, or an empty script if no script failed."""
        for actions in self._generate_scripts():
            if self._try(actions):
                self._remove_actions()
                break
            if time.monotonic() > self._deadline:
                break
        self._best.is_partly_shrunk = time.monotonic() > self._deadline
        return self._best

    def _generate_scripts(self) -> Iterator[list[tuple[int, int]]]:
        random = Random(0)
        for size in _SIZES:
            for _ in range(_ATTEMPTS):
                clients = random.randint(1, min(size, self._clients))
                yield [(random.randint(1, clients), random.randrange(1000)) for _ in range(size)]

    def _try(self, actions: list[tuple[int, int]]) -> bool:
        result = self._run(actions)
        if not _fails(result, self._target_signature):
            return False
        self._best = FailingScript(actions, result.calls)
        return True

    def _remove_actions(self) -> None:
        """Remove as many actions as possible by delta debugging, until the time is up."""
        for start, end in ranges_to_remove(lambda: len(self._best.actions)):
            if time.monotonic() >= self._deadline:
                return
            if smaller := self._best.actions[:start] + self._best.actions[end:]:
                self._try(smaller)


def _as_source(code: UserCode, script: FailingScript) -> str:
    lines = [*(f"# {call}" for call in script.calls), code.source(f"actions={script.actions}")]
    return "\n  the fewest calls that show it:" + "".join(f"\n    {line}" for line in lines)
