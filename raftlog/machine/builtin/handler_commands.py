"""`HandlerCommands`, which deduplicates the commands of an event handler that is retried under another release.

The idempotency key of such a command hashes the encoded call. A release that adds, removes or converts an argument, or
renames the command, changes that encoding. So the table also keeps the calls of each handler's latest event, and the
class in force compares them with a call whose key is new.
"""

import hashlib
import zlib
from collections.abc import Iterator
from typing import Final

import msgspec

from raftlog.core.entry import Command, KeyId
from raftlog.core.versions import LEVEL
from raftlog.machine.method import Call
from raftlog.machine.typed_machine import Machine, method_name_in
from raftlog.machine.values.codec import without_unset_fields
from raftlog.machine.values.serialization import USER_ERRORS

_MAX_BYTES: Final = 16 << 20
"""The limit for the calls of one event. Later calls are kept without their arguments."""
_NUMBER_BITS: Final = 32


class CannotCompare(Exception):
    """An earlier attempt has run the same method with arguments that the class in force cannot read."""


def origin_of(handler: str, event_key: str, call: Call, number: int) -> KeyId:
    """Return the `Command.key_alias` of the `number`-th equal command in one attempt of a handler at an event."""
    handler_id, event_id = (
        int.from_bytes(hashlib.sha256(text.encode()).digest()[:8]) for text in (handler, event_key)
    )
    form = zlib.crc32(call.ids[0].encode(), call.signature_hash)
    return handler_id, event_id, form << _NUMBER_BITS | number


class _Sent(msgspec.Struct, frozen=True, array_like=True):
    form: int
    """A hash of the method's name and signature in the handler's class."""
    name: str
    parameters: tuple[str, ...]
    body: bytes


class _Event(msgspec.Struct, array_like=True):
    id: int
    commands: dict[KeyId, _Sent] = {}
    """The commands that have taken effect, in log order, by their idempotency keys."""
    size: int = 0


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="handled"):
    handler: int
    event: _Event


CHUNK_PREFIX: Final = b"\x93" + msgspec.msgpack.encode("handled")


class HandlerCommands:
    """The commands of each handler's latest event. A handler takes an event only after the previous event is done."""

    def __init__(self) -> None:
        self._events: dict[int, _Event] = {}

    def add(self, key: KeyId, command: Command, machine: Machine) -> None:
        """Keep a command that has taken effect under the idempotency key `key`."""
        if command.key_alias is None or (method := machine.method_in(command.body)) is None:
            return
        handler, event_id, form_and_number = command.key_alias
        if (event := self._events.get(handler)) is None or event.id != event_id:
            event = self._events[handler] = _Event(event_id)
        if key not in event.commands:
            event.size += len(command.body)
            body = command.body if event.size <= _MAX_BYTES else b""
            form, name = form_and_number >> _NUMBER_BITS, method_name_in(command.body)
            event.commands[key] = _Sent(form, name, _parameters_of(method.call), body)

    def find_earlier(self, command: Command, machine: Machine) -> KeyId | None:
        """Return the key under which the command has taken effect with another encoding, or None if it has not.

        Raises:
            CannotCompare: the command may or may not have taken effect.
        """
        if command.key_alias is None or (method := machine.method_in(command.body)) is None:
            return None
        handler, event_id, form_and_number = command.key_alias
        form, number = divmod(form_and_number, 1 << _NUMBER_BITS)
        if (event := self._events.get(handler)) is None or event.id != event_id:
            return None
        call = method.call
        same_method = [(key, sent) for key, sent in event.commands.items() if sent.name in call.ids]
        # Within one release, the keys alone decide.
        if all(sent.form == form for _, sent in same_method):
            return None
        try:
            wanted = _encoded_again(call, command.body)
        except USER_ERRORS:
            return None  # running the command rejects it
        try:
            equal = [
                (key, sent)
                for key, sent in same_method
                if _encoded_again(call, _without_removed(sent, _parameters_of(call))) == wanted
            ]
        except USER_ERRORS:
            raise CannotCompare from None
        return next((key for key, sent in equal[number - 1 : number] if sent.form != form), None)

    def forget(self, key: KeyId) -> None:
        """Drop a command whose idempotency key has expired."""
        for handler, event in list(self._events.items()):
            if event.commands.pop(key, None) is not None and not event.commands:
                del self._events[handler]

    def chunks(self) -> Iterator[bytes]:
        """Serialize the table for a snapshot."""
        return (msgspec.msgpack.encode(_Chunk(*item)) for item in sorted(self._events.items()))

    def restore(self, chunk: bytes) -> None:
        """Add one chunk of a snapshot."""
        decoded = msgspec.msgpack.decode(chunk, type=_Chunk)
        self._events[decoded.handler] = decoded.event


def _parameters_of(call: Call) -> tuple[str, ...]:
    return tuple(part.name for part in call.layout.parts)


def _without_removed(sent: _Sent, parameters: tuple[str, ...]) -> bytes:
    """Return a kept call without the parameters that a release has removed, unless it has also added one."""
    if not set(parameters) < set(sent.parameters):
        return sent.body
    name, *arguments = msgspec.msgpack.decode(sent.body, type=list[msgspec.Raw])
    kept = (value for each, value in zip(sent.parameters, arguments, strict=False) if each in parameters)
    return msgspec.msgpack.encode([name, *kept])


def _encoded_again(call: Call, body: bytes) -> bytes:
    """Return a call as the class in force encodes it, without the defaults that models have generated."""
    arguments = msgspec.structs.astuple(call.decode_any_name(body))
    return without_unset_fields(call.encode_at(LEVEL, arguments))
