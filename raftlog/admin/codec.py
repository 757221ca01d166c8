"""Converts between the plain values in `raftlog.admin.values` and the protobuf messages of the admin service.

The table in `raftlog.admin.methods` names the functions of each method. Encoders have names like `change_message`, and
decoders like `read_change`.
"""

from raftlog.admin.placement_status import PlacementStatus
from raftlog.admin.values import (
    AddedMachine,
    ArchiveReport,
    ArchiveResponse,
    BegunCheckpoint,
    CheckpointProgress,
    ComparisonProgress,
    Invitation,
    LeaderAt,
    LogRequest,
    LogResponse,
    MembershipResponse,
    NewLeader,
    RunningClass,
    SnapshotProgress,
    SplitStatus,
    StartProgress,
    TableStatus,
    TakenSnapshot,
)
from raftlog.core.digests import WrongStateRecord
from raftlog.core.ids import ClusterId, EntryId, GroupId, Index, NodeId
from raftlog.core.membership import Member, Membership, MembershipAt, decode_membership, encode_membership
from raftlog.core.membership_change import AddLearner, Change, Demote, Describe, Promote, Remove, Replace
from raftlog.core.placement import PlacementChange
from raftlog.core.ready import ChangeRefusal, ChangeRefused, Proposed
from raftlog.core.versions import Versions
from raftlog.pb import admin_pb2 as pb
from raftlog.transport.struct_codec import StructCodec
from raftlog.util.text import printable

StatusReply = pb.StatusReply
GroupStatus = pb.GroupStatus
ListedMachine = pb.ListedMachine
ArchiveStatus = pb.ArchiveStatus


class UnknownChange(ValueError):
    """A membership change of a kind that this release does not know."""


LOG_REQUEST = StructCodec(LogRequest, pb.ReadLogRequest)
LOG_RESPONSE = StructCodec(LogResponse, pb.ReadLogReply)
BEGUN_CHECKPOINT = StructCodec(BegunCheckpoint, pb.BeginCheckpointReply)
CHECKPOINT_PROGRESS = StructCodec(CheckpointProgress, pb.HoldCheckpointReply)
RUNNING_CLASS = StructCodec(RunningClass, pb.ReadClassReply)
ARCHIVE_REPORT = StructCodec(ArchiveReport, pb.ReportArchiveRequest)
ARCHIVE_RESPONSE = StructCodec(ArchiveResponse, pb.ReportArchiveReply)
PLACEMENT_CHANGE = StructCodec(PlacementChange, pb.PlacementChange)
PLACEMENT_STATUS = StructCodec(PlacementStatus, pb.PlacementStatus)
TABLE_STATUS = StructCodec(TableStatus, pb.TableStatus)
SPLIT_STATUS = StructCodec(SplitStatus, pb.SplitStatus)
_members = StructCodec(Member, pb.Member)
member_message, read_member = _members.message, _members.read
_snapshots = StructCodec(TakenSnapshot, pb.SnapshotOf)
snapshot_message = _snapshots.message
_starts = StructCodec(StartProgress, pb.StartProgress)
_progress = StructCodec(SnapshotProgress, pb.SnapshotReply)
read_progress = _progress.read
_comparisons = StructCodec(ComparisonProgress, pb.CompareStatesReply)
read_finding = StructCodec(WrongStateRecord, pb.StateFinding).read


def read_placement(status: pb.StatusReply) -> PlacementStatus | None:
    """Decode the placement in a status, which only the leader of a cluster with placed groups sends."""
    return PLACEMENT_STATUS.read(status.placement) if status.HasField("placement") else None


def progress_message(progress: SnapshotProgress) -> pb.SnapshotReply:
    """Encode the progress of a snapshot."""
    message: pb.SnapshotReply = _progress.message(progress)
    message.done = progress.done
    return message


def comparison_message(progress: ComparisonProgress | LeaderAt) -> pb.CompareStatesReply:
    """Encode the progress of a state comparison, or a redirect to the leader."""
    if isinstance(progress, LeaderAt):
        return pb.CompareStatesReply(ask=progress.address)
    message: pb.CompareStatesReply = _comparisons.message(progress)
    return message


def read_comparison(message: pb.CompareStatesReply) -> ComparisonProgress | LeaderAt:
    """Decode the progress of a state comparison, or a redirect to the leader."""
    return _comparisons.read(message) if message.index else LeaderAt(message.ask)


def transfer_message(result: NewLeader | LeaderAt) -> pb.TransferReply:
    """Encode the result of a leadership transfer, or a redirect to the leader."""
    if isinstance(result, LeaderAt):
        return pb.TransferReply(ask=result.address)
    return pb.TransferReply(leader=result.leader, term=result.term)


def read_transfer(message: pb.TransferReply) -> NewLeader | LeaderAt:
    """Decode the result of a leadership transfer, or a redirect to the leader."""
    return NewLeader(NodeId(message.leader), message.term) if message.leader else LeaderAt(message.ask)


def added_machine_message(added: AddedMachine) -> pb.AddMachineReply:
    """Encode a state machine that was added or checked."""
    listed = pb.ListedMachine(group=added.group, name=added.name, machine=added.machine, spec=added.spec)
    return pb.AddMachineReply(machine=listed, code=added.code, releases=added.releases)


def read_added_machine(message: pb.AddMachineReply) -> AddedMachine:
    """Decode a state machine that was added or checked."""
    listed = message.machine
    return AddedMachine(
        group=GroupId(listed.group),
        name=listed.name,
        machine=listed.machine,
        code=message.code,
        releases=dict(message.releases),
        spec=listed.spec,
    )


def accepted_message(accepted: list[tuple[str, str]]) -> pb.AcceptReplayReply:
    """Encode the state machine's name and the description of each accepted difference in a replay."""
    return pb.AcceptReplayReply(
        accepted=[pb.AcceptedDifference(machine=name, difference=printable(text)) for name, text in accepted]
    )


def read_accepted(message: pb.AcceptReplayReply) -> list[tuple[str, str]]:
    """Decode the accepted differences in a replay."""
    return [(row.machine, row.difference) for row in message.accepted]


def read_start(reply: StatusReply) -> StartProgress | None:
    """Decode a node's startup progress. Return None if the node has started, is waiting, or does not report it."""
    return _starts.read(reply.start) if reply.HasField("start") else None


def versions_message(versions: Versions, calls: bytes) -> pb.Can:
    """Encode a feature level, a command version and the description of a state machine's methods."""
    return pb.Can(level=versions.level, vocabulary=versions.command_version, calls=calls)


def read_versions(message: pb.Can) -> Versions:
    """Decode a feature level and a command version. A missing field means 1."""
    return Versions(message.level or 1, message.vocabulary or 1)


def initialise_message(cluster: ClusterId, membership: Membership) -> pb.InitialiseRequest:
    """Encode the bootstrap record of a new cluster."""
    return pb.InitialiseRequest(
        cluster_id=cluster,
        voters=map(member_message, membership.members),
        does=versions_message(membership.versions, membership.calls),
    )


def read_bootstrap_membership(message: pb.InitialiseRequest) -> Membership:
    """Decode the membership in a bootstrap record: only voters, each with just its id, name and addresses.

    Raises:
        ValueError: a voter is listed twice.
    """
    members = tuple(
        Member(NodeId(voter.id), voter.name, voter.peer_address, voter.client_address)
        for voter in sorted(message.voters, key=lambda voter: voter.id)
    )
    return Membership(
        voters=tuple(member.id for member in members),
        members=members,
        versions=read_versions(message.does),
        calls=message.does.calls,
    )


def change_message(change: Change) -> pb.MemberChange:
    """Encode one membership change."""
    match change:
        case AddLearner(member=member):
            return pb.MemberChange(add=member_message(member))
        case Promote(node=node):
            return pb.MemberChange(promote=node)
        case Demote(node=node):
            return pb.MemberChange(demote=node)
        case Remove(node=node):
            return pb.MemberChange(remove=node)
        case Replace(node=node, member=member):
            return pb.MemberChange(replace=pb.Replacement(node=node, by=member_message(member)))
        case Describe(member=member):
            return pb.MemberChange(describe=member_message(member))


def read_change(message: pb.MemberChange) -> Change:
    """Decode one membership change.

    Raises:
        UnknownChange: this release does not know the kind of change.
    """
    match message.WhichOneof("kind"):
        case "add":
            return AddLearner(read_member(message.add))
        case "promote":
            return Promote(NodeId(message.promote))
        case "demote":
            return Demote(NodeId(message.demote))
        case "remove":
            return Remove(NodeId(message.remove))
        case "replace":
            return Replace(NodeId(message.replace.node), read_member(message.replace.by))
        case "describe":
            return Describe(read_member(message.describe))
        case _:
            raise UnknownChange("this release does not know this kind of membership change: upgrade the node")


def membership_response_message(answer: MembershipResponse) -> pb.ChangeMembershipReply:
    """Encode the response to a membership change."""
    match answer:
        case Proposed(id=at):
            return pb.ChangeMembershipReply(proposed=pb.ProposedEntry(term=at.term, index=at.index))
        case LeaderAt(address=address):
            return pb.ChangeMembershipReply(not_leading=pb.NotLeading(leader=address))
        case ChangeRefused(reason=reason, explanation=says):
            return pb.ChangeMembershipReply(refused=pb.ChangeRefusal(reason=reason.value, says=says))


def read_membership_response(message: pb.ChangeMembershipReply) -> MembershipResponse:
    """Decode the response to a membership change."""
    match message.WhichOneof("outcome"):
        case "proposed":
            return Proposed(EntryId(message.proposed.term, Index(message.proposed.index)))
        case "refused":
            return ChangeRefused(_reason(message.refused.reason), message.refused.says)
        case _:
            return LeaderAt(message.not_leading.leader)


def _reason(text: str) -> ChangeRefusal:
    try:
        return ChangeRefusal(text)
    except ValueError:
        return ChangeRefusal.IMPOSSIBLE  # a reason of a later release: the message explains it


def invitation_message(invitation: Invitation) -> pb.InviteReply:
    """Encode an invitation for a joining node."""
    return pb.InviteReply(
        cluster_id=invitation.cluster,
        machine=invitation.machine,
        membership=encode_membership(invitation.first.membership),
        index=invitation.first.index,
    )


def read_invitation(message: pb.InviteReply) -> Invitation:
    """Decode an invitation for a joining node.

    Raises:
        ValueError: the membership in the invitation is malformed.
    """
    first = MembershipAt(Index(message.index), decode_membership(message.membership))
    return Invitation(ClusterId(message.cluster_id), message.machine, first)
