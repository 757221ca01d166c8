"""The engine works without add-ons, and does not import them."""

import asyncio
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raftlog import Client, add_ons
from raftlog.admin import Operator, Refused, methods
from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.members import Members
from raftlog.admin.members.commands import remove
from raftlog.admin.snapshots import take_snapshot
from raftlog.client.cluster_file import free_ports
from raftlog.server import Address, ServeOptions, Server
from statemachines.counter import Counter


async def run_bare_cluster(folder: Path) -> None:
    addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
    async with AsyncExitStack() as stack:
        servers = []
        for number, address in enumerate(addresses):
            options = ServeOptions(
                data_dir=folder / f"n{number}",
                name=f"n{number}",
                machine=Counter,
                listen=Address.parse(address),
                initial=InitialCluster(tuple(addresses), 3),
            )
            servers.append(await stack.enter_async_context(Server(options)))
        client = await stack.enter_async_context(Client(addresses))
        operator = await stack.enter_async_context(Operator())
        while not all(server.node and server.node.serving for server in servers):  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        assert await client.call(Counter.add, 2) == 2
        for address in addresses:
            assert (await take_snapshot(operator, address, 0, linearizable=True, stall_timeout=30)).index > 1
        follower = next(server for server in servers if server.node.led_term(0) is None)
        await remove(Members(operator, addresses), [follower.options.name], force=False, timeout=30)
        assert await client.call(Counter.add, 3) == await client.call(Counter.read) == 5
        leader = next(server for server in servers if server.node.led_term(0) is not None)
        assert len(leader.node.member_ids(0)) == 2
        with pytest.raises(Refused, match="has not loaded the add-on"):
            await operator.call(leader.advertised, methods.CANCEL_SPLIT, methods.CancelSplit("counter"))


@pytest.mark.real
@pytest.mark.new_interpreters
def test_three_nodes_elect_write_read_take_snapshots_and_change_members(tmp_path) -> None:
    subprocess.run([sys.executable, __file__, str(tmp_path)], check=True, timeout=120)


if __name__ == "__main__":
    packages = tuple(add_ons.ADD_ONS)
    add_ons.ADD_ONS.clear()
    asyncio.run(run_bare_cluster(Path(sys.argv[1])))
    assert [name for name in sys.modules if name.startswith(packages)] == []
