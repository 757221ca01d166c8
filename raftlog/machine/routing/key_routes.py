"""Finds where one version of a class sends calls, and which keys its state holds. Upgrades and splits use both."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Reversible
from contextlib import suppress
from enum import Enum
from itertools import islice
from types import SimpleNamespace
from typing import Any
from uuid import UUID

import msgspec
from msgspec import inspect as types

from raftlog.core.split import Split
from raftlog.machine.method import Call
from raftlog.machine.routing.sharding import MalformedCall, call_in
from raftlog.machine.shard_key import NotShardable, shard_of_key
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import USER_ERRORS, split_call
from raftlog.machine.values.type_tree import has_renamed_keys

ANY_SHARDS = 1 << 64
"""A number of shards at which the shard of a key is its whole hash, so that no two keys share a shard by luck."""
_MAX_STATE_KEYS = 200
"""The number of keys that are taken from each end of a dict."""
_MAX_DEPTH = 3


class Route(msgspec.Struct, frozen=True, array_like=True):
    """Where a class sends one call."""

    keys: dict[int, str] = {}
    """The text of each key of the call, by its hash; empty if the call has no key."""
    is_unreadable: bool = False
    """Whether the key cannot be computed from the call's arguments."""
    is_exempt: bool = False
    """Whether the call cannot miss data: it runs in all shards, or the class rejects it on purpose."""


def route_of(machine: type[StateMachine], body: bytes) -> Route:
    """Return where a class sends an encoded call. Only the arguments that the key depends on need to be valid."""
    try:
        call = call_in(machine, body)
    except MalformedCall:
        return Route(is_exempt=True)
    try:
        keys = () if call.shard_rule is None else call.shard_rule.keys_of(_arguments(call, body))
        texts = {shard_of_key(key, ANY_SHARDS): f"{key!r:.100}" for key in keys}
    except NotShardable:
        return Route(is_exempt=True)
    except USER_ERRORS:
        return Route(is_unreadable=True)
    return Route(texts, is_exempt=not texts and call.merge is not None)


def why_routes_differ(machine: type[StateMachine], split: Split) -> str:
    """Describe an example call that a class sends elsewhere than the class that began a split, or return ""."""
    for example in split.example_routes:
        route = route_of(machine, example.call)
        # One common key is enough, because a call runs only if all its keys are in one shard.
        if not (route.is_exempt or route.is_unreadable) and route.keys.keys().isdisjoint(example.keys):
            name, *arguments = split_call(example.call)
            return (
                f"the example call {machine.name}.{name}({', '.join(map(repr, arguments)):.120}) has another shard "
                "key than in the class that began the split"
            )
    return ""


def _arguments(call: Call, body: bytes) -> Any:
    with suppress(*USER_ERRORS):
        return call.decode_any_name(body)
    return _valid_fields(split_call(body)[1:], call.parameters)


def _valid_fields(value: Any, fields: tuple[types.Field, ...]) -> SimpleNamespace:
    """Decode an object without the fields that do not fit their types."""
    names = (field.encode_name for field in fields)
    given = value if isinstance(value, dict) else dict(zip(names, value, strict=False))
    valid = SimpleNamespace()
    for field in fields:
        with suppress(*USER_ERRORS):
            if field.encode_name in given:
                setattr(valid, field.name, _decode(given[field.encode_name], field.type))
            elif field.default is not msgspec.NODEFAULT:
                setattr(valid, field.name, field.default)
    return valid


def _decode(value: Any, kind: types.Type) -> Any:
    """Decode an untyped value as far as keys need that, ignoring constraints. Raise if the value does not fit."""
    match kind:
        case types.Metadata():
            return _decode(value, kind.type)
        case types.UnionType():
            for alternative in kind.types:
                with suppress(*USER_ERRORS):
                    return _decode(value, alternative)
            raise ValueError(f"{value!r} fits no type of the union")
        case types.StructType() | types.DataclassType() | types.NamedTupleType():
            with suppress(*USER_ERRORS):
                if not has_renamed_keys(kind):
                    return msgspec.convert(value, kind.cls)
            return _valid_fields(value, kind.fields)
        case types.CollectionType():
            return [_decode(item, kind.item_type) for item in value]
        case types.EnumType():
            return msgspec.convert(value, kind.cls)
        case _:
            scalar = _SCALARS.get(type(kind))
            return value if scalar is None else msgspec.convert(value, scalar)


_SCALARS: dict[type, Any] = {
    types.StrType: str,
    types.BytesType: bytes,
    types.IntType: int,
    types.UUIDType: UUID,
    types.NoneType: None,
}


def keys_in_state(machine: StateMachine, shard: int, shards: int) -> list[Any]:
    """Return a sample of the shard keys in a shard's state, as they appear in encoded calls.

    The dicts at one place in the state count as indexed by shard key if all their keys belong to this shard.
    """
    places: defaultdict[str, list[Any]] = defaultdict(list)
    for name in machine._attributes.names if isinstance(machine, Machine) else ():
        for place, key in _dict_keys(getattr(machine, name, None), name, _MAX_DEPTH):
            places[place].append(key)
    found: list[Any] = []
    for keys in places.values():
        with suppress(TypeError, ValueError):  # these are no shard keys
            if all(shard_of_key(key, shards) == shard for key in keys):
                found += (_as_sent(key) for key in keys[: 2 * _MAX_STATE_KEYS])
    return list(dict.fromkeys(found))


def _dict_keys(value: object, place: str, depth: int) -> Iterator[tuple[str, Any]]:
    """Yield the keys of the dicts in a value, each with a name for its place. A tuple is several keys."""
    if not depth or not isinstance(value, Mapping):
        return
    first = islice(value, _MAX_STATE_KEYS)
    last = last_of(value.keys(), min(_MAX_STATE_KEYS, max(0, len(value) - _MAX_STATE_KEYS)))
    for key in (*first, *last):
        for at, part in enumerate(key if isinstance(key, tuple) else (key,)):
            yield f"{place}/{at}", part
        yield from islice(_dict_keys(value[key], f"{place}[]", depth - 1), _MAX_STATE_KEYS)


def last_of[T](items: Collection[T], count: int) -> list[T]:
    """Return the last items of a collection, without reading all rows if it belongs to a table."""
    if isinstance(items, Reversible):
        return list(islice(reversed(items), count))[::-1]
    return list(islice(items, len(items) - count, None))


def _as_sent(key: Any) -> Any:
    if isinstance(key, Enum):
        return key.value
    return str(key) if isinstance(key, UUID) else key
