"""The outcome of a call as a value, which `Calls.outcome` and `Calls.outcomes` return instead of raising errors."""

from collections.abc import Sequence
from typing import Any, TypeAlias, TypeVar

import msgspec

from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown
from raftlog.machine.errors import MachineError
from raftlog.machine.result import Refusal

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


class BatchError(CallError):
    """At least one call of `call_many` did not succeed, and the other calls may have taken effect.

    The error is neither a `CallFailed` nor a `CallUnknown`, because each call has its own outcome. Repeating the whole
    batch would apply the successful commands twice.

    Example:
        try:
            await client.call_many(Counter.add, arguments)
        except BatchError as error:
            pairs = zip(arguments, error.outcomes)
            safe_to_repeat = [each for each, outcome in pairs if isinstance(outcome, CallFailed)]
    """

    outcomes: Sequence[Outcome[Any]] = ()
    """The `Ok` or the error of every call, in argument order."""

    @property
    def timed_out(self) -> bool:
        """Whether any call ended because its deadline passed."""
        return any(isinstance(outcome, CallError) and outcome.timed_out for outcome in self.outcomes)


def require_ok[R](method: str, outcomes: Sequence[Outcome[R]]) -> list[Ok[R]]:
    """Return the outcomes of a batch if all calls succeeded, and raise `BatchError` otherwise."""
    succeeded = [outcome for outcome in outcomes if isinstance(outcome, Ok)]
    if len(succeeded) == len(outcomes):
        return succeeded
    index, first = next((index, each) for index, each in enumerate(outcomes) if not isinstance(each, Ok))
    unknown = sum(isinstance(outcome, CallUnknown) for outcome in outcomes)
    reason = (
        f"of {len(outcomes):,} calls, {len(succeeded):,} succeeded, {len(outcomes) - len(succeeded) - unknown:,} "
        f"failed and {unknown:,} may have been applied; the error's `outcomes` say which. "
        f"The call at index {index} raised {type(first).__name__}: {first}"
    )
    error = BatchError(method, Refusal(reason))
    error.outcomes = outcomes
    raise error from first
