"""All three processes are killed at once under load, several times: no acknowledged write is lost."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from tests.integration.processes.kv_processes import TIMEOUT, KeyValueProcesses, NodeEnded, seeded_random
from tests.integration.processes.load import Load, missing
from tests.integration.processes.store import open_store
from tests.support.seeds import sampled

pytestmark = [pytest.mark.real, pytest.mark.slow]

CALLERS = 32


async def find_first_loss(directory: Path, disk: str, rounds: int, random: Random) -> str | None:
    """Load, kill all, start all, read everything that was ever acknowledged; what was lost first, in words.

    The session outlives the rounds: calls under way when everything dies are retried and get their outcome.
    """
    acknowledged: dict[str, bytes] = {}
    async with (
        KeyValueProcesses(directory, disk, random=random) as nodes,
        open_store(nodes.addresses) as store,
    ):
        for number in range(1, rounds + 1):
            load = Load(
                store,
                lambda n: random.randbytes(random.randrange(200)),
                lambda n: f"r{number}-{n}",  # noqa: B023
                CALLERS,
            )
            calls = random.randrange(20, 2_000)
            try:
                async with asyncio.timeout(5 * TIMEOUT), load:
                    await load.until(lambda: load.calls >= calls)  # noqa: B023
                    await nodes.kill_all()
                    load.stop()
                    await nodes.start_all()
                    await nodes.wait_for_leader()
            except NodeEnded as end:
                return f"round {number}: {end}"
            assert load.acknowledged, f"round {number} promised nothing, so it shows nothing"
            acknowledged |= load.acknowledged
            async with asyncio.timeout(2 * TIMEOUT):
                if lost := await missing(store, acknowledged):
                    return f"round {number}: {len(lost)} of {len(acknowledged)} acknowledged writes are gone"
        await nodes.caught_up()
    return None


@pytest.mark.parametrize("rounds", [2, pytest.param(20, marks=pytest.mark.accept)])
@pytest.mark.parametrize("disk", sampled(["local", "volatile"], ["volatile"]))
def test_every_acknowledged_write_survives_the_death_of_all_processes(
    disk: str, rounds: int, tmp_path: Path
) -> None:
    assert asyncio.run(find_first_loss(tmp_path, disk, rounds, seeded_random())) is None
