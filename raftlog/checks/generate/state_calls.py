"""Generates keyed and merged calls whose arguments come from an existing state, so that the calls find data."""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice
from random import Random
from typing import Any, Final

from msgspec import inspect as types
from sortedcontainers import SortedList

from raftlog.checks.generate.values import MAX_CONSTANT, KnownValues, ValueGenerator
from raftlog.machine.method import Call
from raftlog.machine.saving.attributes import attributes_of
from raftlog.machine.shard_key import ShardKey, is_key_type
from raftlog.machine.state_kinds import access_to
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.nodes import classes_of
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.serialization import USER_ERRORS

_ENTRIES_PER_CONTAINER: Final = 40
_VALUES_PER_ENTRY: Final = 8
_MAX_DEPTH: Final = 4
_CALLS_PER_MERGED_QUERY: Final = 3
_CALLS_PER_ENTRY: Final = 3


def calls_for(
    machine: Machine, calls: Sequence[Call], keys: Sequence[ShardKey]
) -> Iterator[tuple[Call, bytes]]:
    """Yield distinct, valid calls of these methods, for a sample of the state's entries and for `keys`.

    The methods take turns, so a caller may stop at any point.
    """
    random = Random(0)
    roots = access_to(machine).sample(_ENTRIES_PER_CONTAINER)
    entries = [list(islice(_scalars(entry), _VALUES_PER_ENTRY)) for root in roots for entry in _sample(root)]
    entries += [[key] for key in keys[-_ENTRIES_PER_CONTAINER:]]
    random.shuffle(entries)
    values, seen = (
        _EntryValues(random, KnownValues(type(machine), object.__new__(type(machine)))),
        set[bytes](),
    )
    for attempt in range(_CALLS_PER_ENTRY):
        for number, entry in enumerate(entries or [[]]):
            for call in calls:
                if call.shard_rule is None and number >= _CALLS_PER_MERGED_QUERY:
                    continue
                body = values.call(call, entry, attempt)
                if body is not None and body not in seen and machine.check(body, query=call.is_query) is None:
                    seen.add(body)
                    yield call, body


class _EntryValues(ValueGenerator):
    """Prefers the values of one entry, which belong together like an order's id and its user."""

    _unused: list[Any]
    _key_names: set[str]
    _skipped: int

    def call(self, call: Call, entry: Sequence[object], attempt: int) -> bytes | None:
        """Return a call with the required arguments and the key, or None if the arguments are rejected."""
        paths = [path.split(".") for path in (call.shard_rule.paths if call.shard_rule else ())]
        self._unused, self._key_names, self._skipped = list(entry), {path[-1] for path in paths}, attempt
        fields = [
            field
            for field in call.parameters
            if field.required or any(field.name == path[0] for path in paths)
        ]
        with suppress(*USER_ERRORS):
            return call.encode_decoded(
                **{field.name: self.generate(field.type, field.name) for field in fields}
            )
        return None

    def generate(self, node: types.Type, name: str = "") -> Any:
        classes = classes_of(node) if is_key_type(node) else ()
        # A large number could be taken for a count, and the query would not end.
        is_identifier = name in self._key_names or name.endswith(("id", "ids"))
        fitting = [
            value
            for value in self._unused
            if type(value) in classes
            and (is_identifier or type(value) is not int or abs(value) <= MAX_CONSTANT)
        ]
        if not fitting:
            return super().generate(node, name)
        self._unused.remove(value := fitting[self._skipped % len(fitting)])
        self._skipped = 0
        return value


def _sample(value: Any, depth: int = 0) -> Iterator[object]:
    """Yield evenly spaced entries of the containers in an object."""
    if isinstance(value, _CONTAINERS):
        yield from islice(_parts(value), 0, None, len(value) // _ENTRIES_PER_CONTAINER + 1)
    elif depth < _MAX_DEPTH and not isinstance(value, ShardKey):
        for part in _parts(value):
            yield from _sample(part, depth + 1)


def _scalars(value: object, depth: int = 0) -> Iterator[object]:
    if isinstance(value, ShardKey):
        yield value
    elif depth < _MAX_DEPTH:
        parts = islice(_parts(value), _VALUES_PER_ENTRY)
        yield from chain.from_iterable(_scalars(part, depth + 1) for part in parts)


_CONTAINERS: Final = (Mapping, list, tuple, deque, set, frozenset, SortedList)


def _parts(value: Any) -> Iterable[object]:
    if isinstance(value, Mapping):
        return value.items()
    if isinstance(value, set | frozenset):
        return in_order(value)
    if isinstance(value, _CONTAINERS):
        return value
    if names := field_names(type(value)):
        return [getattr(value, name, None) for name in names]
    return attributes_of(value).values() if hasattr(value, "__dict__") and not callable(value) else ()
