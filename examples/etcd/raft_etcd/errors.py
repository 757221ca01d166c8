"""etcd's errors. Clients recognize an error by its gRPC status code and its exact text."""

from enum import Enum

from raftlog import MachineError


class EtcdError(MachineError):
    """A failed request. `status` is the name of a `grpc.StatusCode`."""

    status: str
    text: str


class Reason(Enum):
    EMPTY_KEY = "INVALID_ARGUMENT", "key is not provided"
    KEY_NOT_FOUND = "INVALID_ARGUMENT", "key not found"
    VALUE_PROVIDED = "INVALID_ARGUMENT", "value is provided"
    LEASE_PROVIDED = "INVALID_ARGUMENT", "lease is provided"
    INVALID_SORT = "INVALID_ARGUMENT", "invalid sort option"
    TOO_MANY_OPERATIONS = "INVALID_ARGUMENT", "too many operations in txn request"
    DUPLICATE_KEY = "INVALID_ARGUMENT", "duplicate key given in txn request"
    REQUEST_TOO_LARGE = "INVALID_ARGUMENT", "request is too large"
    COMPACTED = "OUT_OF_RANGE", "mvcc: required revision has been compacted"
    FUTURE_REVISION = "OUT_OF_RANGE", "mvcc: required revision is a future revision"
    NO_SPACE = "RESOURCE_EXHAUSTED", "mvcc: database space exceeded"
    LEASE_NOT_FOUND = "NOT_FOUND", "requested lease not found"
    LEASE_EXISTS = "FAILED_PRECONDITION", "lease already exists"
    TTL_TOO_LARGE = "OUT_OF_RANGE", "too large lease TTL"
    NO_LEADER = "UNAVAILABLE", "no leader"
    TIMEOUT = "UNAVAILABLE", "request timed out"
    # etcd has no counterpart of these.
    MALFORMED = "INVALID_ARGUMENT", "request is malformed"
    RESPONSE_TOO_LARGE = "RESOURCE_EXHAUSTED", "response is too large: read fewer keys per request"
    NO_ALARMS = "UNIMPLEMENTED", "this server has no alarms"

    def error(self) -> EtcdError:
        status, text = self.value
        return EtcdError(status, f"etcdserver: {text}")
