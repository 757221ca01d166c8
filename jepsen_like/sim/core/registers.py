"""The state machine of the core tier: named registers with client sessions, and a digest of all applied entries."""

import struct
from dataclasses import dataclass, field

import msgspec
import xxhash

from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import Index

_DIGEST = struct.Struct("<QQQ")


class Command(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A write of `value` to the register `key`. With `compares`, a compare-and-swap against `expected`.

    A client has one command in flight at a time, so its session is just its last sequence number and result.
    """

    client: int
    sequence: int
    key: str
    value: str
    compares: bool
    expected: str | None
    padding: bytes


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Command)


def encode(command: Command) -> bytes:
    """Serialize a command as the payload of a log entry."""
    return _encoder.encode(command)


def decode(payload: bytes) -> Command:
    """Parse a command from the payload of a log entry."""
    return _decoder.decode(payload)


@dataclass(frozen=True, slots=True)
class Effect:
    """The result of applying one command."""

    command: Command
    executed: bool
    """False for a duplicate command, whose result comes from the session."""
    was_set: bool
    """Whether the register was set. A duplicate command gets the original result."""


@dataclass(slots=True)
class Registers:
    """A deterministic state machine of named registers that filters duplicate commands.

    Invariants: equal logs give equal states and digests; `sessions` holds each client's last sequence number and
    result.
    """

    applied: Index = 0
    digest: int = 0
    values: dict[str, str] = field(default_factory=dict)
    sessions: dict[int, tuple[int, bool]] = field(default_factory=dict)

    def copy(self) -> Registers:
        return Registers(self.applied, self.digest, dict(self.values), dict(self.sessions))

    def apply(self, entry: Entry) -> Effect | None:
        """Apply the next entry and return its effect, or None if the entry carries no command."""
        assert entry.index == self.applied + 1, f"applies {entry.id} after {self.applied}"
        self.applied = entry.index
        effect = self._run(decode(entry.payload)) if entry.kind is EntryKind.COMMANDS else None
        result = 0 if effect is None else 1 + 2 * effect.executed + effect.was_set
        self.digest = xxhash.xxh3_64_intdigest(_DIGEST.pack(self.digest, entry.checksum, result))
        return effect

    def _run(self, command: Command) -> Effect:
        sequence, answer = self.sessions.get(command.client, (0, False))
        if command.sequence <= sequence:
            return Effect(command, False, answer)
        sets = not command.compares or self.values.get(command.key) == command.expected
        if sets:
            self.values[command.key] = command.value
        self.sessions[command.client] = command.sequence, sets
        return Effect(command, True, sets)
