"""`leading`, which runs a block only while this node leads a group. Handlers, connectors and `Server` use it."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial

from raftlog.core.ids import GroupId, Term
from raftlog.machine.call_errors import LeadershipLost
from raftlog.machine.result import Result
from raftlog.node import Node
from raftlog.transport.client.consistency import Level
from raftlog.util.event_loop import future_of_callback

_RETRY_SECONDS = 0.1


@asynccontextmanager
async def leading(
    find: Callable[[], tuple[Node, GroupId] | None], *, ends_at_seal: bool = False
) -> AsyncIterator[Term]:
    """Wait until this node leads a group and has applied all committed entries, then run the block with the term.

    `find` returns the node and the group, or None while either does not exist. With `ends_at_seal`, a group that is
    sealed for a split counts as leaderless. Its children continue after the seal's term, so terms keep growing.

    Raises:
        LeadershipLost: the leadership ended, so the block was cancelled.
    """
    node, group, term = await _wait_until_leading(find, ends_at_seal)

    async def cancel_when_lost(scope: asyncio.Timeout) -> None:
        while node.led_term(group) == term and not (ends_at_seal and node.is_sealed(group)):
            await _wait_for_change(node, group, ends_at_seal)
        scope.reschedule(0)

    # A timeout is asyncio's way to cancel one block, and to tell that from the cancellation of the whole task.
    scope = asyncio.timeout(None)
    try:
        async with scope:
            watcher = asyncio.get_running_loop().create_task(cancel_when_lost(scope), name="leadership")
            try:
                yield term
            finally:
                watcher.cancel()
    except TimeoutError:
        if not scope.expired():
            raise
        raise LeadershipLost(f"this node no longer leads in term {term}") from None


async def _wait_until_leading(
    find: Callable[[], tuple[Node, GroupId] | None], ends_at_seal: bool
) -> tuple[Node, GroupId, Term]:
    while True:
        if (found := find()) is not None and found[0].serves(found[1]):
            node, group = found
            if (term := node.led_term(group)) is None:
                await _wait_for_change(node, group, ends_at_seal)
                continue
            rejection: Result | None = await future_of_callback(partial(node.read, group, Level.LINEARIZABLE))
            if (
                rejection is None
                and node.led_term(group) == term
                and not (ends_at_seal and node.is_sealed(group))
            ):
                return node, group, term
        await asyncio.sleep(_RETRY_SECONDS)


async def _wait_for_change(node: Node, group: GroupId, polls: bool) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(_RETRY_SECONDS if polls else None):  # no event tells of a seal
            await node.wait_for_leader_change(group)
