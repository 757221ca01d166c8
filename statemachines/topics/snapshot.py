"""The snapshot format of `Topics`: a length-prefixed `Head` with all metadata, then the records of each segment.

The shared variant also stores each segment's index, and passes immutable files by reference. The `common_*`
functions extract the state that must be identical on all replicas, for the divergence check.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import TypeAlias

import msgspec

from raftlog import SharedFile
from statemachines.topics.consumer_groups import Group
from statemachines.topics.instructions import Inbox
from statemachines.topics.link_state import SavedLinks
from statemachines.topics.messages import Broker
from statemachines.topics.outboxes import SavedOutboxes
from statemachines.topics.partitions.partition import PartitionState
from statemachines.topics.partitions.producers import DeletedNames
from statemachines.topics.partitions.segments import Extent, Segment
from statemachines.topics.topic import Topic
from statemachines.topics.transactions import Transaction

_CHUNK_BYTES = 1 << 20
_MIN_HEAD_FIELDS = 7


class Head(msgspec.Struct, array_like=True):
    """The first part of a snapshot: the whole state except the records."""

    brokers: list[Broker]
    topics: list[tuple[str, dict[str, str], list[PartitionState]]]
    """The name, settings and partitions of each topic."""
    groups: dict[str, Group]
    transactions: list[Transaction] = []
    deleted: int = 0
    """The highest producer id that may have written to a topic that is now deleted."""
    links: SavedLinks | None = None
    born: dict[str, int] = {}
    """The `Topic.born` id of each topic, by name."""
    last_id: int = 0
    """The counter of the `IdSource`."""
    spread: SavedOutboxes | Inbox | None = None
    """The further state of a home that has record groups, or of a record group."""
    deleted_names: DeletedNames | None = None


View: TypeAlias = tuple[bytes, list[tuple[Segment, Extent]]]
"""A captured state: the encoded `Head`, and each segment with its extent at that moment."""
Fill: TypeAlias = Callable[[Segment, int], None]
"""A function that reads the given number of bytes from a snapshot into an empty segment."""


def capture(head: Head, topics: Mapping[str, Topic]) -> View:
    """Add the topics to an otherwise complete `head`, and record the current extent of every segment."""
    segments = list[tuple[Segment, Extent]]()
    for name, topic in topics.items():
        captured = [part.capture() for part in topic.partitions.values()]
        head.topics.append((name, topic.settings, [state for state, _ in captured]))
        head.born[name] = topic.born
        segments += chain.from_iterable(extents for _, extents in captured)
    return _encode(head), segments


def write(view: View) -> Iterator[bytes]:
    """Yield a captured state as chunks of bytes."""
    head, segments = view
    yield from _with_length(head)
    for segment, extent in segments:
        yield from segment.pieces(extent)


def write_shared(view: View) -> Iterator[bytes | SharedFile]:
    """Yield a captured state with an index before each segment, and with immutable files as `SharedFile`."""
    head, segments = view
    yield from _with_length(head)
    for segment, extent in segments:
        yield from _with_length(segment.index(extent))
        yield from segment.shared(extent)


def read(chunks: Iterable[bytes]) -> tuple[Head, Fill]:
    """Parse the output of `write`. Return the head, and a function to call for each segment in order."""
    content = _ChunkReader(chunks)
    return _decode(content.read_with_length()), lambda segment, size: segment.fill(content.read(size))


def read_shared(chunks: Iterable[bytes | SharedFile]) -> tuple[Head, Fill]:
    """Parse the output of `write_shared`. Return the head, and a function to call for each segment in order."""
    content = _ChunkReader(chunks)
    return (
        _decode(content.read_with_length()),
        lambda segment, size: segment.restore(content.read_with_length(), content.read(size)),
    )


def common_head(view: View) -> bytes:
    """Encode the part of the head that is identical on all replicas."""
    head = _decode(view[0])
    head.topics = [
        (name, settings, [partition.common() for partition in parts]) for name, settings, parts in head.topics
    ]
    return _encode(head)


def common_parts(view: View) -> Iterator[tuple[str, Iterable[bytes]]]:
    """Yield the state that is identical on all replicas as named parts: groups, brokers, each topic, and so on."""
    head, segments = _decode(view[0]), iter(view[1])
    yield "groups", [msgspec.msgpack.encode(head.groups)]
    yield "brokers", [msgspec.msgpack.encode(head.brokers)]
    yield "transactions", [msgspec.msgpack.encode(head.transactions)]
    yield "links", [msgspec.msgpack.encode(head.links)]
    if head.spread is not None:
        yield "instructions", [msgspec.msgpack.encode(head.spread)]
    for name, settings, partitions in head.topics:
        content = chain([msgspec.msgpack.encode(settings)], _common_records(partitions, segments))
        yield f"topic {name}", content


def _common_records(
    partitions: Iterable[PartitionState], segments: Iterator[tuple[Segment, Extent]]
) -> Iterator[bytes]:
    """Yield the replica-independent bytes of some partitions, consuming their segments from `segments`.

    Of a compacted partition, only the active segment is included.
    """
    for state in partitions:
        yield msgspec.msgpack.encode(state.common().encodable())
        own = list(islice(segments, len(state.segments)))
        for segment, extent in own if state.compacted is None else own[-1:]:
            if not segment.is_remnant:
                yield from segment.pieces(extent)


class _ChunkReader:
    """Reads a snapshot's chunks as one continuous stream."""

    def __init__(self, chunks: Iterable[bytes | SharedFile]) -> None:
        self._chunks = iter(chunks)
        self._rest = b""

    def read(self, size: int) -> Iterator[bytes | SharedFile]:
        """Yield the next `size` bytes, as chunks and shared files."""
        while size:
            piece = self._rest or next(self._chunks)
            if isinstance(piece, bytes):
                self._rest = piece[size:]
                piece = piece[:size]
            size -= len(piece)
            yield piece

    def read_with_length(self) -> bytes:
        """Read one length-prefixed block."""
        return self._join(int.from_bytes(self._join(8), "big"))

    def _join(self, size: int) -> bytes:
        return b"".join(piece for piece in self.read(size) if isinstance(piece, bytes))


def _with_length(content: bytes) -> Iterator[bytes]:
    """Yield an 8-byte length, and then `content` in chunks."""
    yield len(content).to_bytes(8, "big")
    for at in range(0, len(content), _CHUNK_BYTES):
        yield content[at : at + _CHUNK_BYTES]


def _encode(head: Head) -> bytes:
    """Omit the last fields if they are unused: replicas and replays compare these bytes."""
    topics = [(name, settings, [part.encodable() for part in parts]) for name, settings, parts in head.topics]
    fields = msgspec.structs.astuple(msgspec.structs.replace(head, topics=topics))
    while len(fields) > _MIN_HEAD_FIELDS and not fields[-1]:
        fields = fields[:-1]
    return msgspec.msgpack.encode(fields)


def _decode(head: bytes) -> Head:
    return msgspec.msgpack.decode(head, type=Head)
