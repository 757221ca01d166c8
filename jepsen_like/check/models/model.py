"""The base classes of models. A model specifies how an object behaves when its operations run one at a time.

- `Model` requires an `initial` state and a `step` method, which returns the next state, or `ILLEGAL` for an
  impossible result. Optional members let the linearizability search skip work.
- `KeyedModel` treats each key as a separate object.
- `SequentialModel` derives `step` from a deterministic `apply` method.
"""

from collections.abc import Hashable, Iterator, Sequence
from enum import Enum
from typing import Any, ClassVar, Final, TypeAlias

import msgspec

from jepsen_like.check.errors import UnsupportedHistory
from jepsen_like.check.history import UNKNOWN, Operation, Value
from jepsen_like.check.values import exact

State: TypeAlias = Any
"""A model's state: an immutable, hashable value. Equal states must allow the same operations and results."""


class Illegal(Enum):
    """The type of `ILLEGAL`, which `Model.step` returns if an operation cannot have its result in the given state."""

    ILLEGAL = "illegal"

    def __repr__(self) -> str:
        return "illegal"


ILLEGAL: Final = Illegal.ILLEGAL


class NoOrder(msgspec.Struct, frozen=True):
    """The result of `Model.order` when no linearization exists.

    - `near` is the position of the completion that shows the violation, or of a completion close to it.
    - `reason` is a one-sentence explanation for the user.
    """

    near: int
    reason: str


class Model:
    """The sequential specification of an object. Subclass `Model` or `SequentialModel` to check your own object.

    Only `initial` and `step` are required. The other members let the search skip work, and their defaults are
    correct for every model.

    - `initial` is the state before the first operation.
    - `step` must be a pure function. Arguments and results arrive immutable and hashable: lists as tuples, and
      dicts as tuples of sorted pairs (see `jepsen_like.check.values.frozen`).
    - The result `UNKNOWN` marks an indeterminate operation. `step` must then accept any result that the operation
      could have had, and return the state that follows.

    Example:
        class MaxRegister(Model):
            initial = 0

            def step(self, state, f, argument, result):
                if f == "write":
                    return max(state, argument)
                return state if result is UNKNOWN or result == state else ILLEGAL
    """

    initial: State = None
    knows: ClassVar[tuple[str, ...]] = ()
    """The names of the supported operations. If not empty, a history with any other operation is rejected."""
    always_legal: ClassVar[tuple[str, ...]] = ()
    """The operations that are legal in every state, whatever they return. A history of only these proves nothing."""
    has_precedences: ClassVar[bool] = False
    """Whether the model implements `precedes`."""

    def step(self, state: State, f: str, argument: Value, result: Value) -> State | Illegal:
        """Return the state after `f(argument)` returns `result` in `state`, or `ILLEGAL` if it cannot."""
        raise NotImplementedError(f"{type(self).__name__} must say what its operations do: define step")

    def partition(self, operation: Operation) -> Hashable:
        """Return the key of the object that the operation acts on.

        Objects are checked separately (P-compositionality). That is sound only if operations on different objects
        never influence each other.
        """
        return None

    def observes(self, f: str, argument: Value, result: Value) -> bool:
        """Return whether the operation with this result is read-only, like a read or a failed comparison.

        For the result `UNKNOWN`, return True only if the operation changes nothing whatever its result.
        """
        return False

    def overwrites(self, f: str, argument: Value, result: Value) -> bool:
        """Return whether the operation is a blind write: always legal, and independent of the previous state."""
        return False

    def goal(self, f: str, argument: Value, result: Value) -> State | Illegal:
        """Return the only state in which a read-only operation can return `result`, or `ILLEGAL` if not unique."""
        return ILLEGAL

    def landing(self, f: str, argument: Value, result: Value) -> State | Illegal:
        """Return the state that the operation produces, or `ILLEGAL` if that state depends on the previous state.

        An operation with a fixed resulting state may still be illegal in some states, like a successful
        compare-and-set. With the result `UNKNOWN`, the operation may also have changed nothing.
        """
        return ILLEGAL

    def needs(self, f: str, argument: Value, result: Value) -> State | Illegal:
        """Return the only state in which the operation changes anything, or `ILLEGAL` if there are several.

        In every other state the operation is illegal, like a successful compare-and-set, or has no effect if its
        result is `UNKNOWN`.
        """
        return ILLEGAL

    def leads(self, state: State, goal: State) -> bool:
        """Return whether incremental updates, such as appends, may turn `state` into the observed state `goal`.

        An update is incremental if its resulting state depends on the previous state, so that `landing` returns
        `ILLEGAL`.
        """
        return True

    def fitted(self, operations: Sequence[Operation]) -> Model:
        """Return a model specialized to these operations on one object, which can prune dead ends earlier.

        The specialized `step` may return `ILLEGAL` whenever the remaining operations could not be linearized
        afterwards. `operations` are frozen, have passed through `arranged`, and include failed operations.
        """
        return self

    def order(self, operations: Sequence[Operation]) -> Iterator[Sequence[Operation] | NoOrder | None]:
        """Look for a linearization of the operations on one object by a method faster than the general search.

        Yield None after each step of work, and finally the linearization, or `NoOrder` if certainly none exists. If
        the iterator ends with neither, the general search runs. `operations` have passed through `arranged`, and
        include failed operations.
        """
        return iter(())

    def precedes(self, first: Operation, second: Operation) -> bool:
        """Return whether `first` comes before `second` in every linearization.

        The search calls this method only if `has_precedences` is set, and only for overlapping successful
        operations.
        """
        return False

    def arranged(self, operation: Operation) -> Operation:
        """Normalize an operation to the form that `partition` and `step` expect.

        Override this method if histories have several notations for one operation.
        """
        return operation


class KeyedModel(Model):
    """A model with a separate object for each key. Operations without a key share one object."""

    def partition(self, operation: Operation) -> Hashable:
        return exact(operation.key)  # type: ignore[no-any-return]  # frozen values are hashable


class SequentialModel(Model):
    """A deterministic model, defined by an `apply` method that returns the next state and the only legal result.

    Example:
        class Counter(SequentialModel):
            initial = 0

            def apply(self, state, f, argument):
                if f == "add":
                    return state + argument, state + argument
                return state, state
    """

    def apply(self, state: State, f: str, argument: Value) -> tuple[State, Value]:
        """Return the next state and the result of running `f(argument)` in `state`."""
        raise NotImplementedError(f"{type(self).__name__} must say what its operations do: define apply")

    def step(self, state: State, f: str, argument: Value, result: Value) -> State | Illegal:
        """Return the next state from `apply`, or `ILLEGAL` if `apply` gives a result other than `result`."""
        after, answer = self.apply(state, f, argument)
        return after if result is UNKNOWN or exact(answer) == exact(result) else ILLEGAL


def with_exact_values(operation: Operation) -> Operation:
    """Return the operation with its argument and result converted by `exact`, so that True differs from 1."""
    argument, result = exact(operation.argument), exact(operation.result)
    if argument is operation.argument and result is operation.result:
        return operation
    return msgspec.structs.replace(operation, argument=argument, result=result)


def unsupported(model: Model, f: str) -> UnsupportedHistory:
    """Build the error for an operation that `model` does not support."""
    return UnsupportedHistory(f"a {type(model).__name__} knows {', '.join(model.knows)}, not {f}")
