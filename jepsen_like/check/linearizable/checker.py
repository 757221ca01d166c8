"""The linearizability check: can each operation have taken effect at one instant between invocation and completion?

`check_linearizable` splits the history into one `_Partition` per object. Each partition has an `ObjectSearch`, and
the searches run round-robin under a shared `_Budget`. If an object has no linearization, a binary search over
prefixes of the history finds the first event that shows the violation.
"""

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass

import msgspec

from jepsen_like.check.history import UNKNOWN, Event, EventType, History, Operation, pair_events
from jepsen_like.check.linearizable.operation_index import OperationIndex
from jepsen_like.check.linearizable.search import Search
from jepsen_like.check.models.model import Model, NoOrder, State, unsupported
from jepsen_like.check.verdict import Verdict

_FIRST_SLICE = 2_000  # steps; each further round doubles it, so short searches end early
_MAX_SLICE = 20_000  # steps between two calls of `expired`
_MAX_POSITIONS = 8_000_000  # held by all searches of a check together: about 4 GB
_LOCATE_STEPS = 100_000  # to find the first bad event after a limit was reached, about half a second
_STEPS_PER_OPERATION = 40  # what most histories take for each operation
_PREFIXES_SHOWN = 10


@dataclass(frozen=True, slots=True)
class LegalPrefix:
    """A legal order of operations that cannot be extended, and the model's state after that order."""

    order: tuple[Operation, ...]
    state: State


@dataclass(frozen=True, slots=True)
class Impossible:
    """The counterexample that shows why a history is not linearizable.

    - `event` is the position of the completion that ends the shortest non-linearizable prefix.
    - `operation` is the operation that `event` completes, and `partition` is the object that the operation acts on.
    - `prefixes` are legal orders of all operations that completed earlier. `operation` can follow none of them.
    - `is_certain` is False if a limit was reached before `operation` was proved to be at fault. The events up to
      `event` are not linearizable, but an earlier operation may be the cause.
    - `reason` is a one-sentence explanation if the violation was found without a search, and "" otherwise.
    """

    event: int
    operation: Operation
    partition: Hashable
    prefixes: tuple[LegalPrefix, ...]
    is_certain: bool = True
    reason: str = ""


@dataclass(frozen=True, slots=True)
class Linearizability:
    """The result of `check_linearizable`.

    - `verdict` is UNKNOWN if the budget or the time ran out, or if the history has no operations.
    - `operations` is the number of operations, not counting failed ones.
    - `steps` is the number of transitions tried. The count depends only on the history and the model.
    - `impossible` is the counterexample, set exactly when the verdict is INVALID.
    - `orders` has a linearization of each object if the verdict is VALID, in order of the objects' first appearance.
    """

    verdict: Verdict
    operations: int
    steps: int
    impossible: Impossible | None
    orders: dict[Hashable, tuple[Operation, ...]]

    @property
    def first_bad_event(self) -> int | None:
        """The position of the completion that ends the shortest non-linearizable prefix.

        If a limit was reached before that prefix was found, the value is the first completion known to be
        impossible by itself, or None if no such completion is known.
        """
        return self.impossible.event if self.impossible is not None and self.impossible.is_certain else None


def check_linearizable(
    history: History | Iterable[Event],
    model: Model | type[Model],
    *,
    budget: int | None = None,
    expired: Callable[[], bool] = lambda: False,
) -> Linearizability:
    """Check whether the operations have an order that `model` allows and that respects real time.

    Failed operations are ignored. An indeterminate operation may take effect at any time after its invocation, or
    never. Objects (`Model.partition`) are searched round-robin, and the first object without a linearization ends
    the check. The problem is NP-complete: many indeterminate operations can make the search very slow.

    - `budget` limits the total number of steps, and gives the same verdict on every host.
    - `expired` is polled between slices of the search. If the callback uses a clock, a slow host may get UNKNOWN.

    Example:
        result = check_linearizable(history, CasRegister())
        assert result.verdict is Verdict.VALID, result.impossible

    Raises:
        Malformed: a completion has no matching invocation.
        UnsupportedHistory: the history has an operation or a value that the model does not support.
    """
    return _Check(list(history), model() if isinstance(model, type) else model, budget, expired).result()


class ObjectSearch:
    """The resumable search for a linearization of the operations on one object.

    The model's own fast method (`Model.order`) runs first. If that method cannot decide, the general `Search` takes
    over. `found`, `steps` and `positions` have the same meaning as on `Search`.
    """

    def __init__(self, model: Model, operations: Sequence[Operation]) -> None:
        self._model = model
        self._operations = operations
        self._fast_search = model.order(operations)
        self._fast_steps = 0
        self._fast_result: Sequence[Operation] | NoOrder | None = None
        self._search: Search | None = None
        self._step()

    @property
    def found(self) -> bool | None:
        if self._search is not None:
            return self._search.found
        return None if self._fast_result is None else not isinstance(self._fast_result, NoOrder)

    @property
    def steps(self) -> int:
        return self._fast_steps + (0 if self._search is None else self._search.steps)

    @property
    def positions(self) -> int:
        return self._fast_steps if self._search is None else self._search.positions

    @property
    def suspect(self) -> tuple[int, bool]:
        """The position of the completion at which a failed search got stuck, with a flag.

        The flag says whether all operations that completed earlier are known to have a linearization.
        """
        if self._search is not None:
            return self._search.suspect
        assert isinstance(self._fast_result, NoOrder), "only a failed search has a suspect"
        return self._fast_result.near, False

    @property
    def refuted(self) -> int | None:
        """The completion of an operation that no order can explain, if one was found without a search."""
        if self._search is None:
            return self._fast_result.near if isinstance(self._fast_result, NoOrder) else None
        rank = self._search.refuted
        return None if rank is None else self._search.index.returns[rank].returned

    def order(self) -> Sequence[Operation]:
        """Return the linearization that was found."""
        if self._search is not None:
            return self._search.order()
        return self._fast_result if isinstance(self._fast_result, Sequence) else ()

    def advance(self, steps: int) -> None:
        """Continue the search for about `steps` steps, or until the search ends."""
        limit = self.steps + steps
        while self.found is None and self.steps < limit:
            if self._search is None:
                self._fast_steps += 1
                self._step()
            else:
                self._search.advance(limit - self.steps)

    def _step(self) -> None:
        """Run one step of `Model.order`, and start the general search if that method ends undecided."""
        try:
            self._fast_result = next(self._fast_search)
        except StopIteration:
            self._search = Search(OperationIndex(self._model, self._operations))


class _Budget:
    """The limits that all searches of one check share: steps, positions in memory, and the caller's timeout."""

    def __init__(self, budget: int | None, expired: Callable[[], bool]) -> None:
        self._budget = budget
        self._expired = expired
        self._positions_held = 0
        self.spent = 0

    def advance(self, search: ObjectSearch, max_steps: int) -> bool | None:
        """Run one slice of `search`, and return whether a linearization exists, or None if still undecided."""
        if search.found is not None or self.exhausted:
            return search.found
        steps, positions = search.steps, search.positions
        search.advance(max_steps if self._budget is None else min(max_steps, self._budget - self.spent))
        self.spent += search.steps - steps
        self._positions_held += search.positions - positions
        return search.found

    def finish(self, search: ObjectSearch) -> bool | None:
        """Run `search` until it ends or a limit is reached, and then stop counting the memory that it used."""
        held = self._positions_held
        while search.found is None and not self.exhausted:
            self.advance(search, _MAX_SLICE)
        self._positions_held = held
        return search.found

    @property
    def exhausted(self) -> bool:
        """Whether the step, memory or time limit has been reached."""
        spent = self._budget is not None and self.spent >= self._budget
        return spent or self._positions_held > _MAX_POSITIONS or self._expired()


class _Check:
    """One run of `check_linearizable`, which searches all objects and locates the first violation."""

    def __init__(
        self, events: Sequence[Event], model: Model, budget: int | None, expired: Callable[[], bool]
    ) -> None:
        self._model = model
        self._budget = budget
        self._expired = expired
        objects: dict[Hashable, list[Operation]] = {}
        for operation in pair_events(events):
            if model.knows and operation.f not in model.knows:
                raise unsupported(model, operation.f)
            operation = model.arranged(operation)
            objects.setdefault(model.partition(operation), []).append(operation)
        self._partitions = [_Partition(key, model, operations) for key, operations in objects.items()]

    def result(self) -> Linearizability:
        budget = _Budget(self._budget, self._expired)
        broken = self._search_round_robin(budget)
        size = sum(partition.size for partition in self._partitions)
        if broken is not None:
            return Linearizability(
                Verdict.INVALID, size, budget.spent, self._find_earliest_violation(broken), {}
            )
        if not self._partitions or any(partition.search.found is None for partition in self._partitions):
            return Linearizability(Verdict.UNKNOWN, size, budget.spent, None, {})
        orders = {partition.key: tuple(partition.search.order()) for partition in self._partitions}
        return Linearizability(Verdict.VALID, size, budget.spent, None, orders)

    def _search_round_robin(self, allowance: _Budget) -> _Partition | None:
        """Advance all searches round-robin in growing slices, and return the first object found non-linearizable."""
        for partition in self._partitions:
            if partition.search.found is False:  # quickly refuted, whatever the limits
                return partition
        undecided = self._partitions
        max_steps = _FIRST_SLICE
        while undecided and not allowance.exhausted:
            for partition in undecided:
                if allowance.advance(partition.search, max_steps) is False:
                    return partition
            undecided = [partition for partition in undecided if partition.search.found is None]
            max_steps = min(max_steps * 2, _MAX_SLICE)
        return None

    def _find_earliest_violation(self, broken: _Partition) -> Impossible:
        """Find the first impossible event over all objects.

        An undecided object may fail earlier than `broken`. This phase may take as many steps as the search for the
        verdict. If `broken` was refuted without a search, the phase gets only about as many steps as a history
        without indeterminate operations needs.
        """
        min_steps = max(_LOCATE_STEPS, _STEPS_PER_OPERATION * broken.size)
        budget = None if self._budget is None else max(self._budget, min_steps)
        budget = budget if broken.search.refuted is None else min_steps
        # Allow a minimum of steps even after the timeout, so that an INVALID verdict usually comes with its event.
        limits = _Budget(budget, lambda: limits.spent >= _LOCATE_STEPS and self._expired())
        event, is_certain = broken.first_bad_event(limits)
        for partition in self._partitions:
            if partition is broken or partition.search.found:
                continue
            # Only a violation before the best event so far matters, so search just that prefix.
            earlier = partition.prefix(event)
            if limits.finish(earlier.search) is False:
                broken, (event, is_certain) = partition, earlier.first_bad_event(limits)
        return broken.counterexample(event, is_certain)


class _Partition:
    """The operations on one object, with the search for their linearization."""

    def __init__(self, key: Hashable, model: Model, operations: Sequence[Operation]) -> None:
        self.key = key
        self.search = ObjectSearch(model, operations)
        self._model = model
        self._operations = operations

    @property
    def size(self) -> int:
        """The number of operations that took effect or may have taken effect."""
        return sum(operation.outcome is not EventType.FAIL for operation in self._operations)

    def prefix(self, position: int) -> _Partition:
        """Return a new partition with only what was known right after the event at `position`."""
        return _Partition(self.key, self._model, self._upto(position))

    def _upto(self, position: int) -> list[Operation]:
        return [
            _as_of(operation, position) for operation in self._operations if operation.invoked <= position
        ]

    def first_bad_event(self, allowance: _Budget) -> tuple[int, bool]:
        """Return the last completion of the shortest known non-linearizable prefix, and whether it is at fault.

        The whole history is non-linearizable, and every prefix of a linearizable history is linearizable, so a
        binary search applies. The first guess is the completion at which the search got stuck, which is nearly
        always right. The true event can be later, because the full search uses results that the prefix does not
        contain yet.
        """
        completions = sorted(
            operation.returned for operation in self._operations if operation.returned is not None
        )
        suspect, is_bound = self.search.suspect
        guess = min(bisect_left(completions, suspect), len(completions) - 1)
        has_order = {-1: True, len(completions) - 1: False}  # by index of a prefix's last completion
        refuted: list[int] = []  # completions that are impossible by themselves
        if is_bound:
            has_order[guess - 1] = True

        def fails(place: int) -> bool:
            if allowance.exhausted:
                return True
            search = self.prefix(completions[place]).search
            is_linearizable = allowance.finish(search)
            if is_linearizable is not None:
                has_order[place] = is_linearizable
            if search.refuted == completions[place]:
                refuted.append(completions[place])
            return not is_linearizable

        first_failing = first_where(fails, guess if is_bound else 0, len(completions) - 1, guess)
        # The answer is exact only if both neighbouring prefixes were decided before a limit was reached.
        if has_order.get(first_failing) is False and has_order.get(first_failing - 1):
            return completions[first_failing], True
        if refuted:
            return min(refuted), True
        return min(
            completions[end_index] for end_index, is_linearizable in has_order.items() if not is_linearizable
        ), False

    def counterexample(self, event: int, is_certain: bool) -> Impossible:
        """Build the counterexample for the completion at `event`, with some legal orders of the earlier operations."""
        operation = next(operation for operation in self._operations if operation.returned == event)
        refuted = next(self._model.order(self._upto(event)), None)
        reason = refuted.reason if isinstance(refuted, NoOrder) else ""
        if not is_certain:
            return Impossible(event, operation, self.key, (), is_certain=False, reason=reason)
        index = OperationIndex(self._model, self._upto(event - 1))
        prefix_search = Search(index, stop_at=len(index.returns))
        while prefix_search.found is None and len(prefix_search.collected_orders) < _PREFIXES_SHOWN:
            prefix_search.advance(1)
            if max(prefix_search.steps, prefix_search.positions) > _MAX_SLICE:
                break
        prefixes = [LegalPrefix(tuple(order), state) for order, state in prefix_search.collected_orders]
        return Impossible(event, operation, self.key, tuple(prefixes), reason=reason)


def _as_of(operation: Operation, position: int) -> Operation:
    """Return the operation as known right after the event at `position`: indeterminate if it completed later."""
    if operation.returned is None or operation.returned <= position:
        return operation
    return msgspec.structs.replace(operation, result=UNKNOWN, outcome=EventType.INFO, returned=None)


def first_where(predicate: Callable[[int], bool], low: int, high: int, guess: int) -> int:
    """Return the smallest number in `low..high` that satisfies a monotonic predicate, which must hold for `high`.

    An exponential search outwards from `guess` precedes the binary search, so a good guess needs few calls.
    """
    assert low <= guess <= high, f"the guess {guess} lies outside {low}..{high}"
    stride = 1
    if guess < high and not predicate(guess):
        low = guess + 1
        while low + stride - 1 < high:
            probe = low + stride - 1
            if predicate(probe):
                high = probe
                break
            low, stride = probe + 1, stride * 2
    else:
        high = guess
        while high - stride >= low:
            probe = high - stride
            if not predicate(probe):
                low = probe + 1
                break
            high, stride = probe, stride * 2
    while low < high:
        middle = (low + high) // 2
        low, high = (low, middle) if predicate(middle) else (middle + 1, high)
    return high
