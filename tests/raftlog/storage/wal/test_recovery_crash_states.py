"""Every state that a crash can leave of a log holds all acknowledged entries; without syncs, some do not."""

from random import Random

import pytest

from raftlog.storage import LogDamaged
from tests.raftlog.storage.crash_checks import Lost, crash_states, examine
from tests.raftlog.storage.scenarios import SCENARIOS, Scenario, random_scenario
from tests.raftlog.storage.tracked_storage import TrackedStorage
from tests.support.seeds import few

PER_STEP = 10
"""Crash states that are made after each event of the disk."""
TRIED = 250
"""Of all of them."""


async def try_crash_states(scenario: Scenario, groups: int, seed: int, *, syncs: bool = True) -> int:
    """Recover every state that a power failure may leave on the way; how many there are."""
    storage = TrackedStorage(seed, groups=groups)
    if not syncs:
        storage.disk.ignores_sync = lambda name: name.endswith(".seg")
    await scenario(storage)
    states = list(crash_states(storage.power_cycles(), Random(seed), per_step=PER_STEP))
    for state in Random(seed).sample(states, min(len(states), TRIED)):
        try:
            await examine(state, Random(seed))
        except Exception as error:
            error.add_note(f"seed {seed}, crashed in cycle {state.cycle} after event {state.events}")
            raise
    return len(states)


@pytest.mark.slow
@pytest.mark.parametrize("case", few([*SCENARIOS, *range(80)], 14, sample=len(SCENARIOS) + 4))
async def test_nothing_acknowledged_is_lost(case: str | int) -> None:
    scenario, groups = SCENARIOS[case] if isinstance(case, str) else random_scenario(case)
    tried = await try_crash_states(scenario, groups, seed=case if isinstance(case, int) else 1)
    assert tried >= 20, "hardly any crash states: nothing was recorded"


@pytest.mark.medium
@pytest.mark.parametrize("case", ["votes", "snapshot_then_compaction", "idle_group"])
async def test_without_syncs_something_is_lost(case: str) -> None:
    """The same check on a disk that does not sync segments: it must fail, or it proves nothing."""
    with pytest.raises((Lost, LogDamaged)):
        await try_crash_states(*SCENARIOS[case], seed=1, syncs=False)


@pytest.mark.slow
@pytest.mark.parametrize("seed", few(range(60), 0, sample=6))
async def test_many_random_steps_lose_nothing(seed: int) -> None:
    scenario, groups = random_scenario(seed, steps=100)
    await scenario(TrackedStorage(seed, groups=groups))
