"""`Shelves`: a class with tables and plain attributes, whose command runs a list of steps and may then fail."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from decimal import Decimal
from itertools import islice
from typing import Annotated, Literal, NamedTuple, TypeAlias

from raftlog import ByKey, Context, Event, Index, Machine, MachineError, Table, command, query
from raftlog.machine.routing.division import Owns
from raftlog.past.levels import RELEASE_0_6

Action: TypeAlias = Literal[
    "put", "fill", "pop", "edit", "alias", "range", "shift", "drain", "label", "count", "emit", "timer",
    "price", "begin", "release", "undo",
]  # fmt: skip
"""`begin` opens a savepoint. `release` and `undo` end the innermost one, or do nothing outside any."""
Ending: TypeAlias = Literal["returns", "rejects", "crashes", "bad-row", "bad-attribute", "long-key"]
"""How a command ends after its steps. Only a command that `returns` changes anything."""
SLOTS = 24
_TIMER_DELAY = timedelta(milliseconds=200)


class Step(NamedTuple):
    action: Action
    slot: int
    number: int


class Program(NamedTuple):
    """The arguments of one command."""

    key: str
    revision: int
    """The number of earlier programs that have changed the key's shelf."""
    steps: list[Step]
    ending: Ending


class Shelf(NamedTuple):
    """Everything that is stored for one key."""

    revision: int
    boxes: list[tuple[int, int, list[int]]]
    labels: list[str]
    counts: list[int]
    rung: int
    """The sum of the numbers of the timers that have run."""
    prices: list[tuple[int, int]]
    """The tenths and the quarters of each price."""


@dataclass
class Box:
    weight: int
    marks: list[int] = field(default_factory=list)


class Rejected(MachineError):
    seen: list[int]


class _Undone(Exception):
    pass


class Noted(Event):
    key: str
    number: int


class Shelves(Machine, emits=[Noted]):
    """A shelf of numbered boxes for each key. Shelves are independent, so a split changes no result."""

    boxes: Table[tuple[str, int], Box]
    labels: Annotated[Table[str, set[str]], ByKey]
    rung: Annotated[Table[str, int], ByKey]
    prices: Annotated[Table[tuple[str, Decimal, float], None], ByKey]
    revisions: Annotated[dict[str, int], ByKey]
    counts: Annotated[dict[str, list[int]], ByKey]
    by_weight = Index[tuple[str, int], tuple[str, int], Box]("boxes", 0, "weight")
    by_quarters = Index[tuple[str, float], tuple[str, Decimal, float], None]("prices", 0, 2)

    def __init__(self) -> None:
        self.revisions = {}
        self.counts = {}

    @command(shard_by="key", errors=[Rejected])
    def run(
        self, context: Context, key: str, revision: int, steps: list[Step], ending: Ending
    ) -> list[int] | None:
        """Return the numbers that the steps have seen, or None if the shelf has another revision."""
        if self.revisions.get(key, 0) != revision:
            return None
        self.revisions[key] = revision + 1
        runnable = steps if context.level >= RELEASE_0_6 else _without_savepoints(steps)
        seen = self._run_steps(context, key, iter(runnable), is_nested=False)
        if ending != "returns":
            self._leave_traces(context, key)
        match ending:
            case "rejects":
                raise Rejected(seen)
            case "crashes":
                raise ZeroDivisionError("the program ends with an undeclared error")
            case "bad-row":
                self.boxes[key, SLOTS] = Box("heavy")  # type: ignore[arg-type]
            case "bad-attribute":
                self.counts[key] = ["many"]  # type: ignore[list-item]
            case "long-key":
                self.rung[key * 5_000] = 0
            case "returns":
                pass
        return seen

    @command(shard_by="key", errors=[Rejected])
    def ring(self, key: str, number: int) -> None:
        """Add a timer's number, and then fail for every fourth number."""
        self.rung[key] = self.rung.get(key, 0) + number
        if number % 4 == 0:
            raise Rejected([])

    @query(shard_by="key")
    def read_shelf(self, key: str) -> Shelf:
        self._check_indexes(key)
        boxes = [(slot, box.weight, box.marks) for (_, slot), box in self.boxes.range(prefix=(key,))]
        labels, counts = sorted(self.labels.get(key, ())), self.counts.get(key, [])
        prices = [
            (int(tenths * 10), int(quarters * 4))
            for (_, tenths, quarters), _ in self.prices.range(prefix=(key,))
        ]
        return Shelf(self.revisions.get(key, 0), boxes, labels, counts, self.rung.get(key, 0), prices)

    def keep_keys(self, owns: Owns) -> None:
        for key, slot in self.boxes:
            if not owns(key):
                del self.boxes[key, slot]

    def _check_indexes(self, key: str) -> None:
        """Fail the call unless the indexes have exactly the rows of a shelf, with the call's own changes."""
        count, boxes = self.by_weight.count_range(prefix=(key,)), list(self.by_weight.range(prefix=(key,)))
        expected = sorted(self.boxes.range(prefix=(key,)), key=lambda row: row[1].weight)
        assert (count, boxes) == (len(expected), expected), f"an index has {boxes}, and its table {expected}"
        prices = sorted(self.prices.range(prefix=(key,)), key=lambda row: row[0][2])
        assert list(self.by_quarters.range(prefix=(key,))) == prices, f"an index differs from {prices}"

    def _leave_traces(self, context: Context, key: str) -> None:
        """Emit an event and set a timer, which the coming failure must undo."""
        context.emit(Noted(key, -1), key=key)
        context.call_after(_TIMER_DELAY, self.ring, key, 1)

    def _run_steps(self, context: Context, key: str, steps: Iterator[Step], *, is_nested: bool) -> list[int]:
        """Run the steps up to the end of the present savepoint."""
        seen = list[int]()
        for step in steps:
            if step.action == "begin":
                with suppress(_Undone), context.savepoint():
                    seen += self._run_steps(context, key, steps, is_nested=True)
            elif is_nested and step.action == "undo":
                raise _Undone
            elif is_nested and step.action == "release":
                break
            else:
                seen += self._run_step(context, key, step)
        return seen

    def _run_step(self, context: Context, key: str, step: Step) -> list[int]:
        (action, slot, number), boxes, seen = step, self.boxes, list[int]()
        nearby = (key, slot), (key, slot + 6)
        match action:
            case "put":
                boxes[key, slot] = Box(number)
            case "fill":
                seen += [boxes.setdefault((key, each), Box(number)).weight for each in range(slot, slot + 4)]
            case "pop":
                seen += boxes.pop((key, slot), Box(0, [-1])).marks
            case "edit" if (key, slot) in boxes:
                # The loop may make the call forget rows, but not the row of this list.
                marks = boxes[key, slot].marks
                seen.append(sum(box.weight for _, box in boxes.range(prefix=(key,))))
                marks[:] = [*marks[-2:], number]
            case "alias" if (key, slot) in boxes:
                boxes[key, number % SLOTS] = boxes[key, slot]
                boxes[key, slot].weight += 1
            case "range":
                for (_, at), box in islice(boxes.range(*nearby, reverse=number % 2 == 1), 4):
                    box.weight += 1
                    seen += (at, box.weight, *box.marks)
                self._check_indexes(key)
            case "shift":
                direction = -1 if number % 2 else 1
                for (_, at), box in boxes.range(*nearby, reverse=direction < 0):
                    seen += (at, box.weight)
                    boxes.pop((key, at + direction), None)
                    boxes[key, at + 2 * direction] = Box(at)
            case "drain":
                while (first := next(boxes.range(*nearby), None)) is not None:
                    seen.append(boxes.pop(first[0]).weight)
            case "label":
                self.labels.setdefault(key, set()).symmetric_difference_update({f"label {number % 8}"})
                seen.append(len(self.labels[key]))
            case "count":
                self.counts.setdefault(key, [0, 0])[slot % 2] += number
                seen += self.counts[key]
            case "price":
                # The same key has several spellings, such as 0.1 and 0.100.
                zeros = number % 3
                price = key, Decimal(f"{(slot % 5 - 2) * 10**zeros}e-{1 + zeros}"), (number % 5 - 2) / -4
                if self.prices.pop(price, True):
                    self.prices[price] = None
            case "emit":
                context.emit(Noted(key, number), key=key)
            case "timer":
                context.call_after(_TIMER_DELAY, self.ring, key, number)
            case _:
                pass
        return seen


def _without_savepoints(steps: list[Step]) -> list[Step]:
    """Return steps with the same effect, for a feature level that has no savepoints."""
    kept, starts = list[Step](), list[int]()
    for step in steps:
        if step.action == "begin":
            starts.append(len(kept))
        elif step.action == "undo" and starts:
            del kept[starts.pop() :]
        elif step.action == "release" and starts:
            starts.pop()
        else:
            kept.append(step)
    return kept
