"""The exceptions that `held` raises, and the test for which call errors are worth retrying."""

from raftlog import CallError, CallUnknown, SessionLost
from raftlog.extend import Portable


class LockBusy(Portable, TimeoutError):
    """The lock did not become free before the timeout, so the block was not entered."""

    def __init__(self, name: str, holder: str, timeout: float) -> None:
        super().__init__(
            f"the lock {name!r} was not free within {timeout:g} s; at first it was held by {holder!r}"
            if timeout
            else f"the lock {name!r} is held by {holder!r}"
        )
        self.name = name
        self.holder = holder
        """The `value` of the client that held the lock at the first attempt."""


class LockNested(LockBusy):
    """The task or thread that asked for the lock already holds the lock, and would wait for itself."""

    def __init__(self, name: str, holder: str) -> None:
        super().__init__(name, holder, 0)
        remedy = "locks are not reentrant, so pass the outer block's lock to the inner code"
        self.args = (f"{self}, in this very task or thread: {remedy}",)


class LockLost(Portable, Exception):
    """The lease expired, or may have expired, before the block ended. Another client may hold the lock."""

    def __init__(self, name: str, token: int, reason: str) -> None:
        super().__init__(f"the lock {name!r} with token {token} was lost: {reason}")
        self.name = name
        self.token = token


def is_transient(error: CallError) -> bool:
    """Return whether a retry may succeed. A closed client, a missing role or a wrong cluster is permanent."""
    return error.timed_out or isinstance(error, CallUnknown | SessionLost)
