"""The rules for requests that do not depend on the state."""

from collections.abc import Sequence

from google.protobuf.message import DecodeError, Message

from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import Reason

MAX_OPERATIONS = 128
MAX_TOTAL_OPERATIONS = 1024
"""Includes comparisons and all nested branches. etcd has no such limit, but `_check_writes` takes quadratic time."""
OPEN_END = b"\0"
"""The `range_end` that selects all keys from `key` on. An empty `range_end` selects only `key`."""

Operation = pb.RangeRequest | pb.PutRequest | pb.DeleteRangeRequest | pb.TxnRequest
KeyRange = pb.RangeRequest | pb.DeleteRangeRequest | pb.Compare | pb.WatchCreate


def covers(keys: KeyRange, key: bytes) -> bool:
    if not keys.range_end:
        return key == keys.key
    return keys.key <= key and (keys.range_end == OPEN_END or key < keys.range_end)


def parse[M: Message](kind: type[M], body: bytes) -> M:
    try:
        return kind.FromString(body)
    except DecodeError:
        raise Reason.MALFORMED.error() from None


def unwrap(operation: pb.RequestOp) -> Operation:
    if (kind := operation.WhichOneof("kind")) is None:
        raise Reason.KEY_NOT_FOUND.error()
    request: Operation = getattr(operation, kind)
    return request


def is_read_only(request: pb.TxnRequest) -> bool:
    return all(operation.HasField("range") for operation in (*request.success, *request.failure))


def validate(request: Operation) -> None:
    """Raise `EtcdError` if a request is invalid, even in a branch that would not run."""
    _check_fields(request, MAX_OPERATIONS)
    if isinstance(request, pb.TxnRequest):
        if _count_operations(request) > MAX_TOTAL_OPERATIONS:
            raise Reason.TOO_MANY_OPERATIONS.error()
        _check_writes(request.success)
        _check_writes(request.failure)


def _count_operations(request: pb.TxnRequest) -> int:
    return len(request.compare) + sum(
        1 + _count_operations(each.txn) for each in (*request.success, *request.failure)
    )


def _check_fields(request: Operation, max_operations: int) -> None:
    if isinstance(request, pb.TxnRequest):
        count = max(len(request.compare), len(request.success), len(request.failure))
        if count > max_operations:
            raise Reason.TOO_MANY_OPERATIONS.error()
        if not all(compare.key for compare in request.compare):
            raise Reason.EMPTY_KEY.error()
        for operation in (*request.success, *request.failure):
            _check_fields(unwrap(operation), max_operations - count)
    elif not request.key:
        raise Reason.EMPTY_KEY.error()
    elif isinstance(request, pb.PutRequest):
        if request.ignore_value and request.value:
            raise Reason.VALUE_PROVIDED.error()
        if request.ignore_lease and request.lease:
            raise Reason.LEASE_PROVIDED.error()
    elif isinstance(request, pb.RangeRequest):
        if not (0 <= request.sort_order <= request.DESCEND and 0 <= request.sort_target <= request.VALUE):
            raise Reason.INVALID_SORT.error()


def _check_writes(branch: Sequence[pb.RequestOp]) -> tuple[set[bytes], list[pb.DeleteRangeRequest]]:
    """Reject a branch that may put a key and also write it elsewhere. Return the branch's put keys and deletions.

    etcd accepts two such overlaps, so we do too: a deletion with an open end, and a nested deletion after a nested put.
    """
    puts: set[bytes] = set()
    deletions = [each.delete_range for each in branch if each.HasField("delete_range")]
    deletions = [each for each in deletions if each.range_end != OPEN_END]

    def claim(keys: set[bytes]) -> None:
        if keys & puts or any(covers(deletion, key) for deletion in deletions for key in keys):
            raise Reason.DUPLICATE_KEY.error()
        puts.update(keys)

    for nested in (each.txn for each in branch if each.HasField("txn")):
        success_puts, success_deletions = _check_writes(nested.success)
        failure_puts, failure_deletions = _check_writes(nested.failure)
        claim(success_puts | failure_puts)  # only one of the two branches runs
        deletions += success_deletions + failure_deletions
    for put in (each.put for each in branch if each.HasField("put")):
        claim({put.key})
    return puts, deletions
