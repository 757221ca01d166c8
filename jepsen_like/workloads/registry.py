"""The workloads by their names on the command line of `python -m jepsen_like real`."""

from collections.abc import Callable, Mapping
from functools import partial

from jepsen_like.workloads.bank import Banks
from jepsen_like.workloads.counter import Counters
from jepsen_like.workloads.grow_set import Sets
from jepsen_like.workloads.http_txn import HttpTransactions
from jepsen_like.workloads.list_append import Appends
from jepsen_like.workloads.lock import FencedLocks
from jepsen_like.workloads.queue import Queues
from jepsen_like.workloads.register import Registers
from jepsen_like.workloads.watch import Watches
from jepsen_like.workloads.workload import Workload
from raftlog import Level

WORKLOADS: Mapping[str, Callable[[], Workload]] = {
    "register": Registers,
    "lease-register": partial(Registers, level=Level.LEASE),
    "set": Sets,
    "list-append": Appends,
    "bank": Banks,
    "lock": FencedLocks,
    "queue": Queues,
    "counter": Counters,
    "watch": Watches,
    "http-txn": HttpTransactions,
}
OVER_HTTP = ("http-txn",)
"""The workloads that need the system `RaftlogOverHttp`, and faults that interrupt requests. `all` leaves them out."""
