"""`Repair`: makes a stored value decodable that has never fitted its annotation, such as `cents / 2` under `int`.

A takeover repairs only with an operator's approval. The snapshot at the switch keeps the old bytes, so every later
restore of that snapshot by the new code repeats the repair. The result depends on nothing but the bytes and the types.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from typing import Final, get_origin

import msgspec
from msgspec import Raw
from msgspec import inspect as shapes

from raftlog.core.deployment import StoredNames
from raftlog.machine.code.stored_names import ChangedMeanings
from raftlog.machine.saving.attributes import ClassState
from raftlog.machine.saving.encoded_values import Container, Data, container_in, values_in
from raftlog.machine.serialization import USER_ERRORS
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.changes import Change, Kind
from raftlog.machine.stored_values.places import Form, Place, decode_untyped, split_fields
from raftlog.machine.tracking.state import level_of
from raftlog.machine.values.codec import map_head
from raftlog.machine.values.nodes import classes_of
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
    content, saving = b"".join(chunks), machine._state
    assert saving is not None, "the class has attributes"
    try:
        machine.restore([content], version)
    except (ValueError, TypeError) as error:
        try:
            repaired = Repair(
                saving, ChangedMeanings(names, newest, version), level_of(machine)
            ).of_attributes(content)
        except AnnotationChanged, ValueError:
            raise error from None
        machine.restore([repaired], version)


class Repair:
    """Converts a mistyped number. Any other mistyped value takes the smallest part with it that may be absent."""

    def __init__(
        self,
        saving: ClassState,
        meanings: ChangedMeanings,
        level: int,
        shown: Callable[[object], str] = repr,
        report: Callable[[Change], None] = lambda change: None,
    ) -> None:
        self._saving, self._meanings, self._shown, self._report = saving, meanings, shown, report
        self._level = level
        self._name = ""

    def of_attributes(self, content: bytes) -> bytes:
        """Repair a map of attributes. Raises AnnotationChanged or ValueError."""
        attributes: dict[str, Data | None] = dict(split_fields(content))
        for name, hint in self._saving.saved_types.items():
            if (data := attributes.get(name)) is not None:
                attributes[name] = self.of_attribute(name, Place(name, type_tree(hint)), data)
        return _encode({name: Raw(data) for name, data in attributes.items() if data is not None})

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
            return self._value(place, data)
        except _Unusable as unusable:
            self._lose(unusable, f"{place.path} would get its initial value")
            return None

    def _decodes(self, data: Data) -> bool:
        try:
            self._saving.decode(b"".join((map_head(1), _encode(self._name), data)), self._level)
        except ValueError:
            return False
        return True

    def _value(self, place: Place, data: Data) -> Data:
        if (found := place.form_of(data)) is not None:
            form, container, content = found
            wrapper = bytes(data)[: len(data) - len(content)]
            if form.is_object and form.is_map:
                data = wrapper + container.join(list(self._fields(form, content, container)))
            elif form.is_object or isinstance(form.node, shapes.TupleType):
                items = enumerate(values_in(content, container))
                data = wrapper + container.join([self._value(form.part(str(at)), item) for at, item in items])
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

    def _fields(self, form: Form, data: Data, container: Container) -> Iterator[Data]:
        values = iter(values_in(data, container))
        for key, value in zip(values, values, strict=True):
            field = form.fields.get(step := f".{decode_untyped(key)}")
            try:
                is_valid = field is None or (field.default is None and bytes(value) == b"\xc0")
                yield from (key, value if is_valid else self._value(form.part(step), value))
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


def _fits(place: Place, data: Data) -> bool:
    try:
        place.codec.decode(Raw(data))
    except USER_ERRORS:
        return False
    return True
