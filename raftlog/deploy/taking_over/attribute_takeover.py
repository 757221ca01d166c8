"""The part of a `Takeover` that restores attributes, and checks their values and the rows of tables."""

import copy
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, get_origin

import msgspec

from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.deploy.taking_over.losses import WRITE_MIGRATION, AttributeRefused, Losses
from raftlog.deploy.taking_over.row_groups import RowGroup, patch_dict, restore_groups
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.atomic.value_codec import runs_user_code
from raftlog.machine.code.stored_names import ITEMS, ChangedMeanings, StoredPlace
from raftlog.machine.saving.attributes import MIGRATION_ADVICE, fill_container
from raftlog.machine.saving.encoded_values import Container, Data, ValueReader
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.changes import Change, ChangeFinder, Kind, replaced, varies
from raftlog.machine.stored_values.initial_values import EMPTY, find_varying_attribute
from raftlog.machine.stored_values.mistyped_values import AnnotationChanged, Repair
from raftlog.machine.stored_values.places import Place, decode_untyped
from raftlog.machine.stored_values.varying_defaults import sample
from raftlog.machine.tracking.value_tree import fill_defaults
from raftlog.machine.values.codec import map_head
from raftlog.machine.values.conversions import Converted
from raftlog.machine.values.nodes import has_node
from raftlog.machine.values.serialization import USER_ERRORS, contains
from raftlog.machine.values.type_tree import type_tree
from raftlog.util.text import describe_error

_encode = msgspec.msgpack.Encoder().encode
_ZEROS = EMPTY | set(map(_encode, (0, 0.0, False, "", b"")))


class AttributeTakeover:
    """Takes over the attributes of one class from snapshots of one other code.

    A dict or list is read in groups of rows, and a group that the last snapshot had is neither decoded nor checked
    again. So all results share their rows, and no command may have run on an earlier result.
    """

    def __init__(
        self,
        cls: type[StateMachine],
        make: Callable[[], StateMachine],
        meanings: ChangedMeanings,
        losses: Losses,
        shown: Callable[[object], str],
        level: int,
    ) -> None:
        assert cls._state is not None, "the class has attributes"
        self._cls, self._make, self._saving = cls, make, cls._state
        self._level = level
        self._meanings, self._losses, self._shown = meanings, losses, shown
        types = self._saving.saved_types
        self._places = {name: Place(f"{cls.name}.{name}", type_tree(types[name])) for name in types}
        self._with_hooks = {
            name for name in types if runs_user_code(types[name]) or contains(types[name], Converted)
        }
        self._finder = ChangeFinder(shown, self._report)
        self._repair = Repair(cls, meanings, level, shown, losses.add)
        self._filled: dict[str, Kind] = {}
        """The places in the value that is being compared which have got something other than a constant default."""
        self._groups: dict[str, tuple[list[RowGroup], Any]] = {}
        """The restored rows of the last state by attribute, in groups and joined."""
        self._steady: set[str] = set()
        """The new attributes whose initial values are known not to vary."""

    def restore(
        self, machine: StateMachine, values: ValueReader, skipped: Collection[str] = ()
    ) -> tuple[list[str], dict[str, Data]]:
        """Restore and check a map of attributes. Return all names, and the values that are dropped or become tables."""
        names, others, whole = list[str](), dict[str, Data](), dict[str, Data]()
        with self.restoring(""):
            if not (attributes := values.enter()).is_map:
                raise ValueError("the other code has saved its state itself, and not as attributes")
        for _ in range(attributes.rows):
            with self.restoring(""):
                names.append(
                    name := self._saving.keys.name_of(msgspec.msgpack.decode(values.value(), type=str))
                )
            with self.restoring(name):
                if name in skipped:
                    values.value()
                elif name not in self._saving.names or name in self._saving.table_names:
                    others[name] = values.value()
                elif (rows := values.peek_container()) and self._has_independent_rows(machine, name, rows):
                    self._restore_rows(machine, name, rows, values)
                elif (data := self.restore_whole(machine, name, values.value())) is not None:
                    whole[name] = data
        if not values.has_ended:
            raise SnapshotRefused("the snapshot is damaged: data follows its attributes")
        # Two attributes may share one container, so all of them are restored first.
        for name in list(whole):
            self.compare_whole(machine, name, whole.pop(name))
        return names, others

    def restore_whole(self, machine: StateMachine, name: str, data: Data) -> Data | None:
        """Restore one attribute. Return the data that it has come from, or None if it keeps its initial value."""
        return self.with_repair(name, data, partial(self.restore_as_is, machine, name))

    def restore_as_is(self, machine: StateMachine, name: str, data: Data) -> None:
        """Restore one attribute without repairs. A new field keeps the default that it gets now."""
        self._saving.restore(machine, (map_head(1), _encode(self._saving.keys.key_of(name)), data))
        if self._level >= COMMANDS_ARE_ATOMIC and name not in self._saving.table_names:
            fill_defaults(getattr(machine, name, None))

    def with_repair(self, name: str, data: Data, use: Callable[[Data], None]) -> Data | None:
        """Pass an attribute to `use`, again without its mistyped values if that fails. Return what was used."""
        try:
            use(data)
        except (ValueError, TypeError) as error:
            try:
                repaired = self.repaired(name, data)
            except AnnotationChanged:
                raise error from None
            if repaired is not None:
                use(repaired)
            return repaired
        return data

    def repaired(self, name: str, data: Data) -> Data | None:
        """Return an attribute without its mistyped values, or None for its initial value. Raises AnnotationChanged."""
        return self._repair.of_attribute(name, self._places[name], data)

    def compare_whole(self, machine: StateMachine, name: str, old: Data) -> None:
        with self.restoring(name):
            self._losses.add_problem(self._meanings.find_in_attribute(name, old), "a stored")
            new = self._saving.encode_attribute(machine, name)
            self._compare(name, old, new, partial(self._convert, name, old))

    def check_names(self, machine: StateMachine, stored: Collection[str], gone: Mapping[str, Data]) -> None:
        """Check the attributes that the class adds to the `stored` ones, and the values that it drops.

        A table in `gone` is given by its totals.
        """
        added = [name for name in self._saving.names if name not in stored]
        with self.restoring(""):
            unchecked = [name for name in added if name not in self._steady]
            if found := find_varying_attribute(self._cls, self._make, unchecked):
                self._losses.add(varies(f"{self._cls.name}.{found[0]}", found[1]))
            self._steady.update(added)
            has_only_zeros = all(self._saving.encode_attribute(machine, name) in _ZEROS for name in added)
        for name, data in gone.items():
            path = f"{self._cls.name}.{name}"
            # Without a record of the initial value, only a value that no rename could change is harmless.
            if (is_initial := self._meanings.is_initial(name, data)) is None:
                is_initial = has_only_zeros and bytes(data) in _ZEROS
            if added and not is_initial:
                self._losses.add(
                    replaced(path, self._saving.keys.key_of(name), data, self._shown, self._cls.name, added)
                )
            else:
                self._losses.add(Change(Kind.REMOVED, path))

    @contextmanager
    def restoring(self, name: str) -> Iterator[None]:
        """Raise SnapshotRefused for an error of the user's types or code in an attribute, or in the state if ""."""
        try:
            yield
        except SnapshotRefused, OldCodeUnusable, MemoryError, OSError:
            raise
        except USER_ERRORS as error:
            reason = describe_error(error).removesuffix(MIGRATION_ADVICE)
            if not name:
                raise SnapshotRefused(f"{self._cls.name} could not restore its state: {reason}") from error
            what = "rows" if name in self._saving.table_names else "value"
            remedy = (
                "Let the annotation allow what is stored or add ConvertedFrom, mark a renamed field with RenamedFrom, "
                f"and give new fields a constant default, or {WRITE_MIGRATION}"
            )
            if function := self._meanings.lost_conversion(name):
                remedy = f"The values were converted by {function}(), and nothing converts back: keep ConvertedFrom"
            elif name in self._places and has_node(self._places[name].node, Converted):
                remedy = f"Let each function of ConvertedFrom take all stored values. {remedy}"
            refused = AttributeRefused(
                f"{self._cls.name}.{name} could not restore its {what}: {reason}. {remedy}"
            )
            refused.attribute = name
            raise refused from error

    # -- as `RowChecks`

    def check_row(self, table: str, key: object, old: bytes, new: bytes, again: Callable[[], bytes]) -> None:
        """Check a row of a table, whose value was stored as `old` and will be stored as `new`."""
        self._losses.add_problem(self._meanings.find_in_row(table, key, old), "a stored")
        if new is not old:
            rows = self._places[table].forms[0].part(ITEMS), self._meanings.stored_place(table).at(ITEMS)
            self._compare(table, old, new, again, rows)

    def has_changed_meaning(self, table: str) -> bool:
        """Return whether a table's rows need `check_row` even if its signature, which lacks most defaults, is equal."""
        return self._meanings.affects(table)

    def check_key(self, table: str, old: bytes, new: bytes) -> None:
        """Check a key of a dict that a table encodes differently."""
        if (key := decode_untyped(old)) != decode_untyped(new):
            self._losses.add(
                Change(Kind.CHANGED, self._places[table].path, f"would lose the key {self._shown(key)}")
            )

    # -- dicts and lists

    def _has_independent_rows(self, machine: StateMachine, name: str, rows: Container) -> bool:
        """Return whether an attribute is a dict or list, without a validator or a second name for the whole."""
        saving, initial = self._saving, getattr(machine, name, None)
        if name not in saving.live_names or get_origin(saving.saved_types[name]) is not (
            dict if rows.is_map else list
        ):
            return False
        return initial is None or sum(getattr(machine, other, None) is initial for other in saving.names) == 1

    def _restore_rows(
        self, machine: StateMachine, name: str, container: Container, values: ValueReader
    ) -> None:
        restore = partial(self._restore_group, name, initial=getattr(machine, name, None))
        earlier, restored = self._groups.pop(name, ([], None))
        groups = list(restore_groups(values, earlier, restore))
        if not (type(restored) is dict and patch_dict(restored, earlier, groups)):
            restored = {} if container.is_map else []
            add = restored.update if isinstance(restored, dict) else restored.extend
            for group in groups:
                add(group.restored)
        self._saving.assign(machine, {name: restored})
        self._groups[name], count = (groups, restored), sum(len(group.restored) for group in groups)
        if (kept := len(getattr(machine, name))) < count:
            detail = f"would keep only {kept:,} of its {count:,} {'keys' if container.is_map else 'items'}"
            self._losses.add(Change(Kind.CHANGED, self._places[name].path, detail))

    def _restore_group(self, name: str, group: Data, initial: object) -> Any:
        decoded: list[Any] = []
        old = self.with_repair(name, group, lambda data: decoded.append(self._decode(name, data)))
        assert old is not None, "a repair removes rows, and keeps their container"
        [rows] = decoded
        # The container that `__init__` has created may change the rows, as a `defaultdict` of short deques does.
        held = rows if type(initial) in (dict, list) else fill_container(copy.copy(initial), rows)
        self._losses.add_problem(self._meanings.find_in_attribute(name, old), "a stored")
        self._compare(name, old, self._saving.encode_value(name, held), partial(self._convert, name, old))
        return rows

    # -- comparing

    def _decode(self, name: str, data: Data) -> Any:
        value = self._saving.decode(self._saving.join_attributes({name: data}), self._level)[name]
        if self._level >= COMMANDS_ARE_ATOMIC:
            fill_defaults(value)
        return value

    def _convert(self, name: str, data: Data) -> bytes:
        return self._saving.encode_value(name, self._decode(name, data))

    def _compare(
        self,
        name: str,
        old: Data,
        new: Data,
        again: Callable[[], bytes],
        within: tuple[Place, StoredPlace] | None = None,
    ) -> None:
        """Compare an attribute, or a value `within` it. `again` repeats the conversion from `old` to `new`."""
        self._filled.clear()
        self._finder.compare(*(within or (self._places[name], self._meanings.stored_place(name))), old, new)
        if self._filled and name in self._with_hooks and (why := sample(again).why_varies):
            if Kind.CONVERTED in self._filled.values():
                raise SnapshotRefused(
                    f"{' or '.join(self._filled)} would get another value on each node, because {why}: let the "
                    "function of ConvertedFrom depend only on its argument"
                )
            self._losses.add(varies(" or ".join(self._filled), why))

    def _report(self, change: Change) -> None:
        if change.kind in (Kind.FILLED, Kind.CONVERTED):
            self._filled[change.place] = change.kind
        else:
            self._losses.add(change)
