"""The state machine of the yardstick: typed commands on a dict, with encoded answers."""

from collections.abc import Callable

import msgspec

from bench.peers.yardstick.wire import encode


class Put(msgspec.Struct, frozen=True, array_like=True, tag="put"):
    """A command that sets a key and returns the new revision."""

    key: str
    value: bytes


class Delete(msgspec.Struct, frozen=True, array_like=True, tag="delete"):
    """A command that deletes a key and returns the new revision, or 0 if the key did not exist."""

    key: str


class YardstickStore:
    """A deterministic key-value store whose revision is the number of applied commands."""

    def __init__(self) -> None:
        self.applied = 0
        self._values: dict[str, bytes] = {}
        self._run: dict[type, Callable[..., int]] = {Put: self._put, Delete: self._delete}
        self._decode = msgspec.msgpack.Decoder(Put | Delete).decode

    def apply(self, body: bytes) -> bytes:
        """Decode and run one command, and return its encoded result."""
        command = self._decode(body)
        self.applied += 1
        return encode(self._run[type(command)](*msgspec.structs.astuple(command)))

    def _put(self, key: str, value: bytes) -> int:
        self._values[key] = value
        return self.applied

    def _delete(self, key: str) -> int:
        return 0 if self._values.pop(key, None) is None else self.applied
