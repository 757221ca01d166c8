"""The table of admin methods: the name, request, response, timeout and role of each.

`Operator` sends these methods, `raftlog.server.admin_service` executes them, and the gRPC guard enforces their roles.
`proto/raftlog/pb/admin.proto` documents their fields.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from operator import attrgetter
from typing import Any, Literal, NamedTuple

from google.protobuf.message import Message

from raftlog.admin import codec
from raftlog.admin.values import DividedParent, Joining, SplitUsage
from raftlog.core.ids import ClusterId, GroupId, Index, Micros, NodeId
from raftlog.core.membership import Membership
from raftlog.core.membership_change import Change
from raftlog.pb import admin_pb2 as pb
from raftlog.transport.peer.bulk import ManifestWanted, PieceWanted, SnapshotRequest
from raftlog.transport.struct_codec import StructCodec

SERVICE = "raftlog.pb.Admin"
TIMEOUT = 3.0
"""Seconds to wait for a method that a node executes at once."""


@dataclass(frozen=True)
class Codec[T]:
    """Converts between a plain value and a protobuf message of type `kind`. `read` raises ValueError for bad input."""

    kind: type[Message]
    message: Callable[[T], Message]
    read: Callable[[Any], T]


@dataclass(frozen=True)
class AdminMethod[Request, Response]:
    """One method of pb.Admin.

    The method of `OperatorService` with the same name in snake case executes it. That method gets the fields of a
    named tuple as keyword arguments, and any other request as its only argument.
    """

    name: str
    request: Codec[Request]
    response: Codec[Response]
    timeout: float = TIMEOUT
    """Seconds that a caller waits for the response by default."""
    role: Literal["read", "admin"] = "admin"
    """The role that a caller needs if the node has an access list."""

    @property
    def path(self) -> str:
        """The method's full name in gRPC."""
        return f"/{SERVICE}/{self.name}"


class NoArguments(NamedTuple):
    """The request of a method without parameters."""


class Initialise(NamedTuple):
    """The bootstrap record of a new cluster."""

    cluster: ClusterId
    membership: Membership


class ChangeMembership(NamedTuple):
    """The arguments of `Raft.propose_membership` for one group."""

    group: GroupId
    changes: tuple[Change, ...]
    expected: Index | None
    force: bool


class AddMachine(NamedTuple):
    """A state machine to add or, with `only_check`, to load."""

    name: str
    spec: str
    only_check: bool
    shards: int
    replicas: int
    attached: int = 0


class RemoveMachine(NamedTuple):
    """The state machine to remove."""

    name: str


class SplitMachine(NamedTuple):
    """The arguments of `SplitDriver.begin`."""

    name: str
    shards: int
    replicas: int
    keep_parents: Micros
    dry_run: bool


class DivideParent(NamedTuple):
    """A split that has not begun, and the parent on whose state it is tried."""

    name: str
    shards: int
    replicas: int
    group: GroupId
    samples: tuple[bytes, ...] = ()


class TrySplit(NamedTuple):
    """A state machine, and what to do with the trial of its split."""

    name: str
    shards: int
    begin: bool = False
    end: bool = False


class CancelSplit(NamedTuple):
    """The state machine whose split is cancelled."""

    name: str


class Transfer(NamedTuple):
    """A group, and its next leader; None means the best voter."""

    group: GroupId
    target: NodeId | None


class CompareStates(NamedTuple):
    """A group, and whether to begin a new comparison of its replicas."""

    group: GroupId
    begin: bool


class AcceptReplay(NamedTuple):
    """The state machine whose replay is accepted, or whose notices are dismissed; empty for all."""

    machine: str


class Snapshot(NamedTuple):
    """A group, and how recent its snapshot must be."""

    group: GroupId
    covers: Index
    linearizable: bool
    stays: bool = False


class ReadSnapshot(NamedTuple):
    """A group, and the manifest or byte range to read."""

    group: GroupId
    request: SnapshotRequest


class BeginCheckpoint(NamedTuple):
    """The group of a state machine that has attached groups."""

    group: GroupId


class HoldCheckpoint(NamedTuple):
    """A group, and the id of a checkpoint."""

    group: GroupId
    id: int


class ReadClass(NamedTuple):
    """The group whose class is read, and optionally the encoded code and the index of one of its switches."""

    group: GroupId
    code: bytes = b""
    switched_at: Index = 0


def _by_name[T](struct: type[T], kind: type[Message]) -> Codec[T]:
    """Return the codec for a struct or named tuple whose fields have the same names as those of the message."""
    return _of(StructCodec(struct, kind))


def _of[T](struct_codec: StructCodec[T]) -> Codec[T]:
    return Codec(struct_codec.message_type, struct_codec.message, struct_codec.read)


def _field[T](_type: Callable[..., T], kind: type[Message], name: str) -> Codec[T]:
    """Return the codec for a value that is the only field of a message."""
    return Codec(kind, lambda value: kind(**{name: value}), attrgetter(name))


def _snapshot_request_message(wanted: ReadSnapshot) -> pb.ReadSnapshotRequest:
    message = pb.ReadSnapshotRequest(group=wanted.group)
    if isinstance(piece := wanted.request, PieceWanted):
        message.snapshot, message.part = piece.snapshot, piece.part
        message.offset, message.length = piece.offset, piece.length
    return message


def _read_snapshot_request(message: pb.ReadSnapshotRequest) -> ReadSnapshot:
    group = GroupId(message.group)
    piece = PieceWanted(message.snapshot, message.part, message.offset, message.length)
    return ReadSnapshot(group, piece if message.snapshot else ManifestWanted(group))


def _changes_message(request: ChangeMembership) -> pb.ChangeMembershipRequest:
    changes = map(codec.change_message, request.changes)
    return pb.ChangeMembershipRequest(
        group=request.group, changes=changes, expected=request.expected, force=request.force
    )


def _read_changes(message: pb.ChangeMembershipRequest) -> ChangeMembership:
    changes = tuple(map(codec.read_change, message.changes))
    expected = Index(message.expected) if message.HasField("expected") else None
    return ChangeMembership(GroupId(message.group), changes, expected, message.force)


STATUS = AdminMethod(
    "Status",
    _by_name(NoArguments, pb.StatusRequest),
    Codec[pb.StatusReply](pb.StatusReply, lambda reply: reply, lambda reply: reply),
    role="read",
)
INITIALISE = AdminMethod(
    "Initialise",
    Codec[Initialise](
        pb.InitialiseRequest,
        lambda request: codec.initialise_message(*request),
        lambda message: Initialise(ClusterId(message.cluster_id), codec.read_bootstrap_membership(message)),
    ),
    _field(NodeId, pb.InitialiseReply, "node_id"),
    timeout=30.0,
)
JOIN = AdminMethod("Join", _by_name(Joining, pb.JoinRequest), _field(NodeId, pb.JoinReply, "node_id"))
INVITE = AdminMethod(
    "Invite",
    _by_name(NoArguments, pb.InviteRequest),
    Codec(pb.InviteReply, codec.invitation_message, codec.read_invitation),
)
CHANGE_MEMBERSHIP = AdminMethod(
    "ChangeMembership",
    Codec(pb.ChangeMembershipRequest, _changes_message, _read_changes),
    Codec(pb.ChangeMembershipReply, codec.membership_response_message, codec.read_membership_response),
)
ADD_MACHINE = AdminMethod(
    "AddMachine",
    _by_name(AddMachine, pb.AddMachineRequest),
    Codec(pb.AddMachineReply, codec.added_machine_message, codec.read_added_machine),
    timeout=30.0,
)
REMOVE_MACHINE = AdminMethod(
    "RemoveMachine",
    _by_name(RemoveMachine, pb.RemoveMachineRequest),
    _field(GroupId, pb.RemoveMachineReply, "group"),
    timeout=9.0,
)
SPLIT_MACHINE = AdminMethod(
    "SplitMachine", _by_name(SplitMachine, pb.SplitMachineRequest), _of(codec.SPLIT_STATUS), timeout=9.0
)
DIVIDE_PARENT = AdminMethod(
    "DivideParent",
    _by_name(DivideParent, pb.DivideParentRequest),
    _by_name(DividedParent, pb.DivideParentReply),
    timeout=660.0,  # longer than a fork may run
)
TRY_SPLIT = AdminMethod(
    "TrySplit", _by_name(TrySplit, pb.TrySplitRequest), _by_name(SplitUsage, pb.TrySplitReply), timeout=9.0
)
CANCEL_SPLIT = AdminMethod(
    "CancelSplit",
    _by_name(CancelSplit, pb.CancelSplitRequest),
    Codec[None](pb.CancelSplitReply, lambda _: pb.CancelSplitReply(), lambda _: None),
    timeout=9.0,
)
CHANGE_PLACEMENT = AdminMethod(
    "ChangePlacement", _of(codec.PLACEMENT_CHANGE), _of(codec.PLACEMENT_STATUS), timeout=30.0
)
TRANSFER = AdminMethod(
    "Transfer",
    _by_name(Transfer, pb.TransferRequest),
    Codec(pb.TransferReply, codec.transfer_message, codec.read_transfer),
    timeout=30.0,  # a transfer takes at most an election timeout, which is configurable
)
COMPARE_STATES = AdminMethod(
    "CompareStates",
    _by_name(CompareStates, pb.CompareStatesRequest),
    Codec(pb.CompareStatesReply, codec.comparison_message, codec.read_comparison),
)
ACCEPT_REPLAY = AdminMethod(
    "AcceptReplay",
    _by_name(AcceptReplay, pb.AcceptReplayRequest),
    Codec(pb.AcceptReplayReply, codec.accepted_message, codec.read_accepted),
)
DISMISS_NOTICES = AdminMethod("DismissNotices", ACCEPT_REPLAY.request, ACCEPT_REPLAY.response)
SNAPSHOT = AdminMethod(
    "Snapshot",
    _by_name(Snapshot, pb.SnapshotRequest),
    Codec(pb.SnapshotReply, codec.progress_message, codec.read_progress),
    timeout=6.0,
)
READ_SNAPSHOT = AdminMethod(
    "ReadSnapshot",
    Codec(pb.ReadSnapshotRequest, _snapshot_request_message, _read_snapshot_request),
    _field(bytes, pb.ReadSnapshotReply, "content"),
    timeout=15.0,  # the node limits the bytes that it sends per second, so a piece may have to wait
)
BEGIN_CHECKPOINT = AdminMethod(
    "BeginCheckpoint",
    _by_name(BeginCheckpoint, pb.BeginCheckpointRequest),
    _of(codec.BEGUN_CHECKPOINT),
    timeout=6.0,
)
HOLD_CHECKPOINT = AdminMethod(
    "HoldCheckpoint", _by_name(HoldCheckpoint, pb.HoldCheckpointRequest), _of(codec.CHECKPOINT_PROGRESS)
)
READ_LOG = AdminMethod("ReadLog", _of(codec.LOG_REQUEST), _of(codec.LOG_RESPONSE))
READ_CLASS = AdminMethod(
    "ReadClass", _by_name(ReadClass, pb.ReadClassRequest), _of(codec.RUNNING_CLASS), timeout=15.0
)
REPORT_ARCHIVE = AdminMethod("ReportArchive", _of(codec.ARCHIVE_REPORT), _of(codec.ARCHIVE_RESPONSE))

METHODS: Mapping[str, AdminMethod[Any, Any]] = {
    method.name: method for method in list(globals().values()) if isinstance(method, AdminMethod)
}
"""Every method that is declared above, by name."""
