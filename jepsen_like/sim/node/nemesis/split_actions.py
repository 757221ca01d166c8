"""An operator who splits the journals, and the faults that wait for a step of a split."""

from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from random import Random

from msgspec.structs import replace

from jepsen_like import faults
from jepsen_like.faults import AnyFault, AtSplitStep, Skipped, SplitMachine, SplitStep
from jepsen_like.sim.machines.journals import NAME
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.node.world import World
from jepsen_like.sim.swarm import draw_fault
from raftlog.core.ids import GroupId, Micros
from raftlog.core.split import KEEP_PARENTS, Split
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallError
from raftlog.shards.extension import Shards

_REQUEST_POLL: Micros = 200_000
_STEP_POLL: Micros = 8_000


class SplitOperator:
    """Begins each split once the previous split has finished, and again after a cancellation."""

    def __init__(self, world: World, inject: Callable[[AnyFault], None]) -> None:
        self._world = world
        self._inject = inject
        self._random = world.random_for("steps of splits")
        self._wanted: deque[SplitMachine] = deque()
        self._waiting: list[AtSplitStep] = []
        self._reached: set[tuple[SplitStep, int]] = set()
        self.restore_points: list[Micros] = []
        """The virtual times to which the archive is restored after the run."""

    def request(self, fault: SplitMachine) -> str:
        if not self._world.plan.has_journals:
            raise Skipped("the run has no journals")
        self._world.wanted_shards[NAME] = fault.shards
        self._wanted.append(fault)
        if len(self._wanted) == 1:
            self._begin_next()
        return f"into {fault.shards} shards"

    def arm(self, fault: AtSplitStep) -> str:
        self._waiting.append(fault)
        if len(self._waiting) == 1:
            self._watch_steps()
        return f"{fault.step}: {fault.how}"

    def disarm(self) -> None:
        """Drop the faults that still wait. The splits continue."""
        self._waiting.clear()

    def _begin_next(self) -> None:
        listed = self._world.listed
        while self._wanted and any(
            split.finished_at and split.shards == self._wanted[0].shards for split in listed.splits
        ):
            self._wanted.popleft()
        if not self._wanted:
            return
        self._world.call_later(_REQUEST_POLL, self._begin_next)
        if not listed.is_splitting:
            shards, keep = self._wanted[0].shards, self._wanted[0].keep_parents or KEEP_PARENTS
            # By default, five voters would all store every child, which could then neither move nor be drained.
            is_placed = any(group.placement for group in listed.groups_of(NAME))
            replicas = 0 if is_placed or len(self._world.first.membership.voters) < 5 else 3
            self._send(
                lambda node: node.extension(Shards).splits.begin(
                    NAME, shards, replicas=replicas, keep_parents=keep
                )
            )

    def _send(self, request: Callable[[ObservedNode], Coroutine[object, object, object]]) -> None:
        async def run(node: ObservedNode) -> None:
            node.group_requests += 1
            with suppress(CallError, MachineNotChanged):
                await request(node)
            node.group_requests -= 1

        host = self._world.leader()
        if host is not None and host.node is not None and not self._world.loop.is_paused(host.name):
            host.run_in_background(partial(run, host.node))

    # -- faults at steps

    def _watch_steps(self) -> None:
        for split in self._world.listed.splits[-1:]:
            for step, number, group in list(self._steps_of(split)):
                if (step, number) not in self._reached:
                    self._reached.add((step, number))
                    self._on_step(step, group)
        if self._waiting:
            self._world.call_later(_STEP_POLL, self._watch_steps)

    def _steps_of(self, split: Split) -> Iterator[tuple[SplitStep, int, GroupId]]:
        """Yield the steps that a split has reached, each with a number for this occurrence, and its group."""
        if split.finished_at:
            yield "finished", split.first_child, split.first_parent
        elif split.attempt is not None and (parent := split.next_parent) is not None:
            number, child = split.attempt.number, GroupId(split.first_child + len(split.seals))
            yield "attempt", number, parent
            for node in (host.node for host in self._world.hosts if host.node and host.node.serves(parent)):
                if (seal := node.applier_of(parent).seal) is not None and seal.attempt == number:
                    yield "sealed", number, parent
                    if (built := node.wal.snapshots.newest(child)) is not None and built.meta.last == seal.at:
                        yield "built", number, parent
        elif split.seals:
            child = GroupId(split.first_child + len(split.seals) - 1)
            yield "started", child, split.parents[len(split.seals) - 1]
            if self._world.groups[child].checker.leaderships:
                yield "elected", child, child
        else:
            yield "begun", split.first_child, split.first_parent

    def _on_step(self, step: SplitStep, group: GroupId) -> None:
        occurrence = sum(reached == step for reached, _ in self._reached)
        for fault in [
            fault for fault in self._waiting if fault.step == step and fault.occurrence <= occurrence
        ]:
            self._waiting.remove(fault)
            self._world.effects.count(f"fault-when-{step}")
            self._world.effects.count(f"split-meets-{fault.how}")
            self._strike(fault, self._victims(fault, group))

    def _victims(self, fault: AtSplitStep, group: GroupId) -> list[Host]:
        world = self._world
        leader = world.leader(group) or self._random.choice(world.hosts)
        followers = [host for host in world.hosts if host is not leader]
        return {
            "driver": [world.leader() or leader],
            "leader": [leader],
            "follower": self._random.sample(followers, min(1, len(followers))),
            "followers": followers,
            "all": world.hosts,
        }[fault.victims]

    def _strike(self, fault: AtSplitStep, victims: list[Host]) -> None:
        world, names, span = self._world, tuple(host.name for host in victims), fault.span
        match fault.how:
            case "cancel":
                self._send(lambda node: node.extension(Shards).splits.cancel(NAME))
            case "backup":
                self._inject(faults.NewCluster(at=0, source="backup"))
            case "restore-point":
                self.restore_points.append(world.loop.micros)
            case "division-fails":
                for host in victims:
                    host.division_errors.append(ValueError("this host cannot divide the state"))
            case "lost-responses":
                clients = tuple(f"c{number + 1}" for number in range(world.plan.workload.clients))
                self._inject(faults.OneWay(at=0, origins=world.plan.names, targets=clients, span=span))
            case _:
                for aimed in aimed_faults(world, self._random, fault.how, names, span):
                    self._inject(aimed)


def aimed_faults(
    world: World, random: Random, kind: str, names: tuple[str, ...], span: Micros
) -> Iterator[AnyFault]:
    """Yield faults of one kind that hit each of the named hosts for `span`."""
    if kind == "partition":
        others = tuple(name for name in world.plan.names if name not in names)
        yield faults.Partition(at=0, sides=(*((name,) for name in names), others), span=span)
        return
    for name in names:
        generated = draw_fault(kind, random, 0, (name,))
        aimed = {"node": name, "nodes": (name,), "span": span, "down": span}
        yield replace(generated, **{field: aimed[field] for field in aimed if hasattr(generated, field)})
