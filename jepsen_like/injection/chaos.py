"""`ChaosSchedule`: an endless series of faults that depends only on a seed, the nodes and the applications."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import NamedTuple

from jepsen_like.faults import LEADER, FixtureFault
from jepsen_like.faults.spelling import public_name
from jepsen_like.injection.methods import FaultValues, micros
from jepsen_like.util.suggestions import did_you_mean
from raftlog.util.clock import SystemClock
from raftlog.util.units import Duration

SEED_VARIABLE = "JEPSEN_LIKE_CHAOS_SEED"
_SEEDS = 1_000_000
_HOST_KINDS = ("kill", "stop", "pause", "disk_full", "disk_slow", "disk_stall")
_PEER_KINDS = ("partition", "one_way", "slow_link", "wall_jump", "drift")
"""The faults that need other nodes. A single node's wrong clock would shift log time for good."""
_APPLICATION_KINDS = ("cut_off", "delay", "lose_request", "lose_response", "reset_connections")
_ON_REQUEST_KINDS = ("crash", "damage", "wipe", "squall")
KINDS = (*_HOST_KINDS, *_PEER_KINDS, *_APPLICATION_KINDS, *_ON_REQUEST_KINDS)


class ChaosStep(NamedTuple):
    faults: tuple[FixtureFault, ...]
    seconds: float
    calm_seconds: float
    """The time without a fault that follows."""


class ChaosSchedule:
    """One fault after another, each of one node or application, so that a majority stays healthy.

    Every kind occurs once before any kind repeats.
    """

    def __init__(
        self,
        seed: int,
        kinds: Sequence[str],
        interval: Duration,
        nodes: Sequence[str],
        applications: Sequence[str],
        leaders: Sequence[str] = (LEADER,),
    ) -> None:
        """Validate the arguments of `chaos`. `leaders` are the names that stand for leaders. Raises ValueError."""
        self.seed = seed
        self._interval = micros(interval) / 1e6
        self._nodes, self._applications, self._leaders = nodes, sorted(applications), leaders
        self._kinds = [public_name(str(kind)) for kind in kinds] or [
            *_HOST_KINDS,
            *(_PEER_KINDS if len(nodes) > 1 else ()),
            *(_APPLICATION_KINDS if applications else ()),
        ]
        for kind in self._kinds:
            if kind not in KINDS:
                raise ValueError(
                    f"chaos has no fault {kind!r}{did_you_mean(kind, KINDS)}, only {', '.join(KINDS)}"
                )
            if kind in _APPLICATION_KINDS and not applications:
                raise ValueError(f"{kind} needs an application: call `application()` before `chaos`")

    def __iter__(self) -> Iterator[ChaosStep]:
        random = Random(self.seed)
        while True:
            for kind in random.sample(self._kinds, len(self._kinds)):
                faults = self._generate(kind, random)
                yield ChaosStep(faults, self._interval * random.uniform(0.3, 1.2), self._interval / 4)

    def _generate(self, kind: str, random: Random) -> tuple[FixtureFault, ...]:
        values = FaultValues(self._nodes, random.choice(self._applications or [""]))
        node = random.choice(random.choice((self._leaders or self._nodes, self._nodes)))
        match kind:
            case "delay":
                return values.delay(random.choice((0.05, 0.5)), responses=random.random() < 0.5)
            case "squall":
                return values.squall()
            case "wall_jump":
                return values.wall_jump(node, by=random.choice((-3600, 3600)))
            case "one_way" if random.random() < 0.5:
                return values.one_way((), node)
            case _:
                pass
        faults: tuple[FixtureFault, ...] = getattr(values, kind)(
            *(() if kind in _APPLICATION_KINDS else (node,))
        )
        return faults


def new_seed() -> int:
    """Return a random seed that is short enough to type."""
    return SystemClock().entropy() % _SEEDS
