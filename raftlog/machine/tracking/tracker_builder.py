"""`TrackerBuilder`: derives the tracker of an attribute from its type tree and its initial value."""

from collections import defaultdict, deque
from collections.abc import (
    Callable,
    Hashable,
    Iterable,
    Iterator,
    MutableMapping,
    MutableSequence,
    MutableSet,
    Sequence,
)
from functools import cache
from typing import Any

import msgspec
from msgspec import inspect as shapes
from sortedcontainers import SortedList

from raftlog.machine.tracking.container_trackers import (
    DictTracker,
    ListTracker,
    SetTracker,
    SortedListTracker,
    TypedDictTracker,
)
from raftlog.machine.tracking.containers import TRACKED, empty_like, plain_class
from raftlog.machine.tracking.record_trackers import HelperTracker, ModelTracker, RecordTracker
from raftlog.machine.tracking.trackers import (
    ChoosingTracker,
    FrozenSetTracker,
    LeafTracker,
    Tracker,
    TupleTracker,
    UncheckedTracker,
    UnionTracker,
)
from raftlog.machine.tracking.value_tree import is_frozen
from raftlog.machine.values.codec import MAX_JSON_DEPTH
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    JsonType,
    MixedUnion,
    ModelType,
    children,
    classes_of,
    has_node,
    unwrapped,
    walk_type,
)
from raftlog.machine.values.ordered_sets import ORDERED, OrderedSet
from raftlog.machine.values.type_tree import is_table

_JSON_SCALARS = (shapes.NoneType(), shapes.BoolType(), shapes.IntType(), shapes.FloatType(), shapes.StrType())


class TrackerBuilder:
    """Builds trackers. Equal types get the same tracker, so that moving a value between them copies nothing."""

    def __init__(self) -> None:
        self._known: dict[Hashable, Tracker] = {}
        self._derived = unchecked_tracker((), keeps_order=True)

    def build(self, node: shapes.Type, prototype: Any = None) -> Tracker:
        """Return the tracker of a type. `prototype` is the special container that a restore would fill, if any."""
        node = unwrapped(node)
        if prototype is not None:  # its factory may be a method of one instance
            return self._create(node, prototype)
        key = _identity(node)
        return self._known.get(key) or self._known.setdefault(key, self._create(node, None))

    def _create(self, node: shapes.Type, prototype: Any, union: shapes.Type | None = None) -> Tracker:
        match node:
            case JsonType() if prototype is None:
                return _json_tracker()
            case shapes.UnionType() | JsonType():
                return self._union(node, prototype)
            case shapes.DictType():
                like: Any = prototype if isinstance(prototype, dict) else {}
                item = self.build(node.value_type, _item_prototype(like, node.value_type))
                return DictTracker(node, self._key(node.key_type), item, like, union)
            case shapes.ListType() if type(prototype) is SortedList:
                return SortedListTracker(node, self.build(node.item_type), prototype)
            case shapes.ListType():
                like = prototype if isinstance(prototype, deque) else []
                return ListTracker(node, self.build(node.item_type), like, union)
            case shapes.SetType():
                return SetTracker(node, self._key(node.item_type), OrderedSet(), union)
            case shapes.FrozenSetType():
                return FrozenSetTracker(node, self._key(node.item_type))
            case shapes.TupleType() | shapes.VarTupleType():
                return TupleTracker(node, list(map(self.build, children(node))))
            case shapes.TypedDictType():
                return TypedDictTracker(node, self.build(shapes.StrType()), self._fields(node.fields))
            case ModelType():
                return ModelTracker(
                    node, self._fields(node.fields) | self._hidden_fields(node), self._derived
                )
            case shapes.StructType() | shapes.DataclassType() | shapes.NamedTupleType():
                return RecordTracker(node, self._fields(node.fields), self._derived)
            case _:
                return LeafTracker(node)

    def _fields(self, fields: Iterable[shapes.Field]) -> dict[str, Tracker]:
        return {field.name: self.build(field.type) for field in fields}

    def _hidden_fields(self, node: ModelType) -> dict[str, Tracker]:
        hidden = {}
        if node.private:
            # A private attribute often starts as None, whatever its annotation says.
            fields = tuple(
                msgspec.structs.replace(field, type=_union_of([field.type, shapes.NoneType()]))
                for field in node.private
            )
            hidden["__pydantic_private__"] = self._create(shapes.TypedDictType(dict, fields), None)
        if node.extra is not None:
            hidden["__pydantic_extra__"] = self.build(node.extra)
        return hidden

    def _key(self, node: shapes.Type) -> Tracker:
        """Return the tracker of keys or members. Only old classes have keys that can change: see `_mutable_keys`."""
        tracker = self.build(node)
        return LeafTracker(node) if tracker.has_nodes else tracker

    def _union(self, node: shapes.Type, prototype: Any) -> Tracker:
        by_class: dict[type, list[shapes.Type]] = {}
        for alternative in _alternatives(node):
            for cls in classes_of(alternative):
                by_class.setdefault(cls, []).append(alternative)
        return UnionTracker(
            node, {cls: self._same_class(cls, nodes, prototype) for cls, nodes in by_class.items()}
        )

    def _same_class(self, cls: type, nodes: Sequence[shapes.Type], prototype: Any) -> Tracker:
        """Return the tracker for those alternatives of a union that have one class."""
        if len(nodes) == 1:
            return self.build(nodes[0], prototype if cls in (dict, list) else None)
        union = MixedUnion(tuple(nodes))
        # A change in place can turn one alternative into another, as when an empty list gets its first item.
        if cls is dict:
            keys = [getattr(each, "key_type", shapes.StrType()) for each in nodes]
            values = [
                part for each in nodes for part in list(children(each))[isinstance(each, shapes.DictType) :]
            ]
            return self._create(shapes.DictType(_union_of(keys), _union_of(values)), prototype, union)
        if cls in (list, set):
            item = _union_of([part for each in nodes for part in children(each)])
            return self._create((shapes.ListType if cls is list else shapes.SetType)(item), prototype, union)
        if isinstance(nodes[0], (*OBJECT_TYPES, shapes.TupleType, shapes.CollectionType)):
            return ChoosingTracker(union, list(map(self.build, nodes)))
        return LeafTracker(union)


def _identity(node: shapes.Type) -> tuple[Any, ...]:
    """Return a value that is equal for types with the same values."""
    node = unwrapped(node)
    if isinstance(node, OBJECT_TYPES):
        return type(node), node.cls
    settings = [getattr(node, name) for name in node.__struct_fields__]
    own = tuple(each for each in settings if each is None or isinstance(each, str | int | float | type))
    literals = tuple((type(value), value) for value in getattr(node, "values", ()))
    return type(node), own, literals, tuple(map(_identity, children(node)))


def _alternatives(node: shapes.Type) -> list[shapes.Type]:
    match node := unwrapped(node):
        case shapes.UnionType():
            flat = (each for part in node.types for each in _alternatives(part))
            return list({_identity(each): each for each in flat}.values())
        case JsonType():
            return [*_JSON_SCALARS, shapes.ListType(node), shapes.DictType(shapes.StrType(), node)]
        case _:
            return [node]


def _union_of(nodes: Sequence[shapes.Type]) -> shapes.Type:
    if all(isinstance(unwrapped(each), JsonType | shapes.NoneType) for each in nodes) and JsonType() in nodes:
        return JsonType()
    alternatives = _alternatives(MixedUnion(tuple(nodes)))
    return alternatives[0] if len(alternatives) == 1 else MixedUnion(tuple(alternatives))


@cache
def _json_tracker() -> Tracker:
    """Return the tracker of JSON values. Each depth has its own, so that no sequence of writes nests them too deep."""
    node, scalars = JsonType(), {classes_of(each)[0]: LeafTracker(each) for each in _JSON_SCALARS}
    inner: Tracker = UnionTracker(MixedUnion(_JSON_SCALARS), scalars)
    for _ in range(2 * MAX_JSON_DEPTH):
        containers: dict[type, Tracker] = {
            list: ListTracker(shapes.ListType(node), inner, []),
            dict: DictTracker(shapes.DictType(shapes.StrType(), node), scalars[str], inner, {}),
        }
        inner = UnionTracker(node, {**scalars, **containers})
    return inner


def prototype_of(value: Any) -> Any:
    """Return an empty container like an initial value, if a restore fills such a container; otherwise None."""
    cls = plain_class(value)
    if cls not in TRACKED or cls in (dict, list, set, OrderedSet):
        return None
    prototype = empty_like(value)
    if cls is defaultdict:
        prototype.default_factory = ORDERED.get(value.default_factory, value.default_factory)
    return prototype


def why_untrackable(tracker: Tracker, initial: Any) -> str:
    """Return why the writes to an attribute with this initial value could not be logged, or ""."""
    if has_node(tracker.node, shapes.ByteArrayType):
        return "holds a bytearray, whose changes cannot be rolled back: use bytes"
    if (key := next(_mutable_keys(tracker.node), None)) is not None:
        return (
            f"has a {key.__name__} as a key or as a member of a set, where its changes cannot be rolled back: make the "
            "class frozen with immutable fields, or keep such objects as the values of a dict"
        )
    cls = plain_class(initial)
    is_container = isinstance(initial, MutableMapping | MutableSequence | MutableSet) and not is_table(cls)
    if is_container and (cls not in TRACKED or (cls is SortedList and tracker.parts[0].has_nodes)):
        items = " of mutable items" * (cls is SortedList)
        return (
            f"is a {cls.__name__}{items}, whose changes cannot be rolled back: use a dict, defaultdict, Counter, "
            "OrderedDict, SortedDict, list, deque or set, or a SortedList of immutable items"
        )
    return ""


def _mutable_keys(node: shapes.Type) -> Iterator[type]:
    """Yield the classes within a type that are hashed as keys or members, although their objects can change."""
    for container in map(unwrapped, walk_type(node)):
        if isinstance(container, shapes.DictType | shapes.SetType | shapes.FrozenSetType):
            for part in map(unwrapped, walk_type(next(iter(children(container))))):
                if isinstance(part, OBJECT_TYPES) and not isinstance(part, shapes.TypedDictType):
                    holds_container = has_node(
                        part, (shapes.ListType, shapes.DictType, shapes.SetType, JsonType)
                    )
                    yield from (cls for cls in classes_of(part) if holds_container or not is_frozen(cls))


def _item_prototype(container: Any, item: shapes.Type) -> Any:
    """Return the prototype of the values of a `defaultdict`, which a restore takes from its factory."""
    factory: Callable[[], Any] | None = getattr(container, "default_factory", None)
    return prototype_of(factory()) if factory is not None and {dict, list} & {*classes_of(item)} else None


def unchecked_tracker(helper_classes: Iterable[type], *, keeps_order: bool) -> UncheckedTracker:
    """Return a tracker for any containers, and for the instances of these classes.

    Without `keeps_order`, undoing a removal from a dict is quick, but leaves the key at the end.
    """
    tracker, node = UncheckedTracker(), shapes.AnyType()
    dicts = DictTracker(node, tracker, tracker, {})
    dicts.keeps_order = keeps_order
    tracker.adopters = {
        dict: dicts.adopt,
        list: ListTracker(node, tracker, []).adopt,
        deque: ListTracker(node, tracker, deque()).adopt,
        set: SetTracker(node, tracker, OrderedSet()).adopt,
        SortedList: SortedListTracker(node, tracker, SortedList()).adopt,
        **dict.fromkeys(helper_classes, HelperTracker(tracker).adopt),
    }
    return tracker
