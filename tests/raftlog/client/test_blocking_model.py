"""Blocking callers against a model, under seeded schedules of late, repeated and missing responses, and interrupts.

The model is the list of the commands that the nodes have applied. Against that list:

- A call gets its own result, never that of another call.
- A command is applied at most once: once if the call succeeded, and never if the call failed.
- A call ends by its deadline.
- Once the faults stop, calls succeed, and use a blocking link again.
"""

import asyncio
from collections import Counter
from random import Random
from typing import NamedTuple

import pytest

from raftlog import Machine, command, query
from raftlog.client import Client, ClientLimits
from raftlog.client.blocking import BlockingCalls
from raftlog.client.engine.blocking_attempts import CALLS_BEFORE_LINK
from raftlog.client.engine.expiry import TICK
from raftlog.client.outcome import Ok
from raftlog.machine.call_errors import CallFailed, CallUnknown
from raftlog.testing.loop import run
from tests.raftlog.client.fake_cluster import now
from tests.raftlog.client.unreliable_nodes import (
    ADDRESSES,
    FAULTS,
    LATE,
    RECOVERABLE,
    SimThread,
    UnreliableNodes,
    block_on,
    simulated_sockets,
)

CALLS_PER_THREAD = 40


class Journal(Machine):
    """A list of names. Each result repeats the call's argument, which shows whose result it is."""

    names: list[str]

    def __init__(self) -> None:
        self.names = []

    @command
    def append(self, name: str) -> tuple[str, int]:
        self.names.append(name)
        return name, len(self.names)

    @query
    def length(self, name: str) -> tuple[str, int]:
        return name, len(self.names)


class Record(NamedTuple):
    """A finished call."""

    name: str
    is_command: bool
    outcome: object
    length_before: int


class Schedule:
    """One seed's client, threads and nodes, and the history of their calls."""

    def __init__(self, seed, *, recoverable):
        self.random = Random(seed)
        self.recoverable = recoverable
        # Consecutive seeds rotate through the faults, so that a few seeds exercise all of them.
        self.faults = (
            RECOVERABLE if recoverable else [FAULTS[seed % len(FAULTS)], *self.random.sample(FAULTS, 2)]
        )
        self.journal = Journal()
        self.history = []
        self.started = 0

    async def run(self):
        """Run and check the schedule, and return how often each fault and outcome occurred."""
        random = self.random
        nodes = UnreliableNodes(random, self.journal)
        nodes.faults = self.faults
        # With a small spread, a sequence number that is never released soon blocks all commands.
        limits = ClientLimits(
            spread=random.choice((2, 4, 8)),
            blocking_links=random.choice((1, 2)),
            ping_after=0.2,
            silence_timeout=0.6,
        )
        with simulated_sockets():
            async with Client(ADDRESSES, dialer=nodes, random=random, limits=limits) as client:
                self.client = BlockingCalls(block_on, lambda: client)
                await SimThread(self.call_without_faults).join()
                nodes.fault_rate = random.choice((0.05, 0.2))
                threads = [SimThread(self.call_under_faults) for _ in range(random.choice((1, 2, 5)))]
                await asyncio.gather(*(thread.join() for thread in threads))
                nodes.heal()
                await asyncio.sleep(2 * max(LATE))
                await SimThread(self.call_without_faults).join()
                before = nodes.on_sockets["none"]
                await SimThread(lambda: self.call(deadline=1.0, is_command=True)).join()
                assert nodes.on_sockets["none"] == before + 1, "calls no longer use a blocking link"
        self.check_history()
        return nodes.on_sockets + Counter(type(record.outcome).__name__ for record in self.history)

    def call_without_faults(self):
        for _ in range(CALLS_BEFORE_LINK + 4):
            record = self.call(deadline=5.0, is_command=True)
            assert isinstance(record.outcome, Ok), f"no fault explains {record}"

    def call_under_faults(self):
        random = self.random
        for _ in range(CALLS_PER_THREAD):
            interrupt = random.choices(
                [
                    {},
                    {"at": now() + random.choice((0.0005, 0.0015, 0.02))},
                    {"after_lines": random.randint(1, 130)},
                ],
                weights=(18, 1, 2),
            )[0]
            deadline = 60.0 if self.recoverable else random.choice((0.0015, 0.1, 0.1, 0.5, 2.0))
            record = self.call(deadline=deadline, is_command=random.random() < 0.7, **interrupt)
            if self.recoverable:
                assert isinstance(record.outcome, Ok | KeyboardInterrupt), (
                    f"a retry would have saved {record}"
                )
            block_on(asyncio.sleep(random.choice((0.0, 0.0, 0.01, 0.3))))

    def call(self, *, deadline, is_command, **interrupt):
        self.started += 1
        name, began, length = f"call {self.started}", now(), len(self.journal.names)
        view = self.client.options(deadline=deadline)
        try:
            with SimThread.getcurrent().interrupted(**interrupt):
                outcome = view.outcome(Journal.append if is_command else Journal.length, name)
        except KeyboardInterrupt as error:
            outcome = error
        self.history.append(record := Record(name, is_command, outcome, length))
        assert now() - began <= deadline + TICK + 0.001, f"{record} outlasted its deadline of {deadline} s"
        return record

    def check_history(self):
        names = self.journal.names
        for record in self.history:
            times = names.count(record.name)
            assert times <= 1, f"{record} was applied {times} times"
            match record.outcome:
                case Ok(value=(name, length)):
                    assert name == record.name, f"{record} has the result of another call"
                    assert length >= record.length_before, f"{record} is stale"
                    assert not record.is_command or names[length - 1] == name, f"{record} was not applied"
                case CallFailed():
                    assert times == 0, f"{record} failed, but was applied"
                case outcome:
                    assert isinstance(outcome, CallUnknown | KeyboardInterrupt), record


def check(seed, *, recoverable):
    try:
        return run(Schedule(seed, recoverable=recoverable).run(), seed=seed)
    except Exception as error:
        error.add_note(f'replay: python -c "from {__name__} import check; check({seed}, {recoverable=})"')
        raise


def check_until_exercised(expected, *, min_seeds, recoverable):
    """Check at least `min_seeds` schedules, and more until each expected fault and outcome has occurred three times.

    Interrupts count source lines, so any change of the client shifts what a seed exercises.
    """
    seen = Counter()
    for seed in range(5 * min_seeds):
        seen += check(seed, recoverable=recoverable)
        if seed + 1 >= min_seeds and all(seen[each] >= 3 for each in expected):
            return
    pytest.fail(f"the schedules did not exercise all of {expected}: {seen}")


@pytest.mark.medium
def test_outcomes_match_the_model_under_all_faults():
    outcomes = ("Ok", "CallFailed", "CallUnknown", "KeyboardInterrupt")
    check_until_exercised((*FAULTS, *outcomes), min_seeds=40, recoverable=False)


@pytest.mark.medium
def test_every_call_succeeds_if_retries_can_save_it():
    check_until_exercised(RECOVERABLE, min_seeds=15, recoverable=True)
