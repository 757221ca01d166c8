"""`ReplayProcess`: replays logs in a subprocess with another environment, and compares the results.

`check_machine` and `simulate` use it after an `Audit` in their own process. The subprocess runs `main`, which
imports the state machine once and serves each `ReplayRequest` in a fork.

The nodes of a cluster share a hash seed, but no subprocess can get the random seed of this process. So by default, a
difference from this process proves nothing. A *twin* then replaces this process in the comparison: a second subprocess
with the hash seed of the first, and with the environment of this process.
"""

import gc
import os
import signal
import sys
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import product
from types import TracebackType
from typing import Self

import msgspec

from raftlog.checks.audit import Audit, Defect, place_in_log
from raftlog.checks.debugging import skip_breakpoint
from raftlog.checks.detectors.divergence import first_divergence
from raftlog.checks.detectors.environment import VARIATIONS, other_zone, run_in
from raftlog.checks.detectors.import_time_reads import (
    IMPORT_TIME_ADVICE,
    VARIANTS,
    ImportedValue,
    ImportWatch,
    alter,
    import_libraries,
)
from raftlog.checks.detectors.timeout import location_of_work
from raftlog.checks.diagnosis.line_coverage import called_names, observe_command
from raftlog.checks.formatting import (
    GENERAL_ADVICE,
    call_text,
    first_state_difference,
    result_text,
    state_difference,
)
from raftlog.checks.replay import Step, StepTrace, apply_in_steps, is_fault
from raftlog.core.entry import Entry
from raftlog.core.ids import Micros
from raftlog.machine.code.fingerprint import thread_locals
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.util.text import describe_error
from raftlog.util.worker import (
    Importable,
    NotImportable,
    ParentProcess,
    Worker,
    WorkerEnded,
    describe_machine,
    load_machine_factory,
)

HASH_SEED = 4_711
"""The hash seed of a subprocess and of its twin."""

_HASH_SEED_ADVICE = (
    "the order of a set and the hash of a string depend on that seed: use sorted(...), or give all nodes the same "
    "secret PYTHONHASHSEED"
)


class CannotImport(ValueError):
    """A subprocess cannot import the state machine. The message says what to do."""


class ReplayFailed(Exception):
    """The subprocess could not replay a log. The message has the reason."""


class ReplayRequest(msgspec.Struct, frozen=True):
    """A request to replay a log: the arguments of `apply_in_steps`, and the environment to run it in."""

    log: list[Entry]
    wanted: int
    begins_with: bytes
    snapshot_at: int
    probes: list[bytes]
    surroundings: list[str]
    zone: str
    altered: tuple[ImportedValue, int] | None
    """An import-time value to replace before the replay, and the number of the variant (see `alter`)."""


class ReplayReply(msgspec.Struct, frozen=True):
    """The subprocess's response: the trace of a replay, or the reason why the import or replay failed."""

    trail: StepTrace | None = None
    problem: str = ""
    imported: list[ImportedValue] = []
    """In the first response only: the values that the user's modules read from outside at import time."""
    alteration: str = ""
    """A description of the altered value, such as `0 instead of 100`; "" if none was altered."""


class ReplayProcess:
    """A handle to a subprocess that replays logs, each in a fork so that replays share no globals.

    Invariant: each request gets its response before the next request is sent.
    """

    def __init__(
        self,
        machine: Callable[[], StateMachine],
        *,
        hash_seed: int | None = None,
        probes: Collection[bytes] = (),
        place: Callable[[int, int], str] = place_in_log,
        left_out_by: str = "another_process=False",
    ) -> None:
        """Prepare the subprocess without starting it.

        With a `hash_seed`, a dependence on the hash seed counts as a defect. `probes` and `place` are as in `Audit`.
        `left_out_by` is the option that disables this check, for error messages.

        Raises:
            CannotImport: the state machine was defined in a function or at an interactive prompt.
        """
        self._make = machine
        self._hash_seed = hash_seed
        self._zone: str | None = other_zone([])
        self._twin: ReplayProcess | None = None
        """Started at the first difference from this process, unless there is a `hash_seed`."""
        self._probes = list(probes)
        self.place = place
        try:
            self._machine = describe_machine(machine)
        except NotImportable as reason:
            raise CannotImport(
                "no other process can import the state machine and show whether it depends on its "
                f"process: {reason}; define it at the top of a file, or leave that check out with {left_out_by}"
            ) from None
        self._worker: Worker | None = None

    def start(self) -> Self:
        """Start the subprocess, which imports the state machine in the background. `close` ends it."""
        # No garbage is collected: every fork would do that at the same command, and call that command slow.
        program = f"import gc; gc.disable(); from {ReplayRequest.__module__} import main; main()"
        command = (sys.executable, "-c", program)
        seed = HASH_SEED if self._hash_seed is None else self._hash_seed
        seed += os.environ.get("PYTHONHASHSEED") == str(self._hash_seed)
        self._worker = Worker(command, hash_seed=seed, time_zone=self._zone).__enter__()
        self._worker.send(self._machine)
        return self

    def __enter__(self) -> Self:
        """Start the subprocess if necessary, and wait until it has imported the state machine.

        Raises:
            CannotImport: the import failed.
        """
        reply = self._reply() if self._worker else self.start()._reply()
        if reply.problem:
            self.close()
            raise CannotImport(
                f"{self._machine.path} of {self._machine.file} cannot be imported by another process: {reply.problem}"
            )
        self._imported = reply.imported
        return self

    def close(self) -> None:
        """Kill the subprocess and its twin."""
        self._close_twin()
        if self._worker is not None:
            self._worker.kill()
            self._worker.__exit__(None, None, None)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close_twin()
        self._running_worker.__exit__(kind, error, trace)

    def _started_twin(self) -> ReplayProcess:
        if self._twin is None:
            twin = ReplayProcess(self._make, probes=self._probes)
            twin._zone = None
            self._twin = twin.__enter__()
        return self._twin

    def _close_twin(self) -> None:
        if self._twin is not None:
            self._twin.close()
            self._twin = None

    @property
    def _running_worker(self) -> Worker:
        assert self._worker is not None, "the subprocess has not been started"
        return self._worker

    def replay(
        self,
        log: Sequence[Entry],
        *,
        wanted: int = -1,
        begins_with: bytes = b"",
        snapshot_at: int = -1,
        surroundings: Collection[str] = tuple(VARIATIONS),
    ) -> StepTrace:
        """Run `apply_in_steps` in the subprocess, with the parts of the environment named in `surroundings` changed.

        Raises:
            ReplayFailed: the state machine could not apply the log.
        """
        return self._replay(log, wanted, begins_with, surroundings, snapshot_at=snapshot_at)[0]

    def _replay(
        self,
        log: Sequence[Entry],
        wanted: int,
        begins_with: bytes,
        surroundings: Collection[str],
        altered: tuple[ImportedValue, int] | None = None,
        snapshot_at: int = -1,
    ) -> tuple[StepTrace, str]:
        request = ReplayRequest(
            list(log),
            wanted,
            begins_with,
            snapshot_at,
            self._probes,
            list(surroundings),
            other_zone(log),
            altered,
        )
        self._running_worker.send(request)
        reply = self._reply()
        if reply.trail is None:
            raise ReplayFailed(reply.problem)
        return reply.trail, reply.alteration

    def _reply(self) -> ReplayReply:
        try:
            return self._running_worker.receive(ReplayReply)
        except WorkerEnded as ended:
            return ReplayReply(problem=f"the process {ended}")

    def compare(
        self, log: Sequence[Entry], audit: Audit, *, slow: Micros | None = None, begins_with: bytes = b""
    ) -> Defect | None:
        """Replay a log in the subprocess, and compare it with an audit of that log that found no defect.

        Return a defect for the first command that differs or depends on an import-time value, or else for the
        slowest command above `slow` microseconds. `begins_with` is a snapshot to start from.
        """
        try:
            trace = self.replay(log, begins_with=begins_with)
            mismatch = _first_mismatch(StepTrace(audit.steps, audit.digests), trace)
            if mismatch is not None and self._hash_seed is None:
                # A snapshot of this process may already hold the order of a set, so the twin takes its own.
                half = len(log) - len(trace.digests)
                expected = self._started_twin().replay(log, snapshot_at=half, surroundings=())
                if begins_with := expected.snapshot:
                    trace = self.replay(log, begins_with=begins_with)
                mismatch = _first_mismatch(expected, trace)
        except ReplayFailed as failed:
            return Defect("determinism", f"in a fresh process {failed}")
        match mismatch:
            case (step_number, local_step, remote_step):
                return self._difference(log, audit, step_number, local_step, remote_step, begins_with)
            case int(index):
                effects = "timers or events" if index in audit.changed_timers else "events"
                where, advice = self._general_cause
                return Defect(
                    "determinism", f"{effects} differ {where}: {audit.causes.find(index, advice=advice)}"
                )
            case None:
                pass
        if not begins_with and (defect := self._check_import_time_values(log, trace)):
            return defect
        return None if slow is None else self._slowest(log, trace.steps, slow)

    def _check_import_time_values(self, log: Sequence[Entry], trace: StepTrace) -> Defect | None:
        """Return a defect for the first command that depends on a value read from outside at import time, or None."""
        if not self._imported:
            return None
        used_names = called_names(lambda: apply_in_steps(self._make, log, probes=self._probes))
        machine = type(self._make())
        if (defect := _default_of_command(machine, self._imported)) is not None:
            return defect
        classes = {cls.__qualname__ for cls in machine.__mro__}
        candidates = [
            value
            for value in self._imported
            if value.name in used_names
            or value.owner in classes
            or value.owner.rpartition(".")[2] in used_names
        ]
        # Replay with each value altered, as another node might have read it, and see whether any step changes.
        for value, variant in product(candidates, range(VARIANTS)):
            try:
                altered_trace, alteration = self._replay(log, -1, b"", tuple(VARIATIONS), (value, variant))
            except ReplayFailed:  # such a value may be none that a node could have
                continue
            pairs = zip(trace.steps, altered_trace.steps, strict=True)
            differing_steps = next((pair for pair in pairs if pair[0].differs_from(pair[1])), None)
            if not alteration or differing_steps is None or is_fault(differing_steps[1]):
                continue
            original_text, altered_text = (
                result_text(self._make(), step.body, step.result) for step in differing_steps
            )
            consequence = (
                f"returns {altered_text}, not {original_text}"
                if original_text != altered_text
                else "leaves another state"
            )
            return Defect(
                "sealed",
                f"{self._name(differing_steps[0])} depends on {value.description}. With "
                f"{alteration} it {consequence}: {IMPORT_TIME_ADVICE}",
            )
        return None

    def _difference(
        self,
        log: Sequence[Entry],
        audit: Audit,
        step_number: int,
        local_step: Step,
        remote_step: Step,
        begins_with: bytes,
    ) -> Defect:
        """Build the defect for a command that differs in the subprocess, with its likely cause and line."""
        machine = self._make()
        where, advice = self._cause(log, step_number, local_step, begins_with)
        local_trace = (
            apply_in_steps(self._make, log, wanted=step_number, begins_with=begins_with, probes=self._probes)
            if self._twin is None
            else self._twin.replay(log, wanted=step_number, begins_with=begins_with, surroundings=())
        )
        remote_trace = self.replay(log, wanted=step_number, begins_with=begins_with)
        if local_step.result != remote_step.result:
            texts = [result_text(machine, local_step.body, step.result) for step in (local_step, remote_step)]
            text = f"{self._name(local_step)} returns {texts[0]} here and {texts[1]} {where}"
        else:
            text = (
                f"{self._name(local_step)} leaves another state"
                f" {where}{state_difference(machine, local_trace.state, remote_trace.state)}"
            )
            name, *_ = first_state_difference(machine, local_trace.state, remote_trace.state) or (None,)
            if default := next((value for value in self._imported if value.name == name), None):
                advice = f"it begins as {default.description}: {IMPORT_TIME_ADVICE}"
        known = {value.name: (value.description, IMPORT_TIME_ADVICE) for value in self._imported}
        diverged_at = first_divergence(local_trace.lines, remote_trace.lines)
        reason = audit.causes.find(
            local_step.index,
            local_step.ordinal,
            diverged_at=diverged_at,
            text=text,
            known=known,
            advice=advice,
        )
        return Defect("determinism", f"{text}{', restored half-way' if begins_with else ''}: {reason}")

    def _cause(
        self, log: Sequence[Entry], step_number: int, local_step: Step, begins_with: bytes
    ) -> tuple[str, str]:
        """Find the change of environment that makes a command differ. Return its description and advice."""

        def differs(*surroundings: str) -> bool:
            trace = self.replay(log, begins_with=begins_with, surroundings=surroundings)
            return local_step.differs_from(trace.steps[step_number])

        if not differs():
            for name, (where, advice) in VARIATIONS.items():
                if differs(name):
                    return f"in another process {where}", advice
        return self._general_cause

    @property
    def _general_cause(self) -> tuple[str, str]:
        if self._hash_seed is None:
            return "in another process", GENERAL_ADVICE
        return "in another process with another hash seed", _HASH_SEED_ADVICE

    def _slowest(self, log: Sequence[Entry], steps: Sequence[Step], slow: Micros) -> Defect | None:
        """Return a defect for the slowest command above `slow`, by each command's best time in up to three replays."""
        durations = [step.took for step in steps]
        for _ in range(2):
            if max(durations, default=0) > slow:
                new_durations = [step.took for step in self.replay(log).steps]
                durations = list(map(min, durations, new_durations))
        if max(durations, default=0) <= slow:
            return None
        step = steps[durations.index(max(durations))]
        line = observe_command(self._make, log, step.index, step.ordinal, self._probes, location_of_work)
        return Defect(
            "slow",
            f"{self._name(step)} took {max(durations) / 1e3:.0f} ms of processor time; beyond "
            f"{slow / 1e3:g} ms it holds up every other caller: do less at once"
            + (f"; most of the time goes to {line}" if line else ""),
        )

    def _name(self, step: Step) -> str:
        return f"{call_text(self._make(), step.body)} ({self.place(step.index, step.ordinal)})"


def _first_mismatch(whole: StepTrace, trace: StepTrace) -> tuple[int, Step, Step] | int | None:
    """Compare the trace of a whole log with a trace of that log or of its tail.

    Return the number of the first step of `trace` that differs, with both steps. If an entry differs before that in
    its events or timers alone, return the entry's index.
    """
    skipped = len(whole.digests) - len(trace.digests)
    digests = enumerate(zip(whole.digests[skipped:], trace.digests, strict=True), skipped + 1)
    differing_index = next((index for index, (one, other) in digests if one != other), None)
    # After a difference, the replicas may fire different numbers of timers.
    steps = zip((step for step in whole.steps if step.index > skipped), trace.steps, strict=False)
    for number, (expected, step) in enumerate(steps):
        if differing_index is not None and expected.index > differing_index:
            break
        if expected.differs_from(step):
            return number, expected, step
    return differing_index


def _default_of_command(machine: type[StateMachine], imported: Sequence[ImportedValue]) -> Defect | None:
    """Return a defect for a default argument that is a time or random number, and so is fixed at import time."""
    methods = machine_methods(machine) if issubclass(machine, Machine) else {}
    for value in imported:
        if value.owner in (method.call.where for method in methods.values()) and value.is_volatile:
            text = f"the default of {value.name} in {value.owner} is made once, when the module is imported"
            advice = "make the default None, and compute the value in the command"
            return Defect("sealed", f"{text} ({value.place}, uses {value.source}): {advice}")
    return None


def main() -> None:
    """Run the subprocess: import the state machine, then serve replay requests until the parent disconnects."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the caller, which ends this process
    sys.breakpointhook = skip_breakpoint
    caller = ParentProcess()
    machine = caller.receive(Importable)
    if machine is None:
        return
    import_libraries(machine.file)
    watch = ImportWatch()
    try:
        make = watch.watch(partial(load_machine_factory, machine))
    except Exception as error:  # noqa: BLE001 - whatever an import raises is for the caller to show
        caller.send(ReplayReply(problem=describe_error(error)))
        return
    if isinstance(make, type):
        thread_locals(make)  # fills a cache of parsed modules, which every fork would otherwise fill again
    gc.disable()  # again, in case the user's module has enabled it
    caller.send(ReplayReply(imported=watch.values()))
    while (request := caller.receive(ReplayRequest)) is not None:
        child = os.fork()
        if not child:
            _serve_request(caller, make, request)
        _, status = os.waitpid(child, 0)
        if status:  # the fork was killed before it responded
            sys.exit(f"running the log ended with {os.waitstatus_to_exitcode(status)}")


def _serve_request(caller: ParentProcess, make: Callable[[], StateMachine], request: ReplayRequest) -> None:
    """Replay one log in a fork, send the response, and exit the fork."""
    status = 1
    try:
        try:
            alteration = alter(*request.altered) if request.altered else ""
            run = partial(
                apply_in_steps,
                make,
                request.log,
                wanted=request.wanted,
                begins_with=request.begins_with,
                snapshot_at=request.snapshot_at,
                probes=request.probes,
            )
            reply = ReplayReply(
                run_in(request.surroundings, request.zone, type(make()), run), alteration=alteration
            )
        except Exception as error:  # noqa: BLE001 - whatever a machine raises is for the caller to show
            reply = ReplayReply(problem=f"the log cannot be run: {describe_error(error)}")
        caller.send(reply)
        status = 0
    finally:
        os._exit(status)
