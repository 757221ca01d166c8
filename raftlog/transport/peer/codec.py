"""The node-to-node wire format: protobuf encoding and validation of frames, handshakes and snapshot requests.

A frame holds one message. A packet is one write to a stream, and holds either a `Hello` or a batch of frames.
"""

import re
from collections.abc import Sequence
from typing import Any, get_args

import msgspec
from google.protobuf.message import Message as Protobuf
from google.protobuf.unknown_fields import UnknownFieldSet

from raftlog.core.deployment import CodeNotice, CodeReport
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.group_list import GroupList
from raftlog.core.ids import EntryId, GroupId, NodeId
from raftlog.core.membership import MembershipAt
from raftlog.core.message import AppendRequest, Envelope, Message
from raftlog.core.placement import NodeReport, ReportRequest
from raftlog.pb import raft_pb2 as pb
from raftlog.transport.limits import Lane
from raftlog.transport.peer.bulk import MAX_PIECE, EventsWanted, ManifestWanted, PieceWanted, SnapshotRequest
from raftlog.transport.peer.handshake import Hello, Welcome
from raftlog.transport.peer.port import Forward, ForwardReply, Frame, Pulses
from raftlog.transport.struct_codec import BadFrame, StructCodec, parse

_LANES = {pb.LANE_URGENT: Lane.URGENT, pb.LANE_BULK: Lane.BULK}
_LANE_NUMBERS = {lane: number for number, lane in _LANES.items()}
_ENTRY_KINDS = {int(kind): kind for kind in EntryKind}

_NAMES = {
    "agreed": "decided",
    "cluster": "cluster_id",
    "command_version": "vocabulary",
    "committed": "decided",
    "node": "node_id",
    "sender": "from_node",
    "to": "to_node",
}
"""Struct field names mapped to their names in raft.proto."""
_FORWARD = StructCodec(Forward, pb.Forward)
_FORWARD_REPLY = StructCodec(ForwardReply, pb.ForwardReply)
_PULSES = StructCodec(Pulses, pb.Pulses)
_NODE_REPORT = StructCodec(NodeReport, pb.NodeReport)
_HELLO = StructCodec(Hello, pb.Hello, skip=["lane"], names=_NAMES)
_WELCOME = StructCodec(Welcome, pb.Welcome, names=_NAMES)
_MANIFEST_WANTED = StructCodec(ManifestWanted, pb.ManifestWanted)
_PIECE_WANTED = StructCodec(PieceWanted, pb.PieceWanted)
_EVENTS_WANTED = StructCodec(EventsWanted, pb.EventsWanted)
_MESSAGES: dict[type[Message], tuple[str, StructCodec[Any]]] = {
    kind: (
        re.sub(r"\B(?=[A-Z])", "_", kind.__name__).lower(),
        StructCodec(kind, getattr(pb, kind.__name__), names=_NAMES),
    )
    for kind in get_args(Message)
}
"""For each Raft message type, its field in `pb.Message`, such as `append_request`, and its codec."""
_CODECS = dict(_MESSAGES.values())

_BULK_FRAMES = AppendRequest, Forward, ForwardReply, GroupList

_FRAMES_TAG = bytes([pb.Packet.FRAMES_FIELD_NUMBER << 3 | 2])
"""The tag before each of `Packet.frames` on the wire: its field number, and wire type 2 (length-delimited)."""
WANTS_RECEIPT = pb.Packet(wants_receipt=True).SerializeToString()
"""The prefix of a packet that the receiver confirms with an empty message."""


def lane_of(frame: Frame) -> Lane:
    """Return a frame's lane: bulk for entries, forwarded commands and group lists, urgent for everything else.

    An `AppendRequest` without entries is bulk too. It probes whether earlier entries have arrived, and would get
    the wrong response if it overtook them.
    """
    return Lane.BULK if isinstance(frame, _BULK_FRAMES) else Lane.URGENT


def encode_frame(frame: Frame) -> bytes:
    """Serialize a Raft message or other peer frame as a `pb.Frame`."""
    encoded = pb.Frame()
    match frame:
        case Envelope():
            outer = encoded.message
            outer.group, outer.sender, outer.to, outer.term = frame.group, frame.sender, frame.to, frame.term
            if isinstance(frame, AppendRequest):
                _fill_append(outer.append_request, frame)
            else:
                name, codec = _MESSAGES[type(frame)]
                codec.fill(getattr(outer, name), frame)
        case Forward():
            _FORWARD.fill(encoded.forward, frame)
        case ForwardReply():
            _FORWARD_REPLY.fill(encoded.forward_reply, frame)
        case Pulses():
            _PULSES.fill(encoded.pulses, frame)
        case GroupList():
            encoded.group_list = msgspec.msgpack.encode(frame)
        case MembershipAt():
            encoded.cluster_members = msgspec.msgpack.encode(frame)
        case ReportRequest():
            encoded.report_request.has_archive = frame.has_archive
        case NodeReport():
            _NODE_REPORT.fill(encoded.node_report, frame)
        case CodeReport():
            encoded.code_report = msgspec.msgpack.encode(frame)
        case CodeNotice():
            encoded.code_notice = msgspec.msgpack.encode(frame)
    return encoded.SerializeToString()


def _fill_append(wire: pb.AppendRequest, append: AppendRequest) -> None:
    """Copy an `AppendRequest` into its protobuf message.

    Written by hand, like `_read_append`, because a `StructCodec` would add 2 % to the cost of an unbatched write.
    """
    prev = wire.prev
    prev.term, prev.index, wire.commit = append.prev.term, append.prev.index, append.commit
    for entry in append.entries:
        assert entry.group == append.group, f"{entry.id} of group {entry.group} sent in group {append.group}"
        row = wire.entries.add()
        row.index, row.term, row.kind = entry.index, entry.term, entry.kind
        row.log_time, row.checksum, row.payload = entry.log_time, entry.checksum, entry.payload


def decode_frame(frame: bytes) -> Frame:
    """Deserialize a frame, and validate the invariants that its type states for a single message.

    Other checks happen later: the core checks that the message fits the group's state, checksums verify the
    entries, and the node checks that `sender` is the peer that sent the frame.

    Raises:
        BadFrame: the frame is malformed, lacks a field, has a number out of range or an unknown kind, or its
            entries are not consecutive.
    """
    parsed = parse(pb.Frame, frame)
    match parsed.WhichOneof("kind"):
        case "message":
            return _read_message(parsed.message)
        case "forward":
            return _FORWARD.read(parsed.forward)
        case "forward_reply":
            return _FORWARD_REPLY.read(parsed.forward_reply)
        case "pulses":
            pulses = _PULSES.read(parsed.pulses)
            if len(pulses.beats) % 3 or len(pulses.answers) % 3:
                raise BadFrame("coalesced heartbeats must be (group, term, round) triples")
            return pulses
        case "group_list":
            return _unpack(parsed.group_list, GroupList, "a list of groups")
        case "cluster_members":
            return _unpack(parsed.cluster_members, MembershipAt, "a membership")
        case "report_request":
            return ReportRequest(parsed.report_request.has_archive)
        case "node_report":
            return _NODE_REPORT.read(parsed.node_report)
        case "code_report":
            return _unpack(parsed.code_report, CodeReport, "a report about code")
        case "code_notice":
            return _unpack(parsed.code_notice, CodeNotice, "a notice about code")
        case None:
            raise BadFrame(f"a frame of an unknown kind{_describe_unknown_fields(parsed)}")


def _unpack[T](encoded: bytes, kind: type[T], what: str) -> T:
    try:
        return msgspec.msgpack.decode(encoded, type=kind)
    except (ValueError, RecursionError) as error:
        raise BadFrame(f"{what} that cannot be read: {error}") from None


def _read_message(outer: pb.Message) -> Message:
    if not outer.sender or not outer.to:
        raise BadFrame(
            f"a message from node {outer.sender:016x} to node {outer.to:016x}: both ends must be named"
        )
    kind = outer.WhichOneof("kind")
    if kind is None:
        raise BadFrame(
            f"a message of an unknown kind{_describe_unknown_fields(outer)} from node {outer.sender:016x}"
        )
    if kind == "append_request":
        return _read_append(outer)
    message: Message = _CODECS[kind].read(
        getattr(outer, kind), group=outer.group, sender=outer.sender, to=outer.to, term=outer.term
    )
    return message


def _read_append(outer: pb.Message) -> AppendRequest:
    append, group = outer.append_request, GroupId(outer.group)
    if not append.HasField("prev"):
        raise BadFrame("AppendRequest comes without `prev`")
    prev = EntryId(append.prev.term, append.prev.index)
    return AppendRequest(
        group=group,
        sender=NodeId(outer.sender),
        to=NodeId(outer.to),
        term=outer.term,
        prev=prev,
        entries=tuple(
            _read_entry(group, entry, index)
            for index, entry in enumerate(append.entries, start=prev.index + 1)
        ),
        commit=append.commit,
    )


def _read_entry(group: GroupId, entry: pb.Entry, expected: int) -> Entry:
    index = entry.index
    if index != expected:
        raise BadFrame(f"an AppendRequest has entry {index} where entry {expected} belongs")
    kind = _ENTRY_KINDS.get(entry.kind)
    if kind is None:
        raise BadFrame(f"entry {index} is of kind {entry.kind}, which is unknown here")
    return Entry(group, index, entry.term, kind, entry.log_time, entry.checksum, entry.payload)


def _describe_unknown_fields(message: Protobuf) -> str:
    """List a message's unknown field numbers for an error text. They distinguish a newer release from garbage."""
    unknown = UnknownFieldSet(message)
    numbers = sorted({unknown[index].field_number for index in range(len(unknown))})
    return f" (field {', '.join(map(str, numbers))})" if numbers else " (empty)"


def encode_hello(hello: Hello) -> bytes:
    """Serialize the packet that opens a stream and contains only the hello."""
    packet = pb.Packet()
    _fill_hello(packet.hello, hello)
    return packet.SerializeToString()


def _fill_hello(message: pb.Hello, hello: Hello) -> None:
    _HELLO.fill(message, hello)
    message.lane = _LANE_NUMBERS[hello.lane]


def _read_hello(message: pb.Hello) -> Hello:
    lane = _LANES.get(message.lane)
    if lane is None:
        raise BadFrame(
            f"node {message.from_node:016x} asks for lane {int(message.lane)}, which is unknown here"
        )
    return _HELLO.read(message, lane=lane)


def encode_packet(frames: Sequence[bytes]) -> bytes:
    """Serialize a packet that contains `frames` in order.

    Written by hand because protobuf copies every frame three times: 4 frames of 64 KiB take 210 us there, 25 us
    here.
    """
    parts: list[bytes] = []
    for frame in frames:
        parts += (_FRAMES_TAG, _varint(len(frame)), frame)
    return b"".join(parts)


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def decode_packet(packet: bytes) -> Hello | tuple[bytes, ...]:
    """Deserialize a packet into either a hello or a tuple of still encoded frames.

    Raises:
        BadFrame: the packet is malformed, has both or neither of a hello and frames, or names an unknown lane.
    """
    parsed = parse(pb.Packet, packet)
    frames = tuple(parsed.frames)
    if not parsed.HasField("hello"):
        if not frames:
            raise BadFrame(f"a packet with neither a hello nor frames{_describe_unknown_fields(parsed)}")
        return frames
    if frames:
        raise BadFrame(f"a packet with a hello and {len(frames)} frames: a hello comes alone")
    return _read_hello(parsed.hello)


def encode_welcome(welcome: Welcome) -> bytes:
    """Serialize the receiver's response to a hello."""
    return _WELCOME.encode(welcome)


def decode_welcome(encoded: bytes) -> Welcome:
    """Deserialize the receiver's response to a hello.

    Raises:
        BadFrame: the bytes are not a valid `Welcome`.
    """
    return _WELCOME.decode(encoded)


def encode_fetch(hello: Hello, wanted: SnapshotRequest) -> bytes:
    """Serialize a request for a snapshot's manifest or piece, with the hello that identifies the sender."""
    request = pb.FetchRequest()
    _fill_hello(request.hello, hello)
    match wanted:
        case ManifestWanted():
            _MANIFEST_WANTED.fill(request.manifest, wanted)
        case PieceWanted():
            _PIECE_WANTED.fill(request.piece, wanted)
        case EventsWanted():
            _EVENTS_WANTED.fill(request.events, wanted)
    return request.SerializeToString()


def decode_fetch(encoded: bytes) -> tuple[Hello, SnapshotRequest]:
    """Deserialize a request for a snapshot's manifest or piece.

    Raises:
        BadFrame: the request is malformed, out of range or of an unknown kind.
    """
    request = parse(pb.FetchRequest, encoded)
    hello = _read_hello(request.hello)
    match request.WhichOneof("wanted"):
        case "manifest":
            return hello, _MANIFEST_WANTED.read(request.manifest)
        case "piece":
            piece = _PIECE_WANTED.read(request.piece)
            if not (0 < piece.length <= MAX_PIECE and piece.part > 0):
                raise BadFrame(f"the request for {piece.length} bytes of part {piece.part} is out of range")
            return hello, piece
        case "events":
            return hello, _EVENTS_WANTED.read(request.events)
        case None:
            raise BadFrame(f"a snapshot request of an unknown kind{_describe_unknown_fields(request)}")


def encode_fetch_reply(content: bytes) -> bytes:
    """Serialize the response to a snapshot request."""
    return pb.FetchReply(content=content).SerializeToString()


def decode_fetch_reply(encoded: bytes) -> bytes:
    """Return the content of the response to a snapshot request.

    Raises:
        BadFrame: the bytes are not a valid `FetchReply`.
    """
    return parse(pb.FetchReply, encoded).content
