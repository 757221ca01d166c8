"""Builds plans for tests of the simulator's node tier, which runs whole nodes, and records the trace of a run."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from msgspec.structs import replace

from jepsen_like.faults import AddGroup, AnyFault, Partition
from jepsen_like.sim.node import Simulation
from jepsen_like.sim.plan import Combination, Placing, Plan, Snapshotting, Workload
from jepsen_like.sim.swarm.feature_plans import MAJORITY_CLIENT
from jepsen_like.sim.trace import Kind, TraceEvent
from jepsen_like.sim.verdict import Run
from raftlog.core.ids import Micros
from raftlog.core.settings import Settings
from raftlog.testing.network import NetworkConditions

SECOND: Micros = 1_000_000
START: Micros = 3 * SECOND
"""When the fault of a scene strikes: there is a leader, and clients are at work."""
EARLY: Micros = SECOND
"""The time of a fault that needs a leader and clients, but no long log."""


def plan(
    *faults: AnyFault,
    seed: int = 1,
    voters: int = 3,
    learners: int = 0,
    span: Micros = 6 * SECOND,
    size: int = 0,
    sync: tuple[Micros, ...] = (300, 500),
    snapshot: Snapshotting | None = None,
) -> Plan:
    """A calm run with these faults."""
    return Plan(
        seed=seed,
        tier="node",
        span=span,
        voters=voters,
        learners=learners,
        settings=Settings(election_timeout=timedelta(milliseconds=300), heartbeat=timedelta(milliseconds=50)),
        weather=NetworkConditions(delay=(100, 400)),
        sync=sync,
        segment=32 << 10,
        snapshot=snapshot or Snapshotting(),
        workload=Workload(clients=3, rate=10.0, keys=3, size=size),
        faults=faults,
    )


def short_plan(*faults: AnyFault, span: Micros = EARLY + 3 * SECOND, size: int = 0) -> Plan:
    """Return a calm plan for faults that strike at `EARLY`."""
    return plan(*faults, span=span, size=size)


def deposed_leader_plan(*, shards: int = 0) -> Plan:
    """Return a plan that isolates each node in turn, while a client makes witnessed reads of the journals."""
    majority = ("n1", "n2", "n3", MAJORITY_CLIENT)
    cuts = (
        Partition(at=(1 + number) * SECOND, sides=((f"n{number}",), majority), span=400_000)
        for number in (1, 2, 3)
    )
    journals = AddGroup(at=1, name="journals", machine="journals", replicas=3, shards=shards)
    return replace(
        plan(journals, *cuts, span=4_500_000),
        settings=Settings(
            election_timeout=timedelta(milliseconds=400), heartbeat=timedelta(milliseconds=100)
        ),
        resets="crashes and cuts",
        workload=Workload(clients=2, rate=1.0, keys=6, watchers=1),
        placement=Placing(),
        combination=Combination(features=("witnesses",), has_kafka=False),
    )


@dataclass(frozen=True, slots=True)
class RecordedRun:
    """A run and its trace."""

    simulation: Simulation
    run: Run
    events: Sequence[TraceEvent]

    def between(
        self, start: Micros, end: Micros, kind: Kind, *, lane: str = "", peer: str = ""
    ) -> list[TraceEvent]:
        """What of this kind happened after `start` and before `end`, there and with that other end."""
        return [
            each
            for each in self.events
            if start < each.at < end
            and each.kind == kind
            and lane in ("", each.lane)
            and peer in ("", each.peer)
        ]

    def first(self, kind: Kind, text: str) -> TraceEvent:
        """The first event of this kind whose text begins so."""
        return next(each for each in self.events if each.kind == kind and each.text.startswith(text))


def run_recorded(made: Plan) -> RecordedRun:
    """Run a plan that must pass."""
    events: list[TraceEvent] = []
    simulation = Simulation(made, watch=events.append)
    run = simulation.run()
    assert run.outcome == "passed", f"{run.oracle}: {run.problem}"
    return RecordedRun(simulation, run, events)
