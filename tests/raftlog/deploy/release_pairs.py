"""Generates two releases of one class from a seed, and values whose fields can be followed from one to the other.

A field has the same number in both releases, whatever its name. The *content* of a value has these numbers in place of
names, lists in place of containers, and no field that is absent or has its default.
"""

import importlib.util
import sys
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from decimal import Decimal
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

_SCALARS = {
    "int": lambda number: number,
    "float": lambda number: number + 0.5,
    "str": lambda number: f"text {number}",
    "Decimal": lambda number: Decimal(number) / 4,
    "datetime": lambda number: datetime.fromtimestamp(number, UTC),
    'Literal["auto"] | str': lambda number: f"mode {number}",
}
_BOXES = {"list": "list[{}]", "dict": "dict[str, {}]", "tuple": "tuple[{}, ...]"}
_HEADS = {
    "dataclass": "@dataclass\nclass {}:",
    "TypedDict": "class {}(TypedDict):",
    "NamedTuple": "class {}(NamedTuple):",
    "model": "class {}(pydantic.BaseModel):",
    "pydantic dataclass": "@pydantic.dataclasses.dataclass\nclass {}:",
    "attrs": "@attrs.define\nclass {}:",
    "struct": "class {}(msgspec.Struct):",
    "short struct": "class {}(msgspec.Struct, omit_defaults=True, tag=True):",
    "array struct": "class {}(msgspec.Struct, array_like=True):",
}
_KNOWN_TO_PYDANTIC = tuple(_HEADS)[:5]
_PLACES = ("parameter", "error", "event", "table", "attribute")
"""The names that the class itself has for values, in addition to the fields."""
CHANGES = ("declared", "undeclared", "added", "removed", "retyped", "converted")

_MODULE = """
import sys
from copy import deepcopy
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict

import attrs, msgspec, pydantic

from raftlog import Context, ConvertedFrom, Event, Machine, MachineError, RenamedFrom, Table, command, handler, query

{classes}

class Stored(Event):
    key: int
    {event_declaration}

class Refused(MachineError):
    {error_declaration}

class Shop(Machine, emits=[Stored]):
    calls: int = 0
    {table_declaration}
    {attribute_declaration}

    def __init__(self) -> None:
        self.{table} = Table()
        self.{attribute} = {{}}

    @command
    def store(self, context: Context, key: int, {parameter_declaration}) -> None:
        self.calls += 1
        self.{table}[key] = {parameter}
        self.{attribute}[key] = deepcopy({parameter})
        context.emit(Stored(key, {parameter}))

    @command
    def store_later(self, context: Context, key: int, {parameter_declaration}) -> None:
        self.calls += 1
        context.call_after(timedelta(seconds={delay}), self.store, key, {parameter})

    @command
    def echo(self, {parameter_declaration}) -> Top:
        self.calls += 1
        return {parameter}

    @command
    def fetch(self, key: int) -> Top:
        self.calls += 1
        return self.{table}[key]

    @command(errors=[Refused])
    def refuse(self, key: int) -> None:
        raise Refused(self.{attribute}[key])

    @query
    def get(self, key: int) -> Top:
        return self.{attribute}[key]

@handler(Shop)
async def forward(event: Stored) -> None:
    await sys.modules[__name__].on_event(event)

"""
TIMER_SECONDS = 8


@dataclass(frozen=True)
class Field:
    number: int
    name: str
    type: Type
    has_default: bool = False
    former: str = ""
    """The name that `RenamedFrom` declares."""
    is_converted: bool = False
    """Whether `ConvertedFrom` wraps the field's value in a list of one item, which `content` unwraps."""

    def declaration(self, annotation: str) -> str:
        renamed = f'Annotated[{annotation}, RenamedFrom("{self.former}")]'
        return f"{self.name}: {renamed if self.former else annotation}"


@dataclass(frozen=True)
class Box:
    kind: str
    item: Type


@dataclass(frozen=True)
class Record:
    kind: str
    name: str
    fields: tuple[Field, ...]


type Type = str | Box | Record


class Release:
    """The module of one release. `places` has the name of each of `_PLACES`."""

    def __init__(self, path: Path, top: Record, places: dict[str, Field]) -> None:
        self.top, self.places = top, {place: field.name for place, field in places.items()}
        types = dict.fromkeys(_PLACES, "Top") | {"table": "Table[int, Top]", "attribute": "dict[int, Top]"}
        declarations = {f"{place}_declaration": places[place].declaration(types[place]) for place in _PLACES}
        classes = "\n".join(_classes(top))
        path.write_text(_MODULE.format(classes=classes, delay=TIMER_SECONDS, **self.places, **declarations))
        spec = importlib.util.spec_from_file_location(path.stem, path)
        self.module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(self.module)
        self.machine = self.module.Shop

    def generate(self, random: Random, kind: Type | None = None) -> Any:
        """Return a value of `Top`, or of a type in it. No scalar equals a default."""
        match kind := kind or self.top:
            case str():
                return _SCALARS[kind](random.randrange(1, 1000))
            case Box():
                items = [self.generate(random, kind.item) for _ in range(random.randint(1, 2))]
                pairs = zip("za", items, strict=False)
                return {"list": items, "tuple": tuple(items), "dict": dict(pairs)}[kind.kind]
            case Record():
                given = [field for field in kind.fields if not field.has_default or random.random() < 0.8]
                fields = {field.name: self.generate(random, field.type) for field in given}
                fields |= {field.name: [fields[field.name]] for field in given if field.is_converted}
                return getattr(self.module, kind.name)(**fields)

    def content(self, value: Any, kind: Type | None = None) -> Any:
        match kind := kind or self.top:
            case str():  # a decimal is encoded as its text, and equals a float
                return Decimal(value) if isinstance(value, str) and value[0].isdigit() else value
            case Box():
                items = value.values() if kind.kind == "dict" else value
                return [self.content(item, kind.item) for item in items]
            case Record():
                get = value.get if kind.kind == "TypedDict" else lambda name: getattr(value, name)
                present = [field for field in kind.fields if get(field.name) is not None]
                values = (get(each.name)[0] if each.is_converted else get(each.name) for each in present)
                return {
                    field.number: self.content(item, field.type)
                    for field, item in zip(present, values, strict=True)
                }

    def known_part(self, content: Any, kind: Type | None = None) -> Any:
        """Return a content without the fields that this release lacks."""
        match kind or self.top, content:
            case Box(item=item), list():
                return [self.known_part(each, item) for each in content]
            case Record(fields=fields), dict():
                present = [field for field in fields if field.number in content]
                return {field.number: self.known_part(content[field.number], field.type) for field in present}
            case _:
                return content


def release_pair(folder: Path, seed: int, changes: tuple[str, ...]) -> tuple[Release, Release]:
    """Return a release, and a successor with at least one of these `CHANGES`."""
    random, numbers = Random(seed), count()

    def new_field(kind: Type, *, has_default: bool = False) -> Field:
        number = next(numbers)
        return Field(number, f"{random.choice('amz')}{number}", kind, has_default)

    def new_type(depth: int, kinds: tuple[str, ...]) -> Type:
        if not depth or (choice := random.random()) < 0.4:
            return random.choice(list(_SCALARS))
        if choice < 0.6:
            return Box(random.choice(list(_BOXES)), new_type(depth, kinds))
        return new_record(f"Part{next(numbers)}", depth - 1, kinds)

    def new_record(name: str, depth: int, kinds: tuple[str, ...]) -> Record:
        kind, required = random.choice(kinds), random.randint(0, 2)
        inner = _KNOWN_TO_PYDANTIC if kind in ("model", "pydantic dataclass") else kinds
        size = random.randint(2, 3)
        fields = (new_field(new_type(depth, inner), has_default=at >= required) for at in range(size))
        return Record(kind, name, tuple(fields))

    def renamed(field: Field, change: str) -> Field:
        name = f"{random.choice('amz')}{field.number}_new"
        return replace(field, name=name, former=field.name * (change == "declared"))

    def changed(kind: Type, share: float) -> Type:
        if not isinstance(kind, Record):
            return kind if isinstance(kind, str) else replace(kind, item=changed(kind.item, share))
        fields, added = [], []
        for field in kind.fields:
            field = replace(field, type=changed(field.type, share))
            match change := random.choice(changes) if random.random() < share else "":
                case "declared" | "undeclared":
                    field = renamed(field, change)
                case "added":
                    added.append(new_field(random.choice(list(_SCALARS)), has_default=True))
                case "retyped":
                    field = replace(field, type=random.choice(["int", "float", "str", Box("list", "int")]))
                case "converted":
                    field = replace(field, is_converted=True)
                case "removed":
                    continue
            fields.append(field)
        return replace(kind, fields=(*fields, *added) or kind.fields)

    top = successor = new_record("Top", 2, tuple(_HEADS))
    places = {place: new_field("") for place in _PLACES}
    share = 0.6 if len(changes) == 1 else 0.2
    while successor == top:
        successor = changed(top, share)
    renames = [change for change in changes if change in ("declared", "undeclared")]
    new_places = {
        place: renamed(field, random.choice(renames)) if renames and random.random() < share else field
        for place, field in places.items()
    }
    paths = (folder / f"{'_'.join(changes)}_{seed}_{age}.py" for age in ("old", "new"))
    return Release(next(paths), top, places), Release(next(paths), successor, new_places)


def _annotation(kind: Type) -> str:
    if isinstance(kind, Box):
        return _BOXES[kind.kind].format(_annotation(kind.item))
    return kind if isinstance(kind, str) else kind.name


def _classes(kind: Type) -> list[str]:
    """Return the source of the classes in a type, the innermost first."""
    if not isinstance(kind, Record):
        return [] if isinstance(kind, str) else _classes(kind.item)
    lines, functions = [_HEADS[kind.kind].format(kind.name)], []
    for field in kind.fields:
        annotation = _annotation(field.type)
        if field.is_converted:
            functions.append(f"def to_list_{field.number}(value: {annotation}): return [value]")
            annotation = f"Annotated[list[{annotation}], ConvertedFrom(to_list_{field.number})]"
        if not field.has_default:
            lines.append(field.declaration(annotation))
        elif kind.kind == "TypedDict":
            lines.append(field.declaration(f"NotRequired[{annotation}]"))
        else:
            lines.append(f"{field.declaration(f'{annotation} | None')} = None")
    inner = (source for field in kind.fields for source in _classes(field.type))
    return [*inner, *functions, "\n    ".join(lines)]
