"""`ShelfModel`: what `Shelves` must do for one key, written with a dict and none of raftlog's code."""

from copy import deepcopy
from dataclasses import dataclass, field, replace
from random import Random
from typing import TypeAlias, get_args

from jepsen_like.sim.machines.shelves import SLOTS, Action, Ending, Program, Rejected, Shelf, Step

Outcome: TypeAlias = tuple[str, list[int] | None]
"""The name of a command's error, or an empty string, and the numbers that the command reports."""
_ACTIONS: tuple[Action, ...] = (*get_args(Action), "fill", "edit", "begin", "undo")
_FAILURES: tuple[Ending, ...] = get_args(Ending)[1:]
_DECLARED_SHARE = 0.7
"""Most failures are declared errors, which report what the steps have seen, and cost no traceback."""


@dataclass
class ShelfModel:
    """One shelf. A program runs on a copy, which is dropped if the program fails."""

    key: str
    revision: int = 0
    boxes: dict[int, list[int]] = field(default_factory=dict)
    """The weight in each slot, followed by the marks."""
    labels: frozenset[str] = frozenset()
    counts: tuple[int, ...] = ()
    events: tuple[int, ...] = ()
    rung: int = 0
    prices: frozenset[tuple[int, int]] = frozenset()

    @property
    def shelf(self) -> Shelf:
        """The stored state once all timers have run."""
        boxes = [(slot, box[0], box[1:]) for slot, box in sorted(self.boxes.items())]
        return Shelf(
            self.revision, boxes, sorted(self.labels), list(self.counts), self.rung, sorted(self.prices)
        )

    def generate(self, random: Random, max_steps: int) -> Program:
        """Return a random next program. A quarter of the programs fail."""
        actions = random.choices(_ACTIONS, k=random.randint(1, max_steps))
        steps = [Step(action, random.randrange(-2, SLOTS), random.randrange(1, 1000)) for action in actions]
        failure: Ending = "rejects" if random.random() < _DECLARED_SHARE else random.choice(_FAILURES)
        ending: Ending = failure if random.random() < 0.25 else "returns"
        return Program(self.key, self.revision, steps, ending)

    def after(self, program: Program) -> tuple[ShelfModel, Outcome]:
        """Return the shelf after a program, and the program's outcome."""
        # Copying each box by itself ends the aliases of the previous program.
        boxes = {slot: box.copy() for slot, box in self.boxes.items()}
        changed = replace(self, revision=self.revision + 1, boxes=boxes)
        seen, savepoints = list[int](), list[tuple[ShelfModel, list[int]]]()
        for step in program.steps:
            if step.action == "begin":
                savepoints.append(deepcopy((changed, seen)))
            elif step.action in ("release", "undo") and savepoints:
                before = savepoints.pop()
                changed, seen = before if step.action == "undo" else (changed, seen)
            else:
                seen += changed._run_step(*step)
        match program.ending:
            case "returns":
                return changed, ("", seen)
            case "rejects":
                return self, ("Rejected", seen)
            case "long-key":
                return self, ("TableLimitExceeded", None)
            case _:
                return self, ("MachineFault", None)

    def _run_step(self, action: Action, slot: int, number: int) -> list[int]:
        boxes, seen = self.boxes, list[int]()
        nearby = [at for at in range(slot, slot + 6) if at in boxes]
        direction = (1, -1)[number % 2]
        match action:
            case "put":
                boxes[slot] = [number]
            case "fill":
                return [boxes.setdefault(slot + offset, [number])[0] for offset in range(4)]
            case "pop":
                return boxes.pop(slot)[1:] if slot in boxes else [-1]
            case "edit" if slot in boxes:
                boxes[slot].append(number)
                del boxes[slot][1:-3]
                return [sum(box[0] for box in boxes.values())]
            case "alias" if slot in boxes:
                boxes[slot][0] += 1
                boxes[number % SLOTS] = boxes[slot]
            case "range":
                for at in nearby[::direction][:4]:
                    boxes[at][0] += 1
                    seen += (at, *boxes[at])
            case "shift":
                for at in nearby[::direction]:
                    if at in boxes:
                        seen += (at, boxes[at][0])
                        boxes.pop(at + direction, None)
                        boxes[at + 2 * direction] = [at]
            case "drain":
                return [boxes.pop(at)[0] for at in nearby]
            case "label":
                self.labels ^= {f"label {number % 8}"}
                return [len(self.labels)]
            case "count":
                even, odd = self.counts or (0, 0)
                self.counts = (even, odd + number) if slot % 2 else (even + number, odd)
                return list(self.counts)
            case "price":
                self.prices ^= {(slot % 5 - 2, 2 - number % 5)}
            case "emit":
                self.events += (number,)
            case "timer" if number % 4:
                self.rung += number
            case _:
                pass
        return seen


def outcome_of(result: list[int] | BaseException | None) -> Outcome:
    """Return the outcome of a real command, given its result or its error."""
    if isinstance(result, BaseException):
        return type(result).__name__, result.seen if isinstance(result, Rejected) else None
    return "", result
