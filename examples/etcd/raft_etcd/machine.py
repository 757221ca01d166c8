"""`Etcd`, the state machine: keys with their past versions, transactions and leases."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, MutableMapping
from datetime import timedelta
from operator import attrgetter, eq, gt, lt, ne

import msgspec
from sortedcontainers import SortedDict

from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import EtcdError, Reason
from raft_etcd.validation import OPEN_END, KeyRange, is_read_only, parse, unwrap, validate
from raftlog import Context, Machine, command, query

OVERHEAD = 256
"""The bytes that each version and each lease counts towards the quota, in addition to key and value."""
BATCH_BYTES = 1 << 20
MAX_TXN_READ_BYTES = 64 << 20
MIN_TTL, MAX_TTL = 2, 9_000_000_000
SECOND = 1_000_000

# Indexed by the enums of etcd.proto.
_SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
_COMPARE_FIELDS = dict(enumerate(("version", "create_revision", "mod_revision", "value", "lease")))
_OPERATORS = dict(enumerate((eq, gt, lt, ne)))
_by_revision = attrgetter("mod_revision")


class Version(msgspec.Struct, frozen=True, array_like=True):
    """A key as one revision left it. With the defaults, this is a tombstone: the key was deleted."""

    key: bytes
    mod_revision: int
    create_revision: int = 0
    version: int = 0
    value: bytes = b""
    lease: int = 0

    @property
    def exists(self) -> bool:
        return self.version > 0

    @property
    def size(self) -> int:
        return OVERHEAD + len(self.key) + len(self.value)

    def message(self) -> pb.KeyValue:
        return pb.KeyValue(**msgspec.structs.asdict(self))


class Lease(msgspec.Struct):
    ttl: int
    """The granted lifetime in seconds."""
    deadline: int = 0
    """The `Context.monotonic` time at which the lease expires."""
    keys: set[bytes] = msgspec.field(default_factory=set)


class Summary(msgspec.Struct, frozen=True):
    revision: int
    size: int
    quota: int
    client_urls: dict[str, str]


class Batch(msgspec.Struct, frozen=True):
    """The changes up to the revision `last`, each with the version that it replaced."""

    changes: list[tuple[Version, Version]]
    last: int
    revision: int
    compacted: int


_Step = tuple[pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest, pb.ResponseOp]
"""An operation of a transaction, and the place for its response."""


class Etcd(Machine):
    """etcd's data model. `body` arguments and `bytes` results are serialized messages of etcd.proto.

    Invariants:
    - A request that changes any keys adds exactly 1 to `revision`.
    - `histories` has every version that is visible at `compacted` or later, oldest first.
    - `changes` has every write from `compacted` on, in order.
    - A lease's `keys` are the keys whose current version names the lease.
    - `size` is the total size of `histories` and `leases`.
    """

    tcp_front_end = "raft_etcd.front_end:FrontEnd"

    histories: MutableMapping[bytes, list[Version]]
    changes: list[Version]
    leases: dict[int, Lease]
    client_urls: dict[str, str]
    revision: int = 1
    compacted: int = -1
    size: int = 0
    quota: int = 64 << 20

    def __init__(self) -> None:
        self.histories = SortedDict()
        self.changes, self.leases, self.client_urls = [], {}, {}

    # Keys

    @query(errors=[EtcdError])
    def read(self, body: bytes) -> bytes:
        validate(request := parse(pb.RangeRequest, body))
        if request.revision > 0:
            self._check_revision(request.revision)
        return self._read(request).SerializeToString()

    @command(errors=[EtcdError])
    def put(self, body: bytes) -> bytes:
        validate(request := parse(pb.PutRequest, body))
        self._check_lease(request.lease)  # outside a transaction, etcd reports this error first
        self._check_puts([request])
        return self._put(request, self.revision + 1).SerializeToString()

    @command(errors=[EtcdError])
    def delete(self, body: bytes) -> bytes:
        validate(request := parse(pb.DeleteRangeRequest, body))
        return self._delete(request, self.revision + 1).SerializeToString()

    @command(errors=[EtcdError])
    def txn(self, body: bytes) -> bytes:
        return self._transact(parse(pb.TxnRequest, body)).SerializeToString()

    @query(errors=[EtcdError])
    def read_txn(self, body: bytes) -> bytes:
        if not is_read_only(request := parse(pb.TxnRequest, body)):
            raise Reason.MALFORMED.error()
        return self._transact(request).SerializeToString()

    # History

    @query
    def changes_from(self, start: int) -> Batch:
        """Return about `BATCH_BYTES` of the changes from the revision `start` on, without splitting a revision."""
        found: list[tuple[Version, Version]] = []
        size, last = 0, self.revision
        for index in range(bisect_left(self.changes, start, key=_by_revision), len(self.changes)):
            new = self.changes[index]
            if size >= BATCH_BYTES and new.mod_revision > self.changes[index - 1].mod_revision:
                last = new.mod_revision - 1
                break
            old = self._get(new.key, new.mod_revision - 1)
            found.append((new, old))
            size += new.size + old.size
        return Batch(found, last, self.revision, self.compacted)

    @command(errors=[EtcdError])
    def compact(self, revision: int) -> int:
        """Discard the versions that only reads before `revision` could see. Return the current revision."""
        self._check_revision(revision)
        if revision == self.compacted:
            raise Reason.COMPACTED.error()
        written = self.changes[: bisect_right(self.changes, revision, key=_by_revision)]
        for key in dict.fromkeys(each.key for each in written if each.key in self.histories):
            history = self.histories[key]
            obsolete = bisect_right(history, revision, key=_by_revision)
            if self._get(key, revision).exists:
                obsolete -= 1
            self.size -= sum(each.size for each in history[:obsolete])
            del history[:obsolete]
            if not history:
                del self.histories[key]
        # A watch may still start at `revision`, so that revision's changes stay, including its deletions.
        del self.changes[: bisect_left(self.changes, revision, key=_by_revision)]
        self.compacted = revision
        return self.revision

    def begin_history(self, context: Context) -> None:
        """After a restore, skip and compact the revisions that clients may have seen, so that their caches reload."""
        self.revision = max(self.revision + 1, context.log_time)
        self.compact(self.revision)

    # Leases

    @command(errors=[EtcdError])
    def grant(self, context: Context, id: int, ttl: int) -> bytes:
        """Create a lease of `ttl` seconds. If `id` is 0, choose an id."""
        if not -(2**63) <= id < 2**63:
            raise Reason.MALFORMED.error()
        if ttl > MAX_TTL:
            raise Reason.TTL_TOO_LARGE.error()
        if id in self.leases:
            raise Reason.LEASE_EXISTS.error()
        self._check_space(OVERHEAD)
        while id == 0 or id in self.leases:
            id = context.random.getrandbits(63)
        self.leases[id] = Lease(max(ttl, MIN_TTL))
        self.size += OVERHEAD
        return self.keep_alive(context, id)

    @command
    def keep_alive(self, context: Context, id: int) -> bytes:
        """Restart a lease's lifetime. An unknown lease gets the TTL 0."""
        response = pb.LeaseResponse(header=self._header(), id=id)
        if (lease := self.leases.get(id)) is not None:
            lease.deadline = context.monotonic + lease.ttl * SECOND
            context.call_after(timedelta(seconds=lease.ttl), self.revoke, id, name=f"lease {id}")
            response.ttl = lease.ttl
        return response.SerializeToString()

    @command(errors=[EtcdError])
    def revoke(self, context: Context, id: int) -> int:
        """Delete a lease and all its keys. Return the current revision."""
        if id not in self.leases:
            raise Reason.LEASE_NOT_FOUND.error()
        revision = self.revision + 1
        for key in sorted(self.leases[id].keys):
            self._append(Version(key, revision))
        del self.leases[id]
        self.size -= OVERHEAD
        context.cancel_timer(f"lease {id}")
        return self.revision

    @command
    def time_to_live(self, context: Context, id: int, with_keys: bool) -> bytes:
        """Describe a lease. This is a command, because a query sees only the time of the last log entry."""
        response = pb.LeaseResponse(header=self._header(), id=id, ttl=-1)
        if (lease := self.leases.get(id)) is not None:
            response.ttl = max(lease.deadline - context.monotonic, 0) // SECOND
            response.granted_ttl = lease.ttl
            response.keys.extend(sorted(lease.keys) if with_keys else ())
        return response.SerializeToString()

    @query
    def list_leases(self) -> bytes:
        leases = [pb.LeaseId(id=id) for id in sorted(self.leases, key=lambda id: self.leases[id].deadline)]
        return pb.LeaseListResponse(header=self._header(), leases=leases).SerializeToString()

    # Administration

    @command
    def set_quota(self, max_bytes: int) -> None:
        self.quota = max_bytes

    @command
    def announce(self, member: str, url: str) -> None:
        """Record where etcd's clients reach the member with this id."""
        self.client_urls[member] = url

    @query
    def summary(self) -> Summary:
        return Summary(self.revision, self.size, self.quota, self.client_urls)

    # Transactions

    def _transact(self, request: pb.TxnRequest) -> pb.TxnResponse:
        validate(request)
        response = pb.TxnResponse()
        steps = self._plan(request, response)
        # Like etcd, check every step against the state before the transaction.
        written = self._check_puts([step for step, _ in steps if isinstance(step, pb.PutRequest)])
        self._check_reads([step for step, _ in steps if isinstance(step, pb.RangeRequest)], written)
        revision = self.revision + 1
        for step, result in steps:
            match step:
                case pb.RangeRequest():
                    result.range.CopyFrom(self._read(step))
                case pb.PutRequest():
                    result.put.CopyFrom(self._put(step, revision))
                case pb.DeleteRangeRequest():
                    result.delete_range.CopyFrom(self._delete(step, revision))
        response.header.revision = self.revision
        return response

    def _plan(self, request: pb.TxnRequest, response: pb.TxnResponse) -> list[_Step]:
        """Evaluate all comparisons, including nested ones, and return the operations of the chosen branches."""
        response.header.SetInParent()
        response.succeeded = all(map(self._holds, request.compare))
        steps: list[_Step] = []
        for operation in map(unwrap, request.success if response.succeeded else request.failure):
            result = response.responses.add()
            if isinstance(operation, pb.TxnRequest):
                steps += self._plan(operation, result.txn)
            else:
                steps.append((operation, result))
        return steps

    def _holds(self, compare: pb.Compare) -> bool:
        field, holds = _COMPARE_FIELDS.get(compare.target), _OPERATORS.get(compare.result)
        if field is None or holds is None:
            raise Reason.MALFORMED.error()
        operand = getattr(compare, field)
        if found := self._find(compare):
            return all(holds(getattr(each, field), operand) for each in found)
        return field != "value" and bool(
            holds(0, operand)
        )  # a missing key has no value, and its numbers are 0

    # Checks

    def _check_puts(self, requests: list[pb.PutRequest]) -> int:
        """Check puts, and return the bytes that they will add."""
        growth = 0
        for request in requests:
            old = self._get(request.key)
            if (request.ignore_value or request.ignore_lease) and not old.exists:
                raise Reason.KEY_NOT_FOUND.error()
            self._check_lease(request.lease)
            growth += old.size if request.ignore_value else OVERHEAD + len(request.key) + len(request.value)
        self._check_space(growth)
        return growth

    def _check_reads(self, requests: list[pb.RangeRequest], written: int) -> None:
        """Check a transaction's reads. Each read may also return the `written` bytes of the transaction itself."""
        size = 0
        for request in requests:
            if request.revision:
                self._check_revision(request.revision)
            # Without a limit, a small request could make every node copy the whole store hundreds of times.
            size += written + self._read(request).ByteSize()
            if size > MAX_TXN_READ_BYTES:
                raise Reason.RESPONSE_TOO_LARGE.error()

    def _check_revision(self, revision: int) -> None:
        if revision > self.revision:
            raise Reason.FUTURE_REVISION.error()
        if revision < self.compacted:
            raise Reason.COMPACTED.error()

    def _check_lease(self, id: int) -> None:
        if id and id not in self.leases:
            raise Reason.LEASE_NOT_FOUND.error()

    def _check_space(self, growth: int) -> None:
        if growth and self.size + growth > self.quota:
            raise Reason.NO_SPACE.error()

    # Operations, which cannot fail

    def _read(self, request: pb.RangeRequest) -> pb.RangeResponse:
        found = self._find(request, request.revision if request.revision > 0 else None)
        response = pb.RangeResponse(header=self._header(), count=len(found))  # before filters and limit
        if request.count_only:
            return response
        min_mod, max_mod = request.min_mod_revision, request.max_mod_revision
        min_create, max_create = request.min_create_revision, request.max_create_revision
        if min_mod or max_mod or min_create or max_create:
            found = [
                each
                for each in found
                if min_mod <= each.mod_revision <= (max_mod or self.revision)
                and min_create <= each.create_revision <= (max_create or self.revision)
            ]
        elif request.limit > 0 and request.sort_order == request.NONE:
            del found[request.limit + 1 :]  # without an explicit order, etcd sorts only these
        found.sort(
            key=attrgetter(_SORT_FIELDS[request.sort_target]), reverse=request.sort_order == request.DESCEND
        )
        response.more = 0 < request.limit < len(found)
        for each in found[: request.limit] if response.more else found:
            response.kvs.append(
                (msgspec.structs.replace(each, value=b"") if request.keys_only else each).message()
            )
        return response

    def _put(self, request: pb.PutRequest, revision: int) -> pb.PutResponse:
        old = self._get(request.key)
        value = old.value if request.ignore_value else request.value
        lease = old.lease if request.ignore_lease else request.lease
        self._append(
            Version(request.key, revision, old.create_revision or revision, old.version + 1, value, lease)
        )
        previous = old.message() if request.prev_kv and old.exists else None
        return pb.PutResponse(header=self._header(), prev_kv=previous)

    def _delete(self, request: pb.DeleteRangeRequest, revision: int) -> pb.DeleteRangeResponse:
        found = self._find(request)
        for old in found:
            self._append(Version(old.key, revision))
        previous = [old.message() for old in found if request.prev_kv]
        return pb.DeleteRangeResponse(header=self._header(), deleted=len(found), prev_kvs=previous)

    def _append(self, new: Version) -> None:
        if old_lease := self._get(new.key).lease:
            self.leases[old_lease].keys.remove(new.key)
        if new.lease:
            self.leases[new.lease].keys.add(new.key)
        self.histories.setdefault(new.key, []).append(new)
        self.changes.append(new)
        self.size += new.size
        self.revision = new.mod_revision

    def _get(self, key: bytes, revision: int | None = None) -> Version:
        """Return a key's version at `revision`, by default the current version. A missing key gets a tombstone."""
        history = self.histories.get(key, [])
        count = len(history) if revision is None else bisect_right(history, revision, key=_by_revision)
        return history[count - 1] if count else Version(key, 0)

    def _find(self, keys: KeyRange, revision: int | None = None) -> list[Version]:
        """Return the keys of a range that exist at `revision`, in order."""
        assert isinstance(self.histories, SortedDict), "a restore fills the container that __init__ created"
        names: Iterable[bytes] = [keys.key]
        if keys.range_end:
            end = None if keys.range_end == OPEN_END else keys.range_end
            names = self.histories.irange(keys.key, end, inclusive=(True, False))
        return [version for name in names if (version := self._get(name, revision)).exists]

    def _header(self) -> pb.ResponseHeader:
        return pb.ResponseHeader(revision=self.revision)
