"""Log entries, the commands inside them, and their checksums.

The leader's core creates entries, storage writes them, the transport carries them, and state machines apply their
commands.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import ClassVar, TypeAlias

import msgspec
import xxhash

from raftlog.core.ids import EntryId, GroupId, Index, Micros, Term

MAX_COMMANDS = 1 << 16
"""The max number of commands in one entry. An ordinal fits into 16 bits, so (index, ordinal) fits into a u64."""

OWN_NODE = 1
"""The `Command.caller` of the clients inside a node, such as the one that passes on all HTTP requests."""
HANDLER = 2
"""The `Command.caller` of the handlers of events."""

COMPARE = b"compare states"
"""The payload of a no-op that tells all replicas to digest their whole states."""
COMPARE_PARTS = b"compare parts of states"
"""The payload of a no-op that tells all replicas to digest each part of their states, to locate a divergence."""

NEW_HISTORY = b"new history"
"""The payload of the first no-op of a log that replaces another log, for example after a restore."""

KeyId: TypeAlias = tuple[int, int, int]
"""The id of an idempotency key: its caller, and the two halves of its hash."""

_HEAD = struct.Struct("<QQQBQ")


class EntryKind(IntEnum):
    """The type of a log entry, which determines the meaning of its payload."""

    NO_OP = 1
    """An entry without commands. A leader begins its term with a no-op, to commit earlier entries (paper 5.4.2).

    The payload may be a marker: `COMPARE`, `COMPARE_PARTS`, or `NEW_HISTORY` at `Membership.new_history_at`. It may
    also be about code (`raftlog.core.deployment`).
    """
    COMMANDS = 2
    MEMBERSHIP = 3
    TRUNCATION_MARK = 4
    """Reserved to mark where the log was truncated. No release writes this kind, and applying it does nothing."""


class Command(msgspec.Struct, frozen=True, array_like=True, gc=False, forbid_unknown_fields=True):
    """One client request to a state machine, as stored in a log entry.

    The client encodes `body` once: the same bytes go over the wire, into the log and into `apply`.
    """

    client_id: int
    """The id (u64) of the client's session. 0 means no session, so retries are not deduplicated.

    With the top bit set, this field and the next two carry an idempotency key (`raftlog.machine.builtin.idempotency`).
    """
    sequence: int
    """The command's number within its session, starting at 1."""
    answered_below: int
    """The client has received the results of all lower sequence numbers, so the session table may drop them."""
    machine: int
    """The state machine (u32) that runs the command: 0 for the session table, 1 for the user's state machine."""
    machine_version: int
    """The command version (u32) of the client's copy of the state machine class."""
    body: bytes

    caller: ClassVar[int] = 0
    """The sender's identity. It is 0, and not stored, unless the command is an `AuthenticatedCommand`."""
    by_admin: ClassVar[bool] = False
    key_alias: ClassVar[KeyId | None] = None


class AuthenticatedCommand(Command, frozen=True, forbid_unknown_fields=False):
    """A command to which the receiving node has added who sent it, so that sessions can belong to their callers."""

    caller: int = 0  # type: ignore[misc]
    """A hash of the sender's credentials; 0 if the receiving node has no access list."""
    by_admin: bool = False  # type: ignore[misc]
    """Whether the sender is an administrator, who may use any session."""
    key_alias: KeyId | None = None  # type: ignore[misc]
    """The id that the command's idempotency key would have if its caller had not used HTTP, or the origin of a
    handler's command. Only nodes set this."""

    @classmethod
    def of(cls, command: Command, caller: int, by_admin: bool) -> AuthenticatedCommand:
        """Return `command` with this sender, in place of any sender that the client has claimed."""
        return cls(
            command.client_id,
            command.sequence,
            command.answered_below,
            command.machine,
            command.machine_version,
            command.body,
            caller,
            by_admin,
            command.key_alias if caller == OWN_NODE else None,
        )


class CommandId(msgspec.Struct, frozen=True, array_like=True):
    """The position of a command in the log: its entry, and its zero-based ordinal within that entry."""

    entry: EntryId
    ordinal: int

    def __str__(self) -> str:
        return f"{self.entry.index}.{self.ordinal}"


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One record of the log.

    Invariants:

    - `index >= 1`;
    - `log_time` never decreases along a log;
    - `checksum` covers every other field. The leader that creates the entry computes it once, and followers verify
      it before they acknowledge.
    """

    group: GroupId
    index: Index
    term: Term
    kind: EntryKind
    log_time: Micros
    """The time that state machines see, in microseconds since the Unix epoch."""
    checksum: int
    """The xxh3-64 hash of the other fields."""
    payload: bytes
    """Encoded commands, an encoded membership, or a no-op's marker, depending on `kind`."""

    @property
    def id(self) -> EntryId:
        return EntryId(self.term, self.index)

    @property
    def size(self) -> int:
        """The bytes that the entry counts as in all size limits: its payload plus 64."""
        return len(self.payload) + 64

    @property
    def begins_history(self) -> bool:
        """Whether this is the first entry of a log that replaces another log."""
        return self.kind is EntryKind.NO_OP and self.payload.startswith(NEW_HISTORY)

    def intact(self) -> bool:
        """Return whether the entry's checksum matches its other fields."""
        return self.checksum == _checksum(
            self.group, self.index, self.term, self.kind, self.log_time, self.payload
        )


def create_entry(
    *, group: GroupId, at: EntryId, kind: EntryKind, log_time: Micros, payload: bytes = b""
) -> Entry:
    """Create an entry and compute its checksum. Only a leader creates entries, and only in its own term."""
    checksum = _checksum(group, at.index, at.term, kind, log_time, payload)
    return Entry(group, at.index, at.term, kind, log_time, checksum, payload)


def _checksum(group: int, index: int, term: int, kind: int, log_time: int, payload: bytes) -> int:
    head = xxhash.xxh3_64_intdigest(_HEAD.pack(group, index, term, kind, log_time))
    return xxhash.xxh3_64_intdigest(payload, head)


_commands_encoder = msgspec.msgpack.Encoder()
_commands_decoder = msgspec.msgpack.Decoder(tuple[Command, ...])
_authenticated_decoder = msgspec.msgpack.Decoder(tuple[AuthenticatedCommand, ...])


def encode_commands(commands: Sequence[Command]) -> bytes:
    """Encode commands as the payload of a `COMMANDS` entry: a MessagePack array of arrays."""
    return _commands_encoder.encode(commands)


def decode_commands(payload: bytes) -> tuple[Command, ...]:
    """Decode the payload of a `COMMANDS` entry.

    Raises:
        ValueError: the payload is not an encoded sequence of commands.
    """
    try:
        return _commands_decoder.decode(payload)
    except msgspec.ValidationError:  # a command has further fields
        return _authenticated_decoder.decode(payload)
