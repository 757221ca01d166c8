"""`CauseFinder`: replays a log to find the likely cause of a defect, and the responsible line of user code."""

import re
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import Final

from raftlog.checks.detectors.divergence import Place, RecordedLine, first_change, first_divergence, recording
from raftlog.checks.detectors.global_mutation import OutsideData
from raftlog.checks.detectors.timeout import run_limited
from raftlog.checks.diagnosis.failure_trace import Changes, changes_between, state_leaves, trace_statements
from raftlog.checks.diagnosis.line_coverage import executed_lines
from raftlog.checks.diagnosis.lint import GLOBAL_STATE_ADVICE, Known, find_suspect
from raftlog.checks.flatten import LENGTH
from raftlog.checks.formatting import GENERAL_ADVICE, truncate
from raftlog.checks.replay import (
    Step,
    StepTrace,
    apply_in_steps,
    apply_with_hook,
    state_chunks,
    users_machine,
)
from raftlog.core.entry import Entry
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import difference
from raftlog.machine.result import Result
from raftlog.machine.state_kinds import access_to
from raftlog.machine.state_machine import Context, StateMachine

_ADDRESS: Final = re.compile(r" at 0x[0-9a-f]{6}")
_TEXT_OF_OBJECT: Final = (
    "the text of an object without __str__ or __repr__ has its address in memory:"
    " format the fields that you need"
)


class CauseFinder:
    """Explains differences between replicas that have applied the same log."""

    def __init__(
        self,
        make: Callable[[], StateMachine],
        log: Sequence[Entry],
        probes: Collection[bytes],
        outside: OutsideData,
    ) -> None:
        """Store the state machine factory, the log, its probe commands, and the baseline of the globals."""
        self._make = make
        self._log = log
        self._probes = probes
        self._outside = outside

    def diverging_line(self, steps: Sequence[Step], index: int, snapshot: bytes = b"") -> Place | None:
        """Return the line at which two replicas diverge in the entry at `index`, or None.

        If `snapshot` is given, the second replica is restored from it just before that entry.
        """
        step_numbers = [n for n, step in enumerate(steps) if step.index == index]
        with suppress(Exception):  # the audit reports the state machine's exceptions
            for n in step_numbers:
                first_trace = self._record(index, n)
                second_trace = self._record(index, n - step_numbers[0] if snapshot else n, snapshot)
                if place := first_divergence(first_trace.lines, second_trace.lines):
                    return place
        return None

    def mutating_line(self, query: bytes, index: int) -> Place | None:
        """Return the line at which a query makes a lasting change when it runs after the entry at `index`, or None."""
        lasting: Changes = {}
        with suppress(Exception):
            before = state_leaves(users_machine(replica := self._replay(index)))
            replica.query(query)
            lasting = changes_between(before, state_leaves(users_machine(replica)))

        # Earlier lines may make harmless changes, which are undone.
        def has_changed(machine: StateMachine) -> int:
            leaves = state_leaves(machine)
            return 1 + all(leaves.get(path) == new for path, (_, new) in lasting.items())

        def run(replica: Applier) -> None:
            replica.query(query)

        return self._first_change(index, run, has_changed) or self._first_change(index, run)

    def lossy_line(self, index: int) -> Place | None:
        """Return the line in the entry at `index` after which a snapshot no longer restores the same state, or None."""

        # `first_change` ignores a state value of 0, so the two outcomes are 1 (restored exactly) and 2 (not).
        def loses(machine: StateMachine) -> int:
            restored = self._make()
            restored.restore(state_chunks(machine), machine.version)
            return 1 + bool(difference(machine, restored))

        return self._first_change(index - 1, lambda replica: replica.apply(self._log[index - 1]), loses)

    def unserializable_line(self, index: int) -> Place | None:
        """Return the line in the entry at `index` after which saving or restoring the state raises, or None."""

        def fails(machine: StateMachine) -> int:
            try:
                access_to(machine).check_savable(self._make)
            except Exception:  # noqa: BLE001 - whatever the user's capture or restore raises
                return 2
            return 1

        return self._first_change(index - 1, lambda replica: replica.apply(self._log[index - 1]), fails)

    def describe_restore_bug(self, index: int) -> str:
        """Describe what a custom `restore` gets wrong about the state after an entry, and in which line.

        Return "" if the cause cannot be determined.
        """
        with suppress(Exception):
            original, restored = users_machine(self._replay(index)), self._make()
            restore = partial(restored.restore, state_chunks(original), original.version)
            statements = trace_statements(restored, restore)
            differences = changes_between(state_leaves(original), state_leaves(restored))
            # Report one difference, preferring a value to a length, with the last statement that mentions its
            # attribute.
            for place in sorted(
                differences, key=lambda path: (path.endswith(LENGTH), differences[path][0] is None)
            )[:1]:
                old_value, new_value = (truncate(text or "nothing") for text in differences[place])
                name = re.split(r"[.\[#]", place)[0]
                assignments = [
                    statement for statement in statements if re.search(rf"\.{name}\b", statement.source)
                ]
                where = "".join(
                    f", in {statement.place}  {statement.source}"
                    for statement in (assignments or statements)[-1:]
                )
                return f"{place.replace(LENGTH, ' (its length)')} was {old_value}, and comes back as {new_value}{where}"
            return f"see {statements[0].place}"
        return ""

    def _replay(self, index: int) -> Applier:
        return apply_with_hook(self._make, self._log[:index], _run_limited, self._probes)

    def _first_change(
        self,
        index: int,
        act: Callable[[Applier], object],
        state: Callable[[StateMachine], int] | None = None,
    ) -> Place | None:
        """Replay up to `index`, call `act`, and return the first line at which the value of `state` changes."""
        lines: list[RecordedLine] = []
        with suppress(Exception):
            replica = self._replay(index)
            with recording(lines, state):
                act(replica)
        return first_change(lines)

    def _record(self, index: int, step: int, snapshot: bytes = b"") -> StepTrace:
        return apply_in_steps(
            self._make, self._log[:index], wanted=step, begins_with=snapshot, probes=self._probes
        )

    def find(
        self,
        index: int,
        ordinal: int | None = None,
        *,
        diverged_at: Place | None = None,
        text: str = "",
        known: Known = MappingProxyType({}),
        advice: str = GENERAL_ADVICE,
    ) -> str:
        """Return the likely cause of a command's nondeterminism, with advice, for a message.

        Args:
            index: the index of the entry.
            ordinal: the command within the entry; None for all of its commands.
            diverged_at: the line at which the replicas diverge, if known.
            text: the description of the difference.
            known: further suspicious names in the user's code.
            advice: the text to use if no cause is found.
        """
        changed = self._outside.changed()
        names = {name.rpartition(".")[2]: (name, GLOBAL_STATE_ADVICE) for name in changed} | dict(known)
        lines = executed_lines(self._make, self._log, index, ordinal, self._probes)
        # Prefer a suspect on the diverging line, then one on any line that the command ran, then one anywhere in
        # the log.
        diverging_lines = {diverged_at.file: {diverged_at.line}} if diverged_at else {}
        if suspect := find_suspect(self._make(), diverging_lines, names) or find_suspect(
            self._make(), lines, names
        ):
            return suspect
        if _ADDRESS.search(text):
            advice = _TEXT_OF_OBJECT
        elif changed and not diverged_at:
            return f"{', '.join(changed)} changed during the run: {GLOBAL_STATE_ADVICE}"
        else:
            advice = self.find_anywhere() or advice
        return f"replicas diverge in {diverged_at}: {advice}" if diverged_at else advice

    def find_anywhere(self) -> str:
        """Describe a possible cause of nondeterminism anywhere in the log, including ends of sessions, or return ""."""
        names = {name.rpartition(".")[2]: (name, GLOBAL_STATE_ADVICE) for name in self._outside.changed()}
        lines = executed_lines(self._make, self._log, None, None, self._probes)
        return find_suspect(self._make(), lines, names)


def _run_limited(machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]) -> Result:
    """Run a command with a time limit: commands after a defect have not been checked."""
    return run_limited(run)
