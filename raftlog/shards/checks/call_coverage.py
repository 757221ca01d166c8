"""`CallCoverage`: which calls have run to their end on a copy of a state, and so were checked for a split."""

from collections import defaultdict
from collections.abc import Callable
from typing import Any

from raftlog.machine.method import Call
from raftlog.machine.result import Kind, Result
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.util.text import printable
from raftlog.util.tracebacks import describe_with_line

_MAX_CALLS = 1_000
"""The max number of calls of each method whose outcomes are kept. A trial runs for days."""


class CallCoverage:
    """Collects the outcomes of calls. A call that raises has not shown which keys the rest of its method would use.

    A repeated command may fail only because the state has seen it before, so success on any copy counts.
    """

    def __init__(self) -> None:
        self.seen: set[str] = set()
        """The methods of which a call has returned a value."""
        self.last_fault = ""
        self._faults = defaultdict[Call, dict[int, str]](dict)
        """The undeclared exception of each command by the hash of its body; "" once that command has succeeded."""

    def apply(self, call: Call, apply: Callable[..., Result], body: bytes, *rest: Any) -> Result:
        """Run a command with a state machine's `apply`, and record the outcome."""
        faults = self._faults[call] if len(self._faults[call]) < _MAX_CALLS else {}
        try:
            result = apply(body, *rest)
        except USER_ERRORS as error:
            self.last_fault = printable(describe_with_line(error))
            faults.setdefault(hash(body), self.last_fault)
            raise
        if result.kind is Kind.OK:
            self.seen.add(call.where)
            faults[hash(body)] = ""
        return result

    def describe_faults(self, call: Call, kind: str) -> str:
        """Describe the commands of a method that have only failed, or return "". The text begins with `call.where`."""
        if not (faults := list(filter(None, self._faults[call].values()))):
            return ""
        calls = f"1 {kind} call" if len(faults) == 1 else f"{len(faults):,} {kind} calls"
        return f"{call.where} failed on a copy of the state in {calls}, with {faults[0]}"
