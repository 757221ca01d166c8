"""Events that commands emit to subscribers, and their positions in a group's event stream.

Users subclass `Event`. While an entry is applied, an `EventBuffer` encodes each event as an `Emitted`, whose
`Position` lets a subscriber resume.
"""

import re
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import is_dataclass
from enum import Enum
from functools import cache, lru_cache
from typing import Any, ClassVar, Final, Protocol, Self, TypeAlias

import msgspec

from raftlog.core.ids import ClusterId, GroupId, Index
from raftlog.core.versions import LEVEL
from raftlog.machine.values.models import is_model
from raftlog.machine.values.serialization import (
    MachineRefused,
    why_unsupported,
)
from raftlog.machine.values.value_encoders import ResultEncoder
from raftlog.util.annotations import with_deferred_imports
from raftlog.util.picklable_error import Portable

MAX_BYTES_PER_COMMAND = 4 << 20
"""The max bytes of events that one command may emit. This exceeds the max size of a command."""
MAX_BYTES_PER_ENTRY = 32 << 20
"""The max bytes of events of all commands in one entry, so that no log can exhaust every replica's memory."""


class Event(msgspec.Struct, array_like=True):
    """The base class of events, which a command sends to subscribers with `context.emit`.

    The class name is the wire id. A later version may append fields with defaults; older subscribers ignore them.
    An event can reach a subscriber before or after the response to its command.

    `emits=` also accepts dataclasses and pydantic models.

    A class whose events concern every key that starts with the event's key sets `key_is_prefix: ClassVar[bool] = True`.
    Subscribers to a longer prefix then receive those events too.

    Example:
        class Sold(Event):
            item: str
            price: int

        class Shop(Machine, emits=[Sold]):
            @command
            def sell(self, context: Context, item: str, price: int) -> None:
                context.emit(Sold(item, price), key=item)
    """


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _Model(Protocol):
    @property
    def model_fields_set(self) -> set[str]: ...


AnyEvent: TypeAlias = Event | _Dataclass | _Model
"""What a command may emit: an `Event`, a dataclass or a pydantic model."""


class Position(msgspec.Struct, frozen=True, order=True, array_like=True, dict=True):
    """A position in a group's event stream. A subscription that starts here receives every event at or after it.

    Positions are equal on all replicas. The text form is `17.0.2`, and `17` means the start of entry 17.

    A position that a client returns also has its `history`, and is written `17.0.2@8c1f0a52e9b7d634-0`. Save it as
    text or with pickle. The history is not a field, so comparisons, msgspec's encodings and `replace` ignore it.
    Every stream accepts a position without a history, even after a restore.

    A position in all shards of a state machine has one position for each shard in `shards`, and its fields are their
    sums. It is written `17.0.2,9.0.0@8c1f0a52e9b7d634-1x2`. Compare such positions with `has_reached`, and also
    positions from both sides of a split. While a split is half read, a parent's position stands in for each of its
    children, and the history lists the groups, as in `@8c1f0a52e9b7d634-3.2.5.2`.

    Example:
        position = Position.parse("17.0.2")
        assert Position(17) < position < Position(18)
    """

    index: Index
    """Index of the log entry."""
    ordinal: int = 0
    """Number of the command in its entry, from 0."""
    n: int = 0
    """Number of the event among those of its command, from 0."""

    @property
    def history(self) -> str:
        """The cluster and the state machine whose stream has this position. Empty if unknown: any stream accepts it."""
        history: str = vars(self).get("history", "")
        return history

    @property
    def shards(self) -> tuple[Position, ...]:
        """The position in each shard's stream. Empty for a position in a single stream.

        With hundreds of shards, the text can exceed HTTP's header limit of 8 KB: stream each shard separately then.
        `call_with_position` with a key returns a position for subscribing to that one shard.

        A subscription has one connection to each node that it needs, so a node with all shards is enough.
        """
        shards: tuple[Position, ...] = vars(self).get("shards", ())
        return shards

    @classmethod
    def of_shards(cls, shards: Sequence[Position]) -> Self:
        """Combine the positions in all shards of a state machine, each with its history, in the order of the shards."""
        position = cls(*map(sum, zip(*map(msgspec.structs.astuple, shards), strict=True)))
        history = _joint_history(tuple([shard.history for shard in shards]))
        vars(position).update(shards=tuple(shards), history=history)
        return position

    def has_reached(self, other: Position) -> bool:
        """Return whether this position is at or after `other`, in every shard that both positions concern.

        Both must be positions of one state machine, which may have been split between them.
        """
        if self.history.partition("-")[0] != other.history.partition("-")[0]:
            return self >= other and all(
                own >= theirs for own, theirs in zip(self.shards, other.shards, strict=False)
            )
        ours, others = self.shards or (self,), other.shards or (other,)
        pairs = [
            (ours[at % len(ours)], others[at % len(others)]) for at in range(max(len(ours), len(others)))
        ]
        if not (self.shards and other.shards):
            pairs = [pair for pair in pairs if pair[0].history == pair[1].history] or pairs
        # A child has a higher group id than its parent, and follows all of the parent's events.
        return all(
            own >= theirs
            if own.history == theirs.history
            else group_of_history(own.history) > group_of_history(theirs.history)
            for own, theirs in pairs
        )

    def in_history(self, history: str) -> Self:
        """Return an equal position with this `history`."""
        if history == self.history:
            return self
        position = type(self)(self.index, self.ordinal, self.n)
        if history:
            vars(position)["history"] = history
        return position

    def __str__(self) -> str:
        place = ",".join(f"{part.index}.{part.ordinal}.{part.n}" for part in self.shards or [self])
        return f"{place}@{self.history}" if self.history else place

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.index, self.ordinal, self.n), vars(self) or None

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: object) -> Self:
        return self

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the text form of a position.

        Raises:
            ValueError: the text is not a position.
        """
        place, at_sign, history = text.partition("@")
        if (sharded := _SHARDED_HISTORY.fullmatch(history)) and place.count(",") + 1 == int(
            sharded["shards"]
        ):
            groups = enumerate(place.split(","), int(sharded["group"]))
            return cls.of_shards(
                [cls.parse(f"{part}@{sharded['cluster']}-{group}") for group, part in groups]
            )
        if (mixed := _MIXED_HISTORY.fullmatch(history)) and place.count(",") == history.count("."):
            pairs = zip(place.split(","), mixed["groups"].split("."), strict=True)
            return cls.of_shards([cls.parse(f"{part}@{mixed['cluster']}-{group}") for part, group in pairs])
        parts = place.split(".")
        if not 1 <= len(parts) <= 3 or not all(part.isascii() and part.isdigit() for part in parts):
            raise ValueError(f"{text!r} is no position: write three numbers, as in 17.0.2")
        if at_sign and not _HISTORY.fullmatch(history):
            raise ValueError(
                f"{text!r} is no position: copy it whole, with the history, as in 17.0.2@8c1f0a52e9b7d634-0"
            )
        return cls(*map(int, parts)).in_history(history)


def history_of(cluster: ClusterId, group: GroupId) -> str:
    """Return the `Position.history` of a group's stream; empty if the cluster is unknown.

    A restore makes a cluster with a new id, and a cluster never uses a group's id again.
    """
    return f"{cluster:016x}-{group}" if cluster else ""


def group_of_history(history: str) -> GroupId:
    """Return the group in a result of `history_of`, or 0 for an unknown history."""
    group = history.partition("-")[2]
    return GroupId(int(group) if group.isdecimal() else 0)


@lru_cache(maxsize=64)
def _joint_history(histories: tuple[str, ...]) -> str:
    """Return the history of a position in all shards. Only a parent among other parents' children appears twice."""
    if len(set(histories)) in (1, len(histories)):
        return f"{histories[0]}x{len(histories)}"
    return ".".join([histories[0], *(str(group_of_history(history)) for history in histories[1:])])


_HISTORY = re.compile(r"[0-9a-f]{16}-(0|[1-9][0-9]*)")
_SHARDED_HISTORY = re.compile(r"(?P<cluster>[0-9a-f]{16})-(?P<group>[0-9]+)x(?P<shards>[0-9]+)")
_MIXED_HISTORY = re.compile(r"(?P<cluster>[0-9a-f]{16})-(?P<groups>[0-9]+(\.[0-9]+)+)")

BEGINNING = Position(1)
"""The position before the first possible event."""


class Now(Enum):
    """The type of `NOW`."""

    NOW = "now"

    def __repr__(self) -> str:
        return "NOW"

    def __str__(self) -> str:
        return "now"


NOW: Final = Now.NOW
"""A start position that skips the events of all commands that completed before the subscription was entered.

The client finds the position with one linearizable read, whatever its read level. No event of a later command is
missed. Commands that are in flight during that read may fall on either side.
"""


def parse_start(text: str) -> Position | Now:
    """Parse the start of a subscription: a position such as `17.0.2`, or `now`.

    A bare number is rejected, because it may be a key's version or another count, and a stream from that entry would
    skip or repeat events. 0 and 1 are the beginning by any count.

    Raises:
        ValueError: the text is neither a position nor `now`.
    """
    if text.isascii() and text.isdigit() and text.lstrip("0") not in ("", "1"):
        raise ValueError(
            f"{text!r} is no position: give a position that the stream has sent, `now`, or INDEX.0.0 for an entry of "
            "the log. To start after a key's version, use /kv-changes?since= or `raftlog kv watch --since`"
        )
    try:
        return NOW if text == NOW.value else Position.parse(text)
    except ValueError as error:
        raise ValueError(f"{error}, or now") from None


class Emitted(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An encoded event with its position, as nodes store and send it."""

    index: Index
    ordinal: int
    n: int
    kind: str
    """The name of the event's class."""
    key: str
    """The key that subscribers can filter by prefix; often empty."""
    body: bytes

    @property
    def position(self) -> Position:
        """The event's position in the stream."""
        return Position(self.index, self.ordinal, self.n)

    @property
    def next(self) -> Position:
        """The position right after this event, from which its subscriber continues."""
        return Position(self.index, self.ordinal, self.n + 1)


class EmittedTooMuch(Portable, Exception):
    """A command exceeded the size limit for events. Unless the state machine catches this, the result is a fault."""

    def __init__(self, sentence: str, size: int) -> None:
        super().__init__(sentence)  # may end up in replicated state, so the text must never change
        self.size = size
        """The total bytes of the command's events, including the rejected event."""


class EventBuffer:
    """Collects the events of one entry while its commands run.

    Invariants: `rows` is sorted by position, and `size` is the approximate size of the rows in bytes.
    """

    __slots__ = (
        "_command_size",
        "_encoders",
        "_kept",
        "_kinds",
        "_ordinal",
        "_owner",
        "max_level",
        "rows",
        "size",
    )

    def __init__(self, owner: str, kinds: Sequence[type[AnyEvent]], max_level: int = LEVEL) -> None:
        """Create a buffer for the state machine named `owner`, which may emit only the event types in `kinds`."""
        self.max_level = max_level
        """The highest feature level for which the class's values are encoded."""
        self._owner = owner
        self._kinds: Mapping[type[AnyEvent], str] = {kind: kind.__name__ for kind in kinds}
        self._encoders = {kind.__name__: event_encoder(kind).encode for kind in kinds}
        self.rows: list[Emitted] = []
        self._kept: list[bool] = []
        """For each row, whether the event survives a declared error, as it can only below feature level 12."""
        self.size = 0
        self._ordinal = -1
        self._command_size = 0

    def add_event(
        self, event: AnyEvent, key: str, index: Index, ordinal: int, level: int, is_kept: bool = False
    ) -> None:
        """Encode an event for the feature level `level`, and append it.

        Raises:
            TypeError: the state machine does not declare this event type.
            EmittedTooMuch: the event would exceed the limit per command or per entry.
        """
        kind = self._kinds.get(type(event))
        if kind is None:
            known = ", ".join(self._kinds.values()) or "none"
            raise TypeError(
                f"{self._owner} emits {type(event).__name__}, and its class declares {known} with emits="
            )
        rows = self.rows
        if ordinal == self._ordinal and rows:
            n = rows[-1].n + 1
        else:
            self._ordinal, self._command_size, n = ordinal, 0, 0
        body = self._encoders[kind](event, min(level, self.max_level))
        size = len(body) + len(key) + _ROW_OVERHEAD
        if self._command_size + size > MAX_BYTES_PER_COMMAND or self.size + size > MAX_BYTES_PER_ENTRY:
            raise EmittedTooMuch(
                f"{self._owner} may emit {MAX_BYTES_PER_COMMAND} bytes per command and {MAX_BYTES_PER_ENTRY} per entry",
                self._command_size + size,
            )
        self._command_size += size
        self.size += size
        rows.append(Emitted(index, ordinal, n, kind, key, body))
        self._kept.append(is_kept)

    def drop_rejected(self, ordinals: Container[int]) -> None:
        """Drop the events of the commands that raised a declared error, except kept events. Call once per entry."""
        rows: list[Emitted] = []
        for row, is_kept in zip(self.rows, self._kept, strict=True):
            if row.ordinal not in ordinals:
                rows.append(row)
            elif is_kept:  # a command's events are numbered from 0, without gaps
                n = rows[-1].n + 1 if rows and rows[-1].ordinal == row.ordinal else 0
                rows.append(msgspec.structs.replace(row, n=n))
        self.rows = rows

    def room_for(self, ordinal: int) -> int:
        """Return the bytes that the command with this ordinal may still emit."""
        used = self._command_size if ordinal == self._ordinal and self.rows else 0
        return min(MAX_BYTES_PER_COMMAND - used, MAX_BYTES_PER_ENTRY - self.size)

    def remove_events(self, ordinal: int) -> None:
        """Remove the events of the command with this ordinal, which must be the last command that ran."""
        while self.rows and self.rows[-1].ordinal == ordinal:
            row = self.rows.pop()
            self._kept.pop()
            self.size -= len(row.body) + len(row.key) + _ROW_OVERHEAD
        self._ordinal = -1

    def savepoint(self) -> Callable[[], None]:
        """Return a function that removes the events which are added from now on."""
        count, sizes = len(self.rows), (self.size, self._ordinal, self._command_size)

        def roll_back() -> None:
            del self.rows[count:], self._kept[count:]
            self.size, self._ordinal, self._command_size = sizes

        return roll_back

    def clear(self) -> None:
        """Empty the buffer for the next entry."""
        self.rows = []
        self._kept.clear()
        self.size = 0
        self._ordinal = -1


def encode_event(event: AnyEvent, level: int) -> bytes:
    """Return the body that an `EventBuffer` stores for an event at a feature level."""
    return event_encoder(type(event)).encode(event, level)


event_encoder: Callable[[Any], ResultEncoder] = cache(ResultEncoder)


_ROW_OVERHEAD = 32
"""The approximate bytes that an event takes in addition to its key and body."""


def check_events(machine: str, kinds: Sequence[type[AnyEvent]]) -> None:
    """Validate the event types that a state machine declares.

    Raises:
        MachineRefused: a type is not an `Event`, has no deterministic encoding, or shares its name with another
            type.
    """
    for kind in kinds:
        if is_model(kind) or is_dataclass(kind):
            if (why := why_unsupported(kind)) is not None:
                raise MachineRefused(f"{machine}: event {kind.__name__} {why}")
            continue
        if Event not in getattr(kind, "__mro__", ()):
            raise MachineRefused(
                f"{machine} emits {kind!r}, which is not a subclass of Event: derive it from that class, "
                "or use a dataclass or model"
            )
        for name, type_ in _fields(machine, kind):
            if (why := why_unsupported(type_)) is not None:
                raise MachineRefused(f"{machine}: field '{name}' of event {kind.__name__} {why}")
    if len({kind.__name__ for kind in kinds}) < len(kinds):
        raise MachineRefused(
            f"{machine} emits two event types with the same name: the name is the wire id, so rename one"
        )


def _fields(machine: str, kind: Any) -> list[tuple[str, Any]]:
    try:
        return [
            (field.name, field.type)
            for field in with_deferred_imports(kind, lambda: msgspec.structs.fields(kind))
        ]
    except NameError as error:
        raise MachineRefused(
            f"{machine}: event {kind.__name__} has an annotation that cannot be resolved: {error}. "
            "Define or import its types above the state machine"
        ) from None
