"""The fault state of one direction between two nodes: cut, delay, loss, duplication and reordering.

The nemesis sets the state, and the proxies or the switch apply the state to the traffic.
"""

import asyncio
from collections.abc import Callable


class LinkPath:
    """The faults and traffic counters shared by all connections from one node to one peer.

    The faults may change while data is in flight.
    """

    def __init__(self) -> None:
        self._open = asyncio.Event()
        self._open.set()
        self._drops = 0
        self.released = asyncio.Event()
        """Set, and replaced, when the data in flight need not wait out its delay."""
        self.delay = 0.0
        """The one-way delay in seconds."""
        self.jitter = 0.0
        """The max extra delay in seconds, chosen at random for each packet or chunk."""
        self.loss = 0.0
        """The fraction of packets that are lost. A TCP proxy models a loss as a retransmission delay."""
        self.duplicate = 0.0
        """The fraction of packets that arrive twice. TCP proxies ignore this setting."""
        self.reorder = 0.0
        """The fraction of packets that may arrive out of order. TCP proxies ignore this setting."""
        self.bytes_sent = 0
        """The number of bytes that have entered a TCP proxy, including those that are delayed or blocked."""
        self.bytes_delivered = 0
        """The number of bytes delivered."""
        self.blocked_count = 0
        """The number of packets or stream chunks that hit the path while it was cut."""

    @property
    def cut(self) -> bool:
        """Whether the path blocks all traffic."""
        return not self._open.is_set()

    def close(self) -> None:
        """Cut the path."""
        self._open.clear()

    def open(self, *, drop: bool = False) -> None:
        """Let traffic through the path again. With `drop`, the connections that have waited fail instead."""
        self._drops += drop
        self._open.set()

    async def wait_until_open(self) -> None:
        """Wait until the path is not cut. Raises ConnectionResetError if the waiting data was dropped."""
        drops = self._drops
        await self._open.wait()
        if drops != self._drops:
            raise ConnectionResetError

    def degrade(self, **amounts: float) -> Callable[[], None]:
        """Increase the attributes `delay`, `jitter`, `loss`, `duplicate` or `reorder`, so that faults may overlap.

        The returned function takes that back, and delivers the data in flight at once.
        """
        for name, amount in amounts.items():
            setattr(self, name, getattr(self, name) + amount)

        def undo() -> None:
            for name, amount in amounts.items():
                setattr(self, name, max(round(getattr(self, name) - amount, 9), 0.0))
            self.released.set()
            self.released = asyncio.Event()

        return undo

    def clear_faults(self) -> None:
        """End delay, loss, duplication and reordering."""
        self.delay = self.jitter = self.loss = self.duplicate = self.reorder = 0.0
