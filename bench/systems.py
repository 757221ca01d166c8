"""The systems that can be measured: how their nodes and their load generator start, and what has to be installed."""

import pathlib
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from bench import etcd, syncobj
from bench.cluster import RaftlogNodes
from bench.embedded import EmbeddedFollowers
from bench.load import Plan
from bench.process_group import ProcessGroup
from bench.processes import python
from bench.workload import Bulk, Callers, Readers, Workload
from bench.yardstick import YardstickNodes


def _python_load(plan: Plan) -> list[str]:
    return python("bench.load", msgspec.json.encode(plan).decode())


def _etcd_load(plan: Plan) -> list[str]:
    return [str(etcd.load_program()), msgspec.json.encode(plan).decode()]


@dataclass(frozen=True, slots=True)
class System:
    """One system to measure."""

    start: Callable[[pathlib.Path, pathlib.Path | None], ProcessGroup]
    """Makes its nodes from a fresh directory and a directory for profiles."""
    load: Callable[[Plan], list[str]] = _python_load
    """The command line of its load generator."""
    load_is: str = "client"
    """The role of the load generator's process."""
    loads: tuple[type[Workload], ...] = (Callers, Bulk, Readers)
    """Those that its clients have calls for."""
    missing: Callable[[], str | None] = lambda: None
    """What to install before it can be measured; None if nothing."""


YARDSTICK = "yardstick"
SYSTEMS = {
    YARDSTICK: System(YardstickNodes, loads=(Callers, Bulk)),
    "raftlog": System(RaftlogNodes),
    "etcd": System(etcd.EtcdNodes, _etcd_load, loads=(Callers, Readers), missing=etcd.missing_packages),
    "pysyncobj": System(
        syncobj.SyncObjFollowers, load_is="leader", loads=(Callers,), missing=syncobj.missing_packages
    ),
    "embedded": System(EmbeddedFollowers, load_is="leader"),
    "wire": System(RaftlogNodes, loads=(Callers, Bulk)),
}
"""The yardstick comes first."""
DEFAULT_SYSTEMS = tuple(name for name in SYSTEMS if name not in ("embedded", "wire"))
"""Those that are measured unless others are named."""
PROFILED_SYSTEMS = (YARDSTICK, "raftlog", "wire")
"""Those that can be profiled."""
