"""`ChangeFinder`: compares a value as the old code has stored it with the same value as the new code stores it."""

from collections.abc import Callable, Iterator
from datetime import datetime
from enum import Enum, auto
from itertools import chain
from typing import NamedTuple

import msgspec
from msgspec import NODEFAULT
from msgspec.inspect import UnionType

from raftlog.machine.code.stored_names import ITEMS, KEYS, StoredPlace
from raftlog.machine.saving.encoded_values import Container, Data, container_in, values_in
from raftlog.machine.stored_values.approvals import digest_of_loss
from raftlog.machine.stored_values.places import Form, Place, decode_untyped, split_fields, unwrap
from raftlog.machine.stored_values.varying_defaults import why_class_default_varies, why_factory_varies
from raftlog.machine.values.codec import UNSET_KEY, conversion_in
from raftlog.machine.values.nodes import OBJECT_TYPES, classes_of, has_node

_NIL = msgspec.msgpack.encode(None)


class Kind(Enum):
    CHANGED = auto()
    """The value would be another, or would be gone although its name remains."""
    REMOVED = auto()
    """The class no longer has the name, and either has no new name, or the value was the default."""
    REPLACED = auto()
    """The class drops a value that is not the default and adds a name, as a rename does."""
    UNCONVERTED = auto()
    """The class would misread a timer or an event, which no migration converts."""
    MISTYPED = auto()
    """The value has never fitted its annotation."""
    FILLED = auto()
    """The stored object lacks the field, and gets something other than a constant default."""
    CONVERTED = auto()
    """A function of `ConvertedFrom` has given the value. That is no loss."""
    VARIES = auto()
    """The stored object lacks the field, and replicas would give it different values."""


class Change(NamedTuple):
    kind: Kind
    place: str
    detail: str = ""
    """What would happen, as the rest of a sentence that begins with the place."""
    annotation: str = ""
    """The `RenamedFrom` that would declare the change as a rename."""

    @property
    def digest(self) -> str:
        """The name under which an operator approves this change."""
        return digest_of_loss(self.kind.name, self.place)


class ChangeFinder:
    """Reads both encodings one level at a time, and descends only where they differ."""

    def __init__(self, shown: Callable[[object], str], report: Callable[[Change], None]) -> None:
        """`shown` formats a stored value for a message."""
        self._shown = shown
        self._report = report
        self._why_varies: dict[tuple[Form, str], str] = {}
        self._hides_defaults: dict[tuple[Place, tuple[str, ...]], bool] = {}
        self._has_hidden_defaults = False
        """Whether `hides_default` holds for any place, so that equal parts cannot be skipped."""

    def compare(self, place: Place, stored: StoredPlace, old: Data, new: Data) -> None:
        """Report the changes between two encodings of a value."""
        if not self.hides_default(place, stored) and msgspec.Raw(old) == msgspec.Raw(new):
            return
        if place.converted is not None and conversion_in(old) != place.converted.name:
            self._check_conversion(place, stored, old)
            return
        if (found := place.form_of(new)) is not None:
            form, after, content = found
            is_wrapped = content is not new
            before = unwrap(old)[1] if is_wrapped or form.is_object else old
            # Without a wrapper, only its fields show that an old value has become the right alternative.
            is_comparable = form.is_object or not is_wrapped or before is not old
            if is_comparable and (container := container_in(before)) and container.is_map == after.is_map:
                if form.is_object and form.is_map:
                    self._compare_fields(form, stored.of(old), before, content)
                elif form.is_map:
                    self._compare_rows(form, stored.of(old), before, content, container, after)
                else:
                    self._compare_items(form, stored.of(old), before, content, container, after)
                return
        if (
            type(place.node) is UnionType
        ):  # msgspec wraps no member, but `codec` may, as in `Literal["a"] | str`
            old, new = unwrap(old)[1], unwrap(new)[1]
        was, now = decode_untyped(old), decode_untyped(new)
        if isinstance(was, datetime) and isinstance(now, str):  # calls and events have timestamps
            was = msgspec.to_builtins(was)
        if was != now and was == was:  # NaN differs from itself
            hint = "" if type(was) is type(now) or None in (was, now) else " (a new type needs ConvertedFrom)"
            self._change(place, f"would change from {self._shown(was)} to {self._shown(now)}{hint}")

    def _check_conversion(self, place: Place, stored: StoredPlace, old: Data) -> None:
        """Check that the function of a `ConvertedFrom` has got the whole value. Any result is intended."""
        if bytes(old) != _NIL:
            former = place.former.codec
            self.compare(place.former, stored, old, former.encode(former.decode(msgspec.Raw(old))))
        self._report(Change(Kind.CONVERTED, place.path))

    def hides_default(self, place: Place, stored: StoredPlace) -> bool:
        """Return whether even equal encodings may lack a new field whose default varies.

        An object leaves a default of its class body to the class, and does not encode it.
        """
        if (hides := self._hides_defaults.get(key := (place, stored.layout))) is None:
            hides = self._hides_defaults[key] = any(
                self.hides_default(form.part(step), stored.at(step))
                or (
                    step in form.fields
                    and form.fields[step].default is not NODEFAULT
                    and not stored.had_default(step)
                    and bool(self._why_default_varies(form, step))
                )
                for form in place.forms
                for step in form.steps
            )
        return hides

    def _compare_fields(self, form: Form, stored: StoredPlace, old: Data, new: Data) -> None:
        try:
            before, after = split_fields(old), split_fields(new)
        except ValueError:  # the old value was a dict with other keys
            self._change(form.place, f"would change from {self._shown(decode_untyped(old))}")
            return
        lacking = [step for step in form.fields if step[1:] not in before]
        for key, value in before.items():
            if key == UNSET_KEY:  # lists fields, and so changes with them
                continue
            step = f".{key}"
            if key in after:
                if value != after[key] or self._has_hidden_defaults:
                    self.compare(form.part(step), stored.at(step), value, after[key])
                continue
            # A struct with `omit_defaults` leaves out a field that it still has.
            if step in form.fields and form.encoded_default(step) == bytes(value):
                continue
            path = form.part(step).path
            added = [form.fields[each].name for each in lacking if not stored.had_default(each)]
            if added and not stored.is_default(step, value):
                self._report(replaced(path, key, value, self._shown, form.codec.name, added))
            else:
                self._report(Change(Kind.REMOVED, path))
        for step in lacking:
            self._check_lacking(form, stored, step, after.get(step[1:]))

    def _compare_items(
        self, form: Form, stored: StoredPlace, old: Data, new: Data, before: Container, after: Container
    ) -> None:
        items, rows = iter(values_in(new, after)), stored.at(ITEMS)
        for position, (was, now) in enumerate(zip(values_in(old, before), items, strict=False)):
            step = form.step_at(position)
            if was != now or self._has_hidden_defaults:
                self.compare(form.part(step), rows if step == ITEMS else stored.at(step), was, now)
        if after.rows < before.rows and form.is_object:
            self._report(Change(Kind.REMOVED, f"the last fields of {form.place.path}"))
        elif after.rows < before.rows:
            self._change(form.place, f"would keep only {after.rows:,} of its {before.rows:,} items")
        for position, item in enumerate(items if form.is_object else (), before.rows):
            self._check_lacking(form, stored, str(position), item)

    def _compare_rows(
        self, form: Form, stored: StoredPlace, old: Data, new: Data, before: Container, after: Container
    ) -> None:
        keys, values, rows = form.part(KEYS), form.part(ITEMS), stored.at(ITEMS)
        has_object_keys = has_node(keys.node, OBJECT_TYPES)
        old_rows, new_rows = _pairs(old, before), _pairs(new, after)
        for (key, was), (new_key, now) in zip(old_rows, new_rows, strict=False):
            if has_object_keys and before.rows == after.rows:
                self.compare(keys, stored.at(KEYS), key, new_key)
            elif key != new_key and decode_untyped(key) != decode_untyped(new_key):
                # A container may sort its keys.
                rest = {bytes(each): row for each, row in chain([(new_key, now)], new_rows)}
                for each, row in chain([(key, was)], old_rows):
                    if bytes(each) not in rest:
                        self._change(form.place, f"would lose the key {self._shown(decode_untyped(each))}")
                        return
                    self.compare(values, rows, row, rest[bytes(each)])
                return
            if was != now or self._has_hidden_defaults:
                self.compare(values, rows, was, now)
        if after.rows < before.rows:
            self._change(form.place, f"would keep only {after.rows:,} of its {before.rows:,} keys")

    def _check_lacking(self, form: Form, stored: StoredPlace, step: str, value: Data | None) -> None:
        """Check what a field gets that the stored object lacks."""
        if stored.had_default(step) and form.fields[step].default is not NODEFAULT and value is None:
            return  # `ChangedMeanings` compares the two defaults
        if why := self._why_default_varies(form, step):
            self._report(varies(form.part(step).path, why))
        elif value is not None and bytes(value) != form.encoded_default(step):
            self._report(Change(Kind.FILLED, form.part(step).path))

    def _why_default_varies(self, form: Form, step: str) -> str:
        if (why := self._why_varies.get((form, step))) is None:
            field, why = form.fields[step], ""
            if field.default_factory is not NODEFAULT:
                why = why_factory_varies(field.default_factory, form.part(step).codec.encode)
            elif field.default is not NODEFAULT and field.default is not None:
                why = why_class_default_varies(classes_of(form.node)[0], field.name)
            self._why_varies[form, step] = why
            self._has_hidden_defaults |= bool(why) and field.default is not NODEFAULT
        return why

    def _change(self, place: Place, detail: str) -> None:
        self._report(Change(Kind.CHANGED, place.path, detail))


def replaced(
    place: str, key: str, data: Data, shown: Callable[[object], str], owner: str, added: list[str]
) -> Change:
    """Describe a dropped value whose class adds names. `key` is the value's stored name."""
    value = "data" if container_in(data) else shown(decode_untyped(data))
    detail = f"would be lost: it holds {value}, and {owner} has {', '.join(added)} instead"
    new_name = added[0] if len(added) == 1 else "NEW_NAME"
    return Change(Kind.REPLACED, place, detail, f'{new_name}: Annotated[..., RenamedFrom("{key}")]')


def varies(place: str, why: str) -> Change:
    """Describe a new attribute or field whose default varies."""
    detail = f"is not stored yet, and would get another value on each node and at each restart, because {why}"
    return Change(Kind.VARIES, place, detail)


def _pairs(data: Data, container: Container) -> Iterator[tuple[msgspec.Raw, msgspec.Raw]]:
    values = iter(values_in(data, container))
    return zip(values, values, strict=True)
