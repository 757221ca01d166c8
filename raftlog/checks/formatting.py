"""Formats calls, results and state differences for the messages of failed checks."""

from collections.abc import Sequence

import msgspec

from raftlog.machine.call_errors import CallError
from raftlog.machine.calls import decode_result
from raftlog.machine.errors import MachineError
from raftlog.machine.masking import masked_call
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_kinds import access_to, traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine

GENERAL_ADVICE = "look for id(), sets of objects that are hashed by identity, and state outside the instance"
"""The advice for a nondeterministic command when no cause was found."""
OUTSIDE_ADVICE = (
    "data outside the instance is not in snapshots, and all instances in a process share it: keep it in an"
    " annotated attribute"
)
"""The default advice for a command that differs between two replicas in one process."""
BYPASS_ADVICE = (
    "raftlog cannot undo a write such as object.__setattr__(obj, ...) or list.append(items, ...),"
    " so assign the attribute or call the object's own method"
)
"""The advice if a change outlasts a query or a failed command, although raftlog itself saves the state."""
LONG_RESULT = "something long"
_MAX_SHOWN_CHARACTERS = 120
"""Max characters of a value in a message."""


def query_advice(machine: StateMachine) -> str:
    """Return the advice for a query whose change of the state was not undone."""
    if traits_of(type(machine)).undoes_faults:
        return BYPASS_ADVICE
    return "make it a command, because the class saves its own state"


def call_text(machine: StateMachine, body: bytes) -> str:
    """Format an encoded call, as in `Bank.transfer('ann', 'bob', 3)`."""
    arguments = ""
    if isinstance(machine, Machine):
        try:
            _, *values = masked_call(type(machine), body)
            arguments = f"({', '.join(map(short_repr, values))})"
        except ValueError:
            pass
    return machine.method_of(body) + arguments


def result_text(machine: StateMachine, body: bytes, encoded_result: bytes) -> str:
    """Format the result of the call `body` for a message. The result is encoded as by `compact_result`."""
    try:
        result = msgspec.msgpack.decode(encoded_result, type=Result)
    except ValueError:
        return LONG_RESULT
    if result.kind is Kind.FAULT:
        return f"with {result.body.decode() or 'an exception'}"
    method = machine.method_in(body) if isinstance(machine, Machine) else None
    if method is None:
        return short_repr(result.body)
    try:
        return short_repr(decode_result(method, result))
    except (MachineError, CallError, ValueError) as error:
        return short_repr(error)


def first_state_difference(
    machine: StateMachine, local_state: Sequence[bytes], other_state: Sequence[bytes]
) -> tuple[str, object, object] | None:
    """Return the name and both values of the first attribute or row that differs between two states."""
    try:
        return access_to(machine).first_difference(local_state, other_state)
    except ValueError:  # a replay ended before it recorded its state
        return None


def state_difference(
    machine: StateMachine, local_state: Sequence[bytes], other_state: Sequence[bytes]
) -> str:
    """Describe the first attribute or row that differs between two states. Return "" for custom snapshot formats."""
    if not (difference := first_state_difference(machine, local_state, other_state)):
        return ""
    name, *values = difference
    texts = list(map(repr, values))
    common_length = next(
        (position for position, (left, right) in enumerate(zip(*texts, strict=False)) if left != right), 0
    )
    if common_length > _MAX_SHOWN_CHARACTERS // 2:  # keep the difference from being truncated
        texts = [f"...{text[common_length - _MAX_SHOWN_CHARACTERS // 4 :]}" for text in texts]
    return ": {} is {} here and {} there".format(name, *map(truncate, texts))


def short_repr(value: object) -> str:
    """Return the `repr` of a value, truncated for a message."""
    return truncate("{...}" if isinstance(value, msgspec.Raw) else repr(value))


def truncate(text: str) -> str:
    """Truncate a long text for a message."""
    return text if len(text) <= _MAX_SHOWN_CHARACTERS else f"{text[: _MAX_SHOWN_CHARACTERS - 3]}..."
