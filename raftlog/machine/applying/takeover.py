"""`Takeover`: restores a snapshot of other code with this class, and checks that the state has lost nothing.

A node takes over twice: in a rehearsal, and again while commands wait for the switch. The second time, it decodes and
checks only the rows of dicts and lists whose bytes have changed.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import Any, NamedTuple, get_origin

import msgspec

from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.applying.stored_names import MovedNames
from raftlog.machine.division import unwrapped_machine
from raftlog.machine.handler import handlers_of
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.saving.attributes import ClassState
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotRefused, StreamReader, write_stream
from raftlog.machine.serialization import USER_ERRORS
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import UNSET_KEY
from raftlog.util.text import describe_error

_MAX_SHOWN = 60
"""The max characters of a value in a message."""
_encode = msgspec.msgpack.Encoder().encode
_attributes_in = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode
_dict_rows_in = msgspec.msgpack.Decoder(dict[Any, msgspec.Raw]).decode
_list_rows_in = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class StateLost(Exception):
    """A class can restore a snapshot only by changing or losing a part of it. The message names that part."""


class TakenOver(NamedTuple):
    """A state that a class has restored from the snapshot of other code."""

    state: RestoredState
    dropped: Sequence[str]
    """The attributes and fields that the class no longer has, and the losses that an operator has accepted."""
    old_attributes: bytes
    """The attributes as the other code has written them, if any were `dropped`: a MessagePack map."""


class _Rows(NamedTuple):
    """The rows of one dict or list as the other code has written them, and as this class has restored them."""

    encoded: Mapping[Any, msgspec.Raw]
    restored: Mapping[Any, Any]
    """Items of a list, or pairs of key and value, under the keys of `encoded`."""


class Takeover:
    """Restores one group's snapshots of other code. The methods may run in any thread, one at a time."""

    def __init__(self, applier: Applier, *, accepts_loss: bool) -> None:
        self._applier = applier
        self._accepts_loss = accepts_loss
        self._rows: dict[str, _Rows] = {}
        """The rows of the last state, by attribute. No command may have run on that state."""
        self._class_version = 0
        self._dropped: dict[str, None] = {}

    def restore(self, pieces: Iterable[bytes | SharedFile]) -> TakenOver:
        """Restore a snapshot's stream. The result shares objects with earlier results, so use only the last one.

        Raises:
            SnapshotRefused: the class cannot restore the snapshot.
            StateLost: the class would lose or change a value, a pending timer or an unhandled event.
        """
        attributes, saving = b"", unwrapped_machine(self._applier.machine)._state
        if isinstance(saving, ClassState) and saving.by_name:
            state, attributes = self._restore_attributes(pieces)
        else:  # only the class knows what its bytes mean
            state = self._applier.rebuild(pieces)
        self._applier.run_isolated(self._check_meaning, state)
        return TakenOver(state, list(self._dropped), attributes if self._dropped else b"")

    def _check_meaning(self, state: RestoredState) -> None:
        """Check that the class decodes pending timers and unhandled events, and reads no name as another."""
        machine, newest = unwrapped_machine(state.machine), self._applier.class_versions.newest
        values = [getattr(machine, name, None) for name in (machine._state.names if machine._state else ())]
        for timer in state.tables.timers.in_order():
            if problem := machine.check(timer.call):
                self._lose(f"a pending timer would fail: {problem}")
            elif isinstance(machine, Machine):
                with suppress(*USER_ERRORS):  # it lacks arguments whose defaults are added later
                    values.append(machine._commands.decode(timer.call))
        for name, handler in handlers_of(newest).items():
            decoders = {kind: lenient_decoder(event) for kind, event in handler.kinds.items()}
            for event in queue.events if (queue := state.tables.outbox.queues.get(name)) else ():
                try:
                    values += [decoders[event.kind](event.body)] if event.kind in decoders else []
                except USER_ERRORS as error:
                    self._lose(
                        f"an unhandled event {event.kind} would never reach {name}: {describe_error(error)}"
                    )
        if state.deployment is not None and (
            problem := MovedNames(state.deployment.names, newest).find(values)
        ):
            self._lose(f"a stored {problem}")

    def _restore_attributes(self, pieces: Iterable[bytes | SharedFile]) -> tuple[RestoredState, bytes]:
        pieces = list(pieces)
        reader = StreamReader(pieces)
        head, tables, content = reader.head(), list(reader.parts()), b"".join(reader.parts())
        reader.end()
        try:
            old = _attributes_in(content)
        except ValueError:  # the other code had its own `write`
            return self._applier.rebuild(pieces), b""
        if head.machines[1][1] != self._class_version:
            self._class_version, self._rows = head.machines[1][1], {}
        rows = {name: found for name, raw in old.items() if (found := _rows_in(raw)) is not None}
        changed = {name: self._changed_keys(name, rows[name]) for name in self._rows.keys() & rows.keys()}
        reduced = old | {name: _selected(old[name], rows[name], keys) for name, keys in changed.items()}
        state = self._applier.rebuild(write_stream(head, (tables, [_encode(reduced)])))
        self._applier.run_isolated(self._compare, reduced, machine := unwrapped_machine(state.machine))
        if not self._applier.run_isolated(self._merge_rows, machine, rows, changed):
            return self._restore_attributes(pieces)
        return state, content

    def _changed_keys(self, name: str, rows: Mapping[Any, msgspec.Raw]) -> list[Any]:
        earlier = self._rows[name].encoded.get
        return [key for key, row in rows.items() if row != earlier(key)]

    def _merge_rows(
        self,
        machine: StateMachine,
        rows: Mapping[str, Mapping[Any, msgspec.Raw]],
        changed: Mapping[str, list[Any]],
    ) -> bool:
        """Add the unchanged rows to the state, and remember all rows. Return False if rows depend on each other."""
        earlier, self._rows = self._rows, {}
        for name, encoded in rows.items():
            if not _has_independent_rows(machine, name):
                continue
            container, keys = getattr(machine, name), changed.get(name, encoded)
            restored: dict[Any, Any] = {}
            if len(container) == len(keys):
                items = container.items() if type(container) is dict else container
                restored = dict(zip(keys, items, strict=True))
            if name in changed:
                restored = {**earlier[name].restored, **restored}
                container.clear()
                merged = (restored[key] for key in encoded if key in restored)
                (container.update if type(container) is dict else container.extend)(merged)
            if len(container) == len(encoded):
                self._rows[name] = _Rows(encoded, restored)
        if changed.keys() - self._rows.keys():
            self._rows = {}
            return False
        return True

    def _compare(self, old: Mapping[str, msgspec.Raw], machine: StateMachine) -> None:
        """Encode the restored state again, and compare it with the attributes that it came from."""
        try:
            new = _attributes_in(b"".join(machine.write(machine.capture())))
        except USER_ERRORS as error:
            raise SnapshotRefused(f"{machine.name} cannot save it: {describe_error(error)}") from error
        for name, before in old.items():
            path = f"{machine.name}.{name}"
            if name not in new:
                self._dropped[path] = None
            elif before != new[name]:
                self._compare_values(_decode(before), _decode(new[name]), getattr(machine, name, None), path)

    def _compare_values(self, old: Any, new: Any, value: object, path: str) -> None:
        """Compare decoded MessagePack. Only the restored `value` tells the rows of a dict from an object's fields."""
        if old == new:
            return
        if type(old) is dict and type(new) is dict and not isinstance(value, Mapping):
            for name, before in old.items():
                if name == UNSET_KEY:  # lists fields, and so changes with them
                    continue
                if name in new:
                    self._compare_values(before, new[name], getattr(value, str(name), None), f"{path}.{name}")
                else:
                    self._dropped[f"{path}.{name}"] = None
        elif type(old) is dict and type(new) is dict and isinstance(value, Mapping):
            for (key, before), after, row in zip(old.items(), new.values(), value.values(), strict=False):
                if key not in new:
                    self._lose(f"{path} would lose the key {_shown(key)}")
                    return
                self._compare_values(before, after, row, f"{path}[...]")
            if len(new) < len(old):
                self._lose(f"{path} would keep only {len(new):,} of its {len(old):,} keys")
        elif type(old) is list and type(new) is list:
            is_object = isinstance(value, msgspec.Struct) or hasattr(value, "_fields")
            items = chain(value if isinstance(value, Sequence) else (), repeat(None))
            for before, after, item in zip(old, new, items, strict=False):
                self._compare_values(before, after, item, f"{path}[...]")
            if len(new) < len(old) and is_object:
                self._dropped[f"the last fields of {path}"] = None
            elif len(new) < len(old):
                self._lose(f"{path} would keep only {len(new):,} of its {len(old):,} items")
        elif old == old:
            self._lose(f"{path} would change from {_shown(old)} to {_shown(new)}")

    def _lose(self, problem: str) -> None:
        if not self._accepts_loss:
            raise StateLost(problem)
        self._dropped[problem.partition(" would ")[0]] = None


def _has_independent_rows(machine: StateMachine, name: str) -> bool:
    """Return whether an attribute is a plain dict or list, without a validator or a second name for the whole."""
    state, container = machine._state, getattr(machine, name, None)
    if state is None or type(container) not in (dict, list) or name not in state.names:
        return False
    is_shared = sum(getattr(machine, other, None) is container for other in state.names) > 1
    return get_origin(state.saved_types[name]) is type(container) and not is_shared


def _rows_in(raw: msgspec.Raw) -> Mapping[Any, msgspec.Raw] | None:
    """Return the rows of a map by key or of an array by position, or None if they cannot be told apart."""
    try:
        if _is_array(raw):
            return dict(enumerate(_list_rows_in(raw)))
        rows = _dict_rows_in(raw)
    except (ValueError, TypeError):
        return None
    # Other keys may be equal in Python although their bytes differ, as 1 and 1.0 are.
    return rows if set(map(type, rows)) <= {str, int, bytes} else None


def _is_array(raw: msgspec.Raw) -> bool:
    first = memoryview(raw)[0]
    return 0x90 <= first <= 0x9F or first in (0xDC, 0xDD)


def _selected(raw: msgspec.Raw, rows: Mapping[Any, msgspec.Raw], keys: Sequence[Any]) -> msgspec.Raw:
    selection = [rows[key] for key in keys] if _is_array(raw) else {key: rows[key] for key in keys}
    return msgspec.Raw(_encode(selection))


def _decode(raw: msgspec.Raw) -> Any:
    """Decode MessagePack without types. A map whose keys are objects becomes a flat list of keys and values."""
    try:
        return msgspec.msgpack.decode(raw)
    except (ValueError, TypeError):
        content = bytes(raw)
    if _is_array(raw):
        return list(map(_decode, _list_rows_in(content)))
    first, size = content[0], {0xDE: 2, 0xDF: 4}.get(content[0], 0)
    if not size and not 0x80 <= first <= 0x8F:
        return content
    count = int.from_bytes(content[1 : 1 + size]) if size else first & 0xF
    return list(map(_decode, _list_rows_in(b"\xdd" + (2 * count).to_bytes(4) + content[1 + size :])))


def _shown(value: object) -> str:
    text = repr(value)
    return text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]}..."
