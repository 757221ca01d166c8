"""Whole simulated nodes take, fetch and install snapshots under faults, and wrong snapshots are reported."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from jepsen_like.faults import AnyFault, DamageSnapshot, DiskFull, Failpoint, Kill, Partition, Squall
from jepsen_like.sim.node import Simulation, run
from jepsen_like.sim.node.clients.workloads import Workloads
from jepsen_like.sim.node.disks.integrity import ExpectedDisk
from jepsen_like.sim.plan import Plan, Snapshotting
from raftlog.testing.network import NetworkConditions
from statemachines.kv import KeyValue
from tests.jepsen_like.sim.node.plan_builders import EARLY, SECOND, START, RecordedRun, plan, run_recorded
from tests.support.seeds import few

pytestmark = pytest.mark.slow

OFTEN = Snapshotting(entries=10, keep=0, most=1, takes=(1_000,), part=512, rate=64 << 10)


def scene(*faults: AnyFault, seed: int = 1, size: int = 300, span: int = 9 * SECOND) -> Plan:
    return plan(*faults, seed=seed, size=size, span=span, snapshot=OFTEN)


def counts(seen: RecordedRun, *events: str) -> list[int]:
    return [seen.run.coverage.get(f"event/{event}", 0) for event in events]


def test_logs_are_compacted_and_a_returning_node_fetches_a_snapshot() -> None:
    away = Partition(at=EARLY, sides=(("n3",), ("n1", "n2")), span=3 * SECOND)
    seen = run_recorded(scene(away, span=5 * SECOND))
    taken, compacted, installed, pieces = counts(
        seen, "snapshot-taken", "log-compacted", "snapshot-installed", "snapshot-piece"
    )
    assert min(taken, compacted) > 5
    assert installed >= 1
    assert pieces > installed, "no snapshot had several pieces"
    for host in seen.simulation.world.hosts:
        assert host.integrity.expected.durable.base.last.index > 0, f"{host.name} has its whole log"


@pytest.mark.slow
def test_a_snapshot_transfer_survives_a_broken_connection() -> None:
    away = Partition(at=START, sides=(("n3",), ("n1", "n2")), span=3 * SECOND)
    breaks = Squall(
        at=START + 3 * SECOND, weather=NetworkConditions(delay=(100, 400), breaks=0.1), span=6 * SECOND
    )
    plan = scene(away, breaks, size=4_000, span=10 * SECOND)
    runs = (run_recorded(msgspec.structs.replace(plan, seed=seed)) for seed in range(1, 9))
    seen = next(seen for seen in runs if seen.run.coverage.get("effect/transfer-broken"))
    assert counts(seen, "transfer-resumed") >= [1]


@pytest.mark.parametrize("how", few(["flip", "zero", "lose"], 1))
def test_a_damaged_snapshot_is_replaced_by_the_one_before_and_the_log(how: str) -> None:
    seen = run_recorded(
        scene(DamageSnapshot(at=START, node="n2", how=how, place=0.3, down=SECOND), span=5 * SECOND)
    )
    assert counts(seen, "snapshot-replaced") == [1]
    assert seen.run.coverage["effect/damage-mended"] == 1
    assert not seen.simulation.world.disk_budget.destroyed


def test_a_full_disk_only_delays_snapshots() -> None:
    seen = run_recorded(scene(DiskFull(at=EARLY, node="n1", span=3 * SECOND), span=5 * SECOND))
    assert seen.run.coverage["effect/snapshot-not-written"] >= 1


POINTS = (
    "snapshot.part.before_write",
    "snapshot.before_parts_sync",
    "snapshot.before_rename",
    "snapshot.before_names_sync",
    "snapshot.after_names_sync",
    "snapshot.drop.before_parts",
    "wal.truncate.before_sync",
    "purge.before_names_sync",
)


def test_power_failures_at_every_step_of_a_snapshot_lose_nothing() -> None:
    def crashes() -> Iterator[AnyFault]:
        for at, point in enumerate(POINTS):
            node = f"n{at % 3 + 1}"
            yield Failpoint(at=START + at * 700_000, node=node, arm=f"{point}=crash", down=300_000)

    seen = run_recorded(scene(*crashes(), size=2_000, span=12 * SECOND))
    struck = [point for point in POINTS if seen.run.coverage.get(f"failpoint/{point}/crash")]
    assert len(struck) >= 6, f"hardly any struck: {struck}"


# -- planted bugs


class LosesLastKey(KeyValue):
    """Every other machine of a run lacks its last key in its snapshots."""

    made = 0

    def __init__(self) -> None:
        super().__init__()
        LosesLastKey.made += 1
        self._forgets = LosesLastKey.made % 2 == 0

    def capture(self) -> object:
        captured: Any = super().capture()
        version, keys, *rest = captured
        return version, keys[: len(keys) - self._forgets], *rest


def test_a_snapshot_that_differs_from_the_state_is_a_violation() -> None:
    made = scene(seed=2, span=4 * SECOND)
    workload = Workloads(made)
    workload.machine = LosesLastKey
    assert Simulation(made, workload=workload).run().oracle in ("I13", "I5")  # whichever comes first


def test_a_snapshot_lost_in_recovery_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    set_snapshot = ExpectedDisk.set_snapshot

    def one_ahead(expected: ExpectedDisk, newest: object) -> None:
        set_snapshot(expected, newest)  # type: ignore[arg-type]
        held = expected.durable.snapshot
        if held is not None and held.meta.last.index > 30:
            later = type(held.meta.last)(held.meta.last.term, held.meta.last.index + 5)
            meta = type(held.meta)(later, held.meta.membership, held.meta.log_time)
            expected.durable.snapshot = type(held)(meta, held.digest, held.state)

    monkeypatch.setattr(ExpectedDisk, "set_snapshot", one_ahead)
    made = scene(Kill(at=START + SECOND, nodes=("n1", "n2", "n3"), down=200_000))
    assert run(made).oracle == "I11"
