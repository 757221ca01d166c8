"""In runs with an access list, a caller with only the role `read` tries to administer and to write."""

import asyncio
from contextlib import suppress

from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.admin import Forbidden, Refused, Unreachable
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.machine.result import Kind
from raftlog.machine.state_machine import MACHINE
from raftlog.testing.client_link import SimDialer
from raftlog.transport.client.frames import (
    ClientFrame,
    decode_node_frame,
    decode_runs,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.client.link import LinkBroken

READER = "reader"
"""The host whose certificate has only the role `read`."""
_INTERVAL_SECONDS = 2.0
_TIMEOUT = 0.5
_COMMAND = b"sent without the role"


async def probe_roles(world: World, until: float) -> None:
    """Send forbidden requests to random nodes until the loop time passes `until`.

    Raises:
        Violation: a node executes a forbidden request, or denies the status.
    """
    random, dialer = world.random_for(READER), SimDialer(world.network, READER, timeout=_TIMEOUT)
    while world.loop.time() + 2 * _INTERVAL_SECONDS < until:
        await asyncio.sleep(_INTERVAL_SECONDS)
        host = random.choice(world.hosts)
        with suppress(Unreachable, LinkBroken, TimeoutError):
            async with asyncio.timeout(_TIMEOUT):
                await _administer(world, host.client_address)
                await _write(world, dialer, host.client_address)
    await dialer.close()
    if any(_COMMAND in entry.payload for entry in world.committed_log()):
        raise Violation("access", "a command of a caller without the role `write` was committed")


async def _administer(world: World, address: str) -> None:
    operator = world.admin_client(READER)
    try:
        await operator.status(address)
    except Refused as refused:
        raise Violation("access", f"a reader gets no status: {refused}") from None
    try:
        await operator.transfer(address, META_GROUP)
    except Forbidden:
        world.trace.count("event/admin-request-denied")
        return
    except Refused:
        pass
    raise Violation("access", f"{address} executes an admin request of a reader")


async def _write(world: World, dialer: SimDialer, address: str) -> None:
    link = await dialer.dial(address)
    try:
        commands = encode_rows([Command(0, 0, 0, MACHINE, 0, _COMMAND)])
        await link.send(encode_client_frame(ClientFrame(first_call=1, commands=commands)))
        while (frame := await link.receive()) is not None:
            for _, results in decode_runs(decode_node_frame(frame).replies):
                if results[0].kind is Kind.FAILED:
                    world.trace.count("event/command-denied")
                return
    finally:
        await link.close()
