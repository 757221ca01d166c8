"""The wire format between clients and nodes: protobuf frames that wrap MessagePack arrays (`raftlog docs protocol`).

A stream of calls carries `ClientFrame`s to the node and `NodeFrame`s back. An event stream carries a
`SubscribeFrame` to the node and `EventsFrame`s back, for one group or for several shards.
"""

from collections.abc import Sequence
from enum import IntEnum
from functools import partial
from typing import Annotated, TypeAlias

import msgspec

from raftlog.core.entry import AuthenticatedCommand, Command
from raftlog.core.ids import ClusterId, GroupId, Index, Term
from raftlog.core.witnesses import Confirmation, Witnesses
from raftlog.machine.call_layout import Part
from raftlog.machine.event import BEGINNING, Emitted, Position
from raftlog.machine.result import Kind, Result, refusal
from raftlog.pb import client_pb2 as pb
from raftlog.transport.struct_codec import BadFrame, StructCodec, parse

PROTOCOL_VERSION = 1
MAX_FRAME_CALLS = 8_192
"""The max number of commands and queries in a client's frame."""
MAX_PROBED_GROUPS = 1024
_MAX_PROBE_BYTES = 16 * MAX_PROBED_GROUPS


MISROUTED = refusal(Kind.FAILED, "the client does not know the cluster's present machines: call again")
"""The result of a call that was routed with an outdated or missing directory of state machines.

Clients recognize this result by comparing it, so the text must never change.
"""
POSITION_ONLY = b"\xc0"
"""The body of a query for the directory whose sender needs only the response's position, and gets an empty result."""
SEALED_POSITION = Result(Kind.OK, b"sealed")
"""The result of `POSITION_ONLY` in a sealed group, whose children may have later events."""
SHARDED = "the state machine is sharded: subscribe to each shard by its name, such as NAME.0"
"""The refusal of a subscription to a whole sharded state machine. Clients compare the text, so it must never change."""
SPLIT = (
    "this shard or state machine was split, and its later events are in the new shards: subscribe to the whole "
    "state machine, with a client of the nodes' release"
)
"""The refusal that follows a parent's last event. Clients compare the text, so it must never change."""
NO_REPLICA = "this node has no current replica of "
"""The start of the refusal of a placed group that is on other nodes. Clients compare the text."""


class Routing(IntEnum):
    """How a client chose the group that a frame is addressed to."""

    GIVEN = 0
    """The application named the group."""
    ASSUMED = 1
    """The client assumes that the cluster has a single state machine."""
    IGNORING_SPLITS = 2
    """The client looked the group up in the directory, and does not follow splits. Rejected once a split has begun."""
    BY_DIRECTORY = 3
    """The client looked the group up in the cluster's directory of state machines, and follows splits."""


class Query(msgspec.Struct, frozen=True, array_like=True):
    """A read-only request to a state machine."""

    level: int
    """A `LevelKind` value. A node that does not know the value rejects only this query, not the whole frame."""
    machine: int
    machine_version: int
    body: bytes
    bound: int = 0
    """The parameter of the consistency level (see `Level.bound`)."""
    seen: int | None = None
    """Makes the query a poll: the node holds it until the result has another digest (`watching`)."""


ReplyRun: TypeAlias = tuple[int, Sequence[Result]]
"""The results of consecutively numbered calls, preceded by the number of the first call."""


class ClientFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A batch of calls from a client. The commands are numbered from `first_call`, and the queries follow them.

    A frame without commands or queries is a ping, to which the node responds with an empty `NodeFrame`.
    """

    protocol_version: int = PROTOCOL_VERSION
    group: GroupId = GroupId(0)
    cluster_id: ClusterId = ClusterId(0)
    """The cluster that the client expects, or 0 for any cluster."""
    commands: bytes = b""
    """A MessagePack array of `Command`s, in the format of an entry's payload. Empty if there are no commands."""
    queries: bytes = b""
    """A MessagePack array of `Query` rows. Empty if there are no queries."""
    first_call: int = 0
    routing: int = 0
    """A `Routing` value that says how the client chose `group`."""
    cancelled: tuple[int, ...] = ()
    """The call numbers of queries for which nobody waits any more."""
    client: int = 0
    """A random number that all links of one client share, or 0 if the client has only one link."""
    may_return: bool = False
    """Whether the client is about to close its links only to try a leader that it could not reach before."""
    session: int = 0
    """A session in a child of a split, about which the client wants `NodeFrame.unbound_session`."""
    witnesses: bytes = b""
    """The encoded `Witnesses` that the client probes for this frame's linearizable queries, if any."""
    probe: bytes = b""
    """An encoded `Probe`, in a frame without calls."""
    signatures: bytes = b""
    """The signatures of the methods that the frame calls (`raftlog.machine.releases.call_signatures`)."""


class NodeFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A batch of results from a node. Results may arrive in any order and any grouping."""

    group: GroupId = GroupId(0)
    replies: bytes = b""
    """A MessagePack array of `ReplyRun`s. Empty if there are no results."""
    applied: Index = 0
    """A lower bound: every result in this frame reflects the group's log at least up to this index."""
    leader: str = ""
    """The leader's client address. Empty if the sending node is the leader or knows no leader."""
    cluster_id: ClusterId = ClusterId(0)
    """The node's cluster id, or 0 if not reported."""
    begun: int = 0
    """The number of commands of entry `applied + 1` that the query results already reflect."""
    reflected: Index = 0
    """An upper bound: no result in this frame reflects a later entry.

    A read at this index sees them all on any node.
    """
    members: tuple[str, ...] = ()
    """The client addresses of all members. Sent only in a link's first frame and after a membership change."""
    held_up_by: str = ""
    """The reason why outstanding calls are delayed, if they have been waiting for long."""
    machines: bytes = b""
    """The encoded `MachineDirectory`. Sent only with or before `MISROUTED` results, or rejections by a split group."""
    unbound_session: int = 0
    """The last `ClientFrame.session` of this group, if that session is open and owns nothing at `applied`."""
    term: Term = 0
    """The group's term at this node, or 0 if not reported."""
    offer: bytes = b""
    """The encoded `Witnesses` to choose from. Sent with the results of queries that needed a heartbeat round."""
    report: bytes = b""
    """The encoded `Report` for a probe."""


_client_frames = StructCodec(ClientFrame, pb.ClientFrame)
encode_client_frame, decode_client_frame = _client_frames.encode, _client_frames.decode
_node_frames = StructCodec(NodeFrame, pb.NodeFrame)
encode_node_frame, decode_node_frame = _node_frames.encode, _node_frames.decode

_encode = msgspec.msgpack.Encoder().encode


def encode_rows(rows: Sequence[object]) -> bytes:
    """Encode structs or tuples, such as a frame's commands, as a MessagePack array. No rows encode as empty bytes."""
    return _encode(rows) if rows else b""


def count_rows(rows: bytes) -> int:
    """Return the length that a MessagePack array claims in its header, without decoding the array. 0 if it is none."""
    if not rows:
        return 0
    if rows[0] >> 4 == 0x9:
        return rows[0] & 0xF
    return int.from_bytes(rows[1:3] if rows[0] == 0xDC else rows[1:5] if rows[0] == 0xDD else b"")


def decode_rows[T](decoder: msgspec.msgpack.Decoder[list[T]], rows: bytes) -> list[T]:
    """Decode a MessagePack array from a frame. Empty bytes decode as no rows.

    Raises:
        BadFrame: the bytes are not an array of the decoder's row type.
    """
    try:
        return decoder.decode(rows) if rows else []
    except (ValueError, RecursionError) as error:
        raise BadFrame(f"malformed MessagePack array: {error}") from None


def decode_commands(rows: bytes) -> list[Command]:
    """Decode the commands of a frame, with their senders if the frame has those.

    Raises:
        BadFrame: the bytes are not an array of commands.
    """
    try:
        return decode_rows(_commands, rows)
    except BadFrame:
        return [*decode_rows(_authenticated_commands, rows)]


_commands = msgspec.msgpack.Decoder(list[Command])
_authenticated_commands = msgspec.msgpack.Decoder(list[AuthenticatedCommand])
decode_queries = partial(decode_rows, msgspec.msgpack.Decoder(list[Query]))
decode_runs = partial(decode_rows, msgspec.msgpack.Decoder(list[tuple[int, list[Result]]]))


def result_in(runs: Sequence[ReplyRun], call_number: int) -> Result | None:
    """Return the result of the call with this number, or None if the runs have no such result."""
    for first, results in runs:
        if 0 <= call_number - first < len(results):
            return results[call_number - first]
    return None


class Probe(msgspec.Struct, frozen=True, array_like=True):
    """A client's question which leaders a node follows in some groups."""

    number: int
    groups: Annotated[list[GroupId], msgspec.Meta(max_length=MAX_PROBED_GROUPS)]


class LeaderReport(msgspec.Struct, frozen=True, array_like=True):
    """A probed node's term and leader in one group, with a confirmation if the node can be a witness."""

    cluster_id: ClusterId
    term: Term = 0
    leader: str = ""
    """The client address of the term's leader, which may be the reporting node. Empty if no leader is known."""
    confirmation: Confirmation | None = None


class Report(msgspec.Struct, frozen=True, array_like=True):
    """A node's response to the `Probe` with the same number, with a row for each probed group."""

    number: int
    groups: list[LeaderReport]


def encode_probe_frame(probe: Probe) -> bytes:
    return pb.ClientFrame(protocol_version=PROTOCOL_VERSION, probe=_encode(probe)).SerializeToString()


def encode_report_frame(report: Report) -> bytes:
    return pb.NodeFrame(report=_encode(report)).SerializeToString()


def decode_report_frame(frame: bytes) -> Report | None:
    """Return the report in a `NodeFrame`, or None if the node has declined. Raises BadFrame."""
    return _decode_optional(_reports, len(frame), parse(pb.NodeFrame, frame).report)


def _decode_optional[T](decoder: msgspec.msgpack.Decoder[T], max_bytes: int, encoded: bytes) -> T | None:
    """Decode a field that only saves time, so that an absent, malformed or oversized value can be ignored."""
    try:
        return decoder.decode(encoded) if 0 < len(encoded) <= max_bytes else None
    except ValueError, RecursionError:
        return None


_reports = msgspec.msgpack.Decoder(Report)
encode_witnesses = _encode
decode_witnesses = partial(_decode_optional, msgspec.msgpack.Decoder(Witnesses), _MAX_PROBE_BYTES)
decode_probe = partial(_decode_optional, msgspec.msgpack.Decoder(Probe), _MAX_PROBE_BYTES)


class SubscribeFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A subscription request. Only a subscriber that sets `shards` may send further frames, which add shards."""

    protocol_version: int = PROTOCOL_VERSION
    group: GroupId = GroupId(0)
    cluster_id: ClusterId = ClusterId(0)
    """The cluster that the client expects, or 0 for any cluster."""
    start: Position = BEGINNING
    prefix: str = ""
    """The prefix that an event's key must start with."""
    kinds: bytes = b""
    """A MessagePack array of the event class names to send. Empty for all events."""
    silence_ms: int = 0
    """How long the client waits for a frame before it fails over.

    At 4,000 or more, the node halves its keepalive rate.
    """
    machine: str = ""
    """The name of the state machine. If set, the name overrides `group`."""
    emitter_of: tuple[str, ...] = ()
    """Event classes that select the state machine which emits them. Used if `machine` is empty; overrides `group`."""
    shards: bytes = b""
    """A MessagePack array of groups, each with its start position. Overrides `group` and `start`."""
    outlines: bytes = b""
    """A MessagePack array of the outlines of the subscriber's event classes (`raftlog.machine.call_layout`)."""


class ShardEvents(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One shard's part of an `EventsFrame`. The fields mean the same as there, but concern only this shard."""

    group: GroupId
    next: Position
    events: Sequence[Emitted] = ()
    refusal: str = ""
    elsewhere: bool = False
    gone: bool = False
    full: bool = False


class EventsFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A batch of events from a node. With this frame, all requested events before `next` have been sent."""

    events: bytes = b""
    """A MessagePack array of `Emitted` rows. Empty if there are no events."""
    next: Position = BEGINNING
    """The position to resume from or, if `gone` is set, the oldest retained position."""
    cluster_id: ClusterId = ClusterId(0)
    """The node's cluster id."""
    gone: bool = False
    """Whether the node has already deleted the requested events. No frame follows."""
    refusal: str = ""
    """A sentence that explains why the stream ends. Empty while the stream continues."""
    elsewhere: bool = False
    """Whether another node may be able to serve the subscription that this node rejected."""
    members: tuple[str, ...] = ()
    """The client addresses of all members. Sent only in a stream's first frame and after a membership change."""
    group: GroupId = GroupId(0)
    """The group that emitted the events. With the refusal `SHARDED`, the group of shard 0."""
    full: bool = False
    """Whether the node rejects the subscription because of its limit of subscribers."""
    shards: bytes = b""
    """A MessagePack array of `ShardEvents`, perhaps without rows. Set in every response to a request with `shards`."""


_subscribe_frames = StructCodec(SubscribeFrame, pb.SubscribeFrame)
encode_subscribe_frame, decode_subscribe_frame = _subscribe_frames.encode, _subscribe_frames.decode
_events_frames = StructCodec(EventsFrame, pb.EventsFrame)
encode_events_frame, decode_events_frame = _events_frames.encode, _events_frames.decode

decode_kinds = partial(decode_rows, msgspec.msgpack.Decoder(list[str]))
decode_outlines = partial(decode_rows, msgspec.msgpack.Decoder(list[Part]))
decode_events = partial(decode_rows, msgspec.msgpack.Decoder(list[Emitted]))
decode_shard_starts = partial(decode_rows, msgspec.msgpack.Decoder(list[tuple[GroupId, Position]]))
decode_shard_events = partial(decode_rows, msgspec.msgpack.Decoder(list[ShardEvents]))


def encode_shard_events(parts: Sequence[ShardEvents]) -> bytes:
    """Encode `EventsFrame.shards`. Even no parts are not empty bytes, which mark the frames of a single group."""
    return _encode(parts)
