"""`ServeOptions`, the configuration of a server, and its validation."""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.values import Joining
from raftlog.core.group_list import ListedGroup
from raftlog.core.settings import Settings
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.routing.naming import default_name, why_invalid_name
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.values.serialization import MachineRefused
from raftlog.node.snapshots.retention import Retention
from raftlog.server.access import Access
from raftlog.server.address import Address
from raftlog.server.layouts import why_invalid_layouts
from raftlog.server.machine_loader import check_servable, load_listed_machine
from raftlog.storage.directory.identity import MAX_NAME_BYTES
from raftlog.storage.disk import Disk
from raftlog.storage.local_disk import LocalDisk
from raftlog.transport.peer.handshake import SUPPORTED_PROTOCOLS, ProtocolRange
from raftlog.transport.tls import TlsFiles
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.units import Duration, to_seconds

_NAME = re.compile(r"\A[A-Za-z0-9._-]{1,64}\Z")

DiskFactory = Callable[[Path], Disk]
"""Opens (and locks) the data directory. Tests pass disks that lose data or fail."""


class BadOptions(ValueError):
    """The server's options are contradictory or unsafe. The message says what to change."""


def check_name(name: str) -> None:
    """Validate a node name, which must be easy to type in a shell and to show in a table.

    Raises:
        BadOptions: the name is not 1 to 64 letters, digits, dots, dashes or underscores.
    """
    if not _NAME.match(name):
        raise BadOptions(
            f"the name {name!r} is not usable: use 1 to 64 letters, digits, dots, dashes, underscores"
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeOptions:
    """The configuration of one node. Construction raises `BadOptions` if the options are invalid.

    `further_machines` maps names to additional state machine classes. `shards` and `replicas` map those names to
    numbers, which apply when the state machine is added. To join a running cluster, pass
    `join=Joining(via=addresses)`, from `raftlog.admin`. `Server` describes the other ways to become a member.

    Invariant: unless `insecure` is set, a server without mutual TLS or an access list listens on loopback only.

    Example:
        options = ServeOptions(data_dir=Path("n1"), machine=Counter, listen=Address("127.0.0.1", 7001))
    """

    data_dir: Path
    """The node's own data directory, which is created if it is missing."""
    listen: Address = field(default=Address("127.0.0.1", 7001))
    """The address of the gRPC port. Port 0 picks a free port."""
    advertise: Address | None = None
    """The address at which clients and peers reach the node. Defaults to `listen`."""
    direct_port: int | None = None
    """A second port on the host of `listen`, to which peers and clients move their frames. 0 picks a free port."""
    http: Address | None = None
    """The HTTP address for probes, status, metrics and calls (`raftlog docs metrics`). None disables HTTP."""
    http_on_demand: bool = False
    """Whether to import the HTTP stack only on the first connection, which then waits for it.

    The node starts a quarter of a second sooner. Do not set this if raftlog may be upgraded on disk while the node
    runs.
    """
    http_fd: int | None = None
    """With `http_on_demand`: a socket that listens at `http`, and that a supervisor keeps open between processes.

    Connections wait in its backlog, for a few seconds at most, until the node serves with its own code.
    """
    front_end: Address | None = None
    """The address for clients of a front end, such as Kafka's (`raftlog docs topics`). None disables it.

    The port serves the earliest state machine that has a front end, even if that state machine is added later.
    """
    advertise_front_end: Address | None = None
    """The address at which clients reach the front end. Defaults to `front_end`."""
    machine_front_ends: Mapping[str, Address] = field(default_factory=dict)
    """Further front-end addresses by state machine name, for example for a second `Topics`."""
    advertise_machine_front_ends: Mapping[str, Address] = field(default_factory=dict)
    """The addresses at which clients reach `machine_front_ends`, where they differ."""
    routes: Mapping[str, str] = field(default_factory=dict)
    """Maps a peer's advertised `host:port` to the address to dial instead, such as a tunnel or proxy."""
    name: str = ""
    """The node name that operators see. Defaults to the name of the data directory."""
    zone: str = ""
    """The failure domain, such as a rack, over which placed replicas are spread. Defaults to the advertised host."""
    machine: type[StateMachine]
    """The state machine class of group 0, which the cluster keeps for its whole life."""
    machine_name: str = ""
    """The name of group 0's state machine once there are others. Defaults to one derived from its class."""
    further_machines: Mapping[str, type[StateMachine]] = field(default_factory=dict)
    """Additional state machine classes, by name.

    Each is added unless the cluster has or had a state machine of that name. A class given here overrides the spec
    with which the state machine was added.
    """
    shards: Mapping[str, int] = field(default_factory=dict)
    """The number of shards with which each of `further_machines` is added, by name.

    If an existing state machine differs, the node warns and changes nothing. The first state machine gets its shards
    only from `raftlog machine split`.
    """
    replicas: Mapping[str, int] = field(default_factory=dict)
    """The number of nodes for a state machine or for each of its shards, given like `shards`."""
    join: Joining | None = None
    """The running cluster that a new node joins instead of waiting for `raftlog init`."""
    initial: InitialCluster | None = None
    """The nodes with which a new node forms a cluster instead of waiting for `raftlog init`."""
    cluster: InitialCluster | None = None
    """The cluster that a new node forms, joins, or rejoins in place of the member with its name, as needed."""
    single_node: bool = False
    """Whether a new node forms a one-node cluster instead of waiting for `raftlog init`.

    Unset this once the cluster has more members: if the node lost its directory, it would start a second, empty
    cluster.
    """
    tls: TlsFiles | None = None
    access: Path | None = None
    """The access list, which grants roles to certificate names and tokens and is reloaded when it changes.

    Without an access list, everyone who can connect may do everything.
    """
    insecure: bool = False
    """Whether to allow listening beyond loopback without mutual TLS or an access list."""
    settings: Settings = field(default_factory=Settings)
    retention: Retention = field(default_factory=Retention)
    """When a snapshot is due, and how much of the log before it is kept.

    To keep garbage collection short with a large state, as `raftlog serve` does, run an embedded node within
    `async with raftlog.node.gc_tuning.GcTuner()`.
    """
    accept_code: str = ""
    """Comma-separated fingerprints of changed classes that may run despite failing the upgrade check."""
    release: str = ""
    """The name of your release, equal on all hosts. A new name is a deployment, whatever else has changed."""
    per_host: str = ""
    """Comma-separated modules, libraries and data files that differ between hosts on purpose."""
    check_seconds: Duration = 10.0
    """Seconds to spend comparing a changed class with its predecessor. 0 disables the check.

    The newest commands are compared even if that takes longer.
    """
    explains_faults: bool = False
    """For development: callers get the text and the line of an undeclared exception, which may reveal secrets."""
    drain_seconds: Duration = 5.0
    """Max seconds that a shutdown waits for requests in flight."""
    disk_factory: DiskFactory = LocalDisk
    failpoints: Failpoints = INERT
    """For tests: where this node crashes, waits or fails. No request over the network can set them."""
    level: int = LEVEL
    speaks: ProtocolRange = SUPPORTED_PROTOCOLS
    """`level` and `speaks` are for tests that simulate another release: its feature level and protocol versions."""

    def __post_init__(self) -> None:
        for name in ("check_seconds", "drain_seconds"):
            object.__setattr__(self, name, to_seconds(getattr(self, name)))
        # Every port beyond loopback needs authenticated clients, unless the operator opts out.
        is_authenticated = self.tls is not None and (self.tls.mutual or self.access is not None)
        for purpose, address in (
            ("", self.listen),
            ("for HTTP ", self.http),
            ("for the front end's clients ", self.front_end),
            *((f"for the clients of {name} ", address) for name, address in self.machine_front_ends.items()),
        ):
            if address is not None and not (address.loopback or is_authenticated or self.insecure):
                missing, flags = (
                    ("TLS", "--tls-mutual with --tls-ca, --tls-cert and --tls-key")
                    if self.tls is None
                    else ("authenticating clients", "--tls-mutual or --access")
                )
                raise BadOptions(
                    f"listening {purpose}at {address} without {missing} would let anyone on the network read and "
                    f"write: give {flags}, or --insecure if the network is trusted"
                )
        if self.direct_port is not None and not 0 <= self.direct_port <= 65_535:
            raise BadOptions(f"the direct port is {self.direct_port}: give a number from 0 to 65535")
        if self.single_node and (self.join is not None or self.initial is not None):
            raise BadOptions(
                "single_node makes a cluster of this node alone, and `join` and `initial` make it one of several: give "
                "one of them"
            )
        if self.cluster is not None and (
            self.single_node or self.join is not None or self.initial is not None
        ):
            raise BadOptions(
                "--cluster forms or joins a cluster as needed: it cannot be combined with --join or --initial-cluster"
            )
        if self.front_end is not None:
            self._check_front_end(self.front_end)
        self._check_machine_front_ends()
        if self.access is not None and self.tls is None:
            raise BadOptions(
                f"the access list {self.access} names certificates and tokens, and only TLS carries them: give "
                "--tls-ca, --tls-cert and --tls-key too"
            )
        # Other nodes and clients must be able to dial the advertised address.
        if self.listen.wildcard and self.advertise is None:
            raise BadOptions(
                f"{self.listen} cannot be dialed: say with --advertise where clients and other nodes reach this node"
            )
        if self.advertise is not None and (self.advertise.wildcard or self.advertise.port == 0):
            raise BadOptions(f"{self.advertise} cannot be dialed: advertise an address that others reach")
        # The state machine classes must be servable, and all names valid.
        self._check_classes()
        for name in filter(None, (self.machine_name, *self.further_machines)):
            if name_error := why_invalid_name(name):
                raise BadOptions(name_error)
        classes = {
            self.machine_name or default_name(self.machine.name): self.machine,
            **self.further_machines,
        }
        if layout_error := why_invalid_layouts(classes, self.shards, self.replicas):
            raise BadOptions(layout_error)
        if len(self.machine.name.encode()) > MAX_NAME_BYTES:
            raise BadOptions(
                f"the state machine's name {self.machine.name[:40]}... is longer than {MAX_NAME_BYTES} "
                "bytes: shorten it"
            )
        check_name(self.display_name)
        if self.zone and not _NAME.match(self.zone):
            raise BadOptions(
                f"the zone {self.zone!r} is not usable: use 1 to 64 letters, digits, dots, dashes, underscores"
            )

    def _check_classes(self) -> None:
        for machine in (self.machine, *self.further_machines.values()):
            try:
                check_restorable(machine)
                check_class(machine)
            except MachineRefused as error:
                raise BadOptions(f"{machine.__name__} cannot be served: {error}") from error

    def _check_front_end(self, listen: Address) -> None:
        if listen.wildcard and self.advertise_front_end is None:
            raise BadOptions(
                f"{listen} cannot be dialed: say with --advertise-front-end where clients reach it"
            )

    def _check_machine_front_ends(self) -> None:
        for name, listen in self.machine_front_ends.items():
            if name_error := why_invalid_name(name):
                raise BadOptions(name_error)
            if listen.wildcard and name not in self.advertise_machine_front_ends:
                raise BadOptions(
                    f"{listen} cannot be dialed: say with --advertise-machine-front-end {name}=HOST:PORT where "
                    "clients reach it"
                )
        for name in sorted(self.advertise_machine_front_ends.keys() - self.machine_front_ends.keys()):
            raise BadOptions(f"{name} has no port to advertise: add --machine-front-end {name}=HOST:PORT")

    @property
    def accepted_codes(self) -> list[str]:
        """The values in `accept_code`."""
        return [code for item in self.accept_code.split(",") if (code := item.strip().lower())]

    def class_of(self, listed: ListedGroup) -> type[StateMachine]:
        """Return the state machine class that runs an additional group on this node.

        Raises:
            BadMachine: the class cannot be loaded or served, or its name differs from the cluster's record.
        """
        if listed.is_first:
            return self.machine
        return check_servable(load_listed_machine(listed, self.further_machines))

    @property
    def can(self) -> Versions:
        """The feature level and state machine version that this node supports."""
        return Versions(self.level, self.machine.version)

    @property
    def display_name(self) -> str:
        """The node's name: `name`, or else the name of the data directory."""
        return self.name or self.data_dir.resolve().name

    def read_access(self) -> Access:
        """Load this node's access policy.

        Raises:
            BadAccessList: the access list is unreadable or invalid.
        """
        tls = self.tls
        certified = tls is not None and tls.mutual
        if tls is not None and certified:
            everyone = f"everyone with a certificate of {tls.ca}"
        else:
            everyone = f"everyone {'on this host' if self.listen.loopback else 'who can connect'}"
        return Access(
            self.access,
            certified=certified,
            node_token=None if tls is None or certified else tls.token,
            everyone=everyone,
        )
