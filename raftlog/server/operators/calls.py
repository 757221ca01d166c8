"""The calls of pb.Admin: each reads its request, has `OperatorService` carry it out, and writes the reply."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from google.protobuf.message import DecodeError, Message

from raftlog.admin.messages import (
    ARCHIVE_ANSWER,
    ARCHIVE_REPORT,
    LOG_READ,
    LOG_WANTED,
    RUNNING_CLASS,
    UnknownChange,
    comparison_message,
    invitation_message,
    membership_answer_message,
    progress_message,
    read_bootstrap_membership,
    read_change,
)
from raftlog.admin.values import Joining, LeaderAt, NewLeader
from raftlog.core.ids import ClusterId, GroupId, Index, NodeId
from raftlog.pb import admin_pb2 as pb
from raftlog.server.operators.service import OperatorService
from raftlog.server.operators.status_reply import status_reply
from raftlog.server.services.unary import CallRefused, Code
from raftlog.transport.nodes.bulk import ManifestWanted, PieceWanted


async def answer_operator(service: OperatorService, call: str, request: bytes) -> bytes:
    """Answer one call, by its name in pb.Admin.

    Raises:
        CallRefused: the request makes no sense, or the node refuses it.
        DiskError: the disk refused.
    """
    kind, carry_out = CALLS[call]
    try:
        asked = kind.FromString(request)
    except DecodeError:
        raise CallRefused(
            Code.INVALID_ARGUMENT, f"these {len(request)} bytes are no {kind.DESCRIPTOR.name}"
        ) from None
    return (await carry_out(service, asked)).SerializeToString()


async def _status(service: OperatorService, _: pb.StatusRequest) -> pb.StatusReply:
    return status_reply(service.status())


async def _initialise(service: OperatorService, asked: pb.InitialiseRequest) -> pb.InitialiseReply:
    try:
        membership = read_bootstrap_membership(asked)
    except ValueError as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    return pb.InitialiseReply(node_id=await service.initialise(ClusterId(asked.cluster_id), membership))


async def _join(service: OperatorService, asked: pb.JoinRequest) -> pb.JoinReply:
    joining = Joining(via=tuple(asked.via), learner=asked.learner, replaces=asked.replaces)
    return pb.JoinReply(node_id=service.join(joining))


async def _invite(service: OperatorService, _: pb.InviteRequest) -> pb.InviteReply:
    return invitation_message(await service.invite())


async def _change_membership(
    service: OperatorService, asked: pb.ChangeMembershipRequest
) -> pb.ChangeMembershipReply:
    try:
        changes = [read_change(each) for each in asked.changes]
    except UnknownChange as error:
        raise CallRefused(Code.INVALID_ARGUMENT, str(error)) from None
    group = GroupId(asked.group)
    expected = Index(asked.expected) if asked.HasField("expected") else None
    answer = await service.change_membership(group, changes, expected=expected, force=asked.force)
    return membership_answer_message(answer)


async def _transfer(service: OperatorService, asked: pb.TransferRequest) -> pb.TransferReply:
    match await service.transfer(GroupId(asked.group), NodeId(asked.target) if asked.target else None):
        case NewLeader(leader=leader, term=term):
            return pb.TransferReply(leader=leader, term=term)
        case LeaderAt(address=address):
            return pb.TransferReply(ask=address)


async def _compare_states(service: OperatorService, asked: pb.CompareStatesRequest) -> pb.CompareStatesReply:
    return comparison_message(await service.compare_states(GroupId(asked.group), begin=asked.begin))


async def _snapshot(service: OperatorService, asked: pb.SnapshotRequest) -> pb.SnapshotReply:
    return progress_message(
        await service.snapshot(
            GroupId(asked.group), covers=Index(asked.covers), linearizable=asked.linearizable
        )
    )


async def _read_snapshot(service: OperatorService, asked: pb.ReadSnapshotRequest) -> pb.ReadSnapshotReply:
    group = GroupId(asked.group)
    piece = PieceWanted(asked.snapshot, asked.part, asked.offset, asked.length)
    content = await service.read_snapshot(group, piece if asked.snapshot else ManifestWanted(group))
    return pb.ReadSnapshotReply(content=content)


async def _add_machine(service: OperatorService, asked: pb.AddMachineRequest) -> pb.AddMachineReply:
    added = await service.add_machine(asked.name, asked.spec, only_check=asked.only_check)
    listed = pb.ListedMachine(group=added.group, name=added.name, machine=added.machine, spec=asked.spec)
    return pb.AddMachineReply(machine=listed, code=added.code, releases=added.releases)


async def _remove_machine(service: OperatorService, asked: pb.RemoveMachineRequest) -> pb.RemoveMachineReply:
    return pb.RemoveMachineReply(group=await service.remove_machine(asked.name))


async def _read_log(service: OperatorService, asked: pb.ReadLogRequest) -> Any:
    return LOG_READ.message(await service.archiving.read_log(LOG_WANTED.read(asked)))


async def _read_class(service: OperatorService, asked: pb.ReadClassRequest) -> Any:
    return RUNNING_CLASS.message(await service.archiving.read_class(GroupId(asked.group)))


async def _report_archive(service: OperatorService, asked: pb.ReportArchiveRequest) -> Any:
    return ARCHIVE_ANSWER.message(service.archiving.report(ARCHIVE_REPORT.read(asked)))


CALLS: Mapping[str, tuple[type[Message], Callable[[OperatorService, Any], Awaitable[Message]]]] = {
    "Status": (pb.StatusRequest, _status),
    "Initialise": (pb.InitialiseRequest, _initialise),
    "Join": (pb.JoinRequest, _join),
    "Invite": (pb.InviteRequest, _invite),
    "ChangeMembership": (pb.ChangeMembershipRequest, _change_membership),
    "AddMachine": (pb.AddMachineRequest, _add_machine),
    "RemoveMachine": (pb.RemoveMachineRequest, _remove_machine),
    "Transfer": (pb.TransferRequest, _transfer),
    "CompareStates": (pb.CompareStatesRequest, _compare_states),
    "Snapshot": (pb.SnapshotRequest, _snapshot),
    "ReadSnapshot": (pb.ReadSnapshotRequest, _read_snapshot),
    "ReadLog": (pb.ReadLogRequest, _read_log),
    "ReadClass": (pb.ReadClassRequest, _read_class),
    "ReportArchive": (pb.ReportArchiveRequest, _report_archive),
}
