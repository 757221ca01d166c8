"""`simulate` with correct and faulty machines: its findings, its report, and errors for unusable arguments."""

import asyncio
import random as chance
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from random import Random
from typing import Any

import pytest

from jepsen_like import Report, SimulatedClient, SimulationFailed, SimulationInvalid, faults, simulate
from jepsen_like.check import SequentialModel, check_set_full
from jepsen_like.user.outcome import SEED_VARIABLE
from raftlog import CallFailed, Kind, Machine, MachineFault, MachineRefused, command, query
from tests.jepsen_like.user import machines as m
from tests.raftlog.checks.bypassing_machines import BYPASSING, Untidy

Workload = Callable[[SimulatedClient, Random], Awaitable[object]]


def repeat(method: Any, *arguments: Any) -> Workload:
    """A workload that repeats one call."""

    async def workload(client: SimulatedClient, random: Random) -> None:
        await client.call(method, *arguments)

    return workload


add = repeat(m.Counter.add, 1)
SHORT: dict[str, Any] = {"seeds": [1], "span": "3s", "faults": (), "another_process": False}


async def add_and_read(client: SimulatedClient, random: Random) -> None:
    before = await client.call(m.Counter.read)
    assert await client.call(m.Counter.add, 1) > before


def failure_message(machine: type[Machine], workload: Workload, **options: Any) -> str:
    """What one short run finds."""
    with pytest.raises(SimulationFailed) as caught:
        simulate(machine, workload, **(SHORT | options))
    found = caught.value.failure
    assert str(caught.value).startswith(
        f"seed {found.seed} failed: {found.oracle}: {found.problem}\n  again: "
    )
    return f"{found.oracle}: {found.problem}"


@pytest.mark.slow
def test_a_correct_machine_passes_under_all_faults() -> None:
    report = simulate(m.Counter, add_and_read, seeds=[3, 6], span="6s", invariant=lambda machines: True)
    assert isinstance(report, Report)
    assert [run.outcome for run in report.runs] == ["passed", "passed"]
    assert report.acknowledged > 50
    assert report.faults.total() > 0
    assert str(report).startswith("2 runs, 0 failed; ")


@pytest.mark.slow
def test_equal_seeds_give_equal_runs_also_in_forks() -> None:
    here, forked = (
        simulate(m.Counter, add, seeds=[4], span="3s", workers=n, another_process=False) for n in (1, 2)
    )
    assert here.runs == forked.runs


class Careless(m.Counter):
    """Does in commands and queries what only clients may do."""

    @query
    def lot(self) -> int:
        return chance.randrange(3)  # noqa: TID251 - what one must not do

    @command
    def send(self, letter: str) -> None:
        Path(letter).write_text("Dear Ann")


async def draw_lots(client: SimulatedClient, random: Random) -> None:
    await client.call(m.Counter.add, chance.randrange(3))  # noqa: TID251 - what one must not do


async def expect_less(client: SimulatedClient, random: Random) -> None:
    assert await client.call(m.Counter.add, 1) < 4, "four is too much"


@pytest.mark.medium
@pytest.mark.parametrize(
    "machine, workload, message",
    [
        (m.Undeclared, repeat(m.Undeclared.add, 5), r"fault: Undeclared\.add\(5\) .* raised KeyError: 5, in Undecl"),
        (m.WritesWhenAsked, repeat(m.WritesWhenAsked.read), "query: WritesWhenAsked.read is a query and changed the"),
        (Careless, repeat(Careless.lot), r"sealed: .*Careless\.lot \("),
        (m.Counter, draw_lots, rf"sealed: .*draw_lots \({__file__}:"),
        (m.Counter, expect_less, rf"workload: c\d: AssertionError: four is too much, in expect_less \({__file__}:"),
    ],
)  # fmt: skip
def test_errors_of_the_users_code_are_reported_with_their_line(
    machine: type[Machine], workload: Workload, message: str
) -> None:
    assert re.match(message, failure_message(machine, workload))


@pytest.mark.medium
def test_a_command_that_writes_a_file_is_reported_and_writes_nothing(tmp_path: Path) -> None:
    message = failure_message(Careless, repeat(Careless.send, f"{tmp_path}/letter"))
    assert "uses pathlib.Path.write_text(): a command must not change a file" in message
    assert not any(tmp_path.iterdir())


@pytest.mark.medium
def test_runs_without_an_acknowledged_call_show_nothing() -> None:
    with pytest.raises(SimulationInvalid, match="no call acknowledged in 1 of 1 runs"):
        simulate(m.Undeclared, repeat(m.Undeclared.add, 5), machine_faults=True, **SHORT)


@pytest.mark.medium
def test_afterwards_is_called_through_every_recovered_node() -> None:
    seen: list[str] = []

    async def afterwards(client: SimulatedClient) -> None:
        seen.append(client.name)
        assert await client.call(m.Counter.read) == client.shared["sum"] + len(client.shared["bad"])

    async def workload(client: SimulatedClient, random: Random) -> None:
        client.shared.setdefault("bad", [])
        client.shared["sum"] = client.shared.get("sum", 0)
        try:
            await client.call(m.Counter.add, 1)
        except CallFailed:
            return
        client.shared["sum"] += 1

    simulate(m.Counter, workload, afterwards=afterwards, **SHORT)
    assert 2 <= len(seen) <= 3

    async def complain(client: SimulatedClient) -> None:
        raise AssertionError("something is gone")

    message = failure_message(m.Counter, workload, afterwards=complain)
    assert message.startswith("afterwards: probe-n")


class Total(SequentialModel):
    """What adding means."""

    initial = 0

    def apply(self, state: int, f: str, argument: int) -> tuple[int, int]:
        return (state + argument, state + argument) if f == "add" else (state, state)


class Cached(m.Counter):
    """Reads are answered from a copy that is refreshed at every third write."""

    copy: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        if self.value % 3 == 0:
            self.copy = self.value
        return self.value

    @query
    def read(self) -> int:
        return self.copy


async def cached(client: SimulatedClient, random: Random) -> None:
    await client.call(*((Cached.add, 1) if random.random() < 0.5 else (Cached.read,)))


@pytest.mark.medium
def test_the_workloads_calls_are_checked_by_a_model() -> None:
    message = failure_message(Cached, cached, model=Total)
    assert message.startswith("linearizable: no order of the calls explains process c"), message
    assert ": read None -> " in message
    simulate(m.Counter, add_and_read, model=Total, **SHORT)


class Forgetful(Machine):
    """Answers every add and keeps those of even numbers."""

    kept: list[int]

    def __init__(self) -> None:
        self.kept = []

    @command
    def add(self, number: int) -> None:
        if number % 2 == 0:
            self.kept.append(number)

    @query
    def read(self) -> tuple[int, ...]:
        return tuple(self.kept)


def workload_that_adds(*numbers: int) -> Workload:
    async def workload(client: SimulatedClient, random: Random) -> None:
        await client.call(Forgetful.add, random.choice(numbers) + 2 * random.getrandbits(60))

    return workload


async def read_again(client: SimulatedClient) -> None:
    await client.call(Forgetful.read)


@pytest.mark.slow
def test_a_check_gets_the_calls_of_workload_and_afterwards() -> None:
    message = failure_message(
        Forgetful, workload_that_adds(0, 1), check=check_set_full, afterwards=read_again
    )
    assert message.startswith("check: lost: "), message
    assert " more)" in message
    report = simulate(Forgetful, workload_that_adds(0), check=check_set_full, afterwards=read_again, **SHORT)
    assert report.remarks == ()


@pytest.mark.medium
def test_an_unknown_verdict_is_a_remark_and_a_check_excludes_a_model() -> None:
    report = simulate(Forgetful, workload_that_adds(0), check=check_set_full, **SHORT)
    assert "1 histories could not be judged" in report.remarks[0]
    with pytest.raises(ValueError, match="give one of them"):
        simulate(Forgetful, workload_that_adds(0), check=check_set_full, model=Total, **SHORT)


@pytest.mark.medium
def test_faults_with_times_happen_at_these_times() -> None:
    values = [faults.Kill(at="2s", nodes=("leader",), down="1s")]
    report = simulate(m.Counter, add, seeds=[1], span="4s", faults=values, another_process=False)
    assert report.faults == {"kill": 1}


async def swap(client: SimulatedClient, random: Random) -> None:
    with client.operation("write", random.randrange(1_000)) as operation:
        value = b"%d" % random.randrange(1_000)
        assert (await client.execute(value)).kind is Kind.OK
        operation.answer(None)
    assert (await client.ask(b"")).kind is Kind.OK


@pytest.mark.medium
def test_a_machine_that_takes_bytes_is_simulated_too() -> None:
    report = simulate(m.Bytes, swap, seeds=[1], span="3s", faults=())
    assert report.acknowledged > 20


@pytest.mark.medium
def test_a_fault_that_never_happened_makes_the_result_invalid() -> None:
    with pytest.raises(SimulationInvalid, match="no wipe was carried out in 1 runs"):
        simulate(m.Counter, add, seeds=[1], nodes=1, span="3s", faults=("wipe",), another_process=False)


@pytest.mark.medium
def test_the_environment_chooses_one_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SEED_VARIABLE, "7")
    report = simulate(m.Counter, add, seeds=100, span="3s", faults=("wipe",), nodes=1, another_process=False)
    assert [run.seed for run in report.runs] == [7]


@pytest.mark.slow
def test_keep_going_runs_all_seeds_and_draws_the_failed_ones(tmp_path: Path) -> None:
    hasty = repeat(m.HastyError.add_up_to, 1)
    report = simulate(m.HastyError, hasty, keep_going=True, timeline=tmp_path, **SHORT)
    [found] = report.failures
    assert found.oracle == "rollback"
    assert Path(found.timeline).read_text().startswith("<!doctype html>")
    assert found.timeline in str(found)
    assert f"--simulate-seed={found.seed}" in found.replay, "under pytest, the line is pytest's"


@pytest.mark.parametrize(
    "options, words",
    [
        ({"faults": "crash"}, "write faults=\\('crash',\\)"),
        ({"faults": ("crush",)}, "there is no fault 'crush'; there are: campaign, crash"),
        ({"faults": None, "span": "1s"}, "ends before the first fault"),
        ({"span": "soon"}, "'soon' is not a duration"),
        ({"span": 3}, "'3' is not a duration: write a number with ms"),
        ({"nodes": 0}, "3 or 5 are usual"),
        ({"clients": 0}, "clients must be 1 or more"),
        ({"rate": 0}, "clients would never begin"),
        ({"workers": 0}, "give 1 or more"),
        ({"seeds": 0}, "no seeds"),
        ({"seeds": [9_000_000_000]}, "seeds are 0 to 8,999,999,999"),
    ],
)
def test_unusable_arguments_are_refused_with_a_reason(options: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        simulate(m.Counter, add, **(SHORT | options))


def test_a_scheduled_fault_needs_units() -> None:
    slow = faults.NetworkConditions(delay=("1ms", 50))
    for fault, words in (
        (faults.Kill(at=3, nodes=("n1",), down="1s"), "Kill.at is the bare number 3"),
        (faults.Kill(at="3s", nodes=("n1",), down=1), "Kill.down is the bare number 1"),
        (faults.Squall(at=0, weather=slow, span="1s"), "delay is the bare number 50"),
    ):
        with pytest.raises(TypeError, match=words):
            simulate(m.Counter, add, **(SHORT | {"faults": [fault]}))


@pytest.mark.medium
def test_durations_may_be_timedeltas() -> None:
    second = timedelta(seconds=1)
    given = simulate(m.Counter, add, **(SHORT | {"span": second}), deadline=2 * second, slow=second)
    plain = simulate(m.Counter, add, **(SHORT | {"span": "1s"}), deadline=2, slow="1s")
    assert given.runs == plain.runs


def test_a_workload_with_another_signature_is_refused() -> None:
    async def alone(client: SimulatedClient) -> None: ...

    with pytest.raises(ValueError, match=r"must take \(client, random\)"):
        simulate(m.Counter, alone)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="is not `async def workload"):
        simulate(m.Counter, lambda client, random: None)  # type: ignore[arg-type,return-value]


def test_simulate_refuses_to_run_inside_an_event_loop() -> None:
    async def main() -> None:
        simulate(m.Counter, add, seeds=1)

    with pytest.raises(RuntimeError, match="call it from a plain function"):
        asyncio.run(main())


@pytest.mark.parametrize("workload", [add, None])
def test_a_class_whose_state_a_restart_would_lose_is_refused(workload) -> None:
    class Late(Machine):
        def note(self) -> None:
            self.last = 1

    with pytest.raises(MachineRefused, match=r"test_simulate\.py:\d+: Late\.last is set but not annotated"):
        simulate(Late, workload, another_process=False)


def test_a_machine_that_no_node_accepts_is_refused() -> None:
    class Lost(Machine):
        def __init__(self) -> None:
            self.lost = 1

    with pytest.raises(MachineRefused, match=r"Lost\.lost is set but not annotated"):
        simulate(Lost, add, another_process=False)
    with pytest.raises(MachineRefused, match=r"is no class of a state machine: give the class itself"):
        simulate(m.Counter(), add)  # type: ignore[arg-type]


async def call_untidy(client, random):
    await client.call(Untidy.best, 1)
    await client.call(Untidy.succeed)
    with suppress(MachineFault):
        await client.call(random.choice((Untidy.reject, Untidy.crash)))


@pytest.mark.medium
def test_changes_that_are_undone_are_no_failures() -> None:
    simulate(Untidy, call_untidy, seeds=1, span="3s", machine_faults=True, another_process=False)


@pytest.mark.medium
@pytest.mark.parametrize("machine", BYPASSING)
@pytest.mark.parametrize(
    "call, check",
    [((Untidy.best, 1), "query"), ((Untidy.reject,), "rollback"), ((Untidy.crash,), "rollback")],
)
def test_a_write_past_the_barrier_fails_the_run(machine, call, check) -> None:
    async def workload(client, random):
        await client.call(Untidy.succeed)
        with suppress(MachineFault):
            await client.call(*call)

    with pytest.raises(SimulationFailed, match=f"failed: {check}: .*raftlog cannot undo a write"):
        simulate(machine, workload, seeds=1, span="1s", faults=(), machine_faults=True, another_process=False)
