"""`find_moved_key`, which checks that the new version of a sharded class looks for each key where the old one put it.

Both versions route the same calls (`key_routes`): the recorded commands, and calls of every other method with
arguments from those commands or from the state. A call is first translated to the new version's types, as a
caller would do: the key `"007"` becomes `7` if its parameter has become an `int`.
"""

from ast import literal_eval
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol
from uuid import UUID

import msgspec

from raftlog.core.split import ExampleRoute
from raftlog.deploy.comparing.schema import MethodSchema, Schema, TypeSchema, schema_of
from raftlog.machine.masking import masked_arguments
from raftlog.machine.routing.key_routes import ANY_SHARDS, Route, route_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import split_call

_MAX_CALLS = 400
"""The max number of calls that are made up for one method from recorded arguments, and again from the state."""
_SEQUENCES = "list", "vartuple"
_UUID = UUID("6ba7b810-9dad-11d1-80b4-00c04fd430c8")
_TEXTS = "ada", "42", "Ada Lovelace", "acme/eu:Ada-1_b.c", " ada@Example.com ", "007", _UUID.hex, str(_UUID)
_EXAMPLES: dict[str, Sequence[Any]] = {
    "str": _TEXTS,
    "bytes": [text.encode() for text in _TEXTS],
    "int": (7, 42, 0, 1001, -3, 123_456_789_012),
    "uuid": (str(_UUID), str(UUID(int=_UUID.int >> 1))),
    "bool": (False, True),
    "float": (1.5,),
}
"""The values of parameters for which no real values are known, by the kind of their type."""


class KeySamples(msgspec.Struct):
    """What is known about the keys of a sharded state machine."""

    shards: int = ANY_SHARDS
    commands: dict[bytes, set[int]] = {}
    """The recorded commands, each with the shards in which it is known to have run."""
    stored: list[Any] = []
    """Keys from the state, which stand in for the commands that were compacted."""


class Router(Protocol):
    """One version of the class, in this process or in another process."""

    def schema(self) -> Schema:
        """Return the schema of the class."""
        ...

    def routes(self, bodies: list[bytes]) -> list[Route]:
        """Return where the class sends each encoded call."""
        ...


class _Probe(NamedTuple):
    """A call of the old version, and the method that takes its place in the new version."""

    old: MethodSchema
    new: MethodSchema
    arguments: Sequence[Any]
    recorded: bytes = b""
    """The recorded command; empty if the call is made up."""


def find_moved_key(old: Router, new: Router, samples: KeySamples) -> str:
    """Describe a call that the new version would send away from its data, or return "" if there is none.

    Without any samples, example keys are compared. A change then passes only if it is harmless whatever the keys are.
    """
    probes = list(_probes(old.schema(), new.schema(), samples))
    before = old.routes([probe.recorded or _encode(probe.old, probe.arguments) for probe in probes])
    after = new.routes([_encode(probe.new, _translate_arguments(probe)) for probe in probes])
    compared = [
        (probe, was, now)
        for probe, was, now in zip(probes, before, after, strict=True)
        if not (was.is_unreadable or was.is_exempt or now.is_exempt)
    ]
    # A made-up call may have the key of another method. That the new version cannot read it proves nothing.
    readable = {probe.new.name for probe, _, now in compared if not now.is_unreadable}
    for probe, was, now in compared:
        if now.is_unreadable:
            has_moved = bool(was.keys) and (bool(probe.recorded) or probe.new.name not in readable)
        else:
            has_moved = _has_moved(was, now, samples.commands.get(probe.recorded, set()), samples.shards)
        if has_moved:
            return _describe(new.schema().name, probe, was, now, samples)
    return ""


def example_routes(machine: type[StateMachine]) -> tuple[ExampleRoute, ...]:
    """Return the keys of example calls of each method whose `shard_by` is a function, for a split to record."""
    calls = (
        _encode(method, arguments)
        for method in schema_of(machine).calls.values()
        if method.key_paths is not None and not method.key_paths
        for arguments in _Values(()).calls_of(method)
    )
    routes = {call: route_of(machine, call) for call in calls}
    return tuple(
        ExampleRoute(call, tuple(sorted(route.keys))) for call, route in routes.items() if route.keys
    )


def _has_moved(was: Route, now: Route, ran_in: set[int], shards: int) -> bool:
    """Return whether a call has other keys now. Keys that share a shard only by luck still count as different."""
    goes_to = {key % shards for key in now.keys}
    if not was.keys:  # its callers chose the shards
        return bool(ran_in) and not goes_to <= ran_in
    if now.keys.keys() > was.keys.keys():
        return goes_to != {key % shards for key in was.keys}
    return not (now.keys and now.keys.keys() <= was.keys.keys())


def _describe(machine: str, probe: _Probe, was: Route, now: Route, samples: KeySamples) -> str:
    def keys_text(route: Route) -> str:
        return f"the key {' and '.join(route.keys.values())}" if route.keys else "no key"

    shown = masked_arguments(probe.arguments, probe.old.secrets + probe.new.secrets)
    arguments = f"{', '.join(map(repr, shown)):.120}"
    source = "the recorded command" if probe.recorded else "the call"
    successor = "" if probe.old.name == probe.new.name else f"as {probe.new.name} "
    change = "has a key that the new class cannot read" if now.is_unreadable else f"has {keys_text(now)}"
    is_example = not (samples.commands or samples.stored)
    return (
        f"{source} {machine}.{probe.old.name}({arguments}) had {keys_text(was)}, and {successor}now {change}, so "
        "calls would miss the data in its shard"
        f"{' (this call is an example, because no real keys are known here)' if is_example else ''}. "
        "Keep the key's type and its shard_by, or add a new state machine and copy the data"
    )


def _encode(method: MethodSchema, arguments: Iterable[Any]) -> bytes:
    return msgspec.msgpack.encode([method.name, *arguments])


# Choosing the calls


def _probes(old: Schema, new: Schema, samples: KeySamples) -> Iterator[_Probe]:
    """Yield the recorded commands, and then made-up calls of each method that has a key."""
    successors = {name: _successors(method, old, new) for name, method in old.calls.items()}
    values = _Values(samples.stored)
    for body in samples.commands:
        try:
            name, *arguments = split_call(body)
            method = old.calls[name]
        except ValueError, RecursionError, KeyError, TypeError:  # no call of the old version
            continue
        values.add(method, arguments)
        yield from (_Probe(method, successor, arguments, body) for successor in successors[name])
    for name, method in old.calls.items():
        if name == method.name and method.key_paths is not None:
            for arguments in (*values.calls_of(method), *values.calls_with_stored_keys(method)):
                yield from (_Probe(method, successor, arguments) for successor in successors[name])


def _successors(method: MethodSchema, old: Schema, new: Schema) -> list[MethodSchema]:
    """Return a method's new version or, if the method is gone, the added methods whose key has the same name."""
    if method.name in new.calls:
        return [new.calls[method.name]]
    return [
        added
        for name, added in new.calls.items()
        if name not in old.calls and method.key_paths and added.key_paths == method.key_paths
    ]


class _Values:
    """The values in recorded commands and the keys in the state, from which calls are made up."""

    def __init__(self, stored: Sequence[Any]) -> None:
        self._stored = _spread(stored)
        self._named: defaultdict[tuple[str, str], dict[Any, None]] = defaultdict(dict)
        """The distinct values of parameters and fields, by name and type."""
        self._keys: defaultdict[str, dict[Any, None]] = defaultdict(dict)
        """The distinct values that `shard_by` names, by type."""
        self._all: defaultdict[str, dict[Any, None]] = defaultdict(dict)

    def add(self, method: MethodSchema, arguments: Sequence[Any]) -> None:
        """Collect the scalars in the arguments of a recorded command."""
        key_names = {path.rpartition(".")[2] for path in method.key_paths or ()}
        for (parameter, declared), argument in zip(method.parameters, arguments, strict=False):
            for name, kind, value in _scalars(parameter, declared, argument):
                self._named[name, kind][value] = self._all[kind][value] = None
                if name in key_names:
                    self._keys[kind][value] = None

    def calls_of(self, method: MethodSchema) -> list[list[Any]]:
        """Return argument lists with the values seen under the same name, or else with the same type."""
        columns = [self._column(name, kind) for name, kind in method.parameters]
        # Each parameter starts elsewhere in its values, so that a key which moves to another parameter shows.
        return [
            [column[(row + at) % len(column)] for at, column in enumerate(columns)]
            for row in range(max(map(len, columns), default=0))
        ]

    def calls_with_stored_keys(self, method: MethodSchema) -> list[list[Any]]:
        """Return an argument list for each key from the state, with the key wherever its type fits."""
        return [
            [self._column(name, kind, key)[0] for name, kind in method.parameters] for key in self._stored
        ]

    def _column(self, name: str, kind: TypeSchema, key: Any = None) -> Sequence[Any]:
        """Return at least one encoded value for a parameter or field."""
        if kind.kind == "object":
            columns = {part: self._column(part, inner, key) for part, inner in kind.parts.items()}
            rows = range(max(map(len, columns.values()), default=1))
            objects = [{part: column[row % len(column)] for part, column in columns.items()} for row in rows]
            return [list(fields.values()) for fields in objects] if kind.by_position else objects
        if kind.kind in _SEQUENCES:
            return [[item] for item in self._column(name, kind.parts["0"], key)]
        if kind.kind == "union":
            return self._column(name, next(part for part in kind.parts.values() if part.kind != "none"), key)
        examples = _EXAMPLES.get(kind.kind) or [*map(literal_eval, kind.members)] or [None]
        if key is not None and type(key) is type(examples[0]):
            return [key]
        label = kind.kind + kind.name
        values = (
            self._named.get((name, label))
            or self._keys.get(label)
            or [stored for stored in self._stored if type(stored) is type(examples[0])]
            or self._all.get(label)
            or examples
        )
        return _spread(list(values)) if key is None else [next(iter(values))]


def _spread(values: Sequence[Any]) -> Sequence[Any]:
    return values[:: len(values) // _MAX_CALLS + 1]


def _scalars(name: str, kind: TypeSchema, value: Any) -> Iterator[tuple[str, str, Any]]:
    """Yield the name, the type and the value of everything in an encoded value that could be a key."""
    if kind.kind == "object":
        for part, inner in _fields(value, kind).items():
            yield from _scalars(part, kind.parts[part], inner)
    elif kind.kind in _SEQUENCES and isinstance(value, list):
        for item in value:
            yield from _scalars(name, kind.parts["0"], item)
    elif kind.kind == "union":
        for alternative in kind.parts.values():
            yield from _scalars(name, alternative, value)
    elif isinstance(value, str | bytes | int):
        yield name, kind.kind + kind.name, value


def _fields(value: Any, kind: TypeSchema) -> dict[str, Any]:
    """Return the declared fields of an encoded object, by name."""
    if isinstance(value, list):  # a tag precedes the fields
        return dict(zip(kind.parts, value[max(0, len(value) - len(kind.parts)) :], strict=False))
    return {name: value[name] for name in kind.parts if name in value} if isinstance(value, dict) else {}


# Translating a call to the new version


def _translate_arguments(probe: _Probe) -> list[Any]:
    """Return the arguments for the new method. Parameters are matched by name, and renamed ones by position."""
    given = {
        name: (value, kind)
        for (name, kind), value in zip(probe.old.parameters, probe.arguments, strict=False)
    }
    old_names, kept = list(given), {name for name, _ in probe.new.parameters}
    arguments = []
    for at, (name, kind) in enumerate(probe.new.parameters):
        is_renamed = name not in given and at < len(old_names) and old_names[at] not in kept
        if (source := given.get(old_names[at] if is_renamed else name)) is not None:
            arguments.append(_translate(*source, kind))
        elif at < probe.new.required:
            arguments.append(None)
        else:
            break
    return arguments


def _translate(value: Any, old: TypeSchema, new: TypeSchema) -> Any:
    """Return an encoded value as a caller would pass it to the new type, or unchanged if there is no obvious way."""
    if old == new:
        return value
    if old.kind == new.kind == "object":
        fields = _fields(value, old)
        fields |= {
            name: _translate(inner, old.parts[name], new.parts[name])
            for name, inner in fields.items()
            if name in new.parts
        }
        if isinstance(value, list):
            return [*value[: len(value) - len(fields)], *fields.values()]
        return value | fields if isinstance(value, dict) else value
    if old.kind in _SEQUENCES and new.kind in _SEQUENCES and isinstance(value, list):
        return [_translate(item, old.parts["0"], new.parts["0"]) for item in value]
    if new.kind == "enum":  # a member keeps its meaning with its name
        by_name = {name: text for text, name in new.members.items()}
        text = by_name.get(old.members.get(repr(value), ""))
        return value if text is None else literal_eval(text)
    if isinstance(value, str | bytes | int):
        with suppress(ValueError):
            text = value.decode() if isinstance(value, bytes) else str(value)
            match new.kind:
                case "str":
                    return text
                case "bytes":
                    return value if isinstance(value, bytes) else text.encode()
                case "int" if abs(number := int(text)) < 1 << 63:
                    return number
                case "uuid":
                    return str(UUID(text))
                case _:
                    pass
    return value
