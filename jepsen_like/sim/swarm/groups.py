"""Draws the further groups of a run. Only seeds from `FIRST_GROUPS_SEED` on have any: the others keep their runs."""

from random import Random

from jepsen_like.sim.faults import AddGroup, AnyFault, MachineName, RemoveGroup
from jepsen_like.sim.swarm.chance import SECOND, TIME_BEFORE_FAULTS
from raftlog.core.ids import Micros

FIRST_GROUPS_SEED = 20_000_000
MOST_GROUPS = 5
"""Groups at a time, group 0 included."""
_MACHINES: tuple[MachineName, ...] = (*("key-value",) * 6, "sql", "topics")


def slot(seed: int) -> int | None:
    """The place of a core run's group among several; in a fifth of the runs it is alone."""
    random = Random(f"{seed}/core/slot")
    if seed < FIRST_GROUPS_SEED or random.random() < 0.2:
        return None
    return random.randrange(MOST_GROUPS)


def group_changes(seed: int, span: Micros) -> list[AnyFault]:
    """Some groups are added before the first fault; then groups come and go, and some take an earlier one's name."""
    if seed < FIRST_GROUPS_SEED:
        return []
    random = Random(f"{seed}/node/groups")
    most, gap = random.randint(1, MOST_GROUPS - 1), random.choice((2, 5, 10)) * SECOND
    times = sorted(random.randrange(1, TIME_BEFORE_FAULTS) for _ in range(random.randint(0, most)))
    early, at = len(times), TIME_BEFORE_FAULTS + random.randrange(gap)
    while at < span:
        times.append(at)
        at += max(1, round(random.expovariate(1 / gap)))
    faults: list[AnyFault] = []
    listed: list[str] = []
    free: list[str] = []
    for number, at in enumerate(times, 1):
        if number > early and listed and (len(listed) == most or random.random() < 0.4):
            free.append(listed.pop(random.randrange(len(listed))))
            faults.append(RemoveGroup(at=at, name=free[-1]))
        else:
            listed.append(free.pop(0) if free and random.random() < 0.3 else f"g{number}")
            faults.append(AddGroup(at=at, name=listed[-1], machine=random.choice(_MACHINES)))
    return [each for each in faults if each.at < span]
