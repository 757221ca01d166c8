"""Runs a user's machine under several seeds, in this process or in forks of it, so that it may be defined anywhere."""

from collections import deque
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path

import msgspec

from jepsen_like.process_pool import ProcessPool, Unanswered
from jepsen_like.report.timeline import as_html
from jepsen_like.sim.node import Simulation
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from jepsen_like.user.checked_run import CheckedRun, run_and_check
from jepsen_like.user.drawn import DrawnCalls
from jepsen_like.user.outcome import replay_line
from jepsen_like.user.plans import PlanOptions, plan_for
from jepsen_like.user.user_code import UserCode
from jepsen_like.user.user_workload import UserWorkload
from raftlog.machine.checking.drawn.log import Reached
from raftlog.machine.checking.other_process import OtherProcess
from raftlog.worker.fork import Fork


class SentRun(msgspec.Struct, frozen=True):
    """The fields of a `CheckedRun` that a fork sends. Exceptions cannot be sent; `run.problem` has their text."""

    run: Run
    judged: bool
    timeline: str = ""
    reached: Reached = msgspec.field(default_factory=Reached)
    cause: None = None


class ForkFailed(Exception):
    """A fork has ended during a run."""


class Runner:
    """Runs the machine under one seed after the other."""

    def __init__(
        self,
        code: UserCode,
        options: PlanOptions,
        slow: int | None,
        folder: Path | None,
        other_process: OtherProcess | None,
        drawn: DrawnCalls | None = None,
    ) -> None:
        """`folder`: for timelines of failed runs. `other_process`: the logs are replayed there, too. `drawn`: what is
        checked before each run."""
        self._code = code
        self._options = options
        self._slow = slow
        self._folder = folder
        self._other_process = other_process
        self._drawn = drawn

    def run(self, seeds: Iterable[int]) -> Generator[CheckedRun, None, None]:
        """The run of each seed."""
        with ExitStack() as stack:
            if self._other_process is not None:
                stack.enter_context(self._other_process)
            if self._drawn is not None:
                stack.enter_context(self._drawn)
            yield from map(self._run_one, seeds)

    def _run_one(self, seed: int) -> CheckedRun:
        plan, workload, reached = plan_for(seed, self._options), UserWorkload(self._code), Reached()
        if self._drawn is not None and (failed := self._drawn.check(seed, reached)) is not None:
            return CheckedRun(failed[0], workload, failed[1])
        checked = run_and_check(
            Simulation(plan, workload=workload), workload, self._other_process, self._slow
        )
        checked.reached.add(reached)
        if checked.run.outcome == "failed" and self._folder is not None:
            checked.timeline = self._draw(checked.run, self._folder)
        return checked

    def _draw(self, run: Run, folder: Path) -> str:
        """Repeat a run, and write its timeline."""
        plan, workload = plan_for(run.seed, self._options), UserWorkload(self._code)
        events: list[TraceEvent] = []
        Simulation(plan, watch=events.append, workload=workload).run()
        folder.mkdir(parents=True, exist_ok=True)
        path = folder / f"seed-{run.seed}.html"
        path.write_text(as_html(plan, run, events, replay=replay_line(run.seed)))
        return str(path)


def run_in_forks(runner: Runner, seeds: Iterable[int], workers: int) -> Generator[SentRun, None, None]:
    """The runs of these seeds, in the order of the seeds, so that the outcome does not depend on timing.

    Raises:
        ForkFailed: a fork has ended before its run.
    """
    if workers < 1:
        raise ValueError(f"{workers} workers run nothing: give 1 or more")

    def answers(seeds: Iterator[int]) -> Iterator[SentRun]:
        return (SentRun(each.run, each.judged, each.timeline, each.reached) for each in runner.run(seeds))

    with ProcessPool(workers, lambda _: Fork(answers, int), SentRun) as pool:
        started: deque[int] = deque()
        finished: dict[int, list[SentRun]] = {}

        def start() -> Iterator[int]:
            for seed in seeds:
                started.append(seed)
                yield seed

        for seed, answer in pool.run(start()):
            if isinstance(answer, Unanswered):
                raise ForkFailed(f"the process of seed {seed} {answer.ended}")
            finished.setdefault(seed, []).append(answer)  # a list of seeds may repeat one
            while started and finished.get(started[0]):
                yield finished[started.popleft()].pop()
