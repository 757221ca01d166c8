"""`Audit`: replays a log in this process, and checks each command for anything that would make replicas diverge.

`check_machine` audits the commands of a test, and `simulate` audits the log of a simulated cluster. An audit
compares two replicas:

- the *original* replica applies the whole log, and each of its commands is checked as it runs;
- the *restored* replica is rebuilt from snapshots of the original, and then applies the same entries.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from raftlog.checks.debugging import observed
from raftlog.checks.detectors.global_mutation import OutsideData
from raftlog.checks.detectors.host_reads import run_watched
from raftlog.checks.detectors.timeout import SLOW_ADVICE, TIMEOUT_SECONDS, CommandTimeout, run_limited
from raftlog.checks.detectors.tracing import (
    describe,
    describe_fault,
    location_of_declared,
    location_of_return,
)
from raftlog.checks.diagnosis.causes import CauseFinder
from raftlog.checks.diagnosis.failure_trace import SeenCall
from raftlog.checks.diagnosis.line_coverage import Observer, observe_command
from raftlog.checks.diagnosis.object_identity import find_identity
from raftlog.checks.formatting import (
    BYPASS_ADVICE,
    OUTSIDE_ADVICE,
    call_text,
    query_advice,
    result_text,
    state_difference,
)
from raftlog.checks.replay import (
    CommandWrapper,
    StateHashes,
    Step,
    applier_for,
    compact_result,
    encoded_state,
    outcome_of,
    state_chunks,
    state_hash,
    stepped_factory,
    users_machine,
)
from raftlog.checks.state_access import at_log_time, is_unstorable
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import Micros
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import difference
from raftlog.machine.event import encode_event
from raftlog.machine.method import changes_when_decoded
from raftlog.machine.result import Kind, Result
from raftlog.machine.sandbox.calls import OutsideEffect, in_sandbox
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.state_machine import ApplyStopped, Context, StateMachine
from raftlog.machine.tracking.rollback import is_rolled_back
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import RESULTS, decoder
from raftlog.machine.values.serialization import has_post_init

_NEW_APPLIER_EVERY = 8
"""How many restores one applier performs. A new applier also has new context variables, but takes longer to create
than a small state takes to restore.
"""
_RESTORED_REPEATS = 8
"""Once an entry has been repeated this often in a row, only every n-th further repeat gets a newly restored replica."""
_CHANGED_OBJECT = (
    "an object that changes when it is decoded:"
    " annotate its actual class, and make its __post_init__ idempotent"
)
_OWN_STATE_ADVICE = (
    "a declared error means that nothing happened, and the class saves its own state,"
    " so raise the error before changing anything"
)


class Defect(NamedTuple):
    """A bug that a check found in a state machine."""

    kind: str
    """`determinism`, `restore`, `sealed`, `rollback`, `fault`, `result`, `rounding`, `query`, `invariant` or `slow`."""
    problem: str
    cause: BaseException | None = None
    changed_state: bool = False
    """Whether the command has left a changed state, although it raised `cause`."""
    after: SeenCall | None = None
    """The command after which the defect appeared, if the bug may be in any of its lines or in an earlier command."""


def place_in_log(index: int, ordinal: int) -> str:
    """Format the position of a command in the log, for messages."""
    return f"entry {index}, command {ordinal}"


class Audit:
    """Applies one log as a replica would, and checks these properties.

    - No command tries a side effect, reads its host, or raises an undeclared exception.
    - A declared error leaves the state unchanged, and so does any exception that callers are told was rolled back.
    - Results and events match their annotations.
    - A replica restored from a snapshot before any entry has the same state, query results and later behavior as
      the original. A view from `capture` never changes.
    - Queries change nothing, and the user's invariant holds after every command.
    - The results match those that the nodes returned in a simulated run.
    """

    def __init__(
        self,
        make: Callable[[], StateMachine],
        *,
        invariant: Callable[[StateMachine], str | None] | None = None,
        allow_faults: bool = False,
        live: Mapping[int, int] | None = None,
        queries: Sequence[bytes] = (),
        probes: Collection[bytes] = (),
        place: Callable[[int, int], str] = place_in_log,
        clock: Callable[[], Micros] = lambda: 0,
        outside: OutsideData | None = None,
        skip_restored: bool = False,
        longest: float = TIMEOUT_SECONDS,
    ) -> None:
        """Prepare an audit of the state machines that `make` creates.

        Args:
            invariant: returns a description of what is wrong with a state, or None.
            allow_faults: accept undeclared exceptions.
            live: the running digests of a simulated run's nodes, by log index.
            queries: encoded queries to run after every entry.
            probes: commands in the log that are not passed to the state machine.
            place: formats the index and ordinal of a command for messages.
            clock: returns the processor time, for timing commands.
            outside: the globals as they were before any instance ran in this process; None if none has run yet.
            skip_restored: skip the comparison with restored replicas, which takes most of the time.
            longest: seconds of processor time after which a command is interrupted.
        """
        self._make = make
        self._outside = outside or OutsideData(type(make()))
        self._invariant = invariant
        self._allow_faults = allow_faults
        self._live_digests = live or {}
        self._queries = queries
        self._probes = probes
        self._place = place
        self._clock = clock
        self._skip_restored = skip_restored
        self._timeout = longest
        self._hashes = StateHashes()
        self._restoring: Applier | None = None
        """The applier of the restored replica."""
        self._restores = 0
        self._log: Sequence[Entry] = ()
        self._view: tuple[object, bytes] | None = None
        """The view that `capture` returned before the current entry, and its serialized form at that time."""
        self._snapshot = b""
        """The latest snapshot, or b"". As long as every state is hashed, it is the state before the current entry."""
        self.midpoint_snapshot = b""
        """A snapshot from the middle of the log."""
        self.steps: list[Step] = []
        """The effect of every command, for the comparison with another process."""
        self.digests: list[int] = []
        """The running digest of all results and events after each entry."""
        self.changed_timers: set[int] = set()
        """The indexes of the entries that set or cancelled timers."""
        self.slowest: tuple[Micros, str] = 0, ""
        """The processor time and name of the slowest command."""
        self.defect: Defect | None = None
        """The first defect."""
        self.causes = CauseFinder(make, (), probes, self._outside)

    def run(
        self, log: Sequence[Entry], after_entry: Callable[[Applier], None] = lambda applier: None
    ) -> Defect | None:
        """Check a whole log from its first entry. Return the first defect, or None.

        `after_entry` is called after each entry, and may change the rest of the log.
        """
        self._log = log
        self.causes = CauseFinder(self._make, log, self._probes, self._outside)
        # First the checks that need no log: what the constructor reads or changes, and comparisons by identity.
        machine = type(self._make())
        try:
            in_sandbox(machine, Context(), run_watched, self._make)
        except OutsideEffect as error:
            self._report("sealed", f"a new {machine.__name__}: {error}")
            return self.defect
        if identity_problem := find_identity(machine):
            self._report("determinism", identity_problem)
            return self.defect
        # One replica applies the whole log. A second is restored from its snapshots, less often as the state grows.
        original = self._applier(self._check_command)
        self._check_queries(original)  # before a comparison of replicas runs the queries
        restored = None if self._skip_restored else self._restored(original)
        repeats, payload = 0, b""
        for entry in log:
            repeats, payload = repeats + 1 if entry.payload == payload else 0, entry.payload
            if repeats > _RESTORED_REPEATS and repeats % _RESTORED_REPEATS:
                self._snapshot = b""
            elif restored is not None and entry.index % self._hashes.every == 0:
                restored = self._restored(original)
            try:
                self._check_entry(original, restored, entry)
            except ApplyStopped as stop:
                self._report("fault", f"{stop}: a node that meets it cannot go on", stop)
            if self.defect is not None:
                return self.defect
            after_entry(original)
        if self._hashes.every == 1:
            self._restored(original)
        return self.defect

    def _applier(
        self, around: CommandWrapper = lambda machine, body, context, run: run(), at: int = 0
    ) -> Applier:
        """Return an applier in the group of the entry at index `at`, which a split may have changed."""
        return applier_for(
            self._log[at - 1 : at] if at else self._log, stepped_factory(self._make, around, self._probes)
        )

    def _restored(self, original: Applier) -> Applier:
        """Return a replica restored from a snapshot of `original`, and check that its state and query results match."""
        applier = self._restoring
        if applier is None or applier.group != original.group or self._restores % _NEW_APPLIER_EVERY == 0:
            applier = self._restoring = self._applier(self._time_command, original.applied.index)
        self._restores += 1
        where = f"the state after entry {original.applied.index}"
        try:
            snapshot = b"".join(original.write(original.capture()))
            applier.restore([snapshot])
        except Exception as error:  # noqa: BLE001 - any exception of the user's restore is a defect
            place = (
                self.causes.unserializable_line(original.applied.index) if original.applied.index else None
            )
            self._report(
                "restore", f"{where} cannot be restored{f', since {place}' if place else ''}: {error}"
            )
            return applier
        self._snapshot = snapshot
        if original.applied.index * 2 <= len(self._log):
            self.midpoint_snapshot = snapshot
        original_machine, restored_machine = users_machine(original), users_machine(applier)
        if self._hashes.every == 1 and (mismatch := difference(original_machine, restored_machine)):
            place = self.causes.lossy_line(original.applied.index) if original.applied.index else None
            since = f", since {place}" if place else ""
            self._report("restore", f"{where} does not come back from a snapshot{since}: {mismatch}")
        # Blame the restore only for a query that gives the same result twice on the original.
        for query in self._queries:
            expected, got = original.query(query), applier.query(query)
            if got != expected == original.query(query):
                texts = [
                    result_text(original_machine, query, compact_result(result)) for result in (expected, got)
                ]
                self._report(
                    "restore",
                    f"{where} differs after a restore from a snapshot: {original_machine.method_of(query)} "
                    f"returns {texts[0]}, but then {texts[1]}",
                )
        return applier

    # -- entry by entry

    def _check_entry(self, original: Applier, restored: Applier | None, entry: Entry) -> None:
        """Apply an entry to the original and the restored replica, and compare their results, effects and states."""
        begins_child = entry.group != original.group
        results = original.apply(entry)
        if begins_child:  # the split has replaced the state
            self._view = None
        self.digests.append(original.digest)
        if original.timer_changes:
            self.changed_timers.add(entry.index)
        self._check_view(original, entry)
        self._check_events(original, entry)
        self._check_queries(original)
        if self.defect is not None or restored is None:
            return
        restored_results = restored.apply(entry)
        outputs_differ = (results, _effects(original)) != (restored_results, _effects(restored))
        if outputs_differ or (self._hashes.every == 1 and not _same_state(original, restored)):
            self._report_restored(original, restored, entry, results, restored_results)
        elif self._live_digests.get(entry.index, original.digest) != original.digest:
            command_text = self._describe_command(original, entry, len(results) - 1)
            self._report(
                "determinism",
                "the nodes of the run returned different results than the same log does now, up to "
                f"{command_text}: {self.causes.find(entry.index)}",
            )

    def _check_view(self, original: Applier, entry: Entry) -> None:
        """Check that an entry did not change the object that a custom `capture` returned before the entry.

        A node writes that object to a snapshot while later commands run, so the object must be a copy.
        """
        machine, previous_view = users_machine(original), self._view
        if previous_view is not None and b"".join(machine.write(previous_view[0])) != previous_view[1]:
            name, after = type(machine).__name__, entry.index
            self._report(
                "restore",
                f"what {name}.capture() gave before entry {after} is changed by entry {after}: return a copy, also of"
                f" the lists, dicts and objects in it, in {location_of_return(machine.capture)}",
            )
        has_custom_capture = not isinstance(machine, Machine) or type(machine).capture is not Machine.capture
        if has_custom_capture and self._hashes.every == 1:
            view = machine.capture()
            self._view = view, b"".join(machine.write(view))
        else:
            self._view = None

    def _check_events(self, original: Applier, entry: Entry) -> None:
        """Check that the last entry's events survive encoding and decoding unchanged."""
        kinds = {kind.__name__: kind for kind in original.machine.emits}
        for event in original.emitted:
            kind = kinds[event.kind]
            if has_post_init(kind) and changes_when_decoded(
                decoder(kind, RESULTS), event.body, partial(encode_event, level=LEVEL)
            ):
                command_text = self._describe_command(original, entry, event.ordinal)
                self._report("result", f"{command_text} emits {event.kind} with {_CHANGED_OBJECT}")

    def _check_queries(self, original: Applier) -> None:
        """Run all queries, and check that their results match their annotations and that the state is unchanged."""
        was_hashed = not self.steps or self.steps[-1].state is not None
        before = self._hash_before(original.machine) if self._queries and was_hashed else None
        for query in self._queries:
            with observed():
                result, name = original.query(query), original.machine.method_of(query)
            self._check_result(
                users_machine(original), query, result, name, partial(_place_in_query, original, query)
            )
            if before is not None and self._hashes.hash(original.machine) != before:
                place = self.causes.mutating_line(query, original.applied.index)
                where = f", in {place}" if place else ""
                advice = query_advice(users_machine(original))
                self._report("query", f"{name} is a query and changed the state{where}: {advice}")

    def _report_restored(
        self,
        original: Applier,
        restored: Applier,
        entry: Entry,
        results: list[Result],
        restored_results: list[Result],
    ) -> None:
        """Report a restored replica that diverged. Blame the snapshot, unless a full replay of the log diverges too."""
        # If a replica that never saw a snapshot differs too, the command itself is nondeterministic.
        full_replay, replay_results = self._applier(), results
        for earlier_entry in self._log[: entry.index]:
            replay_results = full_replay.apply(earlier_entry)
        machine = users_machine(original)
        if (replay_results, _effects(full_replay)) != (results, _effects(original)) or not _same_state(
            original, full_replay
        ):
            text = self._describe_difference(original, full_replay, entry, results, replay_results)
            diverged_at = self.causes.diverging_line(self.steps, entry.index)
            reason = self.causes.find(entry.index, text=text, diverged_at=diverged_at, advice=OUTSIDE_ADVICE)
            self._report("determinism", f"{text} on another replica with the same log: {reason}")
            return
        text = self._describe_difference(original, restored, entry, results, restored_results)
        if traits_of(type(machine)).saves_every_attribute:
            diverged_at = self.causes.diverging_line(self.steps, entry.index, self._snapshot)
            reason = self.causes.find(entry.index, text=text, diverged_at=diverged_at, advice=OUTSIDE_ADVICE)
            self._report("determinism", f"{text} on another replica with the same state: {reason}")
            return
        # The class writes its own snapshots, and they lose something.
        explanation = "something is kept that the snapshot does not hold, or written in no order"
        if restore_bug := self.causes.describe_restore_bug(entry.index - 1):
            explanation += f"; {restore_bug}"
        self._report("restore", f"{text} on a replica restored from a snapshot before it: {explanation}")

    def _describe_difference(
        self,
        original: Applier,
        other: Applier,
        entry: Entry,
        results: list[Result],
        other_results: list[Result],
    ) -> str:
        """Describe how two replicas differ after an entry: in a result, events, timers or state."""
        machine = users_machine(original)
        differing_ordinals = [
            ordinal
            for ordinal, pair in enumerate(zip(results, other_results, strict=True))
            if pair[0] != pair[1]
        ]
        if not differing_ordinals:
            command_text = self._describe_command(original, entry, len(results) - 1)
            if original.emitted != other.emitted:
                return f"{command_text} emits different events"
            if original.timer_changes != other.timer_changes:
                return f"{command_text} sets different timers"
            original_state, other_state = state_chunks(original.machine), state_chunks(other.machine)
            return (
                f"{command_text} leaves another state{state_difference(machine, original_state, other_state)}"
            )
        body = self._body(entry, differing_ordinals[0])
        original_text, other_text = (
            result_text(machine, body, compact_result(replica_results[differing_ordinals[0]]))
            for replica_results in (results, other_results)
        )
        return (
            f"{self._describe_command(original, entry, differing_ordinals[0])} returns {original_text}, but "
            f"{other_text}"
        )

    def _describe_command(self, original: Applier, entry: Entry, ordinal: int) -> str:
        """Format a command and its position, for messages."""
        if entry.kind is not EntryKind.COMMANDS:
            return f"entry {entry.index}"
        body = self._body(entry, ordinal)
        return f"{call_text(users_machine(original), body)} ({self._place(entry.index, ordinal)})"

    def _body(self, entry: Entry, ordinal: int) -> bytes:
        """Return the call that the state machine received for a command, or the timer's call if it fired a timer."""
        applied_bodies = (
            step.body for step in reversed(self.steps) if (step.index, step.ordinal) == (entry.index, ordinal)
        )
        return next(applied_bodies, decode_commands(entry.payload)[ordinal].body)

    # -- command by command

    def _check_command(
        self, machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]
    ) -> Result:
        """Run one command on the original replica, check the command, and record its result and state hash."""
        if self.defect is not None:  # skip the remaining commands of the entry
            return Result(Kind.FAULT, b"")
        command_text = f"{call_text(machine, body)} ({self._place(context.index, context.ordinal)})"
        before = self._hash_before(machine) if self._hashes.every == 1 else None

        def run_checked() -> Result:
            with observed():
                return run_limited(lambda: run_watched(run), self._timeout)

        result, error = outcome_of(run_checked)
        if isinstance(error, OutsideEffect):
            self._report("sealed", f"{command_text}: {error}")
        elif isinstance(error, CommandTimeout):
            self._report("slow", f"{command_text} {error}: {SLOW_ADVICE}", error)
            raise error  # a replay would not end, either
        # Report an undeclared exception, and say whether the command's changes have stayed.
        state = self._state_hash(machine, command_text, context)
        this_call = SeenCall(body, at=(context.index, context.ordinal))
        changed = None not in (state, before) and state != before
        if error is not None and is_unstorable(error):
            self._report_unsavable(command_text, context, error)
        elif error is not None and changed and is_rolled_back(type(machine), error):
            text = f"{command_text} changed the state and then raised {describe(error)}: {BYPASS_ADVICE}"
            self._report("rollback", text, error, after=this_call)
        elif error is not None and not self._allow_faults:
            if isinstance(error, OverflowError) and "serialize" in str(error):
                place = self._location(context, location_of_return)
                reason = (
                    f"returns a number of more than 64 bits{place}: limit it, or make it a Decimal or str"
                )
            else:
                reason = f"raised {describe_fault(error, changed=changed)}"
            self._report("fault", f"{command_text} {reason}", error, changed_state=changed, after=this_call)
        # A declared error promises clients that nothing happened.
        if result.kind in (Kind.ERROR, Kind.BAD_COMMAND) and changed:
            raised = result_text(machine, body, compact_result(result))
            advice = BYPASS_ADVICE if traits_of(type(machine)).undoes_faults else _OWN_STATE_ADVICE
            self._report(
                "rollback",
                f"{command_text} changed the state and then raised"
                f" {raised}{self._location(context, location_of_declared)}: {advice}",
            )
        # Check the result and the user's invariant, then record the command for the comparison with other replicas.
        self._check_result(
            machine, body, result, command_text, lambda: self._location(context, location_of_return)
        )
        with observed():
            problem = self._invariant and at_log_time(machine, context, partial(self._invariant, machine))
        if problem:
            self._report("invariant", f"after {command_text}: {problem}", after=this_call)
        self.steps.append(Step(context.index, context.ordinal, body, compact_result(result), state))
        if error is not None:
            raise error
        return result

    def _check_result(
        self, machine: StateMachine, body: bytes, result: Result, command_text: str, place: Callable[[], str]
    ) -> None:
        """Check that a result matches its method's annotation. `place` finds the return statement, for the message."""
        method = machine.method_in(body) if isinstance(machine, Machine) else None
        if method is None or result.kind not in (Kind.OK, Kind.ERROR):
            return
        try:
            if result.kind is Kind.ERROR:
                method.call.decode_error(result.body)
            else:
                method.call.decode_result(result.body)
                if changes_when_decoded(method.call.decode_result, result.body, method.call.encode_result):
                    self._report("result", f"{command_text} returns {_CHANGED_OBJECT}{place()}")
        except ValueError as error:
            self._report(
                "result",
                f"{command_text} returned a value that does not match its annotation: {error}{place()}",
            )

    def _time_command(
        self, machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]
    ) -> Result:
        began = self._clock()
        try:
            return run()
        finally:
            self.slowest = max(self.slowest, (self._clock() - began, machine.method_of(body)))

    def _location(self, context: Context, find: Observer) -> str:
        """Replay up to a command, and format the line that `find` locates.

        Return a text such as `, in Shop.sell (shop.py:17)`, or "" if no line was located.
        """
        position = context.index, context.ordinal
        location = observe_command(self._make, self._log, *position, self._probes, find)
        return f", in {location}" if location else ""

    def _hash_before(self, machine: StateMachine) -> int | None:
        """Return the hash of the state before a call. None if it cannot be serialized, which other steps report.

        The previous command's hash would not do: `session_ended` and other hooks change the state between commands.
        """
        with suppress(Exception):
            return state_hash(machine)
        return None

    def _state_hash(self, machine: StateMachine, command_text: str, context: Context) -> int | None:
        """Return the hash of the state, or None if no hash is due. Report a state that cannot be serialized."""
        if not self._hashes.due():
            return None
        try:
            return self._hashes.hash(machine)
        except Exception as error:  # noqa: BLE001 - any exception of the user's capture is a defect
            self._report_unsavable(command_text, context, error)
            return None

    def _report_unsavable(self, command_text: str, context: Context, error: Exception) -> None:
        culprit = self.causes.unserializable_line(context.index) or self.causes.lossy_line(context.index)
        line = f", in {culprit.function} ({culprit.file}:{culprit.line})" if culprit else ""
        place = line or self._location(context, location_of_return)
        self._report("restore", f"after {command_text} the state cannot be saved: {error}{place}")

    def _report(
        self,
        kind: str,
        problem: str,
        cause: BaseException | None = None,
        *,
        changed_state: bool = False,
        after: SeenCall | None = None,
    ) -> None:
        """Record a defect, unless an earlier one was found."""
        if self.defect is None:
            self.defect = Defect(kind, problem, cause, changed_state, after)


def _place_in_query(applier: Applier, query: bytes) -> str:
    location = location_of_return(lambda: applier.query(query))
    return f", in {location}" if location else ""


def _effects(applier: Applier) -> object:
    """Return the events and timer changes of the last entry."""
    return applier.emitted, applier.timer_changes


def _same_state(first: Applier, second: Applier) -> bool:
    return encoded_state(first.machine) == encoded_state(second.machine)
