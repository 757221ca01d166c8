"""The simulated counterpart of `raftlog.admin.Operator`, which sends admin requests to nodes.

The code behind commands such as `raftlog backup` uses it in node-tier runs. Requests bypass network faults and
reach every running node.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextvars import Context
from typing import Protocol, TypeVar, cast

import msgspec

from raftlog.admin import Absent, GroupStatus, Refused, SnapshotProgress, StatusReply, Unreachable
from raftlog.admin.values import MembershipResponse
from raftlog.core.ids import ClusterId, GroupId, Index, NodeId
from raftlog.core.membership_change import Change
from raftlog.node import Node
from raftlog.node.replica import NoSuchGroup
from raftlog.server.admin_service import Administration, OperatorService
from raftlog.server.archive_registry import ArchiveRegistry
from raftlog.server.services import CallRefused, Code
from raftlog.server.status import machine_message
from raftlog.transport.peer.bulk import ManifestWanted, PieceWanted

T = TypeVar("T")


class CalledHost(Protocol):
    """The attributes of a `Host` that `OperatorCalls` needs."""

    id: NodeId
    name: str

    @property
    def client_address(self) -> str: ...
    @property
    def node(self) -> Node | None: ...
    @property
    def archives(self) -> ArchiveRegistry | None: ...
    @property
    def new_context(self) -> Callable[[], Context]: ...


class _Server:
    """A stub with the attributes of `Administration` that `OperatorService` needs here."""

    why_waiting = "it waits to be initialised"

    def __init__(self, node: Node) -> None:
        self.node = node


class OperatorCalls:
    """A `BackupSource` and `MembershipClient` that calls each node's real `OperatorService` directly."""

    TIMEOUT = 3.0

    def __init__(self, cluster: ClusterId, hosts: Sequence[CalledHost]) -> None:
        self._cluster = cluster
        self._hosts = hosts

    async def statuses(self, addresses: Iterable[str]) -> dict[str, StatusReply | Unreachable | Refused]:
        return {address: self._status(address) for address in addresses}

    async def change_membership(
        self,
        address: str,
        group: GroupId,
        changes: Sequence[Change],
        *,
        expected: Index | None = None,
        force: bool = False,
    ) -> MembershipResponse:
        return await self._call(
            address, lambda service: service.change_membership(group, changes, expected=expected, force=force)
        )

    async def snapshot(
        self, address: str, group: GroupId, *, covers: Index = 0, linearizable: bool = False
    ) -> SnapshotProgress:
        return await self._call(
            address, lambda service: service.snapshot(group, covers=covers, linearizable=linearizable)
        )

    async def manifest(self, address: str, group: GroupId) -> bytes:
        return await self._call(address, lambda service: service.read_snapshot(group, ManifestWanted(group)))

    async def piece(
        self, address: str, group: GroupId, snapshot: int, part: int, offset: int, length: int
    ) -> bytes:
        wanted = PieceWanted(snapshot, part, offset, length)
        return await self._call(address, lambda service: service.read_snapshot(group, wanted))

    async def _call(self, address: str, call: Callable[[OperatorService], Awaitable[T]]) -> T:
        host = self._host(address)
        if host is None or (node := host.node) is None:
            raise Unreachable(address, "connection refused")
        service = OperatorService(cast(Administration, _Server(node)), node.snapshot_source.read_piece)
        try:
            async with asyncio.timeout(self.TIMEOUT):
                return await call(service)
        except TimeoutError:
            raise Unreachable(address, "no response in time") from None
        except NoSuchGroup as refused:
            raise Refused(f"{address} rejected the request: {refused}") from None
        except CallRefused as refused:
            kind = Absent if refused.code is Code.NOT_FOUND else Refused
            raise kind(f"{address} rejected the request: {refused}") from None

    def _host(self, address: str) -> CalledHost | None:
        return next((host for host in self._hosts if address == host.client_address), None)

    def _status(self, address: str) -> StatusReply | Unreachable:
        host = self._host(address)
        if host is None or host.node is None:
            return Unreachable(address, "connection refused")
        node = host.node
        reply = StatusReply(
            node_id=host.id,
            cluster_id=self._cluster,
            name=host.name,
            client_address=address,
            serving=node.serving,
            groups=[_group_status(node, group) for group in node.groups()],
        )
        for machine in node.machines.directory.machines:
            reply.machines.append(machine_message(machine, node.machines.listed))
        if host.archives is not None:
            for archive in host.archives.statuses():
                reply.archives.add(**msgspec.to_builtins(archive))
        return reply


def _group_status(node: Node, id: GroupId) -> GroupStatus:
    status = node.status(id)
    group = GroupStatus(group=id, role=status.role, applied=status.applied, snapshot=status.snapshot)
    group.membership_index = status.membership_index
    group.outsider = not status.is_member
    for member in status.membership.members:
        group.members.add(id=member.id, name=member.name, client_address=member.client_address)
    return group
