"""`RenamedFrom`: gives a field, a parameter or an attribute a new name in Python and JSON.

The encoded name stays the first name that the value has had. So no stored or sent byte changes, and classes from before
and after a rename read each other's data without a conversion.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Any, ClassVar, NewType, TypeVar, get_args, get_origin

from msgspec import inspect as shapes

_QUALIFIERS = ("Final", "Required", "NotRequired", "ReadOnly")


class RenamedFrom:
    """Declares the former name of a field, a parameter or an attribute. The release needs no migration.

    Snapshots, rows, calls, results, errors, timers and events keep the first name, so clients of both releases work in
    any order, and you can go back. Keep the annotation: removing it is a rename that nothing declares.

    JSON input may use any of the names, or several with equal values. JSON output has the value under each name, so
    that an old JSON client still finds it. Upgrade JSON clients after the nodes, which alone know the new name.
    pydantic input that has an unknown key must also have each renamed field.

    A former name cannot be the name of another field, so you cannot swap two names. An object with a renamed field is
    encoded in Python, like a pydantic model, which is slower. That does not apply to a `NamedTuple`, an `Event` or an
    `array_like` struct.

    Args:
        first: the first name, which the data has. If a `msgspec.Struct` renames its fields, give the encoded name.
        later: the names that the value has had since, and its former aliases, which only JSON knows.
        in_json: False removes the former names from JSON. Set this once all JSON clients use the new name.

    Example:
        @dataclass
        class Line:
            unit_price: Annotated[int, RenamedFrom("price")]
    """

    is_used: ClassVar[bool] = False
    """Whether the process has evaluated such an annotation. Until then, no class needs to be searched."""

    def __init__(self, first: str, /, *later: str, in_json: bool = True) -> None:
        self.names = (first, *later)
        self.in_json = in_json
        if not all(type(name) is str and name for name in self.names):
            raise TypeError(
                "RenamedFrom takes the former names as strings. To change a type, add ConvertedFrom "
                "(`raftlog docs class-upgrades`)"
            )
        RenamedFrom.is_used = True

    @property
    def json_names(self) -> tuple[str, ...]:
        """The former names that JSON still has."""
        return self.names if self.in_json else ()

    def __repr__(self) -> str:
        return f"RenamedFrom({', '.join(map(repr, self.names))}{'' if self.in_json else ', in_json=False'})"


class InvalidRename(TypeError):
    """A `RenamedFrom` is misplaced or ambiguous. The message begins with the annotated name."""


class RenamedField(shapes.Field, kw_only=True):
    """A field with `RenamedFrom`, whose `encode_name` is its first name."""

    json_name: str
    former_json_names: tuple[str, ...]


def first_name(field: shapes.Field) -> str:
    """Return the name that a field had before any declared rename."""
    return field.encode_name if isinstance(field, RenamedField) else field.name


def json_names(field: shapes.Field) -> tuple[str, ...]:
    """Return the names of a field in JSON, the present name first."""
    if isinstance(field, RenamedField):
        return field.json_name, *field.former_json_names
    return (field.encode_name,)


def renames_in(hints: Mapping[str, Any], taken: Mapping[str, str] | None = None) -> dict[str, RenamedFrom]:
    """Return the renames among the annotations of one class or method. Raises InvalidRename.

    `taken` maps further names, such as the encoded names of a struct, to the fields that have them.
    """
    renames, owners = dict[str, RenamedFrom](), {name: name for name in hints} | dict(taken or {})
    for name, hint in hints.items() if RenamedFrom.is_used else ():
        plain, rename = split_rename(hint)
        if any(marks_within(plain, RenamedFrom)):
            raise InvalidRename(
                f"{name} has RenamedFrom inside its type, or twice: annotate the whole type once, as in "
                '`Annotated[int | None, RenamedFrom("first_name", "second_name")]`'
            )
        for former in rename.names if rename else ():
            if former in owners:
                raise InvalidRename(
                    f"{name} has {rename}, but {former!r} already names {owners[former]}: a former name cannot be "
                    "used again, so choose another name"
                )
            owners[former] = name
        if rename is not None:
            renames[name] = rename
    return renames


def split_rename(hint: Any) -> tuple[Any, RenamedFrom | None]:
    """Return an annotation as it was before its `RenamedFrom` was added, and that `RenamedFrom`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if getattr(origin, "_name", "") in _QUALIFIERS:
        inner, rename = split_rename(arguments[0])
        return hint if rename is None else origin[inner], rename
    if origin is not Annotated:
        return hint, None
    base, *metadata = arguments
    if (rename := next((item for item in metadata if isinstance(item, RenamedFrom)), None)) is None:
        return hint, None
    others = [item for item in metadata if item is not rename]
    return Annotated[(base, *others)] if others else base, rename


def with_rename(hint: Any, rename: RenamedFrom | None) -> Any:
    """Return an annotation with a `RenamedFrom`, if there is one."""
    return hint if rename is None else Annotated[hint, rename]


def marks_within[T](hint: Any, kind: type[T], aliases: tuple[Any, ...] = ()) -> Iterator[T]:
    """Yield the metadata of one kind in an annotation, except that in the fields of its classes."""
    if isinstance(hint, kind):
        yield hint
    if isinstance(hint, NewType | TypeVar):
        yield from marks_within(
            hint.__supertype__ if isinstance(hint, NewType) else hint.__bound__, kind, aliases
        )
    if type(alias := get_origin(hint) or hint).__name__ == "TypeAliasType" and alias not in aliases:
        with suppress(NameError):  # `type_tree` reports the alias
            yield from marks_within(alias.__value__, kind, (*aliases, alias))
    for part in get_args(hint):
        yield from marks_within(part, kind, aliases)


class StoredKeys:
    """Translates between the names of a class's attributes and their keys in snapshots."""

    def __init__(self, renames: Mapping[str, RenamedFrom] | None = None) -> None:
        self.renamed = {name: rename.names[0] for name, rename in (renames or {}).items()}
        """The key of each renamed attribute."""
        # A value that is stored under the present name of a renamed attribute does not belong to that attribute.
        self._names = {name: f"{name} (stored under this name)" for name in self.renamed}
        self._names |= {key: name for name, key in self.renamed.items()}
        self._keys = {name: key for key, name in self._names.items()}

    def key_of(self, name: str) -> str:
        return self._keys.get(name, name)

    def name_of(self, key: str) -> str:
        """Return the attribute that has a key. An unknown key gets a name that no attribute has."""
        return self._names.get(key, key)

    def by_key[T](self, values: Mapping[str, T]) -> dict[str, T]:
        return {self.key_of(name): value for name, value in values.items()}

    def by_name[T](self, values: Mapping[str, T]) -> dict[str, T]:
        return {self.name_of(key): value for key, value in values.items()}
