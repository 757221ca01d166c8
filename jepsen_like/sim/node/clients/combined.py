"""The workload of a combined plan: the journals' clients, and concurrently the workload of each feature."""

import asyncio
from collections.abc import Callable, Sequence
from pkgutil import resolve_name
from typing import Protocol

from jepsen_like.sim.machines.combined import MigratedJournals
from jepsen_like.sim.machines.registry import classes_for
from jepsen_like.sim.node.clients.callers import OVERTIME, Caller
from jepsen_like.sim.node.clients.journals.journal_history import final_state, serving_groups
from jepsen_like.sim.node.clients.journals.journal_watchers import JournalWatchers
from jepsen_like.sim.node.clients.journals.journal_writers import JournalWriters
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.swarm.features import features_of
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.state_machine import StateMachine


class FeatureWorkload(Protocol):
    """A feature's clients and checks, created from the plan. The methods are optional parts of a `ClientWorkload`."""

    async def run_client(self, caller: Caller, until: float) -> None:
        """Make calls during the faults. Only the first client runs this method."""

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Check that one recovered node serves."""

    async def audit(self, caller: Caller) -> None:
        """Check the results through one recovered node."""

    def check_run(self, world: World) -> None:
        """Check the committed logs."""


class CombinedWorkload:
    """The `ClientWorkload` of a plan with a `Combination`."""

    def __init__(self, plan: Plan) -> None:
        classes = classes_for(plan)[plan.machine]
        self.machine: Callable[[], StateMachine] = classes[0]
        self.later: Sequence[Callable[[], StateMachine]] = classes[1:]
        features = [feature for feature in features_of(plan) if feature.workload]
        self._journals = JournalWriters(plan)
        parts: list[FeatureWorkload] = [resolve_name(feature.workload)(plan) for feature in features]
        self._parts: list[FeatureWorkload] = [self._journals, *parts]
        if plan.has_feature("watches"):  # the only workload that shares the journals' history
            self._parts.append(JournalWatchers(plan, self._journals))
        self._restorable = [
            part for part, feature in zip(parts, features, strict=True) if not feature.needs_kafka
        ]

    async def run_client(self, caller: Caller, until: float) -> None:
        async with asyncio.TaskGroup() as tasks:
            for part in self._parts if caller.name == "c1" else self._parts[:1]:
                tasks.create_task(part.run_client(caller, until))

    async def wait_for_versions(self, world: World) -> None:
        """Give upgrades time to take effect, because the recovery may abandon a host without which they cannot."""
        wanted = Versions(LEVEL, MigratedJournals.version if world.plan.has_feature("classes") else 1)
        await world.wait_until(
            int(OVERTIME * 1e6),
            lambda: all(group.membership.versions.covers(wanted) for group in serving_groups(world)),
        )

    async def try_node(self, caller: Caller, calls: int) -> None:
        for part in self._parts:
            await part.try_node(caller, calls)

    async def audit(self, caller: Caller) -> None:
        async with asyncio.TaskGroup() as tasks:
            for part in self._parts:
                tasks.create_task(part.audit(caller))

    async def audit_restored(self, caller: Caller, moment: Micros) -> None:
        """Check a new cluster, whose backup was taken at `moment`, after the recovery."""
        for part in self._restorable:
            await part.audit(caller)
        await self._journals.audit_restored(caller, moment)
        caller.world.trace.count("event/journals-restored")

    def check_run(self, world: World) -> None:
        """Run all checks, and count what the operator's requests have achieved."""
        for part in self._parts:
            part.check_run(world)
        for group in serving_groups(world):
            if group.membership.versions.command_version == MigratedJournals.version:
                if final_state(group).version != MigratedJournals.version:
                    raise Violation("assertion", f"the migration of group {group.id} has failed")
                world.trace.count("event/class-migrated")
        if any(split.finished_at for split in world.listed.splits):
            world.trace.count("event/split-completed")
        if world.first.membership.ids != world.membership.ids:
            world.trace.count("event/members-changed")
        if len(world.membership.voters) == 5:
            world.trace.count("event/five-voters")
