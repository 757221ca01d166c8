"""How `Operator` reports failed requests."""

import asyncio

import pytest

from raftlog.admin import Operator, Unreachable


@pytest.mark.real
def test_a_request_whose_channel_closes_was_not_rejected():
    async def scenario():
        async with Operator(None) as operator:

            async def close_channel(reader, writer):
                await operator._port._channel(address).close()
                writer.close()

            async with await asyncio.start_server(close_channel, "127.0.0.1", 0) as server:
                address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
                with pytest.raises(Unreachable):
                    await operator.manifest(address, 0)

    asyncio.run(scenario())
