"""`Replica`, which calls the state machine with etcd's rules for retries and timeouts."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import ParamSpec, TypeVar

from raft_etcd.errors import EtcdError, Reason
from raftlog import CallFailed, CallUnknown, MachineFault, Method, OwnNode

P = ParamSpec("P")
R = TypeVar("R")

TIMEOUT_SECONDS = 7.0
RETRY_SECONDS = 0.1


class Replica:
    """The state machine as this node reaches it. Calls wait out an election, and raise `EtcdError` on a timeout."""

    def __init__(self, node: OwnNode) -> None:
        self.node = node
        self._local = node.with_local_reads()

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command through the leader, or a linearizable query."""
        return await _retry(lambda: self.node.call(0, method, *args, **kwargs))

    async def read_locally(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a query on this node's state, which may be stale."""
        return await _retry(lambda: self._local.call(0, method, *args, **kwargs))

    async def catch_up(self) -> None:
        """Make the next local read linearizable."""
        await _retry(lambda: self.node.catch_up(0))


async def _retry[R](attempt: Callable[[], Awaitable[R]]) -> R:
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while True:
                try:
                    return await attempt()
                except CallFailed:  # the attempt had no effect
                    await asyncio.sleep(RETRY_SECONDS)
    except CallUnknown, TimeoutError:  # a command may have been applied, so a retry could apply it twice
        raise Reason.TIMEOUT.error() from None
    except MachineFault as fault:  # for example, the result is too large
        outcome = "failed" if fault.rolled_back else "ran, but has no response"
        raise EtcdError("INTERNAL", f"the request {outcome}: {fault}") from None
