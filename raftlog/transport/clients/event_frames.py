"""The frames of an event stream: a subscriber's request, and the events that it gets (`raftlog docs protocol`)."""

from functools import partial

import msgspec

from raftlog.core.ids import ClusterId, GroupId
from raftlog.machine.event import BEGINNING, Emitted, Position
from raftlog.pb import client_pb2 as pb
from raftlog.transport.clients.client_frames import PROTOCOL_VERSION, decode_rows
from raftlog.transport.protobuf import StructCodec


class SubscribeFrame(msgspec.Struct, frozen=True, kw_only=True):
    """The one frame that a subscriber sends."""

    protocol_version: int = PROTOCOL_VERSION
    group: GroupId = GroupId(0)
    cluster_id: ClusterId = ClusterId(0)
    """0: any cluster."""
    start: Position = BEGINNING
    prefix: str = ""
    """Only events whose keys begin with it."""
    kinds: bytes = b""
    """A MessagePack array of names: only these events. Empty: all."""
    silence_ms: int = 0
    """How long the client waits for a frame before it tries another node. From 4,000 on, empty frames come half as
    often."""
    machine: str = ""
    """The name of the machine, in the place of `group`."""
    emitter_of: tuple[str, ...] = ()
    """Without a name: the machine is the one that emits these kinds. Empty: it is that of `group`."""


class EventsFrame(msgspec.Struct, frozen=True, kw_only=True):
    """A frame of events from a node: all requested events before `next` came with this frame or earlier ones."""

    events: bytes = b""
    """A MessagePack array of `Emitted`. Empty: none."""
    next: Position = BEGINNING
    """Where to go on. With `gone`: the first position that is still kept; no frame follows."""
    cluster_id: ClusterId = ClusterId(0)
    """The node's."""
    gone: bool = False
    refusal: str = ""
    """Why nothing more comes, in one sentence; empty: it goes on."""
    elsewhere: bool = False
    """With a refusal: another node may serve the subscription."""
    members: tuple[str, ...] = ()
    """The client addresses of all members, in the first frame of a stream and after each change."""
    group: GroupId = GroupId(0)
    """Whose events these are."""


_subscribe_frames = StructCodec(SubscribeFrame, pb.SubscribeFrame)
encode_subscribe_frame, decode_subscribe_frame = _subscribe_frames.encode, _subscribe_frames.decode
_events_frames = StructCodec(EventsFrame, pb.EventsFrame)
encode_events_frame, decode_events_frame = _events_frames.encode, _events_frames.decode

decode_kinds = partial(decode_rows, msgspec.msgpack.Decoder(list[str]))
decode_events = partial(decode_rows, msgspec.msgpack.Decoder(list[Emitted]))
