"""Log lines and error results for commands that were slow, failed, or emitted too much.

The apply queue gives its `Applier` the methods of `CommandReports` as callbacks.
"""

from collections.abc import Sequence

from raftlog.core.ids import Index
from raftlog.machine.applying.reports import FaultReport, SlowCommand
from raftlog.machine.event import EmittedTooMuch
from raftlog.machine.result import Kind, Result, refusal
from raftlog.text import describe_error, error_location
from raftlog.transport.nodes.events import ERROR, OnEvent


class CommandReports:
    """Writes log lines, and keeps what concerns the results of the entry that is being applied."""

    def __init__(self, on_event: OnEvent) -> None:
        self._on_event = on_event
        self.unreleased = ""
        """Why the end of a session was not fully seen to by the machine, if that has happened."""
        self._too_much: list[tuple[Index, int, EmittedTooMuch]] = []
        """Commands that have emitted too much, since results were last given out."""

    def report_slow(self, slow: SlowCommand) -> None:
        what = (
            f"command {slow.method}"
            if slow.count == 1
            else f"one or more of {slow.count} commands {slow.method}"
        )
        self._on_event(
            f"{what} took {slow.took / 1000:.1f} ms and held up everyone behind it",
            {"index": slow.index, "ordinal": slow.ordinal},
        )

    def report_fault(self, fault: FaultReport) -> None:
        what = f"{fault.method} raised {describe_error(fault.cause)} ({error_location(fault.cause)})"
        fields = {"index": fault.index, "ordinal": fault.ordinal}
        if fault.timer:
            self._on_event(f"{fault.timer} has failed, and is not run again: {what}", {**fields, **ERROR})
            return
        if not fault.has_caller:
            if fault.ordinal is not None:
                self.unreleased = (
                    f"{what} at entry {fault.index}: what belonged to a session may stay; correct it"
                )
            self._on_event(f"{what}, and nobody waits for an answer", {**fields, **ERROR})
            return
        answers = "this node answers" if fault.ordinal is None else "every replica answers"
        self._on_event(f"{what}; {answers} machine_fault", {**fields, **ERROR})
        if isinstance(fault.cause, EmittedTooMuch) and fault.ordinal is not None:
            self._too_much.append((fault.index, fault.ordinal, fault.cause))

    def results_for_callers(self, index: Index, results: Sequence[Result]) -> Sequence[Result]:
        """The results for callers: a command that emitted too much gets an error."""
        too_much, self._too_much = self._too_much, []
        if not too_much:
            return results
        reported = list(results)
        for at, ordinal, error in too_much:
            if at == index:
                why = f"it emitted {error.size:,} bytes of events, and {error}; what it had changed before stands"
                reported[ordinal] = refusal(Kind.FAULT, why)
        return reported
