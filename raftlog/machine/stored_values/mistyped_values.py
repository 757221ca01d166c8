"""`Repair`: makes a stored value decodable that has never fitted its annotation, such as `cents / 2` under `int`.

A takeover repairs only with an operator's approval. The snapshot at the switch keeps the old bytes, so every later
restore of that snapshot by the new code repeats the repair. The result depends on nothing but the bytes and the class.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Final, get_origin

import msgspec
from msgspec import Raw
from msgspec import inspect as shapes

from raftlog.core.deployment import StoredNames
from raftlog.core.versions import REPAIRS_FIELDS
from raftlog.machine.code.stored_names import ChangedMeanings
from raftlog.machine.sandbox.scope import run_outside
from raftlog.machine.saving.encoded_values import Container, Data, container_in, values_in
from raftlog.machine.state_kinds import discard_machine, unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.changes import Change, Kind
from raftlog.machine.stored_values.places import Form, Place, decode_untyped, split_fields
from raftlog.machine.tracking.state import level_of
from raftlog.machine.values.nodes import classes_of
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.machine.values.type_tree import type_tree

_encode = msgspec.msgpack.encode
_CONVERSIONS: Final[dict[type, Callable[[Decimal], object]]] = {
    int: int,
    float: float,
    str: str,
    Decimal: str,
}


class AnnotationChanged(Exception):
    """A value does not decode, and is not known to be mistyped. Only a migration may convert it."""


class _Unusable(Exception):
    """A value has no replacement, so the enclosing field, row or attribute must go."""

    def __init__(self, place: Place, problem: str) -> None:
        self.place, self.problem = place, problem


def restore_repairing(
    machine: StateMachine,
    names: StoredNames,
    newest: type[StateMachine],
    chunks: Iterable[bytes],
    version: int,
) -> None:
    """Restore a new state machine from the attributes that the code with these `names` has written."""
    content = b"".join(chunks)
    try:
        machine.restore([content], version)
    except (ValueError, TypeError) as error:
        try:
            repaired = Repair(
                unwrapped_class(type(machine)), ChangedMeanings(names, newest, version), level_of(machine)
            ).of_attributes(content)
        except AnnotationChanged, ValueError:
            raise error from None
        machine.restore([repaired], version)


class Repair:
    """Converts a mistyped number. Any other mistyped value takes the smallest part with it that may be absent.

    If there is no such part, the value is replaced by the one at the same place of the attribute's initial value.
    """

    def __init__(
        self,
        cls: type[StateMachine],
        meanings: ChangedMeanings,
        level: int,
        shown: Callable[[object], str] = repr,
        report: Callable[[Change], None] = lambda change: None,
    ) -> None:
        assert cls._state is not None, "the class has attributes"
        self._saving, self._meanings, self._shown, self._report = cls._state, meanings, shown, report
        self._cls, self._level = cls, level
        self._name = ""

    def of_attributes(self, content: bytes) -> bytes:
        """Repair a map of attributes. Raises AnnotationChanged or ValueError."""
        attributes: dict[str, Data | None] = dict(self._saving.split_attributes(content))
        for name, hint in self._saving.saved_types.items():
            if (data := attributes.get(name)) is not None:
                attributes[name] = self.of_attribute(name, Place(name, type_tree(hint)), data)
        return self._saving.join_attributes(
            {name: data for name, data in attributes.items() if data is not None}
        )

    def of_attribute(self, name: str, place: Place, data: Data) -> Data | None:
        """Repair an attribute or some of its rows. None stands for the initial value. Raises AnnotationChanged."""
        self._name = name
        if self._decodes(data):
            return data
        container, found = container_in(data), place.form_of(data)
        try:
            if container and found and get_origin(self._saving.saved_types[name]) in (dict, list):
                # Row by row, so that the result is the same for any grouping of the rows.
                rows = self._rows(found[0], data, container, lambda row: self._decodes(container.join(row)))
                return container.join(list(rows))
            return self._value(place, data, self._initial_value())
        except _Unusable as unusable:
            self._lose(unusable, f"{place.path} would get its initial value")
            return None

    def _initial_value(self) -> Data | None:
        """Return the initial value of the attribute, if its parts may replace mistyped values."""
        if self._level < REPAIRS_FIELDS or self._name in self._saving.table_names:
            return None
        try:
            fresh = run_outside(self._cls)
        except TypeError:  # only a factory can create the class
            return None
        try:
            return self._saving.encode_attribute(fresh, self._name) or None
        finally:
            discard_machine(fresh)

    def _decodes(self, data: Data) -> bool:
        try:
            self._saving.decode(self._saving.join_attributes({self._name: data}), self._level)
        except ValueError:
            return False
        return True

    def _value(self, place: Place, data: Data, initial: Data | None = None) -> Data:
        if (found := place.form_of(data)) is not None:
            form, container, content = found
            wrapper = bytes(data)[: len(data) - len(content)]
            if form.is_object and form.is_map:
                data = wrapper + container.join(
                    list(self._fields(form, content, container, _parts_of(form, initial)))
                )
            elif form.is_object or isinstance(form.node, shapes.TupleType):
                items, spares = enumerate(values_in(content, container)), _parts_of(form, initial)
                data = wrapper + container.join(
                    [self._required(form, str(at), item, spares) for at, item in items]
                )
            else:
                data = wrapper + container.join(list(self._rows(form, content, container)))
        classes = classes_of(place.node)
        # Only the outermost types take a bool for a number.
        is_bool = bytes(data) in (b"\xc2", b"\xc3") and bool not in classes
        if not is_bool and _fits(place, data):
            return data
        value = decode_untyped(data)
        is_same = self._meanings.has_same_type(self._name, place.steps, place.node)
        is_scalar = all(
            form.is_map is None and not isinstance(form.node, shapes.EnumType) for form in place.forms
        )
        if not (is_same or is_bool or (is_same is None and (is_scalar or value is None))):
            raise AnnotationChanged
        problem = f"holds {self._shown(value)}, which is no valid {place.codec.name}"
        for cls in classes if isinstance(value, int | float | str) else ():
            with suppress(ArithmeticError, KeyError, ValueError):
                number = Decimal(value if isinstance(value, bool) else str(value))
                if _fits(place, new := _encode(converted := _CONVERSIONS[cls](number))):
                    detail = f"{problem}, and would become {self._shown(converted)}"
                    self._report(Change(Kind.MISTYPED, place.path, detail))
                    return new
        raise _Unusable(place, problem)

    def _required(self, form: Form, step: str, data: Data, initial: dict[str, Data]) -> Data:
        """Repair a part that cannot be absent. `initial` has the parts of the enclosing value at first."""
        try:
            return self._value(form.part(step), data, initial.get(step))
        except _Unusable as unusable:
            if step not in initial:
                raise
            self._lose(unusable, f"{form.part(step).path} would get its initial value")
            return initial[step]

    def _fields(
        self, form: Form, data: Data, container: Container, initial: dict[str, Data]
    ) -> Iterator[Data]:
        values = iter(values_in(data, container))
        for key, value in zip(values, values, strict=True):
            field = form.fields.get(step := f".{decode_untyped(key)}")
            try:
                if field is None or (field.default is None and bytes(value) == b"\xc0"):
                    yield from (key, value)
                elif field.required:
                    yield from (key, self._required(form, step, value, initial))
                else:
                    yield from (key, self._value(form.part(step), value, initial.get(step)))
            except _Unusable as unusable:
                if field is None or field.required:
                    raise
                self._lose(unusable, f"{form.part(step).path} would get its default")

    def _rows(
        self,
        form: Form,
        data: Data,
        container: Container,
        is_valid: Callable[[list[Raw]], bool] | None = None,
    ) -> Iterator[Data]:
        values = iter(values_in(data, container))
        for row in map(list, zip(*[values] * container.width, strict=True)):
            try:
                if is_valid is not None and is_valid(row):
                    yield from row
                else:
                    yield from [self._value(form.part(form.step_at(at)), item) for at, item in enumerate(row)]
            except _Unusable as unusable:
                name = f"the key {self._shown(decode_untyped(row[0]))}" if container.is_map else "that item"
                self._lose(unusable, f"{form.place.path} would lose {name}")

    def _lose(self, unusable: _Unusable, outcome: str) -> None:
        self._report(Change(Kind.MISTYPED, unusable.place.path, f"{unusable.problem}, so {outcome}"))


def _parts_of(form: Form, data: Data | None) -> dict[str, Data]:
    """Return the fields or items of a value by their steps, if the value has this form."""
    if data is None or (found := form.place.form_of(data)) is None or found[0] is not form:
        return {}
    _, container, content = found
    if container.is_map:
        return {f".{name}": part for name, part in split_fields(content).items()}
    return {str(at): part for at, part in enumerate(values_in(content, container))}


def _fits(place: Place, data: Data) -> bool:
    try:
        place.codec.decode(Raw(data))
    except USER_ERRORS:
        return False
    return True
