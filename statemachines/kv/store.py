"""`KeyValue`, the state machine of the key-value store. Import it from `statemachines.kv`."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from hashlib import blake2b
from itertools import chain, islice, takewhile
from typing import Any, ClassVar

import msgspec
from sortedcontainers import SortedList

from raftlog import ANY_SHARD, Context, Machine, Method, Owns, Undo, command, query
from raftlog.extend import LogClock, NotDivisible, QuotaUsage, has_shard_tag
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5
from statemachines.conversions import LogTime, Milliseconds, converting
from statemachines.kv import arguments
from statemachines.kv.events import BulkDeleted, Changed
from statemachines.kv.previews import digest_keys, digest_rollback
from statemachines.kv.sharding import merge_listings, merge_pages, reject_lease, shard_keys, tagged_prefix
from statemachines.kv.state.history import Bounds, BulkDeletion, History, Write, snapshot_records
from statemachines.kv.state.index import LiveItems, cut_keys, cut_prefix
from statemachines.kv.state.operations import (
    ITEM_OVERHEAD,
    KEY_OVERHEAD,
    DryRun,
    add_to_number,
    holds,
    stored_size,
)
from statemachines.kv.state.paging import count_keys, first_page, walk_folder
from statemachines.kv.state.past import PastReader
from statemachines.kv.state.snapshot import (
    CHUNK_BYTES,
    TIMES_IN_CHUNK,
    BacklogRecord,
    ErasureRecord,
    LeaseRecord,
    Quota,
    QuotaRecord,
    Record,
    decode_chunk,
    decode_records,
    encode_records,
    lease_and_backlog_records,
)
from statemachines.kv.values import (
    DEFAULT_QUOTA,
    MAX_KEY,
    MAX_READ_BYTES,
    PAGE_BYTES,
    ChangePage,
    Conditions,
    ConflictingExpiry,
    Delete,
    Deleted,
    DeletePrefix,
    Diff,
    Difference,
    Entry,
    Get,
    Got,
    HistoryLimits,
    HistoryUsage,
    IfVersion,
    Increment,
    Incremented,
    Int64,
    KeyHistory,
    Keys,
    KeyTooLong,
    LeaseInfo,
    Limit,
    Listing,
    Mismatch,
    Moment,
    NoHistory,
    NoSession,
    NoSuchLease,
    NotANumber,
    NotKept,
    Operation,
    OperationResult,
    Operations,
    Overflow,
    Page,
    PreviewOutdated,
    Put,
    Puts,
    QuotaExceeded,
    RolledBack,
    Scan,
    Scanned,
    Size,
    TooLarge,
    TooManyChanges,
    Ttl,
    TxnResult,
    Unsupported,
    Usage,
    Versioned,
    Written,
)
from statemachines.kv.version_ranges import FOREIGN_VERSION, VersionRange, merge_versions, offset_of


class _Lease(msgspec.Struct):
    """A lease, or the keys of a session, which have no TTL."""

    ttl: int
    deadline: int
    """The expiry as `Context.monotonic`."""
    keys: SortedList[str]


_PUT_ERRORS = KeyTooLong, NoSuchLease, NoSession, ConflictingExpiry, TooLarge, Unsupported, QuotaExceeded
_PAST_ERRORS = NoHistory, NotKept


_HISTORY_TIMER = "KeyValue.history"
_RECLAIM_TIMER = "KeyValue.reclaim"
_LEASE_TIMER = "KeyValue.lease"


class KeyValue(Machine, emits=[Changed, BulkDeleted]):
    """An ordered map from str to bytes that emits a `Changed` event for every change.

    A value may be given as text, which is stored as UTF-8. A TTL is a `timedelta` or a text such as "60s". Results
    count milliseconds: to reuse the `ttl` of an entry, write `timedelta(milliseconds=entry.ttl)`.

    A key with a TTL is removed by a timer, as if by `delete`, and stays visible until that timer runs. Time
    without a leader does not count towards a TTL. The same holds for leases. An update that depends on the key's
    present state keeps its TTL, lease or session: `compare_and_set`, `set_if_version`, `increment`, and a `Put` of a
    key that the transaction's conditions test. `put` and any other `Put` replace the key together with its expiry.

    Transactions and the other commands for many keys do not call `put` or `delete`. If a subclass overrides a method
    that writes or deletes, they raise `Unsupported` instead of bypassing it, unless the subclass sets `allow_bypass`.
    To validate every write, override `put`, `put_with_ttl`, `compare_and_set` and `set_if_version`, which do not call
    each other, and which the HTTP routes use too. If your own command raises, its writes are rolled back with their
    TTLs, history and events. A subclass has a history if it writes through the inherited methods and inherits the
    snapshot methods.

    Invariants:
    - `_keys` contains exactly the keys of `_items`.
    - `_version` increases with each write and deletion, and no value has a higher version. Only a change that
      happens because another command was undone shares the version of the change before it.
    - Every key in `_expiring` has a timer. No key has both a TTL and a lease.
    - After a bulk deletion, `_items` is the view `__backlog` until a timer has reclaimed the deleted keys. Only
      those keys may be in `_expiring` or in a lease without being in `_items`.
    - `__bytes` is the `stored_size` of all keys, including those of the backlog.

    Example:
        version = await client.call(KeyValue.put, "greeting", "hello")
        await client.call(KeyValue.set_if_version, "greeting", version, "hi")
        stored = await client.call(KeyValue.get, "greeting")  # stored.text == "hi", stored.value == b"hi"
    """

    __module__ = "statemachines.kv"  # clusters store this name
    version = 1
    console_view = "statemachines.kv.console:keys"
    http_front_end = "statemachines.kv.http:ROUTES"
    part_roles = "statemachines.kv.roles:part_roles"
    varies_with_shards: ClassVar[tuple[str, ...]] = (
        "store_version", "list_keys", "get_as_of", "list_as_of", "key_history", "changes_since", "diff_key",
        "diff_keys", "roll_back_key", "roll_back_keys", "roll_back_as_previewed",
    )  # fmt: skip
    """The methods that add up the versions of all shards, or that may be given the version of another shard."""
    _helper_classes: ClassVar[tuple[type, ...]] = (History, Bounds, LiveItems, _Lease)
    """The objects that change in place, so that a subclass's failed command can be rolled back."""
    _keyed_state: ClassVar[tuple[str, ...]] = ("_items", "_keys")
    """Checked like `ByKey` attributes, because the commands of a subclass can store any key."""
    _raftlog_shared_timers: ClassVar[tuple[str, ...]] = (_HISTORY_TIMER, _RECLAIM_TIMER)
    """The timers that a restore must not hold, because they also serve later writes."""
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
        if cls.keep_keys is KeyValue.keep_keys:  # the hook must not hide a method of another base class
            owners = [base for base in cls.__mro__ if base is not KeyValue and "keep_keys" in vars(base)]
            if owners:
                cls.keep_keys = vars(owners[0])["keep_keys"]  # type: ignore[method-assign]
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
        self.__bytes = 0
        self.__quota: Quota | None = None
        """None if the stored state lacks it, and in a new store until its first write."""
        self.__history: History | None = None
        self.__range: VersionRange | None = None
        """None unless the store is a shard."""
        self.__erased: dict[bytes, int] = {}
        """For the digest of each erased key, the version before which subscribers get no value of the key."""
        self.__reclaiming: str | None = None
        """During `__reclaim`, the key whose deletion the history has already."""
        self.__was_temporary: bool | None = None
        """During `__replace`, whether the key was temporary before its expiry changed."""

    @converting(arguments.put)
    @command(errors=(KeyTooLong, QuotaExceeded), shard_by="key")
    def put(self, context: Context, key: str, value: bytes) -> int:
        """Write a value and return its version."""
        if len(key) > _SHORT_KEY:
            _check_key(key)
        # Inlined from `_write`: the call would cost every node time on every put.
        items = self._items
        was_temporary = False
        if (old := items.get(key)) is None:
            self.__require_room(context, growth := KEY_OVERHEAD + len(key) + len(value))
            if self.__backlog is not None:
                self.__reclaim(context, key)
            self._keys.add(key)
            self.__bytes += growth
        else:
            if growth := len(value) - len(old.value):
                if growth > 0:
                    self.__require_room(context, growth)
                self.__bytes += growth
            if self._expiring or self.__lease_of:
                was_temporary = self.__is_temporary(key)
                self._cancel_expiry(context, key)
        self._version = version = (
            self._version + 1 if context.undo is None else self.__next_version(context, key)
        )
        items[key] = Versioned(value, version)
        if self.__history is not None and self.__history.add(
            Write(version, context.log_time, context.left_out, key, value, old, was_temporary)
        ):
            self.__check_history(context, self.__history)
        context.emit(Changed(key, value, version), key, keep_on_error=True)
        return version

    @converting(arguments.put_with_ttl)
    @command(errors=(KeyTooLong, Mismatch, QuotaExceeded), shard_by="key")
    def put_with_ttl(
        self, context: Context, key: str, value: bytes, ttl: Ttl, if_version: int | None = None
    ) -> int:
        """Write a value that expires after `ttl`, and return its version.

        With `if_version`, write only if the key is at that version (0 means absent).
        """
        _check_key(key)
        if if_version is not None:
            self._require_version(key, if_version)
        self.__require_room_for(context, key, value, has_ttl=True)
        return self.__replace(context, key, value, ttl)

    @converting(arguments.set_ttl)
    @command(errors=(QuotaExceeded,), shard_by="key")
    def set_ttl(self, context: Context, key: str, ttl: Ttl | None) -> bool:
        """Make a key expire after `ttl`, or never if `ttl` is None, and return whether the key exists.

        The key's version does not change. The key leaves its lease or session.
        """
        if key not in self._items:
            return False
        if ttl is None:
            self._cancel_expiry(context, key)
        else:
            self.__require_room_for(context, key, self._items[key].value, has_ttl=True)
            self._expire_after(context, key, ttl)
        return True

    @command(shard_by="key", internal=True)
    def remove_expired_key(self, context: Context, key: str) -> None:
        """Remove a key if it has expired. A timer calls this."""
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

    @converting(arguments.compare_and_set)
    @command(errors=(KeyTooLong, Mismatch, QuotaExceeded), shard_by="key")
    def compare_and_set(self, context: Context, key: str, expected: bytes | None, value: bytes | None) -> int:
        """Write `value` if the key's current value is `expected`, and return the new version.

        None means absent: as `expected` it requires a missing key, and as `value` it removes the key. The key
        keeps its TTL, lease or session.
        """
        _check_key(key)
        current = self._items.get(key)
        if (current.value if current is not None else None) != expected:
            raise Mismatch(current.version if current is not None else 0)
        return self._set(context, key, value)

    @converting(arguments.set_if_version)
    @command(errors=(KeyTooLong, Mismatch, QuotaExceeded), shard_by="key")
    def set_if_version(self, context: Context, key: str, version: int, value: bytes | None) -> int:
        """Write `value` if the key is at `version`, and return the new version.

        Version 0 requires a missing key. A `value` of None removes the key. The key keeps its TTL, lease or session.
        """
        _check_key(key)
        self._require_version(key, version)
        return self._set(context, key, value)

    @converting(arguments.txn)
    @command(
        errors=(*_PUT_ERRORS, NotANumber, Overflow),
        shard_by=lambda call: [*shard_keys(*call.conditions, *call.then, *call.otherwise)] or ANY_SHARD,
    )
    def txn(
        self, context: Context, conditions: Conditions = (), then: Operations = (), otherwise: Operations = ()
    ) -> TxnResult:
        """Run the operations of `then` if all conditions hold, and else those of `otherwise`, all or nothing.

        The operations run in order, and each sees the writes before it. Each write gets a version of its own.
        Unlike in etcd, a missing key satisfies `!=` with any bytes, and a transaction may write a key twice.
        A `Put` without an expiry keeps the TTL, lease or session of a key that the conditions test.

        Example:
            result = await client.call(
                KeyValue.txn, [IfVersion("owner", "==", 0)], [Put("owner", b"ada"), Increment("owners")], [Get("owner")]
            )
            owner = b"ada" if result.succeeded else result.results[0].value
        """
        if self.__range is not None:
            self.__reject_foreign_bounds(self.__range, conditions)
        succeeded = True
        for condition in conditions:
            if not holds(condition, self._items.get(condition.key)):
                succeeded = False
                break
        results = self.__run(context, then if succeeded else otherwise, conditions)
        return TxnResult(succeeded, tuple(results), self._version)

    @converting(arguments.put_many)
    @command(errors=_PUT_ERRORS, shard_by=lambda call: [*shard_keys(*call.puts)] or ANY_SHARD)
    def put_many(self, context: Context, puts: Puts) -> int:
        """Write up to 10,000 keys, all or nothing, and return the store's version.

        Example:
            await client.call(KeyValue.put_many, [Put("color", "red"), Put("token", "s3cret", timedelta(hours=1))])
        """
        self.__run(context, puts)
        return self._version

    @command(errors=(KeyTooLong, TooLarge, Unsupported), shard_by=tagged_prefix)
    def delete_prefix(self, context: Context, prefix: str) -> int:
        """Remove all keys that start with `prefix`, and return their number. An empty prefix removes every key.

        Readers see all keys disappear at once. With over 1,000 keys the command emits `BulkDeleted`, and the `Changed`
        events follow as the memory is reclaimed in the background.
        """
        [result] = self.__run(context, (DeletePrefix(prefix),))
        assert isinstance(result, Deleted)
        return result.count

    @command(errors=(KeyTooLong, PreviewOutdated, TooLarge, Unsupported), shard_by=tagged_prefix)
    def delete_as_previewed(self, context: Context, prefix: str, digest: str) -> int:
        """Run `delete_prefix`, unless a key has come or gone since `preview_deletion` returned `digest`."""
        _require_level(context, _PREVIEW_LEVEL)
        if digest != self.preview_deletion(prefix)[1]:
            raise PreviewOutdated
        return self.delete_prefix(context, prefix)

    @command(errors=(KeyTooLong, NotANumber, Overflow, TooLarge, Unsupported, QuotaExceeded), shard_by="key")
    def increment(self, context: Context, key: str, by: Int64 = 1) -> int:
        """Add `by`, which may be negative, to a number that is stored as decimal text, and return the sum.

        An absent key counts as 0. The key keeps its TTL or lease.
        """
        [result] = self.__run(context, (Increment(key, by),))
        assert isinstance(result, Incremented)
        return result.value

    @converting(arguments.grant_lease)
    @command(errors=(Unsupported, QuotaExceeded), shard_by=reject_lease)
    def grant_lease(self, context: Context, ttl: Ttl) -> int:
        """Create a lease that ends with all its keys unless it is renewed within each `ttl`. Return its id.

        Example:
            lease = await client.call(KeyValue.grant_lease, timedelta(seconds=10))
            await client.call(KeyValue.put_many, [Put("web/1", b"10.0.0.1", lease=lease)])
            await client.call(KeyValue.renew_lease, lease)
        """
        _require_level(context)
        self.__require_room(context, _TIMER_OVERHEAD)
        # Versions make good ids: none is used twice, even after a restore.
        self._version = self.__next_unshared_version(context, "lease")
        self.__leases[self._version] = _Lease(ttl, 0, SortedList())
        self.__extend_lease(context, self._version)
        return self._version

    @command(errors=(NoSuchLease,), shard_by=reject_lease)
    def renew_lease(self, context: Context, lease: int) -> Milliseconds:
        """Give a lease its whole TTL again, and return that TTL in milliseconds."""
        ttl = self.__require_lease(lease).ttl
        self.__extend_lease(context, lease)
        return ttl

    @command(errors=(NoSuchLease,), shard_by=reject_lease)
    def revoke_lease(self, context: Context, lease: int) -> int:
        """End a lease, remove all its keys at once, and return their number."""
        self.__require_lease(lease)
        return self.__end_lease(context, lease)

    @command(internal=True)
    def kv_expire_lease(self, context: Context, lease: int) -> None:
        """End a lease if it has expired. A timer calls this."""
        if lease > 0 and lease in self.__leases and context.monotonic >= self.__leases[lease].deadline:
            self.__end_lease(context, lease)

    @command(internal=True)
    def kv_reclaim(self, context: Context) -> None:
        """Free some deleted keys, and emit their `Changed` events. A timer calls this."""
        if (view := self.__backlog) is None:
            return
        context.call_after(0, KeyValue.kv_reclaim, name=_RECLAIM_TIMER, keep_on_error=True)
        if context.entry_event_bytes > _BUSY_ENTRY_BYTES:
            return
        for key in view.pop_backlog(self._reclaimed_per_command):
            self.__reclaim(context, key)
        if not view.backlog:
            self._items, self.__backlog = view.stored, None
            context.cancel_timer(_RECLAIM_TIMER, keep_on_error=True)

    @query(shard_by="key")
    def get(self, key: str) -> Versioned | None:
        """Return a key's value and version, or None if the key is absent."""
        return self._items.get(key)

    @query(errors=(TooLarge,), shard_by=lambda call: call.keys, merge=lambda call, results: ())
    def get_many(self, keys: Keys) -> tuple[Versioned | None, ...]:
        """Return what `get` would return for each of up to 10,000 keys, all at one instant."""
        found = tuple(map(self._items.get, keys))
        if sum(len(stored.value) + ITEM_OVERHEAD for stored in found if stored is not None) > MAX_READ_BYTES:
            raise TooLarge("result", MAX_READ_BYTES)
        return found

    @query(shard_by="key")
    def get_entry(self, key: str) -> Entry | None:
        """Return a key with its value, version, remaining TTL and lease, or None if the key is absent.

        The remaining TTL counts milliseconds, and `expires_at` counts microseconds since 1970.
        """
        return self.__entry(key, keys_only=False) if key in self._items else None

    @query(shard_by="key")
    def expires_at(self, key: str) -> LogTime | None:
        """Return the earliest log time at which a key expires, or None if the key is absent or has no TTL."""
        return self._expiring[key][1] if key in self._expiring and key in self._items else None

    @query(shard_by=tagged_prefix, merge=merge_pages)
    def scan(self, prefix: str = "", *, after: str | None = None, limit: Limit = 1000) -> Page:
        """Return one consistent page of up to `limit` keys that start with `prefix` and sort after `after`.

        A page also ends at about 1 MiB, so a short page need not be the last: only the last page has `after` set to
        None. Each page is a separate read, so later pages include writes made in between.
        """
        return first_page(self._keys_from(prefix, after), self._items.__getitem__, prefix, limit)

    @query(shard_by=tagged_prefix, merge=merge_listings)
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
        for name, is_folder in walk_folder(
            self.__keys_for(prefix), prefix, separator, after, reverse=reverse
        ):
            if len(entries) + len(folders) == limit or size > PAGE_BYTES:
                return Listing(tuple(entries), tuple(folders), last, self._version)
            size, last = size + len(name), name
            if is_folder:
                folders.append(name)
            else:
                entries.append(entry := self.__entry(name, keys_only=keys_only))
                size += 0 if keys_only else entry.size
        return Listing(tuple(entries), tuple(folders), None, self._version)

    @query(shard_by=tagged_prefix, merge=lambda call, counts: sum(counts))
    def count(self, prefix: str = "") -> int:
        """Return the number of keys that start with `prefix`."""
        return count_keys(self.__keys_for(prefix), prefix)

    @query(shard_by=tagged_prefix)
    def preview_deletion(self, prefix: str) -> tuple[int, str]:
        """Return the number of keys that start with `prefix`, and a digest of their names for `delete_as_previewed`."""
        count = count_keys(self.__keys_for(prefix), prefix)
        return count, digest_keys(islice(self._keys.irange(prefix), count))

    @query(shard_by=tagged_prefix, merge=lambda call, versions: merge_versions(versions))
    def store_version(self, prefix: str = "") -> int:
        """Return the version of the whole store. `prefix` matters only to access control and sharding.

        Each shard counts its own versions. The result is the sum over the shards that may have keys with the prefix.
        Reads of the past and rollbacks reject such a sum: pass a prefix with a `{tag}` to get a version for them.

        Given such a sum or another shard's version, reads of the past, rollbacks and `watch_since` raise `NotKept`,
        and `IfVersion` with `<` or `>` raises `Unsupported`. Shards have separate ranges of versions after a split,
        or once they keep a history. A subclass with its own `capture`, `write` or `restore` gets ranges only if it
        keeps a history when a shard elects its leader.
        """
        return self._version

    @query(shard_by=reject_lease)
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

    # Past versions. In a sharded store, a call needs a key, a prefix with a {tag}, or a client of one shard.

    @converting(arguments.keep_history)
    @command(errors=(Unsupported,))
    def keep_history(self, context: Context, limits: HistoryLimits | None) -> None:
        """Keep past versions from now on, or change their limits. None drops all past versions and keeps no more.

        A change counts its key, the replaced value and 300 bytes, but not towards the quota. A deletion that exceeds a
        limit cannot be undone. Up to a thousandth more changes (100 at most) are dropped than a limit requires. Setting
        the limits needs the role `write` for the whole store; the roles for a key also cover its past.

        Snapshots and backups include the history. After a restore, the lost versions raise `NotKept`, and so do the
        times between the backup's last change and the restore.

        Example:
            await client.call(KeyValue.keep_history, HistoryLimits(versions=100_000))
        """
        _require_level(context, RELEASE_0_4)
        if limits is None:
            self.__history = None
        elif self.__history is None:
            self.__history = History(Bounds(limits, self._version, context.log_time))
            self.__enter_range(context)
        else:
            self.__history.bounds.limits = limits
        self.__trim_history(context)

    @query(errors=_PAST_ERRORS, shard_by="key")
    def key_history(self, key: str, *, before: int | None = None, limit: Limit = 1000) -> KeyHistory:
        """Return one page of a key's kept changes before the version `before`, newest first."""
        return self.__past().key_history(key, before, limit)

    @query(errors=_PAST_ERRORS, shard_by="key")
    def get_as_of(self, key: str, at: Moment) -> Versioned | None:
        """Return what `get` returned at a version of the store, or at a time.

        Each write of a transaction has its own version, so a version can lie within a transaction. A time never does.
        """
        past = self.__past()
        return past.get(key, past.resolve(at))

    @query(errors=_PAST_ERRORS, shard_by=tagged_prefix)
    def list_as_of(
        self,
        prefix: str = "",
        at: Moment | None = None,
        *,
        separator: str = "",
        after: str | None = None,
        limit: Limit = 1000,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> Listing:
        """Return a page like `list_keys` at a version or a time, by default now, without TTLs and leases.

        To see one instant on all pages, pass the first page's `version` as `at`. Any page may be empty.
        """
        past = self.__past(prefix)
        return past.listing(
            prefix, past.resolve(at), separator, after, limit, reverse=reverse, keys_only=keys_only
        )

    @query(errors=_PAST_ERRORS, shard_by=tagged_prefix)
    def changes_since(
        self, prefix: str, since: Moment, *, after: str | None = None, limit: Limit = 1000
    ) -> ChangePage:
        """Return one page of the changes after a version or a time, with their previous values.

        With `after`, the page begins within the version `since`, after that key.
        """
        past = self.__past(prefix)
        return past.changes(prefix, past.resolve(since), after, limit)

    @query(errors=_PAST_ERRORS, shard_by=tagged_prefix)
    def diff_keys(
        self,
        prefix: str,
        since: Moment,
        until: Moment | None = None,
        *,
        after: str | None = None,
        limit: Limit = 1000,
    ) -> Diff:
        """Return one page of the keys whose values differ between two versions or times. `until` is now by default.

        For the next page, pass the result's `since`, `until` and `after`. Any page may be empty.
        """
        past = self.__past(prefix)
        return past.diff(prefix, past.resolve(since), past.resolve(until), after, limit)

    @query(errors=_PAST_ERRORS, shard_by="key")
    def diff_key(self, key: str, since: Moment) -> Difference | None:
        """Return how one key has changed since a version or a time, or None if it has the same value."""
        past = self.__past()
        return past.difference(key, past.resolve(since), past.version)

    @command(errors=(*_PAST_ERRORS, TooLarge, QuotaExceeded, Unsupported), shard_by="key")
    def roll_back_key(self, context: Context, key: str, to: Moment) -> RolledBack:
        """Roll back one key as `roll_back_keys` does, but no longer key that starts with the same text."""
        _require_level(context, RELEASE_0_5)
        past = self.__past()
        differences = list(filter(None, [past.difference(key, past.resolve(to), past.version)]))
        self.__run(context, operations := _undoing(differences))
        return RolledBack(*_counts(operations, differences), past.version)

    @command(errors=(*_PAST_ERRORS, TooManyChanges, QuotaExceeded, Unsupported), shard_by=tagged_prefix)
    def roll_back_keys(self, context: Context, prefix: str, to: Moment) -> RolledBack:
        """Give the keys with a prefix the values that they had at a version or a time, all or nothing.

        The rollback consists of new writes and deletions. It skips temporary keys, which would outlive their owners:
        those that have a TTL, lease or session, or had one when their old value ended. It also skips erased values.
        """
        past = self.__past(prefix)
        differences = past.all_differences(prefix, past.resolve(to))
        try:
            self.__run(context, operations := _undoing(differences))
        except TooLarge:
            raise TooManyChanges from None
        return RolledBack(*_counts(operations, differences), past.version)

    @command(
        errors=(*_PAST_ERRORS, PreviewOutdated, TooLarge, TooManyChanges, QuotaExceeded, Unsupported),
        shard_by=lambda call: [call.prefix] if call.is_key else tagged_prefix(call),
    )
    def roll_back_as_previewed(
        self, context: Context, prefix: str, to: Moment, digest: str, is_key: bool = False
    ) -> RolledBack:
        """Run `roll_back_keys`, or with `is_key` `roll_back_key`, unless it would differ from the console's preview."""
        _require_level(context, _PREVIEW_LEVEL)
        past = self.__past(prefix)
        if is_key:
            differences = list(filter(None, [past.difference(prefix, past.resolve(to), past.version)]))
        else:
            differences = past.all_differences(prefix, past.resolve(to))
        if digest != digest_rollback(differences):
            raise PreviewOutdated
        return self.roll_back_key(context, prefix, to) if is_key else self.roll_back_keys(context, prefix, to)

    @command(errors=(*_PAST_ERRORS, TooLarge, QuotaExceeded, Unsupported), shard_by=tagged_prefix)
    def roll_back_page(
        self, context: Context, prefix: str, to: int, until: int, after: str | None = None
    ) -> RolledBack:
        """Run one step of a rollback that is too large for `roll_back_keys`. Repeat this with the result's `after`.

        Keys that have changed after the version `until` stay as they are. The history may exceed its limits until the
        last step, or for an hour after any other step.
        """
        past = self.__past(prefix)
        page, until = (
            past.diff(prefix, past.resolve(to), past.version, after, _KEYS_IN_STEP),
            past.resolve(until),
        )
        differences = [
            each for each in page.differences if each.skipped or past.is_unchanged(each.key, until)
        ]
        self.__validate(context, operations := _undoing(differences))
        past.history.extend_limits(context.monotonic, self.__used_bytes())
        self.__run(context, operations)
        if page.after is None:
            past.history.bounds.extension = None
        self.__trim_history(context)
        conflicts = len(page.differences) - len(differences)
        return RolledBack(*_counts(operations, differences), until, conflicts, page.after)

    @command(errors=(QuotaExceeded, Unsupported), shard_by="key")
    def erase_history(self, context: Context, key: str) -> int:
        """Erase a key's earlier values from the history and the events, and return how many the history had.

        To erase the current value too, delete the key first.

        Past listings then lack the key, `diff_keys` marks it, and the console stops showing the arguments of the
        store's commands. The key's name stays until its changes expire, and the store keeps a hash of it, which
        counts 120 bytes. An erasure also works without a history, for subscriptions from an old position.
        """
        _require_level(context, RELEASE_0_4)
        current = self._items.get(key)
        count = 0 if self.__history is None else self.__history.erase(key, current)
        if not count and current is None and _digest(key) not in self.__erased:
            self.__require_room(context, _ERASURE_OVERHEAD)
        self.__erased[_digest(key)] = self._version + 1 if current is None else current.version
        return count

    @command(internal=True)
    def kv_trim_history(self, context: Context) -> None:
        """Drop some versions that exceed the limits. A timer calls this."""
        self.__trim_history(context)

    # The quota

    @command(errors=(Unsupported,))
    def set_store_quota(self, context: Context, size: Size | None) -> None:
        """Limit the store or shard to `size` bytes as `store_usage` counts them. None removes the limit.

        The size estimates the memory: keys and values, 200 bytes for each key, and 800 for each TTL or lease. This
        command needs the role `write` for the whole store. A subclass has no quota by default: before you set one,
        declare `QuotaExceeded` in its commands that write.
        """
        _require_level(context, RELEASE_0_4)
        if type(self) is not KeyValue:  # a subclass may have changed `_items` directly
            self.__count_bytes()
        self.__quota = Quota(size, is_default=False)

    @command
    def lower_default_quota(self, size: Size) -> None:
        """Lower a quota that no operator has set. A node with little memory calls this; clients do not need to."""
        if (quota := self.__quota) is not None and quota.is_default and quota.size is not None:
            self.__quota = Quota(min(quota.size, size), is_default=True)

    @query
    def store_usage(self) -> Usage:
        """Return the size and the limits of the store or shard."""
        kept = None
        if (history := self.__history) is not None:
            bounds = history.bounds
            kept = HistoryUsage(
                bounds.limits, history.versions, history.bytes, bounds.oldest, bounds.oldest_time
            )
        return Usage(len(self._keys), self.__used_bytes(), self.__limit(), kept)

    def report_quota_usage(self) -> QuotaUsage | None:
        """Return the use of the quota for the node's warnings."""
        if self.__quota is None or (limit := self.__limit()) is None:
            return None
        remedy = "delete keys, or raise the quota with `raftlog kv quota SIZE`"
        return QuotaUsage(self.__used_bytes(), limit, self.__quota.is_default, remedy)

    def _report_disk_usage(self) -> tuple[int, int, int, float] | None:
        if self.__limit() is None:
            return None
        size = self.__used_bytes() + self.__history_bytes()
        return size, size, 0, _DISK_COPIES

    # Hooks and snapshots

    def release_session_bindings(self, session: int, context: Context) -> bool:
        """Remove the keys of a session that has ended, and return whether there were any."""
        return -session in self.__leases and self.__end_lease(context, -session) > 0

    def find_withheld_events(self) -> Callable[[str, str, bytes], bool] | None:
        """Return the test for events with erased values, which nodes retain like all others."""

        def is_erased(kind: str, key: str, body: bytes) -> bool:
            if kind != "Changed" or (bound := self.__erased.get(_digest(key))) is None:
                return False
            change = msgspec.msgpack.decode(body, type=Changed)
            return change.value is not None and change.version < bound

        return is_erased if self.__erased else None

    def attach_log_clock(self, clock: LogClock) -> None:
        """Keep the clock from which queries compute remaining TTLs."""
        self.__clock = clock

    def begin_history(self, context: Context) -> None:
        """Advance the version after a restore, so that `set_if_version` cannot match a version of the lost history."""
        self.__adopt_default_quota(context)
        if self.__history is not None:
            self.__history.bounds.gaps += ((self._version, context.log_time),)
        if (own := self.__range) is not None and own.offset:
            self.__skip_versions(own, max(self._version, context.log_time + own.offset))
        else:
            self._version = max(self._version, context.log_time)

    def adopt_shard_numbers(self, shard: int, shards: int, is_child: bool, context: Context) -> None:
        """Continue with versions that no other shard has. A store that began with shards waits for a history."""
        # A subclass's own snapshots may omit the range, unless they hold a history. Replicas would then differ.
        if self.__history is None and _has_own_snapshots(type(self)):
            return
        self.__range = msgspec.structs.replace(
            self.__range or VersionRange(0), assigned=offset_of(shard, shards)
        )
        if is_child or self.__history is not None:
            self.__enter_range(context)

    def keep_original_ids(self, undo: Undo, context: Context) -> None:
        """Skip the versions of an undone command, so that later writes keep theirs. This implements `KeepsIds`."""
        if (version := undo.original_id("KeyValue", self._version)) > self._version:
            self.__adopt_default_quota(context)
            self._version = version

    def repair_dropped_timers(self, due_of: Callable[[str], int | None], context: Context) -> None:
        """Set the timers that a subclass's declared errors have dropped below feature level 10."""
        if type(self) is KeyValue:
            return

        def set_timer(name: str, due: int, method: Callable[..., object], *args: object) -> None:
            if due_of(name) != due:
                delay = timedelta(microseconds=due - context.monotonic)
                context.call_after(delay, method, *args, name=name, keep_on_error=True)

        stored = self._items if self.__backlog is None else self.__backlog.stored
        # If the subclass's `_write` can reject a value, an expiry without a timer may belong to a rejected value.
        is_certain = type(self)._write is KeyValue._write
        for key in sorted(self._expiring):
            if key not in stored:
                del self._expiring[key]
            elif is_certain:
                set_timer(f"KeyValue {key}", self._expiring[key][0], KeyValue.remove_expired_key, key)
        for id in sorted(id for id in self.__leases if id > 0):
            set_timer(f"{_LEASE_TIMER} {id}", self.__leases[id].deadline, KeyValue.kv_expire_lease, id)
        if self.__backlog is not None:
            set_timer(_RECLAIM_TIMER, context.monotonic, KeyValue.kv_reclaim)
        if self.__history is not None:
            set_timer(_HISTORY_TIMER, context.monotonic, KeyValue.kv_trim_history)

    def keep_keys(self, owns: Owns) -> None:
        """Drop the keys that a split gives to other shards, with their TTLs and past versions.

        Every shard keeps the store's version, its limits, and all erasures, whose keys are unknown. A subclass that
        overrides this hook must call it.
        """
        if leases := sum(id > 0 for id in self.__leases):
            raise NotDivisible(
                f"a sharded store has no leases, and this store has {leases}: give each of their keys a TTL or bind "
                "it to a session, then revoke the leases or let them expire"
            )
        view, self.__backlog = self.__backlog, None
        stored = self._items if view is None else view.stored
        self._items = kept = {key: stored[key] for key in filter(owns, self._keys)}
        self._keys = SortedList(kept)
        # Each shard finishes its part of a bulk deletion, and so emits the late events of its own keys.
        if view is not None and (runs := [own for run in view.backlog if (own := list(filter(owns, run)))]):
            kept.update((key, stored[key]) for run in runs for key in run if key in stored)
            self.__add_to_backlog(runs)
        self._expiring = {key: expiry for key, expiry in self._expiring.items() if key in kept}
        self.__lease_of = {key: id for key, id in self.__lease_of.items() if key in kept}
        for lease in self.__leases.values():
            lease.keys = SortedList(key for key in lease.keys if key in kept)
        self.__leases = {id: lease for id, lease in self.__leases.items() if lease.keys}
        if self.__history is not None:
            self.__history = self.__history.of_keys(owns)
        self.__count_bytes()

    def capture(self) -> object:
        """Return shallow copies of the state for a snapshot. This takes about 50 ms per million keys."""
        version = self._version
        stored = self._items if self.__backlog is None else self.__backlog.stored
        view = version, list(self._keys), stored.copy(), self._expiring.copy()
        if self.__backlog is None and not (
            self.__leases or self.__quota or self.__history or self.__erased or self.__range
        ):
            return view
        leases = [(id, lease.ttl, lease.deadline, list(lease.keys)) for id, lease in self.__leases.items()]
        backlog = [] if self.__backlog is None else list(self.__backlog.backlog)
        quota = [] if self.__quota is None else [QuotaRecord(self.__quota, self.__bytes)]
        return (
            *view,
            leases,
            backlog,
            [*quota, *filter(None, [self.__range])],
            self.__erased.copy(),
            None if self.__history is None else self.__history.capture(),
        )

    def write(self, view: Any) -> Iterator[bytes]:
        """Yield the snapshot: the version, the items in key order in chunks of about 256 KiB, then any expiry times.

        Leases, the backlog, the quota and the history come last, if there are any.
        """
        version, keys, items, expiring, *rest = view
        yield msgspec.msgpack.encode(version)
        chunk: list[tuple[str, bytes, int]] = []
        size = 0
        for key in keys:
            stored = items[key]
            chunk.append((key, stored.value, stored.version))
            size += len(key) + len(stored.value) + 16
            if size >= CHUNK_BYTES:
                yield msgspec.msgpack.encode(chunk)
                chunk, size = [], 0
        yield msgspec.msgpack.encode(chunk)
        times = ((key, expiring[key]) for key in keys if key in expiring)
        while expiring and (expiries := dict(islice(times, TIMES_IN_CHUNK))):
            yield msgspec.msgpack.encode(expiries)
        if rest:
            leases, backlog, settings, erased, history = rest
            erasures = map(ErasureRecord, erased, erased.values())
            past = () if history is None else snapshot_records(history)
            yield from encode_records(
                chain(lease_and_backlog_records(items, expiring, leases, backlog), settings, erasures, past)
            )

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        parts = iter(chunks)
        self._version = msgspec.msgpack.decode(next(parts), type=int)
        records: list[bytes] = []
        for chunk in map(decode_chunk, parts):
            # A map holds expiry times, a binary holds records, and a list holds items.
            if isinstance(chunk, dict):
                self._expiring.update(chunk)
            elif isinstance(chunk, bytes):
                records.append(chunk)
            else:
                for key, value, item_version in chunk:
                    self._items[key] = Versioned(value, item_version)
        self._keys = SortedList(self._items)
        while records:
            self.__restore_records(decode_records(records.pop(0)))
        if self.__quota is None:
            self.__count_bytes()

    def __restore_records(self, records: Iterable[Record]) -> None:
        run = []
        for record in records:
            if isinstance(record, LeaseRecord):
                lease = self.__leases.setdefault(record.id, _Lease(record.ttl, record.deadline, SortedList()))
                for key in record.keys:
                    lease.keys.add(key)
                    self.__lease_of[key] = record.id
            elif isinstance(record, BacklogRecord):
                run.append(record.key)
                if record.stored is not None:
                    self._items[record.key] = record.stored
                if record.expiry is not None:
                    self._expiring[record.key] = record.expiry
            elif isinstance(record, QuotaRecord):
                self.__quota, self.__bytes = record.quota, record.bytes
            elif isinstance(record, VersionRange):
                self.__range = record
            elif isinstance(record, ErasureRecord):
                self.__erased[record.digest] = record.version
            elif isinstance(record, Bounds):
                self.__history = History(record)
            else:
                assert self.__history is not None, "a history's bounds precede its changes"
                self.__history.restore(record, self._items)
        if run:
            self.__add_to_backlog([run])

    # Transactions

    def __run(
        self, context: Context, operations: Sequence[Operation], conditions: Conditions = ()
    ) -> list[OperationResult]:
        """Run operations, all or nothing. The keys of `conditions` keep their expiry, unless a `Put` has its own."""
        event_bytes = self.__validate(context, operations)
        tested = {each.key for each in conditions} if context.level >= _CONDITIONAL_EXPIRY_LEVEL else ()
        results: list[OperationResult] = []
        for operation in operations:
            if isinstance(operation, Put):
                key = operation.key
                write = self._write
                if (self._expiring or self.__lease_of) and (key not in tested or _has_expiry(operation)):
                    write = self.__replace
                old = self._items.get(key)
                try:
                    results.append(Written(write(context, key, operation.value)))
                except Exception:  # a subclass's `_write` may raise after it has stored the value
                    if context.level >= RELEASE_0_5 and self._items.get(key, old) is not old:
                        self.__set_expiry(context, operation)
                    raise
                self.__set_expiry(context, operation)
                continue
            match operation:
                case Get(key):
                    stored = self._items.get(key)
                    results.append(
                        Got(key, None, 0) if stored is None else Got(key, stored.value, stored.version)
                    )
                case Increment(key, by):
                    total = add_to_number(key, self._items.get(key), by)
                    results.append(Incremented(total, self._write(context, key, b"%d" % total)))
                case Delete(key):
                    if exists := key in self._items:
                        self._remove(context, key)
                    results.append(Deleted(int(exists)))
                case DeletePrefix(prefix):
                    results.append(Deleted(self.__delete_prefix(context, prefix, event_bytes)))
                case Scan(prefix, after, limit):
                    page = first_page(self._keys_from(prefix, after), self._items.__getitem__, prefix, limit)
                    results.append(Scanned(page.items, page.after))
        return results

    def __set_expiry(self, context: Context, put: Put) -> None:
        if put.ttl is not None:
            self._expire_after(context, put.key, put.ttl)
        elif put.lease is not None:
            self.__attach(put.key, put.lease)
        elif put.session:
            self.__attach(put.key, -context.session)

    def __validate(self, context: Context, operations: Sequence[Operation]) -> int:
        """Raise the error that any of the operations would run into, and return the bytes that their events need."""
        if context.level < RELEASE_0_3:
            _require_level(context)
        event_bytes, timer_bytes, needs_dry_run, has_bulk = 0, 0, False, False
        for operation in operations:
            if isinstance(operation, Put):
                key, value_bytes, overridden = operation.key, len(operation.value), self.__overridden_write
                if operation.ttl is not None or operation.lease is not None or operation.session:
                    self.__validate_expiry(context, operation)
                    timer_bytes += _TIMER_OVERHEAD * (operation.ttl is not None and key not in self._expiring)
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
            event_bytes += 2 * key_bytes + value_bytes + ITEM_OVERHEAD
            # Writing a key that waits in the backlog first emits the event of its deletion.
            if has_bulk or (self.__backlog is not None and self.__backlog.is_deleted(key)):
                event_bytes += 2 * key_bytes + ITEM_OVERHEAD
        if event_bytes > context.event_room:
            raise TooLarge("events", context.event_room)
        limit = self.__limit()
        if limit is not None and (disk_limit := self.__disk_limit(context)) is not None:
            limit = min(limit, disk_limit)
        may_exceed = (
            limit is not None
            and self.__used_bytes() + event_bytes + timer_bytes + KEY_OVERHEAD * len(operations) > limit
        )
        if needs_dry_run or may_exceed:
            (dry_run := DryRun(self._items, self._keys)).run(operations)
            if may_exceed and (growth := dry_run.growth() + timer_bytes) > 0:
                self.__require_room(context, growth)
        return event_bytes

    def __validate_expiry(self, context: Context, put: Put) -> None:
        if (put.ttl is not None) + (put.lease is not None) + put.session > 1:
            raise ConflictingExpiry(put.key)
        if put.lease is not None:
            self.__require_lease(put.lease)
            # One timer ends all keys of a lease, but the held keys must wait and the new key must expire.
            if context._is_timer_held and context._is_timer_held(f"{_LEASE_TIMER} {put.lease}"):
                raise Unsupported(
                    f"lease {put.lease} is held since a restore or an upgrade, so {put.key!r} would not expire: "
                    "use a new lease, renew this lease, or run `raftlog timers resume`"
                )
        elif put.session and not context.has_own_session:
            raise NoSession(put.key)

    # Versions

    def __next_version(self, context: Context, key: str, *, is_removal: bool = False) -> int:
        """Return the version for a change of a key. In an undo, a new change takes no version from later changes."""
        if context.undo is None:
            return self._version + 1
        purpose = f"KeyValue.{'remove' if is_removal else 'write'} {key}"
        return max(self._version, context.undo.original_id(purpose, self._version + 1), 1)

    def __next_unshared_version(self, context: Context, purpose: str) -> int:
        version = self._version + 1
        if context.undo is None:
            return version
        return max(version, context.undo.original_id(f"KeyValue.{purpose}", version))

    def __enter_range(self, context: Context) -> None:
        if (own := self.__range) is not None and own.assigned > own.offset:
            self.__adopt_default_quota(context)
            entered = msgspec.structs.replace(own, offset=own.assigned)
            self.__skip_versions(entered, self._version - own.offset + own.assigned)

    def __skip_versions(self, own: VersionRange, version: int) -> None:
        self.__range = msgspec.structs.replace(own, gaps=(*own.gaps, (self._version, version)))
        self._version = version

    def __reject_foreign_bounds(self, own: VersionRange, conditions: Conditions) -> None:
        for each in conditions:
            if (
                isinstance(each, IfVersion)
                and each.op in ("<", ">")
                and own.is_foreign_bound(each.version, self._version)
            ):
                raise Unsupported(f"{each.version} is no version of this shard. {FOREIGN_VERSION}")

    # Accounting

    def __used_bytes(self) -> int:
        timers = len(self._expiring) + len(self.__leases)
        return self.__bytes + _TIMER_OVERHEAD * timers + _ERASURE_OVERHEAD * len(self.__erased)

    def __count_bytes(self) -> None:
        stored = self._items if self.__backlog is None else self.__backlog.stored
        self.__bytes = sum(map(stored_size, stored, stored.values()))

    def __limit(self) -> int | None:
        """Return the quota in force. The default spares subclasses, whose commands may not expect `QuotaExceeded`."""
        quota = self.__quota or (None if self._version else _DEFAULT_QUOTA)
        return None if quota is None or (quota.is_default and type(self) is not KeyValue) else quota.size

    def __adopt_default_quota(self, context: Context) -> None:
        if not self._version and self.__quota is None and context.level >= RELEASE_0_4:
            self.__quota = _DEFAULT_QUOTA

    def __require_room(self, context: Context, growth: int) -> None:
        if (quota := self.__quota) is None:
            self.__adopt_default_quota(context)
        elif (
            quota.size is not None
            and self.__used_bytes() + growth > quota.size
            and self.__limit() is not None
        ):
            raise QuotaExceeded(self.__used_bytes(), quota.size)
        if (
            context.table_limit
            and (limit := self.__disk_limit(context)) is not None
            and self.__used_bytes() + growth > limit
        ):
            raise QuotaExceeded(self.__used_bytes(), limit)

    def __disk_limit(self, context: Context) -> int | None:
        """Return what scarce disks leave for the keys. A store without a quota does not expect `QuotaExceeded`."""
        if not context.table_limit or context.level < _DISK_LIMIT_LEVEL or self.__limit() is None:
            return None
        return max(0, context.table_limit - self.__history_bytes())

    def __history_bytes(self) -> int:
        return 0 if (history := self.__history) is None else history.bytes

    def __require_room_for(self, context: Context, key: str, value: bytes, *, has_ttl: bool = False) -> None:
        timer = _TIMER_OVERHEAD * (has_ttl and key not in self._expiring)
        if (
            growth := timer + stored_size(key, Versioned(value, 0)) - stored_size(key, self._items.get(key))
        ) > 0:
            self.__require_room(context, growth)

    # Recording the past

    def __past(self, prefix: str = "") -> PastReader:
        if self.__history is None:
            raise NoHistory
        return PastReader(
            self.__history,
            self._items,
            self.__keys_for(prefix),
            self._version,
            self.__is_temporary,
            self.__range,
        )

    def __is_temporary(self, key: str) -> bool:
        return key in self._expiring or key in self.__lease_of

    def __record_change(self, context: Context, key: str, value: bytes | None, old: Versioned | None) -> None:
        was_temporary = self.__is_temporary(key) if self.__was_temporary is None else self.__was_temporary
        write = Write(
            self._version, context.log_time, context.left_out, key, value, old, bool(old) and was_temporary
        )
        if self.__history is not None and self.__history.add(write):
            self.__check_history(context, self.__history)

    def __check_history(self, context: Context, history: History) -> None:
        if history.versions == 1 or not history.trim(self._reclaimed_per_command):
            self.__trim_history(context)  # sets the timer

    def __record_deletion(self, context: Context, history: History, keys: list[str]) -> None:
        stored = self._items if self.__backlog is None else self.__backlog.stored
        if len(keys) <= self._reclaimed_per_command:  # each `BulkDeletion` slows down all reads of the past
            for key in keys:
                self.__record_change(context, key, None, stored[key])
            return
        has_temporary = self._expiring or self.__lease_of
        temporary = list(map(self.__is_temporary, keys)) if has_temporary else [False] * len(keys)
        previous = list(map(stored.__getitem__, keys))
        history.add_bulk(
            BulkDeletion(self._version, context.log_time, context.left_out, keys, previous, temporary)
        )
        self.__trim_history(context)

    def __trim_history(self, context: Context) -> None:
        """Drop some versions that exceed the limits, and set the timer for the next."""
        history = self.__history
        if history is not None and not history.trim(5 * self._reclaimed_per_command, context.monotonic):
            context.call_after(0, KeyValue.kv_trim_history, name=_HISTORY_TIMER, keep_on_error=True)
        elif history is not None and (expiry := history.next_expiry) is not None:
            delay = timedelta(microseconds=max(expiry - context.monotonic, _MIN_TRIM_INTERVAL))
            context.call_after(delay, KeyValue.kv_trim_history, name=_HISTORY_TIMER, keep_on_error=True)
        else:
            context.cancel_timer(_HISTORY_TIMER, keep_on_error=True)

    # Leases

    def __require_lease(self, id: int) -> _Lease:
        if id <= 0 or id not in self.__leases:
            raise NoSuchLease(id)
        return self.__leases[id]

    def __extend_lease(self, context: Context, id: int) -> None:
        deadline = context.monotonic + self.__leases[id].ttl * 1000
        delay, name = timedelta(microseconds=deadline - context.monotonic), f"{_LEASE_TIMER} {id}"
        context.call_after(delay, KeyValue.kv_expire_lease, id, name=name, keep_on_error=True)
        self.__leases[id].deadline = deadline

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
            pairs = takewhile(lambda pair: pair[0] == pair[1], zip(keys[0], keys[-1], strict=False))
            prefix = "".join(character for character, _ in pairs)
            count = self.__delete_later(context, cut_keys(self._keys, keys), prefix, whole=False)
        del self.__leases[id]
        if id > 0:
            context.cancel_timer(f"{_LEASE_TIMER} {id}", keep_on_error=True)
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
        left, applied = deadline - self.__clock.monotonic, self.__clock.applied
        return max(1, -(-left // 1000)), deadline + applied.log_time - applied.monotonic

    # Bulk deletion

    def __delete_prefix(self, context: Context, prefix: str, reserved_bytes: int) -> int:
        count = count_keys(self.__keys_for(prefix), prefix)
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
            and sum(2 * len(key.encode()) + ITEM_OVERHEAD for key in keys) + reserved_bytes
            <= context.event_room
        )

    def __delete_later(self, context: Context, runs: list[list[str]], prefix: str, *, whole: bool) -> int:
        """Leave keys that were cut from the index to the timer, and return their number."""
        if runs:
            if self.__backlog is None:
                context.call_after(0, KeyValue.kv_reclaim, name=_RECLAIM_TIMER, keep_on_error=True)
            self.__add_to_backlog(runs)
            self._version = self.__next_unshared_version(context, f"bulk {prefix}")
            if self.__history is not None:
                self.__record_deletion(context, self.__history, list(chain.from_iterable(runs)))
            context.emit(BulkDeleted(prefix, whole, self._version), prefix, keep_on_error=True)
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
            self.__reclaiming, outer = key, self.__reclaiming
            try:
                self._remove(context, key)
            finally:
                self.__reclaiming = outer

    def __replace(self, context: Context, key: str, value: bytes, ttl: int | None = None) -> int:
        """Write a value, and end the key's earlier TTL, lease or session."""
        old, expiry, lease = self._items.get(key), self._expiring.get(key), self.__lease_of.get(key)
        self.__was_temporary = expiry is not None or lease is not None
        try:
            if ttl is None:
                self._cancel_expiry(context, key)
            else:
                self._expire_after(context, key, ttl)  # first: it raises while the cluster has no timers
            return self._write(context, key, value)
        except Exception:
            # A subclass's `_write` has rejected the value, so the old value keeps its own expiry.
            if context.level >= RELEASE_0_5 and self._items.get(key) is old:
                self._cancel_expiry(context, key)
                if old is not None and expiry is not None:
                    self.__expire_at(context, key, expiry)
                elif old is not None and lease is not None:
                    self.__attach(key, lease)
            raise
        finally:
            self.__was_temporary = None

    def __expire_at(self, context: Context, key: str, expiry: tuple[int, int]) -> None:
        delay = timedelta(microseconds=expiry[0] - context.monotonic)
        context.call_after(
            delay, KeyValue.remove_expired_key, key, name=f"KeyValue {key}", keep_on_error=True
        )
        self._expiring[key] = expiry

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
        self.__expire_at(context, key, (context.monotonic + ttl * 1000, context.log_time + ttl * 1000))

    def _cancel_expiry(self, context: Context, key: str) -> None:
        if self._expiring.pop(key, None) is not None:
            context.cancel_timer(f"KeyValue {key}", keep_on_error=True)
        elif self.__lease_of:
            self.__detach(key)

    def _set(self, context: Context, key: str, value: bytes | None) -> int:
        if value is not None:
            self.__require_room_for(context, key, value)
            if context.level < _CONDITIONAL_EXPIRY_LEVEL:
                return self.__replace(context, key, value)
            return self._write(context, key, value)
        if key in self._items:
            self._remove(context, key)
        return self._version

    def _write(self, context: Context, key: str, value: bytes) -> int:
        if (old := self._items.get(key)) is None:  # an overwritten key is in the index already
            if self.__backlog is not None:
                self.__reclaim(context, key)
            elif not self._version:
                self.__adopt_default_quota(context)
            self._keys.add(key)
        self._version = version = self.__next_version(context, key)
        self._items[key] = Versioned(value, version)
        self.__bytes += len(value) + (KEY_OVERHEAD + len(key) if old is None else -len(old.value))
        if self.__history is not None:
            self.__record_change(context, key, value, old)
        context.emit(Changed(key, value, version), key, keep_on_error=True)
        return version

    def _remove(self, context: Context, key: str) -> None:
        self._version = self.__next_version(context, key, is_removal=True)
        old = self._items.pop(key)
        self._keys.remove(key)
        self.__bytes -= stored_size(key, old)
        if self.__history is not None and key != self.__reclaiming:
            self.__record_change(context, key, None, old)
        self._cancel_expiry(context, key)
        context.emit(Changed(key, None, self._version), key, keep_on_error=True)

    def _keys_from(self, prefix: str, after: str | None) -> Iterator[str]:
        keys = self.__keys_for(prefix)
        if after is None or after < prefix:
            return keys.irange(prefix)
        return keys.irange(after, inclusive=(False, False))

    def __keys_for(self, prefix: str) -> SortedList[str]:
        """Return the index for a scan. A subclass's call fails if it finds no key under another shard's `{tag}`."""
        if has_shard_tag(prefix) and not next(self._keys.irange(prefix), "").startswith(prefix):
            _ = prefix in self._keys  # a shard checks this miss like that of a key
        return self._keys


# Nodes look up the release that added a method by the method's module.
for _member in vars(KeyValue).values():
    if isinstance(_member, Method):
        _member.__module__ = KeyValue.__module__

_DISK_LIMIT_LEVEL = 12
"""The first level at which scarce disk space lowers the quota."""
_DISK_COPIES = 3
"""A snapshot, the next snapshot, and an older snapshot that a backup or a peer is still reading."""
_CONDITIONAL_EXPIRY_LEVEL = 12
"""The first feature level at which a conditional write keeps the key's TTL, lease or session."""
_PREVIEW_LEVEL = 12
"""The first feature level with the commands that check a preview."""
_DEFAULT_QUOTA = Quota(DEFAULT_QUOTA, is_default=True)
_TIMER_OVERHEAD = 800
"""The bytes that a TTL or a lease counts towards the quota."""
_KEYS_IN_STEP = 500
_ERASURE_OVERHEAD = 120
_MIN_TRIM_INTERVAL = 1_000_000
_MAX_BULK_EVENT = 2 * MAX_KEY + ITEM_OVERHEAD
_BUSY_ENTRY_BYTES = 1 << 20
"""The size of an entry's events from which its commands delete keys in bulk, so that other clients do not wait."""
_SHORT_KEY = MAX_KEY // 4
"""The key length in characters up to which no size check is needed, as UTF-8 uses at most 4 bytes each."""


def _has_expiry(put: Put) -> bool:
    return put.ttl is not None or put.lease is not None or put.session


def _undoing(differences: Sequence[Difference]) -> list[Put | Delete]:
    return [
        Put(each.key, each.old.value) if each.old else Delete(each.key)
        for each in differences
        if not each.skipped
    ]


def _counts(operations: Sequence[Put | Delete], differences: Sequence[Difference]) -> tuple[int, int, int]:
    written = sum(isinstance(each, Put) for each in operations)
    return written, len(operations) - written, len(differences) - len(operations)


def _digest(key: str) -> bytes:
    return blake2b(key.encode(), digest_size=12).digest()


def _check_key(key: str) -> None:
    if len(key) > _SHORT_KEY and (size := len(key.encode())) > MAX_KEY:
        raise KeyTooLong(size, MAX_KEY)


def _require_level(context: Context, level: int = RELEASE_0_3) -> None:
    if context.level < level:
        raise Unsupported(
            f"this command needs feature level {level}, and the cluster is at {context.level}: upgrade all its members"
        )


# Subclasses

_WRITING = "put", "put_with_ttl", "compare_and_set", "set_if_version", "_set", "_write"
_DELETING = "delete", "compare_and_set", "set_if_version", "_set", "_remove"


def _has_own_snapshots(cls: type[KeyValue]) -> bool:
    """Return whether a subclass has snapshot methods that raftlog has not generated."""
    subclasses = (vars(base) for base in cls.__mro__[: cls.__mro__.index(KeyValue)])
    return any(
        own.keys() & {"capture", "write", "restore"} and not own.get("_composed") for own in subclasses
    )


def _first_overridden(cls: type[KeyValue], names: Iterable[str]) -> str:
    """Return the first of `names` that a subclass overrides and does not allow to bypass, or an empty string."""
    overridden = (name for name in names if getattr(cls, name) is not getattr(KeyValue, name))
    return "" if cls.allow_bypass else next(overridden, "")
