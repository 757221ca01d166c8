"""A client of a command whose result depends on the code in force (F5)."""

from contextlib import suppress

from jepsen_like.sim.machines.combined import BilledJournals
from jepsen_like.sim.node.clients.callers import Caller, call_repeatedly
from jepsen_like.sim.node.clients.combined import FeatureWorkload
from jepsen_like.sim.node.clients.journals.journal_history import reachable_keys, serving_groups
from jepsen_like.sim.node.clients.journals.journal_writers import journal_keys
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.machine.call_errors import CallFailed, CallUnknown


class Charges(FeatureWorkload):
    """Each acknowledged fee must stay what it was, although later code would charge another."""

    def __init__(self, plan: Plan) -> None:
        self._keys = journal_keys(plan)
        self._rate = 3 * plan.workload.rate
        self._fees: dict[str, dict[int, int]] = {}
        """The acknowledged fees, by key and position."""

    async def run_client(self, caller: Caller, until: float) -> None:
        world = caller.world
        if await world.wait_until(
            world.plan.span, lambda: any(world.leader(group.id) for group in serving_groups(world))
        ):
            await call_repeatedly(caller, self._rate, until, self._charge_or_read)

    async def audit(self, caller: Caller) -> None:
        for key in reachable_keys(caller, sorted(self._fees)):
            await self._check(caller, key)

    async def _charge_or_read(self, caller: Caller) -> None:
        key = caller.random.choice(self._keys)
        with suppress(CallFailed, CallUnknown):
            if caller.random.random() < 0.25:
                await self._check(caller, key)
                return
            position, fee = await caller.call(BilledJournals.charge, key)
            if position in self._fees.setdefault(key, {}):
                raise Violation("F5", f"two charges of {key} have the position {position}")
            self._fees[key][position] = fee

    async def _check(self, caller: Caller, key: str) -> None:
        acknowledged = dict(self._fees.get(key, {}))
        found = dict(enumerate(await caller.call(BilledJournals.read_fees, key)))
        world = caller.world
        # A power failure may lose a node's last records of results. The node must then say that it cannot verify them.
        is_excused = any(group.machines.is_unverified for group in world.groups.values()) and any(
            host.has_lost_power for host in world.hosts
        )
        if not (acknowledged.keys() <= found.keys() if is_excused else acknowledged.items() <= found.items()):
            raise Violation("F5", f"{key} was charged {acknowledged}, and now has the fees {found}")
