"""List-append transactions, parsed from the operations of a history."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any

from jepsen_like.check.errors import UnsupportedHistory
from jepsen_like.check.history import UNKNOWN, EventType, Operation, Value
from jepsen_like.check.values import exact

Key = Hashable
Element = Hashable


@dataclass(slots=True)
class Transaction:
    """One list-append transaction of a history.

    - `actions` are the micro-operations, each `("append" or "r", key, value)`.
    - `appends[k]` are the elements appended to list k, in order.
    - `reads[k]` is the first read of list k, if the transaction committed and read k before appending to k.
    """

    number: int
    operation: Operation
    actions: tuple[tuple[str, Key, Any], ...]
    appends: dict[Key, list[Element]] = field(default_factory=dict)
    reads: dict[Key, tuple[Element, ...]] = field(default_factory=dict)

    @property
    def is_committed(self) -> bool:
        """Whether the transaction certainly committed, so that the results of its reads are known."""
        return self.operation.outcome is EventType.OK

    def __str__(self) -> str:
        shown = " ".join(
            f"{kind} {key!r} {list(value) if kind == 'r' else value!r}" for kind, key, value in self.actions
        )
        event = self.operation.invoked if self.operation.returned is None else self.operation.returned
        return f"T{self.number} (process {self.operation.process}, event {event}: {shown})"


_KINDS = {"append": "append", "r": "r", "read": "r"}


def transactions(operations: Sequence[Operation]) -> list[Transaction]:
    """Parse operations into transactions. Each value must be a list of `[append, k, v]` and `[r, k, list or nil]`."""
    return [_transaction(number, operation) for number, operation in enumerate(operations)]


def _transaction(number: int, operation: Operation) -> Transaction:
    """Parse one operation into a transaction, using its result if known and its argument otherwise."""
    actions = _actions(operation.argument if operation.result is UNKNOWN else operation.result)
    if operation.result is not UNKNOWN and operation.argument is not None:
        invoked = _actions(operation.argument)
        if [_without_result(action) for action in invoked] != [_without_result(action) for action in actions]:
            raise UnsupportedHistory(
                f"a transaction must return the actions that it was invoked with, not {operation}"
            )
    transaction = Transaction(number, operation, tuple(actions))
    for kind, key, value in actions:
        if kind == "append":
            transaction.appends.setdefault(key, []).append(value)
        elif key not in transaction.appends and key not in transaction.reads and transaction.is_committed:
            transaction.reads[key] = value
    return transaction


def _without_result(action: tuple[str, Key, Any]) -> tuple[str, Key, Any]:
    """Return a micro-operation with the result of a read replaced by None."""
    kind, key, value = action
    return kind, key, value if kind == "append" else None


def _actions(value: Value) -> list[tuple[str, Key, Any]]:
    """Parse a transaction's value into micro-operations, each `("append" or "r", key, value)`.

    Raises:
        UnsupportedHistory: the value is not a list of micro-operations, or a read returned neither a list nor nil.
    """
    if not isinstance(value, list | tuple):
        raise UnsupportedHistory(f"a transaction is a list of [append, k, v] and [r, k, list], not {value!r}")
    actions = []
    for action in value:
        if not isinstance(action, list | tuple) or len(action) not in (2, 3) or str(action[0]) not in _KINDS:
            raise UnsupportedHistory(
                f"a transaction is a list of [append, k, v] and [r, k, list], not {value!r}"
            )
        kind = _KINDS[str(action[0])]
        operand = action[2] if len(action) == 3 else None
        if kind == "r" and not isinstance(operand, list | tuple | None):
            raise UnsupportedHistory(f"a read must return a list, not {operand!r}")
        key, operand = exact(action[1]), exact(operand)
        if kind == "r":
            operand = operand or ()  # a read of nil is a read of the empty list
        actions.append((kind, key, operand))
    return actions
