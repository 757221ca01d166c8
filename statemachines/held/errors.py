"""The errors of `held`, and which errors of calls are worth another attempt."""

from raftlog import CallError, CallUnknown, Portable, SessionLost


class LockBusy(Portable, TimeoutError):
    """The lock was not free in time. The block has not begun."""

    def __init__(self, name: str, holder: str, timeout: float) -> None:
        super().__init__(
            f"the lock {name!r} was not free within {timeout:g} s; at first it was held by {holder!r}"
            if timeout
            else f"the lock {name!r} is held by {holder!r}"
        )
        self.name = name
        self.holder = holder
        """The `value` of the client that held it at the first attempt."""


class LockLost(Portable, Exception):
    """The lease has ended, or may have, before the block did. Another client may hold the lock."""

    def __init__(self, name: str, token: int, reason: str) -> None:
        super().__init__(f"the lock {name!r} with token {token} was lost: {reason}")
        self.name = name
        self.token = token


def is_transient(error: CallError) -> bool:
    """Whether the same call may succeed later. Not so for a closed client, a missing role or another cluster."""
    return error.timed_out or isinstance(error, CallUnknown | SessionLost)
