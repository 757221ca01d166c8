"""`LeaderSearch`: asks other nodes for a newer leader while the current node is silent or applies nothing."""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftlog.client.probes import ProbeStreams
from raftlog.core.ids import GroupId
from raftlog.transport.client.frames import LeaderReport
from raftlog.util.event_loop import Wakeup

_MIN_INTERVAL: Final = 0.05
_MAX_INTERVAL: Final = 1.0
_INTERVAL_SHARE: Final = 0.05
"""The interval between probes, as a share of the search's duration. A slow command must not cause a flood."""
_MAX_NODES: Final = 4


class LeaderSearch:
    """The search of one link. A suspicion ends when the node refutes it, or when nobody renews it."""

    def __init__(
        self,
        probes: ProbeStreams,
        group: Callable[[], GroupId],
        others: Callable[[], Sequence[str]],
        on_report: Callable[[str, LeaderReport], None],
    ) -> None:
        self._probes = probes
        self._group = group
        self._others = others
        self._on_report = on_report
        self._time = asyncio.get_running_loop().time
        self._wakeup = Wakeup()
        self._asked: set[str] = set()
        self.silent_until = 0.0
        """Until when the node is suspected of being gone. Any frame refutes that."""
        self.stalled_until = 0.0
        """Until when the node is suspected of being cut off from its peers. Only an applied entry refutes that."""

    @property
    def is_active(self) -> bool:
        return self._time() < max(self.silent_until, self.stalled_until)

    def suspect(self, seconds: float, *, is_stalled: bool) -> None:
        """Search for the next `seconds`."""
        if is_stalled:
            self.stalled_until = self._time() + seconds
        else:
            self.silent_until = self._time() + seconds
        self._wakeup.set()

    async def run(self) -> None:
        try:
            while True:
                await self._wakeup.wait()
                began = self._time()
                await asyncio.sleep(_MIN_INTERVAL)  # a leader that has only handed over responds meanwhile
                while self.is_active:
                    for address in self._others()[:_MAX_NODES]:
                        if address not in self._asked:
                            self._asked.add(address)
                            self._probes.stream_to(address).ask(
                                self._group(), partial(self._receive, address)
                            )
                    interval = _INTERVAL_SHARE * (self._time() - began)
                    await asyncio.sleep(min(max(interval, _MIN_INTERVAL), _MAX_INTERVAL))
                self._wakeup.clear()
        finally:
            self.silent_until = self.stalled_until = 0.0

    def _receive(self, address: str, report: LeaderReport | None) -> None:
        self._asked.remove(address)
        if report is not None and self.is_active:
            self._on_report(address, report)
