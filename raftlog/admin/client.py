"""`Operator`: the gRPC client of the nodes' admin service.

The `raftlog` commands, joining nodes, archivers and the console send all their admin requests through an `Operator`.
"""

import asyncio
from collections.abc import Iterable, Sequence
from types import TracebackType
from typing import Self

import grpc
import grpc.aio
from google.protobuf.message import Message

from raftlog.admin.codec import (
    ARCHIVE_REPORT,
    ARCHIVE_RESPONSE,
    LOG_REQUEST,
    LOG_RESPONSE,
    PLACEMENT_CHANGE,
    PLACEMENT_STATUS,
    RUNNING_CLASS,
    StatusReply,
    change_message,
    initialise_message,
    read_comparison,
    read_invitation,
    read_membership_response,
    read_progress,
)
from raftlog.admin.values import (
    AddedMachine,
    ArchiveReport,
    ArchiveResponse,
    ComparisonProgress,
    Invitation,
    Joining,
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
from raftlog.node.placement.status import PlacementStatus
from raftlog.pb import admin_pb2 as pb
from raftlog.transport.grpc_errors import DENIED, GRPC_FAILURES, connection_lost, end_reason
from raftlog.transport.grpc_options import open_channel
from raftlog.transport.limits import TransportLimits
from raftlog.transport.tls import TlsFiles
from raftlog.transport.tls_reload import DialerTls
from raftlog.util.event_loop import require_asyncio
from raftlog.util.picklable_error import Portable

_TIMEOUT = 3.0
_TRANSFER_TIMEOUT = 30.0
"""Seconds to wait for a leadership transfer. A transfer takes at most an election timeout, which is configurable."""
_MAX_REDIRECTS = 4
"""The limit on redirects to the leader. During an election, two nodes may name each other."""


class Unreachable(Portable, Exception):
    """No node responds at an address. The message gives the address and, if known, the reason."""

    def __init__(self, address: str, reason: str) -> None:
        super().__init__(f"no node responds at {address}: {reason}")
        self.address = address
        self.reason = reason


class Refused(Exception):
    """A node rejected the request. The message gives the node's reason."""


class Absent(Refused):
    """A node does not have the requested data, or no longer has it."""


class Forbidden(Refused):
    """The caller lacks the role that the request needs. Retrying does not help."""


class Operator:
    """An admin client for any number of nodes, with one gRPC channel per address.

    Example:
        async with Operator() as operator:
            status = await operator.status("127.0.0.1:7001")
            print(status.name, status.serving)
    """

    def __init__(self, tls: TlsFiles | None = None) -> None:
        self._tls = None if tls is None else DialerTls(tls)
        self._channels: dict[str, grpc.aio.Channel] = {}

    async def __aenter__(self) -> Self:
        require_asyncio("Operator", "run the `raftlog` command")
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def status(self, address: str, *, timeout: float = _TIMEOUT) -> StatusReply:
        """Return a node's identity and the status of its groups.

        Raises:
            Unreachable: the node did not respond within `timeout` seconds.
            Refused: the server rejected the request, or does not speak this protocol.
        """
        return pb.StatusReply.FromString(await self._call(address, "Status", pb.StatusRequest(), timeout))

    async def statuses(
        self, addresses: Iterable[str], *, timeout: float = _TIMEOUT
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
        for address in unique_addresses:
            self._channel(address)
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
        await self._call(address, "Initialise", initialise_message(cluster, membership), 10 * _TIMEOUT)

    async def snapshot(
        self, address: str, group: GroupId, *, covers: Index = 0, linearizable: bool = False
    ) -> SnapshotProgress:
        """Ask a node to take a snapshot, and return the progress. Repeat the request until the progress is `done`.

        Args:
            address: the node's address.
            group: the group to take a snapshot of.
            covers: the index that the snapshot must reach. 0 means the applied index, which the response reports.
            linearizable: if `covers` is 0, include every write that any node acknowledged before this call.

        Raises:
            Unreachable: the node did not respond.
            Refused: the node has no such group or is not initialised, or no leader can confirm a linearizable index.
        """
        request = pb.SnapshotRequest(group=group, covers=covers, linearizable=linearizable)
        return read_progress(await self._call(address, "Snapshot", request, 2 * _TIMEOUT))

    async def transfer(self, address: str, group: GroupId, target: NodeId | None = None) -> NewLeader:
        """Transfer a group's leadership to `target`, or to the best voter. Return once another node leads.

        `address` may be any node: redirects to the leader are followed.

        Raises:
            Unreachable: the node did not respond. The transfer may have happened, so check which node leads.
            Refused: there is no leader, or the leader did not step down. The message says why.
        """
        request = pb.TransferRequest(group=group, target=target or 0)
        for _ in range(_MAX_REDIRECTS):
            reply = pb.TransferReply.FromString(
                await self._call(address, "Transfer", request, _TRANSFER_TIMEOUT)
            )
            if reply.leader:
                return NewLeader(NodeId(reply.leader), reply.term)
            address = reply.ask
        raise Refused(f"{address} rejected the request: leadership is being transferred; try again")

    async def compare_states(self, address: str, group: GroupId, *, begin: bool) -> ComparisonProgress:
        """Start a comparison of all replicas' states if `begin` is set, and return the comparison's progress.

        Poll with `begin=False`. `address` may be any node: redirects to the leader are followed.

        Raises:
            Unreachable: the node did not respond.
            Refused: there is no leader, or the node cannot compare states.
        """
        request = pb.CompareStatesRequest(group=group, begin=begin)
        for _ in range(_MAX_REDIRECTS):
            reply = pb.CompareStatesReply.FromString(
                await self._call(address, "CompareStates", request, _TIMEOUT)
            )
            if reply.index:
                return read_comparison(reply)
            if not reply.ask:
                break
            address = reply.ask
        raise Refused(f"{address} rejected the request: no leader is known at the moment; try again")

    async def manifest(self, address: str, group: GroupId) -> bytes:
        """Return the encoded manifest of a node's newest snapshot of a group.

        Raises:
            Absent: the node has no snapshot of the group.
            Unreachable: the node did not respond.
            Refused: the node rejected the request.
        """
        return await self._read(address, pb.ReadSnapshotRequest(group=group))

    async def piece(
        self, address: str, group: GroupId, snapshot: int, part: int, offset: int, length: int
    ) -> bytes:
        """Read a byte range of one of a snapshot's part files, without verifying it.

        Parts are numbered from 1. Raises the same errors as `manifest`.
        """
        request = pb.ReadSnapshotRequest(
            group=group, snapshot=snapshot, part=part, offset=offset, length=length
        )
        return await self._read(address, request)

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
        request = pb.ChangeMembershipRequest(
            group=group, changes=map(change_message, changes), expected=expected, force=force
        )
        answer = await self._call(address, "ChangeMembership", request, _TIMEOUT)
        return read_membership_response(pb.ChangeMembershipReply.FromString(answer))

    async def invite(self, address: str) -> Invitation:
        """Return the cluster data that a new node needs in order to join. Raises Unreachable or Refused."""
        answer = await self._call(address, "Invite", pb.InviteRequest(), _TIMEOUT)
        return read_invitation(pb.InviteReply.FromString(answer))

    async def join(self, address: str, joining: Joining) -> NodeId:
        """Ask a waiting node to join a running cluster, and return the node's id.

        The node's status then shows the progress.

        Raises:
            Unreachable: the node did not respond. It may have begun to join.
            Refused: the node already belongs to a cluster. Nothing was changed.
        """
        request = pb.JoinRequest(via=joining.via, learner=joining.learner, replaces=joining.replaces)
        return NodeId(pb.JoinReply.FromString(await self._call(address, "Join", request, _TIMEOUT)).node_id)

    async def add_machine(
        self,
        address: str,
        name: str,
        spec: str,
        *,
        only_check: bool = False,
        shards: int = 0,
        replicas: int = 0,
    ) -> AddedMachine:
        """Ask a node to add a state machine to its cluster or, with `only_check`, just to check the class.

        `raftlog.admin.machines` also checks all nodes first, and waits until they run the state machine.

        Raises:
            Unreachable: the node did not respond, or the cluster has no leader. The outcome is unknown; retrying is
                safe.
            Refused: the state machine cannot be added. Nothing was changed.
        """
        request = pb.AddMachineRequest(
            name=name, spec=spec, only_check=only_check, shards=shards, replicas=replicas
        )
        reply = pb.AddMachineReply.FromString(await self._call(address, "AddMachine", request, 10 * _TIMEOUT))
        listed = reply.machine
        return AddedMachine(
            group=GroupId(listed.group),
            name=listed.name,
            machine=listed.machine,
            code=reply.code,
            releases=dict(reply.releases),
        )

    async def change_placement(self, address: str, change: PlacementChange) -> PlacementStatus:
        """Ask the leader to change how replicas are placed, and return the new plan. Raises like `add_machine`."""
        request = PLACEMENT_CHANGE.message(change)
        return PLACEMENT_STATUS.decode(await self._call(address, "ChangePlacement", request, 10 * _TIMEOUT))

    async def remove_machine(self, address: str, name: str) -> GroupId:
        """Remove a state machine with all its data, and return its former group. Raises like `add_machine`."""
        answer = await self._call(address, "RemoveMachine", pb.RemoveMachineRequest(name=name), 3 * _TIMEOUT)
        return GroupId(pb.RemoveMachineReply.FromString(answer).group)

    async def accept_replay(self, address: str, machine: str = "") -> list[tuple[str, str]]:
        """Make a node accept the differences in its replay, and return the state machine and description of each.

        Raises Unreachable or Refused.
        """
        answer = await self._call(address, "AcceptReplay", pb.AcceptReplayRequest(machine=machine), _TIMEOUT)
        return [(row.machine, row.difference) for row in pb.AcceptReplayReply.FromString(answer).accepted]

    async def read_log(self, address: str, wanted: LogRequest, timeout: float) -> LogResponse:
        """Read a batch of the entries that a node has applied. Raises Unreachable or Refused."""
        return LOG_RESPONSE.decode(await self._call(address, "ReadLog", LOG_REQUEST.message(wanted), timeout))

    async def read_class(self, address: str, group: GroupId) -> RunningClass:
        """Return the state machine class that a node runs for a group. Raises Unreachable or Refused."""
        answer = await self._call(address, "ReadClass", pb.ReadClassRequest(group=group), 5 * _TIMEOUT)
        return RUNNING_CLASS.decode(answer)

    async def report_archive(self, address: str, report: ArchiveReport, timeout: float) -> ArchiveResponse:
        """Send an archiver's progress report to a node. Raises Unreachable or Refused."""
        answer = await self._call(address, "ReportArchive", ARCHIVE_REPORT.message(report), timeout)
        return ARCHIVE_RESPONSE.decode(answer)

    async def _read(self, address: str, request: pb.ReadSnapshotRequest) -> bytes:
        # The node limits the bytes that it sends per second: a piece may have to wait.
        answer = await self._call(address, "ReadSnapshot", request, 5 * _TIMEOUT)
        return pb.ReadSnapshotReply.FromString(answer).content

    async def _call(self, address: str, method: str, request: Message, timeout: float) -> bytes:
        """Send one unary request and return the encoded response. gRPC errors become Unreachable or Refused."""
        stub: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel(address).unary_unary(
            f"/raftlog.pb.Admin/{method}"
        )
        call = stub(request.SerializeToString(), timeout=timeout)
        try:
            return await call
        except GRPC_FAILURES as error:
            reason = await end_reason(error, call)
            if connection_lost(error) and (channel := self._channels.pop(address, None)) is not None:
                await channel.close()  # the next connection may need newer certificates
            if isinstance(error, asyncio.CancelledError):  # a concurrent request has closed the channel
                raise Unreachable(address, "the connection was lost") from None
            if isinstance(error, grpc.aio.AioRpcError) and error.code() in _NO_ANSWER_CODES:
                raise Unreachable(address, reason) from None
            if isinstance(error, grpc.aio.AioRpcError) and error.code() is grpc.StatusCode.NOT_FOUND:
                raise Absent(f"{address}: {reason}") from None
            if isinstance(error, grpc.aio.AioRpcError) and error.code() in DENIED:
                raise Forbidden(f"{address} rejected the request: {reason}") from None
            raise Refused(f"{address} rejected the request: {reason}") from None

    def _channel(self, address: str) -> grpc.aio.Channel:
        channel = self._channels.get(address)
        if channel is None:
            channel = self._channels[address] = open_channel(address, self._tls, TransportLimits())
        return channel


_NO_ANSWER_CODES = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)
