"""Whole runs of the simulator's core tier, which runs the Raft core alone: they pass, and exercise the faults in their
plans."""

from collections import Counter
from collections.abc import Iterable

import msgspec
import pytest

from jepsen_like.faults import Damage, Partition, Pause, Stop, Wipe
from jepsen_like.faults.links import Link
from jepsen_like.sim.campaign.coverage_gates import COMBINED_GATES, GATES
from jepsen_like.sim.core import run
from jepsen_like.sim.core.environment.network import Network
from jepsen_like.sim.plan import Plan, Snapshotting, Workload, encode
from jepsen_like.sim.swarm import FIRST_COMBINED_SEED, draw
from jepsen_like.sim.trace import TraceEvent
from jepsen_like.sim.verdict import Run
from raftlog.testing.network import NetworkConditions
from tests.support.seeds import few

SEEDS = 48
BATCHES = 4
SPAN = 15_000_000
REPLAY = "python -m jepsen_like sim --tier core --first-seed {seed} --seeds 1"


def run_seed(seed: int) -> Run:
    """The run of a seed; a failure names the line that replays it."""
    finished = run(draw(seed, "core", span=SPAN))
    assert finished.outcome == "passed", (
        f"seed {seed} {finished.outcome}: {finished.oracle}: {finished.problem}\n"
        f"replay it with: {REPLAY.format(seed=seed)}"
    )
    return finished


@pytest.mark.medium
@pytest.mark.parametrize("batch", few(range(BATCHES), 1, sample=1))
def test_every_invariant_holds_in_each_run(batch: int) -> None:
    runs = [run_seed(seed) for seed in range(1, 1 + SEEDS) if (seed - 1) * BATCHES // SEEDS == batch]
    counts = sum((Counter(finished.coverage) for finished in runs), Counter[str]())
    seconds = sum(finished.span for finished in runs) / 1_000_000
    assert sum(finished.acknowledged for finished in runs) >= 5 * seconds, "hardly anything was acknowledged"
    for name in (
        "event/leader-change",
        "event/restart",
        "event/retry",
        "event/read",
        "event/cas",
        "event/log-compacted",
        "event/snapshot-taken",
        "event/snapshot-installed",
        "event/impaired-healed",
        "event/membership-decided",
        "event/hand-over-done",
        "fault/crash",
        "oracle/I4",
        "oracle/I7",
        "oracle/I13",
        "oracle/I14",
    ):
        assert counts[name] > 0, f"{name} never happened in {len(runs)} runs"


def test_only_higher_seeds_have_witnessed_reads() -> None:
    assert b"witnessed" not in encode(draw(FIRST_COMBINED_SEED - 1, "core"))
    assert draw(FIRST_COMBINED_SEED, "core").workload.witnessed


@pytest.mark.medium
def test_witnessed_reads_at_a_deposed_leader_are_linearizable() -> None:
    cut = Partition(at=3_000_000, sides=(("leader",), ("n1", "n2", "n3")), span=1_000_000)
    load = Workload(clients=8, rate=20.0, reads=0.9, witnessed=0.9)
    plan = Plan(seed=1, tier="core", span=4_000_000, resets="crashes and cuts", workload=load, faults=(cut,))
    finished = run(plan)
    assert finished.outcome == "passed", finished.problem
    assert set(COMBINED_GATES["core"]) - set(GATES["core"]) <= set(finished.coverage)
    assert run(plan, watch=lambda event: None) == finished


def test_a_watched_message_keeps_its_number() -> None:
    seen: list[TraceEvent] = []
    run(draw(6, "core", span=SPAN), watch=seen.append)
    assert {each.kind for each in seen} >= {"send", "arrive", "role", "disk", "commit", "ok", "heal"}
    sent = {event.flight for event in seen if event.kind == "send"} - {0}
    landed = [event.flight for event in seen if event.kind in ("arrive", "lost") and event.flight]
    assert len(landed) == len(set(landed)), "one copy of a message arrives twice"
    assert set(landed) <= sent
    assert len(landed) > 0.9 * len(sent)


def test_a_run_in_which_nothing_is_acknowledged_is_invalid() -> None:
    partition = Partition(at=0, sides=(("n1",), ("n2",), ("n3",)), span=3_000_000)
    finished = run(Plan(seed=1, tier="core", span=3_000_000, faults=(partition,)))
    assert (finished.outcome, finished.leader_changes) == ("invalid", 0)
    assert "no operation was acknowledged" in finished.problem


def test_a_partition_that_leaks_makes_the_run_invalid(monkeypatch: pytest.MonkeyPatch) -> None:
    def leaks(self: Network, links: Iterable[Link]) -> None:
        real(self, [link for link in links if link != ("n1", "n2")])

    real = Network.cut
    monkeypatch.setattr(Network, "cut", leaks)
    monkeypatch.setattr(Network, "restore", lambda self, links: None)
    partition = Partition(at=2_000_000, sides=(("n1",), ("n2", "n3")), span=3_000_000)
    finished = run(Plan(seed=1, tier="core", span=6_000_000, faults=(partition,)))
    assert finished.outcome == "invalid"
    assert "crossed the cut link n1 -> n2" in finished.problem


def test_faults_of_the_other_tier_are_skipped_and_counted() -> None:
    finished = run(Plan(seed=1, tier="core", span=3_000_000, faults=(Stop(at=1, nodes=("n1",), down=5),)))
    assert (finished.outcome, finished.skipped, finished.faults) == ("passed", {"stop": 1}, {})


@pytest.mark.medium
def test_a_node_that_was_cut_off_for_long_gets_a_snapshot() -> None:
    cut_off = Partition(at=2_000_000, sides=(("n1", "n2"), ("n3",)), span=4_000_000)
    often = Snapshotting(entries=5, keep=3, most=20)
    finished = run(Plan(seed=1, tier="core", span=9_000_000, snapshot=often, faults=(cut_off,)))
    assert finished.outcome == "passed", finished.problem
    assert finished.coverage["event/snapshot-installed"] >= 1
    assert finished.coverage["role/follower/offer"] >= 1
    never = run(Plan(seed=1, tier="core", span=9_000_000, faults=(cut_off,)))
    assert "event/snapshot-taken" not in never.coverage


def test_damage_makes_a_node_impaired_until_it_has_all_again() -> None:
    strikes = tuple(
        Damage(at=at * 1_000_000, node=f"n{at}", how="flip", place=0.3, down=200_000) for at in (2, 3)
    )
    finished = run(Plan(seed=2, tier="core", span=9_000_000, faults=strikes))
    assert finished.outcome == "passed", finished.problem
    # The second would have left no majority of whole disks.
    assert finished.faults["damage"] + finished.skipped.get("damage", 0) == 2
    assert finished.coverage["event/impaired-healed"] >= 1


def test_the_atlas_keeps_a_majority_of_the_disks() -> None:
    wipes = tuple(Wipe(at=at * 1_000_000, node=f"n{at}", down=1) for at in (1, 2, 3))
    finished = run(Plan(seed=1, tier="core", span=5_000_000, faults=wipes))
    assert (finished.outcome, finished.faults, finished.skipped) == ("passed", {"wipe": 1}, {"wipe": 2})


def test_quiet_time_has_no_fault_and_a_reliable_network() -> None:
    faults = (
        Pause(at=1_000_000, nodes=("n1",), span=1_000_000),
        Pause(at=1_500_000, nodes=("n2",), span=1_000_000),
        Pause(at=4_000_000, nodes=("n3",), span=9_000_000),
    )
    plan = Plan(seed=1, tier="core", span=5_000_000, faults=faults)
    assert run(plan).quiet == 1_000_000 + 1_500_000
    assert run(msgspec.structs.replace(plan, weather=NetworkConditions(loss=0.01))).quiet == 0
