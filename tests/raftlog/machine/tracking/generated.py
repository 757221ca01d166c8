"""Generates the types of a state, their values, and changes of those values in the idioms of ordinary Python."""

import bisect
import collections
import dataclasses
import enum
import heapq
import itertools
import json
import random
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from heapq import heappop, heappush
from pathlib import PurePosixPath
from typing import Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
from sortedcontainers import SortedDict, SortedList
from typing_extensions import TypedDict

from raftlog.machine.tracking.containers import plain_class
from raftlog.machine.tracking.value_tree import is_frozen
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import PLAIN, in_order

_numbers = itertools.count()


class Color(enum.Enum):
    RED = "red"
    BLUE = "blue"


class Type(NamedTuple):
    hint: Any
    make: Callable[[random.Random], Any]
    change: Callable[[Any, random.Random], Any] | None = None
    """Changes a value, in place if it can, and returns the value to store."""
    is_sortable: bool = False


def changed(kind, value, rng):
    return kind.make(rng) if kind.change is None or rng.random() < 0.1 else kind.change(value, rng)


def _moment(rng):
    zone = rng.choice([None, UTC, timezone(timedelta(hours=2)), ZoneInfo("Europe/Oslo")])
    return datetime(2030, rng.randint(1, 12), 1, rng.randrange(24), tzinfo=zone)


INT = Type(int, lambda rng: rng.randrange(40), lambda value, rng: value + 1, is_sortable=True)
STR = Type(str, lambda rng: rng.choice("abcdefgé") * rng.randint(1, 3), is_sortable=True)
KEYS = [
    INT,
    STR,
    Type(UUID, lambda rng: UUID(int=rng.randrange(9)), is_sortable=True),
    Type(date, lambda rng: date(2030, 1, rng.randint(1, 9)), is_sortable=True),
    Type(Color, lambda rng: rng.choice(list(Color))),
    Type(tuple[int, str], lambda rng: (rng.randrange(4), STR.make(rng)), is_sortable=True),
]
LEAVES = [
    *KEYS,
    Type(float, lambda rng: rng.choice([rng.random(), rng.randrange(3)]), is_sortable=True),
    Type(bool, lambda rng: rng.random() < 0.5),
    Type(bytes, lambda rng: rng.randbytes(2), is_sortable=True),
    Type(Decimal, lambda rng: Decimal(rng.randrange(500)).scaleb(-2), is_sortable=True),
    Type(datetime, _moment),
    Type(timedelta, lambda rng: timedelta(seconds=rng.randrange(99)), is_sortable=True),
    Type(Literal["on", "off"], lambda rng: rng.choice(["on", "off"])),
    Type(PurePosixPath, lambda rng: PurePosixPath(STR.make(rng))),
    Type(
        frozenset[int],
        lambda rng: frozenset(rng.sample(range(9), 2)),
        lambda value, rng: value | {INT.make(rng)},
    ),
]


def _several(kind, rng):
    return [kind.make(rng) for _ in range(rng.randrange(4))]


def _change_item(container, key, item, rng):
    """Change an item, and store it only if it is another object, so that a change in place stands alone."""
    new = changed(item, old := container[key], rng)
    if rng.random() < 0.2 or new is not old:  # draw in any case: a float has another identity after a restore
        container[key] = new


def _change_list(item, xs, rng):
    new, at = item.make(rng), rng.randrange(len(xs) or 1)
    always = [
        lambda: xs.append(new),
        lambda: xs.extend(item.make(rng) for _ in range(rng.randrange(50 if len(xs) < 4 else 3) // 4)),
        lambda: xs.__iadd__([new]),
        lambda: len(xs) == getattr(xs, "maxlen", None) or xs.insert(rng.randint(-5, 5), new),
        xs.reverse,
        lambda: rng.random() < 0.2 and xs.clear(),
    ]
    if_filled = [
        *[lambda: _change_item(xs, at, item, rng)] * 8,
        xs.pop,
        lambda: xs.__delitem__(at - len(xs)),
        lambda: xs.remove(xs[at]),
        lambda: xs.append(xs.pop()),
        lambda: rng.shuffle(xs),
    ]
    if isinstance(xs, collections.deque):
        always += [
            lambda: xs.appendleft(new),
            lambda: xs.extendleft([new]),
            lambda: xs.rotate(rng.randint(-3, 3)),
        ]
        if_filled += [xs.popleft]
    else:
        part = slice(rng.randint(-2, 2), rng.choice([None, 1, 3]))
        always += [lambda: xs.__setitem__(part, _several(item, rng)), lambda: xs.__delitem__(part)]
        always += [
            lambda: xs.__delitem__(slice(None, None, 2)),
            lambda: xs.__setitem__(slice(None), xs[::-2]),
        ]
        always += [lambda: xs.sort(key=lambda each: len(describe(each)) % 3)]
        if_filled += [lambda: xs.pop(0), lambda: xs.insert(0, xs.pop(at))]
        if item.is_sortable:
            always += [
                xs.sort,
                lambda: heapq.heapify(xs),
                lambda: heappush(xs, new),
                lambda: bisect.insort(xs, new),
            ]
            always += [lambda: heapq.heappushpop(xs, new)]
            if_filled += [lambda: heappop(xs), lambda: heapq.heapreplace(xs, new)]
        if rng.random() < 0.1:
            return [each for each in xs if rng.random() < 0.8]
    rng.choice(always + if_filled if xs else always)()
    return xs


def _change_dict(key_type, item, mapping, rng):
    key, new = key_type.make(rng), item.make(rng)
    old, other = (rng.choice(list(mapping) or [key]) for _ in range(2))

    def swap():
        mapping[old], mapping[other] = mapping[other], mapping[old]

    always = [
        *[lambda: mapping.__setitem__(key, new)] * 3,
        lambda: mapping.setdefault(key, new),
        lambda: mapping.pop(key, None),
        lambda: rng.random() < 0.2 and mapping.clear(),
        lambda: mapping.update(
            {key_type.make(rng): item.make(rng) for _ in range(rng.choice([1, 1, 1, 60]))}
        ),
    ]
    if_filled = [
        *[lambda: _change_item(mapping, old, item, rng)] * 8,
        mapping.popitem,
        lambda: mapping.__delitem__(old),
        lambda: mapping.__setitem__(key, mapping.pop(old)),
        lambda: mapping.__setitem__(old, mapping.pop(old)),
        swap,
    ]
    if isinstance(mapping, collections.defaultdict):
        always += [lambda: _change_item(mapping, key, item, rng), lambda: mapping[key]] * 2
    elif isinstance(mapping, collections.OrderedDict):
        if_filled += [
            lambda: mapping.move_to_end(old, rng.random() < 0.5),
            lambda: mapping.popitem(last=False),
        ] * 2
    elif isinstance(mapping, collections.Counter):
        always += [lambda: mapping.update([key, old]), lambda: mapping.subtract([key])]
        always += [lambda: mapping.__iadd__(collections.Counter([key])), lambda: mapping.__delitem__(key)]
    elif isinstance(mapping, SortedDict):
        if_filled += [lambda: mapping.popitem(0)]
    else:
        always += [lambda: mapping.__ior__({key: new})]
        if rng.random() < 0.1:
            return {each: value for each, value in mapping.items() if rng.random() < 0.8}
    rng.choice(always + if_filled if mapping else always)()
    return mapping


def _change_set(item, members, rng):
    new, old = item.make(rng), rng.choice(in_order(members) or [item.make(rng)])
    others = {new, old, item.make(rng)}
    steps = [
        members.add,
        members.discard,
        lambda _: members.discard(old),
        lambda _: old in members and members.remove(old),
    ]
    updates = "update", "difference_update", "intersection_update", "symmetric_difference_update"
    steps += (lambda _, name=name: getattr(members, name)(in_order(others)) for name in updates)
    operators = "__ior__", "__iand__", "__isub__", "__ixor__"
    steps += (lambda _, name=name: getattr(members, name)(others) for name in operators)
    rng.choice(steps)(new)
    return members | others if rng.random() < 0.1 else members


def _change_sorted_list(item, xs, rng):
    new = item.make(rng)
    steps = [lambda: xs.add(new), lambda: xs.update(_several(item, rng)), lambda: xs.discard(new)]
    steps += [
        lambda: xs.__delitem__(slice(1, 3)),
        lambda: xs and xs.pop(0),
        lambda: rng.random() < 0.2 and xs.clear(),
    ]
    rng.choice(steps)()
    return xs


def list_of(item):
    return Type(list[item.hint], lambda rng: _several(item, rng), lambda xs, rng: _change_list(item, xs, rng))


def dict_of(key, item):
    def make(rng):
        return {key.make(rng): each for each in _several(item, rng)}

    return Type(dict[key.hint, item.hint], make, lambda value, rng: _change_dict(key, item, value, rng))


def set_of(item):
    return Type(
        set[item.hint], lambda rng: set(_several(item, rng)), lambda xs, rng: _change_set(item, xs, rng)
    )


def pair_of(first, second):
    def change(pair, rng):
        return (changed(first, pair[0], rng), pair[1]) if rng.random() < 0.5 else (pair[0], second.make(rng))

    return Type(tuple[first.hint, second.hint], lambda rng: (first.make(rng), second.make(rng)), change)


def optional(kind):
    return Type(
        kind.hint | None,
        lambda rng: kind.make(rng) if rng.random() < 0.8 else None,
        lambda value, rng: kind.make(rng) if value is None else changed(kind, value, rng),
    )


def _make_json(rng, depth=0):
    if depth > 2 or rng.random() < 0.4:
        return rng.choice([None, True, 1, 2.5, "text"])
    items = [_make_json(rng, depth + 1) for _ in range(rng.randrange(3))]
    return items if rng.random() < 0.5 else {STR.make(rng): each for each in items}


def _change_json(value, rng):
    if rng.random() < 0.1:
        return json.loads(json.dumps(value))
    if rng.random() < 0.1:
        return [value]
    if isinstance(value, list):
        return _change_list(JSON, value, rng)
    return _change_dict(STR, JSON, value, rng) if isinstance(value, dict) else _make_json(rng)


JSON = Type(Any, _make_json, _change_json)
EITHER_LIST = Type(
    list[int] | list[str],
    lambda rng: _several(rng.choice([INT, STR]), rng),
    lambda xs, rng: _change_list(
        rng.choice([INT, STR]) if not xs else INT if type(xs[0]) is int else STR, xs, rng
    ),
)


def _checking(self):
    assert self.a is not NotImplemented
    object.__setattr__(self, "_derived", [type(self).__name__])


def _model(name, hints, **config):
    fields = {field: (hint, ...) for field, hint in hints.items()} | {"unset": (int, 0)}
    return pydantic.create_model(
        name, __config__=pydantic.ConfigDict(arbitrary_types_allowed=True, **config), **fields
    )


def _private_model(name, hints):
    members = {
        "__annotations__": {**hints, "_seen": list[int]},
        "_seen": pydantic.PrivateAttr(default_factory=list),
    }
    return type(
        name,
        (pydantic.BaseModel,),
        members
        | {"model_config": {"extra": "allow", "arbitrary_types_allowed": True}, "__module__": __name__},
    )


CLASS_MAKERS = [
    lambda name, hints: dataclasses.make_dataclass(name, hints.items()),
    lambda name, hints: dataclasses.make_dataclass(name, hints.items(), slots=True),
    lambda name, hints: dataclasses.make_dataclass(name, hints.items(), frozen=True),
    lambda name, hints: dataclasses.make_dataclass(
        name, hints.items(), namespace={"__post_init__": _checking}
    ),
    lambda name, hints: dataclasses.make_dataclass(
        name, hints.items(), frozen=True, namespace={"__post_init__": _checking}
    ),
    lambda name, hints: msgspec.defstruct(name, hints.items()),
    lambda name, hints: msgspec.defstruct(name, hints.items(), frozen=True),
    lambda name, hints: attrs.define(type(name, (), {"__annotations__": hints})),
    lambda name, hints: NamedTuple(name, hints.items()),
    TypedDict,
    _model,
    lambda name, hints: _model(name, hints, frozen=True),
    _private_model,
    lambda name, hints: _model(name, hints, validate_assignment=True),
]


def _replaced(value, name, new):
    if isinstance(value, pydantic.BaseModel):
        return value.model_copy(update={name: new})
    if isinstance(value, tuple):
        return value._replace(**{name: new})
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.replace(value, **{name: new})
    return (attrs.evolve if attrs.has(type(value)) else dataclasses.replace)(value, **{name: new})


def record_of(maker, fields):
    cls = maker(f"Record{next(_numbers)}", {name: kind.hint for name, kind in fields.items()})

    def make(rng):
        values = {name: kind.make(rng) for name, kind in fields.items()}
        return cls.model_construct(**values) if issubclass(cls, pydantic.BaseModel) else cls(**values)

    def change(value, rng):
        name, kind = rng.choice(list(fields.items()))
        if isinstance(value, dict):
            _change_item(value, name, kind, rng)
            return value
        if (
            isinstance(value, pydantic.BaseModel)
            and not value.model_config.get("frozen")
            and rng.random() < 0.3
        ):
            value.unset = INT.make(rng)  # a field that was not set, or an extra field
            getattr(value, "_seen", []).append(INT.make(rng))
            return value
        new = changed(kind, old := getattr(value, name), rng)
        if new is old and not isinstance(new, float | str):  # a restore gives those another identity
            return value
        if rng.random() < 0.3:
            return _replaced(value, name, new)
        if rng.random() < 0.2 and cls.__dictoffset__ and not is_frozen(cls) and not isinstance(value, tuple):
            vars(value).update({name: new})
            return value
        try:
            setattr(value, name, new)
        except AttributeError, pydantic.ValidationError:  # frozen
            return _replaced(value, name, new)
        return value

    return Type(cls, make, change)


def generate_type(rng, depth=0):
    if depth >= 3 or rng.random() < 0.15 * depth:
        return rng.choice(LEAVES)
    inner, key = generate_type(rng, depth + 1), rng.choice(KEYS)
    makers = [
        *[lambda: list_of(inner), lambda: dict_of(key, inner)] * 3,
        *[lambda: record_of(rng.choice(CLASS_MAKERS), {"a": inner, "b": generate_type(rng, depth + 1)})] * 6,
        lambda: set_of(key),
        lambda: pair_of(inner, rng.choice(LEAVES)),
        lambda: inner if inner in (JSON, EITHER_LIST) else optional(inner),
        lambda: rng.choice([JSON, EITHER_LIST]),
    ]
    return rng.choice(makers)()


def generate_attribute(rng):
    """Return the type of an attribute, which may also be a special container."""
    item, key = generate_type(rng, 1), rng.choice([INT, STR])

    def special(kind, create):
        return Type(kind.hint, lambda _: create(), lambda value, rng: kind.change(value, rng))  # noqa: PLW0108

    makers = [
        lambda: special(dict_of(key, list_of(item)), lambda: collections.defaultdict(list)),
        lambda: special(dict_of(key, set_of(key)), lambda: collections.defaultdict(set)),
        lambda: special(
            dict_of(key, special(dict_of(key, INT), lambda: collections.defaultdict(int))),
            lambda: collections.defaultdict(lambda: collections.defaultdict(int)),
        ),
        lambda: special(dict_of(key, item), collections.OrderedDict),
        lambda: special(dict_of(key, item), SortedDict),
        lambda: special(dict_of(key, INT), collections.Counter),
        lambda: special(list_of(item), collections.deque),
        lambda: special(list_of(item), lambda: collections.deque(maxlen=5)),
        lambda: Type(
            list[key.hint], lambda _: SortedList(), lambda xs, rng: _change_sorted_list(key, xs, rng)
        ),
    ]
    return rng.choice(makers)() if rng.random() < 0.35 else generate_type(rng)


def describe(value):
    """Return a text that differs for any two values that a program can tell apart."""
    cls = PLAIN.get(plain_class(value), plain_class(value))
    if isinstance(value, dict):
        parts = [f"{describe(key)}: {describe(item)}" for key, item in value.items()]
    elif isinstance(value, set | frozenset):
        parts = sorted(map(describe, value))
    elif isinstance(value, list | tuple | collections.deque | SortedList):
        parts = [*map(describe, value), str(getattr(value, "maxlen", ""))]
    elif isinstance(value, pydantic.BaseModel):
        parts = [describe(each) for each in (vars(value), value.__pydantic_private__, value.model_extra)]
        parts.append(str(sorted(value.model_fields_set | {*(value.model_extra or ())})))
    elif names := field_names(cls):
        parts = [describe(getattr(value, name, None)) for name in (*names, "_derived")]
    else:
        return repr(value)
    return f"{cls.__name__}({', '.join(parts)})"
