"""The seeds that `simulate` runs, and the budget that limits them."""

import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from types import FrameType
from typing import Final

from jepsen_like.user.outcome import most_seeds, only_seed

USUAL_SEEDS: Final = 200
USUAL_EVENTS: Final = 200_000
"""The default budget, in events of the simulator. No further seed begins once the runs have used it up."""
DRAWN_EVENTS: Final = 25_000
"""The events charged to `USUAL_EVENTS` for checking a seed's generated logs before its run."""


def chosen_seeds(seeds: int | Iterable[int]) -> list[int]:
    """The seeds to run: the one that the environment names, or else these."""
    if (only := only_seed()) is not None:
        return [only]
    chosen = list(range(seeds) if isinstance(seeds, int) else seeds)
    if not chosen:
        raise ValueError("no seeds: give a number of them, or a range")
    return chosen[: most_seeds()]


class SeedBudget:
    """Yields seeds until the budget is used up; at least one. Only `minutes` makes the budget depend on time."""

    def __init__(self, seeds: int | Iterable[int] | None, minutes: float | None) -> None:
        """The arguments of `simulate`."""
        if minutes is not None and minutes <= 0:
            raise ValueError(f"{minutes} minutes: give more than 0")
        self.seconds = None if minutes is None else minutes * 60
        self._seeds: Iterable[int]
        self.total: int | None = None
        """The number of seeds; None: as many as there is time for."""
        if seeds is None and minutes is not None and only_seed() is None and most_seeds() is None:
            self._seeds = count()
        else:
            self._seeds = chosen = chosen_seeds(USUAL_SEEDS if seeds is None else seeds)
            self.total = len(chosen)
        self._events_left = USUAL_EVENTS if seeds is None and minutes is None else None
        self.is_over = False
        """Whether the budget ended before the seeds did."""
        self.is_interrupted = False
        """Whether Ctrl-C was pressed."""
        self._began = time.monotonic()

    @property
    def spent(self) -> float:
        """Seconds since it was made."""
        return time.monotonic() - self._began

    @contextmanager
    def ended_by_interrupt(self) -> Iterator[None]:
        """Let Ctrl-C end it after the present seed, so that what the seeds have shown can be said. A second one raises
        KeyboardInterrupt at once."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return

        def end(number: int, frame: FrameType | None) -> None:
            self.is_interrupted = True
            signal.signal(signal.SIGINT, before)
            sys.stderr.write("\nending after this seed; Ctrl-C again ends at once\n")

        before = signal.signal(signal.SIGINT, end)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, before)

    def __iter__(self) -> Iterator[int]:
        for number, seed in enumerate(self._seeds):
            if self.is_interrupted or (number and self.seconds is not None and self.spent > self.seconds):
                self.is_over = True
                return
            yield seed

    def charge(self, events: int) -> None:
        """Count a run against the default budget. Charge runs in the order of their seeds."""
        if self._events_left is not None:
            self._events_left -= events

    @property
    def is_exhausted(self) -> bool:
        """Whether the default budget is used up. The caller must then ignore the runs of later seeds."""
        return self._events_left is not None and self._events_left <= 0

    def remark(self, done: int) -> list[str]:
        """Say that the simulation stopped early, if some seeds were not run."""
        if self.total is None or done == self.total or not (self.is_over or self.is_exhausted):
            return []
        limit = f"in {self.spent:.0f} s" if self.is_over else "within the default budget"
        text = f"{done} of {self.total} seeds were run {limit}"
        return [f"{text}: seeds={self.total} runs all, minutes=5 goes on for that long"]
