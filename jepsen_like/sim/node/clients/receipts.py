"""Checks the handler of the journals by the receipts that it writes (F1)."""

import asyncio

from jepsen_like.sim.machines.combined import BilledJournals
from jepsen_like.sim.node.clients.callers import Caller
from jepsen_like.sim.node.clients.combined import FeatureWorkload
from jepsen_like.sim.node.clients.journals.journal_history import final_state, reachable_keys, serving_groups
from jepsen_like.sim.node.clients.journals.journal_writers import journal_keys
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation

_PATIENCE_SECONDS = 20.0


class Receipts(FeatureWorkload):
    """Each value needs one receipt, in order. A repetition with another `Delivery.key` would write a second."""

    def __init__(self, plan: Plan) -> None:
        self._keys = journal_keys(plan)

    async def audit(self, caller: Caller) -> None:
        until = caller.world.loop.time() + _PATIENCE_SECONDS
        for key in reachable_keys(caller, self._keys):
            while (missing := await caller.call(BilledJournals.count_unhandled, key)) > 0:
                if caller.is_over(until):
                    raise Violation("F1", f"the handler never gets {missing} events of {key}")
                await asyncio.sleep(0.2)

    def check_run(self, world: World) -> None:
        deliveries: set[str] = set()
        for state in map(final_state, serving_groups(world)):
            assert isinstance(state, BilledJournals), state
            for key, receipts in state.receipts.items():
                handled, values = [value for value, _ in receipts], state.journals.get(key, [])
                if handled != values[: len(handled)]:  # a timer may have run since the audit
                    raise Violation("F1", f"{key} has the values {values}, and receipts for {handled}")
                for _, delivery in receipts:
                    if delivery in deliveries:
                        raise Violation("F1", f"two events have the delivery key {delivery}")
                    deliveries.add(delivery)
                    world.trace.count("event/event-handled")
