"""`Takeover`: restores a snapshot of other code with this class, and checks that the state has lost nothing.

A node takes over twice: in a rehearsal, and again while commands wait for the switch. The second time, it decodes and
checks only the rows of dicts, lists and tables whose bytes have changed. Tables are streamed.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import chain, repeat
from typing import TYPE_CHECKING, Any, NamedTuple, get_origin

import msgspec

from raftlog.core.deployment import StoredNames
from raftlog.core.versions import LEVEL
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.code.stored_names import ChangedMeanings
from raftlog.machine.event import encode_event
from raftlog.machine.handler import handlers_of
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.masking import masked_value
from raftlog.machine.method import Call
from raftlog.machine.saving.attributes import MIGRATION_ADVICE, ClassState
from raftlog.machine.saving.plain_data import split_map
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.strategy import detect_composed, detect_tables
from raftlog.machine.saving.stream_format import SnapshotHead, SnapshotRefused, StreamReader, write_stream
from raftlog.machine.serialization import USER_ERRORS
from raftlog.machine.state_kinds import discard_machine, unwrapped_class, unwrapped_machine
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.taking_over.old_state import OldCodeUnusable
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import UNSET_KEY
from raftlog.util.text import describe_error

if TYPE_CHECKING:
    from raftlog.machine.atomic.state import SavedRows, TableHead
    from raftlog.machine.taking_over.table_takeover import TableTakeover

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
    affected_tables: Collection[str]
    """The tables that have lost something."""

    def old_attributes(self, pieces: Iterable[bytes | SharedFile]) -> Iterator[bytes]:
        """Read the snapshot's stream again, and yield its attributes and affected tables as one MessagePack map."""
        if (saving := unwrapped_machine(self.state.machine)._state) is None or not saving.by_name:
            return
        reader = StreamReader(pieces)
        reader.head()
        for _ in reader.parts():  # the built-in tables
            pass
        has_tables, chunks = detect_tables(reader.parts())
        if has_tables:
            from raftlog.machine.atomic.state import with_tables_as_dicts

            chunks = with_tables_as_dicts(chunks, dict.fromkeys(self.affected_tables))
        yield from chunks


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
        self._tables: TableTakeover | None = None
        self._writer: tuple[int, StoredNames] | None = None
        """The class version and the names of the code that has written the remembered rows."""
        self._meanings: ChangedMeanings
        self._dropped: dict[str, None] = {}
        self._affected: set[str] = set()
        self._table = ""
        """The table that is being checked."""

    def rehearse(self, pieces: Iterable[bytes | SharedFile]) -> TakenOver:
        """Check a snapshot's stream as `restore` does, and prepare for that call. The state is not usable."""
        taken = self._restore(pieces, is_rehearsal=True)
        discard_machine(taken.state.machine)
        return taken

    def restore(self, pieces: Iterable[bytes | SharedFile]) -> TakenOver:
        """Restore a snapshot's stream. The result shares objects with earlier results, so use only the last one.

        Raises:
            SnapshotRefused: the class cannot restore the snapshot.
            StateLost: the class would lose or change a value, a pending timer or an unhandled event.
        """
        return self._restore(pieces, is_rehearsal=False)

    def _restore(self, pieces: Iterable[bytes | SharedFile], *, is_rehearsal: bool) -> TakenOver:
        applier, (head, pieces) = self._applier, _peek_head(pieces)
        version, names = writer = (
            head.machines[-1][1],
            () if head.deployment is None else head.deployment.names,
        )
        if writer != self._writer:
            self._meanings = applier.run_isolated(
                ChangedMeanings, names, applier.class_versions.newest, version
            )
            self._writer, self._rows, self._tables = writer, {}, None
        saving = unwrapped_class(applier.class_versions.class_at(version))._state
        with ExitStack() as on_failure:
            on_failure.callback(setattr, self, "_tables", None)
            if saving is not None and saving.by_name:
                state = self._restore_by_name(pieces, saving, on_failure, is_rehearsal=is_rehearsal)
            elif saving is not None and any(map(self._meanings.affects, saving.names)):
                state = self._rebuild(pieces := list(pieces), on_failure)
                applier.run_isolated(self._check_composed, pieces)
            else:  # only the class knows what its bytes mean
                state = self._rebuild(pieces, on_failure)
            applier.run_isolated(self._check_messages, state)
            on_failure.pop_all()
        return TakenOver(state, list(self._dropped), sorted(self._affected - {""}))

    def _rebuild(self, pieces: Iterable[bytes | SharedFile], on_failure: ExitStack) -> RestoredState:
        state = self._applier.rebuild(pieces)
        on_failure.callback(discard_machine, state.machine)
        return state

    def _check_composed(self, pieces: Iterable[bytes | SharedFile]) -> None:
        """Check the attributes that a class adds to base classes which save themselves."""
        reader = StreamReader(pieces)
        extension = reader.head().extension
        for _ in reader.parts():  # the built-in tables
            pass
        is_composed, chunks = detect_composed(reader.parts())
        if content := extension or (b"".join(chunks) if is_composed else b""):
            for name, old in _attributes_in(content).items():
                self._lose_if(self._meanings.find_in_attribute(name, old))

    def _check_messages(self, state: RestoredState) -> None:
        """Check that the class decodes pending timers and unhandled events, and keeps their values and meaning."""
        machine, newest = unwrapped_machine(state.machine), self._applier.class_versions.newest
        for timer in state.tables.timers.in_order():
            if problem := machine.check(timer.call):
                self._lose(f"a pending timer would fail: {problem}")
            elif isinstance(machine, Machine):
                self._lose_if(self._meanings.find_in_call(timer.call), "in a pending timer,")
                if self._meanings.may_convert_call(timer.call) and (method := machine.method_in(timer.call)):
                    self._compare_arguments(method.call, timer.call)
        for name, handler in handlers_of(newest).items():
            decoders = {kind: lenient_decoder(event) for kind, event in handler.kinds.items()}
            for event in queue.events if (queue := state.tables.outbox.queues.get(name)) else ():
                if event.kind not in decoders:
                    continue
                self._lose_if(self._meanings.find_in_event(event.kind, event.body), "in an unhandled event,")
                try:
                    value = decoders[event.kind](event.body)
                    may_differ = self._meanings.may_convert_event(event.kind)
                    new = encode_event(value, LEVEL) if may_differ else event.body
                except USER_ERRORS as error:
                    self._lose(
                        f"an unhandled event {event.kind} would never reach {name}: {describe_error(error)}"
                    )
                    continue
                if new != event.body:
                    path = f"in an unhandled event, {event.kind}"
                    self._compare_message(_decode(event.body), _decode(new), value, path)

    def _compare_arguments(self, call: Call, body: bytes) -> None:
        """Decode a timer's valid call and encode it again, and compare the arguments."""
        try:
            decoded = call.decode_any_name(body)
        except ValueError:
            decoded = call.forbidden_defaults.decode(body)
        values = msgspec.structs.astuple(decoded)
        try:
            new = call.encode(*values)
        except TypeError as error:
            self._lose(f"a pending timer would get other arguments: {error}")
            return
        if new != body:
            arguments = zip(call.names, _decode(body)[1:], _decode(new)[1:], values, strict=False)
            for name, before, after, value in arguments:
                self._compare_message(before, after, value, f"in a pending timer, {call.where}.{name}")

    def _compare_message(self, old: Any, new: Any, value: object, path: str) -> None:
        """Compare a timer or an event. Its bytes stay as they are, so a removed field is no loss."""
        for place, change in _differences(old, new, value, path, self._shown):
            if change:
                self._lose(f"{place} {change}")

    def _restore_by_name(
        self,
        pieces: Iterable[bytes | SharedFile],
        saving: ClassState,
        on_failure: ExitStack,
        *,
        is_rehearsal: bool,
    ) -> RestoredState:
        reader = StreamReader(pieces)
        head, built_in = reader.head(), list(reader.parts())
        had_tables, parts = detect_tables(reader.parts())
        tables: Iterable[tuple[TableHead, SavedRows]] = ()
        old: Mapping[str, msgspec.Raw]
        if had_tables:
            from raftlog.machine.atomic.state import read_saved

            try:
                old, tables = read_saved(parts)
            except ValueError as error:
                raise SnapshotRefused(str(error)) from error
        else:
            chunks = list(parts)
            reader.end()
            try:
                old = _attributes_in(b"".join(chunks))
            except ValueError:  # the other code had its own `write`
                return self._rebuild(write_stream(head, (built_in, chunks)), on_failure)
            del chunks
        dicts = {name: raw for name, raw in old.items() if name in saving.table_names}
        attributes = {name: raw for name, raw in old.items() if name not in dicts}
        state = self._restore_attributes(head, built_in, attributes, on_failure)
        if had_tables or dicts:
            machine = unwrapped_machine(state.machine)
            self._applier.run_isolated(
                lambda: self._restore_tables(machine, saving, dicts, tables, is_rehearsal=is_rehearsal)
            )
        if had_tables:
            if next(parts, None) is not None:
                raise SnapshotRefused("the snapshot is damaged: chunks follow its tables")
            reader.end()
        return state

    def _restore_tables(
        self,
        machine: StateMachine,
        saving: ClassState,
        dicts: Mapping[str, msgspec.Raw],
        tables: "Iterable[tuple[TableHead, SavedRows]]",
        *,
        is_rehearsal: bool,
    ) -> None:
        """Add the `dicts` that become tables, and the snapshot's `tables`, to a state with all other attributes."""
        from raftlog.machine.atomic.conversion import encode_as_dict
        from raftlog.machine.taking_over.table_takeover import TableTakeover

        loader = self._tables = self._tables or TableTakeover(self._applier.class_versions.folder)
        try:
            for name, raw in dicts.items():
                self._table = name
                loader.load(machine, name, raw, self, is_rehearsal=is_rehearsal)
            for head, batches in tables:
                name = self._table = head.name
                if name in saving.table_names:
                    loader.load(machine, name, (head, batches), self, is_rehearsal=is_rehearsal)
                elif name in saving.names:
                    rows = encode_as_dict(head.totals.rows, batches, saving.saved_types[name])
                    old = {name: msgspec.Raw(b"".join(rows))}
                    saving.restore(machine, [_encode(old)])
                    self._compare(old, machine)
                else:
                    self._drop(f"{machine.name}.{name}")
        except (StateLost, SnapshotRefused, OldCodeUnusable, MemoryError, OSError):
            raise
        except USER_ERRORS as error:
            reason = describe_error(error).removesuffix(MIGRATION_ADVICE)
            raise SnapshotRefused(
                f"{machine.name}.{self._table} could not restore its rows: {reason}{MIGRATION_ADVICE}"
            ) from error
        finally:
            self._table = ""

    def check_row(self, place: str, key: object, value: object, old: bytes, new: bytes) -> None:
        """Check a row of the table at `place`, whose value was stored as `old` and will be stored as `new`."""
        self._lose_if(self._meanings.find_in_row(self._table, key, old))
        if new is not old:
            self._compare_values(_decode(old), _decode(new), value, f"{place}[...]")

    def has_changed_meaning(self, table: str) -> bool:
        """Return whether a table's rows need `check_row` even if its signature, which lacks most defaults, is equal."""
        return self._meanings.affects(table)

    def check_key(self, place: str, old: bytes, new: bytes) -> None:
        """Check a key of a dict that the table at `place` encodes differently."""
        if _decode(old) != _decode(new):
            self._lose(f"{place} would lose the key {self._shown(_decode(old))}")

    def _restore_attributes(
        self,
        head: SnapshotHead,
        built_in: Sequence[bytes],
        old: dict[str, msgspec.Raw],
        on_failure: ExitStack,
    ) -> RestoredState:
        rows = {name: found for name, raw in old.items() if (found := _rows_in(raw)) is not None}
        changed = {name: self._changed_keys(name, rows[name]) for name in self._rows.keys() & rows.keys()}
        reduced = old | {name: _selected(old[name], rows[name], keys) for name, keys in changed.items()}
        state = self._rebuild(write_stream(head, (built_in, [_encode(reduced)])), on_failure)
        self._applier.run_isolated(self._compare, reduced, machine := unwrapped_machine(state.machine))
        if not self._applier.run_isolated(self._merge_rows, machine, rows, changed):
            return self._restore_attributes(head, built_in, old, on_failure)
        return state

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
        assert machine._state is not None, "the class saves its attributes by name"
        try:
            new = _attributes_in(
                b"".join(machine._state.encode_attributes(machine, _attribute_names(machine)))
            )
        except USER_ERRORS as error:
            raise SnapshotRefused(f"{machine.name} cannot save it: {describe_error(error)}") from error
        for name, before in old.items():
            path = f"{machine.name}.{name}"
            if name not in new:
                self._drop(path)
                continue
            self._lose_if(self._meanings.find_in_attribute(name, before))
            if before != new[name]:
                self._compare_values(_decode(before), _decode(new[name]), getattr(machine, name, None), path)

    def _compare_values(self, old: Any, new: Any, value: object, path: str) -> None:
        for place, change in _differences(old, new, value, path, self._shown):
            if change:
                self._lose(f"{place} {change}")
            else:
                self._drop(place)

    def _shown(self, value: object) -> str:
        newest = self._applier.class_versions.newest
        text = repr(masked_value(newest, value, had_secrets=self._meanings.had_secrets))
        return text if len(text) <= _MAX_SHOWN else f"{text[:_MAX_SHOWN]}..."

    def _lose_if(self, finding: str, where: str = "a stored") -> None:
        if finding:
            self._lose(f"{where} {finding}")

    def _lose(self, problem: str) -> None:
        if not self._accepts_loss:
            raise StateLost(problem)
        self._drop(problem.partition(" would ")[0])

    def _drop(self, what: str) -> None:
        self._dropped[what] = None
        self._affected.add(self._table)


def _differences(
    old: Any, new: Any, value: object, path: str, shown: Callable[[object], str]
) -> Iterator[tuple[str, str]]:
    """Compare decoded MessagePack, and yield each place that differs with its change, or with "" for a removed field.

    Only the restored `value` tells the rows of a dict from an object's fields.
    """
    if old == new:
        return
    if type(old) is dict and type(new) is dict and not isinstance(value, Mapping):
        for name, before in old.items():
            if name == UNSET_KEY:  # lists fields, and so changes with them
                continue
            if name not in new:
                yield f"{path}.{name}", ""
            elif before != new[name]:
                yield from _differences(
                    before, new[name], getattr(value, str(name), None), f"{path}.{name}", shown
                )
    elif type(old) is dict and type(new) is dict and isinstance(value, Mapping):
        for (key, before), after, row in zip(old.items(), new.values(), value.values(), strict=False):
            if key not in new:
                yield path, f"would lose the key {shown(key)}"
                return
            yield from _differences(before, after, row, f"{path}[...]", shown)
        if len(new) < len(old):
            yield path, f"would keep only {len(new):,} of its {len(old):,} keys"
    elif type(old) is list and type(new) is list:
        is_object = isinstance(value, msgspec.Struct) or hasattr(value, "_fields")
        items = chain(value if isinstance(value, Sequence) else (), repeat(None))
        for before, after, item in zip(old, new, items, strict=False):
            yield from _differences(before, after, item, f"{path}[...]", shown)
        if len(new) < len(old) and is_object:
            yield f"the last fields of {path}", ""
        elif len(new) < len(old):
            yield path, f"would keep only {len(new):,} of its {len(old):,} items"
    elif old == old:
        yield path, f"would change from {shown(old)} to {shown(new)}"


def _peek_head(pieces: Iterable[bytes | SharedFile]) -> tuple[SnapshotHead, Iterator[bytes | SharedFile]]:
    """Return the head of a stream, and the whole stream."""
    rest, seen = iter(pieces), list[bytes | SharedFile]()

    def remembered() -> Iterator[bytes | SharedFile]:
        for piece in rest:
            seen.append(piece)
            yield piece

    return StreamReader(remembered()).head(), chain(seen, rest)


def _attribute_names(machine: StateMachine) -> list[str]:
    """Return the names of the saved attributes that are not tables."""
    state = machine._state
    return [] if state is None else [name for name in state.names if name not in state.table_names]


def _has_independent_rows(machine: StateMachine, name: str) -> bool:
    """Return whether an attribute is a plain dict or list, without a validator or a second name for the whole."""
    state, container = machine._state, getattr(machine, name, None)
    if state is None or type(container) not in (dict, list) or name not in state.live_names:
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


def _is_array(raw: msgspec.Raw | bytes) -> bool:
    first = memoryview(raw)[0]
    return 0x90 <= first <= 0x9F or first in (0xDC, 0xDD)


def _selected(raw: msgspec.Raw, rows: Mapping[Any, msgspec.Raw], keys: Sequence[Any]) -> msgspec.Raw:
    selection = [rows[key] for key in keys] if _is_array(raw) else {key: rows[key] for key in keys}
    return msgspec.Raw(_encode(selection))


def _decode(raw: msgspec.Raw | bytes) -> Any:
    """Decode MessagePack without types. A map whose keys are objects becomes a flat list of keys and values."""
    try:
        return msgspec.msgpack.decode(raw)
    except (ValueError, TypeError):
        content = bytes(raw)
    if _is_array(raw):
        return list(map(_decode, _list_rows_in(content)))
    return content if (items := split_map(content)) is None else list(map(_decode, items))
