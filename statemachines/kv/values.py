"""The limits, errors, arguments and results of `KeyValue`. Import them from `statemachines.kv`."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Literal, TypeAlias

import msgspec

from raftlog import MachineError, extend
from statemachines.conversions import IN_MILLISECONDS, LogTime, Milliseconds
from statemachines.kv.readable import ReadableOrAbsent, ReadableValue
from statemachines.kv.version_ranges import FOREIGN_VERSION, may_be_in_range

MAX_KEY = 1024
"""The max size of a key in UTF-8 bytes. Values are bounded only by the cluster's max command size."""
PAGE_BYTES = 1 << 20
"""The size of keys and values after which `scan` ends a page, regardless of its `limit`."""
MAX_TTL = 10 * 366 * 24 * 3600 * 1000
"""The max time to live of a key, in milliseconds."""
MAX_OPERATIONS = 1024
"""The max number of conditions in a transaction, and of operations in each of its branches."""
MAX_KEYS = 10_000
"""The max number of keys in `get_many` and `put_many`."""
MAX_READ_BYTES = 8 << 20
"""The max size of the keys and values that a transaction or `get_many` returns. Each key counts 64 bytes extra."""
DEFAULT_QUOTA = 16 << 30
"""The quota of a new store in bytes. Nodes lower it to a quarter of their memory when the store grows large."""

Ttl = Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL), IN_MILLISECONDS]
Limit = Annotated[int, msgspec.Meta(ge=1, le=10_000)]
Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
Size = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
Moment: TypeAlias = Int64 | Annotated[datetime, msgspec.Meta(tz=True)]
"""A version of the store, or a time with a time zone."""
Comparison: TypeAlias = Literal["==", "!=", "<", ">"]


class KeyTooLong(MachineError):
    """The key is longer than `limit` bytes in UTF-8; nothing was changed."""

    size: int
    limit: int


class Mismatch(MachineError):
    """The key does not have the expected value or version; nothing was changed."""

    version: int
    """The version of the key's value, 0 if the key is absent."""


class NotANumber(MachineError):
    """The value of `key` is not a decimal integer of 64 bits, so it cannot be incremented; nothing was changed."""

    key: str


class Overflow(MachineError):
    """The sum would not fit into a signed integer of 64 bits; nothing was changed."""

    key: str
    value: int
    """The number before the increment."""


class NoSuchLease(MachineError):
    """The lease has expired, was revoked or never existed; nothing was changed. Grant a new lease."""

    lease: int


class NoSession(MachineError):
    """The command has no session, as over HTTP, so `key` cannot end with one; nothing was changed. Use a lease."""

    key: str


class ConflictingExpiry(MachineError):
    """The `Put` of `key` has more than one of `ttl`, `lease` and `session`; nothing was changed."""

    key: str


class TooLarge(MachineError):
    """The call would return or emit over `limit` bytes; nothing was changed. Split the call into smaller calls."""

    what: Literal["result", "events"]
    limit: int


class Unsupported(MachineError):
    """The cluster or its subclass of `KeyValue` cannot run this command, for `reason`; nothing was changed."""

    reason: str


class QuotaExceeded(MachineError):
    """The write would take the store over its quota; nothing was changed. Reads and deletions still work."""

    used: int
    quota: int

    def __str__(self) -> str:
        return (
            f"the store has {extend.format_size(self.used)}, and this write would exceed its quota of "
            f"{extend.format_size(self.quota)}: delete keys, or raise the quota with `raftlog kv quota SIZE`. "
            "If that command shows a larger quota, enlarge the disks"
        )


class NoHistory(MachineError):
    """The store keeps no past versions."""

    def __str__(self) -> str:
        return "the store keeps no past versions: `raftlog kv retention on` keeps them from now on"


NotKeptCause: TypeAlias = Literal["old", "future", "lost", "erased"]
_CAUSES = {
    "old": "that version or time is too old",
    "future": "that version does not exist yet (write @ before a Unix time)",
    "lost": "that version or time was lost when the store was restored",
    "erased": "the key's value at that version or time was erased",
}


class NotKept(MachineError):
    """The version or time is too old, was erased or lost in a restore, does not exist yet, or is of other shards."""

    cause: NotKeptCause
    oldest: int
    """The oldest version that the store keeps."""
    oldest_time: int
    """The time of that version, in microseconds since the Unix epoch."""
    newest: int

    def __str__(self) -> str:
        time = datetime.fromtimestamp(-(-self.oldest_time // 1_000_000), UTC)
        may_be_foreign = self.cause != "erased" and may_be_in_range(self.newest)
        return (
            f"{'the version is of another shard, or else ' * may_be_foreign}"
            f"{_CAUSES.get(self.cause, self.cause)}: the oldest version is {self.oldest}, from "
            f"{time:%Y-%m-%d %H:%M:%S} UTC, and the newest is {self.newest}"
            + (f". {FOREIGN_VERSION}, or a time" if may_be_foreign else "")
        )


class TooManyChanges(MachineError):
    """One command cannot undo the changes; nothing was changed."""

    def __str__(self) -> str:
        return (
            f"one command can roll back {MAX_KEYS:,} keys and 4 MiB: choose a longer prefix, "
            "or use `raftlog kv rollback --in-steps`"
        )


class PreviewOutdated(MachineError):
    """Another client has changed the keys since the preview; nothing was changed."""


class Versioned(ReadableValue, msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value with its version."""

    value: bytes
    version: int
    """The store's version when the value was written. Versions start at 1 and increase with every write."""


class Item(ReadableValue, msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key with its value and version."""

    key: str
    value: bytes
    version: int


class Page(msgspec.Struct, frozen=True, array_like=True):
    """One page of a scan, sorted by key in code point order, which equals UTF-8 byte order."""

    items: tuple[Item, ...]
    after: str | None
    """The `after` argument that fetches the next page, or None on the last page."""


class Entry(ReadableOrAbsent, msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key with all that the store knows about it."""

    key: str
    value: bytes | None
    """The value, or None in a listing with `keys_only`."""
    version: int
    size: int
    """The length of the value in bytes."""
    ttl: Milliseconds | None = None
    """The milliseconds that the key or its lease has left, at least 1; None without a TTL."""
    expires_at: LogTime | None = None
    """The earliest time at which the key expires, in microseconds since the Unix epoch; None without a TTL."""
    lease: int | None = None
    session: bool = False
    """Whether the key ends with the session of the client that wrote it."""


class Listing(msgspec.Struct, frozen=True, array_like=True):
    """One page of `list_keys`."""

    entries: tuple[Entry, ...]
    folders: tuple[str, ...]
    """The whole prefix of each folder, which ends with the separator."""
    after: str | None
    """The `after` argument that fetches the next page, or None on the last page."""
    version: int
    """The store's version when the page was read, as from `store_version`."""


class LeaseInfo(msgspec.Struct, frozen=True, array_like=True):
    """A lease with one page of its keys."""

    lease: int
    granted_ttl: Milliseconds
    """The milliseconds for which each renewal extends the lease."""
    ttl: Milliseconds
    """The milliseconds that the lease has left, at least 1."""
    expires_at: LogTime
    """The earliest time at which the lease expires, in microseconds since the Unix epoch."""
    keys: tuple[str, ...]
    after: str | None
    """The `after` argument that fetches the next page, or None on the last page."""


class _Tagged(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """A part of a transaction. Decoding skips nothing, so nodes need not check commands for deep nesting."""


class IfValue(_Tagged, frozen=True, tag="value"):
    """A condition that compares a key's value, byte by byte. None means absent, which is neither less nor greater."""

    key: str
    op: Comparison
    value: bytes | None

    if TYPE_CHECKING:  # `statemachines.kv.arguments` converts the text

        def __init__(self, key: str, op: Comparison, value: bytes | str | None) -> None: ...


class IfVersion(_Tagged, frozen=True, tag="version"):
    """A condition that compares a key's version. An absent key has version 0."""

    key: str
    op: Comparison
    version: int


class Put(_Tagged, frozen=True, tag="put"):
    """An operation that writes a value.

    Unless one of the last three fields is set, the key is permanent, or keeps its expiry if a condition tests the key.
    """

    key: str
    value: bytes
    ttl: Ttl | None = None
    """The time after which the key expires, as a `timedelta` or a text such as "60s"."""
    lease: int | None = None
    """The lease with which the key ends."""
    session: bool = False
    """Whether the key ends with the calling client's session."""

    if TYPE_CHECKING:  # a call converts the text and the duration

        def __init__(
            self,
            key: str,
            value: bytes | str,
            ttl: timedelta | str | None = None,
            lease: int | None = None,
            session: bool = False,
        ) -> None: ...


class Delete(_Tagged, frozen=True, tag="delete"):
    """An operation that removes a key, if it exists."""

    key: str


class DeletePrefix(_Tagged, frozen=True, tag="delete_prefix"):
    """An operation that removes all keys that start with `prefix`, like `KeyValue.delete_prefix`."""

    prefix: str


class Increment(_Tagged, frozen=True, tag="increment"):
    """An operation that adds to a number, like `KeyValue.increment`."""

    key: str
    by: Int64 = 1


class Get(_Tagged, frozen=True, tag="get"):
    """An operation that reads a key."""

    key: str


class Scan(_Tagged, frozen=True, tag="scan"):
    """An operation that reads one page of keys, like `KeyValue.scan`."""

    prefix: str = ""
    after: str | None = None
    limit: Limit = 1000


class Written(_Tagged, frozen=True, tag="put"):
    """The result of `Put`."""

    version: int


class Deleted(_Tagged, frozen=True, tag="delete"):
    """The result of `Delete` and `DeletePrefix`."""

    count: int


class Incremented(_Tagged, frozen=True, tag="increment"):
    """The result of `Increment`."""

    value: int
    version: int


class Got(ReadableOrAbsent, _Tagged, frozen=True, tag="get"):
    """The result of `Get`. An absent key has the value None and version 0."""

    key: str
    value: bytes | None
    version: int


class Scanned(_Tagged, frozen=True, tag="scan"):
    """The result of `Scan`, with the fields of a `Page`."""

    items: tuple[Item, ...]
    after: str | None


Condition: TypeAlias = IfValue | IfVersion
Operation: TypeAlias = Put | Delete | DeletePrefix | Increment | Get | Scan
OperationResult: TypeAlias = Written | Deleted | Incremented | Got | Scanned
Conditions = Annotated[Sequence[Condition], msgspec.Meta(max_length=MAX_OPERATIONS)]
Operations = Annotated[Sequence[Operation], msgspec.Meta(max_length=MAX_OPERATIONS)]
Keys = Annotated[Sequence[str], msgspec.Meta(max_length=MAX_KEYS)]
Puts = Annotated[Sequence[Put], msgspec.Meta(max_length=MAX_KEYS)]


class TxnResult(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The result of a transaction."""

    succeeded: bool
    """Whether all conditions held, so that `then` ran and not `otherwise`."""
    results: tuple[OperationResult, ...]
    """One result for each operation that ran."""
    version: int
    """The store's version after the transaction."""


class HistoryLimits(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How much of its past a store keeps. The oldest changes are dropped when any limit is exceeded."""

    versions: Annotated[int, msgspec.Meta(ge=1, le=10_000_000)] = 1_000_000
    """The max number of changes, of all keys together."""
    age: Ttl | None = 7 * 24 * 3600 * 1000
    """How long a replaced value stays, as a `timedelta` or a text such as "7d", or None for no limit.

    Time without a leader does not count. In the result of `store_usage`, Python gets whole milliseconds.
    """
    bytes: Size = 512 << 20
    """The max size of the keys and replaced values. Each change counts 300 bytes extra."""

    if TYPE_CHECKING:  # a call converts the duration

        def __init__(
            self, versions: int = ..., age: timedelta | str | None = ..., bytes: int = ...
        ) -> None: ...


class Change(ReadableOrAbsent, msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A write or deletion of a key. The keys of a large deletion share one version."""

    key: str
    value: bytes | None
    """The new value, or None if the key was removed."""
    version: int
    time: LogTime
    """The log time of the change, in microseconds since the Unix epoch."""
    previous: Versioned | None
    """The replaced value, or None if the key was absent or that value was erased."""


class KeyHistory(msgspec.Struct, frozen=True, array_like=True):
    """One page of a key's changes, newest first."""

    changes: tuple[Change, ...]
    before: int | None
    """The `before` argument that fetches the next page, or None on the last page."""


class ChangePage(msgspec.Struct, frozen=True, array_like=True):
    """One page of the changes under a prefix, oldest first. Pass `version` and `after` to get the next changes."""

    changes: tuple[Change, ...]
    version: int
    after: str | None
    has_more: bool
    """Whether the store has later changes already."""


class Difference(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key whose value differs between two versions. None means absent."""

    key: str
    old: Versioned | None
    new: Versioned | None
    skipped: Literal["temporary", "erased"] | None
    """Why a rollback skips the key: either value has a TTL, lease or session, or was erased and is None here."""


class Diff(msgspec.Struct, frozen=True, array_like=True):
    """One page of the differences between the versions `since` and `until`, sorted by key."""

    differences: tuple[Difference, ...]
    after: str | None
    """The `after` argument that fetches the next page, or None on the last page."""
    since: int
    until: int


class RolledBack(msgspec.Struct, frozen=True, array_like=True):
    """The numbers of keys that a rollback has written, deleted, and skipped as temporary or erased."""

    written: int
    deleted: int
    skipped: int
    before: int
    """The store's version before the rollback. Roll back to it to undo the rollback."""
    conflicts: int = 0
    """The number of keys that `roll_back_page` has left because they changed after `until`."""
    after: str | None = None
    """The `after` argument of the next `roll_back_page`, or None when the rollback is complete."""


class HistoryUsage(msgspec.Struct, frozen=True, array_like=True):
    """The limits and the size of a store's history, and its oldest version with that version's log time."""

    limits: HistoryLimits
    versions: int
    bytes: int
    oldest: int
    oldest_time: LogTime


class Usage(msgspec.Struct, frozen=True, array_like=True):
    """The size of a store or shard, and its limits."""

    keys: int
    bytes: int
    """The size that counts towards the quota: an estimate of the memory of keys, values, TTLs and leases."""
    quota: int | None
    history: HistoryUsage | None
