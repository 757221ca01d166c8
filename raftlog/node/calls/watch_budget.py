"""`WatchBudget`: the share of a replica's time that watched queries get."""

from typing import Final

from xxhash import xxh3_128_digest

from raftlog.core.ids import Micros
from raftlog.machine.result import Kind, Result
from raftlog.node.applying.watch_memory import WatchMemory

_COSTLY: Final[Micros] = 2_000
"""The time from which a query waits in the lane for costly queries, where it cannot delay cheap ones."""
_BUSY_SHARES: Final = 1 / 3, 1 / 8
"""The parts of the time that the cheap and the costly lane get while entries are being applied."""
_IDLE_SHARE: Final = 1 / 2
"""The part of the time that each lane gets otherwise."""
_MATCHING_SHARE: Final = 1 / 8
_BURST: Final[Micros] = 50_000
"""How far a lane may run ahead of its share."""
_MATCHING_BURST: Final[Micros] = 1_000_000
"""How far the matching of writes may run ahead of its share. A pause of the process must not rerun all queries."""
_RUNAWAY: Final[Micros] = 1_000_000
_MAX_RUNAWAYS: Final = 64


class WatchBudget:
    """The accounts of two lanes, for cheap and for costly queries. A lane is named by whether it is the costly one.

    A third account pays for matching writes against what the queries have read.

    The budget outlasts a replica's `Watches`, because a runaway query ends those, and its watchers then come back.
    """

    def __init__(self, memory: WatchMemory) -> None:
        self.memory = memory
        self.changed_at: Micros = 0
        """When entries were last applied."""
        self._paid_until: list[Micros] = [0, 0]
        self._matching_paid_until: Micros = 0
        self._costs: dict[str, Micros] = {}
        self._runaways: dict[bytes, Result] = {}
        """The digests of the queries whose last run has failed after a long time, with their faults."""

    def lane_of(self, took: Micros) -> bool:
        return took >= _COSTLY

    def opens_at(self, lane: bool) -> Micros:
        """Return the time from which a lane may run queries again."""
        return self._paid_until[lane] - _BURST

    def estimate(self, method: str, body: bytes) -> Micros:
        """Return the likely time of a query that is not watched yet."""
        return self._costs.get(method, 0) if self.fault_of(body) is None else _RUNAWAY

    def has_faults(self, now: Micros) -> bool:
        """Return whether there are runaway queries that may not run again yet."""
        return bool(self._runaways) and now < self.opens_at(True)

    def fault_of(self, body: bytes) -> Result | None:
        """Return the last fault of a runaway query, or None for any other query."""
        return self._runaways.get(xxh3_128_digest(body))

    def record(self, method: str, body: bytes, took: Micros, result: Result) -> None:
        """Remember how a run has ended."""
        if self._runaways:
            self._runaways.pop(xxh3_128_digest(body), None)
        if result.kind is Kind.OK:
            self._costs[method] = took
        elif result.kind is Kind.FAULT and took >= _RUNAWAY:
            self._runaways[xxh3_128_digest(body)] = result
            if len(self._runaways) > _MAX_RUNAWAYS:
                del self._runaways[next(iter(self._runaways))]

    def may_match(self, now: Micros) -> bool:
        """Return whether there is time to match written keys. Otherwise a write concerns all readers of its table."""
        return now >= self._matching_paid_until - _MATCHING_BURST

    def pay_matching(self, cost: Micros, now: Micros) -> None:
        """Charge for matching that has just ended. The debt is capped, so that watches soon become exact again."""
        paid_until = max(self._matching_paid_until, now - cost) + round(cost / _MATCHING_SHARE)
        self._matching_paid_until = min(paid_until, now + 2 * _MATCHING_BURST)

    def pay(self, lane: bool, cost: Micros, now: Micros) -> None:
        """Charge a lane for time that has just been spent. A surprise must not hold up all cheap queries for long."""
        if not lane and cost > _BURST:
            self.pay(True, cost - _BURST, now)
            cost = _BURST
        # A long run keeps entries from being applied, so nothing shows whether writers are waiting.
        is_busy = cost > _RUNAWAY or now - self.changed_at < _BURST + cost
        share = _BUSY_SHARES[lane] if is_busy else _IDLE_SHARE
        self._paid_until[lane] = max(self._paid_until[lane], now - cost) + round(cost / share)
