"""The systems that can be measured: how their nodes and their load generator start, and what has to be installed."""

import pathlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import msgspec

from bench.harness.cluster import RaftlogNodes
from bench.harness.process_group import ProcessGroup
from bench.harness.processes import python
from bench.harness.workload import Bulk, Callers, Readers, Transactions, Workload
from bench.peers import etcd, syncobj
from bench.peers.embedded import EmbeddedFollowers
from bench.peers.load import Plan
from bench.peers.yardstick.nodes import YardstickNodes


def _python_load(plan: Plan) -> list[str]:
    return python("bench.peers.load", msgspec.json.encode(plan).decode())


def _etcd_load(plan: Plan) -> list[str]:
    return [str(etcd.load_program()), msgspec.json.encode(plan).decode()]


@dataclass(frozen=True, slots=True)
class System:
    """One system to measure."""

    start: Callable[[pathlib.Path, pathlib.Path | None], ProcessGroup]
    """Factory for the system's nodes, given a fresh data directory and an optional directory for profiles."""
    load: Callable[[Plan], list[str]] = _python_load
    """Function that returns the load generator's command line for a plan."""
    load_role: str = "client"
    """The role of the load generator's process."""
    loads: tuple[type[Workload], ...] = (Callers, Bulk, Readers)
    """The workload types that the system's client supports."""
    missing: Callable[[], str | None] = lambda: None
    """Function that returns the install command for missing dependencies, or None."""


YARDSTICK = "yardstick"
DIRECT = "direct"
"""raftlog with direct connections."""
SYSTEMS = {
    YARDSTICK: System(YardstickNodes, loads=(Callers, Bulk)),
    "raftlog": System(RaftlogNodes, loads=(Callers, Bulk, Readers, Transactions)),
    DIRECT: System(
        partial(RaftlogNodes, flags=("--direct-port", "0")), loads=(Callers, Bulk, Readers, Transactions)
    ),
    "etcd": System(
        etcd.EtcdNodes, _etcd_load, loads=(Callers, Readers, Transactions), missing=etcd.missing_packages
    ),
    "pysyncobj": System(
        syncobj.SyncObjFollowers, load_role="leader", loads=(Callers,), missing=syncobj.missing_packages
    ),
    "embedded": System(EmbeddedFollowers, load_role="leader"),
    "wire": System(RaftlogNodes, loads=(Callers, Bulk)),
}
"""The systems by name, in the order of measurement."""
DEFAULT_SYSTEMS = tuple(name for name in SYSTEMS if name not in ("embedded", "wire"))
"""The systems that are measured when `--only` is not given."""
TLS_SYSTEMS = ("raftlog", DIRECT, "etcd")
"""The systems that `--tls` supports."""
PROFILED_SYSTEMS = (YARDSTICK, "raftlog", "wire", DIRECT)
"""The systems that `--profile` supports."""
