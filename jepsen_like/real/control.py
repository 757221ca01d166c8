"""The control protocol between the test runner and a node process.

The runner passes a `Setting` as the only command-line argument. The runner then writes `Begin` and `End` messages
as JSON lines to the node's standard input, and reads `Done` responses from its standard output. The messages carry
the faults that must be injected inside the process: disk faults, clock faults and failpoints. Other messages advance
the node's time, and save its coverage data.
"""

from typing import TypeAlias

import msgspec

from jepsen_like.faults import (
    CompactEvents,
    DiskFails,
    DiskFull,
    DiskSlow,
    DiskStall,
    Drift,
    Failpoint,
    RejectSubscribers,
    WallJump,
)
from jepsen_like.injection.time_advance import NodeTimes
from jepsen_like.util.coverage_support import CoverageSetting
from raftlog.core.ids import GroupId, Micros

DIRECT_PORT = 7002
"""The direct port of a node in its own network namespace. Nodes on loopback take free ports."""

ProcessFault: TypeAlias = (
    DiskStall
    | DiskSlow
    | DiskFull
    | DiskFails
    | WallJump
    | Drift
    | Failpoint
    | CompactEvents
    | RejectSubscribers
)
"""A fault that a node process injects into itself."""


class ControlMessage(msgspec.Struct, frozen=True, kw_only=True, tag=True, tag_field="message"):
    """A request on a node's standard input. The node responds with a `Done` that has the same `number`."""

    number: int = 0


class Begin(ControlMessage, frozen=True, kw_only=True):
    """A request to inject a fault immediately. The node ignores the fault's start time and duration."""

    fault: ProcessFault


class End(ControlMessage, frozen=True, kw_only=True):
    """A request to end a fault, or all faults if `fault` is None."""

    fault: ProcessFault | None = None


class ReachTimes(ControlMessage, frozen=True, kw_only=True):
    """A request to run `reach_times`, whose result is `Done.times`."""

    targets: dict[GroupId, Micros]


class SetTimeOffset(ControlMessage, frozen=True, kw_only=True):
    """A request to adopt a new `Setting.time_offset`."""

    offset: Micros


class SaveCoverage(ControlMessage, frozen=True, kw_only=True):
    """A request to save the coverage data so far."""


class Done(msgspec.Struct, frozen=True):
    """A node's response to the control message with this `number`. `problem` is empty on success."""

    number: int
    problem: str = ""
    times: NodeTimes = {}


class Setting(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of a node process, passed as JSON in its only command-line argument."""

    directory: str
    name: str
    listen: str
    machine: str
    machine_name: str = ""
    further_machines: dict[str, str] = {}
    """Additional state machines, as `module:Class` by name."""
    http: str = ""
    """The address of the HTTP listener, or an empty string for no listener."""
    front_end: str = ""
    """The address of the state machine's TCP front end, or an empty string for no front end."""
    direct: bool = False
    """Whether the node has a direct port."""
    disk: str = "local"
    """`local`, `volatile` (a kill loses unsynced writes) or `unsynced` (the same, and syncs do nothing)."""
    routes: dict[str, str] = {}
    """A map from the address of a peer to the address that this node dials instead, such as a proxy."""
    join: tuple[str, ...] = ()
    """The addresses of an existing cluster, which the node joins if its data directory is new."""
    cluster: tuple[str, ...] = ()
    """The addresses of the cluster in which a node with an empty directory replaces the member of its name."""
    checks_classes: bool = False
    """Whether the node compares a changed class with its predecessor, as `raftlog serve` does."""
    accept_code: str = ""
    """The value of `raftlog serve --accept-code`."""
    timing: dict[str, int] = {}
    """The fields of `Settings` that differ from the defaults."""
    outside: tuple[str, ...] = ()
    """The names of the functions whose calls go to the test's process, at the socket `outside_socket`."""
    outside_socket: str = ""
    time_offset: Micros = 0
    """How far a test has advanced the wall clock."""
    credentials: str = ""
    """The folder of the cluster's `Credentials`, or an empty string for no TLS."""
    exceptions_file: str = ""
    """The file to which the node appends each `UnseenException` as a line of JSON, or an empty string."""
    coverage: CoverageSetting | None = None
    broken: str = ""
    """The name of a planted bug from `jepsen_like.real.nodes.broken_builds.NODES`, or an empty string."""
