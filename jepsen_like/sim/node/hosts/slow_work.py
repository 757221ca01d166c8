"""Makes a simulated node's commands and snapshots take virtual time, and counts its snapshot transfers.

- `CommandLatency` holds a host's active slow-command faults, which survive restarts of the node.
- `SlowRunner` delays each slice of commands by that latency.
- `SlowOffload` delays background work by a random duration while the node keeps running.
- `ObservedBulk` is a snapshot transport that counts fetched pieces, and broken and resumed transfers.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextvars import copy_context
from random import Random
from typing import TypeVar

from raftlog.core.ids import Micros, NodeId
from raftlog.testing.network import SimNetwork
from raftlog.testing.offload import InlineOffload
from raftlog.testing.transport import SimBulk
from raftlog.transport.limits import TransportLimits
from raftlog.transport.peer.bulk import PeerUnreachable, PieceWanted, SnapshotRequest
from raftlog.transport.peer.handshake import Admission

T = TypeVar("T")
Piece = TypeVar("Piece")


class CommandLatency:
    """The simulated latency of a host's state machine. Slow-command faults survive restarts of the node."""

    def __init__(self, random: Random, on_slow: Callable[[], None]) -> None:
        """Start without latency. `on_slow` is called for each slice of commands that is delayed."""
        self._random = random
        self._on_slow = on_slow
        self._slow: dict[int, Micros] = {}
        self._runner: SlowRunner | None = None

    def slow_down(self, fault: int, latency: Micros) -> None:
        """Make each slice of commands take `latency`, until `recover` is called for this fault."""
        self._slow[fault] = latency

    def recover(self, fault: int) -> None:
        """End a slow-command fault. If no other such fault is active, finish the running commands immediately."""
        self._slow.pop(fault, None)
        if self._runner is not None and not self._slow:
            self._runner.end()

    def runner(self) -> SlowRunner:
        self._runner = SlowRunner(self)
        return self._runner

    def next_slice(self) -> tuple[Micros, bool]:
        """Return the next slice's latency, and whether its work runs before the delay rather than after.

        The node must behave correctly in both orders.
        """
        if not self._slow:
            return 0, True
        self._on_slow()
        return max(self._slow.values()), self._random.random() < 0.5

    def is_interruptible(self) -> bool:
        """Decide randomly whether running work notices an interruption, which work in C code would not."""
        return self._random.random() < 0.5


class SlowRunner:
    """A `Runner` (see `raftlog.node.applying.machine_thread`) whose commands take virtual time."""

    processor_seconds = 0.0

    def __init__(self, times: CommandLatency) -> None:
        self._times = times
        self._timer: asyncio.TimerHandle | None = None
        self._end: Callable[[], object] = lambda: None
        self._context = copy_context()

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        latency, at_once = self._times.next_slice()
        if at_once:
            work()
        if not latency:
            return True

        def end() -> None:
            if not at_once:
                work()
            on_late()

        self._end, self._context = end, copy_context()
        self._timer = asyncio.get_running_loop().call_later(latency / 1e6, self.end)
        return False

    def end(self) -> None:
        """Finish the running work immediately."""
        if self._timer is not None:
            self.close()
            self._context.run(self._end)

    def interrupt(self) -> bool:
        if self._timer is not None and self._times.is_interruptible():
            self.close()
        return self._timer is None

    def close(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()


class SlowOffload(InlineOffload):
    """An `Offload` whose work takes virtual time while the node keeps running."""

    def __init__(self, random: Random, takes: Sequence[Micros], commands: CommandLatency) -> None:
        """Create the offload. Each job's duration is chosen randomly from `takes`."""
        super().__init__()
        self._random = random
        self._durations = takes
        self._commands = commands

    def runner(self) -> SlowRunner:
        return self._commands.runner()

    async def run(self, work: Callable[[], T]) -> T:
        await asyncio.sleep(self._random.choice(self._durations) / 1e6)
        return await super().run(work)

    async def feed(self, pieces: AsyncIterator[Piece], consume: Callable[[Iterable[Piece]], T]) -> T:
        await asyncio.sleep(self._random.choice(self._durations) / 1e6)
        return await super().feed(pieces, consume)


class ObservedBulk(SimBulk):
    """A snapshot transport that counts fetched pieces, broken transfers and resumed transfers."""

    def __init__(
        self,
        network: SimNetwork,
        admission: Admission,
        address: str,
        *,
        limits: TransportLimits,
        count: Callable[[str], None],
    ) -> None:
        super().__init__(network, admission, address, limits=limits)
        self._count = count
        self._unanswered: set[tuple[NodeId, SnapshotRequest]] = set()

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        try:
            answer = await super().fetch(peer, wanted)
        except PeerUnreachable:
            if isinstance(wanted, PieceWanted):
                self._count("effect/transfer-broken")
                self._unanswered.add((peer, wanted))
            raise
        if isinstance(wanted, PieceWanted):
            self._count("event/snapshot-piece")
        if (peer, wanted) in self._unanswered:
            self._unanswered.discard((peer, wanted))
            self._count("event/transfer-resumed")
        return answer
