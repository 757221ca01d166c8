"""`SecretTable`, the built-in table with the values that all replicas share and that no client may know.

Each leader of a user's class writes them to the log before its first command (`raftlog.node.calls.secret_declaration`).
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from raftlog.core.entry import Command, Entry, EntryKind, encode_commands
from raftlog.machine.method import command
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine

SECRETS: Final = 7
"""The number of the table in every group."""


class SecretTable(Machine):
    """Stores the bytes from which commands derive random values, and the hash seed under which commands run.

    Invariants:

    - The table is empty below `LOGS_SECRETS`, so that the snapshots and digests of those levels stay.
    - `secret` is the `Context._secret` of the group's commands.
    """

    name = "raftlog.secrets"
    version = 1

    def __init__(self) -> None:
        self.secret = b""
        self.hash_seed = 0
        """The `PYTHONHASHSEED` of the group's commands, or 0 if the leaders had none."""

    @command
    def declare(self, context: Context, secret: bytes, hash_seed: int) -> None:
        """Replace the secret. Keep an earlier hash seed, because one process must be able to replay the whole log."""
        self.hash_seed = self.hash_seed or hash_seed  # first, for readers in other threads
        self.secret = context._secret = secret

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Reject all calls of clients. The leader's own commands bypass this check."""
        return "only a leader declares secrets"

    def capture(self) -> object:
        return _Chunk(self.secret, self.hash_seed)

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize the captured values as one chunk. An empty table yields no chunk."""
        if view.secret:
            yield msgspec.msgpack.encode(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in map(_decode_chunk, chunks):
            self.secret, self.hash_seed = chunk.secret, chunk.hash_seed


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="secrets"):
    """The table in a snapshot."""

    secret: bytes
    hash_seed: int


def declaration_of(secret: bytes, hash_seed: int) -> Command:
    """Return the command that declares these values. A leader proposes it as an entry of its own."""
    return Command(0, 0, 0, SECRETS, SecretTable.version, SecretTable.declare.call.encode(secret, hash_seed))


_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode
_CHUNK_PREFIX: Final = b"\x93" + msgspec.msgpack.encode("secrets")
"""The prefix of the table's chunk: an array of three that starts with the tag."""
_ENTRY_PREFIX: Final = encode_commands([Command(0, 0, 0, SECRETS, SecretTable.version, b"")])[:-2]
"""The payload of a declaration's entry, up to the body."""


def is_chunk_of_secrets(chunk: bytes) -> bool:
    """Return whether a chunk in a snapshot's first section is that of the table."""
    return chunk.startswith(_CHUNK_PREFIX)


def hash_seed_in(chunk: bytes) -> int:
    """Return the hash seed in a chunk of a snapshot's first section, or 0 if the chunk has none."""
    return _decode_chunk(chunk).hash_seed if is_chunk_of_secrets(chunk) else 0


def has_calls(entry: Entry) -> bool:
    """Return whether an entry has commands other than a declaration of secrets, which even an unused group logs."""
    return entry.kind is EntryKind.COMMANDS and not entry.payload.startswith(_ENTRY_PREFIX)


def without_secrets(command: Command) -> Command:
    """Return a command as views of the log may show it: a declaration loses its arguments."""
    if command.machine != SECRETS:
        return command
    return msgspec.structs.replace(command, body=msgspec.msgpack.encode([SecretTable.declare.name]))
