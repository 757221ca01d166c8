"""The wire format between nodes: round trips, and damaged frames, which raise only BadFrame."""

import contextlib
from typing import Any, get_args, get_origin

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftlog.core.digests import PartDigest
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import Boot, ClusterId, EntryId, GroupId, NodeId, RequestId
from raftlog.core.message import AppendRequest, Message
from raftlog.core.versions import Versions
from raftlog.pb import raft_pb2 as pb
from raftlog.transport.limits import Lane
from raftlog.transport.peer.codec import (
    decode_frame,
    decode_packet,
    decode_welcome,
    encode_frame,
    encode_hello,
    encode_packet,
    encode_welcome,
    lane_of,
)
from raftlog.transport.peer.handshake import Hello, Welcome
from raftlog.transport.peer.port import Forward, ForwardReply, Frame
from raftlog.transport.struct_codec import BadFrame

TOP = 2**64 - 1
u64 = st.one_of(st.integers(0, 300), st.integers(0, TOP))
named = st.integers(1, TOP)
requests = st.builds(RequestId, named.map(Boot), u64)


@st.composite
def appends(draw: st.DrawFn) -> AppendRequest:
    group, count = GroupId(draw(u64)), draw(st.integers(0, 4))
    prev = EntryId(draw(u64), draw(st.integers(0, TOP - count)))
    kind = st.sampled_from(EntryKind)
    entries = tuple(
        Entry(
            group,
            prev.index + 1 + at,
            draw(u64),
            draw(kind),
            draw(u64),
            draw(u64),
            draw(st.binary(max_size=40)),
        )
        for at in range(count)
    )
    return AppendRequest(
        group=group,
        sender=NodeId(draw(named)),
        to=NodeId(draw(named)),
        term=draw(u64),
        prev=prev,
        entries=entries,
        commit=draw(u64),
    )


def values(kind: Any) -> st.SearchStrategy[Any]:
    """Values of a field's type."""
    arguments = get_args(kind)
    if type(None) in arguments:
        return st.none() | values(arguments[0])
    if get_origin(kind) is tuple:
        return st.lists(values(arguments[0]), max_size=3).map(tuple)
    if kind in (NodeId, Boot):
        return named
    if kind is Versions:
        return st.builds(Versions, st.integers(1, 99), st.integers(1, 99))
    if kind is PartDigest:
        return st.builds(PartDigest, st.text(max_size=3), u64)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return structs(kind)
    return {bool: st.booleans(), str: st.text(max_size=3)}.get(kind, u64)


def structs(kind: type[msgspec.Struct]) -> st.SearchStrategy[Any]:
    """Structs of a type, with every field."""
    fields = {field.name: values(field.type) for field in msgspec.structs.fields(kind)}
    if "level" in fields:  # a feature level has 32 bits on the wire
        fields["level"] = st.integers(0, 2**32 - 1)
    return st.builds(kind, **fields)


messages = st.one_of(structs(kind) for kind in get_args(Message) if kind is not AppendRequest) | appends()
forwards = st.builds(Forward, u64.map(GroupId), requests, st.binary(max_size=100))
replies = st.builds(ForwardReply, u64.map(GroupId), requests, st.binary(max_size=100))
frames: st.SearchStrategy[Frame] = st.one_of(messages, forwards, replies)


@pytest.mark.medium
@given(frames)
def test_every_frame_survives_the_wire(frame: Frame) -> None:
    assert decode_frame(encode_frame(frame)) == frame


@given(st.binary(max_size=200))
def test_random_bytes_are_a_bad_frame_or_a_frame(noise: bytes) -> None:
    for decode in (decode_frame, decode_packet, decode_welcome):
        with contextlib.suppress(BadFrame):
            decode(noise)


@st.composite
def mutated(draw: st.DrawFn) -> bytes:
    encoded = bytearray(encode_frame(draw(frames)))
    for _ in range(draw(st.integers(1, 4))):
        at = draw(st.integers(0, max(0, len(encoded) - 1)))
        match draw(st.sampled_from(["flip", "cut", "insert"])):
            case "flip" if encoded:
                encoded[at] ^= 1 << draw(st.integers(0, 7))
            case "cut":
                del encoded[at : at + draw(st.integers(1, 8))]
            case _:
                encoded[at:at] = draw(st.binary(min_size=1, max_size=8))
    return bytes(encoded)


@pytest.mark.medium
@given(mutated())
def test_damaged_frames_that_decode_can_be_encoded_again(damaged: bytes) -> None:
    with contextlib.suppress(BadFrame):
        frame = decode_frame(damaged)
        assert decode_frame(encode_frame(frame)) == frame


def of_node_1(**kind: object) -> bytes:
    """A frame of node 1 to node 2 that carries the given kind of message, however wrong."""
    return pb.Frame(message=pb.Message(sender=1, to=2, **kind)).SerializeToString()  # type: ignore[arg-type]


def an_append(*entries: pb.Entry) -> bytes:
    prev = pb.EntryId(term=1, index=5)
    return of_node_1(append_request=pb.AppendRequest(prev=prev, entries=entries))


@pytest.mark.parametrize(
    "frame, sentence",
    [
        (b"", r"unknown kind \(empty\)"),
        (b"\xff", "1 bytes are not a valid Frame"),
        (bytes.fromhex("7a 00"), r"unknown kind \(field 15\)"),
        (pb.Frame(group_list=b"\x91").SerializeToString(), "a list of groups that cannot be read"),
        (of_node_1(), r"unknown kind \(empty\) from node 0+1"),
        # A message kind of a later release: field 29, on top of sender and to.
        (
            bytes.fromhex("0a 15 11 0100000000000000 19 0200000000000000 ea01 00"),
            r"unknown kind \(field 29\) from node 0+1",
        ),
        (pb.Frame(message=pb.Message(to=2)).SerializeToString(), "both ends must be named"),
        (of_node_1(vote_request=pb.VoteRequest()), "VoteRequest comes without `last`"),
        (of_node_1(append_request=pb.AppendRequest()), "AppendRequest comes without `prev`"),
        (of_node_1(append_rejected=pb.AppendRejected(prev=pb.EntryId())), "without `hint`"),
        (of_node_1(read_index_request=pb.ReadIndexRequest()), "ReadIndexRequest comes without `id`"),
        (pb.Frame(forward=pb.Forward(commands=b"x")).SerializeToString(), "Forward comes without `id`"),
        (an_append(pb.Entry(index=7, kind=1)), "has entry 7 where entry 6 belongs"),
        (
            an_append(pb.Entry(index=6, kind=1), pb.Entry(index=6, kind=1)),
            "has entry 6 where entry 7 belongs",
        ),
        (an_append(pb.Entry(index=6, kind=9)), "entry 6 is of kind 9, which is unknown here"),
        (an_append(pb.Entry(index=6)), "entry 6 is of kind 0"),
    ],
)
def test_a_bad_frame_says_what_is_wrong(frame: bytes, sentence: str) -> None:
    with pytest.raises(BadFrame, match=sentence):
        decode_frame(frame)


def test_entries_cannot_run_past_the_last_index() -> None:
    prev = pb.EntryId(term=1, index=TOP)
    wrapped = of_node_1(append_request=pb.AppendRequest(prev=prev, entries=[pb.Entry(index=0, kind=1)]))
    with pytest.raises(BadFrame, match="has entry 0 where"):
        decode_frame(wrapped)


@pytest.mark.medium
@given(frames)
def test_appends_and_forwards_share_a_lane_and_nothing_delays_the_rest(frame: Frame) -> None:
    bulk = isinstance(frame, AppendRequest | Forward | ForwardReply)
    assert lane_of(frame) is (Lane.BULK if bulk else Lane.URGENT)


@given(st.lists(st.binary(max_size=300), min_size=1, max_size=5))
def test_packets_are_encoded_as_protobuf_encodes_them(bodies: list[bytes]) -> None:
    packet = encode_packet(bodies)
    assert packet == pb.Packet(frames=bodies).SerializeToString()
    assert decode_packet(packet) == tuple(bodies)


@pytest.mark.parametrize("size", [0, 127, 128, 16_383, 16_384, 2_097_151, 2_097_152])
def test_packets_carry_frames_of_any_size(size: int) -> None:
    assert decode_packet(encode_packet([bytes(size), b"next"])) == (bytes(size), b"next")


@given(
    st.builds(
        Hello,
        st.integers(0, 2**32 - 1),
        u64.map(ClusterId),
        u64.map(NodeId),
        u64.map(NodeId),
        u64.map(Boot),
        st.sampled_from(Lane),
    )
)
def test_a_hello_survives_the_wire(hello: Hello) -> None:
    assert decode_packet(encode_hello(hello)) == hello


@given(st.builds(Welcome, st.integers(0, 2**32 - 1), u64.map(NodeId), u64.map(Boot)))
def test_a_welcome_survives_the_wire(welcome: Welcome) -> None:
    assert decode_welcome(encode_welcome(welcome)) == welcome


@pytest.mark.parametrize(
    "packet, sentence",
    [
        (b"", "neither a hello nor frames"),
        (pb.Packet(hello=pb.Hello(), frames=[b"x"]).SerializeToString(), "a hello comes alone"),
        (
            pb.Packet(hello=pb.Hello(from_node=0xA1)).SerializeToString(),
            "node 00000000000000a1 asks for lane 0",
        ),
        (b"\x0a", "1 bytes are not a valid Packet"),
    ],
)
def test_a_bad_packet_says_what_is_wrong(packet: bytes, sentence: str) -> None:
    with pytest.raises(BadFrame, match=sentence):
        decode_packet(packet)


def test_sending_an_entry_of_another_group_is_an_assertion_error() -> None:
    stray = Entry(GroupId(2), 6, 1, EntryKind.NO_OP, 0, 0, b"")
    append = AppendRequest(
        group=GroupId(1),
        sender=NodeId(1),
        to=NodeId(2),
        term=1,
        prev=EntryId(1, 5),
        entries=(stray,),
        commit=0,
    )
    with pytest.raises(AssertionError, match="6@1 of group 2 sent in group 1"):
        encode_frame(append)
