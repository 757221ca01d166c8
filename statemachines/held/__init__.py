"""Distributed locks and leader election on top of the `Locks` state machine. See `raftlog docs locks`.

- `block`: the `held` context manager. `acquisition`: getting the lock. `lease_keeper`: renewing and releasing it.
- `holders`: querying and watching a lock's holder. `errors`: the exceptions.
- `wakeups`: a subscription to lock events. `offers`: the subscription that a client's waiters share.
- `blocking_bridge`: running the async code for a `BlockingClient`.
- `cli`, `command_runner`: `raftlog lock`, which runs a program while it holds a lock.
- `leftovers`: the notice for other hosts that only leftover processes keep the lock.
- `guard`: the guard process, a watchdog that kills that program before the lock's lease expires.
"""

from statemachines.held.block import held
from statemachines.held.errors import LockBusy, LockLost
from statemachines.held.holders import Holder, holder_of, watch_holder
from statemachines.held.lease_keeper import HeldLock

__all__ = ["HeldLock", "Holder", "LockBusy", "LockLost", "held", "holder_of", "watch_holder"]
