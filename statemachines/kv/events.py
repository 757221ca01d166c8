"""The events of `KeyValue`. Their `__module__` is the package, because clients and nodes exchange that name."""

from typing import ClassVar

from raftlog import Event
from statemachines.kv.readable import ReadableOrAbsent


class Changed(ReadableOrAbsent, Event, gc=False):
    """A key was written or removed. Subscribers can select keys by prefix."""

    __module__ = "statemachines.kv"

    key: str
    value: bytes | None
    """The new value, or None if the key was removed."""
    version: int
    """The store's version after this change."""


class BulkDeleted(Event, gc=False):
    """One command removed too many keys for a `Changed` event each. Those events follow in later commands.

    A key's late `Changed` event always precedes that of its next write. A subscriber receives `BulkDeleted` if its own
    prefix overlaps with `prefix`.
    """

    __module__ = "statemachines.kv"
    key_is_prefix: ClassVar[bool] = True

    prefix: str
    whole: bool
    """True if every key with the prefix was removed. False if only those of a lease or session were.

    In a sharded store, the event concerns only the keys of its own shard.
    """
    version: int
    """The store's version after this change."""
