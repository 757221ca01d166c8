"""The parameters of the store's commands as Python callers see them: values may be text, and TTLs `timedelta`s."""

from collections.abc import Sequence
from datetime import timedelta
from typing import TypeAlias

from msgspec.structs import replace

from statemachines.conversions import as_bytes
from statemachines.kv.values import Condition, HistoryLimits, IfValue, Operation, Put

_Arguments: TypeAlias = tuple[object, ...]


def put(key: str, value: bytes | str) -> _Arguments:
    return key, value.encode() if isinstance(value, str) else value


def put_with_ttl(
    key: str, value: bytes | str, ttl: timedelta | str, if_version: int | None = None
) -> _Arguments:
    return key, as_bytes(value), ttl, if_version


def set_ttl(key: str, ttl: timedelta | str | None) -> _Arguments:
    return key, ttl


def compare_and_set(key: str, expected: bytes | str | None, value: bytes | str | None) -> _Arguments:
    return key, as_bytes(expected), as_bytes(value)


def set_if_version(key: str, version: int, value: bytes | str | None) -> _Arguments:
    return key, version, as_bytes(value)


def txn(
    conditions: Sequence[Condition] = (), then: Sequence[Operation] = (), otherwise: Sequence[Operation] = ()
) -> _Arguments:
    return _converted(conditions), _converted(then), _converted(otherwise)


def put_many(puts: Sequence[Put]) -> _Arguments:
    return (_converted(puts),)


def grant_lease(ttl: timedelta | str) -> _Arguments:
    return (ttl,)


def keep_history(limits: HistoryLimits | None) -> _Arguments:
    return (limits,)


def _converted(parts: object) -> object:
    """Convert the values of conditions or operations. What is no list is left for the encoder to reject."""
    if not isinstance(parts, list | tuple):
        return parts
    converted = list(parts)
    for position, part in enumerate(converted):
        if isinstance(part, Put):
            if type(part.value) is not bytes:
                converted[position] = replace(part, value=as_bytes(part.value))
        elif isinstance(part, IfValue):
            converted[position] = replace(part, value=as_bytes(part.value))
    return converted
