"""Parsers of files and messages either read changed input or refuse it with an error of their own.

Checksums are made anew after each change: they catch accidents, and a later release may write what we do not know.
"""

import struct
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random

import msgspec
import pytest
import xxhash

from raftlog.client.cluster_file import ClusterFailed, ClusterFile
from raftlog.core.entry import Command, EntryKind, create_entry, decode_commands, encode_commands
from raftlog.core.ids import Boot, ClusterId, EntryId, GroupId, NodeId, RequestId
from raftlog.core.membership import MembershipAt, decode_membership, encode_membership
from raftlog.core.message import AppendRequest
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.machine.event import Emitted, Position
from raftlog.machine.result import Kind, Result
from raftlog.machine.saving.stream_format import SnapshotRefused, StreamReader
from raftlog.recovery.backup.format import BackupDamaged, BackupRefused
from raftlog.recovery.backup.reader import check_backup
from raftlog.storage import LogDamaged, StorageRefused
from raftlog.storage.events.format import (
    EventFileHead,
    EventPortion,
    decode_frame,
    decode_head,
    encode_head,
    encode_portion,
)
from raftlog.storage.segments.records import (
    GroupCheckpoint,
    IndexPoint,
    decode_records,
    encode_checkpoint,
    encode_entry,
    encode_fence,
    encode_hard_state,
    encode_index,
    encode_truncation,
)
from raftlog.storage.snapshots import manifest
from raftlog.transport.client import frames as client_frames
from raftlog.transport.client import frames as event_frames
from raftlog.transport.limits import Lane
from raftlog.transport.peer import codec, port
from raftlog.transport.peer.bulk import PieceWanted
from raftlog.transport.peer.handshake import Hello, Welcome
from raftlog.transport.struct_codec import BadFrame
from tests.raftlog.recovery.backup.samples import MEMBERS, state, write

G0, NODE, CLUSTER = GroupId(0), NodeId(7), ClusterId(9)
ROUNDS = 300
MOST_MEMORY = 4 << 20
"""Bytes that one small input may cost: a length that it only claims must not be believed."""

COMMANDS = encode_commands([Command(1, 2, 3, 1, 1, b"body"), Command(0, 0, 0, 1, 1, b"")])
ENTRY = create_entry(group=G0, at=EntryId(2, 5), kind=EntryKind.COMMANDS, log_time=3, payload=COMMANDS)
META = SnapshotMeta(EntryId(2, 4), MembershipAt(0, MEMBERS), 17)
HELLO = Hello(1, CLUSTER, NODE, NodeId(8), Boot(3), Lane.BULK, "n1:7001", 1)
APPEND = AppendRequest(
    group=G0, sender=NODE, to=NodeId(8), term=2, prev=EntryId(2, 4), entries=(ENTRY,), commit=4
)
EMITTED = [Emitted(5, 0, 0, "Changed", "key", b"body")]
POSITION = Position(5, 0, 0)
RECORDS = (
    b"".join(encode_entry(ENTRY)),
    encode_hard_state(G0, HardState(2, NODE, 4)),
    encode_checkpoint(GroupCheckpoint(G0, HardState(2, NODE, 4), META)),
    encode_truncation(G0, META),
    encode_fence(G0, "it differs"),
    encode_index(G0, [IndexPoint(5, 2, 512)]),
)


def sealed(content: bytes, head: int, length: str) -> bytes:
    """The content of a file of ours with its length and checksum set right; what follows them is zeros."""
    body = content[head:]
    fixed = content[: head - struct.calcsize(length)] + struct.pack(length, len(body)) + body
    return fixed + struct.pack("<Q", xxhash.xxh3_64_intdigest(fixed)) + bytes(512)


def a_manifest(body: bytes) -> object:
    return manifest.decode_manifest(sealed(b"RAFTLSNP\1\0\0\0\0\0\0\0" + body, 16, "<I"), "a manifest")


def an_events_head(body: bytes) -> object:
    return decode_head(sealed(b"RAFTLEVT\1\0\0\0\0\0\0\0" + body[:400], 16, "<I")[:512])


def a_portion(encoded: bytes) -> object:
    checksum = xxhash.xxh3_64_intdigest(encoded, 1)
    return decode_frame(struct.pack("<IQ", max(len(encoded) - 32, 0), checksum) + encoded, 1)


def a_stream(content: bytes) -> None:
    stream = StreamReader([content])
    for _ in stream.head().machines:
        for _ in stream.parts():
            pass
    stream.end()


def records(body: bytes) -> object:
    return list(decode_records(body, start=0, end=len(body), count=len(RECORDS)))


def a_standing(body: bytes) -> object:
    record = struct.pack("<B3xIQ", 1, len(body), G0) + body
    return list(decode_records(record, start=0, end=len(record), count=1))


Parser = tuple[bytes, Callable[[bytes], object], tuple[type[Exception], ...]]
PARSERS: dict[str, Parser] = {
    "frame of a node": (codec.encode_frame(APPEND), codec.decode_frame, (BadFrame,)),
    "forward": (
        codec.encode_frame(port.Forward(G0, RequestId(Boot(1), 2), COMMANDS)),
        codec.decode_frame,
        (BadFrame,),
    ),
    "packet": (codec.encode_packet([b"one", b"two"]), codec.decode_packet, (BadFrame,)),
    "hello": (codec.encode_hello(HELLO), codec.decode_packet, (BadFrame,)),
    "welcome": (
        codec.encode_welcome(Welcome(1, NODE, Boot(3))),
        codec.decode_welcome,
        (BadFrame,),
    ),
    "question for a piece": (
        codec.encode_fetch(HELLO, PieceWanted(1, 1, 0, 512)),
        codec.decode_fetch,
        (BadFrame,),
    ),
    "piece": (codec.encode_fetch_reply(b"content"), codec.decode_fetch_reply, (BadFrame,)),
    "frame of a client": (
        client_frames.encode_client_frame(client_frames.ClientFrame(commands=COMMANDS, first_call=1)),
        client_frames.decode_client_frame,
        (BadFrame,),
    ),
    "frame for a client": (
        client_frames.encode_node_frame(client_frames.NodeFrame(leader="n1:7001", members=("n1:7001",))),
        client_frames.decode_node_frame,
        (BadFrame,),
    ),
    "commands of a client": (COMMANDS, client_frames.decode_commands, (BadFrame,)),
    "queries": (
        client_frames.encode_rows([client_frames.Query(0, 1, 1, b"body")]),
        client_frames.decode_queries,
        (BadFrame,),
    ),
    "answers": (
        client_frames.encode_rows([(1, [Result(Kind.OK, b"body")])]),
        client_frames.decode_runs,
        (BadFrame,),
    ),
    "subscription": (
        event_frames.encode_subscribe_frame(event_frames.SubscribeFrame(prefix="a", kinds=b"\x91\xa1x")),
        event_frames.decode_subscribe_frame,
        (BadFrame,),
    ),
    "frame of events": (
        event_frames.encode_events_frame(event_frames.EventsFrame(events=b"rows", next=POSITION)),
        event_frames.decode_events_frame,
        (BadFrame,),
    ),
    "events": (client_frames.encode_rows(EMITTED), event_frames.decode_events, (BadFrame,)),
    "commands of an entry": (COMMANDS, decode_commands, (ValueError,)),
    "membership": (encode_membership(MEMBERS), decode_membership, (ValueError,)),
    "records of the log": (b"".join(RECORDS), records, (ValueError, StorageRefused)),
    "standing": (
        encode_checkpoint(GroupCheckpoint(G0, HardState(2, NODE, 4), META))[16:],
        a_standing,
        (ValueError, StorageRefused),
    ),
    "manifest": (
        msgspec.msgpack.encode(state(G0, 42)[0]),
        a_manifest,
        (LogDamaged, StorageRefused),
    ),
    "head of an event file": (
        encode_head(EventFileHead(1, 0, CLUSTER, G0, 1, POSITION))[16:60],
        an_events_head,
        (),
    ),
    "portion of events": (encode_portion(EventPortion(POSITION, Position(6), EMITTED)), a_portion, ()),
    "stream of a snapshot": (b"".join(state(G0, 42)[1]), a_stream, (SnapshotRefused,)),
}


def mutants(sample: bytes, random: Random) -> Iterator[bytes]:
    """Ordinary input with one or two changes, each of a kind that accidents and other releases make."""
    claims = (
        b"\xdd\x7f\xff\xff\xff",
        b"\xc6\x7f\xff\xff\xff",
        b"\xff" * 9 + b"\x01",
        b"\xc7",
        b"\xa1\xff",
        b"\xcb",
    )
    for _ in range(ROUNDS):
        changed = sample
        for _ in range(random.randint(1, 2)):
            at, end = sorted(random.randint(0, len(changed)) for _ in range(2))
            match random.randrange(6):
                case 0:
                    changed = changed[:at]
                case 1:
                    changed = changed[:at] + random.choice(claims) + changed[at:]
                case 2:
                    changed = changed[:at] + changed[end:]
                case 3:
                    changed = changed[:end] + changed[at:]
                case 4:
                    changed = changed[:at] + random.choice((b"\x91", b"\x81\xa1a")) * 3_000 + changed[at:]
                case _:
                    changed = changed[:at] + random.randbytes(1) + changed[at + 1 :]
        yield changed


@pytest.mark.medium
@pytest.mark.parametrize("name", PARSERS)
def test_changed_input_is_read_or_refused(name: str) -> None:
    sample, parse, refusals = PARSERS[name]
    parse(sample)
    tracemalloc.start()
    try:
        for changed in mutants(sample, Random(name)):
            tracemalloc.reset_peak()
            before = tracemalloc.get_traced_memory()[0]
            try:
                with suppress(*refusals):
                    parse(changed)
            except Exception as error:
                raise AssertionError(f"{name}: {changed[:200].hex()}") from error
            assert tracemalloc.get_traced_memory()[1] - before < MOST_MEMORY, changed[:200].hex()
    finally:
        tracemalloc.stop()


@pytest.mark.medium
@pytest.mark.parametrize(
    "make, parse, refusals",
    [
        (write, check_backup, (BackupDamaged, BackupRefused)),
        (
            lambda file: file.write_bytes(
                b'{"version": 1, "nodes": [{"name": "n1", "address": "127.0.0.1:1"}]}'
            ),
            lambda file: ClusterFile.read(file.parent),
            (ClusterFailed,),
        ),
    ],
    ids=["backup", "cluster file"],
)
def test_a_changed_file_is_read_or_refused(
    make: Callable[[Path], object],
    parse: Callable[[Path], object],
    refusals: tuple[type[Exception], ...],
    tmp_path: Path,
) -> None:
    file = tmp_path / "cluster.json"
    make(file)
    parse(file)
    for changed in mutants(file.read_bytes(), Random(5)):
        file.write_bytes(changed)
        with suppress(*refusals):
            parse(file)
