"""An in-process link bounds what its receiver has not read."""

import asyncio

import pytest

from raftlog.transport.client.link import LinkBroken
from raftlog.transport.client.local_link import LocalLink


@pytest.mark.virtual_time
@pytest.mark.parametrize("size, unread", [(1, 16), (1 << 20, 1)])
async def test_a_sender_waits_for_a_stalled_receiver(size, unread):
    (near, far), sent = LocalLink.pair(), []

    async def send_for_ever():
        while True:
            await near.send(bytes(size))
            sent.append(size)

    sender = asyncio.create_task(send_for_ever())
    await asyncio.sleep(1)
    assert len(sent) == unread
    assert await far.receive() == bytes(size)
    await asyncio.sleep(1)
    assert len(sent) == unread + 1
    await far.close()
    with pytest.raises(LinkBroken):
        await sender
