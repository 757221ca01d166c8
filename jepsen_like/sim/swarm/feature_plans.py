"""The generators of `FEATURES`. All act within the same two seconds, so that the features overlap."""

from collections.abc import Iterator, Sequence
from random import Random
from typing import get_args

from msgspec.structs import replace

from jepsen_like import faults
from jepsen_like.faults import LEADER, AnyFault
from jepsen_like.sim.machines.library import DEARER_VERSION, HARMLESS_VERSION
from jepsen_like.sim.plan import Archiving, Plan
from jepsen_like.sim.swarm.archives import UNLIMITED_LOG
from jepsen_like.sim.swarm.random_choices import SECOND, one_node, some_nodes
from jepsen_like.sim.swarm.splits import fault_at_split_step
from jepsen_like.sim.swarm.spread import fault_at_spread_step
from raftlog.core.ids import Micros

_BEGIN, _END = 1_600_000, 3_600_000
MAJORITY_CLIENT = "c2"
"""The client that `depose_leader` cuts off from the old leader, so that its writes reach the new leader at once."""


def with_faults(plan: Plan, *added: AnyFault) -> Plan:
    """Return the plan with those of the added faults that begin within its span."""
    kept = (fault for fault in (*plan.faults, *added) if fault.at <= plan.span)
    return replace(plan, faults=tuple(sorted(kept, key=lambda fault: fault.at)))


def busy_time(random: Random) -> Micros:
    """Choose a time at which the other features act too."""
    return random.randrange(_BEGIN, _END)


def split(plan: Plan, random: Random) -> Plan:
    request = faults.SplitMachine(at=busy_time(random), shards=2, keep_parents=random.choice((0, 0, SECOND)))
    aimed = [fault_at_split_step(random)] if random.random() < 0.5 else []
    return with_faults(plan, request, *aimed)


def spread(plan: Plan, random: Random) -> Plan:
    added: list[AnyFault] = [faults.SpreadTopics(at=2, name="topics", shards=1)]
    if random.random() < 0.4:
        added.append(faults.SpreadTopics(at=busy_time(random), name="topics", shards=2))
    if random.random() < 0.5:
        added.append(fault_at_spread_step(random))
    return with_faults(plan, *added)


def archive(plan: Plan, random: Random) -> Plan:
    options = Archiving(snapshot_every=random.choice((4, 3_600)) * SECOND)
    plan = replace(plan, archive=options, snapshot=replace(plan.snapshot, most=UNLIMITED_LOG))
    at = busy_time(random)
    troubles: list[AnyFault] = [
        faults.RestartArchiver(at=at, number=1, down=_outage(random)),
        faults.StoreTrouble(at=at, how=random.choice(("down", "lost-replies")), span=SECOND),
    ]
    return with_faults(plan, *random.sample(troubles, random.randint(0, 1)))


def change_class(plan: Plan, random: Random) -> Plan:
    restarts = _rolling(random, plan.names)
    return with_faults(
        plan, *(faults.ChangeClass(at=at, node=name, down=_outage(random), to=2) for at, name in restarts)
    )


def deploy(plan: Plan, random: Random) -> Plan:
    """Deploy an edit, a library, or both. Some plans restart all nodes at once, or have no usable old code."""
    deployment = faults.Deploy(
        at=busy_time(random) - SECOND,  # leaves time for a second switch
        gap=random.choice((0, 20_000, 300_000)),
        down=_outage(random),
        goes_back=random.random() < 0.4,
        helper_latency=random.choice((0, 0, 30_000, 300_000)),
        nodes=tuple(random.sample(plan.names, random.choice((0, 0, 2, len(plan.names))))),
        power_fails=random.choice((None, None, *get_args(faults.SwitchStep))),
        victims=random.choice(("node", "others", "all")),
    )
    accepts = len(deployment.nodes) == len(plan.names) and random.random() < 0.6
    # The reader of an archive has one library for all entries.
    version = HARMLESS_VERSION if plan.has_feature("archives") else DEARER_VERSION
    edits, library = random.choice(((True, ""), (True, version), (False, version)))
    return with_faults(
        plan,
        replace(
            deployment, accepts=accepts, edits=edits, library=library, stops_cleanly=random.random() < 0.5
        ),
    )


def change_members(plan: Plan, random: Random) -> Plan:
    """Add the spare host, and in half of the plans drain and remove a voter. The operator asks several times."""
    times = range(busy_time(random) - SECOND, plan.span, SECOND // 4)
    added: list[AnyFault] = [faults.MemberChange(at=at, how="grow", nodes=plan.names[-1:]) for at in times]
    if random.random() < 0.5:
        old = random.choice(plan.names[: plan.voters])
        added.append(faults.Drain(at=times.start + SECOND // 2, node=old, span=plan.span))
        added += [faults.MemberChange(at=at + SECOND // 8, how="shrink", nodes=(old,)) for at in times[4:]]
    return with_faults(plan, *added)


def upgrade(plan: Plan, random: Random) -> Plan:
    old = tuple(random.sample(plan.names[: plan.voters], random.randint(1, plan.voters)))
    restarts = (faults.Upgrade(at=at, node=name, down=_outage(random)) for at, name in _rolling(random, old))
    return with_faults(replace(plan, last_release=old), *restarts)


def reset_connections(plan: Plan, random: Random) -> Plan:
    at, span = busy_time(random), 2 * _outage(random)
    if random.random() < 0.5:
        return with_faults(replace(plan, resets="crashes"), faults.Kill(at=at, nodes=(LEADER,), down=span))
    cut = faults.Partition(at=at, sides=((LEADER,), plan.names), span=span)
    return with_faults(replace(plan, resets="crashes and cuts"), cut)


def disturb_clocks(plan: Plan, random: Random) -> Plan:
    at, by = busy_time(random), random.choice((-3_600, -5, 5, 3_600)) * SECOND
    names = plan.names[: plan.voters]
    node, ppm = one_node(random, names), random.choice((-5_000, 5_000))
    return with_faults(
        plan,
        faults.Drift(at=busy_time(random), node=node, ppm=ppm, span=SECOND),
        *(faults.WallJump(at=at, node=name, by=by) for name in some_nodes(random, names)),
    )


def use_tables(plan: Plan, random: Random) -> Plan:
    """Damage a node's tables in half of the plans, and end a quarter with a restore into a new cluster."""
    added: list[AnyFault] = []
    if random.random() < 0.5:
        at, node = busy_time(random), one_node(random, plan.names[: plan.voters])
        added.append(
            faults.DamageTables(at=at, node=node, how=random.choice(("flip", "lose")), span=2 * SECOND)
        )
    if random.random() < 0.25:
        added.append(faults.NewCluster(at=busy_time(random), source="backup"))
    return with_faults(plan, *added)


def depose_leader(plan: Plan, random: Random) -> Plan:
    """Shard the journals in some plans, and in most plans isolate a node that may lead them.

    The cut resets connections, so the other nodes elect a leader before the isolated leader steps down.
    """
    if not plan.has_feature("splits") and random.random() < 0.7:
        sharded = (
            replace(fault, replicas=3, shards=2)
            if isinstance(fault, faults.AddGroup) and fault.machine == "journals"
            else fault
            for fault in plan.faults
        )
        plan = replace(plan, faults=tuple(sharded))
    if random.random() < 0.25:
        return plan
    node = LEADER if plan.machine == "journals" else random.choice(plan.names[: plan.voters])
    sides = (node,), (*plan.names, MAJORITY_CLIENT)
    cut = faults.Partition(at=busy_time(random), sides=sides, span=plan.settings.election_timeout)
    return with_faults(replace(plan, resets="crashes and cuts"), cut)


def disturb_watchers(plan: Plan, random: Random) -> Plan:
    """Let watchers reconnect while a node lags, and let a command fail on one node, which is then fenced."""
    at, node = busy_time(random), random.choice(plan.names[: plan.voters])
    if random.random() < 0.5:
        cut = faults.Partition(at=at - SECOND // 2, sides=((node,), plan.names), span=SECOND)
        kill = faults.Kill(at=at + SECOND // 4, nodes=(LEADER,), down=_outage(random))
        plan = with_faults(
            replace(plan, resets="crashes" if plan.resets == "none" else plan.resets), cut, kill
        )
    # A divergence excuses nodes from the comparisons of states, on which the oracles of these features rely.
    if any(map(plan.has_feature, ("deployments", "splits"))):
        return plan
    return with_faults(
        plan,
        faults.FailAlone(at=busy_time(random), node=random.choice(plan.names[: plan.voters]), how="file"),
    )


def _rolling(random: Random, names: Sequence[str]) -> Iterator[tuple[Micros, str]]:
    """Yield a time for each node's restart."""
    first, gap = busy_time(random), random.choice((20_000, 250_000))
    for number, name in enumerate(random.sample(names, len(names))):
        yield first + number * gap, name


def _outage(random: Random) -> Micros:
    return random.randrange(50_000, 300_000)
