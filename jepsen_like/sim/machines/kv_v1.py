"""Version 1 of the simulator's key-value store, from which simulated class upgrades start.

`Store` adds two commands to `KeyValue`: `tell` increments a counter, which later classes change, and `stumble` fails
on purpose. Snapshots are split into small shared files, to exercise the reuse of files between snapshots.
"""

import errno
from collections.abc import Iterable, Iterator
from contextvars import ContextVar
from typing import Any, ClassVar, Literal, TypeAlias

import msgspec

from raftlog import Context, SharedFile, command
from raftlog.machine.saving.strategy import part_for
from statemachines.kv import KeyValue

Way: TypeAlias = Literal["value", "by-hand", "file", "recursion", "exit", "memory"]
"""A way for a command to fail identically on all replicas. `memory` stops every replica."""
DIVISION_ERRORS: ContextVar[list[Exception]] = ContextVar("division_errors")
"""The exceptions that upcoming divisions of a state raise on the current host. No command may raise them."""
LOCAL_ERRORS: ContextVar[list[Exception]] = ContextVar("trouble")
"""A stack of errors that upcoming commands raise on the current host only."""
LOCAL_ERROR_TEXT = "no other host has this trouble"
"""The message of an injected error that affects a single replica."""

_SHARED_FILE_BYTES = 300
"""The size in bytes of each file that snapshots share."""


class Tally(msgspec.Struct, frozen=True):
    """The counter's value."""

    count: int


class Store(KeyValue):
    """A key-value store with an additional counter."""

    name = "KeyValue"
    counts: ClassVar[tuple[str, ...]] = ("tally",)
    """The names of the counter attributes that snapshots include."""
    tally: int = 0

    def capture(self) -> object:
        return {name: getattr(self, name) for name in self.counts}, super().capture()

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize the counters by name, so that other classes can ignore unknown counters, and then the keys."""
        counts, rest = view
        yield msgspec.msgpack.encode(counts)
        yield from super().write(rest)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        parts = iter(chunks)
        for name, count in msgspec.msgpack.decode(next(parts), type=dict[str, int]).items():
            if name in self.counts:
                setattr(self, name, count)
        super().restore(parts, version)

    @property
    def dropped_bytes(self) -> int:
        return 0

    def write_shared(self, view: Any) -> Iterator[bytes | SharedFile]:
        """Serialize the state as small shared files, some of which later snapshots reuse."""
        content = msgspec.msgpack.encode(list(self.write(view)))
        for at in range(0, len(content), _SHARED_FILE_BYTES):
            part = content[at : at + _SHARED_FILE_BYTES]
            yield SharedFile(part, len(part))

    def restore_shared(self, chunks: Iterable[bytes | SharedFile], version: int) -> None:
        files = (chunk for chunk in chunks if isinstance(chunk, SharedFile))
        content = b"".join(piece for file in files for piece in file.pieces())
        self.restore(part_for(self.name, msgspec.msgpack.decode(content, type=list[bytes])), version)

    @command
    def tell(self) -> Tally:
        """Increment the counter and return the new value. An injected error can fail this command on one node."""
        raise_local_error()
        self.tally += 1
        return Tally(self.tally)

    @command(shard_by="key")
    def stumble(self, context: Context, key: str, value: bytes, way: Way) -> None:
        """Write a value, then fail in the given way."""
        self._set(context, key, value)
        match way:
            case "value":
                raise ValueError("a command that breaks")
            case "by-hand":
                raise OSError("raised by hand")
            case "file":
                raise FileNotFoundError(errno.ENOENT, "no host has it")
            case "recursion":
                _recurse_forever(0)
            case "exit":
                raise SystemExit("a command is no program")
            case "memory":
                raise MemoryError("no node has so much")


def raise_local_error(injected: ContextVar[list[Exception]] = LOCAL_ERRORS) -> None:
    """Raise the next error that was injected for the current host, if any."""
    if errors := injected.get([]):
        raise errors.pop()


def _recurse_forever(depth: int) -> int:
    return _recurse_forever(depth + 1) + 1
