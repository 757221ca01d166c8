"""The hash from a key to its shard, `ShardNumbers`, and `ShardRule`, which finds the keys among a call's arguments.

The hash is a stored format: it decides where existing data is, so no release may change it.
"""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from functools import partial
from itertools import takewhile
from operator import attrgetter, eq
from typing import Any, Final, TypeAlias
from uuid import UUID

import msgspec
from msgspec import inspect as shapes
from xxhash import xxh64_intdigest

from raftlog.machine.values.nodes import unwrapped
from raftlog.machine.values.serialization import USER_ERRORS, MachineRefused, as_tuple
from raftlog.machine.values.type_tree import is_converted, type_tree

ShardKey: TypeAlias = str | bytes | int | UUID | Enum
ShardBy: TypeAlias = str | Sequence[str] | Callable[[Any], ShardKey | Iterable[ShardKey]]

BY_FUNCTION = "a function"
"""The stored form of every rule that is a function."""

ANY_SHARD: Final[Sequence[ShardKey]] = range(0)
"""What a `shard_by` function returns for a call that touches no data, such as an empty batch.

The call runs in the shards that its caller names, or else in a single shard. A call with an empty list of keys is
rejected instead, because it may concern all shards.

Example:
    @command(shard_by=lambda call: call.users or ANY_SHARD)
    def ban(self, users: list[str]) -> None: ...
"""

_KEY_TYPES = "str, bytes, int, UUID or an enum of strings or integers"
_SCALARS = shapes.StrType, shapes.BytesType, shapes.IntType, shapes.UUIDType


class NotShardable(ValueError):
    """A call belongs to no single shard. The message says why, and what to do.

    Raise this error in a `shard_by` function to reject a call. Over HTTP, the caller gets status 400.
    """


def shard_of_key(key: ShardKey, shards: int) -> int:
    """Return the shard of a key, from 0 to `shards - 1`. Keys with the same `{tag}` share a shard.

    The shard of a key is the same in every release and language:

    - Convert the key to bytes: text as UTF-8, an integer in decimal, a UUID in lower case with hyphens, and an enum
      as its value. So `42` and `"42"` share a shard.
    - If there is at least one byte between the first `{` and the next `}`, keep only those bytes.
    - Take the unsigned XXH64 with seed 0, modulo the number of shards.

    Test another implementation with these keys, their hashes, and their shards of 12:

        ""              ef46db3751d8e999  9
        "ada"           d36c3934091206d0  0
        "cart/{ada}/1"  d36c3934091206d0  0
        "{}{ada}"       85f24f7f1cdbc696  6
        "Zoë"           577dd6bec83ca1d1  1
        42              6de6f5d076d742b9  5
        -1              3d62c7c8a7a6e2d8  4

    A deployment may change a key's type if every key keeps its bytes: `"42"` can become an `int`, and `"007"`
    cannot. A node that knows no real keys compares examples, and may reject a change that is harmless for yours. If
    `check_upgrade` passes with `backup=`, start that node with `--accept-code ID`. Neither `revision` nor
    `--accept-code results` approves a moved key.

    Example:
        assert shard_of_key("cart/{ada}", 12) == shard_of_key("ada", 12)
    """
    data = key.encode() if type(key) is str else _key_bytes(key)
    if 123 in data:  # an opening brace; searching for a number is several times faster than for bytes
        tag, brace, _ = data.partition(b"{")[2].partition(b"}")
        data = tag if tag and brace else data
    return xxh64_intdigest(data) % shards


def shard_of_entry(key: Any, shards: int) -> int:
    """Return the shard of a key in a `ByKey` attribute. A table's tuple follows its first part."""
    return shard_of_key(key[0] if isinstance(key, tuple) and key else key, shards)


def has_shard_tag(prefix: str) -> bool:
    """Return whether a prefix contains a whole `{tag}`, so that all keys with the prefix are in one shard.

    Without a tag, each page of a key-value store's `scan` reads up to `limit` keys from every shard.

    Example:
        assert has_shard_tag("cart/{ada}/") and not has_shard_tag("cart/{ad")
    """
    return prefix.partition("{")[2].find("}") > 0


def key_of_range(start: Any = None, stop: Any = None, *, prefix: Any = None, reverse: bool = False) -> Any:
    """Return a key whose shard has all rows in a range of a table, or None if the rows may be in several shards."""
    if isinstance(prefix, tuple) and prefix:
        return prefix
    if isinstance(start, tuple) and isinstance(stop, tuple):
        return start if start and start[:1] == stop[:1] else None
    has_bounds = isinstance(start, str | bytes) and type(start) is type(stop)
    shared = start[: sum(takewhile(bool, map(eq, start, stop)))] if has_bounds else None
    for stem in (prefix, shared):
        if isinstance(stem, str | bytes) and has_shard_tag(
            stem if isinstance(stem, str) else stem.decode("latin-1")
        ):
            return stem
    return None


def _key_bytes(key: object) -> bytes:
    """Return a key as text, so that methods which take the same key as different types agree on its shard."""
    match key:
        case Enum():
            return _key_bytes(key.value)
        case str():
            return str.encode(key)
        case bytes():
            return key
        case int():
            return b"%d" % key
        case UUID():
            return str(key).encode()
        case _:
            raise TypeError(f"a shard key must be {_KEY_TYPES}, not {type(key).__name__}")


class ShardNumbers(msgspec.Struct, frozen=True):
    """Which shard a group is, from 0, and how many shards its state machine has."""

    shard: int
    shards: int

    def is_foreign(self, key: object) -> bool:
        """Return whether a key of a `ByKey` attribute belongs to another shard. False if no call can have the key."""
        try:
            return shard_of_entry(key, self.shards) != self.shard
        except TypeError, ValueError:
            return False

    def check(self, place: str, key: object) -> None:
        """Raise TypeError if a key of the attribute at `place`, such as `Points.balances`, belongs to another shard."""
        if self.is_foreign(key):
            raise TypeError(
                f"{self._mismatch(place, key, 'command')}, where calls with that key would not find the entry: give "
                "the keys the same {tag}, or make a call for each key (`raftlog docs splitting`)"
            )

    def lookup_error(self, place: str, key: object) -> TypeError:
        """Return the error for a call that has looked for another shard's key in the attribute at `place`."""
        return TypeError(
            f"{self._mismatch(place, key, 'call')}, which cannot know whether that key exists: give the keys the same "
            "{tag}, or make a call for each key. If the method is meant to see only its own shard, name it in "
            "varies_with_shards (`raftlog docs splitting`)"
        )

    def _mismatch(self, place: str, key: object, call: str) -> str:
        return (
            f"{place} is divided by key, and its key {key!r:.100} belongs to shard "
            f"{shard_of_entry(key, self.shards)}, but the {call} runs in shard {self.shard} of {self.shards}"
        )


class ShardRule:
    """The validated `shard_by` of one method.

    A rule reads decoded arguments, exactly as the method receives them. How a caller wrote them makes no difference.
    """

    def __init__(self, where: str, shape: type[msgspec.Struct], shard_by: ShardBy) -> None:
        """Validate `shard_by` against the method `where`, whose parameters are the fields of `shape`."""
        self.paths: tuple[str, ...] = () if callable(shard_by) else as_tuple(shard_by)
        if not callable(shard_by) and not (self.paths and all(isinstance(path, str) for path in self.paths)):
            raise MachineRefused(
                f'{where} has shard_by={shard_by!r}: name a parameter, as in shard_by="user"'
            )
        self._read: Callable[[Any], Any] = shard_by if callable(shard_by) else attrgetter(*self.paths)
        self._has_one_key = len(self.paths) == 1
        self._locate = partial(_locate, where, shape)
        self.stored_form = self._form_of(self.paths)
        """Where the keys are on the wire, such as `argument 1`. The group list stores this text."""

    def _form_of(self, paths: Iterable[str]) -> str:
        return " and ".join(sorted(map(self._locate, paths))) or BY_FUNCTION

    def may_equal(self, stored_form: str) -> bool:
        """Return whether this rule may select the same keys as an earlier rule, of which only the text is known.

        The text of a function says nothing. A function can replace named parameters only by returning them unchanged.
        """
        if stored_form in (self.stored_form, BY_FUNCTION):
            return True
        try:
            return self._form_of([key.__dict__[""] for key in self.keys_of(_Path(""))]) == stored_form
        except USER_ERRORS:
            return False

    def keys_of(self, arguments: Any) -> Sequence[Any]:
        """Return the keys of a decoded call. Raises whatever the rule's function raises."""
        keys = self._read(arguments)
        return [keys] if self._has_one_key or isinstance(keys, ShardKey | _Path) else list(keys)

    def fits_any_shard(self, arguments: msgspec.Struct) -> bool:
        """Return whether the rule's function returns `ANY_SHARD` for a decoded call."""
        return self._read(arguments) is ANY_SHARD

    def shard_of(self, arguments: msgspec.Struct, shards: int) -> int | None:
        """Return the shard of a decoded call, or None if the call has no key.

        Raises:
            NotShardable: the keys are in several shards, or the rule's function rejects the call.
        """
        if self._has_one_key:
            return shard_of_key(self._read(arguments), shards)
        keys = {shard_of_key(key, shards): key for key in self.keys_of(arguments)}
        if len(keys) > 1:
            first, second, *_ = keys.values()
            raise NotShardable(
                f"the keys {first!r:.100} and {second!r:.100} are in different shards, and a call runs in one shard: "
                "give the keys the same {tag}, or make a call for each key"
            )
        return next(iter(keys), None)


class _Path:
    """Stands for a call's arguments, and records which of them a function reads. Any other use raises TypeError."""

    def __init__(self, path: str) -> None:
        self.__dict__[""] = path  # no parameter can have this name

    def __getattr__(self, name: str) -> _Path:
        return _Path(f"{self.__dict__['']}.{name}".lstrip("."))

    def __bool__(self) -> bool:
        raise TypeError("the key depends on the value")


def _locate(where: str, shape: type[msgspec.Struct], path: str) -> str:
    """Validate a path such as `order.user`, and describe the path in terms that survive a parameter's renaming."""
    node, steps, problem = type_tree(shape), [], f"{where} has shard_by={path!r}, but"
    for name in path.split("."):
        if not isinstance(node, shapes.StructType | shapes.DataclassType | shapes.NamedTupleType):
            raise MachineRefused(
                f"{problem} only a dataclass, model, Struct or NamedTuple has fields such as {name!r}"
            )
        names = [field.name for field in node.fields]
        if name not in names:
            raise MachineRefused(
                f"{problem} there is no {name!r}: choose from {', '.join(names) or 'no parameters'}"
            )
        field = node.fields[names.index(name)]
        if field.default is None:
            raise MachineRefused(f"{problem} {name!r} may be None: every call needs a key")
        is_array = isinstance(node, shapes.NamedTupleType) or getattr(node, "array_like", False)
        steps.append(str(names.index(name) + 1) if is_array else field.encode_name)
        if is_converted(field.type):
            raise MachineRefused(f"{problem} {name!r} has ConvertedFrom: a shard key must keep its type")
        node = unwrapped(field.type)
    if not is_key_type(node):
        raise MachineRefused(f"{problem} a shard key must be {_KEY_TYPES}")
    return f"argument {'.'.join(steps)}"


def is_key_type(node: shapes.Type) -> bool:
    """Return whether equal values of a type always have equal text, unlike `1.0` and `1`, or one date in two zones."""
    match node:
        case shapes.Metadata(type=inner):
            return is_key_type(inner)
        case shapes.UnionType(types=alternatives):
            return all(map(is_key_type, alternatives))
        case shapes.LiteralType(values=values):
            return all(type(value) in (str, int) for value in values)
        case shapes.EnumType(cls=members):
            return all(type(member.value) in (str, int) for member in members)
        case _:
            return isinstance(node, _SCALARS)
