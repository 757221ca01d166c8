"""`simulate` shows what fails in the fewest calls, as a test that fails again, and blames the class before raftlog."""

import re
from itertools import count
from random import Random
from typing import Any

import pytest

from jepsen_like import SimulatedClient, SimulationFailed, simulate
from jepsen_like.check import SequentialModel, check_set_full
from jepsen_like.user import monitored_machine, shrinker
from jepsen_like.user import shrinker as fewest_actions
from raftlog import Machine, command, query
from raftlog.checks.generate.logs import generate_log
from tests.support.hiding import unseen

SHORT: dict[str, Any] = {"span": "3s", "faults": (), "another_process": False}


class Numbered(Machine):
    """Each replica gets another number."""

    MADE = count()

    @command
    def which(self) -> int:
        return next(unseen(self.MADE)) % 3


async def ask_which(client: SimulatedClient, random: Random) -> None:
    await client.call(Numbered.which)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_replicas_that_differ_are_blamed_on_the_class_with_its_line(seed: int) -> None:
    with pytest.raises(SimulationFailed, match=r"determinism: .*uses MADE, which gives each value once: "):
        simulate(Numbered, ask_which, seeds=[seed], **SHORT)


class Cell(Machine):
    value: int = 0

    @command
    def set(self, value: int) -> None:
        self.value = value

    @query
    def read(self) -> int:
        return self.value


class Sum(SequentialModel):
    initial = 0

    def apply(self, state: int, f: str, argument: int) -> tuple[int, int]:
        return state + argument, state + argument


async def add(client: SimulatedClient, random: Random) -> None:
    with client.operation("add", 1) as operation:
        value = await client.call(Cell.read) + 1
        await client.call(Cell.set, value)
        operation.answer(value)


async def add_and_look(client: SimulatedClient, random: Random) -> None:
    value = await client.call(Cell.read) + 1
    await client.call(Cell.set, value)
    assert await client.call(Cell.read) == value, "somebody else was here"


class Forgetful(Machine):
    """Keeps even numbers only."""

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


async def add_numbers(client: SimulatedClient, random: Random) -> None:
    number = random.getrandbits(60)
    await client.call(Forgetful.add, number)
    client.shared.setdefault("added", []).append(number)


async def read_again(client: SimulatedClient) -> None:
    await client.call(Forgetful.read)


async def look_for_all(client: SimulatedClient) -> None:
    assert set(client.shared["added"]) <= {*await client.call(Forgetful.read)}


@pytest.mark.medium
@pytest.mark.parametrize(
    "oracle, most, arguments, options",
    [
        ("linearizable", 4, (Cell, add), {"model": Sum}),
        ("workload", 6, (Cell, add_and_look), {}),
        ("check", 2, (Forgetful, add_numbers), {"check": check_set_full, "afterwards": read_again}),
        ("afterwards", 2, (Forgetful, add_numbers), {"afterwards": look_for_all}),
    ],
)
def test_a_failure_is_shown_in_the_fewest_calls_and_fails_again_when_pasted(
    oracle: str, most: int, arguments: Any, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fewest_actions, "_SEARCH_SECONDS", 120.0)  # a busy machine finds the same calls
    with pytest.raises(SimulationFailed) as failed:
        simulate(*arguments, seeds=3, **options, **SHORT)
    assert failed.value.failure.oracle == oracle
    found = re.search(
        r"the fewest calls that show it:\n((?: +# c.*\n)+) +(simulate\(.*\))\n", str(failed.value)
    )
    assert found is not None, str(failed.value)
    assert len(found[1].splitlines()) <= most, found[1]
    assert re.search(
        r"what the last calls did:(?s:.*)test_shrinker.py:\d+  return .*self\.", str(failed.value)
    )
    with pytest.raises(SimulationFailed, match=f"failed: {oracle}: "):
        eval(found[2], globals())  # noqa: S307 - what a user would paste


class Tickets(Machine):
    """Gives a number again after twenty."""

    holders: dict[int, str]
    issued: int = 0

    def __init__(self) -> None:
        self.holders = {}

    @command
    def issue(self, holder: str) -> int:
        self.issued += 1
        self.holders[self.issued % 20] = holder
        return self.issued % 20

    @query
    def holder(self, number: int) -> str:
        return self.holders[number]


async def ask_for_the_first(client: SimulatedClient, random: Random) -> None:
    holder = f"{client.name} {client.time}"
    number, first = client.shared.setdefault("first", (await client.call(Tickets.issue, holder), holder))
    assert await client.call(Tickets.holder, number) == first


@pytest.mark.medium
def test_a_failure_that_takes_many_calls_shows_the_statement_that_wrote_the_answer() -> None:
    with pytest.raises(
        SimulationFailed,
        match=r"= holder  # holders\[1\] = 'c.*', was 'c(?s:.*)Tickets.holder\(1\) -> 'c.*\n.* return self.holders",
    ):
        simulate(Tickets, ask_for_the_first, seeds=1, **SHORT)


class Loops(Machine):
    count: int = 0

    @command
    def add(self, number: int) -> None:
        while number == 7 and self.count:
            pass
        self.count += 1


async def add_seven(client: SimulatedClient, random: Random) -> None:
    await client.call(Loops.add, random.randrange(5, 8))


@pytest.mark.medium
def test_a_command_that_never_ends_is_named_with_its_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitored_machine, "MAX_CALL_SECONDS", 0.2)
    monkeypatch.setattr(shrinker, "_MAX_COMMAND_SECONDS", 0.2)
    with pytest.raises(
        SimulationFailed,
        match=r"slow: Loops.add .* not ended, in Loops.add \(.*test_shrinker.py:\d+\)"
        r"(?s:.*)encode_call\(Loops.add, 7\)",
    ):
        simulate(Loops, add_seven, seeds=3, **SHORT)


class Codes(Machine):
    """Makes as many as asked for, and answers how many there are: what is drawn from answers would double each time."""

    free: list[int]

    def __init__(self) -> None:
        self.free = []

    @command
    def make(self, count: int) -> int:
        for number in range(count):
            self.free.append(number)
        return len(self.free)


@pytest.mark.medium
def test_loops_over_answered_numbers_hold_up_no_simulation() -> None:
    assert "make" in generate_log(Codes, "0/0").long_loops
    report = simulate(Codes, seeds=1, **SHORT)
    assert (report.failures, report.remarks) == ((), ())
