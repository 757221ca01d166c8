"""The counter model, with a fast way to linearize a counter that only rises or only falls.

The reads of a monotonic counter are ordered by their values, and the difference between two reads is the sum of the
additions between them. So `_AddSearch` chooses additions for one read after another, depth first. That is the
NP-complete subset-sum problem, but few additions are in flight at a time, and two rules prune the choices:

- Of two equal additions, the one that was both invoked and completed first goes first. If all additions are equal,
  they go in completion order and no choice remains.
- Indeterminate additions are chosen last, and only one subset of them is tried for each sum. So the method finds
  nearly every linearization, but proves that none exists only if all additions are equal.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import ClassVar

from jepsen_like.check.errors import UnsupportedHistory
from jepsen_like.check.history import UNKNOWN, EventType, Operation, Unknown, Value
from jepsen_like.check.models.model import ILLEGAL, Illegal, KeyedModel, Model, NoOrder, State, unsupported
from jepsen_like.check.models.timeline import Timeline

_STEPS_PER_OPERATION = 300  # after this many steps per operation, the general search takes over


def amount_of(f: str, argument: Value) -> Value:
    """Return the signed amount by which an operation changes the counter."""
    if f == "read":
        return 0
    amount = 1 if argument is None else argument
    return -amount if f == "decrement" else amount


class Counter(KeyedModel):
    """A counter model: `read` returns the initial value plus all `add n`, `increment` and `decrement` operations.

    `increment` and `decrement` take an optional amount, which defaults to 1.

    Example:
        check_linearizable(history, Counter(initial=10))
    """

    knows: ClassVar[tuple[str, ...]] = ("add", "increment", "decrement", "read")
    always_legal: ClassVar[tuple[str, ...]] = ("add", "increment", "decrement")

    def __init__(self, initial: int = 0) -> None:
        self.initial = initial or 0

    def step(self, state: State, f: str, argument: Value, result: Value) -> State | Illegal:
        if f == "read":
            return state if result == state or result is UNKNOWN else ILLEGAL
        if f not in ("add", "increment", "decrement"):
            raise unsupported(self, f)
        return state + amount_of(f, argument)

    amount = staticmethod(amount_of)

    def observes(self, f: str, argument: Value, result: Value) -> bool:
        return f == "read" or argument == 0

    def arranged(self, operation: Operation) -> Operation:
        number = operation.result if operation.f == "read" else operation.argument
        if isinstance(number, bool) or not isinstance(number, int | float | Unknown | None):
            raise UnsupportedHistory(f"a counter is made of numbers, not of {number!r}: {operation}")
        if operation.f == "read" and number is None:
            raise UnsupportedHistory(f"a read of a counter must return a number: {operation}")
        return operation

    def goal(self, f: str, argument: Value, result: Value) -> State | Illegal:
        return result if f == "read" else ILLEGAL

    def fitted(self, operations: Sequence[Operation]) -> Model:
        rises = all(
            operation.f == "read"
            or (operation.f != "decrement" and (operation.argument is None or operation.argument >= 0))
            for operation in operations
        )
        return _RisingCounter(self.initial) if rises else self

    def order(self, operations: Sequence[Operation]) -> Iterator[Sequence[Operation] | NoOrder | None]:
        return counter_order(operations, self.initial) if type(self) is Counter else iter(())


class _RisingCounter(Counter):
    """A counter whose value never falls."""

    def leads(self, state: State, goal: State) -> bool:
        return bool(state <= goal)


def counter_order(
    operations: Sequence[Operation], initial: int
) -> Iterator[Sequence[Operation] | NoOrder | None]:
    """Look for a linearization of a counter's operations, following the protocol of `Model.order`."""
    not_failed = [operation for operation in operations if operation.outcome is not EventType.FAIL]
    adds = [operation for operation in not_failed if operation.f != "read"]
    reads = [
        operation for operation in not_failed if operation.f == "read" and operation.outcome is EventType.OK
    ]
    amounts = {amount_of(add.f, add.argument) for add in adds}
    if not all(isinstance(number, int) for number in (initial, *amounts, *(read.result for read in reads))):
        return  # sums of floats depend on their order
    # Two cheap checks catch most violations: each read against its bounds, and the reads against each other.
    for read, low, high in bounds_of_reads(adds, reads, initial):
        if not low <= read.result <= high:
            yield NoOrder(_completion(read), f"the counter was between {low} and {high}")
            return
    if min(amounts, default=0) >= 0 or max(amounts) <= 0:
        distances = {read.invoked: abs(read.result - initial) for read in reads}
        if (stale := _stale_read([_add(add) for add in adds], reads, distances)) is not None:
            yield NoOrder(_completion(stale), "another read, with the additions after it, had shown more")
        else:
            yield from _AddSearch(adds, reads, initial, is_equal=len(amounts - {0}) < 2).order()


def bounds_of_reads(
    adds: list[Operation], reads: list[Operation], initial: int
) -> Iterable[tuple[Operation, int, int]]:
    """Yield each read of a counter with the lowest and the highest value that the read may return.

    An addition becomes possible at its invocation and certain at its completion. A read's bounds start from what is
    certain at the read's invocation, and widen with every addition that is possible before the read completes. One
    sweep over the events computes all bounds.
    """
    moments: list[tuple[int, str, Operation]] = []
    moments += [(add.invoked, "invoked", add) for add in adds]
    moments += [(add.returned, "added", add) for add in adds if add.returned is not None]
    moments += [(read.invoked, "reading", read) for read in reads]
    moments += [(read.returned or 0, "read", read) for read in reads]
    moments.sort(key=lambda moment: moment[0])
    certain, below, above = initial, 0, 0  # below, above: sums of the uncertain negative and positive amounts
    bounds_at_invocation: dict[int, tuple[int, int]] = {}
    invoked_below, invoked_above = 0, 0  # running totals; a difference gives what was invoked during a read
    for _, kind, operation in moments:
        amount = amount_of(operation.f, operation.argument)
        match kind:
            case "invoked":
                below, above = below + min(amount, 0), above + max(amount, 0)
                invoked_below, invoked_above = invoked_below + min(amount, 0), invoked_above + max(amount, 0)
            case "added":
                certain += amount
                below, above = below - min(amount, 0), above - max(amount, 0)
            case "reading":
                bounds_at_invocation[operation.invoked] = (
                    certain + below - invoked_below,
                    certain + above - invoked_above,
                )
            case _:
                low, high = bounds_at_invocation.pop(operation.invoked)
                yield operation, low + invoked_below, high + invoked_above


def _completion(operation: Operation) -> int:
    assert operation.returned is not None, f"a successful operation has no completion: {operation}"
    return operation.returned


def _stale_read(adds: list[_Add], reads: list[Operation], distances: dict[int, int]) -> Operation | None:
    """Return the first read that shows less than an earlier read plus the additions certainly between them."""
    moments: list[tuple[float, int, Operation | None]] = []  # (event, change of the in-flight sum, read)
    for add in adds:
        if add.returned < math.inf:
            moments += [(add.invoked, add.amount, None), (add.returned, -add.amount, None)]
    moments += [(event, 0, read) for read in reads for event in (read.invoked, _completion(read))]
    completed_sum = in_flight_sum = highest = surplus = 0
    lower_bounds: dict[int, int] = {}
    for event, amount, read in sorted(moments, key=lambda moment: moment[0]):
        in_flight_sum += amount
        completed_sum -= min(amount, 0)
        if read is None:
            continue
        if event == read.invoked:
            lower_bounds[read.invoked] = max(highest, completed_sum + surplus)
        elif distances[read.invoked] < lower_bounds.pop(read.invoked):
            return read
        else:
            highest = max(highest, distances[read.invoked])
            # Whatever the successful additions cannot explain was contributed by indeterminate additions.
            surplus = max(surplus, distances[read.invoked] - completed_sum - in_flight_sum)
    return None


@dataclass(frozen=True, slots=True, eq=False)
class _Add:
    """An addition with its absolute amount. `returned` is infinite if the addition is indeterminate."""

    amount: int
    invoked: int
    returned: float
    operation: Operation


_Choice = tuple[tuple[_Add, ...], float]
"""The additions chosen to precede a read, and the latest invocation among all operations ordered so far."""


@dataclass(slots=True)
class _Level:
    """The search state before one read: the candidate additions in completion order, and the number invoked so far."""

    candidates: tuple[_Add, ...]
    invoked: int
    choices: Iterator[_Choice | None]
    chosen: tuple[_Add, ...] = ()


class _AddSearch:
    """A depth-first search that assigns the additions of a monotonic counter to the gaps between its reads."""

    def __init__(
        self, adds: list[Operation], reads: list[Operation], initial: int, *, is_equal: bool
    ) -> None:
        self._has_equal_amounts = is_equal
        self._reads = sorted(reads, key=lambda read: (abs(read.result - initial), read.invoked))
        self._distances = [abs(read.result - initial) for read in self._reads]
        # The earliest completion among each read and its successors.
        self._ends = [*accumulate(map(_completion, reversed(self._reads)), min)][::-1]
        self._adds = [_add(operation) for operation in adds]
        self._nonzero_adds = [add for add in self._adds if add.amount]
        self._seen: set[tuple[int, ...]] = set()

    def order(self) -> Iterator[Sequence[Operation] | NoOrder | None]:
        first = self._level(0, (), 0, -math.inf)
        path = [] if first is None else [first]
        deepest = 0
        for _ in range(_STEPS_PER_OPERATION * (len(self._adds) + len(self._reads) + 1)):
            yield None
            if not path:
                break
            if len(path) > len(self._reads):
                yield self._order(path)
                return
            deepest = max(deepest, len(path) - 1)
            # Try the next set of additions before the current read, or backtrack if none is left.
            top = path[-1]
            try:
                choice = next(top.choices)
            except StopIteration:
                path.pop()
                continue
            if choice is not None:
                top.chosen, now = choice
                if self._has_equal_amounts:
                    waiting = top.candidates[len(top.chosen) :]
                else:
                    waiting = tuple(add for add in top.candidates if add not in top.chosen)
                next_level = self._level(
                    len(path), waiting, top.invoked, max(now, self._reads[len(path) - 1].invoked)
                )
                path += [] if next_level is None else [next_level]
        if self._has_equal_amounts and not path:
            yield NoOrder(_completion(self._reads[deepest]), "another read, or an addition, contradicts it")

    def _level(self, depth: int, waiting: tuple[_Add, ...], invoked: int, now: float) -> _Level | None:
        """Return the search state before read number `depth`, or None if it is impossible or already tried."""
        if not self._has_equal_amounts:  # equal additions leave one choice, so no state is reached twice
            key = (depth, *(add.invoked for add in waiting if add.returned < math.inf))
            if key in self._seen:
                return None
            self._seen.add(key)
        if depth == len(self._reads):
            remaining = (*waiting, *self._nonzero_adds[invoked:])
            return _Level(remaining, 0, iter(())) if all(add.returned >= now for add in remaining) else None
        read = self._reads[depth]
        if now > _completion(read):
            return None
        previously_invoked = invoked
        while invoked < len(self._nonzero_adds) and self._nonzero_adds[invoked].invoked < self._ends[depth]:
            invoked += 1
        if invoked > previously_invoked:
            waiting = tuple(
                sorted(
                    (*waiting, *self._nonzero_adds[previously_invoked:invoked]), key=lambda add: add.returned
                )
            )
        missing = self._distances[depth] - (self._distances[depth - 1] if depth else 0)
        return _Level(waiting, invoked, self._choices(waiting, missing, now, read.invoked))

    def _choices(
        self, waiting: tuple[_Add, ...], missing: int, now: float, after: int
    ) -> Iterator[_Choice | None]:
        """Yield the subsets of `waiting` that sum to `missing`, and None after every step of work.

        Additions that are not chosen must be able to follow the read, which is invoked at `after`.
        """
        if self._has_equal_amounts or not missing:
            count = missing // waiting[0].amount if missing and waiting else 0
            chosen, remaining = waiting[:count], waiting[count:]
            now = max(now, *(add.invoked for add in chosen)) if chosen else now
            if sum(add.amount for add in chosen) == missing and (
                not remaining or remaining[0].returned >= max(now, after)
            ):
                yield chosen, now
            return
        completed = [add for add in waiting if add.returned < math.inf]
        for total, indeterminate in sorted(_subset_sums(waiting[len(completed) :], missing).items()):
            latest = max((now, *(add.invoked for add in indeterminate)))
            for choice in _completed_choices(completed, missing - total, latest, after):
                yield None if choice is None else ((*choice[0], *indeterminate), choice[1])

    def _order(self, path: list[_Level]) -> Sequence[Operation]:
        """Build the linearization from the choices along `path`. Additions of zero may go anywhere."""
        timeline = Timeline()
        chosen = [sorted(level.chosen, key=lambda add: add.invoked) for level in path[:-1]]
        last = [add for add in path[-1].candidates if add.returned < math.inf]
        for adds, read in zip(chosen, self._reads, strict=True):
            for operation in (*(add.operation for add in adds), read):
                assert timeline.add(operation), f"{operation} cannot come after {timeline.latest}"
        for add in sorted(last, key=lambda add: add.invoked):
            assert timeline.add(add.operation), f"{add.operation} cannot come after {timeline.latest}"
        for add in self._adds:
            if not add.amount and add.returned < math.inf:
                timeline.add_since(-math.inf, add.operation)
        return timeline.order()


def _add(operation: Operation) -> _Add:
    returned = math.inf if operation.returned is None else operation.returned
    return _Add(abs(amount_of(operation.f, operation.argument)), operation.invoked, returned, operation)


def _subset_sums(adds: Sequence[_Add], max_sum: int) -> dict[int, tuple[_Add, ...]]:
    """Return every subset sum of the additions up to a limit, each with one subset that produces the sum."""
    subsets: dict[int, tuple[_Add, ...]] = {0: ()}
    for add in adds:
        for total, chosen in list(subsets.items()):
            if total + add.amount <= max_sum:
                subsets.setdefault(total + add.amount, (*chosen, add))
    return subsets


def _completed_choices(adds: Sequence[_Add], total: int, now: float, after: int) -> Iterator[_Choice | None]:
    """Yield the subsets of completed additions that sum to `total`, and None after every step of work.

    Subsets with the earliest completions come first.
    """
    reachable_sums = [1]  # bit n: the additions from here on can make n
    for add in reversed(adds):
        reachable_sums.append((reachable_sums[-1] | reachable_sums[-1] << add.amount) & (1 << total + 1) - 1)
    reachable_sums.reverse()
    twins = _twins(adds, now)
    stack = [(0, total, now, math.inf, 0)]
    while stack:
        yield None
        index, missing, latest, earliest_skipped_end, chosen = stack.pop()
        if not missing:
            if max(latest, after) <= min(
                earliest_skipped_end, adds[index].returned if index < len(adds) else math.inf
            ):
                yield tuple(candidate for bit, candidate in enumerate(adds) if chosen >> bit & 1), latest
            continue
        if not reachable_sums[index] >> missing & 1:
            continue
        add = adds[index]
        # Either skip the addition, which must then be able to follow the read, or choose it.
        if add.returned >= max(latest, after):
            stack.append((index + 1, missing, latest, min(earliest_skipped_end, add.returned), chosen))
        twin = twins[index]
        if add.amount <= missing and add.invoked <= earliest_skipped_end and (twin < 0 or chosen >> twin & 1):
            stack.append(
                (
                    index + 1,
                    missing - add.amount,
                    max(latest, add.invoked),
                    earliest_skipped_end,
                    chosen | 1 << index,
                )
            )


def _twins(adds: Sequence[_Add], now: float) -> list[int]:
    """Return for each addition the index of an equal addition that can go first, or -1.

    Such a twin completed earlier, and was invoked either earlier or before `now`, so choosing the twin delays
    nothing.
    """
    latest: dict[int, int] = {}
    twins = []
    for index, add in enumerate(adds):
        twin = latest.get(add.amount, -1)
        twins.append(twin if twin >= 0 and adds[twin].invoked <= max(now, add.invoked) else -1)
        latest[add.amount] = index
    return twins
