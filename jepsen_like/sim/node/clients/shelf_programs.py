"""A client that runs random programs on tables, and compares each outcome and state with a model (F6)."""

import asyncio
from contextlib import suppress

from jepsen_like.sim.machines.shelf_model import ShelfModel, outcome_of
from jepsen_like.sim.machines.shelves import Program
from jepsen_like.sim.machines.table_journals import TableJournals
from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.clients.combined import FeatureWorkload
from jepsen_like.sim.node.clients.journals.journal_history import (
    calling_by_name,
    reachable_keys,
    serving_groups,
)
from jepsen_like.sim.node.clients.journals.journal_writers import journal_keys
from jepsen_like.sim.node.disks.table_files import FILE_READS
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallFailed, CallUnknown, MachineFault
from raftlog.machine.errors import MachineError

_MAX_STEPS = 12
_FIRST_ROUNDS = 3
"""The rounds without a pause, which fill the files before the faults begin."""
_PATIENCE_SECONDS = 20.0


class ShelfPrograms(FeatureWorkload):
    """The only writer of the shelves. It repeats a program of unknown outcome before it sends the key's next."""

    def __init__(self, plan: Plan) -> None:
        self._rate = 1.5 * plan.workload.rate
        self._keys = journal_keys(plan)[:4]
        self._models = {key: ShelfModel(key) for key in self._keys}
        self._unknown: dict[str, Program] = {}
        self._has_crashed = False

    async def run_client(self, caller: Caller, until: float) -> None:
        world = caller.world
        if await world.wait_until(
            world.plan.span, lambda: any(world.leader(group.id) for group in serving_groups(world))
        ):
            caller = calling_by_name(caller)
            for _ in range(_FIRST_ROUNDS):
                if not caller.is_over(until):
                    await self._call_each_key(caller)
            await call_repeatedly(caller, self._rate, until, self._call_each_key)

    async def audit(self, caller: Caller) -> None:
        until = caller.world.loop.time() + _PATIENCE_SECONDS
        for key in reachable_keys(caller, self._keys):
            while not await self._check(calling_by_name(caller), key):
                if caller.is_over(until):
                    raise Violation("F6", f"a timer of the shelf {key} does not run")
                await asyncio.sleep(0.2)

    def check_run(self, world: World) -> None:
        if world.trace.counts[FILE_READS] and world.trace.counts["event/command-rolled-back"]:
            world.trace.count("event/tables-checked")

    async def _call_each_key(self, caller: Caller) -> None:
        """Call concurrently, so that failing and succeeding commands share log entries."""
        async with asyncio.TaskGroup() as tasks:
            for key in self._keys:
                tasks.create_task(self._run_or_read(caller, key))

    async def _run_or_read(self, caller: Caller, key: str) -> None:
        with suppress(CallFailed, CallUnknown):
            await (self._check if caller.random.random() < 0.15 else self._run)(caller, key)

    async def _run(self, caller: Caller, key: str) -> None:
        program = self._unknown.get(key) or self._models[key].generate(caller.random, _MAX_STEPS)
        if not self._has_crashed:  # a short run might otherwise have only declared errors
            program, self._has_crashed = program._replace(ending="crashes"), True
        try:
            outcome = outcome_of(await caller.call(TableJournals.run, *program))
        except (MachineError, MachineFault) as error:
            outcome = outcome_of(error)
            caller.world.trace.count("event/command-rolled-back")
            caller.world.trace.count(f"event/rollback-{program.ending}")
        except CallUnknown:
            self._unknown[key] = program
            raise
        self._models[key], expected = self._models[key].after(program)
        may_have_run = self._unknown.pop(key, None) is not None and program.ending == "returns"
        if outcome != expected and not (may_have_run and outcome == outcome_of(None)):
            raise Violation("F6", f"{program} gives {outcome}, and the model {expected}")

    async def _check(self, caller: Caller, key: str) -> bool:
        """Compare a shelf with its model, and return whether all its timers have run."""
        found, model = await caller.call(TableJournals.read_shelf, key), self._models[key]
        if key in self._unknown and found.revision > model.revision:
            model, _ = model.after(self._unknown[key])
        if found.rung > model.rung or found._replace(rung=model.rung) != model.shelf:
            raise Violation("F6", f"{key} has {found}, and the model {model.shelf}")
        return found.rung == model.rung
