"""`check_machine` explores the same calls on a slow computer, or warns that it stopped early."""

import signal
import time
from itertools import count
from typing import Any

import pytest

from raftlog import CheckFailed, Machine, check_machine, command, encode_call
from raftlog.checks import determinism
from raftlog.checks.command_log import CommandLog
from raftlog.checks.detectors.timeout import StepCounter, TooManySteps
from raftlog.checks.diagnosis import shrinker
from raftlog.checks.generate import logs as log
from raftlog.checks.generate.logs import GeneratedLog, generate_log
from raftlog.checks.replay import apply_in_steps
from raftlog.checks.replicas import Replicas
from raftlog.extend import IncompleteCheckWarning
from tests.raftlog.checks.buggy_machines import Till
from tests.raftlog.checks.edge_case_machines import Ticks


class Loops(Machine):
    @command
    def token(self) -> int:
        return 10**15

    @command
    def repeat(self, times: int) -> None:
        for _ in range(times):
            pass


class TimesOut(Machine):
    @command
    def work(self, size: int) -> None:
        if size != 1:
            signal.getsignal(signal.SIGPROF)(signal.SIGPROF, None)  # as if the time guard had fired


def test_the_step_limit_is_exact() -> None:
    counter = StepCounter()
    counter.run(lambda: Loops().repeat(10), 100)
    StepCounter().run(lambda: Loops().repeat(10), counter.steps)
    with pytest.raises(TooManySteps):
        StepCounter().run(lambda: Loops().repeat(10), counter.steps - 1)


@pytest.mark.medium
@pytest.mark.parametrize("machine", [Loops, Ticks])
def test_long_loops_are_skipped_without_a_timer(
    machine: type[Machine], monkeypatch: pytest.MonkeyPatch
) -> None:
    with_timer = generate_log(machine, "a")
    monkeypatch.setattr(signal, "setitimer", lambda *_: None)
    assert generate_log(machine, "a") == with_timer
    assert len(with_timer.commands) >= 50
    assert with_timer.long_loops or machine is Ticks


def test_all_logs_are_checked_however_fast_the_clock_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    seeds = []

    def draw(machine: type[Machine], seed: str, **options: Any) -> GeneratedLog:
        seeds.append(seed)
        return GeneratedLog([encode_call(Loops.token)], [0])

    monkeypatch.setattr(determinism, "generate_log", draw)
    monkeypatch.setattr(time, "monotonic", count(step=1000).__next__)
    check_machine(Loops, hash_seeds=())
    assert seeds == [*"abcdef", "a"]


@pytest.mark.medium
def test_logs_after_the_second_are_skipped_once_the_steps_are_used_up() -> None:
    logs: list[GeneratedLog] = []
    with Replicas(Loops, (), ()) as replicas:
        assert determinism.check_generated(replicas, "abc", max_steps=1, logs=logs) is None
    assert len(logs) == 2


def test_a_command_that_reaches_the_time_guard_is_recorded() -> None:
    assert generate_log(TimesOut, "a").reached.stopped_early[0].startswith("TimesOut.work computed for")


def test_a_log_that_reaches_the_time_guard_causes_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log, "run_in_fork", lambda *_: None)
    with pytest.warns(IncompleteCheckWarning, match="stopped early.* a generated log was skipped") as caught:
        check_machine(Loops, hash_seeds=())
    assert [each.filename for each in caught] == [__file__]


@pytest.mark.medium
def test_a_failure_says_that_shrinking_stopped_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shrinker, "_SECONDS", -1.0)
    with pytest.raises(CheckFailed, match="shrinking stopped early"):
        check_machine(Till, hash_seeds=())


def test_a_slow_computer_does_not_make_a_command_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    def took(nanos: int) -> int:
        monkeypatch.setattr(time, "process_time_ns", count(step=nanos).__next__)
        return apply_in_steps(Loops, list(CommandLog([encode_call(Loops.token)]).entries())).steps[0].took

    assert took(10**6) == took(10**8) == 1000
