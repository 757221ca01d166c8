"""Saves the annotated attributes of a `Machine` into a snapshot, and restores them.

Each class has a `ClassState`, unless it overrides `capture`, `write` and `restore`. When a new snapshot is
verified, `RoundTripComparison` finds what the encoding cannot show: changed types, lost time zones and duplicated
objects.
"""

import collections
import dataclasses
import datetime as dt
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, MutableSequence, Sequence
from enum import Enum
from functools import cached_property, partial
from itertools import chain
from operator import attrgetter
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

import msgspec
from msgspec import inspect as shapes

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.errors import union_of
from raftlog.machine.saving import plain_data
from raftlog.machine.tracking.containers import plain_class
from raftlog.machine.tracking.state import SLOT, level_of, tracked_state, untracked
from raftlog.machine.tracking.value_tree import has_named_zone
from raftlog.machine.values.codec import STATE, Mismatch, codec_of, own_decoder, own_encoder
from raftlog.machine.values.conversions import conversion_of
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import OBJECT_TYPES, SET_TYPES, unwrapped
from raftlog.machine.values.object_fields import SCALAR_TYPES, field_names
from raftlog.machine.values.ordered_sets import PLAIN, in_order
from raftlog.machine.values.renames import StoredKeys
from raftlog.machine.values.serialization import (
    MachineRefused,
    contains,
    has_private_fields,
    why_unsupported,
)
from raftlog.machine.values.type_tree import OPAQUE, fits_msgspec, is_native, is_table, type_tree

_STAND_INS: Mapping[Any, Any] = {
    collections.defaultdict: dict, collections.OrderedDict: dict, collections.Counter: dict, collections.deque: list,
}  # fmt: skip
"""The plain container type that a snapshot stores for each special container type."""
_NIL = msgspec.Raw(msgspec.msgpack.encode(None))
_NEW_NONE = msgspec.Raw(msgspec.msgpack.encode({"$none": True}))
_HIDDEN_IN_MODELS = ("__pydantic_extra__", "__pydantic_private__")
_CONTAINERS = (list, tuple, dict, Sequence, Mapping)
MIGRATION_ADVICE = "; if an annotation has changed, write a `migrate` (`raftlog docs class-upgrades`)"


class StoredAttribute:
    """The base of the descriptors that stand for the attributes of an atomic class."""

    _default: object
    """The value in the class body."""


class ClassState:
    """Serializes and restores the annotated attributes of one state machine class.

    A snapshot stores every container as a map or array, and a restore fills the containers that `__init__` created.
    So a `defaultdict` keeps its factory, a `deque` keeps its max length, and a container shared by two attributes
    stays shared.
    """

    by_name = True
    """Whether attributes are stored by name, so that older and newer versions of the class can read the snapshot."""
    table_names: tuple[str, ...] = ()
    """The attributes that are a `Table`, and so may be larger than memory."""
    index_names: tuple[str, ...] = ()
    """The members of the class that are an `Index` of a table. They are not among `names`."""

    def __init__(self, owner: str, hints: Mapping[str, Any], keys: StoredKeys | None = None) -> None:
        """Build the encoders for the attribute types in `hints`. Raises MachineRefused if a type cannot be encoded."""
        self._owner = owner
        self.hints = hints
        self.keys = keys or StoredKeys()
        """Encoded maps of attributes have keys. Views and all other dicts have the attributes' names."""
        saved = self.saved_types = {name: saved_type(hint) for name, hint in hints.items()}
        """What a snapshot holds for each attribute."""
        for name, hint in saved.items():
            if (why := why_unsupported(hint)) is not None:
                raise MachineRefused(f"attribute '{name}' of {owner} {_container_advice(hint) or why}")
        self.names = tuple(saved)
        self.live_names = self.names
        """The attributes whose objects outlive a call."""
        self.is_native = all(map(is_native, saved.values()))
        self._shallow = frozenset(name for name, hint in saved.items() if plain_data.is_shallow(hint))
        self._encoders: dict[str, Callable[[Any], bytes]] = {
            name: plain_data.encode_with_time_zones
            for name, hint in saved.items()
            if contains(hint, shapes.DateTimeType)
        }
        self._encoders |= {
            name: plain_data.encode_whole for name, hint in saved.items() if has_private_fields(hint)
        }
        self._without_zones = {
            name: self._encoders.get(name, msgspec.msgpack.encode)
            for name, hint in saved.items()
            if is_native(hint) and contains(hint, (shapes.DateTimeType, shapes.TimeType))
        }
        """The encoders that keep only the offset of a `ZoneInfo`, as all levels below `COMMANDS_ARE_ATOMIC` do."""
        self._encoders |= {
            name: _keeping_zones(encode, saved[name]) for name, encode in self._without_zones.items()
        }
        self._encoders |= {
            name: encode for name, hint in saved.items() if (encode := own_encoder(hint, STATE))
        }
        self._decoders = {
            name: decode for name, hint in saved.items() if (decode := own_decoder(hint, STATE))
        }
        self._nones = {name: _NEW_NONE for name in self._decoders if _converts_none(saved[name])}
        """How an attribute stores None, which may be a forbidden default, where nil is a value of its former type."""
        self._encoders |= {name: partial(_encode_converted, self._encoders[name]) for name in self._nones}
        native = {name: hint for name, hint in saved.items() if name not in self._decoders}
        self._floats = tuple(name for name, hint in native.items() if _holds_floats_in_objects(hint))
        self._decode_native = msgspec.msgpack.Decoder(_shape(owner, native, self._decoders, self.keys)).decode
        self.with_sets = tuple(name for name, hint in saved.items() if contains(hint, SET_TYPES))
        """The attributes whose types contain sets."""

    def _decode(self, content: bytes, level: int = LEVEL) -> Any:
        try:
            saved = self._decode_native(content)
        except msgspec.ValidationError as error:
            if level < COMMANDS_ARE_ATOMIC:
                raise
            saved = self._decode_one_by_one(content, error)
        for name, decode in self._decoders.items():
            if (data := getattr(saved, name)) is not msgspec.UNSET:
                try:
                    is_none = data == self._nones.get(name, _NIL)
                    setattr(saved, name, None if is_none else decode(data))
                except ValueError as error:
                    raise Mismatch.at(name, error) from None
        return saved

    def _decode_one_by_one(self, content: bytes, error: msgspec.ValidationError) -> Any:
        """Decode what msgspec alone rejects, such as a named time zone or a default that its annotation forbids."""
        saved = self._decode_native(b"\x80")
        try:
            for name, data in self.split_attributes(content).items():
                if name not in self.saved_types:
                    continue
                try:
                    value = getattr(self._decode_native(self.join_attributes({name: data})), name)
                except msgspec.ValidationError:
                    value = codec_of(type_tree(self.saved_types[name]), STATE).decode(data)
                setattr(saved, name, value)
        except ValueError:
            raise error from None
        return saved

    def split_attributes(self, content: bytes) -> dict[str, msgspec.Raw]:
        """Return the encoded values in a map of attributes, by name. Raises ValueError."""
        return self.keys.by_name(msgspec.msgpack.decode(content, type=dict[str, msgspec.Raw]))

    def join_attributes(self, values: Mapping[str, bytes | memoryview | msgspec.Raw]) -> bytes:
        """Return the map of attributes that has these encoded values."""
        return msgspec.msgpack.encode({self.keys.key_of(name): msgspec.Raw(values[name]) for name in values})

    def view(self, machine: object, *, has_more: bool = False) -> dict[str, Any]:
        """Return an immutable view of the attributes. Set `has_more` if a subclass saves further attributes itself.

        Raises:
            MachineRefused: an attribute is not annotated, is not set, or cannot be encoded.
        """
        self._check_attributes(machine, has_more=has_more)
        return self._view_of({name: getattr(machine, name) for name in self.names}, level_of(machine))

    def _view_of(self, values: Mapping[str, object], level: int = LEVEL) -> dict[str, Any]:
        containers = {name: as_plain_container(value) for name, value in values.items()}
        view = plain_data.view(containers, self._shallow, self._encoders)
        for name in self._without_zones.keys() & values.keys() if level < COMMANDS_ARE_ATOMIC else ():
            if has_named_zone(containers[name]):
                view |= plain_data.view({name: containers[name]}, (), self._without_zones)
        return view

    def pieces(self, view: Mapping[str, Any]) -> Iterator[bytes]:
        """Encode a view in chunks. Raises MachineRefused if a value cannot be encoded."""
        return plain_data.pieces(view, self._encoders, self.keys.key_of)

    def summary(self, view: Mapping[str, Any], *, with_indexes: bool = True) -> Mapping[str, Any]:
        """Return the view to digest in place of `view`. It has the running digest of each table instead of its rows."""
        return view

    def restore(self, machine: object, chunks: Iterable[bytes], version: int = 1) -> None:
        """Set a new state machine's attributes from a snapshot. Attributes that it lacks keep their initial values."""
        self.assign_restored(machine, self.decode(b"".join(chunks), level_of(machine)))

    def assign_restored(self, machine: object, values: Mapping[str, Any]) -> None:
        """Set attributes to values that were just decoded, and that nothing else refers to."""
        self.assign(machine, values)
        if (state := tracked_state(machine)) is not None:
            state.restored = {name: getattr(machine, name) for name in values}

    def decode(self, content: bytes, level: int = LEVEL) -> dict[str, Any]:
        """Decode a map of attributes, and skip those that the class does not have. Raises ValueError."""
        try:
            saved = self._decode(content, level)
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(f"{error}{MIGRATION_ADVICE}") from None
        # Decoding turns an int in a `float` field into a float. Undo that, or this replica would compute and encode
        # differently from one that never restored.
        if self._floats and self._written(saved) != content:
            _restore_integers(saved, self.split_attributes(content), self._floats)
        return {name: value for name in self.names if (value := getattr(saved, name)) is not msgspec.UNSET}

    def assign(self, machine: object, values: Mapping[str, Any]) -> None:
        """Set attributes of a new state machine to decoded values."""
        if (state := tracked_state(machine)) is not None:  # which first notes the initial containers
            state.release()
        # Reuse the containers that `__init__` created: their type, settings and sharing are not in the snapshot.
        initial_values = {
            name: getattr(machine, name, None) for name in self.names if name not in self.table_names
        }
        references = collections.Counter(map(id, initial_values.values()))
        for name, initial in initial_values.items():
            value = values.get(name, msgspec.UNSET)
            if type(initial) is tuple and type(value) is list and get_origin(self.hints[name]) is Sequence:
                value = tuple(value)
            if value is not msgspec.UNSET:
                setattr(machine, name, fill_container(initial, value, is_shared=references[id(initial)] > 1))

    def _written(self, saved: object) -> bytes:
        values = {name: getattr(saved, name) for name in self.names}
        known = {name: value for name, value in values.items() if value is not msgspec.UNSET}
        return b"".join(self.pieces(plain_data.view(known, self._shallow, self._encoders)))

    def copy_from(self, machine: object, before: ClassState, old: object) -> None:
        """Copy from `old` to a new state machine the attributes that both classes annotate with the same type."""
        ClassState.restore(self, machine, self._copied(before, old, self.same_typed(before)))

    def _copied(self, before: ClassState, old: object, names: Sequence[str]) -> Iterator[bytes]:
        """Encode a predecessor's values for these attributes, as this class would have stored them."""
        sources = {self.source_of(name, before): name for name in names}
        chunks = before.encode_attributes(old, list(sources))
        if all(before.keys.key_of(source) == self.keys.key_of(name) for source, name in sources.items()):
            return chunks
        values = before.split_attributes(b"".join(chunks))
        return iter([self.join_attributes({sources[source]: data for source, data in values.items()})])

    def source_of(self, name: str, before: ClassState) -> str:
        """Return the name that a predecessor has for an attribute: the same name, or the one with the same key."""
        return name if name in before.names else before.keys.name_of(self.keys.key_of(name))

    def same_typed(self, before: ClassState) -> list[str]:
        """Return the attributes that a migration copies."""
        return [
            name
            for name in self.names
            if (source := self.source_of(name, before)) in before.names
            and before.hints[source] == self.hints[name]
        ]

    def encode_attributes(self, machine: object, names: Sequence[str]) -> Iterator[bytes]:
        """Encode the attributes in `names` as one MessagePack map, and skip attributes that are not set."""
        view = self.view(machine)
        return ClassState.pieces(self, {name: view[name] for name in names if name in view})

    def encode_value(self, name: str, value: object) -> bytes:
        """Encode a value as a snapshot stores it in the attribute `name`. Raises MachineRefused."""
        return plain_data.encode_captured(name, self._view_of({name: value})[name], self._encoders)

    def encode_attribute(self, machine: object, name: str) -> bytes:
        """Encode one attribute, or the totals of a table. An attribute that is not set gives b""."""
        return self.encode_value(name, getattr(machine, name)) if hasattr(machine, name) else b""

    def why_unfit_for_shards(self) -> str | None:
        """Return which rule about the state no shard could enforce by itself, or None."""
        return None

    def check_saves(self, machine: object) -> None:
        """Raise MachineRefused if an attribute is not annotated, or is not set."""
        self._check_attributes(machine, has_more=False)

    def change(self, machine: object, work: Callable[..., object], *args: object, old: object = None) -> None:
        """Run work that may change the whole state, such as a migration from `old`. If it raises, drop the instance."""
        with untracked(machine):
            work(*args)
        for name in self.names if getattr(getattr(old, "_state", None), "table_names", ()) else ():
            if is_table(type(value := getattr(machine, name, None))):  # a restore would yield a dict
                setattr(machine, name, as_plain_container(value))

    def difference(self, original: object, restored: object) -> str | None:
        """Describe the first attribute that a restore changed although its encoding is the same, or return None."""
        comparison = RoundTripComparison()
        for name in (name for name in self.names if hasattr(original, name)):
            pair = getattr(original, name), getattr(restored, name)
            if pair == ((), []):
                continue  # the default of a class, which holds nothing that could be lost
            if mismatch := comparison.difference(pair[:1], pair[1:], f"{self._owner}.{name}"):
                return mismatch
        stale = [
            name
            for name in list(vars(original))
            if is_cached(original, name) and getattr(original, name) != getattr(restored, name)
        ]
        if stale:
            return f"{self._owner}.{stale[0]} is a cached_property, and its state has changed since: make it a property"
        return None

    def first_difference(
        self, ours: Sequence[bytes], theirs: Sequence[bytes]
    ) -> tuple[str, object, object] | None:
        """Return the name and both values of the first attribute that differs between two snapshots. Order counts."""
        first, second = b"".join(ours), b"".join(theirs)
        left, right = self.split_attributes(first), self.split_attributes(second)
        name = next((name for name in left if bytes(left[name]) != bytes(right[name])), None)
        if name is None:
            return None
        try:
            return name, msgspec.msgpack.decode(left[name]), msgspec.msgpack.decode(right[name])
        except ValueError:  # dicts whose keys are objects need their types
            return name, getattr(self._decode(first), name), getattr(self._decode(second), name)

    def _check_attributes(self, machine: object, *, has_more: bool, stored: Sequence[str] = ()) -> None:
        attributes = attributes_of(machine)
        if not has_more and (lost := sorted(attributes.keys() - set(self.names))):
            name = lost[0]
            annotation = _suggest_annotation(attributes[name])
            raise MachineRefused(
                f"{self._owner}.{name} is set but not annotated in the class body, so a snapshot would lose it: "
                + (
                    f"write `{name}: {annotation}` there"
                    if annotation
                    else "a machine holds data alone, so keep it elsewhere"
                )
                + ", or override capture, write and restore"
            )
        for name in self.live_names:
            if isinstance(getattr(machine, name, None), dataclasses.Field):
                raise MachineRefused(
                    f"{self._owner}.{name} has field(...) as its default, which only a dataclass understands: set it "
                    "in __init__, or write @dataclass above the class"
                )
        if unset := [name for name in self.names if name not in stored and not hasattr(machine, name)]:
            raise MachineRefused(
                f"{self._owner}.{unset[0]} is annotated but never set: set it in __init__, or call "
                "super().__init__() there"
            )


def _keeping_zones(encode: Callable[[Any], bytes], hint: Any) -> Callable[[Any], bytes]:
    """Return an encoder that names each `ZoneInfo`. That is slow, so values without one keep their encoder."""

    def encode_with_zones(value: Any) -> bytes:
        data = encode(value)
        return codec_of(type_tree(hint), STATE).encode(value) if has_named_zone(value) else data

    return encode_with_zones


def can_save(hint: Any, *, only_native: bool = True) -> bool:
    """Return whether a snapshot can hold an attribute with this annotation."""
    return fits_msgspec(saved_type(hint)) if only_native else why_unsupported(saved_type(hint)) is None


def attributes_of(machine: object) -> dict[str, object]:
    """Return an instance's attributes, including slots and excluding cached properties."""
    slots = {
        name: getattr(machine, name)
        for cls in type(machine).__mro__
        for name, member in vars(cls).items()
        if type(member) is _SLOT_TYPE and name not in ("__weakref__", SLOT) and hasattr(machine, name)
    }
    return slots | {name: value for name, value in vars(machine).items() if not is_cached(machine, name)}


def is_cached(machine: object, name: str) -> bool:
    """Return whether an attribute is a `cached_property`, which is recomputed when it is missing."""
    return isinstance(getattr(type(machine), name, None), cached_property)


class _Slotted:
    __slots__ = ("slot",)


_SLOT_TYPE = type(vars(_Slotted)["slot"])


def _suggest_annotation(value: object) -> str:
    """Suggest an annotation for a value, with `...` for unknown item types. Empty if the value cannot be saved."""
    match value:
        case dict():
            inner = next(iter(value.items()), None)
            return f"dict[{', '.join(_suggest_annotation(part) or '...' for part in inner) if inner else '..., ...'}]"
        case set():
            return "set[...]"
        case list():
            return f"list[{(value and _suggest_annotation(value[0])) or '...'}]"
        case None:
            return "... | None"
        case _:
            return type(value).__name__ if why_unsupported(type(value)) is None else ""


def _container_advice(hint: Any) -> str | None:
    """Return advice on annotating a custom container as a plain dict or list, or None for other types."""
    kind = get_origin(hint) or hint
    if not isinstance(kind, type) or why_unsupported(kind) in (None, OPAQUE):
        return None
    plain_hint = next(
        (
            text
            for base, text in ((Mapping, "dict[..., ...]"), (MutableSequence, "list[...]"))
            if issubclass(kind, base)
        ),
        None,
    )
    return plain_hint and (
        f"is a {kind.__name__}: annotate it as {plain_hint}, and make it in __init__, where restoring finds it"
    )


def saved_type(hint: Any) -> Any:
    """Return the type that a snapshot stores for an annotation, such as `dict[K, V]` for `defaultdict[K, V]`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is collections.Counter:
        return _STAND_INS[origin][(*arguments, int)]
    if origin is collections.defaultdict and arguments:  # its factory may make special containers too
        arguments = arguments[0], saved_type(arguments[1])
    return _STAND_INS[origin][arguments] if origin in _STAND_INS else hint


def _shape(
    owner: str, saved: Mapping[str, Any], raw: Iterable[str], keys: StoredKeys
) -> type[msgspec.Struct]:
    """Return a struct type that decodes a snapshot's attributes, all of them optional, and skips those in `raw`."""
    fields: list[tuple[str, Any, Any]] = [(name, msgspec.Raw, msgspec.UNSET) for name in raw]
    fields += [
        (name, stored_type(hint, None, also=(msgspec.UnsetType,)), msgspec.UNSET)
        for name, hint in saved.items()
    ]
    msgspec.msgpack.encode([*keys.renamed.values()])  # lets msgspec find a key that is not ASCII
    return msgspec.defstruct(f"{owner}State", fields, kw_only=True, rename=keys.renamed or None)


def stored_type(hint: Any, *wider: Any, also: tuple[Any, ...] = ()) -> Any:
    """Return the type that decodes a native annotation and the types in `also`, if possible with the `wider` types."""
    wide = union_of((_accept_numbers(hint), *wider, *also))
    try:
        msgspec.msgpack.Decoder(wide)
    except TypeError:  # a union that already holds another kind of number
        return union_of((hint, *also))
    return wide


def _accept_numbers(hint: Any) -> Any:
    """Widen an annotation to what Python's typing allows: a bool for an int, and both for a float."""
    if hint is float:
        return float | int | bool
    if hint is int:
        return int | bool
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        more = {float: (int, bool), int: (bool,)}.get(arguments[0], ())
        return union_of((hint, *more))
    if origin in (Union, UnionType):
        return union_of(tuple(map(_accept_numbers, arguments)))
    return origin[tuple(map(_accept_numbers, arguments))] if origin in _CONTAINERS and arguments else hint


def as_plain_container(value: object) -> object:
    """Convert a special container to the dict or list that a snapshot stores, keeping its order."""
    if isinstance(value, collections.defaultdict) and _is_special(next(iter(value.values()), None)):
        return {key: as_plain_container(item) for key, item in value.items()}
    if type(value) in plain_data.COPIED:
        return value
    if isinstance(value, collections.abc.Mapping):
        return dict(value)
    return list(value) if isinstance(value, MutableSequence) and not isinstance(value, bytearray) else value


def _is_special(value: object) -> bool:
    return isinstance(value, MutableMapping | MutableSequence) and plain_class(value) not in (
        dict,
        list,
        bytearray,
    )


def fill_container(first: Any, value: Any, *, is_shared: bool = False) -> Any:
    """Return the restored `value`, moved into the initial container `first` if that has a special type or is shared."""
    if type(first) is type(value) and not is_shared:
        return value
    if isinstance(first, MutableMapping) and isinstance(value, dict):
        if isinstance(first, collections.defaultdict) and first.default_factory is not None:
            make = first.default_factory
            value = {
                key: fill_container(make(), item) if type(item) in (dict, list) else item
                for key, item in value.items()
            }
    elif not (isinstance(first, MutableSequence) and isinstance(value, list)):
        return value
    first.clear()
    (first.update if hasattr(first, "update") else first.extend)(value)
    return first


def _converts_none(hint: Any) -> bool:
    """Return whether an attribute allowed None under a former type, and no longer does."""
    if _allows_none(node := type_tree(hint)):
        return False
    while (converted := conversion_of(node)) is not None:
        if _allows_none(node := converted.former):
            return True
    return False


def _allows_none(node: shapes.Type) -> bool:
    return isinstance(node := unwrapped(node), shapes.UnionType) and node.includes_none


def _encode_converted(encode: Callable[[Any], bytes], value: object) -> bytes:
    return bytes(_NEW_NONE) if value is None else encode(value)


def _holds_floats_in_objects(hint: Any) -> bool:
    return contains(hint, shapes.FloatType) and contains(hint, OBJECT_TYPES)


def _restore_integers(saved: object, raw: Mapping[str, msgspec.Raw], names: Iterable[str]) -> None:
    """Turn floats back into ints in the named attributes, wherever the snapshot stores an int."""
    for name in names:
        if name in raw:
            setattr(saved, name, _with_integers(getattr(saved, name), raw[name]))


def _decode_untyped(value: object, raw: msgspec.Raw) -> Any:
    """Decode the raw form of `value` without types: only the outer layer, if a nested dict has objects as keys."""
    try:
        return msgspec.msgpack.decode(raw)
    except ValueError:
        layer: Any = dict[str, msgspec.Raw]
    if isinstance(value, dict):
        layer = dict[type(next(iter(value))), msgspec.Raw]  # type: ignore[misc]
    elif isinstance(value, list | tuple) or (
        isinstance(value, msgspec.Struct) and value.__struct_config__.array_like
    ):
        layer = list[msgspec.Raw]
    return msgspec.msgpack.decode(raw, type=layer)


_FIXED = frozenset((int, str, bytes, bool, type(None), dt.datetime))


def _with_integers(value: Any, raw: Any) -> Any:
    """Return `value` with an int in place of each float whose raw form is an int. Objects are changed in place."""
    if type(value) in _FIXED:
        return value
    if type(raw) is msgspec.Raw:
        raw = _decode_untyped(value, raw)
    match value:
        case float():
            return raw if type(raw) is int else value
        case dict() if len(value) == len(raw):
            for key, item, raw_item in zip(tuple(value), tuple(value.values()), raw.values(), strict=True):
                value[key] = _with_integers(item, raw_item)
        case list():
            value[:] = map(_with_integers, value, raw)
        case tuple():
            parts = map(_with_integers, value, raw)
            return type(value)(*parts) if hasattr(value, "_fields") else tuple(parts)
        case msgspec.Struct():
            config, written = value.__struct_config__, value.__struct_encode_fields__
            if config.array_like:
                raw = dict(zip(written, raw[config.tag is not None :], strict=False))
            for name, key in zip(value.__struct_fields__, written, strict=True):
                item = getattr(value, name)
                if key in raw and (fixed := _with_integers(item, raw[key])) is not item:
                    msgspec.structs.force_setattr(value, name, fixed)
        case _:
            for name in field_names(type(value)):
                if name in raw:
                    object.__setattr__(value, name, _with_integers(getattr(value, name), raw[name]))
    return value


class RoundTripComparison:
    """Deeply compares original values with their restored copies, which have the same encoding.

    All values at one path in the state are compared together, field by field. That takes a few microseconds per
    object.
    """

    def __init__(self) -> None:
        self._seen: dict[int, tuple[int, str]] = {}
        """Maps the id of each original mutable object to the id of its restored copy and its path in the state."""

    def difference(self, originals: Sequence[Any], copies: Sequence[Any], place: str) -> str | None:
        """Describe the first difference between original and restored values at the path `place`, or return None."""
        kinds = _types_of(originals)
        if kinds != _types_of(copies):
            original, copy = next(
                pair for pair in zip(originals, copies, strict=True) if len({*_types_of(pair)}) > 1
            )
            return (
                f"{_describe_value(original, place)} is of type {type(original).__name__} and comes "
                f"back as {type(copy).__name__}"
            )
        for kind in dict.fromkeys(kinds):
            if kind in SCALAR_TYPES or issubclass(kind, Enum):
                continue
            originals_of_kind, copies_of_kind = (
                [value for value, own in zip(side, kinds, strict=True) if own is kind]
                for side in (originals, copies)
            )
            if mismatch := self._of_one_type(kind, originals_of_kind, copies_of_kind, place):
                return mismatch
        return None

    def _of_one_type(self, kind: type, originals: list[Any], copies: list[Any], place: str) -> str | None:
        if issubclass(kind, dt.datetime | dt.time):
            return _zone_difference(originals, copies, place)
        if not _is_immutable(kind) and (mismatch := self._find_duplicated_object(originals, copies, place)):
            return mismatch
        if issubclass(kind, Mapping):
            if kind is not dict and list(map(list, originals)) != list(map(list, copies)):
                return f"{place} comes back in another order"
            return self.difference(
                _concatenate(originals), _concatenate(copies), f"a key of {place}"
            ) or self.difference(
                _concatenate(mapping.values() for mapping in originals),
                _concatenate(mapping.values() for mapping in copies),
                f"{place}[...]",
            )
        if issubclass(kind, set | frozenset):
            members = (_concatenate(map(in_order, side)) for side in (originals, copies))
            return self.difference(next(members), next(members), f"a member of {place}")
        if issubclass(kind, Sequence) and kind is not bytearray:
            return self.difference(_concatenate(originals), _concatenate(copies), f"{place}[...]")
        for name in (*field_names(kind), *_HIDDEN_IN_MODELS * is_model(kind)):
            get = _private_by_name if name == "__pydantic_private__" else attrgetter(name)
            if mismatch := self.difference(
                list(map(get, originals)), list(map(get, copies)), f"{place}.{name}"
            ):
                return mismatch
        return _lost_attribute(kind, originals, copies, place)

    def _find_duplicated_object(self, originals: list[Any], copies: list[Any], place: str) -> str | None:
        """Describe a mutable object that was referenced twice and has been restored as two objects, or return None."""
        pairs = dict(zip(map(id, originals), map(id, copies), strict=True))
        if len(pairs) < len(originals) or not self._seen.keys().isdisjoint(pairs):
            for original, copy in zip(originals, copies, strict=True):
                copy_id, first_place = self._seen.setdefault(id(original), (id(copy), place))
                if copy_id != id(copy):
                    return (
                        f"{_describe_value(original, place)} is also in {first_place}, and comes back as two objects: "
                        "keep it in one of them, and its key in the other"
                    )
        self._seen.update((original_id, (restored_id, place)) for original_id, restored_id in pairs.items())
        return None


def _private_by_name(model: Any) -> tuple[Any, ...]:
    """Return the private attributes of a model, whose order differs between processes."""
    return tuple(sorted((model.__pydantic_private__ or {}).items()))


def _types_of(values: Sequence[Any]) -> list[type]:
    """Return the type of each value. An ordered set or a tracked container counts as a plain one."""
    kinds = list(map(plain_class, values))
    return list(map(PLAIN.get, kinds, kinds))


def _concatenate(values: Iterable[Iterable[Any]]) -> list[Any]:
    return list(chain.from_iterable(values))


def _is_immutable(kind: type) -> bool:
    """Return whether a type is immutable, so that the identity of its values does not matter."""
    if issubclass(kind, msgspec.Struct):
        return bool(kind.__struct_config__.frozen)
    if dataclasses.is_dataclass(kind):
        return bool(vars(kind)["__dataclass_params__"].frozen)
    return getattr(kind, "__hash__", None) is not None


def _lost_attribute(kind: type, originals: list[Any], copies: list[Any], place: str) -> str | None:
    """Describe an attribute that the restore lost because it is not a field, or return None.

    Cached properties are ignored, unless a model has a stale value.
    """
    if not field_names(kind) or not hasattr(originals[0], "__dict__"):
        return None
    for live, restored in zip(originals, copies, strict=True):
        original, copy = vars(live), vars(restored)
        if len(original) != len(copy):
            for name in sorted(original.keys() - copy.keys()) if is_model(kind) else ():
                if is_cached(restored, name) and getattr(live, name) != getattr(restored, name):
                    return f"{place}.{name} is a cached_property, and its object has changed since: make it a property"
            lost = [name for name in original.keys() - copy.keys() if not hasattr(kind, name)]
            if lost:
                return f"{place}.{min(lost)} does not come back: it is no field of {kind.__name__}"
    return None


def _zone_difference(originals: list[Any], copies: list[Any], place: str) -> str | None:
    for original, copy in zip(originals, copies, strict=True):
        # pydantic has its own class for a fixed offset.
        zone = (
            dt.timezone(original.utcoffset())
            if type(original.tzinfo).__name__ == "TzInfo"
            else original.tzinfo
        )
        if (repr(zone), original.fold) != (repr(copy.tzinfo), copy.fold):
            return f"{_describe_value(original, place)} comes back as {copy!r}: keep times in UTC"
    return None


def _describe_value(value: object, place: str) -> str:
    text = repr(value)
    return f"{place} ({text if len(text) < 80 else text[:77] + '...'})"
