"""Chooses how a `Machine` subclass saves its state; `choose_state` runs once when the class is defined.

A class saves its annotated attributes by name (`ClassState`), implements `capture`, `write` and `restore` itself,
or inherits those methods from base classes. In the last case a `ComposedState` saves one part per base class, plus
the class's own attributes.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from types import GenericAlias
from typing import Any, cast, get_args, get_origin

import msgspec

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine import inheritance
from raftlog.machine.saving import plain_data
from raftlog.machine.saving.attributes import ClassState, attributes_of, can_save, saved_type
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.tracking.state import level_of
from raftlog.machine.values.renames import StoredKeys
from raftlog.machine.values.serialization import MachineRefused, why_unsupported
from raftlog.util.annotations import annotations_of

PARTS_KEY = "raftlog_parts"
TABLES_MAGIC = b"\xc1tables"
"""Begins a snapshot with tables. No MessagePack value begins with this byte, so it marks the format."""


_MAP_BYTES = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
"""The first bytes of maps in MessagePack."""


SNAPSHOT_METHODS = ("capture", "write", "restore")


def choose_state(
    cls: Any,
    root: Any,
    hints: Callable[[Any], Mapping[str, Any]],
    keys: Callable[[Any], StoredKeys],
    has_native_calls: Callable[[], bool],
) -> ClassState | None:
    """Set up the snapshots of a state machine class, and return its serializer.

    Return None if the class or its only base implements `capture`, `write` and `restore` itself.

    Args:
        cls: the class being defined. It is modified, and may receive new snapshot methods.
        root: `Machine`, which this module cannot import without a cycle.
        hints: returns the attribute types of a class.
        keys: returns the keys under which a class stores its attributes.
        has_native_calls: returns whether msgspec alone encodes all arguments and results, as 0.3.0 required.

    Raises:
        MachineRefused: a snapshot would lose part of the state.
    """
    overridden = [name for name in SNAPSHOT_METHODS if getattr(cls, name) is not getattr(root, name)]
    if overridden and len(overridden) < len(SNAPSHOT_METHODS):
        raise MachineRefused(
            f"{cls.__name__} overrides {' and '.join(overridden)} only: capture, write and restore go together"
        )
    parts: list[Any] = inheritance.saving_classes(cls, root, SNAPSHOT_METHODS)
    # The usual case: no class overrides the snapshot methods, so the annotated attributes are the state.
    if not parts:
        cls._attributes = state = ClassState(cls.__name__, hints(cls), keys(cls))
        return state
    cls._saving_bases = () if parts == [cls] else tuple(parts)
    if parts == [cls]:
        return None
    # Base classes save themselves. Add the attributes that none of them covers, unless the state lives in files.
    names = inheritance.attributes_outside(cls, parts, root)
    own_hints = {name: hint for name, hint in hints(cls).items() if name in names} if names else {}
    if not hasattr(cls, "use_scratch_folder"):
        own_keys = keys(cls) if own_hints else StoredKeys()
        state = older = ComposedState(cls.__name__, own_hints, own_keys, parts)
        if not all(map(can_save, state.hints.values())) and has_native_calls():
            older = ComposedState(cls.__name__, own_hints, own_keys, parts, only_native=True)
        return cast("ClassState | None", _compose(cls, state, older))
    if len(parts) > 1 or (own_hints and hasattr(cls, "write_shared")):
        raise MachineRefused(
            f"{cls.__name__} keeps its state in files, which cannot be saved together with anything else: serve "
            f"{parts[0].__name__} in a cluster of its own"
        )
    return None


def _compose(cls: Any, state: ComposedState, older: ComposedState) -> Any:
    """Install `capture`, `write` and `restore` methods on `cls`, and return the value of its `_state`.

    The methods delegate to `state`, and below the feature level `COMMANDS_ARE_ATOMIC` to `older`.
    """
    by_level = _StateByLevel(state, older)

    def capture(self: object) -> object:
        return by_level.of(self).view(self)

    def write(self: object, view: Any) -> Iterator[bytes]:
        return by_level.of(self).pieces(view)

    def restore(self: object, chunks: Iterable[bytes], version: int) -> None:
        by_level.of(self).restore(self, chunks, version)

    cls.capture, cls.write, cls.restore = capture, write, restore
    cls._composed, cls._unsavable = True, state.unsavable
    return by_level.__get__(None, cls) if older is state else by_level


class _StateByLevel:
    """The `_state` of a class some of whose attributes are saved only from the level `COMMANDS_ARE_ATOMIC` on."""

    def __init__(self, state: ComposedState, older: ComposedState) -> None:
        self._state = state
        self._older = older

    def of(self, machine: object) -> ComposedState:
        return self._state if level_of(machine) >= COMMANDS_ARE_ATOMIC else self._older

    def __get__(self, machine: object, owner: type) -> ComposedState | None:
        state = self._state if machine is None else self.of(machine)
        return None if state.is_inherited else state


class _Parts(msgspec.Struct):
    """The first field of a composed snapshot: the chunks of each base class, by its state machine name."""

    raftlog_parts: dict[str, list[bytes]]


class ComposedState(ClassState):
    """Saves a class whose base classes serialize themselves: one part per base, plus the class's own attributes.

    With one base and no further attributes, the snapshot is simply that of the base. Otherwise it is one map with
    all parts. Below the feature level `RELEASE_0_2`, snapshots use the layout of `split` instead.
    """

    by_name = False

    def __init__(
        self,
        owner: str,
        hints: Mapping[str, Any],
        keys: StoredKeys,
        parts: Sequence[type],
        *,
        only_native: bool = False,
    ) -> None:
        """`parts` are the base classes with a `capture`, `write` and `restore` of their own.

        A class with an attribute that has no encoding must still load for old logs, so that attribute is only listed in
        `unsavable`. With `only_native`, a set is saved as a sorted list, and other attributes are skipped unless
        msgspec alone encodes them.
        """
        self.unsavable = {
            name: why for name, hint in hints.items() if (why := why_unsupported(saved_type(hint)))
        }
        self._sets = {
            name: kind
            for name, hint in hints.items()
            if only_native
            and (kind := get_origin(hint)) in (set, frozenset)
            and can_save(GenericAlias(list, get_args(hint)))
        }
        hints = {**hints, **{name: GenericAlias(list, get_args(hints[name])) for name in self._sets}}
        hints = {name: hint for name, hint in hints.items() if can_save(hint, only_native=only_native)}
        super().__init__(owner, hints, keys)
        self._parts: Mapping[str, Any] = {getattr(part, "name", part.__name__): part for part in parts}
        if len(self._parts) < len(parts):
            raise MachineRefused(
                f"two bases of {owner} have one name: write another `name = ...` into one of them"
            )
        self.is_inherited = len(parts) == 1 and not hints

    def view(self, machine: object, *, has_more: bool = False) -> dict[str, Any]:
        """Capture each base class and the class's own attributes, except those that `unsaved_attributes` lists."""
        write: dict[str, Callable[[], Iterator[bytes]]] = {
            name: partial(part.write, machine, self._capture_part(part, machine))
            for name, part in self._parts.items()
        }
        values = {name: getattr(machine, name) for name in self.names if hasattr(machine, name)}
        return {PARTS_KEY: plain_data.CapturedBases(write)} | self._view_of(values, level_of(machine))

    def _view_of(self, values: Mapping[str, Any], level: int = LEVEL) -> dict[str, Any]:
        sets = {name: value for name, value in values.items() if name in self._sets}
        lists = {
            name: sorted(members, key=msgspec.msgpack.encode)
            for name, members in sets.items()
            if members is not None
        }
        return super()._view_of({**values, **lists}, level)

    def _restore_sets(self, machine: object) -> None:
        for name, kind in self._sets.items():
            if isinstance(value := getattr(machine, name, None), list):
                setattr(machine, name, kind(value))

    def _capture_part(self, part: Any, machine: object) -> object:
        try:
            return part.capture(machine)
        except AttributeError as error:
            if error.obj is not machine or error.name not in _attributes_of(part, machine):
                raise
            raise MachineRefused(
                f"{self._owner} lacks the attribute '{error.name}' of {part.__name__}: call super().__init__() in its "
                "__init__"
            ) from None

    def pieces(self, view: Mapping[str, Any]) -> Iterator[bytes]:
        if not self.is_inherited:
            return super().pieces(view)
        written: plain_data.CapturedBases = view[PARTS_KEY]
        [write] = written.parts.values()
        return write()

    def split(self, view: Mapping[str, Any]) -> tuple[Iterator[bytes], bytes]:
        """Encode a view as the chunks of the first base class, and an extension with the rest of the state.

        Releases below `RELEASE_0_2` read only the chunks. Calling `restore` with the chunks and then with the
        extension restores the whole state.
        """
        (_, write_first), *others = view[PARTS_KEY].parts.items()
        rest = {**view, PARTS_KEY: plain_data.CapturedBases(dict(others))}
        return write_first(), b"".join(super().pieces(rest))

    @property
    def extension_names(self) -> tuple[str, ...]:
        """The base classes and attributes whose state `split` puts into the extension."""
        return (*list(self._parts)[1:], *self.names)

    def restore(self, machine: object, chunks: Iterable[bytes], version: int = 1) -> None:
        """Restore all parts and attributes. Also accepts a snapshot that the first base class wrote alone."""
        composed, chunks = detect_composed(chunks)
        if not composed:
            next(iter(self._parts.values())).restore(machine, chunks, version)
            return
        content = b"".join(chunks)
        for name, saved in msgspec.msgpack.decode(content, type=_Parts).raftlog_parts.items():
            if name in self._parts:
                self._parts[name].restore(machine, iter(saved), version)
        super().restore(machine, (content,))
        self._restore_sets(machine)

    def copy_from(self, machine: object, before: ClassState, old: Any) -> None:
        """Copy from `old` the state of the base classes that both classes share, and the attributes of equal type."""
        for part in self._parts.values():
            if isinstance(old, part):
                part.restore(machine, part.write(old, part.capture(old)), type(old).version)
        super().copy_from(machine, before, old)
        self._restore_sets(machine)


def part_for(name: str, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Return the chunks for the state machine `name`. If a subclass wrote a composed snapshot, extract that part."""
    composed, chunks = detect_composed(chunks)
    if not composed:
        return chunks
    content = b"".join(chunks)
    return iter(msgspec.msgpack.decode(content, type=_Parts).raftlog_parts.get(name, [content]))


def detect_composed(chunks: Iterable[bytes]) -> tuple[bool, Iterator[bytes]]:
    """Return whether the chunks hold a map of parts, and an iterator over all of the chunks."""
    return _detect(_is_composed, chunks)


def detect_tables[Chunk: (bytes, bytes | SharedFile)](
    chunks: Iterable[Chunk],
) -> tuple[bool, Iterator[Chunk]]:
    """Return whether a class with a `Table` has written the chunks, and an iterator over all of the chunks."""
    return _detect(lambda first: first.startswith(TABLES_MAGIC), chunks)


def _detect[Chunk: (bytes, bytes | SharedFile)](
    matches: Callable[[bytes], bool], chunks: Iterable[Chunk]
) -> tuple[bool, Iterator[Chunk]]:
    chunks = iter(chunks)
    first = next(chunks, None)
    is_match = matches(first) if isinstance(first, bytes) else False
    return is_match, chunks if first is None else chain((first,), chunks)


def _is_composed(first: bytes) -> bool:
    """Return whether a snapshot's first chunk starts a map whose first key is `PARTS_KEY`."""
    head = {0xDE: 3, 0xDF: 5}.get(first[0], 1) if first and first[0] in _MAP_BYTES else 0
    return head > 0 and first.startswith(msgspec.msgpack.encode(PARTS_KEY), head)


def unsaved_attributes(machine: Any, initial: Mapping[str, object]) -> list[str]:
    """Return the attributes that snapshots omit from a subclass of a state machine that saves itself.

    `initial` has the attributes of a new instance. An immutable attribute that still has its initial value is a
    setting, not state, and is not listed.
    """
    bases = getattr(type(machine), "_saving_bases", ())
    if not bases:
        return []
    saved = set(machine._state.names if machine._state else ())
    saved.update(*(_attributes_of(base, machine) for base in bases))
    return sorted(
        name
        for name, value in attributes_of(machine).items()
        if name not in saved
        and (type(value).__hash__ is None or name not in initial or initial[name] != value)
    )


def _attributes_of(part: Any, machine: object) -> set[str]:
    """Return the names of the attributes that a base class annotates or sets in its `__init__`."""
    probe = object.__new__(type(machine))
    try:
        part.__init__(probe)
    except TypeError:  # the constructor requires arguments
        probe = machine
    return set(chain(attributes_of(probe), *map(annotations_of, part.__mro__)))
