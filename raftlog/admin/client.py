"""`Operator`: the client of the nodes' admin service.

The `raftlog` commands, joining nodes, archivers and the console send all their admin requests through an `Operator`.
"""

import asyncio
from collections.abc import Iterable, Sequence
from types import TracebackType
from typing import Literal, Self

from raftlog.admin import methods
from raftlog.admin.address_book import AddressBook
from raftlog.admin.codec import StatusReply
from raftlog.admin.methods import AdminMethod
from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.port import Absent, AdminPort, Forbidden, GrpcAdminPort, Refused, Unreachable
from raftlog.admin.values import (
    AddedMachine,
    ArchiveReport,
    ArchiveResponse,
    BegunCheckpoint,
    CheckpointProgress,
    ComparisonProgress,
    Invitation,
    Joining,
    LeaderAt,
    LogRequest,
    LogResponse,
    MembershipResponse,
    NewLeader,
    RunningClass,
    SnapshotProgress,
)
from raftlog.core.ids import ClusterId, GroupId, Index, NodeId
from raftlog.core.membership import Membership
from raftlog.core.membership_change import Change
from raftlog.core.placement import PlacementChange
from raftlog.transport.peer.bulk import ManifestWanted, PieceWanted
from raftlog.transport.tls import BadTlsFiles, TlsFiles, client_tls
from raftlog.util.event_loop import require_asyncio, ungrouped

__all__ = ["Absent", "Forbidden", "Operator", "Refused", "Unreachable"]

_MAX_REDIRECTS = 4
"""The limit on redirects to the leader. During an election, two nodes may name each other."""


class Operator:
    """An admin client for any number of nodes.

    If the address that a node advertises does not work from this host, its requests go to the address at which the
    node has reported its status, such as a published port.

    Example:
        async with Operator() as operator:
            status = await operator.status("127.0.0.1:7001")
            print(status.name, status.serving)
    """

    def __init__(
        self, tls: TlsFiles | Literal[False] | None = None, *, port: AdminPort | None = None
    ) -> None:
        """Reach the nodes over gRPC with `tls`, as `Client` does, or else through `port`, which the operator closes."""
        self._port = GrpcAdminPort(client_tls(tls)) if port is None else port
        self._addresses = AddressBook(
            lambda dialed, timeout: self._send(dialed, methods.STATUS, methods.NoArguments(), timeout)
        )

    async def __aenter__(self) -> Self:
        require_asyncio("Operator", "run the `raftlog` command")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._port.close()

    async def status(self, address: str, *, timeout: float = methods.STATUS.timeout) -> StatusReply:
        """Return a node's identity and the status of its groups.

        Raises:
            Unreachable: the node did not respond within `timeout` seconds.
            Refused: the server rejected the request, or does not speak this protocol.
        """
        return await self.call(address, methods.STATUS, methods.NoArguments(), timeout)

    async def statuses(
        self, addresses: Iterable[str], *, timeout: float = methods.STATUS.timeout
    ) -> dict[str, StatusReply | Unreachable | Refused]:
        """Request the status of several nodes concurrently. Return each node's status or error, in the order given.

        Raises:
            BadTlsFiles: a TLS file cannot be used.
        """

        async def status_or_error(address: str) -> StatusReply | Unreachable | Refused:
            try:
                return await self.status(address, timeout=timeout)
            except (Unreachable, Refused) as error:
                return error

        unique_addresses = list(dict.fromkeys(addresses))
        with ungrouped(BadTlsFiles):
            async with asyncio.TaskGroup() as tasks:
                answers = [tasks.create_task(status_or_error(address)) for address in unique_addresses]
        return {address: answer.result() for address, answer in zip(unique_addresses, answers, strict=True)}

    async def initialise(self, address: str, cluster: ClusterId, membership: Membership) -> None:
        """Ask a waiting node to write the bootstrap record. The request is idempotent.

        `membership` contains the voters, and the versions that all of them support.

        Raises:
            Unreachable: the node did not respond. It may have written the record.
            Refused: the node already belongs to a cluster, or is not among the voters. Nothing was changed.
        """
        await self.call(address, methods.INITIALISE, methods.Initialise(cluster, membership))

    async def snapshot(
        self,
        address: str,
        group: GroupId,
        *,
        covers: Index = 0,
        linearizable: bool = False,
        stays: bool = False,
    ) -> SnapshotProgress:
        """Ask a node to take a snapshot, and return the progress. Repeat the request until the progress is `done`.

        Args:
            address: the node's address.
            group: the group to take a snapshot of.
            covers: the index that the snapshot must reach. 0 means the applied index, which the response reports.
            linearizable: if `covers` is 0, include every write that any node acknowledged before this call.
            stays: whether the caller will not download the snapshot, which spares the node an export of its tables.

        Raises:
            Unreachable: the node did not respond.
            Refused: the node has no such group or is not initialised, or no leader can confirm a linearizable index.
        """
        return await self.call(
            address, methods.SNAPSHOT, methods.Snapshot(group, covers, linearizable, stays)
        )

    async def begin_checkpoint(self, address: str, group: GroupId) -> BegunCheckpoint:
        """Make a state machine and its attached groups take snapshots that match each other.

        Raises:
            Unreachable: the node did not respond. Another checkpoint is harmless.
            Refused: the node has no such group, or the group has no leader.
        """
        return await self.call(address, methods.BEGIN_CHECKPOINT, methods.BeginCheckpoint(group))

    async def hold_checkpoint(self, address: str, group: GroupId, id: int) -> CheckpointProgress:
        """Return a node's progress with its snapshot at a checkpoint, which the node then keeps for another minute.

        Raises:
            Unreachable: the node did not respond.
            Refused: the node has no such group, or cannot take snapshots.
        """
        return await self.call(address, methods.HOLD_CHECKPOINT, methods.HoldCheckpoint(group, id))

    async def transfer(self, address: str, group: GroupId, target: NodeId | None = None) -> NewLeader:
        """Transfer a group's leadership to `target`, or to the best voter. Return once another node leads.

        `address` may be any node: redirects to the leader are followed.

        Raises:
            Unreachable: the node did not respond. The transfer may have happened, so check which node leads.
            Refused: there is no leader, or the leader did not step down. The message says why.
        """
        for _ in range(_MAX_REDIRECTS):
            result = await self.call(address, methods.TRANSFER, methods.Transfer(group, target))
            if not isinstance(result, LeaderAt):
                return result
            address = result.address
        raise Refused(f"{address} rejected the request: leadership is being transferred; try again")

    async def compare_states(self, address: str, group: GroupId, *, begin: bool) -> ComparisonProgress:
        """Start a comparison of all replicas' states if `begin` is set, and return the comparison's progress.

        Poll with `begin=False`. `address` may be any node: redirects to the leader are followed.

        Raises:
            Unreachable: the node did not respond.
            Refused: there is no leader, or the node cannot compare states.
        """
        for _ in range(_MAX_REDIRECTS):
            result = await self.call(address, methods.COMPARE_STATES, methods.CompareStates(group, begin))
            if not isinstance(result, LeaderAt):
                return result
            if not result.address:
                break
            address = result.address
        raise Refused(f"{address} rejected the request: no leader is known at the moment; try again")

    async def manifest(self, address: str, group: GroupId) -> bytes:
        """Return the encoded manifest of a node's newest snapshot of a group.

        Raises:
            Absent: the node has no snapshot of the group.
            Unreachable: the node did not respond.
            Refused: the node rejected the request.
        """
        return await self.call(
            address, methods.READ_SNAPSHOT, methods.ReadSnapshot(group, ManifestWanted(group))
        )

    async def piece(
        self, address: str, group: GroupId, snapshot: int, part: int, offset: int, length: int
    ) -> bytes:
        """Read a byte range of one of a snapshot's part files, without verifying it.

        Parts are numbered from 1. Raises the same errors as `manifest`.
        """
        wanted = PieceWanted(snapshot, part, offset, length)
        return await self.call(address, methods.READ_SNAPSHOT, methods.ReadSnapshot(group, wanted))

    async def change_membership(
        self,
        address: str,
        group: GroupId,
        changes: Sequence[Change],
        *,
        expected: Index | None = None,
        force: bool = False,
    ) -> MembershipResponse:
        """Ask a node to propose a membership change, without waiting for the commit.

        `raftlog.admin.members` also finds the leader and waits. `Raft.propose_membership` explains the arguments.

        Raises:
            Unreachable: the node did not respond. The change may have been proposed.
            Refused: the request is invalid, or the node is not initialised. Nothing was changed.
        """
        request = methods.ChangeMembership(group, tuple(changes), expected, force)
        return await self.call(address, methods.CHANGE_MEMBERSHIP, request)

    async def invite(self, address: str) -> Invitation:
        """Return the cluster data that a new node needs in order to join. Raises Unreachable or Refused."""
        return await self.call(address, methods.INVITE, methods.NoArguments())

    async def join(self, address: str, joining: Joining) -> NodeId:
        """Ask a waiting node to join a running cluster, and return the node's id.

        The node's status then shows the progress.

        Raises:
            Unreachable: the node did not respond. It may have begun to join.
            Refused: the node already belongs to a cluster. Nothing was changed.
        """
        return await self.call(address, methods.JOIN, joining)

    async def add_machine(
        self,
        address: str,
        name: str,
        spec: str,
        *,
        only_check: bool = False,
        shards: int = 0,
        replicas: int = 0,
        attached: int = 0,
    ) -> AddedMachine:
        """Ask a node to add a state machine to its cluster or, with `only_check`, just to check the class.

        `raftlog.admin.machines` also checks all nodes first, and waits until they run the state machine.

        Raises:
            Unreachable: the node did not respond, or the cluster has no leader. The outcome is unknown; retrying is
                safe.
            Refused: the state machine cannot be added. Nothing was changed.
        """
        request = methods.AddMachine(name, spec, only_check, shards, replicas, attached)
        return await self.call(address, methods.ADD_MACHINE, request)

    async def change_placement(self, address: str, change: PlacementChange) -> PlacementStatus:
        """Ask the leader to change how replicas are placed, and return the new plan. Raises like `add_machine`."""
        return await self.call(address, methods.CHANGE_PLACEMENT, change)

    async def remove_machine(self, address: str, name: str) -> GroupId:
        """Remove a state machine with all its data, and return its former group. Raises like `add_machine`."""
        return await self.call(address, methods.REMOVE_MACHINE, methods.RemoveMachine(name))

    async def accept_replay(self, address: str, machine: str = "") -> list[tuple[str, str]]:
        """Make a node accept the differences in its replay, and return the state machine and description of each.

        Raises Unreachable or Refused.
        """
        return await self.call(address, methods.ACCEPT_REPLAY, methods.AcceptReplay(machine))

    async def dismiss_notices(self, address: str, machine: str = "") -> list[tuple[str, str]]:
        """End a node's notices that wait for an operator, and return the state machine and text of each.

        Raises Unreachable or Refused.
        """
        return await self.call(address, methods.DISMISS_NOTICES, methods.AcceptReplay(machine))

    async def read_log(self, address: str, wanted: LogRequest, timeout: float) -> LogResponse:
        """Read a batch of the entries that a node has applied. Raises Unreachable or Refused."""
        return await self.call(address, methods.READ_LOG, wanted, timeout)

    async def read_class(
        self, address: str, group: GroupId, code: bytes = b"", switched_at: Index = 0
    ) -> RunningClass:
        """Return the class that a node runs for a group, or that of a switch. Raises Unreachable or Refused."""
        return await self.call(address, methods.READ_CLASS, methods.ReadClass(group, code, switched_at))

    async def report_archive(self, address: str, report: ArchiveReport, timeout: float) -> ArchiveResponse:
        """Send an archiver's progress report to a node. Raises Unreachable or Refused."""
        return await self.call(address, methods.REPORT_ARCHIVE, report, timeout)

    async def call[Request, Response](
        self,
        address: str,
        method: AdminMethod[Request, Response],
        request: Request,
        timeout: float | None = None,
    ) -> Response:
        """Send one request of any admin method, and return the response. Raises Unreachable or Refused."""
        timeout = method.timeout if timeout is None else timeout
        dialed = await self._addresses.route(address, min(timeout, methods.STATUS.timeout))
        response = await self._send(dialed, method, request, timeout)
        if not self._addresses.leads_to(dialed, address):
            raise Unreachable(address, f"{dialed} leads to another node now")
        return response

    async def _send[Request, Response](
        self, dialed: str, method: AdminMethod[Request, Response], request: Request, timeout: float
    ) -> Response:
        encoded = method.request.message(request).SerializeToString()
        try:
            answer = await self._port.send(dialed, method, encoded, timeout)
        except Unreachable:
            self._addresses.record_silence(dialed)
            raise
        response = method.response.read(method.response.kind.FromString(answer))
        if isinstance(response, StatusReply):
            self._addresses.record_status(dialed, response)
        return response
