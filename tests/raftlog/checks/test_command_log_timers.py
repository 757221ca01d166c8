"""`check_machine` and `check_upgrade` run a class's timers, and find mistakes that only these show."""

import os
from datetime import timedelta

import pytest

from raftlog import CheckFailed, Context, Machine, check_machine, check_upgrade, command, encode_call
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.comparing.comparison import Comparison
from raftlog.deploy.comparing.replay import RecordedCommand, Replayer
from raftlog.deploy.comparing.report import describe
from tests.raftlog.machine.timer_machines import Alarms, Shuffled

SECOND = 1_000_000


def test_timers_run_between_commands_and_after_the_last() -> None:
    seen: list[list[str]] = []
    commands = [encode_call(Alarms.set, "tea", SECOND), encode_call(Alarms.set, "milk", SECOND)]
    check_machine(
        Alarms,
        [*commands, encode_call(Alarms.ring, "client")],
        times=[0, 2 * SECOND, 4 * SECOND],
        hash_seeds=(),
        invariant=lambda machines: seen.append(list(machines[0].rung)),
    )
    assert seen == [[], ["tea"], ["tea"], ["tea", "client"], ["tea", "client", "milk"]], "one is overtaken"


def test_a_mistake_in_the_command_of_a_timer_is_found() -> None:
    class Stamped(Machine):
        at: float = 0.0

        @command
        def begin(self, context: Context) -> None:
            context.call_after(timedelta(microseconds=SECOND), self.stamp)

        @command
        def stamp(self) -> None:
            self.at = os.getpid()

    with pytest.raises(CheckFailed, match=r"Stamped.stamp\(\) \(a timer after command 0\)"):
        check_machine(Stamped, [encode_call(Stamped.begin)], hash_seeds=())


@pytest.mark.medium
def test_a_timer_that_sets_itself_again_does_not_keep_the_check_from_ending() -> None:
    class Pulse(Machine):
        @command
        def beat(self, context: Context) -> None:
            context.call_after(0, self.beat)

    check_machine(Pulse, [encode_call(Pulse.beat)] * 30, hash_seeds=())


@pytest.mark.slow
def test_timers_that_differ_between_processes_are_found() -> None:
    with pytest.raises(CheckFailed, match="timers or events differ"):
        check_machine(Shuffled, [encode_call(Shuffled.set_all, list("abcdefgh"))], hash_seeds=(1, 2))


class Slower(Alarms):
    @command
    def set(self, context: Context, name: str, delay: int) -> None:
        super().set(context, name, 2 * delay)


class Louder(Alarms):
    @command
    def ring(self, context: Context, name: str) -> None:
        super().ring(context, name.upper())


@pytest.mark.parametrize(
    "new, why",
    [
        (Slower, r"timer\['tea'\] = due in 0.001 s, and now with due in 0.002 s"),
        (Louder, "'tea', and is 'TEA' now"),
    ],
)
def test_an_upgrade_that_changes_timers_is_found(new: type[Alarms], why: str) -> None:
    commands = [encode_call(Alarms.set, "tea", 1_000), encode_call(Alarms.cancel, "none")]
    check_upgrade(Alarms, Alarms, commands)
    with pytest.raises(CheckFailed, match=why):
        check_upgrade(Alarms, new, commands)


def test_a_class_that_lacks_the_command_of_a_pending_timer_is_found() -> None:
    class Without(Alarms):
        name = "Alarms"
        ring = None

    versions = Versions(LEVEL)
    setting = RecordedCommand(0, 0, 0, 1, encode_call(Alarms.set, "tea", SECOND))
    snapshot = list(Replayer(Alarms, versions=versions).snapshot_after([setting]))
    sides = (Replayer(each, versions=versions, snapshot=lambda: snapshot) for each in (Alarms, Without))
    comparison = Comparison(*sides, [], from_snapshot=True)
    text = describe(comparison, comparison.find(), str)
    assert text.startswith("pending timers of ring would fail: Alarms has no command 'ring'")
