"""Members that start at a new address: it is proposed only where the member answers, and kept until it is committed."""

import asyncio
from collections.abc import Iterable
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog.admin import StatusReply
from raftlog.core.ids import NodeId
from raftlog.core.membership import Member, Membership
from raftlog.server.startup import readdress
from raftlog.storage.directory.new_addresses import (
    NewAddresses,
    load_new_addresses,
    new_addresses,
    save_new_addresses,
)
from raftlog.testing.disk import SimDisk

pytestmark = pytest.mark.virtual_time

N1, N2 = NodeId(1), NodeId(2)


def membership_with(first: str) -> Membership:
    members = (Member(N1, "n1", first, first), Member(N2, "n2", "b:1", "b:1"))
    return Membership(voters=(N1, N2), members=members)


class Leader:
    """The parts of a node and of an operator that matter here; the test commits what it proposes."""

    def __init__(self) -> None:
        self.membership, self.index, self.committed = membership_with("a:1"), 1, 1
        self.new_addresses = new_addresses([self.membership], {N1: "new:1"})
        self.proposed = 0
        self.answers_there: NodeId = N2

    def status(self, group: int) -> Any:
        return SimpleNamespace(
            role="leader",
            membership=self.membership,
            membership_index=self.index,
            committed_membership_index=self.committed,
        )

    async def request(self, group: int, propose: Any) -> None:
        self.proposed += 1
        self.membership, self.index = membership_with("new:1"), self.index + 1


async def test_an_address_is_kept_until_it_is_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    node, disk = Leader(), SimDisk(Random(1))

    async def statuses(self: object, addresses: Iterable[str]) -> dict[str, StatusReply]:
        return {address: StatusReply(node_id=node.answers_there) for address in addresses}

    monkeypatch.setattr(readdress.Operator, "statuses", statuses)
    await save_new_addresses(disk, node.new_addresses)
    proposing = asyncio.create_task(
        readdress.agree_on_new_addresses(node, disk, readdress.Operator(), lambda text, **fields: None)
    )
    await asyncio.sleep(2)
    assert not node.proposed, "another node answers there"
    node.answers_there = N1
    await asyncio.sleep(2)
    assert node.proposed == 1
    assert await load_new_addresses(disk) == node.new_addresses, "it may still be overwritten"
    node.membership = membership_with("a:1")  # as by another leader
    await asyncio.sleep(2)
    assert node.proposed == 2
    node.committed = node.index
    await proposing
    assert (await load_new_addresses(disk), node.new_addresses) == (NewAddresses(), NewAddresses())
