"""`ValueCodec`: encodes a row, or an attribute in an old log, and rejects a value that would not come back."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, Final

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.atomic.round_trip import exact_values
from raftlog.machine.saving.attributes import stored_type
from raftlog.machine.saving.plain_data import is_immutable
from raftlog.machine.tracking.trackers import check_zone
from raftlog.machine.values.codec import STATE, codec_of, own_decoder, own_encoder
from raftlog.machine.values.conversions import conversion_of
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    ModelType,
    children,
    classes_of,
    has_node,
    unwrapped,
    walk_type,
)
from raftlog.machine.values.renames import first_name
from raftlog.machine.values.serialization import has_post_init, has_private_fields
from raftlog.machine.values.type_tree import fits_msgspec, type_tree
from raftlog.machine.values.unstored import Finder, check_derived, check_unstored, unstored_finder

NO_ENCODING: Final = (TypeError, ValueError, OverflowError)
_NIL: Final = msgspec.msgpack.encode(None)
_PLAIN_CONTAINERS: Final = frozenset((list, tuple, dict, type(None)))
_ARRAYS: Final = (list, tuple, set, frozenset)
_Check = Callable[[Any], None]


class ValueCodec:
    """Encodes and decodes the values of one annotated type, in the format that snapshots use.

    Invariant: stored bytes decode, and encode to the same bytes again. So reading a value never changes it.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]

    def __init__(self, place: str, hint: Any, *, takes_none: bool = False) -> None:
        """Build the codec for the values at `place`, such as `Shop.orders[...]`. Raises UnsupportedType."""
        self.place = place
        tree, own_decode = type_tree(hint), own_decoder(hint, STATE)
        self.is_immutable = is_immutable(tree)
        self.find_unstored = unstored_finder(tree)
        self.is_constant = self.is_immutable and self.find_unstored is None
        """Whether not even an attribute that is no field can be set on any part of a value."""
        self.runs_user_code = runs_user_code(hint)
        self.has_hooks = self.runs_user_code or _has_private_objects(tree)
        """Whether decoding may run a hook, also in a private attribute of a model."""
        self._exact = None if self.runs_user_code else exact_values(tree)
        # msgspec alone would drop time zones and private fields.
        has_times = has_node(tree, (shapes.DateTimeType, shapes.TimeType))
        is_plain = fits_msgspec(hint) and not has_times and not has_private_fields(hint)
        self._check_loss = _loss_check(tree, is_plain, tree)
        self._encode_fields = codec_of(tree, STATE).encode
        self.encode = (
            (own_encoder(hint, STATE) or msgspec.msgpack.Encoder().encode)
            if is_plain
            else self._encode_fields
        )
        self._encode_with_zones = (
            self.encode if is_plain else codec_of(tree, STATE._replace(check_zone=check_zone)).encode
        )
        decode = own_decode or _with_fallback(
            msgspec.msgpack.Decoder(stored_type(hint)).decode, codec_of(tree, STATE).decode
        )
        self.decode = (lambda data: None if data == _NIL else decode(data)) if takes_none else decode

    def to_store(
        self,
        value: Any,
        stored: bytes | None = None,
        is_strict: bool = False,
        *,
        is_lossless: bool = False,
        read_old: Callable[[], bytes | None] = lambda: None,
    ) -> bytes:
        """Return the bytes to store for a value, which are `stored` itself if the value is unchanged.

        Args:
            value: the value to encode.
            stored: the bytes from which the value was decoded, if they are at hand.
            is_strict: reject a public attribute that is no field, as from the feature level `RELEASE_0_6` on.
            is_lossless: with `is_strict`, also reject such a private attribute, a change of what a hook has derived,
                and a time zone without a name, as from the feature level `COMMANDS_ARE_ATOMIC` on.
            read_old: returns the bytes of the row before the call, or None if the row is new.

        Raises:
            TypeError: the value does not fit its annotation, or would come back changed.
        """
        try:
            if self._check_loss is not None:
                self._check_loss(value)
            data = self._encode_with_zones(value) if is_lossless else self.encode(value)
            find = self.find_unstored if is_strict else None
            if find is not None and (objects := find(value)):
                check_unstored(objects, lambda: find(self.decode(data), True), allows_private=not is_lossless)
                if is_lossless and self.runs_user_code:
                    check_derived(find(value, True), self._decoded_objects(find, data, read_old))
            if stored is not None and data == stored:
                return stored
            if self._exact is not None and self._exact.includes(value):
                return data
            if (again := self.encode(restored := self.decode(data))) == data:
                return data
            # Decoding may normalize a value without changing it, as from 1 to 1.0. But `==` may ignore a field that a
            # hook has overwritten.
            is_equal = (not self.runs_user_code and restored == value) or _is_same_data(data, again)
            if not is_equal and find is not None and objects:
                # msgspec encodes even those attributes of an attrs class that are no fields.
                is_equal = _is_same_data(self._encode_fields(value), self._encode_fields(restored))
            if is_equal and self.encode(self.decode(again)) == again:
                return again
        except NO_ENCODING as error:
            raise TypeError(f"{self.place} cannot hold {value!r:.200}: {error}") from None
        remedy = (
            "let __post_init__ leave a finished object as it is, and compute derived values in properties"
            if self.runs_user_code
            else "store a complete value of the annotated type, or annotate a union"
        )
        raise TypeError(
            f"{self.place} cannot hold {value!r:.200}, which would come back as {restored!r:.200}: {remedy}"
        )

    def encode_roughly(self, value: Any) -> bytes:
        """Return about as many bytes as `encode`, and equally many on all replicas. The bytes may not decode."""
        if self._exact is not None:
            try:
                return _encode_roughly(value)
            except NO_ENCODING:
                pass
        return self.encode(value)

    def _decoded_objects(
        self, find: Finder, data: bytes, read_old: Callable[[], bytes | None]
    ) -> Iterator[Sequence[Any]]:
        """Yield the objects in a copy of a value, and then, only on demand, those in its row before the call."""
        yield find(self.decode(data), True)
        if (old := read_old()) is not None and old != data:
            yield find(self.decode(old), True)


def runs_user_code(hint: Any) -> bool:
    """Return whether decoding a value depends on more than its types."""
    return has_post_init(hint) or any(
        field.validator
        for node in walk_type(type_tree(hint))
        for field in getattr(getattr(node, "cls", None), "__attrs_attrs__", ())
    )


def _has_private_objects(tree: shapes.Type) -> bool:
    """Return whether a model has objects in its private attributes or extra fields, which `walk_type` omits."""
    models = [node for node in walk_type(tree) if isinstance(node, ModelType)]
    hidden = [field.type for node in models for field in node.private] + [node.extra for node in models]
    return any(node is not None and has_node(node, OBJECT_TYPES) for node in hidden)


def _fields_of_model(value: Any) -> object:
    if not is_model(type(value)):
        raise TypeError("msgspec cannot encode the value")
    return value.__dict__


_encode_roughly: Final = msgspec.msgpack.Encoder(enc_hook=_fields_of_model).encode


def describe_type(node: shapes.Type) -> str:
    """Return a text that changes whenever a change of a type could change what its stored bytes decode to."""
    if (converted := conversion_of(node)) is not None:
        return f"{converted.name}({describe_type(converted.former)}, {describe_type(converted.type)})"
    node = unwrapped(node)
    settings = [getattr(node, name) for name in node.__struct_fields__]
    details: list[object] = [each if isinstance(each, str | int | float) else None for each in settings]
    details += [
        (first_name(field), field.encode_name, field.required) for field in getattr(node, "fields", ())
    ]
    details += [(first_name(field), describe_type(field.type)) for field in getattr(node, "private", ())]
    details += getattr(node, "values", ())
    if (extra := getattr(node, "extra", None)) is not None:
        details.append(describe_type(extra))
    if isinstance(node, shapes.EnumType):
        details += [(member.name, member.value) for member in node.cls]
    if isinstance(node, shapes.StructType) and classes_of(node)[0].__struct_config__.omit_defaults:  # type: ignore[attr-defined]
        details += [field.default for field in node.fields if field.default is not msgspec.NODEFAULT]
    names = [cls.__name__ for cls in classes_of(node)]
    return f"{type(node).__name__}{names}{details}({', '.join(map(describe_type, children(node)))})"


def _with_fallback(fast: Callable[[bytes], Any], complete: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    def decode(data: bytes) -> Any:
        try:
            return fast(data)
        except msgspec.ValidationError:  # such as a named time zone, or a default that its annotation forbids
            return complete(data)

    return decode


def _is_same_data(first: bytes, second: bytes) -> bool:
    with suppress(*NO_ENCODING):
        return bool(msgspec.msgpack.decode(first) == msgspec.msgpack.decode(second))
    return False


def _loss_check(node: shapes.Type, is_plain: bool, root: shapes.Type) -> _Check | None:
    """Return a check that raises TypeError for a loss that a value's bytes do not show, or None if there can be none.

    `is_plain` says that msgspec alone encodes the value. `root` is the type of the enclosing field, row or attribute.
    Each check gets all items of its container, and ignores those of other types.
    """
    node = unwrapped(node)
    if isinstance(node, shapes.DataclassType | shapes.StructType):
        return _object_check(node, is_plain, root)
    inner = [_loss_check(child, is_plain, root) for child in children(node)]
    checks = [check for check in inner if check is not None]

    def check_each(value: Any) -> None:
        for check in checks:
            check(value)

    check_item = check_each if len(checks) > 1 else next(iter(checks), None)
    if isinstance(node, shapes.UnionType) or not inner:
        return check_item
    check_key = inner[0] if isinstance(node, shapes.DictType) else None

    def check_container(value: Any) -> None:
        if is_plain and type(value) not in _PLAIN_CONTAINERS:
            _check_order(value)
        if check_item is None:
            return
        if isinstance(value, _ARRAYS):
            for item in value:
                check_item(item)
        elif isinstance(value, Mapping):
            for key, item in value.items():
                if check_key is not None:
                    check_key(key)
                check_item(item)

    return check_container if is_plain or checks else None


def _check_order(value: object) -> None:
    """Reject a container that msgspec would write in an order of its own. A plain type never declares a set."""
    if isinstance(value, set | frozenset):
        raise TypeError("the order of a set differs between nodes: store sorted(...), or annotate a set")
    if isinstance(value, dict) and list(value) != list(dict.keys(value)):
        raise TypeError(f"the {type(value).__name__} would lose its order: store dict(...)")


def _object_check(
    node: shapes.DataclassType | shapes.StructType, is_plain: bool, root: shapes.Type
) -> _Check:
    cls, fields = classes_of(node)[0], frozenset(field.name for field in node.fields)
    declared = {each for part in walk_type(root) for each in classes_of(part)}
    nested = [
        (field.name, check)
        for field in node.fields
        if (check := _loss_check(field.type, is_plain, field.type)) is not None
    ]
    # A hook sets its further attributes again at each fetch, and the codec of models has its own check.
    hook = getattr(cls, "__post_init__", None) or getattr(cls, "__attrs_post_init__", None)
    names = fields.union(getattr(getattr(hook, "__code__", None), "co_names", ()))
    takes_any_name = not isinstance(node, ModelType) and bool(cls.__dictoffset__)
    # msgspec leaves a missing field to the class's default, and does not encode it. A later default would change it.
    defaults = {
        field.name: field.default
        for field in node.fields
        if field.default is not msgspec.NODEFAULT
        and getattr(cls, field.name, msgspec.NODEFAULT) is field.default
    }
    own_codec = cache(lambda: codec_of(node, STATE))

    def is_set_by_hook(value: Any, name: str) -> bool:
        if hook is None:
            return False
        codec = own_codec()
        return name in vars(codec.decode(codec.encode(value)))

    def check_object(value: Any) -> None:
        if (kind := type(value)) is not cls:
            if isinstance(value, cls) and kind not in declared:
                raise TypeError(
                    f"{kind.__name__} would come back as {cls.__name__}: annotate a union of both"
                )
            return
        if takes_any_name and vars(value).keys() != fields:
            for name, default in defaults.items():
                vars(value).setdefault(name, default)
            for name in vars(value):
                if (
                    name not in names
                    and not hasattr(cls, name)
                    and not name.startswith("__")
                    and not is_set_by_hook(value, name)
                ):
                    raise TypeError(f"{cls.__name__} has no field {name!r}: annotate it, or correct the name")
        for name, check in nested:
            check(getattr(value, name, None))

    return check_object
