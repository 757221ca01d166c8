"""Timers on simulated clusters under faults: each runs once, never early, and not if it was cancelled."""

import asyncio
from collections import Counter
from datetime import timedelta
from random import Random

import pytest

from jepsen_like import faults, simulate
from tests.raftlog.machine.timer_machines import Alarms

SECOND = 1_000_000
LONGEST = 4.0
"""Seconds of a timer."""


async def workload(client, random: Random) -> None:
    due, sure = client.shared.setdefault("due", {}), client.shared.setdefault("sure", {})
    if (chance := random.random()) < 0.4:
        name, delay = f"{client.name} {client.time}", random.uniform(0, LONGEST)
        due[name] = client.time + delay
        await client.call(random.choice((Alarms.set, Alarms.set_for)), name, round(delay * 1e6))
        sure[name] = 1
    elif chance < 0.5 and sure:
        name = random.choice(list(sure)[-10:])
        del sure[name]
        sure[name] = 0 if await client.call(Alarms.cancel, name) else 1
    else:
        rung = await client.call(Alarms.read)
        assert [name for name in rung if due[name] > client.time] == [], "early"


async def each_has_run_once(client) -> None:
    await asyncio.sleep(LONGEST * 1.2)
    rung, sure = Counter(await client.call(Alarms.read)), client.shared.get("sure", {})
    assert max(rung.values(), default=1) == 1, "twice"
    assert {name: rung[name] for name in sure} == sure


def jumps_and_new_leaders(random: Random) -> list[faults.Fault]:
    """Every three seconds all clocks are set, by up to a day and most of them forward, and the leader loses power."""
    found: list[faults.Fault] = []
    for at in range(2, 9, 3):
        jumps = {node: timedelta(seconds=random.randint(-3_600, 86_400)) for node in ("n1", "n2", "n3")}
        found += [faults.WallJump(at=f"{at}s", node=node, by=by) for node, by in jumps.items()]
        found.append(faults.Crash(at=f"{at}.1s", nodes=("leader",), down=f"{random.randint(1, SECOND)}us"))
    return found


@pytest.mark.slow
def test_each_timer_runs_once_and_never_early() -> None:
    """Without `drift`: a leader whose monotonic clock runs fast measures each duration short by as much."""
    plan = jumps_and_new_leaders(Random(1))
    simulate(Alarms, workload, seeds=3, span="10s", faults=plan, afterwards=each_has_run_once)
