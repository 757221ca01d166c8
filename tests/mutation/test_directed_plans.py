"""Short plans that create the situations in which rarely found mutants have an effect.

Each plan must pass. `test_guards` plants the mutant of the same name, and expects one of its listed oracles to fire.
"""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from jepsen_like.faults import (
    AddGroup,
    AnyFault,
    ArchiveOnce,
    ChangeClass,
    ChangeTable,
    Crash,
    Deploy,
    DiskStall,
    FailAlone,
    Failpoint,
    Kill,
    MemberChange,
    Partition,
    RemoveGroup,
    StoreTrouble,
)
from jepsen_like.mutants.table import read_table
from jepsen_like.sim import core, node
from jepsen_like.sim.plan import Archiving, Combination, Linking, Plan, Snapshotting, Workload
from jepsen_like.sim.swarm.archives import COPY, SOURCE, UNLIMITED_LOG
from jepsen_like.sim.verdict import Run
from raftlog.core.settings import Settings
from raftlog.past.levels import RELEASE_0_4
from raftlog.testing.network import NetworkConditions
from tests.jepsen_like.sim.node.plan_builders import SECOND, deposed_leader_plan, plan
from tests.support import ROOT

MUTANTS = {
    mutant.name: mutant
    for table in ("mutants", "archive_mutants")
    for mutant in read_table(ROOT / f"tests/mutation/{table}.toml").mutants
}
LIGHT = Workload(clients=1, rate=5.0, keys=3)
LARGE_WRITES = replace(LIGHT, rate=10.0, reads=0.0, size=1_500)
SLOW_TIMERS = Settings(
    election_timeout=timedelta(microseconds=SECOND), heartbeat=timedelta(microseconds=SECOND // 4)
)
"""Saves CPU time in a run whose oracle fires only after two virtual minutes."""


def single_node(*faults: AnyFault, seconds: int, **fields: object) -> Plan:
    return replace(plan(*faults, voters=1, span=seconds * SECOND), **{"workload": LIGHT, **fields})


def archived(*faults: AnyFault, archivers: int) -> Plan:
    """Return a plan in which nothing excuses a gap in the archive."""
    return single_node(
        *faults,
        seconds=8,
        archive=Archiving(archivers=archivers),
        snapshot=Snapshotting(entries=10, most=UNLIMITED_LOG, takes=(1_000,)),
        workload=replace(LIGHT, rate=15.0, reads=0.0),
    )


def linked(*faults: AnyFault, links: Linking) -> Plan:
    groups = (AddGroup(at=1, name=name, machine="sql") for name in (SOURCE, COPY))
    return single_node(*groups, *faults, seconds=3, machine="topics", links=links, settings=SLOW_TIMERS)


def watched(*faults: AnyFault, voters: int = 3, features: tuple[str, ...] = ()) -> Plan:
    return replace(
        plan(*faults, voters=voters, span=3 * SECOND),
        machine="journals",
        resets="crashes",
        workload=Workload(clients=2, rate=2.0, keys=6),
        combination=Combination(features=("watches", *features), has_kafka=False),
    )


WATCHED_TABLES = watched(voters=1, features=("tables",))
# The power fails again and again between the write and the sync of a batch of several sectors.
TORN_WRITES = single_node(
    *(
        Failpoint(at=at, node="n1", arm="wal.append.before_sync=3rd:crash", down=10_000)
        for at in range(SECOND, 9 * SECOND, SECOND // 3)
    ),
    seconds=9,
    workload=LARGE_WRITES,
)
# Without faults, a producer keeps its epoch for several transactions, which its late requests then meet.
LONG_EPOCHS = single_node(seconds=1, seed=2, machine="topics", workload=replace(LIGHT, rate=300.0))
# The nodes restart with code that counts differently.
DEPLOYMENT = replace(
    plan(
        *(ChangeClass(at=number * SECOND, node=f"n{number}", down=100_000, to=1) for number in (1, 2, 3)),
        span=4 * SECOND,
        snapshot=Snapshotting(entries=5, takes=(1_000,)),
    ),
    workload=replace(LIGHT, rate=15.0, others=0.8),
)

PLANS = {
    "torn_tail_is_left": TORN_WRITES,
    "zeros_are_records": TORN_WRITES,
    "batches_have_no_checksum": TORN_WRITES,
    # A kill leaves a batch in the page cache. The power fails after the restart, before any sync completes.
    "what_can_be_read_is_durable": single_node(
        *(
            fault
            for at in range(SECOND, 9 * SECOND, SECOND)
            for fault in (
                DiskStall(at=at, node="n1", span=310_000),
                Kill(at=at + 200_000, nodes=("n1",), down=10_000),
                Crash(at=at + 300_000, nodes=("n1",), down=20_000),
            )
        ),
        seconds=9,
        workload=LARGE_WRITES,
    ),
    "replay_with_the_new_code": DEPLOYMENT,
    # The node's own class stands in for the old code.
    "producer_waits_for_the_worker": single_node(
        Deploy(at=3 * SECOND, gap=0, down=10_000, nodes=("n1",), accepts=True),
        seconds=4,
        machine="journals",
        combination=Combination(features=(), has_kafka=False),
    ),
    # A log of release 0.4 names no code, so each node switches at another index.
    "state_of_earlier_code_is_kept": replace(DEPLOYMENT, old_level=RELEASE_0_4),
    "further_groups_keep_removed_voters": replace(
        plan(
            AddGroup(at=1, name="a"),
            MemberChange(at=2 * SECOND, how="reshape", nodes=("n3",)),
            span=3 * SECOND,
        ),
        workload=LIGHT,
    ),
    "earlier_confirmation_is_reused": deposed_leader_plan(),
    "watch_misses_the_last_change": WATCHED_TABLES,
    "watch_misses_an_insertion": WATCHED_TABLES,
    # The watchers lose their nodes, and can reach only a node that has been cut off for a while.
    "watch_goes_back_after_a_reconnect": watched(
        Partition(at=SECOND, sides=(("n3",), ("n1", "n2")), span=3 * SECOND // 2),
        Kill(at=2 * SECOND, nodes=("n1", "n2"), down=SECOND // 2),
    ),
    "fenced_replica_answers_watchers": watched(FailAlone(at=3 * SECOND // 2, node="n2", how="file")),
    "commit_forgets_earlier_abort": LONG_EPOCHS,
    "old_epoch_learns_later_outcome": LONG_EPOCHS,
    # A rejection arrives after the acknowledgement of entries that the follower received later.
    "rejection_goes_back_below_match": replace(
        plan(span=3 * SECOND),
        tier="core",
        weather=NetworkConditions(delay=(100, 20_000), reorder=0.5, duplicate=0.5, loss=0.05),
        workload=Workload(clients=30, rate=50.0, reads=0.0),
    ),
    # The archiver is behind when it learns of the removal.
    "last_writes_before_removal_are_dropped": archived(
        AddGroup(at=1, name="a"),
        StoreTrouble(at=5 * SECOND, how="down", span=3 * SECOND),
        RemoveGroup(at=6 * SECOND, name="a"),
        archivers=1,
    ),
    # A group is added and takes snapshots between two runs of the archiver.
    "new_log_is_not_kept": archived(ArchiveOnce(at=SECOND), AddGroup(at=4 * SECOND, name="a"), archivers=0),
    "copy_keeps_the_old_key": linked(ChangeTable(at=SECOND, how="no-key"), links=Linking(rate=15.0)),
    "partitions_are_read_in_any_order": linked(links=Linking(partitions=3, rate=25.0, same_schema=True)),
    # The archiver reads from the follower n2, whose disk the recovery phase of this seed leaves stalled.
    # The span ends when the stall meets a snapshot in progress.
    "hung_disk_blocks_snapshots": replace(
        plan(seed=34, span=3_400_000),
        settings=SLOW_TIMERS,
        priorities=(1, 0, 0),
        workload=replace(LIGHT, rate=15.0, reads=0.0),
        archive=Archiving(snapshot_every=SECOND // 10),
    ),
}


def simulate(name: str) -> Run:
    return (core if PLANS[name].tier == "core" else node).run(PLANS[name])


@pytest.mark.slow
@pytest.mark.parametrize("name", {id(made): name for name, made in PLANS.items()}.values())
def test_each_distinct_plan_passes_without_a_bug(name: str) -> None:
    run = simulate(name)
    assert run.outcome == "passed", f"{run.oracle}: {run.problem}"


@pytest.mark.parametrize("name", PLANS)
def check_oracles(name: str) -> None:
    """Fail if an oracle that the mutant lists fires. Other failures of the run do not count as finding the bug."""
    run = simulate(name)
    assert not MUTANTS[name].is_killed_by(run.oracle, run.problem), f"{run.oracle}: {run.problem}"
