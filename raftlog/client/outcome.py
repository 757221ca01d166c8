"""The outcome of a call as a value, which `Calls.outcome` and `Calls.call_many` return instead of raising errors."""

from typing import TypeAlias, TypeVar

import msgspec

from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown
from raftlog.machine.errors import MachineError

R = TypeVar("R")


class Ok[R](msgspec.Struct, frozen=True):
    """The result of a successful query, or of a command that was applied and is durable on a majority.

    Example:
        outcome = await client.outcome(Counter.add, 3)
        if isinstance(outcome, Ok):
            print(outcome.value)
    """

    value: R


Failed: TypeAlias = CallFailed
"""The outcome of a call that definitely did not take effect."""

Unknown: TypeAlias = CallUnknown
"""The outcome of a command that may have taken effect, or may still do so."""

Outcome: TypeAlias = Ok[R] | MachineError | CallError
"""The outcome of a call: `Ok`, a `MachineError` that the state machine raised, or a `CallError` such as `Failed`."""
