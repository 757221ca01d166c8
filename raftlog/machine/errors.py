"""Declared errors: exceptions that a state machine raises and its clients receive, and their wire encoding."""

import dataclasses
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from inspect import Parameter
from types import BuiltinMethodType, GenericAlias
from typing import Any, ClassVar, Self, dataclass_transform

import msgspec

from raftlog.core.versions import KEEPS_VALUES
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.values.conversions import ConvertedFrom
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.machine.values.renames import (
    InvalidRename,
    RenamedFrom,
    marks_within,
    renames_in,
    split_rename,
    with_rename,
)
from raftlog.machine.values.serialization import (
    MachineRefused,
    encode_result,
    encode_whole,
    split_call,
    why_unsupported,
)
from raftlog.machine.values.value_encoders import ResultEncoder
from raftlog.past.levels import RELEASE_0_2
from raftlog.util.annotations import annotations_of, hints_of, signature_of
from raftlog.util.picklable_error import Portable

TAG_FIELD = "wire id"
"""The name of the tag in an encoded call or error. Arrays omit the name, but no field may have it, as `type` could."""


@dataclass_transform(eq_default=False)
class MachineError(Portable, Exception):
    """The base class of errors that a state machine declares and raises, and that its clients receive.

    A subclass automatically becomes a dataclass, and its annotated fields are sent to the client. Prefer values to
    messages, because the fields are replicated. A class with its own `__init__` is sent as the arguments that it
    was created with. A class without fields takes a message, like any exception.

    A command that raises the error changes nothing. Only a class that saves its state with its own code must raise
    the error before it changes that state.

    The class name is the wire id, so existing clients do not recognize a renamed error.

    Example:
        class KeyMissing(MachineError):
            key: str

        class Store(Machine):
            ...

            @command(errors=[KeyMissing])
            def delete(self, key: str) -> None:
                if key not in self.items:
                    raise KeyMissing(key)
                del self.items[key]
    """

    _fields: ClassVar[tuple[str, ...]] = ()
    _parameters: ClassVar[tuple[Parameter, ...] | None] = None
    """The parameters of `__init__` if it does more than set the fields, otherwise None."""
    _given: tuple[tuple[Any, ...], dict[str, Any]]
    """The positional and keyword arguments that the error was created with."""
    _sentence: str = ""
    """The error's message, if it has one."""

    def __init_subclass__(cls) -> None:
        super().__init_subclass__()
        # Make the class a dataclass. Generate an `__init__` if it adds fields, or inherits only plain fields.
        has_own_init = "__init__" in vars(cls)
        adds_fields = any("ClassVar" not in str(kind) for kind in annotations_of(cls).values())
        generates_init = not has_own_init and (adds_fields or (bool(cls._fields) and cls._parameters is None))
        _hide_inherited_members(cls)
        dataclasses.dataclass(eq=False, init=generates_init, repr=generates_init)(cls)
        cls._fields = _field_names(cls)
        if "args" in cls._fields and "args" not in vars(cls):
            cls.args = ()  # hides the descriptor of exceptions, which would turn the field into a tuple
        # If `__init__` does more than set the fields, send its arguments, so that the client can call it again.
        if has_own_init or generates_init:
            parameters = tuple(signature_of(cls.__init__).parameters.values())[1:]
            does_more = (
                has_own_init
                or hasattr(cls, "__post_init__")
                or any(parameter.name not in cls._fields for parameter in parameters)
            )
            cls._parameters = parameters if does_more else None
        if cls._parameters is not None:
            cls._fields = tuple(parameter.name for parameter in cls._parameters)
        if isinstance(cls.__new__, BuiltinMethodType) and cls.__basicsize__ == MachineError.__basicsize__:
            cls.__new__ = MachineError.__new__  # type: ignore[method-assign]  # `KeyError` may come before it

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Self:
        """Record the arguments. A class without fields accepts only one positional argument, its message."""
        error = super().__new__(cls, *args, **kwargs)
        error._given = args, kwargs
        if args and not cls._fields and cls._parameters is None:
            if [*map(type, args)] != [str]:
                raise TypeError(f"{cls.__name__} takes one sentence: annotate its fields in the class body")
            error._fields = ("sentence",)  # type: ignore[misc]
        return error

    def __init__(self, *sentence: object) -> None:
        """Store the message of a class without fields, or the one that a subclass's `__init__` passes on."""
        super().__init__(*sentence)
        self._sentence = super().__str__()

    def __str__(self) -> str:
        return self._sentence or repr(self)

    def __repr__(self) -> str:
        if has_message(self):
            return f"{type(self).__qualname__}({self._given[0][0]!r})"
        pairs = zip(self._fields, sent_values(self), strict=True)
        return f"{type(self).__qualname__}({', '.join(f'{name}={value!r}' for name, value in pairs)})"


def sent_values(error: MachineError) -> tuple[object, ...]:
    """Return the values of an error that are sent to the client, in the order of `_fields`."""
    if error._parameters is None:
        return error.args if has_message(error) else field_values(error)
    bound = inspect.Signature(error._parameters).bind(*error._given[0], **error._given[1])
    bound.apply_defaults()
    return tuple(bound.arguments.values())


def _hide_inherited_members(error: type[MachineError]) -> None:
    """Keep `dataclass` from taking a member of exceptions, such as `args`, for the default of a field of that name."""
    inherited = _dataclass_fields(error) if hasattr(error, "__dataclass_fields__") else ()
    follows_default = any(_default(field) is not None for field in inherited)
    for name, kind in annotations_of(error).items():
        if "ClassVar" in str(kind):
            continue
        # After a default, stored classes rely on having one too, as they did for `values`.
        if name not in vars(error) and (hasattr(Exception, name) or name == "values"):
            setattr(error, name, None if follows_default else dataclasses.field())
        elif name in vars(error):
            member = vars(error)[name]
            follows_default |= not isinstance(member, dataclasses.Field) or _default(member) is not None


def _field_names(error: type[MachineError]) -> tuple[str, ...]:
    """Return the names of an error class's annotated fields."""
    return tuple(field.name for field in _dataclass_fields(error))


def _dataclass_fields(error: type[MachineError]) -> tuple[dataclasses.Field[Any], ...]:
    return () if error is MachineError else dataclasses.fields(error)  # type: ignore[arg-type]


def field_values(error: MachineError) -> tuple[object, ...]:
    """Return the values of an error's annotated fields."""
    return tuple(getattr(error, name) for name in _field_names(type(error)))


def has_message(error: MachineError) -> bool:
    """Return whether an error carries a message instead of fields."""
    return "_fields" in vars(error)


def encode_error(error: MachineError, level: int) -> bytes:
    """Encode the body of an ERROR result: an array of the class name and the field values.

    Raises:
        TypeError: the error cannot be encoded at this feature level, so the command's result is a fault.
    """
    parts = type(error).__name__, *sent_values(error)
    encoder = encoder_of(type(error))  # type: ignore[arg-type]
    if encoder is not None and not encoder.is_native:
        return encoder.encode(parts, level)
    if SCALAR_TYPES.issuperset(map(type, parts)):
        return encode_result(parts)
    return (
        encode_whole(parts, level)
        if encoder is None or level < KEEPS_VALUES
        else encoder.encode(parts, level)
    )


@cache
def encoder_of(error: type[MachineError]) -> ResultEncoder | None:
    """Return the encoder for an error's name and values, or None if their types are not supported."""
    try:
        return ResultEncoder(GenericAlias(tuple, (str, *(kind for _, kind, _ in sent_fields(error)))))
    except NameError, TypeError:  # the subclasses of a declared error are not validated
        return None


def is_declared(error: MachineError, errors: tuple[type[MachineError], ...], level: int) -> bool:
    """Return whether `error` is one of the declared `errors`. Subclasses count from feature level `RELEASE_0_2` on."""
    return isinstance(error, errors) if level >= RELEASE_0_2 else type(error) in errors


def error_decoder(errors: Sequence[type[MachineError]], where: str) -> Callable[[bytes], MachineError]:
    """Validate a method's declared errors, and return a function that decodes the body of an ERROR result.

    The function also decodes subclasses of the declared errors, and `UniqueViolation`, because a release may add a
    unique index while its clients keep their class. The function raises ValueError for any other error.

    Raises:
        MachineRefused: an error class cannot be encoded, or two have the same name.
    """
    encodings: dict[type[MachineError], _ErrorEncoding] = {}
    for error in errors:
        if MachineError not in getattr(error, "__mro__", ()):
            raise MachineRefused(
                f"{where} declares {error!r}, which is not a subclass of MachineError: derive it from that class"
            )
        try:
            encodings[error] = _encoding_of(error)
        except NameError as unknown:
            raise MachineRefused(
                f"{where}: error {error.__name__} has an annotation that cannot be resolved: {unknown}. "
                "Define or import its types above the state machine"
            ) from None
        if why := encodings[error].why_unsupported:
            raise MachineRefused(f"{where}: {why}")
    if len({error.__name__ for error in errors}) < len(errors):
        raise MachineRefused(
            f"{where} declares two errors with the same name: the name is the wire id, so rename one"
        )

    def read(body: bytes) -> MachineError:
        name = split_call(body)[0]
        candidates = (*errors, *subclasses_of(errors), UniqueViolation)
        matches = (candidate for candidate in candidates if candidate.__name__ == name)
        if (error := next(matches, None)) is None:
            raise ValueError(
                f"{where} declares no error {name!r}, with which the nodes' class has rejected the call: upgrade the "
                "caller's class"
            )
        try:
            return (encodings.get(error) or _ErrorEncoding(error)).read(body)
        except msgspec.ValidationError as mismatch:
            raise msgspec.ValidationError(
                f"{where} was rejected with {name}, whose fields differ in the nodes' class: {mismatch}"
            ) from None

    return read


def error_shapes(errors: Sequence[type[MachineError]]) -> dict[str, type[msgspec.Struct]]:
    """Return the structs that encode these errors and their known subclasses, by name."""
    shapes = dict[str, type[msgspec.Struct]]()
    for error in (*errors, *subclasses_of(errors)):
        with suppress(NameError, TypeError):  # the subclasses of a declared error are not validated
            if (encoding := _encoding_of(error)).why_unsupported is None:
                shapes.setdefault(error.__name__, encoding.shape)
    return shapes


def _encoding_of(error: type[MachineError]) -> _ErrorEncoding:
    """Return the wire format of an error class. Many methods declare the same errors, so the class keeps its format."""
    if (encoding := vars(error).get("_wire_format")) is None:
        encoding = _ErrorEncoding(error)
        setattr(error, "_wire_format", encoding)  # noqa: B010 - no attribute of the instances
    return encoding


def subclasses_of(errors: Sequence[type[MachineError]]) -> Iterator[type[MachineError]]:
    """Yield all direct and indirect subclasses of these errors, the most recently defined first."""
    for error in errors:
        for subclass in reversed(error.__subclasses__()):
            yield subclass
            yield from subclasses_of([subclass])


class _ErrorEncoding:
    """The wire format of one error class: its fields, or the arguments of its own `__init__`."""

    def __init__(self, error: type[MachineError]) -> None:
        self._error = error
        fields = sent_fields(error)
        problems = ((name, why_unsupported(kind)) for name, kind, _ in fields)
        self.why_unsupported = next(
            (f"field '{name}' of error {error.__name__} {why}" for name, why in problems if why), None
        )
        """The reason why the error class cannot be encoded, or None."""
        if self.why_unsupported is None:
            shape = msgspec.defstruct(
                error.__name__, fields, array_like=True, tag=error.__name__, tag_field=TAG_FIELD, frozen=True
            )
            self._decode = lenient_decoder(shape)
            self.shape = (
                shape
                if error._fields
                else msgspec.defstruct(
                    error.__name__, [], array_like=True, tag=error.__name__, tag_field=TAG_FIELD
                )
            )
            """The error's name and fields, without the message of an error that has no fields."""

    def read(self, body: bytes) -> MachineError:
        """Decode an error from a result's body. Raises ValueError if the body does not match this class."""
        return self._make_error(*msgspec.structs.astuple(self._decode(body)))

    def _make_error(self, *values: Any) -> MachineError:
        make, named = self._error, dict(zip(self._error._fields, values, strict=False))
        if make._parameters is not None:
            positional = [
                named.pop(parameter.name)
                for parameter in make._parameters
                if parameter.kind is not Parameter.KEYWORD_ONLY
            ]
            return make(*positional, **named)
        if not named:
            return make(*filter(None, values))
        fields = _dataclass_fields(make)
        error = make(**{field.name: named[field.name] for field in fields if field.init})
        vars(error).update(named)
        return error


def sent_fields(error: type[MachineError]) -> list[tuple[str, Any, Any]]:
    """Return the name, type and default of each value that is sent for an error class."""
    hints = _types_in(error)
    if error._parameters is not None:
        is_needed = any(_type_of(parameter, hints) is object for parameter in error._parameters)
        with suppress(NameError):  # the fields may tell the types as well
            for name, kind in _types_in(error.__init__, may_import=is_needed).items():
                if _has_conversion(kind) or not _has_conversion(hints.get(name)):
                    hints[name] = kind
        fields = [
            (parameter.name, _type_of(parameter, hints), _default(parameter))
            for parameter in error._parameters
        ]
    elif error._fields:
        fields = [(field.name, hints[field.name], _default(field)) for field in _dataclass_fields(error)]
    else:
        fields = [("sentence", str, msgspec.field(default=""))]
    renames = _renames_of(error, [name for name, _, _ in fields]) if RenamedFrom.is_used else {}
    # The values form an array, so every value before the last required one is required too.
    last_required = max((at for at, field in enumerate(fields) if field[2] is None), default=-1)
    return [
        (name, with_rename(kind, renames.get(name)), msgspec.field() if at <= last_required else default)
        for at, (name, kind, default) in enumerate(fields)
    ]


def _types_in(owner: Any, *, may_import: bool = True) -> dict[str, Any]:
    """Return the types in a class or function. Only a type with `ConvertedFrom` keeps its marks, except a rename."""
    hints = hints_of(owner, may_import=may_import)
    if ConvertedFrom.is_used:
        for name, hint in hints_of(owner, include_extras=True, may_import=may_import).items():
            if _has_conversion(hint):
                hints[name] = split_rename(hint)[0]
    return hints


def _has_conversion(hint: Any) -> bool:
    return ConvertedFrom.is_used and any(marks_within(hint, ConvertedFrom))


def _renames_of(error: type[MachineError], names: Sequence[str]) -> dict[str, RenamedFrom]:
    """Return the renames among the values that are sent for an error class. Raises MachineRefused."""
    hints = hints_of(error, include_extras=True)
    if error._parameters is not None:
        with suppress(NameError):
            own = hints_of(error.__init__, include_extras=True, may_import=False)
            hints |= {name: hint for name, hint in own.items() if name not in hints or split_rename(hint)[1]}
    try:
        return renames_in({name: hints.get(name) for name in names})
    except InvalidRename as mistake:
        raise MachineRefused(f"the error {error.__name__} has a wrong rename: {mistake}") from None


def _type_of(parameter: Parameter, hints: Mapping[str, Any]) -> Any:
    """Return a parameter's type: its annotation, else that of the field with its name, else the type of its default."""
    if parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD):
        return object
    kind = hints.get(
        parameter.name, object if parameter.default in (None, *_ABSENT) else type(parameter.default)
    )
    return kind.type if isinstance(kind, dataclasses.InitVar) else kind


def _default(field: dataclasses.Field[Any] | Parameter) -> Any:
    """Return a field's default in msgspec's form, or None. It replaces a value that an older class omits."""
    if isinstance(field, dataclasses.Field) and field.default_factory is not dataclasses.MISSING:
        return msgspec.field(default_factory=field.default_factory)
    if type(field.default) in SCALAR_TYPES:  # visible to `lenient_decoder`, unlike the result of a factory
        return msgspec.field(default=field.default)
    return None if field.default in _ABSENT else msgspec.field(default_factory=lambda: field.default)


_ABSENT = (dataclasses.MISSING, Parameter.empty)


def union_of(alternatives: tuple[Any, ...]) -> Any:
    """Return the union of types that are known only at run time."""
    union = alternatives[0]
    for alternative in alternatives[1:]:
        union |= alternative
    return union


class UniqueViolation(MachineError):
    """A command has left two rows with the same value in a unique `Index`, so the command has changed nothing.

    `index` is the attribute's name, such as "by_email", and `value` is the `repr` of the duplicate, cut to 200
    characters. The error does not reveal which row has the value. Over HTTP, the status is 409. `value` has asterisks
    in place of a field with `repr=False`, or if the name of the field or of its table begins with an underscore.

    The commands of a class with a unique index need not declare this error. It is raised after the method has
    returned, so the method cannot catch it. To handle a duplicate there, first ask `email in self.by_email`.
    """

    index: str
    value: str

    def __str__(self) -> str:
        return f"the unique index {self.index} already has a row with {self.value}"
