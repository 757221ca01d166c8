"""Adds an archive, links or both to the node-tier plans of seeds from `FIRST_ARCHIVE_SEED` on.

These plans add the following faults to those of lower seeds:

- The store is down, full or slow, reports a conflict, or reports a write as failed although the write happened.
- The store loses one file or all files, or a file is truncated. An encrypted file is truncated within its header,
  because an archiver cannot check the rest.
- Up to two archivers run continuously. They are killed, get a new encryption key, and overlap with `--once` runs.
- State machines are added and removed, wrong clocks are corrected, and a clone of the cluster starts an archiver.
- A linked table gets another primary key or none, or is rebuilt, emptied or linked again.
"""

from collections.abc import Iterator
from random import Random
from typing import Literal, get_args

from msgspec.structs import replace

from jepsen_like.faults import (
    AddGroup,
    AnyFault,
    ArchiveOnce,
    Campaign,
    ChangeTable,
    CloneCluster,
    CorrectClocks,
    Crash,
    Kill,
    LoseArchive,
    Partition,
    RemoveGroup,
    RestartArchiver,
    Stop,
    StoreTrouble,
    TableChange,
    Transfer,
    WallJump,
)
from jepsen_like.sim.plan import Archiving, Linking, Plan
from jepsen_like.sim.swarm.random_choices import SECOND, TIME_BEFORE_FAULTS, duration
from raftlog.core.ids import Micros

FIRST_ARCHIVE_SEED = 30_000_000
SOURCE, COPY = "source", "copy"
"""The names of the two SQL groups of a run with links."""
UNLIMITED_LOG = 1_000_000
"""A log size limit that no run reaches, so that nodes keep every entry that an archive needs."""
_MAX_OTHER_GROUPS = 2
_BETWEEN_RUNS = "between-runs"
_STORE_FAULTS: tuple[Literal["down", "full", "slow", "lost-replies", "conflicts"], ...] = (
    "down",
    "full",
    "slow",
    "lost-replies",
    "conflicts",
)
_LOSSES: tuple[Literal["all", "identity", "file", "damage"], ...] = (
    "all",
    "identity",
    "file",
    "file",
    "damage",
)


def with_archive_or_links(plan: Plan) -> Plan:
    """Return the plan extended with an archive (most seeds), links (40% of seeds), or both."""
    if plan.span < 4 * TIME_BEFORE_FAULTS:
        return plan
    random = Random(f"{plan.seed}/node/archive and links")
    has_links = random.random() < 0.4
    has_archive = not has_links or random.random() < 0.6
    faults = list(_with_few_groups(plan.faults, 0 if has_links else _MAX_OTHER_GROUPS))
    if random.random() < 0.4:
        # Only planned restarts and operators: in such a run, every gap in the archive is a bug.
        faults = [
            fault for fault in faults if isinstance(fault, AddGroup | RemoveGroup) or _is_restart(fault)
        ]
        plan = replace(plan, last_release=(), snapshot=replace(plan.snapshot, most=UNLIMITED_LOG))
    faults += _clock_faults(random, plan)
    plan = _with_lighter_load(plan)
    if has_links:
        links = Linking(partitions=random.choice((1, 1, 3)), same_schema=random.random() < 0.3)
        plan = replace(plan, machine="topics", links=links)
        faults += _link_faults(random, links, plan.span)
    if has_archive:
        archive = _archiving(random)
        plan = replace(plan, archive=archive)
        faults += _archive_faults(random, archive, plan.span)
        if not (archive.archivers or has_links) and random.random() < 0.5:
            plan, faults = _with_group_between_runs(random, plan, faults)
    return replace(plan, faults=tuple(sorted(faults, key=lambda fault: fault.at)))


def _with_lighter_load(plan: Plan) -> Plan:
    """Return the plan with a lighter load and milder settings. Lower seeds already cover the extremes."""
    work, snapshot = plan.workload, plan.snapshot
    timeout = max(plan.settings.election_timeout, SECOND // 2)
    return replace(
        plan,
        settings=replace(
            plan.settings, election_timeout=timeout, heartbeat=timeout // 4, max_unapplied=1 << 25
        ),
        workload=replace(
            work,
            clients=min(work.clients, 2),
            rate=min(work.rate, 5.0),
            watchers=min(work.watchers, 1),
            connections=min(work.connections, 1),
        ),
        # Nodes that drop entries and snapshots faster than they can send them cannot be archived at all.
        snapshot=replace(
            snapshot,
            entries=max(snapshot.entries, 20),
            most=max(snapshot.most, 20),
            rate=max(snapshot.rate, 1 << 20),
            part=max(snapshot.part, 4096),
            takes=tuple(min(micros, 50_000) for micros in snapshot.takes),
        ),
    )


def _with_group_between_runs(
    random: Random, plan: Plan, faults: list[AnyFault]
) -> tuple[Plan, list[AnyFault]]:
    """Model a nightly `--once`: between two runs, a group is added, compacts its log, and may be removed again."""
    faults = [fault for fault in faults if _is_restart(fault) and fault.at > plan.span // 2]
    faults += [ArchiveOnce(at=TIME_BEFORE_FAULTS), AddGroup(at=plan.span // 3, name=_BETWEEN_RUNS)]
    if random.random() < 0.5:
        faults.append(RemoveGroup(at=plan.span * 9 // 10, name=_BETWEEN_RUNS))
    snapshot = replace(plan.snapshot, entries=10, keep=0, most=UNLIMITED_LOG, whole=())
    workload = replace(plan.workload, clients=2, rate=5.0)
    assert plan.archive is not None, "the plan has no archive"
    # The retention rules of these short runs would exclude the group's whole life.
    archive = replace(plan.archive, keep=())
    return replace(plan, last_release=(), snapshot=snapshot, workload=workload, archive=archive), faults


def _is_restart(fault: AnyFault) -> bool:
    return isinstance(fault, Crash | Kill | Stop | Transfer | Campaign | Partition)


def _with_few_groups(faults: tuple[AnyFault, ...], limit: int) -> Iterator[AnyFault]:
    """Yield the faults, omitting group changes that would exceed `limit` additional groups at a time."""
    listed: set[str] = set()
    for fault in faults:
        if isinstance(fault, AddGroup):
            if len(listed) == limit:
                continue
            listed.add(fault.name)
        elif isinstance(fault, RemoveGroup):
            if fault.name not in listed:
                continue
            listed.remove(fault.name)
        yield fault


def _times(random: Random, count: int, span: Micros) -> list[Micros]:
    return sorted(random.randrange(TIME_BEFORE_FAULTS, span) for _ in range(count))


def _clock_faults(random: Random, plan: Plan) -> list[AnyFault]:
    """Generate, for 20% of runs, wrong initial clocks on one or all nodes and a later correction."""
    if random.random() < 0.8:
        return []
    error = random.choice((-3_600, -10, 10, 3_600)) * SECOND
    names = random.choice((plan.names, plan.names[:1]))
    jumps = [WallJump(at=1, node=name, by=error) for name in names]
    return [*jumps, CorrectClocks(at=random.randrange(TIME_BEFORE_FAULTS, plan.span // 2))]


def _link_faults(random: Random, links: Linking, span: Micros) -> list[AnyFault]:
    groups = [AddGroup(at=1, name=name, machine="sql") for name in (SOURCE, COPY)]
    kinds: tuple[TableChange, ...] = ("empty", "relink") if links.same_schema else get_args(TableChange)
    times = _times(random, random.randint(0, 4), span)
    return [*groups, *(ChangeTable(at=at, how=random.choice(kinds)) for at in times)]


def _archiving(random: Random) -> Archiving:
    all_moments = (random.choice((4, 8, 15)) * SECOND, 0)
    return Archiving(
        archivers=random.choice((0, 1, 1, 1, 2, 2)),
        snapshot_every=random.choice((2, 5, 5, 3_600)) * SECOND,
        keep=random.choice(((), (all_moments,), (all_moments, (60 * SECOND, 7 * SECOND)))),
        encrypted=random.random() < 0.3,
    )


def _archive_faults(random: Random, archive: Archiving, span: Micros) -> Iterator[AnyFault]:
    """Generate archive faults. Each kind is omitted from many runs, because one fault can mask another."""

    def some_times(share: float, max_count: int) -> list[Micros]:
        return _times(random, random.randint(1, max_count) if random.random() < share else 0, span)

    for at in some_times(0.5, 4):
        yield StoreTrouble(at=at, how=random.choice(_STORE_FAULTS), span=random.randrange(SECOND, 8 * SECOND))
    losses = _LOSSES if archive.archivers else _LOSSES[:-1]  # a single run reads too few files to find damage
    for at in some_times(0.3, 2):
        yield LoseArchive(at=at, how=random.choice(losses), place=random.random())
    for at in some_times(0.5, 4):
        new_key = archive.encrypted and random.random() < 0.5
        yield RestartArchiver(at=at, number=random.randint(1, 2), down=duration(random), new_key=new_key)
    for at in some_times(0.3, 2) if archive.archivers else _times(random, random.randint(2, 5), span):
        yield ArchiveOnce(at=at)
    if random.random() < 0.15:
        yield CloneCluster(
            at=random.randrange(2 * TIME_BEFORE_FAULTS, max(span // 2, 3 * TIME_BEFORE_FAULTS))
        )
