"""The trackers of objects with fields: dataclasses, structs, attrs classes, named tuples and pydantic's models."""

import copy
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from inspect import getattr_static, isdatadescriptor, isfunction, ismemberdescriptor
from itertools import repeat
from operator import attrgetter, is_, itemgetter
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT, UNSET
from msgspec import inspect as shapes

from raftlog.machine.tracking.adoption import Adoption, Guard
from raftlog.machine.tracking.container_trackers import Change, NodeTracker
from raftlog.machine.tracking.objects import forbid_writes, log_all_writes, log_writes, undo_attribute
from raftlog.machine.tracking.trackers import NO_ENCODING, Tracker, Unstorable, exhaust
from raftlog.machine.tracking.undo_log import ABSENT, UndoLog, Write
from raftlog.machine.tracking.value_tree import HIDDEN_FIELDS, form_of, is_frozen, is_same
from raftlog.machine.values.codec import run_init_hooks
from raftlog.machine.values.nodes import ObjectType, classes_of
from raftlog.machine.values.ordered_sets import OrderedSet
from raftlog.machine.values.type_tree import first_names
from raftlog.machine.values.unstored import assigned_by_hooks, is_cache, unstored_attributes

_HOOK_REMEDY: Final = (
    "let __post_init__ leave a finished object as it is, and compute derived values in properties"
)


class RecordTracker(NodeTracker):
    """Adopts the objects of one class.

    A restore runs `__post_init__` and the validators of attrs. So a commit runs them too, on each object that is new or
    has changed at any depth, and fails unless they leave the object as it is.
    """

    def __init__(self, node: ObjectType, fields: Mapping[str, Tracker], derived: Tracker) -> None:
        """`derived` tracks the attributes that are no fields, and that a post-init hook sets."""
        super().__init__(node)
        cls: Any = classes_of(node)[0]
        self._class = cls
        self.names = tuple(fields)
        renamed = first_names(cls)
        self.first_names = tuple(renamed.get(name, name) for name in fields)
        self._name_set = frozenset(fields)
        self.parts = tuple(fields.values())
        self._defaults = {field.name: _default_of(field) for field in node.fields}
        self._derived = derived
        self._is_frozen = is_frozen(cls)
        self._has_hook = self._finds_hook()
        holds_nodes = any(each.has_nodes for each in self.parts)
        self._needs_guard = self._has_hook and (holds_nodes or not assigned_by_hooks(cls) <= self._name_set)
        self.has_nodes = not self._is_frozen or holds_nodes or self._has_hook
        self._may_have_extras = bool(cls.__dictoffset__) or self._has_hook
        if issubclass(cls, tuple) and cls.__dictoffset__:
            forbid_writes(cls)
        self._put: Callable[[Any, str, Any], None] = (
            msgspec.structs.force_setattr if issubclass(cls, msgspec.Struct) else object.__setattr__
        )
        self.read = _as_tuple_getter(attrgetter, self.names)

    def _finds_hook(self) -> bool:
        cls = self._class
        validators = (field.validator for field in getattr(cls, "__attrs_attrs__", ()))
        has_hook = hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__") or any(validators)
        return has_hook and not issubclass(cls, tuple)

    # -- new objects

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        if type(value) is not self._class:
            if isinstance(value, self._class):
                raise Unstorable.of(
                    value, f"it would come back as {self._class.__name__}: annotate a union of both classes"
                )
            value = self.convert(value, adoption)
        elif id(value) in adoption.nodes.objects:
            if adoption.nodes.tracker_of(value) is self and adoption.has_same_guard(value):
                return value
            adoption.gone[id(value)] = value
        outer = adoption.guard
        if self._needs_guard:
            adoption.guard = Guard(self, outer)
        try:
            return self._adopt_new(value, adoption)
        finally:
            adoption.guard = outer

    def _adopt_new(self, value: Any, adoption: Adoption) -> Any:
        try:
            given = self.read(value)
        except (AttributeError, KeyError) as error:
            missing = getattr(error, "name", None) or error.args[0]
            raise Unstorable("has no value: pass every field to the constructor", f".{missing}") from None
        fields = list(map(self._adopt_field, self.names, self.parts, given, repeat(adoption)))
        extras = self._extras_of(value) if self._may_have_extras else {}
        if extras and not self._has_hook:
            raise self._no_field(next(iter(extras)))
        if (
            self._is_frozen
            and not self._has_hook
            and self._is_complete(value)
            and all(map(is_, fields, given))
        ):
            return value
        record = self._build(value, fields)
        if not self._is_frozen:
            log_writes(self._class)
            adoption.nodes.add(record, self, adoption.guard)
        if self._needs_guard and adoption.guard is not None:
            adoption.guard.value = record
        if self._has_hook:
            self._run_hooks(record, extras, adoption)
        return record

    def _adopt_field(self, name: str, tracker: Tracker, value: Any, adoption: Adoption) -> Any:
        try:
            return tracker.adopt(value, adoption)
        except Unstorable as error:
            # A restore accepts a default that the annotation forbids, as in `count: int = None`.
            default = self._defaults.get(name, NODEFAULT)
            if default is not NODEFAULT and type(value) is type(default) and value == default:
                if form_of(type(default)) is None:
                    return default
            if value is None and self._restores_none(adoption):
                return None
            raise error.at(f".{name}") from None

    def _restores_none(self, adoption: Adoption) -> bool:
        return False

    def _is_complete(self, value: Any) -> bool:
        """Return whether an immutable object with the right fields is already as a restore would build it."""
        return True

    def _build(self, original: Any, fields: Sequence[Any]) -> Any:
        if isinstance(original, tuple):
            return self._class._make(fields)
        record = copy.copy(original) if isinstance(original, msgspec.Struct) else object.__new__(self._class)
        exhaust(map(self._put, repeat(record), self.names, fields))
        return record

    def _extras_of(self, value: Any) -> dict[str, Any]:
        """Return the attributes of an object that are neither fields nor caches."""
        if self._name_set.issuperset(getattr(value, "__dict__", ())) and not self._has_hook:
            return {}
        return {
            name: item for name, item in unstored_attributes(value).items() if not is_cache(self._class, name)
        }

    def _no_field(self, name: str) -> Unstorable:
        return Unstorable(
            f"is no field of {self._class.__name__}, so a restart would lose it: annotate it as a field, or use "
            "functools.cached_property if it is a cache",
            f".{name}",
        )

    def track_class(self, cls: type, values: list[Any], adoption: Adoption) -> list[Any]:
        if cls is not self._class:
            return values
        if self._needs_guard or issubclass(cls, tuple):
            return super().track_class(cls, values, adoption)
        for name, tracker in zip(self.names, self.parts, strict=True):
            column = self._column(values, name) if tracker.has_nodes else []
            if (tracked := tracker.track_restored(column, adoption)) is not column:
                exhaust(map(self._put, values, repeat(name), tracked))
        if not self._is_frozen:
            log_writes(cls)
            adoption.nodes.add_restored(values, self)
        return values

    def _column(self, values: list[Any], name: str) -> list[Any]:
        return list(map(getattr, values, repeat(name), repeat(None)))

    # -- writes

    def log_write(self, log: UndoLog, record: Any, name: str, is_deletion: bool) -> None:
        """Log a write that is about to happen. All fields are saved, because the class's own code may set others."""
        log.writes.append((self._undo, record, self.read(record), self._hidden_state(record)))
        if name not in self._name_set:
            log.writes.append((undo_attribute, record, name, unstored_attributes(record).get(name, ABSENT)))
        elif is_deletion:
            raise TypeError(
                f"a stored {self._class.__name__} must keep its field {name}: assign None instead"
            )

    def log_members(self, log: UndoLog, record: Any, members: dict[str, Any]) -> None:
        """Log the writes that the user's code may be about to make through an object's `__dict__`."""
        if self._has_plain_fields:
            log.writes.append((_undo_members, record, self.read(record), members.copy()))

    @cached_property
    def _has_plain_fields(self) -> bool:
        """Whether reading and assigning a field runs none of the user's code, which might fetch `__dict__` again."""
        members = (getattr_static(self._class, name, None) for name in (*self.names, "__getattribute__"))
        return not any(
            isfunction(each) or (isdatadescriptor(each) and not ismemberdescriptor(each)) for each in members
        )

    def _hidden_state(self, record: Any) -> Any:
        return None

    def _undo(self, record: Any, fields: Sequence[Any], hidden: Any) -> None:
        exhaust(map(self._put, repeat(record), self.names, fields))

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        if write[0] is _undo_members:
            return is_same(vars(write[1]), write[3])
        if self._has_hook or write[0] is undo_attribute:
            return False
        for tracker, old, new in zip(self.parts, write[2], self.read(write[1])):  # noqa: B905 - a keyword is slow
            if old is not new and not tracker.is_plain_change(old, new, adoption):
                return False
        return True

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        old, new = writes[0][2], self.read(node)
        changed = [at for at, is_kept in enumerate(map(is_, old, new)) if not is_kept]
        has_extras = any(write[0] is undo_attribute or write[0] is _undo_members for write in writes)
        return Change([old[at] for at in changed], [new[at] for at in changed], (changed, has_extras))

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        changed, has_extras = change.detail
        for at, value in zip(changed, change.added, strict=True):
            # The logged fields undo this write too.
            if (adopted := self._adopt_field(self.names[at], self.parts[at], value, adoption)) is not value:
                self._put(node, self.names[at], adopted)
        if not self._has_hook:
            if has_extras and (extras := self._extras_of(node)):
                raise self._no_field(next(iter(extras)))
        elif not self._needs_guard:
            self.verify(node, adoption)

    # -- hooks

    def verify(self, value: Any, adoption: Adoption) -> None:
        self._run_hooks(value, self._extras_of(value), adoption)

    def _run_hooks(self, record: Any, extras: Mapping[str, Any], adoption: Adoption) -> None:
        """Run the hooks as a restore would, and raise Unstorable unless they give the same fields and `extras`."""
        log, fields = adoption.log, self.read(record)
        log.writes.append((self._undo, record, fields, None))
        for name, old in self._extras_of(record).items():
            log.writes.append((undo_attribute, record, name, old))
            undo_attribute(record, name, ABSENT)
        mark = len(log.writes)
        try:
            run_init_hooks(record)
        except MemoryError, RecursionError:
            raise
        except Exception as error:  # noqa: BLE001 - the user's hook
            raise Unstorable.of(
                record, f"a restart would fail, because its own check raises {error!r:.200}"
            ) from None
        finally:
            derived = self._extras_of(record)
            log.writes[mark:mark] = [(undo_attribute, record, name, ABSENT) for name in derived]
            mark += len(derived)
        # The hooks may have changed a field in place, or replaced it.
        after = self.read(record)
        is_changed = any(write[1] is not record for write in log.writes[mark:])
        encoded = self._encoded(after) if is_changed or not all(map(is_, fields, after)) else None
        log.undo(mark)
        if encoded is not None:
            for at, (name, before) in enumerate(zip(self.names, self._encoded(fields), strict=True)):
                has_nodes = self.parts[at].has_nodes
                if (
                    before != encoded[at]
                    if has_nodes
                    else after[at] is not fields[at] and after[at] != fields[at]
                ):
                    raise self._changed_by_hook(name, fields[at], after[at])
                self._put(record, name, fields[at] if has_nodes else after[at])
        for name, item in extras.items():
            if name not in derived:
                raise self._no_field(name)
            if _is_comparable(item) and item != derived[name]:
                raise self._changed_by_hook(name, item, derived[name])
        for name, item in derived.items():
            self._put(record, name, self._derived.adopt(item, adoption))

    def _encoded(self, fields: Sequence[Any]) -> list[bytes | None]:
        def encode(tracker: Tracker, value: Any) -> bytes | None:
            try:
                return tracker.codec.encode(value) if tracker.has_nodes else None
            except NO_ENCODING:
                return None

        return list(map(encode, self.parts, fields))

    def _changed_by_hook(self, name: str, before: object, after: object) -> Unstorable:
        change = "in another order or form" if before is after else f"as {after!r:.100}"
        return Unstorable(f"is {before!r:.100}, and would come back {change}: {_HOOK_REMEDY}", f".{name}")


def _undo_members(record: Any, fields: Sequence[Any], before: dict[str, Any]) -> None:
    if not is_same(members := vars(record), before):
        members.clear()
        members.update(before)


def _default_of(field: shapes.Field) -> Any:
    is_unset = not field.required and field.default is field.default_factory is NODEFAULT
    return UNSET if is_unset else field.default


def _as_tuple_getter(getter: Callable[..., Any], names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
    if len(names) > 1:
        return getter(*names)  # type: ignore[no-any-return]
    get = getter(*names) if names else None
    return lambda value: () if get is None else (get(value),)


def _is_comparable(value: Any) -> bool:
    """Return whether a value equals its copy. A lock or a function that a hook creates does not."""
    if isinstance(value, dict):
        return all(map(_is_comparable, value.values()))
    if isinstance(value, list | tuple):
        return all(map(_is_comparable, value))
    return value is None or (_has_equality(type(value)) and not callable(value) and (value == value) is True)


def _has_equality(cls: Any) -> bool:
    return cls.__eq__ is not object.__eq__


class ModelTracker(RecordTracker):
    """A pydantic model. Its private attributes and its extra fields count as two further fields, which hold dicts."""

    def __init__(self, node: ObjectType, fields: Mapping[str, Tracker], derived: Tracker) -> None:
        super().__init__(node, fields, derived)
        self._declared = tuple(name for name in fields if name not in HIDDEN_FIELDS)
        self._hidden = tuple(name for name in fields if name in HIDDEN_FIELDS)
        # An attribute of a deprecated field would warn.
        declared, hidden = (
            _as_tuple_getter(itemgetter, self._declared),
            _as_tuple_getter(attrgetter, self._hidden),
        )
        self.read = lambda model: declared(model.__dict__) + hidden(model)
        self._put = _put_in_model

    def _finds_hook(self) -> bool:
        return False  # a restore does not run `model_post_init`

    def _restores_none(self, adoption: Adoption) -> bool:
        return adoption.takes_restorable

    def _is_complete(self, value: Any) -> bool:
        return type(value.__pydantic_fields_set__) is OrderedSet

    def _build(self, original: Any, fields: Sequence[Any]) -> Any:
        model = self._class.__new__(self._class)
        state = dict.fromkeys(HIDDEN_FIELDS) | dict(
            zip(self._hidden, fields[len(self._declared) :], strict=True)
        )
        state["__dict__"] = dict(zip(self._declared, fields, strict=False))
        state["__pydantic_fields_set__"] = self._given(original)
        exhaust(map(object.__setattr__, repeat(model), state, state.values()))
        return model

    def _given(self, model: Any) -> OrderedSet[str]:
        given = OrderedSet(set.intersection(model.__pydantic_fields_set__, self._declared))
        given.update(model.__pydantic_extra__ or ())
        return given

    def _column(self, values: list[Any], name: str) -> list[Any]:
        if name in HIDDEN_FIELDS:
            return super()._column(values, name)
        return [vars(model).get(name) for model in values]

    def _extras_of(self, value: Any) -> dict[str, Any]:
        return {
            name: item
            for name, item in (() if self._name_set.issuperset(vars(value)) else vars(value).items())
            if name not in self._name_set and not is_cache(self._class, name)
        }

    def _hidden_state(self, record: Any) -> Any:
        return OrderedSet(record.__pydantic_fields_set__)

    def _undo(self, record: Any, fields: Sequence[Any], hidden: Any) -> None:
        super()._undo(record, fields, hidden)
        object.__setattr__(record, "__pydantic_fields_set__", hidden)

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        model = write[1]
        is_complete = model.__pydantic_extra__ is None and self._is_complete(model)
        return is_complete and super().is_plain_write(write, adoption)

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        super().check(node, change, adoption)
        if node.__pydantic_extra__ is not None or not self._is_complete(node):
            object.__setattr__(node, "__pydantic_fields_set__", self._given(node))


def _put_in_model(model: Any, name: str, value: Any) -> None:
    if name in HIDDEN_FIELDS:
        object.__setattr__(model, name, value)
    else:
        model.__dict__[name] = value


class HelperTracker(NodeTracker):
    """The objects in which a ready-made base keeps its state. They are tracked in place, and never checked."""

    is_exclusive = False

    def __init__(self, values: Tracker) -> None:
        super().__init__(shapes.AnyType())
        self._values = values

    def adopt(self, value: Any, adoption: Adoption) -> Any:
        log_all_writes(value.__class__)
        names = getattr(value, "__struct_fields__", None) or list(vars(value))
        self.check(value, Change((), (), names), adoption)
        return value

    def is_plain_write(self, write: Write, adoption: Adoption) -> bool:
        return self._values.is_plain_change(ABSENT, getattr(write[1], write[2], None), adoption)

    def change_of(self, node: Any, writes: Sequence[Write]) -> Change:
        names = list(dict.fromkeys(write[2] for write in writes))
        return Change((), [getattr(node, name, None) for name in names], names)

    def check(self, node: Any, change: Change, adoption: Adoption) -> None:
        for name in change.detail:
            if (adopted := self._values.adopt(value := getattr(node, name, None), adoption)) is not value:
                adoption.log.writes.append((undo_attribute, node, name, value))
                undo_attribute(node, name, adopted)
