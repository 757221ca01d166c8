"""The JSON form of annotated values, for callers in other languages: parsing, formatting and JSON Schema.

`form_of` turns an annotation into a tree of `Form`s. Every value survives a round trip, also through JavaScript:

- An object of any class has named fields. A tagged struct also has its tag field, by default `type`.
- `bytes` are a string if they are UTF-8, and `{"base64": "..."}` otherwise. Input may use either form.
- An integer beyond 2**53 - 1, which a double would round, is a decimal string. Input may also be an exact number.
- A float that JSON lacks is `"NaN"`, `"Infinity"` or `"-Infinity"`.
- A dict is an object if its keys are written as strings or integers, and else an array of `{"key", "value"}`.
- A value that would be read as another member of its union, such as NaN in `float | str`, is wrapped:
  `{"$type": "float", "value": "NaN"}`.
- A renamed field also has its former names. Input may use any of them.
- A set is a sorted array. A pydantic model has the JSON that pydantic gives it.

Annotations cannot be recursive, so the depth of this module's recursion does not depend on the input.
"""

import base64
import datetime as dt
import enum
import inspect
import json
import math
import re
import uuid
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import cache, cached_property, partial
from itertools import permutations, repeat
from typing import Annotated, Any, NamedTuple, get_origin

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.errors import MachineError, sent_fields, union_of
from raftlog.machine.values import models
from raftlog.machine.values.codec import ARGUMENTS, RESULTS, TYPE_KEY, UnionCodec, build_dataclass, codec_of
from raftlog.machine.values.durations import read_milliseconds, write_milliseconds
from raftlog.machine.values.json_renames import (
    extend_output,
    has_former_names,
    translate_input,
    without_former_keys,
)
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    JsonType,
    MixedUnion,
    PydanticClass,
    TextType,
    Validated,
    classes_of,
    has_node,
    unwrapped,
)
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.renames import json_names, split_rename
from raftlog.machine.values.serialization import map_deep
from raftlog.machine.values.type_tree import is_converted, type_tree
from raftlog.machine.values.validation import (
    InvalidValue,
    adapter_of,
    build_from_input,
    run_validator,
    shorten,
)
from raftlog.util.text import NotText, decode_text, describe_error, printable
from raftlog.util.units import parse_duration

Schema = dict[str, Any]
MAX_SAFE_INTEGER = 2**53 - 1
"""The largest integer that JavaScript can tell from its neighbours."""
_MIN_INTEGER, _MAX_INTEGER = -(2**63), 2**64 - 1
_DIGITS = "^-?[0-9]{1,20}$"
_NON_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_NON_FINITE_BYTES = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")
"""The start of a MessagePack double whose exponent has all bits set."""
_BOUNDS = {
    "ge": "minimum",
    "gt": "exclusiveMinimum",
    "le": "maximum",
    "lt": "exclusiveMaximum",
    "multiple_of": "multipleOf",
}
_KEYWORDS = {**_BOUNDS, "min_length": "minLength", "max_length": "maxLength", "pattern": "pattern"}
"""The JSON Schema keyword for each constraint of `msgspec.Meta` on a scalar."""


BadJson = InvalidValue
"""A text is not JSON, or a JSON value does not match its annotation."""


class Components:
    """The named schemas of one document. Names begin with `v1.`, and classes with the same name are numbered."""

    def __init__(self) -> None:
        self.schemas: dict[str, Schema] = {}
        self._names: dict[object, str] = {}

    def refer(self, key: object, name: str, build: Callable[[], Schema]) -> Schema:
        """Return a reference to the schema that `key` identifies, and build the schema on first use."""
        if key not in self._names:
            unique = name = "v1." + re.sub(r"[^A-Za-z0-9_.-]", "_", name)
            number = 1
            while unique in self.schemas:
                unique = f"{name}{(number := number + 1)}"
            self._names[key], self.schemas[unique] = unique, {}
            self.schemas[unique] = build()
        return {"$ref": f"#/components/schemas/{self._names[key]}"}


class Form(ABC):
    """Converts the values of one type from and to JSON values."""

    name: str
    """The type as a person reads it, such as `list[int]`."""
    expected: str
    """What input must be, as in `a string`."""
    kinds: tuple[type, ...]
    """The Python types of the JSON values that this form reads."""
    classes: tuple[type, ...]
    """The Python types of the values that this form writes."""
    rules: Mapping[str, Any] = {}
    """The JSON Schema keywords for the limits that pydantic checks after `read`."""

    def read(self, data: Any) -> Any:
        """Convert a result of `parse_json` to a value of the type.

        Raises:
            BadJson: the data does not match the type.
        """
        if type(data) not in self.kinds:
            raise self._mismatch(data)
        return self._read(data)

    @abstractmethod
    def _read(self, data: Any) -> Any: ...

    @abstractmethod
    def write(self, value: Any) -> Any:
        """Convert a value of the type to what `msgspec.json.encode` writes as the JSON form."""

    @abstractmethod
    def schema(self, components: Components, *, is_input: bool) -> Schema:
        """Return the JSON Schema of what `read` accepts or, without `is_input`, of what `write` returns."""

    def ruled_schema(self, components: Components, *, is_input: bool) -> Schema:
        """Return the `schema`, for input together with the `rules`."""
        return {**self.schema(components, is_input=is_input), **(self.rules if is_input else {})}

    def claims(self, data: Any) -> bool:
        """Return whether a JSON value looks like this member of a union. Nested values are not examined."""
        return type(data) in self.kinds

    def _mismatch(self, data: object) -> BadJson:
        return BadJson(f"expected {self.expected}, got {_describe(data)}")


def parse_json(content: bytes) -> Any:
    """Parse JSON strictly. Numbers with a fraction or an exponent become `Decimal`, so that none is rounded.

    Raises:
        BadJson: the content is not JSON, or an object has a key twice.
    """
    try:
        return _DECODER.decode(decode_text(content))
    except BadJson:
        raise
    except json.JSONDecodeError as error:
        raise BadJson(f"not JSON: {error.msg} at line {error.lineno}, column {error.colno}") from None
    except NotText as error:
        raise BadJson(f"not JSON: {error}") from None
    except RecursionError:
        raise BadJson("the JSON is nested too deeply") from None
    except ValueError, ArithmeticError:
        raise BadJson("the JSON has a number with too many digits") from None


def form_of(annotation: Any) -> Form:
    """Return the JSON form of a type that commands, results or events may have."""
    return form_of_node(type_tree(annotation))


class_form: Callable[[type], Form] = cache(form_of)
"""Returns the JSON form of a class, such as an event's, from a cache."""


@cache
def error_form(error: type[MachineError]) -> RecordForm:
    """Return the JSON form of a declared error's fields, which `write` takes as a dict."""
    fields = []
    for name, kind, _ in sent_fields(error) if error._fields else ():
        rename = None if is_converted(type_tree(kind)) else split_rename(kind)[1]
        fields.append(Member(name, name, form_of(kind), former_keys=rename.json_names if rename else ()))
    return RecordForm(f"{error.__name__}Fields", error, fields, dict, is_mapping=True)


class Member(NamedTuple):
    """A field of an object, or a parameter of a method."""

    name: str
    key: str
    """The name in JSON."""
    form: Form
    required: bool = True
    default: object = msgspec.NODEFAULT
    may_be_absent: bool = False
    """Whether a value can lack the field, as a `TypedDict` with `total=False` can."""
    takes_raw_input: bool = False
    """Whether pydantic converts the field afterwards, so that a validator may accept JSON of another type."""
    former_keys: tuple[str, ...] = ()

    def read(self, data: Any) -> Any:
        try:
            return self.form.read(data)
        except BadJson as error:
            if not self.takes_raw_input:
                raise error.within(self.key) from None
            return _read_at(self.key, _JsonValue(), data)


class RecordForm(Form):
    """An object with named fields: a struct, dataclass, attrs class, `NamedTuple` or `TypedDict`."""

    expected = "an object"
    kinds: tuple[type, ...] = (dict,)

    def __init__(
        self,
        name: str,
        cls: Any,
        members: Sequence[Member],
        build: Callable[[dict[str, Any]], object],
        *,
        is_mapping: bool = False,
        tag: tuple[str, str | int] | None = None,
    ) -> None:
        """Create the form. `build` makes a value from its fields by name, and `tag` is the tag's field and value."""
        self.name = name
        self.classes = (dict,) if is_mapping else (get_origin(cls) or cls,)
        self.members = {member.key: member for member in members}
        self.present_keys = {former: member.key for member in members for former in member.former_keys}
        """The key of each renamed member, by its former keys."""
        self._known = {*self.members, *self.present_keys}
        self._writers = [(key, member.name, member.form.write) for key, member in self.members.items()]
        self._cls = cls
        self._build = build
        self._is_mapping = is_mapping
        self.tag: dict[str, str | int] = dict([tag] if tag else [])

    def claims(self, data: Any) -> bool:
        return (
            type(data) is dict and self.tag.items() <= data.items() and (bool(self.tag) or self._knows(data))
        )

    def _knows(self, data: Mapping[str, Any]) -> bool:
        return data.keys() <= self._known

    def _read(self, data: dict[str, Any]) -> Any:
        if self.present_keys:
            data = without_former_keys(data, self.present_keys)
        for key in () if self._knows(data) else data:
            if key in self.tag and data[key] != self.tag[key]:
                raise BadJson(f"expected {_describe(self.tag[key])}, got {_describe(data[key])}").within(key)
            if key not in self.members and key not in self.tag:
                raise BadJson(f"unknown field; expected {', '.join(self.members) or 'no fields'}").within(key)
        fields = {}
        for key, member in self.members.items():
            if key not in data:
                if member.required:
                    raise BadJson(f"missing; expected {member.form.expected}").within(key)
            elif data[key] is not None or member.default is not None:  # `x: int = None` takes null too
                fields[member.name] = member.read(data[key])
        if self._is_mapping:
            fields = {key: fields[key] for key in data if key in fields}
        try:
            return self._build(fields)
        except BadJson:
            raise
        except Exception as error:  # noqa: BLE001 - a user's __post_init__ may raise anything
            raise BadJson(f"not a valid {self.name}: {printable(describe_error(error))}") from None

    def write(self, value: Any) -> dict[str, Any]:
        data: dict[str, Any] = self.tag.copy()
        is_mapping, unset = self._is_mapping, msgspec.UNSET
        for key, name, write in self._writers:
            if (field := value.get(name, unset) if is_mapping else getattr(value, name)) is not unset:
                data[key] = None if field is None else write(field)
        if is_mapping:
            data = {key: data[key] for key in value if key in data}
        if self.present_keys:
            data |= {former: data[key] for former, key in self.present_keys.items() if key in data}
        return data

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        def build() -> Schema:
            # Not through `vars`: in Python 3.15, a dataclass's generated docstring is a descriptor.
            text = (get_origin(self._cls) or self._cls).__doc__ or ""
            is_generated = text.startswith(f"{self.name}(")  # by `dataclass` or `NamedTuple`
            about = {"description": inspect.cleandoc(text)} if text and not is_generated else {}
            return about | self.inline_schema(components, is_input=is_input)

        return components.refer((self._cls, is_input), self.name + "Input" * is_input, build)

    def inline_schema(self, components: Components, *, is_input: bool) -> Schema:
        """Return the schema itself, where `schema` returns a reference."""
        properties = {key: _choice_schema([tag]) for key, tag in self.tag.items()}
        for key, member in self.members.items():
            schema = member.form.ruled_schema(components, is_input=is_input)
            if member.default is None and not member.form.claims(None):
                schema = {"anyOf": [schema, {"type": "null"}]}
            # Not the keyword `default`, with which generators make a field required.
            if is_input and (default := default_text(member)):
                schema = {
                    **schema,
                    "description": f"{schema.get('description', '')} Default: {default}".strip(),
                }
            properties[key] = schema
        required = (
            key
            for key, member in self.members.items()
            if member.required or not (is_input or member.may_be_absent)
        )
        # A later version of the class may add fields to a result.
        closed = {"additionalProperties": False} if is_input else {}
        return {"type": "object", "properties": properties, "required": [*self.tag, *required], **closed}


def members_of(fields: Iterable[shapes.Field], *, is_pydantic: bool = False) -> list[Member]:
    """Return the members for the fields of a class."""
    return [
        Member(
            field.name,
            json_names(field)[0],
            form_of_node(field.type),
            field.required,
            field.default,
            not field.required and field.default is field.default_factory is msgspec.NODEFAULT,
            (is_pydantic or isinstance(field.type, Validated)) and not has_node(field.type, OBJECT_TYPES),
            json_names(field)[1:],
        )
        for field in fields
    ]


def default_text(member: Member) -> str:
    """Return a member's default as JSON, or "" if it has no fixed default of its type."""
    if member.default is not msgspec.NODEFAULT:
        with suppress(TypeError, ValueError, AttributeError):  # such as a sentinel object
            return msgspec.json.encode(
                None if member.default is None else member.form.write(member.default)
            ).decode()
    return ""


class _Scalar(Form):
    """A value that msgspec converts and validates: None, a bool, a string, or a date or the like as a string."""

    def __init__(
        self, node: shapes.Type, cls: type, expected: str, kinds: tuple[type, ...], **schema: str
    ) -> None:
        self.name = "None" if cls is type(None) else cls.__name__
        self.expected, self.kinds, self.classes = expected, kinds, (cls,)
        self._limits = {
            name: value for name in (*_KEYWORDS, "tz") if (value := getattr(node, name, None)) is not None
        }
        self._annotation: Any = Annotated[cls, msgspec.Meta(**self._limits)] if self._limits else cls
        self._schema: Schema = schema

    def _read(self, data: Any) -> Any:
        if type(data) is str and not data.isascii():
            _utf8(data)
        if type(data) is self._annotation:
            return data
        try:
            return msgspec.convert(data, self._annotation)
        except (ValueError, ArithmeticError) as error:
            if self._limits:
                raise BadJson(str(error).replace("Expected", "expected").replace("`", "")) from None
            raise self._mismatch(data) from None

    def write(self, value: Any) -> Any:
        return value if type(value) is str else msgspec.to_builtins(value)

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        limits = self._limits if is_input else {}
        return self._schema | {_KEYWORDS[name]: value for name, value in limits.items() if name in _KEYWORDS}


class _Duration(_Scalar):
    def _read(self, data: str) -> Any:
        try:
            return super()._read(data)
        except BadJson:
            with suppress(ValueError, OverflowError):
                return dt.timedelta(seconds=parse_duration(data, unit=None))
            raise


class _Integer(_Scalar):
    def __init__(self, node: shapes.IntType) -> None:
        super().__init__(node, int, "an integer", (int, Decimal, str), type="integer", format="int64")
        low, high = node.gt if node.ge is None else node.ge, node.lt if node.le is None else node.le
        self._is_safe = low is not None and high is not None and max(-low, high) <= MAX_SAFE_INTEGER

    def claims(self, data: Any) -> bool:
        return type(data) is int or (type(data) is str and re.fullmatch(_DIGITS, data) is not None)

    def _read(self, data: int | Decimal | str) -> Any:
        if isinstance(data, str) and not self.claims(data):
            raise self._mismatch(data)
        number = int(data) if isinstance(data, str) else data
        if not _MIN_INTEGER <= number <= _MAX_INTEGER:  # first, as `int` would expand 1e999999999
            raise BadJson(f"{_describe(data)} does not fit into 64 bits")
        if number != int(number):
            raise self._mismatch(data)
        return super()._read(int(number)) if self._limits else int(number)

    def write(self, value: int) -> int | str:
        return value if -MAX_SAFE_INTEGER <= value <= MAX_SAFE_INTEGER else str(value)

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        number, text = super().schema(components, is_input=is_input), {"type": "string", "pattern": _DIGITS}
        if self._is_safe:
            return number
        if is_input and self._limits:
            return {"anyOf": [number, text]}
        about = "A 64-bit integer: a number, or a decimal string if it is beyond 2**53 - 1."
        return components.refer(int, "Integer", lambda: {"description": about, "anyOf": [number, text]})


class _Milliseconds(_Integer):
    """A duration that the method gets as an integer, and that JSON writes with a unit."""

    def __init__(self, node: shapes.IntType) -> None:
        super().__init__(node)
        self.name, self.expected = "duration", 'a duration with a unit, such as "10min"'

    def claims(self, data: Any) -> bool:
        return type(data) in self.kinds

    def _read(self, data: int | Decimal | str) -> Any:
        milliseconds = read_milliseconds(data)
        try:
            return super()._read(milliseconds)
        except BadJson as error:
            raise BadJson(f"{_describe(data)} is out of range: in milliseconds, {error.reason}") from None

    def write(self, value: int) -> str:
        return write_milliseconds(value)

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        return {"type": "string", "description": self.expected}


class _Float(_Scalar):
    def __init__(self, node: shapes.FloatType) -> None:
        super().__init__(node, float, "a number", (int, Decimal, str), type="number", format="double")

    def claims(self, data: Any) -> bool:
        return data in _NON_FINITE if type(data) is str else type(data) in (int, float, Decimal)

    def _read(self, data: int | Decimal | str) -> Any:
        if not self.claims(data):
            raise self._mismatch(data)
        number = _NON_FINITE[data] if isinstance(data, str) else float(Decimal(data))
        if math.isinf(number) and not isinstance(data, str):
            raise BadJson(f"{_describe(data)} is too large for a float")
        return super()._read(number) if self._limits else number

    def write(self, value: float) -> float | str:
        return value if math.isfinite(value) else json.dumps(value)

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        number = super().schema(components, is_input=is_input)
        if {"ge", "gt"} & self._limits.keys() and {"le", "lt"} & self._limits.keys():
            return number
        either = {"anyOf": [number, _choice_schema([*_NON_FINITE])]}
        return either if is_input and self._limits else components.refer(float, "Float", lambda: either)


class _Bytes(_Scalar):
    def __init__(self, node: shapes.Type, cls: type) -> None:
        super().__init__(node, cls, 'a string, or {"base64": "..."} for binary data', (str, dict))

    def claims(self, data: Any) -> bool:
        return type(data) is str or (type(data) is dict and data.keys() == {"base64"})

    def _read(self, data: str | dict[str, Any]) -> Any:
        if isinstance(data, str):
            return super()._read(_utf8(data))
        if not self.claims(data) or type(text := data["base64"]) is not str:
            raise self._mismatch(data)
        # Accept the URL-safe alphabet, missing padding, and the line breaks of the `base64` command.
        text = re.sub(r"[\r\n]", "", text).replace("-", "+").replace("_", "/").rstrip("=")
        try:
            content = base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
        except ValueError:
            raise BadJson("not valid base64", "base64") from None
        return super()._read(content)

    def write(self, value: bytes) -> str | dict[str, str]:
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"base64": base64.b64encode(value).decode()}

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        about = "Bytes: a string stands for its UTF-8 encoding, and other bytes are marked as base64."
        binary = _closed_object(base64={"type": "string", "format": "byte", "contentEncoding": "base64"})
        return components.refer(
            bytes, "Bytes", lambda: {"description": about, "anyOf": [{"type": "string"}, binary]}
        )


class _Choice(Form):
    """An enum or a `Literal`, written as its values."""

    def __init__(self, name: str, values: Mapping[Any, Any]) -> None:
        """Create the form. `values` maps each Python value to its plain value."""
        self._data = {
            value: str(plain) if type(plain) is int and abs(plain) > MAX_SAFE_INTEGER else plain
            for value, plain in values.items()
        }
        self._values = {
            (type(data), data): value for pairs in (values, self._data) for value, data in pairs.items()
        }
        listing = [json.dumps(data, ensure_ascii=False) for data in self._data.values()]
        self.name, self.expected = name or " | ".join(listing), f"one of {', '.join(listing)}"
        self.kinds = tuple({kind: None for kind, _ in self._values})
        self.classes = tuple({type(value): None for value in values})

    def claims(self, data: Any) -> bool:
        return type(data) in self.kinds and (type(data), data) in self._values

    def _read(self, data: Any) -> Any:
        if not self.claims(data):
            raise self._mismatch(data)
        return self._values[type(data), data]

    def write(self, value: Any) -> Any:
        return self._data.get(value, value)

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        return _choice_schema(list(self._data.values()))


class _Flags(_Integer):
    """An `enum.Flag`, whose members combine into integers that the class does not list."""

    def __init__(self, cls: type) -> None:
        super().__init__(shapes.IntType())
        self.name, self.classes = cls.__name__, (cls,)

    def _read(self, data: int | Decimal | str) -> Any:
        number = super()._read(data)
        try:
            return self.classes[0](number)
        except ValueError:
            raise BadJson(f"{number} is not a valid {self.name}") from None

    def write(self, value: Any) -> int | str:
        return super().write(value.value)


class _Collection(Form):
    """A list, tuple or dict, which may have limits on its length."""

    def __init__(self, node: shapes.Type) -> None:
        self._min: int | None = getattr(node, "min_length", None)
        self._max: int | None = getattr(node, "max_length", None)

    def _check_length(self, length: int) -> None:
        if self._min is not None and length < self._min:
            raise BadJson(f"expected at least {self._min:,} items, got {length:,}")
        if self._max is not None and length > self._max:
            raise BadJson(f"expected at most {self._max:,} items, got {length:,}")

    def _length_schema(self, noun: str) -> Schema:
        limits = {f"min{noun}": self._min, f"max{noun}": self._max}
        return {keyword: limit for keyword, limit in limits.items() if limit is not None}


class _Array(_Collection):
    expected = "an array"
    kinds: tuple[type, ...] = (list,)

    def __init__(self, node: shapes.CollectionType) -> None:
        super().__init__(node)
        self._item = form_of_node(node.item_type)
        self.classes = classes_of(node)
        self._is_set = self.classes[0] in (set, frozenset)
        self.name = f"{self.classes[0].__name__ if self._is_set else 'list'}[{self._item.name}]"

    def _read(self, data: list[Any]) -> Any:
        self._check_length(len(data))
        return self.classes[0](map(_read_at, range(len(data)), repeat(self._item), data))

    def write(self, value: Iterable[Any]) -> list[Any]:
        return list(map(self._item.write, in_order(value) if self._is_set else value))

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        items = self._item.ruled_schema(components, is_input=is_input)
        return {"type": "array", "items": items, **self._length_schema("Items")}


class _Tuple(_Collection):
    kinds: tuple[type, ...] = (list,)
    classes: tuple[type, ...] = (tuple,)

    def __init__(self, node: shapes.TupleType) -> None:
        self._items = [form_of_node(item) for item in node.item_types]
        self._min = self._max = len(self._items)
        self.name = f"tuple[{', '.join(item.name for item in self._items)}]"
        self.expected = f"an array of {len(self._items)} items"

    def _read(self, data: list[Any]) -> Any:
        self._check_length(len(data))
        return tuple(map(_read_at, range(len(data)), self._items, data))

    def write(self, value: Iterable[Any]) -> list[Any]:
        return [form.write(item) for form, item in zip(self._items, value, strict=True)]

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        items = [item.schema(components, is_input=is_input) for item in self._items]
        return {"type": "array", **({"prefixItems": items} if items else {}), **self._length_schema("Items")}


class _Dict(_Collection):
    classes: tuple[type, ...] = (dict,)

    def __init__(self, node: shapes.DictType) -> None:
        super().__init__(node)
        self._key, self._value = key, value = form_of_node(node.key_type), form_of_node(node.value_type)
        self.name = f"dict[{key.name}, {value.name}]"
        self._is_object = isinstance(key, _Integer) or key.kinds == (str,) or key.classes == (Decimal,)
        self.kinds = (dict,) if self._is_object else (list,)
        self.expected = "an object" if self._is_object else 'an array of {"key": ..., "value": ...}'
        members = [Member("key", "key", key), Member("value", "value", value)]
        self._pair = RecordForm(
            "pair", dict, members, lambda pair: (pair["key"], pair["value"]), is_mapping=True
        )

    def _read(self, data: Any) -> Any:
        self._check_length(len(data))
        if self._is_object:
            pairs = [(_read_at(key, self._key, key), _read_at(key, self._value, data[key])) for key in data]
        else:
            pairs = [_read_at(index, self._pair, item) for index, item in enumerate(data)]
        try:
            result = dict(pairs)
        except TypeError:
            raise BadJson("a key is not hashable") from None
        if len(result) < len(pairs):
            raise BadJson("two keys are equal")
        return result

    def write(self, value: Mapping[Any, Any]) -> Any:
        if self._is_object:
            return {str(self._key.write(key)): self._value.write(item) for key, item in value.items()}
        return [self._pair.write({"key": key, "value": item}) for key, item in value.items()]

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        if not self._is_object:
            items = self._pair.inline_schema(components, is_input=is_input)
            return {"type": "array", "items": items, **self._length_schema("Items")}
        is_number = isinstance(self._key, _Integer)
        names = {"pattern": _DIGITS} if is_number else self._key.schema(components, is_input=is_input)
        return {
            "type": "object",
            **({} if names == {"type": "string"} else {"propertyNames": names}),
            "additionalProperties": self._value.ruled_schema(components, is_input=is_input),
            **self._length_schema("Properties"),
        }


class _Union(Form):
    """Several alternatives, of which the first that claims a JSON value reads it."""

    def __init__(self, forms: Sequence[Form]) -> None:
        self.name = " | ".join(form.name for form in forms)
        self.expected = " or ".join(dict.fromkeys(form.expected for form in forms))
        self._forms = forms = sorted(forms, key=_precedence)
        self.classes = tuple(cls for form in forms for cls in form.classes)
        self._by_class = {cls: form for form in reversed(forms) for cls in form.classes}
        self._wrapped = {
            form.name: form
            for at, form in enumerate(forms)
            if any(_overlap(other, form) for other in forms[:at])
        }
        """The alternatives whose values may need a wrapper, by name."""
        if self._wrapped:  # a dict may itself look like a wrapper
            self._wrapped |= {form.name: form for form in forms if form.classes == form.kinds == (dict,)}
        self.kinds = (*(kind for form in forms for kind in form.kinds), *[dict] * bool(self._wrapped))

    def claims(self, data: Any) -> bool:
        return self.reader(data) is not None

    def reader(self, data: Any) -> Form | None:
        """Return the alternative that claims a JSON value, the union itself for a wrapper, or None."""
        if self._wrapped and type(data) is dict and TYPE_KEY in data:
            return self
        for form in self._forms:
            if form.claims(data):
                return form
        return None

    def _read(self, data: Any) -> Any:
        if (form := self.reader(data)) is self:
            name = data[TYPE_KEY]
            if data.keys() != {TYPE_KEY, "value"} or type(name) is not str or name not in self._wrapped:
                raise BadJson(f'expected "value", and as "{TYPE_KEY}" one of: {", ".join(self._wrapped)}')
            return _read_at("value", self._wrapped[name], data["value"])
        if form is not None:
            return form.read(data)
        # No alternative claims the value. Let the only one of its kind accept it, or explain what is wrong.
        candidates = [form for form in self._forms if type(data) in form.kinds]
        if len(candidates) == 1:
            return candidates[0].read(data)
        if tags := [tag for form in candidates if isinstance(form, RecordForm) for tag in form.tag.items()]:
            field, listing = tags[0][0], ", ".join(_describe(value) for _, value in tags)
            got = f"got {_describe(data[field])}" if field in data else "but it is missing"
            raise BadJson(f"expected one of {listing}, {got}").within(field)
        raise self._mismatch(data)

    def write(self, value: Any) -> Any:
        if (form := self._by_class.get(type(value))) is None:  # a default may be of a subclass
            form = next((form for form in self._forms if isinstance(value, form.classes)), self._forms[0])
        data = form.write(value)
        if form.name in self._wrapped and self.reader(data) is not form:
            return {TYPE_KEY: form.name, "value": data}
        return data

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        def schema_of(form: Form) -> Schema:
            return form.ruled_schema(components, is_input=is_input)

        wrappers = (
            _closed_object(**{TYPE_KEY: _choice_schema([name]), "value": schema_of(form)})
            for name, form in self._wrapped.items()
        )
        return {"anyOf": [*map(schema_of, self._forms), *wrappers]}


class _MixedUnion(_Union):
    """Alternatives that may look alike, of which the first that can read a whole JSON value reads it."""

    def __init__(self, node: MixedUnion) -> None:
        self._codec = UnionCodec(node, ARGUMENTS)
        self._by_codec = dict(zip(self._codec.alternatives, map(form_of_node, node.types), strict=True))
        forms = list(self._by_codec.values())
        for codec, form in self._by_codec.items():
            if any(other is not form and other.name == form.name for other in forms):  # a list and a tuple
                form.name = codec.name
        super().__init__(forms)
        self._forms = sorted(forms, key=lambda form: 7 if isinstance(form, _JsonValue) else _precedence(form))
        others = [form for form in forms if form.kinds != (type(None),)]
        is_ambiguous = any(_overlap(*pair) for pair in permutations(others, 2))
        self._wrapped = {form.name: form for form in others if is_ambiguous}
        self.kinds = (*(kind for form in forms for kind in form.kinds), *[dict] * is_ambiguous)

    def reader(self, data: Any) -> Form | None:
        claiming = [form for form in self._forms if form.claims(data)]
        if (first := super().reader(data)) is self or len(claiming) < 2:
            return first
        for form in claiming:
            with suppress(BadJson):
                form.read(data)
                return form
        return first

    def write(self, value: Any) -> Any:
        if value is None:
            return None
        form = self._by_codec[self._codec.choose(value)]
        data = form.write(value)
        if self._wrapped and self.reader(parse_json(msgspec.json.encode(data))) is not form:
            return {TYPE_KEY: form.name, "value": data}
        return data


class _Text(_Scalar):
    """A path, time zone, address or the like."""

    def __init__(self, node: TextType) -> None:
        about = f'a {node.cls.__name__} such as "{node.example}"'
        super().__init__(node, node.cls, about, (str,), type="string", description=about)
        # Input is normalized as in Python, whereas decoding keeps a URL as it was sent.
        self._parse: Callable[[str], Any] = node.cls if models.is_of_pydantic(node.cls) else node.parse
        self._codec = codec_of(node, RESULTS)

    def _read(self, data: str) -> Any:
        _utf8(data)
        try:
            return self._parse(data)
        except ValueError, LookupError:
            raise self._mismatch(data) from None

    def write(self, value: Any) -> Any:
        return str(value) if hasattr(value, "get_secret_value") else self._codec.plain(value)


class _JsonValue(Form):
    name, expected = "Any", "a JSON value"
    classes = classes_of(JsonType())
    kinds = (*classes, Decimal)
    _codec = codec_of(JsonType(), ARGUMENTS)

    def _read(self, data: Any) -> Any:
        try:
            return self._codec.decode(self._codec.encode(json.loads(as_json(data))))
        except (ValueError, OverflowError, RecursionError) as error:
            raise BadJson(str(error).replace("Expected", "expected")) from None

    def write(self, value: Any) -> Any:
        match value:
            case float() if not math.isfinite(value):
                return json.dumps(value)
            case dict():
                return dict(zip(value, map(self.write, value.values()), strict=True))
            case _:
                return list(map(self.write, value)) if isinstance(value, list) else value

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        return {}


class _Models(Form):
    """A pydantic model, or a union of models. pydantic reads, writes and describes the values, as in FastAPI."""

    expected = "an object"

    def __init__(self, node: shapes.Type) -> None:
        self.classes = classes_of(node)
        self.name = " | ".join("None" if cls is type(None) else cls.__name__ for cls in self.classes)
        self.kinds = _JsonValue.kinds  # a root model or a validator may take anything
        self._has_root = any(map(models.is_root_model, self.classes))
        self._annotation = union_of(self.classes)
        self._node, self._has_former_names = node, has_former_names(node)
        for rule in models.rules_of(node.annotation) if isinstance(node, Validated) else ():
            if getattr(rule, "discriminator", None):
                self._annotation = Annotated[self._annotation, rule]

    @cached_property
    def _adapter(self) -> Any:
        return adapter_of.__wrapped__(self._annotation)  # the cache would ignore the order of a union

    @cached_property
    def _serializer(self) -> Any:
        """The adapter's serializer, except that it writes no null for NaN and infinity in untyped fields."""
        from pydantic_core import SchemaSerializer

        settings = getattr(self._annotation, "model_config", {})
        config: Any = {name: value for name, value in settings.items() if name.startswith("ser")}
        return SchemaSerializer(self._adapter.core_schema, config | {"ser_json_inf_nan": "constants"})

    def claims(self, data: Any) -> bool:
        return type(None) in self.classes if data is None else type(data) is dict or self._has_root

    def _read(self, data: Any) -> Any:
        if self._has_former_names:
            data = translate_input(self._node, data, {})
        return run_validator(self._adapter.validate_json, as_json(data))

    def write(self, value: Any) -> Any:
        data = self._dump(value)
        if self._has_former_names:
            extend_output(self._node, value, data, {})
        return data

    def _dump(self, value: Any) -> Any:
        dump = self._serializer.to_python
        try:
            data = dump(value, mode="json", by_alias=True, warnings=False)
        except UnicodeDecodeError:  # pydantic writes bytes as text
            data = map_deep(
                dump(value, by_alias=True, warnings=False),
                lambda part: form_of(type(part)).write(part) if type(part) in (bytes, float) else part,
            )
            data = adapter_of(Any).dump_python(data, mode="json")
        return _JsonValue().write(data) if _may_have_non_finite(data) else data

    def schema(self, components: Components, *, is_input: bool) -> Schema:
        mode = "validation" if is_input else "serialization"
        roots, document = self._adapter.json_schemas(
            [(0, mode, self._adapter)], ref_template="{model}", schema_generator=models.schema_generator()
        )
        definitions = document.get("$defs", {})

        def expanded(part: Any, seen: tuple[str, ...] = ()) -> Any:
            if isinstance(part, str) and part in definitions and part not in seen:
                return expanded(definitions[part], (*seen, part))
            parts = part.items() if isinstance(part, dict) else part
            return (
                tuple(expanded(item, seen) for item in parts)
                if isinstance(part, dict | list | tuple)
                else part
            )

        def refer(name: str) -> str:
            # Two classes may share a name, so the content identifies a schema.
            key = expanded(name), is_input
            return str(
                components.refer(key, name + "Input" * is_input, lambda: linked(definitions[name]))["$ref"]
            )

        def linked(part: Any) -> Any:
            match part:
                case {"$ref": str(name)} if name in definitions:
                    return {**part, "$ref": refer(name)}
                case {"propertyName": str(), "mapping": dict(names)}:
                    return {
                        **part,
                        "mapping": {tag: refer(name) for tag, name in names.items() if isinstance(name, str)},
                    }
                case dict():
                    return {key: linked(item) for key, item in part.items()}
                case _:
                    return list(map(linked, part)) if isinstance(part, list) else part

        return dict(linked(roots[0, mode]))


class _PydanticDataclass(RecordForm):
    """A dataclass that pydantic builds. Input may also use the aliases of the fields."""

    def __init__(self, node: PydanticClass) -> None:
        cls, members = classes_of(node)[0], members_of(node.fields, is_pydantic=True)
        keys = models.input_keys(cls)
        self._names = {alias: name for name in keys for alias in keys[name] if alias not in keys}
        super().__init__(cls.__name__, node.cls, members, partial(build_from_input, node))

    def _knows(self, data: Mapping[str, Any]) -> bool:
        return data.keys() - self._names.keys() <= self._known

    def _read(self, data: dict[str, Any]) -> Any:
        return super()._read(_unique_keys([(self._names.get(key, key), item) for key, item in data.items()]))


def _may_have_non_finite(data: Any) -> bool:
    """Return False if plain data has no NaN or infinity. Searching its MessagePack is much faster than a walk."""
    try:
        return _NON_FINITE_BYTES.search(msgspec.msgpack.encode(data)) is not None
    except TypeError, ValueError, OverflowError:
        return True


def as_json(data: Any) -> bytes:
    """Encode a result of `parse_json` again."""
    try:
        return _ENCODER.encode(data)
    except (ValueError, RecursionError) as error:
        raise BadJson(printable(str(error))) from None


def _rules_of(node: Validated) -> Schema:
    noun = "Items" if isinstance(unwrapped(node), shapes.CollectionType) else "Length"
    return {
        keyword.replace("Length", noun): float(value) if isinstance(value, Decimal) else value
        for rule in models.rules_of(node.annotation)
        for name, keyword in {**_KEYWORDS, "description": "description"}.items()
        if isinstance(value := getattr(rule, name, None), int | float | Decimal | str)
    }


def read_word(form: Form, word: str) -> Any:
    """Return the JSON value that a word of a command line stands for: JSON, or text where the type has text.

    Raises:
        BadJson: the type needs JSON, and the word is not JSON.
    """
    try:
        data = parse_json((word.lower() if word in ("True", "False") else word).encode())
    except BadJson:
        if str in form.kinds or not word.lstrip().startswith(("[", "{")):
            return word
        raise
    reader = form.reader(data) if isinstance(form, _Union) else form
    is_text = isinstance(data, str) or isinstance(reader, _Bytes) or reader is None or not reader.claims(data)
    return word if is_text and str in form.kinds else data


def form_of_node(node: shapes.Type) -> Form:
    """Return the JSON form of a node of a type tree."""
    classes = set(classes_of(node)) - {type(None)}
    if classes and all(map(models.is_model, classes)):
        return _Models(node)
    match node:
        case Validated():
            form = form_of_node(node.type)
            form.rules = {**form.rules, **_rules_of(node)}
            return form
        case PydanticClass():
            return _PydanticDataclass(node)
        case MixedUnion():
            return _MixedUnion(node)
        case TextType():
            return _Text(node)
        case JsonType():
            return _JsonValue()
        case _:
            return _msgspec_form(node)


def _msgspec_form(node: shapes.Type) -> Form:
    match node:
        case shapes.Metadata(type=shapes.IntType() as inner, extra={"unit": "ms"}):
            return _Milliseconds(inner)
        case shapes.Metadata(type=inner):
            return form_of_node(inner)
        case shapes.NoneType():
            return _Scalar(node, type(None), "null", (type(None),), type="null")
        case shapes.BoolType():
            return _Scalar(node, bool, "true or false", (bool,), type="boolean")
        case shapes.IntType():
            return _Integer(node)
        case shapes.FloatType():
            return _Float(node)
        case shapes.StrType():
            return _Scalar(node, str, "a string", (str,), type="string")
        case shapes.BytesType() | shapes.ByteArrayType():
            return _Bytes(node, bytes if isinstance(node, shapes.BytesType) else bytearray)
        case shapes.DateTimeType(tz=tz):
            example = "2030-01-31T12:00:00" + ("" if tz is False else "Z")
            return _text(node, dt.datetime, example, **({"format": "date-time"} if tz else {}))
        case shapes.DateType():
            return _text(node, dt.date, "2030-01-31", format="date")
        case shapes.TimeType(tz=tz):
            return _text(node, dt.time, "12:00:00Z" if tz else "12:00:00")
        case shapes.UUIDType():
            return _text(node, uuid.UUID, str(uuid.UUID(int=1)), format="uuid")
        case shapes.TimeDeltaType():
            about = 'a duration such as "PT90S" or "90s"'
            return _Duration(node, dt.timedelta, about, (str,), type="string", description=about)
        case shapes.DecimalType():
            about = 'a decimal number such as "1.50"'
            return _Scalar(node, Decimal, about, (str, int, Decimal), type="string", description=about)
        case shapes.EnumType(cls=cls) if issubclass(cls, enum.Flag):
            return _Flags(cls)
        case shapes.EnumType(cls=cls):
            return _Choice(cls.__name__, {member: member.value for member in cls})
        case shapes.LiteralType(values=values):
            return _Choice("", {value: getattr(value, "value", value) for value in values})
        case shapes.UnionType(types=types):
            return _Union([form_of_node(member) for member in types])
        case shapes.CollectionType():
            return _Array(node)
        case shapes.TupleType():
            return _Tuple(node)
        case shapes.DictType():
            return _Dict(node)
        case shapes.StructType() | shapes.NamedTupleType() | shapes.DataclassType() | shapes.TypedDictType():
            return _record(node)
        case _:
            raise TypeError(f"{type(node).__name__} has no JSON form")


def _text(node: shapes.Type, cls: type, example: str, **schema: str) -> Form:
    about = f'a {cls.__name__} such as "{example}"'
    return _Scalar(node, cls, about, (str,), type="string", description=about, **schema)


def _record(
    node: shapes.StructType | shapes.NamedTupleType | shapes.DataclassType | shapes.TypedDictType,
) -> Form:
    cls, members = get_origin(node.cls) or node.cls, members_of(node.fields)
    match node:
        case shapes.TypedDictType():
            return RecordForm(cls.__name__, node.cls, members, dict, is_mapping=True)
        case shapes.DataclassType():
            return RecordForm(cls.__name__, node.cls, members, partial(_build_dataclass, cls, node))
        case shapes.StructType(tag_field=str(field), tag=str(tag) | int(tag)):
            return RecordForm(cls.__name__, node.cls, members, lambda fields: cls(**fields), tag=(field, tag))
        case _:
            return RecordForm(cls.__name__, node.cls, members, lambda fields: cls(**fields))


def _build_dataclass(cls: type, node: shapes.DataclassType, fields: dict[str, Any]) -> object:
    """Build a dataclass or attrs instance as the nodes do, without its `__init__`."""
    for field in node.fields:
        if field.name not in fields:
            default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
            fields[field.name] = msgspec.UNSET if default is msgspec.NODEFAULT else default
    return build_dataclass(cls, fields)


def _precedence(form: Form) -> int:
    """Rank the alternatives of a union, so that text is never read as a number, and a dict comes last."""
    if isinstance(form, _Choice) or (isinstance(form, RecordForm) and form.tag):
        return 0
    if isinstance(form, _Scalar):
        return {_Integer: 3, _Flags: 3, _Float: 4, _Bytes: 2}.get(type(form), 1)
    return 6 if isinstance(form, _Dict) else 5


def _overlap(first: Form, second: Form) -> bool:
    """Return whether `first` may claim a JSON value that `second` writes."""
    are_tagged = all(isinstance(form, RecordForm) and form.tag for form in (first, second))
    if are_tagged or (isinstance(first, _Integer) and isinstance(second, _Float)):
        return False
    return not set(first.kinds).isdisjoint(second.kinds)


def _read_at(step: str | int, form: Form, data: object) -> Any:
    try:
        return form.read(data)
    except BadJson as error:
        raise error.within(step) from None


def _choice_schema(values: Sequence[object]) -> Schema:
    names = {str: "string", int: "integer", bool: "boolean", type(None): "null"}
    kinds = list({names[type(value)]: None for value in values})
    return {"type": kinds[0] if len(kinds) == 1 else kinds, "enum": list(values)}


def _closed_object(**properties: Schema) -> Schema:
    return {
        "type": "object",
        "properties": properties,
        "required": [*properties],
        "additionalProperties": False,
    }


def _utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise BadJson(
            f"the string has the lone surrogate \\u{ord(text[error.start]):04x}, which is not text"
        ) from None


def _describe(data: object) -> str:
    if isinstance(data, dict | list):
        return "an object" if isinstance(data, dict) else "an array"
    if isinstance(data, str):
        return f'"{shorten(data)}"'
    return shorten(str(data) if isinstance(data, Decimal) else json.dumps(data))


def _unique_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    data = dict(pairs)
    if len(data) < len(pairs):
        repeated, _ = Counter(key for key, _ in pairs).most_common(1)[0]
        raise BadJson(f"an object has the key {_describe(repeated)} twice")
    return data


def _reject_constant(name: str) -> None:
    raise BadJson(f'not JSON: write {name} as the string "{name}"')


_ENCODER = msgspec.json.Encoder(decimal_format="number")
_DECODER = json.JSONDecoder(
    object_pairs_hook=_unique_keys, parse_float=Decimal, parse_constant=_reject_constant
)
