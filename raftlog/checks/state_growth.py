"""Finds a command that adds to the state and then sorts all of it, so that each call is slower than the last.

Ordinary tests make too few calls to notice. This check calls each command many times with new arguments, and counts
the sorted items.
"""

import builtins
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from random import Random
from types import FrameType
from typing import Any, Final

import msgspec

from raftlog.checks.command_log import START, entry_of
from raftlog.checks.detectors.divergence import Place
from raftlog.checks.detectors.timeout import CommandTimeout, StepCounter, run_limited
from raftlog.checks.detectors.tracing import is_user_code
from raftlog.checks.generate.calls import CallGenerator
from raftlog.machine.applying.applier import Applier
from raftlog.machine.state_kinds import traits_of
from raftlog.machine.tracking.containers import TrackedList
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import split_call
from raftlog.util.worker.fork import run_in_fork

_CALLS: Final = (10, 30, 1_200, 1_500)
"""The call numbers at which sorted items are counted. A top-1,000 list stops growing before the last two."""
_ARGUMENTS: Final = 3
"""The number of generated calls to try per command, since the command may reject the first."""
_MAX_STEPS: Final = 200_000
"""Lines after which a command is skipped."""
_TRACED_EVERY: Final = 50
"""The interval between traced calls of a class with tables, after the first calls. Tracing makes a scan slow."""
_CALL_SECONDS: Final = 1.0
_TOTAL_SECONDS: Final = 60.0


def find_growing_sort(machine: type[Machine], on_stop: Callable[[str], None] = lambda reason: None) -> str:
    """Describe the first command that sorts more items with each call, or return "".

    `on_stop` is called for each time limit that is reached.
    """

    def find() -> tuple[str, list[str]]:
        calls, stops = CallGenerator(machine, Random(0)), list[str]()
        for method in calls.commands:
            for body in dict.fromkeys(calls.generate_call(method) for _ in range(_ARGUMENTS)):
                try:
                    growing = _growing_sort(machine, body)
                except Exception as error:  # noqa: BLE001 - no client may ever send such arguments
                    if type(error) is CommandTimeout:
                        stops.append(f"{method.call.where} {error}")
                    continue
                if growing:
                    place, size = growing
                    return (
                        f"{method.call.where} takes longer with each call: {place} sorts {size:,} items in"
                        f" call {_CALLS[-1]:,}; keep them in order with bisect.insort or heapq, or sort in a query."
                        " A Table keeps its keys in order"
                    ), stops
        return "", stops

    timed_out = "", [f"the search for growing sorts crashed or ran for over {_TOTAL_SECONDS:g} s"]
    problem, reasons = run_in_fork(find, tuple[str, list[str]], _TOTAL_SECONDS) or timed_out
    for reason in reasons:
        on_stop(reason)
    return problem


def _growing_sort(machine: type[Machine], body: bytes) -> tuple[Place, int] | None:
    """Repeat a call with varied arguments. Return the line whose sort keeps growing and its last size, or None."""
    replica, growing_sizes = Applier(machine), dict[Place, int]()

    def call(number: int) -> None:
        varied = _varied(body, number)
        command = varied if replica.machine.check(varied) is None else body
        entry = entry_of([command], number, START + number, machine.version)
        # Each call decodes and encodes the rows that it uses, which makes tracing slow.
        if traits_of(machine).shares_rows and number > _CALLS[1] and number % _TRACED_EVERY:
            run_limited(lambda: replica.apply(entry), _CALL_SECONDS)
        else:
            StepCounter().run(lambda: replica.apply(entry), _MAX_STEPS, _CALL_SECONDS)

    for previous_count, counted in pairwise((0, *_CALLS)):
        for number in range(previous_count + 1, counted):
            call(number)
        with _counting_sorts() as sizes:
            call(counted)
        # Keep only the lines whose sort has grown by at least one item per two calls since the last count.
        min_growth = (counted - previous_count) // 2
        growing_sizes = {
            place: size for place, size in sizes.items() if size >= growing_sizes.get(place, 0) + min_growth
        }
        if not growing_sizes:
            return None
    return next(iter(growing_sizes.items()))


def _varied(body: bytes, number: int) -> bytes:
    """Return the call with its strings and integers made unique by `number`."""

    def varied(value: Any) -> Any:
        match value:
            case list():
                return [varied(item) for item in value]
            case dict():
                return {key: varied(item) for key, item in value.items()}
            case str():
                return f"{value}{number}"
            case _:
                return value + number if type(value) is int else value

    name, *arguments = split_call(body)
    return msgspec.msgpack.encode([name, *map(varied, arguments)])


@contextmanager
def _counting_sorts() -> Iterator[dict[Place, int]]:
    """Record how many items each line of user code sorts. Use only in a fork, because this replaces `sorted`."""
    sizes: dict[Place, int] = {}
    real: Callable[..., list[Any]] = builtins.sorted

    def note(frame: FrameType, items: list[Any]) -> list[Any]:
        if frame.f_code is TrackedList.sort.__code__ and frame.f_back is not None:
            frame = frame.f_back
        if is_user_code(frame):
            sizes[Place(frame.f_code.co_qualname, frame.f_code.co_filename, frame.f_lineno)] = len(items)
        return items

    def on_event(frame: FrameType, event: str, function: Any) -> None:
        if event == "c_call" and function.__name__ == "sort" and isinstance(function.__self__, list):
            note(frame, function.__self__)

    vars(builtins)["sorted"] = lambda *args, **kwargs: note(sys._getframe(1), real(*args, **kwargs))
    sys.setprofile(on_event)
    try:
        yield sizes
    finally:
        sys.setprofile(None)
        vars(builtins)["sorted"] = real
