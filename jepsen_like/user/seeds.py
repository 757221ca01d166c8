"""Chooses the seeds that `simulate` runs, within a budget of time or simulator events."""

import signal
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from types import FrameType
from typing import Final

from jepsen_like.user.outcome import max_seeds, only_seed
from raftlog.util.units import Duration, to_seconds

DEFAULT_SEEDS: Final = 200
DEFAULT_EVENT_BUDGET: Final = 200_000
"""The default budget in simulator events. No further seed starts once the runs have used up the budget."""
GENERATED_LOG_EVENTS: Final = 25_000
"""The events charged to `DEFAULT_EVENT_BUDGET` for checking a seed's generated logs before its run."""
GENERATED_SEEDS: Final = 5
"""The default number of seeds if generated logs can run all of the user's checks."""
CLUSTER_SEED: Final = 1
"""The one of `GENERATED_SEEDS` that also runs a cluster, where a command takes several times as long as in a log.

Its plan has power failures and partitions, and still lets a few hundred calls through.
"""


def chosen_seeds(seeds: int | Iterable[int]) -> list[int]:
    """Return the seeds to run, given a count or an iterable. The environment can select one seed or limit the count."""
    if (selected_seed := only_seed()) is not None:
        return [selected_seed]
    chosen = list(range(seeds) if isinstance(seeds, int) else seeds)
    if not chosen:
        raise ValueError("no seeds: give a number of them, or a range")
    return chosen[: max_seeds()]


class SeedBudget:
    """An iterable of seeds that ends when the time is up or the user presses Ctrl-C.

    Without `minutes`, the budget counts simulator events instead of time, so every host runs the same seeds. The
    time limit always allows at least one seed.
    """

    def __init__(
        self, seeds: int | Iterable[int] | None, minutes: Duration | None, *, prefers_logs: bool = False
    ) -> None:
        """Create a budget from the `seeds` and `minutes` arguments of `simulate`.

        With `prefers_logs`, the default is `GENERATED_SEEDS` seeds, all except one without a cluster.
        """
        self.seconds = minutes * 60 if isinstance(minutes, int | float) else to_seconds(minutes)
        if self.seconds is not None and self.seconds <= 0:
            raise ValueError(f"minutes must be greater than 0, not {minutes}")
        self._seeds: Iterable[int]
        self.total: int | None = None
        """The number of seeds, or None if only time limits the seeds."""
        if seeds is None and minutes is not None and only_seed() is None and max_seeds() is None:
            self._seeds = count()
        else:
            self._seeds = chosen = chosen_seeds(DEFAULT_SEEDS if seeds is None else seeds)
            self.total = len(chosen)
        self._events_left: int | None = None
        self._planned = self.total
        self.without_cluster: Sequence[int] = ()
        """The seeds of which only the generated logs are checked."""
        if seeds is None and minutes is None and prefers_logs:
            self._seeds = first_seeds = list(self._seeds)[:GENERATED_SEEDS]
            self._planned = len(first_seeds)
            if CLUSTER_SEED in first_seeds:  # otherwise the user has selected a single seed
                self.without_cluster = [seed for seed in first_seeds if seed != CLUSTER_SEED]
        elif seeds is None and minutes is None:
            self._events_left = DEFAULT_EVENT_BUDGET
        self.is_over = False
        """Whether the time limit or Ctrl-C ended the iteration before the last seed."""
        self.is_interrupted = False
        """Whether Ctrl-C was pressed."""
        self._began = time.monotonic()

    @property
    def elapsed(self) -> float:
        """The seconds since the budget was created."""
        return time.monotonic() - self._began

    @contextmanager
    def stop_on_interrupt(self) -> Iterator[None]:
        """Make the first Ctrl-C stop after the current seed, so that the results so far can be reported.

        A second Ctrl-C raises KeyboardInterrupt immediately.
        """
        if threading.current_thread() is not threading.main_thread():
            yield
            return

        def end(number: int, frame: FrameType | None) -> None:
            self.is_interrupted = True
            signal.signal(signal.SIGINT, previous_handler)
            sys.stderr.write("\nstopping after this seed; press Ctrl-C again to stop immediately\n")

        previous_handler = signal.signal(signal.SIGINT, end)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, previous_handler)

    def __iter__(self) -> Iterator[int]:
        for number, seed in enumerate(self._seeds):
            if self.is_interrupted or (number and self.seconds is not None and self.elapsed > self.seconds):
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

    def progress(self, done: int) -> str:
        """Describe how much of the budget is used after `done` seeds."""
        if self._events_left is not None and self._planned == DEFAULT_SEEDS:
            share = max(done / DEFAULT_SEEDS, min(1.0, 1 - self._events_left / DEFAULT_EVENT_BUDGET))
            return f"{done} seeds, {share:.0%} of the default budget"
        time_left_text = f", {max(0, self.seconds - self.elapsed):.0f} s left" if self.seconds else ""
        return f"{done}{f' of {self._planned}' if self._planned else ''} seeds{time_left_text}"

    def warnings(self, done: int) -> list[str]:
        """Return a warning if the budget ran out after only `done` of the seeds, or else an empty list."""
        is_used_up = self.is_over or self.is_exhausted or self.without_cluster
        if self.total is None or done == self.total or not is_used_up:
            return []
        limit = f"in {self.elapsed:.0f} s" if self.is_over else "within the default budget"
        text = f"{done} of {self.total} seeds were run {limit}"
        if not self.is_over and (more := len(self.without_cluster)):
            text += f", and the generated calls of {more} more were checked without a cluster"
        return [f'{text}: seeds={self.total} runs all, minutes="5min" goes on for that long']
