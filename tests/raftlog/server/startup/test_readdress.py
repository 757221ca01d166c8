"""`raftlog readdress`: stopped members get new addresses, and find each other there when they start."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from raftlog.admin import Operator, StatusReply
from raftlog.admin.bootstrap import initialise
from raftlog.client import Client
from raftlog.client.cluster_file import reserve_addresses
from raftlog.server import Address, Server
from statemachines.counter import Counter
from tests.integration.groups.machines import Notes
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.servers import CLUSTER, options

pytestmark = pytest.mark.real

NAMES = ("n1", "n2", "n3")


def node(directory: Path, address: str) -> Server:
    return Server(options(directory, listen=Address.parse(address), further_machines={"notes": Notes}))


async def member_addresses(operator: Operator, address: str) -> list[dict[str, str]]:
    """The members' addresses by name in each group, as the node at `address` knows them."""
    status: StatusReply = await operator.status(address)
    return [{member.name: member.client_address for member in group.members} for group in status.groups]


@pytest.mark.slow
async def test_members_that_swapped_addresses_find_each_other_after_readdress(
    tmp_path: Path,
) -> None:
    old = dict(zip(NAMES, reserve_addresses(3), strict=True))
    new = dict(zip(NAMES, (old["n2"], old["n3"], old["n1"]), strict=True))
    flags = [f"{name}={address}" for name, address in new.items()]
    async with AsyncExitStack() as stack, Operator() as operator:
        for name, address in old.items():
            await stack.enter_async_context(node(tmp_path / name, address))
        await initialise(operator, list(old.values()), CLUSTER)
        async with Client(list(old.values())) as client:
            assert await client.call(Counter.add, 2) == 2
            assert await client.call(Notes.note, "before") == 1
        in_use = await asyncio.to_thread(raftlog, "readdress", tmp_path / "n1", *flags)
        assert (in_use.code, "is in use by process" in in_use.error) == (1, True)
    for name in (*NAMES, "n1"):  # once more is the same
        told = await asyncio.to_thread(raftlog, "readdress", tmp_path / name, *flags)
        assert (told.code, f"start this node at {new[name]}" in told.out) == (0, True), told
    async with AsyncExitStack() as stack, Operator() as operator:
        for name, address in new.items():
            await stack.enter_async_context(node(tmp_path / name, address))
        async with Client(list(new.values())) as client:
            assert await client.call(Counter.add, 3) == 5
            assert await client.call(Notes.note, "after") == 2

        async def all_agree() -> bool:
            return [await member_addresses(operator, address) for address in new.values()] == [[new, new]] * 3

        await until(all_agree, timeout=60, what="members that agree on the new addresses")
        await until(lambda: asyncio.to_thread(has_no_moves, tmp_path), timeout=60, what="files that are gone")


def has_no_moves(directory: Path) -> bool:
    """Whether no directory holds new addresses that are not committed yet."""
    return not list(directory.glob("*/moved"))


@pytest.mark.medium
async def test_invalid_readdress_arguments_are_refused_and_the_last_run_counts(tmp_path: Path) -> None:
    (address,) = reserve_addresses(1)
    async with node(tmp_path / "n1", address), Operator() as operator:
        await initialise(operator, [address], CLUSTER)

    def readdress(*new: str) -> tuple[int, str]:
        done = raftlog("readdress", tmp_path / "n1", *new)
        return done.code, done.out + done.err

    def check_arguments() -> None:
        for wrong, message in (
            ("n1", "write MEMBER=ADDR"),
            ("n1=localhost", "write host:port"),
            ("n1=0.0.0.0:7001", "cannot be dialed"),
            ("n9=10.0.0.1:7001", "name one of n1"),
        ):
            code, text = readdress(wrong)
            assert (code, message in text) == (2, True), text
        assert "->" not in readdress()[1]
        assert f"{address} -> 10.0.0.1:7001" in readdress("n1=10.0.0.1:7001")[1]
        assert f"{address} -> 10.0.0.1:7001" in readdress()[1]
        readdress(f"n1={address}")
        assert has_no_moves(tmp_path), "it is where it was, so there is nothing to remember"
        waiting = tmp_path / "waiting"
        waiting.mkdir()
        assert raftlog("readdress", waiting, "n1=10.0.0.1:7001").code == 1

    await asyncio.to_thread(check_arguments)
