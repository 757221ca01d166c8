"""A log entry, the commands in it, and the checksum that travels with it.

The leader's core makes entries; storage writes them, the transport carries them, and state machines get the commands.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum

import msgspec
import xxhash

from raftlog.core.ids import EntryId, GroupId, Index, Micros, Term

MAX_COMMANDS = 1 << 16
"""Commands of one entry: an ordinal fits into 16 bits, which makes (index, ordinal) a u64."""

COMPARE = b"compare states"
"""Payload of a no-op after which all replicas digest their whole states."""
COMPARE_PARTS = b"compare parts of states"
"""The same, with a digest of each part, to find out in what the states differ."""

NEW_HISTORY = b"new history"
"""The payload of the no-op with which a log begins that replaces another log."""

_HEAD = struct.Struct("<QQQBQ")


class EntryKind(IntEnum):
    """What an entry is for."""

    NO_OP = 1
    """Opens a leader's term, so that something of its own term can commit (paper 5.4.2). With `COMPARE` or
    `COMPARE_PARTS` as its payload it marks where replicas compare their states, and with `NEW_HISTORY` the entry
    `Membership.new_history_at`. Earlier releases ignore the payload."""
    COMMANDS = 2
    MEMBERSHIP = 3
    TRUNCATION_MARK = 4
    """Reserved for a mark where the log was cut. No release writes one yet; applying it changes nothing."""


class Command(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One call of a state machine, as the client made it. Its identity is (index of its entry, ordinal in it).

    `body` is encoded once, by the client: the same bytes go into the log, over the wire and into `apply`.
    """

    client_id: int
    """The session's id (u64); 0: no session, so nothing filters a duplicate."""
    sequence: int
    """Number within the session, from 1."""
    answered_below: int
    """The client has the answers of all its sequences below this one; they may be forgotten."""
    machine: int
    """Which machine of the group runs it: 0 is the session table itself, 1 the user's machine (u32)."""
    machine_version: int
    """The command version of the machine's class that the client has (u32)."""
    body: bytes


class CommandId(msgspec.Struct, frozen=True, array_like=True):
    """Which command: that of this ordinal, from 0, in this very entry."""

    entry: EntryId
    ordinal: int

    def __str__(self) -> str:
        return f"{self.entry.index}.{self.ordinal}"


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One record of the log.

    Invariants: `index >= 1`; `log_time` never decreases along a log; `checksum` covers every other field, is made
    once by the leader that created the entry and verified before each acknowledgement.
    """

    group: GroupId
    index: Index
    term: Term
    kind: EntryKind
    log_time: Micros
    """The time `apply` knows: wall-clock microseconds, never before the previous entry's."""
    checksum: int
    """xxh3-64 of the other fields."""
    payload: bytes
    """For `COMMANDS` the encoded commands, for `MEMBERSHIP` an encoded membership; see `NO_OP`; else empty."""

    @property
    def id(self) -> EntryId:
        """Its position."""
        return EntryId(self.term, self.index)

    @property
    def size(self) -> int:
        """Bytes it is charged with in every limit: the payload and 64 for the rest."""
        return len(self.payload) + 64

    def intact(self) -> bool:
        """Whether the checksum fits the fields."""
        return self.checksum == _checksum(
            self.group, self.index, self.term, self.kind, self.log_time, self.payload
        )


def seal(*, group: GroupId, at: EntryId, kind: EntryKind, log_time: Micros, payload: bytes = b"") -> Entry:
    """Make an entry with its checksum. Only a leader creates entries, and only of its own term."""
    checksum = _checksum(group, at.index, at.term, kind, log_time, payload)
    return Entry(group, at.index, at.term, kind, log_time, checksum, payload)


def _checksum(group: int, index: int, term: int, kind: int, log_time: int, payload: bytes) -> int:
    head = xxhash.xxh3_64_intdigest(_HEAD.pack(group, index, term, kind, log_time))
    return xxhash.xxh3_64_intdigest(payload, head)


_commands_encoder = msgspec.msgpack.Encoder()
_commands_decoder = msgspec.msgpack.Decoder(tuple[Command, ...])


def encode_commands(commands: Sequence[Command]) -> bytes:
    """The payload of a `COMMANDS` entry: a MessagePack array of command arrays."""
    return _commands_encoder.encode(commands)


def decode_commands(payload: bytes) -> tuple[Command, ...]:
    """Read the payload of a `COMMANDS` entry.

    Raises:
        ValueError: the bytes are not a sequence of commands.
    """
    return _commands_decoder.decode(payload)
