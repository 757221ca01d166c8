"""A key-value store: ordered text keys, versioned byte values, transactions, counters, TTLs and leases."""

import heapq
import operator
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice, takewhile
from os.path import commonprefix
from typing import Annotated, Any, ClassVar, Literal, NoReturn, TypeAlias

import msgspec
from sortedcontainers import SortedList

from raftlog import (
    ANY_SHARD,
    Context,
    Event,
    LogClock,
    Machine,
    MachineError,
    NotShardable,
    command,
    has_shard_tag,
    query,
)
from statemachines.kv_index import LiveItems, cut_keys, cut_prefix, end_of_prefix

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

Ttl = Annotated[int, msgspec.Meta(ge=1, le=MAX_TTL)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=10_000)]
Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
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
    """The cluster or its subclass of `KeyValue` cannot run this command; nothing was changed."""

    reason: str


class Versioned(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value with its version."""

    value: bytes
    version: int
    """The store's version when the value was written. Versions start at 1 and increase with every write."""


class Item(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key with its value and version."""

    key: str
    value: bytes
    version: int


class Page(msgspec.Struct, frozen=True, array_like=True):
    """One page of a scan, sorted by key in code point order, which equals UTF-8 byte order."""

    items: tuple[Item, ...]
    after: str | None
    """The `after` argument that fetches the next page, or None on the last page."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key with all that the store knows about it."""

    key: str
    value: bytes | None
    """The value, or None in a listing with `keys_only`."""
    version: int
    size: int
    """The length of the value in bytes."""
    ttl: int | None = None
    """The milliseconds that the key or its lease had left at the log's last entry, at least 1; None without a TTL."""
    expires_at: int | None = None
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
    granted_ttl: int
    """The milliseconds for which each renewal extends the lease."""
    ttl: int
    """The milliseconds that the lease had left at the log's last entry, at least 1."""
    expires_at: int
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


class IfVersion(_Tagged, frozen=True, tag="version"):
    """A condition that compares a key's version. An absent key has version 0."""

    key: str
    op: Comparison
    version: int


class Put(_Tagged, frozen=True, tag="put"):
    """An operation that writes a value. The key is permanent, unless one of the last three fields is set."""

    key: str
    value: bytes
    ttl: Ttl | None = None
    """The milliseconds after which the key expires."""
    lease: int | None = None
    """The lease with which the key ends."""
    session: bool = False
    """Whether the key ends with the calling client's session."""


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


class Got(_Tagged, frozen=True, tag="get"):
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


class Changed(Event, gc=False):
    """A key was written or removed. Subscribers can select keys by prefix."""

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

    key_is_prefix: ClassVar[bool] = True

    prefix: str
    whole: bool
    """True if every key with the prefix was removed. False if only those of a lease or session were.

    In a sharded store, the event concerns only the keys of its own shard.
    """
    version: int
    """The store's version after this change."""


class _Lease(msgspec.Struct):
    """A lease, or the keys of a session, which have no TTL."""

    ttl: int
    deadline: int
    """The expiry as `Context.monotonic`."""
    keys: "SortedList[str]"


# The rules of a sharded store. Each `call` has a method's arguments as attributes.


def _tagged_prefix(call: Any) -> list[str]:
    return [call.prefix] if has_shard_tag(call.prefix) else []


def _shard_keys(*parts: Condition | Operation) -> Iterator[str]:
    for part in parts:
        if isinstance(part, Put) and part.lease is not None:
            _reject_lease(part)
        if not isinstance(part, DeletePrefix | Scan):
            yield part.key
        elif has_shard_tag(part.prefix):
            yield part.prefix
        else:
            raise NotShardable(
                f"the keys with the prefix {part.prefix!r:.100} are in different shards, and a transaction runs in "
                "one shard: use a prefix with a whole {tag}"
            )


def _reject_lease(call: object) -> NoReturn:
    raise NotShardable(
        "a sharded store has no leases, because keys in several shards cannot end at once: "
        "give each key a TTL, or bind it to the session"
    )


def _merge_pages(call: Any, pages: Sequence[Page]) -> Page:
    items = {item.key: item for page in pages for item in page.items}
    sizes = {key: len(item.value) for key, item in items.items()}
    keys, after = _first_names(sizes, pages, call.limit, reverse=False)
    return Page(tuple(items[key] for key in keys), after)


def _merge_listings(call: Any, pages: Sequence[Listing]) -> Listing:
    entries = {entry.key: entry for page in pages for entry in page.entries}
    sizes = {folder: 0 for page in pages for folder in page.folders}
    sizes |= {key: len(entry.value or b"") for key, entry in entries.items()}
    names, after = _first_names(sizes, pages, call.limit, reverse=call.reverse)
    folders = tuple(name for name in names if name not in entries)
    return Listing(
        tuple(entries[name] for name in names if name in entries),
        folders,
        after,
        sum(page.version for page in pages),
    )


def _first_names(
    sizes: Mapping[str, int], pages: Sequence[Page | Listing], limit: int, *, reverse: bool
) -> tuple[list[str], str | None]:
    """Return the names on a merged page and its `after`, given the value size of each name on the shards' pages."""
    ends = {page.after for page in pages}
    names, size = list[str](), 0
    for name in sorted(sizes, reverse=reverse):
        if len(names) == limit or size > PAGE_BYTES:
            return names, names[-1]
        names.append(name)
        size += len(name) + sizes[name]
        if name in ends:  # a shard has further keys, which may sort before the next name
            return names, name
    return names, None


_PUT_ERRORS = KeyTooLong, NoSuchLease, NoSession, ConflictingExpiry, TooLarge, Unsupported


class KeyValue(Machine, emits=[Changed, BulkDeleted]):
    """An ordered map from str to bytes that emits a `Changed` event for every change.

    A key with a TTL is removed by a timer, as if by `delete`, and stays visible until that timer runs. Writing the
    key without a TTL cancels the expiry. Time without a leader does not count towards a TTL. The same holds for leases.

    Transactions and the other commands for many keys do not call `put` or `delete`. If a subclass overrides a method
    that writes or deletes, they raise `Unsupported` instead of bypassing it, unless the subclass sets `allow_bypass`.

    Invariants:
    - `_keys` contains exactly the keys of `_items`.
    - `_version` increases with each write and deletion, and no value has a higher version.
    - Every key in `_expiring` has a timer. No key has both a TTL and a lease.
    - After a bulk deletion, `_items` is the view `__backlog` until a timer has reclaimed the deleted keys. Only
      those keys may be in `_expiring` or in a lease without being in `_items`.

    Example:
        version = await client.call(KeyValue.put, "greeting", b"hello")
        await client.call(KeyValue.set_if_version, "greeting", version, b"hi")
        stored = await client.call(KeyValue.get, "greeting")  # stored.value == b"hi"
    """

    version = 1
    console_view = "statemachines.console:keys"
    http_front_end = "statemachines.kv_http:ROUTES"
    part_roles = "statemachines.kv_roles:part_roles"
    allow_bypass: ClassVar[bool] = False
    """Set this in a subclass to allow transactions and the like, although they bypass its `put` or `delete`."""
    _reclaimed_per_command: ClassVar[int] = 1000
    """The max number of keys that one command deletes with a `Changed` event each. Only tests change it."""

    # Members that releases up to 0.3 lacked have mangled or unusual names, because subclasses may use any other.
    __overridden_write = __overridden_delete = ""

    def __init_subclass__(cls, **keywords: Any) -> None:
        if cls.part_roles == KeyValue.part_roles:  # in earlier releases, another base class decided this
            others = (vars(base).get("part_roles") for base in cls.__mro__ if base is not KeyValue)
            cls.part_roles = next(filter(None, others), cls.part_roles)
        if "emits" in vars(cls) and BulkDeleted not in cls.emits:
            cls.emits = (*cls.emits, BulkDeleted)
        cls.__overridden_write = _first_overridden(cls, _WRITING)
        cls.__overridden_delete = _first_overridden(cls, _DELETING)
        super().__init_subclass__(**keywords)

    def __init__(self) -> None:
        self._items: dict[str, Versioned] = {}
        self._keys: SortedList[str] = SortedList()
        self._version = 0
        self._expiring: dict[str, tuple[int, int]] = {}
        """The expiry of each key with a TTL: as `Context.monotonic`, and as the log time estimated when it was set."""
        self.__leases: dict[int, _Lease] = {}
        """The leases by id. The keys of a session are a lease whose id is the negated id of the session."""
        self.__lease_of: dict[str, int] = {}
        self.__backlog: LiveItems[Versioned] | None = None
        self.__clock = LogClock()

    @command(errors=(KeyTooLong,), shard_by="key")
    def put(self, context: Context, key: str, value: bytes) -> int:
        """Write a value and return its version."""
        if len(key) > _SHORT_KEY:
            _check_key(key)
        # Inlined from `_write`: the call would cost every node time on every put.
        items = self._items
        if key not in items:
            if self.__backlog is not None:
                self.__reclaim(context, key)
            self._keys.add(key)
        elif self._expiring or self.__lease_of:
            self._cancel_expiry(context, key)
        self._version = version = self._version + 1
        items[key] = Versioned(value, version)
        context.emit(Changed(key, value, version), key)
        return version

    @command(errors=(KeyTooLong, Mismatch), shard_by="key")
    def put_with_ttl(
        self, context: Context, key: str, value: bytes, ttl: Ttl, if_version: int | None = None
    ) -> int:
        """Write a value that expires after `ttl` milliseconds, and return its version.

        With `if_version`, write only if the key is at that version (0 means absent).
        """
        _check_key(key)
        if if_version is not None:
            self._require_version(key, if_version)
        self._expire_after(context, key, ttl)  # first: it raises while the cluster has no timers
        return self._write(context, key, value)

    @command(shard_by="key")
    def set_ttl(self, context: Context, key: str, ttl: Ttl | None) -> bool:
        """Make a key expire in `ttl` milliseconds, or never if `ttl` is None, and return whether the key exists.

        The key's version does not change. The key leaves its lease or session.
        """
        if key not in self._items:
            return False
        if ttl is None:
            self._cancel_expiry(context, key)
        else:
            self._expire_after(context, key, ttl)
        return True

    @command(shard_by="key")
    def remove_expired_key(self, context: Context, key: str) -> None:
        """Remove a key if it has expired. A timer calls this; clients do not need to."""
        if key in self._expiring and context.monotonic >= self._expiring[key][0]:
            if key in self._items:
                self._remove(context, key)
            else:
                self.__reclaim(context, key)

    @command(shard_by="key")
    def delete(self, context: Context, key: str) -> bool:
        """Remove a key and return whether it existed."""
        if key not in self._items:
            return False
        self._remove(context, key)
        return True

    @command(errors=(KeyTooLong, Mismatch), shard_by="key")
    def compare_and_set(self, context: Context, key: str, expected: bytes | None, value: bytes | None) -> int:
        """Write `value` if the key's current value is `expected`, and return the new version.

        None means absent: as `expected` it requires a missing key, and as `value` it removes the key.
        """
        _check_key(key)
        current = self._items.get(key)
        if (current.value if current is not None else None) != expected:
            raise Mismatch(current.version if current is not None else 0)
        return self._set(context, key, value)

    @command(errors=(KeyTooLong, Mismatch), shard_by="key")
    def set_if_version(self, context: Context, key: str, version: int, value: bytes | None) -> int:
        """Write `value` if the key is at `version`, and return the new version.

        Version 0 requires a missing key. A `value` of None removes the key.
        """
        _check_key(key)
        self._require_version(key, version)
        return self._set(context, key, value)

    @command(
        errors=(*_PUT_ERRORS, NotANumber, Overflow),
        shard_by=lambda call: [*_shard_keys(*call.conditions, *call.then, *call.otherwise)] or ANY_SHARD,
    )
    def txn(
        self, context: Context, conditions: Conditions = (), then: Operations = (), otherwise: Operations = ()
    ) -> TxnResult:
        """Run the operations of `then` if all conditions hold, and else those of `otherwise`, all or nothing.

        The operations run in order, and each sees the writes before it. Each write gets a version of its own.

        Example:
            result = await client.call(
                KeyValue.txn, [IfVersion("owner", "==", 0)], [Put("owner", b"ada"), Increment("owners")], [Get("owner")]
            )
            owner = b"ada" if result.succeeded else result.results[0].value
        """
        succeeded = True
        for condition in conditions:
            if not _holds(condition, self._items.get(condition.key)):
                succeeded = False
                break
        results = self.__run(context, then if succeeded else otherwise)
        return TxnResult(succeeded, tuple(results), self._version)

    @command(errors=_PUT_ERRORS, shard_by=lambda call: [*_shard_keys(*call.puts)] or ANY_SHARD)
    def put_many(self, context: Context, puts: Puts) -> int:
        """Write up to 10,000 keys, all or nothing, and return the store's version.

        Example:
            await client.call(KeyValue.put_many, [Put("color", b"red"), Put("token", b"s3cret", ttl=60_000)])
        """
        self.__run(context, puts)
        return self._version

    @command(errors=(KeyTooLong, TooLarge, Unsupported), shard_by=_tagged_prefix)
    def delete_prefix(self, context: Context, prefix: str) -> int:
        """Remove all keys that start with `prefix`, and return their number. An empty prefix removes every key.

        Readers see all keys disappear at once. With over 1,000 keys the command emits `BulkDeleted`, and the `Changed`
        events follow as the memory is reclaimed in the background.
        """
        [result] = self.__run(context, (DeletePrefix(prefix),))
        assert isinstance(result, Deleted)
        return result.count

    @command(errors=(KeyTooLong, NotANumber, Overflow, TooLarge, Unsupported), shard_by="key")
    def increment(self, context: Context, key: str, by: Int64 = 1) -> int:
        """Add `by`, which may be negative, to a number that is stored as decimal text, and return the sum.

        An absent key counts as 0. The key keeps its TTL or lease.
        """
        [result] = self.__run(context, (Increment(key, by),))
        assert isinstance(result, Incremented)
        return result.value

    @command(errors=(Unsupported,), shard_by=_reject_lease)
    def grant_lease(self, context: Context, ttl: Ttl) -> int:
        """Create a lease that ends with all its keys unless it is renewed every `ttl` milliseconds. Return its id.

        Example:
            lease = await client.call(KeyValue.grant_lease, 10_000)
            await client.call(KeyValue.put_many, [Put("web/1", b"10.0.0.1", lease=lease)])
            await client.call(KeyValue.renew_lease, lease)
        """
        _require_level(context)
        self._version += 1  # versions make good ids: none is used twice, even after a restore
        self.__leases[self._version] = _Lease(ttl, 0, SortedList())
        self.__extend_lease(context, self._version)
        return self._version

    @command(errors=(NoSuchLease,), shard_by=_reject_lease)
    def renew_lease(self, context: Context, lease: int) -> int:
        """Give a lease its whole TTL again, and return that TTL in milliseconds."""
        ttl = self.__require_lease(lease).ttl
        self.__extend_lease(context, lease)
        return ttl

    @command(errors=(NoSuchLease,), shard_by=_reject_lease)
    def revoke_lease(self, context: Context, lease: int) -> int:
        """End a lease, remove all its keys at once, and return their number."""
        self.__require_lease(lease)
        return self.__end_lease(context, lease)

    @command
    def kv_expire_lease(self, context: Context, lease: int) -> None:
        """End a lease if it has expired. A timer calls this; clients do not need to."""
        if lease > 0 and lease in self.__leases and context.monotonic >= self.__leases[lease].deadline:
            self.__end_lease(context, lease)

    @command
    def kv_reclaim(self, context: Context) -> None:
        """Free some deleted keys, and emit their `Changed` events. A timer calls this; clients do not need to."""
        if (view := self.__backlog) is None:
            return
        context.call_after(0, KeyValue.kv_reclaim, name=_RECLAIM_TIMER)
        if context.entry_event_bytes > _BUSY_ENTRY_BYTES:
            return
        for key in view.pop_backlog(self._reclaimed_per_command):
            self.__reclaim(context, key)
        if not view.backlog:
            self._items, self.__backlog = view.stored, None
            context.cancel_timer(_RECLAIM_TIMER)

    @query(shard_by="key")
    def get(self, key: str) -> Versioned | None:
        """Return a key's value and version, or None if the key is absent."""
        return self._items.get(key)

    @query(errors=(TooLarge,), shard_by=lambda call: call.keys, merge=lambda call, results: ())
    def get_many(self, keys: Keys) -> tuple[Versioned | None, ...]:
        """Return what `get` would return for each of up to 10,000 keys, all at one instant."""
        found = tuple(map(self._items.get, keys))
        if sum(len(stored.value) + _OVERHEAD for stored in found if stored is not None) > MAX_READ_BYTES:
            raise TooLarge("result", MAX_READ_BYTES)
        return found

    @query(shard_by="key")
    def get_entry(self, key: str) -> Entry | None:
        """Return a key with its value, version, remaining TTL and lease, or None if the key is absent."""
        return self.__entry(key, keys_only=False) if key in self._items else None

    @query(shard_by="key")
    def expires_at(self, key: str) -> int | None:
        """Return the earliest log time at which a key expires, or None if the key is absent or has no TTL."""
        return self._expiring[key][1] if key in self._expiring and key in self._items else None

    @query(shard_by=_tagged_prefix, merge=_merge_pages)
    def scan(self, prefix: str = "", *, after: str | None = None, limit: Limit = 1000) -> Page:
        """Return one consistent page of up to `limit` keys that start with `prefix` and sort after `after`.

        A page also ends at about 1 MiB, so a short page need not be the last: only the last page has `after` set to
        None. Each page is a separate read, so later pages include writes made in between.
        """
        return _page(self._keys_from(prefix, after), self._items.__getitem__, prefix, limit)

    @query(shard_by=_tagged_prefix, merge=_merge_listings)
    def list_keys(
        self,
        prefix: str = "",
        *,
        separator: str = "",
        after: str | None = None,
        limit: Limit = 1000,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> Listing:
        """Return one page of the keys that start with `prefix`, with their TTLs and leases. Pages work as in `scan`.

        Args:
            prefix: for the contents of a folder, end the prefix with the separator.
            separator: keys that contain this text after the prefix are listed as one folder, however many they are.
            after: the `after` of the previous page. With `reverse`, the page has the keys that sort before it.
            limit: the max number of entries and folders together.
            reverse: list in descending order.
            keys_only: leave out the values.

        Example:
            listing = await client.call(KeyValue.list_keys, "app/", separator="/", keys_only=True)
            names = [*listing.folders, *(entry.key for entry in listing.entries)]
        """
        entries: list[Entry] = []
        folders: list[str] = []
        size, last = 0, None
        for name, is_folder in _walk(self._keys, prefix, separator, after, reverse=reverse):
            if len(entries) + len(folders) == limit or size > PAGE_BYTES:
                return Listing(tuple(entries), tuple(folders), last, self._version)
            size, last = size + len(name), name
            if is_folder:
                folders.append(name)
            else:
                entries.append(entry := self.__entry(name, keys_only=keys_only))
                size += 0 if keys_only else entry.size
        return Listing(tuple(entries), tuple(folders), None, self._version)

    @query(shard_by=_tagged_prefix, merge=lambda call, counts: sum(counts))
    def count(self, prefix: str = "") -> int:
        """Return the number of keys that start with `prefix`."""
        return _count(self._keys, prefix)

    @query(shard_by=_tagged_prefix, merge=lambda call, versions: sum(versions))
    def store_version(self, prefix: str = "") -> int:
        """Return the version of the whole store. `prefix` matters only to access control and sharding.

        Each shard counts its own versions. The result is the sum over the shards that may have keys with the prefix.
        """
        return self._version

    @query(shard_by=_reject_lease)
    def lease_info(self, lease: int, *, after: str | None = None, limit: Limit = 1000) -> LeaseInfo | None:
        """Return a lease's remaining time and one page of its keys, or None if the lease has ended."""
        if lease <= 0 or (found := self.__leases.get(lease)) is None:
            return None
        page, size, last = list[str](), 0, None
        for seen, key in enumerate(found.keys.irange(after, inclusive=(False, False))):
            if seen == limit or size > PAGE_BYTES:
                break
            size, last = size + len(key), key
            if key in self._items:
                page.append(key)
        else:
            last = None
        return LeaseInfo(lease, found.ttl, *self.__time_left(found.deadline), tuple(page), last)

    def release_session_bindings(self, session: int, context: Context) -> bool:
        """Remove the keys of a session that has ended, and return whether there were any."""
        return -session in self.__leases and self.__end_lease(context, -session) > 0

    def attach_log_clock(self, clock: LogClock) -> None:
        """Keep the clock from which queries compute remaining TTLs."""
        self.__clock = clock

    def begin_history(self, context: Context) -> None:
        """Advance the version after a restore, so that `set_if_version` cannot match a version of the lost history."""
        self._version = max(self._version, context.log_time)

    def capture(self) -> object:
        """Return shallow copies of the state for a snapshot. This takes about 50 ms per million keys."""
        version = self._version
        stored = self._items if self.__backlog is None else self.__backlog.stored
        view = version, list(self._keys), stored.copy(), self._expiring.copy()
        if self.__backlog is None and not self.__leases:
            return view
        leases = [(id, lease.ttl, lease.deadline, list(lease.keys)) for id, lease in self.__leases.items()]
        return *view, leases, [] if self.__backlog is None else list(self.__backlog.backlog)

    def write(self, view: Any) -> Iterator[bytes]:
        """Yield the snapshot: the version, the items in key order in chunks of about 256 KiB, then any expiry times.

        Leases and the backlog come last, if there are any.
        """
        version, keys, items, expiring, *rest = view
        yield msgspec.msgpack.encode(version)
        chunk: list[tuple[str, bytes, int]] = []
        size = 0
        for key in keys:
            stored = items[key]
            chunk.append((key, stored.value, stored.version))
            size += len(key) + len(stored.value) + 16
            if size >= _CHUNK:
                yield msgspec.msgpack.encode(chunk)
                chunk, size = [], 0
        yield msgspec.msgpack.encode(chunk)
        times = ((key, expiring[key]) for key in keys if key in expiring)
        while expiring and (expiries := dict(islice(times, _TIMES_IN_CHUNK))):
            yield msgspec.msgpack.encode(expiries)
        if rest:
            yield from _encode_records(_records(items, expiring, *rest))

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        parts = iter(chunks)
        self._version = msgspec.msgpack.decode(next(parts), type=int)
        records: list[bytes] = []
        for chunk in map(_decode_chunk, parts):
            # A map holds expiry times, a binary holds records, and a list holds items.
            if isinstance(chunk, dict):
                self._expiring.update(chunk)
            elif isinstance(chunk, bytes):
                records.append(chunk)
            else:
                for key, value, item_version in chunk:
                    self._items[key] = Versioned(value, item_version)
        self._keys = SortedList(self._items)
        for encoded in records:
            self.__restore_records(_decode_records(encoded))

    def __restore_records(self, records: "Iterable[_LeaseRecord | _BacklogRecord]") -> None:
        run = []
        for record in records:
            if isinstance(record, _LeaseRecord):
                lease = self.__leases.setdefault(record.id, _Lease(record.ttl, record.deadline, SortedList()))
                for key in record.keys:
                    lease.keys.add(key)
                    self.__lease_of[key] = record.id
                continue
            run.append(record.key)
            if record.stored is not None:
                self._items[record.key] = record.stored
            if record.expiry is not None:
                self._expiring[record.key] = record.expiry
        if run:
            self.__add_to_backlog([run])

    # Transactions

    def __run(self, context: Context, operations: Sequence[Operation]) -> list[OperationResult]:
        """Run operations, all or nothing."""
        event_bytes = self.__validate(context, operations)
        results: list[OperationResult] = []
        for operation in operations:
            if isinstance(operation, Put):
                key = operation.key
                if self._expiring or self.__lease_of:
                    self._cancel_expiry(context, key)
                results.append(Written(self._write(context, key, operation.value)))
                if operation.ttl is not None:
                    self._expire_after(context, key, operation.ttl)
                elif operation.lease is not None:
                    self.__attach(key, operation.lease)
                elif operation.session:
                    self.__attach(key, -context.session)
                continue
            match operation:
                case Get(key):
                    stored = self._items.get(key)
                    results.append(
                        Got(key, None, 0) if stored is None else Got(key, stored.value, stored.version)
                    )
                case Increment(key, by):
                    total = _add(key, self._items.get(key), by)
                    results.append(Incremented(total, self._write(context, key, b"%d" % total)))
                case Delete(key):
                    if exists := key in self._items:
                        self._remove(context, key)
                    results.append(Deleted(int(exists)))
                case DeletePrefix(prefix):
                    results.append(Deleted(self.__delete_prefix(context, prefix, event_bytes)))
                case Scan(prefix, after, limit):
                    page = _page(self._keys_from(prefix, after), self._items.__getitem__, prefix, limit)
                    results.append(Scanned(page.items, page.after))
        return results

    def __validate(self, context: Context, operations: Sequence[Operation]) -> int:
        """Raise the error that any of the operations would run into, and return the bytes that their events need."""
        if context.level < _LEVEL:
            _require_level(context)
        event_bytes, needs_dry_run, has_bulk = 0, False, False
        for operation in operations:
            if isinstance(operation, Put):
                key, value_bytes, overridden = operation.key, len(operation.value), self.__overridden_write
                if operation.ttl is not None or operation.lease is not None or operation.session:
                    self.__validate_expiry(context, operation)
            elif isinstance(operation, Increment):
                key, value_bytes, overridden = operation.key, 20, self.__overridden_write
                needs_dry_run = True
            elif isinstance(operation, Delete):
                key, value_bytes, overridden = operation.key, 0, self.__overridden_delete
            elif isinstance(operation, DeletePrefix):
                key, value_bytes, overridden = operation.prefix, 0, self.__overridden_delete
                has_bulk = True
            else:
                needs_dry_run = True
                continue
            if overridden:
                raise Unsupported(
                    f"this command would bypass the subclass's own {overridden}: "
                    "if that is safe, set `allow_bypass = True` in the subclass"
                )
            if (key_bytes := len(key) if key.isascii() else len(key.encode())) > MAX_KEY:
                raise KeyTooLong(key_bytes, MAX_KEY)
            event_bytes += 2 * key_bytes + value_bytes + _OVERHEAD
            # Writing a key that waits in the backlog first emits the event of its deletion.
            if has_bulk or (self.__backlog is not None and self.__backlog.is_deleted(key)):
                event_bytes += 2 * key_bytes + _OVERHEAD
        if event_bytes > context.event_room:
            raise TooLarge("events", context.event_room)
        if needs_dry_run:
            _DryRun(self._items, self._keys).run(operations)
        return event_bytes

    def __validate_expiry(self, context: Context, put: Put) -> None:
        if (put.ttl is not None) + (put.lease is not None) + put.session > 1:
            raise ConflictingExpiry(put.key)
        if put.lease is not None:
            self.__require_lease(put.lease)
        elif put.session and not context.has_own_session:
            raise NoSession(put.key)

    # Leases

    def __require_lease(self, id: int) -> _Lease:
        if id <= 0 or id not in self.__leases:
            raise NoSuchLease(id)
        return self.__leases[id]

    def __extend_lease(self, context: Context, id: int) -> None:
        lease = self.__leases[id]
        context.call_after(lease.ttl * 1000, KeyValue.kv_expire_lease, id, name=f"{_LEASE_TIMER} {id}")
        lease.deadline = context.monotonic + lease.ttl * 1000

    def __attach(self, key: str, id: int) -> None:
        if id not in self.__leases:  # the first key of a session
            self.__leases[id] = _Lease(0, 0, SortedList())
        self.__leases[id].keys.add(key)
        self.__lease_of[key] = id

    def __detach(self, key: str) -> None:
        if (lease := self.__leases.get(self.__lease_of.pop(key, 0))) is not None:
            lease.keys.remove(key)

    def __end_lease(self, context: Context, id: int) -> int:
        """Remove a lease with its keys, and return their number."""
        keys = list(self.__leases[id].keys)
        if self.__can_delete_now(context, len(keys), keys, _MAX_BULK_EVENT):
            keys = [key for key in keys if key in self._items]
            for key in keys:
                self._remove(context, key)
            count = len(keys)
        else:
            prefix = commonprefix((keys[0], keys[-1]))  # noqa: RUF071 - keys are no paths
            count = self.__delete_later(context, cut_keys(self._keys, keys), prefix, whole=False)
        del self.__leases[id]
        if id > 0:
            context.cancel_timer(f"{_LEASE_TIMER} {id}")
        return count

    def __entry(self, key: str, *, keys_only: bool) -> Entry:
        stored, id = self._items[key], self.__lease_of.get(key, 0)
        ttl = expires_at = None
        if id > 0:
            ttl, expires_at = self.__time_left(self.__leases[id].deadline)
        elif key in self._expiring:
            ttl, expires_at = self.__time_left(self._expiring[key][0])
        value = None if keys_only else stored.value
        return Entry(
            key, value, stored.version, len(stored.value), ttl, expires_at, id if id > 0 else None, id < 0
        )

    def __time_left(self, deadline: int) -> tuple[int, int]:
        """Return the milliseconds until a monotonic deadline, and the deadline as log time."""
        left = deadline - self.__clock.monotonic
        return max(1, -(-left // 1000)), self.__clock.log_time + left

    # Bulk deletion

    def __delete_prefix(self, context: Context, prefix: str, reserved_bytes: int) -> int:
        count = _count(self._keys, prefix)
        if not self.__can_delete_now(
            context, count, islice(self._keys.irange(prefix), count), reserved_bytes
        ):
            return self.__delete_later(context, cut_prefix(self._keys, prefix), prefix, whole=True)
        for key in list(islice(self._keys.irange(prefix), count)):
            self._remove(context, key)
        return count

    def __can_delete_now(
        self, context: Context, count: int, keys: Iterable[str], reserved_bytes: int
    ) -> bool:
        """Return whether the current command has the time and the room for a `Changed` event for each of the keys."""
        return count == 0 or (
            count <= self._reclaimed_per_command
            and context.entry_event_bytes <= _BUSY_ENTRY_BYTES
            and sum(2 * len(key.encode()) + _OVERHEAD for key in keys) + reserved_bytes <= context.event_room
        )

    def __delete_later(self, context: Context, runs: list[list[str]], prefix: str, *, whole: bool) -> int:
        """Leave keys that were cut from the index to the timer, and return their number."""
        if runs:
            if self.__backlog is None:
                context.call_after(0, KeyValue.kv_reclaim, name=_RECLAIM_TIMER)
            self.__add_to_backlog(runs)
            self._version += 1
            context.emit(BulkDeleted(prefix, whole, self._version), prefix)
        return sum(map(len, runs))

    def __add_to_backlog(self, runs: list[list[str]]) -> None:
        if self.__backlog is None:
            self.__backlog = LiveItems(self._items, self._keys)
            self._items = self.__backlog  # type: ignore[assignment]
        self.__backlog.backlog.extend(runs)

    def __reclaim(self, context: Context, key: str) -> None:
        """Finish the deletion of a key, if it waits in the backlog."""
        if self.__backlog is not None and self.__backlog.is_deleted(key):
            self._keys.add(key)  # `_remove`, which a subclass may extend, expects a key that exists
            self._remove(context, key)

    # Single keys. Subclasses call and override these methods.

    def _require_version(self, key: str, version: int) -> None:
        current = self._items.get(key)
        current_version = current.version if current is not None else 0
        if current_version != version:
            raise Mismatch(current_version)

    def _expire_after(self, context: Context, key: str, ttl: int) -> None:
        self.__reclaim(context, key)  # now: later it would cancel the new expiry
        if self.__lease_of:
            self.__detach(key)
        context.call_after(ttl * 1000, KeyValue.remove_expired_key, key, name=f"KeyValue {key}")
        self._expiring[key] = context.monotonic + ttl * 1000, context.log_time + ttl * 1000

    def _cancel_expiry(self, context: Context, key: str) -> None:
        if self._expiring.pop(key, None) is not None:
            context.cancel_timer(f"KeyValue {key}")
        elif self.__lease_of:
            self.__detach(key)

    def _set(self, context: Context, key: str, value: bytes | None) -> int:
        if value is not None:
            self._cancel_expiry(context, key)
            return self._write(context, key, value)
        if key in self._items:
            self._remove(context, key)
        return self._version

    def _write(self, context: Context, key: str, value: bytes) -> int:
        if key not in self._items:  # an overwritten key is in the index already
            if self.__backlog is not None:
                self.__reclaim(context, key)
            self._keys.add(key)
        self._version = version = self._version + 1
        self._items[key] = Versioned(value, version)
        context.emit(Changed(key, value, version), key)
        return version

    def _remove(self, context: Context, key: str) -> None:
        self._version += 1
        del self._items[key]
        self._keys.remove(key)
        self._cancel_expiry(context, key)
        context.emit(Changed(key, None, self._version), key)

    def _keys_from(self, prefix: str, after: str | None) -> Iterator[str]:
        if after is None or after < prefix:
            return self._keys.irange(prefix)
        return self._keys.irange(after, inclusive=(False, False))


_LEVEL = 7
"""The first feature level with transactions, leases and bulk deletion."""
_OVERHEAD = 64
"""An upper bound of the bytes that an event or a returned item takes in addition to its key and value."""
_MAX_BULK_EVENT = 2 * MAX_KEY + _OVERHEAD
_BUSY_ENTRY_BYTES = 1 << 20
"""The size of an entry's events from which its commands delete keys in bulk, so that other clients do not wait."""
_RECLAIM_TIMER = "KeyValue.reclaim"
_LEASE_TIMER = "KeyValue.lease"
_SHORT_KEY = MAX_KEY // 4
"""The key length in characters up to which no size check is needed, as UTF-8 uses at most 4 bytes each."""
_COMPARE: Mapping[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    ">": operator.gt,
}
_NUMBER = re.compile(rb"(?:\xef\xbb\xbf)?\s{0,8}([+-]?[0-9]{1,40})\s{0,8}")
"""A decimal integer, also with the BOM and the line ending of a file."""


def _check_key(key: str) -> None:
    if len(key) > _SHORT_KEY and (size := len(key.encode())) > MAX_KEY:
        raise KeyTooLong(size, MAX_KEY)


def _require_level(context: Context) -> None:
    if context.level < _LEVEL:
        raise Unsupported(
            f"this command needs feature level {_LEVEL}, and the cluster is at {context.level}: upgrade all its members"
        )


def _holds(condition: Condition, stored: Versioned | None) -> bool:
    if isinstance(condition, IfVersion):
        return _COMPARE[condition.op](0 if stored is None else stored.version, condition.version)
    value = None if stored is None else stored.value
    if (value is None or condition.value is None) and condition.op in ("<", ">"):
        return False
    return _COMPARE[condition.op](value, condition.value)


def _add(key: str, stored: Versioned | None, amount: int) -> int:
    """Return the sum of a stored number and `amount`. Raises `NotANumber` or `Overflow`."""
    match = _NUMBER.fullmatch(b"0" if stored is None else stored.value)
    if match is None or not -(2**63) <= (number := int(match[1])) < 2**63:
        raise NotANumber(key)
    if not -(2**63) <= number + amount < 2**63:
        raise Overflow(key, number)
    return number + amount


def _count(index: "SortedList[str]", prefix: str) -> int:
    last = end_of_prefix(prefix)
    return (len(index) if last is None else index.bisect_left(last)) - index.bisect_left(prefix)


def _page(keys: Iterable[str], find: Callable[[str], Versioned], prefix: str, limit: int) -> Page:
    """Return the first page of the ascending `keys`, up to the first key without the prefix."""
    items: list[Item] = []
    size = 0
    for key in keys:
        if not key.startswith(prefix):
            break
        if len(items) == limit or size > PAGE_BYTES:
            return Page(tuple(items), items[-1].key)
        stored = find(key)
        items.append(Item(key, stored.value, stored.version))
        size += len(key) + len(stored.value)
    return Page(tuple(items), None)


def _walk(
    index: "SortedList[str]", prefix: str, separator: str, after: str | None, *, reverse: bool
) -> Iterator[tuple[str, bool]]:
    """Yield the names in a folder that follow `after`, each with whether it is a subfolder, whose keys are skipped."""
    start, stop = prefix, end_of_prefix(prefix)
    if after is not None and reverse:
        stop = after if stop is None else min(stop, after)
    elif after is not None:
        start = max(start, after)
    while True:
        for key in index.irange(start, stop, inclusive=(True, False), reverse=reverse):
            if separator and (at := key.find(separator, len(prefix))) >= 0:
                folder = key[: at + len(separator)]
                break
            if key != after:
                yield key, False
        else:
            return
        if after is None or reverse or folder > after:
            yield folder, True
        if reverse:
            stop = folder
        elif (end := end_of_prefix(folder)) is None:
            return
        else:
            start = end


class _DryRun:
    """Runs operations on an overlay of the store, to find the errors that depend on earlier operations."""

    def __init__(self, items: Mapping[str, Versioned], index: "SortedList[str]") -> None:
        self._items = items
        self._index = index
        self._changed: dict[str, Versioned | None] = {}
        self._deleted_prefixes: tuple[str, ...] = ()

    def run(self, operations: Sequence[Operation]) -> None:
        """Raise `NotANumber`, `Overflow` or `TooLarge` if running the operations would."""
        size = 0
        for operation in operations:
            match operation:
                case Put(key, value):
                    self._changed[key] = Versioned(value, 0)
                case Increment(key, by):
                    self._changed[key] = Versioned(b"%d" % _add(key, self._find(key), by), 0)
                case Delete(key):
                    self._changed[key] = None
                case DeletePrefix(prefix):
                    self._deleted_prefixes += (prefix,)
                    self._changed = {
                        key: new for key, new in self._changed.items() if not key.startswith(prefix)
                    }
                case Get(key):
                    stored = self._find(key)
                    size += len(key.encode()) + (0 if stored is None else len(stored.value)) + _OVERHEAD
                case Scan(prefix, after, limit):
                    page = _page(self._keys_from(prefix, after), self._existing, prefix, limit)
                    size += sum(len(item.key.encode()) + len(item.value) + _OVERHEAD for item in page.items)
            if size > MAX_READ_BYTES:
                raise TooLarge("result", MAX_READ_BYTES)

    def _find(self, key: str) -> Versioned | None:
        if key in self._changed:
            return self._changed[key]
        return None if key.startswith(self._deleted_prefixes) else self._items.get(key)

    def _existing(self, key: str) -> Versioned:
        return self._changed.get(key) or self._items[key]

    def _keys_from(self, prefix: str, after: str | None) -> Iterator[str]:
        start = prefix if after is None else max(prefix, after + "\0")
        written = sorted(key for key, new in self._changed.items() if new is not None and key >= start)
        return heapq.merge(written, self._unchanged_keys(start, prefix))

    def _unchanged_keys(self, first: str, prefix: str) -> Iterator[str]:
        start: str | None = first
        while start is not None:
            keys, start = self._index.irange(start), None
            for key in takewhile(lambda key: key.startswith(prefix), keys):
                if key.startswith(self._deleted_prefixes):
                    start = end_of_prefix(min(filter(key.startswith, self._deleted_prefixes)))
                    break
                if key not in self._changed:
                    yield key


# Snapshots


class _LeaseRecord(msgspec.Struct, array_like=True, tag="lease"):
    """A lease with some of its keys."""

    id: int
    ttl: int
    deadline: int
    keys: list[str]


class _BacklogRecord(msgspec.Struct, array_like=True, tag="backlog", gc=False):
    """A key of the backlog. If the key was written again, the other chunks repeat its value and expiry."""

    key: str
    stored: Versioned | None
    expiry: tuple[int, int] | None


_CHUNK = 1 << 18
_TIMES_IN_CHUNK = 4096
_KEYS_IN_RECORD = 256
_decode_chunk = msgspec.msgpack.Decoder(
    list[tuple[str, bytes, int]] | dict[str, tuple[int, int]] | bytes
).decode
_decode_records = msgspec.msgpack.Decoder(list[_LeaseRecord | _BacklogRecord]).decode


def _records(
    items: Mapping[str, Versioned],
    expiring: Mapping[str, tuple[int, int]],
    leases: list[tuple[int, int, int, list[str]]],
    backlog: list[list[str]],
) -> Iterator[_LeaseRecord | _BacklogRecord]:
    for id, ttl, deadline, keys in sorted(leases):
        for start in range(0, len(keys) or 1, _KEYS_IN_RECORD):
            yield _LeaseRecord(id, ttl, deadline, keys[start : start + _KEYS_IN_RECORD])
    for key in chain.from_iterable(backlog):
        yield _BacklogRecord(key, items.get(key), expiring.get(key))


def _encode_records(records: Iterable[_LeaseRecord | _BacklogRecord]) -> Iterator[bytes]:
    """Yield chunks of about 256 KiB, each a binary that holds a list of records."""
    encode = msgspec.msgpack.encode
    chunk: list[msgspec.Raw] = []
    size = 0
    for encoded in map(encode, records):
        chunk.append(msgspec.Raw(encoded))
        if (size := size + len(encoded)) >= _CHUNK:
            yield encode(encode(chunk))
            chunk, size = [], 0
    if chunk:
        yield encode(encode(chunk))


# Subclasses

_WRITING = "put", "put_with_ttl", "compare_and_set", "set_if_version", "_set", "_write"
_DELETING = "delete", "compare_and_set", "set_if_version", "_set", "_remove"


def _first_overridden(cls: type[KeyValue], names: Iterable[str]) -> str:
    """Return the first of `names` that a subclass overrides and does not allow to bypass, or an empty string."""
    overridden = (name for name in names if getattr(cls, name) is not getattr(KeyValue, name))
    return "" if cls.allow_bypass else next(overridden, "")
