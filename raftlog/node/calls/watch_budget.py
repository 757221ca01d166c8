"""`WatchBudget`: the share of a replica's time that watched queries get."""

from typing import Final

from raftlog.core.ids import Micros
from raftlog.machine.result import Kind, Result
from raftlog.machine.typed_machine import method_name_in

_COSTLY: Final[Micros] = 2_000
"""The time from which a query waits in the lane for costly queries, where it cannot delay cheap ones."""
_BUSY_SHARE, _IDLE_SHARE = 8, 2
"""Each of the two lanes gets the time divided by these numbers: while entries are being applied, and otherwise."""
_BURST: Final[Micros] = 50_000
"""How far a lane may run ahead of its share."""
_RUNAWAY: Final[Micros] = 1_000_000
_MAX_RUNAWAYS: Final = 64


class WatchBudget:
    """The accounts of two lanes, for cheap and for costly queries. A lane is named by whether it is the costly one.

    The budget outlasts a replica's `Watches`, because a runaway query ends those, and its watchers then come back.
    """

    def __init__(self) -> None:
        self.changed_at: Micros = 0
        """When entries were last applied."""
        self._paid_until: list[Micros] = [0, 0]
        self._costs: dict[str, Micros] = {}
        self._runaways: dict[bytes, Result] = {}
        """The queries whose last run has failed after a long time, with their faults."""

    def lane_of(self, took: Micros) -> bool:
        return took >= _COSTLY

    def opens_at(self, lane: bool) -> Micros:
        """Return the time from which a lane may run queries again."""
        return self._paid_until[lane] - _BURST

    def estimate(self, body: bytes) -> Micros:
        """Return the likely time of a query that is not watched yet."""
        return _RUNAWAY if body in self._runaways else self._costs.get(method_name_in(body), 0)

    def fault_of(self, body: bytes, now: Micros) -> Result | None:
        """Return the fault of a runaway query, as long as the query may not run again."""
        return self._runaways.get(body) if now < self.opens_at(True) else None

    def record(self, body: bytes, took: Micros, result: Result) -> None:
        """Remember how a run has ended."""
        self._runaways.pop(body, None)
        if result.kind is Kind.OK:
            self._costs[method_name_in(body)] = took
        elif result.kind is Kind.FAULT and took >= _RUNAWAY:
            self._runaways[body] = result
            if len(self._runaways) > _MAX_RUNAWAYS:
                del self._runaways[next(iter(self._runaways))]

    def pay(self, lane: bool, cost: Micros, now: Micros) -> None:
        """Charge a lane for time that has just been spent. A surprise must not hold up all cheap queries for long."""
        if not lane and cost > _BURST:
            self.pay(True, cost - _BURST, now)
            cost = _BURST
        # A long run keeps entries from being applied, so nothing shows whether writers are waiting.
        is_busy = cost > _RUNAWAY or now - self.changed_at < _BURST + cost
        share = _BUSY_SHARE if is_busy else _IDLE_SHARE
        self._paid_until[lane] = max(self._paid_until[lane], now - cost) + cost * share
