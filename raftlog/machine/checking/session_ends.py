"""Ends sessions after the commands of a test, which has none of its own, and checks `session_ended`."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from raftlog.core.entry import Entry
from raftlog.machine.applying.applier import Applier
from raftlog.machine.checking.audit import Defect
from raftlog.machine.checking.command_log import entry_of
from raftlog.machine.checking.effects import EffectDetector
from raftlog.machine.checking.endless import run_limited
from raftlog.machine.checking.exceptions import describe
from raftlog.machine.checking.statement_trace import TracedStatement, trace_statements
from raftlog.machine.checking.steps import PROBE_RESULT, outcome_of, stepped_factory
from raftlog.machine.contract import ApplyStopped, Context, StateMachine
from raftlog.machine.result import Result

_CALLER: Final = 1 << 40
"""The session of all commands."""
_ENDS: Final = {
    b"\xc1 idle": (_CALLER + 1, "a client that made none of these calls"),
    b"\xc1 caller": (_CALLER, "the client that made these calls"),
}
"""By the command that stands for its end in the log: a session, and whose it is."""


def check_session_ends(
    machine: type[StateMachine],
    log: Sequence[Entry],
    invariant: Callable[[StateMachine], str | None] | None,
    *,
    allow_faults: bool,
) -> Defect | None:
    """The first effect, exception or broken invariant when sessions end after a log in which an audit found nothing."""
    if machine.session_ended is StateMachine.session_ended or not log:
        return None
    ends = _Ends(invariant, allow_faults)
    replica = Applier(stepped_factory(machine, ends.run_command))
    with suppress(ApplyStopped):
        for entry in log:
            replica.apply(entry)
        replica.apply(entry_of(list(_ENDS), len(log) + 1, log[-1].log_time + 1, machine.version))
    return ends.found


class _Ends:
    def __init__(self, invariant: Callable[[StateMachine], str | None] | None, allow_faults: bool) -> None:
        self.found: Defect | None = None
        self._invariant = invariant or (lambda machine: None)
        self._allow_faults = allow_faults
        self._has_faulted = False
        """Whether a command raised: it may have left a state that no client can make."""

    def run_command(
        self, machine: StateMachine, body: bytes, context: Context, run: Callable[[], Result]
    ) -> Result:
        """See `CommandWrapper`."""
        if body in _ENDS:
            if self.found is None and not self._has_faulted and not self._invariant(machine):
                self.found = self._end(machine, context, *_ENDS[body])
            return PROBE_RESULT
        context.session = _CALLER
        result, failed = outcome_of(lambda: run_limited(lambda: EffectDetector().run(run)))
        self._has_faulted |= failed is not None
        return result

    def _end(self, machine: StateMachine, context: Context, session: int, whose: str) -> Defect | None:
        what, witness = f"{machine.name}.session_ended, for {whose}", EffectDetector()
        statements: list[TracedStatement] = []
        try:
            statements = trace_statements(
                machine,
                lambda: run_limited(lambda: witness.run(lambda: machine.session_ended(session, context))),
            )
        except Exception as error:  # noqa: BLE001 - a node only logs it, and the rest is never released
            if not witness.found:
                self._has_faulted = True
                problem = f"{what}, raised {describe(error)}: it is called for every session that ends"
                return None if self._allow_faults else Defect("fault", problem, error)
        if witness.found:
            return Defect("sealed", f"{what}: {witness.found}")
        if broken := self._invariant(machine):
            return Defect("invariant", "\n      ".join([f"after {what}: {broken}", *map(str, statements)]))
        return None
